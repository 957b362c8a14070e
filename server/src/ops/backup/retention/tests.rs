//! Runs three members with one target through weeks of schedules, restarts, outages and wrong clocks. A
//! model that knows the true time of each entry checks what the catalog says can be restored.

use std::collections::BTreeSet;

use proptest::prelude::*;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use store::LogId;

use super::*;
use crate::ops::backup::catalog::pieces_after;
use crate::ops::backup::log::pieces::{Kind, PieceEnd};
use crate::ops::backup::records::{self, Report};

const HOUR: i64 = 3600;
/// Time between two rounds, each of which writes one piece.
const STEP: i64 = HOUR / 2;
const STEPS: usize = 3 * 7 * 48;
const BEGINNING: i64 = 1_803_880_800;
const TIMELINE: Timeline = Timeline(1);

struct World {
    rng: StdRng,
    retention: Retention,
    interval: i64,
    now: i64,
    /// The error of the third member's clock. The other two are right.
    clock_error: i64,
    /// The true time of each entry, by index. Each entry has one revision.
    entries: Vec<i64>,
    /// The last entry in the target, or `None` if the members have purged their log beyond it.
    shipped: Option<u64>,
    listing: Listing,
    reports: [Report; 3],
    /// Entries that the target has had with their log, and that retention must keep during the window.
    promised: BTreeSet<u64>,
    was_last_clock_ahead: bool,
}

impl World {
    fn clock(&self, member: usize) -> i64 {
        self.now + if member == 2 { self.clock_error } else { 0 }
    }

    fn append(&mut self) -> LogId {
        self.now += 1;
        self.entries.push(self.now);
        LogId { term: 1, index: self.entries.len() as u64 - 1 }
    }

    /// Any of the members may have proposed the commands of a round.
    fn ship(&mut self) {
        let last = self.append();
        let Some(shipped) = self.shipped else { return self.back_up(0, 0) };
        let is_everywhere = self.rng.random_bool(0.5);
        let time = if is_everywhere { self.now.max(self.clock(2)) } else { self.now };
        let end = Some(PieceEnd { time, revision: last.index as i64 });
        let kind = Kind::Piece { first: shipped + 1, is_encrypted: false, end };
        self.listing.add([(TIMELINE, LogFile { last, kind })]);
        self.promised.extend(shipped + 1..=last.index);
        self.shipped = Some(last.index);
    }

    fn back_up(&mut self, member: usize, spared: usize) {
        let (last, time) = (self.append(), self.clock(member));
        let revision = last.index as i64;
        let new = BackupFile { cluster_id: 1, time, revision, bytes: 1, is_encrypted: false };
        self.listing.add([(TIMELINE, LogFile::mark_of(&new, last))]);
        self.listing.backups.push(new);
        self.listing.backups.sort_by_key(|file| std::cmp::Reverse((file.time, file.revision)));
        self.shipped.get_or_insert(last.index);
        let Verdict { kept, expired } =
            Retention { spared, ..self.retention }.apply(&self.listing, new);
        self.reports[member].files = kept;
        let mut left = Listing::default();
        left.backups = self.listing.backups.clone();
        left.backups.retain(|file| !expired.contains(&file.name()));
        let log = self.listing.log(TIMELINE).iter();
        left.add(log.filter(|it| !expired.contains(&TIMELINE.path(it))).map(|it| (TIMELINE, *it)));
        self.listing = left;
        // Two backups in a row with a clock that is ahead look like an outage. The manual says so.
        let is_ahead = time > self.now;
        if std::mem::replace(&mut self.was_last_clock_ahead, is_ahead) && is_ahead {
            let lost_until = time - self.retention.window.as_secs() as i64;
            self.promised.retain(|index| self.entries[*index as usize] > lost_until);
        }
        self.check();
    }

    fn step(&mut self, has_faults: bool) {
        self.now += STEP;
        match self.rng.random_range(0..200) {
            0 if has_faults => self.now += self.rng.random_range(1..100) * HOUR,
            1 if has_faults => self.shipped = None,
            2 | 3 if has_faults => self.clock_error = self.rng.random_range(-200..200) * HOUR,
            4 if has_faults => self.clock_error = 10 * HOUR - self.now,
            5..=9 => self.clock_error = 0,
            10..=12 => {
                let member = self.rng.random_range(0..3);
                self.back_up(member, 10);
            }
            _ => {}
        }
        self.ship();
        let member = self.rng.random_range(0..3);
        let interval = Duration::from_secs(self.interval as u64);
        if records::is_due((0..).zip(&self.reports), member as u64, interval, self.clock(member)) {
            self.back_up(member, 0);
        }
    }

    /// A restore of each promised moment in the window begins with a backup from before it, and reaches it.
    fn check(&mut self) {
        let start = self.now - self.retention.window.as_secs() as i64;
        self.promised.retain(|index| self.entries[*index as usize] >= start);
        let catalog = Catalog::new(&self.listing, self.now);
        for index in &self.promised {
            let (base, _) = catalog.at_revision(*index as i64).expect("a backup is old enough");
            let pieces = pieces_after(&self.listing, TIMELINE, base.index);
            let end = pieces.iter().fold(base.index, |end, piece| {
                if piece.continues(end) { piece.last.index } else { end }
            });
            assert!(end >= *index, "the log ends at entry {end}, before {index}");
            if let Some((backup, _)) = catalog.at_time(self.entries[*index as usize]) {
                assert!(backup.index <= *index, "{backup:?} is later than entry {index}");
            }
        }
    }
}

fn world(seed: u64, interval: i64, window: i64, keep: [usize; 3]) -> World {
    let [hourly, daily, weekly] = keep;
    let (keep, window) =
        (BackupsKept { hourly, daily, weekly }, Duration::from_secs(window as u64));
    World {
        rng: StdRng::seed_from_u64(seed),
        retention: Retention { keep, window, spared: 0, held_until: None },
        interval,
        now: BEGINNING,
        clock_error: 0,
        entries: vec![BEGINNING],
        shipped: None,
        listing: Listing::default(),
        reports: Default::default(),
        promised: BTreeSet::new(),
        was_last_clock_ahead: false,
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: std::env::var("PROPTEST_CASES").map_or(64, |cases| cases.parse().unwrap()),
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        max_shrink_iters: 0,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    #[ignore = "slow"]
    fn the_window_stays_restorable_and_the_log_stays_bounded(
        seed: u64,
        interval in prop::sample::select(vec![1, 6, 24, 72]),
        window in prop::sample::select(vec![2, 24, 48]),
        keep in prop::sample::select(vec![[0, 0, 0], [4, 7, 4], [1, 40, 2]]),
    ) {
        let mut world = world(seed, interval * HOUR, window * HOUR, keep);
        (0..STEPS).for_each(|_| world.step(true));
        world.clock_error = 0;
        (0..STEPS).for_each(|_| world.step(false));
        let oldest = world.listing.log(TIMELINE).iter().find(|file| file.is_piece()).unwrap();
        let hours = (world.now - world.entries[oldest.last.index as usize]) / HOUR;
        prop_assert!(hours <= 2 * window + 4 * (interval + 1), "the log goes back {hours} hours");
        for backup in Catalog::new(&world.listing, world.now).backups() {
            let made = world.entries[backup.file.revision as usize];
            prop_assert!(!backup.is_before(made - 2 * STEP), "{backup:?} was made at {made}");
        }
        prop_assert!(world.listing.backups.len() <= keep.iter().sum::<usize>() + 12);
    }
}
