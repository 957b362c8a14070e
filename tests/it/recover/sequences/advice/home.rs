//! A cluster with a past, and the mishaps that befall it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::time::{Duration, Instant};

use super::ledger::{self, Ledger, Writes};
use super::site::{BACKUPS, FILES, Machine, Site};
use super::story::{Event, Harm, Outage, Shape, Story};
use crate::join::wait;

const PAGE_BYTES: usize = 4096;
const DROPPED_PAGES: usize = 3;
/// Time after which a story goes on without something that may never happen.
const PATIENCE: Duration = Duration::from_secs(8);

pub(super) struct Home<'a> {
    pub(super) site: &'a mut Site,
    pub(super) story: &'a Story,
    pub(super) ledger: Ledger,
    pub(super) dead: BTreeSet<Machine>,
    /// What the images of the cards have.
    imaged: Writes,
    /// The first write after the lost phone's certificate was revoked.
    pub(super) write_after_revocation: u32,
    /// Each machine's record of its repairs before the last mishap.
    repairs: BTreeMap<Machine, Vec<u8>>,
    /// All that the operator has typed and read.
    pub(super) transcript: String,
}

impl<'a> Home<'a> {
    pub(super) fn new(site: &'a mut Site, story: &'a Story) -> Self {
        Self {
            site,
            story,
            ledger: Ledger::default(),
            dead: BTreeSet::new(),
            imaged: Writes::new(),
            write_after_revocation: 0,
            repairs: BTreeMap::new(),
            transcript: String::new(),
        }
    }

    pub(super) fn alive(&self) -> Vec<Machine> {
        let all = self.story.shape.machines().iter().copied();
        all.filter(|machine| !self.dead.contains(machine)).collect()
    }

    /// The options with which the owner sets up each machine.
    pub(super) fn options(&self) -> String {
        let interval = if self.story.archives_promptly { "1s" } else { "1h" };
        // Heartbeats take a third of the CPU time of a story with debug builds.
        format!("--backup-to {BACKUPS} --backup-log-every {interval} --heartbeat-interval 200")
    }

    pub(super) fn set_up(&mut self) {
        let machines = self.alive();
        self.site.call("clear_site", &[]).expect_success();
        self.site.call("regain_power", &machines).expect_success();
        let options = format!("--token-file {FILES}/token {}", self.options());
        self.site.run("pi1", &format!("kvd init {options}")).expect_success();
        for machine in &machines[1..] {
            let is_standby = self.story.shape == Shape::OneWithStandby;
            let join = format!("command kvd join 10.0.0.1 --standby={is_standby} {options}");
            self.site.run(machine, &join).expect_success();
        }
        self.wait_until_whole();

        self.insist(&format!("kvctl cert issue phone --dir {FILES}/lost"));
        wait("the phone gets in", || self.lost_phone_gets_in("pi1").then_some(()));
        self.write_surely(3);
        self.insist("kvctl backups now");
        self.take_images();

        self.write_surely(9);
        self.insist("kvctl cert revoke phone");
        self.insist(&format!("kvctl cert issue phone --dir {FILES}/new"));
        self.write_after_revocation = self.write_surely(1);
        if self.story.archives_promptly {
            wait("the WAL is archived", || {
                let export =
                    ledger::restore(self.site, "pi1", &format!("kvd restore {BACKUPS}")).ok()?;
                ledger::writes_in(&export).contains(&self.write_after_revocation).then_some(())
            });
        }
    }

    fn take_images(&mut self) {
        let mut mishaps = self.story.events.iter().flat_map(|event| &event.mishaps);
        if !mishaps.any(|(_, harm)| *harm == Harm::OldImage) {
            return;
        }
        let machines = self.alive();
        self.site.call("lose_power", &machines).expect_success();
        for machine in &machines {
            self.site.call("take_image", &[machine]).expect_success();
        }
        self.site.call("regain_power", &machines).expect_success();
        self.imaged = self.ledger.owed.clone();
        self.wait_until_whole();
    }

    fn insist(&mut self, command: &str) {
        wait(command, || self.site.run("pi1", command).is_success.then_some(()));
    }

    /// Returns the last write.
    pub(super) fn write_surely(&mut self, count: usize) -> u32 {
        let mut last = 0;
        for _ in 0..count {
            last = wait("a write is acknowledged", || self.try_write(&self.alive()));
        }
        last
    }

    pub(super) fn try_write(&mut self, machines: &[Machine]) -> Option<u32> {
        machines.iter().find_map(|machine| self.ledger.write(self.site, machine))
    }

    pub(super) fn look_at_copies(&mut self, machines: &[Machine]) {
        for machine in machines {
            self.ledger.look_at(self.site, machine);
        }
    }

