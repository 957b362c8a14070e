//! Logs requests that take longer than the options allow, with etcd's texts. There is at most one line of
//! each kind per second, because on a slow SD card every request can be slow. No line contains a value.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use proto::etcdserverpb::RangeRequest;
use proto::internal::Command;
use proto::internal::command::Op;
use store::mvcc::ApplyResult;

use crate::config::Config;
use crate::telemetry::metrics::{self, METRICS};

/// For applied commands and ranges.
static APPLIES: SlowThreshold = SlowThreshold::new();
/// For unary calls.
static CALLS: SlowThreshold = SlowThreshold::new();

const LINE_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of bytes of a key that are logged.
const KEY_BYTES_MAX: usize = 128;

/// Duration above which a request is slow.
struct SlowThreshold {
    nanoseconds: AtomicU64,
    /// Time of the last line, and the number of lines left out since.
    last_line: Mutex<(Option<Instant>, u64)>,
}

impl SlowThreshold {
    /// Creates a threshold that no request exceeds.
    const fn new() -> SlowThreshold {
        SlowThreshold { nanoseconds: AtomicU64::new(u64::MAX), last_line: Mutex::new((None, 0)) }
    }

    fn set(&self, duration: Duration) {
        let nanoseconds = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        self.nanoseconds.store(nanoseconds, Relaxed);
    }

    fn duration(&self) -> Duration {
        Duration::from_nanos(self.nanoseconds.load(Relaxed))
    }

    fn is_exceeded(&self, took: Duration) -> bool {
        took > self.duration()
    }

    /// Returns the number of lines left out before this one, or `None` if this one must be left out, too.
    fn take_line(&self, now: Instant) -> Option<u64> {
        // A poisoned lock means a panic, and a panic aborts the process.
        let mut last_line = self.last_line.lock().unwrap_or_else(PoisonError::into_inner);
        let (last, omitted) = &mut *last_line;
        if last.is_some_and(|last| now.saturating_duration_since(last) < LINE_INTERVAL) {
            *omitted += 1;
            return None;
        }
        *last = Some(now);
        Some(std::mem::take(omitted))
    }
}

/// Sets the thresholds. To be called before there are requests.
pub fn configure(config: &Config) {
    APPLIES.set(config.warning_apply_duration);
    CALLS.set(config.warning_unary_request_duration);
}

/// Logs an applied command if it was slow.
pub fn log_slow_command(command: &Command, applied: &ApplyResult, took: Duration) {
    if APPLIES.is_exceeded(took) {
        let error = applied.outcome.as_ref().err().map(ToString::to_string);
        log_slow_apply("", took, error, || command.op.as_ref().map(describe).unwrap_or_default());
    }
}

/// Logs a range if it was slow.
pub fn log_slow_range(range: &RangeRequest, error: Option<&tonic::Status>, took: Duration) {
    if APPLIES.is_exceeded(took) {
        let error = error.map(|status| status.message().to_owned());
        let request = || format!("range:<{}>", keys(&range.key, &range.range_end));
        log_slow_apply("read-only range ", took, error, request);
    }
}

fn log_slow_apply(
    prefix: &str,
    took: Duration,
    error: Option<String>,
    request: impl Fn() -> String,
) {
    METRICS.kv.slow_applies.add(1);
    let Some(omitted) = APPLIES.take_line(Instant::now()) else { return };
    tracing::warn!(
        ?took,
        "expected-duration" = ?APPLIES.duration(),
        prefix,
        request = request(),
        error,
        omitted_lines = omitted,
        "apply request took too long"
    );
}

/// Logs a unary call if it was slow.
pub fn log_slow_call(path: &str, took: Duration) {
    if !CALLS.is_exceeded(took) {
        return;
    }
    let Some(omitted) = CALLS.take_line(Instant::now()) else { return };
    tracing::warn!(
        "time spent" = ?took,
        "expected-duration" = ?CALLS.duration(),
        "response type" = path,
        omitted_lines = omitted,
        "request stats"
    );
}

fn describe(op: &Op) -> String {
    match op {
        Op::Put(put) => format!("put:<key:{} value_size:{}>", key(&put.key), put.value.len()),
        Op::DeleteRange(range) => {
            format!("delete_range:<{}>", keys(&range.key, &range.range_end))
        }
        Op::Txn(txn) => format!(
            "txn:<compare:{} success:{} failure:{}>",
            txn.compare.len(),
            txn.success.len(),
            txn.failure.len()
        ),
        other => metrics::name_of(other).to_owned(),
    }
}

fn keys(first: &[u8], end: &[u8]) -> String {
    match end.is_empty() {
        true => format!("key:{}", key(first)),
        false => format!("key:{} range_end:{}", key(first), key(end)),
    }
}

fn key(key: &[u8]) -> String {
    let rest = if key.len() > KEY_BYTES_MAX { "..." } else { "" };
    format!("\"{}{rest}\"", key[..key.len().min(KEY_BYTES_MAX)].escape_ascii())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_calls_are_logged_once_a_second_with_a_count() {
        let threshold = SlowThreshold::new();
        assert!(!threshold.is_exceeded(Duration::from_secs(u64::MAX / 2_000_000_000)));
        threshold.set(Duration::from_millis(1));
        assert!(threshold.is_exceeded(Duration::from_micros(1001)));
        assert!(!threshold.is_exceeded(Duration::from_millis(1)));
        let start = Instant::now();
        let at = |milliseconds| threshold.take_line(start + Duration::from_millis(milliseconds));
        let lines = [0, 1, 999, 1000, 1999, 2000, 3000].map(at);
        assert_eq!(lines, [Some(0), None, None, Some(2), None, Some(1), Some(0)]);
    }

    #[test]
    fn log_lines_about_slow_calls_contain_no_values() {
        let put = proto::etcdserverpb::PutRequest {
            key: b"a\n".as_slice().into(),
            value: b"secret".as_slice().into(),
            ..Default::default()
        };
        assert_eq!(describe(&Op::Put(put)), "put:<key:\"a\\n\" value_size:6>");
        assert_eq!(keys(b"a", b"b"), "key:\"a\" range_end:\"b\"");
        assert_eq!(key(&[b'k'; 1000]).len(), KEY_BYTES_MAX + 5);
    }
}
