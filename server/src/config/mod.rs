//! Configuration of a member: all sources, merged into one validated struct.
//!
//! ```text
//!   flags (-x=v, --x v)  >  ETCD_* < KVD_* environment  >  YAML --config-file  >  defaults
//!              \                     |                        /
//!               +----------- options (one table) ------------+
//!                                    |
//!                    settings (text by option, with origin)
//!                                    |
//!                     Config (typed, checked against itself)
//! ```
//! Flags, environment, file, `--help` and the documentation all come from the table in `options`,
//! so an option cannot exist in one of them only. Each value keeps its origin until it is parsed,
//! so that every error can name the flag, the variable or the line of the file.
//!
//! Deliberate differences from etcd: flags and environment variables stay in effect beside a config
//! file; a flag overrides its variable with a warning instead of ending the process; an unknown key
//! of the file or an unknown variable is ignored as in etcd, but with a warning that suggests the
//! nearest known name; durations in a file may be written as `5s`; an option that kvd does not
//! implement is an error when ignoring it would change security or durability.
//!
//! `kvd config` (in `process/command`) prints the merged settings, or reports every problem that would make
//! a start fail.

mod auth_token;
mod backup;
pub(crate) mod build;
mod completion;
pub mod discovery;
mod environment;
mod error;
mod etcd_directories;
mod file;
pub(crate) mod flags;
mod gates;
mod help;
mod history;
mod join;
mod log;
mod man;
pub mod memory;
mod monitor;
pub(crate) mod options;
pub mod origin;
mod retention;
mod security;
pub(crate) mod settings;
mod suggest;
#[cfg(test)]
mod tests;
pub mod tls;
pub mod tls_suites;
pub(crate) mod value;

use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base::text;

use self::origin::Origin;
use flags::{CommandLine, Flag};
use settings::Settings;

pub use auth_token::TokenKind;
pub use backup::{BackupConfig, BackupsKept, Location, Recipients, S3Options};
pub use discovery::Discovery;
pub use error::Error;
pub use etcd_directories::EtcdDirectories;
pub use history::HistoryConfig;
pub use join::JoinConfig;
pub use log::{LogConfig, LogFormat, LogLevel, LogOutput, LogRotation};
pub use monitor::{MonitorConfig, NotifyConfig, NotifyFormat};
pub use retention::{LogGrowth, Retention};
pub use store::cluster::{InitialMember, Url, ids};

/// Name of the config file in the data directory of a member that is not the machine's.
pub const OWN_CONFIG_FILE: &str = "kvd.yaml";

/// Version of etcd whose behaviour kvd implements. Clients are shown this version unless
/// `--server-version` is set.
pub const ETCD_VERSION: &str = "3.7.4";

/// A member's settings after all sources were merged and checked.
#[derive(Clone, Debug)]
pub struct Config {
    /// Human-readable name of this member.
    pub name: String,
    pub data_dir: PathBuf,
    /// Directory of the log; None: in the data directory, or where the log is since an earlier start.
    pub wal_dir: Option<PathBuf>,
    /// None if the settings come from no command line, variables or file.
    pub etcd_directories: Option<EtcdDirectories>,

    pub listen_client_urls: Vec<Url>,
    pub advertise_client_urls: Vec<Url>,
    pub listen_peer_urls: Vec<Url>,
    pub initial_advertise_peer_urls: Vec<Url>,
    pub client_tls: tls::Settings,
    pub peer_tls: tls::Settings,
    /// IP address from which this member connects to the others; None: the system chooses.
    pub peer_local_ip: Option<IpAddr>,
    /// True if the feature gate `SetMemberLocalAddr` is on, even if there is no such address.
    pub wants_local_ip: bool,
    pub http: HttpConfig,
    /// True if other processes may listen on the same TCP ports.
    pub reuse_port: bool,
    /// Members of a new cluster, sorted by name. Only the syntax of the list is checked here,
    /// because a member that has data ignores it.
    pub initial_cluster: Vec<InitialMember>,
    /// Place where `initial_cluster` was given. Errors about the list begin with it.
    pub initial_cluster_origin: String,
    /// Place where a new member finds the others; None: `initial_cluster` has them.
    pub discovery: Option<Discovery>,
    pub initial_cluster_state: ClusterState,
    pub initial_cluster_token: String,
    /// True if this member removes all others, because they are lost.
    pub force_new_cluster: bool,
    /// True if a takeover may leave behind the keys of etcd's v2 API.
    pub discard_v2_keys: bool,
    pub strict_reconfig_check: bool,
    pub max_learners: usize,
    pub leader_priority: i32,

