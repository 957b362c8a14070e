//! Tests of config files: etcd's sample, JSON, and the line that each error names.

use super::*;

fn file_error(text: &str) -> String {
    with_file(text, "--config-file @FILE", "").expect_err(text)
}

#[test]
fn the_sample_config_file_of_etcd_is_accepted() {
    let config = file_config(
        "# human-readable\n\
         name: 'n1'\n\
         data-dir:\n\
         wal-dir:\n\
         snapshot-count: 10000\n\
         heartbeat-interval: 200\n\
         election-timeout: 2000\n\
         quota-backend-bytes: 0\n\
         listen-client-urls: http://127.0.0.1:1,http://127.0.0.1:2\n\
         advertise-client-urls: [http://127.0.0.1:1, http://127.0.0.1:2]\n\
         initial-cluster:\n\
         discovery:\n\
         discovery-fallback: 'exit'\n\
         client-transport-security:\n\
         \x20 cert-file:\n\
         \x20 client-cert-auth: false\n\
         peer-transport-security:\n\
         log-outputs: [stderr]\n\
         grpc-keepalive-min-time: 3000000000\n\
         watch-progress-notify-interval: 5s\n\
         experimental-warning-apply-duration: 2s\n\
         auto-compaction-retention: \"0\"\n\
         socket-options:\n\
         \x20 reuse-address: true\n",
        "",
        "",
    );
    assert_eq!(config.name, "n1");
    assert_eq!(config.heartbeat_interval, Duration::from_millis(200));
    assert_eq!(join(&config.listen_client_urls), "http://127.0.0.1:1,http://127.0.0.1:2");
    assert_eq!(config.advertise_client_urls, config.listen_client_urls);
    assert_eq!(config.grpc_keepalive.min_time, Duration::from_secs(3));
    assert_eq!(config.watch_progress_notify_interval, Duration::from_secs(5));
    assert_eq!(config.warning_apply_duration, Duration::from_secs(2));
    assert_eq!(config.notes.len(), 1, "{:?}", config.notes);
    assert_eq!(file_config("", "", "").name, "default");
    assert_eq!(file_config("{\"name\": \"json\", \"max-txn-ops\": 5}", "", "").name, "json");
}

#[test]
fn errors_in_the_file_have_a_line_number() {
    for (text, want) in [
        (
            "client-transport-security:\n  cert-file: x\n",
            "1 FILE:2:3: client-transport-security.cert-file: needs client-transport-security.key-file, too; \
             add client-transport-security.key-file",
        ),
        (
            "name:\n  first: x\n",
            "1 FILE:1:1: name: must be one value, not keys below it; write key: value",
        ),
        (
            "socket-options: 5\n",
            "1 FILE:1:1: socket-options: must hold keys, not a value; write its keys below it, indented",
        ),
        (
            "socket-options: [5]\n",
            "1 FILE:1:1: socket-options: must hold keys, not a value; write its keys below it, indented",
        ),
        ("name: [a, b]\n", "1 FILE:1:1: name: must be one value, not a list; write key: value"),
        (
            "max-txn-ops: many\n",
            "1 FILE:1:1: max-txn-ops: must be a whole number, not \"many\"; see kvd --help",
        ),
        (
            "grpc-keepalive-min-time: 5\n",
            "1 FILE:1:1: grpc-keepalive-min-time: a plain number means nanoseconds, as in etcd, and 5 of them are under 1 ms: write 5ms, 5s, 5m or 5h; correct the value",
        ),
        (
            "config-file: x\n",
            "1 FILE:1:1: config-file: a config file cannot refer to another one; remove the key",
        ),
        (
            "name: a\n---\nname: b\n",
            "1 FILE:2:1: the file holds more than one YAML document; keep only the first",
        ),
        ("- name\n", "1 FILE:1:1: a list does not belong here; give it a key"),
        ("just text\n", "1 FILE:1:1: the file must hold keys and values; write key: value lines"),
        (
            "log-outputs: &a [x]\nname: *a\n",
            "1 FILE:2:7: an alias can stand for a value only, not for a section or a list; write it out",
        ),
    ] {
        assert_eq!(file_error(text), want, "{text}");
    }
    let broken = file_error("name: a\n  max: [\n");
    assert!(broken.starts_with("1 FILE:2:"), "{broken}");
}

