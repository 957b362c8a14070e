//! Runs ordinary Rust code in simulated processes. It has no test harness, because a run must be
//! the only thread of its program.

#[cfg(not(all(target_os = "linux", target_arch = "x86_64")))]
fn main() {}

#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
fn main() {
    let options = os::Options { seed: 1, has_trace: false, turns_max: 100_000 };
    let report = os::run(options, || {
        base::panics::abort_on_panic();
        simulated::each_process_has_its_statics_and_each_thread_its_locals();
        simulated::a_sleep_takes_simulated_time_on_the_clock_of_its_machine();
        simulated::an_exit_or_a_panic_ends_one_process();
        simulated::a_planned_crash_comes_between_two_disk_operations();
        simulated::the_files_of_the_host_are_not_visible();
        // The last check: a call that is not simulated ends the run.
        drop(std::os::unix::fs::symlink("/a", "/b"));
    });
    let expected = "system call 88 is not simulated; add it to sim/os/src/calls";
    assert_eq!(report.unwrap().error.as_deref(), Some(expected));
}

#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
mod simulated {
    use std::cell::Cell;
    use std::fs::{self, File};
    use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
    use std::thread::{sleep, spawn};
    use std::time::Duration;

    use os::{Crash, Exit, Machine, Process};

    const SECOND: Duration = Duration::from_secs(1);

    fn wait(process: Process) -> Exit {
        loop {
            match process.exit() {
                Some(exit) => return exit,
                None => sleep(SECOND),
            }
        }
    }

    fn start(machine: Machine, main: impl FnOnce() + Send + 'static) -> Process {
        machine.spawn(|| {
            base::panics::abort_on_panic();
            main();
        })
    }

    fn expect_success(process: Process) {
        assert_eq!(wait(process), Exit::Code(0), "{}", process.output());
    }

    pub(super) fn each_process_has_its_statics_and_each_thread_its_locals() {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        thread_local!(static LOCAL: Cell<u32> = const { Cell::new(0) });
        fn count() {
            for own in 0..10 {
                assert_eq!(LOCAL.replace(own + 1), own);
                COUNT.fetch_add(1, Relaxed);
                sleep(SECOND);
            }
        }
        COUNT.store(7, Relaxed);
        let main = || {
            [spawn(count), spawn(count)].into_iter().for_each(|thread| thread.join().unwrap());
            assert_eq!(COUNT.load(Relaxed), 20);
        };
        let processes = ["a", "b"].map(|name| start(Machine::new(name, 1.0), main));
        processes.into_iter().for_each(expect_success);
        assert_eq!(COUNT.load(Relaxed), 7);
    }

    pub(super) fn a_sleep_takes_simulated_time_on_the_clock_of_its_machine() {
        expect_success(start(Machine::new("slow", 0.5), || {
            let (began, own) = (os::elapsed(), std::time::Instant::now());
            sleep(1000 * SECOND);
            assert_eq!(((os::elapsed() - began).as_secs(), own.elapsed().as_secs()), (2000, 1000));
        }));
    }

    pub(super) fn an_exit_or_a_panic_ends_one_process() {
        let machine = Machine::new("ends", 1.0);
        let exits = start(machine, || drop(spawn(|| std::process::exit(3)).join()));
        let panics = start(machine, || drop(spawn(|| panic!("as tested")).join()));
        assert_eq!((wait(exits), wait(panics)), (Exit::Code(3), Exit::Aborted));
        assert!(panics.output().contains("as tested"));
    }

    pub(super) fn a_planned_crash_comes_between_two_disk_operations() {
        let machine = Machine::new("crashes", 1.0);
        let crash = machine.plan_crash(Crash::Kill, 3);
        let writes = start(machine, || {
            (0..10).for_each(|number| drop(File::create(format!("/{number}")).unwrap()));
        });
        assert_eq!((wait(writes), crash.has_happened()), (Exit::Killed, true));
        expect_success(start(machine, || assert_eq!(fs::read_dir("/").unwrap().count(), 3)));
    }

    pub(super) fn the_files_of_the_host_are_not_visible() {
        assert!(!fs::exists(env!("CARGO_MANIFEST_DIR")).unwrap());
    }
}
