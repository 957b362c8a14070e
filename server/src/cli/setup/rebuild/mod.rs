//! What `kvd restore` and `kvd recover` share: replacing the data of this machine's member with a new cluster
//! of one member.
//!
//! # Invariants
//! - The new cluster has a random ID, so it ignores the members of every earlier one.
//! - Its revision is far above every revision that the old data, the backups or the other members show.
//! - The old files are kept, and stay in place until the new ones are complete. So a command that was
//!   interrupted at any point can be repeated.

mod backups;
mod certificates;
mod installation;
mod old_cluster;
pub(super) mod report;
mod trace;

use std::ops::ControlFlow;

use anyhow::anyhow;
use prost::Message as _;
use proto::KeyValue;
use store::cluster::InitialMembers;
use store::datadir::{Identity, Reason, Replacement};
use store::snapshot::{RESTORE_REVISION_BUMP, Source, WithBumpedRevision, WithNewMembership};

pub(super) use self::backups::{Backups, backup_places};
use self::certificates::Certificates;
pub(super) use self::certificates::{issued_in, revoked_in};
pub(super) use self::installation::{Installation, Kind};
pub(super) use self::old_cluster::OldCluster;
pub(super) use self::trace::Trace;
use super::arguments::Arguments;
use super::{init, print_line, quoted};
use crate::config::InitialMember;
use crate::replica::records::now;
use crate::storage::lineage::{self, FormerMachine, Lineage, PREDECESSORS_MAX, Predecessor};

/// k3s and RKE2 keep their certificate authorities below this prefix, encrypted with their token.
const BOOTSTRAP_PREFIX: &[u8] = b"/bootstrap/";

/// What the new cluster needs besides its keys.
pub(super) struct Plan {
    /// The highest revision that clients are known to have had a chance to see.
    highest_revision: i64,
    lineage: Lineage,
    certificates: Certificates,
}

impl Plan {
    /// `base` describes the data for the new cluster, and `replaced` the present data of the member, if that
    /// is not the same.
    pub(super) fn new(
        arguments: &Arguments,
        installation: &Installation,
        base: Trace,
        replaced: Option<Trace>,
        backups: &[Backups],
    ) -> anyhow::Result<Self> {
        let own: Vec<Trace> = [base].into_iter().chain(replaced).collect();
        let mut traces = own.clone();
        traces.extend(trace::set_aside_in(installation.data_dir()));

        let authority = installation.kept_authority(arguments)?;
        // Without the CA, no certificate can stay valid, whatever the backups say.
        if authority.is_some() {
            for target in backups {
                target.add_traces(&mut traces, arguments, installation.data_dir());
            }
        }

        let revisions = traces.iter().map(|trace| trace.revision);
        let revisions = revisions.chain(backups.iter().map(Backups::highest_revision));
        Ok(Self {
            highest_revision: revisions.max().unwrap_or(0),
            lineage: lineage_after(&own, &installation.member),
            certificates: Certificates::choose(&own, &traces, authority),
        })
    }

    /// Takes a revision into account that was found elsewhere.
    pub(super) fn stay_above(&mut self, revision: i64) {
        self.highest_revision = self.highest_revision.max(revision);
    }

    pub(super) fn new_revision(&self) -> i64 {
        self.highest_revision.saturating_add_unsigned(RESTORE_REVISION_BUMP)
    }

    pub(super) fn print_certificates(&self) {
        self.certificates.describe().iter().for_each(|paragraph| print_line(paragraph));
    }

