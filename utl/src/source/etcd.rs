//! The data directory of a stopped etcd as a source.

use std::path::Path;

use etcd_data::{DataDir, RaftState, SourceData};
use store::mvcc::Member;

use crate::failure::Failure;
use crate::print;

pub(crate) struct StoppedEtcd {
    dir: DataDir,
    /// It needs older parts of the log than the keys do. If those are damaged, the keys can still be saved.
    state: Result<RaftState, etcd_data::Error>,
}

impl StoppedEtcd {
    pub(super) fn open(path: &Path, wal: Option<&Path>) -> Result<Self, Failure> {
        let dir = DataDir::open(path, wal)?;
        Ok(Self { state: dir.raft_state(), dir })
    }

    pub(super) fn members(&self) -> Vec<Member> {
        match &self.state {
            Ok(state) => state.members.clone(),
            Err(_) => self.dir.stored_members(),
        }
    }

    /// Reads the data, and warns of what it leaves out.
    pub(super) fn read(self) -> Result<SourceData, Failure> {
        let data = self.dir.read()?;
        match self.state {
            Ok(state) if state.v2_keys.is_empty() => {}
            Ok(state) => print::note(&format!(
                "warning: leaving out {}, because kvd does not serve that API; move its clients to \
                 the v3 API first",
                state.v2_keys
            )),
            Err(error) => print::note(&format!(
                "warning: the v3 data is complete, but the member list may be outdated, and any keys \
                 of the v2 API are left out: {error}"
            )),
        }
        Ok(data)
    }
}
