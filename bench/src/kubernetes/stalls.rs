//! Slow SD cards: one that stalls on the API server's own machine, and three that are always slow.

use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::Result;
use harness::{Cluster, ClusterOptions, DiskImage, Members};
use proto::etcdserverpb::PutRequest;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use super::outages::{MEMBERS, send_requests};
use super::pauses::Pauses;
use super::{Figure, SETTLE_TIME, table};
use crate::control_plane::ControlPlane;
use crate::servers::{ServerProgram, slow_syncs};
use crate::table::{Table, Unit};
use crate::{admin, print};

/// The only member that the API server knows.
const LOCAL: usize = 0;
const STALL: Duration = Duration::from_secs(5);

const SLOWEST_SYNC: Duration = Duration::from_millis(500);
const PUTS: usize = 6000;
const PUT_INTERVAL: Duration = Duration::from_millis(5);
const PUT_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn compare(programs: [&ServerProgram<'_>; 2], kubernetes: &Path) -> Result<Table> {
    let mut columns = Vec::new();
    for program in programs {
        print::progress(&format!("slow cards: {}", program.target.name()));
        let mut figures = Vec::new();
        if DiskImage::is_supported() {
            figures.extend(frozen_card(program, kubernetes)?);
        } else {
            print::progress("  no disk is frozen, because that needs root and loop devices");
        }
        figures.extend(three_slow_cards(program)?);
        columns.push((program.target.name(), figures));
    }
    Ok(table("3 members, slow cards", &columns))
}

fn cluster_options(program: &ServerProgram<'_>, dir: &Path) -> ClusterOptions {
    ClusterOptions {
        links: false,
        dir: Some(dir.to_owned()),
        program: Some(program.program.to_owned()),
        ..ClusterOptions::new(program.target, MEMBERS)
    }
}

fn frozen_card(program: &ServerProgram<'_>, kubernetes: &Path) -> Result<Vec<Figure>> {
    let dir = tempfile::Builder::new().prefix("kvbench-").tempdir_in(program.parent)?;
    let card = DiskImage::create(dir.path())?;
    let mut cluster = Cluster::prepare(cluster_options(program, dir.path()))?;
    cluster
        .node_mut(LOCAL)
        .options_mut()
        .args
        .push(format!("--data-dir={}/data", card.mount().display()));
    cluster.start_all()?;
    let flags = vec![format!("--etcd-servers={}", cluster.node(LOCAL).endpoint())];
    let plane = ControlPlane::without_controllers(kubernetes, flags)?;

    let mut figures = Vec::new();
    for (leader, role) in [(LOCAL + 1, "a follower"), (LOCAL, "the leader")] {
        admin::block_on(cluster.move_leader(leader))?;
        thread::sleep(SETTLE_TIME);
        let (outcome, ()) = send_requests(plane.api(), || {
            let _freeze = card.freeze()?;
            thread::sleep(STALL);
            Ok(())
        })?;
        let row = format!("the disk of {role} freezes for 5 s: longest request there");
        figures.push(Figure::seconds(&row, outcome.longest));
        figures.push(Figure::new("- failed requests", outcome.failed as f64, Unit::Count));
    }
    Ok(figures)
}

fn three_slow_cards(program: &ServerProgram<'_>) -> Result<[Figure; 2]> {
    let dir = tempfile::Builder::new().prefix("kvbench-").tempdir_in(program.parent)?;
    let options = ClusterOptions {
        wrapper: slow_syncs(SLOWEST_SYNC),
        ..cluster_options(program, dir.path())
    };
    let cluster = Cluster::start_with(options)?;
    let mut results = admin::block_on(put_steadily(&cluster))?;

    results.sort();
    let (median, _) = results[PUTS / 2];
    let failed = results.iter().filter(|(_, is_ok)| !is_ok).count();
    Ok([
        Figure::seconds("200 puts a second, all syncs take 500 ms: median", median),
        Figure::new("- failed puts", failed as f64, Unit::Count),
    ])
}

/// Sends puts to the members in turn, without waiting for the answers. Returns the time and the success of each.
async fn put_steadily(cluster: &Cluster) -> Result<Vec<(Duration, bool)>> {
    let mut clients = Vec::new();
    for member in cluster.member_indices() {
        clients.push(cluster.client(member).await?.kv);
    }

    let mut pauses = Pauses::around(PUT_INTERVAL);
    let mut due = Instant::now();
    let mut puts = JoinSet::new();
    for (number, mut client) in clients.into_iter().cycle().take(PUTS).enumerate() {
        due += pauses.draw();
        sleep_until(due).await;
        let put = PutRequest {
            key: number.to_string().into(),
            value: vec![b'x'; 1024],
            ..PutRequest::default()
        };
        puts.spawn(async move {
            let answer = timeout(PUT_TIMEOUT, client.put(put)).await;
            (due.elapsed(), matches!(answer, Ok(Ok(_))))
        });
    }
    Ok(puts.join_all().await)
}
