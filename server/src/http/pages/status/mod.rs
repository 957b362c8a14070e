//! The page `/status`: the cluster at a glance, with the findings of `kvctl doctor`. It has no scripts, and
//! loads nothing else. It needs no leader.

mod changes;
mod figures;
mod member;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chrono::DateTime;
use client::health::{Finding, Member, Severity, State};
use http::header::{
    AUTHORIZATION, CACHE_CONTROL, CONTENT_SECURITY_POLICY, ORIGIN, WWW_AUTHENTICATE,
};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use maud::{DOCTYPE, Markup, PreEscaped, html};
use tonic::body::Body;

use crate::api::{History, check_password};
use crate::auth::Client;
use crate::net::page::page;
use crate::ops::monitor::{ClusterSurvey, Monitor};
use crate::replica::Replica;

const STYLE: &str = include_str!("style.css");
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'";
const RELOAD_SECONDS: u32 = 30;

pub(super) async fn respond(
    monitor: Monitor,
    history: History,
    headers: HeaderMap,
    client: Client,
) -> Response<Body> {
    let Some(viewer) = authenticate(&monitor.replica, &headers, client).await else {
        let text = "authentication is enabled; log in with the name and password of a user\n";
        let mut response = crate::net::page::error(StatusCode::UNAUTHORIZED, text.to_owned());
        let challenge = HeaderValue::from_static("Basic realm=\"kvd\", charset=\"UTF-8\"");
        response.headers_mut().insert(WWW_AUTHENTICATE, challenge);
        return response;
    };
    // The script of another page gets no keys here, because the gateway may be off.
    let viewer = Some(viewer).filter(|_| !headers.contains_key(ORIGIN));
    let changes = async { changes::table(&monitor.replica, &history, viewer.as_ref()?).await };
    let (survey, changes) = tokio::join!(monitor.survey(), changes);
    let html = render(&survey, monitor.identity.member_id, changes).into_string();
    let mut response = page(StatusCode::OK, "text/html; charset=utf-8", html);
    response.headers_mut().insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// Returns the client with its user, if it may call `Status`. A browser has no token, and sends a password.
async fn authenticate(replica: &Replica, headers: &HeaderMap, client: Client) -> Option<Client> {
    let authorizer = replica.authorizer();
    match basic_credentials(headers).filter(|_| authorizer.is_enabled()) {
        Some((name, password)) => {
            check_password(replica, &name, &password).await.ok()?;
            Some(Client { token: None, common_name: Some(name.into()), ..client })
        }
        None => {
            authorizer.wait_for_token(headers, replica.read_barrier()).await;
            authorizer.check_user(&client).await.ok().map(|()| client)
        }
    }
}

fn basic_credentials(headers: &HeaderMap) -> Option<(String, String)> {
    let encoded = headers.get(AUTHORIZATION)?.to_str().ok()?.strip_prefix("Basic ")?;
    let decoded = String::from_utf8(STANDARD.decode(encoded).ok()?).ok()?;
    decoded.split_once(':').map(|(name, password)| (name.to_owned(), password.to_owned()))
}

/// Formats Unix time in seconds.
fn utc(seconds: i64) -> String {
    DateTime::from_timestamp(seconds, 0).unwrap_or_default().format("%F %T UTC").to_string()
}

fn render(cluster: &ClusterSurvey, own_id: u64, changes: Option<Markup>) -> Markup {
    let survey = &cluster.health;
    let findings = survey.findings();
    let is_urgent = findings.iter().any(|finding| finding.severity == Severity::Urgent);
    let (class, state) = match survey.state(&findings) {
        State::Good => ("good", "healthy"),
        State::Warnings => (if is_urgent { "urgent" } else { "warning" }, "needs attention"),
        State::Down => ("urgent", "no leader"),
    };
    let (advice, problems): (Vec<_>, Vec<_>) =
        findings.iter().partition(|it| it.severity == Severity::Advice);
    let own = survey.members.iter().find(|member| member.id == own_id);
    // All members apply the same writes, and the one that has run longest knows most of them.
    let samples = cluster.activity.values().max_by_key(|samples| samples.len());
    let writes: Vec<f32> = samples.into_iter().flatten().map(|it| it.writes_per_second).collect();
    let newest_writes =
        writes.last().map_or("not measured yet".to_owned(), |it| format!("{it:.1}"));
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta http-equiv="refresh" content=(RELOAD_SECONDS);
                title { "kvd: " (state) }
                style { (PreEscaped(STYLE)) }
            }
            body {
                header class=(class) {
                    div {
                        h1 { "kvd: " (state) }
                        p { (survey.headline()) }
                        p { "last good backup: " (survey.last_backup().unwrap_or("none are scheduled".into())) }
                        @if let Some(restorable) = survey.restorable() { p { "restorable: " (restorable) } }
                        @if let Some(reach) = survey.history_reach() { p { "history: " (reach) } }
                    }
                    (figures::chart("Writes per second", &newest_writes, "", &writes))
                }
                @for problem in problems { (finding(problem)) }
                h2 { "Members" }
                div.members { @for it in &survey.members { (member::card(cluster, it, own)) } }
                @if let Some(changes) = changes { h2 { "Newest changes" } (changes) }
                @if !advice.is_empty() { h2 { "Advice" } @for it in advice { (finding(it)) } }
                footer {
                    "As " (own.map(Member::title).unwrap_or_default()) " saw the cluster at " (utc(survey.now))
                    ". The page reloads every " (RELOAD_SECONDS) " seconds."
                }
            }
        }
    }
}

fn finding(finding: &Finding) -> Markup {
    html! {
        // Many warnings would push the members off the screen.
        details.finding.(finding.severity.name()) open[finding.severity == Severity::Urgent] {
            summary { span.badge { (finding.severity.name()) } " " (finding.what) }
            p { b { "Why: " } (finding.why) }
            p {
                b { "Fix: " }
                @for (index, part) in finding.fix_parts.iter().enumerate() {
                    // The plain text has quotes around some commands.
                    @if index % 2 == 1 { code { (part) } } @else { (part.trim_matches('\'')) }
                }
            }
        }
    }
}
