//! The processes of a cluster whose members, addresses and programs change, and waits for them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use harness::{Node, NodeOptions, Target, WAIT_TIMEOUT};
use rustix::process::Signal;

use super::Release;
use super::plan::{Name, Stop, Storage};

/// Time limit of the first poll. It is short because etcd does not answer a proposal that an
/// election has dropped, and doubles whenever it is exceeded, because the machine may just be slow.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_PAUSE: Duration = Duration::from_millis(100);

/// A past has many elections, so they are quick.
const ETCD_TIMERS: [&str; 2] = ["--heartbeat-interval=100", "--election-timeout=500"];
/// With etcd's timers, a few clusters of debug builds would fill two cores with heartbeats.
const KVD_TIMERS: [&str; 2] = ["--heartbeat-interval=500", "--election-timeout=2500"];

const COMMON_FLAGS: [&str; 4] = [
    // Otherwise etcd refuses membership changes for 5 s after a member has connected.
    "--strict-reconfig-check=false",
    // Only processes are killed, so nothing depends on a sync.
    "--unsafe-no-fsync",
    // These two are the defaults from 3.5 on.
    "--pre-vote=true",
    "--logger=zap",
];

pub(super) struct Member {
    pub(super) node: Node,
    pub(super) is_learner: bool,
}

pub(super) struct Cluster {
    pub(super) members: BTreeMap<Name, Member>,
    /// The release that a member runs after its next start as etcd.
    pub(super) release: Release,
    pub(super) storage: Storage,
    /// Parent of all data directories and logs, also those of removed members.
    pub(super) dir: PathBuf,
}

impl Cluster {
    pub(super) fn new(release: Release, storage: Storage, dir: &Path) -> Self {
        Self { members: BTreeMap::new(), release, storage, dir: dir.to_owned() }
    }

    /// Gives a new member its ports, without starting or announcing it.
    pub(super) fn insert(&mut self, name: Name, is_learner: bool) -> Result<()> {
        let options = NodeOptions { name: name.to_string(), ..NodeOptions::new(Target::Etcd) };
        // With a second thread, Go spends CPU time on looking for work.
        let node = Node::prepare(options.dir(&self.dir).env("GOMAXPROCS", "1"))?;
        self.members.insert(name, Member { node, is_learner });
        Ok(())
    }

    pub(super) fn member_mut(&mut self, name: Name) -> &mut Member {
        self.members.get_mut(&name).expect("a plan names only current members")
    }

    pub(super) fn node(&self, name: Name) -> &Node {
        &self.members[&name].node
    }

    pub(super) fn names(&self) -> Vec<Name> {
        self.members.keys().copied().collect()
    }

    pub(super) fn is_learner(&self, name: Name) -> bool {
        self.members[&name].is_learner
    }

    pub(super) fn running(&self) -> impl Iterator<Item = Name> {
        self.members.keys().copied().filter(|name| self.node(*name).pid().is_some())
    }

    pub(super) fn running_voters(&self) -> Vec<Name> {
        self.running().filter(|name| !self.is_learner(*name)).collect()
    }

    /// The value of `--initial-cluster` for the current members.
    pub(super) fn initial_cluster(&self) -> String {
        let entry = |name: &Name| format!("{name}={}", self.node(*name).peer_url());
        self.members.keys().map(entry).collect::<Vec<_>>().join(",")
    }

    pub(super) fn start_etcd(&mut self, name: Name) -> Result<()> {
        let mut flags = COMMON_FLAGS.map(String::from).to_vec();
        flags.extend(ETCD_TIMERS.map(String::from));
        flags.push(format!("--snapshot-count={}", self.storage.snapshot_count));
        flags.extend(self.release.short_log_flag().map(String::from));
        if self.storage.commits_rarely {
            flags.push("--backend-batch-interval=1h".to_owned());
        }
        let program = self.release.server()?;
        let initial_cluster = self.initial_cluster();

        let node = &mut self.member_mut(name).node;
        let options = node.options_mut();
        options.program = Some(program);
        options.args = flags;
        // As on real machines, this flag keeps its first value when the members change.
        options.initial_cluster.get_or_insert(initial_cluster);
        node.spawn()
    }

    /// Starts kvd with etcd's flags and its own timers. etcd's log is moved to `NAME.etcd.log`.
    pub(super) fn start_kvd(&mut self, name: Name, kvd: &Path) -> Result<()> {
        let node = &mut self.member_mut(name).node;
        let log = node.log_path();
        if log.exists() {
            std::fs::rename(&log, log.with_extension("etcd.log"))?;
        }

        let options = node.options_mut();
        options.target = Target::Kvd;
        options.program = Some(kvd.to_owned());
        options.args.extend(KVD_TIMERS.map(String::from));
        // Otherwise a NOSPACE alarm clears itself before it can be compared.
        options.args.push("--strict-etcd-quota".to_owned());
        node.spawn()
    }

    pub(super) fn stop(&mut self, name: Name, stop: Stop) -> Result<()> {
        let node = &mut self.member_mut(name).node;
        match stop {
            Stop::Sigkill => node.kill(),
            Stop::Sigterm => {
                node.signal(Signal::TERM)?;
                node.wait_exit(WAIT_TIMEOUT).map(drop)
            }
        }
    }

    /// Polls until `poll` succeeds.
    ///
    /// # Errors
    /// As soon as a member exits by itself, or with the last error after [`WAIT_TIMEOUT`].
    pub(super) async fn wait<T>(
        &self,
        goal: &str,
        mut poll: impl AsyncFnMut() -> Result<T>,
    ) -> Result<T> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        let mut limit = POLL_TIMEOUT;
        loop {
            if let Some(name) = self.running().find(|name| self.node(*name).has_exited()) {
                let node = self.node(name);
                let program = node.options().target.name();
                bail!("{program} has exited on {name}:\n{}", node.log_tail());
            }

            let polled = tokio::time::timeout(limit, poll()).await;
            if polled.is_err() {
                limit *= 2;
            }
            let result = polled.unwrap_or_else(|elapsed| Err(elapsed.into()));
            if result.is_ok() || Instant::now() > deadline {
                return result.with_context(|| format!("waited {WAIT_TIMEOUT:?} until {goal}"));
            }
            tokio::time::sleep(POLL_PAUSE).await;
        }
    }
}
