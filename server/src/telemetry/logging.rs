//! Log outputs and formats: plain text by default, or JSON with etcd's keys.
//!
//! ```text
//! 2026-11-21T08:00:00.000000Z  INFO ready to serve client requests address=127.0.0.1:2379
//! {"level":"info","ts":"2026-11-21T08:00:00.000000Z","caller":"src/server.rs:10","msg":"ready"}
//! ```
//!
//! An event is one line of [printable] text in both formats, whatever its message and fields contain.
//!
//! kvd's own crates log at the configured level. Libraries log at `warn` at most (`info` when
//! debugging), because their other lines are about the library and not about the member.

mod engine_errors;
mod journal;
mod outputs;
mod rotation;

use std::fmt;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use base::text::printable;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;

use self::journal::Journal;
use self::outputs::Outputs;
use crate::config::{LogConfig, LogFormat, LogLevel};

/// Target of openraft's log lines.
const OPENRAFT_TARGET: &str = "openraft";

/// Log targets of kvd's own crates.
const OWN_TARGETS: &[&str] = &["kvd", "server", "store", "proto"];

/// Installs the process's logger. The error says which output cannot be opened.
pub fn init(config: &LogConfig) -> Result<(), String> {
    let outputs = Outputs::open(&config.outputs, config.rotation)?;
    let colour =
        outputs.is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    let layer = tracing_subscriber::fmt::layer()
        .event_format(Format { json: config.format == LogFormat::Json })
        .with_ansi(colour && config.format == LogFormat::Console)
        .with_writer(outputs);
    engine_errors::forward();
    tracing_subscriber::registry()
        .with(filter(config.level))
        .with(layer)
        .try_init()
        .map_err(|error| format!("--log-outputs: {error}; start one logger only"))
}

/// Checks that there is a journal of systemd.
pub fn check_journal() -> Result<(), String> {
    Journal::open(journal::SOCKET.as_ref()).map(drop)
}

fn filter(level: LogLevel) -> Targets {
    let (own, libraries) = match level {
        LogLevel::Debug => (LevelFilter::DEBUG, LevelFilter::INFO),
        LogLevel::Info => (LevelFilter::INFO, LevelFilter::WARN),
        LogLevel::Warn => (LevelFilter::WARN, LevelFilter::WARN),
        LogLevel::Error | LogLevel::Panic | LogLevel::Fatal => {
            (LevelFilter::ERROR, LevelFilter::ERROR)
        }
    };
    // openraft warns about routine events, such as a response that arrives too late.
    let consensus = match level {
        LogLevel::Debug => LevelFilter::INFO,
        _ => LevelFilter::ERROR,
    };
    let targets = OWN_TARGETS.iter().map(|target| (*target, own));
    Targets::new()
        .with_default(libraries)
        .with_targets(targets)
        .with_target(OPENRAFT_TARGET, consensus)
}

/// True from the shutdown of consensus on, when openraft logs every task that it aborts as an error.
static RAFT_IS_STOPPING: AtomicBool = AtomicBool::new(false);

pub fn expect_consensus_to_stop() {
    RAFT_IS_STOPPING.store(true, Relaxed);
}

fn is_enabled(metadata: &Metadata<'_>) -> bool {
    let is_consensus = || metadata.target().starts_with(OPENRAFT_TARGET);
    !(RAFT_IS_STOPPING.load(Relaxed) && is_consensus())
}

struct Format {
    json: bool,
}

impl<S, N> FormatEvent<S, N> for Format
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        _: &FmtContext<'_, S, N>,
        writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        match self.json {
            _ if !is_enabled(event.metadata()) => Ok(()),
            true => json(writer, event),
            false => console(writer, event),
        }
    }
}

