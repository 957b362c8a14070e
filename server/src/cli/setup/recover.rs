//! `kvd recover`: turns the data of this machine's member into a new cluster, after the old one has lost its
//! quorum for good. The member keeps running until the user has agreed. [`super::rebuild`] does the rest.

use anyhow::{Context as _, ensure};
use etcd_data::{check_free_space, needed_bytes};
use store::datadir::{DataDir, Reason};
use store::mvcc::Member;
use store::offline::NewestState;

use super::arguments::Arguments;
use super::machine::Machine;
use super::rebuild::{self, Backups, Installation, OldCluster, Plan, Trace, backup_places, report};
use super::{print_line, quoted};
use crate::process::peer_search;

pub(super) fn run(arguments: &Arguments, machine: &Machine) -> anyhow::Result<()> {
    let mut installation = Installation::find(arguments, machine)?;
    let shown_dir = quoted(installation.data_dir());
    ensure!(
        installation.machine.data.exists(),
        "{shown_dir} has no data to recover; check that its disk is mounted, or give --data-dir. \
         kvd restore starts from a backup instead"
    );

    print_line(&format!("Reading the data in {shown_dir}."));
    let dir = DataDir::open_unlocked(installation.data_dir())?;
    check_log_disk(arguments, &dir)?;
    let preview = read_state(&dir)?;
    let trace = Trace::of_member(&dir, &preview);
    let members = members_to_ask(&dir, &preview);
    let revision = preview.store.revision();
    let cluster = OldCluster::ask_until_settled(&installation.config, &trace, &members)?;
    report::print_data(&trace, &cluster);
    cluster.check_is_down()?;
    check_successor(arguments, &cluster, revision)?;

    installation.identify_member(Some(&trace))?;
    let backups = Backups::open_all(&backup_places(&installation, Some(&trace)));
    let mut plan = Plan::new(arguments, &installation, trace.clone(), None, &backups)?;
    plan.stay_above(cluster.highest_revision());
    print_losses(&dir, &preview, &cluster);
    plan.print_certificates();
    report::print_newer_data(arguments, &trace, &cluster, &backups);

    installation.check_files(arguments)?;
    let sizes = preview.store.sizes();
    check_free_space(dir.path(), needed_bytes(sizes.live_bytes + sizes.history_bytes))?;
    if arguments.only_checks {
        print_line("This data can be recovered. Nothing was changed.");
        return Ok(());
    }
    installation.check_can_replace()?;
    if !arguments.assumes_yes {
        ensure!(
            report::ask("Create a new cluster from this machine's data?")?,
            "there is no terminal to ask for confirmation, so nothing was changed; add --yes to go ahead"
        );
        // The other machines may have come back while the user was thinking.
        let again = OldCluster::ask_until_settled(&installation.config, &trace, &members)?;
        again.check_is_down()?;
        ensure!(
            again.successor(revision) == cluster.successor(revision),
            "another machine has started or stopped a new cluster in the meantime, so nothing was changed; \
             repeat this command"
        );
    }

    let previewed_entry = preview.store.applied();
    drop(preview);
    let locked = installation.machine.stop_member()?.context("the data has disappeared")?;
    let state = read_state(&locked)?;
    ensure!(
        locked.identity() == dir.identity() && state.store.applied() == previewed_entry,
        "the data has changed in the meantime, so nothing was replaced. The member is stopped; start it, or \
         repeat this command"
    );
    let data = state.store.snapshot_source();
    rebuild::mention_server_token(&data)?;
    let keys = plan.carry_out(arguments, &installation, &data, Reason::Recover)?;
    drop((data, state, locked));

    print_line(&format!(
        "A new cluster has this machine's data (keys: {keys}), and continues at revision {}.",
        plan.new_revision()
    ));
    installation.start(arguments)
}

/// Returns the listed members, and a stand-in without a vote for each address from `kvd init --peers`: the
/// cluster may be running there.
fn members_to_ask(dir: &DataDir, state: &NewestState) -> Vec<Member> {
    let moved = peer_search::pending_urls(dir.path()).into_iter().map(|url| Member {
        name: url.to_string(),
        peer_urls: vec![url.to_string()],
        is_learner: true,
        ..Member::default()
    });
    state.store.members().into_iter().chain(moved).collect()
}

/// A WAL on a disk that is not mounted is not lost, and has the newest writes.
fn check_log_disk(arguments: &Arguments, dir: &DataDir) -> anyhow::Result<()> {
    let Ok(folder) = dir.wal().read_link() else { return Ok(()) };
    ensure!(
        dir.wal().exists() || arguments.settings.given("wal-dir").is_some(),
        "the member's WAL is in {}, which does not exist; mount its disk. If that disk is lost, add \
         --wal-dir with the directory for the new WAL",
        quoted(&folder)
    );
    Ok(())
}

fn read_state(dir: &DataDir) -> anyhow::Result<NewestState> {
    let state = NewestState::read(dir)?.filter(|state| state.store.has_members());
    state.with_context(|| {
        let old_copy = Reason::Repair.old_folder(dir.path());
        let last_resort = match old_copy.exists() {
            true => format!(
                ". The files from before its repair are in {}; to use those, stop kvd, move {} aside, give \
                 them that name, and repeat this command",
                quoted(&old_copy),
                quoted(&dir.member())
            ),
            false => String::new(),
        };
        format!(
            "{} has no readable data; recover on another machine, or start from a backup with kvd \
             restore{last_resort}",
            quoted(dir.path())
        )
    })
}

/// Lets only a person at the terminal go ahead beside a newer cluster. That cluster has to run meanwhile,
/// because nothing else on this machine knows which revisions its clients have seen.
fn check_successor(
    arguments: &Arguments,
    cluster: &OldCluster,
    revision: i64,
) -> anyhow::Result<()> {
    let Some((name, id)) = cluster.successor(revision) else { return Ok(()) };
    let conflict = format!(
        "{name} already runs a newer cluster ({id:x}), and a recovery here would create a second one"
    );
    ensure!(
        !arguments.assumes_yes && !arguments.only_checks,
        "{conflict}. Nothing was changed. Let this machine join that cluster. If the data here is \
         better, run kvd recover without --yes while {name} is still running, so that the new revision \
         is above its own, and stop {name} afterwards"
    );
    print_line(&format!(
        "Warning: {conflict}. Go ahead only if the data here is better, and stop {name} afterwards."
    ));
    Ok(())
}

fn print_losses(dir: &DataDir, state: &NewestState, cluster: &OldCluster) {
    if let Some(loss) = &state.loss {
        print_line(&format!("Warning: {loss}."));
    } else if state.is_intact
        && dir.identity().is_some()
        && cluster.is_majority(|peer| peer.is_own || peer.is_running())
    {
        print_line(
            "Warning: this data is intact, and the cluster would have a quorum if this member were running. \
             Try starting it first, which loses nothing.",
        );
    }
    if cluster.peers.iter().any(|peer| !peer.is_own) {
        print_line(
            "Any writes that had not reached this machine will be lost. If a machine that does not \
             respond still boots, run kvd recover --check there: within one cluster, the best data is that whose \
             last entry has the highest term, and then the highest number.",
        );
        print_line(
            "If a majority of the old members comes back, there will be two clusters that both accept writes.",
        );
    }
    print_line("The history for kvctl undo starts again.");
}
