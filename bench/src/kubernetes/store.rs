//! The stores under a control plane: members of kvd or etcd, or kine.

use std::fs::File;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use harness::free_port;
use tempfile::TempDir;

use crate::child::ChildGuard;
use crate::measure::{Probe, Process};
use crate::servers::{CARD_SYNC, Servers, slow_syncs};
use crate::{admin, control_plane};

const START_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) trait Store {
    /// Returns the flags with which an API server of this version uses the store.
    fn flags(&self, version: &str) -> Vec<String>;

    /// Returns the URL of one server.
    fn url(&self) -> String;

    /// Returns how many writes at a time fill it quickly.
    fn concurrent_writes(&self) -> usize;

    fn probe(&self) -> Result<Probe>;
}

impl Store for Servers<'_> {
    fn flags(&self, _version: &str) -> Vec<String> {
        control_plane::store_flags(self.cluster())
    }

    fn url(&self) -> String {
        self.url()
    }

    fn concurrent_writes(&self) -> usize {
        200
    }

    fn probe(&self) -> Result<Probe> {
        self.probe()
    }
}

/// kine with SQLite, on a new directory. Dropping this kills it.
pub(super) struct Kine {
    child: ChildGuard,
    address: String,
    dir: TempDir,
}

impl Kine {
    pub(super) fn start(program: &Path, parent: &Path, slow_disk: bool) -> Result<Self> {
        let program = program.canonicalize().with_context(|| program.display().to_string())?;
        let dir = tempfile::Builder::new().prefix("kvbench-").tempdir_in(parent)?;
        let address = format!("127.0.0.1:{}", free_port());
        let wrapper = slow_syncs(CARD_SYNC);
        let mut command = Command::new(if slow_disk { Path::new(&wrapper[0]) } else { &program });
        if slow_disk {
            command.args(&wrapper[1..]).arg(&program);
        }
        let log = File::create(dir.path().join("kine.log"))?;
        command.arg(&address).current_dir(&dir);
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let child = ChildGuard(command.spawn().context("start kine")?);
        let kine = Self { child, address, dir };
        admin::first_read(&kine.url(), START_TIMEOUT)?;
        Ok(kine)
    }
}

impl Store for Kine {
    fn flags(&self, version: &str) -> Vec<String> {
        let mut flags = vec![format!("--etcd-servers={}", self.url())];
        // With this gate, which 1.38 has brought, updates have no else branch. kine refuses them.
        let minor = version.split('.').nth(1).and_then(|minor| minor.parse::<u32>().ok());
        if minor >= Some(38) {
            flags.push("--feature-gates=ConsistentGetFromCache=false".to_owned());
        }
        flags
    }

    fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// SQLite has one writer. On a slow disk, many that wait for it get "database is locked".
    fn concurrent_writes(&self) -> usize {
        2
    }

    fn probe(&self) -> Result<Probe> {
        Probe::new(vec![Process::new(self.child.0.id())], Some(self.dir.path()))
    }
}
