//! `kvd init` and `kvd join` in the foreground, with several members on this machine. `guides` runs them
//! as services on machines of their own.

mod existing_data;
mod old_member;
mod own_ca;
mod standby;
mod up;

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::{Duration, Instant};

use harness::{Cluster, Target, WAIT_TIMEOUT, free_port, has_programs, workspace_binary};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

/// A directory in which members run.
pub(crate) struct WorkDir(TempDir);

/// The process of a member, which is killed when this is dropped.
pub(crate) struct Member {
    name: &'static str,
    pub(crate) address: String,
    pub(crate) data_dir: PathBuf,
    log: PathBuf,
    process: Child,
}

impl Drop for Member {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            let _ = writeln!(
                std::io::stderr(),
                "== {} at {}\n{}",
                self.name,
                self.address,
                self.output()
            );
        }
    }
}

/// Returns an address whose port and the next one are free.
pub(crate) fn free_address() -> String {
    let mut port = free_port();
    loop {
        match free_port() {
            next if next == port + 1 => return format!("127.0.0.1:{port}"),
            next => port = next,
        }
    }
}

pub(crate) fn wait<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        if let Some(found) = poll() {
            return found;
        }
        assert!(Instant::now() < deadline, "timeout: {what}");
        std::thread::park_timeout(Duration::from_millis(100));
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

impl WorkDir {
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    /// Runs kvd with these arguments, as the member with the data in `dir`.
    pub(crate) fn spawn(&self, name: &'static str, dir: &str, address: &str, args: &str) -> Member {
        let mut command = Command::new(Target::Kvd.binary().unwrap());
        command.args(args.split(' ')).current_dir(self.0.path());
        self.spawn_command(name, dir, address, command)
    }

    pub(crate) fn spawn_command(
        &self,
        name: &'static str,
        dir: &str,
        address: &str,
        mut command: Command,
    ) -> Member {
        let log = self.0.path().join(format!("{dir}.log"));
        let output = File::create(&log).unwrap();
        command.stdin(Stdio::null());
        let process = command.stdout(output.try_clone().unwrap()).stderr(output).spawn().unwrap();
        Member { name, address: address.into(), data_dir: self.0.path().join(dir), log, process }
    }

    pub(crate) fn set_up(
        &self,
        name: &'static str,
        dir: &str,
        address: &str,
        command: &str,
    ) -> Member {
        let own = format!("--foreground --name {name} --data-dir {dir} --address {address}");
        self.spawn(name, dir, address, &format!("{command} {own}"))
    }

    /// Runs a command that sets up a member, at a new address.
    pub(crate) fn start(&self, name: &'static str, command: &str) -> Member {
        self.set_up(name, name, &free_address(), command)
    }

    fn init(&self, name: &'static str, options: &str) -> Member {
        self.set_up(
            name,
            name,
            &free_address(),
            &format!("init --token-file {name}.token{options}"),
        )
    }

    /// Joins with the token that `init` has written.
    fn join(&self, name: &'static str, first: &Member) -> Member {
        let command = format!("join {} --token-file {}.token", first.address, first.name);
        self.set_up(name, name, &free_address(), &command)
    }

    /// Starts three members at once, and waits until all vote.
    pub(crate) fn start_three(&self) -> [Member; 3] {
        let a = self.init("a", "");
        let (b, c) = (self.join("b", &a), self.join("c", &a));
        a.wait_for_voters(&[&a, &b, &c]);
        [a, b, c]
    }

    /// Runs a command that must fail. Returns its output.
    pub(crate) fn refused(&self, name: &'static str, dir: &str, command: &str) -> String {
        self.refused_at(name, dir, &free_address(), command)
    }

    /// Runs a command that must end by itself, with success. Returns its output.
    pub(crate) fn completed(&self, name: &'static str, dir: &str, command: &str) -> String {
        let mut member = self.set_up(name, dir, &free_address(), command);
        let status = wait("the command ends", || member.process.try_wait().unwrap());
        assert!(status.success());
        member.output()
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    fn refused_at(&self, name: &'static str, dir: &str, address: &str, command: &str) -> String {
        let mut member = self.set_up(name, dir, address, command);
        let status = wait("the command ends", || member.process.try_wait().unwrap());
        assert!(!status.success());
        member.output()
    }
}

impl Member {
    pub(crate) fn output(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    pub(crate) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.process.try_wait().unwrap()
    }