/// Time, level, message, then `key=value`.
fn console(mut writer: Writer<'_>, event: &Event<'_>) -> fmt::Result {
    let fields = Fields::of(event);
    let (dim, reset) = if writer.has_ansi_escapes() { ("\x1b[2m", "\x1b[0m") } else { ("", "") };
    let colour = match (writer.has_ansi_escapes(), *event.metadata().level()) {
        (false, _) => "",
        (true, Level::ERROR) => "\x1b[31m",
        (true, Level::WARN) => "\x1b[33m",
        (true, Level::INFO) => "\x1b[32m",
        (true, _) => "\x1b[34m",
    };
    write!(writer, "{dim}")?;
    SystemTime.format_time(&mut writer)?;
    write!(writer, "{reset} {colour}{:>5}{reset} ", event.metadata().level().as_str())?;
    write!(writer, "{}", printable(fields.message.replace('\n', "\\n")))?;
    for (name, value) in &fields.others {
        let text = match value {
            serde_json::Value::String(text) if !needs_quotes(text) => text.clone(),
            value => value.to_string(),
        };
        write!(writer, " {dim}{name}={reset}{}", printable(text))?;
    }
    writeln!(writer)
}

fn needs_quotes(text: &str) -> bool {
    text.is_empty() || text.chars().any(|c| c.is_whitespace() || c.is_control() || c == '"')
}

/// The keys of etcd's log: level, ts, caller, msg, then the fields.
fn json(mut writer: Writer<'_>, event: &Event<'_>) -> fmt::Result {
    let fields = Fields::of(event);
    let metadata = event.metadata();
    let level = match *metadata.level() {
        Level::ERROR => "error",
        Level::WARN => "warn",
        Level::INFO => "info",
        Level::DEBUG | Level::TRACE => "debug",
    };
    write!(writer, "{{\"level\":\"{level}\",\"ts\":\"")?;
    SystemTime.format_time(&mut writer)?;
    write!(writer, "\"")?;
    if let (Some(file), Some(line)) = (metadata.file(), metadata.line()) {
        write!(writer, ",\"caller\":{}", quoted(&format!("{file}:{line}")))?;
    }
    write!(writer, ",\"msg\":{}", quoted(&fields.message))?;
    for (name, value) in &fields.others {
        write!(writer, ",{}:{}", quoted(name), printable(value.to_string()))?;
    }
    writeln!(writer, "}}")
}

/// Returns the last line of a process that ends with an error, as JSON. There may be no logger yet.
pub fn fatal_line(error: &str) -> String {
    let mut time = String::new();
    // Writing to memory cannot fail.
    let _ = SystemTime.format_time(&mut Writer::new(&mut time));
    let error = quoted(error);
    format!(r#"{{"level":"fatal","ts":"{time}","msg":"the server has ended","error":{error}}}"#)
}

fn quoted(text: &str) -> String {
    printable(serde_json::Value::from(text).to_string())
}

/// Message and fields of an event.
#[derive(Default)]
struct Fields {
    message: String,
    others: Vec<(&'static str, serde_json::Value)>,
}

impl Fields {
    fn of(event: &Event<'_>) -> Fields {
        let mut fields = Fields::default();
        event.record(&mut fields);
        fields
    }

    fn add(&mut self, field: &Field, value: serde_json::Value) {
        match (field.name(), value) {
            ("message", serde_json::Value::String(text)) => self.message = text,
            (name, value) => self.others.push((name, value)),
        }
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.add(field, format!("{value:?}").into());
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add(field, value.into());
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, value.into());
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, value.into());
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.add(field, value.into());
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, value.into());
    }
}

#[cfg(test)]
mod tests {
    use std::io::{self, Write};
    use std::sync::{Arc, Mutex};

    use super::*;

    #[derive(Clone, Default)]
    struct Buffer(Arc<Mutex<Vec<u8>>>);

