//! The members, the findings of `doctor`, what can be restored, and the leases.

use base::suggest::kvctl;
use base::text::{humanize_duration, printable};
use client::health::{COLUMNS, Finding, Member, Severity, Survey};
use maud::{Markup, html};
use proto::etcdserverpb::{LeaseLeasesRequest, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse};

use crate::cmd::ui::layout::{self, Page, count};
use crate::cmd::ui::query::Link;
use crate::cmd::ui::visit::Visit;
use crate::failure::Failure;
use crate::format::lease_id;
use crate::session::CallKind;
use crate::survey::examine;

const LEASES_MAX: usize = 25;
/// Number of keys that are named for one lease.
const LEASE_KEYS_MAX: usize = 50;

pub(super) async fn page(visit: &mut Visit<'_>) -> Page {
    let (title, command, content) = match &*visit.query.text("lease").into_owned() {
        "" => ("Cluster".to_owned(), "doctor".to_owned(), overview(visit).await),
        id => (
            format!("Lease {}", printable(id)),
            format!("lease timetolive --keys {}", layout::word(id.as_bytes())),
            leases(visit).await,
        ),
    };
    Page { top: html! { h1 { (title) } }, title, content, command: kvctl(command) }
}

async fn overview(visit: &mut Visit<'_>) -> Result<Markup, Failure> {
    // A login needs a quorum, but a token from before its loss still works.
    let options = match visit.session().await {
        Ok(session) => session.authenticated_options(),
        Err(_) => visit.options()?.clone(),
    };
    let survey = examine(&options).await?;
    // The members are of most interest when the cluster cannot list its leases.
    let leases = if survey.leader().is_some() {
        leases(visit).await
    } else {
        Ok(html! { p.note { "Leases need a leader." } })
    };
    let findings = survey.findings();
    // Only the member that makes the backups knows about them.
    let has_reported = |member: &Member| member.answer.as_ref().is_ok_and(|it| it.metrics.is_ok());
    let is_complete = !survey.members.is_empty() && survey.members.iter().all(has_reported);
    let fact = |name: &str, text: Option<String>, none: &str| {
        let otherwise = if is_complete { none } else { "unknown until all members report" };
        html! { div { dt { (name) } dd { (text.as_deref().unwrap_or(otherwise)) } } }
    };
    Ok(html! {
        p.summary { (survey.headline()) }
        @if findings.iter().all(|it| it.severity == Severity::Advice) { p.done { "No problems found." } }
        @for finding in &findings { (finding_card(finding)) }
        h2 { "Members" }
        (members(&survey))
        h2 { "Recovery" }
        dl.facts.card {
            (fact("Undo reaches back", survey.history_reach(), "no history"))
            (fact("Last backup", survey.last_backup(), "none scheduled"))
            (fact("Restorable", survey.restorable(), "no continuous backups"))
        }
        h2 { "Leases" }
        (leases.unwrap_or_else(layout::problem))
    })
}

fn finding_card(finding: &Finding) -> Markup {
    html! {
        details class={ "card finding " (finding.severity.name()) } open[finding.severity != Severity::Advice] {
            summary { span.badge { (finding.severity.name()) } " " (finding.what) }
            p { strong { "Why it matters: " } (finding.why) }
            p { strong { "Fix: " }
                @for (position, part) in finding.fix_parts.iter().enumerate() {
                    @if position % 2 == 1 { code { (part) } } @else { (part) }
                }
            }
        }
    }
}

fn members(survey: &Survey) -> Markup {
    html! {
        div.scrolls.card tabindex="0" { table.members {
            thead { tr { @for title in COLUMNS { th { (title) } } } }
            tbody { @for member in &survey.members {
                tr.mass[member.answer.is_err()] {
                    @for cell in survey.cells(member) { td { (cell) } }
                    @if let Err(silent) = &member.answer { td colspan=(COLUMNS.len() - 2) { (printable(&silent.cause.reason)) } }
                }
            } }
        } }
    }
}

async fn leases(visit: &mut Visit<'_>) -> Result<Markup, Failure> {
    let (wanted, from) =
        (visit.query.text("lease").into_owned(), visit.query.number("from").unwrap_or(i64::MIN));
    let session = visit.session().await?;
    let all = session
        .call(
            CallKind::Read,
            |to| async move { to.lease().lease_leases(LeaseLeasesRequest {}).await },
        )
        .await?;
    let ids = all.leases.iter().map(|lease| lease.id);
    let mut ids: Vec<i64> =
        ids.filter(|id| *id >= from && (wanted.is_empty() || lease_id(*id) == wanted)).collect();
    ids.sort_unstable();
    let mut rows = Vec::new();
    for id in ids.iter().copied().take(LEASES_MAX) {
        let request = LeaseTimeToLiveRequest { id, keys: true };
        let lease = session
            .call(CallKind::Read, |to| async move { to.lease().lease_time_to_live(request).await })
            .await?;
        rows.extend((lease.ttl >= 0).then(|| lease_row(lease, !wanted.is_empty())));
    }
    let next = ids.get(LEASES_MAX).map(|id| Link::to("/cluster").with("from", id.to_string()));
    Ok(html! {
        @if rows.is_empty() { p.empty.card { @if wanted.is_empty() { "There are no leases." } @else { "This lease has ended." } } } @else {
            table.card {
                thead { tr { th { "Lease" } th { "Ends in" } th.wide { "Granted for" } th { "Keys" } } }
                tbody { @for row in rows { (row) } }
            }
        }
        (layout::next_page(next, "More leases"))
    })
}

fn lease_row(mut lease: LeaseTimeToLiveResponse, is_open: bool) -> Markup {
    lease.keys.sort_unstable();
    html! {
        tr {
            td { code { (lease_id(lease.id)) } }
            td { (humanize_duration(lease.ttl.unsigned_abs())) }
            td.wide { (humanize_duration(lease.granted_ttl.unsigned_abs())) }
            td.name { details open[is_open] {
                summary { (count(lease.keys.len(), "key")) }
                @for key in lease.keys.iter().take(LEASE_KEYS_MAX) { div { a href=(Link::to("/key").with("key", key)) { (printable(key)) } } }
                @if lease.keys.len() > LEASE_KEYS_MAX { div { "and " (count(lease.keys.len() - LEASE_KEYS_MAX, "more key")) } }
            } }
        }
    }
}
