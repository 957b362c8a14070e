//! `top`: shows the rate of writes by prefix, on a terminal repeatedly.

use std::io::{IsTerminal, Read};
use std::time::{Duration, Instant};

use base::text;
use clap::Args;
use proto::kvdpb::PrefixesRequest;
use proto::kvdpb::prefixes_request::Order;
use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcgetwinsize, tcsetattr,
};
use tokio::sync::mpsc;

use crate::failure::{Exit, Failure};
use crate::format::usage::{Usage, UsageDetail};
use crate::operations::lease::Signals;
use crate::operations::usage::{PrefixArgs, request_sums};
use crate::options::GlobalArgs;
use crate::session::Session;
use crate::{go, print};

/// Rates over shorter intervals are inaccurate, and each request costs the server time.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Maximum number of prefixes, more than fit on a screen.
const PREFIXES_MAX: u32 = 200;

#[derive(Args, Debug)]
#[command(
    after_help = "Writes are puts and deletions by clients, and deletions by expired leases. On a
terminal, q quits. Otherwise a table is printed after each interval until the
output is closed; pass --once in scripts.

Examples:
  kvctl top --once -w json         for a script
  kvctl top                        in Kubernetes: which resources
  kvctl top /registry/leases/      which namespaces, or keys if there is one
  kvctl top --interval 10s --once  rates over ten seconds, once"
)]
pub(crate) struct Top {
    #[command(flatten)]
    prefix_args: PrefixArgs,
    /// Interval over which rates are measured
    #[arg(long, default_value = "2s", value_parser = text::parse_duration, value_name = "TIME")]
    interval: Duration,
    /// Print one table and exit
    #[arg(long)]
    once: bool,
}

impl Top {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let options = globals.resolve()?;
        let json = options.style.is_json()?;
        if self.interval < INTERVAL_MIN {
            return Err(Failure::bad_arguments("--interval is too short; pass 100ms or more"));
        }
        let mut session = Session::open(options).await?;
        let request = self.prefix_args.request(&mut session).await?;
        let request = request.ok_or_else(|| unsupported(&session))?;
        let request =
            PrefixesRequest { limit: PREFIXES_MAX, order: Order::Writes.into(), ..request };
        let mut poller = UsagePoller { session, request, before: None };
        match self.once || json || !Screen::is_available() {
            true => poller.print(self.interval, self.once, json).await,
            false => poller.draw(self.interval).await,
        }
    }
}

fn unsupported(session: &Session) -> Failure {
    let endpoint = session.endpoint();
    let why = format!(
        "{endpoint} does not report write statistics (kvd only); 'kvctl watch --prefix' shows the \
         writes themselves"
    );
    Failure::new(Exit::Error, why)
}

/// Repeated requests. The writes between two responses give the rates.
struct UsagePoller {
    session: Session,
    request: PrefixesRequest,
    /// Time and revision of the last response.
    before: Option<(Instant, i64)>,
}

impl UsagePoller {
    async fn next(&mut self) -> Result<Usage, Failure> {
        self.request.written_after = self.before.map_or(0, |(_, revision)| revision);
        let response = request_sums(&mut self.session, &self.request).await?;
        let response = response.ok_or_else(|| unsupported(&self.session))?;
        let now = Instant::now();
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        let per_second = self.before.and_then(|(then, before)| {
            per_second(before, response.written_after, revision, now - then)
        });
        self.before = Some((now, revision));
        Usage::new(&self.request.prefix, response, UsageDetail::Rates { per_second })
    }

    /// Prints a table after each interval. The first response has no rates, and is not printed.
    async fn print(&mut self, interval: Duration, once: bool, json: bool) -> Result<(), Failure> {
        self.next().await?;
        loop {
            tokio::time::sleep(interval).await;
            let usage = self.next().await?;
            print::data(usage.by_writes(json)?.as_bytes())?;
            if once {
                return Ok(());
            }
            if !json {
                print::line("")?;
            }
        }
    }

    /// Redraws the table until the user ends it. Requests that fail are retried.
    async fn draw(&mut self, interval: Duration) -> Result<(), Failure> {
        let mut usage = self.next().await?;
        let screen = Screen::open()?;
        let mut quit_events = screen.quit_events()?;
        let mut last_error = None;
        loop {
            let head = last_error.unwrap_or_else(|| {
                let (endpoint, every) = (self.session.endpoint(), go::format_duration(interval));
                format!("{endpoint}, revision {}, every {every}; q quits", usage.revision())
            });
            screen.show(&format!("{head}\n\n{}", usage.by_writes(false)?))?;
            let next = async {
                tokio::time::sleep(interval).await;
                match self.next().await {
                    Ok(usage) => Ok(usage),
                    Err(failure) => {
                        // Another endpoint may answer next time. If none does, the next request
                        // reports it.
                        let _ = self.session.reopen().await;
                        Err(failure)
                    }
                }
            };
            let next = tokio::select! {
                next = next => next,
                () = quit_events.wait() => return Ok(()),
            };
            last_error = match next {
                Ok(next) => {
                    usage = next;
                    None
                }
                Err(failure) => Some(failure.text().to_owned()),
            };
        }
    }
}