    pub heartbeat_interval: Duration,
    pub election_timeout: Duration,
    pub campaigns: CampaignOptions,
    pub join: JoinConfig,
    pub peer_timeouts: PeerTimeouts,

    /// Quota on the size of the data, in bytes; None: no quota.
    pub quota_backend_bytes: Option<u64>,
    /// None: history is kept until a client compacts it.
    pub auto_compaction: Option<AutoCompaction>,
    /// Interval at which the members compare the hashes of their data; None: never.
    pub corrupt_check: Option<Duration>,
    /// Interval at which the leader compares the hashes that members keep of their compactions, in
    /// addition to the comparison after each compaction; None: these hashes are not compared.
    pub compact_hash_check: Option<Duration>,
    /// True if this member compares its data with that of the others when it starts, and exits if
    /// it differs.
    pub initial_corrupt_check: bool,
    /// True for etcd's rule at the quota: all puts are refused until the alarm is disarmed by hand.
    pub strict_etcd_quota: bool,
    pub max_txn_ops: usize,
    pub max_request_bytes: usize,
    pub max_concurrent_streams: u32,
    pub grpc_keepalive: GrpcKeepalive,
    pub watch_progress_notify_interval: Duration,
    pub watch_early_progress: bool,

    pub auth_token: TokenKind,
    /// Time after its last use at which a simple token expires.
    pub auth_token_ttl: Duration,
    pub bcrypt_cost: u32,
    pub warning_apply_duration: Duration,
    pub warning_unary_request_duration: Duration,

    /// False: acknowledged writes may be lost when the power fails.
    pub fsync: bool,
    pub retention: Retention,
    /// None: this member makes no backups.
    pub backup: Option<BackupConfig>,
    /// None: this member keeps no history beyond compactions.
    pub history: Option<HistoryConfig>,
    /// Number of revisions that a compaction removes at a time; None: the store's default.
    pub compaction_batch: Option<usize>,
    /// Pause between two steps of a compaction; None: no pause.
    pub compaction_pause: Option<Duration>,
    /// Time between two checks of the files on disk; None: no checks.
    pub scrub_interval: Option<Duration>,
    /// True if a member with damaged files repairs or replaces itself at its start.
    pub self_repair: bool,
    /// Unused bytes in the engine's files from which they are defragmented at the start.
    pub defragment_threshold: Option<u64>,
    /// True if gRPC's health service reports `NOT_SERVING` during a defragmentation.
    pub unhealthy_while_defragmenting: bool,
    /// Size of a file of the log. It has no option: only `kvsim` uses smaller files.
    pub log_segment_bytes: u64,
    pub memory: memory::MemoryLimits,
    /// Configured reserve in bytes; None: `disk_reserve_bytes` computes it.
    pub disk_reserve: Option<u64>,
    /// True if the memory of the process is locked, so that it is never swapped out.
    pub lock_memory: bool,
    /// Number of client runtimes, at least 1: the option's 0 (automatic) is already resolved.
    pub grpc_threads: usize,

    pub log: LogConfig,
    pub monitor: MonitorConfig,
    /// None: no spans of calls are recorded.
    pub tracing: Option<TracingConfig>,
    /// Version of etcd that clients are shown (`Status.version`, `/version`).
    pub server_version: String,
    /// Warnings about accepted settings, to be logged as soon as logging works.
    pub warnings: Vec<String>,
    /// Notes on accepted options that have no effect, to be logged likewise.
    pub notes: Vec<String>,
}

/// HTTP/2 pings on the connections of clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GrpcKeepalive {
    /// Minimum interval between a client's pings. More frequent pings end its connection.
    pub min_time: Duration,
    /// Interval between the server's own pings; None: it sends none.
    pub interval: Option<Duration>,
    /// Timeout for a client's answer to a ping; None: no timeout.
    pub timeout: Option<Duration>,
}

