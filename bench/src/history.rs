//! The cost of the history: rows of `compare` with and without it, and queries while it fills.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use harness::{Client, Target};
use proto::etcdserverpb::PutRequest;
use proto::kvdpb::{ChangesRequest, HistoryRangeRequest, Moment};

use crate::rows::{self, Figures, Row, RunSize};
use crate::scenario::{Kind, Scenario};
use crate::servers::{ServerOptions, ServerProgram, Servers};
use crate::table::{Align, Table, Unit, format_figure};
use crate::{admin, cli, print, wear};

/// The figures that are compared.
const LINES: [(Row, &str, &str, Unit); 6] = [
    (Row::Kubernetes, "paced-cpu", "Kubernetes mix at 200/s: CPU per request", Unit::Micros),
    (Row::Kubernetes, "paced-rss", "- RSS", Unit::Megabytes),
    (Row::Kubernetes, "cpu", "at full load: CPU per request", Unit::Micros),
    (Row::Kubernetes, "rate", "- requests", Unit::PerSecond),
    (Row::Idle, "rss", "idle RSS", Unit::Megabytes),
    (Row::Wear, "write-bytes", "idle Kubernetes: device bytes per revision", Unit::Bytes),
];
/// Sizes of the history at which it is queried. The last is nearly the default limit.
const SIZES: [u64; 3] = [32 << 20, 128 << 20, 240 << 20];
/// A key that is written once each second, beside the others.
const KEY: &[u8] = b"kvbench";
const QUERIES: usize = 5;

pub(crate) fn run(options: &cli::History) -> Result<()> {
    // It may start this program again, in namespaces.
    if options.kubernetes.is_some() {
        wear::check_support()?;
    }
    let dir = options.dir.canonicalize().with_context(|| options.dir.display().to_string())?;
    let with = ServerProgram::new(Target::Kvd, &options.kvd, &dir)?;
    let without = ServerProgram { flags: &["--history-bytes=0"], ..with };
    let mut results: Vec<(Row, bool, Figures)> = Vec::new();
    for row in [Row::Kubernetes, Row::Idle] {
        for has_history in [false, true, true, false, false, true]
            .into_iter()
            .take(if options.quick { 2 } else { 6 })
        {
            print::progress(&format!("{}, history: {has_history}", row.name()));
            let (program, size) =
                (if has_history { &with } else { &without }, RunSize::new(options.quick));
            results.push((
                row,
                has_history,
                rows::run(row, program, ServerOptions::new(1, false), &size)?,
            ));
        }
    }
    if let Some(kubernetes) = &options.kubernetes {
        let run = |program| wear::run(program, kubernetes, false, options.quick);
        std::thread::scope(|scope| {
            let other = scope.spawn(|| run(&without));
            results.push((Row::Wear, true, run(&with)?));
            results.push((Row::Wear, false, other.join().expect("a panic ends the process")?));
            anyhow::Ok(())
        })?;
    }
    print::result(&costs(&results))?;
    print::result(&with.run(ServerOptions::new(1, false), |servers| queries(servers))?)
}

fn costs(results: &[(Row, bool, Figures)]) -> String {
    let titles = [
        ("", Align::Left),
        ("without", Align::Right),
        ("with", Align::Right),
        ("ratio", Align::Right),
    ];
    let mut table = Table::new(&titles);
    for (row, id, label, unit) in LINES {
        let mean = |has_history| {
            let runs = results.iter().filter(|run| (run.0, run.1) == (row, has_history));
            let figures: Vec<f64> =
                runs.flat_map(|run| &run.2).filter(|it| it.0 == id).map(|it| it.1).collect();
            (!figures.is_empty()).then(|| figures.iter().sum::<f64>() / figures.len() as f64)
        };
        if let Some((without, with)) = mean(false).zip(mean(true)) {
            let ratio = format!("{:.2}x", with / without);
            table.row([
                label.to_owned(),
                format_figure(without, unit),
                format_figure(with, unit),
                ratio,
            ]);
        }
    }
    table.markdown() + "\n"
}

/// Fills the history with puts of 1 KiB to 10,000 keys, which are compacted each second.
fn queries(servers: &Servers<'_>) -> Result<String> {
    let titles = ["history", "changes", "history KEY", "get KEY --at", "RSS"];
    let mut table = Table::new(&titles.map(|title| (title, Align::Right)));
    // Values that compress well would take millions of puts.
    let puts = Scenario::new(Kind::Put).keys(10_000).value_bytes(512);
    let (url, mut load) = (servers.url(), puts.rate(10_000.0).prepare(&servers.leader()?)?);
    let folder = servers.cluster().node(0).member_dir().join("history");
    let bytes = || {
        let files = fs::read_dir(&folder).into_iter().flatten().flatten();
        files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum::<u64>()
    };
    for size in SIZES {
        while bytes() < size {
            admin::block_on(async {
                let put = PutRequest { key: KEY.into(), ..PutRequest::default() };
                Ok(Client::connect(&url).await?.kv.put(put).await?)
            })?;
            servers.check(load.run(Duration::from_secs(1))?.failed)?;
            admin::compact(&url)?;
        }
        servers.wait_until_idle()?;
        let [list, range] = admin::block_on(query_times(&url))?;
        table.row([
            format_figure(bytes() as f64 / 1e6, Unit::Megabytes),
            format_figure(admin::revision(&url)? as f64, Unit::Count),
            format_figure(list, Unit::Micros),
            format_figure(range, Unit::Micros),
            format_figure(servers.resident_mb()?, Unit::Megabytes),
        ]);
    }
    Ok(table.markdown())
}

/// Returns the longest times in microseconds, of the calls that kvctl makes for the newest changes of a key
/// that is seldom written, and for that key at the time of the oldest of these.
async fn query_times(url: &str) -> Result<[f64; 2]> {
    let (mut history, mut longest) = (Client::connect(url).await?.history, [Duration::ZERO; 2]);
    for _ in 0..QUERIES {
        let began = Instant::now();
        let request = ChangesRequest {
            key: KEY.into(),
            newest_first: true,
            limit: 101,
            ..Default::default()
        };
        let changes = history.changes(request).await?.into_inner().changes;
        let (listed, oldest) = (began.elapsed(), changes.last().context("the key has no changes")?);
        let at = Some(Moment { revision: 0, time_ms: oldest.time_ms });
        let range = history
            .range(HistoryRangeRequest { key: KEY.into(), at, ..Default::default() })
            .await?;
        ensure!(range.get_ref().kvs.len() == 1, "the history does not have the key");
        longest = [longest[0].max(listed), longest[1].max(began.elapsed() - listed)];
    }
    Ok(longest.map(|time| time.as_secs_f64() * 1e6))
}
