//! Finds the deletions that the user has asked for: those of an incident, of a period, or of one object.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use base::suggest;
use base::text::shell_word;
use kube::findings::Chosen;
use kube::resources::Resource;
use kube::selector::Selector;
use kube::undelete::name_some;
use kube::{Detail, Object};
use proto::KeyValue;
use proto::kvdpb::{Change, ChangesRequest, Moment};

use super::findings::{Findings, Wanted, still_gone};
use super::selection::{Namespaces, Selection, Target};
use super::{failed, neighbours};
use crate::arguments::moment::{When, after_revision};
use crate::failure::Failure;
use crate::format::changes::{Versions, time_of};
use crate::operations::history::{ChangePages, HistoryReader, note_gaps};
use crate::operations::kube::deletions::{self, Deletions, Entry, latest};
use crate::operations::kube::store::{Decoder, Source};

pub(super) struct Finder<'a> {
    pub(super) selection: &'a Selection,
    pub(super) selector: Option<&'a Selector>,
    pub(super) source: &'a mut Source,
    pub(super) decoder: &'a Decoder,
}

impl<'a> Finder<'a> {
    async fn read(
        &mut self,
        after: Option<Moment>,
        until: Option<Moment>,
    ) -> Result<Deletions<'a>, Failure> {
        let mut reader = deletions::reader(self.source, self.decoder);
        Deletions::read(self.decoder, &mut reader, after, until).await
    }

    pub(super) async fn last_incident(&mut self, horizon: i64) -> Result<[i64; 2], Failure> {
        let mut reader = deletions::reader(self.source, self.decoder);
        if let Some(revisions) =
            deletions::last_incident(self.decoder, &mut reader, horizon).await?
        {
            return Ok(revisions);
        }
        Err(failed(format!(
            "the history has no incident; '{}' also lists routine deletions",
            suggest::kube("deleted --all")
        )))
    }

    /// Finds the incident that includes `revision`. `first` is its earliest revision that is known.
    pub(super) async fn by_incident(
        &mut self,
        [first, revision]: [i64; 2],
    ) -> Result<Findings, Failure> {
        let after = When::Revision(first).before();
        let all = self.read(Some(after), None).await?;
        let Some(incident) = all.incident_at(revision) else {
            note_gaps(&all.gaps, false);
            return Err(failed(format!(
                "the history has no incident {first}; '{}' lists those that it has",
                suggest::kube("incidents")
            )));
        };
        let id = incident.id;
        if id < first && first == revision {
            drop(all);
            return Box::pin(self.by_incident([id, revision])).await;
        }

        let mut findings = Findings {
            neighbours: neighbours::of(&incident.entries, &all, self.source).await?,
            is_incomplete: note_gaps(&all.gaps, true),
            has_left_out: all.has_left_out(),
            ..Findings::default()
        };
        let began = time_of(&incident.entries[0].change());
        findings.notes.push(format!("incident {id} began at {began}: {}", incident.summary()));

        let chosen = self.choose(incident.entries, after, Namespaces::All, &mut findings).await?;
        note_other_deletions(&all, &chosen, &mut findings);
        Ok(findings)
    }

    /// Deletions that were requested after the revision `horizon` are ignored.
    pub(super) async fn by_period(
        &mut self,
        since: When,
        until: Option<When>,
        horizon: i64,
        namespaces: Namespaces,
    ) -> Result<Findings, Failure> {
        let after = since.before();
        let until = until.map(When::end);
        let mut all = self.read(Some(after), until).await?;
        let mut findings = Findings { has_left_out: all.has_left_out(), ..Findings::default() };
        if !all.gaps.is_empty() {
            let filled = all
                .fill_gaps(&mut deletions::reader(self.source, self.decoder), after, until)
                .await;
            findings.is_incomplete = filled.is_err() && note_gaps(&all.gaps, true);
        }

        let within =
            all.entries.iter().filter(|it| it.is_in_period && it.cause.requested <= horizon);
        let chosen = self.choose(within.collect(), after, namespaces, &mut findings).await?;
        note_other_deletions(&all, &chosen, &mut findings);

        let outside = all.entries.iter().filter(|it| !it.is_in_period);
        for (id, names) in self.rest_of_incidents(&chosen, outside.collect()).await? {
            findings.notes.push(format!(
                "this period cuts incident {id}, and leaves out {names}. To bring back all of it: {}",
                suggest::kube(format!("undelete --incident {id} --apply"))
            ));
        }

        let first =
            chosen.iter().filter(|it| !it.deletion.is_routine).map(|it| it.deletion.revision).min();
        if let (Some(first), When::Time(_)) = (first, since) {
            // At a second run, a time such as '5m' is another moment.
            findings.notes.push(format!("to repeat this later, write --since {first}"));
        }
        Ok(findings)
    }

    /// Adds the latest deletion of each object that has the selected kind, namespace and labels, and returns those.
    async fn choose<'e>(
        &mut self,
        entries: Vec<&'e Entry>,
        after: Moment,
        namespaces: Namespaces,
        findings: &mut Findings,
    ) -> Result<Vec<&'e Entry>, Failure> {
        // The definition of a kind may be among the deleted objects.
        let targets =
            match self.selection.targets(self.source, self.decoder, None, namespaces).await {
                Err(failure) => self
                    .selection
                    .targets(self.source, self.decoder, Some(after), namespaces)
                    .await
                    .or(Err(failure))?,
                Ok(targets) => targets,
            };

        let mut chosen = Vec::new();
        let mut others = Vec::new();
        for entry in latest(entries) {
            let key = self.decoder.key(&entry.deletion.path).key;
            let target = targets
                .iter()
                .find(|it| it.keys.contains(&key) && it.selects(entry.deletion.place()));
            let Some(target) = target.filter(|_| self.has_labels(entry)) else {
                others.push(entry);
                continue;
            };
            let how = if target.name.is_some() { Chosen::ByName } else { Chosen::WithOthers };
            findings.add(entry, entry.cause.requested - 1, how, self.source, self.decoder).await?;
            chosen.push(entry);
        }

        if let Some(names) = names_of(others) {
            findings.notes.push(format!(
                "also deleted, but not selected: {names}; -A without kinds and labels selects all"
            ));
        }
        Ok(chosen)
    }

    fn has_labels(&self, entry: &Entry) -> bool {
        let object = || self.decoder.try_decode(entry.version.as_ref()?, Detail::Metadata).ok();
        self.selector.is_none_or(|selector| object().is_some_and(|it| selector.selects(&it)))
    }

    /// Returns each incident of the chosen deletions that has also deleted some of `others`, with the names of
    /// those that are still gone.
    async fn rest_of_incidents(
        &mut self,
        chosen: &[&Entry],
        mut others: Vec<&Entry>,
    ) -> Result<Vec<(i64, String)>, Failure> {
        let paths: BTreeSet<_> = chosen.iter().map(|it| &it.deletion.path).collect();
        let ids: BTreeSet<_> = chosen
            .iter()
            .filter(|it| !it.deletion.is_routine)
            .filter_map(|it| it.cause.incident)
            .collect();
        others.retain(|it| {
            !it.deletion.is_routine
                && !paths.contains(&it.deletion.path)
                && it.cause.incident.is_some_and(|id| ids.contains(&id))
        });

        let gone = still_gone(self.source, others).await?;

        let names = |id| names_of(gone.iter().copied().filter(|it| it.cause.incident == Some(id)));
        Ok(ids.into_iter().filter_map(|id| Some((id, names(id)?))).collect())
    }

    /// Takes the objects as they were at `to`, or else just before the named one's last deletion began.
    pub(super) async fn by_name(&mut self, to: Option<When>) -> Result<Findings, Failure> {
        let target = self.selection.one(self.source, self.decoder).await?;
        let mut findings = Findings::default();
        let revision = match to {
            Some(to) => {
                HistoryReader::new(self.source.session())
                    .resolve(&target.keys, Some(to.at()))
                    .await?
            }
            None => {
                let change = last_deletion(&target, self.source, self.decoder).await?;
                findings
                    .notes
                    .push(format!("the deletion of {target} began at {}", time_of(&change)));
                change.revision - 1
            }
        };

        let at = after_revision(revision);
        let mut all = self.read(Some(at), None).await?;
        if !all.gaps.is_empty() {
            all.fill_gaps(&mut deletions::reader(self.source, self.decoder), at, None).await?;
        }
        findings.has_left_out = all.has_left_out();

        let version = target.require(self.source, Some(at)).await?;
        let existed = all
            .entries
            .iter()
            .filter(|it| it.is_in_period && it.deletion.create_revision <= revision);
        let (own, others): (Vec<_>, Vec<_>) =
            latest(existed).into_iter().partition(|it| self.is_of(it, &version));
        let mut chosen = deleted_with(&self.decoder.require(&version, Detail::All)?, others);
        for entry in &chosen {
            findings.add(entry, revision, Chosen::WithOthers, self.source, self.decoder).await?;
        }
        let incident = own.first().and_then(|it| it.cause.incident);
        let origin = format!("--to {revision}");
        findings.wanted.push(Wanted {
            version,
            chosen: Chosen::AsSubject,
            incident,
            revision: 0,
            was_called_off: false,
            was_terminating: own.iter().any(|it| it.deletion.ended.is_none()),
            origin,
        });

        // `kubectl delete -f` and `helm uninstall` delete many objects besides a namespace or a definition.
        chosen.extend(own);
        findings.neighbours = neighbours::of(&chosen, &all, self.source).await?;
        for (id, names) in self.rest_of_incidents(&chosen, all.entries.iter().collect()).await? {
            findings.notes.push(format!(
                "left out, but deleted in the same incident: {names}. To bring back all of it: {}",
                suggest::kube(format!("undelete --incident {id} --apply"))
            ));
        }
        Ok(findings)
    }

    fn is_of(&self, entry: &Entry, version: &KeyValue) -> bool {
        self.decoder.key(&entry.deletion.path).key == version.key
    }

    /// Takes the named object from a backup, with those of its objects that are gone now.
    pub(super) async fn in_backup(&mut self, path: &Path) -> Result<Findings, Failure> {
        let target = self.selection.one(self.source, self.decoder).await?;
        let mut backup = Source::backup(path, self.decoder)?;
        let version = backup.read(target.keys.clone(), None).await?.pop();
        let version =
            version.ok_or_else(|| failed(format!("{} does not have {target}", path.display())))?;

        let present = self.source.read(self.decoder.below(""), None).await?.into_iter();
        let mut present: BTreeMap<_, _> = present.map(|kv| (kv.key.clone(), kv)).collect();
        let mut all = Deletions::new(self.decoder);
        for before in backup.read(self.decoder.below(""), None).await? {
            let after = present.remove(&before.key);
            all.add(&Versions { key: before.key.to_vec(), before: Some(before), after }, 0);
        }

        let others = all.entries.iter().filter(|it| !self.is_of(it, &version)).collect();
        let mut findings = Findings::default();
        for entry in deleted_with(&self.decoder.require(&version, Detail::All)?, others) {
            findings.add(entry, 0, Chosen::WithOthers, self.source, self.decoder).await?;
        }
        let origin = String::new();
        findings.wanted.push(Wanted {
            version,
            chosen: Chosen::AsSubject,
            incident: None,
            revision: 0,
            was_called_off: false,
            was_terminating: false,
            origin,
        });
        for wanted in &mut findings.wanted {
            wanted.origin = format!("--from-backup {}", shell_word(path));
        }
        Ok(findings)
    }
}

