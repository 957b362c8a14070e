//! The requests of `--apply` to the API server.
//!
//! They share one connection through `kubectl proxy`. A kubectl that runs on another machine or as another user
//! cannot offer kvctl a socket, and is started for each request. It gets objects with `--raw`, because its own
//! commands rewrite the annotation with the last applied configuration.

use http::Method;
use kube::Object;
use kube::requests::FIELD_MANAGER;
use serde_json::Value;

use super::kubectl::{Kubectl, parse_object};
use super::proxy::Proxy;
use crate::print;

pub(super) struct Api<'a> {
    kubectl: &'a Kubectl,
    proxy: Option<Proxy>,
}

/// Where the API server has an object.
#[derive(Clone)]
pub(super) struct Address {
    api_version: String,
    plural: String,
    namespace: String,
    name: String,
}

impl Address {
    pub(super) fn new(api_version: &str, plural: &str, namespace: &str, name: &str) -> Self {
        let [api_version, plural, namespace, name] =
            [api_version, plural, namespace, name].map(str::to_owned);
        Self { api_version, plural, namespace, name }
    }

    pub(super) fn of(object: &Object, plural: &str) -> Self {
        Self::new(object.text("/apiVersion"), plural, object.namespace(), object.name())
    }

    fn collection(&self) -> String {
        let root = if self.api_version.contains('/') { "apis" } else { "api" };
        let within = if self.namespace.is_empty() { "" } else { "namespaces/" };
        let slash = if self.namespace.is_empty() { "" } else { "/" };
        format!("/{root}/{}/{within}{}{slash}{}", self.api_version, self.namespace, self.plural)
    }

    /// Names of roles may have any character but a slash and a percent sign.
    fn path(&self) -> String {
        let escape = |byte: u8| match byte.is_ascii_alphanumeric() || b"-.".contains(&byte) {
            true => char::from(byte).to_string(),
            false => format!("%{byte:02X}"),
        };
        format!("{}/{}", self.collection(), self.name.bytes().map(escape).collect::<String>())
    }
}

/// Returns `RESOURCE.VERSION.GROUP`, with which kubectl finds exactly one resource.
fn in_full(resource: &str, api_version: &str) -> String {
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    format!("{resource}.{version}.{group}")
}

impl<'a> Api<'a> {
    pub(super) async fn open(kubectl: &'a Kubectl) -> Self {
        // kvctl could neither use nor end a proxy of another user.
        let started = match kubectl.changes_user() {
            true => Err("it would run as another user".into()),
            false => Proxy::start(kubectl.words()).await,
        };
        let proxy = started.inspect_err(|why| {
            print::kvctl_note(&format!("cannot use kubectl proxy ({why}); starting kubectl for each request, which is slower"));
        });
        Self { kubectl, proxy: proxy.ok() }
    }

    pub(super) async fn get(&mut self, at: &Address) -> Result<Object, String> {
        self.get_path(&at.path()).await
    }

    pub(super) async fn get_path(&mut self, path: &str) -> Result<Object, String> {
        self.send(Method::GET, path, None, &["get", "--raw", path]).await
    }

    /// Returns `None` if the object or its kind does not exist.
    pub(super) async fn find(&mut self, at: &Address) -> Result<Option<Object>, String> {
        match self.get(at).await {
            Err(why) if why.contains("(NotFound)") => Ok(None),
            found => found.map(Some),
        }
    }

    pub(super) async fn create(&mut self, at: &Address, body: &Value) -> Result<Object, String> {
        let path = format!("{}?fieldManager={FIELD_MANAGER}", at.collection());
        self.send(Method::POST, &path, Some(body), &["create", "--raw", &path, "-f", "-"]).await
    }

    pub(super) async fn replace(&mut self, at: &Address, body: &Value) -> Result<Object, String> {
        let path = format!("{}?fieldManager={FIELD_MANAGER}", at.path());
        self.send(Method::PUT, &path, Some(body), &["replace", "--raw", &path, "-f", "-"]).await
    }

    pub(super) async fn patch(&mut self, at: &Address, patch: &Value) -> Result<Object, String> {
        self.patch_as(FIELD_MANAGER, at, patch).await
    }

    pub(super) async fn patch_as(
        &mut self,
        manager: &str,
        at: &Address,
        patch: &Value,
    ) -> Result<Object, String> {
        let path = format!("{}?fieldManager={manager}", at.path());
        let words = [
            "patch",
            "--type=merge",
            "--patch-file=/dev/stdin",
            "--output=json",
            &format!("--field-manager={manager}"),
            &format!("--namespace={}", at.namespace),
            "--",
            &in_full(&at.plural, &at.api_version),
            &at.name,
        ];
        self.send(Method::PATCH, &path, Some(patch), &words).await
    }

    /// `words` are the arguments with which kubectl makes the same request.
    async fn send(
        &mut self,
        method: Method,
        path: &str,
        body: Option<&Value>,
        words: &[&str],
    ) -> Result<Object, String> {
        let response = match &mut self.proxy {
            Some(proxy) => proxy.request(&method, path, body).await?,
            None => self.kubectl.run(words, body).await?,
        };
        parse_object(&response)
    }
}
