//! Reads the history page by page. What the member of the session lacks is requested from the others.

use std::collections::BTreeMap;

use base::suggest::kvctl;
use proto::EncodedKeyValue;
use proto::etcdserverpb::RangeResponse;
use proto::kvdpb::{
    Change, ChangesRequest, ChangesResponse, DiffRequest, DiffResponse, Gap, HistoryRangeRequest,
    HistoryRangeResponse, KeyDiff, KeyRange, Moment, Position, PurgeRequest,
};
use tonic::{Code, Response, Status};

use super::pages::Pages;
use super::store_diff::{Differences, in_store};
use crate::arguments::moment::after_revision;
use crate::failure::{Exit, Failure, Kind};
use crate::format::changes::Versions;
use crate::format::{parse, printable};
use crate::keys::{Keys, after, prefix_end};
use crate::print;
use crate::session::{CallKind, Connection, Session};

pub(crate) struct HistoryReader<'a> {
    pub(crate) session: &'a mut Session,
    /// `None` until one of them is needed.
    others: Option<Vec<Session>>,
    /// The keys that a note has named as left out.
    noted: Vec<KeyRange>,
    prints_notes: bool,
}

/// The keys that differ between two revisions.
pub(crate) struct Diff {
    pub(crate) from: i64,
    pub(crate) keys: Vec<KeyDiff>,
}

/// The pages of a list of changes.
pub(crate) struct ChangePages {
    /// `None` after the last page.
    request: Option<ChangesRequest>,
    /// The current revision when the first page was read.
    pub(crate) revision: Option<i64>,
    /// Changes that no member has.
    pub(crate) gaps: Vec<Gap>,
    /// Keys whose changes are excluded or purged.
    pub(crate) left_out: Vec<KeyRange>,
}

impl ChangePages {
    /// The limit of the request applies to the first page only.
    pub(crate) fn new(request: ChangesRequest) -> Self {
        Self { request: Some(request), revision: None, gaps: Vec::new(), left_out: Vec::new() }
    }

    pub(crate) fn limit_next_page(&mut self, changes: u64) {
        self.request.iter_mut().for_each(|request| request.limit = changes);
    }

    /// Returns the place at which the next page begins, once a page was read.
    pub(crate) fn position(&self) -> Option<Position> {
        self.request.as_ref()?.from
    }

    pub(crate) async fn next(
        &mut self,
        reader: &mut HistoryReader<'_>,
    ) -> Result<Option<Vec<Change>>, Failure> {
        let Some(request) = self.request.take() else { return Ok(None) };
        let call = |to: Connection| {
            let request = request.clone();
            async move { to.history().changes(request).await }
        };
        let lacking = |page: &ChangesResponse| page.gap.map_or(0, |gap| gap.last - gap.first + 1);
        let page = reader.ask(CallKind::Read, call, lacking).await?.map_err(|it| failure(&it))?;
        let revision =
            *self.revision.get_or_insert(page.header.map_or(0, |header| header.revision));
        self.gaps.extend(page.gap);
        let new: Vec<_> =
            page.left_out.into_iter().filter(|it| !self.left_out.contains(it)).collect();
        self.left_out.extend_from_slice(&new);
        reader.note_left_out(new);
        let until = request.until.or(Some(after_revision(revision)));
        self.request =
            page.next.map(|from| ChangesRequest { from: Some(from), until, limit: 0, ..request });
        Ok(Some(page.changes))
    }
}

impl<'a> HistoryReader<'a> {
    pub(crate) fn new(session: &'a mut Session) -> Self {
        Self { session, others: None, noted: Vec::new(), prints_notes: true }
    }

    /// For a caller that shows itself which keys are left out.
    pub(crate) fn without_notes(self) -> Self {
        Self { prints_notes: false, ..self }
    }

    /// Has no note name these keys if the history leaves them out.
    pub(crate) fn without_notes_about(mut self, keys: impl IntoIterator<Item = Keys>) -> Self {
        self.noted
            .extend(keys.into_iter().map(|Keys { key, range_end }| KeyRange { key, range_end }));
        self
    }

