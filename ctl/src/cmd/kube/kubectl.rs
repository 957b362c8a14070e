//! Runs the user's kubectl. Objects are sent with `--raw`, because kubectl's own commands rewrite the annotation
//! with the last applied configuration.

use std::process::Stdio;

use base::text::without_errno;
use kube::requests::FIELD_MANAGER;
use kube::{Detail, Object};
use proto::etcdserverpb::RangeRequest;
use serde_json::Value;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use super::failed;
use super::store::{Decoder, Source};
use crate::failure::Failure;
use crate::session::CallKind;

/// The program, and its first arguments.
#[derive(Clone, Debug)]
pub(super) struct Kubectl(Vec<String>);

/// Where the API server has an object.
#[derive(Clone)]
pub(super) struct Address {
    api_version: String,
    plural: String,
    namespace: String,
    name: String,
}

impl Address {
    pub(super) fn of(object: &Object, plural: String) -> Self {
        let [api_version, namespace, name] =
            [object.text("/apiVersion"), object.namespace(), object.name()].map(str::to_owned);
        Self { api_version, plural, namespace, name }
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

impl Kubectl {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let words: Vec<String> = text.split_whitespace().map(str::to_owned).collect();
        if words.is_empty() {
            Err("give a command, such as 'k3s kubectl'".to_owned())
        } else {
            Ok(Self(words))
        }
    }

    /// Returns what kubectl prints, or its error.
    async fn run(&self, words: &[&str], input: Option<&Value>) -> Result<String, String> {
        let mut command = Command::new(&self.0[0]);
        command.args(&self.0[1..]).args(words).kill_on_drop(true);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(|error| {
                format!(
                    "cannot run {}: {}; name your kubectl with --kubectl",
                    self.0[0],
                    without_errno(&error)
                )
            })?;
        let mut stdin = child.stdin.take().expect("it is a pipe");
        let write = async move {
            // If kubectl ends without reading, its own error says why.
            let _ =
                stdin.write_all(input.map(Value::to_string).unwrap_or_default().as_bytes()).await;
        };
        let output =
            tokio::join!(write, child.wait_with_output()).1.map_err(|error| error.to_string())?;
        let [out, err] =
            [output.stdout, output.stderr].map(|it| String::from_utf8_lossy(&it).trim().to_owned());
        if output.status.success() {
            Ok(out)
        } else {
            Err(err.lines().last().unwrap_or("kubectl has failed").to_owned())
        }
    }

    async fn json(&self, words: &[&str], input: Option<&Value>) -> Result<Object, String> {
        let json = serde_json::from_str(&self.run(words, input).await?);
        let json = json.map_err(|_| "kubectl has printed something other than JSON".to_owned())?;
        Ok(Object { json, warnings: Vec::new() })
    }

    pub(super) async fn get(&self, at: &Address) -> Result<Object, String> {
        self.json(&["get", "--raw", &at.path()], None).await
    }

    pub(super) async fn create(&self, at: &Address, body: &Value) -> Result<Object, String> {
        let path = format!("{}?fieldManager={FIELD_MANAGER}", at.collection());
        self.json(&["create", "--raw", &path, "-f", "-"], Some(body)).await
    }

    pub(super) async fn replace(&self, at: &Address, body: &Value) -> Result<(), String> {
        let path = format!("{}?fieldManager={FIELD_MANAGER}", at.path());
        self.run(&["replace", "--raw", &path, "-f", "-"], Some(body)).await.map(drop)
    }

    pub(super) async fn patch(&self, at: &Address, patch: &Value) -> Result<(), String> {
        let (resource, namespace) =
            (in_full(&at.plural, &at.api_version), format!("--namespace={}", at.namespace));
        let manager = format!("--field-manager={FIELD_MANAGER}");
        let words = [
            "patch",
            "--type=merge",
            "--patch-file=/dev/stdin",
            &manager,
            &namespace,
            "--",
            &resource,
            &at.name,
        ];
        self.run(&words, Some(patch)).await.map(drop)
    }

    /// Returns the UID of the object that an owner reference names. `None` if it is gone, or is being deleted.
    pub(super) async fn uid_of(
        &self,
        owner: &Value,
        namespace: &str,
    ) -> Result<Option<String>, String> {
        let [api_version, kind, name] =
            ["apiVersion", "kind", "name"].map(|it| owner[it].as_str().unwrap_or_default());
        let (resource, namespace) =
            (in_full(kind, api_version), format!("--namespace={namespace}"));
        let output = "--output=jsonpath={.metadata.uid} {.metadata.deletionTimestamp}";
        match self
            .run(&["get", "--ignore-not-found", output, &namespace, "--", &resource, name], None)
            .await
        {
            Err(error) if error.contains("doesn't have a resource type") => Ok(None),
            found => Ok(Some(found?).filter(|uid| !uid.is_empty() && !uid.contains(' '))),
        }
    }

    pub(super) async fn wait_established(&self, definition: &str) -> Result<(), String> {
        let words = [
            "wait",
            "--for=condition=established",
            "--timeout=2m",
            "customresourcedefinition",
            definition,
        ];
        self.run(&words, None).await.map(drop)
    }

    /// Fails unless kubectl reaches an API server that has its objects in this store. A copy that was restored
    /// from a backup has the same UIDs, so the revisions are compared, too.
    pub(super) async fn check_cluster(
        &self,
        source: &mut Source,
        decoder: &Decoder,
    ) -> Result<(), Failure> {
        let stored = source.read(decoder.key("namespaces/kube-system"), None).await?.pop();
        let stored = stored.map(|kv| decoder.require(&kv, Detail::Metadata)).transpose()?;
        let before = revision(source, decoder).await?;
        let path = "/api/v1/namespaces?fieldSelector=metadata.name=kube-system";
        let list = self.json(&["get", "--raw", path], None).await;
        let list = list.map_err(|why| failed(format!("{why}. Nothing was changed")))?;
        let revisions = before..=revision(source, decoder).await?;
        let is_same = stored
            .is_some_and(|it| it.text("/metadata/uid") == list.text("/items/0/metadata/uid"))
            && list
                .text("/metadata/resourceVersion")
                .parse()
                .is_ok_and(|it| revisions.contains(&it));
        if is_same {
            return Ok(());
        }
        Err(failed(
            "kubectl talks to another cluster than the one in this store; choose the right one with KUBECONFIG or \
             --kubectl 'kubectl --context NAME'. Nothing was changed",
        ))
    }
}

async fn revision(source: &mut Source, decoder: &Decoder) -> Result<i64, Failure> {
    let call = source.session().call(CallKind::Read, |to| {
        let request = RangeRequest { key: decoder.key("").key, ..RangeRequest::default() };
        async move { to.kv().range(request).await }
    });
    Ok(call.await?.header.unwrap_or_default().revision)
}
