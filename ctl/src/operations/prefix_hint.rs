//! Suggests `--prefix` when a command has found nothing for one key, but would for the keys that begin with it.
//! If the search for those fails, there is no hint.

use base::text::printable;
use proto::etcdserverpb::RangeRequest;
use proto::kvdpb::{ChangesRequest, Moment};

use super::history::{ChangePages, HistoryReader};
use crate::keys::{Keys, after};
use crate::print;
use crate::session::Session;

/// Returns the longer keys that `--prefix` would add. `None` if `keys` is a range already.
pub(crate) fn longer_keys(keys: &Keys) -> Option<Keys> {
    keys.range_end.is_empty().then(|| Keys::below(&keys.key).starting_at(&after(&keys.key)))
}

pub(crate) fn print(keys: &Keys) {
    let key = printable(&keys.key);
    print::kvctl_note(&format!(
        "nothing found for the key {key}; add --prefix for the keys that begin with it"
    ));
}

/// Prints the hint if longer keys exist at this revision, which is 0 for the present.
pub(crate) async fn if_stored(session: &mut Session, keys: &Keys, revision: i64) {
    let Some(Keys { key, range_end }) = longer_keys(keys) else { return };
    let request = RangeRequest {
        key,
        range_end,
        revision,
        count_only: true,
        serializable: true,
        ..Default::default()
    };
    if session.range(request).await.is_ok_and(|found| found.count > 0) {
        print(keys);
    }
}

/// Like [`if_stored`], for a revision that may be compacted.
pub(crate) async fn if_in_history(session: &mut Session, keys: &Keys, revision: i64) {
    let Some(longer) = longer_keys(keys) else { return };
    let page = HistoryReader::new(session).without_notes().range_page(&longer, revision).await;
    if page.is_ok_and(|page| !page.kvs.is_empty()) {
        print(keys);
    }
}

/// Prints the hint if longer keys have changed between these moments.
pub(crate) async fn if_changed(
    session: &mut Session,
    keys: &Keys,
    from: Moment,
    until: Option<Moment>,
) {
    let Some(Keys { key, range_end }) = longer_keys(keys) else { return };
    let request =
        ChangesRequest { key, range_end, after: Some(from), until, limit: 1, ..Default::default() };
    let mut pages = ChangePages::new(request);
    let mut history = HistoryReader::new(session).without_notes();
    while let Ok(Some(changes)) = pages.next(&mut history).await {
        if !changes.is_empty() {
            return print(keys);
        }
    }
}
