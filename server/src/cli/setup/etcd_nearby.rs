//! Finds the data of an etcd on the machine on which `kvd init` is about to found an empty cluster.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::ensure;
use store::datadir::{DataDir, DataDirError};

use super::machine::Machine;
use super::{confirm, print_line, quoted};

/// Directories of etcd in kubeadm, k3s, RKE2 and k0s. Those of Debian and Red Hat are in the first.
const SYSTEM_DIRS: [&str; 4] = [
    "/var/lib/etcd",
    "/var/lib/rancher/k3s/server/db/etcd",
    "/var/lib/rancher/rke2/server/db/etcd",
    "/var/lib/k0s/etcd",
];

/// Says how to keep the data of such an etcd. In a terminal, asks before the command goes on without it.
pub(super) fn offer_takeover(machine: &Machine) -> anyhow::Result<()> {
    let Some(found) = find(machine) else { return Ok(()) };
    let sudo = if machine.is_system_wide { "sudo " } else { "" };
    print_line(&format!(
        "{from} has the data of etcd, and this command founds an empty cluster. To keep that data, stop \
         the clients of etcd, then etcd on all its machines, and run this before kvd init:\n\n  \
         {sudo}kvutl migrate --from {from} --data-dir {to} --name {name} --initial-cluster \
         {name}=http://localhost:2380\n\n\
         docs/start/from-etcd.md has all steps.\n",
        from = quoted(&found),
        to = quoted(&machine.data_dir),
        name = quoted(Path::new(&machine.name)),
    ));
    ensure!(confirm("Found an empty cluster?") != Some(false), "nothing was changed");
    Ok(())
}

fn find(machine: &Machine) -> Option<PathBuf> {
    let entries =
        |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten().map(|it| it.path());
    let has_its_name =
        |dir: &PathBuf| dir.file_name().is_some_and(|it| it.to_string_lossy().contains("etcd"));
    let mut dirs: Vec<PathBuf> = entries(machine.data_dir.parent()?).filter(has_its_name).collect();
    if machine.is_system_wide {
        dirs.extend(SYSTEM_DIRS.map(PathBuf::from));
        dirs.extend(entries(Path::new(SYSTEM_DIRS[0])));
    }
    dirs.sort();
    dirs.into_iter()
        .find(|dir| matches!(DataDir::read_identity(dir), Err(DataDirError::Etcd { .. })))
}
