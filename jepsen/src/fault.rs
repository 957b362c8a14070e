//! Faults that can be injected into a running cluster, and random schedules of them.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use harness::Target;
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use serde::{Deserialize, Serialize};

/// Maximum number of faults in a round.
const STEPS_MAX: usize = 8;
/// Maximum number of draws until a fault is of a wanted kind.
const DRAWS_MAX: usize = 1000;
/// Minimum number of members for [`Fault::Bridge`] and [`Fault::Ring`]. With fewer, one side of a
/// bridge is a single member, and a ring of three is a full mesh.
const RING_MEMBERS_MIN: usize = 5;
/// Range of the pauses of [`Fault::PauseFor`], in ms.
const PAUSE_MS: std::ops::Range<f64> = 100.0..60_000.0;

/// Fault in a running cluster. Members are given by their index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Fault {
    Kill(usize),
    /// Kills all members but this one.
    KillMost(usize),
    KillAll,
    /// The member loses power, and with it all data that was not flushed to its disk.
    PowerCut(usize),
    PowerCutAll,
    /// Stops the member with SIGTERM and starts it at once.
    Restart(usize),
    /// Restarts all running members, one after the other.
    RestartEach,
    /// Restarts the member as another version.
    SwitchVersion(usize),
    Pause(usize),
    /// Pauses the member for this many ms.
    PauseFor(usize, u64),
    /// Cuts the member off from all others, in both directions.
    CutOff(usize),
    /// Cuts the member off and reconnects it, several times.
    Flap(usize),
    /// Drops what the first member sends to the second.
    Cut(usize, usize),
    /// Drops all that the others send to the member, but not what it sends.
    DropIncoming(usize),
    /// Drops all that the member sends to the others, but not what they send.
    DropOutgoing(usize),
    /// Splits the others into two halves that are connected only through this member; needs five
    /// members or more.
    Bridge(usize),
    /// Splits the cluster into two halves. With an odd number of members, this one is in the larger
    /// half.
    Halves(usize),
    /// Connects each member only with the one before and the one after it; needs five members or
    /// more.
    Ring,
    /// Closes all connections of the member, which may open new ones.
    ResetConnections(usize),
    /// Delays all that the member sends and receives.
    Delay(usize),
    /// Corrupts some of the bytes that the member sends and receives.
    CorruptBytes(usize),
    /// Drops some of the member's packets.
    Loss(usize),
    /// Duplicates some of the member's packets.
    Duplicate(usize),
    /// Reorders the member's packets.
    Reorder(usize),
    /// Each fsync of the member takes 100 ms longer, and its other system calls are slow as well.
    SlowDisk(usize),
    /// The member's fsyncs hang.
    StuckDisk(usize),
    /// The first write of each of the member's threads fails with EIO.
    BadWrite(usize),
    /// The first fsync of each of the member's threads fails with EIO.
    BadSync(usize),
    /// The first write of each of the member's threads fails with ENOSPC.
    FullWrite(usize),
    /// The first fsync of each of the member's threads fails with ENOSPC.
    FullSync(usize),
    /// Kills the member, and flips some bits of its log or truncates it.
    BadLog(usize),
    /// Kills the member, and restores its files of some time before.
    OldData(usize),
    /// Shifts the member's clock by this many hours.
    Clock(usize, i32),
    /// Makes the member's clock run this many percent too fast, or too slow if negative.
    Drift(usize, i32),
    /// Gives the member a new certificate, and closes its connections so that it is used.
    RenewCertificate(usize),
    /// Removes the member, deletes its data and adds it again.
    Replace(usize),
    /// Like `Replace`, but the member joins as a learner and gets its vote when it has caught up.
    ReplaceAsLearner(usize),
    /// Deletes the member's data, and replaces it with `kvd join`. The other faults go on meanwhile.
    Rejoin(usize),
    MoveLeader(usize),
    /// Raises the NOSPACE alarm, and disarms it soon.
    Alarm(usize),
    /// Runs an operator's maintenance on the member: defragmentation, a snapshot, a hash of all
    /// keys.
    Maintain(usize),
}

/// Properties of a cluster that decide which faults are possible.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClusterCapabilities {
    pub(crate) members: usize,
    pub(crate) target: Target,
    pub(crate) has_packets: bool,
    /// True if the members' power can be cut.
    pub(crate) has_disks: bool,
    pub(crate) has_certificates: bool,
    pub(crate) has_versions: bool,
    /// True if `kvd init` and `kvd join` have set up the members.
    pub(crate) has_tokens: bool,
}

impl ClusterCapabilities {
    /// Allows every fault.
    pub(crate) const ANY: Self = Self {
        members: usize::MAX,
        target: Target::Kvd,
        has_packets: true,
        has_disks: true,
        has_certificates: true,
        has_versions: true,
        has_tokens: true,
    };

