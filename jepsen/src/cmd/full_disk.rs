//! `kvjepsen full-disk`: a full disk, and a log that cannot be written.
//!
//! The first part uses a small disk image, which is filled by writes and from outside. Writes that
//! need space must be refused with etcd's no-space error before the log fails, and so must
//! snapshots that do not fit. All other requests must work, and writes must work again once there
//! is space, in the same process.
//!
//! In the second part the log itself fails: `strace` makes system calls of the member fail. The
//! member must exit, log the reason, have kept all that it acknowledged, and start again.

use std::path::PathBuf;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use clap::Args;
use harness::history::check::Summary;
use harness::history::client_pool::ClientHistory;
use harness::history::data::{KEY_MAX, Operation, Outcome};
use harness::history::write_generator::ClientOptions;
use harness::{ExpectedFiles, NodeOptions, Target, check_files};
use rand::Rng;
use rustix::process::Signal;

use crate::common::violation;
use crate::crash_test::{CrashTest, expect_running, small_limits, start_failure};
use crate::image::{self, Ballast, Image};
use crate::print::progress;

const EXAMPLES: &str = "\
Examples:
  kvjepsen full-disk                       both parts
  kvjepsen full-disk --part log --seed 42  only the failing log

Needs root, loop devices and strace.";

const IMAGE_MIB: u64 = 200;
/// Space that the first ballast leaves for the clients to fill.
const LEFT_BYTES: u64 = 64 << 20;
/// Time limit for the clients to fill it.
const FULL_WITHIN: Duration = Duration::from_secs(180);
/// Time limit for a member to notice that there is space again.
const WRITABLE_WITHIN: Duration = Duration::from_secs(30);
/// Time without writes after which no checkpoint runs: longer than the time between two of its
/// steps. A checkpoint must end within [`IDLE_WITHIN`].
const IDLE_FOR: Duration = Duration::from_secs(2);
const IDLE_WITHIN: Duration = Duration::from_secs(60);
/// Revisions that are written before the log begins to fail, so that there is data to keep.
const HEALTHY_REVISIONS: i64 = 300;
const WRITTEN_WITHIN: Duration = Duration::from_secs(60);
/// Time limit for a member with a failing log to exit under load.
const END_WITHIN: Duration = Duration::from_secs(30);

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct FullDisk {
    #[arg(long, value_enum)]
    part: Option<Part>,
    /// Seed of all random choices; the same seed repeats them [default: random]
    #[arg(long)]
    seed: Option<u64>,
    /// Server binary to use instead of the one built beside this program
    #[arg(long)]
    program: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, clap::ValueEnum)]
enum Part {
    /// The disk fills up
    Disk,
    /// System calls on the log fail
    Log,
}

/// System call of the member that fails, with its error.
#[derive(Clone, Copy, Debug)]
struct SystemCallFault {
    call: &'static str,
    error: &'static str,
    /// Message of the operating system for the error.
    text: &'static str,
}

const FAULTS: [SystemCallFault; 4] = [
    SystemCallFault { call: "fdatasync", error: "EIO", text: "Input/output error" },
    SystemCallFault { call: "pwrite64", error: "ENOSPC", text: "No space left on device" },
    SystemCallFault { call: "pwrite64", error: "EIO", text: "Input/output error" },
    SystemCallFault { call: "fdatasync", error: "ENOSPC", text: "No space left on device" },
];

impl FullDisk {
    pub(crate) fn run(&self) -> Result<String> {
        image::check_support()?;
        let seed = self.seed.unwrap_or_else(rand::random);
        progress(&format!("full-disk: seed {seed}"));
        let mut total = Summary::default();
        if self.part != Some(Part::Log) {
            total.add(&self.disk(seed)?);
        }
        if self.part != Some(Part::Disk) {
            for fault in FAULTS {
                let message = format!("{} fails with {}", fault.call, fault.error);
                total.add(&self.log(seed, fault).context(message)?);
            }
        }
        let Summary { acknowledged, refused, unknown, .. } = total;
        Ok(format!(
            "{acknowledged} writes acknowledged and found, {refused} refused, {unknown} unanswered; \
             seed {seed}"
        ))
    }

