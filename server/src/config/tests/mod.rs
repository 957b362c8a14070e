//! Tests of the command line, the variables and the config file through the functions that a start
//! uses.

use std::io::Write;

use super::*;

mod discovery;
mod file;
mod refusals;
mod retention;

/// Loads with arguments and `NAME=value` variables, both as one blank-separated line.
fn load_line(args: &str, variables: &str) -> Result<Startup, Error> {
    let args: Vec<String> = args.split_whitespace().map(str::to_string).collect();
    let variables: Vec<(String, String)> = variables
        .split_whitespace()
        .map(|pair| pair.split_once('=').expect("NAME=value"))
        .map(|(name, value)| (name.to_string(), value.to_string()))
        .collect();
    load(&args, &variables)
}

fn config(args: &str, variables: &str) -> Config {
    match load_line(args, variables) {
        Ok(Startup::Run(config)) => *config,
        other => panic!("{args}: {other:?}"),
    }
}

fn error(args: &str, variables: &str) -> String {
    match load_line(args, variables) {
        Err(error) => format!("{} {error}", error.exit_code()),
        other => panic!("{args} {variables}: {other:?}"),
    }
}

/// Loads with a config file that has this text; `@FILE` in the arguments or variables stands for
/// its path.
fn with_file(text: &str, args: &str, variables: &str) -> Result<Startup, String> {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(text.as_bytes()).unwrap();
    let path = file.path().to_str().unwrap();
    load_line(&args.replace("@FILE", path), &variables.replace("@FILE", path))
        .map_err(|error| format!("{} {error}", error.exit_code()).replace(path, "FILE"))
}

fn file_config(text: &str, args: &str, variables: &str) -> Config {
    match with_file(text, &format!("--config-file @FILE {args}"), variables) {
        Ok(Startup::Run(config)) => *config,
        other => panic!("{text}: {other:?}"),
    }
}

fn join(urls: &[Url]) -> String {
    urls.iter().map(Url::as_str).collect::<Vec<_>>().join(",")
}

#[test]
fn defaults_equal_those_of_etcd() {
    let config = Config::default();
    assert_eq!(config.name, "default");
    assert_eq!(config.data_dir.to_str(), Some("default.kvd"));
    assert_eq!(join(&config.listen_client_urls), "http://localhost:2379");
    assert_eq!(join(&config.listen_peer_urls), "http://localhost:2380");
    let addresses = [&config.listen_client_urls, &config.listen_peer_urls]
        .map(|urls| urls[0].listen_address().unwrap().to_string());
    assert_eq!(addresses, ["127.0.0.1:2379", "127.0.0.1:2380"]);
    assert_eq!(config.initial_cluster[0].name, "default");
    assert_eq!(config.heartbeat_interval, Duration::from_millis(100));
    assert_eq!(config.election_timeout, Duration::from_millis(1000));
    assert_eq!(config.quota_backend_bytes, Some(2 << 30));
    assert_eq!(config.max_txn_ops, 128);
    assert_eq!(config.max_request_bytes, 1_572_864);
    assert_eq!(config.max_concurrent_streams, u32::MAX);
    assert_eq!(config.grpc_keepalive.interval, Some(Duration::from_secs(7200)));
    assert_eq!(config.watch_progress_notify_interval, Duration::from_secs(600));
    assert_eq!(config.server_version, "3.7.4");
    assert!(config.fsync && config.campaigns.pre_vote && config.strict_reconfig_check);
    assert_eq!((config.warnings.len(), config.notes.len()), (0, 0));
    let gib = 1 << 30;
    assert_eq!(config.disk_reserve_bytes(100 * gib), 256 << 20);
    assert_eq!(config.disk_reserve_bytes(gib), gib / 20);
    assert_eq!(config.disk_reserve_bytes(64 << 20), 32 << 20);
}

