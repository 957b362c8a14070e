//! Builds the typed `Config` from the text of the settings, and checks the rules between options.

use std::net::{IpAddr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::origin::Origin;
use super::settings::{REQUEST_BYTES_MAX, Settings, bytes, words};
use super::{
    AutoCompaction, BackupConfig, CampaignOptions, ClusterState, Config, Discovery, Error,
    GrpcKeepalive, HistoryConfig, HttpConfig, InitialMember, JoinConfig, MonitorConfig,
    PeerTimeouts, Retention, TracingConfig, Url, auth_token, discovery, gates, log, security,
    value,
};
use crate::config::memory;

pub const QUOTA_BYTES_DEFAULT: u64 = 2 << 30;
/// etcd warns above it, because a snapshot then takes long to send.
const QUOTA_BYTES_RECOMMENDED: u64 = 8 << 30;
const REQUEST_BYTES_RECOMMENDED: u64 = 10 << 20;
/// 1 TiB: more than any cache needs, and within the range of `usize` on 64-bit machines.
const MEMORY_BYTES_MAX: i64 = 1 << 40;
const PROGRESS_NOTIFY_DEFAULT: Duration = Duration::from_secs(600);
/// Minimum interval between the server's pings. More frequent ones would drain the batteries of
/// clients; gRPC raises shorter intervals, too.
const KEEPALIVE_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// etcd raises shorter timeouts of connections between members to this, too.
const PEER_TIMEOUT_MIN: Duration = Duration::from_secs(5);

pub fn build(mut settings: Settings) -> Result<Config, Error> {
    settings.check()?;
    let config = parse(&settings)?;
    check_conflicts(&settings, &config)?;
    add_warnings(&mut settings, &config);
    Ok(Config { warnings: settings.warnings, notes: settings.notes, ..config })
}

fn parse(s: &Settings) -> Result<Config, Error> {
    let duration = |name| s.parse(name, value::duration);
    let flag = |name| s.parse(name, value::boolean);
    let name = name(s)?;
    let initial_advertise_peer_urls = urls(s, "initial-advertise-peer-urls")?;
    let discovery = discovery::config(s)?;
    Ok(Config {
        data_dir: data_dir(s, &name)?,
        initial_cluster: initial_cluster(s, &name, &initial_advertise_peer_urls, &discovery)?,
        initial_cluster_origin: initial_cluster_origin(s, &discovery),
        name,
        wal_dir: Some(s.text("wal-dir")).filter(|text| !text.is_empty()).map(PathBuf::from),
        etcd_directories: s.etcd_directories.clone(),
        listen_client_urls: urls(s, "listen-client-urls")?,
        advertise_client_urls: advertise_client_urls(s)?,
        listen_peer_urls: urls(s, "listen-peer-urls")?,
        wants_local_ip: gates::wants_local_ip(s.text("feature-gates")),
        peer_local_ip: gates::local_ip(s.text("feature-gates"), &initial_advertise_peer_urls),
        initial_advertise_peer_urls,
        client_tls: security::client_tls(s)?,
        peer_tls: security::peer_tls(s)?,
        http: http(s)?,
        reuse_port: flag("socket-reuse-port")?,
        initial_cluster_state: initial_cluster_state(s),
        force_new_cluster: flag("force-new-cluster")?,
        discard_v2_keys: flag("discard-v2-keys")?,
        initial_cluster_token: initial_cluster_token(s, &discovery),
        discovery,
        strict_reconfig_check: flag("strict-reconfig-check")?,
        max_learners: integer(s, "max-learners")? as usize,
        leader_priority: s.parse("leader-priority", |text| value::integer(text, -100, 100))? as i32,
        join: JoinConfig::parse(s)?,
        heartbeat_interval: s.parse("heartbeat-interval", value::milliseconds)?,
        election_timeout: s.parse("election-timeout", value::milliseconds)?,
        campaigns: campaigns(s)?,
        peer_timeouts: peer_timeouts(s)?,
        quota_backend_bytes: s.parse("quota-backend-bytes", quota)?,
        auto_compaction: auto_compaction(s)?,
        corrupt_check: positive(duration("corrupt-check-time")?),
        compact_hash_check: compact_hash_check(s)?,
        initial_corrupt_check: gate(s, "InitialCorruptCheck")?,
        strict_etcd_quota: flag("strict-etcd-quota")?,
        max_txn_ops: integer(s, "max-txn-ops")? as usize,
        max_request_bytes: bytes(s, "max-request-bytes", 1, REQUEST_BYTES_MAX)? as usize,
        max_concurrent_streams: max_concurrent_streams(s)?,
        grpc_keepalive: grpc_keepalive(s)?,
        watch_progress_notify_interval: progress_interval(s)?,
        watch_early_progress: flag("watch-early-progress")?,
        auth_token: s.parse("auth-token", auth_token::parse)?,
        auth_token_ttl: auth_token::ttl(integer(s, "auth-token-ttl")?),
        bcrypt_cost: integer(s, "bcrypt-cost")? as u32,
        warning_apply_duration: duration("warning-apply-duration")?,
        warning_unary_request_duration: duration("warning-unary-request-duration")?,
        fsync: !flag("unsafe-no-fsync")?,
        retention: Retention::parse(s)?,
        backup: BackupConfig::parse(s)?,
        history: HistoryConfig::parse(s)?,
        compaction_batch: positive_integer(s, "compaction-batch-limit")?.map(|n| n as usize),
        compaction_pause: positive(duration("compaction-sleep-interval")?),
        scrub_interval: positive(duration("scrub-interval")?),
        self_repair: flag("self-repair")?,
        defragment_threshold: defragment_threshold(s)?,
        unhealthy_while_defragmenting: gate(s, "StopGRPCServiceOnDefrag")?,
        memory: memory_limits(s)?,
        log_segment_bytes: super::LOG_SEGMENT_BYTES,
        disk_reserve: Some(bytes(s, "disk-reserve-bytes", 0, i64::MAX)?).filter(|bytes| *bytes > 0),
        lock_memory: flag("memory-mlock")?,
        grpc_threads: grpc_threads(s)?,
        log: log::config(s)?,
        monitor: MonitorConfig::parse(s)?,
        tracing: tracing(s)?,
        server_version: s.parse("server-version", server_version)?,
        warnings: Vec::new(),
        notes: Vec::new(),
    })
}

fn max_concurrent_streams(s: &Settings) -> Result<u32, Error> {
    Ok(positive_integer(s, "max-concurrent-streams")?.map_or(u32::MAX, |streams| streams as u32))
}

fn grpc_keepalive(s: &Settings) -> Result<GrpcKeepalive, Error> {
    let duration = |name| s.parse(name, value::duration);
    Ok(GrpcKeepalive {
        min_time: duration("grpc-keepalive-min-time")?,
        interval: keepalive_interval(duration("grpc-keepalive-interval")?),
        timeout: positive(duration("grpc-keepalive-timeout")?),
    })
}

fn campaigns(s: &Settings) -> Result<CampaignOptions, Error> {
    Ok(CampaignOptions {
        pre_vote: s.parse("pre-vote", value::boolean)?,
        initial_tick_advance: s.parse("initial-election-tick-advance", value::boolean)?,
    })
}

fn progress_interval(s: &Settings) -> Result<Duration, Error> {
    Ok(positive(s.parse("watch-progress-notify-interval", value::duration)?)
        .unwrap_or(PROGRESS_NOTIFY_DEFAULT))
}

fn memory_limits(s: &Settings) -> Result<memory::MemoryLimits, Error> {
    Ok(memory::MemoryLimits {
        log_cache_bytes: memory_bytes(s, &memory::LOG_CACHE, 0)?,
        recent_bytes_max: memory_bytes(s, &memory::RECENT_ROWS, 1 << 20)?,
        client_memory_bytes: memory_bytes(s, &memory::CLIENTS, 16 << 20)?,
        max_response_bytes: memory_bytes(s, &memory::RESPONSE, 1 << 20)?,
    })
}

fn memory_bytes(s: &Settings, option: &memory::MemoryOption, min: i64) -> Result<usize, Error> {
    let bytes = match s.given(option.name) {
        Some(_) => bytes(s, option.name, min, MEMORY_BYTES_MAX)?,
        None => option.default_for(memory::available_bytes()),
    };
    Ok(bytes as usize)
}

/// True if a feature gate is switched on, by its name or by the option of older etcds.
fn gate(s: &Settings, name: &str) -> Result<bool, Error> {
    let former = gates::FORMER_OPTIONS.iter().find(|(_, gate)| *gate == name);
    let is_given = former.map(|(option, _)| s.parse(option, value::boolean)).transpose()?;
    Ok(is_given == Some(true) || gates::is_switched(s.text("feature-gates"), name, true))
}

fn defragment_threshold(s: &Settings) -> Result<Option<u64>, Error> {
    let mib = positive_integer(s, "bootstrap-defrag-threshold-megabytes")?;
    Ok(mib.map(|mib| mib.saturating_mul(1 << 20)))
}

fn peer_timeouts(s: &Settings) -> Result<PeerTimeouts, Error> {
    let timeout =
        |name| Ok(s.parse_changed(name, value::duration)?.map(|given| given.max(PEER_TIMEOUT_MIN)));
    Ok(PeerTimeouts { read: timeout("raft-read-timeout")?, write: timeout("raft-write-timeout")? })
}

fn name(s: &Settings) -> Result<String, Error> {
    s.parse("name", |text| match text {
        "" => Err("must not be empty".into()),
        _ if text.contains(['=', ',', '/', '\0']) => {
            Err(format!("must not contain = , or /, but is \"{text}\""))
        }
        _ => Ok(text.to_string()),
    })
}

/// Returns the data directory. If kvd was started through a link named `etcd`, the default is
/// `NAME.etcd`, to which `etcdutl snapshot restore` writes as well, unless `NAME.kvd` exists.
fn data_dir(s: &Settings, name: &str) -> Result<PathBuf, Error> {
    let (kvd_dir, etcd_dir) = (format!("{name}.kvd"), format!("{name}.etcd"));
    // For etcd, an empty value is the default.
    match s.given("data-dir").filter(|given| !given.text.is_empty() || !super::is_called_etcd()) {
        Some(_) => nonempty_path(s, "data-dir"),
        None if super::is_called_etcd() && !Path::new(&kvd_dir).exists() => Ok(etcd_dir.into()),
        None => Ok(kvd_dir.into()),
    }
}

fn initial_cluster_state(s: &Settings) -> ClusterState {
    match s.text("initial-cluster-state") {
        "existing" => ClusterState::Existing,
        _ => ClusterState::New,
    }
}

fn nonempty_path(s: &Settings, name: &str) -> Result<PathBuf, Error> {
    s.parse(name, |text| match text {
        "" => Err("must not be empty".into()),
        _ => Ok(PathBuf::from(text)),
    })
}

fn urls(s: &Settings, name: &str) -> Result<Vec<Url>, Error> {
    let to_listen = name.starts_with("listen-");
    let urls = s.parse(name, if to_listen { value::listen_urls } else { value::urls })?;
    match urls.is_empty() {
        true => Err(s.error(name, "must name at least one URL", "write http://host:port")),
        false => Ok(urls),
    }
}

fn advertise_client_urls(s: &Settings) -> Result<Vec<Url>, Error> {
    urls(s, if advertises_listen_urls(s) { "listen-client-urls" } else { "advertise-client-urls" })
}

/// True if only the URLs to listen on are given, as etcd allows in a config file, and none of them is for
/// all addresses.
pub fn advertises_listen_urls(s: &Settings) -> bool {
    let can_be_advertised =
        |url: &Url| !url.listen_address().is_some_and(|it| it.ip().is_unspecified());
    s.given("advertise-client-urls").is_none()
        && s.given("listen-client-urls").is_some()
        && urls(s, "listen-client-urls").is_ok_and(|urls| urls.iter().all(can_be_advertised))
}

/// Parses a number whose bounds `Settings::check` has already checked.
fn integer(s: &Settings, name: &str) -> Result<i64, Error> {
    s.parse(name, |text| value::integer(text, 0, i64::MAX))
}

fn positive_integer(s: &Settings, name: &str) -> Result<Option<u64>, Error> {
    Ok(Some(integer(s, name)? as u64).filter(|number| *number > 0))
}

fn http(s: &Settings) -> Result<HttpConfig, Error> {
    let flag = |name| s.parse(name, value::boolean);
    Ok(HttpConfig {
        listen_client_http_urls: s.parse("listen-client-http-urls", value::listen_urls)?,
        listen_metrics_urls: s.parse("listen-metrics-urls", value::listen_urls)?,
        cors: words(s, "cors"),
        host_whitelist: words(s, "host-whitelist"),
        gateway: flag("enable-grpc-gateway")?,
        profiles: flag("enable-pprof")? || s.text("log-level") == "debug",
        extensive_metrics: s.text("metrics") == "extensive",
    })
}

fn keepalive_interval(given: Duration) -> Option<Duration> {
    positive(given).map(|interval| interval.max(KEEPALIVE_INTERVAL_MIN))
}

fn positive(duration: Duration) -> Option<Duration> {
    (!duration.is_zero()).then_some(duration)
}

/// Parses the retention for the configured mode. A plain number means hours in the periodic mode
/// and revisions in the revision mode. A duration is allowed in the periodic mode only.
fn auto_compaction(s: &Settings) -> Result<Option<AutoCompaction>, Error> {
    let mode = s.text("auto-compaction-mode");
    s.parse("auto-compaction-retention", |text| {
        let number = base::text::parse_integer::<i64>(text).ok().filter(|number| *number >= 0);
        Ok(match (mode, number) {
            (_, Some(0)) => None,
            (_, None) if text.is_empty() => None,
            ("", _) => return Err("needs --auto-compaction-mode=periodic or revision".into()),
            ("revision", Some(revisions)) => Some(AutoCompaction::Revisions(revisions)),
            ("revision", None) => {
                return Err(format!("must be a number of revisions, not \"{text}\""));
            }
            (_, Some(hours)) => Some(AutoCompaction::Periodic(
                Duration::from_secs(3600) * u32::try_from(hours).unwrap_or(u32::MAX),
            )),
            (_, None) => positive(value::duration(text)?).map(AutoCompaction::Periodic),
        })
    })
}

fn compact_hash_check(s: &Settings) -> Result<Option<Duration>, Error> {
    let interval = s.parse("compact-hash-check-time", |text| {
        positive(value::duration(text)?).ok_or_else(|| format!("must be above 0, not {text}"))
    })?;
    let off = gates::is_switched(s.text("feature-gates"), "CompactHashCheck", false);
    Ok((!off).then_some(interval))
}

fn quota(text: &str) -> Result<Option<u64>, String> {
    Ok(match value::bytes(text)? {
        0 => Some(QUOTA_BYTES_DEFAULT),
        number => u64::try_from(number).ok(),
    })
}

/// Returns the number of client runtimes. The default is half the processors, because the raft
/// thread and the log thread need some too. With two processors it is two: the second processor
/// gains more than a single runtime saves.
fn grpc_threads(s: &Settings) -> Result<usize, Error> {
    let threads = integer(s, "grpc-threads")? as usize;
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    Ok(if threads > 0 { threads } else { (processors / 2).max(processors.min(2)) })
}

/// Checks the form of the version, because clients parse it: Kubernetes enables features by it.
fn server_version(text: &str) -> Result<String, String> {
    let core = text.split(['-', '+']).next().unwrap_or_default();
    let numbers: Vec<&str> = core.split('.').collect();
    let well_formed = numbers.len() == 3 && numbers.iter().all(|n| n.parse::<u32>().is_ok());
    match well_formed {
        true => Ok(text.into()),
        false => Err(format!("must be a version like 3.7.4, not \"{text}\"")),
    }
}

fn tracing(s: &Settings) -> Result<Option<TracingConfig>, Error> {
    let text = |name| s.text(name).to_owned();
    let tracing = TracingConfig {
        address: text("distributed-tracing-address"),
        service_name: text("distributed-tracing-service-name"),
        instance_id: text("distributed-tracing-instance-id"),
        share: integer(s, "distributed-tracing-sampling-rate")? as f64 / 1_000_000.0,
    };
    Ok(s.parse("enable-distributed-tracing", value::boolean)?.then_some(tracing))
}

fn initial_cluster_origin(s: &Settings, discovery: &Option<Discovery>) -> String {
    match (discovery, s.given("initial-cluster")) {
        (Some(discovery), _) => discovery.option().into(),
        (None, Some(given)) => given.origin.to_string(),
        (None, None) => "--initial-cluster".into(),
    }
}

fn initial_cluster_token(s: &Settings, discovery: &Option<Discovery>) -> String {
    match discovery {
        Some(Discovery::Registry(registry)) => registry.token.clone(),
        _ => s.text("initial-cluster-token").into(),
    }
}

/// Returns the members given, or else this one alone. A discovery finds the others at the start.
fn initial_cluster(
    s: &Settings,
    name: &str,
    own_urls: &[Url],
    discovery: &Option<Discovery>,
) -> Result<Vec<InitialMember>, Error> {
    if discovery.is_none() && s.given("initial-cluster").is_some() {
        return s.parse("initial-cluster", InitialMember::parse_list);
    }
    let mut peer_urls = own_urls.to_vec();
    peer_urls.sort();
    Ok(vec![InitialMember { name: name.into(), peer_urls }])
}

/// Refuses options that contradict each other.
fn check_conflicts(s: &Settings, config: &Config) -> Result<(), Error> {
    if let (Some(given), None) = (s.given("listen-client-urls"), s.given("advertise-client-urls"))
        && !matches!(given.origin, Origin::File { .. })
    {
        return Err(Error::of_value(
            &given.origin,
            "--advertise-client-urls is required when it is set",
            format!("add --advertise-client-urls={}", given.text),
        ));
    }
    let (heartbeat, election) =
        (config.heartbeat_interval.as_millis(), config.election_timeout.as_millis());
    if heartbeat == 0 {
        return Err(s.error("heartbeat-interval", "must be at least 1 ms", "try 100"));
    }
    if election < 5 * heartbeat {
        let why = format!(
            "{election} ms is less than 5 heartbeats, and --heartbeat-interval is {heartbeat} ms"
        );
        return Err(s.error("election-timeout", why, format!("try {}", 10 * heartbeat)));
    }
    if election > 50_000 {
        let why = format!("{election} ms is more than the 50000 ms allowed");
        return Err(s.error("election-timeout", why, "choose a shorter one"));
    }
    check_listeners(s, config)?;
    security::check(s, config)
}

const CLIENTS: &str = "listen-client-urls";

/// Checks that each URL to listen on has an IP address or localhost, and that none is used twice.
fn check_listeners(s: &Settings, config: &Config) -> Result<(), Error> {
    let mut sockets = Vec::new();
    let mut bound: Vec<(&Url, &str)> = Vec::new();
    for (name, urls) in [
        (CLIENTS, &config.listen_client_urls),
        ("listen-client-http-urls", &config.http.listen_client_http_urls),
        ("listen-metrics-urls", &config.http.listen_metrics_urls),
        ("listen-peer-urls", &config.listen_peer_urls),
    ] {
        for url in urls {
            if let Some(path) = url.socket_path() {
                if sockets.contains(&path) {
                    let why = format!("{url} has more than one listener");
                    return Err(s.error(name, why, "list it once"));
                }
                sockets.push(path);
                continue;
            }
            let Some(address) = url.listen_address() else {
                let why = format!("\"{url}\" must have an IP address or localhost to listen on");
                return Err(s.error(name, why, "use the IP address instead of the name"));
            };
            // One port can serve clients both with and without TLS, if it is given with both
            // schemes.
            let taken_by = bound.iter().find(|(taken, _)| is_same_socket(taken, url));
            let taken_by = taken_by.map(|(_, by)| *by);
            if address.port() != 0 && taken_by.is_some_and(|by| by != CLIENTS || name != CLIENTS) {
                let why = format!("{url} has more than one listener");
                return Err(s.error(name, why, "give each listener its own port"));
            }
            bound.push((url, name));
        }
    }
    Ok(())
}

/// Adds warnings about settings that work but carry a risk.
fn add_warnings(settings: &mut Settings, config: &Config) {
    let reduced = memory::reductions(memory::available_bytes(), |it| settings.given(it).is_some());
    settings.notes.extend(reduced);
    let has_local_ip = config.peer_local_ip.is_some();
    let warnings = &mut settings.warnings;
    if !config.fsync {
        warnings.push("--unsafe-no-fsync: a power cut loses acknowledged writes".into());
    }
    if config.quota_backend_bytes.is_some_and(|quota| quota > QUOTA_BYTES_RECOMMENDED) {
        warnings.push("--quota-backend-bytes is above the 8 GiB recommended".into());
    }
    if config.max_request_bytes as u64 > REQUEST_BYTES_RECOMMENDED {
        warnings.push("--max-request-bytes is above the 10 MiB recommended".into());
    }
    for url in config.advertise_client_urls.iter().chain(&config.initial_advertise_peer_urls) {
        if url.listen_address().is_some_and(|address| address.ip().is_unspecified()) {
            warnings.push(format!("clients cannot reach this member at the advertised URL {url}"));
        }
    }
    if config.wants_local_ip && !has_local_ip {
        warnings.push(gates::NO_LOCAL_IP.into());
    }
    security::add_warnings(warnings, config);
}

/// True if one socket serves both URLs. 0.0.0.0 is the same as `[::]`.
pub fn is_same_socket(one: &Url, other: &Url) -> bool {
    let address = |url: &Url| {
        let address = url.listen_address()?;
        let ip = match address.ip() {
            ip if ip.is_unspecified() => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
            ip => ip,
        };
        Some((ip, address.port(), url.zone().map(str::to_owned)))
    };
    match (address(one), address(other)) {
        (None, None) => one == other,
        (one, other) => one == other,
    }
}
