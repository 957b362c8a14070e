//! A machine with one member and a backup, beside a cluster that it can join.

use std::cell::OnceCell;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use harness::certs::CertificateAuthority;
use harness::{Target, has_etcd, workspace_binary};

use crate::join::{Member, WorkDir, free_address, wait};

/// The value of `key` tells where the data that a member serves comes from.
pub(super) const OWN_VALUE: &str = "own";
const BACKUP_VALUE: &str = "backup";
const CLUSTER_VALUE: &str = "cluster";

/// All that a command may change is on the card.
const CARD: &str = "card";
const DATA_DIR: &str = "card/data";
const AUTHORITY: &str = "--ca-cert ca.pem --ca-key ca-key.pem";
const RENAMES: &str = "?rename,?renameat,renameat2";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Setup {
    ByHand,
    Init,
    InitWithWalDir,
    Etcd,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Start,
    SelfRepair,
    ConfigCheck,
    Init,
    Up,
    Join,
    Restore,
    Recover,
    Check,
    Repair,
    Defrag,
    SnapshotRestore,
    Migrate,
    MoveAway,
    /// From the directory that was moved away.
    MigrateMoved,
    /// No newer release exists, so this makes the format that of the present one again.
    Upgrade,
}

impl Action {
    /// Returns the value that the action puts in place of the member's own.
    pub(super) fn brings(self) -> Option<&'static str> {
        match self {
            Self::Restore | Self::SnapshotRestore | Self::Migrate => Some(BACKUP_VALUE),
            Self::Join => Some(CLUSTER_VALUE),
            _ => None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Serves(String),
    Done,
    Refused(String),
    Killed,
}

pub(super) struct Machine {
    other_cluster: OnceCell<Member>,
    work_dir: WorkDir,
    address: String,
}

impl Machine {
    /// Returns `None` if the test is skipped.
    pub(super) fn new(setup: Setup, state: fn(&Self)) -> Option<Self> {
        if setup == Setup::Etcd && !has_etcd() {
            return None;
        }
        let machine = Self {
            other_cluster: OnceCell::new(),
            work_dir: WorkDir::new(),
            address: free_address(),
        };
        let top = machine.work_dir.path();
        CertificateAuthority::new(top, "ca").unwrap();
        fs::create_dir(top.join(CARD)).unwrap();

        let init = format!("kvd init {} {AUTHORITY} --self-repair=false", machine.setup_options());
        let line = match setup {
            Setup::ByHand => format!("kvd {}", machine.flags()),
            Setup::Etcd => format!("etcd {}", machine.flags()),
            Setup::Init => init,
            Setup::InitWithWalDir => format!("{init} --wal-dir {CARD}/log"),
        };
        let mut member = machine.spawn(&line, None);
        machine.kvctl(&member, &format!("put key {BACKUP_VALUE}"));
        machine.kvctl(&member, &format!("snapshot save {}/backup.db", top.display()));
        machine.kvctl(&member, &format!("put key {OWN_VALUE}"));
        member.stop();

        state(&machine);
        copy(&top.join(CARD), &top.join("image"));
        Some(machine)
    }

    /// Returns the card to the state that is tested.
    pub(super) fn reset(&self) {
        let top = self.work_dir.path();
        fs::remove_dir_all(top.join(CARD)).unwrap();
        copy(&top.join("image"), &top.join(CARD));
    }

    /// Runs the action until it ends or serves clients.
    pub(super) fn run(&self, action: Action, fatal_rename: Option<usize>) -> Outcome {
        let own = self.setup_options();
        let line = match action {
            Action::Start => format!("kvd {}", self.start_options()),
            Action::SelfRepair => format!("kvd {} --self-repair", self.start_options()),
            Action::ConfigCheck => format!("kvd config check {}", self.start_options()),
            Action::Init => format!("kvd init {own}"),
            Action::Up => format!("kvd up --peers {} {AUTHORITY} {own}", self.address),
            Action::Join => format!("kvd {} --yes --standby {own}", self.invitation()),
            Action::Restore => format!("kvd restore backup.db {own}"),
            Action::Recover => format!("kvd recover --yes {own}"),
            Action::Check => format!("kvutl check {DATA_DIR}"),
            Action::Repair => format!("kvutl repair --yes {DATA_DIR}"),
            Action::Defrag => format!("kvutl defrag --data-dir {DATA_DIR}"),
            Action::SnapshotRestore => self.restore_line(DATA_DIR),
            Action::Migrate => format!(
                "kvutl migrate --from backup.db --data-dir {DATA_DIR} {}",
                self.cluster_flags()
            ),
            Action::MigrateMoved => {
                format!("kvutl migrate --from {CARD}/moved --data-dir {DATA_DIR}")
            }
            Action::MoveAway => {
                self.rename("", "../moved");
                return Outcome::Done;
            }
            Action::Upgrade => {
                self.change_format("format 2", "format 1");
                return Outcome::Done;
            }
        };
        self.outcome_of(self.spawn(&line, fatal_rename))
    }