#[test]
fn unix_sockets_are_accepted() {
    let args = "--listen-client-urls UNIX:///run/kvd.sock,unix://n1:2379 \
                --advertise-client-urls unix:///run/kvd.sock";
    let config = config(args, "");
    let paths: Vec<_> = config.listen_client_urls.iter().map(|url| url.socket_path()).collect();
    assert_eq!(paths, ["/run/kvd.sock", "n1:2379"].map(|path| Some(Path::new(path))));
    assert_eq!(join(&config.advertise_client_urls), "unix:///run/kvd.sock");
    assert_eq!(config.warnings.len(), 0);
}

/// Go's four ways to write a flag, and the last one wins.
#[test]
fn flags_have_the_syntax_of_go() {
    for args in ["--name n1", "-name n1", "--name=n1", "-name=n1", "--name=n0 --name n1"] {
        let config = config(args, "");
        assert_eq!(config.name, "n1", "{args}");
        assert_eq!(config.data_dir.to_str(), Some("n1.kvd"), "{args}");
        assert_eq!(config.initial_cluster[0].name, "n1", "{args}");
    }
    for (args, want) in [
        ("", true),
        ("--pre-vote", true),
        ("-pre-vote=false", false),
        ("--pre-vote=0", false),
        ("--pre-vote=F", false),
    ] {
        assert_eq!(config(args, "").campaigns.pre_vote, want, "{args}");
    }
    assert_eq!(config("--initial-cluster-token a=b", "").initial_cluster_token, "a=b");
}

/// Values for older versions of etcd, and spellings that etcd's logger also accepts.
#[test]
fn log_settings_of_etcd_are_accepted() {
    for (level, want) in
        [("WARN", LogLevel::Warn), ("warning", LogLevel::Warn), ("Info", LogLevel::Info)]
    {
        assert_eq!(config("", &format!("ETCD_LOG_LEVEL={level}")).log.level, want, "{level}");
    }
    let log = config("--log-outputs systemd/journal,/log --logger capnslog", "").log;
    assert_eq!(log.outputs, [LogOutput::Journal, LogOutput::File("/log".into())]);
    for (outputs, want) in [
        ("stderr,/log,default,/log", &[LogOutput::Stderr, LogOutput::File("/log".into())][..]),
        ("file:///log", &[LogOutput::File("/log".into())]),
        ("/log,/dev/null", &[LogOutput::File("/dev/null".into())]),
    ] {
        assert_eq!(config(&format!("--log-outputs {outputs}"), "").log.outputs, want, "{outputs}");
    }
}

#[test]
fn log_rotation_requires_a_single_file() {
    let log = |args: &str| config(&format!("--enable-log-rotation {args}"), "").log;
    let rotation = log("--log-outputs stdout,/log").rotation.unwrap();
    assert_eq!((rotation.file_bytes_max, rotation.compress), (100 << 20, false));
    let args = r#"--log-outputs=/log --log-rotation-config-json={"maxsize":2,"compress":true}"#;
    let rotation = log(args).rotation.unwrap();
    assert_eq!((rotation.file_bytes_max, rotation.compress), (2 << 20, true));
    assert_eq!(log("--log-outputs /dev/null").rotation, None);
    assert_eq!(config("--log-outputs /log", "").log.rotation, None);
    let why = "requires a single file path when --enable-log-rotation is set; write \
               --log-outputs=/var/log/kvd.log";
    assert_eq!(error("--enable-log-rotation", ""), format!("1 --log-outputs: {why}"));
    let two = "--enable-log-rotation --log-outputs /log,/other";
    assert_eq!(error(two, ""), format!("2 --log-outputs: {why}"));
    let invalid =
        error("--enable-log-rotation --log-outputs /log --log-rotation-config-json {", "");
    let start = "2 --log-rotation-config-json: improperly formatted log rotation config: ";
    assert!(invalid.starts_with(start), "{invalid}");
}

