//! The history of a store in memory, with its recorder and real files, against the store's own versions.

use std::fs;
use std::time::Duration;

use proto::EncodedKeyValue;
use proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest};
use proto::internal::{Stamp, SwapRecord};
use proto::kvdpb::{ChangesRequest, DiffRequest, Gap, Moment};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use store::LogId;
use store::engine::MemoryEngine;
use store::mvcc::{ApplyInput, Step, StoreOptions};

use super::query::{PresentPage, Unanswered};
use super::*;
use crate::storage::maintenance_waker::MaintenanceWaker;
use crate::storage::store_handle::StoreHandle;

struct Member {
    store: Arc<Store>,
    history: Arc<History>,
    dir: tempfile::TempDir,
    /// All keys after each revision, from revision 1 on.
    states: Vec<Vec<EncodedKeyValue>>,
    time_ms: i64,
}

fn start_history(store: &Arc<Store>, dir: PathBuf, bytes: u64, revision: i64) -> Arc<History> {
    let config = HistoryConfig {
        retention: Duration::from_secs(86_400),
        bytes,
        excluded: vec!["x/".into()],
    };
    let history = Arc::new(History::new(Some(config), dir, revision, usize::MAX));
    let store_handle = Arc::new(StoreHandle::new(store.clone()));
    Recorder::spawn(history.clone(), store_handle, MaintenanceWaker::new().0).unwrap();
    history
}

fn at(revision: i64) -> Option<Moment> {
    Some(Moment { revision, time_ms: 0 })
}

impl Member {
    fn new(bytes: u64) -> Self {
        let store =
            Store::open(Arc::new(MemoryEngine::default()), StoreOptions::default()).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let history = start_history(&store, dir.path().to_owned(), bytes, 1);
        Self {
            store,
            history,
            dir,
            states: vec![Vec::new()],
            time_ms: base::text::now_ms() - 3_600_000,
        }
    }

    /// Each command is a second after the one before.
    fn apply(&mut self, op: Op) {
        self.time_ms += 1000;
        let command = Command {
            stamp: Some(Stamp { time_ms: self.time_ms, ..Stamp::default() }),
            ..op.into()
        };
        let id = LogId { term: 1, index: self.store.applied().index + 1 };
        let events = self.store.apply(id, ApplyInput::Command(&command)).unwrap().events;
        self.history.applied(&self.store, command, events.as_ref());
        if events.is_some() {
            let all = RangeRequest { key: vec![0], range_end: vec![0], ..RangeRequest::default() };
            let mut read = self.store.range(&all).unwrap();
            let done =
                std::iter::repeat_with(|| read.step().unwrap()).find_map(|step| match step {
                    Step::Done(response) => Some(response.kvs),
                    Step::More => None,
                });
            self.states.extend(done);
        }
    }

    fn put(&mut self, key: &str, value: impl Into<Vec<u8>>) {
        self.apply(Op::Put(PutRequest {
            key: key.into(),
            value: value.into(),
            ..PutRequest::default()
        }));
    }

    /// Values do not compress, so that there are many blocks and segments. Compactions follow at once.
    fn write_randomly(&mut self, count: usize) {
        let mut rng = StdRng::seed_from_u64(count as u64);
        for _ in 0..count {
            let key = format!("{}/{}", rng.random_range(0..4), rng.random_range(0..30));
            match rng.random_range(0..40) {
                0 => {
                    let (key, range_end) = store::mvcc::prefix_range(&key.as_bytes()[..2]);
                    self.apply(Op::DeleteRange(DeleteRangeRequest {
                        key,
                        range_end,
                        prev_kv: false,
                    }));
                }
                1 => {
                    self.apply(Op::Compaction(CompactionRequest {
                        revision: self.store.revision(),
                        physical: false,
                    }));
                    while self.store.compact_step().unwrap() {}
                }
                _ => {
                    let mut value = vec![0; rng.random_range(0..40_000)];
                    rng.fill(&mut value[..]);
                    self.put(&key, value);
                }
            }
        }
    }