    /// Returns the keys as they were at a moment. The header has its revision.
    pub(crate) async fn range(
        &mut self,
        keys: Keys,
        at: Moment,
        serializable: bool,
    ) -> Result<RangeResponse, Failure> {
        let Keys { key, range_end } = keys;
        let mut request = HistoryRangeRequest { key, range_end, at: Some(at), serializable };
        let (mut whole, mut refusal) = (RangeResponse::default(), None);
        // Only the member itself can give further pages without a leader.
        while !request.key.is_empty() && (serializable || whole.header.is_none()) {
            let call = |to: Connection| {
                let request = request.clone();
                async move { to.history().range(request).await }
            };
            let mut page = match self.ask(CallKind::Read, call, |_| 0).await? {
                Err(status) if is_gap(&status) && !serializable => {
                    refusal = Some(status);
                    break;
                }
                page => page.map_err(|status| failure(&status))?,
            };
            self.note_left_out(page.left_out);
            note_undated(page.undated_changes);
            whole.kvs.extend(page.kvs);
            page.header.get_or_insert_default().revision = page.revision;
            whole.header = page.header;
            (request.key, request.at) = (page.next_key, Some(after_revision(page.revision)));
        }
        if !request.key.is_empty() {
            let rest = Keys { key: request.key, range_end: request.range_end };
            let revision = self.resolve(&rest, request.at).await?;
            let joined =
                self.joined_range(rest, revision).await?.ok_or_else(|| lacking(refusal))?;
            whole.kvs.extend(joined.kvs);
            whole.header = joined.header;
        }
        whole.count = whole.kvs.len() as i64;
        Ok(whole)
    }

    /// Returns the first of these keys as they were at a revision, for a caller that may not need all.
    pub(crate) async fn range_page(
        &mut self,
        keys: &Keys,
        revision: i64,
    ) -> Result<HistoryRangeResponse, Failure> {
        let Keys { key, range_end } = keys.clone();
        let request = HistoryRangeRequest {
            key,
            range_end,
            at: Some(after_revision(revision)),
            serializable: false,
        };
        let call = |to: Connection| {
            let request = request.clone();
            async move { to.history().range(request).await }
        };
        match self.ask(CallKind::Read, call, |_| 0).await? {
            Err(status) if is_gap(&status) => {
                let joined = self.joined_range(keys.clone(), revision).await?;
                let kvs = joined.ok_or_else(|| lacking(Some(status)))?.kvs;
                Ok(HistoryRangeResponse { kvs, left_out: self.noted.clone(), ..Default::default() })
            }
            page => page.map_err(|status| failure(&status)),
        }
    }

    /// Takes the present keys back to a revision.
    async fn joined_range(
        &mut self,
        keys: Keys,
        revision: i64,
    ) -> Result<Option<RangeResponse>, Failure> {
        let (mut pages, mut kvs, mut header) =
            (Pages::with_values(keys.clone()), BTreeMap::new(), None);
        while let Some(page) = pages.next(self.session).await? {
            header = header.or(page.header);
            for kv in page.kvs {
                kvs.insert(parse(&kv)?.key.to_vec(), kv);
            }
        }
        let (mut header, mut left_out) = (header.unwrap_or_default(), Vec::new());
        let span = [revision, std::mem::replace(&mut header.revision, revision)];
        let Some(changed) = differences(self, &keys, span, &mut left_out).await? else {
            return Ok(None);
        };
        for (key, diff) in changed {
            match diff.before {
                Some(before) => kvs.insert(key, before),
                None => kvs.remove(&key),
            };
        }
        kvs.retain(|key, _| !is_among(&left_out, key));
        let kvs = kvs.into_values().collect();
        Ok(Some(RangeResponse { header: Some(header), kvs, ..RangeResponse::default() }))
    }

    /// Without `to`, it compares with the present.
    pub(crate) async fn diff(
        &mut self,
        mut keys: Keys,
        from: Moment,
        to: Option<Moment>,
    ) -> Result<Diff, Failure> {
        let (mut diffs, mut left_out, mut refusal) = (Vec::new(), Vec::new(), None);
        let span = match self.diff_page(&keys, Some(from), to).await? {
            Ok(page) => {
                self.note_left_out(page.left_out.clone());
                note_undated(page.undated_changes);
                (diffs, left_out, keys.key) = (page.diffs, page.left_out, page.next_key);
                [page.from_revision, page.to_revision]
            }
            Err(status) if is_gap(&status) => {
                refusal = Some(status);
                [self.resolve(&keys, Some(from)).await?, self.resolve(&keys, to).await?]
            }
            Err(status) => return Err(failure(&status)),
        };
        if !keys.key.is_empty() {
            let rest = differences(self, &keys, span, &mut left_out).await?;
            diffs.extend(rest.ok_or_else(|| lacking(refusal))?.into_values());
        }
        Ok(Diff { from: span[0], keys: diffs })
    }

