//! `check datascale`: measures how much memory a server needs for some data, from its own metrics.

use std::time::Instant;

use clap::Args;
use client::transport;

use super::perf::print_errors;
use super::{
    CheckArgs, LoadSize, RowGenerator, Schedule, check_prefix_is_unused, delete_keys, interrupted,
    open_connections, run_clients, until_signal,
};
use crate::failure::{Exit, Failure};
use crate::operations::lease::Signals;
use crate::options::{GlobalArgs, Options};
use crate::print;
use crate::session::Session;

#[derive(Args, Debug)]
pub(super) struct Datascale {
    #[command(flatten)]
    common: CheckArgs,
    /// Prefix of the keys that are put
    #[arg(long, default_value = "/etcdctl-check-datascale/")]
    prefix: String,
}

/// Number of keys, and of clients that put them.
fn plan(size: LoadSize) -> (u64, usize) {
    match size {
        LoadSize::Small => (10_000, 50),
        LoadSize::Medium => (100_000, 200),
        LoadSize::Large => (1_000_000, 500),
        LoadSize::ExtraLarge => (3_000_000, 1000),
    }
}

const KEY_LENGTH: usize = 512;
const VALUE_LENGTH: usize = 512;
const MEMORY_METRIC: &str = "process_resident_memory_bytes";

impl Datascale {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let (keys, clients) = plan(self.common.size()?);
        let options = globals.resolve()?;
        let connections = open_connections(&options, clients).await?;
        let mut session = Session::open(options.clone()).await?;
        check_prefix_is_unused(&mut session, &self.prefix, "").await?;
        let mut signals = Signals::new()?;
        let before = resident_memory(&options, "before").await?;
        let size = KEY_LENGTH + VALUE_LENGTH;
        print::line(&format!(
            "Start data scale check for work load [{keys} key-value pairs, {size} bytes per \
             key-value, {clients} concurrent clients]."
        ))?;
        let rows = RowGenerator {
            prefix: self.prefix.clone(),
            key_length: KEY_LENGTH,
            value_length: VALUE_LENGTH,
        };
        let outcome = tokio::select! {
            outcome = run_clients(&connections, clients, &rows, ImmediateSchedule(keys)) => {
                Some(outcome)
            }
            () = signals.next() => None,
        };
        let after = resident_memory(&options, "after").await;
        let deleted = until_signal(&mut signals, delete_keys(&mut session, &self.prefix)).await?;
        let outcome = outcome.ok_or_else(interrupted)?;
        let used = after? - before;
        let freed = self.common.compact_and_defrag(&mut session, &options, &deleted);
        until_signal(&mut signals, freed).await?;
        if !print_errors(&outcome)? {
            return Err(Failure::already_reported(Exit::Error));
        }
        let used = used / f64::from(1 << 20);
        print::line(&format!("PASS: Approximate system memory used : {used:.2} MB."))
    }
}

/// Schedule of so many puts, each of which is due at once.
struct ImmediateSchedule(u64);

impl Schedule for ImmediateSchedule {
    fn next(&mut self) -> Option<Instant> {
        self.0 = self.0.checked_sub(1)?;
        Some(Instant::now())
    }

    fn count(&self) -> u64 {
        self.0
    }
}

/// Resident memory of the first endpoint, in bytes.
async fn resident_memory(options: &Options, when: &str) -> Result<f64, Failure> {
    let endpoint = options.endpoints.first().map_or("", String::as_str);
    let why = match transport::page(&options.tls, endpoint, "/metrics").await {
        Ok(page) => match resident(&page) {
            Some(bytes) => return Ok(bytes),
            None => format!("could not find: {MEMORY_METRIC}"),
        },
        Err(error) => format!("fetch error: {}", error.reason),
    };
    print::line(&why)?;
    print::line(&format!("FAIL: Could not read {MEMORY_METRIC} {when} the put operations."))?;
    Err(Failure::already_reported(Exit::Error))
}

fn resident(page: &str) -> Option<f64> {
    page.lines().find_map(|line| line.strip_prefix(MEMORY_METRIC)?.trim().parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resident_memory_is_read_from_the_metrics() {
        let page =
            "# HELP process_resident_memory_bytes x\nprocess_resident_memory_bytes 3.5e+07\n";
        assert_eq!(resident(page), Some(3.5e7));
        assert_eq!(resident("up 1\n"), None);
    }
}
