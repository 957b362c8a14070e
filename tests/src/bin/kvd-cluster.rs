//! Runs a cluster on this machine, for experiments.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "this is a command-line tool")]

use std::ffi::OsString;
use std::fs;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use base::panics;
use harness::{Cluster, ClusterOptions, Members, Target, build_programs, workspace_binary};
use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};

const USAGE: &str = "\
usage: cargo cluster [options] [-- FLAG...]

Starts members of a new cluster on this machine, or those of the one that was started before in the
same folder, and stops them with Ctrl-C. Data and logs stay.
  --members N      number of members, 1 to 9 (default 3)
  --dir PATH       folder for data and logs (default ./cluster)
  --port N         the first member's client port (default 2379); the next one is its peer port,
                   and the ports of each further member are 100 higher
  --clean          delete an earlier cluster in the folder, and start a new one
  --target TARGET  kvd (default) or etcd, if tests/go/build has built it
Flags behind `--` go to every member, as in `cargo cluster -- --log-level=debug`.";

/// File in a cluster's folder with the target, number of members and first port, which must not
/// change.
const CLUSTER_FILE: &str = "cluster.txt";
const MEMBERS_MAX: usize = 9;
/// Time limit for the members to stop.
const STOP_WITHIN: Duration = Duration::from_secs(20);
/// Interval between checks that all members run.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

struct Options {
    cluster: ClusterOptions,
    dir: PathBuf,
    port: u16,
    clean: bool,
}

