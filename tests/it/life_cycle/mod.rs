//! Every command against every state of a data directory, with a kill at each rename.
//!
//! A cell passes if it ends with a member that serves the right data. After a kill, the test starts the member,
//! as a supervisor would. After a refusal, it does what the message says.

mod machine;
mod states;

use harness::has_programs;

use self::machine::{Action, Machine, Outcome, Setup};

const COMMANDS: [Action; 13] = [
    Action::Start,
    Action::SelfRepair,
    Action::ConfigCheck,
    Action::Init,
    Action::Up,
    Action::Join,
    Action::Restore,
    Action::Recover,
    Action::Check,
    Action::Repair,
    Action::Defrag,
    Action::SnapshotRestore,
    Action::Migrate,
];

/// Words of a refusal, and the steps that they ask for. The first match counts.
const ADVICE: &[(&str, &[Action])] = &[
    ("`kvd recover --data-dir", &[Action::Recover]),
    ("kvutl repair ", &[Action::Repair]),
    ("run kvd init --foreground --data-dir", &[Action::Init]),
    ("start the member, which ", &[Action::Start]),
    ("start and stop the member once", &[Action::Start]),
    ("start kvd on it once", &[Action::Start]),
    ("`kvutl migrate --from", &[Action::MoveAway, Action::MigrateMoved]),
    ("`kvutl snapshot restore` or `kvutl migrate` was stopped", &[Action::SnapshotRestore]),
    ("`kvd restore` or `kvd join` was stopped", &[Action::Restore]),
    ("give a new or empty one", &[Action::MoveAway, Action::SnapshotRestore]),
    ("start the newer version", &[Action::Upgrade]),
    ("no other member, restore a backup", &[Action::Restore]),
    ("kvd restore starts from a backup", &[Action::Restore]),
    // kvutl cannot know that a member has been there, but a start does.
    ("is not a data directory of kvd: cannot open", &[Action::Start]),
];

/// Advice that takes more steps goes round in circles.
const STEPS_MAX: usize = 8;

/// Defines the tests of a row from a function in [`states`], the way in which its member was set up, and the
/// commands that must not refuse it.
macro_rules! table {
    ($($state:ident: $setup:ident, [$($accepted:ident)*];)*) => {
        mod rows {
            use super::*;
            $(#[test]
            #[ignore = "slow"]
            fn $state() {
                run_row(Setup::$setup, states::$state, &[$(Action::$accepted),*]);
            })*
        }
        mod killed {
            use super::*;
            $(#[test]
            #[ignore = "slow"]
            fn $state() {
                kill_at_each_rename(Setup::$setup, states::$state, &COMMANDS);
            })*
        }
    };
}

table! {
    intact: ByHand, [Start SelfRepair ConfigCheck Init Up Join Restore Recover Check Repair Defrag];
    early_layout: ByHand, [Start Init Up Join Restore Recover Check Repair Defrag];
    without_data: Init, [Join Restore];
    without_settings: Init, [Init Up Join Restore Recover];
    damaged_version: ByHand, [Join Restore Recover];
    missing_version: InitWithWalDir, [Join Restore Recover];
    damaged_small_files: Init, [Start Init Up Join Restore Recover];
    damaged_wal: InitWithWalDir, [SelfRepair Join Restore Recover Repair];
    two_moments: ByHand, [Join Restore Recover Repair];
    uncommitted_replacement: ByHand, [Start Init Up Join Restore Recover Check];
    interrupted_replacement: ByHand, [Start ConfigCheck Init Up Join Restore Recover Repair Defrag];
    interrupted_takeover: Etcd, [Start Init Up Join Restore Recover Repair Defrag];
    killed_before_the_exchange: ByHand, [Start Init Up Join Restore Recover Check];
    unfinished_restore: ByHand, [Join Restore];
    unfinished_by_kvutl: ByHand, [Join Restore SnapshotRestore Migrate];
    newer_format: ByHand, [];
    etcd: Etcd, [Start ConfigCheck];
}

fn run_row(setup: Setup, state: fn(&Machine), accepted: &[Action]) {
    let Some(machine) = Machine::new(setup, state) else { return };
    for command in COMMANDS {
        let outcome = run_cell(&machine, command, None);
        if let Outcome::Refused(message) = outcome {
            assert!(!accepted.contains(&command), "{command:?} refuses: {message}");
        }
    }
}

/// Returns the number of kills.
fn kill_at_each_rename(setup: Setup, state: fn(&Machine), commands: &[Action]) -> Option<usize> {
    if !has_programs(&["strace"]) {
        return None;
    }
    let machine = Machine::new(setup, state)?;
    let count_kills = |command: &Action| {
        (1..)
            .take_while(|rename| run_cell(&machine, *command, Some(*rename)) == Outcome::Killed)
            .count()
    };
    Some(commands.iter().map(count_kills).sum())
}

/// Returns the outcome of the command itself.
fn run_cell(machine: &Machine, command: Action, mut fatal_rename: Option<usize>) -> Outcome {
    machine.reset();
    let mut story = format!("killed at rename {fatal_rename:?}");
    let mut right_values = vec![machine::OWN_VALUE];
    let mut first_outcome = None;
    let mut pending = vec![command];

    for _ in 0..STEPS_MAX {
        let action = pending.pop().unwrap_or(Action::Start);
        let outcome = machine.run(action, fatal_rename.take());
        story += &format!("\n{action:?}: {outcome:?}");
        let first = first_outcome.get_or_insert_with(|| outcome.clone());

        match (&outcome, action.brings()) {
            (Outcome::Refused(message), _) => {
                if message.contains("and repeat this command") {
                    pending.push(action);
                }
                let advice = ADVICE.iter().find(|(words, _)| message.contains(words));
                pending.extend(advice.expect(&story).1.iter().rev());
            }
            (Outcome::Killed, new_value) => right_values.extend(new_value),
            (_, Some(new_value)) => right_values = vec![new_value],
            (_, None) => {}
        }
        if let Outcome::Serves(value) = &outcome {
            assert!(right_values.contains(&value.as_str()), "{story}");
            if pending.is_empty() {
                return first.clone();
            }
        }
    }
    panic!("{story}");
}

/// The part of [`killed`] that every change has to pass.
#[test]
#[ignore = "slow"]
fn a_kill_during_a_replacement_leaves_the_old_or_the_new_data() {
    let commands = [Action::Restore, Action::Recover, Action::Join];
    let kills = kill_at_each_rename(Setup::ByHand, states::intact, &commands);
    assert!(kills.is_none_or(|kills| kills >= 3 * commands.len()), "{kills:?}");
}

#[test]
fn an_archive_that_was_unpacked_over_the_data_is_not_served() {
    let machine = Machine::new(Setup::ByHand, states::two_moments).unwrap();
    for action in [Action::Start, Action::SelfRepair, Action::Check] {
        machine.reset();
        let Outcome::Refused(message) = machine.run(action, None) else { panic!("{action:?}") };
        assert!(message.contains("two different moments"), "{message}");
    }
}

/// A start cannot do without the CA, so this state has no row.
#[test]
#[ignore = "slow"]
fn a_damaged_ca_blocks_no_replacement() {
    let machine = Machine::new(Setup::Init, states::damaged_ca).unwrap();
    for command in [Action::Restore, Action::Recover, Action::Join] {
        assert!(matches!(run_cell(&machine, command, None), Outcome::Serves(_)), "{command:?}");
    }
}