    fn options(&self) -> NodeOptions {
        NodeOptions { program: self.program.clone(), ..small_limits(Target::Kvd) }
    }

    fn disk(&self, seed: u64) -> Result<Summary> {
        let dir = tempfile::Builder::new().prefix("kvjepsen-").tempdir()?;
        let image = Image::create(dir.path(), "disk", IMAGE_MIB)?;
        let crash_test = CrashTest::start(self.options().dir(image.mount()), seed)?;
        let mut disk = FullDiskTest {
            crash_test,
            image: &image,
            total: Summary::default(),
            round: 0,
            refused_snapshots: 0,
        };
        let result = disk.run();
        if result.is_err() {
            progress(&disk.crash_test.node.log_tail());
        }
        // The image cannot be unmounted while the member uses it.
        disk.crash_test.node.kill()?;
        result.map(|()| disk.total)
    }

    /// Runs a member whose log fails while clients write.
    fn log(&self, seed: u64, fault: SystemCallFault) -> Result<Summary> {
        let mut crash_test = CrashTest::start(self.options(), seed)?;
        let mut rng = crash_test.rng(1);
        let load = crash_test.load(1, ClientOptions::default())?;
        crash_test.wait_revision(HEALTHY_REVISIONS, WRITTEN_WITHIN)?;
        let mut history = crash_test.runtime.block_on(load.finish());
        crash_test.check_failures(&history)?;
        let mut total = crash_test.check(&mut history, &mut rng)?;
        crash_test.node.stop()?;

        let SystemCallFault { call, error, text } = fault;
        let first = rng.random_range(60..300);
        progress(&format!("log: {call} number {first} and later of each thread fail: {error}"));
        crash_test.node.options_mut().wrapper = [
            "strace",
            "-D",
            "-f",
            "--seccomp-bpf",
            "-qq",
            "-o",
            "/dev/null",
            "-e",
            &format!("trace={call}"),
            "-e",
            &format!("inject={call}:error={error}:when={first}+"),
        ]
        .map(str::to_owned)
        .to_vec();
        let log_before = crash_test.node.log().len();
        crash_test.node.start_again().context("the member under strace")?;
        let load = crash_test.load(2, ClientOptions::default())?;
        load.announce_fault();
        let status = crash_test.node.wait_exit(END_WITHIN);
        let status =
            status.map_err(|_| violation("the member continues although its log fails"))?;
        let mut history = crash_test.runtime.block_on(load.collect_after_crash());
        let output = crash_test.node.log().split_off(log_before);
        if status.success() || !output.lines().any(|line| line.contains(text)) {
            let tail = crash_test.node.log_tail();
            bail!(violation(format!("it ended with {status} and did not log '{text}'\n{tail}")));
        }
        let reason = output.lines().find(|line| line.contains(text)).unwrap_or_default();
        progress(&format!("log: ended with {status}: {reason}"));

        check_files(&crash_test.node, ExpectedFiles::Recoverable)?;
        crash_test.node.options_mut().wrapper.clear();
        let restarted = crash_test.node.start_again();
        restarted.map_err(|error| start_failure(&error))?;
        let summary = crash_test.check(&mut history, &mut rng)?;
        progress(&format!(
            "log: {} acknowledged, {} unanswered, started again: ok",
            summary.acknowledged, summary.unknown
        ));
        total.add(&summary);
        crash_test.node.stop()?;
        Ok(total)
    }
}

/// State of the first part.
struct FullDiskTest<'a> {
    crash_test: CrashTest,
    image: &'a Image,
    total: Summary,
    round: u64,
    refused_snapshots: u64,
}

