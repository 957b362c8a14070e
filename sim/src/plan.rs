//! What a seed stands for: the cluster, its workload and its faults.
//!
//! Each plan has only some kinds of faults, and its own sizes of caches and files. Many different
//! plans reach more states than one plan with everything.

use std::fmt;
use std::time::Duration;

use os::{Crash, LinkFault};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use store::Thresholds;

/// Time for which clients run and faults happen.
pub const FAULT_TIME: Duration = Duration::from_secs(60);
/// Long enough for a leader to notice its disk, and to resign.
const HUNG_DISK_TIME: Duration = Duration::from_secs(20);
/// Long enough for the leader to hand over at the longest election timeout, and for a failed attempt.
const FIREWALL_TIME: Duration = Duration::from_secs(35);
const FAULTS: std::ops::RangeInclusive<usize> = 4..=16;
/// Number of members from which one may lose its data, or be down during an election.
pub const REDUNDANT_MEMBERS: usize = 3;

#[derive(Clone, Debug)]
pub struct Plan {
    pub seed: u64,
    pub machines: Vec<MachinePlan>,
    /// The members with the lowest indices found the cluster. The others are added.
    pub founders: usize,
    pub workload: Workload,
    /// Pause of a client between two operations.
    pub client_pause: Duration,
    pub settings: Settings,
    /// By time.
    pub faults: Vec<PlannedFault>,
}

#[derive(Clone, Copy, Debug)]
pub struct MachinePlan {
    /// At most 1, the speed of the clients' clock: a member with a faster clock ends leases early.
    pub clock_speed: f64,
    pub starts_in_1970: bool,
    /// Longest sync without a fault.
    pub sync_time: Duration,
    pub leader_priority: i32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    Mixed,
    Append,
    Kubernetes,
    Leases,
    Auth,
}

/// Settings of all members. The sizes are so small that a run has checkpoints, snapshots and new
/// files of the log.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    pub log_segment_bytes: u64,
    pub recent_bytes_max: usize,
    pub cache_bytes: usize,
    pub snapshot_entries: u64,
    /// The election timeout is five heartbeats, and at least a second.
    pub heartbeat_millis: u64,
    pub pre_vote: bool,
    pub makes_backups: bool,
    /// If true, no damage may need an operator.
    pub self_repair: bool,
    /// 0 for none.
    pub scrub_seconds: u64,
    pub thresholds: Thresholds,
}

