//! What happens to a cluster. The operator knows none of it.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};

use super::site::{MACHINES, Machine};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    One,
    OneWithStandby,
    Three,
}

impl Shape {
    pub(super) fn machines(self) -> &'static [Machine] {
        match self {
            Self::One => &MACHINES[..1],
            Self::OneWithStandby => &MACHINES[..2],
            Self::Three => &MACHINES,
        }
    }

    pub(super) fn voters(self) -> usize {
        if self == Self::Three { 3 } else { 1 }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Harm {
    /// The last page of the WAL has garbage.
    Torn,
    /// The first entry after a backup has garbage, so the entries that remain show no break in the archive.
    TornAtBackup,
    /// The last pages of the WAL look as if they had never been written.
    Dropped,
    FullDisk,
    Dead,
    OldImage,
    LostSettings,
}

/// Which machines lose power, besides those that are harmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outage {
    Local,
    Blackout,
    /// The harmed machines have time to elect a leader before the others are back.
    BlackoutWithSlowBoot,
}

/// When an event follows the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Timing {
    /// As soon as the member that was harmed last has recorded its repair.
    DuringSelfRepair,
    /// Once the operator has set up one machine again.
    DuringManualRepair,
    Afterwards,
}

#[derive(Clone, Debug)]
pub(super) struct Event {
    pub(super) timing: Timing,
    pub(super) outage: Outage,
    pub(super) mishaps: Vec<(Machine, Harm)>,
}

#[derive(Clone, Debug)]
pub(super) struct Story {
    /// Decides the operator's choices.
    pub(super) seed: u64,
    pub(super) shape: Shape,
    /// If false, the backups lack the last writes, so that only members have those.
    pub(super) archives_promptly: bool,
    /// If true, the operator asks doctor again after each machine that was set up.
    pub(super) is_forgetful: bool,
    pub(super) events: Vec<Event>,
}

impl Story {
    pub(super) fn of(shape: Shape) -> Self {
        Self { seed: 0, shape, archives_promptly: false, is_forgetful: false, events: Vec::new() }
    }

    pub(super) fn then(
        mut self,
        timing: Timing,
        outage: Outage,
        mishaps: &[(Machine, Harm)],
    ) -> Self {
        self.events.push(Event { timing, outage, mishaps: mishaps.to_vec() });
        self
    }

    pub(super) fn draw(seed: u64) -> Self {
        use Harm::{Dead, Dropped, FullDisk, LostSettings, OldImage, Torn};
        let random = &mut StdRng::seed_from_u64(seed);
        let shape = pick(random, &[Shape::One, Shape::OneWithStandby, Shape::Three, Shape::Three]);
        let mut story = Self {
            seed,
            archives_promptly: random.random(),
            is_forgetful: random.random(),
            ..Self::of(shape)
        };

        for _ in 0..pick(random, &[1, 2, 2, 3, 3]) {
            let machine = pick(random, shape.machines());
            let harm = pick(
                random,
                &[Torn, Torn, Dropped, Dropped, FullDisk, Dead, OldImage, LostSettings],
            );
            let timing = match story.events.last_mut() {
                Some(event) if random.random() => {
                    event.mishaps.push((machine, harm));
                    continue;
                }
                Some(_) => pick(
                    random,
                    &[Timing::DuringSelfRepair, Timing::DuringManualRepair, Timing::Afterwards],
                ),
                None => Timing::Afterwards,
            };
            let outage =
                pick(random, &[Outage::Local, Outage::Blackout, Outage::BlackoutWithSlowBoot]);
            story = story.then(timing, outage, &[(machine, harm)]);
        }
        story
    }
}

fn pick<T: Copy>(random: &mut StdRng, choices: &[T]) -> T {
    *choices.choose(random).unwrap()
}
