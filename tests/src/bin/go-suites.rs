//! Runs the suites written in Go, `tests/go/{clients,kubernetes}`, each against its own cluster.
//!
//! Every test is a process with its own time limit and output, so that it can be repeated alone
//! while members are being killed. A test is repeated only if its output has an error that the kill
//! of a member causes in any client ([`KILL_ERRORS`]). Any other failure counts at once.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "this is a command-line tool")]

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use std::{fmt, fs};

use anyhow::{Context, Result, bail, ensure};
use base::panics;
use harness::{Cluster, ClusterOptions, Members, Target, build_programs};
use tokio::signal::unix::{SignalKind, signal};

const USAGE: &str = "\
usage: tests/go/run [clients] [kubernetes] [kubernetes-1.37] [options]

Runs suites written in Go (all, if none is named), each against a new cluster on this machine.
  --members N      number of members: 1 (default) or 3
  --kill           a member is killed and started again every 5 s; needs 3 members
  --target TARGET  kvd (default) or etcd, which tests/go/build builds
  --run REGEX      only tests whose names match
Environment: KVD_BIN and KVD_ETCD are programs to run instead of those that were built.";

const SUITES: [Suite; 3] = [
    Suite { name: "clients", dir: "clients", build_flags: &[] },
    Suite { name: "kubernetes", dir: "kubernetes", build_flags: &[] },
    Suite {
        name: "kubernetes-1.37",
        dir: "kubernetes",
        build_flags: &["-modfile=1.37.mod", "-tags=kubernetes137"],
    },
];
const KILL_EVERY: Duration = Duration::from_secs(5);
/// Prefix of the tests that need an empty cluster. They run once, and no member is killed
/// meanwhile.
const FRESH_PREFIX: &str = "TestFresh";
/// Suffix of such tests for which kvd sends progress notifications only when etcd does.
const NO_EARLY_PROGRESS_SUFFIX: &str = "WithoutEarlyProgress";
/// Time limit of a whole test, enforced by Go's test runner.
const TEST_TIMEOUT_FLAG: &str = "-test.timeout=300s";
/// Limits the attempts of a test while members are being killed.
const ATTEMPTS_MAX: usize = 6;
/// Errors that a client may get when its member or the leader was killed.
const KILL_ERRORS: [&str; 8] = [
    "code = Unavailable",
    "etcdserver: request timed out",
    "etcdserver: leader changed",
    "etcdserver: no leader",
    "etcdserver: not leader",
    "connection refused",
    "error reading from server: EOF",
    "context deadline exceeded",
];

/// True after SIGINT or SIGTERM. The run ends after the current test.
static INTERRUPTED: AtomicBool = AtomicBool::new(false);

#[derive(Clone, Copy)]
struct Suite {
    name: &'static str,
    /// Folder in `tests/go`.
    dir: &'static str,
    build_flags: &'static [&'static str],
}

struct Options {
    suites: Vec<Suite>,
    members: usize,
    kill: bool,
    target: Target,
    run: String,
}

fn main() -> ExitCode {
    panics::abort_on_panic();
    let run = || match parse(std::env::args().skip(1))? {
        None => {
            println!("{USAGE}");
            Ok(true)
        }
        Some(options) => {
            thread::spawn(wait_for_signal);
            run(&options)
        }
    };
    match run() {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("go-suites: {error:#}");
            ExitCode::from(2)
        }
    }
}

/// Waits for SIGINT or SIGTERM, whose default action would leave the members running.
fn wait_for_signal() -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let (mut interrupt, mut terminate) =
            (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
        INTERRUPTED.store(true, Ordering::Relaxed);
        Ok(())
    })
}

/// Parses the arguments. `None` if they ask for help.
fn parse(mut args: impl Iterator<Item = String>) -> Result<Option<Options>> {
    let (suites, run) = (Vec::new(), ".".to_owned());
    let target = Target::from_env()?;
    let mut options = Options { suites, members: 1, kill: false, target, run };
    while let Some(arg) = args.next() {
        match arg.as_str() {
            "--help" | "-h" => return Ok(None),
            "--kill" => options.kill = true,
            "--members" | "--target" | "--run" => {
                let value = args.next().with_context(|| format!("{arg} needs a value"))?;
                match arg.as_str() {
                    "--members" => options.members = value.parse().context("--members")?,
                    "--target" => options.target = value.parse().context("--target")?,
                    _ => options.run = value,
                }
            }
            name => match SUITES.iter().find(|suite| suite.name == name) {
                Some(suite) => options.suites.push(*suite),
                None => bail!("unknown suite or option {name}\n{USAGE}"),
            },
        }
    }
    if options.suites.is_empty() {
        options.suites.extend(SUITES);
    }
    ensure!(matches!(options.members, 1 | 3), "--members is 1 or 3, not {}", options.members);
    ensure!(options.members == 3 || !options.kill, "--kill needs --members 3");
    Ok(Some(options))
}

