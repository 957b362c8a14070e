//! A person who runs `kvctl doctor`, and does what it says.
//!
//! The operator tries the remedies of a finding in order, and agrees to every question. The only additions are a new
//! machine where a dead one is to be set up, and the values of placeholders.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use serde::Deserialize;

use super::home::Home;
use super::ledger::{self, writes_in};
use super::site::{BACKUPS, MACHINES, Machine};

const ROUNDS_MAX: usize = 25;
/// Advice that changes within this time is gone before a person has read it.
const READING_TIME: Duration = Duration::from_secs(2);
/// `systemctl start` returns only once the member has a leader.
const PATIENCE_SECONDS: &str = "6";

#[derive(Deserialize)]
struct Report {
    findings: Vec<Finding>,
}

#[derive(Deserialize)]
struct Finding {
    severity: String,
    what: String,
    why: String,
    fix: String,
    remedies: Vec<Remedy>,
}

#[derive(Deserialize)]
struct Remedy {
    text: String,
    commands: Vec<Step>,
}

#[derive(Clone, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
struct Step {
    machine: Option<String>,
    command: String,
}

impl Report {
    fn commands(&self) -> Vec<&Step> {
        let remedies = self.findings.iter().flat_map(Finding::usable_remedies);
        remedies.flat_map(|remedy| &remedy.commands).collect()
    }

    /// Warnings without a command remain, such as that of a recent repair.
    fn is_satisfied(&self) -> bool {
        self.commands().is_empty() && self.findings.iter().all(|it| it.severity != "urgent")
    }
}

impl Finding {
    fn usable_remedies(&self) -> Vec<&Remedy> {
        // With nothing but advice, doctor reports that it has found no problems.
        if self.severity == "advice" {
            return Vec::new();
        }
        let can_fill_in = |step: &Step| {
            let mut placeholders = step.command.split(['<', '>']).skip(1).step_by(2);
            placeholders.all(|name| ["ADDRESS", "TOKEN", "FILE", "BACKUPS"].contains(&name))
        };
        let only_shows =
            |step: &Step| ["--help", "--list"].iter().any(|it| step.command.contains(it));
        let is_usable = |remedy: &&Remedy| {
            remedy.commands.iter().all(can_fill_in) && !remedy.commands.iter().all(only_shows)
        };
        self.remedies.iter().filter(is_usable).collect()
    }
}

impl Remedy {
    /// True for "To keep this, run ...", as opposed to "if that fails, run ...".
    fn is_choice(&self) -> bool {
        self.text.starts_with("To ")
    }
}

impl Step {
    fn machine(&self, here: Machine) -> Machine {
        let Some(name) = &self.machine else { return here };
        let name = name.replace("10.0.0.", "pi");
        MACHINES
            .into_iter()
            .find(|it| *it == name)
            .unwrap_or_else(|| panic!("{name} is no machine"))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Until {
    Satisfied,
    /// Or until doctor is satisfied, if that comes first.
    OneMachineIsSetUp,
}

pub(super) struct Operator {
    random: StdRng,
    /// The remedies that were tried since anything changed, with the machine of each command.
    tried: BTreeSet<Vec<(Machine, String)>>,
    /// The machines on which doctor is to be run next.
    sent_to: Vec<Machine>,
    /// From the last `kvd join` line that was printed.
    address: String,
    token: String,
    pub(super) typed: Vec<String>,
}

impl Operator {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            random: StdRng::seed_from_u64(seed),
            tried: BTreeSet::new(),
            sent_to: Vec::new(),
            address: String::new(),
            token: String::new(),
            typed: Vec::new(),
        }
    }

    pub(super) fn work(&mut self, home: &mut Home<'_>, until: Until) {
        self.tried.clear();
        self.sent_to.clear();
        if home.alive().is_empty() {
            home.buy_machine(MACHINES[0]);
        }
        let pauses = home.story.is_forgetful || until == Until::OneMachineIsSetUp;

        for _ in 0..ROUNDS_MAX {
            let anywhere = *home.alive().choose(&mut self.random).unwrap();
            let here = self.sent_to.pop().unwrap_or(anywhere);
            let report = consult_doctor(home, here);
            if report.is_satisfied() {
                home.wait_until_whole();
                return home.check_writes();
            }
            let Some(steps) = self.choose(home, here, &report) else { continue };
            // Until all machines were visited, only what concerns this one is done.
            if !self.sent_to.is_empty() && steps.iter().any(|(machine, _)| *machine != here) {
                continue;
            }

            self.tried.insert(steps.clone());
            let has_set_up = self.follow(home, &steps, pauses);
            if has_set_up && until == Until::OneMachineIsSetUp {
                return;
            }
        }
        panic!("doctor's advice does not lead to a healthy cluster");
    }