#[derive(Clone, Copy, Debug)]
pub struct PlannedFault {
    /// Position in the whole plan, from 1, by which `--only` names it.
    pub number: usize,
    pub at: Duration,
    pub duration: Duration,
    pub target: Target,
    pub fault: Fault,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The member that leads when the fault begins.
    Leader,
    Member(usize),
    All,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// At once, or after this many operations of the disk. The member stays down for the duration.
    Crash(Crash, Option<u32>),
    /// SIGTERM.
    Stop,
    /// SIGSTOP.
    Pause,
    /// A fault of the links between the target and other members.
    Link(LinkFault, Links),
    /// The connections of the target are reset again and again.
    ResetConnections,
    /// Each sync takes up to this time.
    SlowDisk(Duration),
    /// A sync takes as long as the fault. Unless `power_cut` is `None`, it never ends.
    Stall {
        power_cut: Option<PowerCut>,
    },
    /// The disk has only this many bytes free.
    FullDisk(usize),
    /// A bit of the engine's files flips while the member runs. It is killed after the duration.
    DamageEngine,
    /// The wall clock jumps by this many seconds, back to 1970 at most.
    ClockJump(i64),
    MoveLeader,
    /// The member is removed, and added again after the duration. If it is not in the cluster, it
    /// is added.
    Replace {
        as_learner: bool,
    },
    LoseData(DataLoss),
    /// A second machine starts on a copy of the target's disk.
    CopyDisk {
        reaches_original: bool,
    },
    /// Without other faults, an old image of a follower's disk is put back. The follower must notice it.
    OldImageOfFollower,
    /// Without other faults, the leader dies while each sync takes this time. A new leader must commit.
    SlowElection(Duration),
    /// Without other faults, the syncs of the target hang. Writes at the other members must go on.
    HungDisk,
    /// Without other faults, the other members cannot open connections to the target. A majority must serve.
    Firewall {
        /// Their established connections to it are lost, too.
        resets: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PowerCut {
    OfTarget,
    OfAll,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Links {
    From,
    To,
    Both,
    /// Both directions between the target and the next member only.
    Neighbour,
    /// Both directions between the target with the next member, and the others.
    Pair,
}

/// Ways in which a disk loses data that it has acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataLoss {
    /// It ignores syncs for the duration, and then the power is cut.
    IgnoredSyncs,
    /// An image from the start of the duration is put back.
    OldImage,
    /// A power cut after this many operations leaves sectors that are written in part.
    TornSectors(u32),
    /// A bit flips in the log or in a snapshot file.
    DamagedByte,
    /// A bit flips in the log, and the power is cut before a scrub can find it.
    DamagedLog,
}

impl Fault {
    /// True if Raft does not tolerate the fault. All such faults of a plan are at one member.
    fn breaks_raft_model(self) -> bool {
        matches!(self, Self::LoseData(_) | Self::CopyDisk { .. } | Self::OldImageOfFollower)
    }

    fn may_hit_all(self) -> bool {
        use Fault::{Crash, FullDisk, Link, ResetConnections, SlowDisk, Stop};
        matches!(self, Crash(..) | Stop | Link(..) | ResetConnections | SlowDisk(_) | FullDisk(_))
    }
}

type Draw = fn(&mut StdRng) -> Fault;

/// The kinds of faults. A plan draws from a random subset.
const KINDS: &[Draw] = &[
    |rng| Fault::Crash(Crash::Kill, operations(rng)),
    |rng| Fault::Crash(Crash::PowerCut, operations(rng)),
    |rng| Fault::Crash(Crash::PowerCut, Some(log_uniform(rng, 1, 300) as u32)),
    |_| Fault::Stop,
    |_| Fault::Pause,
    |rng| Fault::Link(LinkFault::Cut, links(rng)),
    |_| Fault::Link(LinkFault::Cut, Links::Both),
    |rng| Fault::Link(LinkFault::Loss(rng.random_range(2..50)), links(rng)),
    |rng| {
        Fault::Link(LinkFault::Delay(Duration::from_millis(log_uniform(rng, 20, 3000))), links(rng))
    },
    |_| Fault::ResetConnections,
    |rng| Fault::SlowDisk(Duration::from_millis(log_uniform(rng, 20, 10_000))),
    |rng| Fault::FullDisk(log_uniform(rng, 1, 1 << 10) as usize / 4 * 4096),
    |_| Fault::DamageEngine,
    |rng| Fault::ClockJump(pick(rng, &[-1, 1]) * log_uniform(rng, 1, 1 << 32).cast_signed()),
    |_| Fault::MoveLeader,
    |rng| Fault::Replace { as_learner: rng.random() },
    |rng| Fault::SlowElection(Duration::from_millis(rng.random_range(300..=700))),
];

/// Kinds that are only in plans with a bad disk.
const BAD_DISK_KINDS: &[Draw] = &[
    |_| Fault::LoseData(DataLoss::IgnoredSyncs),
    |_| Fault::LoseData(DataLoss::OldImage),
    |rng| Fault::LoseData(DataLoss::TornSectors(rng.random_range(0..50))),
    |_| Fault::LoseData(DataLoss::DamagedByte),
    |rng| Fault::CopyDisk { reaches_original: rng.random() },
    |_| Fault::OldImageOfFollower,
];

fn pick<T: Copy>(rng: &mut StdRng, choices: &[T]) -> T {
    *choices.choose(rng).expect("there are choices")
}

/// Draws a number so that each power of two is as likely as the next. It uses no floating-point
/// function, whose results may differ between machines.
fn log_uniform(rng: &mut StdRng, min: u64, max: u64) -> u64 {
    let power = 1 << rng.random_range(min.ilog2()..=max.ilog2());
    rng.random_range(power..2 * power).clamp(min, max)
}

fn operations(rng: &mut StdRng) -> Option<u32> {
    rng.random_bool(0.5).then(|| log_uniform(rng, 1, 300) as u32)
}

fn links(rng: &mut StdRng) -> Links {
    pick(rng, &[Links::From, Links::To, Links::Both, Links::Neighbour, Links::Pair])
}

impl Plan {
    pub fn draw(seed: u64) -> Self {
        use Workload::{Append, Auth, Kubernetes, Leases, Mixed};
        let rng = &mut StdRng::seed_from_u64(!seed);
        let members = pick(rng, &[1, 1, 2, 2, 3, 3, 3, 3, 3, 3, 3, 3, 4, 5]);
        let has_bad_disk = members >= REDUNDANT_MEMBERS && rng.random_ratio(1, 3);
        let bad_disk = has_bad_disk.then(|| rng.random_range(0..members));
        let grows = !has_bad_disk && rng.random_ratio(1, 5);
        let sync_time = Duration::from_micros(log_uniform(rng, 100, 30_000));
        let side_rng = &mut StdRng::seed_from_u64(seed.rotate_left(32));
        let mut priorities = draw_priorities(side_rng, members, 1);
        let may_hang = members >= REDUNDANT_MEMBERS && !has_bad_disk;
        let hung_disk = (may_hang && side_rng.random_ratio(1, 3)).then(|| {
            priorities = draw_priorities(side_rng, members, 3);
            draw_hung_disk(side_rng, members)
        });
        let repair_rng = &mut StdRng::seed_from_u64(seed.rotate_left(16));
        let self_repair = repair_rng.random_ratio(2, 3);
        let repaired =
            bad_disk.filter(|_| self_repair).map(|it| draw_repaired_loss(repair_rng, it));
        let firewall = may_hang.then(|| draw_firewall(seed, members)).flatten();
        Self {
            seed,
            machines: priorities
                .into_iter()
                .map(|it| MachinePlan::draw(rng, sync_time, it))
                .collect(),
            founders: if grows { rng.random_range(1..=members) } else { members },
            workload: pick(rng, &[Mixed, Mixed, Mixed, Mixed, Append, Kubernetes, Leases, Auth]),
            client_pause: Duration::from_millis(pick(
                rng,
                &[0, 500, 500, 500, 1000, 1000, 1000, 1000],
            )),
            settings: Settings {
                log_segment_bytes: pick(rng, &[64, 256, 1024]) << 10,
                recent_bytes_max: pick(rng, &[128, 256, 1024]) << 10,
                cache_bytes: pick(rng, &[0, 16, 1024]) << 10,
                snapshot_entries: log_uniform(rng, 24, 255),
                heartbeat_millis: pick(rng, &[100, 200, 200, 300, 300, 300]),
                pre_vote: rng.random_ratio(7, 8),
                makes_backups: seed % 3 == 1,
                self_repair,
                scrub_seconds: pick(repair_rng, &[0, 0, 3, 20]),
                thresholds: draw_thresholds(&mut StdRng::seed_from_u64(seed)),
            },
            faults: numbered(
                draw_faults(rng, members, bad_disk)
                    .into_iter()
                    .chain(hung_disk)
                    .chain(repaired)
                    .chain(firewall)
                    .chain(draw_stalls(seed, members)),
            ),
        }
    }

    /// Keeps the faults with these numbers.
    pub fn keep_only(&mut self, numbers: &[usize]) {
        self.faults.retain(|fault| numbers.contains(&fault.number));
    }
}

impl MachinePlan {
    fn draw(rng: &mut StdRng, sync_time: Duration, leader_priority: i32) -> Self {
        Self {
            clock_speed: pick(rng, &[1.0, 1.0, 0.9999, 0.99, 0.9]),
            starts_in_1970: rng.random_ratio(1, 6),
            sync_time: sync_time * pick(rng, &[1, 1, 1, 3]),
            leader_priority,
        }
    }
}

/// So many quarters of the plans have arbiters, and members that are preferred as leaders.
fn draw_priorities(rng: &mut StdRng, members: usize, quarters: u32) -> Vec<i32> {
    let choices: &[i32] = if rng.random_ratio(quarters, 4) { &[-1, -1, 0, 0, 1] } else { &[0] };
    (0..members).map(|_| pick(rng, choices)).collect()
}

/// A plan has none, a quarter, half or all of the thresholds tiny. One that is tiny may hide the code
/// beyond another.
fn draw_thresholds(rng: &mut StdRng) -> Thresholds {
    let tiny_quarters = pick(rng, &[0, 1, 2, 4]);
    Thresholds::draw(|default, tiny| match rng.random_ratio(tiny_quarters, 4) {
        true => log_uniform(rng, *tiny.start() as u64, *tiny.end() as u64) as usize,
        false => default,
    })
}

fn draw_faults(rng: &mut StdRng, members: usize, bad_disk: Option<usize>) -> Vec<PlannedFault> {
    let count = rng.random_range(2..=KINDS.len());
    let mut kinds: Vec<Draw> = KINDS.choose_multiple(rng, count).copied().collect();
    if bad_disk.is_some() {
        kinds.extend(BAD_DISK_KINDS.choose_multiple(rng, count.div_ceil(3)));
    }
    let mut faults = Vec::new();
    for _ in 0..rng.random_range(FAULTS) {
        let fault = pick(rng, &kinds)(rng);
        let target = match (bad_disk, fault) {
            // The member with the bad disk may stop at any time, so the others have to stay.
            (Some(_), Fault::SlowElection(_)) => continue,
            (_, Fault::SlowElection(_)) if members < REDUNDANT_MEMBERS => continue,
            (Some(member), Fault::Replace { .. }) => Target::Member(member),
            (Some(member), _) if fault.breaks_raft_model() => Target::Member(member),
            _ if fault.may_hit_all() && rng.random_ratio(1, 6) => Target::All,
            _ if rng.random_ratio(2, 5) => Target::Leader,
            _ => Target::Member(rng.random_range(0..members)),
        };
        let at = Duration::from_millis(rng.random_range(0..FAULT_TIME.as_millis() as u64));
        let duration = Duration::from_millis(log_uniform(rng, 128, 16_000));
        faults.push(PlannedFault { number: 0, at, duration, target, fault });
    }
    faults
}

fn draw_hung_disk(rng: &mut StdRng, members: usize) -> PlannedFault {
    let member = Target::Member(rng.random_range(0..members));
    let target = pick(rng, &[Target::Leader, Target::Leader, member]);
    let at = Duration::from_millis(rng.random_range(0..FAULT_TIME.as_millis() as u64 / 2));
    PlannedFault { number: 0, at, duration: HUNG_DISK_TIME, target, fault: Fault::HungDisk }
}

/// The other losses are often harmless, so each plan with a bad disk and `--self-repair` has this one.
fn draw_repaired_loss(rng: &mut StdRng, member: usize) -> PlannedFault {
    let at = Duration::from_millis(rng.random_range(0..FAULT_TIME.as_millis() as u64 / 2));
    let fault = Fault::LoseData(DataLoss::DamagedLog);
    PlannedFault { number: 0, at, duration: Duration::ZERO, target: Target::Member(member), fault }
}

/// Has random numbers of its own, so that the rest of a seed's plan does not depend on it.
fn draw_firewall(seed: u64, members: usize) -> Option<PlannedFault> {
    let rng = &mut StdRng::seed_from_u64(seed.rotate_left(16) ^ u64::from_be_bytes(*b"firewall"));
    let member = Target::Member(rng.random_range(0..members));
    let target = pick(rng, &[Target::Leader, Target::Leader, member]);
    let at = Duration::from_millis(rng.random_range(0..FAULT_TIME.as_millis() as u64 * 2 / 3));
    let fault = Fault::Firewall { resets: rng.random() };
    let planned = PlannedFault { number: 0, at, duration: FIREWALL_TIME, target, fault };
    rng.random_ratio(1, 5).then_some(planned)
}

/// The stalls are both shorter and longer than a leader's patience with its own disk and with a follower's.
fn draw_stalls(seed: u64, members: usize) -> Vec<PlannedFault> {
    let rng = &mut StdRng::seed_from_u64(seed ^ u64::from_be_bytes(*b"stalling"));
    let mut stalls = Vec::new();
    for _ in 0..pick(rng, &[0, 1, 1, 2]) {
        let member = Target::Member(rng.random_range(0..members));
        let power_cut = pick(rng, &[None, Some(PowerCut::OfTarget), Some(PowerCut::OfAll)]);
        stalls.push(PlannedFault {
            number: 0,
            at: Duration::from_millis(rng.random_range(0..FAULT_TIME.as_millis() as u64 * 3 / 4)),
            duration: Duration::from_millis(rng.random_range(2000..15_000)),
            target: pick(rng, &[Target::Leader, member]),
            fault: Fault::Stall { power_cut },
        });
    }
    stalls
}

/// Orders faults by their time, and numbers them.
fn numbered(faults: impl Iterator<Item = PlannedFault>) -> Vec<PlannedFault> {
    let mut faults: Vec<_> = faults.collect();
    faults.sort_by_key(|fault| fault.at);
    faults.into_iter().zip(1..).map(|(fault, number)| PlannedFault { number, ..fault }).collect()
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, machines, founders, workload, client_pause, settings, faults } = self;
        let members = machines.len();
        writeln!(f, "seed {seed}: {members} members, {founders} of them from the start")?;
        writeln!(f, "workload {workload:?}, with pauses of {client_pause:?}")?;
        writeln!(f, "{settings:?}")?;
        for (machine, number) in machines.iter().zip(1..) {
            writeln!(f, "n{number}: {machine:?}")?;
        }
        faults.iter().try_for_each(|fault| writeln!(f, "{fault}"))
    }
}

