//! Features that only kvctl has: errors in one line, more kinds of endpoints, and watches that
//! reconnect.

use std::io::Write as _;
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixListener;

use harness::{Target, workspace_binary};

use super::Session;
use super::watch_process::WatchProcess;

/// An error of kvctl is one line with the attempted action, the reason and a remedy.
#[test]
fn errors_are_one_line_with_a_remedy() {
    let kvctl = workspace_binary("kvctl").unwrap();
    let mut session = Session::start(Target::from_env().unwrap(), kvctl).unwrap();
    session.node.stop().unwrap();
    let gone = session.endpoint();
    let unreachable = format!("kvctl: cannot reach {gone}: connection refused; start kvd there");
    let cases = [
        ("ctl get a", 1, unreachable.as_str()),
        ("ctl put a 1", 1, &unreachable),
        ("ctl watch a", 1, &unreachable),
        ("ctl endpoint hashkv --cluster", 1, &unreachable),
        (
            "KVCTL_ENDPOINTS=127.0.0.1:1,127.0.0.1:2 ctl get a",
            1,
            "kvctl: cannot reach any endpoint: 127.0.0.1:1 (",
        ),
        ("KVCTL_ENDPOINTS=pi1 ctl get a", 1, "kvctl: cannot reach pi1: it has no port"),
        (
            "SSL_CERT_FILE=/dev/null SSL_CERT_DIR=/dev/null KVCTL_ENDPOINTS=https://127.0.0.1:1 ctl get a",
            1,
            "kvctl: cannot reach https://127.0.0.1:1: this machine has no trusted CA certificates; \
             pass the certificate",
        ),
        (
            "KVCTL_ENDPOINTS=https://127.0.0.1:1 ctl get a --cacert none.pem",
            1,
            "kvctl: cannot reach https://127.0.0.1:1: cannot read none.pem: no such file or directory; check --cacert",
        ),
        (
            "echo x >x; KVCTL_ENDPOINTS=https://127.0.0.1:1 ctl get a --cacert x",
            1,
            "kvctl: cannot reach https://127.0.0.1:1: x holds no certificate (PEM); name a PEM \
             file with certificates",
        ),
        (
            "KVCTL_ENDPOINTS=unix:none.sock ctl get a",
            1,
            "kvctl: cannot reach unix:none.sock: no such file or directory; start kvd there",
        ),
        (
            "KVCTL_ENDPOINTS=ftp://a:1 ctl get a",
            1,
            "kvctl: cannot reach ftp://a:1: the scheme ftp:// is unknown; write it as host:2379,",
        ),
    ];
    for (line, code, expected) in cases {
        check_failure(&session, line, code, expected);
    }
}

/// Errors about an invalid command line have the same form.
#[test]
fn usage_errors_are_one_line_with_a_remedy() {
    let kvctl = workspace_binary("kvctl").unwrap();
    let session = Session::start(Target::from_env().unwrap(), kvctl).unwrap();
    let cases = [
        ("ctl get a --cert x", 128, "kvctl: --cert and --key belong together; pass both or none"),
        (
            "printf 'a\\nb\\n' | ctl user add p",
            128,
            "Password of p: Type password of p again for confirmation: kvctl: given passwords are different",
        ),
        (
            "ctl get a --perfix",
            1,
            "kvctl: unexpected argument '--perfix' found; a similar argument exists: '--prefix'; see",
        ),
        (
            "ctl wtach a",
            1,
            "kvctl: unrecognized subcommand 'wtach'; a similar subcommand exists: 'watch'; see",
        ),
        (
            "ctl snapshot restore x --data-dir y",
            1,
            "kvctl: unrecognized subcommand 'restore'; 'kvutl snapshot restore' does that; see",
        ),
        (
            "ctl get a --limit x",
            1,
            "kvctl: invalid value 'x' for '--limit <LIMIT>': must be a whole number, not \"x\"; see",
        ),
        (
            "KVCTL_DIAL_TIMEOUT=soon ctl get a",
            1,
            "kvctl: cannot use KVCTL_DIAL_TIMEOUT as --dial-timeout: must be a duration like 5s",
        ),
        (
            "ctl get a -w yaml",
            4,
            "kvctl: unsupported output format \"yaml\"; pass --write-out=simple,",
        ),
        (
            "ctl member add pi4 --peer-urls http://fe80::1:2380",
            1,
            "kvctl: cannot use \"http://fe80::1:2380\" as a peer URL: an IPv6 address needs brackets; \
             write it as http://[::1]:2380",
        ),
        (
            "ctl config set x --endpoints a:1 --max-recv-bytes 9",
            128,
            "kvctl: a context does not save --max-recv-bytes; pass it with each command",
        ),
        (
            "printf 'mod(\"a\") > \"0\"\\n' | ctl txn",
            3,
            "kvctl: cannot read the comparisons: the input ended; end each list with an empty line",
        ),
    ];
    for (line, code, expected) in cases {
        check_failure(&session, line, code, expected);
    }
}