/// Writes per second that one counted write stands for. Normally all revisions since the last
/// response are counted. If a compaction has left only the latest of them, those stand for all.
/// `None` if it has left none.
fn per_second(before: i64, counted_after: i64, revision: i64, elapsed: Duration) -> Option<f64> {
    let all = (revision - before).max(0);
    let counted = revision - counted_after;
    match (all, counted) {
        (0, _) => Some(0.0),
        (_, ..=0) => None,
        _ => Some(all as f64 / counted as f64 / elapsed.as_secs_f64()),
    }
}

/// Switch to the alternate screen without a cursor, and back.
const ENTER: &[u8] = b"\x1b[?1049h\x1b[?25l";
const LEAVE: &[u8] = b"\x1b[?25h\x1b[?1049l";
/// Move to the top left; clear to the end of the line; clear everything below.
const HOME: &str = "\x1b[H";
const LINE: &str = "\x1b[K";
const BELOW: &str = "\x1b[J";

/// Columns and rows of a terminal that does not report its size.
const DEFAULT_SIZE: (usize, usize) = (80, 24);

/// The alternate screen of the terminal, for output that is drawn repeatedly. When it is dropped,
/// the terminal is restored: its content, its cursor, and its input mode.
struct Screen {
    /// Previous input mode, if stdin is a terminal.
    input_mode: Option<Termios>,
}

/// Events that end the output.
struct QuitEvents {
    signals: Signals,
    key: mpsc::Receiver<()>,
}

impl Screen {
    fn is_available() -> bool {
        std::io::stdout().is_terminal()
    }

    fn open() -> Result<Self, Failure> {
        let saved_mode = tcgetattr(std::io::stdin()).ok();
        if let Some(before) = &saved_mode {
            let mut without_echo = before.clone();
            without_echo.local_modes.remove(LocalModes::ECHO | LocalModes::ICANON);
            // A process that these keys suspend or kill could not restore the screen.
            without_echo.special_codes[SpecialCodeIndex::VSUSP] = 0;
            without_echo.special_codes[SpecialCodeIndex::VQUIT] = 0;
            // If this fails, typed characters are shown, which does no harm.
            let _ = tcsetattr(std::io::stdin(), OptionalActions::Now, &without_echo);
        }
        let screen = Self { input_mode: saved_mode };
        print::with_escape_codes(ENTER)?;
        Ok(screen)
    }

    /// Starts to wait for the events that end the output: a signal, or the key q.
    fn quit_events(&self) -> Result<QuitEvents, Failure> {
        let signals = Signals::new()?;
        let (pressed, key) = mpsc::channel(1);
        // The thread ends with the process, since a blocking read cannot be cancelled.
        std::thread::spawn(move || {
            let mut input = std::io::stdin().lock().bytes();
            if input.any(|byte| matches!(byte, Ok(b'q' | b'Q'))) {
                // The receiver is gone if the command ends for another reason.
                let _ = pressed.blocking_send(());
            }
        });
        Ok(QuitEvents { signals, key })
    }

    /// Draws the part of a text that fits on the screen.
    fn show(&self, text: &str) -> Result<(), Failure> {
        let (columns, rows) = match tcgetwinsize(std::io::stdout()) {
            Ok(size) if size.ws_row > 0 && size.ws_col > 0 => {
                (usize::from(size.ws_col), usize::from(size.ws_row))
            }
            _ => DEFAULT_SIZE,
        };
        let mut drawn = HOME.to_owned();
        // The last row stays empty: a line end there would scroll all others.
        for line in text.lines().take(rows - 1) {
            drawn += LINE;
            drawn.extend(text::printable(line).chars().take(columns));
            drawn += "\r\n";
        }
        print::with_escape_codes((drawn + BELOW).as_bytes())
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // If the terminal is gone, there is nothing to restore.
        let _ = print::with_escape_codes(LEAVE);
        if let Some(saved_mode) = &self.input_mode {
            let _ = tcsetattr(std::io::stdin(), OptionalActions::Flush, saved_mode);
        }
    }
}

impl QuitEvents {
    async fn wait(&mut self) {
        tokio::select! {
            () = self.signals.next() => {}
            // The channel also closes when the input ends, which is not the key.
            Some(()) = self.key.recv() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_rates_are_extrapolated_after_a_compaction() {
        let elapsed = Duration::from_secs(2);
        assert_eq!(per_second(100, 100, 140, elapsed), Some(0.5));
        assert_eq!(per_second(100, 120, 140, elapsed), Some(1.0));
        assert_eq!(per_second(100, 140, 140, elapsed), None);
        assert_eq!(per_second(140, 140, 140, elapsed), Some(0.0));
        assert_eq!(per_second(140, 140, 130, elapsed), Some(0.0));
    }
}
