//! Calls that read facts of the machine, change settings or write to stderr. They take no time and
//! are not in the hash, because debug assertions and a verbose log make more of them.

use libc::c_long;

use super::{Arguments, exit, unsupported};
use crate::host::{Argument, Plain, with_kernel};
use crate::ids::{CallResult, Errno};
use crate::kernel::{Descriptor, Exit};

const PROCESSORS: u8 = 2;
const MEMORY_BYTES: u64 = 1 << 30;
const OPEN_FILES_MAX: u64 = 65_536;
const PROCESS_ID: usize = 100;

/// The metrics of a process need the page size and the clock ticks, which rustix asks for with this option.
const PR_GET_AUXV: i32 = 0x4155_5856;
const AUXILIARY_VECTOR: [u64; 6] = [libc::AT_PAGESZ, 4096, libc::AT_CLKTCK, 100, libc::AT_NULL, 0];

pub fn call(number: c_long, [mut a, mut b, mut c, d, ..]: Arguments) -> Option<CallResult> {
    Some(match number {
        libc::SYS_clock_gettime => Ok(read_clock(a.int(), b)),
        libc::SYS_getrandom => {
            with_kernel(|kernel| kernel.fill_random(a.slice_mut(b.size())));
            Ok(b.size())
        }
        libc::SYS_write if a.unsigned() <= 2 => {
            with_kernel(|kernel| kernel.write_output(b.slice(c.size())));
            Ok(c.size())
        }
        libc::SYS_fcntl => control(a.unsigned(), b.int()),
        libc::SYS_getpid => Ok(PROCESS_ID),
        libc::SYS_gettid => Ok(PROCESS_ID + with_kernel(|kernel| kernel.scheduler.running)),
        libc::SYS_getuid | libc::SYS_geteuid | libc::SYS_getgid | libc::SYS_getegid => Ok(0),
        libc::SYS_sched_getaffinity => {
            let mask = c.slice_mut::<u8>(b.unsigned());
            mask.fill(0);
            mask[0] = (1 << PROCESSORS) - 1;
            Ok(mask.len())
        }
        libc::SYS_sysinfo => {
            let mut memory = libc::sysinfo::zeroed();
            (memory.totalram, memory.mem_unit) = (MEMORY_BYTES, 1);
            a.write(memory);
            Ok(0)
        }
        libc::SYS_prlimit64 => {
            d.write(libc::rlimit { rlim_cur: OPEN_FILES_MAX, rlim_max: OPEN_FILES_MAX });
            Ok(0)
        }
        libc::SYS_getcwd => {
            a.slice_mut(2).copy_from_slice(b"/\0");
            Ok(2)
        }
        libc::SYS_rt_sigaction => Ok(set_handler(a.int(), b, c)),
        libc::SYS_prctl if a.int() == libc::PR_SET_NAME => Ok(0),
        libc::SYS_prctl if a.int() == PR_GET_AUXV => {
            b.slice_mut(AUXILIARY_VECTOR.len()).copy_from_slice(&AUXILIARY_VECTOR);
            Ok(size_of_val(&AUXILIARY_VECTOR))
        }
        libc::SYS_ioctl if b.size() as u32 == libc::FIONBIO as u32 => Ok(0),
        libc::SYS_ioctl => Err(Errno(libc::ENOTTY)),
        libc::SYS_setsockopt | libc::SYS_fadvise64 | libc::SYS_fchmod | libc::SYS_chmod => Ok(0),
        libc::SYS_exit_group => exit(Exit::Code(a.int())),
        _ => return None,
    })
}

fn read_clock(clock: i32, result: Argument) -> usize {
    let time = with_kernel(|kernel| {
        let now = kernel.now;
        match clock {
            libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE => kernel.machine().clock.wall(now),
            _ => kernel.machine().clock.monotonic(now),
        }
    });
    let (tv_sec, tv_nsec) = (time.as_secs().cast_signed(), time.subsec_nanos().into());
    result.write(libc::timespec { tv_sec, tv_nsec });
    0
}

/// `fcntl`. Sockets never block, whatever their flags are.
fn control(number: usize, command: i32) -> CallResult {
    let descriptor = with_kernel(|kernel| kernel.descriptor(number))?;
    match (command, descriptor) {
        (libc::F_DUPFD_CLOEXEC, it) => with_kernel(|kernel| Ok(kernel.add_descriptor(it))),
        (libc::F_GETFL, Descriptor::File(file)) => Ok(file.flags as usize),
        (libc::F_GETFL, _) => Ok((libc::O_RDWR | libc::O_NONBLOCK) as usize),
        (libc::F_GETFD | libc::F_SETFD | libc::F_SETFL, _) => Ok(0),
        _ => unsupported(&format!("fcntl {command}")),
    }
}

/// The kernel's `sigaction` has four words, and the handler is the first.
fn set_handler(signal: i32, new: Argument, old: Argument) -> usize {
    old.write([libc::SIG_DFL; 4]);
    if let (libc::SIGTERM, Some(handler)) = (signal, new.read::<usize>()) {
        let handler = (handler != libc::SIG_DFL).then_some(handler);
        with_kernel(|kernel| kernel.process().terminate_handler = handler);
    }
    0
}