    fn outcome_of(&self, mut process: Member) -> Outcome {
        wait("the command ends or serves", || match process.exit_status().map(|it| it.code()) {
            Some(Some(0)) => Some(Outcome::Done),
            Some(Some(_)) => Some(Outcome::Refused(process.output())),
            Some(None) => {
                assert!(!process.output().contains("panicked"));
                Some(Outcome::Killed)
            }
            None if process.output().contains("ready to serve") => self
                .try_kvctl(&process, "get key --print-value-only --consistency s")
                .map(Outcome::Serves),
            None => None,
        })
    }

    fn spawn(&self, line: &str, fatal_rename: Option<usize>) -> Member {
        let (program, args) = line.split_once(' ').unwrap();
        let program =
            if program == "etcd" { Target::Etcd.binary() } else { workspace_binary(program) };
        let mut command = Command::new(if fatal_rename.is_some() { "strace" } else { "env" });
        if let Some(number) = fatal_rename {
            command.args(["-D", "-o/dev/null", &format!("--trace={RENAMES}")]);
            command.arg(format!("--inject={RENAMES}:signal=KILL:when={number}"));
        }
        command.arg(program.unwrap()).args(args.split(' '));

        // A service without settings runs in the data directory.
        let names_directory = args.contains(DATA_DIR);
        command.current_dir(self.work_dir.path().join(if names_directory { "" } else { DATA_DIR }));
        self.work_dir.spawn_command("a", DATA_DIR, &self.address, command)
    }

    fn setup_options(&self) -> String {
        format!("--foreground --name a --data-dir {DATA_DIR} --address {}", self.address)
    }

    fn start_options(&self) -> String {
        let image = self.work_dir.path().join("image/data");
        let has_lost_settings = image.join("pki").exists() && self.path("pki").exists();
        if self.path("kvd.yaml").exists() {
            format!("--config-file {DATA_DIR}/kvd.yaml")
        } else if has_lost_settings {
            self.address_flags()
        } else {
            self.flags()
        }
    }

    fn flags(&self) -> String {
        format!("--data-dir {DATA_DIR} {}", self.address_flags())
    }

    fn address_flags(&self) -> String {
        let client = format!("http://{}", self.address);
        let peer = self.peer_url();
        let listen = format!("--listen-client-urls {client} --listen-peer-urls {peer}");
        format!("{listen} --advertise-client-urls {client} {}", self.cluster_flags())
    }

    fn cluster_flags(&self) -> String {
        let peer = self.peer_url();
        format!("--name a --initial-advertise-peer-urls {peer} --initial-cluster a={peer}")
    }

    fn peer_url(&self) -> String {
        let (host, port) = self.address.split_once(':').unwrap();
        format!("http://{host}:{}", port.parse::<u16>().unwrap() + 1)
    }

    fn restore_line(&self, dir: &str) -> String {
        format!("kvutl snapshot restore backup.db --data-dir {dir} {}", self.cluster_flags())
    }

    /// Returns the arguments with which this machine joins the other cluster, which forgets earlier joins.
    fn invitation(&self) -> String {
        let founder = self.other_cluster.get_or_init(|| {
            let founder = self.work_dir.start("other", "init");
            founder.kvctl(&format!("put key {CLUSTER_VALUE}"));
            founder
        });
        for learner in founder.kvctl("member list").lines().filter(|line| line.ends_with("true")) {
            founder.kvctl(&format!("member remove {}", learner.split(',').next().unwrap()));
        }
        founder.join_command("member token create")
    }

    pub(super) fn start(&self) -> Member {
        self.spawn(&format!("kvd {}", self.start_options()), None)
    }

    pub(super) fn kvctl(&self, member: &Member, line: &str) {
        wait(line, || self.try_kvctl(member, line));
    }

    fn try_kvctl(&self, member: &Member, line: &str) -> Option<String> {
        let output = if self.path("kvd.yaml").exists() {
            member.try_kvctl(line)
        } else {
            let mut command = Command::new(workspace_binary("kvctl").unwrap());
            command.args(["--endpoints", &self.address]).args(line.split(' ')).output().unwrap()
        };
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    /// Like the paths of the following functions, `name` is relative to the data directory.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.work_dir.path().join(DATA_DIR).join(name)
    }

    pub(super) fn rename(&self, from: &str, to: &str) {
        fs::rename(self.path(from), self.path(to)).unwrap();
    }

    pub(super) fn copy(&self, from: &str, to: &str) {
        copy(&self.path(from), &self.path(to));
    }

    pub(super) fn restore_into(&self, name: &str) {
        let line = self.restore_line(&format!("{DATA_DIR}/{name}"));
        assert_eq!(self.outcome_of(self.spawn(&line, None)), Outcome::Done);
    }

    pub(super) fn change_format(&self, from: &str, to: &str) {
        let file = self.path("member/VERSION");
        fs::write(&file, fs::read_to_string(&file).unwrap().replace(from, to)).unwrap();
    }
}

fn copy(from: &Path, to: &Path) {
    assert!(
        Command::new("cp")
            .args(["-a", "--sparse=always"])
            .args([from, to])
            .status()
            .unwrap()
            .success()
    );
}
