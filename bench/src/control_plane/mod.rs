//! The programs of a Kubernetes control plane, with their default intervals. Only the API server
//! listens, on 127.0.0.1.

mod api;
mod nodes;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use harness::{Cluster, Members, free_port};
use tempfile::TempDir;

pub(crate) use api::ApiClient;
pub(crate) use nodes::Nodes;

use crate::child::ChildGuard;

const API_SERVER: &str = "kube-apiserver";
const CONTROLLER_MANAGER: &str = "kube-controller-manager";
const SCHEDULER: &str = "kube-scheduler";
const KUBECTL: &str = "kubectl";
const READY_TIMEOUT: Duration = Duration::from_secs(180);
const READY_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A tmpfs, so that the logs of the control plane do not count as writes of the store's disk.
const PARENT_DIR: &str = "/dev/shm";

/// Paths in flags are relative to the working directory, which has the credentials.
const API_SERVER_FLAGS: &[&str] = &[
    "--bind-address=127.0.0.1",
    // An Endpoints object must not have a loopback address. This one is reserved for documentation;
    // it is only stored, and no program connects to it.
    "--advertise-address=192.0.2.1",
    "--service-cluster-ip-range=10.96.0.0/16",
    "--tls-cert-file=api.pem",
    "--tls-private-key-file=api-key.pem",
    "--token-auth-file=tokens.csv",
    "--authorization-mode=Node,RBAC",
    "--service-account-issuer=https://localhost",
    "--service-account-key-file=api.pem",
    "--service-account-signing-key-file=api-key.pem",
];
const CLIENT_FLAGS: &[&str] = &[
    "--kubeconfig=kubeconfig",
    "--secure-port=0",
    // With the default of 20 requests a second, 1000 Pods take 50 s on every store.
    "--kube-api-qps=1000",
    "--kube-api-burst=1000",
];
const CONTROLLER_MANAGER_FLAGS: &[&str] = &[
    "--root-ca-file=ca.pem",
    "--service-account-private-key-file=api-key.pem",
    // By default it creates a directory below /usr.
    "--flex-volume-plugin-dir=plugins",
];

/// Checks that a directory has the programs, and returns their name and version.
pub(crate) fn version(programs: &Path) -> Result<String> {
    for name in [API_SERVER, CONTROLLER_MANAGER, SCHEDULER, KUBECTL] {
        let path = programs.join(name);
        ensure!(
            path.is_file(),
            "no program at {}; `tests/go/build kubernetes-1.38` makes target/go/kubernetes-1.38",
            path.display()
        );
    }
    let output = Command::new(programs.join(API_SERVER)).arg("--version").output();
    Ok(String::from_utf8_lossy(&output.context(API_SERVER)?.stdout).trim().to_owned())
}

/// Returns the flags with which an API server connects to all members of a cluster.
pub(crate) fn store_flags(store: &Cluster) -> Vec<String> {
    let tls: Vec<_> = store.member_indices().filter_map(|index| store.client_tls(index)).collect();
    let Some(first) = tls.first() else {
        return vec![format!("--etcd-servers={}", store.endpoints().join(","))];
    };
    let endpoints: Vec<_> = tls.iter().map(|tls| tls.endpoint.as_str()).collect();
    vec![
        format!("--etcd-servers={}", endpoints.join(",")),
        format!("--etcd-cafile={}", first.ca.display()),
        format!("--etcd-certfile={}", first.client.cert.display()),
        format!("--etcd-keyfile={}", first.client.key.display()),
    ]
}

/// The running programs. Dropping this kills them.
pub(crate) struct ControlPlane {
    children: Vec<(&'static str, ChildGuard)>,
    programs: PathBuf,
    dir: TempDir,
    api_server_flags: Vec<String>,
    api: ApiClient,
}

impl ControlPlane {
    /// Starts only the API server, and waits until it has made its namespaces.
    pub(crate) fn without_controllers(programs: &Path, store_flags: Vec<String>) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("kvbench-").tempdir_in(PARENT_DIR)?;
        let (programs, port) = (programs.canonicalize()?, free_port());
        let api = ApiClient::with_new_credentials(dir.path(), port)?;
        let api_server_flags = [store_flags, vec![format!("--secure-port={port}")]].concat();
        let mut plane = Self { children: Vec::new(), programs, dir, api_server_flags, api };
        plane.start_api_server()?;
        plane.wait_for("/api/v1/namespaces/kube-node-lease")?;
        Ok(plane)
    }

