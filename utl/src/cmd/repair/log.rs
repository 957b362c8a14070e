//! Replaces a damaged log by a new one with all entries that can be read.

use std::collections::BTreeSet;

use base::text;
use proto::internal::Membership;
use store::datadir::{DataDir, Identity};
use store::error::describe_fatal;
use store::mvcc::Store;
use store::offline::repair::{DamagedLog, RepairError};
use store::wal::SalvageReport;

use super::remedy::DamagedMember;
use super::report_step;
use crate::failure::{Exit, Failure};
use crate::print;

/// Reports what would be lost, and writes the new log if the user agrees. Returns true if the
/// engine has the state with which the new log continues. `are_rows_intact` is true if the check
/// has read all rows of the engine.
pub(super) fn replace_log(
    dir: &DataDir,
    are_rows_intact: bool,
    yes: bool,
) -> Result<bool, Failure> {
    let failed = |fatal| Failure::of_files(&fatal);
    let unrecoverable = || {
        let message = format!(
            "{} has neither a readable log nor a state to continue from: restore the member from \
             a backup, or replace it",
            dir.path().display()
        );
        Failure::new(Exit::Error, message)
    };
    let identity = dir.identity().ok_or_else(unrecoverable)?;
    let log = DamagedLog::read(dir, identity, are_rows_intact).map_err(failed)?;
    let members = log.members.as_ref().ok_or_else(unrecoverable)?;
    require_single_member(dir, identity, &log.base.store, members)?;
    confirm_loss(dir, &log.report, yes)?;

    log.rewrite(dir, None, &report_step).map_err(|error| match error {
        RepairError::Files(fatal) => failed(fatal),
        RepairError::Dir(error) => Failure::of_dir(&error),
    })
}

/// Fails in a cluster of several: the other members may rely on votes and acknowledgements of this
/// one.
fn require_single_member(
    dir: &DataDir,
    identity: Identity,
    store: &Store,
    members: &Membership,
) -> Result<(), Failure> {
    let others = members.nodes.iter().filter(|node| node.id != identity.member_id).count();
    if others == 0 {
        return Ok(());
    }
    let own = store.members().into_iter().find(|member| member.id == identity.member_id);
    let (name, urls): (String, String) = own
        .map_or(("NAME".into(), "URLS".into()), |member| (member.name, member.peer_urls.join(",")));
    let id = identity.member_id;
    let voters: BTreeSet<u64> = members.configs.iter().flat_map(|set| &set.ids).copied().collect();
    let other_voters = voters.contains(&id).then(|| voters.len() - 1);
    let member =
        DamagedMember { data_dir: dir.path(), id, name: &name, peer_urls: &urls, other_voters };
    let message = format!(
        "the log of {} is damaged, and the other {others} members rely on its entries. {}",
        dir.path().display(),
        member.remedy()
    );
    Err(Failure::new(Exit::Error, message))
}

fn confirm_loss(dir: &DataDir, report: &SalvageReport, yes: bool) -> Result<(), Failure> {
    let Some(damage) = &report.damage else { return Ok(()) };
    let loss = format!(
        "the log is readable up to entry {}; all later entries are lost if it is truncated there \
         ({}). Unlike kvd --self-repair, this also loses the recent history for undo, and any later \
         revocation of a certificate. If members were added to the cluster after that, replace this member instead",
        report.last.index,
        describe_fatal(damage)
    );
    if yes {
        report_step(&loss);
        return Ok(());
    }
    if print::ask(&format!("{loss}. Truncate it?"))? {
        return Ok(());
    }
    let message =
        format!("{loss}; 'kvutl repair --yes {}' truncates it", text::shell_word(dir.path()));
    Err(Failure::new(Exit::Error, message))
}