    /// True if the fault is possible in such a cluster.
    pub(crate) fn allows(self, fault: Fault) -> bool {
        match fault {
            Fault::PowerCut(_) | Fault::PowerCutAll => self.has_disks,
            Fault::SwitchVersion(_) => self.has_versions,
            Fault::Bridge(_) | Fault::Ring => self.members >= RING_MEMBERS_MIN,
            Fault::Loss(_) | Fault::Duplicate(_) | Fault::Reorder(_) => self.has_packets,
            Fault::Rejoin(_) => self.has_tokens,
            Fault::RenewCertificate(_) => self.has_certificates,
            // etcd does not detect corrupted bytes, and its members crash because of them. Its
            // files are never damaged. Go reads the time directly from the kernel, so the clock of
            // etcd cannot be changed.
            Fault::CorruptBytes(_)
            | Fault::BadLog(_)
            | Fault::OldData(_)
            | Fault::Clock(..)
            | Fault::Drift(..) => self.target == Target::Kvd,
            _ => true,
        }
    }
}

impl Fault {
    fn draw(rng: &mut StdRng, capabilities: ClusterCapabilities) -> Self {
        let mut members: Vec<usize> = (0..capabilities.members).collect();
        members.shuffle(rng);
        let (one, other) = (members[0], members[1]);
        let hours = *[-9000, -3, 1, 700].choose(rng).expect("there are some");
        let percent = *[-50, -5, 5, 100].choose(rng).expect("there are some");
        // Log-uniform: short pauses are as likely as long ones.
        let doze = rng.random_range(PAUSE_MS.start.ln()..PAUSE_MS.end.ln()).exp() as u64;
        let faults = [
            (16, Self::Kill(one)),
            (4, Self::KillMost(one)),
            (4, Self::KillAll),
            (8, Self::PowerCut(one)),
            (4, Self::PowerCutAll),
            (8, Self::Restart(one)),
            (3, Self::RestartEach),
            (12, Self::SwitchVersion(one)),
            (13, Self::Pause(one)),
            (2, Self::PauseFor(one, doze)),
            (9, Self::CutOff(one)),
            (5, Self::Flap(one)),
            (7, Self::Cut(one, other)),
            (6, Self::DropIncoming(one)),
            (6, Self::DropOutgoing(one)),
            (6, Self::Bridge(one)),
            (5, Self::Halves(one)),
            (4, Self::Ring),
            (5, Self::ResetConnections(one)),
            (6, Self::Delay(one)),
            (8, Self::CorruptBytes(one)),
            (7, Self::Loss(one)),
            (3, Self::Duplicate(one)),
            (5, Self::Reorder(one)),
            (5, Self::SlowDisk(one)),
            (3, Self::StuckDisk(one)),
            (2, Self::BadWrite(one)),
            (2, Self::BadSync(one)),
            (2, Self::FullWrite(one)),
            (2, Self::FullSync(one)),
            (3, Self::BadLog(one)),
            (3, Self::OldData(one)),
            (4, Self::Clock(one, hours)),
            (3, Self::Drift(one, percent)),
            (8, Self::RenewCertificate(one)),
            (3, Self::Replace(one)),
            (3, Self::ReplaceAsLearner(one)),
            (40, Self::Rejoin(one)),
            (7, Self::MoveLeader(one)),
            (3, Self::Alarm(one)),
            (5, Self::Maintain(one)),
        ];
        let weight =
            |(weight, fault): &(u32, Self)| if capabilities.allows(*fault) { *weight } else { 0 };
        faults.choose_weighted(rng, weight).expect("some weigh something").1
    }

    /// Returns the name of the fault, without its arguments.
    pub(crate) fn kind(self) -> String {
        let text = format!("{self:?}");
        text.split_once('(').map_or(text.clone(), |(kind, _)| kind.to_owned())
    }

    /// Returns the member that must be running, and not paused, for this fault.
    pub(crate) fn running_member(self) -> Option<usize> {
        match self {
            Self::Kill(member)
            | Self::PowerCut(member)
            | Self::Restart(member)
            | Self::SwitchVersion(member)
            | Self::Pause(member)
            | Self::PauseFor(member, _)
            | Self::SlowDisk(member)
            | Self::StuckDisk(member)
            | Self::BadWrite(member)
            | Self::BadSync(member)
            | Self::FullWrite(member)
            | Self::FullSync(member) => Some(member),
            _ => None,
        }
    }

    /// True if all other faults are healed first: an operator does this only in a healthy cluster.
    pub(crate) fn heals_first(self) -> bool {
        matches!(
            self,
            Self::Replace(_) | Self::ReplaceAsLearner(_) | Self::BadLog(_) | Self::OldData(_)
        )
    }

    /// True if the fault is over once it was injected, with nothing left to heal.
    pub(crate) fn is_transient(self) -> bool {
        matches!(
            self,
            Self::Restart(_)
                | Self::RestartEach
                | Self::SwitchVersion(_)
                | Self::PauseFor(..)
                | Self::Flap(_)
                | Self::ResetConnections(_)
                | Self::BadLog(_)
                | Self::OldData(_)
                | Self::RenewCertificate(_)
                | Self::Replace(_)
                | Self::ReplaceAsLearner(_)
                | Self::MoveLeader(_)
                | Self::Alarm(_)
                | Self::Maintain(_)
        )
    }
}

