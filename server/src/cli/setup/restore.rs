//! `kvd restore`: makes the member of this machine the first one of a new cluster with the data of a
//! backup. All checks come before the member is stopped. [`super::rebuild`] does the rest.

use std::fmt::Display;
use std::fs;
use std::io::IsTerminal as _;
use std::ops::ControlFlow;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;

use anyhow::{Context, anyhow, bail, ensure};
use base::text::{self, Zone};
use etcd_data::{Database, check_free_space, needed_bytes};
use store::datadir::{DataDir, Reason};
use store::snapshot::{Checksum, RESTORE_REVISION_BUMP, Snapshot, WithBumpedRevision};

use super::arguments::{Arguments, Goal};
use super::backup_source::{BackupSource, LocalFile, OLDER_BACKUP_HINT, open_target};
use super::directories::check_writable;
use super::machine::Machine;
use super::rebuild::{
    self, Backups, Installation, Kind, OldCluster, Plan, Trace, backup_places, report,
};
use super::{choice, init, print_line, replay};
use crate::config::{Config, Location, S3Options};
use crate::ops::backup::listing::Listing;
use crate::ops::backup::targets::{Directory, Target as _};
use crate::replica::records::now;

pub(super) fn run(arguments: &Arguments, machine: &Machine, from: &Location) -> anyhow::Result<()> {
    let mut installation = Installation::find(arguments, machine)?;
    if arguments.only_checks {
        return only_check(arguments, &installation, from);
    }
    let keys = replace_data(arguments, &mut installation, from)?;
    print_line(&format!(
        "A new cluster has the data of the backup (keys: {keys}). Stop the other members of the old one, and \
         join them again."
    ));
    installation.start(arguments)
}

fn find_backup(
    arguments: &Arguments,
    installation: &Installation,
    from: &Location,
) -> anyhow::Result<BackupSource> {
    check_is_no_data_dir(from, &installation.config)?;
    BackupSource::find(from, arguments, &S3Options::parse(&installation.settings)?)
}

/// Makes the backup the data of this machine's member, which is stopped then. Returns the number of keys.
pub(super) fn replace_data(
    arguments: &Arguments,
    installation: &mut Installation,
    from: &Location,
) -> anyhow::Result<u64> {
    let source = find_backup(arguments, installation, from)?;
    installation.check_can_replace()?;
    print_line(&format!("Restoring {}.", source.shown));
    let (_file, snapshot) = open_checked(arguments, installation, &source)?;
    let restored = Trace::of_snapshot(&snapshot, source.cluster_id())?;

    let has_data = installation.machine.data.exists();
    let present = has_data.then(|| Trace::of_directory(installation.data_dir())).flatten();
    installation.identify_member(present.as_ref())?;

    let mut places = Vec::new();
    if source.highest_revision > 0 {
        places.push((from.clone(), S3Options::parse(&installation.settings)?));
    }
    places.extend(backup_places(installation, present.as_ref()));
    let mut backups = Backups::open_all(&places);

    // `kvd up` has no data, and has just found that none of its machines has any.
    let mut cluster = OldCluster::default();
    if arguments.rebuilds() {
        let old = present.as_ref().unwrap_or(&restored);
        cluster = OldCluster::ask(&installation.config, old, &old.members)?;
        print_consequences(&restored, present.as_ref(), &cluster);
        report::print_newer_data(arguments, &restored, &cluster, &backups);
    }
    // Without a terminal, the restore goes ahead, because scripts rely on that.
    if (has_data || cluster.is_up())
        && !arguments.assumes_yes
        && report::ask("Create a new cluster from the backup?")?
    {
        // Certificates may have been revoked while the user was thinking.
        backups = Backups::open_all(&places);
    }

    let locked = installation.machine.stop_member()?;
    let replaced = locked.as_ref().and_then(|dir| Trace::of_directory(dir.path()));
    let mut plan = Plan::new(arguments, installation, restored, replaced, &backups)?;
    plan.stay_above(source.highest_revision);
    // A member that still runs, or a cluster that was rebuilt elsewhere, may be far ahead of the backups.
    plan.stay_above(cluster.highest_revision());
    let keys = plan.carry_out(arguments, installation, &snapshot, Reason::Restore)?;
    plan.print_certificates();
    Ok(keys)
}

