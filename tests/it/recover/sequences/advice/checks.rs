//! What must be true once doctor is satisfied. None of it relies on doctor.

use std::collections::BTreeSet;

use serde_json::Value;

use super::home::Home;
use super::ledger::{self, COUNTER, Writes, writes_in};
use super::site::{BACKUPS, FILES, Machine};
use crate::join::wait;

impl Home<'_> {
    /// Waits until all machines, and no others, are members of one cluster with all its voters. Returns those.
    pub(super) fn wait_until_whole(&mut self) -> Vec<Machine> {
        assert!(self.dead.is_empty(), "doctor is satisfied, although {:?} is dead", self.dead);
        wait("all machines are in one cluster without further help", || self.voters_if_whole())
    }

    fn voters_if_whole(&mut self) -> Option<Vec<Machine>> {
        let mut leaders = BTreeSet::new();
        let mut voters = Vec::new();
        for machine in self.alive() {
            let listing: Value = self.site.run(machine, "kvctl endpoint status -w json").json()?;
            let status = &listing[0]["Status"];
            leaders.insert(status["leader"].as_u64()?);
            if status["isLearner"] != true {
                voters.push(machine);
            }
        }
        let members: Value = self.site.run(voters.first()?, "kvctl member list -w json").json()?;
        let is_whole = leaders.len() == 1
            && voters.len() == self.story.shape.voters()
            && members["members"].as_array()?.len() == self.alive().len();
        is_whole.then_some(voters)
    }

    pub(super) fn check_writes(&mut self) {
        self.write_surely(1);
        let last = self.write_surely(1);
        wait("all members have the same writes", || {
            self.look_at_copies(&self.alive());
            let distinct: BTreeSet<&Writes> = self.ledger.copies.values().collect();
            (distinct.len() == 1 && distinct.first()?.contains(&last)).then_some(())
        });

        let present = &self.ledger.copies["pi1"];
        let offered: Writes =
            std::mem::take(&mut self.ledger.offers).into_values().flatten().collect();
        let lost = &(&self.ledger.owed - present) - &offered;
        assert!(lost.is_empty(), "writes {lost:?} are lost, and no printed command gets them");
        self.ledger.owed = &self.ledger.owed & present;
    }

    /// Ends the story, because it stops the members, which archives the rest of their WALs.
    pub(super) fn check_backups(&mut self, voter: Machine) {
        let response: Value = self.site.run(voter, "kvctl get key -w json").json().unwrap();
        let cluster = format!("{:x}", response["header"]["cluster_id"].as_u64().unwrap());
        wait("the cluster has a backup", || {
            let listing = self.site.run(voter, &format!("kvd restore {BACKUPS} --list"));
            listing.text.contains(&cluster).then_some(())
        });
        self.write_surely(2);
        let live = self.site.run(voter, "kvctl export '' 2>/dev/null").expect_success();
        for machine in self.alive() {
            self.site.run(machine, "systemctl stop kvd").expect_success();
        }

        let command = format!("kvd restore {BACKUPS} --cluster {cluster}");
        let restored =
            ledger::restore(self.site, voter, &command).unwrap_or_else(|why| panic!("{why}"));
        assert_eq!(writes_in(&restored), writes_in(&live), "a restore differs from the live store");
        assert!(restored == live, "a restore has other values than the live store");
    }

    pub(super) fn check_history(&mut self, voter: Machine) {
        // A member that gets its data from elsewhere begins a new history.
        let was_rebuilt =
            ["# kvd recover", "# kvd restore"].iter().any(|it| self.transcript.contains(it));
        let may_have_gap = was_rebuilt || self.alive().len() > 1;
        for write in self.ledger.owed.iter().step_by(7) {
            let revision = self.ledger.acknowledged[write];
            let get = format!("kvctl get {COUNTER} --at {revision} --print-value-only");
            let output = self.site.run(voter, &get);
            let is_right = match output.is_success {
                true => output.text.trim() == write.to_string(),
                false => may_have_gap && output.text.contains("history"),
            };
            assert!(is_right, "{get} should print {write} or name a gap: {}", output.text);
        }
    }

    pub(super) fn lost_phone_gets_in(&mut self, voter: Machine) -> bool {
        let get = format!(
            "kvctl get key --endpoints https://127.0.0.1:2379 --cacert /var/lib/kvd/pki/ca.crt \
             --cert {FILES}/lost/phone.crt --key {FILES}/lost/phone.key"
        );
        self.site.run(voter, &get).is_success
    }

    /// `was_recorded` is false if mishaps have destroyed every trace of the revocation.
    pub(super) fn check_revocation(&mut self, voter: Machine, was_recorded: bool) {
        if !self.lost_phone_gets_in(voter) {
            return;
        }
        let is_kept = self.ledger.owed.contains(&self.write_after_revocation);
        assert!(!is_kept, "the lost phone gets in, although later writes have survived");
        let is_named = ["remain valid: phone", "kvctl cert list"]
            .iter()
            .any(|it| self.transcript.contains(it));
        assert!(
            is_named || !was_recorded,
            "the lost phone gets in, and nothing has warned of that"
        );
    }
}
