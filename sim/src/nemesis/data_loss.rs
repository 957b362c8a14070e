//! Faults that Raft does not tolerate: disks that lose synced writes, old images, and copies.
//!
//! No system keeps its guarantees if such a member votes at the wrong moment. So the member starts
//! only after all others have applied an entry that it does not know. From then on, each guarantee
//! must hold, whatever other faults there are. The member may stop, and the operator replaces it then.
//! With `--self-repair` there is no operator, and the member also crashes during its repair.

use std::time::Duration;

use anyhow::{Result, ensure};
use os::{Crash, LinkFault};
use tokio::time::{sleep, timeout};

use super::{Nemesis, POLL_INTERVAL, RECOVERY_TIME, crash_after, sleep_during_fault, wait_until};
use crate::cluster::{DATA_DIR, Damage, End, Membership, Node};
use crate::plan::{DataLoss, FAULT_TIME};

/// Parts of the log lines with which a copy stops.
const COPY_ERRORS: [&str; 3] = ["is a copy", "was copied", "has been permanently removed"];
/// Time in which a follower without its entries must stop, while the leader stays the same.
const DETECTION_TIME: Duration = Duration::from_secs(15);
/// Time after which the leader certainly has the acknowledgement of an entry that a follower without
/// faults has applied.
const ACKNOWLEDGEMENT_TIME: Duration = Duration::from_secs(1);

/// Number of crashes during one repair, and about the operations of the disk from a start to the end of one.
const REPAIR_CRASHES_MAX: u32 = 4;
const REPAIR_OPERATIONS: u32 = 80;

/// Flips a bit in a part of the data directory, if that has any data.
pub fn damage_file(node: &Node, part: &str, damage: Damage) {
    let Some((path, offset)) = node.machine.damage_file(&format!("{DATA_DIR}/member/{part}"))
    else {
        return os::trace(&format!("== no bit flips: {part} of {} has no data", node.name));
    };
    os::trace(&format!("== a bit flips in {path} of {}, in byte {offset}", node.name));
    node.add_damage(damage);
}

impl Nemesis<'_> {
    pub async fn lose_data(&self, member: usize, loss: DataLoss, duration: Duration) {
        let _membership_guard = self.membership.lock().await;
        let node = &self.cluster.nodes[member];
        if node.has_self_repair() {
            // A disk that goes back to before its first start is empty, and that needs an operator.
            self.catch_up(None).await;
        }
        let machine = node.machine;
        let down = node.hold_down();
        node.add_damage(Damage::LostData);
        match loss {
            DataLoss::IgnoredSyncs => {
                machine.ignore_syncs(true);
                sleep_during_fault(duration).await;
                machine.crash(Crash::PowerCut);
                machine.ignore_syncs(false);
            }
            DataLoss::OldImage => {
                let image = machine.disk_image();
                sleep_during_fault(duration).await;
                machine.crash(Crash::Kill);
                machine.restore_disk(image);
            }
            DataLoss::TornSectors(operations) => {
                crash_after(node, Crash::TornPowerCut, operations, duration).await;
            }
            DataLoss::DamagedByte => {
                damage_file(node, if rand::random() { "wal" } else { "snap" }, Damage::LostData);
                sleep_during_fault(duration).await;
                machine.crash(Crash::Kill);
            }
            DataLoss::DamagedLog => {
                machine.crash(Crash::PowerCut);
                damage_file(node, "wal", Damage::LostData);
            }
        }
        self.catch_up(Some(member)).await;
        drop(down);
        self.disturb_repair(member).await;
    }

    /// With `--self-repair`, crashes a member at random steps of its start and its repair, and then waits
    /// until it votes again.
    async fn disturb_repair(&self, member: usize) {
        let node = &self.cluster.nodes[member];
        if !node.has_self_repair() {
            return;
        }

        for _ in 0..rand::random_range(0..=REPAIR_CRASHES_MAX) {
            let kind = if rand::random() { Crash::Kill } else { Crash::PowerCut };
            let operations = rand::random_range(0..REPAIR_OPERATIONS);
            // The steps at the other members have no operations of this disk.
            let latest = Duration::from_millis(rand::random_range(0..3000));
            crash_after(node, kind, operations, latest).await;
        }
        self.catch_up(None).await;
        // A learner refuses it.
        while self.try_commit(member).await.is_err() {
            sleep(POLL_INTERVAL).await;
        }
    }

    pub async fn restore_old_follower_image(&self, member: usize) -> Result<()> {
        let _membership_guard = self.membership.lock().await;
        let node = &self.cluster.nodes[member];
        self.catch_up(None).await;
        let (image, leader) = (node.machine.disk_image(), self.cluster.last_leader());
        self.catch_up(None).await;
        sleep(ACKNOWLEDGEMENT_TIME).await;
        let is_follower = leader.is_some_and(|(_, leader)| leader != member);
        if !is_follower || node.membership.get() == Membership::Failed {
            os::trace("== the fault is skipped: the member is no follower");
            return Ok(());
        }
        let down = node.hold_down();
        node.add_damage(Damage::LostData);
        node.machine.crash(Crash::Kill);
        node.machine.restore_disk(image);
        self.catch_up(Some(member)).await;
        let noticed_before = node.noticed_losses.get();
        drop(down);
        let has_failed = wait_until(|| node.noticed_losses.get() > noticed_before);
        ensure!(
            timeout(DETECTION_TIME, has_failed).await.is_ok()
                || self.cluster.last_leader() != leader,
            "a member without entries that it has acknowledged continues: {} runs on an old image \
             for {DETECTION_TIME:?}",
            node.name
        );
        self.disturb_repair(member).await;
        Ok(())
    }

    /// The copy must stop, at the latest when the other faults have ended.
    pub async fn copy_disk(&self, member: usize, reaches_original: bool) -> Result<()> {
        let membership_guard = self.membership.lock().await;
        let original = &self.cluster.nodes[member];
        self.catch_up(None).await;
        let damage = original.damage.get();
        let copy = self.cluster.copy(member, original.machine.disk_image());
        self.catch_up(None).await;
        let _cut = (!reaches_original)
            .then(|| copy.machine.add_link_fault(original.machine, LinkFault::Cut));
        drop(membership_guard);
        let process = copy.start(&self.cluster.ledger);
        let limit = FAULT_TIME.saturating_sub(os::elapsed()) + 2 * RECOVERY_TIME;
        let has_ended = timeout(limit, wait_until(|| process.exit().is_some())).await.is_ok();
        ensure!(has_ended, "a copy of a member continues: {}", original.name);
        // The original may have been damaged before, or replaced meanwhile.
        let end = End::of(process);
        let has_cause =
            end.is_permanent() && COPY_ERRORS.iter().any(|text| end.cause_contains(text));
        ensure!(has_cause || end.is_caused_by(damage), "a copy ends for another cause: it {end}");
        Ok(())
    }
}