/// Returns true if all tests have passed.
fn run(options: &Options) -> Result<bool> {
    build_target(options.target)?;
    let binaries: Vec<_> = options.suites.iter().map(build_suite).collect::<Result<_>>()?;
    let mut results = Vec::new();
    for (suite, binary) in options.suites.iter().zip(binaries) {
        results.push(run_suite(options, suite, &binary)?);
    }
    println!();
    for result in &results {
        println!("{result}");
    }
    Ok(results.iter().all(SuiteResult::has_passed))
}

fn go_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("go")
}

fn build_target(target: Target) -> Result<()> {
    match target {
        Target::Kvd if std::env::var_os("KVD_BIN").is_none() => build_programs(&["kvd"]),
        Target::Etcd if !target.is_built() => {
            let status = Command::new(go_dir().join("build")).arg("etcd").status();
            ensure!(status.context("build etcd")?.success(), "etcd could not be built");
            Ok(())
        }
        _ => Ok(()),
    }
}

/// Compiles a suite. Called before any member runs, because compiling would slow the members down.
fn build_suite(Suite { name, dir, build_flags }: &Suite) -> Result<PathBuf> {
    let binary = go_dir().join(format!("../../target/go-suites/{name}.test"));
    let mut command = Command::new("go");
    // With the settings of `tests/go/build`, so that shared packages compile once.
    command.args(["test", "-trimpath", "-c", "-o"]).arg(&binary).env("CGO_ENABLED", "0");
    command.args(*build_flags).arg(".").current_dir(go_dir().join(dir));
    println!("compiling {name}");
    let status = command.status().context("start go, which these suites need")?;
    ensure!(status.success(), "{name} could not be compiled");
    Ok(fs::canonicalize(binary)?)
}

struct SuiteResult {
    title: String,
    passed: usize,
    failed: Vec<String>,
    skipped: Vec<String>,
    /// Number of subtests that have passed.
    subtests: usize,
    kills: usize,
    /// Number of attempts that failed because of kills.
    attempts_lost: usize,
    took: Duration,
}

impl SuiteResult {
    fn has_passed(&self) -> bool {
        self.failed.is_empty() && self.passed > 0
    }
}

impl fmt::Display for SuiteResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = self.passed + self.failed.len();
        let (title, passed, seconds) = (&self.title, self.passed, self.took.as_secs());
        write!(f, "{title}: {passed} of {all} tests passed in {seconds} s")?;
        write!(f, " ({} subtests)", self.subtests)?;
        if self.kills > 0 {
            write!(f, ", {} kills, {} attempts lost to them", self.kills, self.attempts_lost)?;
        }
        self.skipped.iter().try_for_each(|name| write!(f, "\n  skipped: {name}"))?;
        self.failed.iter().try_for_each(|name| write!(f, "\n  FAILED: {name}"))
    }
}

fn run_suite(options: &Options, suite: &Suite, binary: &Path) -> Result<SuiteResult> {
    let (target, members) = (options.target, options.members);
    let kind = if options.kill { ", one killed every 5 s" } else { "" };
    let title = format!("{} on {}, members {members}{kind}", suite.name, target.name());
    println!("\n{title}");
    let (passed, failed, skipped, subtests) = (0, Vec::new(), Vec::new(), 0);
    let (kills, attempts_lost, took) = (0, 0, Duration::ZERO);
    let mut result =
        SuiteResult { title, passed, failed, skipped, subtests, kills, attempts_lost, took };
    let names = names(binary, &options.run)?;
    let (fresh, others): (Vec<_>, Vec<_>) =
        names.into_iter().partition(|name| name.starts_with(FRESH_PREFIX));
    for name in fresh {
        // These tests cannot be repeated, so no member is killed.
        run_tests(options, false, (suite, binary), &[name], &mut result)?;
    }
    if !others.is_empty() {
        run_tests(options, options.kill, (suite, binary), &others, &mut result)?;
    }
    Ok(result)
}

/// Runs tests in sequence on one new cluster.
fn run_tests(
    options: &Options,
    kill: bool,
    (suite, binary): (&Suite, &Path),
    names: &[String],
    result: &mut SuiteResult,
) -> Result<()> {
    let mut cluster = ClusterOptions::new(options.target, options.members);
    cluster.links = false;
    if options.target == Target::Kvd && names[0].ends_with(NO_EARLY_PROGRESS_SUFFIX) {
        cluster = cluster.arg("--watch-early-progress=false");
    }
    // Kubernetes' own API server tests use this interval.
    let cluster = Cluster::start_with(cluster.arg("--watch-progress-notify-interval=1s"))?;
    let (started, endpoints) = (Instant::now(), cluster.endpoints().join(","));
    let cluster_thread = ClusterThread::start(cluster, kill);
    let test = TestRunner { suite, binary, endpoints, may_fail: kill };
    let ran = names.iter().try_for_each(|name| {
        ensure!(!INTERRUPTED.load(Ordering::Relaxed), "interrupted");
        test.run(name, result)
    });
    // Stop the members after an error, too.
    let stopped = cluster_thread.stop();
    ran?;
    match stopped {
        Ok(kills) => result.kills += kills,
        Err(error) => result.failed.push(format!("the cluster itself: {error:#}")),
    }
    result.took += started.elapsed();
    Ok(())
}