fn main() -> ExitCode {
    panics::abort_on_panic();
    let run = || match parse(std::env::args_os().skip(1))? {
        None => {
            println!("{USAGE}");
            Ok(())
        }
        Some(options) => {
            tokio::runtime::Builder::new_multi_thread().enable_all().build()?.block_on(run(options))
        }
    };
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("kvd-cluster: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Parses the arguments. `None` if they ask for help.
fn parse(args: impl Iterator<Item = OsString>) -> Result<Option<Options>> {
    let (mut dir, mut port, mut clean) = (PathBuf::from("cluster"), 2379, false);
    let mut cluster = ClusterOptions::new(Target::Kvd, 3);
    cluster.links = false;
    let mut args = args;
    while let Some(flag) = args.next() {
        let flag = flag.into_string().ok().context("options are text")?;
        match flag.as_str() {
            "--help" | "-h" => return Ok(None),
            "--clean" => clean = true,
            "--" => {
                for flag in args.by_ref() {
                    cluster.args.push(flag.into_string().ok().context("flags are text")?);
                }
            }
            "--members" | "--dir" | "--port" | "--target" => {
                let value = args.next().with_context(|| format!("{flag} needs a value"))?;
                let text = value.to_string_lossy();
                match flag.as_str() {
                    "--members" => cluster.members = text.parse().context("--members")?,
                    "--port" => port = text.parse().context("--port")?,
                    "--target" => cluster.target = text.parse().context("--target")?,
                    _ => dir = PathBuf::from(value),
                }
            }
            other => bail!("unknown option {other}\n{USAGE}"),
        }
    }
    let members = cluster.members;
    ensure!((1..=MEMBERS_MAX).contains(&members), "--members is 1 to {MEMBERS_MAX}, not {members}");
    cluster.first_port = Some(port);
    Ok(Some(Options { cluster, dir, port, clean }))
}

async fn run(mut options: Options) -> Result<()> {
    check_ports(&options)?;
    if options.cluster.target == Target::Kvd {
        build_programs(&["kvd", "kvctl"])?;
    }
    prepare_dir(&options)?;
    let dir = fs::canonicalize(&options.dir)?;
    options.cluster.dir = Some(dir.clone());
    // Installed before the first member starts, so that a signal leaves no member running.
    let (mut interrupt, mut terminate) =
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let mut cluster = Cluster::prepare(options.cluster)?;
    let started = tokio::task::spawn_blocking(move || {
        let started = cluster.start_all();
        (cluster, started)
    });
    let mut cluster = tokio::select! {
        started = started => {
            let (mut cluster, started) = started?;
            if let Err(error) = started {
                stop(&mut cluster)?;
                return Err(error);
            }
            cluster
        }
        // Ctrl-C has reached the members too, or they are killed when this process drops them.
        _ = interrupt.recv() => bail!("interrupted while starting"),
    };
    print_endpoints(&cluster, &dir);
    let mut ended_members = Vec::new();
    loop {
        tokio::select! {
            _ = interrupt.recv() => break,
            _ = terminate.recv() => break,
            () = tokio::time::sleep(POLL_INTERVAL) => report_ended_members(&mut cluster, &mut ended_members)?,
        }
        ensure!(ended_members.len() < cluster.member_indices().len(), "all members have ended");
    }
    println!("\nstopping");
    stop(&mut cluster)
}

/// Checks that all ports are free before anything is built. Without this check a member would end,
/// and the logs of the others would only say that they have no quorum.
fn check_ports(options: &Options) -> Result<()> {
    for member in 0..options.cluster.members as u16 {
        let first = options.port.checked_add(100 * member).context("--port is too high")?;
        for port in [first, first.saturating_add(1)] {
            if let Err(error) = TcpListener::bind((Ipv4Addr::LOCALHOST, port)) {
                bail!(
                    "cannot listen on 127.0.0.1:{port} ({error}); stop the process that uses the \
                     port, perhaps an earlier kvd, or pass another --port"
                );
            }
        }
    }
    Ok(())
}

/// Creates the folder, and checks that its contents belong to this cluster.
fn prepare_dir(options: &Options) -> Result<()> {
    let (dir, members, port) = (&options.dir, options.cluster.members, options.port);
    let cluster_file = dir.join(CLUSTER_FILE);
    let now = format!("{} --members {members} --port {port}\n", options.cluster.target.name());
    let before = fs::read_to_string(&cluster_file).ok();
    if options.clean && before.is_some() {
        for entry in fs::read_dir(dir)? {
            let path = entry?.path();
            match path.extension().and_then(|extension| extension.to_str()) {
                Some("data") => fs::remove_dir_all(&path)?,
                Some("log") => fs::remove_file(&path)?,
                _ => {}
            }
        }
    } else if let Some(before) = before {
        let (dir, before) = (dir.display(), before.trim());
        ensure!(
            before == now.trim(),
            "{dir} holds a cluster of {before}, which its members cannot change; start it with \
             these options, delete it with --clean, or pass another --dir"
        );
    } else if dir.exists() {
        let is_empty = fs::read_dir(dir).context("--dir")?.next().is_none();
        ensure!(is_empty, "{} has other files; pass another --dir", dir.display());
    }
    fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
    fs::write(&cluster_file, now).with_context(|| format!("write {}", cluster_file.display()))
}

fn print_endpoints(cluster: &Cluster, dir: &Path) {
    for member in cluster.member_indices() {
        let node = cluster.node(member);
        let (name, pid) = (&node.options().name, node.pid().unwrap_or_default());
        println!("{name}  clients {}  peers {}  pid {pid}", node.endpoint(), node.peer_url());
    }
    println!("\ndata and logs are in {}; Ctrl-C stops all members\n", dir.display());
    println!("  export KVCTL_ENDPOINTS={}", cluster.endpoints().join(","));
    if let Ok(kvctl) = workspace_binary("kvctl") {
        println!("  {} endpoint status --cluster -w table", kvctl.display());
    }
}

/// Reports once for each member that it has ended by itself.
fn report_ended_members(cluster: &mut Cluster, ended_members: &mut Vec<usize>) -> Result<()> {
    for member in cluster
        .member_indices()
        .filter(|member| !ended_members.contains(member))
        .collect::<Vec<_>>()
    {
        if let Some(status) = cluster.ended(member)? {
            let node = cluster.node(member);
            let name = &node.options().name;
            eprintln!("{name} has ended: {status}; press Ctrl-C and start the cluster again");
            // A member that ended by a signal has logged no reason.
            if status.code().is_some() {
                eprintln!("the end of its log:\n{}", node.log_tail());
            }
            ended_members.push(member);
        }
    }
    Ok(())
}

/// Stops all members at once, as Ctrl-C in a terminal does.
fn stop(cluster: &mut Cluster) -> Result<()> {
    let running = cluster.member_indices().filter(|member| cluster.node(*member).pid().is_some());
    let running: Vec<usize> = running.collect();
    for member in &running {
        cluster.node(*member).signal(Signal::TERM)?;
    }
    for member in running {
        cluster.node_mut(member).wait_exit(STOP_WITHIN)?;
    }
    Ok(())
}
