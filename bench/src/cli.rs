//! Command line of kvbench.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::{Args, Parser, Subcommand, ValueEnum};

use crate::endpoint::{Endpoint, TlsFiles};
use crate::rows::Row;
use crate::scenario::{Kind, Scenario};
use crate::workload::Order;

const EXAMPLES: &str = "\
Examples:
  kvbench run put --clients 1 --duration 5s
  kvbench run range --clients 100 --rate 20000        latencies at a fixed rate
  kvbench run watch --watchers 100 --rate 500
  kvbench run put --pid $(pidof kvd) --data-dir default.kvd
  kvbench compare --kvd target/dist/kvd --etcd target/go/etcd --markdown result.md
  kvbench compare --kvd target/dist/kvd --etcd target/go/etcd --only put-100,range --quick
  kvbench compare --kvd target/dist/kvd --etcd target/go/etcd --members 3
  kvbench compare --kvd target/dist/kvd --etcd target/go/etcd --only wear \\
      --kubernetes target/go/kubernetes-1.38
  kvbench kubernetes --kvd target/dist/kvd --etcd target/go/etcd --kine target/go/kine-release \\
      --kubernetes target/go/kubernetes-1.38
  kvbench history --kvd target/dist/kvd --kubernetes target/go/kubernetes-1.38
  kvbench profile cluster-streams-put --kvd target/dist/kvd
  kvbench growth --kvd target/dist/kvd --only keys,watchers";

/// Load generator for kvd, etcd and other servers of etcd's v3 API
#[derive(Parser)]
#[command(name = "kvbench", version, after_help = EXAMPLES, max_term_width = 100)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Runs one workload against a running server
    #[command(after_help = EXAMPLES)]
    Run(Run),
    /// Runs the same workloads against kvd and etcd in turn and prints the ratios
    #[command(after_help = EXAMPLES)]
    Compare(Compare),
    /// Runs a Kubernetes control plane on kvd, etcd and kine, and prints how long its users wait
    #[command(after_help = EXAMPLES)]
    Kubernetes(Kubernetes),
    /// Runs kvd with and without its history, and measures queries of a full one
    #[command(after_help = EXAMPLES)]
    History(History),
    /// Measures the CPU time and the memory of kvctl when it reads and undoes 3,000 and 30,000 objects
    Undo(WithKvctl),
    /// Times kvctl kube undelete --apply and kubectl create for 1,000 objects
    Undelete(Undelete),
    /// Measures the pages and the memory of kvctl ui with 100,000 and 1,000,000 keys
    Console(WithKvctl),
    /// Runs one row of compare against kvd and prints its CPU time by step; needs perf
    #[command(after_help = EXAMPLES)]
    Profile(Profile),
    /// Prints tables of time and memory for more and more keys, watchers and members
    #[command(after_help = EXAMPLES)]
    Growth(Growth),
}

