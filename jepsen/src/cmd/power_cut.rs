//! `kvjepsen power-cut`: only what was flushed to the disk is left.
//!
//! The data directory is on ext4 in an image file behind a loop device. The member is stopped
//! (SIGSTOP) at a random moment, the image file is copied, and a new member starts on the copy. The
//! old member and its file system are discarded.
//!
//! This is equivalent to a power cut. What a program writes stays in the page cache of the mounted
//! file system, or in the [cache of the disk](crate::image), until it is synced or the kernel writes
//! it back. Only then does it reach the image file. So the copy lacks what was not flushed, the
//! journal of the file system is as it was, and mounting the copy recovers it as after a real power
//! cut.
//!
//! The file system must not be synced, so it is neither frozen nor unmounted before the copy. The
//! kernel may write back at any time; a copy during which the file was written to is repeated,
//! because it does not show a single moment. Each run first proves that this works on its machine:
//! of two files, a copy must have only the flushed one.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use harness::history::check::Summary;
use harness::history::cluster_test::ClusterTest;
use harness::history::write_generator::ClientOptions;
use harness::machine_faults::FaultyDisk;
use harness::{Cluster, ClusterOptions, ExpectedFiles, Members, Target, check_files};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tempfile::TempDir;

use crate::common::{CommonArgs, runtime, violation};
use crate::crash_test::{
    CrashPoint, CrashTest, Violation, expect_running, small_limits, start_failure,
};
use crate::disks::{IMAGE_MIB, MemberDisks, verify_power_cut, wait_stopped};
use crate::image::{self, Image};
use crate::print::progress;

const EXAMPLES: &str = "\
Examples:
  kvjepsen power-cut                                50 rounds, a new seed
  kvjepsen power-cut --rounds 3 --seed 42           the same choices again
  kvjepsen power-cut --members 3 --rounds 20        all of a cluster at once, or one of them
  kvjepsen power-cut --server-arg=--unsafe-no-fsync  must find losses

Needs root and loop devices.";

/// Required average; a run with fewer proves too little, and fails.
const WRITES_PER_ROUND_MIN: u64 = 20;

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct PowerCut {
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u64).range(1..))]
    rounds: u64,
    /// Number of members; those of a cluster mostly lose power all at once
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=5))]
    members: u64,
    #[arg(long, default_value = "kvd")]
    target: Target,
    #[command(flatten)]
    common: CommonArgs,
}

/// A single member, and the disk that it is on.
struct PowerCutTest {
    crash_test: CrashTest,
    image: Image,
    power_cuts: u64,
    dir: TempDir,
}

impl PowerCut {
    pub(crate) fn run(&self) -> Result<String> {
        image::check_support()?;
        let seed = self.common.seed("power-cut");
        if self.members > 1 {
            return run_cluster_test(self, usize::try_from(self.members)?, seed);
        }
        let mut test = self.set_up(seed)?;
        let mut total = Summary::default();
        for round in 1..=self.rounds {
            match test.round(round) {
                Ok(summary) => total.add(&summary),
                Err(error) => {
                    let replay = format!("kvjepsen power-cut --rounds {round} --seed {seed}");
                    progress(&test.keep_image());
                    return Err(error.context(format!("round {round} (again: {replay})")));
                }
            }
        }
        test.crash_test.node.stop()?;
        ensure!(
            total.acknowledged >= self.rounds * WRITES_PER_ROUND_MIN,
            "only {} writes were acknowledged in {} rounds: too few for a result",
            total.acknowledged,
            self.rounds
        );
        Ok(format!(
            "{} rounds, {} writes acknowledged, {} unanswered ({} of them happened), {} reads, {} \
             revisions; seed {seed}",
            self.rounds,
            total.acknowledged,
            total.unknown,
            total.unknown_found,
            total.reads,
            total.revisions
        ))
    }

    fn set_up(&self, seed: u64) -> Result<PowerCutTest> {
        let dir = tempfile::Builder::new().prefix("kvjepsen-").tempdir()?;
        let image = Image::create(dir.path(), "disk-0", IMAGE_MIB)?;
        fs::create_dir(image.mount().join("data"))?;
        let options = self.common.node_options(small_limits(self.target)).dir(dir.path());
        symlink(image.mount().join("data"), dir.path().join(format!("{}.data", options.name)))?;
        verify_power_cut(&image, dir.path())?;
        let crash_test = CrashTest::start(options, seed)?;
        Ok(PowerCutTest { crash_test, image, power_cuts: 0, dir })
    }
}

impl PowerCutTest {
    fn round(&mut self, round: u64) -> Result<Summary> {
        let mut rng = self.crash_test.rng(round);
        let load = self.crash_test.load(round, ClientOptions::default())?;
        let load_time = Duration::from_millis(rng.random_range(100..1400));
        let crash_point = CrashPoint::draw(&mut rng);
        sleep(load_time);
        expect_running(&mut self.crash_test.node, "under load")?;
        load.announce_fault();
        let disk = crash_point.prepare(&self.crash_test.node)?;
        let copies = self.cut(disk)?;
        let mut history = self.crash_test.runtime.block_on(load.collect_after_crash());
        self.crash_test.check_failures(&history)?;
        if let CrashPoint::Starting(after) = crash_point {
            self.crash_test.node.spawn()?;
            sleep(after);
            self.cut(None)?;
        }
        let started = Instant::now();
        let node = &mut self.crash_test.node;
        node.start_again().map_err(|error| start_failure(&error))?;
        let took = started.elapsed();
        let summary = self.crash_test.check(&mut history, &mut rng)?;
        progress(&format!(
            "round {round}: cut {crash_point:?} after {load_time:?}, copied at attempt {copies}; up in \
             {took:.0?}; {} writes acknowledged, {} open, {} reads, {} revisions: ok",
            summary.acknowledged, summary.unknown, summary.reads, summary.revisions,
        ));
        Ok(summary)
    }