/// How a member begins an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CampaignOptions {
    pub pre_vote: bool,
    /// False: the first campaign after a start waits for a whole election timeout.
    pub initial_tick_advance: bool,
}

/// Timeouts of connections between members. None: derived from the election timeout.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerTimeouts {
    /// Time for which a connection may be silent after a ping.
    pub read: Option<Duration>,
    /// Time for which requests may be sent without a response to any of them.
    pub write: Option<Duration>,
}

/// HTTP services beside gRPC, and where they listen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpConfig {
    /// URLs that serve only the pages and the gateway. If there are any, the client URLs serve only
    /// gRPC.
    pub listen_client_http_urls: Vec<Url>,
    /// URLs that serve only metrics and health.
    pub listen_metrics_urls: Vec<Url>,
    /// Origins that browsers may call from (CORS); `*`: all.
    pub cors: Vec<String>,
    /// Host names that requests over plain HTTP may ask for; `*`: all.
    pub host_whitelist: Vec<String>,
    pub gateway: bool,
    /// Serves CPU profiles.
    pub profiles: bool,
    /// Measures the duration of every call.
    pub extensive_metrics: bool,
}

/// Collector of distributed traces, and what it gets.
#[derive(Clone, Debug, PartialEq)]
pub struct TracingConfig {
    /// `host:port`.
    pub address: String,
    pub service_name: String,
    /// May be empty.
    pub instance_id: String,
    /// Recorded share, from 0 to 1, of the calls that belong to no trace of a client.
    pub share: f64,
}

