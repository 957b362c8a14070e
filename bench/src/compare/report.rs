//! Result of a comparison as a Markdown table and as JSON. A verdict is the ratio of both servers'
//! figures, checked against the limits.

use std::fmt::Write;

use serde::Serialize;

use crate::measure::Machine;
use crate::rows::metrics::{Better, Floor, Metric};
use crate::table::{Align, Table, format_figure};

#[derive(Serialize)]
pub(crate) struct Server {
    pub(crate) path: String,
    /// Version that the running server reports.
    pub(crate) version: String,
}

#[derive(Serialize)]
pub(crate) struct Report {
    pub(crate) command: String,
    pub(crate) machine: Machine,
    pub(crate) etcd: Server,
    pub(crate) kvd: Server,
    /// Order of the servers within a row.
    pub(crate) order: String,
    pub(crate) quick: bool,
    pub(crate) members: usize,
    /// True if every row ran with TLS.
    pub(crate) tls: bool,
    /// Version of the control plane in the row `wear`.
    pub(crate) kubernetes: Option<String>,
    /// Cores that other processes used during the comparison. The higher this is, the less reliable
    /// are the figures.
    pub(crate) other_cores: f64,
    pub(crate) verdicts: Vec<Verdict>,
    /// Runs that failed, with the reason.
    pub(crate) failures: Vec<String>,
}

impl Report {
    pub(crate) fn json(&self) -> String {
        serde_json::to_string_pretty(self).expect("plain data has a JSON form")
    }

    pub(crate) fn markdown(&self) -> String {
        let mut text = self.header();
        text.push_str(&self.table().markdown());
        let missed = |verdict: &&Verdict| verdict.floor_met == Some(false);
        let judged = self.verdicts.iter().filter(|verdict| verdict.floor_met.is_some()).count();
        let missed = self.verdicts.iter().filter(missed).count();
        let _ = writeln!(text, "\n{} of {judged} floors hold.", judged - missed);
        for failure in &self.failures {
            let _ = writeln!(text, "- not finished: {failure}");
        }
        text
    }

    fn header(&self) -> String {
        let quick = match self.quick {
            true => ", quick: short runs, with 100k keys instead of 1M",
            false => "",
        };
        let members = match self.members {
            1 => String::new(),
            members => format!(", {members} members each"),
        };
        let tls = if self.tls { ", TLS with client certificates" } else { "" };
        let kubernetes =
            self.kubernetes.as_ref().map_or_else(String::new, |name| format!(", {name}"));
        format!(
            "kvd {} against etcd {}{members}{tls}{kubernetes}, {} UTC, turns {}{quick}\n\n\
             {}\n\nCommand: `{}`\n\n",
            self.kvd.version,
            self.etcd.version,
            self.machine.date,
            self.order,
            self.machine.summary(self.other_cores),
            self.command
        )
    }

    fn table(&self) -> Table {
        use Align::{Left, Right};
        let mut table = Table::new(&[
            ("", Left),
            ("etcd", Right),
            ("kvd", Right),
            ("kvd / etcd", Right),
            ("floor", Right),
            ("", Left),
            ("budget", Right),
            ("", Left),
            ("spread", Right),
        ]);
        let mut row = None;
        for verdict in &self.verdicts {
            let metric = &verdict.metric;
            let indent = if row == Some(metric.row) { "- " } else { "" };
            row = Some(metric.row);
            let figure = |figure: Option<f64>| {
                figure.map_or_else(|| "n/a".into(), |figure| format_figure(figure, metric.unit))
            };
            let bound = if metric.better == Better::More { ">=" } else { "<=" };
            table.row([
                format!("{indent}{}", metric.label),
                figure(verdict.etcd_mean),
                figure(verdict.kvd_mean),
                verdict.ratio.map_or_else(|| "n/a".into(), |ratio| format!("{ratio:.2}x")),
                match metric.floor {
                    Some(Floor::Ratio(floor)) => format!("{bound} {floor:.1}x"),
                    Some(Floor::Value(floor)) => format!("{bound} {}", figure(Some(floor))),
                    None => String::new(),
                },
                limit_label(metric.floor.is_some(), verdict.floor_met, "pass", "FAIL"),
                metric
                    .budget
                    .map_or_else(String::new, |budget| format!("{bound} {}", figure(Some(budget)))),
                limit_label(metric.budget.is_some(), verdict.budget_met, "met", "not met"),
                verdict
                    .spread
                    .map_or_else(String::new, |spread| format!("{:.0} %", spread * 100.0)),
            ]);
        }
        table
    }
}

fn limit_label(has_limit: bool, holds: Option<bool>, yes: &str, no: &str) -> String {
    match (has_limit, holds) {
        (true, Some(true)) => yes.into(),
        (true, Some(false)) => no.into(),
        (true, None) => "?".into(),
        (false, _) => String::new(),
    }
}

