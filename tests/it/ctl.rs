//! kvctl prints the same as etcdctl. Compares it with recorded sessions and with a running etcdctl
//! (`cluster` with several members). `own*` tests what only kvctl has.
//!
//! Tables and watches are compared after [`before_3_7`], because kvctl prints them like older
//! versions of etcdctl.
//!
//! `tests/scripts/ctl` has steps whose commands are shell lines, with `ctl` for the program.
//! Recorded are their output (after `|`, or after `:` without a line end; protobuf in hex), their
//! stderr (after `!`) and their exit code if it is not 0. They were recorded from etcdctl 3.7 with
//! etcd: `TARGET=etcd UPDATE_GOLDENFILES=1 cargo test -p kvd-tests ctl -- --include-ignored`. The tests run kvctl
//! against the target, first under its own name, without a comparison of stderr, and then through a
//! link named `etcdctl`, where everything must be the same.

mod certificates;
mod cluster;
mod copies;
mod escapes;
mod etcdctl;
mod health;
pub(crate) mod key_files;
mod logins;
mod lost_calls;
mod own;
mod own_config;
mod own_confirmation;
mod own_input;
mod own_key_commands;
mod reads;
mod shells;
mod suggestions;
pub(crate) mod terminal;
mod watch_process;

use std::cell::RefCell;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use anyhow::{Context, Result, bail, ensure};
use harness::{
    Client, Node, Target, go_binary, go_program, script::parse_steps, text::Ids, workspace_binary,
};
use prost::Message;
use proto::etcdserverpb::{MemberListRequest, ResponseHeader, StatusRequest};

