//! Finds the deletions that are worth a notification: of many keys in one request, and of a namespace or a
//! CustomResourceDefinition of Kubernetes. Only the keys are looked at.

use std::ops::ControlFlow;

use proto::kvdpb::{Author, Moment};

use super::History;
use super::record::{Keys, Position, Record};
use super::view::{Order, Visitor};

/// The beginnings of keys, each with the name of its kind for `kvctl kube`.
const KINDS: [(&str, &str); 2] = [
    ("/registry/namespaces/", "namespace"),
    ("/registry/apiextensions.k8s.io/customresourcedefinitions/", "crd"),
];

/// The deletions of one revision.
#[derive(Clone, Debug, Default)]
pub struct MassDeletion {
    pub revision: i64,
    pub author: Option<Author>,
    /// The history may have only a part of a revision that is larger than itself.
    pub keys: u64,
    /// The kind and the name of the first namespace or definition among them.
    pub object: Option<(&'static str, String)>,
}

impl History {
    /// Returns those after the revision `after` and the time `after_ms`, up to `revision`, which has to be
    /// [recorded](Self::wait_recorded). Blocks.
    pub fn mass_deletions(
        &self,
        after: i64,
        after_ms: i64,
        revision: i64,
        keys_min: u64,
    ) -> Vec<MassDeletion> {
        let view = self.view_with_cut_revisions(revision);
        let after = view.resolve(Moment { revision: 0, time_ms: after_ms }).low.max(after);
        let mut search = Search { keys_min, found: Vec::new() };
        let mut start = Position::after(after);
        while let Err(gap) =
            view.scan(start..Position::after(revision), Order::OldestFirst, &mut search)
        {
            start = gap.0.end;
        }
        search.drop_last_if_small();
        search.found
    }
}

struct Search {
    keys_min: u64,
    /// The last one may still grow.
    found: Vec<MassDeletion>,
}

impl Search {
    fn drop_last_if_small(&mut self) {
        self.found.pop_if(|it| it.keys < self.keys_min && it.object.is_none());
    }
}

impl Visitor for Search {
    fn wants(&self, _: &[u8]) -> bool {
        true
    }

    fn visit(&mut self, record: Record) -> ControlFlow<()> {
        let revision = record.position.revision;
        if !record.is_delete || record.author.as_ref().is_some_and(|it| it.expired_lease != 0) {
            return ControlFlow::Continue(());
        }
        if self.found.last().is_none_or(|last| last.revision != revision) {
            self.drop_last_if_small();
            self.found.push(MassDeletion {
                revision,
                author: record.author.clone(),
                ..Default::default()
            });
        }
        let deletion = self.found.last_mut().expect("one was added if there was none");
        deletion.keys += 1;
        if deletion.object.is_none() {
            deletion.object = KINDS.iter().find_map(|(prefix, kind)| {
                let name = record.key().strip_prefix(prefix.as_bytes())?;
                Some((*kind, String::from_utf8_lossy(name).into_owned()))
            });
        }
        ControlFlow::Continue(())
    }

    fn omitted(&mut self, _: &Keys) {}
}