    async fn diff_page(
        &mut self,
        keys: &Keys,
        from: Option<Moment>,
        to: Option<Moment>,
    ) -> Result<Result<DiffResponse, Status>, Failure> {
        let Keys { key, range_end } = keys.clone();
        let request = DiffRequest { key, range_end, from, to, serializable: false };
        let call = |to: Connection| {
            let request = request.clone();
            async move { to.history().diff(request).await }
        };
        self.ask(CallKind::Read, call, |_| 0).await
    }

    /// Returns the revision of a moment, or of the present. The user must be permitted to read the keys.
    pub(crate) async fn resolve(
        &mut self,
        keys: &Keys,
        moment: Option<Moment>,
    ) -> Result<i64, Failure> {
        let page = self.diff_page(keys, moment, moment).await?;
        Ok(page.map_err(|status| failure(&status))?.from_revision)
    }

    /// Returns the revision up to which the changes are removed.
    pub(crate) async fn purge(
        &mut self,
        keys: Keys,
        until: Option<Moment>,
    ) -> Result<i64, Failure> {
        let request = PurgeRequest { key: keys.key, range_end: keys.range_end, until };
        let call = |to: Connection| {
            let request = request.clone();
            async move { to.history().purge(request).await }
        };
        let purged = self.ask(CallKind::UnboundedWrite, call, |_| 0);
        Ok(print::while_waiting("rewriting the history", purged)
            .await?
            .map_err(|it| failure(&it))?
            .revision)
    }

    /// Returns the first response that lacks nothing, or else the one that lacks the fewest revisions.
    async fn ask<T, F, Fut>(
        &mut self,
        kind: CallKind,
        make: F,
        lacking: impl Fn(&T) -> i64,
    ) -> Result<Result<T, Status>, Failure>
    where
        F: Fn(Connection) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let make = |to| {
            let call = make(to);
            async move { with_own_errors(call.await) }
        };
        let rank = |answer: &Result<T, Status>| match answer {
            Ok(response) => lacking(response),
            Err(status) => i64::MAX - i64::from(status.code() == Code::OutOfRange),
        };
        let mut best = self.session.call(kind, make).await?;
        if rank(&best) > 0 && self.others.is_none() {
            self.others = Some(self.session.open_others().await);
        }
        for other in self.others.iter_mut().flatten() {
            if rank(&best) == 0 {
                break;
            }
            match other.call(kind, make).await {
                Ok(answer) if rank(&answer) < rank(&best) => best = answer,
                _ => {}
            }
        }
        Ok(best)
    }

    /// True if an answer has lacked keys that are excluded or purged.
    pub(crate) fn has_left_out(&self) -> bool {
        !self.noted.is_empty()
    }

    /// Returns the keys that answers have lacked.
    pub(crate) fn into_left_out(self) -> Vec<KeyRange> {
        self.noted
    }

    fn note_left_out(&mut self, mut left_out: Vec<KeyRange>) {
        left_out.retain(|keys| !self.noted.contains(keys));
        if self.prints_notes && !left_out.is_empty() {
            let names: Vec<String> = left_out.iter().map(describe).collect();
            let names = names.join(", ");
            print::kvctl_note(&format!(
                "left out, because their changes are excluded or purged: {names}"
            ));
        }
        self.noted.extend(left_out);
    }
}