impl FullDiskTest<'_> {
    fn run(&mut self) -> Result<()> {
        let history = self.run_clients(ClientOptions::default(), Duration::from_millis(500))?;
        self.check("with room", history)?;
        let pid = self.crash_test.node.pid();

        let ballast = self.ballast(LEFT_BYTES)?;
        let growing = ClientOptions {
            keys: 50_000,
            compact: false,
            deletions: 0,
            ..ClientOptions::default()
        };
        let history = self.fill(growing)?;
        self.probe_full(history, "full by writing")?;

        self.delete_everything()?;

        drop(ballast);
        self.wait_writable(WRITABLE_WITHIN, "the disk has room")?;
        let history = self.run_clients(ClientOptions::default(), Duration::from_millis(500))?;
        self.check("writing again", history)?;
        // The member may exit if the disk becomes full during a checkpoint, so this waits until
        // none runs.
        self.wait_idle()?;
        // A disk that becomes full can make a checkpoint due.
        self.crash_test.node.signal(Signal::STOP)?;
        let ballast = self.ballast(0);
        self.crash_test.node.signal(Signal::CONT)?;
        let ballast = ballast?;
        let history = self.fill(ClientOptions::default())?;
        self.probe_full(history, "full from outside, to the last byte")?;
        if self.refused_snapshots == 0 {
            bail!(violation("a snapshot was taken whenever the disk was full"));
        }
        drop(ballast);
        self.wait_writable(WRITABLE_WITHIN, "the disk has room again")?;
        if let Err(failure) = self.crash_test.snapshot()? {
            bail!(violation(format!("no snapshot though there is room: {failure}")));
        }
        let history = self.run_clients(ClientOptions::default(), Duration::from_millis(500))?;
        self.check("room from outside", history)?;
        if self.crash_test.node.pid() != pid {
            bail!(violation("the member's process was replaced during the test"));
        }
        self.crash_test.node.kill()?;
        check_files(&self.crash_test.node, ExpectedFiles::Undamaged)?;
        self.crash_test.node.start_again()?;
        self.check("after kill -9", ClientHistory::default())
    }

    fn ballast(&self, left: u64) -> Result<Ballast> {
        let ballast = Ballast::fill_until(self.image.mount(), left)?;
        progress(&format!("disk: {} MiB free", self.image.free_bytes()? >> 20));
        Ok(ballast)
    }

    /// Waits until the member has written nothing for [`IDLE_FOR`].
    fn wait_idle(&self) -> Result<()> {
        let pid = self.crash_test.node.pid().context("the member runs")?;
        let path = format!("/proc/{pid}/io");
        let written = || -> Result<Option<String>> {
            let io = std::fs::read_to_string(&path).with_context(|| format!("read {path}"))?;
            Ok(io.lines().find(|line| line.starts_with("write_bytes:")).map(str::to_owned))
        };
        let deadline = Instant::now() + IDLE_WITHIN;
        while Instant::now() < deadline {
            let before = written()?;
            sleep(IDLE_FOR);
            if written()? == before {
                return Ok(());
            }
        }
        bail!(violation(format!("the member still writes after {IDLE_WITHIN:?} without clients")))
    }

    /// Runs clients for `time`. None of their calls may fail.
    fn run_clients(&mut self, options: ClientOptions, time: Duration) -> Result<ClientHistory> {
        self.round += 1;
        let load = self.crash_test.load(self.round, options)?;
        sleep(time);
        let history = self.crash_test.runtime.block_on(load.finish());
        self.crash_test.check_failures(&history)?;
        Ok(history)
    }

    /// Runs clients until 100 writes are refused for lack of space.
    fn fill(&mut self, options: ClientOptions) -> Result<ClientHistory> {
        self.round += 1;
        let load = self.crash_test.load(self.round, options)?;
        let deadline = Instant::now() + FULL_WITHIN;
        while load.no_space() < 100 {
            expect_running(&mut self.crash_test.node, "when the disk was full")?;
            if Instant::now() > deadline {
                bail!(violation(format!("no write was refused within {FULL_WITHIN:?}")));
            }
            sleep(Duration::from_millis(20));
        }
        let history = self.crash_test.runtime.block_on(load.finish());
        self.crash_test.check_failures(&history)?;
        expect_running(&mut self.crash_test.node, "when the disk was full")?;
        Ok(history)
    }

    /// Checks which requests work on a full disk, and which are refused. The checks themselves read
    /// and watch.
    fn probe_full(&mut self, history: ClientHistory, when: &str) -> Result<()> {
        self.check(when, history)?;
        let mut history = ClientHistory::default();
        let (first, last) = (Operation::put(1, 500), Operation::put(2, 500));
        let delete = |first, last| Operation::Delete { first, last };
        let calls = [
            ("a put", vec![first], false),
            ("a transaction that puts", vec![first, last], false),
            ("a deletion", vec![delete(0, 20)], true),
            ("a transaction that deletes", vec![delete(30, 30), delete(31, 31)], true),
        ];
        for (name, operations, must_succeed) in calls {
            let (write, refusal) = self.crash_test.write(operations)?;
            let outcome = write.outcome.clone();
            history.round.writes.push(write);
            let is_expected = match refusal {
                None => must_succeed,
                Some(refusal) => !must_succeed && refusal.is_no_space(),
            };
            if !is_expected {
                bail!(violation(format!("{when}: {name} has the outcome {outcome:?}")));
            }
        }
        self.probe_snapshot(when)?;
        let compaction = self.crash_test.compact();
        history
            .round
            .compactions
            .push(compaction.map_err(|why| violation(format!("{when}: no compaction: {why:#}")))?);
        self.check(&format!("{when}, probed"), history)
    }

    /// Requests a snapshot. It may be refused; if there is still enough space for the file, it must
    /// be complete.
    fn probe_snapshot(&mut self, when: &str) -> Result<()> {
        let snapshot = self.crash_test.snapshot()?;
        expect_running(&mut self.crash_test.node, "when a snapshot was requested")?;
        match snapshot {
            Ok(bytes) => progress(&format!("disk: {when}: a snapshot has {} KiB", bytes >> 10)),
            Err(failure) if failure.message.contains("not enough disk space on this member") => {
                self.refused_snapshots += 1;
                progress(&format!("disk: {when}: a snapshot is refused: {failure}"));
            }
            Err(failure) => bail!(violation(format!("{when}: a snapshot fails: {failure}"))),
        }
        Ok(())
    }

    fn delete_everything(&mut self) -> Result<()> {
        let everything = Operation::Delete { first: 0, last: KEY_MAX };
        let mut history = ClientHistory::default();
        let (write, _) = self.crash_test.write(vec![everything])?;
        if !matches!(write.outcome, Outcome::Applied(_)) {
            bail!(violation(format!("a deletion of everything: {:?}", write.outcome)));
        }
        history.round.writes.push(write);
        self.check("everything deleted", history)?;
        let mut history = ClientHistory::default();
        history.round.compactions.push(self.crash_test.compact()?);
        self.check("and compacted", history)
    }

    fn wait_writable(&mut self, within: Duration, why: &str) -> Result<()> {
        let started = Instant::now();
        let mut history = ClientHistory::default();
        loop {
            let (write, refusal) = self.crash_test.write(vec![Operation::put(1, 500)])?;
            history.round.writes.push(write);
            match refusal {
                None => break,
                Some(refusal) if started.elapsed() > within => {
                    let free = self.image.free_bytes()? >> 20;
                    let message = format!("{why} {within:?} ago, {free} MiB are free: {refusal}");
                    bail!(violation(message));
                }
                Some(_) => sleep(Duration::from_millis(100)),
            }
        }
        progress(&format!("disk: {why}; writes go on {:.1?} later", started.elapsed()));
        self.check("writes go on", history)
    }

    fn check(&mut self, when: &str, mut history: ClientHistory) -> Result<()> {
        self.round += 1;
        let mut rng = self.crash_test.rng(self.round);
        let summary = self
            .crash_test
            .check(&mut history, &mut rng)
            .map_err(|error| error.context(when.to_owned()))?;
        let free = self.image.free_bytes()? >> 20;
        progress(&format!(
            "disk: {when}: {} acknowledged, {} refused, {} reads, {free} MiB free: ok",
            summary.acknowledged, summary.refused, summary.reads
        ));
        self.total.add(&summary);
        Ok(())
    }
}
