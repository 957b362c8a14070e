//! `kvd restore`: makes the member of this machine the first one of a new cluster with the data of a
//! backup, and then does what `kvd init` does. All checks come before the member is stopped, and its old
//! data is moved aside only when the new data is complete.

use std::fmt::Display;
use std::fs;
use std::ops::ControlFlow;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use anyhow::{Context, anyhow, bail, ensure};
use base::text;
use etcd_data::{Database, check_free_space, needed_bytes};
use store::boot::open_engine_read_only;
use store::cluster::InitialMembers;
use store::datadir::{DataDir, DataDirBuilder, Identity};
use store::disk::remove_all;
use store::mvcc::StoreOptions;
use store::snapshot::{Checksum, RESTORE_REVISION_BUMP, Snapshot, WithBumpedRevision};

use super::arguments::Arguments;
use super::backup_source::{BackupSource, LocalFile, OLDER_BACKUP_HINT, open_target};
use super::directories::{check_writable, nearest_existing};
use super::machine::Machine;
use super::{choice, init, member_settings, print_line, replay};
use crate::config::settings::Settings;
use crate::config::{Config, Location, S3Options};
use crate::ops::backup::listing::Listing;
use crate::ops::backup::targets::{Directory, Target as _};
use crate::replica::records::now;

/// Directory in the data directory in which the new data is built.
const STAGING_DIR: &str = "restoring";

pub(super) fn run(arguments: &Arguments, machine: &Machine, from: &Location) -> anyhow::Result<()> {
    if arguments.only_checks {
        let (_, config, source) = prepare(arguments, machine, from)?;
        return only_check(arguments, machine, &config, &source);
    }
    let keys = replace_data(arguments, machine, from)?;
    print_line(&format!(
        "A new cluster has the data of the backup (keys: {keys}). Stop the other members of the old one, and \
         join them again."
    ));
    init::run(arguments, &Machine::examine(arguments)?)
}

/// Returns the settings of the restored member, and the backup.
fn prepare(
    arguments: &Arguments,
    machine: &Machine,
    from: &Location,
) -> anyhow::Result<(Settings, Config, BackupSource)> {
    let address = init::own_address(arguments, machine)?;
    let settings = member_settings::merge(arguments, machine, &address)?;
    let config = member_settings::check(&settings)?;
    check_is_no_data_dir(from, &config)?;
    let source = BackupSource::find(from, arguments, &S3Options::parse(&settings)?)?;
    Ok((settings, config, source))
}

/// Makes the backup the data of this machine's member, which is stopped then. Returns the number of keys.
pub(super) fn replace_data(
    arguments: &Arguments,
    machine: &Machine,
    from: &Location,
) -> anyhow::Result<u64> {
    let (settings, config, source) = prepare(arguments, machine, from)?;
    machine.check_can_start(&config)?;
    print_line(&format!("Restoring {}.", source.shown));
    let (file, snapshot) = open_checked(arguments, machine, &config, &source)?;

    machine.stop_service()?;
    let staging_dir = machine.data_dir.join(STAGING_DIR);
    remove_all(&staging_dir).with_context(|| format!("cannot remove {}", staging_dir.display()))?;
    let revision = snapshot.revision()?.max(old_revision(machine)).max(source.highest_revision);
    let keys = build(&snapshot, revision, &staging_dir, &config)
        .map_err(|error| anyhow!("{error:#}. The member is stopped, and its data is unchanged"))?;
    // In the foreground, the member replaces this process, and nothing is dropped then.
    drop(file);
    // Before the data, so that the command can be repeated after any failure.
    machine.write_settings(&settings)?;
    let member = machine.data_dir.join("member");
    if member.exists() {
        let mut names = (1u32..).map(|number| format!("before-restore-{number}"));
        let free = names.find(|name| !machine.data_dir.join(name).exists());
        machine.move_data_aside(&free.expect("a number is free"))?;
    }
    fs::rename(staging_dir.join("member"), &member).context("cannot move the restored data")?;
    machine.directories(config.wal_dir.as_deref()).prepare()?;
    remove_all(&staging_dir).with_context(|| format!("cannot remove {}", staging_dir.display()))?;
    Ok(keys)
}

/// Refuses the files of a member: the newest writes are only in its log.
fn check_is_no_data_dir(from: &Location, config: &Config) -> anyhow::Result<()> {
    let Location::Directory(path) = from else { return Ok(()) };
    let has_backups = || Directory::new(path.clone()).list().is_ok_and(|all| !all.is_empty());
    let Some(dir) = etcd_data::dir_around(path).filter(|_| !has_backups()) else { return Ok(()) };
    let member = format!("{}={}", config.name, config.initial_advertise_peer_urls[0]);
    bail!(
        "{from} is no backup: it is part of a data directory, and the newest writes are only in the log \
         there. Nothing was changed. With its member stopped, this command takes all of them:\n  \
         kvutl migrate --from {} --data-dir {} --initial-cluster {} --initial-cluster-token rescued \
         --bump-revision {RESTORE_REVISION_BUMP} --mark-compacted\n\
         \"Most machines are dead\" in docs/operate/machines.md has the next steps. To go back to the state \
         of a snapshot file, restore a copy of it",
        text::shell_word(dir),
        text::shell_word(config.data_dir.with_added_extension("new")),
        text::shell_word(member),
    )
}

