//! What `kvd join` does with the files of a member that this machine has had. Nothing is deleted or
//! overwritten.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{bail, ensure};
use base::text;
use store::datadir::{Identity, Reason, Replacement, old_copies, unused_name, wal_folder};

use super::arguments::Arguments;
use super::machine::Machine;
use super::own_data::OwnData;
use super::{confirm, print_line, quoted, systemd};
use crate::config::Config;
use crate::net::tls::pki::Authority;

/// Refuses to create the old member's `--wal-dir` again: the new log would vanish when its disk is mounted.
pub(super) fn check_log_disk(
    arguments: &Arguments,
    machine: &Machine,
    config: &Config,
) -> anyhow::Result<()> {
    let Some(dir) = log_dir(machine, config)? else { return Ok(()) };
    ensure!(
        dir.exists() || !machine.data.exists() || arguments.settings.given("wal-dir").is_some(),
        "this machine keeps its log in {}, which does not exist; mount its disk, or give --wal-dir",
        quoted(&dir)
    );
    Ok(())
}

/// Describes the data of another cluster, and fails unless the user agrees to set it aside.
pub(super) fn ask_to_set_aside(
    arguments: &Arguments,
    machine: &Machine,
    old: Identity,
) -> anyhow::Result<()> {
    let age = seconds_since_last_write(machine)
        .map(|seconds| format!(", last written {} ago", text::humanize_duration(seconds)));
    let stop = if machine.is_service_running() { "stops that member and " } else { "" };
    print_line(&format!(
        "This machine has the data of another cluster: member {:x} of cluster {:x}{}.\n\
         Joining {stop}moves the data to {}. The cluster that you join inherits only the old certificate revocations; \
         kvd recover --check shows what the old data holds.",
        old.member_id,
        old.cluster_id,
        age.unwrap_or_default(),
        quoted(&Reason::Join.old_folder(&machine.data_dir))
    ));

    if arguments.assumes_yes {
        return Ok(());
    }
    match confirm("Set the data aside and join?") {
        Some(true) => Ok(()),
        Some(false) => bail!("nothing was changed"),
        None => bail!(
            "this machine has the data of another cluster, and nothing was changed; add --yes to set \
             the data aside and join"
        ),
    }
}

/// The cluster cannot tell whether such data is its own. Without a terminal, the damage must not block the join.
pub(super) fn ask_about_unknown_data(
    arguments: &Arguments,
    machine: &Machine,
) -> anyhow::Result<()> {
    print_line(&format!(
        "This machine has a member that has lost its IDs, so its data may be that of another cluster. \
         Joining moves it to {}; kvd recover --check shows what it holds.",
        quoted(&Reason::Join.old_folder(&machine.data_dir))
    ));
    ensure!(
        arguments.assumes_yes || confirm("Set the data aside and join?") != Some(false),
        "nothing was changed"
    );
    Ok(())
}

fn seconds_since_last_write(machine: &Machine) -> Option<u64> {
    let segments = log_segments(&wal_folder(&machine.data_dir));
    let newest = segments.iter().filter_map(|file| file.metadata().ok()?.modified().ok()).max()?;
    Some(newest.elapsed().ok()?.as_secs())
}

/// Stops the old member, and puts the files of one that has never run in its place.
pub(super) fn make_way(machine: &Machine, config: &Config, reason: Reason) -> anyhow::Result<()> {
    let _locked = machine.stop_member()?;
    let wal_dir = log_dir(machine, config)?;
    let wal = wal_folder(&machine.data_dir);
    // The user may have moved `member` away, but not the log that it has linked to.
    let has_stray_log =
        !wal.is_symlink() && wal_dir.as_ref().is_some_and(|dir| !log_segments(dir).is_empty());
    if machine.data == OwnData::None && !has_stray_log {
        return Ok(());
    }

    let replacement = Replacement::begin(&machine.data_dir, wal_dir.as_deref(), reason)?;
    machine.record_earlier_start()?;
    if let Some(aside) = replacement.commit(None)? {
        print_line(&format!(
            "The old member's data is in {}. kvd does not use it.",
            quoted(&aside)
        ));
        if let Ok(log) = aside.join("wal").read_link() {
            print_line(&format!("The old member's WAL is in {}/*.wal.", quoted(&log)));
        }
    }
    if let Ok(log) = wal.read_link() {
        print_line(&format!("The new member's WAL is in {}.", quoted(&log)));
    }
    Ok(())
}

/// Copies a CA that `new` is about to replace. This machine may have the only copy of its key.
pub(super) fn keep_authority(machine: &Machine, new: &Authority) -> anyhow::Result<()> {
    let old = Authority::read(&machine.pki_dir()).ok().filter(|old| !old.has_key_of(new));
    let Some(old) = old else { return Ok(()) };

    let aside = unused_name(&machine.data_dir, old_copies::CA_BEFORE_JOIN);
    old.write(&aside)?;
    print_line(&format!("The cluster has another CA. The old one is in {}.", quoted(&aside)));
    Ok(())
}

/// Returns `--wal-dir` as the member will resolve it.
fn log_dir(machine: &Machine, config: &Config) -> anyhow::Result<Option<PathBuf>> {
    let Some(dir) = &config.wal_dir else { return Ok(None) };
    if machine.is_service && dir.is_relative() {
        let working_dir = systemd::property("WorkingDirectory")?;
        return Ok(Some(Path::new("/").join(working_dir).join(dir)));
    }
    Ok(Some(std::path::absolute(dir)?))
}

fn log_segments(dir: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    files.filter(|file| file.extension().is_some_and(|it| it == "wal")).collect()
}
