//! Following kvd's advice must lead back to a healthy cluster with the best data.
//!
//! A [story] of mishaps befalls a [cluster](home), and an [operator] repairs it with nothing but the
//! commands that kvd prints. They run as printed, on the machines of the guides, so `tests/guides/run --operator`
//! starts these tests. `SEEDS=7` or `SEEDS=1-200,305` chooses the random stories.

mod checks;
mod home;
mod ledger;
mod operator;
mod site;
mod story;

use std::io::Write as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;

use self::home::Home;
use self::operator::{Operator, Until};
use self::site::Site;
use self::story::Harm::{Dead, Dropped, Torn, TornAtBackup};
use self::story::Outage::{Blackout, BlackoutWithSlowBoot, Local};
use self::story::Timing::{Afterwards, DuringManualRepair, DuringSelfRepair};
use self::story::{Shape, Story};

/// A story mostly waits, so several run at once.
const SITES_MAX: usize = 6;
const STORIES_PER_SITE_MIN: usize = 3;

#[test]
#[ignore = "slow"]
fn random_stories() {
    let seeds =
        std::env::var("SEEDS").map_or_else(|_| vec![harness::random_seed()], |it| parse_seeds(&it));
    let queue = Mutex::new(seeds.iter());
    let next_seed = || queue.lock().unwrap().next().copied();
    let failed = Mutex::new(Vec::new());
    let work = || {
        let Some(mut site) = Site::boot() else { return };
        while let Some(seed) = next_seed() {
            let has_passed = play(&mut site, &Story::draw(seed)).is_some();
            // Not with a macro, whose output the test runner would hold back.
            let _ = writeln!(
                std::io::stderr(),
                "seed {seed}: {}",
                if has_passed { "ok" } else { "FAILED" }
            );
            if !has_passed {
                failed.lock().unwrap().push(seed);
            }
        }
    };

    std::thread::scope(|scope| {
        for _ in 1..seeds.len().div_ceil(STORIES_PER_SITE_MIN).min(SITES_MAX) {
            scope.spawn(work);
        }
        work();
    });
    let failed = failed.into_inner().unwrap();
    assert!(failed.is_empty(), "these seeds fail: {failed:?}");
}

fn parse_seeds(list: &str) -> Vec<u64> {
    let number = |text: &str| text.parse::<u64>().expect("SEEDS is like 7 or 1-200,305");
    let ranges = list.split(',').map(|range| range.split_once('-').unwrap_or((range, range)));
    ranges.flat_map(|(first, last)| number(first)..=number(last)).collect()
}

#[test]
#[ignore = "slow"]
fn the_only_sound_disk_is_not_given_up_silently() {
    let mishaps = [("pi1", Dropped), ("pi2", Dropped)];
    tell(&Story::of(Shape::Three).then(Afterwards, BlackoutWithSlowBoot, &mishaps));
}

#[test]
#[ignore = "slow"]
fn a_blackout_takes_one_recovery_and_two_joins() {
    let mishaps = [("pi1", Torn), ("pi3", Torn)];
    let story = Story::of(Shape::Three).then(Afterwards, Blackout, &mishaps);
    let Some(Ending { typed, .. }) = tell(&story) else { return };
    assert_eq!(typed, ["pi2# kvd recover", "pi1# kvd join", "pi3# kvd join"]);
}

#[test]
#[ignore = "slow"]
fn a_recovery_is_followed_by_joins_and_not_by_a_second_recovery() {
    let mishaps = [("pi1", Torn), ("pi2", Torn)];
    let story = Story::of(Shape::Three).then(Afterwards, Blackout, &mishaps);
    let Some(Ending { typed, .. }) = tell(&Story { is_forgetful: true, ..story }) else { return };
    assert_eq!(typed.iter().filter(|it| it.ends_with("kvd recover")).count(), 1, "{typed:?}");
}

#[test]
#[ignore = "slow"]
fn a_machine_that_dies_in_its_repair_is_replaced() {
    let story = Story::of(Shape::Three).then(Afterwards, Local, &[("pi3", Torn)]);
    let story = story.then(DuringSelfRepair, Local, &[("pi3", Dead)]);
    let Some(Ending { transcript, .. }) = tell(&story) else { return };
    assert!(transcript.contains("urgent: pi3 does not answer"), "{transcript}");
}

#[test]
#[ignore = "slow"]
fn the_backups_of_a_single_member_are_right_after_its_repair() {
    for harm in [Torn, TornAtBackup] {
        tell(&Story::of(Shape::One).then(Afterwards, Local, &[("pi1", harm)]));
    }
}

struct Ending {
    /// The machine and the first two words of each of the operator's commands.
    typed: Vec<String>,
    transcript: String,
}

/// Returns `None` if the test is skipped.
fn tell(story: &Story) -> Option<Ending> {
    Some(play(&mut Site::boot()?, story).expect("the story ends well"))
}

/// If a check fails, prints all that has happened, and returns `None`.
fn play(site: &mut Site, story: &Story) -> Option<Ending> {
    let mut home = Home::new(site, story);
    let panic = match catch_unwind(AssertUnwindSafe(|| live_through(&mut home))) {
        Ok(typed) => return Some(Ending { typed, transcript: home.transcript }),
        Err(panic) => panic,
    };

    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    let why = formatted.or(panic.downcast_ref().copied()).unwrap_or_default();
    let mut report = format!("==== {story:?}\n{why}\n{}", home.transcript);
    for machine in home.alive() {
        let journal = home.site.run(machine, "journalctl -u kvd -o cat -n 40");
        report += &format!("\n== journal of {machine}\n{}\n", journal.text);
    }
    let _ = std::io::stderr().write_all(report.as_bytes());
    None
}

fn live_through(home: &mut Home<'_>) -> Vec<String> {
    let mut operator = Operator::new(home.story.seed);
    let mut last_harmed = None;
    let mut was_revocation_recorded = true;
    home.set_up();

    for event in &home.story.events {
        match (last_harmed, event.timing) {
            (None, _) => {}
            (Some(machine), DuringSelfRepair) => home.wait_for_self_repair(machine),
            (Some(_), DuringManualRepair) => operator.work(home, Until::OneMachineIsSetUp),
            (Some(_), Afterwards) => operator.work(home, Until::Satisfied),
        }
        // The repair would be over before that.
        if event.timing != DuringSelfRepair {
            home.look_at_copies(&home.alive());
        }
        home.suffer(event);
        was_revocation_recorded &= home.ledger.owed.contains(&home.write_after_revocation);
        last_harmed = event.mishaps.last().map(|(machine, _)| *machine);
    }
    operator.work(home, Until::Satisfied);

    let voters = home.wait_until_whole();
    for voter in &voters {
        home.check_history(voter);
        home.check_revocation(voter, was_revocation_recorded);
    }
    home.check_backups(voters[0]);
    operator.typed
}
