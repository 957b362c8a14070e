//! `check perf`: checks whether the cluster keeps up with puts at a steady rate.

use std::time::{Duration, Instant};

use clap::Args;

use super::{
    CheckArgs, LoadResult, LoadSize, RowGenerator, Schedule, check_prefix_is_unused, delete_keys,
    interrupted, open_connections, run_clients, until_signal,
};
use crate::arguments::extensions::EXTENSION_HEADING;
use crate::failure::{Exit, Failure};
use crate::operations::lease::Signals;
use crate::options::GlobalArgs;
use crate::print;
use crate::session::Session;

/// A longer `--duration` would overflow the clock.
const DURATION_MAX: Duration = Duration::from_secs(u32::MAX as u64);

#[derive(Args, Debug)]
pub(super) struct Perf {
    #[command(flatten)]
    common: CheckArgs,
    /// Prefix of the keys that are put
    #[arg(long, default_value = "/etcdctl-check-perf/")]
    prefix: String,
    /// Duration of the check
    #[arg(long, default_value = "60s", value_parser = base::text::parse_duration, value_name = "TIME",
        help_heading = EXTENSION_HEADING)]
    duration: Duration,
}

/// Puts per second, and the number of clients.
fn plan(size: LoadSize) -> (u32, usize) {
    match size {
        LoadSize::Small => (150, 50),
        LoadSize::Medium => (1000, 200),
        LoadSize::Large => (8000, 500),
        LoadSize::ExtraLarge => (15_000, 1000),
    }
}

/// Limits for a pass: part of the planned rate, and latencies in seconds.
const RATE_MIN: f64 = 0.9;
const SLOWEST_MAX: f64 = 0.5;
const DEVIATION_MAX: f64 = 0.1;

impl Perf {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let (rate, clients) = plan(self.common.size()?);
        let options = globals.resolve()?;
        let connections = open_connections(&options, clients).await?;
        let mut session = Session::open(options.clone()).await?;
        check_prefix_is_unused(&mut session, &self.prefix, "'").await?;
        let mut signals = Signals::new()?;
        let rows =
            RowGenerator { prefix: self.prefix.clone(), key_length: 256, value_length: 1024 };
        let schedule = SteadySchedule::new(rate, self.duration);
        let outcome = tokio::select! {
            outcome = run_clients(&connections, clients, &rows, schedule) => Some(outcome),
            () = signals.next() => None,
        };
        let cleanup = async {
            match (delete_keys(&mut session, &self.prefix).await, &outcome) {
                (deleted, None) => deleted.map(drop),
                (Ok(deleted), Some(_)) => {
                    self.common.compact_and_defrag(&mut session, &options, &deleted).await
                }
                (Err(failure), Some(_)) => print::line(&format!(
                    "FAIL: Cleanup failed during key deletion: ERROR({})",
                    failure.text()
                )),
            }
        };
        until_signal(&mut signals, cleanup).await?;
        let outcome = outcome.ok_or_else(interrupted)?;
        check_limits(&outcome, f64::from(rate))
    }
}

/// Schedule of puts at equal intervals. Puts missed while all clients wait for responses are
/// skipped.
struct SteadySchedule {
    next: Instant,
    interval: Duration,
    end: Instant,
}

impl SteadySchedule {
    fn new(rate: u32, duration: Duration) -> Self {
        let next = Instant::now();
        Self {
            next,
            interval: Duration::from_secs(1) / rate,
            end: next + duration.min(DURATION_MAX),
        }
    }
}

impl Schedule for SteadySchedule {
    fn next(&mut self) -> Option<Instant> {
        let due = self.next.max(Instant::now());
        self.next = due + self.interval;
        (due < self.end).then_some(due)
    }

    fn count(&self) -> u64 {
        let left = self.end.saturating_duration_since(self.next);
        (left.as_secs_f64() / self.interval.as_secs_f64()) as u64
    }
}

fn check_limits(outcome: &LoadResult, rate_wanted: f64) -> Result<(), Failure> {
    let mut passed = print_errors(outcome)?;
    let seconds: Vec<f64> = outcome.latencies.iter().map(Duration::as_secs_f64).collect();
    let count = seconds.len() as f64;
    let rate = count / outcome.took.as_secs_f64();
    let slowest = seconds.iter().copied().fold(0.0, f64::max);
    let average = seconds.iter().sum::<f64>() / count.max(1.0);
    let squares: f64 = seconds.iter().map(|second| (second - average).powi(2)).sum();
    let deviation = (squares / count.max(1.0)).sqrt();
    let mut verdict = |good: bool, pass: String, fail: String| {
        passed &= good;
        print::line(if good { &pass } else { &fail })
    };
    let shown = rate as u64 + 1;
    verdict(
        rate / rate_wanted > RATE_MIN,
        format!("PASS: Throughput is {shown} writes/s"),
        format!("FAIL: Throughput too low: {shown} writes/s"),
    )?;
    verdict(
        slowest <= SLOWEST_MAX,
        format!("PASS: Slowest request took {slowest:.6}s"),
        format!("Slowest request took too long: {slowest:.6}s"),
    )?;
    verdict(
        deviation <= DEVIATION_MAX,
        format!("PASS: Stddev is {deviation:.6}s"),
        format!("Stddev too high: {deviation:.6}s"),
    )?;
    print::line(if passed { "PASS" } else { "FAIL" })?;
    if passed { Ok(()) } else { Err(Failure::already_reported(Exit::Error)) }
}

/// Prints the errors of failed puts. Returns true if there were none.
pub(super) fn print_errors(outcome: &LoadResult) -> Result<bool, Failure> {
    if outcome.errors.is_empty() {
        return Ok(true);
    }
    print::line("FAIL: too many errors")?;
    for (error, count) in &outcome.errors {
        print::line(&format!("FAIL: ERROR({error}) -> {count}"))?;
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After a delay the next put is due at once, and the missed ones are skipped.
    #[test]
    fn a_schedule_is_steady_and_ends() {
        let mut schedule = SteadySchedule::new(1000, Duration::from_secs(1));
        assert_eq!(schedule.count(), 1000);
        let first = schedule.next().unwrap();
        assert!(schedule.next().unwrap() >= first + Duration::from_millis(1));
        schedule.next = first.checked_sub(Duration::from_secs(1)).unwrap();
        let (late, next) = (schedule.next().unwrap(), schedule.next().unwrap());
        assert!(late >= first && next >= late + Duration::from_millis(1));
        schedule.next = schedule.end;
        assert_eq!(schedule.next(), None);
    }
}