#[test]
fn tracing_options_have_the_defaults_of_etcd() {
    assert_eq!(config("--distributed-tracing-address a:1", "").tracing, None);
    let want = TracingConfig {
        address: "localhost:4317".into(),
        service_name: "etcd".into(),
        instance_id: String::new(),
        share: 0.0,
    };
    assert_eq!(config("--enable-distributed-tracing", "").tracing, Some(want));
    let half =
        "--experimental-enable-distributed-tracing --distributed-tracing-sampling-rate 500000";
    assert_eq!(config(half, "").tracing.unwrap().share, 0.5);
}

#[test]
fn a_missing_peer_ca_causes_a_warning() {
    let own = "--name a --peer-cert-file c --peer-key-file k --initial-advertise-peer-urls https://a:1 \
               --initial-cluster a=https://a:1";
    let warns = |args: &str| {
        config(args, "").warnings.iter().any(|it| it.contains("without --peer-trusted-ca-file"))
    };
    assert!(!warns(own), "it is alone");
    assert!(warns(&format!("{own},b=https://b:1")));
    assert!(!warns(&format!("{own},b=https://b:1 --peer-trusted-ca-file ca")));
}

/// A URL to listen on may lack the host and then means all addresses of the machine. Other URLs
/// need one.
#[test]
fn a_listen_url_needs_no_host() {
    let args = "--listen-client-urls http://:2379 --advertise-client-urls http://n1:2379";
    assert_eq!(join(&config(args, "").listen_client_urls), "http://[::]:2379");
    let both = "--listen-client-urls http://0.0.0.0:1 --advertise-client-urls http://n1:1 \
                --listen-peer-urls http://[::]:1";
    assert!(error(both, "").contains("has more than one listener"));
    assert!(error("--initial-advertise-peer-urls http://:2380", "").contains("http://host:port"));
}

#[test]
fn flags_override_variables_which_override_the_file() {
    let file = "name: file\ninitial-cluster-token: t-file\nmax-txn-ops: 1\npre-vote: false\n";
    let config = file_config(
        file,
        "--name flag",
        "ETCD_NAME=etcd KVD_NAME=kvd ETCD_INITIAL_CLUSTER_TOKEN=t-etcd ETCD_MAX_TXN_OPS=",
    );
    assert_eq!(config.name, "flag");
    assert_eq!(config.initial_cluster_token, "t-etcd");
    assert_eq!(config.max_txn_ops, 1, "an empty variable is none");
    assert!(!config.campaigns.pre_vote);
    assert_eq!(config.warnings, ["--name overrides the variable KVD_NAME"]);
    assert_eq!(file_config(file, "", "ETCD_NAME=etcd KVD_NAME=kvd").name, "kvd");
}

#[test]
fn a_variable_can_set_the_config_file() {
    for name in ["ETCD_CONFIG_FILE", "KVD_CONFIG_FILE"] {
        match with_file("name: x", "", &format!("{name}=@FILE")) {
            Ok(Startup::Run(config)) => assert_eq!(config.name, "x"),
            other => panic!("{other:?}"),
        }
    }
    let missing = error("--config-file /nowhere/x.yaml", "");
    assert!(missing.starts_with("1 --config-file: /nowhere/x.yaml: cannot be read"), "{missing}");
}

#[test]
fn unknown_variables_cause_a_warning() {
    for (variable, want) in [
        ("ETCD_NMAE", Some("unknown variable ETCD_NMAE; did you mean ETCD_NAME?")),
        ("KVD_DATADIR", Some("unknown variable KVD_DATADIR; did you mean KVD_DATA_DIR?")),
        ("KVD_NOTHING_ALIKE", Some("unknown variable KVD_NOTHING_ALIKE")),
        ("ETCD_VERSION", None),
        ("ETCD_SERVICE_HOST", None),
        ("ETCD_PORT_2379_TCP_ADDR", None),
        ("ETCDCTL_API", None),
        ("ETCD_EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL", None),
    ] {
        let config = config("", &format!("{variable}=5s"));
        assert_eq!(config.warnings.first().map(String::as_str), want, "{variable}");
    }
}

