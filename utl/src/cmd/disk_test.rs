//! `disk-test`: measures how long a disk takes for the writes of the log, and says what that means
//! for a cluster.
//!
//! The log itself makes the writes: its segments are filled with zeroes before they are used, and
//! all entries that have arrived together take one write and one fdatasync.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};
use std::{fs, io};

use bytes::Bytes;
use clap::{Args, ValueHint};
use serde::Serialize;
use store::LogId;
use store::datadir::{Contents, DataDir};
use store::disk::RealDisk;
use store::wal::{Wal, WalOptions};

use crate::failure::{Exit, Failure, io_error_message};
use crate::format::Format;
use crate::print;
use crate::signals::StopSignal;

/// Size of an entry: a small put, as most are.
const ENTRY_BYTES: usize = 300;
/// Number of clients that put at the same time in the second part.
const CLIENTS: usize = 100;
/// Number of entries after which the log may use its files again, as after a snapshot.
const PURGE_ENTRIES: u64 = 10_000;

/// Measures whether a disk is fast enough for kvd's WAL
///
/// Writes small entries to a temporary folder in DIR, first one after the other, then from 100
/// clients at once, and removes the folder. Pass a directory on the disk that will have the data.
/// The data directory of a running member is refused, because the test would slow that member down.
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  kvutl disk-test /var/lib
  kvutl disk-test . --seconds 60")]
pub(crate) struct DiskTest {
    /// Directory on the disk to test
    #[arg(value_hint = ValueHint::DirPath)]
    dir: PathBuf,
    /// Duration of the whole test in seconds
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = seconds)]
    seconds: u64,
}

fn seconds(given: &str) -> Result<u64, String> {
    match base::text::parse_integer(given)? {
        seconds @ 1..=3600 => Ok(seconds),
        _ => Err(format!("{given} is not in 1..=3600")),
    }
}

impl DiskTest {
    pub(super) fn run(self, write_out: &str) -> Result<(), Failure> {
        let format = Format::parse(write_out)?.require_one_of(&[Format::Simple, Format::Json])?;
        if matches!(Contents::of(&self.dir), Ok(Contents::Member(_))) {
            DataDir::check_unused(&self.dir).map_err(|error| Failure::of_dir(&error))?;
        }
        let stop = StopSignal::register_handlers()?;
        let scratch = ScratchDir::new(&self.dir)?;
        let measured = measure(&scratch.0, Duration::from_secs(self.seconds), &stop);
        scratch.remove()?;
        let measured = measured.map_err(|message| Failure::new(Exit::Error, message))?;
        stop.check()?;
        print::data(&match format {
            Format::Json => measured.json() + "\n",
            _ => measured.text(),
        })
    }
}

/// Temporary folder, which is removed in every case, also after an error.
struct ScratchDir(PathBuf);

impl ScratchDir {
    fn new(dir: &Path) -> Result<Self, Failure> {
        let path = dir.join(format!("kvd-disk-test.{}", std::process::id()));
        fs::create_dir(&path).map_err(|error| {
            Failure::new(Exit::Error, io_error_message("create", &path, &error))
        })?;
        Ok(Self(path))
    }

