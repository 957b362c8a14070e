//! Prints data to stdout, and everything else to stderr: messages, log lines like those of etcdctl,
//! and the progress of long work. No other file prints.
//!
//! Control characters are escaped on stderr, and on stdout if that is a terminal. A pipe or a file gets
//! the data byte for byte.

use std::io::{ErrorKind, IsTerminal, Write};
use std::process::ExitCode;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use anstream::adapter::strip_str;
use anstream::{AutoStream, ColorChoice};
use base::text::{printable, printable_lines};
use indicatif::{HumanDuration, ProgressBar, ProgressDrawTarget, ProgressState, ProgressStyle};
use serde_json::Value;
use time::OffsetDateTime;
use tonic::Status;

use crate::failure::{Exit, Failure, rpc_text};
use crate::format::{Answer, Listing, Reader, Style};
use crate::go;
use crate::program::{self, ETCDCTL_VERSION};

static STDOUT_IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| std::io::stdout().is_terminal());

/// Prints an answer in the given style.
pub(crate) fn answer(style: Style, answer: &Answer<'_>) -> Result<(), Failure> {
    data(&style.render(answer, reader())?)
}

fn reader() -> Reader {
    if *STDOUT_IS_TERMINAL { Reader::Terminal } else { Reader::Program }
}

/// Returns the number of columns of the terminal. Output for programs has no limit.
pub(crate) fn width() -> usize {
    match rustix::termios::tcgetwinsize(std::io::stdout()).map(|size| size.ws_col) {
        Ok(0) => 80,
        Ok(columns) => columns.into(),
        Err(_) => usize::MAX,
    }
}

/// Prints one of kvctl's own listings. Its colours are removed unless stdout is a terminal that
/// supports them, and if `NO_COLOR` is set.
pub(crate) fn listing(style: Style, listing: &Listing) -> Result<(), Failure> {
    let is_json = style.is_json()?;
    let text = listing.render(is_json);
    match AutoStream::choice(&std::io::stdout()) {
        _ if is_json => data(text.as_bytes()),
        ColorChoice::Never => data(strip_str(&text).to_string().as_bytes()),
        _ => with_escape_codes(text.as_bytes()),
    }
}

/// Prints keys, names, or lines that have them, each as one line.
pub(crate) fn names<'a>(names: impl IntoIterator<Item = &'a [u8]>) -> Result<(), Failure> {
    let mut lines = Vec::new();
    for name in names {
        lines.extend_from_slice(&reader().name(name));
        lines.push(b'\n');
    }
    data(&lines)
}

/// Prints a line of data.
pub(crate) fn line(text: &str) -> Result<(), Failure> {
    data(format!("{text}\n").as_bytes())
}

/// Writes to stdout, and flushes it. If the reader has closed it, the process ends successfully,
/// because the reader needs no more.
pub(crate) fn data(bytes: &[u8]) -> Result<(), Failure> {
    match reader() {
        Reader::Terminal => with_escape_codes(printable_lines(bytes).as_bytes()),
        Reader::Program => with_escape_codes(bytes),
    }
}

/// Like [`data`], for kvctl's own colours and screens. The text of users in them must be printable.
pub(crate) fn with_escape_codes(bytes: &[u8]) -> Result<(), Failure> {
    match write(bytes) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => std::process::exit(0),
        Err(error) => Err(Failure::new(Exit::Error, format!("cannot write to stdout: {error}"))),
    }
}

fn write(bytes: &[u8]) -> std::io::Result<()> {
    let mut stdout = std::io::stdout().lock();
    stdout.write_all(bytes).and_then(|()| stdout.flush())
}

/// Prints a line of data during work that continues without a reader. Returns false if there is no
/// reader.
pub(crate) fn try_line(text: &str) -> bool {
    write(format!("{text}\n").as_bytes()).is_ok()
}

/// Prints a line to stderr, for the user.
pub(crate) fn note(text: &str) {
    // If stderr is closed, the error cannot be reported either.
    let _ = writeln!(std::io::stderr(), "{}", printable_lines(text));
}

/// Prints a message that etcdctl does not have. Called as etcdctl, it prints nothing.
pub(crate) fn kvctl_note(text: &str) {
    if !program::is_etcdctl() {
        note(&format!("kvctl: {}", printable(text)));
    }
}

/// Prints a prompt to stderr, as etcdctl does to stdout. The answer is typed on the same line.
pub(crate) fn prompt(text: &str) -> Result<(), Failure> {
    if program::is_etcdctl() {
        return data(text.as_bytes());
    }
    let mut stderr = std::io::stderr();
    let _ = stderr.write_all(printable_lines(text).as_bytes()).and_then(|()| stderr.flush());
    Ok(())
}

/// Prints the error of a command, and returns its exit code.
pub(crate) fn failure(failure: &Failure) -> ExitCode {
    let line = failure.output_line();
    if !line.is_empty() {
        // Some messages of etcdctl have several lines.
        note(&if program::is_etcdctl() { line } else { printable(line) });
    }
    ExitCode::from(failure.exit.code())
}

/// Logger, level and source position of a log line.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogOrigin<'a> {
    /// Empty for etcdctl itself.
    pub(crate) logger: &'a str,
    pub(crate) level: &'a str,
    pub(crate) caller: &'a str,
}

/// Logs a failed call like the client inside etcdctl, before the command reports its error.
pub(crate) fn log_failed_call(endpoint: &str, method: &str, status: &Status) {
    let fields = [
        // etcdctl prints an address in memory, kvctl a zero.
        ("target", format!("etcd-endpoints://0x0/{endpoint}").into()),
        ("peer", format!("Peer{{Addr: '{endpoint}'}}").into()),
        ("method", method.into()),
        ("attempt", 0.into()),
        ("error", rpc_text(status).into()),
    ];
    let caller = &client_source("retry_interceptor.go:68");
    let origin = LogOrigin { logger: "etcd-client", level: "warn", caller };
    log_as_etcdctl(origin, "retrying of unary invoker failed", &fields);
}

