//! Resource usage of a server process: CPU time and memory from `/proc/<pid>`, written bytes and
//! flushes from the block device of its data directory.
//!
//! The device's counters include the writes of all processes, so nothing else should run on the
//! machine. They are used because the byte counter of a process counts a whole folio for a buffered
//! write of a few bytes. The file system is synced before each reading, so that data in the page
//! cache is counted, too.

mod machine;
mod perf;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};

pub(crate) use machine::{Machine, OtherProcesses, date};
pub(crate) use perf::{Profiler, Recording, Sample};

/// Sources for the resource usage of one server, or of several together.
pub(crate) struct Probe {
    /// Processes, one for each member.
    processes: Vec<Process>,
    /// None if the directory is not on a block device, but on tmpfs, for example.
    pub(crate) device: Option<Device>,
}

/// Values of the counters at one point in time.
#[derive(Clone, Copy)]
pub(crate) struct CounterSnapshot {
    cpu: Duration,
    device: Counters,
}

impl Probe {
    pub(crate) fn new(processes: Vec<Process>, data_dir: Option<&Path>) -> Result<Self> {
        Ok(Self { processes, device: data_dir.map(Device::containing).transpose()?.flatten() })
    }

    pub(crate) fn counters(&self) -> Result<CounterSnapshot> {
        let device = self.device.as_ref().map(Device::counters).transpose()?.unwrap_or_default();
        Ok(CounterSnapshot { cpu: self.cpu()?, device })
    }

    pub(crate) fn cpu_since(&self, before: &CounterSnapshot) -> Result<Duration> {
        Ok(self.cpu()? - before.cpu)
    }

    pub(crate) fn cpu(&self) -> Result<Duration> {
        self.processes.iter().map(|process| process.cpu()).sum()
    }

    pub(crate) fn memory(&self) -> Result<Memory> {
        let mut sum = Memory::default();
        for process in &self.processes {
            let memory = process.memory()?;
            sum.resident += memory.resident;
            sum.peak += memory.peak;
        }
        Ok(sum)
    }

    /// Returns the bytes and flushes of the device since `before`. The process may have ended.
    pub(crate) fn written_since(&self, before: &CounterSnapshot) -> Result<Option<DeviceWrites>> {
        let since = |device: &Device| Ok(device.counters()?.since(&before.device));
        self.device.as_ref().map(since).transpose()
    }
}

/// Reads CPU time and memory of one process. The time includes that of threads that have ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Process {
    pid: u32,
}

/// Resident memory in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Memory {
    pub(crate) resident: u64,
    pub(crate) peak: u64,
}

impl Process {
    pub(crate) fn new(pid: u32) -> Self {
        Self { pid }
    }

    pub(crate) fn this() -> Self {
        Self::new(std::process::id())
    }

    /// Returns the user and system time so far.
    pub(crate) fn cpu(self) -> Result<Duration> {
        Ok(self.ticks()?.0)
    }

    /// Returns the same time with that of children that have ended.
    fn cpu_with_children(self) -> Result<Duration> {
        let (own, children) = self.ticks()?;
        Ok(own + children)
    }

    fn ticks(self) -> Result<(Duration, Duration)> {
        let stat = self.read("stat")?;
        let (own, children) = cpu_ticks(&stat).context("/proc/<pid>/stat has an unknown form")?;
        Ok((duration(own), duration(children)))
    }

    pub(crate) fn memory(self) -> Result<Memory> {
        let status = self.read("status")?;
        let bytes = |name| kib(&status, name).map(|kib| kib * 1024);
        let (resident, peak) =
            bytes("VmRSS:").zip(bytes("VmHWM:")).context("no VmRSS, no VmHWM")?;
        Ok(Memory { resident, peak })
    }

    fn read(self, name: &str) -> Result<String> {
        let path = format!("/proc/{}/{name}", self.pid);
        fs::read_to_string(&path).with_context(|| format!("read {path}"))
    }
}

/// Returns the CPU time that all processes of the machine have used.
fn cpu_of_all() -> Result<Duration> {
    let stat = fs::read_to_string("/proc/stat").context("read /proc/stat")?;
    Ok(duration(busy_ticks(&stat).context("/proc/stat has an unknown form")?))
}

fn duration(ticks: u64) -> Duration {
    Duration::from_secs(ticks).div_f64(rustix::param::clock_ticks_per_second() as f64)
}

/// Returns the CPU time of the process (fields 14 and 15 of `stat`) and of its ended children
/// (fields 16 and 17). The fields are counted from the end of the command's name, because the name
/// may contain any character.
fn cpu_ticks(stat: &str) -> Option<(u64, u64)> {
    let (_, fields) = stat.rsplit_once(')')?;
    let mut times = fields.split_whitespace().skip(11).map_while(|field| field.parse::<u64>().ok());
    let mut both = || Some(times.next()? + times.next()?);
    Some((both()?, both()?))
}