    fn remove(self) -> Result<(), Failure> {
        fs::remove_dir_all(&self.0)
            .map_err(|error| Failure::new(Exit::Error, io_error_message("remove", &self.0, &error)))
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        // It was removed already, unless an error came first.
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Writes for half of the time as one client, and for the other half as [`CLIENTS`] clients.
fn measure(dir: &Path, time: Duration, stop: &StopSignal) -> Result<DiskTestResult, String> {
    // The callback of each entry gets the error as well, so this one ignores it.
    let options = WalOptions { cache_bytes: 0, ..WalOptions::new(|_| {}) };
    let opened = Wal::open(Arc::new(RealDisk), dir, options);
    let (log, _) = opened.map_err(|fatal| Failure::of_files(&fatal).message)?;
    log.wait_spare();
    let mut writer = Writer { log, last: 0 };
    let single_client = writer.write(1, time / 2, stop)?;
    let many_clients = writer.write(CLIENTS, time / 2, stop)?;
    writer.log.close();
    Ok(DiskTestResult::new(single_client, many_clients))
}

/// Duration of each round.
type RoundDurations = Vec<Duration>;

struct Writer {
    log: Wal,
    last: u64,
}

impl Writer {
    /// Appends `clients` entries at a time and waits until all are written, again and again.
    /// Returns the duration of each round.
    fn write(
        &mut self,
        clients: usize,
        time: Duration,
        stop: &StopSignal,
    ) -> Result<RoundDurations, String> {
        let payload = Bytes::from(vec![0x5a; ENTRY_BYTES]);
        let (send, done) = mpsc::channel::<io::Result<()>>();
        let (mut rounds, began) = (RoundDurations::new(), Instant::now());
        while began.elapsed() < time && !stop.is_received() {
            let round = Instant::now();
            for _ in 0..clients {
                self.last += 1;
                let (id, send) = (LogId { term: 1, index: self.last }, send.clone());
                let completion = move |result| drop(send.send(result));
                self.log.append(vec![(id, payload.clone())], Box::new(completion));
            }
            for _ in 0..clients {
                let result = done.recv().expect("this thread has a sender, too");
                result.map_err(|error| format!("{error}; is the disk full?"))?;
            }
            rounds.push(round.elapsed());
            if self.last % PURGE_ENTRIES < clients as u64 {
                self.log.purge(LogId { term: 1, index: self.last });
            }
        }
        Ok(rounds)
    }
}

/// Number of the histogram's bars. The upper bound of the first one is [`FIRST_BAR_US`]
/// microseconds, and that of each other one is twice the one before.
const BAR_COUNT: usize = 20;
const FIRST_BAR_US: u64 = 32;
const BAR_WIDTH: usize = 40;

/// Defaults of etcd and kvd.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(1000);
const HEARTBEATS_IN_ELECTION: u32 = 10;
/// Number of writes that must fit into an election timeout: a candidate writes its vote, then its
/// voters write theirs, and half of the time is for everything else.
const WRITES_IN_ELECTION: u32 = 4;
/// Limit for 99 % of the writes. Above it, a series of writes by a Kubernetes API server often
/// takes half a second.
const P99_MAX: Duration = Duration::from_millis(10);

/// Times in microseconds.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct DiskTestResult {
    puts_per_second_of_one_client: u64,
    puts_per_second_of_100_clients: u64,
    p50_us: u64,
    p99_us: u64,
    slowest_us: u64,
    /// Number of writes that took at most 32 us, 64 us and so on; the last one counts all that took
    /// longer.
    histogram: Vec<u64>,
    verdict: String,
}

impl DiskTestResult {
    /// The arguments are the durations of the rounds with one client and with many.
    fn new(mut single_client: RoundDurations, many_clients: RoundDurations) -> Self {
        let rate = |rounds: &RoundDurations, puts: usize| {
            let seconds = rounds.iter().sum::<Duration>().as_secs_f64();
            ((rounds.len() * puts) as f64 / seconds.max(1e-9)) as u64
        };
        let mut histogram = vec![0; BAR_COUNT];
        for took in &single_client {
            let bar = (0..BAR_COUNT - 1).find(|bar| us(*took) <= FIRST_BAR_US << bar);
            histogram[bar.unwrap_or(BAR_COUNT - 1)] += 1;
        }
        single_client.sort();
        let percentile = |fraction: f64| {
            let at = ((single_client.len() as f64 * fraction) as usize)
                .min(single_client.len().saturating_sub(1));
            single_client.get(at).copied().unwrap_or_default()
        };
        let slowest = single_client.iter().chain(&many_clients).max().copied().unwrap_or_default();
        Self {
            puts_per_second_of_one_client: rate(&single_client, 1),
            puts_per_second_of_100_clients: rate(&many_clients, CLIENTS),
            p50_us: us(percentile(0.5)),
            p99_us: us(percentile(0.99)),
            slowest_us: us(slowest),
            histogram,
            verdict: verdict(percentile(0.99), slowest),
        }
    }

    fn json(&self) -> String {
        serde_json::to_string(self).expect("numbers and texts are always JSON")
    }

