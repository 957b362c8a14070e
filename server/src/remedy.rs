//! The steps that errors name for a machine that has to become a member again. They differ in a
//! cluster from `kvd init`, because `kvctl member add` gives a machine no certificates.

use std::sync::atomic::{AtomicBool, Ordering};

use base::text::shell_word;

/// A process has one member, and the errors arise in threads that have no settings.
static JOINS_BY_TOKEN: AtomicBool = AtomicBool::new(false);

/// Ends the error about damage that the option would have repaired.
pub const SELF_REPAIR: &str =
    "With --self-repair, kvd takes these steps by itself where that is safe";

const RUN_THE_LINE: &str = "on another member, and the line that it prints on this machine";

/// `joins_by_token` is true if `kvd init` or `kvd join` has set this member up.
pub fn configure(joins_by_token: bool) {
    JOINS_BY_TOKEN.store(joins_by_token, Ordering::Relaxed);
}

fn joins_by_token() -> bool {
    JOINS_BY_TOKEN.load(Ordering::Relaxed)
}

/// Returns the steps that add a machine as a new member.
pub fn add(name: &str, peer_urls: &str) -> String {
    let [name, peer_urls] = [name, peer_urls].map(shell_word);
    match joins_by_token() {
        true => format!("run kvctl member token create {RUN_THE_LINE}"),
        false => format!(
            "add it (kvctl member add {name} --peer-urls={peer_urls}) and start it with its old \
             data directory moved aside and --initial-cluster-state=existing"
        ),
    }
}

/// Returns the steps that replace a member by a new one on the same machine.
pub fn replace(id: &str, name: &str, peer_urls: &str) -> String {
    let steps = match joins_by_token() {
        true => format!("run kvctl member replace {} {RUN_THE_LINE}", shell_word(name)),
        false => format!("remove it (kvctl member remove {id}), then {}", add(name, peer_urls)),
    };
    format!("{steps}. {}", with_two_voters())
}

/// Returns the steps that differ with two voters, where the other one cannot commit a removal.
fn with_two_voters() -> String {
    let change = match joins_by_token() {
        true => "use kvctl member token create in place of kvctl member replace",
        false => "leave out kvctl member remove",
    };
    format!(
        "With two voting members, the other one has no quorum: first restart it once with \
         --force-new-cluster, and {change}"
    )
}

/// Returns the steps that replace a running member, for the log of another member.
pub fn replace_other(id: u64) -> String {
    match joins_by_token() {
        true => format!(
            "stop that member, run kvctl member replace {id:x}, and run the line that it prints on \
             the machine of that member"
        ),
        false => format!(
            "run kvctl member remove {id:x} and kvctl member add, and start that member with its old \
             data directory moved aside and --initial-cluster-state=existing"
        ),
    }
}

/// As [`replace`], with each command on its own line.
pub fn replace_in_lines(id: &str, name: &str, peer_urls: &str, data_dir: &str) -> String {
    let [name, peer_urls] = [name, peer_urls].map(shell_word);
    let steps = match joins_by_token() {
        true => format!(
            "Run on another member:\n  kvctl member replace {name}\n\
             Then run the line that it prints on this machine"
        ),
        false => format!(
            "Run on another member:\n  kvctl member remove {id}\n  \
             kvctl member add {name} --peer-urls={peer_urls}\n\
             Then start this member with {data_dir} moved aside and --initial-cluster-state=existing"
        ),
    };
    format!("{steps}.\n{}", with_two_voters())
}

/// Returns the error of a member that was removed.
pub fn removed() -> String {
    format!(
        "the member has been permanently removed from the cluster: to use this machine again, {}. If \
         the cluster lists a newer member on it, as after booting an old card, kvctl doctor says how to \
         replace that",
        add("NAME", "URL")
    )
}

/// Returns the error of a member that uses its old ID with another log.
pub fn lost_log() -> String {
    format!(
        "the member has already been bootstrapped, and its data, votes and acknowledged entries \
         included, is lost: {}. If it was restored from a snapshot, stop the members that still \
         have the old data, and start it again",
        replace("ID", "NAME", "URL")
    )
}

/// Returns the error of a member that runs on a copy of another one's data directory.
pub fn copied() -> String {
    format!(
        "another process already runs as this member: the data directory was copied. To add this \
         machine as a new member, move that directory aside and {}. To replace the other process, stop \
         it first",
        add("NAME", "URL")
    )
}