/// Position in the source of etcd's client.
pub(crate) fn client_source(position: &str) -> String {
    format!("v3@v{ETCDCTL_VERSION}/{position}")
}

/// Logs a message with fields, in their order, like etcdctl: as JSON, with the position in its
/// source, by which some scripts filter.
pub(crate) fn log_as_etcdctl(from: LogOrigin<'_>, message: &str, fields: &[(&str, Value)]) {
    let mut members = vec![("level", from.level.into()), ("ts", log_time().into())];
    if !from.logger.is_empty() {
        members.push(("logger", from.logger.into()));
    }
    members.extend([("caller", from.caller.into()), ("msg", message.into())]);
    members.extend_from_slice(fields);
    let members = members.iter().map(|(name, value)| format!("\"{name}\":{value}"));
    note(&format!("{{{}}}", members.collect::<Vec<_>>().join(",")));
}

fn log_time() -> String {
    let now = OffsetDateTime::now_utc();
    let (date, time) = (now.date(), now.time());
    format!(
        "{}-{:02}-{:02}T{:02}:{:02}:{:02}.{:06}Z",
        date.year(),
        u8::from(date.month()),
        date.day(),
        time.hour(),
        time.minute(),
        time.second(),
        time.microsecond()
    )
}

/// Time before any progress is shown.
const SHOW_AFTER: Duration = Duration::from_secs(1);
/// Interval between two lines if there is no terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(10);

/// Awaits work that reports no progress, and says what it is if it takes longer than a moment.
pub(crate) async fn while_waiting<T>(what: &str, work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    if let Ok(result) = tokio::time::timeout(SHOW_AFTER, &mut work).await {
        return result;
    }
    kvctl_note(what);
    work.await
}

/// Unit of the progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    Bytes,
    Keys,
    Steps,
}

/// Progress of one operation, which a word names. It is shown if the operation takes more than a
/// second: as a bar on a terminal, else as a line every 10 s.
#[derive(Debug)]
pub(crate) struct Progress {
    what: &'static str,
    unit: Unit,
    begun: Instant,
    next_line: Instant,
    bar: Option<ProgressBar>,
}

impl Progress {
    pub(crate) fn new(what: &'static str, unit: Unit) -> Self {
        let begun = Instant::now();
        Self { what, unit, begun, next_line: begun + SHOW_AFTER, bar: None }
    }

    /// Shows that `done` of `all` are done.
    pub(crate) fn update(&mut self, done: u64, all: u64) {
        if self.begun.elapsed() < SHOW_AFTER {
            return;
        }
        if std::io::stderr().is_terminal() {
            let bar =
                self.bar.get_or_insert_with(|| progress_bar(self.what, self.unit, self.begun));
            bar.set_length(all.max(done));
            bar.set_position(done);
        } else if Instant::now() >= self.next_line {
            self.next_line = Instant::now() + LINE_INTERVAL;
            let line = progress_line(self.unit, done, all, self.begun.elapsed());
            kvctl_note(&format!("{}: {line}", self.what));
        }
    }
}

impl Drop for Progress {
    /// Clears the bar, so that the next output begins on an empty line.
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}

fn progress_bar(what: &'static str, unit: Unit, begun: Instant) -> ProgressBar {
    let numbers = match unit {
        Unit::Bytes => "{decimal_bytes}/{decimal_total_bytes}, {decimal_bytes_per_sec}",
        Unit::Keys | Unit::Steps => "{human_pos}/{human_len}, {rate}",
    };
    let template = format!("{{msg}} {{bar:30}} {numbers}, {{eta}} left");
    let style = ProgressStyle::with_template(&template).expect("the template is a good one");
    ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr())
        .with_style(style.with_key("rate", write_rate).progress_chars("=> "))
        .with_message(what)
        .with_elapsed(begun.elapsed())
}

/// Writes the rate in whole keys.
fn write_rate(state: &ProgressState, to: &mut dyn std::fmt::Write) {
    // Writing to the String of the bar cannot fail.
    let _ = write!(to, "{:.0}/s", state.per_sec());
}

fn progress_line(unit: Unit, done: u64, all: u64, took: Duration) -> String {
    let amount = |count: u64| match unit {
        Unit::Bytes => go::humanize_bytes(count),
        Unit::Keys => format!("{count} keys"),
        Unit::Steps => format!("{count} steps"),
    };
    let rate = done as f64 / took.as_secs_f64();
    let left = Duration::try_from_secs_f64(all.saturating_sub(done) as f64 / rate);
    let left = left.map_or_else(|_| "long".to_owned(), |left| HumanDuration(left).to_string());
    format!("{} of {}, {}/s, {left} left", amount(done), amount(all), amount(rate as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_lines_have_amount_rate_and_remaining_time() {
        let took = Duration::from_secs(2);
        let bytes = progress_line(Unit::Bytes, 20_000_000, 100_000_000, took);
        assert_eq!(bytes, "20 MB of 100 MB, 10 MB/s, 8 seconds left");
        assert_eq!(
            progress_line(Unit::Keys, 10, 40, took),
            "10 keys of 40 keys, 5 keys/s, 6 seconds left"
        );
        assert_eq!(
            progress_line(Unit::Keys, 0, 40, took),
            "0 keys of 40 keys, 0 keys/s, long left"
        );
    }
}