/// Names the chosen objects of which the history has another deleted version.
fn note_other_deletions(all: &Deletions<'_>, chosen: &[&Entry], findings: &mut Findings) {
    let mut seen = BTreeSet::new();
    let paths = all.entries.iter().filter(|it| it.is_in_period).map(|it| &it.deletion.path);
    let repeated: BTreeSet<_> = paths.filter(|path| !seen.insert(*path)).collect();
    let ambiguous = chosen
        .iter()
        .copied()
        .filter(|it| it.deletion.can_start_incident && repeated.contains(&it.deletion.path));
    if let Some(names) = names_of(ambiguous) {
        findings.notes.push(format!("deleted more than once: {names}; for another version, undelete one by its name with --to"));
    }
}

/// Names those that are not routine. `None` if there are none.
fn names_of<'e>(entries: impl IntoIterator<Item = &'e Entry>) -> Option<String> {
    let listed = entries.into_iter().filter(|it| !it.deletion.is_routine);
    let names: Vec<_> = listed.map(|it| it.deletion.name.clone()).collect();
    (!names.is_empty()).then(|| name_some(&names))
}

/// Returns the change with which the last deletion of the object began.
async fn last_deletion(
    target: &Target,
    source: &mut Source,
    decoder: &Decoder,
) -> Result<Change, Failure> {
    let key = target.keys.key.clone();
    let request =
        ChangesRequest { key, newest_first: true, with_values: true, ..ChangesRequest::default() };
    let mut pages = ChangePages::new(request);
    let mut reader = HistoryReader::new(source.session());
    let is_alive = |kv: &Option<KeyValue>| {
        kv.as_ref()
            .map_or(Ok(false), |kv| decoder.require(kv, Detail::Metadata).map(|it| it.is_alive()))
    };
    while let Some(changes) = pages.next(&mut reader).await?.filter(|_| pages.gaps.is_empty()) {
        for change in changes {
            let Versions { before, after, .. } = Versions::of(&change)?;
            if is_alive(&before)? && !is_alive(&after)? {
                return Ok(change);
            }
        }
    }
    note_gaps(&pages.gaps, false);
    let contents = match (target.plural().as_str(), &target.name) {
        ("namespaces", Some(name)) => format!(
            "for the objects that were deleted in it, run '{}'. ",
            suggest::kube(format!("undelete --since 1h -n {}", shell_word(name)))
        ),
        _ => String::new(),
    };
    Err(failed(format!(
        "the history has no deletion of {target}; {contents}'{}' lists those that it has, and \
         --from-backup FILE takes older ones from a backup",
        suggest::kube("deleted")
    )))
}