    pub(super) fn suffer(&mut self, event: &Event) {
        let mut mishaps = event.mishaps.clone();
        mishaps.retain(|(machine, _)| !self.dead.contains(machine));
        let needs_reboot = |machine: &Machine| {
            mishaps.iter().any(|(harmed, harm)| harmed == machine && *harm != Harm::FullDisk)
        };
        let (mut harmed, mut others): (Vec<_>, Vec<_>) =
            self.alive().into_iter().partition(needs_reboot);
        if event.outage == Outage::Local {
            others.clear();
        }

        if mishaps.iter().any(|(_, harm)| *harm == Harm::TornAtBackup) {
            self.insist("kvctl backups now");
        }
        self.site.call("lose_power", &[&harmed[..], &others].concat()).expect_success();
        for (machine, harm) in mishaps {
            self.transcript += &format!("\n(mishap: {machine} {harm:?})\n");
            self.harm(machine, harm);
            self.repairs.insert(machine, self.record_of_repairs(machine));
        }
        self.ledger.write_off_destroyed(self.site);

        harmed.retain(|machine| !self.dead.contains(machine));
        self.site.call("regain_power", &harmed).expect_success();
        if event.outage == Outage::BlackoutWithSlowBoot
            && 2 * harmed.len() > self.story.shape.voters()
        {
            wait_briefly(Duration::from_millis(500), || self.try_write(&harmed).is_some());
        }
        self.site.call("regain_power", &others).expect_success();
    }

    fn harm(&mut self, machine: Machine, harm: Harm) {
        let function = match harm {
            _ if self.dead.contains(machine) => return,
            Harm::Torn => return self.overwrite_wal_end(machine, 1, 0xa5),
            Harm::TornAtBackup => return self.overwrite_backup_report(machine),
            Harm::Dropped => return self.overwrite_wal_end(machine, DROPPED_PAGES, 0),
            Harm::FullDisk => "fill_card",
            Harm::LostSettings => "lose_settings",
            Harm::OldImage => {
                self.ledger.copies.insert(machine, self.imaged.clone());
                "flash_image"
            }
            Harm::Dead => {
                self.dead.insert(machine);
                self.ledger.copies.remove(machine);
                "blank_card"
            }
        };
        self.site.call(function, &[machine]).expect_success();
    }

    /// Returns the first segment and its first megabyte, which no story fills. A member that is being replaced
    /// has none.
    fn open_wal(&self, machine: Machine) -> Option<(fs::File, Vec<u8>)> {
        let segment = self.site.data_dir(machine).join("member/wal/00000001.wal");
        let file = fs::File::options().read(true).write(true).open(segment).ok()?;
        let mut content = vec![0; 1 << 20];
        let length = file.read_at(&mut content, 0).unwrap();
        content.truncate(length);
        Some((file, content))
    }

    fn overwrite_backup_report(&self, machine: Machine) {
        let (file, content) = self.open_wal(machine).unwrap();
        let field = b"is_encrypted";
        let report = content.windows(field.len()).rposition(|bytes| bytes == field).unwrap();
        file.write_all_at(b"garbage", report as u64).unwrap();
    }

    fn overwrite_wal_end(&mut self, machine: Machine, pages: usize, byte: u8) {
        let Some((file, content)) = self.open_wal(machine) else { return };
        let last_written = content.iter().rposition(|byte| *byte != 0).unwrap_or(0);

        for page in (0..=last_written / PAGE_BYTES).rev().take(pages) {
            file.write_all_at(&[byte; PAGE_BYTES], (page * PAGE_BYTES) as u64).unwrap();
        }
        self.ledger.lose_pages(machine, pages);
    }

    fn record_of_repairs(&self, machine: Machine) -> Vec<u8> {
        fs::read(self.site.data_dir(machine).join("repairs.json")).unwrap_or_default()
    }

    /// A member records its repair before it touches its files.
    pub(super) fn wait_for_self_repair(&self, machine: Machine) {
        let has_begun = || self.repairs.get(machine) != Some(&self.record_of_repairs(machine));
        wait_briefly(Duration::from_millis(5), has_begun);
    }

    /// Puts a new machine in the place of a dead one. Returns false if it is not dead.
    pub(super) fn buy_machine(&mut self, machine: Machine) -> bool {
        let was_dead = self.dead.remove(machine);
        if was_dead {
            self.transcript += &format!("\n(a new machine takes the place of {machine})\n");
            self.site.call("regain_power", &[machine]).expect_success();
        }
        was_dead
    }
}

fn wait_briefly(pause: Duration, mut has_happened: impl FnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !has_happened() && Instant::now() < deadline {
        std::thread::park_timeout(pause);
    }
}
