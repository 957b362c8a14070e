//! The process of a member: kvd's own `run`, with the settings of the plan and an observer.

use base::panics;
use server::config::{self, Config, Startup};

use crate::ledger::Ledger;
use crate::plan::Settings;

pub const DATA_DIR: &str = "/var/lib/kvd";
pub const BACKUP_DIR: &str = "/backups";
pub const CLIENT_PORT: u16 = 2379;
pub const PEER_PORT: u16 = 2380;

#[derive(Clone)]
pub struct MemberOptions {
    flags: Vec<String>,
    /// The flags with the addresses of the member and of its cluster.
    cluster_flags: Vec<String>,
    settings: Settings,
    is_verbose: bool,
}

impl MemberOptions {
    pub fn new(name: &str, settings: Settings, leader_priority: i32, is_verbose: bool) -> Self {
        let mut flags = vec![
            format!("--name={name}"),
            format!("--data-dir={DATA_DIR}"),
            format!("--listen-client-urls=http://0.0.0.0:{CLIENT_PORT}"),
            format!("--listen-peer-urls=http://0.0.0.0:{PEER_PORT}"),
            format!("--log-level={}", if is_verbose { "debug" } else { "info" }),
            format!("--heartbeat-interval={}", settings.heartbeat_millis),
            format!("--election-timeout={}", 1000.max(5 * settings.heartbeat_millis)),
            format!("--leader-priority={leader_priority}"),
            format!("--pre-vote={}", settings.pre_vote),
            format!("--snapshot-count={}", settings.snapshot_entries),
            format!("--self-repair={}", settings.self_repair),
            format!("--scrub-interval={}s", settings.scrub_seconds),
            "--log-retention-bytes=0".to_owned(),
            "--watch-progress-notify-interval=2s".to_owned(),
            "--bcrypt-cost=4".to_owned(),
            // The budgets then have the sizes of the thresholds.
            "--client-memory-bytes=512MiB".to_owned(),
        ];
        if settings.makes_backups {
            flags.extend([
                format!("--backup-to={BACKUP_DIR}"),
                "--backup-every=40s".to_owned(),
                "--backup-log-every=3s".to_owned(),
            ]);
        }
        Self { flags, cluster_flags: Vec::new(), settings, is_verbose }
    }

    pub fn has_self_repair(&self) -> bool {
        self.settings.self_repair
    }

    pub fn set_cluster(&mut self, client_url: &str, peer_url: &str, all: &[String], joins: bool) {
        self.cluster_flags = vec![
            format!("--advertise-client-urls={client_url}"),
            format!("--initial-advertise-peer-urls={peer_url}"),
            format!("--initial-cluster={}", all.join(",")),
            format!("--initial-cluster-state={}", if joins { "existing" } else { "new" }),
        ];
    }

    /// Returns the `main` of a process on the machine with this name.
    pub fn main(&self, ledger: &Ledger, name: &str) -> impl FnOnce() + Send + use<> {
        let (options, observer) = (self.clone(), ledger.observer(name, self.is_verbose));
        move || {
            panics::abort_on_panic();
            options.settings.thresholds.install();
            server::observer::observe(observer);
            if options.settings.makes_backups {
                // On a full disk, the backups fail.
                let _ = std::fs::create_dir(BACKUP_DIR);
            }
            let config = options.config();
            server::logging::init(&config.log).expect("the log goes to stderr");
            if let Err(error) = server::run(config) {
                exit_with(&error);
            }
        }
    }

    fn config(&self) -> Config {
        let flags = [&self.flags[..], &self.cluster_flags].concat();
        let config = match config::load(&flags, &[]) {
            Ok(Startup::Run(config)) => *config,
            other => panic!("{flags:?} start no member: {other:?}"),
        };
        // These sizes are below the minimums of their options.
        let Settings { log_segment_bytes, recent_bytes_max, cache_bytes, .. } = self.settings;
        let memory = config::memory::MemoryLimits {
            recent_bytes_max,
            log_cache_bytes: cache_bytes,
            ..config.memory
        };
        Config { log_segment_bytes, memory, disk_reserve: Some(0), ..config }
    }
}

#[expect(clippy::print_stderr, reason = "the last line of the member's log")]
fn exit_with(error: &anyhow::Error) -> ! {
    eprintln!("kvd: {error:#}");
    std::process::exit(server::exit_code(error).into())
}
