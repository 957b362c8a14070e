//! Faults of the machine of one server: its disk and its clock.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};

use crate::Node;

/// A disk fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// Each sync takes this much longer.
    Slow(Duration),
    /// Syncs do not return.
    Hangs,
    /// Only the creation of directories does not return.
    HangsAtFolders,
    /// The first write of each thread fails with this error.
    FailsToWrite(Errno),
    /// The first sync of each thread fails with this error.
    FailsToSync(Errno),
}

/// A delay of one hour: longer than any test.
const HANG: &str = "delay_enter=3600000000";

/// Injects a fault into the disk access of a running server. Dropping it removes the fault.
///
/// The fault comes from `strace`, which also slows down all other system calls of the server.
#[derive(Debug)]
pub struct FaultyDisk {
    strace: Child,
    /// Process ID of the server.
    server: u32,
}

impl FaultyDisk {
    /// Returns true if `strace` is installed and may attach to processes. Otherwise reports a skip.
    pub fn is_possible() -> bool {
        static IS_POSSIBLE: LazyLock<bool> = LazyLock::new(|| {
            let Ok(mut idle) = Command::new("sleep").arg("60").spawn() else { return false };
            let attached = FaultyDisk::attach_to_all(idle.id(), &[]);
            let _ = idle.kill().and_then(|()| idle.wait());
            attached.is_ok()
        });
        if !*IS_POSSIBLE {
            crate::skip("strace is not installed or cannot attach");
        }
        *IS_POSSIBLE
    }

    /// Injects a fault; returns when it is active.
    ///
    /// # Errors
    /// If the server does not run, or `strace` cannot attach to it.
    pub fn of(node: &Node, disk_fault: DiskFault) -> Result<Self> {
        let server = node.pid().context("the server runs")?;
        let (writes, syncs) = ("pwrite64", "fdatasync,fsync");
        let first = |errno: Errno| format!("error={}:when=1", errno.raw_os_error());
        let (calls, fault) = match disk_fault {
            DiskFault::Slow(delay) => (syncs, format!("delay_exit={}", delay.as_micros())),
            DiskFault::Hangs => (syncs, HANG.to_owned()),
            DiskFault::HangsAtFolders => ("mkdir,mkdirat", HANG.to_owned()),
            DiskFault::FailsToWrite(errno) => (writes, first(errno)),
            DiskFault::FailsToSync(errno) => (syncs, first(errno)),
        };
        let (trace, inject) = (format!("trace={calls}"), format!("inject={calls}:{fault}"));
        Self::attach_to_all(server, &["-e", &trace, "-e", &inject])
    }

    /// Attaches to all threads of a server.
    fn attach_to_all(server: u32, flags: &[&str]) -> Result<Self> {
        let id = server.to_string();
        let flags = [&["-f", "-p", &id], flags].concat();
        Self::attach(server, &flags, || threads(server).iter().all(|thread| is_traced(thread)))
    }

    fn attach(server: u32, flags: &[&str], is_attached: impl Fn() -> bool) -> Result<Self> {
        let mut strace = Command::new("strace");
        strace.args(["-q", "-o", "/dev/null"]).args(flags);
        let strace = strace.stderr(Stdio::null()).spawn().context("strace")?;
        let mut disk = Self { strace, server };
        // The server may end at the first failed call.
        while !is_attached() && !has_ended(server) {
            ensure!(disk.strace.try_wait()?.is_none(), "strace cannot attach to process {server}");
            sleep(Duration::from_millis(1));
        }
        Ok(disk)
    }
}

impl Drop for FaultyDisk {
    fn drop(&mut self) {
        // If `strace` was killed instead, a running server would end with it.
        if let Ok(None) = self.strace.try_wait() {
            let _ = kill_process(Pid::from_child(&self.strace), Signal::TERM);
        }
        while let Ok(None) = self.strace.try_wait() {
            // After the server's end, `strace` may wait for the first thread, which waits for the
            // other threads to end, which wait for `strace`.
            if has_ended(self.server) {
                let _ = self.strace.kill();
            }
            sleep(Duration::from_millis(5));
        }
    }
}

/// Blocks reads of some files, and refuses those that must not wait for the disk. Dropping it ends this.
#[derive(Debug)]
pub struct StalledReads(FaultyDisk);

impl StalledReads {
    /// # Errors
    /// If the server does not run, or `strace` cannot attach to it.
    pub fn of(node: &Node, files: &[PathBuf]) -> Result<Self> {
        let server = node.pid().context("the server runs")?;
        let blocks = format!("inject=pread64:{HANG}");
        let mut flags =
            vec!["-e", "trace=pread64,preadv2", "-e", &blocks, "-e", "inject=preadv2:error=EAGAIN"];
        for path in files {
            flags.extend(["-P", path.to_str().context("the path is text")?]);
        }
        FaultyDisk::attach_to_all(server, &flags).map(Self)
    }