    /// Returns the next remedy of the first finding that has one left.
    fn choose(
        &mut self,
        home: &mut Home<'_>,
        here: Machine,
        report: &Report,
    ) -> Option<Vec<(Machine, String)>> {
        let steps_of = |remedy: &Remedy| -> Vec<(Machine, String)> {
            let steps = remedy.commands.iter();
            steps.map(|step| (step.machine(here), step.command.replace("sudo ", ""))).collect()
        };
        for finding in &report.findings {
            let mut left = finding.usable_remedies();
            left.retain(|remedy| !self.tried.contains(&steps_of(remedy)));
            let Some(first) = left.first() else { continue };
            if !first.is_choice() {
                return Some(steps_of(first));
            }

            left.retain(|remedy| remedy.is_choice());
            for (machine, command) in left.iter().flat_map(|remedy| steps_of(remedy)) {
                note_offer(home, machine, &command);
            }
            return left.choose(&mut self.random).map(|remedy| steps_of(remedy));
        }
        None
    }

    /// Returns true if a machine was set up again. With `pauses`, that ends the remedy.
    fn follow(&mut self, home: &mut Home<'_>, steps: &[(Machine, String)], pauses: bool) -> bool {
        let mut has_set_up = false;
        for (machine, command) in steps {
            let mut command = command.clone();
            let needs_no_data =
                command.starts_with("kvd join") || command.starts_with("kvd restore");
            if needs_no_data && (home.buy_machine(machine) || command.contains("<BACKUPS>")) {
                command += &format!(" {}", home.options());
            }
            if home.dead.contains(machine) || command.ends_with("--help") {
                continue;
            }
            if command == "kvctl doctor" {
                self.sent_to.push(machine);
                continue;
            }

            let is_success = self.type_in(home, machine, &command);
            if !is_success && !command.starts_with("systemctl") {
                break;
            }
            let sets_up = command.starts_with("kvd ");
            if sets_up || command.contains("--vacuum") {
                self.tried.retain(|remedy| remedy == steps && !sets_up);
            }
            has_set_up |= sets_up;
            if has_set_up && pauses {
                break;
            }
        }
        has_set_up
    }

    fn type_in(&mut self, home: &mut Home<'_>, machine: Machine, command: &str) -> bool {
        let file = home.site.unused_file();
        let filled_in = command
            .replace("<ADDRESS>", &self.address)
            .replace("<TOKEN>", &self.token)
            .replace("<FILE>", &file)
            .replace("<BACKUPS>", BACKUPS);
        let words: Vec<&str> = command.split(' ').take(2).collect();
        let output = match words[..] {
            ["systemctl", "start"] | ["kvd", "init"] => {
                home.site.call("impatiently", &[PATIENCE_SECONDS, machine, &filled_in])
            }
            ["kvd", _] => home.site.call("agreeing", &[machine, &filled_in]),
            _ => home.site.run(machine, &filled_in),
        };
        home.transcript += &format!("\n{machine}# {filled_in}\n{}\n", output.text);
        self.typed.push(format!("{machine}# {}", words.join(" ")));
        if !output.is_success {
            return false;
        }

        home.ledger.offers.remove(&format!("{machine}# {command}"));
        if command.contains("<FILE>") {
            let saved = ledger::export_file(home.site, machine, &file);
            home.ledger.offers.insert(file, writes_in(&saved));
        }
        for line in output.text.lines().map(|line| line.trim().trim_start_matches("sudo ")) {
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["kvd", "join", address, "--token", token] => {
                    address.clone_into(&mut self.address);
                    token.clone_into(&mut self.token);
                }
                ["kvd", "restore", ..] => note_offer(home, machine, line),
                _ => {}
            }
        }
        if ["join", "restore"].contains(&words[1]) {
            home.ledger.copies.remove(machine);
        }
        true
    }
}

/// Runs doctor until it gives the same commands twice. Clients go on writing meanwhile.
fn consult_doctor(home: &mut Home<'_>, machine: Machine) -> Report {
    let ask = |home: &mut Home<'_>| -> Report {
        let output = home.site.run(machine, "kvctl doctor -w json");
        output.json().unwrap_or_else(|| panic!("doctor fails on {machine}: {}", output.text))
    };
    let mut report = ask(home);
    home.try_write(&[machine]);
    for _ in 0..ROUNDS_MAX {
        std::thread::park_timeout(READING_TIME);
        let earlier = std::mem::replace(&mut report, ask(home));
        if earlier.commands() == report.commands()
            && earlier.is_satisfied() == report.is_satisfied()
        {
            break;
        }
    }

    home.transcript += &format!("\n{machine}# kvctl doctor\n");
    for Finding { severity, what, why, fix, .. } in &report.findings {
        home.transcript += &format!("{severity}: {what}\n  why: {why}\n  fix: {fix}\n");
    }
    report
}

/// Records which writes a printed command would bring back.
fn note_offer(home: &mut Home<'_>, machine: Machine, command: &str) {
    let writes = if command.starts_with("kvd restore") {
        let restored = ledger::restore(home.site, machine, command);
        writes_in(&restored.unwrap_or_else(|why| panic!("{command} fails: {why}")))
    } else if command == "kvd recover" {
        home.ledger.copies.get(machine).cloned().unwrap_or_default()
    } else {
        return;
    };
    home.ledger.offers.insert(format!("{machine}# {command}"), writes);
}
