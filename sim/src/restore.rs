//! Restores the backups of each machine to revisions that a client has read, as `kvd restore` does.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail};
use kvjepsen::recall::{self, Keys};
use os::Exit;
use rand::seq::IteratorRandom as _;

use crate::cluster::{BACKUP_DIR, Cluster, Damage};

const OUTPUT: &str = "/restored.db";
/// Exit codes of the process that restores.
const REFUSED: u8 = 3;
const DIFFERS: u8 = 4;

/// Returns the number of restores that were compared.
///
/// # Errors
/// If a restore has other keys than the read, or fails although its disk has lost nothing.
pub async fn check(cluster: &Cluster, reads: &BTreeMap<i64, Keys>) -> Result<usize> {
    let mut compared = 0;
    for node in cluster.nodes.iter() {
        // Only the newest backup is kept, so older reads are mostly out of reach.
        let chosen = reads.iter().rev().take(reads.len().div_ceil(2)).choose(&mut rand::rng());
        let Some((revision, read)) = chosen.map(|(revision, read)| (*revision, read.clone()))
        else {
            break;
        };
        let process =
            node.machine.spawn(move || std::process::exit(restore(revision, &read).into()));
        while process.exit().is_none() {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        let output = process.output();
        let may_refuse = recall::is_out_of_reach(&output) || node.damage.get() == Damage::LostData;
        match process.exit() {
            Some(Exit::Code(0)) => compared += 1,
            Some(Exit::Code(code)) if code == i32::from(REFUSED) && may_refuse => {}
            exit => {
                bail!("the restore of revision {revision} at {}: {exit:?}: {output}", node.name)
            }
        }
    }
    Ok(compared)
}

#[expect(clippy::print_stderr, reason = "the last line of the process")]
fn restore(revision: i64, read: &Keys) -> u8 {
    base::panics::abort_on_panic();
    let args = ["restore", BACKUP_DIR, "--revision", &revision.to_string(), "--output", OUTPUT];
    let restored =
        server::setup_command(&args.map(str::to_owned)).map_err(|error| (REFUSED, error));
    let compare =
        |()| recall::check_restored(Path::new(OUTPUT), read).map_err(|error| (DIFFERS, error));
    let Err((code, error)) = restored.and_then(compare) else { return 0 };
    eprintln!("{error:#}");
    code
}
