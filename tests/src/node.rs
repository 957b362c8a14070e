//! A server process with its own directory on free ports, which can be started, stopped and
//! signalled.

use std::fs::{self, File, OpenOptions};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use crate::{Client, Target, free_port};

/// Time limit from the start of a server to its first answer.
const READY_WITHIN: Duration = Duration::from_secs(30);
/// Time limit from SIGTERM to the end of a server.
const STOP_WITHIN: Duration = Duration::from_secs(20);
/// Exit status of kvd after an error that a restart does not fix. `kvd --help` lists these errors.
pub const EXIT_PERMANENT: i32 = 78;
/// Interval between two checks of a process that starts or ends.
const POLL_EVERY: Duration = Duration::from_millis(25);
/// Number of lines of a log in an error message.
const TAIL_LINES: usize = 20;

/// True if a thread of the process is stopped, or the process has ended.
fn has_suspended_thread(pid: u32) -> bool {
    let Ok(threads) = fs::read_dir(format!("/proc/{pid}/task")) else { return true };
    threads.flatten().filter_map(|it| fs::read_to_string(it.path().join("stat")).ok()).any(|stat| {
        stat.rsplit_once(") ").is_some_and(|(_, state)| state.starts_with(['T', 't', 'Z']))
    })
}

/// Returns the end of a log, for error messages.
pub(crate) fn last_lines(log: &str) -> String {
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
}

/// Options of a server. `NodeOptions::new(target)` is a single member with etcd's defaults.
#[derive(Clone, Debug)]
pub struct NodeOptions {
    pub target: Target,
    /// Program to start, instead of the target's.
    pub program: Option<PathBuf>,
    pub name: String,
    /// Additional flags, in etcd's form `--flag=value`. They follow those that every node gets.
    pub args: Vec<String>,
    pub env: Vec<(String, String)>,
    /// Command in front of the program, e.g. `["strace", "-D", ..]`. Signals go to the process that
    /// is started, so the wrapper must replace itself by the server.
    pub wrapper: Vec<String>,
    /// Parent of the data directory and the log. If `None`, a temporary directory is used.
    pub dir: Option<PathBuf>,
    /// IP address on which the server listens.
    pub host: Ipv4Addr,
    pub client_port: u16,
    /// Port for clients with TLS, in addition. `args` must contain the flags for it.
    pub secure_client_port: Option<u16>,
    pub peer_port: u16,
    /// Port in the advertised peer URL, if it differs from `peer_port`.
    pub advertised_peer_port: Option<u16>,
    /// If true, peers connect with TLS. `args` must contain the flags for it.
    pub has_peer_tls: bool,
    /// Value of `--initial-cluster`. If `None`, the node is the only member.
    pub initial_cluster: Option<String>,
    /// Arguments of `kvd init` or `kvd join`, which start the member for as long as it has no data. Later
    /// starts use the config file that they have written. `None`: flags configure the member.
    pub setup: Option<Vec<String>>,
}

impl NodeOptions {
    pub fn new(target: Target) -> Self {
        Self {
            target,
            program: None,
            name: "n1".to_owned(),
            args: Vec::new(),
            env: Vec::new(),
            wrapper: Vec::new(),
            dir: None,
            host: Ipv4Addr::LOCALHOST,
            client_port: free_port(),
            secure_client_port: None,
            peer_port: free_port(),
            advertised_peer_port: None,
            has_peer_tls: false,
            initial_cluster: None,
            setup: None,
        }
    }

    /// Options for comparisons with etcd. kvd gets a flag that turns off an intended difference.
    pub fn comparable(target: Target) -> Self {
        let options = Self::new(target);
        match target {
            Target::Kvd => options.arg("--strict-etcd-quota"),
            Target::Etcd => options,
        }
    }

    #[must_use]
    pub fn arg(mut self, arg: impl Into<String>) -> Self {
        self.args.push(arg.into());
        self
    }

    #[must_use]
    pub fn env(mut self, name: &str, value: &str) -> Self {
        self.env.push((name.to_owned(), value.to_owned()));
        self
    }

    #[must_use]
    pub fn dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.dir = Some(dir.into());
        self
    }
}

/// A server process with its files. Dropping it kills the process and deletes the temporary
/// directory.
#[derive(Debug)]
pub struct Node {
    options: NodeOptions,
    dir: PathBuf,
    child: Option<Child>,
    temp: Option<tempfile::TempDir>,
}

impl Node {
    /// Starts a server and waits until it answers.
    ///
    /// # Errors
    /// If the program is missing, ends early or does not answer in time. The error has the end of
    /// the log.
    pub fn start(options: NodeOptions) -> Result<Self> {
        let mut node = Self::prepare(options)?;
        node.start_again()?;
        Ok(node)
    }

    /// Like [`Node::start`], for a single member with default options.
    pub fn start_one(target: Target) -> Result<Self> {
        Self::start(NodeOptions::new(target))
    }

