//! Text forms of Go, which etcdctl's output and command lines have.
//!
//! `fields` prints keys as `%q`, `took` is a `time.Duration`, sizes are humanized, flags are parsed
//! by `strconv` and `time.ParseDuration`, and interactive lines are split and scanned like
//! `fmt.Sscanf`. `exec-watch` and `lock` report the end of a program like `os/exec`. These are
//! plain functions that do not depend on etcd.

mod strconv;

use std::io::{Error, ErrorKind};
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

use crate::failure::root_cause;

pub(crate) use base::text::{duration_error, humanize_bytes};
pub(crate) use strconv::{parse_bool, parse_int, parse_uint, quote, scan_quoted};

/// Formats a duration: `1m30s`, `1.5s`, `1.992452ms`, `870ns`.
pub(crate) fn format_duration(duration: Duration) -> String {
    let nanoseconds = duration.as_nanos();
    let fraction = |unit: u128, name: &str| {
        let digits = unit.ilog10() as usize;
        let text = format!("{}.{:0digits$}", nanoseconds / unit, nanoseconds % unit);
        format!("{}{name}", text.trim_end_matches('0').trim_end_matches('.'))
    };
    match nanoseconds {
        0 => "0s".to_owned(),
        1..1_000 => format!("{nanoseconds}ns"),
        1_000..1_000_000 => fraction(1_000, "µs"),
        1_000_000..1_000_000_000 => fraction(1_000_000, "ms"),
        _ => {
            let minutes = duration.as_secs() / 60;
            let seconds = format_seconds(duration);
            match (minutes / 60, minutes % 60) {
                (0, 0) => seconds,
                (0, minutes) => format!("{minutes}m{seconds}"),
                (hours, minutes) => format!("{hours}h{minutes}m{seconds}"),
            }
        }
    }
}

/// Formats the seconds below a minute, with their fraction if there is one.
fn format_seconds(duration: Duration) -> String {
    let text = format!("{}.{:09}", duration.as_secs() % 60, duration.subsec_nanos());
    format!("{}s", text.trim_end_matches('0').trim_end_matches('.'))
}

/// Names of the signals, from number 1 on.
const SIGNALS: [&str; 15] = [
    "hangup",
    "interrupt",
    "quit",
    "illegal instruction",
    "trace/breakpoint trap",
    "aborted",
    "bus error",
    "floating point exception",
    "killed",
    "user defined signal 1",
    "segmentation fault",
    "user defined signal 2",
    "broken pipe",
    "alarm clock",
    "terminated",
];

/// Formats the exit status of a program.
pub(crate) fn exit_message(status: ExitStatus) -> String {
    let Some(signal) = status.signal() else {
        return format!("exit status {}", status.code().unwrap_or_default());
    };
    let index = usize::try_from(signal - 1).ok();
    let core = if status.core_dumped() { " (core dumped)" } else { "" };
    match index.and_then(|index| SIGNALS.get(index)) {
        Some(name) => format!("signal: {name}{core}"),
        None => format!("signal: signal {signal}{core}"),
    }
}

/// Formats the error of a program that could not be started.
pub(crate) fn start_error(program: &str, error: &Error) -> String {
    if program.contains('/') {
        return format!("fork/exec {program}: {}", root_cause(error));
    }
    match error.kind() {
        ErrorKind::NotFound | ErrorKind::PermissionDenied => {
            let program = quote(program.as_bytes());
            format!("exec: {program}: executable file not found in $PATH")
        }
        _ => format!("exec: {program}: {}", root_cause(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_formatted_as_in_go() {
        let cases = [
            (0, "0s"),
            (870, "870ns"),
            (1_500, "1.5µs"),
            (1_992_452, "1.992452ms"),
            (10_000_000, "10ms"),
            (1_000_000_000, "1s"),
            (5_000_120_000, "5.00012s"),
            (60_000_000_000, "1m0s"),
            (90_500_000_000, "1m30.5s"),
            (3_600_000_000_000, "1h0m0s"),
        ];
        for (nanoseconds, text) in cases {
            assert_eq!(format_duration(Duration::from_nanos(nanoseconds)), text);
        }
    }

    #[test]
    fn exit_statuses_are_formatted_as_in_go() {
        // Statuses as wait(2) returns them: the exit code in the second byte, a signal in the
        // first.
        let cases = [
            (3 << 8, "exit status 3"),
            (9, "signal: killed"),
            (11 | 0x80, "signal: segmentation fault (core dumped)"),
            (34, "signal: signal 34"),
        ];
        for (status, text) in cases {
            assert_eq!(exit_message(ExitStatus::from_raw(status)), text);
        }
    }
}