#[derive(Args)]
pub(crate) struct Run {
    /// Workload of the clients
    #[arg(value_enum)]
    pub(crate) workload: Kind,
    #[arg(long, default_value = "127.0.0.1:2379", help_heading = "Server")]
    pub(crate) endpoint: String,
    /// Certificate of the authority, for an endpoint with https://
    #[arg(long, value_name = "FILE", help_heading = "Server")]
    cacert: Option<PathBuf>,
    /// Certificate of the clients
    #[arg(long, value_name = "FILE", requires = "key", help_heading = "Server")]
    cert: Option<PathBuf>,
    /// Key of the clients' certificate
    #[arg(long, value_name = "FILE", requires = "cert", help_heading = "Server")]
    key: Option<PathBuf>,
    /// PID of the server, to report its CPU time and memory
    #[arg(long, help_heading = "Server")]
    pub(crate) pid: Option<u32>,
    /// Server's data directory, to report the bytes written to its device; needs --pid
    #[arg(long, requires = "pid", help_heading = "Server")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Clients, each with one call at a time
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    clients: u32,
    /// Connections the clients share
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    connections: u32,
    /// Calls per second of all clients together, due at a fixed rate whether or not earlier ones
    /// are answered; without it, each client calls again as soon as it has an answer
    #[arg(long, value_parser = parse_rate)]
    rate: Option<f64>,
    #[arg(long, default_value = "10s", value_parser = parse_duration)]
    pub(crate) duration: Duration,
    /// Time under load before the measurement begins
    #[arg(long, default_value = "1s", value_parser = parse_duration)]
    pub(crate) warm_up: Duration,
    /// Size of the key space [default: 1000 for list and watch, else 100000]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    keys: Option<u32>,
    #[arg(long, value_enum, default_value = "random")]
    order: Order,
    /// Bytes of a value
    #[arg(long, default_value_t = 256)]
    value_size: usize,
    /// Values of one repeated byte instead of random ones
    #[arg(long)]
    compressible: bool,
    /// Use serializable reads instead of linearizable ones
    #[arg(long)]
    serializable: bool,
    /// Number of watchers that receive every put, each on its own stream; only for watch
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    watchers: u32,
    /// Prefix of the keys [default: /registry/ and the workload's name]; mixed always uses its own
    #[arg(long)]
    prefix: Option<String>,
    /// Do not write the keys before reading them, because they exist already
    #[arg(long)]
    no_fill: bool,
    /// Prints JSON instead of text
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Args)]
pub(crate) struct Compare {
    /// kvd's binary
    #[arg(long)]
    pub(crate) kvd: PathBuf,
    /// etcd's binary
    #[arg(long)]
    pub(crate) etcd: PathBuf,
    /// Members of each cluster; clusters of several members have their own rows
    #[arg(long, default_value_t = 1)]
    pub(crate) members: usize,
    /// Clients and peers use TLS with client certificates in every row
    #[arg(long)]
    pub(crate) tls: bool,
    /// Directory with kube-apiserver, kube-controller-manager, kube-scheduler and kubectl; adds the row wear
    #[arg(long, value_name = "DIR")]
    pub(crate) kubernetes: Option<PathBuf>,
    /// Measure only these rows
    #[arg(long, value_enum, value_delimiter = ',')]
    pub(crate) only: Vec<Row>,
    /// Short runs, each server once, a tenth of the keys: for a first look, not for conclusions
    #[arg(long)]
    pub(crate) quick: bool,
    /// Parent of the data directories; decides the device that is measured
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    pub(crate) dir: PathBuf,
    /// Also writes the result as JSON to this file
    #[arg(long)]
    pub(crate) json: Option<PathBuf>,
    /// Also writes the table as Markdown to this file
    #[arg(long)]
    pub(crate) markdown: Option<PathBuf>,
}