/// Returns the sum of user, nice, system, interrupt, soft interrupt and steal time. The fields
/// between them, idle and iowait, are left out.
fn busy_ticks(stat: &str) -> Option<u64> {
    let fields = stat.lines().next()?.strip_prefix("cpu ")?.split_whitespace();
    let times: Vec<u64> = fields.map_while(|field| field.parse().ok()).collect();
    Some(times.get(..3)?.iter().sum::<u64>() + times.get(5..8)?.iter().sum::<u64>())
}

fn kib(status: &str, name: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}

/// Unit of the kernel's counters, independent of the sector size of the device.
const SECTOR_BYTES: u64 = 512;

/// The block device that holds a directory.
pub(crate) struct Device {
    /// Path on the file system, through which it is synced.
    path: PathBuf,
    major: u32,
    minor: u32,
    pub(crate) name: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Counters {
    sectors_written: u64,
    flushes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct DeviceWrites {
    pub(crate) bytes: u64,
    pub(crate) flushes: u64,
}

impl Counters {
    fn since(&self, before: &Self) -> DeviceWrites {
        let sectors = self.sectors_written - before.sectors_written;
        DeviceWrites { bytes: sectors * SECTOR_BYTES, flushes: self.flushes - before.flushes }
    }
}

impl Device {
    /// Returns the whole disk that holds `path`, because flushes are not counted per partition.
    /// None if there is no block device.
    pub(crate) fn containing(path: &Path) -> Result<Option<Self>> {
        let stat = rustix::fs::stat(path).with_context(|| format!("stat {}", path.display()))?;
        let (major, minor) = (rustix::fs::major(stat.st_dev), rustix::fs::minor(stat.st_dev));
        let Ok(node) = fs::canonicalize(format!("/sys/dev/block/{major}:{minor}")) else {
            return Ok(None);
        };
        let disk = match node.parent() {
            Some(parent) if node.join("partition").exists() => parent,
            _ => &node,
        };
        let numbers = fs::read_to_string(disk.join("dev"))?;
        let (major, minor) = numbers.trim().split_once(':').context("a device has two numbers")?;
        let name = disk.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let (major, minor) = (major.parse()?, minor.parse()?);
        Ok(Some(Self { path: path.to_owned(), major, minor, name }))
    }

    /// Syncs the file system, then reads the counters.
    fn counters(&self) -> Result<Counters> {
        rustix::fs::syncfs(File::open(&self.path)?)?;
        let stats = fs::read_to_string("/proc/diskstats")?;
        parse(&stats, self.major, self.minor)
            .with_context(|| format!("no flush counter of {} in /proc/diskstats", self.name))
    }
}

fn parse(stats: &str, major: u32, minor: u32) -> Option<Counters> {
    let of_device = |line: &&str| {
        let mut numbers = line.split_whitespace().map(str::parse::<u32>);
        numbers.next() == Some(Ok(major)) && numbers.next() == Some(Ok(minor))
    };
    let fields: Vec<_> = stats.lines().find(of_device)?.split_whitespace().collect();
    let number = |index: usize| fields.get(index)?.parse().ok();
    Some(Counters { sectors_written: number(9)?, flushes: number(18)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_ticks_are_parsed_after_any_process_name() {
        let stat = "7 (a ) b) S 1 7 7 0 -1 4194304 100 0 0 0 123 45 6 7 20 0 1 0 780702 3 384";
        assert_eq!(cpu_ticks(stat), Some((168, 13)));
        assert_eq!(cpu_ticks("7 (x) S"), None);
    }

    #[test]
    fn idle_time_does_not_count_as_busy() {
        assert_eq!(busy_ticks("cpu  100 20 3 5000 600 7 8 9 0 0\ncpu0 1 2 3"), Some(147));
        assert_eq!(busy_ticks("cpu  100 20"), None);
    }

    #[test]
    fn memory_lines_are_parsed() {
        let status = "VmPeak:\t 10 kB\nVmHWM:\t   3300 kB\nVmRSS:\t   3128 kB\n";
        assert_eq!(kib(status, "VmHWM:"), Some(3300));
        assert_eq!(kib(status, "VmSwap:"), None);
    }

    #[test]
    fn memory_and_cpu_time_of_this_process_are_measured() {
        assert!(Process::this().memory().unwrap().resident > 0);
        assert!(Process::this().cpu().unwrap() < Duration::from_secs(3600));
    }

    const STATS: &str = "\
   7       0 loop0 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0
 254       0 vda 62390 13091 4250610 21697 11598 36659 4756520 15518 0 12700 37831 5413 24 285120 582 995 32
 254       1 vda1 1 1 1 1 1 1 7 1 0 1 1 1 2 2 5 0 0
";

    #[test]
    fn sectors_and_flushes_of_one_device_are_parsed() {
        let before = parse(STATS, 254, 0).unwrap();
        assert_eq!(before, Counters { sectors_written: 4_756_520, flushes: 995 });
        let after = Counters { sectors_written: 4_756_528, flushes: 1000 };
        assert_eq!(after.since(&before), DeviceWrites { bytes: 4096, flushes: 5 });
        assert_eq!(parse(STATS, 8, 0), None);
    }
}