#[test]
fn ignored_options_are_noted() {
    let config = config(
        "--backend-batch-limit 5 --logger=zap --backend-batch-interval=10ms \
         --experimental-initial-corrupt-check=true --feature-gates=AllAlpha=true \
         --experimental-downgrade-check-time=7s \
         --experimental-watch-progress-notify-interval=5s",
        "",
    );
    assert_eq!(config.watch_progress_notify_interval, Duration::from_secs(5));
    let ignored: Vec<&str> =
        config.notes.iter().map(|note| note.split(" has no effect").next().unwrap()).collect();
    assert_eq!(
        ignored,
        [
            "--backend-batch-interval",
            "--backend-batch-limit",
            "--experimental-downgrade-check-time",
            "the feature gate AllAlpha",
        ]
    );
    assert!(config.warnings.is_empty());
    assert!(config.initial_corrupt_check);
}

#[test]
fn auto_compaction_keeps_a_period_or_a_revision_count() {
    let hours = |hours: u64| Some(AutoCompaction::Periodic(Duration::from_secs(3600 * hours)));
    for (args, want) in [
        ("", None),
        ("--auto-compaction-retention=0", None),
        ("--auto-compaction-retention=0s", None),
        ("--auto-compaction-retention=2", hours(2)),
        ("--auto-compaction-mode=periodic --auto-compaction-retention=60m", hours(1)),
        (
            "--auto-compaction-mode=revision --auto-compaction-retention=1000",
            Some(AutoCompaction::Revisions(1000)),
        ),
    ] {
        assert_eq!(config(args, "").auto_compaction, want, "{args}");
    }
}

#[test]
fn corruption_checks_can_be_disabled() {
    let seconds = |seconds| Some(Duration::from_secs(seconds));
    let default = config("", "");
    assert_eq!((default.corrupt_check, default.compact_hash_check), (seconds(3600), seconds(60)));
    assert!(!default.initial_corrupt_check);
    let off = config("--corrupt-check-time=0 --feature-gates=CompactHashCheck=false", "");
    assert_eq!((off.corrupt_check, off.compact_hash_check), (None, None));

    let gates = "--feature-gates=InitialCorruptCheck=true --feature-gates CompactHashCheck=false";
    let both = config(gates, "");
    assert_eq!((both.initial_corrupt_check, both.compact_hash_check), (true, None));
}

/// The cases are those in which etcd finds an address, or none.
#[test]
fn the_local_peer_ip_is_the_advertised_address() {
    let gate = "--feature-gates=SetMemberLocalAddr=true";
    for (gate, url, want) in [
        ("", "http://192.0.2.1:2380", None),
        (gate, "http://192.0.2.1:2380", Some("192.0.2.1")),
        (gate, "http://[2001:db8::1]:2380", Some("2001:db8::1")),
        (gate, "http://127.0.0.1:2380,http://192.0.2.1:2380", Some("192.0.2.1")),
        (gate, "http://0.0.0.0:2380", None),
        (gate, "http://[::1]:2380", None),
        (gate, "http://m1.example.com:2380", None),
    ] {
        let list: Vec<String> = url.split(',').map(|url| format!("m1={url}")).collect();
        let args = format!(
            "{gate} --name=m1 --initial-advertise-peer-urls={url} --initial-cluster={}",
            list.join(",")
        );
        let config = config(&args, "");
        assert_eq!(config.peer_local_ip, want.map(|ip| ip.parse().unwrap()), "{args}");
        let warned = config.warnings.iter().any(|it| it.contains("SetMemberLocalAddr"));
        assert_eq!(warned, !gate.is_empty() && want.is_none(), "{:?}", config.warnings);
    }
}