/// Result of one metric for both servers, from all runs.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Verdict {
    #[serde(flatten)]
    pub(crate) metric: Metric,
    /// One figure for each run; empty if the server has no such metric or its runs failed.
    pub(crate) etcd: Vec<f64>,
    pub(crate) kvd: Vec<f64>,
    pub(crate) etcd_mean: Option<f64>,
    pub(crate) kvd_mean: Option<f64>,
    /// Ratio of kvd's mean to that of etcd.
    pub(crate) ratio: Option<f64>,
    /// Difference between a server's highest and lowest figure, relative to its mean. The larger
    /// one of both servers.
    pub(crate) spread: Option<f64>,
    pub(crate) floor_met: Option<bool>,
    pub(crate) budget_met: Option<bool>,
}

impl Verdict {
    pub(crate) fn new(metric: Metric, etcd: Vec<f64>, kvd: Vec<f64>) -> Self {
        let (etcd_mean, kvd_mean) = (mean(&etcd), mean(&kvd));
        let ratio = match (etcd_mean, kvd_mean) {
            (Some(etcd), Some(kvd)) if etcd > 0.0 => Some(kvd / etcd),
            _ => None,
        };
        let holds = |figure: f64, bound: f64| match metric.better {
            Better::More => figure >= bound,
            Better::Less => figure <= bound,
        };
        let floor_met = match metric.floor {
            Some(Floor::Ratio(bound)) => ratio.map(|ratio| holds(ratio, bound)),
            Some(Floor::Value(bound)) => kvd_mean.map(|kvd| holds(kvd, bound)),
            None => None,
        };
        let budget_met = metric.budget.zip(kvd_mean).map(|(bound, kvd)| holds(kvd, bound));
        let spread = [spread(&etcd), spread(&kvd)].into_iter().flatten().reduce(f64::max);
        Self { metric, etcd, kvd, etcd_mean, kvd_mean, ratio, spread, floor_met, budget_met }
    }
}

fn mean(figures: &[f64]) -> Option<f64> {
    let count = figures.len() as f64;
    (!figures.is_empty()).then(|| figures.iter().sum::<f64>() / count)
}

fn spread(figures: &[f64]) -> Option<f64> {
    let mean = mean(figures).filter(|mean| figures.len() > 1 && *mean > 0.0)?;
    let min_figure = figures.iter().copied().reduce(f64::min)?;
    let max_figure = figures.iter().copied().reduce(f64::max)?;
    Some((max_figure - min_figure) / mean)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::Row;
    use crate::rows::metrics::METRICS;

    #[test]
    fn a_missing_result_is_judged_as_unknown() {
        assert_eq!(limit_label(true, Some(true), "pass", "FAIL"), "pass");
        assert_eq!(limit_label(true, None, "pass", "FAIL"), "?");
        assert_eq!(limit_label(false, None, "pass", "FAIL"), "");
    }

    fn metric(row: Row, id: &str) -> Metric {
        *METRICS.iter().find(|metric| metric.row == row && metric.id == id).unwrap()
    }

    #[test]
    fn a_higher_rate_is_better() {
        let rate = metric(Row::Put100, "rate");
        let verdict = Verdict::new(rate, vec![20_000.0, 22_000.0], vec![40_000.0, 46_000.0]);
        assert_eq!(verdict.ratio.map(|ratio| (ratio * 1000.0).round()), Some(2048.0));
        assert_eq!((verdict.floor_met, verdict.budget_met), (Some(true), Some(false)));
        assert_eq!(verdict.spread.map(|spread| (spread * 100.0).round()), Some(14.0));
    }

    #[test]
    fn a_lower_cost_is_better() {
        let cpu = metric(Row::Put100, "cpu");
        let verdict = Verdict::new(cpu, vec![50.0], vec![20.0]);
        assert_eq!((verdict.floor_met, verdict.budget_met), (Some(true), Some(true)));
        assert_eq!(verdict.spread, None);
        let verdict = Verdict::new(cpu, vec![50.0], vec![21.0]);
        assert_eq!((verdict.floor_met, verdict.budget_met), (Some(false), Some(false)));
    }

    #[test]
    fn a_floor_can_be_an_absolute_value_for_kvd() {
        let verdict = Verdict::new(metric(Row::Idle, "rss"), Vec::new(), vec![12.0]);
        assert_eq!(verdict.ratio, None);
        assert_eq!((verdict.floor_met, verdict.budget_met), (Some(true), Some(false)));
    }

    #[test]
    fn metrics_without_results_are_not_judged() {
        let verdict = Verdict::new(metric(Row::Keys, "snapshot"), vec![1.5], Vec::new());
        assert_eq!((verdict.ratio, verdict.floor_met, verdict.budget_met), (None, None, None));
    }
}
