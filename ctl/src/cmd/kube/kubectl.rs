//! Runs the user's kubectl.

use std::io::IsTerminal as _;
use std::process::Stdio;

use base::text::without_errno;
use kube::Object;
use serde_json::Value;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

/// The program, and its first arguments.
#[derive(Clone, Debug)]
pub(super) struct Kubectl(Vec<String>);

pub(super) fn parse_object(text: &str) -> Result<Object, String> {
    let json = serde_json::from_str(text)
        .map_err(|_| "kubectl has printed something other than JSON".to_owned())?;
    Ok(Object { json, warnings: Vec::new() })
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

    pub(super) fn words(&self) -> &[String] {
        &self.0
    }

    pub(super) fn changes_user(&self) -> bool {
        let mut programs = self.0.iter().filter_map(|word| word.rsplit('/').next());
        programs.any(|program| ["sudo", "doas"].contains(&program))
    }

    /// Makes one request with the user's terminal, on which a credential plugin may ask for a login.
    pub(super) async fn log_in(&self) -> Result<(), String> {
        // Over ssh, kubectl would swallow the input of a script.
        let input = if std::io::stdin().is_terminal() { Stdio::inherit() } else { Stdio::null() };
        let mut command = Command::new(&self.0[0]);
        command
            .args(&self.0[1..])
            .args(["get", "--raw", "/version"])
            .stdin(input)
            .stdout(Stdio::null());
        // The exit code does not count, because the check of the cluster follows.
        command.status().await.map(drop).map_err(|error| self.cannot_run(&error))
    }

    fn cannot_run(&self, error: &std::io::Error) -> String {
        format!(
            "cannot run {}: {}; name your kubectl with --kubectl",
            self.0[0],
            without_errno(error)
        )
    }

    /// Returns what kubectl prints, or its error.
    pub(super) async fn run(
        &self,
        words: &[&str],
        input: Option<&Value>,
    ) -> Result<String, String> {
        let mut command = Command::new(&self.0[0]);
        command.args(&self.0[1..]).args(words).kill_on_drop(true);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(|error| self.cannot_run(&error))?;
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
}