    impl Write for Buffer {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Returns the lines that are logged at this level.
    fn logged(json: bool, level: LogLevel, log: impl Fn()) -> Vec<String> {
        let buffer = Buffer::default();
        let writer = buffer.clone();
        let layer = tracing_subscriber::fmt::layer()
            .event_format(Format { json })
            .with_ansi(false)
            .with_writer(move || writer.clone());
        let subscriber = tracing_subscriber::registry().with(filter(level)).with(layer);
        tracing::subscriber::with_default(subscriber, log);
        let text = String::from_utf8(buffer.0.lock().unwrap().clone()).unwrap();
        text.lines().map(str::to_string).collect()
    }

    #[test]
    fn console_lines_have_a_level_message_and_fields() {
        let lines = logged(false, LogLevel::Info, || {
            tracing::info!(path = "/a b", count = 3, ok = true, "opened\nthe log");
            tracing::warn!(name: "x", text = "plain", "slow");
            tracing::debug!("not at this level");
            tracing::info!(target: "h2::codec", "not a library's small talk");
            tracing::warn!(target: "h2::codec", "but its warnings");
        });
        let after_time: Vec<&str> = lines.iter().map(|l| l.split_once('Z').unwrap().1).collect();
        assert_eq!(
            after_time,
            [
                "  INFO opened\\nthe log path=\"/a b\" count=3 ok=true",
                "  WARN slow text=plain",
                "  WARN but its warnings",
            ]
        );
    }

    #[test]
    fn of_the_lines_of_the_crate_log_only_the_errors_of_the_engine_are_written() {
        engine_errors::forward();
        let lines = logged(false, LogLevel::Debug, || {
            log::error!(target: store::engine::LOG_TARGET, "cannot flush");
            log::warn!(target: store::engine::LOG_TARGET, "cannot run sync");
            log::error!(target: "rustls::conn", "a client has sent an alert");
        });
        let after_time: Vec<&str> = lines.iter().map(|l| l.split_once('Z').unwrap().1).collect();
        assert_eq!(after_time, [" ERROR the engine reports an error error=\"cannot flush\""]);
    }

    #[test]
    fn no_text_forges_a_line_or_acts_on_a_terminal() {
        for c in "\n\r\x0b\x08\0\x1b\x7f\u{85}\u{9b}\u{2028}\u{202e}\u{2066}".chars() {
            let text = format!("a{c}b");
            let log = || tracing::info!(name = text, shown = %text, "{text}");
            for json in [false, true] {
                let lines = logged(json, LogLevel::Info, log);
                assert!(
                    lines.len() == 1 && lines[0].bytes().all(|it| (b' '..=b'~').contains(&it)),
                    "{lines:?}"
                );
            }
            let line: serde_json::Value =
                serde_json::from_str(&logged(true, LogLevel::Info, log)[0]).unwrap();
            assert_eq!([&line["msg"], &line["name"], &line["shown"]], [&*text; 3]);
            assert!(!fatal_line(&text).contains(c));
        }
    }

    #[test]
    fn a_command_in_a_message_keeps_its_quotes() {
        let lines = logged(false, LogLevel::Info, || tracing::info!("run:\nkvutl repair 'a b'"));
        assert!(lines[0].ends_with(r"run:\nkvutl repair 'a b'"), "{lines:?}");
    }

    #[test]
    fn json_lines_have_the_keys_of_etcd() {
        let lines = logged(true, LogLevel::Debug, || {
            tracing::error!(path = %"/a \"b\"", count = 3, "said \"no\"\n");
            tracing::debug!("small");
        });
        let first: serde_json::Value = serde_json::from_str(&lines[0]).unwrap();
        assert_eq!(first["level"], "error");
        assert_eq!(first["msg"], "said \"no\"\n");
        assert_eq!(first["path"], "/a \"b\"");
        assert_eq!(first["count"], 3);
        assert!(first["ts"].as_str().unwrap().ends_with('Z'));
        assert!(first["caller"].as_str().unwrap().contains("logging.rs:"));
        let second: serde_json::Value = serde_json::from_str(&lines[1]).unwrap();
        assert_eq!(second["level"], "debug");
    }
}