    /// Replaces the data of the stopped member, whose directory the caller has locked. Returns the number of keys.
    pub(super) fn carry_out(
        &self,
        arguments: &Arguments,
        installation: &Installation,
        data: &dyn Source,
        reason: Reason,
    ) -> anyhow::Result<u64> {
        let member = installation.member.clone();
        let cluster = InitialMembers::new(&[member], &init::new_cluster_token());
        let mut records = self.certificates.records();
        records.insert(lineage::RECORD.into(), serde_json::to_vec(&self.lineage)?.into());
        let bumped = WithBumpedRevision::new(data, self.new_revision());
        let new = WithNewMembership::new(&bumped, &cluster).with_records(records);

        print_line("Writing the new cluster's data.");
        let (replacement, keys) = build_files(installation, &new, reason).map_err(|error| {
            anyhow!("{error:#}. The member is stopped, and its data is unchanged")
        })?;

        // Data without settings would look like a member that was set up by hand.
        if !installation.machine.data.exists() {
            installation.write_settings(arguments)?;
        }
        let member_id = *cluster.members.keys().next().expect("the cluster has this member");
        let identity = Identity { cluster_id: cluster.cluster_id, member_id };
        if let Some(aside) = replacement.commit(Some(identity))? {
            let aside = quoted(&aside);
            print_line(&format!("The old member's data is in {aside}. kvd does not use it."));
        }
        installation.write_settings(arguments)?;
        Ok(keys)
    }
}

/// Builds the new files beside the old ones. Also returns the number of keys.
fn build_files(
    installation: &Installation,
    data: &WithNewMembership<'_>,
    reason: Reason,
) -> anyhow::Result<(Replacement, u64)> {
    let replacement = Replacement::begin(installation.data_dir(), installation.wal_dir(), reason)?;
    let store =
        etcd_data::fill_from(replacement.builder(), data, &mut |_| ControlFlow::Continue(()))?;
    let keys = store.expect("the progress does not end the work").sizes().keys;
    Ok((replacement, keys))
}

/// Returns the lineage of a cluster that takes the place of these.
fn lineage_after(traces: &[Trace], founder: &InitialMember) -> Lineage {
    let mut predecessors: Vec<Predecessor> = Vec::new();
    let direct = traces.iter().rev().filter_map(Trace::as_predecessor);
    for candidate in direct.chain(traces.iter().rev().flat_map(Trace::predecessors)) {
        if predecessors.iter().all(|known| known.cluster_id != candidate.cluster_id) {
            predecessors.push(candidate);
        }
    }
    predecessors.truncate(PREDECESSORS_MAX);
    let machines = traces.last().map(|replaced| other_machines(replaced, founder));
    Lineage { created: now(), predecessors, machines: machines.unwrap_or_default() }
}

/// They keep their roles, except that a sole voter becomes a standby: two voters are worse than one.
fn other_machines(old: &Trace, founder: &InitialMember) -> Vec<FormerMachine> {
    let mut machines = old.machines();
    let had_one_voter = machines.iter().filter(|machine| !machine.is_standby).count() == 1;
    machines.iter_mut().for_each(|machine| machine.is_standby |= had_one_voter);

    // A founder that is none of them takes the place of the last.
    let vacancies = machines.len().saturating_sub(1);
    let own_urls: Vec<String> = founder.peer_urls.iter().map(ToString::to_string).collect();
    machines.retain(|machine| !machine.has_name_or_url(&founder.name, &own_urls));
    machines.truncate(vacancies);
    machines
}

/// Reminds users of k3s and RKE2 that their data is useless without a token that no backup contains.
pub(super) fn mention_server_token(data: &dyn Source) -> anyhow::Result<()> {
    let mut has_bootstrap_key = false;
    data.changes(&mut |change| {
        has_bootstrap_key =
            KeyValue::decode(change.value).is_ok_and(|pair| pair.key.starts_with(BOOTSTRAP_PREFIX));
        if has_bootstrap_key { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    if has_bootstrap_key {
        print_line(
            "This looks like the data of k3s or RKE2, which only start on it with their original token. The \
             token is not in the backups: it is in /var/lib/rancher/k3s/server/token (or rke2) on any old \
             server. On a new machine, set it before the first start; see docs/start/k3s.md.",
        );
    }
    Ok(())
}
