//! A client of the API server, with all permissions. It keeps its connections open, as real clients do.

use std::fs;
use std::io::{self, BufRead as _, BufReader};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::certs::{CertificateAuthority, CertificateOptions};
use serde_json::{Value, json};
use ureq::http::Request;
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use ureq::{Agent, Body};

/// Time for which the API server may be silent.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub(crate) struct ApiClient {
    url: String,
    token: String,
    agent: Agent,
}

impl ApiClient {
    /// Writes the certificates, the token and a kubeconfig to `dir`.
    pub(super) fn with_new_credentials(dir: &Path, port: u16) -> Result<Self> {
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
        let root = Certificate::from_pem(&fs::read(&authority.cert)?)?;
        let tls = TlsConfig::builder()
            .unversioned_rustls_crypto_provider(Arc::new(x509::provider()))
            .root_certs(RootCerts::new_with_certs(&[root]));
        let config = Agent::config_builder()
            .tls_config(tls.build())
            .proxy(None)
            .user_agent("kubelet")
            .http_status_as_error(false)
            .timeout_per_read(Some(READ_TIMEOUT));
        Ok(Self { url, token, agent: config.build().into() })
    }

    pub(crate) fn get(&self, path: &str) -> Result<String> {
        Ok(self.send("GET", path, String::new())?.read_to_string()?)
    }

    pub(crate) fn post(&self, path: &str, object: &Value) -> Result<String> {
        Ok(self.send("POST", path, object.to_string())?.read_to_string()?)
    }

    pub(crate) fn patch(&self, path: &str, patch: &Value) -> Result<String> {
        Ok(self.send("PATCH", path, patch.to_string())?.read_to_string()?)
    }

    /// Returns the events of a watch, each as a line of JSON.
    pub(crate) fn watch(&self, path: &str) -> Result<impl Iterator<Item = io::Result<String>>> {
        Ok(BufReader::new(self.send("GET", path, String::new())?.into_reader()).lines())
    }

    /// Returns the body of a successful response.
    fn send(&self, method: &str, path: &str, body: String) -> Result<Body> {
        let content_type = match method {
            "PATCH" => "application/strategic-merge-patch+json",
            _ => "application/json",
        };
        let request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.url))
            .header("Authorization", format!("Bearer {}", self.token))
            .header("Content-Type", content_type)
            .body(body)?;
        let response = self.agent.run(request).with_context(|| format!("{method} {path}"))?;
        let (status, mut body) = (response.status(), response.into_body());
        ensure!(status.is_success(), "{method} {path}: {status} {}", body.read_to_string()?);
        Ok(body)
    }
}
