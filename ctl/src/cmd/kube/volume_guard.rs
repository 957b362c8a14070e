//! Keeps the data of the volumes that recent deletions endanger.
//!
//! A volume can be gone within seconds. So this runs before the plan, and depends neither on the deletions that the
//! user has chosen nor on any object that may be unreadable.

use std::collections::{BTreeMap, BTreeSet};

use base::text::now_ms;
use kube::findings::Surroundings;
use kube::volumes::{self, Endangered};
use kube::{Detail, Object};
use proto::kvdpb::{ChangesRequest, Moment};

use super::api::{Address, Api};
use super::apply::ApplyArgs;
use super::show;
use crate::arguments::moment::after_revision;
use crate::failure::Failure;
use crate::format::changes::Versions;
use crate::keys::Keys;
use crate::operations::history::{ChangePages, HistoryReader};
use crate::operations::kube::deletions::Deletions;
use crate::operations::kube::store::{Decoder, Source};
use crate::print;

/// The plan adds the volumes of older deletions, if the user has chosen those.
const RECENT_MS: i64 = 15 * 60_000;

pub(super) struct VolumeGuard<'a> {
    apply: &'a ApplyArgs,
    decoder: &'a Decoder,
    api: Option<Api<'a>>,
    recent: Deletions<'a>,
    read_up_to: Moment,
    /// For each volume, the positions in `recent` of the objects that have used it.
    users: BTreeMap<String, Vec<usize>>,
    offered: BTreeSet<String>,
    pub(super) has_failed: bool,
}

impl<'a> VolumeGuard<'a> {
    pub(super) fn new(apply: &'a ApplyArgs, decoder: &'a Decoder) -> Self {
        Self {
            apply,
            decoder,
            api: None,
            recent: Deletions::new(decoder),
            read_up_to: Moment { revision: 0, time_ms: now_ms() - RECENT_MS },
            users: BTreeMap::new(),
            offered: BTreeSet::new(),
            has_failed: false,
        }
    }

    /// Returns the command's one connection to the API server, which the first call opens.
    pub(super) async fn api(&mut self, source: &mut Source) -> Result<&mut Api<'a>, Failure> {
        let api = match self.api.take() {
            Some(api) => api,
            None => self.apply.connect(source, self.decoder).await?,
        };
        Ok(self.api.insert(api))
    }

    /// Looks for endangered volumes, and [offers](Self::offer) to keep them.
    pub(super) async fn check(&mut self, source: &mut Source) -> Result<(), Failure> {
        let mut volumes = self.readable("persistentvolumes/", source).await?;
        volumes.retain(|it| volumes::is_unprotected(it) && !self.offered.contains(it.name()));
        if volumes.is_empty() {
            return Ok(());
        }
        let now = Surroundings {
            volumes,
            claims: self.readable("persistentvolumeclaims/", source).await?,
            namespaces: self.readable("namespaces/", source).await?,
            ..Surroundings::default()
        };
        // Without the history, the present still shows what is terminating. The plan reports the error.
        let _ = self.read_new_deletions(&now, source).await;
        self.recent.find_causes();

        // The Pods that a rollout has replaced belong to no incident.
        let counts = |position: &usize| {
            let entry = &self.recent.entries[*position];
            entry.cause.incident.is_some() || entry.deletion.ended.is_none()
        };
        let has_lost_user = |volume: &Object| {
            self.users.get(volume.name()).is_some_and(|users| users.iter().any(counts))
        };
        let endangered = volumes::endangered(&now, has_lost_user);
        self.offer(endangered, source).await.map(drop)
    }

    /// Shows the volumes that were not offered before. With `--apply`, it asks, and gives them the policy `Retain`.
    /// Returns true if that outdates the plan.
    pub(super) async fn offer(
        &mut self,
        mut endangered: Vec<Endangered>,
        source: &mut Source,
    ) -> Result<bool, Failure> {
        endangered.retain(|it| self.offered.insert(it.volume.clone()));
        if endangered.is_empty() {
            return Ok(false);
        }
        if self.apply.prints_manifests() {
            show::retain_commands(&endangered);
            return Ok(false);
        }
        show::endangered(&endangered);
        if self.apply.dry_run {
            return Ok(false);
        }

        self.api(source).await.inspect_err(|_| show::retain_commands(&endangered))?;
        if self
            .apply
            .offer("Keep the data of these volumes", "the volumes were not changed", source)
            .await?
        {
            for Endangered { volume, .. } in &endangered {
                self.retain(volume, source).await?;
            }
        }
        Ok(true)
    }

    async fn retain(&mut self, volume: &str, source: &mut Source) -> Result<(), Failure> {
        let at = Address::new("v1", "persistentvolumes", "", volume);
        let patch = serde_json::from_str(volumes::RETAIN).expect("it is JSON");
        // The usual field manager would mark the volume as half restored.
        match self.api(source).await?.patch_as("kvctl", &at, &patch).await {
            Ok(_) => print::note(&format!(
                "The volume {volume} now has the policy Retain, so its data stays."
            )),
            Err(why) => {
                print::kvctl_note(&format!("cannot set the volume {volume} to Retain: {why}"));
                self.has_failed = true;
            }
        }
        Ok(())
    }

    async fn readable(&self, folder: &str, source: &mut Source) -> Result<Vec<Object>, Failure> {
        let stored = source.read(self.decoder.below(folder), None).await?;
        Ok(stored
            .iter()
            .flat_map(|kv| self.decoder.try_decode(kv, Detail::WithoutManagedFields))
            .collect())
    }

    async fn read_new_deletions(
        &mut self,
        now: &Surroundings,
        source: &mut Source,
    ) -> Result<(), Failure> {
        let tests: Vec<_> = now
            .volumes
            .iter()
            .map(|it| (it.name(), volumes::is_user_of(it, &now.claims)))
            .collect();
        let Keys { key, range_end } = self.decoder.below("");
        let after = Some(self.read_up_to);
        let mut pages = ChangePages::new(ChangesRequest {
            key,
            range_end,
            after,
            with_values: true,
            ..Default::default()
        });
        let mut reader = HistoryReader::new(source.session()).without_notes();

        while let Some(changes) = pages.next(&mut reader).await? {
            for change in changes {
                self.read_up_to = after_revision(change.revision);
                let versions = Versions::of(&change)?;
                let position = self.recent.entries.len();
                let Some(entry) = self.recent.add(&versions, change.revision) else { continue };
                entry.deletion.time_ms = change.time_ms;

                let last_version = versions.before.unwrap_or_default();
                let Ok(object) =
                    self.decoder.try_decode(&last_version, Detail::WithoutManagedFields)
                else {
                    continue;
                };
                for (volume, _) in tests.iter().filter(|(_, is_user)| is_user(&object)) {
                    self.users.entry((*volume).to_owned()).or_default().push(position);
                }
            }
        }
        Ok(())
    }
}