    async fn view(&self) -> View {
        self.history.wait_recorded().await;
        self.history.view(self.store.revision())
    }

    fn keys_at(
        &self,
        view: &View,
        moment: Option<Moment>,
    ) -> Result<Vec<EncodedKeyValue>, Unanswered> {
        let (mut keys, mut all) = (Keys::with_prefix(b""), Vec::new());
        while !keys.start.is_empty() {
            let present = self.states.last().unwrap().iter();
            let mut kvs: Vec<_> =
                present.filter(|kv| keys.contains(&kv.parse().unwrap().key)).cloned().collect();
            let has_more = kvs.drain(kvs.len().min(50)..).len() > 0;
            let page = query::range(view, &keys, moment, PresentPage { kvs, has_more })?;
            all.extend(page.kvs);
            keys.start = page.next_key;
        }
        Ok(all)
    }

    /// Returns the revisions of which the keys can be read. The answers have to be right.
    fn readable_revisions(&self, view: &View) -> Vec<i64> {
        let revisions = (1..=self.store.revision()).step_by(23);
        let is_readable = |revision: &i64| match self.keys_at(view, at(*revision)) {
            Ok(keys) => {
                assert!(keys == self.states[*revision as usize - 1], "at {revision}");
                true
            }
            Err(Unanswered::Gap(_)) => false,
            Err(why) => panic!("{why:?}"),
        };
        revisions.filter(is_readable).collect()
    }
}

/// Returns the revision of each change, and the gaps.
fn list(view: &View, newest_first: bool) -> (Vec<i64>, Vec<Gap>) {
    let mut request = ChangesRequest {
        key: vec![0],
        range_end: vec![0],
        newest_first,
        limit: 7,
        ..Default::default()
    };
    let (mut revisions, mut gaps) = (Vec::new(), Vec::new());
    loop {
        let page = query::changes(view, &request);
        revisions.extend(page.changes.iter().map(|change| change.revision));
        gaps.extend(page.gap);
        request.from = page.next;
        if request.from.is_none() {
            return (revisions, gaps);
        }
    }
}

#[tokio::test]
async fn old_keys_and_diffs_are_those_that_the_store_had() {
    let mut member = Member::new(u64::MAX);
    member.write_randomly(300);
    let (view, last) = (member.view().await, member.store.revision());
    assert_eq!(member.readable_revisions(&view), Vec::from_iter((1..=last).step_by(23)));
    assert!(member.history.folder.list().len() > 5);

    let (mut oldest_first, (mut newest_first, gaps)) = (list(&view, false).0, list(&view, true));
    newest_first.reverse();
    assert!(oldest_first == newest_first && gaps.is_empty());
    oldest_first.dedup();
    assert_eq!(oldest_first, Vec::from_iter(2..=last));

    let mut request = DiffRequest {
        key: vec![0],
        range_end: vec![0],
        from: at(100),
        to: at(250),
        serializable: true,
    };
    let (mut keys, mut pages) = (member.states[99].clone(), 0);
    while !request.key.is_empty() {
        let page = query::diff(&view, &request).unwrap();
        for diff in page.diffs {
            if let Some(before) = diff.before {
                keys.remove(keys.iter().position(|old| *old == before).unwrap());
            }
            keys.extend(diff.after);
        }
        (request.key, pages) = (page.next_key, pages + 1);
    }
    keys.sort_by_key(|kv| kv.parse().unwrap().key);
    assert!(keys == member.states[249] && pages > 1, "{pages} pages");
}

#[tokio::test]
async fn damage_anywhere_in_a_segment_is_a_gap() {
    let mut member = Member::new(u64::MAX);
    member.write_randomly(150);
    member.view().await;
    let files = member.history.folder.list();
    let ((start, path), (end, _)) = (&files[1], &files[2]);
    let intact = fs::read(path).unwrap();
    for offset in [0, 13, 30, 250, intact.len() / 2, intact.len() - 1] {
        let mut flipped = intact.clone();
        flipped[offset] ^= 0x80;
        for damaged in [&flipped[..], &intact[..offset]] {
            fs::write(path, damaged).unwrap();
            let view = member.view().await;
            let gaps = list(&view, false).1;
            assert!(!gaps.is_empty(), "offset {offset}");
            assert!(gaps.iter().all(|gap| start.revision <= gap.first && gap.last <= end.revision));
            assert!(member.readable_revisions(&view).last() > Some(&end.revision));
        }
    }
}

