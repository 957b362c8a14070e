//! Through a link named `etcdctl`, kvctl has the commands and flags of etcdctl, and the same errors
//! for invalid arguments and for servers that cannot be reached. The help texts are kvctl's own.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Output;

use harness::{Target, go_program, workspace_binary};

use super::{Session, escaped, run, without_time, without_usage};

/// Starts a server, and returns it with the path of the real etcdctl. `None` if etcdctl was not
/// built.
fn start() -> Option<(Session, std::path::PathBuf)> {
    let etcdctl = go_program("etcdctl")?;
    let kvctl = workspace_binary("kvctl").unwrap();
    Some((Session::start(Target::from_env().unwrap(), kvctl).unwrap(), etcdctl))
}

/// Returns the exit code and the output of a line, without the text of help pages.
fn comparable(output: &Output) -> (Option<i32>, String, Vec<String>) {
    let stderr = without_usage(&output.stderr);
    let stderr = stderr.split(|byte| *byte == b'\n').map(|line| without_time(&escaped(line)));
    let stdout = String::from_utf8_lossy(&output.stdout);
    let is_page = stdout.contains("Usage:\n  etcdctl") || stdout.contains("Usage: etcdctl");
    let stdout = if is_page { "a page of help".to_owned() } else { stdout.into_owned() };
    (output.status.code(), stdout, stderr.collect())
}

/// Returns the flags in a help text.
fn flags(page: &str) -> BTreeSet<&str> {
    let lines = page.lines().filter(|line| line.trim_start().starts_with('-'));
    let flags = lines.filter_map(|line| {
        line.split([' ', '=', '[']).find(|word| word.starts_with("--") && word.len() > 3)
    });
    // Every command has this flag, even if its help does not list it.
    flags.chain(["--help"]).collect()
}

/// Returns the commands in a help text of etcdctl.
fn commands(page: &str) -> Vec<&str> {
    let names = page.lines().filter_map(|line| line.strip_prefix("  ")?.split_once(' '));
    let is_name = |name: &&str| name.starts_with(|first: char| first.is_ascii_lowercase());
    names.map(|(name, _)| name).filter(is_name).filter(|name| *name != "etcdctl").collect()
}

fn check(session: &Session, etcdctl: &Path, line: &str) {
    let theirs = run(etcdctl, &session.endpoint(), line).unwrap();
    let ours = run(&session.link(), &session.endpoint(), line).unwrap();
    assert_eq!(comparable(&ours), comparable(&theirs), "{line}");
}

