//! The three programs of a Kubernetes control plane, with their default intervals. Only the API
//! server listens, on 127.0.0.1.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use harness::certs::{CertificateAuthority, CertificateOptions};
use harness::http::HttpRequest;
use harness::{Cluster, free_port};
use rustls::ClientConfig;
use serde_json::{Value, json};

use crate::child::ChildGuard;
use crate::endpoint::{TlsFiles, client_config};

const API_SERVER: &str = "kube-apiserver";
const CONTROLLER_MANAGER: &str = "kube-controller-manager";
const SCHEDULER: &str = "kube-scheduler";
const READY_TIMEOUT: Duration = Duration::from_secs(180);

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
const CLIENT_FLAGS: &[&str] = &["--kubeconfig=kubeconfig", "--secure-port=0"];
const CONTROLLER_MANAGER_FLAGS: &[&str] = &[
    "--root-ca-file=ca.pem",
    "--service-account-private-key-file=api-key.pem",
    // By default it creates a directory below /usr.
    "--flex-volume-plugin-dir=plugins",
];

/// Checks that a directory has the three programs, and returns their name and version.
pub(crate) fn version(programs: &Path) -> Result<String> {
    for name in [API_SERVER, CONTROLLER_MANAGER, SCHEDULER] {
        let path = programs.join(name);
        ensure!(path.is_file(), "no program at {}; run tests/go/build {name}", path.display());
    }
    let output = Command::new(programs.join(API_SERVER)).arg("--version").output();
    Ok(String::from_utf8_lossy(&output.context(API_SERVER)?.stdout).trim().to_owned())
}

/// Client of the API server, with all permissions.
pub(super) struct ApiClient {
    url: String,
    token: String,
    tls: Arc<ClientConfig>,
}

impl ApiClient {
    /// Writes the certificates, the token and a kubeconfig to `dir`.
    fn with_new_credentials(dir: &Path, port: u16) -> Result<Self> {
        let authority = CertificateAuthority::new(dir, "ca")?;
        authority.issue("api", &CertificateOptions { common_name: "api", ..Default::default() })?;
        let url = format!("https://127.0.0.1:{port}");
        let token = format!("{:032x}", rand::random::<u128>());
        fs::write(dir.join("tokens.csv"), format!("{token},admin,1,system:masters\n"))?;
        let kubeconfig = json!({
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "local", "cluster": {"server": url, "certificate-authority": "ca.pem"}}],
            "users": [{"name": "admin", "user": {"token": token}}],
            "contexts": [{"name": "local", "context": {"cluster": "local", "user": "admin"}}],
            "current-context": "local",
        });
        fs::write(dir.join("kubeconfig"), kubeconfig.to_string())?;
        let mut tls = client_config(&TlsFiles { ca: &authority.cert, client: None })?;
        Arc::make_mut(&mut tls).alpn_protocols.clear();
        Ok(Self { url, token, tls })
    }

    /// Sends a request, and returns the body of a successful response.
    pub(super) fn send(&self, method: &str, path: &str, body: Option<Value>) -> Result<String> {
        let content_type = match method {
            "PATCH" => "application/strategic-merge-patch+json",
            _ => "application/json",
        };
        let authorization = format!("Bearer {}", self.token);
        let headers = &[
            ("Authorization", authorization.as_str()),
            ("Content-Type", content_type),
            ("User-Agent", "kubelet"),
        ];
        let body = body.map(|body| body.to_string()).unwrap_or_default();
        let request = HttpRequest::post(&self.url, path, &body);
        let request = HttpRequest { tls: Some(self.tls.clone()), method, headers, ..request };
        let mut response = request.send().with_context(|| format!("{method} {path}"))?;
        let text = response.text()?;
        ensure!(response.status < 300, "{method} {path}: {} {text}", response.status);
        Ok(text)
    }
}

/// The running programs. Dropping this kills them.
pub(super) struct ControlPlane {
    programs: PathBuf,
    dir: PathBuf,
    api: ApiClient,
    children: Vec<(&'static str, ChildGuard)>,
}

impl ControlPlane {
    /// Starts the programs, and waits until the controller manager and the scheduler hold their
    /// leases.
    pub(super) fn start(programs: &Path, dir: &Path, store: &Cluster) -> Result<Self> {
        let port = free_port();
        let api = ApiClient::with_new_credentials(dir, port)?;
        let (programs, dir) = (programs.canonicalize()?, dir.to_owned());
        let mut plane = Self { programs, dir, api, children: Vec::new() };
        let mut flags = match store.client_tls(0) {
            None => vec![format!("--etcd-servers={}", store.node(0).endpoint())],
            Some(tls) => vec![
                format!("--etcd-servers={}", tls.endpoint),
                format!("--etcd-cafile={}", tls.ca.display()),
                format!("--etcd-certfile={}", tls.client.cert.display()),
                format!("--etcd-keyfile={}", tls.client.key.display()),
            ],
        };
        flags.push(format!("--secure-port={port}"));
        let flags: Vec<_> = flags.iter().map(String::as_str).collect();
        plane.spawn(API_SERVER, &[API_SERVER_FLAGS, &flags].concat())?;
        plane.wait_for("/readyz")?;
        plane.wait_for("/api/v1/namespaces/kube-node-lease")?;
        plane.spawn(CONTROLLER_MANAGER, &[CLIENT_FLAGS, CONTROLLER_MANAGER_FLAGS].concat())?;
        plane.spawn(SCHEDULER, CLIENT_FLAGS)?;
        for name in [CONTROLLER_MANAGER, SCHEDULER] {
            plane.wait_for(&format!(
                "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/{name}"
            ))?;
        }
        Ok(plane)
    }

    pub(super) fn api(&self) -> &ApiClient {
        &self.api
    }

    fn spawn(&mut self, name: &'static str, flags: &[&str]) -> Result<()> {
        let log = File::create(self.dir.join(format!("{name}.log")))?;
        let mut command = Command::new(self.programs.join(name));
        // Variables could name a proxy, or the cluster that kvbench itself runs in.
        command.args(flags).env_clear().current_dir(&self.dir);
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let child = command.spawn().with_context(|| format!("start {name}"))?;
        self.children.push((name, ChildGuard(child)));
        Ok(())
    }

    /// Waits until a GET of `path` succeeds.
    fn wait_for(&mut self, path: &str) -> Result<()> {
        let start = Instant::now();
        while let Err(error) = self.api.send("GET", path, None) {
            self.check_running()?;
            ensure!(start.elapsed() < READY_TIMEOUT, "the control plane is not ready: {error:#}");
            std::thread::sleep(Duration::from_millis(500));
        }
        Ok(())
    }

    /// Returns an error with the end of its log if a program has ended.
    pub(super) fn check_running(&mut self) -> Result<()> {
        for (name, child) in &mut self.children {
            if let Some(status) = child.0.try_wait()? {
                let log = fs::read_to_string(self.dir.join(format!("{name}.log")))?;
                let lines: Vec<_> = log.lines().collect();
                let tail = lines[lines.len().saturating_sub(10)..].join("\n");
                bail!("{name} has ended: {status}\n{tail}");
            }
        }
        Ok(())
    }
}
