//! kvd: reads the settings, runs a member and returns an exit code.

use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;

use base::{panics, text};
use server::config::{self, Config, Startup};
use server::{ConfigReport, logging};

// Measured: 4 us less CPU time per put than with the system's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[expect(unsafe_code, reason = "only main knows that no other thread exists")]
fn main() -> ExitCode {
    // SAFETY: no other thread has been started.
    unsafe { base::programs::hide_path() };
    panics::abort_on_panic();
    server::configure_allocator();
    match config::from_process() {
        Ok(Startup::Print(text)) => print(&text),
        Ok(Startup::ConfigCommand { args, variables }) => {
            match server::config_command(&args, &variables) {
                Ok(report) => print_report(&report),
                Err(error) => fail_config(&error),
            }
        }
        Ok(Startup::Setup(args)) => match server::setup_command(&args) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => match error.downcast_ref() {
                Some(error) => fail_config(error),
                None => fail(&format!("{error:#}"), 1),
            },
        },
        Ok(Startup::Run(config)) => match run(*config) {
            Ok(()) => {
                if config::is_called_etcd() {
                    server::end_by_signal();
                }
                ExitCode::SUCCESS
            }
            Err(error) => fail(&format!("{error:#}"), server::exit_code(&error)),
        },
        Err(error) => fail_config(&error),
    }
}

fn run(config: Config) -> anyhow::Result<()> {
    logging::init(&config.log).map_err(anyhow::Error::msg)?;
    for note in &config.notes {
        tracing::info!("{note}");
    }
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
    if cfg!(debug_assertions) {
        tracing::info!(
            "this is a debug build, which is slow; for real use and benchmarks, build with --release or \
             install the package"
        );
    }
    server::run(config)
}

/// Prints a text. It is no error if the reader closes the pipe early.
fn print(text: &str) -> ExitCode {
    let text = if io::stdout().is_terminal() { &text::printable_lines(text) } else { text };
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            fail(&format!("stdout: cannot be written ({error}); check its redirection"), 1)
        }
        _ => ExitCode::SUCCESS,
    }
}

fn print_report(report: &ConfigReport) -> ExitCode {
    // It is no error if stderr is closed.
    let _ = io::stderr().write_all(text::printable_lines(&report.stderr).as_bytes());
    let printed = print(&report.stdout);
    if printed == ExitCode::SUCCESS { ExitCode::from(report.code) } else { printed }
}

/// Prints the error in one line, even if an unknown key contains line breaks.
fn fail_config(error: &config::Error) -> ExitCode {
    fail(&error.to_string().replace('\n', " "), error.exit_code())
}

fn fail(error: &str, code: u8) -> ExitCode {
    let line = match config::is_called_etcd() {
        // Log collectors for etcd expect JSON up to the last line.
        true => logging::fatal_line(error),
        // Line breaks stay, because instructions have each command on its own line.
        false => format!("kvd: {}", text::printable_lines(error)),
    };
    // If stderr is closed as well, only the exit code reports the error.
    let _ = writeln!(io::stderr(), "{line}");
    ExitCode::from(code)
}