/// Compares the flags of every command and every group of commands of etcdctl.
#[test]
#[ignore = "slow"]
fn pages_of_help_have_the_same_flags() {
    let Some((session, etcdctl)) = start() else { return };
    let page = |program: &Path, line: &str| {
        let output = run(program, &session.endpoint(), line).unwrap();
        assert!(output.status.success() && output.stderr.is_empty(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let all = page(&etcdctl, "ctl --help");
    let mut names: Vec<String> = Vec::new();
    for command in commands(&all).into_iter().filter(|name| *name != "help") {
        let below = page(&etcdctl, &format!("ctl {command} --help"));
        names.extend(commands(&below).iter().map(|name| format!("{command} {name}")));
        names.push(command.to_owned());
    }
    assert!(names.len() > 40, "{names:?}");
    for name in names.iter().map(String::as_str).chain([""]) {
        let line = format!("ctl {name} --help");
        let (theirs, ours) = (page(&etcdctl, &line), page(&session.link(), &line));
        assert_eq!(flags(&ours), flags(&theirs), "{name}");
        assert!(ours.contains(format!("Usage: etcdctl {name}").trim_end()), "{ours}");
    }
    let options = "ctl options";
    assert_eq!(flags(&page(&session.link(), options)), flags(&page(&etcdctl, options)));
    for line in [
        "ctl",
        "ctl -h",
        "ctl help",
        "ctl help get",
        "ctl help endpoint status",
        "ctl help nothing",
        "ctl endpoint",
        "ctl endpoint nothing",
        "ctl --help get",
        "ctl version",
    ] {
        check(&session, &etcdctl, line);
    }
}

#[test]
#[ignore = "slow"]
fn invalid_commands_have_the_same_errors() {
    let Some((session, etcdctl)) = start() else { return };
    for line in [
        "ctl nothing",
        "ctl gett a",
        "ctl l",
        "ctl get a --nope",
        "ctl get a --limit",
        "ctl get a --limit x",
        "ctl get a --stream --rev 100",
        "ctl get a --auth-jwt-token x --user a:b",
        "ctl get a --limit 99999999999999999999",
        "ctl get a --prefix=perhaps",
        "ctl get a -x",
        "ctl get a -w",
        "ctl get a -w yaml",
        "ctl get a --=b",
        "ctl get a ---b",
        "ctl txn -i --interactive=no",
        "ctl get a --command-timeout soon",
        "ctl get a --command-timeout 5",
        "ctl get a --command-timeout 5x",
        "ctl make-mirror --max-txn-ops -1 b",
        "ctl make-mirror",
        "ctl make-mirror --dest-prefix a --no-dest-prefix $ENDPOINT",
        "ctl check perf --load huge",
        "ctl check datascale --load huge",
        "printf '\\n\\nput a 1\\n' | ctl txn",
        "printf 'mod(\"a\") > \"0\"\\n\\nput a 1\\n\\n' | ctl txn",
        "ctl completion",
        "ctl completion tcsh",
        "ctl snapshot save",
        "ctl snapshot save a b",
        "ETCDCTL_ENDPOINTS=$ENDPOINT,$ENDPOINT ctl snapshot save a",
        "ctl snapshot save no/such/dir",
        "ctl get a --cert a",
        "ctl get a --cert a --key b",
        "ctl get a --cacert a",
        "ETCDCTL_ENDPOINTS= ctl get a --endpoints ''",
        "ETCDCTL_API=3 ETCDCTL_NOTHING=1 ctl get a",
        "ETCDCTL_HEX=perhaps ctl get a",
        "ETCDCTL_HEX=true ctl get a --hex",
        // The messages of stty are not compared.
        "printf 'a\\na\\n' | ctl user add p 2>/dev/null; ctl user delete p",
        "printf 'a\\nb\\n' | ctl user add p 2>/dev/null",
        "echo a | ctl get a --user p 2>/dev/null",
        "ctl put /etcdctl-check-perf/a 1; ctl check perf; ctl del /etcdctl-check-perf/a",
    ] {
        check(&session, &etcdctl, line);
    }
}

/// Both programs wait for a server that does not run, and fail with the same errors. etcdctl's log
/// lines are not compared, because they contain errors of Go's libraries.
#[test]
fn a_stopped_server_has_the_same_errors() {
    let Some((mut session, etcdctl)) = start() else { return };
    session.node.stop().unwrap();
    let without_log = |output: &Output| {
        let (code, stdout, mut stderr) = comparable(output);
        stderr.retain(|line| !line.starts_with('{'));
        (code, stdout, stderr)
    };
    for line in [
        "ctl get a --command-timeout 300ms",
        "ctl put a 1 --command-timeout 300ms",
        "ctl member list --command-timeout 300ms",
        "ctl endpoint status --command-timeout 300ms",
        "ctl endpoint hashkv --command-timeout 300ms",
        "ctl endpoint health --command-timeout 300ms",
        "ctl endpoint status --cluster --command-timeout 300ms",
        "ctl snapshot save a --command-timeout 300ms",
        "ctl get a --user a:b --dial-timeout 300ms",
    ] {
        let theirs = run(&etcdctl, &session.endpoint(), line).unwrap();
        let ours = run(&session.link(), &session.endpoint(), line).unwrap();
        assert_eq!(without_log(&ours), without_log(&theirs), "{line}");
    }
}