/// Fault, with its delay after the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ScheduledFault {
    after_ms: u64,
    pub(crate) fault: Fault,
}

impl ScheduledFault {
    pub(crate) fn after(&self) -> Duration {
        Duration::from_millis(self.after_ms)
    }
}

/// Draws the schedule of a round, with faults of these kinds.
pub(crate) fn draw_steps(
    rng: &mut StdRng,
    capabilities: ClusterCapabilities,
    kinds: &FaultKinds,
) -> Vec<ScheduledFault> {
    let count = rng.random_range(1..=STEPS_MAX);
    let mut steps = Vec::new();
    for _ in 0..count {
        let after_ms = rng.random_range(0..2000);
        let drawn = (0..DRAWS_MAX).map(|_| Fault::draw(rng, capabilities));
        let wanted = drawn.into_iter().find(|fault| kinds.include(*fault));
        steps.extend(wanted.map(|fault| ScheduledFault { after_ms, fault }));
    }
    steps
}

/// Writes the schedule of a round as JSON, one line for each fault.
pub(crate) fn save_steps(path: &Path, steps: &[ScheduledFault]) -> Result<()> {
    let line = |step| Ok(serde_json::to_string(step)? + "\n");
    let text: String = steps.iter().map(line).collect::<Result<_>>()?;
    fs::write(path, text).with_context(|| format!("write {}", path.display()))
}

/// Reads a schedule that [`save_steps`] wrote. Fails if the cluster does not allow one of its
/// faults.
pub(crate) fn load_steps(
    path: &Path,
    capabilities: ClusterCapabilities,
) -> Result<Vec<ScheduledFault>> {
    let text = fs::read_to_string(path).with_context(|| format!("read {}", path.display()))?;
    let parse = |(number, line)| {
        let location = format!("line {number} of {}", path.display());
        let step: ScheduledFault = serde_json::from_str(line)
            .with_context(|| format!("{location} is not that of a schedule"))?;
        ensure!(
            capabilities.allows(step.fault),
            "{location}: this run does not support the fault {:?}",
            step.fault
        );
        Ok(step)
    };
    (1..).zip(text.lines()).map(parse).collect()
}

#[derive(Args, Debug, Default)]
pub(crate) struct FaultKinds {
    /// Kind of fault to leave out, as named in the result; may be repeated
    #[arg(long, value_name = "KIND")]
    pub(crate) without: Vec<String>,
    /// Inject only this kind of fault; may be repeated
    #[arg(long, value_name = "KIND", conflicts_with = "without")]
    pub(crate) only: Vec<String>,
}

impl FaultKinds {
    pub(crate) fn include(&self, fault: Fault) -> bool {
        let kind = fault.kind();
        !self.without.contains(&kind) && (self.only.is_empty() || self.only.contains(&kind))
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    fn steps(seed: u64, capabilities: ClusterCapabilities) -> Vec<ScheduledFault> {
        let kinds = FaultKinds::default();
        let mut rng = StdRng::seed_from_u64(seed);
        (0..500).flat_map(|_| draw_steps(&mut rng, capabilities, &kinds)).collect()
    }

    const PLAIN: ClusterCapabilities = ClusterCapabilities {
        members: 3,
        target: Target::Kvd,
        has_packets: false,
        has_disks: false,
        has_certificates: false,
        has_versions: false,
        has_tokens: false,
    };

    #[test]
    fn only_possible_faults_are_drawn() {
        let kinds = |capabilities| {
            let mut kinds: Vec<String> =
                steps(7, capabilities).iter().map(|step| step.fault.kind()).collect();
            kinds.sort();
            kinds.dedup();
            kinds
        };
        let plain = kinds(PLAIN);
        let all = kinds(ClusterCapabilities {
            members: 5,
            has_packets: true,
            has_disks: true,
            has_certificates: true,
            has_versions: true,
            ..PLAIN
        });
        let more: Vec<_> = all.iter().filter(|kind| !plain.contains(kind)).collect();
        let possible = "Bridge Duplicate Loss PowerCut PowerCutAll RenewCertificate Reorder Ring \
                        SwitchVersion";
        assert_eq!(more, possible.split(' ').collect::<Vec<_>>());
        assert!(plain.iter().all(|kind| all.contains(kind)));
    }

    #[test]
    fn a_saved_schedule_is_read_back() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("schedule");
        let steps = steps(3, PLAIN);
        save_steps(&path, &steps).unwrap();
        assert_eq!(load_steps(&path, PLAIN).unwrap(), steps);
        for invalid in ["{}", r#"{"after_ms":5,"fault":{"Loss":0}}"#] {
            let text = format!("{{\"after_ms\":5,\"fault\":{{\"Kill\":0}}}}\n{invalid}\n");
            fs::write(&path, text).unwrap();
            let error = format!("{:#}", load_steps(&path, PLAIN).unwrap_err());
            assert!(error.contains("line 2"), "{error}");
        }
    }
}