    /// Starts the programs, and waits until the controller manager and the scheduler hold their
    /// leases.
    pub(crate) fn start(programs: &Path, store_flags: Vec<String>) -> Result<Self> {
        let mut plane = Self::without_controllers(programs, store_flags)?;
        plane.spawn(CONTROLLER_MANAGER, &[CLIENT_FLAGS, CONTROLLER_MANAGER_FLAGS].concat())?;
        plane.spawn(SCHEDULER, CLIENT_FLAGS)?;
        for name in [CONTROLLER_MANAGER, SCHEDULER] {
            plane.wait_for(&format!(
                "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/{name}"
            ))?;
        }
        // Its controllers run when one of them has made this object.
        plane.wait_for("/api/v1/namespaces/default/serviceaccounts/default")?;
        Ok(plane)
    }

    /// Starts the API server, and waits until it is ready.
    pub(crate) fn start_api_server(&mut self) -> Result<()> {
        let flags = self.api_server_flags.clone();
        let flags: Vec<_> = flags.iter().map(String::as_str).collect();
        self.spawn(API_SERVER, &[API_SERVER_FLAGS, &flags].concat())?;
        self.wait_for("/readyz")
    }

    pub(crate) fn kill_all(&mut self) {
        self.children.clear();
    }

    pub(crate) fn api(&self) -> &ApiClient {
        &self.api
    }

    /// Runs kubectl in the directory that has the files of [`Self::write_file`].
    pub(crate) fn kubectl(&self, args: &[&str]) -> Result<()> {
        let mut command = self.command(KUBECTL);
        command.args(["--kubeconfig=kubeconfig", "--cache-dir=cache"]).args(args);
        let output = command.output().context("start kubectl")?;
        ensure!(output.status.success(), "kubectl: {}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    /// Returns the command line with which another program runs kubectl against this control plane.
    pub(crate) fn kubectl_command(&self) -> String {
        let dir = self.dir.path().display();
        format!(
            "{} --kubeconfig={dir}/kubeconfig --cache-dir={dir}/cache",
            self.programs.join(KUBECTL).display()
        )
    }

    pub(crate) fn write_file(&self, name: &str, text: &str) -> Result<()> {
        Ok(fs::write(self.dir.path().join(name), text)?)
    }

    fn command(&self, name: &str) -> Command {
        let mut command = Command::new(self.programs.join(name));
        // Variables could name a proxy, or the cluster that kvbench itself runs in.
        command.env_clear().current_dir(&self.dir).stdin(Stdio::null());
        command
    }

    fn spawn(&mut self, name: &'static str, flags: &[&str]) -> Result<()> {
        let log = File::create(self.dir.path().join(format!("{name}.log")))?;
        let child = self.command(name).args(flags).stdout(log.try_clone()?).stderr(log).spawn();
        self.children.push((name, ChildGuard(child.with_context(|| format!("start {name}"))?)));
        Ok(())
    }

    /// Waits until a GET of `path` succeeds.
    pub(crate) fn wait_for(&mut self, path: &str) -> Result<()> {
        let start = Instant::now();
        while let Err(error) = self.api.get(path) {
            self.check_running()?;
            ensure!(start.elapsed() < READY_TIMEOUT, "the control plane is not ready: {error:#}");
            std::thread::sleep(READY_POLL_INTERVAL);
        }
        Ok(())
    }

    /// Returns an error with the end of its log if a program has ended.
    pub(crate) fn check_running(&mut self) -> Result<()> {
        for (name, child) in &mut self.children {
            if let Some(status) = child.0.try_wait()? {
                let log = fs::read_to_string(self.dir.path().join(format!("{name}.log")))?;
                let lines: Vec<_> = log.lines().collect();
                let tail = lines[lines.len().saturating_sub(10)..].join("\n");
                bail!("{name} has ended: {status}\n{tail}");
            }
        }
        Ok(())
    }
}