#[derive(Args)]
pub(crate) struct Kubernetes {
    /// kvd's binary
    #[arg(long)]
    pub(crate) kvd: PathBuf,
    /// etcd's binary
    #[arg(long)]
    pub(crate) etcd: PathBuf,
    /// kine's binary from tests/go/build; adds a column to the tables of one member
    #[arg(long)]
    pub(crate) kine: Option<PathBuf>,
    /// Directory with kube-apiserver, kube-controller-manager, kube-scheduler and kubectl
    #[arg(long, value_name = "DIR")]
    pub(crate) kubernetes: PathBuf,
    /// Print the tables of these cluster sizes; the API server gets all members
    #[arg(long, value_delimiter = ',', default_value = "1,3")]
    pub(crate) members: Vec<usize>,
    /// Print the tables of these disks
    #[arg(long, value_enum, value_delimiter = ',', default_value = "plain,slow")]
    pub(crate) disks: Vec<DiskSpeed>,
    /// Measure only kubectl apply and single requests
    #[arg(long)]
    pub(crate) quick: bool,
    /// Leave out the tables of slow cards and of failing members
    #[arg(long, conflicts_with = "only_outages")]
    pub(crate) no_outages: bool,
    /// Measure only slow cards and failing members; needs strace, and root to freeze a disk
    #[arg(long, conflicts_with = "quick")]
    pub(crate) only_outages: bool,
    /// Parent of the data directories; decides the device that is measured
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    pub(crate) dir: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum DiskSpeed {
    /// The disk as it is
    Plain,
    /// Every sync takes 20 ms longer, as on an SD card; needs strace
    Slow,
}

#[derive(Args)]
pub(crate) struct Profile {
    /// Row to run
    #[arg(value_enum)]
    pub(crate) row: Row,
    /// kvd's binary
    #[arg(long)]
    pub(crate) kvd: PathBuf,
    /// Members of the cluster [default: 3 for the rows of clusters, else 1]
    #[arg(long)]
    pub(crate) members: Option<usize>,
    /// Clients and peers use TLS with client certificates
    #[arg(long)]
    pub(crate) tls: bool,
    /// Short runs, a tenth of the keys in the rows with 1M
    #[arg(long)]
    pub(crate) quick: bool,
    /// Time for which a workload is sampled [default: 5s, or 2s with --quick]
    #[arg(long, value_parser = parse_duration)]
    pub(crate) duration: Option<Duration>,
    /// Also lists the N most expensive functions of each step
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub(crate) functions: usize,
    /// Takes more samples at a lower cost; for a kvd that is built with -Cforce-frame-pointers=yes.
    /// Time in the C library can then count for the wrong caller
    #[arg(long)]
    pub(crate) frame_pointers: bool,
    /// Parent of the data directories
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    pub(crate) dir: PathBuf,
}

#[derive(Args)]
pub(crate) struct Growth {
    /// kvd's binary
    #[arg(long)]
    pub(crate) kvd: PathBuf,
    /// etcd's binary, to print the same tables for etcd
    #[arg(long)]
    pub(crate) etcd: Option<PathBuf>,
    /// Print only these tables
    #[arg(long, value_enum, value_delimiter = ',')]
    pub(crate) only: Vec<Dimension>,
    /// Largest number of keys [default: 10000000, or 100000 with --quick]
    #[arg(long, value_parser = clap::value_parser!(u32).range(10_000..=50_000_000))]
    pub(crate) max_keys: Option<u32>,
    /// Largest number of watchers [default: 10000, or 100 with --quick]
    #[arg(long, value_parser = clap::value_parser!(u32).range(10..=10_000))]
    pub(crate) max_watchers: Option<u32>,
    /// Clients and peers use TLS with client certificates
    #[arg(long)]
    pub(crate) tls: bool,
    /// Short runs and small sizes: for a first look, not for conclusions
    #[arg(long)]
    pub(crate) quick: bool,
    /// Parent of the data directories
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    pub(crate) dir: PathBuf,
}

impl Run {
    /// # Errors
    /// If the endpoint has no address, or a file for TLS cannot be read.
    pub(crate) fn server(&self) -> Result<Endpoint> {
        let client = self.cert.as_deref().zip(self.key.as_deref());
        let tls = self.cacert.as_deref().map(|ca| TlsFiles { ca, client });
        Endpoint::parse(&self.endpoint, tls.as_ref())
    }