#[tokio::test]
async fn the_oldest_segments_go_when_the_history_or_the_disk_is_full() {
    let mut member = Member::new(2 << 20);
    member.write_randomly(200);
    let view = member.view().await;
    let bytes = member.history.folder.bytes();
    assert!((1 << 20..=2 << 20).contains(&bytes), "{bytes}");
    assert!(member.readable_revisions(&view)[0] > 100);
    assert_eq!(list(&view, true).1.len(), 1);

    member.history.free_disk_space(u64::MAX);
    member.write_randomly(50);
    member.view().await;
    assert_eq!(member.history.folder.bytes(), 0);
}

#[tokio::test]
async fn a_start_cuts_off_what_the_store_does_not_have() {
    let mut member = Member::new(u64::MAX);
    member.write_randomly(100);
    member.history.save_soon(member.store.revision());
    member.view().await;
    let restarted = start_history(&member.store, member.dir.path().to_owned(), u64::MAX, 50);
    restarted.skip_to(member.store.revision());
    member.history = restarted;
    let (revisions, gaps) = list(&member.view().await, false);
    assert_eq!(revisions.last(), Some(&50));
    assert_eq!(gaps, [Gap { first: 51, last: member.store.revision() }]);
}

#[tokio::test]
async fn excluded_and_purged_keys_are_named_and_never_shown_with_another_value() {
    let mut member = Member::new(u64::MAX);
    ["a", "secret", "x/1", "a", "secret", "x/1"].into_iter().for_each(|key| member.put(key, "1"));
    member.history.save_soon(7);
    member.view().await;
    member.put("secret", "2");
    let purges = [purge::Purge { keys: Keys::of(b"secret", b""), revision: 8 }];
    let value = serde_json::to_vec(&purges).unwrap();
    member.apply(Op::SwapRecord(SwapRecord {
        key: purge::RECORD.into(),
        expected: Vec::new(),
        value,
    }));
    member.put("secret", "3");
    let view = member.view().await;
    assert_eq!(list(&view, false).0, [2, 5, 9]);
    assert_eq!(member.keys_at(&view, at(4)).unwrap(), member.states[3][..1]);
    assert_eq!(member.keys_at(&view, at(8)).unwrap(), member.states[7]);
    for key in ["secret", "x/1"] {
        let request = DiffRequest { key: key.into(), from: at(4), ..DiffRequest::default() };
        assert!(matches!(query::diff(&view, &request), Err(Unanswered::Omitted)), "{key}");
    }
}

#[tokio::test]
async fn a_time_stands_for_the_last_change_up_to_it_unless_it_is_in_a_gap() {
    let mut member = Member::new(u64::MAX);
    let start_ms = member.time_ms;
    (0..3).for_each(|_| member.put("a", "1"));
    let resolve = |view: &View, second: i64| {
        let resolved = view.resolve(Moment { revision: 0, time_ms: start_ms + second * 1000 });
        resolved.check_exact().ok()
    };
    let view = member.view().await;
    assert_eq!([0, 1, 2, 3, 9].map(|second| resolve(&view, second)), [1, 2, 3, 4, 4].map(Some));

    // The history lacks revision 5, as if it had come with a snapshot.
    let off = Arc::new(History::new(None, PathBuf::new(), 4, 0));
    let own = std::mem::replace(&mut member.history, off);
    member.put("a", "2");
    own.skip_to(5);
    member.history = own;
    member.put("a", "3");
    let view = member.view().await;
    assert_eq!([2, 3, 4, 5].map(|second| resolve(&view, second)), [Some(3), None, None, Some(6)]);
}