    /// Stops the member, and replaces the disk by a copy of what has reached it, whose files must
    /// be intact. A disk fault lasts until the copy is made. Returns the number of attempts that
    /// the copy took.
    fn cut(&mut self, disk: Option<FaultyDisk>) -> Result<u32> {
        let node = &mut self.crash_test.node;
        if node.is_running() {
            node.pause()?;
            wait_stopped(node)?;
        }
        self.power_cuts += 1;
        let name = format!("disk-{}", self.power_cuts);
        let attempts = self.image.copy_device(&self.dir.path().join(format!("{name}.img")))?;
        drop(disk);
        node.kill()?;
        let copy = Image::attach(self.dir.path(), &name).context("mounting what the cut left")?;
        let link = node.data_dir();
        fs::remove_file(&link)?;
        symlink(copy.mount().join("data"), &link)?;
        std::mem::replace(&mut self.image, copy).discard()?;
        check_files(&self.crash_test.node, ExpectedFiles::Undamaged)?;
        Ok(attempts)
    }

    /// Keeps a copy of the image file, because the image is removed at the end of the run. Returns
    /// a message with its path.
    fn keep_image(&mut self) -> String {
        let _ = self.crash_test.node.kill();
        let tail = self.crash_test.node.log_tail();
        let kept = std::env::temp_dir().join(format!("kvjepsen-{}.img", std::process::id()));
        let file = self.dir.path().join(format!("disk-{}.img", self.power_cuts));
        match image::copy_sparse(&file, &kept) {
            Ok(()) => format!("{tail}\nthe disk is kept in {}", kept.display()),
            Err(error) => format!("{tail}\nthe disk could not be kept: {error}"),
        }
    }
}

/// Number of writes that must succeed after the members have started.
const WRITES_AFTER: usize = 30;

/// Power cuts of all members of a cluster at once, or of one of them: the cluster with its clients,
/// and the members' disks.
struct ClusterPowerCutTest {
    cluster_test: ClusterTest,
    disks: MemberDisks,
}

fn run_cluster_test(command: &PowerCut, members: usize, seed: u64) -> Result<String> {
    runtime()?.block_on(async {
        let mut test = ClusterPowerCutTest::set_up(command, members, seed)?;
        let mut total = Summary::default();
        for round in 1..=command.rounds {
            match test.round(round, seed).await {
                Ok(summary) => total.add(&summary),
                Err(error) => {
                    progress(&test.cluster_test.cluster.log_tails());
                    return Err(error.context(format!("round {round}, seed {seed}")));
                }
            }
        }
        let (rounds, writes) = (command.rounds, total.acknowledged);
        ensure!(
            writes >= rounds * WRITES_PER_ROUND_MIN,
            "only {writes} writes were acknowledged in {rounds} rounds: too few for a result"
        );
        Ok(format!(
            "{rounds} rounds of {members} members, {writes} writes acknowledged, {} unanswered ({} \
             of them happened), {} reads, {} revisions; seed {seed}",
            total.unknown, total.unknown_found, total.reads, total.revisions
        ))
    })
}

impl ClusterPowerCutTest {
    fn set_up(command: &PowerCut, members: usize, seed: u64) -> Result<Self> {
        let mut options = ClusterOptions::new(command.target, members);
        options.args = small_limits(command.target).args;
        let mut cluster = Cluster::prepare(command.common.cluster_options(options))?;
        let disks = MemberDisks::create_all(&cluster)?;
        cluster.start_all()?;
        Ok(Self { cluster_test: ClusterTest::new(cluster, seed), disks })
    }

    async fn round(&mut self, round: u64, seed: u64) -> Result<Summary> {
        let mut rng = StdRng::seed_from_u64(seed.wrapping_add(round));
        self.cluster_test.start_clients(ClientOptions { keys: 200, ..ClientOptions::default() });
        let load_time = Duration::from_millis(rng.random_range(300..3000));
        tokio::time::sleep(load_time).await;
        let mut cut_members: Vec<usize> = self.cluster_test.cluster.member_indices().collect();
        if rng.random_bool(0.3) {
            cut_members = vec![rng.random_range(0..cut_members.len())];
        }
        for member in self.cluster_test.cluster.member_indices() {
            if let Some(status) = self.cluster_test.cluster.ended(member)? {
                return Err(violation(format!("member {} ended by itself: {status}", member + 1)));
            }
        }
        self.disks.cut_power(&mut self.cluster_test.cluster, &cut_members, &mut BTreeMap::new())?;
        let check = |member: &usize| {
            check_files(self.cluster_test.cluster.node(*member), ExpectedFiles::Undamaged)
        };
        cut_members.iter().try_for_each(check)?;
        let started = Instant::now();
        self.cluster_test.cluster.start_all().map_err(|error| start_failure(&error))?;
        let took = started.elapsed();
        let writes = self.cluster_test.client_pool().wait_writes(WRITES_AFTER, started);
        writes.await.context("after the start").map_err(Violation::of)?;
        let summary = self.cluster_test.check().await?;
        let targets = if cut_members.len() > 1 {
            "all".to_owned()
        } else {
            format!("member {}", cut_members[0] + 1)
        };
        progress(&format!(
            "round {round}: cut {targets} after {load_time:?}, up in {took:.0?}; {} writes acknowledged, {} \
             open, {} reads, {} revisions: ok",
            summary.acknowledged, summary.unknown, summary.reads, summary.revisions,
        ));
        Ok(summary)
    }
}