/// `present` is the data of this machine's member.
fn print_consequences(restored: &Trace, present: Option<&Trace>, cluster: &OldCluster) {
    if let Some(present) = present {
        print_line(&format!(
            "The backup has revision {}, and replaces this data:",
            restored.revision
        ));
        report::print_data(present, cluster);
        if present.revision > restored.revision {
            print_line(
                "Warning: this machine has newer data than the backup, and those writes will be lost.",
            );
        }
        print_line(
            "The history for kvctl undo starts again. A wrong write or deletion needs no restore: kvctl undo \
             takes it back while the cluster keeps running.",
        );
    }
    if cluster.is_up() {
        let advice = match cluster.is_majority(|peer| peer.is_running() && !peer.is_own) {
            true => {
                "Unless you stop the other members, there will be two clusters that both accept writes"
            }
            false => "It may need no restore",
        };
        print_line(&format!(
            "Warning: the cluster still has a quorum (running: {}). {advice}; kvctl doctor shows what is wrong \
             with it, if anything.",
            cluster.running_names()
        ));
    }
}

/// `--time` is in UTC by default, but kvctl reads the same words as local time.
pub(super) fn check_time_zone(arguments: &Arguments) -> anyhow::Result<()> {
    let (Goal::Time(utc), Some(local)) = (arguments.goal, arguments.local_time) else {
        return Ok(());
    };
    if utc == local {
        return Ok(());
    }
    let choice = format!(
        "write --time {} for local time, as kvctl reads it, or --time {} for UTC",
        text::format_time(local.last_ms, Zone::Local),
        text::format_time(utc.last_ms, Zone::Utc)
    );
    ensure!(
        !std::io::stdin().is_terminal(),
        "--time has no zone, and this machine is not on UTC; {choice}. Nothing was changed"
    );
    print_line(&format!("Warning: --time has no zone, and is read as UTC; {choice}."));
    Ok(())
}

/// Refuses the files of a member: the newest writes are only in its log.
fn check_is_no_data_dir(from: &Location, config: &Config) -> anyhow::Result<()> {
    let Location::Directory(path) = from else { return Ok(()) };
    let has_backups = || Directory::new(path.clone()).list().is_ok_and(|all| !all.is_empty());
    let Some(dir) = etcd_data::dir_around(path).filter(|_| !has_backups()) else { return Ok(()) };
    let member = format!("{}={}", config.name, config.initial_advertise_peer_urls[0]);
    bail!(
        "{from} is not a backup: it is part of a data directory, and the newest writes are only in the log \
         there. Nothing was changed. If it belongs to this machine's member, run kvd recover. Otherwise, \
         with its member stopped, this command copies all of its data:\n  \
         kvutl migrate --from {} --data-dir {} --initial-cluster {} --initial-cluster-token {} \
         --bump-revision {RESTORE_REVISION_BUMP} --mark-compacted\n\
         To go back to the state of a snapshot file, restore a copy of it",
        text::shell_word(dir),
        text::shell_word(config.data_dir.with_added_extension("new")),
        text::shell_word(member),
        init::new_cluster_token(),
    )
}

/// `--check`. The member may run, and the machine stays as it is.
fn only_check(
    arguments: &Arguments,
    installation: &Installation,
    from: &Location,
) -> anyhow::Result<()> {
    let source = find_backup(arguments, installation, from)?;
    let data_dir = installation.data_dir();
    let missing: Vec<&Path> = data_dir.ancestors().take_while(|it| !it.exists()).collect();
    let check = || {
        if installation.kind == Kind::Managed && DataDir::check_unused(data_dir).is_ok() {
            installation.check_can_replace()?;
        }
        print_line(&format!("Checking {}.", source.shown));
        let (_file, snapshot) = open_checked(arguments, installation, &source)?;
        anyhow::Ok(snapshot.revision()?)
    };
    let revision = check();
    // The check has created them, unless it has failed before.
    missing.into_iter().for_each(|dir| drop(fs::remove_dir(dir)));
    print_line(&format!(
        "The backup has revision {}, and can be restored. Nothing was changed.",
        revision?
    ));
    Ok(())
}

/// Fetches the backup, and checks it and all else that the restore needs.
fn open_checked(
    arguments: &Arguments,
    installation: &Installation,
    source: &BackupSource,
) -> anyhow::Result<(LocalFile, Snapshot)> {
    installation.check_files(arguments)?;
    let data_dir = installation.data_dir();
    let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(data_dir);
    created.with_context(|| format!("cannot create {}", data_dir.display()))?;
    let (file, snapshot) = open_goal(arguments, source, data_dir)?;
    let bytes = snapshot.packed_bytes().map_err(|error| damaged(&error))?;
    check_free_space(data_dir, needed_bytes(bytes))?;
    match &installation.config.backup {
        None if installation.kind == Kind::Managed => {
            print_line("This member makes no backups; set --backup-to to schedule them.");
        }
        Some(backup) if source.is_encrypted() && backup.recipients.is_none() => {
            print_line(
                "Warning: this backup is encrypted, and new ones will not be; add --backup-encrypt-to.",
            );
        }
        _ => {}
    }
    Ok((file, snapshot))
}

