//! The command lines of `kvd init`, `kvd join`, `kvd restore`, `kvd recover` and `kvd up`.

use std::path::PathBuf;
use std::time::Duration;

use base::text::{self, Period, Zone};

use super::help;
use crate::config::flags::{self, CommandLine};
use crate::config::settings::Settings;
use crate::config::{Error, Location, value};
use crate::ops::join::address::Address;

/// The moment that `kvd restore` is to reach.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Goal {
    #[default]
    Newest,
    /// The end of the period is meant.
    Time(Period),
    Revision(i64),
}

impl Goal {
    pub(super) fn option(self) -> &'static str {
        if matches!(self, Self::Time(_)) { "--time" } else { "--revision" }
    }

    /// Parses the value of `--time` or `--revision`, which is to replace `self`.
    fn parse(self, option: &str, text: &str, now_ms: i64) -> Result<Self, String> {
        let goal = match option {
            "time" => Self::Time(text::parse_time(text, Zone::Utc, now_ms)?),
            _ => Self::Revision(value::integer(text, 1, i64::MAX)?),
        };
        match (self, goal) {
            (Self::Time(_), Self::Revision(_)) | (Self::Revision(_), Self::Time(_)) => {
                Err("give either --time or --revision".to_owned())
            }
            _ => Ok(goal),
        }
    }
}

