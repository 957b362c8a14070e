//! Where etcd starts with a value of an option, kvd starts, too.

use std::time::Duration;

use harness::{Node, NodeOptions, Target, has_etcd};

use super::flags::{Flag, flags_of, is_setting};
use super::kvd;

const BOOLEANS: [&str; 2] = ["true", "false"];
const NUMBERS: [&str; 5] = ["0", "1", "-1", "2147483648", "18446744073709551615"];
const DURATIONS: [&str; 4] = ["0", "1ns", "-1s", "2562047h"];

/// What kvd refuses although etcd starts. docs/reference/differences.md has the reasons.
const REFUSED: [&str; 4] =
    ["--client-cert-auth=true", "--peer-client-cert-auth=true", "--name=", "--data-dir="];

/// The file has the values of etcd's sample that are not the defaults.
#[test]
fn the_sample_file_of_etcd_starts_a_member() {
    let dir = tempfile::tempdir().unwrap();
    let sample = "wal-dir:\ncors:\ndiscovery:\ndiscovery-fallback: 'proxy'\ninitial-cluster:\nproxy: 'off'\n\
        proxy-read-timeout: 0\nstrict-reconfig-check: false\nenable-pprof: true\nlogger: zap\n\
        auto-compaction-retention: \"1\"\ntls-max-version: 'TLS1.3'\n\
        cipher-suites: [TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256, TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384]\n";
    let file = dir.path().join("etcd.conf.yml");
    std::fs::write(&file, sample).unwrap();
    Node::start(NodeOptions::new(Target::Kvd).arg(format!("--config-file={}", file.display())))
        .unwrap();
}

#[test]
fn variables_may_have_the_line_ends_of_windows() {
    let variables = [("ETCD_NAME", "pi\r"), ("ETCD_WAL_DIR", "\r"), ("ETCD_ENABLE_V2", "yes\r")];
    let shown = super::shown(&["--given"], &variables);
    let given: Vec<_> = shown.iter().map(|[name, value, _]| (&name[..], &value[..])).collect();
    assert!(given.contains(&("name", "pi")) && given.len() == 2, "{given:?}");
}

fn values(flag: &Flag) -> &'static [&'static str] {
    match flag.default.as_deref().unwrap_or_default() {
        "true" | "false" => &BOOLEANS,
        "math.MaxUint32" => &NUMBERS,
        text if text.parse::<i64>().is_ok() && flag.name != "corrupt-check-time" => &NUMBERS,
        text if text.starts_with(|c: char| c.is_ascii_digit()) => &DURATIONS,
        // An etcd would take the default ports of this machine.
        _ if flag.name.ends_with("-urls") => &[],
        "" if flag.name.ends_with("-interval") => &DURATIONS,
        _ => &[""],
    }
}

/// An etcd that refuses a value ends at once, and one that takes it opens its port.
fn etcd_starts(flag: &str) -> bool {
    let mut node = Node::prepare(NodeOptions::new(Target::Etcd).arg(flag)).unwrap();
    node.spawn().unwrap();
    while !node.log().contains("now serving peer/client/metrics") {
        if node.wait_exit(Duration::from_millis(20)).is_ok() {
            return false;
        }
    }
    true
}

#[test]
#[ignore = "slow"]
fn kvd_starts_with_zero_and_extreme_values_where_etcd_does() {
    if !has_etcd() {
        return;
    }
    let flags: Vec<Flag> =
        flags_of(&Target::Etcd.binary().unwrap()).into_iter().filter(is_setting).collect();
    let (mut only_etcd, mut taken) = (Vec::new(), [const { Vec::new() }; NUMBERS.len()]);
    for flag in &flags {
        for (round, value) in values(flag).iter().enumerate() {
            let given = format!("--{}={value}", flag.name);
            let check = ["config", "show", "--advertise-client-urls=http://localhost:2379", &given];
            if REFUSED.contains(&given.as_str()) {
                assert!(!kvd(&check, &[]).status.success(), "{given}");
            } else if !kvd(&check, &[]).status.success() {
                only_etcd.extend(etcd_starts(&given).then_some(given));
            } else if values(flag).len() > BOOLEANS.len()
                && !["heartbeat-interval", "election-timeout"].contains(&&*flag.name)
            {
                taken[round].push(given);
            }
        }
    }
    assert_eq!(only_etcd, [""; 0]);
    for args in taken {
        assert!(args.len() > 8, "{args:?}");
        let mut node = Node::start(NodeOptions { args, ..NodeOptions::new(Target::Kvd) }).unwrap();
        assert!(node.stop().unwrap().success(), "{}", node.log());
    }
}
