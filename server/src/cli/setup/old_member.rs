//! What `kvd join` does with the files of a member that this machine has had. Nothing is deleted or
//! overwritten, and the old data is complete at every step: `member` moves in one rename, and a log in
//! `--wal-dir` stays where the link in that folder points.

use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use base::text;
use store::datadir::{DataDir, Identity, unused_name};

use super::arguments::Arguments;
use super::machine::Machine;
use super::{confirm, print_line, quoted, systemd};
use crate::config::Config;
use crate::net::tls::pki::Authority;

/// A number follows each of these names in the data directory.
const DATA_PREFIX: &str = "before-join-";
const AUTHORITY_PREFIX: &str = "ca-before-join-";

/// Refuses to create the old member's `--wal-dir` again: the new log would vanish when its disk is mounted.
pub(super) fn check_log_disk(
    arguments: &Arguments,
    machine: &Machine,
    config: &Config,
) -> anyhow::Result<()> {
    let Some(dir) = log_dir(machine, config)? else { return Ok(()) };
    ensure!(
        dir.exists() || machine.identity.is_none() || arguments.settings.given("wal-dir").is_some(),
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
        quoted(&unused_name(&machine.data_dir, DATA_PREFIX))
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

fn seconds_since_last_write(machine: &Machine) -> Option<u64> {
    let segments = log_segments(&machine.data_dir.join("member/wal"));
    let newest = segments.iter().filter_map(|file| file.metadata().ok()?.modified().ok()).max()?;
    Some(newest.elapsed().ok()?.as_secs())
}

/// Moves the data of the stopped member out of the way. `is_foreign` is false for a member that the
/// cluster being joined has removed or is replacing.
pub(super) fn set_data_aside(machine: &Machine, is_foreign: bool) -> anyhow::Result<()> {
    let Some(old) = machine.identity else { return Ok(()) };
    let dir = &machine.data_dir;
    let member = dir.join("member");
    DataDir::check_unused(dir)?;
    if !DataDir::version_file(dir).starts_with(&member) {
        // Opening gathers the files of an early release in `member`.
        drop(DataDir::open(dir)?);
    }

    let mut aside = dir.join(format!("removed-member-{:x}", old.member_id));
    if is_foreign || aside.exists() {
        aside = unused_name(dir, DATA_PREFIX);
    }
    // The move must be durable before the settings change, or the old member could start with them.
    let moved = fs::rename(&member, &aside).and_then(|()| File::open(dir)?.sync_all());
    moved.with_context(|| format!("cannot move {}", member.display()))?;

    print_line(&format!("The old member's data is in {}. kvd does not use it.", quoted(&aside)));
    if let Ok(log) = aside.join("wal").read_link() {
        print_line(&format!("The old member's WAL is in {}/*.wal.", quoted(&log)));
    }
    Ok(())
}

/// Copies a CA that `new` is about to replace. This machine may have the only copy of its key.
pub(super) fn keep_authority(machine: &Machine, new: &Authority) -> anyhow::Result<()> {
    let old = Authority::read(&machine.pki_dir()).ok().filter(|old| !old.has_key_of(new));
    let Some(old) = old else { return Ok(()) };

    let aside = unused_name(&machine.data_dir, AUTHORITY_PREFIX);
    old.write(&aside)?;
    print_line(&format!("The cluster has another CA. The old one is in {}.", quoted(&aside)));
    Ok(())
}

/// Gives the new member a folder of its own in a `--wal-dir` that already has a log. This needs nothing
/// from the old `member`, which the user or an interrupted run may have moved.
pub(super) fn place_new_log(machine: &Machine, config: &Config) -> anyhow::Result<()> {
    let Some(dir) = log_dir(machine, config)? else { return Ok(()) };
    let is_placed = machine.data_dir.join("member/wal").is_symlink();
    if is_placed || log_segments(&dir).is_empty() {
        return Ok(());
    }

    let folder = unused_name(&dir, "kvd-");
    let created = DirBuilder::new().mode(0o700).create(&folder);
    created.with_context(|| format!("cannot create {}", folder.display()))?;
    drop(DataDir::open_with_log(&machine.data_dir, Some(&folder))?);
    print_line(&format!("The new member's WAL is in {}.", quoted(&folder)));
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
