//! Reads from kvd's logs which snapshots were sent and which log entries purged, because no API
//! reports this.

use anyhow::Result;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{LeaseGrantRequest, PutRequest, RequestOp, TxnRequest};

use super::{Cluster, Members};

/// Log messages that are counted.
const SENDING: &str = "sending a snapshot file";
const RECEIVING: &str = "receiving a snapshot file";
const INSTALLED: &str = "snapshot installed";
const PURGED: &str = "log purged";

impl Cluster {
    /// Number of snapshots that a member began to send, in all its runs.
    pub fn snapshots_sent(&self, member: usize) -> usize {
        self.node(member).log().matches(SENDING).count()
    }

    /// Number of snapshots that a member began to receive, in all its runs.
    pub fn snapshots_received(&self, member: usize) -> usize {
        self.node(member).log().matches(RECEIVING).count()
    }

    /// Number of received snapshots that a member installed, in all its runs.
    pub fn snapshots_installed(&self, member: usize) -> usize {
        self.node(member).log().matches(INSTALLED).count()
    }

    /// Last index that a member has purged from its log, or 0.
    pub fn purged(&self, member: usize) -> u64 {
        let log = self.node(member).log();
        let index =
            |line: &str| line.split("index=").nth(1)?.split_whitespace().next()?.parse().ok();
        log.lines().rev().find(|line| line.contains(PURGED)).and_then(index).unwrap_or(0)
    }

    /// Waits until a stopped member can only catch up by a snapshot: until all others have purged
    /// every entry that the member may have.
    ///
    /// # Errors
    /// If they do not purge that far although their logs grow.
    pub async fn wait_purged_without(&self, absent: usize) -> Result<()> {
        let others: Vec<usize> =
            self.running_members().into_iter().filter(|member| *member != absent).collect();
        let last = async || {
            let leader = self.leader_of(&others).await.ok()?;
            // All entries that the member may have precede this one.
            let grant = LeaseGrantRequest { ttl: 60, id: 0 };
            self.client(leader).await.ok()?.lease.lease_grant(grant).await.ok()?;
            Some(self.status(leader).await?.raft_index)
        };
        let last = self.wait("the leader says how long its log is", last).await?;
        let purged = async || {
            if others.iter().all(|member| self.purged(*member) >= last) {
                return Some(());
            }
            // The clients of the test may be too slow for that on a busy machine.
            self.client(others[0]).await.ok()?.kv.txn(filler()).await.ok()?;
            None
        };
        self.wait(&format!("logs are purged up to {last}"), purged).await
    }
}

/// Returns a transaction that lengthens the log and changes nothing: its put is in the branch that is not
/// taken.
fn filler() -> TxnRequest {
    let put =
        PutRequest { key: "filler".into(), value: vec![0; 256 << 10], ..PutRequest::default() };
    TxnRequest {
        failure: vec![RequestOp { request: Some(Request::RequestPut(put)) }],
        ..TxnRequest::default()
    }
}
