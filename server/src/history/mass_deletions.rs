//! Finds the deletions that are worth a notification: of many keys in one request, of many objects of Kubernetes
//! in quick succession, and of a namespace or a CustomResourceDefinition, as soon as that begins to terminate.

use std::ops::ControlFlow;

use base::routine_kinds::RoutineKind;
use prost::Message as _;
use proto::kvdpb::{Author, Moment};

use super::History;
use super::object_metadata::Metadata;
use super::record::{Keys, Position, Record};
use super::view::{Order, Visitor};

const REGISTRY: &[u8] = b"/registry/";
/// The folders below [`REGISTRY`], each with the name of its kind for `kvctl kube`.
const KINDS: [(&str, &str); 2] =
    [("namespaces/", "namespace"), ("apiextensions.k8s.io/customresourcedefinitions/", "crd")];
/// A longer pause ends a burst, as it ends an incident of `kvctl kube`.
const PAUSE_MS: u64 = 10_000;

#[derive(Clone, Debug)]
pub struct MassDeletion {
    /// For a burst, its first revision.
    pub revision: i64,
    pub author: Option<Author>,
    pub what: Deleted,
}

#[derive(Clone, Debug)]
pub enum Deleted {
    /// Keys in one request. The history may have only a part of a revision that is larger than itself.
    Keys(u64),
    /// The kind and the name of a namespace or a definition.
    Object(&'static str, String),
    /// The objects of a burst so far.
    Objects(u64),
}

/// Deletions of objects without a pause. Kubernetes sends a request for each, so they may span several searches.
#[derive(Clone, Debug, Default)]
pub struct Burst {
    first_revision: i64,
    last_ms: i64,
    objects: u64,
}

impl History {
    /// Returns those after the revision `after` and the time `after_ms`, up to `revision`, which has to be
    /// [recorded](Self::wait_recorded). Takes the burst of the previous search, and returns that for the next. Blocks.
    pub fn mass_deletions(
        &self,
        after: i64,
        after_ms: i64,
        revision: i64,
        keys_min: u64,
        burst: Burst,
    ) -> (Vec<MassDeletion>, Burst) {
        let view = self.view_with_cut_revisions(revision);
        let after = view.resolve(Moment { revision: 0, time_ms: after_ms }).low.max(after);
        let mut search = Search { keys_min, request: Request::default(), burst, found: Vec::new() };
        let mut start = Position::after(after);
        while let Err(gap) =
            view.scan(start..Position::after(revision), Order::OldestFirst, &mut search)
        {
            start = gap.0.end;
        }
        search.end_request();
        (search.found, search.burst)
    }
}

struct Search {
    keys_min: u64,
    request: Request,
    burst: Burst,
    found: Vec<MassDeletion>,
}

/// What one revision has deleted.
#[derive(Default)]
struct Request {
    revision: i64,
    time_ms: i64,
    author: Option<Author>,
    keys: u64,
    /// The keys that are objects of Kubernetes, other than routine ones.
    objects: u64,
    /// True if one of them is older than the burst. Only such an object keeps it going.
    has_older_object: bool,
    /// The first namespace or definition whose deletion it has begun.
    container: Option<Deleted>,
}

impl Search {
    fn end_request(&mut self) {
        let Request { revision, time_ms, author, keys, objects, has_older_object, container } =
            std::mem::take(&mut self.request);
        let is_large = keys >= self.keys_min;
        let what = match container {
            Some(container) if !is_large || keys == 1 => Some(container),
            _ => is_large.then_some(Deleted::Keys(keys)),
        };
        if let Some(what) = what {
            self.found.push(MassDeletion { revision, author, what });
            return;
        }
        if objects == 0 {
            return;
        }

        if self.burst.objects == 0 || time_ms.abs_diff(self.burst.last_ms) > PAUSE_MS {
            self.burst = Burst { first_revision: revision, last_ms: time_ms, objects: 0 };
        } else if has_older_object {
            self.burst.last_ms = time_ms;
        }
        let was_announced = self.burst.objects >= self.keys_min;
        self.burst.objects += objects;
        if !was_announced && self.burst.objects >= self.keys_min {
            let what = Deleted::Objects(self.burst.objects);
            self.found.push(MassDeletion { revision: self.burst.first_revision, author, what });
        }
    }
}

impl Visitor for Search {
    fn wants(&self, _: &[u8]) -> bool {
        true
    }

    fn visit(&mut self, record: Record) -> ControlFlow<()> {
        if record.author.as_ref().is_some_and(|it| it.expired_lease != 0) {
            return ControlFlow::Continue(());
        }
        if self.request.revision != record.position.revision {
            self.end_request();
            self.request.revision = record.position.revision;
            self.request.time_ms = record.time_ms;
            self.request.author.clone_from(&record.author);
        }

        self.request.keys += u64::from(record.is_delete);
        if deletes_object(&record) {
            let created =
                proto::KeyValue::decode(&record.previous[..]).map_or(0, |kv| kv.create_revision);
            self.request.objects += 1;
            self.request.has_older_object |= created < self.burst.first_revision;
        }
        if self.request.container.is_none() {
            self.request.container = deleted_container(&record);
        }
        ControlFlow::Continue(())
    }

    fn omitted(&mut self, _: &Keys) {}
}

/// True if the change deletes an object that Kubernetes would not delete by itself.
fn deletes_object(record: &Record) -> bool {
    record.is_delete
        && record.key().strip_prefix(REGISTRY).is_some_and(|path| RoutineKind::of(path).is_none())
        && !Metadata::of(&record.previous).has_owner
}

/// Returns the namespace or the definition whose deletion begins with this change. One that cannot be read is
/// found only when its key goes.
fn deleted_container(record: &Record) -> Option<Deleted> {
    let path = record.key().strip_prefix(REGISTRY)?;
    let (kind, name) = KINDS
        .iter()
        .find_map(|(folder, kind)| Some((*kind, path.strip_prefix(folder.as_bytes())?)))?;

    let was_alive = !record.previous.is_empty() && !Metadata::of(&record.previous).is_terminating;
    let begins = was_alive && (record.is_delete || Metadata::of(&record.kv).is_terminating);
    begins.then(|| Deleted::Object(kind, String::from_utf8_lossy(name).into_owned()))
}