/// History that auto-compaction keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// Revisions of this period.
    Periodic(Duration),
    /// This number of revisions.
    Revisions(i64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterState {
    New,
    Existing,
}

/// Size of the zero-filled segments that the log writes. The next one must fit on the disk.
const LOG_SEGMENT_BYTES: u64 = 16 << 20;
const DISK_RESERVE_BYTES_MAX: u64 = 256 << 20;

impl Config {
    /// Returns the free space, in bytes, that writes must leave on a disk of this size. It is
    /// enough for the log to continue while deletes and compactions free space.
    pub fn disk_reserve_bytes(&self, disk_bytes: u64) -> u64 {
        let share = (disk_bytes / 20).min(DISK_RESERVE_BYTES_MAX);
        self.disk_reserve.unwrap_or(share).max(2 * self.log_segment_bytes)
    }
}

impl Default for Config {
    /// Configuration of `kvd` without any flag, variable or file.
    fn default() -> Self {
        build::build(Settings::default()).expect("the table's defaults fit together")
    }
}

/// Action that the command line requests.
#[derive(Debug)]
pub enum Startup {
    Run(Box<Config>),
    /// Text for stdout, then success: `--help`, `--version`, `kvd man` and `kvd completion`.
    Print(String),
    /// `kvd init`, `join`, `restore` or `up`, with its name as the first argument.
    Setup(Vec<String>),
    /// `kvd config` with its arguments, and the variables.
    ConfigCommand {
        args: Vec<String>,
        variables: Vec<(String, String)>,
    },
}

/// Reads the process's arguments and variables, and the config file they name.
pub fn from_process() -> Result<Startup, Error> {
    let mut args = Vec::new();
    for arg in std::env::args_os().skip(1) {
        args.push(arg.into_string().map_err(|arg| {
            Error::new(format!("{arg:?}"), "is not valid UTF-8", "write it in UTF-8").usage()
        })?);
    }
    // Variables that are not UTF-8 are ignored, even those of kvd: most belong to other programs.
    let variables: Vec<(String, String)> = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect();
    load(&args, &variables)
}

/// Does the same as `from_process` with the given variables and arguments (without the program's
/// name).
pub fn load(args: &[String], variables: &[(String, String)]) -> Result<Startup, Error> {
    load_with(args, variables, |path| text::read(Path::new(path)))
}

/// Does the same as `load`, but reads the config file through `read`.
pub fn load_with(
    args: &[String],
    variables: &[(String, String)],
    read: impl FnOnce(&str) -> std::io::Result<String>,
) -> Result<Startup, Error> {
    if let Some(("config", rest)) = args.split_first().map(|(first, rest)| (first.as_str(), rest)) {
        return Ok(config_command(rest, variables));
    }
    let words: Vec<&str> = args.iter().map(String::as_str).collect();
    match words[..] {
        ["init" | "join" | "restore" | "recover" | "up", ..] => {
            return Ok(Startup::Setup(args.to_vec()));
        }
        ["help", "init" | "join" | "restore" | "recover" | "up"] => {
            return Ok(Startup::Setup(vec![args[1].clone(), "-h".into()]));
        }
        ["man"] => return Ok(Startup::Print(man::page())),
        ["completion", ..] => return completion::script(&words[1..]).map(Startup::Print),
        ["help"] => return Ok(Startup::Print(help::text())),
        ["help", "config"] => return Ok(config_command(&[], variables)),
        ["version"] => return Ok(Startup::Print(version())),
        _ => {}
    }
    let mut settings = match flags::parse(args) {
        CommandLine::Help => return Ok(Startup::Print(help::text())),
        CommandLine::Version => return Ok(Startup::Print(version())),
        CommandLine::Flags(flags, problems) => merge_sources(flags, problems, variables, read),
    };
    match settings.problems.is_empty() {
        true => build::build(settings).map(|config| Startup::Run(Box::new(config))),
        false => Err(settings.problems.swap_remove(0)),
    }
}

fn config_command(args: &[String], variables: &[(String, String)]) -> Startup {
    Startup::ConfigCommand { args: args.to_vec(), variables: variables.to_vec() }
}

/// Merges all sources by precedence. Errors in them are added to the problems.
pub fn merge_sources(
    flags: Vec<Flag>,
    problems: Vec<Error>,
    variables: &[(String, String)],
    read: impl FnOnce(&str) -> std::io::Result<String>,
) -> Settings {
    let mut settings = Settings::with_problems(problems);
    let option = options::by_name("config-file").expect("the table has --config-file");
    let flag = flags.iter().rfind(|flag| flag.is("config-file"));
    let file = match flag {
        Some(flag) => Some((flag.value.as_str(), flag.origin())),
        None => environment::lookup(variables, option)
            .map(|(value, name)| (value, Origin::Variable(name.into()))),
    };
    let mut file_text = String::new();
    if let Some((path, origin)) = file.filter(|(path, _)| !path.is_empty()) {
        match read(path) {
            Ok(text) => {
                file::apply(path, &text, &mut settings);
                file_text = text;
            }
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                let why = format!("cannot be read: {error}");
                let remedy = "save the file as UTF-8";
                settings.problems.push(Error::new(format!("{origin}: {path}"), why, remedy));
            }
            Err(error) => settings.problems.push(Error::new(
                format!("{origin}: {path}"),
                format!("cannot be read ({error})"),
                "check the path and its rights",
            )),
        }
    }
    environment::apply(variables, &mut settings);
    for flag in &flags {
        flag.apply(&mut settings);
    }
    settings.etcd_directories = Some(EtcdDirectories::new(&file_text, &settings, flags, variables));
    settings
}

/// True if the program was started through a link named `etcd`. The caller then expects etcd's log
/// format and exit codes.
pub fn is_called_etcd() -> bool {
    let program = std::env::args_os().next().unwrap_or_default();
    Path::new(&program).file_name().is_some_and(|name| name == "etcd")
}

/// Text of `--version`. Through a link named `etcd` it has the lines of etcd, which scripts look
/// for.
pub fn version() -> String {
    let kvd = env!("CARGO_PKG_VERSION");
    if is_called_etcd() {
        let (system, machine) = (std::env::consts::OS, std::env::consts::ARCH);
        return format!(
            "etcd Version: {ETCD_VERSION}\nGit SHA: kvd-{kvd}\nGo Version: none\nGo OS/Arch: \
             {system}/{machine}\n"
        );
    }
    format!("kvd Version: {kvd}\netcd API: {ETCD_VERSION}\n")
}
