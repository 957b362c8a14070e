//! `kvjepsen crash`: SIGKILL at random moments, and damage to files that can be rebuilt.

use std::fs;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use clap::Args;
use harness::history::check::Summary;
use harness::history::client_pool::{ClientHistory, ClientPool};
use harness::history::write_generator::ClientOptions;
use harness::{ExpectedFiles, Target, check_files, findings};
use rand::Rng;
use rand::rngs::StdRng;
use rustix::process::Signal;

use crate::common::{CommonArgs, violation};
use crate::crash_test::{
    CrashPoint, CrashTest, expect_no_panic, expect_running, small_limits, start_failure,
};
use crate::damage::{self, DamageReport, FileCorruptor};
use crate::image;
use crate::print::progress;

const EXAMPLES: &str = "\
Examples:
  kvjepsen crash                                    20 rounds, a new seed
  kvjepsen crash --rounds 500
  kvjepsen crash --rounds 7 --seed 42               the same choices again
  kvjepsen crash --last-copy                        also damage that cannot be repaired
  kvjepsen crash --target etcd --rounds 5           test etcd instead, to check the checker";

/// Maximum number of exits in a row because of one damage; the next start must repair it.
const RESTARTS_MAX: u64 = 2;
/// Time limit from the error that a member logs to its exit.
const END_WITHIN: Duration = Duration::from_secs(5);
/// Required average; a run with fewer proves too little, and fails.
const WRITES_PER_ROUND_MIN: u64 = 50;

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Crash {
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..))]
    rounds: u64,
    /// Server to test, kvd or etcd; files of etcd are never damaged
    #[arg(long, default_value = "kvd")]
    target: Target,
    #[command(flatten)]
    common: CommonArgs,
    /// Do not damage any files
    #[arg(long)]
    no_damage: bool,
    /// Damage the log, too, of which there is no copy: the member must have lost nothing, or report
    /// the damage
    #[arg(long, conflicts_with = "no_damage")]
    last_copy: bool,
}

impl Crash {
    pub(crate) fn run(&self) -> Result<String> {
        let seed = self.common.seed("crash");
        let options = self.common.node_options(small_limits(self.target));
        let mut crash_test = CrashTest::start(options, seed)?;
        let mut total = Total::default();
        for round in 1..=self.rounds {
            if let Err(error) = self.round(&mut crash_test, round, &mut total) {
                let kept_files = crash_test.keep_files();
                progress(&kept_files);
                let flag = if self.last_copy { " --last-copy" } else { "" };
                let replay = format!("kvjepsen crash --rounds {round} --seed {seed}{flag}");
                return Err(error.context(format!("round {round} (again: {replay})")));
            }
        }
        crash_test.node.stop()?;
        total.expect_enough(self.rounds, self.damages())?;
        let Total { summary: s, damaged, rebuilt, restarts, refusals, .. } = total;
        Ok(format!(
            "{} rounds, {} writes acknowledged, {} unanswered ({} of them happened), {} reads, {} \
             revisions; files damaged in {damaged} rounds, {rebuilt} rebuilt, {restarts} of \
             them after running into the damage; {refusals} damaged logs refused; seed {seed}",
            self.rounds, s.acknowledged, s.unknown, s.unknown_found, s.reads, s.revisions
        ))
    }

    fn damages(&self) -> bool {
        self.target == Target::Kvd && !self.no_damage
    }

