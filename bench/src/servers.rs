//! Servers that kvbench starts: one member or a cluster on this machine, on empty data directories.

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use harness::{Cluster, ClusterOptions, Members, Target};

use crate::endpoint::{Endpoint, TlsFiles};
use crate::measure::{Probe, Process, Profiler};
use crate::{admin, print, snapshot};

/// The sync of an ordinary SD card.
pub(crate) const CARD_SYNC: Duration = Duration::from_millis(20);
/// 1M keys with 1 KiB need about as much as the default quota of 2 GiB.
const LARGE_QUOTA: &str = "--quota-backend-bytes=8589934592";
const RESTART_TIMEOUT: Duration = Duration::from_secs(600);
/// The members are idle if they use at most a tenth of a core for this time.
const IDLE_PERIOD: Duration = Duration::from_millis(300);
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a command that delays the return of each sync. With `-D` the server stays a child process of kvbench.
pub(crate) fn slow_syncs(delay: Duration) -> Vec<String> {
    let inject = format!("--inject=fdatasync,fsync:delay_exit={}", delay.as_micros());
    let words = [
        "strace",
        "-D",
        "-f",
        "-q",
        "--seccomp-bpf",
        "--trace=fdatasync,fsync",
        &inject,
        "--output=/dev/null",
    ];
    words.map(str::to_owned).into()
}

/// The program of kvd or etcd. It is started anew for each measurement.
#[derive(Clone, Copy)]
pub(crate) struct ServerProgram<'a> {
    pub(crate) target: Target,
    pub(crate) program: &'a Path,
    /// Parent directory of its data directories.
    pub(crate) parent: &'a Path,
    /// Flags of each member.
    pub(crate) flags: &'a [&'a str],
}

#[derive(Clone, Copy)]
pub(crate) struct ServerOptions<'a> {
    pub(crate) members: usize,
    /// True if peers and the clients of workloads use TLS with client certificates.
    pub(crate) tls: bool,
    pub(crate) slow_disk: bool,
    pub(crate) large_quota: bool,
    /// Samples the members during each call of [`Servers::cpu_per`].
    pub(crate) profiler: Option<&'a Profiler>,
}

impl ServerOptions<'_> {
    pub(crate) fn new(members: usize, tls: bool) -> Self {
        Self { members, tls, slow_disk: false, large_quota: false, profiler: None }
    }
}

impl<'a> ServerProgram<'a> {
    pub(crate) fn new(target: Target, program: &'a Path, parent: &'a Path) -> Result<Self> {
        ensure!(program.is_file(), "no program at {}", program.display());
        ensure!(parent.is_dir(), "no directory at {}", parent.display());
        Ok(Self { target, program, parent, flags: &[] })
    }

    /// Starts the members, calls `measure`, then kills them and deletes their directory.
    pub(crate) fn run<T>(
        &self,
        options: ServerOptions<'_>,
        measure: impl FnOnce(&mut Servers<'_>) -> Result<T>,
    ) -> Result<T> {
        ensure!(options.members > 0, "a cluster needs a member; give --members 1 or more");
        let dir = tempfile::Builder::new().prefix("kvbench-").tempdir_in(self.parent)?;
        // Otherwise this run waits while the disk frees the deleted files of the last one.
        rustix::fs::syncfs(File::open(dir.path())?)?;
        let mut cluster = ClusterOptions::new(self.target, options.members);
        // Peers connect to each other directly, not through the test harness.
        cluster.links = false;
        (cluster.peer_tls, cluster.client_tls) = (options.tls, options.tls);
        cluster.dir = Some(dir.path().to_owned());
        cluster.program = Some(self.program.to_owned());
        cluster.args.extend(self.flags.iter().map(|flag| (*flag).to_owned()));
        cluster.args.extend(options.large_quota.then(|| LARGE_QUOTA.to_owned()));
        if options.slow_disk {
            cluster.wrapper = slow_syncs(CARD_SYNC);
        }
        let cluster = Cluster::start_with(cluster)?;
        let leader = admin::block_on(cluster.leader())?;
        let mut servers = Servers { cluster, leader, profiler: options.profiler };
        // Printed here, because the logs are deleted with the directory.
        measure(&mut servers).inspect_err(|_| print::progress(&servers.cluster.log_tails()))
    }

    pub(crate) fn version(&self) -> Result<String> {
        self.run(ServerOptions::new(1, false), |servers| admin::version(&servers.url()))
    }

    /// Removes the program from the page cache, as after a boot. A program that was just written or
    /// copied is cached in larger pieces. More of it then counts as memory of its process, whether it
    /// is used or not (2 MB for kvd).
    pub(crate) fn evict_from_page_cache(&self) -> Result<()> {
        evict(self.program).with_context(|| format!("evict {}", self.program.display()))
    }
}

fn evict(path: &Path) -> io::Result<()> {
    let file = File::open(path)?;
    file.sync_all()?;
    Ok(rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?)
}

/// Running members. CPU time and memory are the sums of all of them.
pub(crate) struct Servers<'a> {
    cluster: Cluster,
    leader: usize,
    profiler: Option<&'a Profiler>,
}