    /// Name of a thread that is blocked in such a read.
    pub fn waiting_thread(&self) -> Option<String> {
        let waits = |dir: &PathBuf| is_blocked_in(dir, &[READ_CALL]);
        let thread = threads(self.0.server).into_iter().find(waits)?;
        let name = fs::read_to_string(thread.join("comm")).ok()?;
        Some(name.trim_end().to_owned())
    }
}

/// Blocks one sync of one thread of a running server. Dropping it ends this.
#[derive(Debug)]
pub struct StalledSync {
    _disk: FaultyDisk,
    /// Directory of the thread in `/proc`.
    thread: PathBuf,
}

impl StalledSync {
    /// Blocks the `nth` sync that the thread of this name makes after the call.
    ///
    /// # Errors
    /// If the server does not run or has no such thread, or `strace` cannot attach to it.
    pub fn of(node: &Node, thread: &str, nth: usize) -> Result<Self> {
        let server = node.pid().context("the server runs")?;
        let is_named = |dir: &PathBuf| {
            fs::read_to_string(dir.join("comm")).is_ok_and(|name| name.trim_end() == thread)
        };
        let thread = threads(server).into_iter().find(is_named).context("the thread runs")?;
        let id = thread.file_name().and_then(|id| id.to_str()).context("a thread has an id")?;
        let inject = format!("inject=fdatasync,fsync:delay_enter=3600000000:when={nth}");
        let flags = ["-p", id, "-e", "trace=fdatasync,fsync", "-e", &inject];
        let disk = FaultyDisk::attach(server, &flags, || is_traced(&thread))?;
        Ok(Self { _disk: disk, thread })
    }

    /// Returns true if the thread is blocked in that sync.
    pub fn has_begun(&self) -> bool {
        is_blocked_in(&self.thread, &SYNC_CALLS)
    }
}

/// Numbers of the system calls `fsync` and `fdatasync`, and of `pread64`.
const SYNC_CALLS: [&str; 2] =
    if cfg!(target_arch = "x86_64") { ["74", "75"] } else { ["82", "83"] };
const READ_CALL: &str = if cfg!(target_arch = "x86_64") { "17" } else { "67" };

/// Returns true if a thread stays in one of these calls for about 40 ms, which means that it is
/// blocked.
fn is_blocked_in(thread_dir: &Path, calls: &[&str]) -> bool {
    (0..20).all(|sample| {
        if sample > 0 {
            sleep(Duration::from_millis(2));
        }
        let call = fs::read_to_string(thread_dir.join("syscall")).unwrap_or_default();
        call.split(' ').next().is_some_and(|number| calls.contains(&number))
    })
}

/// Directories of a process's threads in `/proc`.
fn threads(pid: u32) -> Vec<PathBuf> {
    let threads = fs::read_dir(format!("/proc/{pid}/task"));
    threads.map_or_else(|_| Vec::new(), |dirs| dirs.flatten().map(|dir| dir.path()).collect())
}

fn is_traced(thread_dir: &Path) -> bool {
    let status = fs::read_to_string(thread_dir.join("status")).unwrap_or_default();
    !status.lines().any(|line| line == "TracerPid:\t0")
}

/// Returns true if a process has ended, even if its parent has not read its exit status yet.
fn has_ended(pid: u32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status"));
    status.map_or(true, |status| status.lines().any(|line| line.starts_with("State:\tZ")))
}

/// Wall clock of one server, which can be set while the server runs. The monotonic clock is not
/// affected.
#[derive(Clone, Debug)]
pub struct WallClock {
    library: PathBuf,
    file: PathBuf,
}

impl WallClock {
    /// A clock for programs that get the time from libc. `None` if libfaketime is not installed.
    ///
    /// # Errors
    /// If `dir` is not writable.
    pub fn new(dir: &Path) -> Result<Option<Self>> {
        let Some(library) = faketime() else { return Ok(None) };
        let clock = Self { library, file: dir.join("clock") };
        clock.set("+0")?;
        Ok(Some(clock))
    }

    /// Environment variables with which the program must be started.
    pub fn env(&self) -> Vec<(String, String)> {
        let path = |path: &Path| path.display().to_string();
        let variables = [
            ("LD_PRELOAD", path(&self.library)),
            ("FAKETIME_TIMESTAMP_FILE", path(&self.file)),
            ("FAKETIME_CACHE_DURATION", "1".to_owned()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
        ];
        variables.map(|(name, value)| (name.to_owned(), value)).to_vec()
    }

    /// Sets the offset from the true time: `+400d`, `-3h`, `+0`. The program sees it within a
    /// second.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn set(&self, by: &str) -> Result<()> {
        // Replace the file atomically, because the server may read it at any time.
        let next = self.file.with_extension("next");
        fs::write(&next, by).and_then(|()| fs::rename(&next, &self.file)).context("set the clock")
    }
}

/// Path of the library that changes the time for a process, if it is installed.
pub fn faketime() -> Option<PathBuf> {
    let dirs = fs::read_dir("/usr/lib").ok()?.flatten();
    dirs.map(|dir| dir.path().join("faketime/libfaketime.so.1")).find(|path| path.exists())
}
