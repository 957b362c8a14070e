//! `status`: shows the state of the cluster on one screen. `doctor`: lists the problems of the
//! cluster, with their consequences and remedies.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use base::text::{day, printable};
use clap::Args;
use client::health::{COLUMNS, Finding, Member, MemberAnswer, Severity, State, Survey};
use serde::Serialize;

use crate::failure::{Exit, Failure};
use crate::format::fit;
use crate::options::GlobalArgs;
use crate::print;
use crate::survey::{examine, survey_cluster};

#[derive(Args, Debug)]
#[command(
    after_help = "Shows all members, not only those in --endpoints. LAG: log entries that a member
has not applied yet. LIVE, FILE: size of the data, and of its files. FSYNC P99:
99th percentile of the WAL's fsync time in the last five minutes. CERT ENDS:
expiry date of the server's certificate. DISK FREE: free space on the disk of
the data directory. VERSION: the version of etcd that clients see. KVD: the
version of kvd. Wear: what the member has written to its disk.

Exit codes: 0 healthy, 1 warnings, 2 no member answers or there is no leader.
'kvctl doctor' explains each warning, and gives advice.

Examples:
  kvctl status
  kvctl status -w json | jq .state"
)]
pub(crate) struct Status {}

impl Status {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let options = globals.resolve()?;
        let is_json = options.style.is_json()?;
        let survey = survey_cluster(&options).await?;
        let findings: Vec<Finding> =
            survey.findings().into_iter().filter(|f| f.severity != Severity::Advice).collect();
        let state = survey.state(&findings);
        if is_json {
            print::line(&json(&Report::new(&survey, &findings, state))?)?;
        } else {
            print::data(screen(&survey, &findings, print::width()).as_bytes())?;
        }
        exit_result(state)
    }
}

fn json(report: &impl Serialize) -> Result<String, Failure> {
    serde_json::to_string(report)
        .map(printable)
        .map_err(|error| Failure::new(Exit::Error, format!("cannot write JSON: {error}")))
}

/// Converts the state to the exit code for scripts.
fn exit_result(state: State) -> Result<(), Failure> {
    match state {
        State::Good => Ok(()),
        State::Warnings => Err(Failure::already_reported(Exit::Error)),
        State::Down => Err(Failure::already_reported(Exit::BadConnection)),
    }
}

/// The status as JSON. IDs are written as commands take them.
#[derive(Serialize)]
struct Report<'a> {
    state: State,
    cluster: Option<String>,
    leader: Option<String>,
    revision: Option<i64>,
    members: Vec<Row>,
    alarms: Vec<&'a str>,
    findings: &'a [Finding],
}

#[derive(Serialize)]
struct Row {
    id: String,
    name: String,
    role: &'static str,
    /// Reason why the member does not answer. The fields below are then missing.
    error: Option<String>,
    endpoint: Option<String>,
    version: Option<String>,
    kvd_version: Option<String>,
    lag: Option<u64>,
    live_bytes: Option<i64>,
    file_bytes: Option<i64>,
    quota_bytes: Option<i64>,
    quota_percent: Option<i64>,
    fsync_p99_seconds: Option<f64>,
    fsync_missing: Option<String>,
    certificate_ends: Option<String>,
    disk_free_bytes: Option<u64>,
    written_bytes: Option<u64>,
    written_bytes_per_day: Option<u64>,
}

impl<'a> Report<'a> {
    fn new(survey: &'a Survey, findings: &'a [Finding], state: State) -> Self {
        let header = || survey.answers().map(|answer| answer.header);
        Self {
            state,
            cluster: header().next().map(|header| format!("{:x}", header.cluster_id)),
            leader: survey.leader().map(|leader| format!("{:x}", leader.id)),
            revision: header().map(|header| header.revision).max(),
            members: survey.members.iter().map(|member| Row::new(survey, member)).collect(),
            alarms: survey.alarms(),
            findings,
        }
    }
}

impl Row {
    fn new(survey: &Survey, member: &Member) -> Self {
        let answer = member.answer.as_ref().ok();
        let unreachable = member.answer.as_ref().err();
        let status = answer.map(|answer| &answer.status);
        let fsync = answer.map(MemberAnswer::fsync_p99);
        let wear = answer.and_then(MemberAnswer::wear);
        Self {
            id: format!("{:x}", member.id),
            name: member.name.clone(),
            role: survey.role(member),
            error: unreachable.map(|unreachable| unreachable.cause.reason.clone()),
            endpoint: answer.map(|answer| answer.endpoint.clone()),
            version: status.map(|status| status.version.clone()),
            kvd_version: answer.and_then(MemberAnswer::kvd_version),
            lag: status.map(|status| survey.applied() - status.raft_applied_index),
            live_bytes: status.map(|status| status.db_size_in_use),
            file_bytes: status.map(|status| status.db_size),
            quota_bytes: status.map(|status| status.db_size_quota).filter(|quota| *quota > 0),
            quota_percent: answer.and_then(MemberAnswer::quota_percent),
            fsync_p99_seconds: fsync.as_ref().and_then(|p99| p99.as_ref().ok().copied()),
            fsync_missing: fsync.and_then(Result::err),
            certificate_ends: answer
                .and_then(|answer| Some(day(answer.certificate.as_ref()?.ends))),
            disk_free_bytes: answer.and_then(MemberAnswer::disk).map(|disk| disk.free as u64),
            written_bytes: wear.map(|wear| wear.written as u64),
            written_bytes_per_day: wear.and_then(|wear| Some(wear.per_day? as u64)),
        }
    }
}