/// Returns the keys that differ between two revisions, except those that the history leaves out, which are
/// added to `left_out`. `None` if neither the history nor the store has that.
///
/// A member scans its history once for each page of a difference, and refuses if it has a gap. The list of
/// changes needs one scan in all, and each of its pages may come from another member.
async fn differences(
    reader: &mut HistoryReader<'_>,
    keys: &Keys,
    [from, to]: [i64; 2],
    left_out: &mut Vec<KeyRange>,
) -> Result<Option<Differences>, Failure> {
    let mut pages = ChangePages::new(ChangesRequest {
        key: keys.key.clone(),
        range_end: keys.range_end.clone(),
        after: Some(after_revision(from)),
        until: Some(after_revision(to)),
        with_values: true,
        ..ChangesRequest::default()
    });
    let mut found = Differences::new();
    while let Some(changes) = pages.next(reader).await?.filter(|_| pages.gaps.is_empty()) {
        for change in changes {
            let Versions { key, before, after } = Versions::of(&change)?;
            // Encoded again, because a part of a page would keep all of it in memory.
            let first =
                || KeyDiff { before: before.as_ref().map(EncodedKeyValue::new), after: None };
            found.entry(key).or_insert_with(first).after = after.as_ref().map(EncodedKeyValue::new);
        }
    }
    if !pages.gaps.is_empty() {
        found = match in_store(reader.session, keys, from, to).await {
            Err(failure) if failure.kind == Kind::Compacted => return Ok(None),
            result => result?,
        };
    }
    left_out.extend(pages.left_out);
    found.retain(|key, diff| *diff != KeyDiff::default() && !is_among(left_out, key));
    Ok(Some(found))
}

pub(crate) fn is_among(ranges: &[KeyRange], key: &[u8]) -> bool {
    ranges.iter().any(|it| *it.key <= *key && (it.range_end == [0] || *key < *it.range_end))
}

/// Moves the errors after which another member may answer into the response, where the session leaves them
/// alone.
fn with_own_errors<T>(
    result: Result<Response<T>, Status>,
) -> Result<Response<Result<T, Status>>, Status> {
    let is_own = |status: &Status| {
        let codes = [
            Code::Unimplemented,
            Code::FailedPrecondition,
            Code::OutOfRange,
            Code::InvalidArgument,
        ];
        codes.contains(&status.code()) && !status.message().starts_with("etcdserver: ")
    };
    match result {
        Ok(response) => Ok(response.map(Ok)),
        Err(status) if is_own(&status) => Ok(Response::new(Err(status))),
        Err(status) => Err(status),
    }
}

/// Keys that are excluded or purged have the same code, but no other source may give those.
fn is_gap(status: &Status) -> bool {
    status.code() == Code::OutOfRange && status.message().contains("lacks revision")
}

/// `refusal` is the answer of the member that was asked first, if it has had a gap.
fn lacking(refusal: Option<Status>) -> Failure {
    failure(&refusal.unwrap_or_else(|| Status::out_of_range("the history lacks revisions")))
}

fn failure(status: &Status) -> Failure {
    let message = match status.code() {
        Code::Unimplemented => {
            "the server keeps no history: it is an etcd, or a kvd that is too old; \
                                'kvctl get --rev' reads revisions that are not compacted"
                .to_owned()
        }
        Code::OutOfRange => format!(
            "{}; no member that responds has them. '{}' shows what is there, and 'kvd restore \
             --output old.db --time <TIME> <BACKUPS>' writes an older moment to a file for --from-backup",
            status.message(),
            kvctl("history")
        ),
        _ => status.message().to_owned(),
    };
    Failure::new(Exit::Error, message)
}

/// Returns true if the list is not what was asked for. Without a start, it may begin anywhere.
pub(crate) fn note_gaps(gaps: &[Gap], has_start: bool) -> bool {
    let mut is_incomplete = false;
    for Gap { first, last } in gaps {
        // Revision 1 is the empty store.
        print::kvctl_note(&match first {
            2 => format!("the history begins after revision {last}"),
            _ => format!(
                "this list is incomplete: no member that responds has revisions {first} to {last}"
            ),
        });
        is_incomplete |= has_start || *first != 2;
    }
    is_incomplete
}

fn note_undated(changes: u64) {
    if changes > 0 {
        print::kvctl_note(&format!(
            "{changes} changes near that time have no reliable time, and count as later; give a revision \
             to be exact"
        ));
    }
}

pub(crate) fn describe(KeyRange { key, range_end }: &KeyRange) -> String {
    match (&key[..], &range_end[..]) {
        ([0], [0]) => "all keys".to_owned(),
        _ if *range_end == after(key) => printable(key),
        _ if *range_end == prefix_end(key) => format!("{}*", printable(key)),
        _ => format!("{} to {}", printable(key), printable(range_end)),
    }
}
