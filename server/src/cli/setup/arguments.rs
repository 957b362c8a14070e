//! The command lines of `kvd init`, `kvd join` and `kvd restore`.

use std::path::PathBuf;

use base::text::{self, Zone};

use crate::config::flags::{self, CommandLine};
use crate::config::settings::Settings;
use crate::config::{Error, Location, value};
use crate::ops::join::address::Address;

const INIT_HELP: &str = "\
kvd init: start the first member of a cluster

Usage: kvd init [--address HOST[:PORT]] [--foreground] [--token-file FILE]
                [--peers HOST[:PORT],...] [options of kvd]

Makes a CA, certificates and a config file, starts the member, and prints the command for each further
machine. If this machine has a member already, its data, IDs and other settings stay. After a change
of this machine's address, kvd init writes the new one into the settings and the member list.

Options:
  --address <host[:port]>
      Address at which clients reach this member. Members use the next port. Default: the address of
      this machine in its network, and port 2379.
  --foreground
      Run the member in this process, not as kvd.service. The default without systemd.
  --token-file <file>
      Write the token to this file instead of printing it.
  --peers <host[:port],...>
      The new addresses of the members, if most of them have changed at once. Run the same command on
      each machine. This needs no quorum, and loses no data.
  --name <text>
      Name of the member. Default: the name of this machine.
  --data-dir <dir>
      Default: /var/lib/kvd for root, else ./NAME.kvd.
Any other option of kvd --help is written to the config file.

Examples:
  sudo kvd init
      The first of three machines.
  sudo kvd init --peers 192.168.1.11,192.168.1.12,192.168.1.13
      On each of three machines, after a new router has given them these addresses.
  kvd init --foreground --name a --address 127.0.0.1:2379 --data-dir a --token-file token
      The first of three members on one machine; see kvd join --help.
";

const JOIN_HELP: &str = "\
kvd join: start a further member of a cluster

Usage: kvd join HOST[:PORT] (--token TOKEN | --token-file FILE) [--address HOST[:PORT]]
                [--foreground] [options of kvd]

Asks the member at HOST to add this machine, writes certificates and a config file, and starts the
member. It becomes a voter when it has caught up. kvd init, kvctl member token create and kvctl member
replace print the whole command.

Options:
  --token <token>
      Proves that this machine may join, and identifies the cluster.
  --token-file <file>
      Read the token from this file.
  --address <host[:port]>
      Address at which clients reach this member. Members use the next port. Default: the address from
      which this machine reaches HOST, and port 2379.
  --foreground
      Run the member in this process, not as kvd.service. The default without systemd.
  --name <text>
      Name of the member. Default: the name of this machine.
  --data-dir <dir>
      Default: /var/lib/kvd for root, else ./NAME.kvd.
Any other option of kvd --help is written to the config file.

Examples:
  sudo kvd join pi1.local --token K1...
      The second or third of three machines.
  kvd join 127.0.0.1 --foreground --name b --address 127.0.0.1:2479 --data-dir b --token-file token
      A further member on the machine of the first.
";

const RESTORE_HELP: &str = "\
kvd restore: start a new cluster from a backup

Usage: kvd restore DIRECTORY|FILE|s3://BUCKET/PREFIX [--time TIME | --revision N] [--identity FILE]
                   [--check | --output FILE] [options of kvd init]

Checks the newest backup at the place of --backup-to, applies the log that follows it, and makes the
result the data of this machine's member. Given any snapshot file, it restores that file alone. The
member's old data is moved aside; its settings and its CA stay. The other machines then join again with
the command that is printed. Revisions continue 1,000,000,000 later, so that clients with a cache, such
as Kubernetes, notice the change.

Options:
  --time <time>
      Restore this moment, such as 2027-03-01T14:30:05+01:00, \"2027-03-01 14:30\" or \"10m ago\". A time
      without a zone is in UTC, as in the names of the files. A day or a minute stands for its end.
  --revision <number>
      Restore the state of this revision.
  --identity <file>
      File with the secret key of age, for a backup that is encrypted.
  --check
      Only check the settings, the key, the checksums and the free space. The member goes on running.
  --output <file>
      Only write the moment to a new snapshot file, for kvutl snapshot restore or kvctl undo
      --from-backup. This needs no member.
For S3, the options --backup-s3-* of kvd apply: those of this machine's member, or those given here.

Examples:
  sudo kvd restore /mnt/usb/kvd --check
  sudo kvd restore /mnt/usb/kvd
  sudo kvd restore /mnt/usb/kvd --time 2027-03-01T14:30:05+01:00
  kvd restore /mnt/usb/kvd --revision 48929 --output before.db
  sudo kvd restore s3://backups/kvd --backup-s3-credentials s3.ini --identity key.txt
";

/// The moment that `kvd restore` is to reach.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Goal {
    #[default]
    Newest,
    /// Unix time in milliseconds.
    Time(i64),
    Revision(i64),
}

