//! Checks a plan against the server's limits, so that it does not fail halfway.

use base::suggest::kvctl;
use base::text::{humanize_bytes, printable};
use proto::etcdserverpb::StatusRequest;

use super::{BATCH_KEYS, Plan, transact, unchanged_since};
use crate::failure::{Exit, Failure, Kind};
use crate::session::{CallKind, Session};

/// What a key counts against the quota beside its data: once it is stored, and while the server admits it.
const STORED_KEY_BYTES: usize = 24;
const ADMITTED_KEY_BYTES: usize = 256;
/// Every server accepts a write of this size.
const SMALL_WRITE_BYTES: usize = 1024;

impl Plan {
    /// Fails if the writes would reach the quota, at which the cluster refuses the puts of all its clients.
    pub(crate) async fn check_quota(&self, session: &mut Session) -> Result<(), Failure> {
        // Deletions are accepted beyond the quota.
        if self.writes().all(|target| target.wanted.is_none()) {
            return Ok(());
        }
        let status = session.call(CallKind::Read, |to| async move {
            to.maintenance().status(StatusRequest {}).await
        });
        // etcd may refuse this call to an ordinary user, and reports its quota only from 3.6 on.
        let Ok(status) = status.await else { return Ok(()) };
        let Ok(quota @ 1..) = u64::try_from(status.db_size_quota) else { return Ok(()) };

        // An overwritten version keeps its space until the next compaction.
        let stored =
            self.writes().map(|target| STORED_KEY_BYTES + target.bytes() - target.key.len());
        let last_batch =
            self.writes().take(BATCH_KEYS).count() * (ADMITTED_KEY_BYTES - STORED_KEY_BYTES);
        let needed = (stored.sum::<usize>() + last_batch) as u64;
        let free = quota.saturating_sub(status.db_size_in_use.unsigned_abs());
        if needed < free {
            return Ok(());
        }

        let compaction =
            kvctl(format!("compaction {} --physical", status.header.unwrap_or_default().revision));
        let [needed, free, quota] = [needed, free, quota].map(humanize_bytes);
        Err(Failure::new(
            Exit::Error,
            format!(
                "this needs {needed}, but only {free} of the quota of {quota} are free, so nothing was written; raise \
             --quota-backend-bytes, write fewer keys at a time, or remove old versions with '{compaction}'"
            ),
        ))
    }

    /// Fails if a write is too large. Servers do not publish that limit, so this sends the largest write with a
    /// condition that never holds.
    pub(crate) async fn check_largest_write(&self, session: &mut Session) -> Result<(), Failure> {
        let large = self.writes().filter(|target| target.bytes() > SMALL_WRITE_BYTES);
        let Some(largest) = large.max_by_key(|target| target.bytes()) else { return Ok(()) };
        let mut txn = self.txn(std::slice::from_ref(largest));
        txn.compare = vec![unchanged_since(&largest.key, i64::MAX)];

        match transact(session, CallKind::Read, txn, &mut 1).await {
            Err(failure) if failure.kind == Kind::TooLarge => Err(Failure::new(
                Exit::InvalidInput,
                format!(
                    "the value of {} is too large for the server, so nothing was written; leave it out, or raise the \
                 members' --max-request-bytes",
                    printable(&largest.key)
                ),
            )),
            result => result.map(drop),
        }
    }
}