    /// Creates the directory, but starts no process. To test a start that must fail, call
    /// [`Node::spawn`] next.
    pub fn prepare(options: NodeOptions) -> Result<Self> {
        let (dir, temp) = match &options.dir {
            Some(dir) => (dir.clone(), None),
            None => {
                let temp = tempfile::Builder::new().prefix("kvd-test-").tempdir()?;
                (temp.path().to_path_buf(), Some(temp))
            }
        };
        fs::create_dir_all(&dir)?;
        Ok(Self { options, dir, child: None, temp })
    }

    /// Starts the process with the same ports and data as before, and waits until it answers.
    pub fn start_again(&mut self) -> Result<()> {
        self.spawn()?;
        self.wait_ready()
    }

    /// Starts the process and returns at once.
    pub fn spawn(&mut self) -> Result<()> {
        assert!(self.child.is_none(), "node {} is already running", self.options.name);
        let program = match &self.options.program {
            Some(program) => program.clone(),
            None => self.options.target.binary()?,
        };
        let log = OpenOptions::new().create(true).append(true).open(self.log_path())?;
        let mut command = self.command(&program, &[]);
        command.stdin(Stdio::null()).stdout(File::try_clone(&log)?).stderr(log);
        let child = command.spawn().with_context(|| format!("start {}", program.display()))?;
        self.child = Some(child);
        Ok(())
    }

    /// Runs `kvd config check` with the flags of this server, which may be a running etcd.
    pub fn check_config(&self, kvd: &Path) -> Result<Output> {
        let mut command = self.command(kvd, &["config", "check"]);
        command.output().with_context(|| format!("start {}", kvd.display()))
    }

    fn command(&self, program: &Path, subcommand: &[&str]) -> Command {
        let options = &self.options;
        let mut command = match options.wrapper.split_first() {
            None => Command::new(program),
            Some((first, rest)) => {
                let mut command = Command::new(first);
                command.args(rest).arg(program);
                command
            }
        };
        command.args(subcommand);
        // With the default cost, each login takes 50 ms of CPU time.
        command.args(self.own_args()).arg("--bcrypt-cost=4").args(&options.args);
        // Tests must not depend on the caller's settings for etcd or kvd.
        for (name, _) in std::env::vars_os() {
            let text = name.to_string_lossy();
            if text.starts_with("ETCD_") || text.starts_with("KVD_") {
                command.env_remove(&name);
            }
        }
        command.envs(options.env.iter().map(|(name, value)| (name, value)));
        command
    }

    /// Returns the arguments that say which member this is.
    fn own_args(&self) -> Vec<String> {
        let (options, data_dir) = (&self.options, self.data_dir());
        let mut args =
            vec![format!("--name={}", options.name), format!("--data-dir={}", data_dir.display())];
        match &options.setup {
            Some(setup) if self.awaits_setup() => {
                return [setup.clone(), args, vec!["--foreground".into()]].concat();
            }
            Some(_) => return vec![format!("--config-file={}/kvd.yaml", data_dir.display())],
            None => {}
        }
        let (client, peer) = (self.endpoint(), self.peer_url());
        let advertised = self.advertised_peer_url();
        let alone = format!("{}={advertised}", options.name);
        let cluster = options.initial_cluster.as_ref().unwrap_or(&alone);
        args.extend([
            format!("--listen-client-urls={client}"),
            format!("--advertise-client-urls={client}"),
            format!("--listen-peer-urls={peer}"),
            format!("--initial-advertise-peer-urls={advertised}"),
            format!("--initial-cluster={cluster}"),
        ]);
        args
    }

    /// True if the member has [`NodeOptions::setup`], and no data yet.
    pub fn awaits_setup(&self) -> bool {
        // The file gets the IDs when the other members have answered.
        let version =
            || fs::read_to_string(self.data_dir().join("member/VERSION")).unwrap_or_default();
        self.options.setup.is_some() && !version().contains("member ")
    }

    /// Waits until the server answers over gRPC and has a leader.
    pub fn wait_ready(&mut self) -> Result<()> {
        let endpoint = self.endpoint();
        let deadline = Instant::now() + READY_WITHIN;
        loop {
            if block_on(Client::is_ready(&endpoint))? {
                return Ok(());
            }
            if let Some(status) = self.try_wait()? {
                bail!("{} ended while starting: {status}\n{}", self.title(), self.log_tail());
            }
            if Instant::now() > deadline {
                let tail = self.log_tail();
                bail!("{} did not answer within {READY_WITHIN:?}\n{tail}", self.title());
            }
            std::thread::sleep(POLL_EVERY);
        }
    }

    /// Exit status if the process has ended. The node then counts as stopped.
    pub fn try_wait(&mut self) -> Result<Option<ExitStatus>> {
        let Some(child) = &mut self.child else { bail!("{} is not running", self.title()) };
        let status = child.try_wait()?;
        if status.is_some() {
            self.child = None;
        }
        Ok(status)
    }