impl Goal {
    pub(super) fn option(self) -> &'static str {
        if matches!(self, Self::Time(_)) { "--time" } else { "--revision" }
    }

    /// Parses the value of `--time` or `--revision`, which is to replace `self`.
    fn parse(self, option: &str, text: &str) -> Result<Self, String> {
        let goal = match option {
            "time" => Self::Time(text::parse_time(text, Zone::Utc, text::now_ms())?.last_ms),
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

#[derive(Default)]
pub(super) struct Arguments {
    /// The member that `kvd join` asks. None for the other commands.
    pub(super) member: Option<Address>,
    /// The place or file of `kvd restore`, and its options.
    pub(super) backup: Option<Location>,
    pub(super) goal: Goal,
    pub(super) output: Option<PathBuf>,
    pub(super) identity: Option<PathBuf>,
    /// `kvd restore --check`.
    pub(super) only_checks: bool,
    /// The addresses of `kvd init --peers`.
    pub(super) peers: Vec<Address>,
    pub(super) address: Option<Address>,
    pub(super) foreground: bool,
    pub(super) token: Option<String>,
    pub(super) token_file: Option<PathBuf>,
    /// Options of kvd.
    pub(super) settings: Settings,
}

impl Arguments {
    /// `args` begin with the name of the command.
    pub(super) fn parse(args: &[String]) -> Result<Parsed, Error> {
        let (command, is_join, is_restore) = (&args[0], args[0] == "join", args[0] == "restore");
        let usage = |what: &str, why: &str| {
            Error::new(what, why, format!("see kvd {command} --help")).usage()
        };
        let (mut parsed, mut options) = (Arguments::default(), Vec::new());
        let mut words = args[1..].iter().peekable();
        while let Some(word) = words.next() {
            let (name, value) = word.split_once('=').map_or((&**word, None), |(a, b)| (a, Some(b)));
            let mut value = || {
                let value = value.map(str::to_owned).or_else(|| words.next().cloned());
                value.filter(|value| !value.is_empty()).ok_or_else(|| usage(name, "needs a value"))
            };
            let address = |text: String| Address::parse(&text).map_err(|why| usage(name, &why));
            match name
                .strip_prefix('-')
                .filter(|_| word != "-")
                .map(|name| name.trim_start_matches('-'))
            {
                Some("address") => parsed.address = Some(address(value()?)?),
                Some("foreground") if name == word => parsed.foreground = true,
                Some("check") if is_restore && name == word => parsed.only_checks = true,
                Some("peers") if command == "init" => {
                    let list = value()?;
                    let peers = list.split(',').map(|peer| address(peer.trim().to_owned()));
                    parsed.peers.extend(peers.collect::<Result<Vec<_>, _>>()?);
                }
                Some("token") if is_join => parsed.token = Some(value()?),
                Some(option @ ("time" | "revision")) if is_restore => {
                    parsed.goal =
                        parsed.goal.parse(option, &value()?).map_err(|why| usage(name, &why))?;
                }
                Some("output") if is_restore => parsed.output = Some(value()?.into()),
                None if is_restore && parsed.backup.is_none() => {
                    let from = if word == "-" { "/dev/stdin" } else { word };
                    parsed.backup = Some(Location::parse(from).map_err(|why| usage(word, &why))?);
                }
                Some("identity") if is_restore => parsed.identity = Some(value()?.into()),
                Some("token-file") => parsed.token_file = Some(value()?.into()),
                Some(option) if name == word && flags::takes_value(option) => {
                    options.push(word.clone());
                    options.extend(words.next().cloned());
                }
                None if is_join && parsed.member.is_none() => {
                    parsed.member = Some(address(word.clone())?);
                }
                _ => options.push(word.clone()),
            }
        }
        match flags::parse(&options) {
            CommandLine::Flags(_, mut problems) if !problems.is_empty() => {
                return Err(problems.swap_remove(0));
            }
            CommandLine::Flags(flags, _) => {
                flags.into_iter().for_each(|flag| flag.apply(&mut parsed.settings));
            }
            _ if is_restore => return Ok(Parsed::Help(RESTORE_HELP)),
            _ => return Ok(Parsed::Help(if is_join { JOIN_HELP } else { INIT_HELP })),
        }
        match parsed.problem(command) {
            Some(why) => Err(usage(&format!("kvd {command}"), why)),
            None => Ok(Parsed::Run(Box::new(parsed))),
        }
    }

    /// Returns what is missing or too much for the command.
    fn problem(&self, command: &str) -> Option<&'static str> {
        match command {
            "restore" if self.backup.is_none() => Some("needs a directory with backups, or a file"),
            "restore" if self.only_checks && self.output.is_some() => {
                Some("takes either --check or --output")
            }
            "join" if self.member.is_none() => Some("needs the address of a member"),
            "join" if self.token.is_some() == self.token_file.is_some() => {
                Some("needs either --token or --token-file")
            }
            _ => None,
        }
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
                Goal::Newest.parse("time", text) == Ok(Goal::Time(seconds * 1000 + 999)),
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
            ("join -h", "kvd join: start a further member of a cluster"),
        ] {
            let found = parse(line).err().unwrap();
            assert!(found.starts_with(error), "{line}: {found}");
        }
    }
}