/// Returns a checked snapshot file with the state to restore. `dir` takes the copies that this needs.
fn open_goal(
    arguments: &Arguments,
    source: &BackupSource,
    dir: &Path,
) -> anyhow::Result<(LocalFile, Snapshot)> {
    let file = source.fetch(arguments.identity.as_deref(), dir)?;
    let backup =
        Database::open(&file.path, Checksum::Verify).map_err(|error| damaged(&error))?.snapshot;
    let (file, snapshot) = match replay::reach_goal(source, &backup, arguments, dir)? {
        Some(replayed) => {
            Snapshot::open(&replayed.path, Checksum::Verify).map(|it| (replayed, it))?
        }
        None => (file, backup),
    };
    rebuild::mention_server_token(&snapshot)?;
    Ok((file, snapshot))
}

fn damaged(error: &dyn Display) -> anyhow::Error {
    anyhow!(
        "{error}\nNothing was changed. If it came from a --backup-to target, {OLDER_BACKUP_HINT}."
    )
}

/// Returns the options for S3 of a command that needs no member: those given, or those of this machine's.
fn s3_options(arguments: &Arguments, from: &Location) -> anyhow::Result<S3Options> {
    Ok(match from {
        Location::Directory(_) => S3Options::parse(&arguments.settings)?,
        Location::S3 { .. } => {
            let machine = Machine::examine(arguments)?;
            S3Options::parse(&Installation::find(arguments, &machine)?.settings)?
        }
    })
}

/// `--list`. It reads only the names of files, so it needs no key.
pub(super) fn list(arguments: &Arguments, from: &Location) -> anyhow::Result<()> {
    let (target, named) = open_target(from, &s3_options(arguments, from)?)?;
    ensure!(named.is_none(), "--list needs the directory of --backup-to; {from} is a file");
    let listing = Listing::read(&*target, None).with_context(|| format!("cannot read {from}"))?;
    let mut catalog = choice::catalog(&listing, from, now())?;
    catalog.ranges.retain(|range| arguments.cluster_id.is_none_or(|id| id == range.cluster_id()));
    print_line(&choice::table(&catalog));
    Ok(())
}

/// `--output`. It works on any machine, and changes nothing else.
pub(super) fn to_file(arguments: &Arguments, from: &Location, output: &Path) -> anyhow::Result<()> {
    let s3 = s3_options(arguments, from)?;
    let (output, shown) = (std::path::absolute(output)?, super::quoted(output));
    ensure!(!output.exists(), "{shown} exists; give --output a new file");
    let dir = output.parent().context("--output needs the name of a file")?;
    check_writable("--output", dir)?;
    let source = BackupSource::find(from, arguments, &s3)?;
    print_line(&format!("Reading {}.", source.shown));
    let scratch =
        replay::Scratch::create(dir.join(format!("kvd-restore-{:x}", rand::random::<u64>())))?;
    let (mut file, snapshot) = open_goal(arguments, &source, &scratch.0)?;
    let mut revision = snapshot.revision()?;
    if arguments.bumps_revision {
        revision =
            revision.max(source.highest_revision).saturating_add_unsigned(RESTORE_REVISION_BUMP);
        let (bumped, path) =
            (WithBumpedRevision::new(&snapshot, revision), scratch.0.join("bumped.db"));
        store::snapshot::save(&bumped, &path, &mut |_| ControlFlow::Continue(()))?;
        file = LocalFile { path, is_copy: true };
    }
    let copy = || {
        let mut new = fs::File::options().write(true).create_new(true).mode(0o600).open(&output)?;
        std::io::copy(&mut store::snapshot::open_given(&file.path)?, &mut new)?;
        anyhow::Ok(new.sync_all()?)
    };
    let written =
        if file.is_copy { fs::rename(&file.path, &output).map_err(Into::into) } else { copy() };
    written.with_context(|| format!("cannot write {shown}"))?;
    print_line(&format!("{shown} has revision {revision}."));
    Ok(())
}
