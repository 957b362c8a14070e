//! Reports of `kvctl status` and `doctor` on certificates and clocks, and the errors of other
//! commands if a clock is wrong.

use harness::skip;

use super::*;
use harness::machine_faults::faketime;

/// Runs kvctl with a clock that is wrong by this time. Returns its exit code and all its output.
/// `None` if the clock cannot be changed here.
fn at_another_time(
    server: &TlsServer,
    offset: &str,
    args: &[&str],
) -> Option<(Option<i32>, String)> {
    let library = faketime()?;
    let output = Command::new(kvctl())
        .arg(format!("--endpoints=https://{}", server.address()))
        .arg(server.cacert())
        .args(args)
        .env("LD_PRELOAD", library)
        .env("FAKETIME", offset)
        .env("FAKETIME_DONT_FAKE_MONOTONIC", "1")
        .output()
        .unwrap();
    Some((output.status.code(), status_and_text(&output).1))
}

/// The certificates of tests are valid for another 23 or 24 hours.
#[test]
fn certificates_that_expire_soon_are_reported() {
    let server = TlsServer::start(|_, _| Vec::new());
    let (ok, screen) = server.kvctl(&["status", &server.cacert()]);
    assert!(!ok, "{screen}");
    for words in [
        "\nurgent: the certificate of n1 expires in 2",
        "\nurgent: the CA certificate in --cacert, CN=ca, expires in 2",
        "  CERT ENDS ",
    ] {
        assert!(screen.contains(words), "no {words:?} in {screen}");
    }
}

#[test]
fn a_wrong_clock_is_distinguished_from_a_wrong_certificate() {
    let server = TlsServer::start(|_, _| Vec::new());
    for (offset, words) in [
        ("-3d", "is not valid yet (valid from 20"),
        ("-3d", "this machine's clock is 3 days behind the server's; correct the wrong clock: "),
        ("+3d", "has expired (on 20"),
        ("+3d", "this machine's clock is 3 days ahead of the server's"),
    ] {
        let Some((code, output)) = at_another_time(&server, offset, &["get", "k"]) else {
            skip("there is no libfaketime (apt-get install faketime)");
            return;
        };
        assert!(code == Some(1) && output.contains(words), "no {words:?} in {output}");
        assert_eq!(output.lines().count(), 1, "{output}");
    }
    let (_, output) = at_another_time(&server, "+1h", &["doctor"]).unwrap();
    let words = "warning: the clock of this machine is 60 minutes ahead of that of n1\n";
    assert!(output.contains(words), "{output}");
}
