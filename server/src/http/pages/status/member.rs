//! The card of a member on the status page.

use base::panics::lock;
use base::text::{day, humanize_bytes, humanize_duration, printable};
use client::health::{Member, MemberAnswer, Survey, Wear};
use maud::{Markup, html};

use super::figures::{bar, chart};
use super::utc;
use crate::ops::monitor::ClusterSurvey;
use crate::telemetry::metrics::METRICS;

/// `own` is the member that makes the page.
pub(super) fn card(cluster: &ClusterSurvey, member: &Member, own: Option<&Member>) -> Markup {
    let survey = &cluster.health;
    let metrics = member.answer.as_ref().ok().and_then(|answer| answer.metrics.as_ref().ok());
    let (class, role) = match survey.role(member) {
        "leader" => ("leader", "leader"),
        "silent" => ("urgent", "no answer"),
        "no leader" => ("urgent", "no leader"),
        "follower" if metrics.is_some_and(|it| it.leader_priority < 0.0) => ("quiet", "arbiter"),
        other => ("quiet", other),
    };
    let samples = cluster.activity.get(&member.id).into_iter().flatten();
    let syncs: Vec<f32> = samples.map(|sample| sample.sync_p99_milliseconds).collect();
    let sync_p99 = member.answer.as_ref().ok().and_then(|answer| answer.fsync_p99().ok());
    let sync_p99 =
        sync_p99.map_or("too few writes".to_owned(), |it| format!("{:.1} ms", it * 1000.0));
    html! {
        article.member.(class) {
            h3 { (member.title()) " " span.badge { (role) } }
            @match &member.answer {
                Ok(answer) => {
                    (bars(answer))
                    (chart("Sync time, p99", &sync_p99, " ms", &syncs))
                    (facts(survey, answer))
                }
                Err(unreachable) => {
                    @if role == "no answer" { (silence(survey, member, own)) }
                    p { (printable(&unreachable.cause.reason)) }
                    p { (printable(&unreachable.endpoint)) }
                }
            }
        }
    }
}

/// Says since when a member has answered no probe of this one.
fn silence(survey: &Survey, member: &Member, own: Option<&Member>) -> Markup {
    let answered_at = *lock(&METRICS.raft.peer(member.id).answered_at);
    let uptime = || Some(own?.answer.as_ref().ok()?.metrics.as_ref().ok()?.uptime as u64);
    let (at_least, seconds) = match answered_at {
        Some(at) => ("", at.elapsed().as_secs()),
        None => ("at least ", uptime().unwrap_or(0)),
    };
    let since = utc(survey.now.saturating_sub_unsigned(seconds));
    html! { p.silent { "Silent for " (at_least) (humanize_duration(seconds)) } p { "since " (since) } }
}

fn bars(answer: &MemberAnswer) -> Markup {
    let used_of = |name, used: f64, all: f64| {
        let [used_text, all_text] = [used, all].map(|bytes| humanize_bytes(bytes as u64));
        bar(name, used / all, &format!("{used_text} of {all_text}"))
    };
    let quota = answer.status.db_size_quota as f64;
    html! {
        @if quota > 0.0 { (used_of("Quota used", answer.counted_bytes() as f64, quota)) }
        @if let Some(disk) = answer.disk().filter(|disk| disk.size > 0.0) {
            (used_of("Disk used", disk.size - disk.free, disk.size))
        }
        @if let Some(Wear { written, endurance: Some(endurance), .. }) = answer.wear() {
            (used_of("Card endurance used", written, endurance))
        }
    }
}

fn facts(survey: &Survey, answer: &MemberAnswer) -> Markup {
    let behind = survey.applied() - answer.status.raft_applied_index;
    let per_day = answer.wear().and_then(|wear| wear.per_day);
    let unrated = answer.wear().filter(|wear| wear.endurance.is_none());
    let facts = [
        ("Log entries behind", answer.is_lagging.then(|| behind.to_string())),
        (
            "Data",
            (answer.status.db_size_quota <= 0)
                .then(|| humanize_bytes(answer.counted_bytes() as u64)),
        ),
        ("Written in all", unrated.map(|wear| humanize_bytes(wear.written as u64))),
        ("Written in a day", per_day.map(|bytes| humanize_bytes(bytes as u64))),
        ("Certificate ends", answer.certificate.as_ref().map(|it| day(it.ends))),
        ("Version of kvd", answer.kvd_version().map(printable)),
    ];
    html! {
        dl { @for (name, value) in facts { @if let Some(value) = value { dt { (name) } dd { (value) } } } }
    }
}