    /// Stops the member as an operator does.
    pub(crate) fn stop(&mut self) {
        kill_process(Pid::from_child(&self.process), Signal::TERM).unwrap();
        wait("the member stops", || self.exit_status());
    }

    pub(crate) fn kill(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }

    /// Makes the member fall silent without refusing connections, like a machine without power.
    pub(crate) fn pause(&self) {
        kill_process(Pid::from_child(&self.process), Signal::STOP).unwrap();
    }

    pub(crate) fn try_kvctl(&self, line: &str) -> Output {
        let mut command = Command::new(workspace_binary("kvctl").unwrap());
        command.arg(format!("--endpoints=https://{}", self.address));
        for (flag, file) in [("cacert", "ca.crt"), ("cert", "client.crt"), ("key", "client.key")] {
            command.arg(format!("--{flag}={}/pki/{file}", self.data_dir.display()));
        }
        command.args(line.split(' ')).output().unwrap()
    }

    /// Repeats a command until it succeeds, and returns its output.
    pub(crate) fn kvctl(&self, line: &str) -> String {
        let output = wait(line, || Some(self.try_kvctl(line)).filter(|it| it.status.success()));
        text(&output.stdout).trim().to_owned()
    }

    /// Returns the arguments of kvd in the line that a command of kvctl prints.
    pub(crate) fn join_command(&self, line: &str) -> String {
        self.kvctl(line).strip_prefix("sudo kvd ").unwrap().to_owned()
    }

    /// Waits until exactly these are the members, and all vote.
    pub(crate) fn wait_for_voters(&self, voters: &[&Member]) {
        let line = |it: &&Member| format!("{} https://{} false", it.name, it.address);
        let mut expected: Vec<String> = voters.iter().map(line).collect();
        expected.sort();
        wait(&format!("the members are {expected:?}"), || {
            let listed = self.kvctl("member list");
            let fields = listed.lines().map(|line| line.split(", ").collect::<Vec<_>>());
            let mut found: Vec<_> =
                fields.map(|it| format!("{} {} {}", it[2], it[4], it[5])).collect();
            found.sort();
            (found == expected).then_some(())
        });
    }