/// Defines a test for each script, so that they run in parallel.
macro_rules! scripts {
    ($($(#[$tier:meta])* $name:ident),*) => {
        $(#[test]
        $(#[$tier])*
        fn $name() {
            if let Err(error) = check_script(stringify!($name)) {
                panic!("{error:#}");
            }
        })*

        const SCRIPTS: &[&str] = &[$(stringify!($name)),*];
    };
}

scripts!(
    keys,
    #[ignore = "slow"]
    formats,
    txn,
    watch,
    compaction,
    #[ignore = "slow"]
    arguments,
    #[ignore = "slow"]
    member,
    #[ignore = "slow"]
    lease,
    #[ignore = "slow"]
    auth,
    #[ignore = "slow"]
    lock,
    #[ignore = "slow"]
    elect,
    maintenance
);

#[test]
fn every_script_has_a_test() {
    for file in fs::read_dir(scripts_dir()).unwrap() {
        let name = file.unwrap().file_name().to_string_lossy().into_owned();
        assert!(SCRIPTS.contains(&name.as_str()), "no test runs tests/scripts/ctl/{name}");
    }
}

fn scripts_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/ctl")
}

/// A server, and the program that is run against it.
struct Session {
    node: Node,
    program: PathBuf,
    /// Directory of the link to kvctl with the name `etcdctl`.
    names: tempfile::TempDir,
    ids: Ids,
    /// IDs of the added members, in the order of their addition.
    added: RefCell<Vec<u64>>,
}

impl Session {
    fn start(target: Target, program: PathBuf) -> Result<Self> {
        let node = Node::start_one(target)?;
        let endpoint = node.endpoint();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let ids = runtime.block_on(async {
            let mut client = Client::connect(&endpoint).await?;
            let status = client.maintenance.status(StatusRequest {}).await?.into_inner();
            let header = status.header.context("a status has a header")?;
            let (cluster, member) = (header.cluster_id, header.member_id);
            anyhow::Ok(Ids { cluster, member, term: header.raft_term })
        })?;
        let names = tempfile::tempdir()?;
        std::os::unix::fs::symlink(workspace_binary("kvctl")?, names.path().join("etcdctl"))?;
        Ok(Self { node, program, names, ids, added: RefCell::default() })
    }

    /// Path of the link to kvctl with the name `etcdctl`.
    fn link(&self) -> PathBuf {
        self.names.path().join("etcdctl")
    }

    fn endpoint(&self) -> String {
        self.node.endpoint().trim_start_matches("http://").to_owned()
    }

    /// Runs a shell line in a new directory.
    fn run(&self, line: &str) -> Result<Output> {
        run(&self.program, &self.endpoint(), line)
    }

    /// Records the IDs of new members.
    fn record_members(&self) -> Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let list = runtime.block_on(async {
            let mut client = Client::connect(&self.node.endpoint()).await?;
            anyhow::Ok(client.cluster.member_list(MemberListRequest::default()).await?)
        })?;
        let mut added = self.added.borrow_mut();
        for member in list.into_inner().members {
            if member.id != self.ids.member && !added.contains(&member.id) {
                added.push(member.id);
            }
        }
        Ok(())
    }

    /// Returns the output and the exit code of a line, in a form that is the same on every run.
    fn answer(&self, line: &str) -> Result<Vec<String>> {
        let output = self.run(line)?;
        if line.contains("member add") {
            self.record_members()?;
        }
        let mut answers = Vec::new();
        if line.contains("-w protobuf") && !output.stdout.is_empty() {
            let message = self.without_ids_in_protobuf(&output.stdout)?;
            answers.push(message.iter().fold("hex ".to_owned(), |hex, b| format!("{hex}{b:02x}")));
        } else {
            answers.extend(output.stdout.split_inclusive(|byte| *byte == b'\n').map(|line| {
                match line.strip_suffix(b"\n") {
                    Some(line) => format!("|{}", self.without_ids(&escaped(line))),
                    None => format!(":{}", self.without_ids(&escaped(line))),
                }
            }));
        }
        let said = without_usage(&output.stderr);
        let said = said.strip_suffix(b"\n").unwrap_or(&said);
        if !output.stderr.is_empty() {
            let lines = said.split(|byte| *byte == b'\n');
            answers.extend(
                lines.map(|line| format!("!{}", without_time(&self.without_ids(&escaped(line))))),
            );
        }
        match output.status.code() {
            Some(0) => {}
            Some(code) => answers.push(format!("exit {code}")),
            None => bail!("{line} ended by a signal"),
        }
        Ok(answers)
    }

    /// Replaces IDs and the term by letters, and the endpoint by a text of the same width.
    fn without_ids(&self, line: &str) -> String {
        let Ids { cluster, member, term } = self.ids;
        let (address, port) = self.endpoint().rsplit_once(':').map_or_else(
            || (self.endpoint(), String::new()),
            |(address, port)| (address.to_owned(), port.to_owned()),
        );
        let endpoint = format!("{address}:{}", "P".repeat(port.len()));
        let mut line = line.replace(&self.node.peer_url(), "http://PEER");
        for (member_index, id) in self.added.borrow().iter().enumerate() {
            let member_index = member_index + 2;
            line = line
                .replace(&format!("Member {id:>16x}"), &format!("Member HEX-M{member_index}"))
                .replace(&format!("{id:x}"), &format!("HEX-M{member_index}"))
                .replace(&id.to_string(), &format!("M{member_index}"));
        }
        line.replace(&self.endpoint(), &endpoint)
            .replace(&cluster.to_string(), "C")
            .replace(&member.to_string(), "M")
            .replace(&format!("cluster {cluster:>16x}"), "cluster HEX-C")
            .replace(&format!("{cluster:x}"), "HEX-C")
            .replace(&format!("{member:x}"), "HEX-M")
            .replace(&format!("\"raft_term\":{term}"), "\"raft_term\":T")
            .replace(&format!("\"RaftTerm\" : {term}"), "\"RaftTerm\" : T")
    }

    /// Sets the cluster ID, member ID and term of a message to 1, 2 and 3. Every message begins
    /// with its header, as field 1.
    fn without_ids_in_protobuf(&self, message: &[u8]) -> Result<Vec<u8>> {
        let Some((b"\x0a", mut rest)) = message.split_at_checked(1) else {
            return Ok(message.to_vec());
        };
        let mut header = ResponseHeader::decode_length_delimited(&mut rest)?;
        // A refused watch has an empty header. Any other ID stays, so that the comparison shows it.
        if (header.cluster_id, header.member_id) == (self.ids.cluster, self.ids.member) {
            (header.cluster_id, header.member_id) = (1, 2);
        }
        if header.raft_term == self.ids.term {
            header.raft_term = 3;
        }
        let mut out = vec![b'\x0a'];
        header.encode_length_delimited(&mut out)?;
        out.extend_from_slice(rest);
        Ok(out)
    }
}

/// `ctl` runs the program. `lease` grants a lease, and `masked` replaces its ID and its remaining
/// TTL.
const PROLOGUE: &str = r#"
ctl() { "$CTL" "$@"; }
kvctl() { ctl "$@"; }
lease() { id=$(ctl lease grant 600 | cut -d' ' -f2); }
masked() {
  sed -E "s/$id/HEX-ID/g; s/$((0x$id))/ID/g; s/(remaining\(|\"ttl\":|\"TTL\" : )59[0-9]/\1LEFT/;
    s/(remaining\(|\"ttl\":|\"TTL\" : )600/\1LEFT/"
}"#;

/// Makes `status` and `doctor` wait for a member that a busy machine delays.
const LONG_TIMEOUTS: &str = "export ETCDCTL_DIAL_TIMEOUT=30s ETCDCTL_COMMAND_TIMEOUT=30s";

/// Runs a shell line in a new directory.
fn run(program: &Path, endpoints: &str, line: &str) -> Result<Output> {
    let dir = tempfile::tempdir()?;
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(format!("{PROLOGUE}\n{line}"));
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("ETCDCTL_") || text.starts_with("KVCTL_") {
            shell.env_remove(&name);
        }
    }
    shell.env("CTL", program).env("ENDPOINT", endpoints);
    shell.env("ETCDCTL_ENDPOINTS", endpoints).current_dir(dir.path());
    shell.stdin(Stdio::null()).output().with_context(|| line.to_owned())
}

/// Prints text as it is, and other bytes as `\xNN`. Backslashes are not escaped, because the result
/// is only compared and never parsed.
fn escaped(line: &[u8]) -> String {
    let mut out = String::new();
    for chunk in line.utf8_chunks() {
        for c in chunk.valid().chars() {
            if c.is_control() {
                let _ = write!(out, "\\x{:02x}", u32::from(c));
            } else {
                out.push(c);
            }
        }
        chunk.invalid().iter().for_each(|byte| {
            let _ = write!(out, "\\x{byte:02x}");
        });
    }
    out
}

/// Replaces the usage of a command in stderr by one line, because kvctl has its own text for it.
fn without_usage(said: &[u8]) -> Vec<u8> {
    let usage = said.windows(7).position(|words| words == b"\nUsage:");
    match usage {
        Some(at) => [&said[..at], b"\nhow it is used\n"].concat(),
        None => said.to_vec(),
    }
}

/// Converts output to the form of etcdctl up to 3.6: tables with ASCII borders, and empty lists of
/// events.
pub(crate) fn before_3_7(answer: &str) -> String {
    let ascii = |c: char| match c {
        '─' => '-',
        '│' => '|',
        '┌' | '┬' | '┐' | '├' | '┼' | '┤' | '└' | '┴' | '┘' => '+',
        other => other,
    };
    let text: String = answer.chars().map(ascii).collect();
    text.replace("\"Events\":null", "\"Events\":[]")
}

/// Removes the values that differ on each run from a line of etcdctl's log: times, durations, ports
/// and addresses.
fn without_time(line: &str) -> String {
    let mut line = line.to_owned();
    for field in ["ts", "took", "target", "peer", "stacktrace"] {
        let start = format!("\"{field}\":\"");
        if let Some((before, rest)) = line.split_once(&start)
            && before.starts_with("{\"level\":")
            && let Some((_, after)) = rest.split_once('"')
        {
            line = format!("{before}{start}\"{after}");
        }
    }
    line.replace(",\"stacktrace\":\"\"", "")
}

fn check_script(name: &str) -> Result<()> {
    let path = scripts_dir().join(name);
    let before = fs::read_to_string(&path)?;
    let target = Target::from_env()?;
    if std::env::var_os("UPDATE_GOLDENFILES").is_some_and(|value| value == "1") {
        ensure!(target == Target::Etcd, "recorded is etcdctl with TARGET=etcd");
        let session = Session::start(target, go_binary("etcdctl")?)?;
        fs::write(&path, run_script(&session, &before, |_| true)?.0)?;
        return Ok(());
    }
    let mut session = Session::start(target, workspace_binary("kvctl")?)?;
    let (_, own) = run_script(&session, &before, |answer| !answer.starts_with('!'))?;
    ensure!(own.is_empty(), "kvctl does not print what etcdctl printed:\n{own}");
    session = Session::start(target, session.program)?;
    session.program = session.link();
    let (_, linked) = run_script(&session, &before, |_| true)?;
    ensure!(linked.is_empty(), "named etcdctl, kvctl does not say what that said:\n{linked}");
    Ok(())
}

/// Runs a script. Returns it with the new answers, and a report on the relevant ones that differ
/// from the recorded ones.
fn run_script(
    session: &Session,
    before: &str,
    counts: impl Fn(&str) -> bool,
) -> Result<(String, String)> {
    let (mut after, mut report) = (String::new(), String::new());
    let is_linked = session.program == session.link();
    for (index, step) in parse_steps(before)?.1.iter().enumerate() {
        let mut answers = Vec::new();
        for line in &step.commands {
            answers.extend(session.answer(line)?);
        }
        let separator = if index == 0 { "" } else { "\n" };
        let asked: Vec<&String> = step.comment.iter().chain(&step.commands).collect();
        let _ = writeln!(after, "{separator}{}\n---", join(&asked));
        answers.iter().for_each(|answer| {
            let _ = writeln!(after, "{answer}");
        });
        let counting = |answers: &[String]| {
            let counting = answers.iter().filter(|answer| counts(answer));
            counting.map(String::as_str).collect::<Vec<_>>().join("\n")
        };
        let (mut recorded, mut now) = (counting(&step.answers), counting(&answers));
        if !is_linked {
            (recorded, now) = (before_3_7(&recorded), before_3_7(&now));
        }
        if now != recorded {
            let _ =
                writeln!(report, "\n{}\n--- recorded\n{recorded}\n--- now\n{now}", join(&asked));
        }
    }
    Ok((after, report))
}

fn join(lines: &[&String]) -> String {
    lines.iter().map(|line| line.as_str()).collect::<Vec<_>>().join("\n")
}

/// Commands that change nothing, so that both programs get the same answers from one server.
const LIVE: &[&str] = &[
    "endpoint status",
    "endpoint status --cluster",
    "endpoint status --hex",
    "endpoint hashkv --cluster",
    "endpoint hashkv --rev 2",
    "get '' --prefix",
    "get '' --prefix --hex",
    "get none",
    "watch a --rev 2 -- false",
    "lease list",
    "lease timetolive 123",
    "lease timetolive 123 --keys",
    "lease timetolive 123 --hex",
];

/// Compares what the recorded sessions cannot contain: sizes, indexes, IDs and the version.
#[test]
#[ignore = "slow"]
fn live_output_equals_that_of_etcdctl() {
    let Some(etcdctl) = go_program("etcdctl") else { return };
    let kvctl = workspace_binary("kvctl").unwrap();
    let mut session = Session::start(Target::from_env().unwrap(), kvctl.clone()).unwrap();
    session
        .run("ctl put a 'x<y>'; ctl put a 2; ctl put b \"$(printf '\\377')\"; ctl lease grant 9999")
        .unwrap();
    for command in LIVE {
        for format in ["simple", "fields", "json", "table", "protobuf"] {
            let (flags, exec) = command.split_once(" -- ").unwrap_or((command, ""));
            let exec = if exec.is_empty() { String::new() } else { format!("-- {exec}") };
            let line = format!("ctl {flags} -w {format} {exec}");
            session.program.clone_from(&etcdctl);
            let theirs = session.run(&line).unwrap();
            session.program.clone_from(&kvctl);
            let ours = session.run(&line).unwrap();
            let text = |output: &Output| before_3_7(&String::from_utf8_lossy(&output.stdout));
            assert_eq!(text(&ours), text(&theirs), "{line}");
            assert_eq!(ours.status.code(), theirs.status.code(), "{line}");
        }
    }
}

/// The output of `endpoint health` contains a duration, which is not compared.
#[test]
fn health_output_equals_that_of_etcdctl_without_durations() {
    let session =
        Session::start(Target::from_env().unwrap(), workspace_binary("kvctl").unwrap()).unwrap();
    let endpoint = session.endpoint();
    let run = |format: &str| {
        let output = session.run(&format!("ctl endpoint health -w {format}")).unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let simple = run("simple");
    let before = format!("{endpoint} is healthy: successfully committed proposal: took = ");
    assert!(simple.strip_prefix(&before).is_some_and(|took| took.ends_with("s\n")), "{simple}");
    let json = run("json");
    let before = format!("[{{\"endpoint\":\"{endpoint}\",\"health\":true,\"took\":\"");
    assert!(json.strip_prefix(&before).is_some_and(|took| took.ends_with("s\"}]\n")), "{json}");
    let fields: Vec<String> = run("fields").lines().map(str::to_owned).collect();
    assert_eq!(fields[..2], [format!("\"Endpoint\" : \"{endpoint}\""), "\"Health\" : true".into()]);
    assert!(fields[2].starts_with("\"Took\" : ") && fields[2].ends_with('s'), "{fields:?}");
    assert_eq!(fields[3..], ["\"Error\" : ", ""]);
    let table = run("table");
    assert!(table.lines().nth(1).unwrap().contains("| HEALTH | "), "{table}");
    assert_eq!(session.run("ctl endpoint health -w protobuf").unwrap().status.code(), Some(4));
}