    /// True if the process has ended, and no call has collected its exit status yet.
    pub fn has_exited(&self) -> bool {
        let Some(child) = &self.child else { return false };
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        matches!(waitid(WaitId::Pid(Pid::from_child(child)), options), Ok(Some(_)))
    }

    /// Waits until the process ends by itself.
    pub fn wait_exit(&mut self, within: Duration) -> Result<ExitStatus> {
        let deadline = Instant::now() + within;
        loop {
            if let Some(status) = self.try_wait()? {
                return Ok(status);
            }
            if Instant::now() > deadline {
                bail!("{} did not end within {within:?}\n{}", self.title(), self.log_tail());
            }
            std::thread::sleep(POLL_EVERY);
        }
    }

    /// Sends SIGTERM, like an operator, and waits until the process ends.
    pub fn stop(&mut self) -> Result<ExitStatus> {
        self.signal(Signal::TERM)?;
        self.wait_exit(STOP_WITHIN)
    }

    /// Sends SIGKILL, which also ends a paused process, and waits until the process has ended.
    pub fn kill(&mut self) -> Result<()> {
        if let Some(mut child) = self.child.take() {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    /// Sends SIGSTOP, which suspends the process. The other threads run until one has taken the
    /// signal, so this waits for that.
    pub fn pause(&self) -> Result<()> {
        self.signal(Signal::STOP)?;
        let deadline = Instant::now() + STOP_WITHIN;
        while !self.pid().is_none_or(has_suspended_thread) {
            ensure!(Instant::now() < deadline, "{} ignores SIGSTOP", self.title());
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }

    /// Sends SIGCONT, which continues the process after [`Node::pause`].
    pub fn resume(&self) -> Result<()> {
        self.signal(Signal::CONT)
    }

    pub fn signal(&self, signal: Signal) -> Result<()> {
        let pid = self.pid().with_context(|| format!("{} is not running", self.title()))?;
        let raw = i32::try_from(pid).context("a process id fits in pid_t")?;
        let pid = Pid::from_raw(raw).context("a process id is not 0")?;
        kill_process(pid, signal).with_context(|| format!("{signal:?} to {}", self.title()))
    }

    pub fn is_running(&mut self) -> bool {
        self.child.is_some() && matches!(self.try_wait(), Ok(None))
    }

    /// ID of the process, if it runs.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Client URL.
    pub fn endpoint(&self) -> String {
        format!("http://{}:{}", self.options.host, self.options.client_port)
    }

    /// URL on which the server listens for its peers.
    pub fn peer_url(&self) -> String {
        self.peer_url_at(self.options.peer_port)
    }

    fn peer_url_at(&self, port: u16) -> String {
        let scheme = if self.options.has_peer_tls { "https" } else { "http" };
        format!("{scheme}://{}:{port}", self.options.host)
    }

    /// URL that the server advertises to its peers.
    pub fn advertised_peer_url(&self) -> String {
        self.peer_url_at(self.options.advertised_peer_port.unwrap_or(self.options.peer_port))
    }

    pub fn options(&self) -> &NodeOptions {
        &self.options
    }

    /// Mutable access, to change the options of the next start.
    pub fn options_mut(&mut self) -> &mut NodeOptions {
        &mut self.options
    }

    /// Parent of the data directory and the log.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub fn data_dir(&self) -> PathBuf {
        self.dir.join(format!("{}.data", self.options.name))
    }

    /// Returns the folder with the files of the member.
    pub fn member_dir(&self) -> PathBuf {
        let data_dir = self.data_dir();
        // Earlier releases of kvd have them directly in the data directory.
        if data_dir.join("VERSION").exists() { data_dir } else { data_dir.join("member") }
    }

    /// Path of the log: standard output and error of all runs.
    pub fn log_path(&self) -> PathBuf {
        self.dir.join(format!("{}.log", self.options.name))
    }

    pub fn log(&self) -> String {
        let bytes = fs::read(self.log_path()).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Last lines of the log, for error messages.
    pub fn log_tail(&self) -> String {
        last_lines(&self.log())
    }

    /// Keeps the temporary directory, for debugging, and returns its path.
    pub fn keep_dir(&mut self) -> PathBuf {
        match self.temp.take() {
            Some(temp) => temp.keep(),
            None => self.dir.clone(),
        }
    }

    fn title(&self) -> String {
        format!("{} {}", self.options.target.name(), self.options.name)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // A process that cannot be killed is left alone, because a drop must not panic.
        let _ = self.kill();
    }
}

/// Runs a future on a separate thread, so that callers may be inside or outside of a runtime.
fn block_on<F>(future: F) -> Result<F::Output>
where
    F: Future + Send,
    F::Output: Send,
{
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            Ok(runtime.block_on(future))
        });
        thread.join().expect("the future does not panic")
    })
}
