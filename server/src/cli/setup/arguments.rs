//! The command lines of `kvd init`, `kvd join` and `kvd restore`.

use std::path::PathBuf;

use chrono::{DateTime, NaiveDate, NaiveDateTime};

use crate::config::flags::{self, CommandLine};
use crate::config::settings::Settings;
use crate::config::{Error, Location};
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

Usage: kvd restore DIRECTORY|FILE|s3://BUCKET/PREFIX [--check] [--time TIME] [--identity FILE]
                   [options of kvd init]

Checks the newest backup at the place of --backup-to, or any snapshot file, and makes it the data
of this machine's member. Its old data is moved aside; its settings and its CA stay. The other machines
then join again with the command that is printed. Revisions continue 1,000,000,000 later, so that
clients with a cache, such as Kubernetes, notice the change.

Options:
  --check
      Only check the settings, the key, the checksum and the free space. The member goes on running.
  --time <time>
      Take the newest backup that is not later, such as 2027-03-01 or \"2027-03-01 14:30\". The time is
      in UTC, as in the names of the files. A day or a minute stands for its end.
  --identity <file>
      File with the secret key of age, for a backup that is encrypted.
For S3, the options --backup-s3-* of kvd apply: those of this machine's member, or those given here.

Examples:
  sudo kvd restore /mnt/usb/kvd --check
  sudo kvd restore /mnt/usb/kvd
  sudo kvd restore /mnt/usb/kvd --time 2027-03-01
  sudo kvd restore s3://backups/kvd --backup-s3-credentials s3.ini --identity key.txt
";

pub(super) enum Parsed {
    Help(&'static str),
    Run(Box<Arguments>),
}

#[derive(Default)]
pub(super) struct Arguments {
    /// The member that `kvd join` asks. None for the other commands.
    pub(super) member: Option<Address>,
    /// The place or file of `kvd restore`, its `--time` in Unix seconds, and its `--identity`.
    pub(super) backup: Option<Location>,
    pub(super) time: Option<i64>,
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
            match name.strip_prefix('-').map(|name| name.trim_start_matches('-')) {
                Some("address") => parsed.address = Some(address(value()?)?),
                Some("foreground") if name == word => parsed.foreground = true,
                Some("check") if is_restore && name == word => parsed.only_checks = true,
                Some("peers") if command == "init" => {
                    let list = value()?;
                    let peers = list.split(',').map(|peer| address(peer.trim().to_owned()));
                    parsed.peers.extend(peers.collect::<Result<Vec<_>, _>>()?);
                }
                Some("token") if is_join => parsed.token = Some(value()?),
                Some("time") if is_restore => {
                    parsed.time = Some(parse_time(&value()?).map_err(|why| usage(name, &why))?);
                }
                None if is_restore && parsed.backup.is_none() => {
                    parsed.backup = Some(Location::parse(word).map_err(|why| usage(word, &why))?);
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
        if is_restore && parsed.backup.is_none() {
            return Err(usage("kvd restore", "needs a directory with backups, or a file"));
        }
        if is_join && parsed.member.is_none() {
            return Err(usage("kvd join", "needs the address of a member"));
        }
        if is_join && parsed.token.is_some() == parsed.token_file.is_some() {
            return Err(usage("kvd join", "needs either --token or --token-file"));
        }
        Ok(Parsed::Run(Box::new(parsed)))
    }
}

/// Parses the value of `--time`, which is in UTC unless it has an offset. A day or a minute stands for
/// its last second.
pub(super) fn parse_time(text: &str) -> Result<i64, String> {
    let text = text.trim().replacen(' ', "T", 1);
    let bare = text.trim_end_matches("UTC").trim_end().trim_end_matches('Z');
    let utc = |time: NaiveDateTime| time.and_utc().timestamp();
    let in_format = |format| NaiveDateTime::parse_from_str(bare, format).ok().map(utc);
    let day = || NaiveDate::parse_from_str(bare, "%F").ok()?.and_hms_opt(23, 59, 59).map(utc);
    let with_offset = DateTime::parse_from_rfc3339(&text).ok().map(|time| time.timestamp());
    let second = with_offset.or(in_format("%FT%T")).or(in_format("%Y%m%dT%H%M%S"));
    let found = second.or(in_format("%FT%R").map(|minute| minute + 59)).or_else(day);
    found.ok_or_else(|| "must be like 2027-03-01 or \"2027-03-01 14:30\"".to_owned())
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
    fn a_wrong_command_line_names_the_remedy() {
        for (line, error) in [
            ("join --token T", "2 kvd join: needs the address of a member; see kvd join --help"),
            ("join pi1", "2 kvd join: needs either --token or --token-file; see kvd join --help"),
            ("init --address", "2 --address: needs a value; see kvd init --help"),
            ("init --token T", "2 --token: there is no such option"),
            ("init --peers pi1,,pi3", "2 --peers: must be HOST or HOST:PORT"),
            ("init --check", "2 --check: there is no such option"),
            ("init pi1", "2 \"pi1\": kvd takes options only"),
            ("join -h", "kvd join: start a further member of a cluster"),
        ] {
            let found = parse(line).err().unwrap();
            assert!(found.starts_with(error), "{line}: {found}");
        }
    }
}
