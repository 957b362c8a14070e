//! Makes numbered writes with compare-and-swap, and keeps track of which ones the cluster still owes.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::site::{BACKUPS, Machine, Site};

/// Each write sets this key to its number, and adds a key of its own.
pub(super) const COUNTER: &str = "counter";
const PREFIX: &str = "written/";
/// At most two writes begin in one page of the WAL.
const VALUE_BYTES: usize = 2100;

pub(super) type Writes = BTreeSet<u32>;

#[derive(Default)]
pub(super) struct Ledger {
    last_number: u32,
    counter_revision: i64,
    /// The revision of each acknowledged write.
    pub(super) acknowledged: BTreeMap<u32, i64>,
    /// The acknowledged writes of which every mishap has left a copy.
    pub(super) owed: Writes,
    /// What each machine was last known to have.
    pub(super) copies: BTreeMap<Machine, Writes>,
    /// The commands that kvd has printed for writes that are given up, with what each would get.
    pub(super) offers: BTreeMap<String, Writes>,
}

impl Ledger {
    /// Writes through the machine's own member, as an API server does. Returns the write if it is acknowledged.
    pub(super) fn write(&mut self, site: &mut Site, machine: Machine) -> Option<u32> {
        loop {
            self.last_number += 1;
            let number = self.last_number;
            let transaction = format!(
                "mod(\"{COUNTER}\") = \"{}\"\n\nput {COUNTER} {number}\nput {PREFIX}{number} {}\n\nget {COUNTER}\n",
                self.counter_revision,
                "v".repeat(VALUE_BYTES)
            );
            let command = format!("kvctl txn -w json {BRIEFLY} <<<'{transaction}'");
            let response: Value = site.run(machine, &command).json()?;

            if response["succeeded"] == true {
                self.counter_revision = response["header"]["revision"].as_i64().unwrap();
                self.acknowledged.insert(number, self.counter_revision);
                self.owed.insert(number);
                return Some(number);
            }
            let read = response["responses"][0]["Response"].as_object().unwrap().values().next();
            self.counter_revision = read.unwrap()["kvs"][0]["mod_revision"].as_i64().unwrap_or(0);
        }
    }

    /// Notes what the machine has, if its member answers.
    pub(super) fn look_at(&mut self, site: &mut Site, machine: Machine) {
        let command = format!("kvctl get {PREFIX} --prefix --keys-only --consistency s {BRIEFLY}");
        let listing = site.run(machine, &command);
        if listing.is_success {
            self.copies.insert(machine, writes_in(&listing.text));
        }
    }

    /// Forgets the writes that may touch the last pages of the machine's WAL, and the one whose commit
    /// was recorded there.
    pub(super) fn lose_pages(&mut self, machine: Machine, pages: usize) {
        let copy = self.copies.entry(machine).or_default();
        for _ in 0..2 * pages + 2 {
            copy.pop_last();
        }
    }

    /// Releases the cluster from the writes that no machine and no backup has any more.
    pub(super) fn write_off_destroyed(&mut self, site: &mut Site) {
        let mut remaining: Writes = self.copies.values().flatten().copied().collect();
        if !self.owed.is_subset(&remaining) {
            let backups = restore(site, "pi1", &format!("kvd restore {BACKUPS}"));
            remaining.extend(writes_in(&backups.unwrap_or_default()));
        }
        self.owed.retain(|write| remaining.contains(write));
    }
}

const BRIEFLY: &str = "--dial-timeout 1s --command-timeout 1s";

/// Returns the writes whose keys a listing or an export has.
pub(super) fn writes_in(text: &str) -> Writes {
    let number = |rest: &str| rest.split(|it: char| !it.is_ascii_digit()).next()?.parse().ok();
    text.split(PREFIX).skip(1).filter_map(number).collect()
}

/// Returns the export of what a `kvd restore` command would restore, or its error.
pub(super) fn restore(site: &mut Site, machine: Machine, command: &str) -> Result<String, String> {
    let file = site.unused_file();
    let output = site.run(machine, &format!("{command} --output {file}"));
    if output.is_success { Ok(export_file(site, machine, &file)) } else { Err(output.text) }
}

pub(super) fn export_file(site: &mut Site, machine: Machine, file: &str) -> String {
    site.run(machine, &format!("kvctl export '' --from-backup {file} 2>/dev/null")).expect_success()
}