impl fmt::Display for PlannedFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { number, at, duration, target, fault } = self;
        write!(f, "fault {number} at {at:?} for {duration:?}: {fault:?} at ")?;
        match target {
            Target::Leader => write!(f, "the leader"),
            Target::Member(member) => write!(f, "n{}", member + 1),
            Target::All => write!(f, "all members"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn plans_have_every_size_and_every_kind_of_fault() {
        let plans: Vec<Plan> = (0..1000).map(Plan::draw).collect();
        let sizes: BTreeSet<usize> = plans.iter().map(|plan| plan.machines.len()).collect();
        assert_eq!(sizes, (1..=5).collect());
        let faults = || plans.iter().flat_map(|plan| &plan.faults);
        assert!(faults().any(|planned| planned.fault == Fault::HungDisk));
        assert!(faults().any(|planned| matches!(planned.fault, Fault::Firewall { .. })));
        for power_cut in [None, Some(PowerCut::OfTarget), Some(PowerCut::OfAll)] {
            assert!(
                faults().filter(|planned| planned.fault == Fault::Stall { power_cut }).count()
                    > 200
            );
        }
        for draw in KINDS.iter().chain(BAD_DISK_KINDS) {
            let kind = std::mem::discriminant(&draw(&mut StdRng::seed_from_u64(0)));
            assert!(faults().any(|planned| std::mem::discriminant(&planned.fault) == kind));
        }
    }

    #[test]
    fn at_most_one_member_of_three_or_more_loses_data() {
        for plan in (0..1000).map(Plan::draw) {
            let mut losses = plan.faults.iter().filter(|it| it.fault.breaks_raft_model());
            if let Some(first) = losses.next() {
                assert!(plan.founders >= REDUNDANT_MEMBERS, "{plan}");
                assert!(losses.all(|other| other.target == first.target), "{plan}");
            }
        }
    }
}