#[test]
fn one_member_can_have_several_peer_urls() {
    let config = config(
        "--name m1 --initial-cluster-token tok \
         --initial-advertise-peer-urls http://127.0.0.1:23809,http://10.0.0.1:2380 \
         --initial-cluster m1=http://127.0.0.1:23809,m1=http://10.0.0.1:2380",
        "",
    );
    assert_eq!(
        join(&config.initial_cluster[0].peer_urls),
        "http://10.0.0.1:2380,http://127.0.0.1:23809"
    );
}

#[test]
fn an_empty_list_of_urls_is_the_default() {
    let given = config("--listen-peer-urls= --listen-client-urls=", "");
    assert_eq!(given.listen_peer_urls, Config::default().listen_peer_urls);
}

#[test]
fn values_accept_units() {
    for (args, want) in [
        ("--quota-backend-bytes 8GiB", Some(8u64 << 30)),
        ("--quota-backend-bytes 8589934592", Some(8 << 30)),
        ("--quota-backend-bytes=-1", None),
        ("--quota-backend-bytes 0", Some(2 << 30)),
    ] {
        assert_eq!(config(args, "").quota_backend_bytes, want, "{args}");
    }
    for (text, want) in [("500", 500), ("0.5s", 500), ("1m", 60_000), ("1m1.5s", 61_500)] {
        assert_eq!(value::milliseconds(text).unwrap(), Duration::from_millis(want), "{text}");
    }
    for text in ["", "s", "5", "-5s", "5x", "1.2.3s", "5s5", "1e3s", "99999999h"] {
        assert!(value::duration(text).is_err(), "{text}");
    }
    for text in ["", "MiB", "9999999TiB", "12 34"] {
        assert!(value::bytes(text).is_err(), "{text}");
    }
    let config = config("--log-outputs stdout,default,/tmp/x --grpc-keepalive-interval 0", "");
    let file = LogOutput::File("/tmp/x".into());
    assert_eq!(config.log.outputs, [LogOutput::Stdout, LogOutput::Stderr, file]);
    assert_eq!(config.grpc_keepalive.interval, None);
}

#[test]
fn unsafe_options_cause_a_warning() {
    let config = config(
        "--unsafe-no-fsync --quota-backend-bytes 9GiB --listen-client-urls http://0.0.0.0:2379 \
         --advertise-client-urls http://0.0.0.0:2379",
        "",
    );
    assert!(!config.fsync);
    assert_eq!(config.warnings.len(), 4, "{:?}", config.warnings);
}

#[test]
fn help_and_version_need_no_other_options() {
    for args in ["--help", "-h", "-help", "--name x --help"] {
        let Ok(Startup::Print(text)) = load_line(args, "") else { panic!("{args}") };
        for option in options::all() {
            assert!(text.contains(option.name), "--help does not list {}", option.name);
        }
        assert!(text.lines().all(|line| line.chars().count() <= 100), "too wide");
        assert!(text.contains("Examples:"));
    }
    let Ok(Startup::Print(text)) = load_line("--version", "") else { panic!() };
    assert_eq!(text, format!("kvd Version: {}\netcd API: 3.7.4\n", env!("CARGO_PKG_VERSION")));
}

/// Names and keys in the table are unique, and defaults are valid for their kind.
#[test]
fn the_option_table_is_consistent() {
    let mut names = std::collections::HashSet::new();
    let mut keys = std::collections::HashSet::new();
    for option in options::all() {
        assert!(names.insert(option.name), "{} twice", option.name);
        assert!(keys.insert(option.key), "{} twice", option.key);
        let computed = option.default.contains("${");
        let check = settings::check_value(option.kind, option.default);
        assert!(
            computed || option.default.is_empty() || check.is_ok(),
            "{}: {check:?}",
            option.name
        );
        assert_eq!(options::by_name(option.name).map(|o| o.name), Some(option.name));
        assert_eq!(options::by_key(option.key).map(|o| o.name), Some(option.name));
    }
}
