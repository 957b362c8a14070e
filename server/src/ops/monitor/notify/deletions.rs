//! Announces mass deletions, with their author and the command that undoes them.
//!
//! A replicated record has the last revision that was announced, so that another sender neither repeats nor
//! misses one. Unlike the problems, a deletion has needed a quorum itself.

use std::sync::Arc;

use base::text::{self, printable, shell_word};
use client::changes::author_of;
use proto::kvdpb::Change;

use super::delivery::{self, Message};
use crate::config::NotifyConfig;
use crate::history::History;
use crate::history::mass_deletions::{Burst, Deleted, MassDeletion};
use crate::ops::monitor::Monitor;
use crate::replica::records::Record;

const RECORD: &str = "notify/deletions";
/// Older deletions are not announced, for example when `--notify` has just been added.
const AGE_MAX_MS: i64 = 3_600_000;
/// Deletions that a message names before it counts the rest.
const NAMED_MAX: usize = 3;

pub(super) struct Announcer {
    pub(super) history: Arc<History>,
    /// The history up to this revision has been searched.
    pub(super) searched: i64,
    pub(super) burst: Burst,
}

impl Announcer {
    /// Sends one message for all mass deletions since the last call.
    pub(super) async fn send_due(
        &mut self,
        monitor: &Monitor,
        config: &NotifyConfig,
    ) -> Result<(), String> {
        let (replica, history, keys_min) =
            (&monitor.replica, self.history.clone(), config.deleted_keys_min);
        let record = Record::<i64>::read(&replica.store(), RECORD.to_owned());
        let (after, revision) =
            (self.searched.max(record.value.unwrap_or(0)), replica.store().revision());
        let applied = replica.store().applied().index;
        if keys_min == 0
            || !history.is_on()
            || after >= revision
            || !replica.store_handle().wait_applied(applied).await
        {
            return Ok(());
        }
        history.wait_recorded().await;
        let burst = self.burst.clone();
        let search = move || {
            history.mass_deletions(after, text::now_ms() - AGE_MAX_MS, revision, keys_min, burst)
        };
        let (found, burst) = tokio::task::spawn_blocking(search).await.unwrap_or_default();
        if !found.is_empty() {
            let (what, fix) = describe(&found);
            let message =
                Message::deletion(monitor.identity.cluster_id, &monitor.state.name, &what, &fix);
            delivery::send(config, &message).await?;
            tracing::info!(what, "sent a notification");
            // Without the record, the next sender repeats the message.
            let _ = record.swap(replica, Some(&revision)).await;
        }
        self.searched = revision;
        self.burst = burst;
        Ok(())
    }
}

/// Returns what has happened, and the commands that undo it.
fn describe(found: &[MassDeletion]) -> (String, String) {
    let describe_one = |MassDeletion { revision, author, what }: &MassDeletion| {
        let author = author_of(&Change { author: author.clone(), ..Change::default() });
        match what {
            Deleted::Object(kind, name) => (
                format!(
                    "{author} has deleted the {kind} {} in revision {revision}",
                    printable(name)
                ),
                format!("kvctl kube undelete {kind} {} --apply", printable(shell_word(name))),
            ),
            Deleted::Objects(count) => (
                format!(
                    "{author} has deleted at least {count} objects of Kubernetes since revision {revision}"
                ),
                "find it with kvctl kube incidents, and run kvctl kube undelete --incident NUMBER --apply"
                    .to_owned(),
            ),
            Deleted::Keys(keys) => (
                format!("{author} has deleted {keys} keys in revision {revision}"),
                format!("kvctl undo {revision}"),
            ),
        }
    };
    let (mut what, mut fix): (Vec<_>, Vec<_>) =
        found.iter().take(NAMED_MAX).map(describe_one).unzip();
    if let Some(more) = found.get(NAMED_MAX..).filter(|more| !more.is_empty()) {
        what.push(format!("{} more such deletions have followed", more.len()));
        fix.push(format!("for the others, see kvctl history --since {}", more[0].revision));
    }
    (what.join("; "), format!("if that was a mistake: {}", fix.join("; ")))
}