    fn round(&self, crash_test: &mut CrashTest, round: u64, total: &mut Total) -> Result<()> {
        let mut rng = crash_test.rng(round);
        let log_before = crash_test.node.log().len();
        let load = start_load(crash_test, round, total)?;
        let load_time = Duration::from_millis(rng.random_range(100..1400));
        let crash_point = CrashPoint::draw(&mut rng);
        sleep(load_time);
        let has_exited =
            total.corruptor.engine_is_suspect() && exited_on_damage(crash_test, log_before);
        let mut disk = None;
        if !has_exited {
            expect_running(&mut crash_test.node, "under load")?;
            load.announce_fault();
            disk = crash_point.prepare(&crash_test.node)?;
        }
        if disk.is_some() {
            // The process cannot exit while it is traced, so the disk fault ends after the signal.
            crash_test.node.signal(Signal::KILL)?;
            drop(disk);
        }
        crash_test.node.kill()?;
        let mut history = crash_test.runtime.block_on(load.collect_after_crash());
        if !has_exited {
            crash_test.check_failures(&history)?;
        }
        check_files(&crash_test.node, total.corruptor.file_state(&crash_test.node.member_dir())?)?;

        let mut damage_report = DamageReport::default();
        if self.damages() {
            let damages = damage::draw(&mut rng);
            damage_report =
                total.corruptor.damage_files(&crash_test.node.member_dir(), &damages, &mut rng)?;
        }
        let kill = (!has_exited).then_some(&crash_point);
        progress(&format!("round {round}: {}", describe_round(kill, load_time, &damage_report)));
        if self.last_copy && self.damages() && damage_report.descriptions.is_empty() {
            total.refusals +=
                u64::from(damage_log_only(crash_test, &mut total.corruptor, &mut rng)?);
        }
        let started = Instant::now();
        let log_before = crash_test.node.log().len();
        total.log_start = log_before;
        if let CrashPoint::Starting(after) = crash_point {
            kill_at_start(crash_test, after, &mut total.corruptor, &damage_report)?;
        }
        let suspect = total.corruptor.engine_is_suspect();
        let (summary, restarts) = restart(crash_test, suspect, &mut history, &mut rng)?;
        let took = started.elapsed();
        let log = crash_test.node.log().split_off(log_before);
        let warnings = rebuild_warnings(&log);
        // A member that is killed at its start may not have finished the rebuild. Then the next
        // start warns, too.
        let warnings_max = if matches!(crash_point, CrashPoint::Starting(_)) { 2 } else { 1 };
        if damage_report.must_warn && !(1..=warnings_max).contains(&warnings.len()) {
            let message =
                format!("{} warnings of a rebuild, one is due: {warnings:?}", warnings.len());
            return Err(violation(message));
        }
        if !warnings.is_empty() {
            total.corruptor.engine_was_rebuilt();
        }
        total.summary.add(&summary);
        total.damaged += u64::from(!damage_report.descriptions.is_empty());
        total.rebuilt += u64::from(!warnings.is_empty());
        total.restarts += restarts + u64::from(has_exited);
        progress(&format!(
            "  up and checked in {took:.0?}{}; {} writes acknowledged, {} open, {} reads, {} \
             revisions: ok",
            warnings.first().map_or(String::new(), |line| format!(" (rebuilt: {})", reason(line))),
            summary.acknowledged,
            summary.unknown,
            summary.reads,
            summary.revisions,
        ));
        Ok(())
    }
}

/// Describes how the process ended, after how much time under load, and which files were damaged.
fn describe_round(kill: Option<&CrashPoint>, load_time: Duration, damage: &DamageReport) -> String {
    let end = kill.map_or("ended by itself".into(), |point| format!("killed {point:?}"));
    let files = match damage.descriptions.is_empty() {
        true => "files unchanged".into(),
        false => damage.descriptions.join(", "),
    };
    format!("{end} after {load_time:?}; {files}")
}

fn start_load(crash_test: &mut CrashTest, round: u64, total: &mut Total) -> Result<ClientPool> {
    match crash_test.load(round, ClientOptions::default()) {
        // The member found the damage after the last check, and exited.
        Err(_)
            if total.corruptor.engine_is_suspect()
                && exited_on_damage(crash_test, total.log_start) =>
        {
            crash_test.node.start_again().map_err(|error| start_failure(&error))?;
            total.corruptor.engine_was_rebuilt();
            total.restarts += 1;
            crash_test.load(round, ClientOptions::default())
        }
        load => load,
    }
}

#[derive(Default)]
struct Total {
    summary: Summary,
    damaged: u64,
    rebuilt: u64,
    /// Number of times that the member exited because it found damage, before a start repaired it.
    restarts: u64,
    /// Number of times that the member refused a damaged log.
    refusals: u64,
    /// Length of the log output when the running member was started.
    log_start: usize,
    corruptor: FileCorruptor,
}

impl Total {
    /// Fails if too little was written or damaged: such a run proves nothing.
    fn expect_enough(&self, rounds: u64, damages: bool) -> Result<()> {
        let writes = self.summary.acknowledged;
        ensure!(
            writes >= rounds * WRITES_PER_ROUND_MIN,
            "only {writes} writes were acknowledged in {rounds} rounds: too few for a result"
        );
        let damaged_min = if damages { rounds / 5 } else { 0 };
        let damaged = self.damaged;
        ensure!(damaged >= damaged_min, "files were damaged in {damaged} of {rounds} rounds only");
        Ok(())
    }
}