fn check_failure(session: &Session, line: &str, code: i32, expected: &str) {
    let output = session.run(line).unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(code), "{line}: {stderr}");
    assert!(stderr.starts_with(expected), "{line}\n{stderr}");
    assert_eq!(stderr.lines().count(), 1, "{line}\n{stderr}");
    assert!(output.stdout.is_empty(), "{line}");
}

/// A flag can turn off what its variable turns on.
#[test]
fn a_flag_overrides_its_variable() {
    let kvctl = workspace_binary("kvctl").unwrap();
    let session = Session::start(Target::from_env().unwrap(), kvctl).unwrap();
    let line = "export KVCTL_HEX=true; ctl put a 1; ctl get a; ctl get a --hex=false";
    let output = session.run(line).unwrap();
    assert_eq!(String::from_utf8(output.stdout).unwrap(), "OK\n\\x61\n\\x31\na\n1\n");
}

/// The error for a server without TLS differs from that for a server that cannot be reached.
#[test]
fn a_server_without_tls_is_reported() {
    let kvctl = workspace_binary("kvctl").unwrap();
    let session = Session::start(Target::from_env().unwrap(), kvctl).unwrap();
    let line = "KVCTL_ENDPOINTS=https://$ENDPOINT ctl get a --insecure-skip-tls-verify";
    let output = session.run(line).unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert_eq!((output.status.code(), stderr.lines().count()), (Some(1), 1), "{stderr}");
    assert!(stderr.ends_with("does not use TLS; write http:// before the address\n"), "{stderr}");
}

/// The error is that of Go's client, which also refuses such a request.
#[test]
fn a_request_that_is_too_large_is_reported() {
    let kvctl = workspace_binary("kvctl").unwrap();
    let session = Session::start(Target::from_env().unwrap(), kvctl).unwrap();
    let output = session.run("head -c 3000000 /dev/zero | ctl put big").unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    let expected = "Error: rpc error: code = ResourceExhausted desc = trying to send message larger than \
                    max (3000010 vs. 2097152)\n";
    assert_eq!((output.status.code(), &*stderr), (Some(1), expected));
}

/// A member closes connections that send pings too often, which would end the calls that wait.
#[test]
fn a_waiting_call_respects_the_ping_limit() {
    let kvctl = workspace_binary("kvctl").unwrap();
    let session = Session::start(Target::from_env().unwrap(), kvctl).unwrap();
    let line = "ctl lock a -- sh -c 'touch held; sleep 9' &
        until test -e held; do kill -0 $! || exit 1; sleep 0.1; done
        ctl lock --keepalive-time 1s a echo mine && wait";
    let output = session.run(line).unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stdout).contains("mine"), "{output:?}");
}

/// A socket in the file system is an endpoint, with and without slashes.
#[test]
fn unix_sockets_are_accepted_as_endpoints() {
    let kvctl = workspace_binary("kvctl").unwrap();
    let session = Session::start(Target::from_env().unwrap(), kvctl).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("socket");
    let listener = UnixListener::bind(&socket).unwrap();
    let server = session.endpoint();
    std::thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            let server = TcpStream::connect(&server).unwrap();
            let (mut from, mut to) = (client.try_clone().unwrap(), server.try_clone().unwrap());
            std::thread::spawn(move || std::io::copy(&mut from, &mut to));
            let (mut from, mut to) = (server, client);
            std::thread::spawn(move || std::io::copy(&mut from, &mut to));
        }
    });
    for prefix in ["unix://", "unix:"] {
        let line = format!("KVCTL_ENDPOINTS={prefix}{} ctl put a 1", socket.display());
        let output = session.run(&line).unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), "OK\n", "{line}: {output:?}");
    }
}