    fn text(&self) -> String {
        let mut text = String::from("latency of small synced writes:\n\n");
        let first = self.histogram.iter().position(|count| *count > 0).unwrap_or_default();
        let last = self.histogram.iter().rposition(|count| *count > 0).unwrap_or_default();
        let most = self.histogram.iter().max().copied().unwrap_or_default().max(1);
        for bar in first..=last {
            let count = self.histogram[bar];
            let title = match bar == BAR_COUNT - 1 {
                true => "longer".to_owned(),
                false => {
                    format!("<= {}", format_duration(Duration::from_micros(FIRST_BAR_US << bar)))
                }
            };
            // A single slow write among many matters here, and must be visible.
            let width = (count * BAR_WIDTH as u64).div_ceil(most) as usize;
            let _ = writeln!(text, "{title:>11} | {:<BAR_WIDTH$} {count}", "#".repeat(width));
        }
        let [p50, p99, slowest] = [self.p50_us, self.p99_us, self.slowest_us]
            .map(|us| format_duration(Duration::from_micros(us)));
        let _ = write!(
            text,
            "\nhalf within {p50}, 99 % within {p99}, the slowest took {slowest}\n{} puts per \
             second with one client, {} with {CLIENTS} clients, if only the disk limits \
             them\n\n{}\n",
            self.puts_per_second_of_one_client, self.puts_per_second_of_100_clients, self.verdict
        );
        text
    }
}

/// Returns what the times mean for elections and for clients.
fn verdict(p99: Duration, slowest: Duration) -> String {
    let needed = slowest * WRITES_IN_ELECTION;
    let elections = if needed <= ELECTION_TIMEOUT {
        format!("good for the default --election-timeout of {} ms", ELECTION_TIMEOUT.as_millis())
    } else {
        // Whole seconds, because the slowest write of a few seconds is not the slowest of a year.
        let timeout = Duration::from_secs(needed.as_secs() + 1);
        format!(
            "too slow at times for the default --election-timeout of {} ms: set it to {} and \
             --heartbeat-interval to {} on all members",
            ELECTION_TIMEOUT.as_millis(),
            timeout.as_millis(),
            (timeout / HEARTBEATS_IN_ELECTION).as_millis()
        )
    };
    let clients = match p99 <= P99_MAX {
        true => "writes are fast enough for a Kubernetes control plane",
        false => {
            "writes will slow down a Kubernetes control plane: 99 % should take less than 10 ms, \
             as on an SSD or a good SD card"
        }
    };
    format!("This disk is {elections}; {clients}.")
}

fn us(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

fn format_duration(time: Duration) -> String {
    match us(time) {
        us @ 0..1_000 => format!("{us} us"),
        us @ 1_000..10_000 => format!("{:.1} ms", us as f64 / 1e3),
        us @ 10_000..1_000_000 => format!("{} ms", us / 1_000),
        us => format!("{:.1} s", us as f64 / 1e6),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn a_fast_disk_is_good_for_the_default_timeouts() {
        let measured = DiskTestResult::new(vec![ms(1); 1000], vec![ms(2); 100]);
        assert_eq!(measured.puts_per_second_of_one_client, 1000);
        assert_eq!(measured.puts_per_second_of_100_clients, 50_000);
        let text = measured.text();
        let bar = format!("<= 1.0 ms | {} 1000\n", "#".repeat(BAR_WIDTH));
        assert!(text.contains(&bar), "{text}");
        assert!(text.contains("good for the default --election-timeout of 1000 ms; writes are"));
    }

    #[test]
    fn longer_timeouts_are_recommended_for_a_slow_disk() {
        let mut rounds = vec![ms(20); 500];
        rounds.push(ms(900));
        let measured = DiskTestResult::new(rounds, RoundDurations::new());
        assert_eq!((measured.p50_us, measured.slowest_us), (20_000, 900_000));
        let text = measured.text();
        assert!(text.contains("set it to 4000 and --heartbeat-interval to 400 on all"), "{text}");
        assert!(text.contains("will slow down a Kubernetes"), "{text}");
        let bar = format!("| {:<BAR_WIDTH$} 1\n", "#");
        assert!(text.contains(&bar), "the slowest is seen: {text}");
        assert!(
            DiskTestResult::new(RoundDurations::new(), RoundDurations::new())
                .text()
                .contains("0 puts per second")
        );
    }

    #[test]
    fn durations_are_formatted_with_one_unit() {
        let times =
            [12, 1_500, 45_000, 2_500_000].map(|us| format_duration(Duration::from_micros(us)));
        assert_eq!(times, ["12 us", "1.5 ms", "45 ms", "2.5 s"]);
    }
}
