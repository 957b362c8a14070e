//! The only file that prints: data to stdout, everything else to stderr.
//! Control characters are escaped on stderr, and on stdout if that is a terminal.
//!
//! Long operations show their progress: a bar on a terminal, otherwise a line every ten seconds.

use std::io::{ErrorKind, IsTerminal, Write, stderr};
use std::ops::ControlFlow;
use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use base::text::{printable, printable_lines};
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::Value;
use time::OffsetDateTime;

use crate::failure::{Exit, Failure};
use crate::format::humanize_bytes;
use crate::program::ProgramName;

/// Writes to stdout. If the reader has closed the pipe, it has what it needs: that is success.
pub(crate) fn data(text: &str) -> Result<(), Failure> {
    part(text).map(drop)
}

/// Like [`data`], for output in several parts. Returns `Break` if the reader has closed the pipe.
pub(crate) fn part(text: &str) -> Result<ControlFlow<()>, Failure> {
    let mut stdout = std::io::stdout().lock();
    let text = if stdout.is_terminal() { &printable_lines(text) } else { text };
    match stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush()) {
        Ok(()) => Ok(ControlFlow::Continue(())),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(ControlFlow::Break(())),
        Err(error) => Err(Failure::new(Exit::Error, format!("cannot write to stdout: {error}"))),
    }
}

/// Writes text with one newline at its end, whether it has one or not.
pub(crate) fn page(text: &str) -> Result<(), Failure> {
    data(&format!("{}\n", text.trim_end()))
}

/// Writes a message to stderr.
pub(crate) fn note(text: &str) {
    // There is no place to report that stderr is closed.
    let _ = writeln!(stderr(), "{}", printable_lines(text));
}

/// Prints the error of a command, and returns the exit code.
pub(crate) fn failure(failure: &Failure) -> ExitCode {
    if failure.message.is_empty() {
        return ExitCode::from(failure.exit as u8);
    }
    note(&match ProgramName::current() {
        ProgramName::Kvutl => format!("kvutl: {}", printable(&failure.message)),
        ProgramName::Etcdutl => {
            format!("Error: {}", failure.etcdutl_message.as_ref().unwrap_or(&failure.message))
        }
    });
    ExitCode::from(failure.exit as u8)
}

/// Asks for confirmation on a terminal. Without a terminal the answer is no.
pub(crate) fn ask(question: &str) -> Result<bool, Failure> {
    let (stdin, mut stderr) = (std::io::stdin(), stderr());
    if !stdin.is_terminal() || !stderr.is_terminal() {
        return Ok(false);
    }
    let (question, mut answer) = (printable_lines(question), String::new());
    write!(stderr, "{question} [y/N] ").and_then(|()| stdin.read_line(&mut answer)).map_err(
        |error| {
            Failure::new(Exit::Error, format!("cannot ask for confirmation: {error}; pass --yes"))
        },
    )?;
    Ok(["y", "yes"].contains(&answer.trim().to_lowercase().as_str()))
}

/// Operations that take less time show no progress.
const SHOW_AFTER: Duration = Duration::from_secs(1);
const LINE_INTERVAL: Duration = Duration::from_secs(10);
const FRAME_INTERVAL: Duration = Duration::from_millis(100);

/// Progress of an operation. Dropping it removes the bar.
pub(crate) struct Progress {
    what: String,
    next: Instant,
    bar: Option<ProgressBar>,
    /// True once a line was written or [`LINE_INTERVAL`] has passed: each further step is printed,
    /// too.
    is_long: bool,
    began: Instant,
}

impl Progress {
    pub(crate) fn new(what: String) -> Self {
        let began = Instant::now();
        Self { what: printable(what), next: began + SHOW_AFTER, bar: None, is_long: false, began }
    }

    /// Creates the progress of an operation that takes an unknown time.
    pub(crate) fn of_unknown_length(what: String) -> Self {
        let mut progress = Self::new(String::new());
        progress.next_step(what);
        progress
    }

    /// Shows that `done` bytes of about `total` are processed.
    pub(crate) fn show(&mut self, done: u64, total: u64) {
        let now = Instant::now();
        if now < self.next {
            return;
        }
        let total = total.max(done);
        if !stderr().is_terminal() {
            (self.next, self.is_long) = (now + LINE_INTERVAL, true);
            let percent = done * 100 / total.max(1);
            note(&format!("{}: {percent} % ({})", self.what, humanize_bytes(done)));
            return;
        }
        self.next = now + FRAME_INTERVAL;
        let bar = self.bar.get_or_insert_with(|| {
            let template = "{msg} {wide_bar} {percent} %  {binary_bytes_per_sec}  {eta} left";
            let style = ProgressStyle::with_template(template).expect("the template is one");
            ProgressBar::new(total).with_style(style).with_message(self.what.clone())
        });
        bar.set_length(total);
        bar.set_position(done);
    }

    /// Begins another step, which takes an unknown time.
    pub(crate) fn next_step(&mut self, what: String) {
        self.finish();
        self.what = printable(what);
        self.next = Instant::now() + SHOW_AFTER;
        self.is_long |= self.began.elapsed() > LINE_INTERVAL;
        if stderr().is_terminal() {
            let style = ProgressStyle::with_template("{spinner} {msg}  {elapsed}");
            let bar = ProgressBar::new_spinner().with_message(self.what.clone());
            let bar = bar.with_style(style.expect("the template is one"));
            bar.enable_steady_tick(FRAME_INTERVAL);
            self.bar = Some(bar);
        } else if self.is_long {
            note(&self.what);
        }
    }

    fn finish(&mut self) {
        if let Some(bar) = self.bar.take() {
            bar.finish_and_clear();
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.finish();
    }
}

/// Writes a log line of etcdutl, from which scripts read the progress. kvutl writes none under its
/// own name. `source` is the place in etcdutl's source code that writes the same line.
pub(crate) fn etcdutl_log(source: &str, message: &str, fields: &[(&str, Value)]) {
    if ProgramName::current() != ProgramName::Etcdutl {
        return;
    }
    let fields: Vec<String> =
        fields.iter().map(|(name, value)| format!("{name:?}: {value}")).collect();
    note(&format!("{}\tinfo\t{source}\t{message}\t{{{}}}", now(), fields.join(", ")));
}

/// Returns the time in UTC, without fractions of a second.
fn now() -> String {
    let passed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = OffsetDateTime::UNIX_EPOCH + passed;
    let (date, time) = (now.date(), now.time());
    let (hour, minute, second) = time.as_hms();
    format!("{date}T{hour:02}:{minute:02}:{second:02}Z")
}
