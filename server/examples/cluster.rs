//! `cargo cluster`: runs a cluster on this machine, for experiments.
//!
//! It is an example of the package `kvd` and uses only crates that kvd links, so after the build of kvd
//! cargo compiles nothing but this file.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "this is a command-line tool")]

use std::ffi::OsString;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use signal_hook::consts::{SIGINT, SIGTERM};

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
const MEMBERS_MAX: u16 = 9;
const PORTS_APART: u16 = 100;
/// Time limit for a member to become ready, and to stop.
const WAIT_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Lines of a member's log that are printed when it fails.
const TAIL_LINES: usize = 20;

struct Options {
    members: u16,
    dir: PathBuf,
    port: u16,
    clean: bool,
    target: String,
    member_flags: Vec<OsString>,
}

fn main() -> ExitCode {
    let result = parse(env::args_os().skip(1)).and_then(|options| match options {
        Some(options) => run(&options),
        None => {
            println!("{USAGE}");
            Ok(())
        }
    });
    if let Err(error) = result {
        eprintln!("cargo cluster: {error:#}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

/// Parses the arguments. `None` if they ask for help.
fn parse(mut args: impl Iterator<Item = OsString>) -> Result<Option<Options>> {
    let (dir, target, member_flags) = ("cluster".into(), "kvd".into(), Vec::new());
    let mut options = Options { members: 3, dir, port: 2379, clean: false, target, member_flags };
    while let Some(flag) = args.next() {
        let flag = flag.to_string_lossy();
        let mut value = || args.next().with_context(|| format!("{flag} needs a value"));
        match &*flag {
            "--help" | "-h" => return Ok(None),
            "--clean" => options.clean = true,
            "--members" => {
                options.members = value()?.to_string_lossy().parse().context("--members")?;
            }
            "--port" => options.port = value()?.to_string_lossy().parse().context("--port")?,
            "--target" => options.target = value()?.to_string_lossy().into_owned(),
            "--dir" => options.dir = value()?.into(),
            "--" => options.member_flags.extend(args.by_ref()),
            other => bail!("unknown option {other}\n{USAGE}"),
        }
    }
    let members = options.members;
    ensure!((1..=MEMBERS_MAX).contains(&members), "--members is 1 to {MEMBERS_MAX}, not {members}");
    Ok(Some(options))
}

fn run(options: &Options) -> Result<()> {
    let ports = free_client_ports(options)?;
    let program = server_program(&options.target)?;
    prepare_dir(options)?;
    let dir = fs::canonicalize(&options.dir)?;
    // Registered before the first member starts, so that a signal leaves no member running.
    let interrupted = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, Arc::clone(&interrupted))?;
    }
    let mut cluster = Cluster::start(&program, &ports, &dir, &options.member_flags)?;
    cluster.wait_until_ready(&interrupted)?;
    cluster.print_endpoints(&dir)?;
    while !interrupted.load(Ordering::Relaxed) {
        cluster.report_ended_members()?;
        ensure!(!cluster.members.is_empty(), "all members have ended");
        thread::sleep(POLL_INTERVAL);
    }
    println!("\nstopping");
    Ok(())
}

/// Checks the ports before anything is built. Without this check a member would end, and the logs of
/// the others would only say that they have no quorum.
fn free_client_ports(options: &Options) -> Result<Vec<u16>> {
    let last_peer_port = options.port.checked_add(PORTS_APART * (options.members - 1) + 1);
    let ports =
        (options.port..last_peer_port.context("--port is too high")?).step_by(PORTS_APART.into());
    for port in ports.clone().flat_map(|client| [client, client + 1]) {
        if let Err(error) = TcpListener::bind((Ipv4Addr::LOCALHOST, port)) {
            bail!(
                "cannot listen on 127.0.0.1:{port} ({error}); stop the process that uses the \
                 port, perhaps an earlier kvd, or pass another --port"
            );
        }
    }
    Ok(ports.collect())
}

/// The folder of kvd and kvctl, which is the parent of `examples`.
fn programs_dir() -> Result<PathBuf> {
    let this = env::current_exe()?;
    Ok(this.ancestors().nth(2).context("this program is outside cargo's folders")?.to_owned())
}

fn server_program(target: &str) -> Result<PathBuf> {
    let (variable, default, remedy) = match target {
        "kvd" => {
            build_programs()?;
            ("KVD_BIN", programs_dir()?.join("kvd"), "cargo build")
        }
        "etcd" => {
            let etcd = Path::new(env!("CARGO_MANIFEST_DIR")).join("target/go/etcd");
            ("KVD_ETCD", etcd, "tests/go/build etcd")
        }
        other => bail!("unknown target '{other}': kvd or etcd"),
    };
    let path = env::var_os(variable).map_or(default, PathBuf::from);
    ensure!(path.is_file(), "no {target} at {}: run `{remedy}` or set {variable}", path.display());
    Ok(path)
}

/// Brings kvd and kvctl up to date if cargo has started this program, because it has built only that.
fn build_programs() -> Result<()> {
    let Some(cargo) = env::var_os("CARGO") else { return Ok(()) };
    let mut command = Command::new(cargo);
    command.args(["build", "--bin=kvd", "--bin=kvctl"]).current_dir(env!("CARGO_MANIFEST_DIR"));
    command.args(programs_dir()?.ends_with("release").then_some("--release"));
    // Some build scripts would run again because of these.
    remove_variables(&mut command, ["CARGO_PKG_", "CARGO_MANIFEST_"]);
    ensure!(command.status().context("start cargo")?.success(), "kvd could not be built");
    Ok(())
}

fn remove_variables(command: &mut Command, prefixes: [&str; 2]) {
    for (name, _) in env::vars_os() {
        if prefixes.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
}

/// Creates the folder, and checks that its contents belong to this cluster.
fn prepare_dir(options: &Options) -> Result<()> {
    let (dir, members, port) = (&options.dir, options.members, options.port);
    let cluster_file = dir.join(CLUSTER_FILE);
    let now = format!("{} --members {members} --port {port}\n", options.target);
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

fn url(port: u16) -> String {
    format!("http://127.0.0.1:{port}")
}

struct Member {
    name: String,
    client_port: u16,
    log: PathBuf,
    process: Child,
}

impl Member {
    fn is_ready(&self) -> bool {
        let probe = || {
            let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, self.client_port))?;
            stream.set_read_timeout(Some(Duration::from_secs(1)))?;
            stream
                .write_all(b"GET /readyz/linearizable_read HTTP/1.1\r\nHost: localhost\r\n\r\n")?;
            let mut status = [0; 12];
            stream.read_exact(&mut status).map(|()| &status == b"HTTP/1.1 200")
        };
        probe().unwrap_or(false)
    }

    fn log_tail(&self) -> String {
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
    }
}

/// The members that are running. Dropping it stops them.
struct Cluster {
    members: Vec<Member>,
}

impl Cluster {
    fn start(program: &Path, ports: &[u16], dir: &Path, flags: &[OsString]) -> Result<Self> {
        let named = ports.iter().zip(1..).map(|(port, number)| (format!("n{number}"), *port));
        let peers: Vec<String> =
            named.clone().map(|(name, port)| format!("{name}={}", url(port + 1))).collect();
        let mut cluster = Self { members: Vec::new() };
        for (name, client_port) in named {
            let (client, peer) = (url(client_port), url(client_port + 1));
            let log = dir.join(format!("{name}.log"));
            let output = fs::File::options().create(true).append(true).open(&log)?;
            let mut command = Command::new(program);
            command.args(["--name", &name, "--data-dir"]).arg(dir.join(format!("{name}.data")));
            command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
            command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
            command.args(["--initial-cluster", &peers.join(",")]).args(flags);
            command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
            remove_variables(&mut command, ["ETCD_", "KVD_"]);
            let process =
                command.spawn().with_context(|| format!("start {}", program.display()))?;
            cluster.members.push(Member { name, client_port, log, process });
        }
        Ok(cluster)
    }

    fn wait_until_ready(&mut self, interrupted: &AtomicBool) -> Result<()> {
        let deadline = Instant::now() + WAIT_MAX;
        while let Some(late) = self.members.iter().find(|member| !member.is_ready()) {
            ensure!(!interrupted.load(Ordering::Relaxed), "interrupted while starting");
            let (name, is_in_time) = (&late.name, Instant::now() < deadline);
            ensure!(is_in_time, "{name} did not answer within {WAIT_MAX:?}\n{}", late.log_tail());
            for member in &mut self.members {
                if let Some(status) = member.process.try_wait()? {
                    bail!("{} ended while starting: {status}\n{}", member.name, member.log_tail());
                }
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    fn print_endpoints(&self, dir: &Path) -> Result<()> {
        for Member { name, client_port, process, .. } in &self.members {
            let (client, peer) = (url(*client_port), url(client_port + 1));
            println!("{name}  clients {client}  peers {peer}  pid {}", process.id());
        }
        println!("\ndata and logs are in {}; Ctrl-C stops all members\n", dir.display());
        let endpoints: Vec<String> = self.members.iter().map(|it| url(it.client_port)).collect();
        println!("  export KVCTL_ENDPOINTS={}", endpoints.join(","));
        let kvctl = programs_dir()?.join("kvctl");
        if kvctl.is_file() {
            println!("  {} endpoint status --cluster -w table", kvctl.display());
        }
        Ok(())
    }

    /// Reports the members that have ended by themselves, and forgets them.
    fn report_ended_members(&mut self) -> Result<()> {
        for index in (0..self.members.len()).rev() {
            let Some(status) = self.members[index].process.try_wait()? else { continue };
            let member = self.members.remove(index);
            eprintln!(
                "{} has ended: {status}; press Ctrl-C and start the cluster again",
                member.name
            );
            // A member that ended by a signal has logged no reason.
            if status.code().is_some() {
                eprintln!("the end of its log:\n{}", member.log_tail());
            }
        }
        Ok(())
    }
}

impl Drop for Cluster {
    /// Stops all members at once, as Ctrl-C in a terminal does.
    fn drop(&mut self) {
        let is_running = |member: &mut Member| matches!(member.process.try_wait(), Ok(None));
        self.members.retain_mut(is_running);
        for member in &self.members {
            let _ = kill_process(Pid::from_child(&member.process), Signal::TERM);
        }
        let deadline = Instant::now() + WAIT_MAX;
        while !self.members.is_empty() && Instant::now() < deadline {
            thread::sleep(POLL_INTERVAL);
            self.members.retain_mut(is_running);
        }
        for member in &mut self.members {
            eprintln!("{} did not stop within {WAIT_MAX:?}, and is killed", member.name);
            let _ = member.process.kill();
        }
    }
}
