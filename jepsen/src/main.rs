//! kvjepsen: fault injection, histories and checkers for kvd and etcd.
//!
//! A command starts real server processes, writes to them over gRPC, injects faults and checks the
//! history. A write that was acknowledged, or that a reader has seen, must still be there at the
//! same revision. [`harness::history`] has the exact rules; its tests damage valid histories in
//! every way to prove that the checker notices.
//!
//! Every command prints its seed. With the same seed a run makes the same choices (faults, damage,
//! operations); their timing depends on the machine.
//!
//! Exit code 0: no violation. 1: a violation, with the evidence kept. 2: the run could not be made.

mod common;
mod crash_test;
mod damage;
mod disks;
mod fault;
mod fault_run;
mod image;
mod nemesis;
mod scratch;
mod takeover;

mod cmd;
mod print;

use std::process::ExitCode;

use base::panics;
use clap::{Parser, Subcommand};
use kvjepsen::workload::append::AppendWorkload;
use kvjepsen::workload::auth::AuthWorkload;
use kvjepsen::workload::kubernetes::KubernetesWorkload;
use kvjepsen::workload::leases::LockWorkload;
use tokio::signal::unix::{SignalKind, signal};

use cmd::crash::Crash;
use cmd::failover::Failover;
use cmd::full_disk::FullDisk;
use cmd::history::History;
use cmd::join::Join;
use cmd::lag::Lag;
use cmd::memory::Memory;
use cmd::mixed::Mixed;
use cmd::mutants::Mutants;
use cmd::one_row::OneRow;
use cmd::power_cut::PowerCut;
use cmd::shrink::Shrink;
use cmd::takeover::Takeover;
use cmd::upgrade::Upgrade;
use cmd::workload::{WorkloadRun, examples};
use crash_test::Violation;

/// Inject the faults that kvd (or etcd) must survive, and check the history of the clients
#[derive(Debug, Parser)]
#[command(name = "kvjepsen", version, max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Append to lists and read them in transactions, under the faults of `mixed`
    #[command(after_help = examples("append"))]
    Append(WorkloadRun),
    /// Kill the server at random moments and damage files that it must be able to rebuild
    Crash(Crash),
    /// Cut the power: only what was flushed to a small disk is left
    PowerCut(PowerCut),
    /// Fill the disk, and make writes and syncs of the log fail
    FullDisk(FullDisk),
    /// Kill, pause, cut off, damage and replace members of a cluster, several at a time
    Mixed(Mixed),
    /// Kill the leader and measure how long writes are unavailable
    Failover(Failover),
    /// Check recorded rounds again, and export them as a page or for other checkers
    History(History),
    /// Add a member to a cluster with a million keys; it gets a snapshot while clients write
    Join(Join),
    /// List, watch, update and compact like Kubernetes, under the faults of `mixed`
    #[command(after_help = examples("kubernetes"))]
    Kubernetes(WorkloadRun),
    /// Make members need snapshots again and again, under the highest write load
    Lag(Lag),
    /// Grant and revoke permissions while requests need them, under the faults of `mixed`
    #[command(after_help = examples("auth"))]
    Auth(WorkloadRun),
    /// Hold locks for as long as their leases live, under the faults of `mixed`
    #[command(after_help = examples("leases"))]
    Leases(WorkloadRun),
    /// Write gigabytes into a small working set, and check the memory in use
    Memory(Memory),
    /// Inject known bugs into the server, one after the other, and report what finds them
    Mutants(Mutants),
    /// Overwrite one key, and count the bytes that reach the device
    OneRow(OneRow),
    /// Reduce the faults of a failed round to those that are needed to reproduce it
    Shrink(Shrink),
    /// Give clusters of a real etcd a random past, and switch them to kvd under live clients
    Takeover(Takeover),
    /// Replace members of an older version by the current one, one at a time, under load
    Upgrade(Upgrade),
}

fn main() -> ExitCode {
    panics::abort_on_panic();
    exit_on_signal();
    let (name, result) = match &Cli::parse().command {
        Command::Append(command) => ("append", command.run::<AppendWorkload>()),
        Command::Auth(command) => ("auth", command.run::<AuthWorkload>()),
        Command::Crash(command) => ("crash", command.run()),
        Command::Failover(command) => ("failover", command.run()),
        Command::FullDisk(command) => ("full-disk", command.run()),
        Command::History(command) => ("history", command.run()),
        Command::Join(command) => ("join", command.run()),
        Command::Kubernetes(command) => ("kubernetes", command.run::<KubernetesWorkload>()),
        Command::Lag(command) => ("lag", command.run()),
        Command::Leases(command) => ("leases", command.run::<LockWorkload>()),
        Command::Memory(command) => ("memory", command.run()),
        Command::Mixed(command) => ("mixed", command.run()),
        Command::Mutants(command) => ("mutants", command.run()),
        Command::OneRow(command) => ("one-row", command.run()),
        Command::PowerCut(command) => ("power-cut", command.run()),
        Command::Shrink(command) => ("shrink", command.run()),
        Command::Takeover(command) => ("takeover", command.run()),
        Command::Upgrade(command) => ("upgrade", command.run()),
    };
    scratch::close();
    match result {
        Ok(summary) => {
            print::verdict(&format!("PASS {name}: {summary}"));
            ExitCode::SUCCESS
        }
        Err(error) if error.downcast_ref::<Violation>().is_some() => {
            print::verdict(&format!("FAIL {name}: {error:#}"));
            ExitCode::from(1)
        }
        Err(error) => {
            print::progress(&format!("error: {error:#}"));
            ExitCode::from(2)
        }
    }
}

/// Ends the process on SIGINT and SIGTERM. The first process of a PID namespace ignores signals
/// without a handler.
fn exit_on_signal() {
    std::thread::spawn(|| -> std::io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let mut interrupt = signal(SignalKind::interrupt())?;
            let mut terminate = signal(SignalKind::terminate())?;
            let number = tokio::select! {
                _ = interrupt.recv() => 2,
                _ = terminate.recv() => 15,
            };
            scratch::remove_on_signal();
            std::process::exit(128 + number)
        })
    });
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    #[test]
    fn the_command_line_is_consistent() {
        super::Cli::command().debug_assert();
    }
}
