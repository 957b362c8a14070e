//! The functions with which a test controls machines and processes. Only code that runs in a
//! simulated process may call them.

use std::net::Ipv4Addr;
use std::time::Duration;

use rand::seq::SliceRandom;

use crate::calls::last_call;
use crate::disk::{Crash, DISK_BYTES, Disk, FileSystem, ROOT, SyncTime};
use crate::host::{as_main, as_terminate_handler, with_kernel};
use crate::ids::{MachineId, ProcessId};
use crate::kernel::Exit;
use crate::network::LinkFault;

/// Returns the time since the start of the run. It is the same on all machines.
pub fn elapsed() -> Duration {
    with_kernel(|kernel| kernel.now)
}

/// Adds a line to the trace. That has no effect on the run.
pub fn trace(text: &str) {
    with_kernel(|kernel| kernel.trace(kernel.machine_id(), text));
}

/// Ends the run at once.
pub fn end_run() -> ! {
    last_call(|kernel| kernel.is_ended = true)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Machine(MachineId);

/// A copy of all that is on a disk.
#[derive(Clone, Default)]
pub struct DiskImage(FileSystem);

/// The fault of a link lasts until this is dropped.
#[must_use]
pub struct LinkFaultGuard(u64);

impl Drop for LinkFaultGuard {
    fn drop(&mut self) {
        with_kernel(|kernel| kernel.network.remove_fault(self.0));
    }
}

/// A crash that is canceled when this is dropped.
#[must_use]
pub struct PlannedCrash {
    machine: Machine,
    key: u64,
}

impl PlannedCrash {
    pub fn has_happened(&self) -> bool {
        self.machine.with_disk(|disk| disk.operations > self.key)
    }
}

impl Drop for PlannedCrash {
    fn drop(&mut self) {
        self.machine.with_disk(|disk| disk.planned_crashes.remove(&self.key));
    }
}

impl Machine {
    /// Adds a machine with an empty disk. Its clocks advance by `clock_speed` seconds in a second.
    pub fn new(name: &str, clock_speed: f64) -> Self {
        with_kernel(|kernel| {
            let id = kernel.add_machine(name);
            kernel.machines[id].clock.set_speed(clock_speed);
            Self(id)
        })
    }

    /// Returns the machine of the calling process.
    pub fn own() -> Self {
        Self(with_kernel(|kernel| kernel.machine_id()))
    }

    pub fn address(self) -> Ipv4Addr {
        with_kernel(|kernel| kernel.machines[self.0].address)
    }

    /// Starts a process. Values that `main` shares with other processes must not make threads
    /// wait for each other: a lock has to be released before the next system call.
    pub fn spawn(self, main: impl FnOnce() + Send + 'static) -> Process {
        Process(with_kernel(|kernel| kernel.spawn_process(self.0, as_main(main))))
    }

    pub fn crash(self, crash: Crash) {
        with_kernel(|kernel| kernel.crash(self.0, crash));
    }

    /// Makes the machine crash after this many more changes and syncs of its disk.
    pub fn plan_crash(self, crash: Crash, operations: u32) -> PlannedCrash {
        PlannedCrash {
            machine: self,
            key: self.with_disk(|disk| disk.plan_crash(crash, operations)),
        }
    }

    pub fn wall_clock(self) -> Duration {
        with_kernel(|kernel| kernel.machines[self.0].clock.wall(kernel.now))
    }

    pub fn set_wall_clock(self, since_1970: Duration) {
        with_kernel(|kernel| kernel.machines[self.0].clock.set_wall(kernel.now, since_1970));
    }

    pub fn add_link_fault(self, to: Self, fault: LinkFault) -> LinkFaultGuard {
        LinkFaultGuard(with_kernel(|kernel| kernel.network.add_fault(self.0, to.0, fault)))
    }

    /// Resets the connections with another machine. What was sent before may still arrive.
    pub fn reset_connections(self, other: Self) {
        with_kernel(|kernel| kernel.reset_connections(self.0, other.0));
    }

    pub fn set_sync_time(self, time: SyncTime) {
        self.with_disk(|disk| disk.sync_time = time);
    }

    /// Returns the time until the disk has completed the operations that have begun.
    pub fn disk_busy_for(self) -> Duration {
        with_kernel(|kernel| kernel.machines[self.0].disk.busy_until.saturating_sub(kernel.now))
    }

    /// Fills the disk until only this many bytes are free. `None` frees the space again.
    pub fn limit_free_space(self, bytes: Option<usize>) {
        self.with_disk(|disk| {
            disk.capacity = bytes.map_or(DISK_BYTES, |free| disk.files.used_bytes(ROOT) + free);
        });
    }

    /// While this is set, syncs succeed and make nothing durable.
    pub fn ignore_syncs(self, ignores: bool) {
        self.with_disk(|disk| disk.ignores_syncs = ignores);
    }

    pub fn disk_image(self) -> DiskImage {
        DiskImage(self.with_disk(|disk| disk.files.clone()))
    }

    /// Replaces all that is on the disk. No process may run.
    pub fn restore_disk(self, image: DiskImage) {
        self.with_disk(|disk| disk.files = image.0);
    }

    /// Flips one bit in one of the files below a directory that have data. Returns the file and the
    /// offset.
    pub fn damage_file(self, directory: &str) -> Option<(String, usize)> {
        with_kernel(|kernel| {
            let files = &mut kernel.machines[self.0].disk.files;
            let mut found = files.files_below(directory);
            found.shuffle(&mut kernel.random);
            found.into_iter().find_map(|(path, inode)| {
                Some((path, files.file(inode).ok()?.damage(&mut kernel.random)?))
            })
        })
    }

    fn with_disk<T>(self, work: impl FnOnce(&mut Disk) -> T) -> T {
        with_kernel(|kernel| work(&mut kernel.machines[self.0].disk))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process(ProcessId);

impl Process {
    /// Returns `None` while the process runs.
    pub fn exit(self) -> Option<Exit> {
        with_kernel(|kernel| kernel.processes[self.0].exit)
    }

    /// Returns all that the process wrote to stdout and stderr.
    pub fn output(self) -> String {
        with_kernel(|kernel| kernel.processes[self.0].output.clone())
    }

    /// Sends SIGSTOP.
    pub fn pause(self) {
        with_kernel(|kernel| kernel.pause(self.0));
    }

    /// Sends SIGCONT.
    pub fn resume(self) {
        with_kernel(|kernel| kernel.resume(self.0));
    }

    /// Sends SIGTERM.
    pub fn terminate(self) {
        with_kernel(|kernel| match &kernel.processes[self.0] {
            process if process.exit.is_some() => {}
            process => match process.terminate_handler {
                Some(handler) => _ = kernel.spawn_thread(self.0, as_terminate_handler(handler)),
                None => kernel.end_process(self.0, Exit::Killed),
            },
        });
    }
}