impl Servers<'_> {
    pub(crate) fn leader(&self) -> Result<Endpoint> {
        self.endpoint(self.leader)
    }

    pub(crate) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    pub(crate) fn cluster_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }

    pub(crate) fn follower(&self) -> Result<Endpoint> {
        self.endpoint((self.leader + 1) % self.cluster.member_indices().len())
    }

    fn endpoint(&self, index: usize) -> Result<Endpoint> {
        let Some(tls) = self.cluster.client_tls(index) else {
            return Endpoint::parse(&self.cluster.node(index).endpoint(), None);
        };
        let client = Some((&*tls.client.cert, &*tls.client.key));
        Endpoint::parse(&tls.endpoint, Some(&TlsFiles { ca: &tls.ca, client }))
    }

    /// Returns the leader's URL without TLS, for the single calls of `admin`.
    pub(crate) fn url(&self) -> String {
        self.cluster.node(self.leader).endpoint()
    }

    /// Returns the process IDs, that of the leader first.
    fn pids(&self) -> Result<Vec<u32>> {
        let pid = |index| self.cluster.node(index).pid().context("a member has ended");
        let mut pids = self.cluster.member_indices().map(pid).collect::<Result<Vec<_>>>()?;
        pids.swap(0, self.leader);
        Ok(pids)
    }

    pub(crate) fn probe(&self) -> Result<Probe> {
        let processes = self.pids()?.into_iter().map(Process::new).collect();
        Probe::new(processes, Some(self.cluster.node(self.leader).dir()))
    }

    pub(crate) fn resident_mb(&self) -> Result<f64> {
        Ok(self.probe()?.memory()?.resident as f64 / 1e6)
    }

    /// Calls `work`, which returns its result and its number of operations. Returns the result and
    /// the CPU time per operation in microseconds. A profile has `operation` in its title.
    pub(crate) fn cpu_per<T>(
        &self,
        operation: &str,
        work: impl FnOnce() -> Result<(T, u64)>,
    ) -> Result<(T, f64)> {
        let probe = self.probe()?;
        let recorder = self.profiler.map(|profiler| profiler.start(&self.pids()?)).transpose()?;
        let before = probe.cpu()?;
        let (result, operations) = work()?;
        let cpu = probe.cpu()? - before;
        if let Some(recorder) = recorder {
            recorder.stop(operation, operations, cpu)?;
        }
        Ok((result, cpu.as_secs_f64() * 1e6 / operations.max(1) as f64))
    }

    /// Waits until the work that earlier writes have deferred is done, up to [`IDLE_TIMEOUT`].
    pub(crate) fn wait_until_idle(&self) -> Result<()> {
        let (probe, start) = (self.probe()?, Instant::now());
        while start.elapsed() < IDLE_TIMEOUT {
            let before = probe.cpu()?;
            std::thread::sleep(IDLE_PERIOD);
            if probe.cpu()? - before <= IDLE_PERIOD / 10 {
                return Ok(());
            }
        }
        print::progress("the servers are busy without requests; the next figures include that");
        Ok(())
    }

    /// Reads the leader's files, so that the page cache has them. Some virtual machines empty it although
    /// there is free memory, and reads of a large store would then measure the disk.
    pub(crate) fn load_into_page_cache(&self) -> Result<()> {
        self.for_data_files(|path| io::copy(&mut File::open(path)?, &mut io::sink()).map(drop))
    }

    /// Removes the leader's files from the page cache. Pages that etcd has mapped stay there.
    pub(crate) fn evict_from_page_cache(&self) -> Result<()> {
        self.for_data_files(evict)
    }

    fn for_data_files(&self, action: impl Fn(&Path) -> io::Result<()>) -> Result<()> {
        let member = self.cluster.node(self.leader).member_dir();
        // The values of kvd, and the database of etcd.
        let values = std::fs::read_dir(member.join("db/values")).into_iter().flatten().flatten();
        for path in values.map(|file| file.path()).chain([member.join("snap/db")]) {
            match action(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                result => result?,
            }
        }
        Ok(())
    }

    /// Returns an error if calls failed, because ratios would then mean nothing.
    pub(crate) fn check(&self, failed: u64) -> Result<()> {
        ensure!(failed == 0, "{failed} calls failed: {}", admin::failure_reason(&self.url()));
        Ok(())
    }

    /// Kills the leader and starts it again. Returns the seconds until it answers a read.
    pub(crate) fn restart(&mut self) -> Result<f64> {
        self.cluster.kill(self.leader)?;
        let start = Instant::now();
        self.cluster.spawn(self.leader)?;
        let member = self.cluster.node(self.leader);
        // The member is paused until a profiler has attached, so that its whole start is sampled.
        member.pause()?;
        self.cpu_per("restart", || {
            member.resume()?;
            Ok((admin::first_read(&self.url(), RESTART_TIMEOUT)?, 1))
        })?;
        Ok(start.elapsed().as_secs_f64())
    }

    /// Saves a snapshot. Returns the seconds that this took.
    pub(crate) fn snapshot(&self) -> Result<f64> {
        let (leader, dir) = (self.leader()?, self.cluster.node(self.leader).dir());
        Ok(self.cpu_per("snapshot", || Ok((snapshot::save(&leader, dir)?, 1)))?.0.as_secs_f64())
    }

    /// Stops all members with SIGTERM.
    pub(crate) fn stop(&mut self) -> Result<()> {
        self.cluster.member_indices().try_for_each(|index| self.cluster.stop(index).map(drop))
    }
}