/// Damages the log of a stopped member, and starts the member. If it starts, it must have lost
/// nothing, which the next check shows. If it refuses to start, it must report the damage, and gets
/// its old files back. Returns true if it refused.
fn damage_log_only(
    crash_test: &mut CrashTest,
    corruptor: &mut FileCorruptor,
    rng: &mut StdRng,
) -> Result<bool> {
    let data = crash_test.node.data_dir();
    if !corruptor.has_no_damage(&crash_test.node.member_dir())? {
        return Ok(false);
    }
    let backup = data.with_extension("whole");
    image::run(Command::new("cp").arg("-a").args([&data, &backup]))?;
    let damage = damage::damage_log(&crash_test.node.member_dir(), rng)?;
    let is_refused = crash_test.node.start_again().is_err();
    let output = crash_test.node.log_tail();
    progress(&format!("  {damage}: {}", if is_refused { "refused" } else { "not needed" }));
    if !is_refused {
        crash_test.node.kill()?;
        check_files(&crash_test.node, ExpectedFiles::Undamaged)?;
        fs::remove_dir_all(backup)?;
        return Ok(false);
    }
    if crash_test.node.pid().is_some() || !output.contains(" is damaged at offset ") {
        bail!(violation(format!("{damage}, which the member does not report:\n{output}")));
    }
    if findings(&crash_test.node)?.iter().all(|finding| finding.is_lossless) {
        bail!(violation(format!("{damage}, and kvutl check finds that nothing is lost")));
    }
    fs::remove_dir_all(&data)?;
    fs::rename(backup, data)?;
    Ok(true)
}

/// Starts the member again, and kills it a second time.
fn kill_at_start(
    crash_test: &mut CrashTest,
    after: Duration,
    corruptor: &mut FileCorruptor,
    damage_report: &DamageReport,
) -> Result<()> {
    crash_test.node.spawn()?;
    sleep(after);
    crash_test.node.kill()?;
    // The member may have been killed while it rebuilt deleted files.
    let files = match damage_report.descriptions.is_empty() {
        true => corruptor.file_state(&crash_test.node.member_dir())?,
        false => ExpectedFiles::Recoverable,
    };
    check_files(&crash_test.node, files)
}

/// Starts the member again and checks it. A member with a damaged engine may find the damage at any
/// moment and exit; it is then started again, as a supervisor would do. Returns how often that
/// happened.
fn restart(
    crash_test: &mut CrashTest,
    suspect: bool,
    history: &mut ClientHistory,
    rng: &mut StdRng,
) -> Result<(Summary, u64)> {
    let mut restarts = 0;
    loop {
        let log_before = crash_test.node.log().len();
        let checked = match crash_test.node.start_again() {
            Ok(()) => crash_test.try_check(history, rng),
            Err(error) => Err(start_failure(&error)),
        };
        // The log also has what earlier processes have written before they were killed.
        expect_no_panic(&crash_test.node)?;
        match checked {
            // No damage excuses a wrong answer.
            Ok(summary) => return Ok((summary?, restarts)),
            Err(_)
                if suspect
                    && restarts < RESTARTS_MAX
                    && exited_on_damage(crash_test, log_before) =>
            {
                restarts += 1;
            }
            Err(error) => return Err(error),
        }
    }
}

/// True if the member has exited because of damage in its engine.
fn exited_on_damage(crash_test: &mut CrashTest, log_before: usize) -> bool {
    let output = crash_test.node.log().split_off(log_before);
    let found = output.lines().any(|line| line.contains("ERROR") && line.contains("engine"));
    // The error is logged before the process exits.
    found && (!crash_test.node.is_running() || crash_test.node.wait_exit(END_WITHIN).is_ok())
}

/// Returns the reason in a warning.
fn reason(warning: &str) -> &str {
    let reason = warning.split_once("reason=\"").map_or(warning, |(_, rest)| rest);
    reason.split_once('"').map_or(reason, |(reason, _)| reason)
}

/// Returns the log lines that report a rebuild of the engine.
fn rebuild_warnings(log: &str) -> Vec<&str> {
    let is_warning =
        |line: &&str| line.to_ascii_uppercase().contains("WARN") && line.contains("rebuil");
    log.lines().filter(is_warning).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_with_too_few_writes_fails() {
        let total = |acknowledged, damaged| Total {
            summary: Summary { acknowledged, ..Summary::default() },
            damaged,
            ..Total::default()
        };
        assert!(total(1000, 8).expect_enough(20, true).is_ok());
        assert!(total(999, 8).expect_enough(20, true).is_err());
        assert!(total(1000, 3).expect_enough(20, true).is_err());
        assert!(total(1000, 0).expect_enough(20, false).is_ok());
        assert!(total(50, 0).expect_enough(1, true).is_ok());
    }

    #[test]
    fn warnings_about_a_rebuild_are_found_with_their_reason() {
        let log =
            "t  INFO ready\nt  WARN rebuilding the engine reason=\"it is missing\" from=\"x\"";
        let warnings = rebuild_warnings(log);
        assert_eq!(warnings.len(), 1);
        assert_eq!(reason(warnings[0]), "it is missing");
    }
}
