//! One request for a page, and its access to the keys: now, at an earlier moment, or in a snapshot file.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::PathBuf;

use base::text::shell_word;
use proto::KeyValue;
use proto::etcdserverpb::RangeRequest;
use proto::kvdpb::KeyRange;

use super::query::{Link, Query};
use crate::arguments::moment::When;
use crate::failure::{Failure, Kind};
use crate::format::parse;
use crate::keys::Keys;
use crate::operations::history::HistoryReader;
use crate::operations::kube::store::Decoder;
use crate::operations::pages::Pages;
use crate::options::Options;
use crate::session::Session;

pub(super) struct Console {
    pub(super) source: Source,
    pub(super) decoder: Decoder,
    pub(super) allows_writes: bool,
    /// True once a key of Kubernetes was seen. It stays so, because deleted objects are of interest, too.
    pub(super) has_objects: Cell<bool>,
}

pub(super) enum Source {
    /// `idle` has the connections that no visit uses at the moment.
    Cluster {
        options: Box<Options>,
        idle: RefCell<Vec<Session>>,
    },
    Backup {
        path: PathBuf,
        keys: BTreeMap<Vec<u8>, KeyValue>,
    },
}

pub(super) struct Visit<'a> {
    pub(super) console: &'a Console,
    pub(super) path: &'static str,
    pub(super) query: Query,
    /// Keys that the page lacks, because the history excludes them or they were purged.
    pub(super) left_out: Vec<KeyRange>,
    session: Option<Session>,
    /// An earlier revision that a scan has read from the store, without the history.
    stored_revision: Option<i64>,
}

/// What a scan needs of each key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    Name,
    Value,
}

impl<'a> Visit<'a> {
    pub(super) fn new(console: &'a Console, path: &'static str, query: Query) -> Self {
        Self { console, path, query, left_out: Vec::new(), session: None, stored_revision: None }
    }

    /// Leaves the connection to the next visit.
    pub(super) fn finish(self) {
        if let Source::Cluster { idle, .. } = &self.console.source {
            idle.borrow_mut().extend(self.session);
        }
    }

    /// Returns a link to another page, at the same moment.
    pub(super) fn link(&self, path: &'static str) -> Link {
        Link::to(path).with("at", self.query.bytes("at"))
    }

    pub(super) fn own_link(&self) -> Link {
        self.query.link(self.path)
    }

    pub(super) fn is_backup(&self) -> bool {
        matches!(self.console.source, Source::Backup { .. })
    }

    /// True if the page shows the cluster as it is now.
    pub(super) fn is_present(&self) -> bool {
        !self.is_backup() && !self.query.has("at")
    }

    pub(super) fn moment(&self, name: &str) -> Result<Option<When>, Failure> {
        let text = self.query.text(name);
        let invalid = |why| Failure::bad_arguments(format!("cannot use {text:?}: {why}"));
        self.query.has(name).then(|| When::parse_past(&text).map_err(invalid)).transpose()
    }

    /// Returns the flag with which `get` reads what the page has read. `--at` needs a history, which etcd lacks.
    pub(super) fn moment_flag(&self) -> String {
        match self.stored_revision {
            Some(revision) => format!(" --rev {revision}"),
            None if self.query.has("at") => {
                format!(" --at {}", shell_word(&*self.query.text("at")))
            }
            None => String::new(),
        }
    }

    pub(super) fn options(&self) -> Result<&'a Options, Failure> {
        match &self.console.source {
            Source::Cluster { options, .. } => Ok(options),
            Source::Backup { .. } => Err(Failure::bad_arguments(
                "a snapshot file has only keys; this needs a running cluster",
            )),
        }
    }

    pub(super) async fn session(&mut self) -> Result<&mut Session, Failure> {
        if let (None, Source::Cluster { idle, .. }) = (&self.session, &self.console.source) {
            self.session = idle.borrow_mut().pop();
        }
        let session = match self.session.take() {
            Some(session) => session,
            None => Session::open(self.options()?.clone()).await?,
        };
        Ok(self.session.insert(session))
    }

    pub(super) async fn history(&mut self) -> Result<HistoryReader<'_>, Failure> {
        Ok(HistoryReader::new(self.session().await?).without_notes())
    }

    /// Visits the keys in order, as they are at the moment of the page. One page of them is in memory at a time.
    pub(super) async fn scan(
        &mut self,
        keys: Keys,
        need: Need,
        mut visit: impl FnMut(KeyValue) -> ControlFlow<()>,
    ) -> Result<(), Failure> {
        if let Source::Backup { keys: all, .. } = &self.console.source {
            let following = all.range(keys.key.clone()..).map(|(_, kv)| kv);
            let _ = following.take_while(|kv| keys.contains(&kv.key)).cloned().try_for_each(visit);
            return Ok(());
        }
        let revision = match self.moment("at")? {
            None => 0,
            Some(When::Revision(revision)) => revision,
            Some(time) => self.history().await?.resolve(&keys, Some(time.at())).await?,
        };
        let pages = if need == Need::Name { Pages::of_names } else { Pages::with_values };
        let (mut pages, mut rest) = (pages(keys.clone()).at(revision), keys);
        loop {
            let page = match pages.next(self.session().await?).await {
                Err(failure) if revision > 0 && failure.kind == Kind::Compacted => {
                    break;
                }
                page => page?,
            };
            self.stored_revision = (revision > 0).then_some(revision);
            let Some(page) = page else { return Ok(()) };
            for kv in &page.kvs {
                let kv = parse(kv)?;
                rest.key = crate::keys::after(&kv.key);
                if visit(kv).is_break() {
                    return Ok(());
                }
            }
        }
        while !rest.key.is_empty() {
            let page = self.history().await?.range_page(&rest, revision).await?;
            self.left_out.extend(page.left_out);
            for kv in &page.kvs {
                if visit(parse(kv)?).is_break() {
                    return Ok(());
                }
            }
            rest.key = page.next_key;
        }
        Ok(())
    }

    pub(super) async fn get(&mut self, key: &[u8]) -> Result<Option<KeyValue>, Failure> {
        if key.is_empty() {
            return Err(Failure::bad_arguments("no key is named"));
        }
        let mut found = None;
        let keep = |kv| {
            found = Some(kv);
            ControlFlow::Break(())
        };
        self.scan(Keys { key: key.to_vec(), range_end: Vec::new() }, Need::Value, keep).await?;
        Ok(found)
    }

    /// Finds out whether the menu needs the page for Kubernetes. A failure only means that it does not.
    pub(super) async fn look_for_objects(&mut self) {
        let keys = self.console.decoder.below("");
        let is_found = match &self.console.source {
            _ if self.console.has_objects.get() => return,
            Source::Backup { keys: all, .. } => {
                all.range(keys.key.clone()..).next().is_some_and(|(key, _)| keys.contains(key))
            }
            Source::Cluster { .. } => {
                let Some(session) = &mut self.session else { return };
                let Keys { key, range_end } = keys;
                let request = RangeRequest {
                    key,
                    range_end,
                    count_only: true,
                    serializable: true,
                    ..Default::default()
                };
                session.range(request).await.is_ok_and(|response| response.count > 0)
            }
        };
        self.console.has_objects.set(is_found);
    }
}
