//! The page `/status`: what `kvctl status` and `kvctl doctor` print, for a browser. It has no scripts, and
//! loads nothing else.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chrono::DateTime;
use client::health::{COLUMNS, Finding, Member, Severity, State, Survey};
use http::header::{AUTHORIZATION, CACHE_CONTROL, CONTENT_SECURITY_POLICY, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use maud::{DOCTYPE, Markup, PreEscaped, html};
use tonic::body::Body;

use crate::api::check_password;
use crate::auth::{Client, CommonName};
use crate::net::page::page;
use crate::ops::monitor::Monitor;

const STYLE: &str = include_str!("status.css");
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'";
const RELOAD_SECONDS: u32 = 30;

/// `common_name` is that of the client's certificate, if certificates authenticate users.
pub(super) async fn respond(
    monitor: Monitor,
    headers: HeaderMap,
    common_name: Option<CommonName>,
) -> Response<Body> {
    if !is_user(&monitor, &headers, common_name).await {
        let text = "authentication is enabled; log in with the name and password of a user\n";
        let mut response = crate::net::page::error(StatusCode::UNAUTHORIZED, text.to_owned());
        let challenge = HeaderValue::from_static("Basic realm=\"kvd\", charset=\"UTF-8\"");
        response.headers_mut().insert(WWW_AUTHENTICATE, challenge);
        return response;
    }
    let html = render(&monitor.survey().await.health, monitor.identity.member_id).into_string();
    let mut response = page(StatusCode::OK, "text/html; charset=utf-8", html);
    response.headers_mut().insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// The page is for the clients that may call `Status`. A browser has no token, and sends a password.
async fn is_user(monitor: &Monitor, headers: &HeaderMap, common_name: Option<CommonName>) -> bool {
    let authorizer = monitor.replica.authorizer();
    match basic_credentials(headers).filter(|_| authorizer.is_enabled()) {
        Some((name, password)) => check_password(&monitor.replica, &name, &password).await.is_ok(),
        None => {
            authorizer.check_user(&Client::with_name(headers, common_name.as_ref())).await.is_ok()
        }
    }
}

fn basic_credentials(headers: &HeaderMap) -> Option<(String, String)> {
    let encoded = headers.get(AUTHORIZATION)?.to_str().ok()?.strip_prefix("Basic ")?;
    let decoded = String::from_utf8(STANDARD.decode(encoded).ok()?).ok()?;
    decoded.split_once(':').map(|(name, password)| (name.to_owned(), password.to_owned()))
}

fn render(survey: &Survey, own_id: u64) -> Markup {
    let findings = survey.findings();
    let is_urgent = findings.iter().any(|finding| finding.severity == Severity::Urgent);
    let (class, state) = match survey.state(&findings) {
        State::Good => ("good", "healthy"),
        State::Warnings => (if is_urgent { "urgent" } else { "warning" }, "needs attention"),
        State::Down => ("urgent", "no leader"),
    };
    let own = survey.members.iter().find(|member| member.id == own_id).map(Member::title);
    let time = DateTime::from_timestamp(survey.now, 0).unwrap_or_default().format("%F %T UTC");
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
                h1 class=(class) { "kvd: " (state) }
                p { (survey.headline()) }
                p { "last good backup: " (survey.last_backup().unwrap_or("none are scheduled (--backup-to)".into())) }
                @if !findings.is_empty() {
                    h2 { "Findings" }
                    div.findings { @for found in &findings { (finding(found)) } }
                }
                h2 { "Members" }
                div.members { @for surveyed in &survey.members { (member(survey, surveyed)) } }
                footer {
                    "As " (own.unwrap_or_default()) " saw the cluster at " (time) ". The page reloads every "
                    (RELOAD_SECONDS) " seconds."
                }
            }
        }
    }
}

fn finding(finding: &Finding) -> Markup {
    html! {
        article class=(finding.severity.name()) {
            h3 { (finding.severity.name()) ": " (finding.what) }
            p { b { "Why: " } (finding.why) }
            p { b { "Fix: " } (finding.fix) }
        }
    }
}

fn member(survey: &Survey, member: &Member) -> Markup {
    let has_leader =
        member.answer.as_ref().map_or(survey.is_running(member), |it| it.status.leader != 0);
    html! {
        article class=(if has_leader { "good" } else { "urgent" }) {
            h3 { (member.title()) }
            dl {
                @for (column, cell) in COLUMNS.iter().zip(survey.cells(member)).skip(1) {
                    dt { (column.long) } dd { (cell) }
                }
            }
            @match &member.answer {
                Ok(answer) => { @if let Some(wear) = answer.wear() { p { "Wear: " (wear) } } }
                Err(unreachable) => p { (unreachable.cause.reason) }
            }
        }
    }
}
