//! Finds data of kvd, etcd or k3s on the machine on which `kvd init` is about to found an empty cluster.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::ensure;
use store::datadir::{Contents, member_folder};

use super::arguments::Arguments;
use super::machine::Machine;
use super::{confirm, print_line, quoted};
use crate::process::start::SYSTEM_DATA_DIR;

/// Data directories of kvd, and of etcd in kubeadm, k3s, RKE2 and k0s. The packages of Debian and Red Hat
/// use a subdirectory of kubeadm's.
const SYSTEM_DIRS: [&str; 5] = [
    SYSTEM_DATA_DIR,
    "/var/lib/etcd",
    "/var/lib/rancher/k3s/server/db/etcd",
    "/var/lib/rancher/rke2/server/db/etcd",
    "/var/lib/k0s/etcd",
];

const K3S_DATABASE: &str = "/var/lib/rancher/k3s/server/db/state.db";

/// Names all such data, and says how to keep it. In a terminal, asks before the command goes on without it.
pub(super) fn check(machine: &Machine) -> anyhow::Result<()> {
    refuse_several_members(machine)?;

    let mut notices: Vec<String> =
        candidates(machine).iter().filter_map(|dir| directory_notice(machine, dir)).collect();
    notices.extend(k3s_notice(machine));
    if notices.is_empty() {
        return Ok(());
    }

    print_line(&notices.join("\n\n"));
    ensure!(confirm("Create an empty cluster?") != Some(false), "nothing was changed");
    Ok(())
}

/// Asks before the command founds an empty cluster where the settings expect a member. Its disk may be
/// missing without being in `/etc/fstab`. Emptying the default directory is the usual way to start over.
pub(super) fn check_disk_is_present(
    arguments: &Arguments,
    machine: &Machine,
) -> anyhow::Result<()> {
    let is_from_settings = machine.previous.given("data-dir").is_some()
        && arguments.settings.given("data-dir").is_none()
        && machine.data_dir != Path::new(SYSTEM_DATA_DIR);
    let was_set_up = machine.previous.given("pki-dir").is_some();
    if !is_from_settings || !was_set_up || entries(&machine.data_dir).next().is_some() {
        return Ok(());
    }

    let dir = quoted(&machine.data_dir);
    let problem = format!("{dir} should hold this machine's member, but is missing or empty");
    ensure!(
        confirm(&format!("{problem}. Its disk may not be mounted. Create an empty cluster?"))
            == Some(true),
        "{problem}; mount its disk, or add --data-dir {dir} to create a new, empty cluster there"
    );
    Ok(())
}

/// `kvutl migrate` gives each member of its source a subdirectory. A warning would not stop a script from
/// pointing the clients at an empty cluster.
fn refuse_several_members(machine: &Machine) -> anyhow::Result<()> {
    let members: BTreeSet<String> = nested_data_dirs(&machine.data_dir)
        .filter(|dir| matches!(Contents::of(dir), Ok(Contents::Member(_))))
        .filter_map(|dir| Some(quoted(Path::new(dir.file_name()?))))
        .collect();
    ensure!(
        members.len() < 2,
        "{dir} holds the data directories of several members ({names}), and this command would create an \
         empty cluster next to them; move them away, and run kvutl migrate for a single member, with \
         these options:\n\n  \
         {options}\n\n\
         Then repeat this command, and run kvd join on the other machines.",
        dir = quoted(&machine.data_dir),
        names = Vec::from_iter(members).join(", "),
        options = single_member_options(machine),
    );
    Ok(())
}

/// Returns the directories that may have data.
fn candidates(machine: &Machine) -> BTreeSet<PathBuf> {
    let has_usual_name = |dir: &PathBuf| {
        let name = dir.file_name().unwrap_or_default().to_string_lossy();
        name.contains("etcd") || name.contains("kvd")
    };
    let siblings = machine.data_dir.parent().into_iter().flat_map(entries);
    let mut dirs: BTreeSet<PathBuf> = siblings.filter(has_usual_name).collect();
    dirs.extend(nested_data_dirs(&machine.data_dir));

    if machine.is_system_wide {
        for dir in SYSTEM_DIRS.map(PathBuf::from) {
            dirs.extend(nested_data_dirs(&dir));
            dirs.insert(dir);
        }
    }
    dirs
}

/// Leaves out the folder `member` and old copies of it, which look like data directories of early releases.
fn nested_data_dirs(dir: &Path) -> impl Iterator<Item = PathBuf> {
    entries(dir).filter(|entry| member_folder(entry).is_dir())
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn directory_notice(machine: &Machine, dir: &Path) -> Option<String> {
    let from = quoted(dir);
    match Contents::of(dir).ok()? {
        // Advising `--data-dir` would leave the data where a purge of etcd's package deletes it.
        Contents::Member(_)
        | Contents::Damaged(_)
        | Contents::Interrupted(_)
        | Contents::NewerFormat(_) => Some(format!(
            "{from} has the data of a kvd member, and this command creates an empty cluster. To keep that \
             data, run that member with its own settings instead. docs/start/from-etcd.md shows how to \
             move it to kvd.service, where kvd init adopts it."
        )),
        Contents::Etcd(_) => Some(format!(
            "{from} contains etcd's data, and this command creates an empty cluster. To keep that data, stop \
             etcd's clients, then stop etcd on every machine, and run this before kvd init:\n\n  \
             {}\n\n\
             docs/start/from-etcd.md has the full procedure.",
            migrate_command(machine, dir)
        )),
        Contents::Empty | Contents::Unfinished(_) => None,
    }
}

fn k3s_notice(machine: &Machine) -> Option<String> {
    let database = Path::new(K3S_DATABASE);
    (machine.is_system_wide && database.is_file()).then(|| {
        format!(
            "{K3S_DATABASE} has the data of k3s, and this command creates an empty cluster. To keep that \
             data, stop k3s, and run this before kvd init:\n\n  \
             {}\n\n\
             docs/start/k3s.md has the full procedure.",
            migrate_command(machine, database)
        )
    })
}

fn migrate_command(machine: &Machine, source: &Path) -> String {
    let sudo = if machine.is_system_wide { "sudo " } else { "" };
    format!("{sudo}kvutl migrate --from {} {}", quoted(source), single_member_options(machine))
}

/// Returns the options of `kvutl migrate` that make this machine the only member.
fn single_member_options(machine: &Machine) -> String {
    let dir = quoted(&machine.data_dir);
    let name = quoted(Path::new(&machine.name));
    format!("--data-dir {dir} --name {name} --initial-cluster {name}=http://localhost:2380")
}