fn names(binary: &Path, regex: &str) -> Result<Vec<String>> {
    let output = Command::new(binary)
        .arg(format!("-test.list={regex}"))
        .env("KVD_SUITE_ENDPOINTS", "none, since nothing is run")
        .output()?;
    ensure!(output.status.success(), "{} does not list its tests", binary.display());
    let text = String::from_utf8(output.stdout)?;
    let tests = text.lines().filter(|line| line.starts_with("Test")).map(str::to_owned);
    let names: Vec<String> = tests.collect();
    ensure!(!names.is_empty(), "no test matches {regex}");
    Ok(names)
}

/// Owns the cluster while the tests run. Kills members if requested, and fails if a member ends by
/// itself.
struct ClusterThread {
    stop: mpsc::Sender<()>,
    thread: JoinHandle<Result<usize>>,
}

impl ClusterThread {
    fn start(cluster: Cluster, kill: bool) -> Self {
        let (stop, stopped) = mpsc::channel();
        Self { stop, thread: thread::spawn(move || run_cluster(cluster, kill, &stopped)) }
    }

    /// Stops the cluster and returns the number of kills.
    fn stop(self) -> Result<usize> {
        drop(self.stop);
        self.thread.join().ok().context("the thread that has the cluster panicked")?
    }
}

fn run_cluster(mut cluster: Cluster, kill: bool, stopped: &mpsc::Receiver<()>) -> Result<usize> {
    let mut kills = 0;
    while stopped.recv_timeout(KILL_EVERY) == Err(mpsc::RecvTimeoutError::Timeout) {
        check_members_running(&mut cluster)?;
        if kill {
            let member = kills % cluster.member_indices().len();
            cluster.kill(member)?;
            cluster.start_again(member)?;
            kills += 1;
        }
    }
    check_members_running(&mut cluster)?;
    Ok(kills)
}

/// Fails if a member has ended by itself.
fn check_members_running(cluster: &mut Cluster) -> Result<()> {
    for member in cluster.member_indices() {
        if let Some(status) = cluster.ended(member)? {
            let node = cluster.node(member);
            bail!("{} has ended: {status}\n{}", node.options().name, node.log_tail());
        }
    }
    Ok(())
}

/// A compiled suite, and the arguments that all its tests get.
struct TestRunner<'a> {
    suite: &'a Suite,
    binary: &'a Path,
    endpoints: String,
    /// True if members are being killed, which may fail a test.
    may_fail: bool,
}

impl TestRunner<'_> {
    fn run(&self, name: &str, result: &mut SuiteResult) -> Result<()> {
        for attempt in 1.. {
            let started = Instant::now();
            let (success, output) = self.attempt(name)?;
            let seconds = started.elapsed().as_secs_f32();
            if success {
                let count = |mark: &str| output.lines().filter(|line| line.contains(mark)).count();
                result.subtests += count("    --- PASS: ");
                let skips = output.lines().filter(|line| line.contains("--- SKIP: "));
                result.skipped.extend(skips.map(|line| line.trim().to_owned()));
                result.passed += usize::from(!output.contains(&format!("--- SKIP: {name} ")));
                println!("ok    {name} ({seconds:.1} s)");
                return Ok(());
            }
            let is_kill_error = KILL_ERRORS.iter().any(|error| output.contains(error));
            let is_last_attempt = attempt == ATTEMPTS_MAX || INTERRUPTED.load(Ordering::Relaxed);
            if !self.may_fail || !is_kill_error || is_last_attempt {
                println!("FAIL  {name} ({seconds:.1} s)\n{output}");
                result.failed.push(name.to_owned());
                return Ok(());
            }
            result.attempts_lost += 1;
            println!("again {name} ({seconds:.1} s)");
        }
        Ok(())
    }

    fn attempt(&self, name: &str) -> Result<(bool, String)> {
        let output = Command::new(self.binary)
            .arg(format!("-test.run=^{name}$"))
            .args(["-test.v", TEST_TIMEOUT_FLAG])
            .current_dir(go_dir().join(self.suite.dir))
            .env("KVD_SUITE_ENDPOINTS", &self.endpoints)
            .env("KVD_SUITE_KILLS", if self.may_fail { "1" } else { "0" })
            .stdin(Stdio::null())
            .output()?;
        let mut text = String::from_utf8_lossy(&output.stdout).into_owned();
        text.push_str(&String::from_utf8_lossy(&output.stderr));
        // The program succeeds if no test matches, so the output must name the test.
        let has_passed = output.status.success() && text.contains(&format!("--- PASS: {name} "));
        let is_skipped = output.status.success() && text.contains(&format!("--- SKIP: {name} "));
        Ok((has_passed || is_skipped, text))
    }
}
