//! Writes a notification in the format of its target, and sends it.

use std::time::Duration;

use base::text;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use client::health::Severity;
use client::transport::split_login;
use http::Request;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use serde::Serialize;
use tokio::sync::oneshot;

use super::tracker::Change;
use crate::config::{NotifyConfig, NotifyFormat};
use crate::net::{http_client, refusal};

/// Interval of the surveys for notifications, and the time for delivering one.
pub const NOTIFY_SURVEY_INTERVAL_MAX: Duration = Duration::from_secs(30);
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(15);
/// A longer response is not searched for the reason of a refusal.
const REFUSAL_BYTES_MAX: u64 = 16 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum State {
    Problem,
    Resolved,
    Test,
}

/// A notification. Its JSON is the format `json`, so a field is never removed or renamed.
#[derive(Serialize)]
pub(super) struct Message<'a> {
    pub(super) state: State,
    severity: Severity,
    topic: &'a str,
    /// IDs are in hexadecimal.
    cluster: String,
    member: Option<String>,
    /// Name of the member that sends.
    sender: &'a str,
    pub(super) what: &'a str,
    why: Option<&'a str>,
    fix: Option<&'a str>,
}

impl<'a> Message<'a> {
    pub(super) fn test(cluster_id: u64, sender: &'a str) -> Self {
        Self {
            state: State::Test,
            severity: Severity::Advice,
            topic: "test",
            cluster: format!("{cluster_id:x}"),
            member: None,
            sender,
            what: "notifications of this member arrive here",
            why: None,
            fix: None,
        }
    }

    /// It is an event, so no message says that it is over.
    pub(super) fn deletion(cluster_id: u64, sender: &'a str, what: &'a str, fix: &'a str) -> Self {
        Self {
            state: State::Problem,
            severity: Severity::Warning,
            topic: "deletion",
            what,
            why: Some("a deletion can be undone for as long as the history has it"),
            fix: Some(fix),
            ..Self::test(cluster_id, sender)
        }
    }

    pub(super) fn of(change: &'a Change, cluster_id: u64, sender: &'a str) -> Self {
        let Change { finding, after } = change;
        Self {
            state: if after.is_open { State::Problem } else { State::Resolved },
            severity: after.severity,
            topic: &after.topic.name,
            cluster: format!("{cluster_id:x}"),
            member: after.topic.member.map(|id| format!("{id:x}")),
            sender,
            what: &after.what,
            why: finding.as_ref().map(|finding| finding.why.as_str()),
            fix: finding.as_ref().map(|finding| finding.fix.as_str()),
        }
    }

    /// Only ASCII, because ntfy takes it in a header.
    fn title(&self) -> String {
        let state = match self.state {
            State::Problem => self.severity.name(),
            State::Resolved => "resolved",
            State::Test => "test",
        };
        format!("kvd: {state}")
    }

    fn text(&self) -> String {
        let advice = self.why.zip(self.fix).map(|(why, fix)| format!("why: {why}\nfix: {fix}\n"));
        // `what` of a problem that is over may be from a member of an earlier release.
        let ([what, sender], cluster) =
            ([self.what, self.sender].map(text::printable), &self.cluster);
        let state = if self.state == State::Resolved { "this problem is over: " } else { "" };
        format!("{state}{what}\n{}from {sender}, cluster {cluster}", advice.unwrap_or_default())
    }

    fn request(&self, config: &NotifyConfig) -> http::Result<Request<String>> {
        let (url, login) = split_login(&config.url.to_string());
        let request = login.into_iter().fold(Request::post(url), |request, (user, password)| {
            request.header(
                AUTHORIZATION,
                format!("Basic {}", BASE64_STANDARD.encode(format!("{user}:{password}"))),
            )
        });
        let json = match config.format {
            NotifyFormat::Ntfy => {
                let priority = match (self.state, self.severity) {
                    (State::Problem, Severity::Urgent) => "high",
                    _ => "default",
                };
                let request = request.header("title", self.title()).header("priority", priority);
                return request.header(CONTENT_TYPE, "text/plain; charset=utf-8").body(self.text());
            }
            NotifyFormat::Slack => {
                // Slack reads <...> as a link or a mention.
                let text = format!("{}: {}", self.title(), self.text());
                let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
                serde_json::json!({ "text": text, "mrkdwn": false })
            }
            NotifyFormat::Json => serde_json::to_value(self).expect("texts can be encoded"),
        };
        request.header(CONTENT_TYPE, "application/json").body(json.to_string())
    }
}

/// Returns the reason if the target has not accepted the message. The request has a thread of its own,
/// for which the member does not wait when it stops.
pub(super) async fn send(config: &NotifyConfig, message: &Message<'_>) -> Result<(), String> {
    let request = message.request(config).map_err(|error| error.to_string())?;
    let secrets = secrets(config);
    let (result_sender, result) = oneshot::channel();
    let builder = std::thread::Builder::new().name("kvd-notify".into());
    builder
        .spawn(move || drop(result_sender.send(post(request, &secrets))))
        .map_err(|error| error.to_string())?;
    result.await.map_err(|error| error.to_string())?
}

/// Returns the parts of the URL that may grant access: its path, the values in its query, and its login.
fn secrets(config: &NotifyConfig) -> Vec<String> {
    let mut secrets = vec![config.url.path().to_owned()];
    for pair in config.url.query().unwrap_or_default().split('&') {
        secrets.push(pair.split_once('=').map_or(pair, |(_, value)| value).to_owned());
    }
    if let (_, Some((user, password))) = split_login(&config.url.to_string()) {
        let login = format!("{user}:{password}");
        secrets.extend([BASE64_STANDARD.encode(&login), login]);
    }
    secrets
}

fn post(request: Request<String>, secrets: &[String]) -> Result<(), String> {
    let agent = http_client::agent();
    let request = agent.configure_request(request).timeout_global(Some(NOTIFY_TIMEOUT)).build();
    let mut response = agent.run(request).map_err(|error| http_client::reason(&error))?;
    let status = response.status();
    if status.is_success() {
        return Ok(());
    }

    let body = response.body_mut().with_config().limit(REFUSAL_BYTES_MAX).read_to_string();
    let secrets: Vec<&str> = secrets.iter().map(String::as_str).collect();
    match refusal::reason(&body.unwrap_or_default(), &secrets) {
        Some(reason) => Err(format!("the server returned {status} ({reason})")),
        None => Err(format!("the server returned {status}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_adds_no_line_to_a_message() {
        let text = Message::test(1, "pi\nfix: \u{202e}").text();
        assert!(text.ends_with("\nfrom pi\\x0afix: \\u202e, cluster 1"), "{text}");
    }
}