/// Returns the objects of a namespace or of a definition, and the deleted objects that these or the named one
/// have owned.
fn deleted_with<'e>(named: &Object, mut others: Vec<&'e Entry>) -> Vec<&'e Entry> {
    let folder =
        (named.kind() == "CustomResourceDefinition").then(|| Resource::defined_by(named).folder);
    let is_part = |entry: &mut &Entry| {
        let place = entry.deletion.place();
        // The owners of an encrypted object are not known.
        let may_be_owned = entry.deletion.uid.is_empty()
            && !named.is("Namespace")
            && ["", place.namespace].contains(&named.namespace());
        folder.as_deref() == Some(place.folder)
            || named.is("Namespace") && place.namespace == named.name()
            || may_be_owned
    };
    let mut found: Vec<_> = others.extract_if(.., is_part).collect();

    let mut owners: BTreeSet<&str> = found.iter().map(|it| it.deletion.uid.as_str()).collect();
    owners.insert(named.text("/metadata/uid"));
    while !owners.is_empty() && !named.is("Namespace") {
        let is_owned =
            |it: &mut &Entry| it.deletion.owners.iter().any(|uid| owners.contains(uid.as_str()));
        let owned: Vec<&'e Entry> = others.extract_if(.., is_owned).collect();
        owners = owned.iter().map(|it| it.deletion.uid.as_str()).collect();
        found.extend(owned);
    }
    found.sort_by_key(|it| &it.deletion.path);
    found
}
