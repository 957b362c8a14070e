//! The current programs open the data that older versions have written.
//!
//! `tests/data` has one folder for each data format and release: archives of data directories,
//! snapshot files, and scripts (`*.txt`) of shell lines with the answers of that version's
//! programs. A script runs in a directory with a copy of the folder. `start a=URL,b=URL` starts the
//! members whose data is in `a.data` and `b.data`, with the peer URLs in that data; options for them may
//! follow. `kvctl` uses the first of them. `UPDATE_GOLDENFILES=1 cargo test -p kvd-tests formats::` records the answers,
//! or with `KVD_BIN` those of the programs in that folder.

use std::env;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use anyhow::{Context, Result, ensure};
use harness::{Node, NodeOptions, Target, script::parse_steps};

/// Variable that is set in the process with its own network namespace.
const HAS_NETWORK: &str = "KVD_TEST_HAS_NETWORK";

/// Runs this test again in a new network namespace, if the system permits that. Otherwise members
/// of different clusters, or two runs of this test, could need the same URL at the same time.
fn runs_in_namespace(test: &str) -> bool {
    let unshare = |program: &Path, arguments: &[&str]| {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--net", "sh", "-c", "ip link set lo up && exec \"$@\""]);
        command.arg("sh").arg(program).args(arguments).env(HAS_NETWORK, "1").output()
    };
    if env::var_os(HAS_NETWORK).is_some()
        || !unshare(Path::new("true"), &[]).is_ok_and(|output| output.status.success())
    {
        return false;
    }
    let output = unshare(&env::current_exe().unwrap(), &["--exact", test, "--nocapture"]).unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    assert!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
    assert!(text(&output.stdout).contains("1 passed"), "{}", text(&output.stdout));
    true
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths
}

#[test]
fn data_of_every_format_is_served_completely() {
    if runs_in_namespace("formats::data_of_every_format_is_served_completely") {
        return;
    }
    let formats = entries(&Path::new(env!("CARGO_MANIFEST_DIR")).join("data"));
    assert!(!formats.is_empty());
    for format in formats {
        let is_script =
            |path: &PathBuf| path.extension().is_some_and(|extension| extension == "txt");
        let scripts: Vec<_> = entries(&format).into_iter().filter(is_script).collect();
        assert!(!scripts.is_empty(), "{} has no script", format.display());
        for script in scripts {
            let recorded = fs::read_to_string(&script).unwrap();
            let answered = run_script(&recorded, &format)
                .unwrap_or_else(|error| panic!("{}: {error:#}", script.display()));
            if env::var_os("UPDATE_GOLDENFILES").is_some_and(|value| value == "1") {
                fs::write(&script, answered).unwrap();
            } else {
                assert_eq!(answered, recorded, "{}", script.display());
            }
        }
    }
}

/// Returns the script with the answers of the current programs.
fn run_script(script: &str, format: &Path) -> Result<String> {
    let dir = tempfile::tempdir()?;
    for file in entries(format) {
        fs::copy(&file, dir.path().join(file.file_name().context("files have names")?))?;
    }
    let (_, steps) = parse_steps(script)?;
    let mut members = Vec::new();
    let mut answered = Vec::new();
    for step in steps {
        let mut text = String::new();
        step.comment.iter().chain(&step.commands).for_each(|line| text += &format!("{line}\n"));
        text += "---\n";
        for command in &step.commands {
            match command.strip_prefix("start ") {
                Some(cluster) => members = start(cluster, dir.path())?,
                None => text += &answer(command, dir.path(), members.first())?,
            }
        }
        answered.push(text);
    }
    Ok(answered.join("\n"))
}

/// Starts the members of a cluster with their existing data.
fn start(line: &str, dir: &Path) -> Result<Vec<Node>> {
    let (cluster, more) = line.split_once(' ').unwrap_or((line, ""));
    let mut members = Vec::new();
    for member in cluster.split(',') {
        let (name, url) = member.split_once('=').context("a member is NAME=URL")?;
        let mut options = NodeOptions::new(Target::Kvd).dir(dir);
        options.name = name.to_owned();
        options.peer_port = url.rsplit(':').next().unwrap_or_default().parse().context("a port")?;
        options.initial_cluster = Some(cluster.to_owned());
        options
            .args
            .extend(more.split_whitespace().map(|it| it.replace("$PWD", &dir.to_string_lossy())));
        let mut node = Node::prepare(options)?;
        ensure!(node.data_dir().is_dir(), "there is no data of {name}");
        node.spawn()?;
        members.push(node);
    }
    members.iter_mut().try_for_each(Node::wait_ready)?;
    Ok(members)
}

/// Returns the output of a shell line, and its exit code if that is not 0.
fn answer(line: &str, dir: &Path, member: Option<&Node>) -> Result<String> {
    let kvd = Target::Kvd.binary()?;
    let mut path = kvd.parent().context("a program is in a directory")?.as_os_str().to_owned();
    path.push(":");
    path.push(env::var_os("PATH").unwrap_or_default());
    let mut command = Command::new("sh");
    command.args(["-c", line]).current_dir(dir).env("PATH", path);
    command.envs(member.map(|member| ("KVCTL_ENDPOINTS", member.endpoint())));
    let Output { status, stdout, stderr } = command.output()?;
    let mut text = String::from_utf8_lossy(&stdout).into_owned();
    text += &String::from_utf8_lossy(&stderr);
    if !status.success() {
        writeln!(text, "{status}")?;
    }
    Ok(text)
}