pub(super) enum Parsed {
    Help(&'static str),
    Run(Box<Arguments>),
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Command {
    #[default]
    Init,
    Join,
    Restore,
    Recover,
    Up,
}

#[derive(Default)]
pub(super) struct Arguments {
    pub(super) command: Command,
    /// The member that `kvd join` asks. None for the other commands.
    pub(super) member: Option<Address>,
    /// The place or file of `kvd restore` or `kvd up --restore`, and its options.
    pub(super) backup: Option<Location>,
    pub(super) goal: Goal,
    /// What `--time` would mean if a time without a zone were local.
    pub(super) local_time: Option<Period>,
    pub(super) output: Option<PathBuf>,
    pub(super) identity: Option<PathBuf>,
    /// `--check`.
    pub(super) only_checks: bool,
    /// `kvd restore --list`.
    pub(super) only_lists: bool,
    pub(super) cluster_id: Option<u64>,
    pub(super) max_age: Option<Duration>,
    pub(super) bumps_revision: bool,
    /// Sorted.
    pub(super) peers: Vec<Address>,
    pub(super) ca_cert: Option<PathBuf>,
    pub(super) ca_key: Option<PathBuf>,
    pub(super) address: Option<Address>,
    pub(super) foreground: bool,
    /// `--yes`.
    pub(super) assumes_yes: bool,
    pub(super) token: Option<String>,
    pub(super) token_file: Option<PathBuf>,
    /// Options of kvd.
    pub(super) settings: Settings,
}

impl Arguments {
    /// `args` begin with the name of the command.
    pub(super) fn parse(args: &[String]) -> Result<Parsed, Error> {
        let (command, help) = match args[0].as_str() {
            "join" => (Command::Join, help::JOIN),
            "restore" => (Command::Restore, help::RESTORE),
            "recover" => (Command::Recover, help::RECOVER),
            "up" => (Command::Up, help::UP),
            _ => (Command::Init, help::INIT),
        };
        let usage = |what: &str, why: &str| {
            Error::new(what, why, format!("see kvd {} --help", args[0])).usage()
        };
        let mut parsed =
            Arguments { command, foreground: command == Command::Up, ..Self::default() };
        let (mut words, mut options) = (args[1..].iter(), Vec::new());
        while let Some(word) = words.next() {
            let name = word.split('=').next().filter(|_| word.starts_with('-')).unwrap_or(word);
            parsed.take(word, &mut words, &mut options).map_err(|why| usage(name, &why))?;
        }
        match flags::parse(&options) {
            CommandLine::Flags(_, mut problems) if !problems.is_empty() => {
                return Err(problems.swap_remove(0));
            }
            CommandLine::Flags(flags, _) => {
                flags.into_iter().for_each(|flag| flag.apply(&mut parsed.settings));
            }
            _ => return Ok(Parsed::Help(help)),
        }
        match parsed.problem() {
            Some(why) => Err(usage(&format!("kvd {}", args[0]), why)),
            None => Ok(Parsed::Run(Box::new(parsed))),
        }
    }

    /// True if the command creates a new cluster from existing data.
    pub(super) fn rebuilds(&self) -> bool {
        matches!(self.command, Command::Restore | Command::Recover)
    }

    /// Takes a word, and its value from `rest` if it needs one. Options of kvd are added to `options`.
    fn take(
        &mut self,
        word: &str,
        rest: &mut std::slice::Iter<'_, String>,
        options: &mut Vec<String>,
    ) -> Result<(), String> {
        use Command::{Init, Join, Recover, Restore, Up};
        let (name, value) = word.split_once('=').map_or((word, None), |(a, b)| (a, Some(b)));
        let is_bare = value.is_none();
        let mut value = || {
            let value = value.map(str::to_owned).or_else(|| rest.next().cloned());
            value.filter(|value| !value.is_empty()).ok_or("needs a value")
        };
        let option = name.strip_prefix('-').filter(|_| word != "-");
        match (option.map(|name| name.trim_start_matches('-')), self.command) {
            (Some("address"), _) => self.address = Some(Address::parse(&value()?)?),
            (Some("foreground"), _) if is_bare => self.foreground = true,
            (Some("yes" | "y"), Join | Restore | Recover) if is_bare => self.assumes_yes = true,
            (Some("arbiter"), _) if is_bare => options.push("--leader-priority=-1".to_owned()),
            (Some("check"), Restore | Recover) if is_bare => self.only_checks = true,
            (Some("list"), Restore) if is_bare => self.only_lists = true,
            (Some("bump-revision"), Restore) if is_bare => self.bumps_revision = true,
            (Some("max-age"), Restore) => self.max_age = Some(value::duration(&value()?)?),
            (Some("cluster"), Restore | Up) => {
                let id = u64::from_str_radix(&value()?, 16);
                self.cluster_id =
                    Some(id.map_err(|_| "must be an ID as kvd restore --list shows it")?);
            }
            (Some("peers"), Init | Up) => {
                for peer in value()?.split(',') {
                    self.peers.push(Address::parse(peer.trim())?);
                }
                self.peers.sort();
            }
            (Some("ca-cert"), Init | Restore | Recover | Up) => {
                self.ca_cert = Some(value()?.into())
            }
            (Some("ca-key"), Init | Restore | Recover | Up) => self.ca_key = Some(value()?.into()),
            (Some("token"), Join) => self.token = Some(value()?),
            (Some("token-file"), Init | Join | Restore | Recover) => {
                self.token_file = Some(value()?.into())
            }
            (Some(option @ ("time" | "revision")), Restore) => {
                let words = value()?;
                let now_ms = text::now_ms();
                self.goal = self.goal.parse(option, &words, now_ms)?;
                self.local_time = text::parse_time(&words, Zone::Local, now_ms).ok();
            }
            (Some("output"), Restore) => self.output = Some(value()?.into()),
            (Some("identity"), Restore | Recover | Up) => self.identity = Some(value()?.into()),
            (Some("restore"), Up) => self.backup = Some(Location::parse(&value()?)?),
            (None, Restore) if self.backup.is_none() => {
                self.backup = Some(Location::parse(if word == "-" { "/dev/stdin" } else { word })?);
            }
            (None, Join) if self.member.is_none() => self.member = Some(Address::parse(word)?),
            (Some(option), _) if is_bare && flags::takes_value(option) => {
                options.push(word.to_owned());
                options.extend(rest.next().cloned());
            }
            _ => options.push(word.to_owned()),
        }
        Ok(())
    }

    /// Returns what is missing or too much for the command.
    fn problem(&self) -> Option<&'static str> {
        Some(match self.command {
            _ if self.ca_cert.is_some() != self.ca_key.is_some() => {
                "needs both --ca-cert and --ca-key"
            }
            Command::Restore if self.backup.is_none() => {
                "needs a directory with backups, or a file"
            }
            Command::Restore if self.only_checks && self.output.is_some() => {
                "takes either --check or --output"
            }
            Command::Restore if self.only_lists && (self.only_checks || self.output.is_some()) => {
                "takes neither --check nor --output with --list"
            }
            Command::Restore
                if self.max_age.is_some() && (self.only_lists || self.goal != Goal::Newest) =>
            {
                "takes --max-age only for the newest moment, and not with --list"
            }
            Command::Restore if self.bumps_revision && self.output.is_none() => {
                "takes --bump-revision only with --output; a restored member always has it"
            }
            Command::Join if self.member.is_none() => "needs the address of a member",
            Command::Join if self.token.is_some() == self.token_file.is_some() => {
                "needs either --token or --token-file"
            }
            Command::Up
                if self.address.is_none() || self.peers.is_empty() || self.ca_key.is_none() =>
            {
                "needs --address, --peers, --ca-cert and --ca-key"
            }
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Arguments, String> {
        let args: Vec<String> = line.split(' ').map(str::to_owned).collect();
        match Arguments::parse(&args) {
            Ok(Parsed::Run(arguments)) => Ok(*arguments),
            Ok(Parsed::Help(text)) => Err(text.lines().next().unwrap().to_owned()),
            Err(error) => Err(format!("{} {error}", error.exit_code())),
        }
    }

    #[test]
    fn the_member_may_stand_anywhere_among_the_options() {
        for line in [
            "join pi1 --name b --token=T --pre-vote --foreground",
            "join --name b --pre-vote pi1 --foreground -token T",
        ] {
            let parsed = parse(line).unwrap();
            assert_eq!(parsed.member.unwrap().to_string(), "pi1", "{line}");
            assert_eq!((parsed.token.as_deref(), parsed.settings.text("name")), (Some("T"), "b"));
            assert!(parsed.foreground && parsed.settings.given("pre-vote").is_some());
        }
    }

    #[test]
    fn the_time_of_a_restore_is_in_utc_and_stands_for_its_end() {
        for (text, seconds) in [
            ("1970-01-01", 86_399),
            ("1970-01-01 01:00", 3659),
            ("1970-01-01 01:00:01 UTC", 3601),
            ("1970-01-01T03:00:00+02:00", 3600),
            ("19700101T010000Z", 3600),
        ] {
            assert!(
                matches!(Goal::Newest.parse("time", text, 0), Ok(Goal::Time(it)) if it.last_ms == seconds * 1000 + 999),
                "{text}"
            );
        }
    }

    #[test]
    fn a_wrong_command_line_names_the_remedy() {
        for (line, error) in [
            ("join --token T", "2 kvd join: needs the address of a member; see kvd join --help"),
            ("join pi1", "2 kvd join: needs either --token or --token-file; see kvd join --help"),
            ("init --address", "2 --address: needs a value; see kvd init --help"),
            ("init --token T", "2 --token: there is no such option"),
            ("init --peers pi1,,pi3", "2 --peers: must be HOST or HOST:PORT"),
            ("restore d --time 2h --revision 5", "2 --revision: give either --time or --revision"),
            ("init --check", "2 --check: there is no such option"),
            ("init pi1", "2 \"pi1\": kvd takes options only"),
            ("join -h", "kvd join: add this machine to a cluster"),
        ] {
            let found = parse(line).err().unwrap();
            assert!(found.starts_with(error), "{line}: {found}");
        }
    }
}