fn screen(survey: &Survey, findings: &[Finding], width: usize) -> String {
    let wrapped = |line: &String| fit::wrap(&[line], 2, width);
    let mut lines = vec![wrapped(&survey.headline())];
    if !survey.members.is_empty() {
        let header = COLUMNS.map(str::to_owned).to_vec();
        let rows = survey.members.iter().map(|member| survey.cells(member));
        let rows: Vec<_> = [header].into_iter().chain(rows).collect();
        lines.push(String::new());
        lines.extend(fit::table(&rows, width));
        lines.extend(facts(survey).iter().map(wrapped));
    }
    for finding in findings {
        let what = wrapped(&format!("{}: {}", finding.severity.name(), finding.what));
        lines.extend([String::new(), what, remedy(finding, "  fix: ", width)]);
    }
    lines.join("\n") + "\n"
}

/// Returns the lines below the table.
fn facts(survey: &Survey) -> Vec<String> {
    let mut unknown: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (member, answer) in survey.answering() {
        if let Err(why) = answer.fsync_p99() {
            unknown.entry(printable(why)).or_default().push(member.title());
        }
    }
    let note = |(why, titles): (_, Vec<_>)| {
        format!("FSYNC P99 of {} is not known: {why}", titles.join(", "))
    };
    let mut lines: Vec<String> = unknown.into_iter().map(note).collect();
    let alarms = survey.alarms();
    let alarms = if alarms.is_empty() { "none".to_owned() } else { printable(alarms.join(", ")) };
    lines.extend([String::new(), format!("alarms: {alarms}")]);
    lines.extend(survey.last_backup().map(|backup| format!("last backup: {backup}")));
    lines.extend(survey.history_reach().map(|reach| format!("history: {reach}")));
    lines.extend(survey.restorable().map(|restorable| format!("restorable: {restorable}")));
    for (member, answer) in survey.answering() {
        lines.extend(answer.wear().map(|wear| format!("wear of {}: {wear}", member.title())));
    }
    lines
}

fn remedy(finding: &Finding, label: &str, width: usize) -> String {
    let mut parts = finding.fix_parts.clone();
    parts[0].insert_str(0, label);
    fit::wrap(&parts.iter().map(String::as_str).collect::<Vec<_>>(), label.len(), width)
}

#[derive(Args, Debug)]
#[command(
    after_help = "Checks members (unreachable, lagging or never started), alarms, quota, disks,
wear, backups, certificates, clocks, versions and access control. The most
severe problem is listed first. Nothing is changed.

Exit codes: 0 no warnings, 1 warnings, 2 no member answers or there is no
leader.

With -w json, each finding also lists its alternative remedies, and each of
those its commands with their machine.

Examples:
  kvctl doctor
  kvctl doctor -w json | jq -r '.findings[].fix'"
)]
pub(crate) struct Doctor {}

#[derive(Serialize)]
struct DoctorReport<'a> {
    state: State,
    findings: &'a [Finding],
}

impl Doctor {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let options = globals.resolve()?;
        let is_json = options.style.is_json()?;
        let survey = examine(&options).await?;
        let findings = survey.findings();
        let state = survey.state(&findings);
        if is_json {
            print::line(&json(&DoctorReport { state, findings: &findings })?)?;
        } else {
            print::data(findings_text(&survey, &findings).as_bytes())?;
        }
        exit_result(state)
    }
}

fn findings_text(survey: &Survey, findings: &[Finding]) -> String {
    let mut out = String::new();
    let width = print::width();
    for (number, finding @ Finding { severity, what, why, .. }) in (1..).zip(findings) {
        let what = fit::wrap(&[&format!("{number}. {}: {what}", severity.name())], 3, width);
        let why = fit::wrap(&[&format!("   why: {why}")], 8, width);
        let _ = write!(out, "{what}\n{why}\n{}\n\n", remedy(finding, "   fix: ", width));
    }
    let answering = survey.answers().count();
    let _ = match findings.iter().filter(|it| it.severity != Severity::Advice).count() {
        0 => writeln!(out, "no problems found; members checked: {answering}"),
        count => writeln!(out, "problems found: {count}; members that answered: {answering}"),
    };
    out
}
