//! Description of the machine on which the figures were measured.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::Result;
use serde::Serialize;

use super::{Device, Process, cpu_of_all};

/// Number of appends in the disk check, and their size, which is that of a small batch of puts.
const APPENDS: usize = 100;
const APPEND_BYTES: usize = 2300;
/// Size of each append in the check of the disk's throughput, and the duration of that check. Its
/// file has `LARGE_APPENDS_MAX` of them at most.
const LARGE_APPEND_BYTES: usize = 4 << 20;
const LARGE_APPENDS_TIME: Duration = Duration::from_secs(1);
const LARGE_APPENDS_MAX: usize = 64;

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Machine {
    pub(crate) cpu: String,
    pub(crate) cores: usize,
    pub(crate) memory_mb: u64,
    pub(crate) kernel: String,
    /// Block device of the data directories; None on tmpfs.
    pub(crate) device: Option<String>,
    /// Median time of an append with `fdatasync`, in microseconds.
    pub(crate) fdatasync_us: f64,
    /// Throughput of large appends, each with `fdatasync`.
    pub(crate) write_mb_per_second: f64,
    /// Date and time in UTC.
    pub(crate) date: String,
}

impl Machine {
    pub(crate) fn describe(dir: &Path) -> Result<Self> {
        let read = |path| fs::read_to_string(path).unwrap_or_default();
        let (cpuinfo, meminfo) = (read("/proc/cpuinfo"), read("/proc/meminfo"));
        let field = |text: &str, names: &[&str]| {
            let line = text.lines().find(|line| names.iter().any(|name| line.starts_with(name)));
            line.and_then(|line| Some(line.split_once(':')?.1.trim().to_owned()))
        };
        let memory = field(&meminfo, &["MemTotal"]).unwrap_or_default();
        let kib: u64 = memory.trim_end_matches(" kB").parse().unwrap_or_default();
        Ok(Self {
            // On a Raspberry Pi, the cores have no "model name", but the machine has a "Model".
            cpu: field(&cpuinfo, &["model name", "Model"]).unwrap_or_else(|| "unknown".into()),
            cores: std::thread::available_parallelism()?.get(),
            memory_mb: kib * 1024 / 1_000_000,
            kernel: read("/proc/sys/kernel/osrelease").trim().to_owned(),
            device: Device::containing(dir)?.map(|device| device.name),
            fdatasync_us: fdatasync_us(dir)?,
            write_mb_per_second: write_mb_per_second(dir)?,
            date: date(SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs()),
        })
    }

    /// Returns the line about the machine in a report.
    pub(crate) fn summary(&self, other_cores: f64) -> String {
        let Self {
            cpu, cores, memory_mb, kernel, device, fdatasync_us, write_mb_per_second, ..
        } = self;
        let device = device.as_deref().unwrap_or("none");
        format!(
            "Machine: {cpu}, {cores} cores shared with the load generator, {memory_mb} MB, \
             Linux {kernel}; device {device}, fdatasync {fdatasync_us:.0} us, writes \
             {write_mb_per_second:.0} MB/s; other processes used {other_cores:.2} cores meanwhile"
        )
    }
}

/// Measures the CPU time of all other processes on the machine.
pub(crate) struct OtherProcesses {
    start: Instant,
    total_cpu: Duration,
    own_cpu: Duration,
}

impl OtherProcesses {
    pub(crate) fn start() -> Result<Self> {
        let own_cpu = Process::this().cpu_with_children()?;
        Ok(Self { start: Instant::now(), total_cpu: cpu_of_all()?, own_cpu })
    }

    /// Returns the average number of cores that were used by processes other than kvbench and the
    /// servers that it has started and stopped.
    pub(crate) fn cores(&self) -> Result<f64> {
        let total_cpu = cpu_of_all()? - self.total_cpu;
        let own_cpu = Process::this().cpu_with_children()? - self.own_cpu;
        Ok(total_cpu.saturating_sub(own_cpu).as_secs_f64() / self.start.elapsed().as_secs_f64())
    }
}

fn fdatasync_us(dir: &Path) -> Result<f64> {
    let path = dir.join("fdatasync-check");
    let mut file = File::create(&path)?;
    let mut times = Vec::new();
    for _ in 0..APPENDS {
        let start = Instant::now();
        file.write_all(&[0x5a; APPEND_BYTES])?;
        file.sync_data()?;
        times.push(start.elapsed());
    }
    fs::remove_file(&path)?;
    times.sort_unstable();
    Ok(times[APPENDS / 2].as_secs_f64() * 1e6)
}

fn write_mb_per_second(dir: &Path) -> Result<f64> {
    let path = dir.join("throughput-check");
    let mut file = File::create(&path)?;
    // Random, because some disks and file systems compress.
    let mut bytes = vec![0; LARGE_APPEND_BYTES];
    rand::fill(&mut bytes[..]);
    let (start, mut appends) = (Instant::now(), 0);
    while appends < LARGE_APPENDS_MAX && start.elapsed() < LARGE_APPENDS_TIME {
        file.write_all(&bytes)?;
        file.sync_data()?;
        appends += 1;
    }
    let seconds = start.elapsed().as_secs_f64();
    fs::remove_file(&path)?;
    Ok((appends * LARGE_APPEND_BYTES) as f64 / 1e6 / seconds)
}

/// Formats a Unix time as `YYYY-MM-DD HH:MM`.
pub(crate) fn date(seconds: u64) -> String {
    let (mut days, minutes) = (seconds / 86_400, seconds % 86_400 / 60);
    let leap = |year: u64| {
        year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400))
    };
    let mut year = 1970;
    while days >= 365 + u64::from(leap(year)) {
        days -= 365 + u64::from(leap(year));
        year += 1;
    }
    let february = 28 + u64::from(leap(year));
    let mut month = 1;
    for length in [31, february, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31] {
        if days < length {
            break;
        }
        days -= length;
        month += 1;
    }
    format!("{year}-{month:02}-{:02} {:02}:{:02}", days + 1, minutes / 60, minutes % 60)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_formatted() {
        assert_eq!(date(0), "1970-01-01 00:00");
        assert_eq!(date(951_782_400), "2000-02-29 00:00");
        assert_eq!(date(1_767_225_599), "2025-12-31 23:59");
        assert_eq!(date(1_795_245_300), "2026-11-21 07:15");
    }
}