/// etcd ignores them as well, but without a warning.
#[test]
fn unknown_keys_are_ignored_with_a_warning() {
    for (text, want) in [
        ("nmae: b\n", "FILE:1:1: nmae: there is no such key; did you mean name?"),
        ("nmae:\n", "FILE:1:1: nmae: there is no such key; did you mean name?"),
        ("nmae: b\nnmae: c\n", "FILE:2:1: nmae: there is no such key; did you mean name?"),
        (
            "cert-file: x\n",
            "FILE:1:1: cert-file: there is no such key; did you mean client-transport-security.cert-file?",
        ),
        (
            "client-transport-security:\n  cret-file: x\n",
            "FILE:2:3: client-transport-security.cret-file: there is no such key; did you mean client-transport-security.cert-file?",
        ),
        (
            "socket-option:\n  reuse-port: true\n",
            "FILE:1:1: socket-option: there is no such key; did you mean socket-options?",
        ),
        (
            "nowhere:\n  first: [x, {y: z}]\n  second: {a: b}\nname: n1\n",
            "FILE:1:1: nowhere: there is no such key; the keys are the names of the options in \
             kvd --help",
        ),
        (
            "nowhere: [a, {b: c}]\nname: n1\n",
            "FILE:1:1: nowhere: there is no such key; the keys are the names of the options in \
             kvd --help",
        ),
    ] {
        let mut settings = Settings::default();
        crate::config::file::apply("FILE", text, &mut settings);
        assert_eq!(settings.warnings, [want], "{text}");
        assert!(settings.problems.is_empty(), "{text}");
        let named = settings.given("name").map(|given| given.text.as_str());
        assert_eq!(named, text.contains("name: n1").then_some("n1"), "{text}");
    }
}

#[test]
fn yaml_aliases_and_booleans_are_supported() {
    let config = file_config(
        "name: &a one\ninitial-cluster-token: *a\npre-vote: off\nstrict-reconfig-check: No\n\
         listen-client-urls: http://127.0.0.1:1\nquota-backend-bytes: 3Gi\ncorrupt-check-time: 1d\n\
         enable-v2: yes\n",
        "",
        "",
    );
    assert_eq!((&*config.name, &*config.initial_cluster_token), ("one", "one"));
    assert!(!config.campaigns.pre_vote && !config.strict_reconfig_check);
    assert_eq!(config.advertise_client_urls, config.listen_client_urls);
    assert_eq!(config.quota_backend_bytes, Some(3 << 30));
    assert_eq!(config.corrupt_check, Some(Duration::from_secs(24 * 3600)));
    assert!(
        config.notes.iter().any(|note| note.contains("enable-v2 has no effect")),
        "{:?}",
        config.notes
    );
}

/// A config file as k3s writes it for etcd.
#[test]
fn a_config_file_of_k3s_is_accepted() {
    let config = file_config(
        "name: node-1\n\
         data-dir: /var/lib/rancher/k3s/server/db/etcd\n\
         listen-client-urls: http://127.0.0.1:2379,http://10.0.0.1:2379\n\
         listen-client-http-urls: http://127.0.0.1:2382\n\
         listen-metrics-urls: http://127.0.0.1:2381\n\
         listen-peer-urls: http://127.0.0.1:2380,http://10.0.0.1:2380\n\
         advertise-client-urls: http://10.0.0.1:2379\n\
         initial-advertise-peer-urls: http://10.0.0.1:2380\n\
         initial-cluster: node-1=http://10.0.0.1:2380\n\
         initial-cluster-state: new\n\
         snapshot-count: 10000\n\
         heartbeat-interval: 500\n\
         election-timeout: 5000\n\
         force-new-cluster: false\n\
         logger: zap\n\
         log-outputs:\n- stderr\n\
         socket-options:\n  reuse-address: true\n  reuse-port: true\n\
         experimental-initial-corrupt-check: true\n\
         experimental-watch-progress-notify-interval: 5000000000\n\
         experimental-snapshot-catch-up-entries: 7\n\
         experimental-peer-skip-client-san-verification: true\n",
        "",
        "",
    );
    assert_eq!(config.election_timeout, Duration::from_secs(5));
    assert_eq!(config.watch_progress_notify_interval, Duration::from_secs(5));
    assert!(config.reuse_port && !config.peer_tls.check_address);
    let open = |warning: &String| warning.contains("is open to other machines");
    assert!(config.warnings.iter().all(open), "{:?}", config.warnings);
}

/// A file that is cut off at any byte, or has any byte replaced, never causes a panic.
#[test]
#[ignore = "slow"]
fn damaged_config_files_cause_no_panic() {
    let sample = "name: 'n1'\nlog-outputs: [stderr, /x]\nsocket-options:\n  reuse-port: false\n\
                  # a comment\npeer-transport-security: {cert-file: \"\"}\nmax-txn-ops: 5\n";
    let apply = |text: &str| {
        let mut settings = Settings::default();
        crate::config::file::apply("x", text, &mut settings);
        settings.problems
    };
    assert_eq!(apply(sample), []);
    for at in 0..sample.len() {
        apply(&sample[..at]);
        for replacement in ["\t", ":", "'", "{", "*", "\n", "é"] {
            apply(&format!("{}{replacement}{}", &sample[..at], &sample[at + 1..]));
        }
    }
}

#[test]
fn the_last_value_of_a_repeated_key_counts() {
    let mut settings = Settings::default();
    let text = "quota-backend-bytes: wrong\nname: a\nquota-backend-bytes: 5\nname:\n";
    crate::config::file::apply("FILE", text, &mut settings);
    assert_eq!((settings.text("quota-backend-bytes"), settings.text("name")), ("5", "a"));
    let warning = "FILE:3:1: quota-backend-bytes: was also given in line 1; the last value counts";
    assert_eq!((settings.warnings, settings.problems), (vec![warning.to_owned()], vec![]));
}