/// `--check`. The member may run, and the machine stays as it is.
fn only_check(
    arguments: &Arguments,
    machine: &Machine,
    config: &Config,
    source: &BackupSource,
) -> anyhow::Result<()> {
    let missing: Vec<&Path> = machine.data_dir.ancestors().take_while(|it| !it.exists()).collect();
    let check = || {
        if DataDir::check_unused(&machine.data_dir).is_ok() {
            machine.check_can_start(config)?;
        }
        print_line(&format!("Checking {}.", source.shown));
        let (_file, snapshot) = open_checked(arguments, machine, config, source)?;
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
    machine: &Machine,
    config: &Config,
    source: &BackupSource,
) -> anyhow::Result<(LocalFile, Snapshot)> {
    let was_set_up = machine.identity.is_none() || machine.previous.given("pki-dir").is_some();
    ensure!(
        was_set_up,
        "the member of this machine was not set up by kvd init; use kvutl snapshot restore with {} \
         (docs/reference/recovery-by-hand.md has the commands)",
        source.shown
    );
    check_other_files(arguments, machine, config)?;
    let (file, snapshot) = open_goal(arguments, source, &machine.data_dir)?;
    let bytes = snapshot.packed_bytes().map_err(|error| damaged(&error))?;
    check_free_space(&machine.data_dir, needed_bytes(bytes))?;
    match &config.backup {
        None => print_line("This member makes no backups; --backup-to schedules them."),
        Some(backup) if source.is_encrypted() && backup.recipients.is_none() => {
            print_line(
                "Warning: this backup is encrypted, and new ones will not be; add --backup-encrypt-to.",
            );
        }
        Some(_) => {}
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
    match replay::reach_goal(source, &backup, arguments, dir)? {
        Some(replayed) => {
            Ok(Snapshot::open(&replayed.path, Checksum::Verify).map(|it| (replayed, it))?)
        }
        None => Ok((file, backup)),
    }
}

fn damaged(error: &dyn Display) -> anyhow::Error {
    anyhow!("{error}\nNothing was changed. In the place of --backup-to, {OLDER_BACKUP_HINT}.")
}

/// Returns the options for S3 of a command that needs no member: those given, or those of this machine's.
fn s3_options(arguments: &Arguments, from: &Location) -> anyhow::Result<S3Options> {
    Ok(match from {
        Location::Directory(_) => S3Options::parse(&arguments.settings)?,
        Location::S3 { .. } => {
            let machine = Machine::examine(arguments)?;
            let address = init::own_address(arguments, &machine)?;
            S3Options::parse(&member_settings::merge(arguments, &machine, &address)?)?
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

/// Checks the CA, and the places of the log and the token.
fn check_other_files(
    arguments: &Arguments,
    machine: &Machine,
    config: &Config,
) -> anyhow::Result<()> {
    machine.authority(arguments)?.fingerprint()?;
    machine.directories(config.wal_dir.as_deref()).check()?;
    if let Some(wal_dir) = &config.wal_dir {
        // The member may run in another directory than this command.
        ensure!(
            wal_dir.is_absolute(),
            "wal-dir is a relative path in the settings; give --wal-dir with the absolute one"
        );
        check_free_space(nearest_existing(wal_dir), needed_bytes(0))?;
    }
    if let Some(file) = &arguments.token_file {
        let file = std::path::absolute(file)?;
        check_writable("--token-file", file.parent().unwrap_or(&file))?;
    }
    Ok(())
}

/// Returns the revision of the stopped member's last checkpoint, or 0 if that cannot be read.
fn old_revision(machine: &Machine) -> i64 {
    let store = open_engine_read_only(&machine.data_dir.join("member/db"), StoreOptions::default());
    store.ok().flatten().map_or(0, |store| store.revision())
}

/// Builds a data directory from a snapshot, with a revision far above `revision`. Returns the number of
/// keys.
fn build(
    snapshot: &Snapshot,
    revision: i64,
    data_dir: &Path,
    config: &Config,
) -> anyhow::Result<u64> {
    // The new cluster has another ID, so it ignores members of the old one that still run.
    let token = format!("restored-{:x}", rand::random::<u64>());
    let cluster = InitialMembers::new(&config.initial_cluster, &token);
    let builder = DataDirBuilder::begin(data_dir)?;
    // The old log stays where it is, so the old data is complete until the new data replaces it.
    if let Some(dir) = &config.wal_dir {
        builder.place_log_in_new_folder(dir)?;
    }
    let revision = revision.saturating_add_unsigned(RESTORE_REVISION_BUMP);
    let source = WithBumpedRevision::new(snapshot, revision);
    let store =
        etcd_data::fill(&builder, &source, &cluster, 0, &mut |_| ControlFlow::Continue(()))?;
    let keys = store.expect("the progress does not end the work").sizes().keys;
    let member = *cluster.members.keys().next().expect("the cluster has this member");
    builder.complete(Identity { cluster: cluster.cluster_id, member })?;
    builder.finish()?;
    Ok(keys)
}