/// If the first endpoint cannot be reached, the next one is used.
#[test]
fn the_next_endpoint_is_tried() {
    let kvctl = workspace_binary("kvctl").unwrap();
    let session = Session::start(Target::from_env().unwrap(), kvctl).unwrap();
    // Like etcdctl, kvctl ignores a path after the address.
    for endpoints in ["127.0.0.1:1,$ENDPOINT", "http://$ENDPOINT/path"] {
        let output = session.run(&format!("KVCTL_ENDPOINTS={endpoints} ctl put a 1")).unwrap();
        assert_eq!((output.stdout.as_slice(), output.stderr.as_slice()), (&b"OK\n"[..], &b""[..]));
    }
}

/// A server without auth accepts clients with a user, as it does with etcdctl.
#[test]
fn credentials_are_accepted_without_auth() {
    let kvctl = workspace_binary("kvctl").unwrap();
    let session = Session::start(Target::from_env().unwrap(), kvctl).unwrap();
    for login in ["--user root:secret", "--user root --password secret"] {
        let output = session.run(&format!("ctl put a 1 {login}")).unwrap();
        assert_eq!((output.stdout.as_slice(), output.stderr.as_slice()), (&b"OK\n"[..], &b""[..]));
    }
}

/// It is no error if the reader of a pipe closes it early.
#[test]
fn a_closed_pipe_is_no_error() {
    let kvctl = workspace_binary("kvctl").unwrap();
    let session = Session::start(Target::from_env().unwrap(), kvctl).unwrap();
    let line = "ctl put a 1 >/dev/null; { ctl get a; echo $? >&2; } | true";
    let output = session.run(line).unwrap();
    assert_eq!(String::from_utf8(output.stderr).unwrap(), "0\n");
}

/// A watch continues after a restart of its server, and neither loses nor repeats an event.
#[test]
fn a_watch_continues_after_a_restart() {
    let kvctl = workspace_binary("kvctl").unwrap();
    let mut session = Session::start(Target::from_env().unwrap(), kvctl).unwrap();
    session.run("ctl put a 1").unwrap();
    let endpoint = session.endpoint();
    let mut watch = WatchProcess::start(&session.program, &endpoint, &["a", "--rev", "2"]);
    assert_eq!(watch.event(), ["PUT", "a", "1"]);
    session.node.kill().unwrap();
    session.node.start_again().unwrap();
    session.run("ctl put a 2").unwrap();
    assert_eq!(watch.event(), ["PUT", "a", "2"]);
    session.run("ctl del a").unwrap();
    assert_eq!(watch.event(), ["DELETE", "a", ""]);
}

/// A watch that is entered while another one reconnects does not disturb that one, and starts
/// afterwards.
#[test]
fn a_watch_can_be_added_during_a_reconnect() {
    let kvctl = workspace_binary("kvctl").unwrap();
    let mut session = Session::start(Target::from_env().unwrap(), kvctl).unwrap();
    session.run("ctl put a 1").unwrap();
    let endpoint = session.endpoint();
    let mut watch = WatchProcess::start(&session.program, &endpoint, &["-i"]);
    watch.input.write_all(b"watch a --rev 2\n").unwrap();
    assert_eq!(watch.event(), ["PUT", "a", "1"]);
    session.node.kill().unwrap();
    let mut stderr = watch.stderr.by_ref().map(Result::unwrap);
    stderr.find(|line| line.contains("reconnecting")).expect("kvctl reports the reconnect");
    // Each failed attempt makes the pause before the next one longer.
    let listener = TcpListener::bind(endpoint.trim_start_matches("http://")).unwrap();
    (0..6).for_each(|_| drop(listener.accept().unwrap()));
    drop(listener);
    session.node.start_again().unwrap();
    watch.input.write_all(b"watch b --rev 2\n").unwrap();
    session.run("ctl put a 2").unwrap();
    session.run("ctl put b 1").unwrap();
    let both = [watch.event(), watch.event()].concat();
    assert!(both.windows(3).any(|event| event == ["PUT", "a", "2"]), "{both:?}");
    assert!(both.windows(3).any(|event| event == ["PUT", "b", "1"]), "{both:?}");
}