    pub(crate) fn scenario(&self) -> Scenario {
        let small = matches!(self.workload, Kind::List | Kind::Watch);
        Scenario {
            kind: self.workload,
            clients: self.clients,
            connections: self.connections,
            rate: self.rate,
            keys: self.keys.unwrap_or(if small { 1000 } else { 100_000 }),
            order: self.order,
            value_bytes: self.value_size,
            compressible: self.compressible,
            serializable: self.serializable,
            watchers: self.watchers,
            prefix: self.prefix.clone().unwrap_or_else(|| self.workload.prefix()),
            fill: !self.no_fill,
        }
    }
}

/// Parses a number with the unit `ms`, `s` or `m`. Without a unit it means seconds.
fn parse_duration(text: &str) -> std::result::Result<Duration, String> {
    let split = text.find(|c: char| c.is_ascii_alphabetic()).unwrap_or(text.len());
    let (number, unit) = text.split_at(split);
    let number: f64 = number.parse().map_err(|_| format!("'{number}' is not a number"))?;
    let seconds = match unit {
        "ms" => number / 1e3,
        "s" | "" => number,
        "m" => number * 60.0,
        _ => return Err(format!("unknown unit '{unit}': ms, s or m")),
    };
    Duration::try_from_secs_f64(seconds).map_err(|error| error.to_string())
}

fn parse_rate(text: &str) -> std::result::Result<f64, String> {
    match text.parse() {
        Ok(rate) if (0.01..=1e7).contains(&rate) => Ok(rate),
        _ => Err("calls a second, between 0.01 and 10000000".into()),
    }
}

/// The number that grows in a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Dimension {
    /// 10,000 to 10M keys
    Keys,
    /// 10 to 10,000 watchers
    Watchers,
    /// 1, 3 and 5 members
    Members,
}

impl Dimension {
    pub(crate) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    pub(crate) fn description(self) -> &'static str {
        match self {
            Self::Keys => {
                "One store grows by transactions of many puts, with values of 64 B. Puts and reads \
                 have 1536 streams,\nand a list has 1000 keys. The compaction follows a put to a \
                 tenth of the keys."
            }
            Self::Watchers => {
                "Each watcher has its own stream. For CPU per event and RSS all receive every put, \
                 at 500 puts/s or\n50,000 events/s at most. Watchers of one key, or of a prefix \
                 with ten, resume 100,000 revisions back."
            }
            Self::Members => {
                "1536 streams at the leader, 10,000 keys with 1 KiB. CPU and RSS are the sums of \
                 all members."
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn durations_are_parsed() {
        assert_eq!(parse_duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(parse_duration("1.5s"), Ok(Duration::from_millis(1500)));
        assert_eq!(parse_duration("2m"), Ok(Duration::from_secs(120)));
        assert_eq!(parse_duration("3"), Ok(Duration::from_secs(3)));
        assert!(parse_duration("3h").is_err());
        assert!(parse_duration("-1s").is_err());
        assert!(parse_duration("s").is_err());
    }

    #[test]
    fn rates_are_parsed() {
        assert_eq!(parse_rate("20000"), Ok(20_000.0));
        assert!(parse_rate("0").is_err());
        assert!(parse_rate("NaN").is_err());
    }

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
        let cli = Cli::parse_from(["kvbench", "run", "list", "--clients", "7"]);
        let Command::Run(run) = cli.command else { panic!("the command is not run") };
        assert_eq!((run.scenario().keys, run.scenario().clients), (1000, 7));
    }
}

#[derive(Args)]
pub(crate) struct WithKvctl {
    /// kvd's binary
    #[arg(long)]
    pub(crate) kvd: PathBuf,
    /// kvctl's binary
    #[arg(long)]
    pub(crate) kvctl: PathBuf,
    /// Parent of the data directories
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    pub(crate) dir: PathBuf,
}

#[derive(Args)]
pub(crate) struct Undelete {
    #[command(flatten)]
    pub(crate) programs: WithKvctl,
    /// Folder with the programs of Kubernetes
    #[arg(long, value_name = "DIR")]
    pub(crate) kubernetes: PathBuf,
}

#[derive(Args)]
pub(crate) struct History {
    /// kvd's binary
    #[arg(long)]
    pub(crate) kvd: PathBuf,
    /// Folder with the programs of Kubernetes, to measure the wear, too; needs root
    #[arg(long, value_name = "DIR")]
    pub(crate) kubernetes: Option<PathBuf>,
    /// Short runs: for a first look, not for conclusions
    #[arg(long)]
    pub(crate) quick: bool,
    /// Parent of the data directories
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    pub(crate) dir: PathBuf,
}
