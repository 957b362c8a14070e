//! Samples of call stacks from Linux `perf`. It needs no hardware counters, and unwinds with the
//! tables that every release build has.

use std::cell::RefCell;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use super::Process;
use crate::child::ChildGuard;

const DATA: &str = "perf.data";
const LOG: &str = "perf.log";

pub(crate) struct Profiler {
    frame_pointers: bool,
    recordings: RefCell<Vec<Recording>>,
}

/// A running `perf record`.
pub(crate) struct Recorder<'a> {
    profiler: &'a Profiler,
    perf: ChildGuard,
    dir: TempDir,
    leader: u32,
    started: Instant,
    generator_cpu: Duration,
}

/// Samples of one measured interval.
pub(crate) struct Recording {
    pub(crate) operation: String,
    pub(crate) operations: u64,
    pub(crate) elapsed: Duration,
    pub(crate) server_cpu: Duration,
    pub(crate) generator_cpu: Duration,
    /// Process ID of the leader.
    pub(crate) leader: u32,
    dir: TempDir,
}

#[derive(Debug, PartialEq)]
pub(crate) struct Sample {
    pub(crate) pid: u32,
    pub(crate) thread: String,
    pub(crate) in_kernel: bool,
    /// Names of the functions, the innermost first.
    pub(crate) stack: Vec<String>,
}

impl Profiler {
    /// # Errors
    /// If `perf` is not installed.
    pub(crate) fn new(frame_pointers: bool) -> Result<Self> {
        ensure!(
            Command::new("perf").arg("--version").output().is_ok_and(|perf| perf.status.success()),
            "a profile needs the program `perf`; install linux-perf (Debian) or linux-tools (Ubuntu)"
        );
        Ok(Self { frame_pointers, recordings: RefCell::default() })
    }

    /// Returns when `perf` samples these processes. The first one is the leader.
    pub(crate) fn start(&self, pids: &[u32]) -> Result<Recorder<'_>> {
        let dir = tempfile::Builder::new().prefix("kvbench-").tempdir()?;
        // Without frame pointers each sample copies the stack, so that fewer are taken.
        let stacks = match self.frame_pointers {
            true => ["--call-graph=fp", "--freq=1999"],
            false => ["--call-graph=dwarf,32768", "--freq=499"],
        };
        let list: Vec<_> = pids.iter().map(u32::to_string).collect();
        let mut command = Command::new("perf");
        command
            .args(["record", "--event=cpu-clock", "--no-buildid", "--no-buildid-cache"])
            .args(["--no-bpf-event", "--delay=-1", "--control=fd:0,1", "--output", DATA])
            .args(stacks)
            .args(["--pid", &list.join(",")]);
        if rustix::process::geteuid().is_root() {
            // Fewer samples are lost while all cores are busy. Other users may lock less memory.
            command.arg("--mmap-pages=8M");
        }
        command.current_dir(&dir).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut perf = ChildGuard(command.stderr(File::create(dir.path().join(LOG))?).spawn()?);
        control(&mut perf.0, "enable", dir.path())?;
        let (started, generator_cpu) = (Instant::now(), Process::this().cpu()?);
        Ok(Recorder { profiler: self, perf, dir, leader: pids[0], started, generator_cpu })
    }

    pub(crate) fn into_recordings(self) -> Vec<Recording> {
        self.recordings.into_inner()
    }
}

/// Sends a command to `perf record`, and waits for its acknowledgement.
fn control(perf: &mut Child, command: &str, dir: &Path) -> Result<()> {
    let (input, output) = perf.stdin.as_mut().zip(perf.stdout.as_mut()).expect("both are pipes");
    let sent = input.write_all(format!("{command}\n").as_bytes());
    let mut answer = String::new();
    BufReader::new(output).read_line(&mut answer)?;
    ensure!(
        sent.is_ok() && answer.contains("ack"),
        "perf does not record; it needs version 5.12, and root or kernel.perf_event_paranoid=1:\n{}",
        fs::read_to_string(dir.join(LOG))?
    );
    Ok(())
}

impl Recorder<'_> {
    /// Stops `perf`, and adds the recording to those of the profiler.
    pub(crate) fn stop(self, operation: &str, operations: u64, server_cpu: Duration) -> Result<()> {
        let Self { profiler, mut perf, dir, leader, started, generator_cpu } = self;
        let (elapsed, generator_cpu) = (started.elapsed(), Process::this().cpu()? - generator_cpu);
        control(&mut perf.0, "stop", dir.path())?;
        perf.0.wait()?;
        let operation = operation.to_owned();
        let recording =
            Recording { operation, operations, elapsed, server_cpu, generator_cpu, leader, dir };
        profiler.recordings.borrow_mut().push(recording);
        Ok(())
    }
}

impl Recording {
    pub(crate) fn samples(&self) -> Result<Vec<Sample>> {
        let output = Command::new("perf")
            .args(["script", "--no-inline", "--fields=comm,pid,ip,sym", "--input", DATA])
            .current_dir(&self.dir)
            .output()
            .context("start perf script")?;
        ensure!(
            output.status.success(),
            "perf script: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(String::from_utf8_lossy(&output.stdout).split("\n\n").filter_map(parse).collect())
    }
}

/// Parses a line with thread name and process ID, and a line with address and name for each frame.
fn parse(text: &str) -> Option<Sample> {
    let mut lines = text.trim().lines().map(str::trim);
    let (thread, pid) = lines.next()?.rsplit_once(' ')?;
    let frames: Vec<_> = lines.filter_map(|line| line.split_once(' ')).collect();
    let is_of_kernel = |address: &str| address.len() == 16 && address.starts_with("ffff");
    Some(Sample {
        pid: pid.parse().ok()?,
        thread: thread.trim().to_owned(),
        in_kernel: frames.first().is_some_and(|(address, _)| is_of_kernel(address)),
        // Some versions of perf leave the paths within `<T as Trait>` as they are in the symbol.
        stack: frames.iter().map(|(_, name)| name.replace("..", "::")).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_parsed() {
        let text =
            "\nkvd-log   71 \n\tffffffff81000000 vfs_write\n\t   ffff0 <store..wal..A as B>::c";
        let stack = vec!["vfs_write".to_owned(), "<store::wal::A as B>::c".to_owned()];
        let sample = Sample { pid: 71, thread: "kvd-log".into(), in_kernel: true, stack };
        assert_eq!(parse(text), Some(sample));
        assert!(!parse("kvd 1\n\tffff0 main").unwrap().in_kernel);
        assert_eq!(parse("\n"), None);
    }
}