    pub(crate) fn header(&self) -> Value {
        let mut response: Value = serde_json::from_str(&self.kvctl("get key -w json")).unwrap();
        response["header"].take()
    }
}

#[test]
fn three_commands_make_a_cluster_that_survives_its_first_member() {
    let work_dir = WorkDir::new();
    let [mut a, b, c] = work_dir.start_three();
    a.kvctl("put key value");
    let output = format!("{}{}", b.output(), c.output());
    assert!(output.contains("Two members give you a second copy"), "{output}");
    assert!(output.contains("has 3 members, and keeps running if one of them fails"), "{output}");
    let client = format!("KVCTL_ENDPOINTS=https://{} KVCTL_CACERT=", a.address);
    assert!(a.output().contains(&client) && !a.output().contains("K1"));

    a.kill();
    assert_eq!(b.kvctl("get key --print-value-only"), "value");
    let a = work_dir.spawn("a", "a", &a.address, "--config-file a/kvd.yaml");
    assert_eq!(a.kvctl("get key --print-value-only"), "value");
    a.kvctl("member re c");
    b.wait_for_voters(&[&a, &b]);
}

#[test]
#[ignore = "slow"]
fn a_token_that_is_used_expired_revoked_or_foreign_is_refused() {
    let work_dir = WorkDir::new();
    let (a, other) = (work_dir.init("a", ""), work_dir.init("other", ""));
    let [once, brief, revoked] =
        ["", " --ttl 1s", ""].map(|ttl| a.join_command(&format!("member token create{ttl}")));
    let b = work_dir.set_up("b", "b", &free_address(), &once);
    a.wait_for_voters(&[&a, &b]);
    b.kvctl(&format!("member token revoke {}", revoked.rsplit(' ').next().unwrap()));
    wait("the token expires", || a.kvctl("member token list").contains("expired").then_some(()));
    other.kvctl("member list");

    let (own, last) = (format!("join {} --token-file a.token", a.address), once.len() - 4);
    for (name, command, reason) in [
        ("c", once.clone(), "the token was used by b; run kvctl member token create"),
        ("c", brief, "the token expired"),
        ("c", revoked, "the token was revoked"),
        ("c", format!("{}0000", &once[..last]), "the cluster does not know this token"),
        ("c", once[..last].to_owned(), "it has 62 characters instead of 66"),
        (
            "c",
            own.replace("a.token", "other.token"),
            "is not a member of the cluster that this token",
        ),
        (
            "b",
            own,
            "the member b has the same name. If it has lost its data, run kvctl member replace b",
        ),
    ] {
        let output = work_dir.refused(name, "c", &command);
        assert!(output.contains(reason), "{command}: {output}");
        assert!(!work_dir.0.path().join("c/pki").exists(), "{command}");
    }
    a.wait_for_voters(&[&a, &b]);
    let listed: Value = serde_json::from_str(&b.kvctl("member token list -w json")).unwrap();
    let mut states: Vec<&str> =
        listed.as_array().unwrap().iter().map(|token| token["state"].as_str().unwrap()).collect();
    states.sort_unstable();
    assert_eq!(states, ["expired", "revoked", "used", "valid"]);
}

#[test]
#[ignore = "slow"]
fn a_member_is_replaced_whether_it_runs_or_not() {
    let work_dir = WorkDir::new();
    let [mut a, mut b, c] = work_dir.start_three();
    a.kvctl("put key value");

    // A new machine with the name of one that hangs.
    c.pause();
    let c = work_dir.set_up("c", "new-c", &free_address(), &a.join_command("member replace c"));
    a.wait_for_voters(&[&a, &b, &c]);
    // A new disk in the same machine.
    b.kill();
    let b = work_dir.set_up("b", "new-b", &b.address, &a.join_command("member replace b"));
    wait("the old member is removed", || b.output().contains("has joined").then_some(()));
    a.wait_for_voters(&[&a, &b, &c]);
    // The first member, while it runs.
    let d = work_dir.set_up("d", "d", &free_address(), &a.join_command("member replace a"));
    b.wait_for_voters(&[&b, &c, &d]);
    let status = wait("the replaced member stops", || a.process.try_wait().unwrap());
    assert_eq!(status.code(), Some(harness::EXIT_PERMANENT));

    let position = |member: &Member, line: &str| wait(line, || member.output().find(line));
    let is_removed_first =
        |member| position(member, "removed the replaced") < position(member, "is a voter");
    assert!(is_removed_first(&c) && !is_removed_first(&d));
    for member in [&b, &c, &d] {
        assert_eq!(member.kvctl("get key --print-value-only"), "value");
    }
}

#[test]
#[ignore = "slow"]
fn init_keeps_the_data_of_a_member_and_follows_its_address() {
    let work_dir = WorkDir::new();
    let (address, peers) = (free_address(), free_address());
    let urls = format!(
        "--listen-client-urls=http://{address} --advertise-client-urls=http://{address} \
         --listen-peer-urls=http://{peers} --initial-advertise-peer-urls=http://{peers}"
    );
    let mut plain = work_dir.spawn("a", "a", &address, &format!("--data-dir=a {urls}"));
    let before = wait("a put without TLS", || {
        let mut put = Command::new(workspace_binary("kvctl").unwrap());
        let output =
            put.args(["--endpoints", &address, "put", "key", "value", "-w", "json"]).output();
        serde_json::from_slice::<Value>(&output.unwrap().stdout).ok()
    });
    assert!(work_dir.refused("a", "a", "init").contains("in use"));
    plain.kill();

    let a = work_dir.init("a", " --max-txn-ops=7");
    let mut b = work_dir.join("b", &a);
    a.wait_for_voters(&[&a, &b]);
    for field in ["cluster_id", "member_id", "revision"] {
        assert_eq!(a.header()[field], before["header"][field], "{field}");
    }
    assert!(fs::read_to_string(a.data_dir.join("kvd.yaml")).unwrap().contains("max-txn-ops: 7\n"));

    b.kill();
    let moved =
        work_dir.set_up("b", "b", &free_address().replace("127.0.0.1", "127.0.0.2"), "init");
    a.wait_for_voters(&[&a, &moved]);
    wait("the peer URL is updated", || {
        (moved.kvctl("member list").matches("https://127.0.0.2:").count() == 2).then_some(())
    });
    assert_eq!(moved.kvctl("get key --print-value-only"), "value");
}

/// Each member gets the address of the next one, so each old address leads to a wrong member.
#[test]
#[ignore = "slow"]
fn the_printed_steps_reunite_members_after_all_addresses_have_changed() {
    let work_dir = WorkDir::new();
    let mut old = work_dir.start_three();
    let before = old[0].header();
    old[0].kill();
    old[1].kvctl("put key value");
    old.iter_mut().for_each(Member::kill);
    let mut moved = [0, 1, 2]
        .map(|at| work_dir.set_up(old[at].name, old[at].name, &old[(at + 1) % 3].address, "init"));
    let addresses = old.each_ref().map(|it| it.address.as_str()).join(",");
    for member in &mut moved {
        wait("no leader", || member.output().contains("no leader elected").then_some(()));
    }
    let [a, b, c] = moved.map(|mut member| {
        let output = member.output();
        let line = output.lines().find_map(|line| line.strip_prefix("  kvd ")).unwrap();
        member.kill();
        let args = line.replace("ADDRESS,ADDRESS,ADDRESS", &addresses);
        work_dir.spawn(member.name, member.name, &member.address, &args)
    });
    a.wait_for_voters(&[&a, &b, &c]);
    for field in ["cluster_id", "member_id"] {
        assert_eq!(a.header()[field], before[field], "{field}");
    }
    for member in [&a, &b, &c] {
        assert_eq!(member.kvctl("get key --print-value-only"), "value");
        let port: u16 = member.address.rsplit(':').next().unwrap().parse().unwrap();
        let listed = format!("{}, https://127.0.0.1:{}, ", member.name, port + 1);
        wait(&listed, || a.kvctl("member list").contains(&listed).then_some(()));
    }
    let output = work_dir.refused("d", "d", &format!("init --peers {addresses}"));
    assert!(output.contains("--peers is for a member of a cluster"), "{output}");
}

#[test]
#[ignore = "slow"]
fn members_join_again_after_the_quorum_was_lost() {
    let work_dir = WorkDir::new();
    let [mut a, mut b, mut c] = work_dir.start_three();
    a.kvctl("put key value");
    c.kill();
    let rejoin = format!("join {} --token-file a.token", a.address);
    assert!(work_dir.refused("c", "c", &rejoin).contains("is a member of the cluster already"));
    b.kill();
    a.kill();

    let a = work_dir.spawn("a", "a", &a.address, "--config-file a/kvd.yaml --force-new-cluster");
    let command = a.join_command("member token create --uses 2");
    let [b, c] = [b, c].map(|old| work_dir.set_up(old.name, old.name, &old.address, &command));
    a.wait_for_voters(&[&a, &b, &c]);
    assert_eq!(c.kvctl("get key --print-value-only"), "value");
    assert!(c.output().contains("The old member's data is in"));
}

#[test]
#[ignore = "slow"]
fn certificates_are_renewed_while_a_member_runs_and_at_its_start() {
    const LIFETIME: Duration = Duration::from_secs(6);
    let work_dir = WorkDir::new();
    let mut a = work_dir.init("a", &format!(" --certificate-lifetime={LIFETIME:?}"));
    a.kvctl("put key value");
    // The first certificate has expired when the third is signed.
    let renewals = |member: &Member| member.output().matches("renewed a certificate").count();
    wait("two renewals", || (renewals(&a) >= 2).then_some(()));
    let b = work_dir.join("b", &a);
    b.wait_for_voters(&[&a, &b]);

    a.kill();
    fs::remove_file(a.data_dir.join("pki/member.crt")).unwrap();
    let a = work_dir.spawn("a", "a", &a.address, "--config-file a/kvd.yaml");
    assert_eq!(a.kvctl("get key --print-value-only"), "value");
}

#[test]
fn the_peer_port_refuses_the_certificate_of_clients() {
    if !has_programs(&["curl"]) {
        return;
    }
    let work_dir = WorkDir::new();
    let a = work_dir.init("a", "");
    let members = a.kvctl("member list");
    let peer_url = members.split(", ").nth(3).unwrap();
    let is_served = |name: &str| {
        let pki = a.data_dir.join("pki");
        let files = format!("--cacert ca.crt --cert {name}.crt --key {name}.key");
        let mut curl = Command::new("curl");
        curl.current_dir(pki).args(["-sf", "--noproxy", "*"]).args(files.split(' '));
        curl.arg(format!("{peer_url}/members")).output().unwrap().status.success()
    };
    assert!(is_served("member") && !is_served("client"));
}

#[test]
#[ignore = "slow"]
fn the_first_member_founds_no_second_cluster_without_its_data() {
    let work_dir = WorkDir::new();
    let [mut a, b, c] = work_dir.start_three();
    a.kvctl("put key value");
    a.kill();
    fs::remove_dir_all(a.data_dir.join("member")).unwrap();
    let mut started = work_dir.spawn("a", "a", &a.address, "--config-file a/kvd.yaml");
    let status = wait("the member stops", || started.process.try_wait().unwrap());
    assert_eq!(status.code(), Some(harness::EXIT_PERMANENT));
    for output in [started.output(), work_dir.refused("a", "a", "init")] {
        assert!(output.contains("its data is missing; run kvctl member replace a"), "{output}");
    }
    let a = work_dir.set_up("a", "a", &a.address, &b.join_command("member replace a"));
    assert_eq!(a.kvctl("get key --print-value-only"), "value");
    b.wait_for_voters(&[&a, &b, &c]);
}

#[test]
#[ignore = "slow"]
fn the_errors_of_a_member_name_steps_that_give_it_certificates() {
    let work_dir = WorkDir::new();
    let [a, mut b, mut c] = work_dir.start_three();
    a.kvctl("member remove c");
    wait("the member stops", || c.process.try_wait().unwrap());
    let output = c.output();
    assert!(output.contains("again, run kvctl member token create on another member"), "{output}");
    let c = work_dir.set_up("c", "c", &c.address, &a.join_command("member token create"));
    a.wait_for_voters(&[&a, &b, &c]);

    b.kill();
    fs::remove_dir_all(b.data_dir.join("member/wal")).unwrap();
    // Otherwise it would replace itself.
    own_ca::shell(&work_dir, "sed -i /^self-repair:/d b/kvd.yaml");
    let mut started = work_dir.spawn("b", "b", &b.address, "--config-file b/kvd.yaml");
    wait("the member stops", || started.process.try_wait().unwrap());
    let output = started.output();
    assert!(
        output.contains("  kvctl member replace b") && !output.contains("member add"),
        "{output}"
    );
    assert!(output.contains("--force-new-cluster, and use kvctl member token create"), "{output}");
    let b = work_dir.set_up("b", "b", &b.address, &a.join_command("member replace b"));
    wait("the new member is a voter", || b.output().contains("is a voter").then_some(()));
    a.wait_for_voters(&[&a, &b, &c]);
}

#[test]
fn init_refuses_a_killed_member_of_a_larger_cluster() {
    let mut cluster = Cluster::start(Target::Kvd, 2).unwrap();
    cluster.kill(0).unwrap();
    let (work_dir, data_dir) = (WorkDir::new(), cluster.node(0).data_dir());
    let output = work_dir.refused("a", data_dir.to_str().unwrap(), "init");
    assert!(output.contains("this machine's member is one of 2"), "{output}");
    assert!(!data_dir.join("pki").exists());
}

#[test]
#[ignore = "slow"]
fn a_join_that_only_waited_leaves_its_token_to_the_next() {
    let work_dir = WorkDir::new();
    let a = work_dir.init("a", "");
    let command = a.join_command("member token create");
    a.kvctl(&format!("member add never --learner --peer-urls https://{}", free_address()));
    let mut waiting = work_dir.set_up("b", "b", &free_address(), &command);
    wait("the join waits", || {
        waiting.output().contains("another machine is still joining").then_some(())
    });
    waiting.kill();

    let members = a.kvctl("member list");
    let learner = members.lines().find(|line| line.contains("unstarted")).unwrap();
    let replace = format!("member replace {}", learner.split(',').next().unwrap());
    let [first, second] = [(); 2].map(|()| a.join_command(&replace));
    let c = work_dir.set_up("c", "c", &free_address(), &format!("{first} --wal-dir log"));
    a.wait_for_voters(&[&a, &c]);
    assert!(work_dir.refused("d", "d", &second).contains("replaces a member that was removed"));
    let d = work_dir.set_up("d", "d", &free_address(), &command);
    a.wait_for_voters(&[&a, &c, &d]);

    // The old member has its data and a log of its own, and runs at first.
    let (mut old, replace) = (c, a.join_command("member replace c"));
    let output = work_dir.refused_at("c", "other", &old.address, &replace);
    assert!(output.contains("or give another --address"), "{output}");
    old.kill();
    let c = work_dir.set_up("c", "c", &old.address, &replace);
    wait("the new member is a voter", || c.output().contains("is a voter").then_some(()));
    a.wait_for_voters(&[&a, &c, &d]);
}

#[test]
#[ignore = "slow"]
fn a_member_that_comes_back_empty_is_replaced_without_an_operator() {
    const DELAY: Duration = Duration::from_secs(2);
    let work_dir = WorkDir::new();
    let mut a = work_dir.init("a", &format!(" --auto-replace={DELAY:?}"));
    let (mut b, mut c) = (work_dir.join("b", &a), work_dir.join("c", &a));
    a.wait_for_voters(&[&a, &b, &c]);
    a.kvctl("put key value");
    let join = format!("join {} --token-file a.token", b.address);
    assert!(work_dir.refused("c", "other", &join).contains("the member c has the same name"));

    // A new disk with a token. The member b has taken over the option.
    c.kill();
    let started = Instant::now();
    let c = work_dir.set_up("c", "new-c", &c.address, &join);
    wait("c is a voter", || c.output().contains("is a voter").then_some(()));
    assert!(started.elapsed() >= DELAY && c.output().contains("replaces it after 2 seconds"));
    let tokens: Value = serde_json::from_str(&a.kvctl("member token list -w json")).unwrap();
    let has_three_uses = |it: &Value| it["used_by"].as_str().unwrap_or("").split(',').count() == 3;
    assert!(tokens.as_array().unwrap().iter().any(has_three_uses), "{tokens}");

    // The settings and certificates are left. Nothing happens while the others have no quorum.
    let mark = a.data_dir.join("pki/STARTED");
    wait("a knows the others", || {
        (fs::read_to_string(&mark).ok()?.lines().count() == 2).then_some(())
    });
    let old_id = a.header()["member_id"].clone();
    a.kill();
    b.kill();
    fs::remove_dir_all(a.data_dir.join("member")).unwrap();
    let a = work_dir.spawn("a", "a", &a.address, "--config-file a/kvd.yaml");
    wait("a waits for a quorum", || a.output().contains("the cluster has no leader").then_some(()));
    let b = work_dir.spawn("b", "b", &b.address, "--config-file b/kvd.yaml");
    assert_eq!(a.kvctl("get key --print-value-only"), "value");
    b.wait_for_voters(&[&a, &b, &c]);
    assert_ne!(a.header()["member_id"], old_id);
}

#[test]
#[ignore = "slow"]
fn backups_survive_a_new_cluster_and_each_restore_has_higher_revisions() {
    let work_dir = WorkDir::new();
    let (address, backups) = (free_address(), work_dir.0.path().join("backups"));
    fs::create_dir(&backups).unwrap();
    let backup_of = |revision: i64| {
        let names = fs::read_dir(&backups).unwrap().map(|it| it.unwrap().file_name());
        let mut names = names.map(|name| format!("backups/{}", name.display()));
        names.find(|name| name.ends_with(&format!("-r{revision}.db")))
    };
    let init = "init --backup-to backups --backup-every 1s";
    let old = work_dir.set_up("a", "a", &address, init);
    old.kvctl("put key value");
    let old_header = old.header();
    let revision = old_header["revision"].as_i64().unwrap();
    wait("a backup has the put", || backup_of(revision));
    drop(old);

    let empty = work_dir.set_up("a", "empty", &address, init);
    assert_ne!(empty.header()["cluster_id"], old_header["cluster_id"]);
    wait("a backup of the empty cluster is the newest", || {
        let names = fs::read_dir(&backups).unwrap().map(|it| it.unwrap().file_name());
        let ends = names.filter_map(|it| Some(it.to_str()?.splitn(3, '-').nth(2)?.to_owned()));
        ends.filter(|end| end.ends_with(".db")).max().filter(|newest| newest.ends_with("-r1.db"))
    });
    drop(empty);
    assert!(work_dir.refused("a", "new", "restore backups").contains("choose one with --cluster"));

    let restore = format!("restore {} --wal-dir log", backup_of(revision).unwrap());
    work_dir.refused("a", "new", &format!("{restore} --token-file missing/token"));
    let revisions = [(); 2].map(|()| {
        let restored = work_dir.set_up("a", "new", &address, &restore);
        assert_eq!(restored.kvctl("get key --print-value-only"), "value");
        restored.header()["revision"].as_i64().unwrap()
    });
    assert!(revisions[1] > revisions[0] + 1_000_000, "{revisions:?}");
    // Each restore has its log in a folder of its own, and the earlier logs are kept.
    let logs = ["new/before-restore-1/wal", "new/member/wal"]
        .map(|link| work_dir.0.path().join(link).read_link().unwrap());
    assert_ne!(logs[0], logs[1]);
    for log in logs {
        assert!(log.parent().unwrap().ends_with("log"), "{log:?}");
        assert!(log.read_dir().unwrap().next().is_some(), "{log:?}");
    }
    let settings = fs::read_to_string(work_dir.0.path().join("new/kvd.yaml")).unwrap();
    assert!(settings.contains("auto-compaction-retention"), "{settings}");
}

#[test]
#[ignore = "slow"]
fn a_replacement_takes_over_the_options_for_backups_and_notifications() {
    let work_dir = WorkDir::new();
    let directory = work_dir.0.path().join("backups");
    fs::create_dir(&directory).unwrap();
    let key = "age1gxkna08fchruzk7hgq8v9l6a44qz3m308q76l06u8pttdvkjp4dsql7xnh";
    let notify = format!("http://127.0.0.1:{}/topic", free_port());
    let backups = format!("--backup-to=backups --backup-every=1s --backup-encrypt-to={key}");
    let a = work_dir.init("a", &format!(" --quota-backend-bytes=3GB --notify={notify} {backups}"));
    let b = work_dir.join("b", &a);
    a.wait_for_voters(&[&a, &b]);
    wait("a backup", || a.kvctl("backups").contains(".db.age").then_some(()));
    let c = work_dir.start("c", &b.join_command("member replace a"));
    b.wait_for_voters(&[&b, &c]);
    let settings = |member: &Member| fs::read_to_string(member.data_dir.join("kvd.yaml")).unwrap();
    assert!(settings(&b).contains(&notify) && !settings(&b).contains("backup"), "{}", settings(&b));
    assert!(
        [&notify, key, "quota-backend-bytes: 3000000000", directory.to_str().unwrap()]
            .iter()
            .all(|it| settings(&c).contains(it)),
        "{}",
        settings(&c)
    );
    wait("a backup of the new member", || c.output().contains(".db.age").then_some(()));
}
