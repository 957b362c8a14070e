//! Command lines, files and addresses in the forms that users write.

use std::fs;
use std::process::Command;

use harness::{Node, NodeOptions, Target, free_port, has_ipv6, workspace_binary};

use super::Session;
use crate::utl::{kvutl, run};

fn session() -> Session {
    Session::start(Target::from_env().unwrap(), workspace_binary("kvctl").unwrap()).unwrap()
}

fn printed(session: &Session, line: &str) -> String {
    let output = session.run(line).unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Tests both names of kvctl. Like etcdctl, it accepts a boolean flag before the command only with
/// its value.
#[test]
fn flags_may_stand_before_the_command() {
    let mut session = session();
    printed(&session, "ctl put /k 1; ctl put /k 2; ctl put /l 3");
    for program in [session.program.clone(), session.link()] {
        session.program = program;
        for (line, expected) in [
            ("ctl --rev 2 get /k", "/k\n1\n"),
            ("ctl --prefix=true --limit=1 get / -w simple", "/k\n2\n"),
            ("ctl -w simple --prefix=true --limit 2 get /", "/k\n2\n/l\n3\n"),
            ("ctl --print-value-only=true get /k", "2\n"),
            ("ctl lease --hex list", "found 0 leases\n"),
            ("ctl endpoint --cluster health | wc -l", "1\n"),
        ] {
            assert_eq!(printed(&session, line), expected, "{:?} {line}", session.program);
        }
    }
}

#[test]
fn flags_of_kvutl_may_stand_before_the_command() {
    let session = session();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("saved");
    printed(&session, &format!("ctl put a 1; ctl snapshot save {}", file.display()));
    std::os::unix::fs::symlink(workspace_binary("kvutl").unwrap(), dir.path().join("etcdutl"))
        .unwrap();
    for program in [workspace_binary("kvutl").unwrap(), dir.path().join("etcdutl")] {
        for (line, created) in [
            ("--data-dir r1 snapshot restore saved", "r1"),
            (
                "--data-dir=r2 --name n --initial-cluster n=http://a:1 --initial-advertise-peer-urls http://a:1 snapshot restore saved",
                "r2",
            ),
            ("snapshot --data-dir r3 restore saved", "r3"),
            ("--write-out json snapshot status saved", "saved"),
            ("snapshot -w json status saved", "saved"),
        ] {
            let output = run(&program, &line.split(' ').collect::<Vec<_>>(), dir.path());
            assert!(output.status.success(), "{program:?} {line}: {output:?}");
            let created = dir.path().join(created);
            assert!(created.exists(), "{program:?} {line}");
            if created.is_dir() {
                fs::remove_dir_all(created).unwrap();
            }
        }
    }
}

/// The input as editors and shells on Windows save it, and without the last line end.
#[test]
fn a_transaction_is_read_in_every_encoding() {
    let session = session();
    let text = "version(\"t\") = \"0\"\n\nput t größe\n\nput t 2\n\n";
    let in_utf_16 = |text: &str| -> Vec<u8> {
        "\u{feff}".encode_utf16().chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect()
    };
    for (name, saved) in [
        ("plain", text.as_bytes().to_vec()),
        ("with a byte order mark", format!("\u{feff}{text}").into_bytes()),
        ("with CRLF", text.replace('\n', "\r\n").into_bytes()),
        ("in UTF-16", in_utf_16(&text.replace('\n', "\r\n"))),
        ("without the last empty line", text.trim_end().as_bytes().to_vec()),
        ("without a list of requests", text.split("\n\nput t 2").next().unwrap().into()),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("txn");
        fs::write(&file, saved).unwrap();
        let line = format!("ctl del t >&2; ctl txn <{} && ctl get t", file.display());
        assert_eq!(printed(&session, &line), "SUCCESS\n\nOK\nt\ngröße\n", "{name}");
    }
}

/// The snapshot is written completely, and the pipe or device is not replaced by a file.
#[test]
fn a_snapshot_can_be_written_to_a_pipe() {
    let session = session();
    let check = |line: &str| {
        let output = session.run(line).unwrap();
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert!(stderr.contains("Snapshot saved at "), "{line}: {stderr}");
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("piped"), output.stdout).unwrap();
        let status = kvutl(&["snapshot", "status", "piped"], dir.path());
        assert!(status.status.success(), "{line}: {status:?}");
    };
    check("ctl snapshot save /dev/stdout | cat");
    check("ln -s /proc/self/fd/1 out; ctl snapshot save out >file; test -L out && cat file");
    check("mkfifo pipe; cat pipe & ctl snapshot save pipe >&2; wait; test -p pipe");
    let output = session.run("ctl snapshot save /dev/full").unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(5), "{stderr}");
    assert!(stderr.contains("no space left on device; the output is an incomplete"), "{stderr}");
}

/// Link-local addresses need a zone. The test uses a zone that also works for the loopback device.
#[test]
fn an_endpoint_may_have_a_zone_and_a_scheme_in_capitals() {
    if !has_ipv6() {
        return;
    }
    let mut options = NodeOptions::new(Target::from_env().unwrap());
    let (port, other) = (free_port(), options.client_port);
    options =
        options.arg(format!("--listen-client-urls=http://127.0.0.1:{other},http://[::1]:{port}"));
    let node = Node::start(options).unwrap();
    let run_program = |program: &str, args: &[&str]| {
        Command::new(workspace_binary(program).unwrap()).args(args).output().unwrap()
    };
    let zoned = format!("HTTP://[::1%251]:{port}");
    let output = run_program("kvctl", &["--endpoints", &zoned, "put", "a", "1"]);
    assert_eq!(output.stdout, b"OK\n", "{output:?}\n{}", node.log_tail());
    let dir = tempfile::tempdir().unwrap();
    let new = dir.path().join("new");
    let line = ["--data-dir", new.to_str().unwrap(), "migrate", "--from", &zoned];
    let output = run_program("kvutl", &line);
    assert!(output.status.success() && new.is_dir(), "{output:?}");
}
