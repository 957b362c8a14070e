//! The newest changes on the status page: keys and authors, as far as the viewer may read the keys.

use client::changes::{Summary, author_of};
use maud::{Markup, html};
use proto::kvdpb::Change;
use proto::mvccpb::event::EventType;
use store::mvcc::Need;

use super::utc;
use crate::api::History;
use crate::auth::Client;
use crate::ops::monitor::REPORT_TIMEOUT;
use crate::replica::Replica;

/// Number of changes that are read, and of revisions that are shown.
const CHANGES_MAX: u64 = 1000;
const ROWS_MAX: usize = 8;
/// Longer keys are cut.
const KEY_BYTES_MAX: usize = 200;

/// The changes of one revision.
struct Row<'a> {
    first: &'a Change,
    summary: Summary,
}

/// Returns None if there is nothing to show. The page does not wait long for a disk that hangs.
pub(super) async fn table(replica: &Replica, history: &History, viewer: &Client) -> Option<Markup> {
    // Until the replay ends, the member may lack the present permissions.
    if !replica.has_replayed() || replica.is_diverging() {
        return None;
    }
    let page =
        tokio::time::timeout(REPORT_TIMEOUT, history.newest(CHANGES_MAX)).await.ok()?.ok()?;
    let mut rows: Vec<Row<'_>> = Vec::new();
    for change in &page.changes {
        let event = change.event.as_ref()?;
        let key = event.kv.as_ref()?.parse().ok()?.key;
        if replica
            .authorizer()
            .authorize_read(viewer, &[Need::Read { key: &key, end: &[] }])
            .await
            .is_err()
        {
            continue;
        }
        if rows.last().is_none_or(|row| row.first.revision != change.revision) {
            rows.push(Row { first: change, summary: Summary::default() });
        }
        let shown = match key.split_at_checked(KEY_BYTES_MAX).filter(|(_, rest)| !rest.is_empty()) {
            Some((start, _)) => [start, "…".as_bytes()].concat(),
            None => key.to_vec(),
        };
        rows.last_mut()?
            .summary
            .add(&shown, (event.r#type() == EventType::Put).then_some(change.value_bytes));
    }
    let cut_revision = page.next.filter(|next| next.sub > 0).map(|next| next.revision);
    (!rows.is_empty()).then(|| {
        html! {
            table {
                @for Row { first, summary } in rows.iter().take(ROWS_MAX) {
                    tr {
                        td.what { (summary) @if Some(first.revision) == cut_revision { ", and more" } }
                        td { (author_of(first)) }
                        td {
                            @if first.time_ms != 0 { (utc(first.time_ms / 1000)) }
                            @if first.is_time_unreliable { " (?)" }
                        }
                        td { "revision " (first.revision) }
                    }
                }
            }
        }
    })
}
