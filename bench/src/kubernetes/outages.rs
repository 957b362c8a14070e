//! The requests that an API server fails, and its longest wait, while one of three members fails.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use harness::machine_faults::{DiskFault, FaultyDisk};
use harness::{Cluster, Members};
use serde_json::json;

use super::pauses::Pauses;
use crate::control_plane::{self, ApiClient, ControlPlane};
use crate::servers::{ServerOptions, ServerProgram};
use crate::table::{Align, Table};
use crate::{admin, print};

pub(super) const MEMBERS: usize = 3;
/// The members by their role when a fault begins. The API server's own one never fails.
const LOCAL: usize = 0;
const LEADER: usize = 1;
const FOLLOWER: usize = 2;

/// Writes and reads alternate. The fault begins after the first few.
const REQUESTS: u32 = 180;
const REQUESTS_BEFORE: u32 = 20;
const REQUEST_INTERVAL: Duration = Duration::from_millis(50);
/// Time in which the API server connects to a member that is back.
const RECONNECT_TIME: Duration = Duration::from_secs(3);

#[derive(Clone, Copy)]
enum Fault {
    Stop,
    Kill,
    /// SIGSTOP: the member falls silent, and none of its connections is reset.
    PowerCut,
    HungDisk,
}

const FAULTS: [(Fault, &str); 4] = [
    (Fault::Stop, "is stopped"),
    (Fault::Kill, "is killed"),
    (Fault::PowerCut, "loses power"),
    (Fault::HungDisk, "has a hung disk"),
];

/// Returns the victim, the fault and the title of each row.
fn cases() -> impl Iterator<Item = (usize, Fault, String)> {
    let of = |(victim, role)| FAULTS.map(|(fault, what)| (victim, fault, format!("{role} {what}")));
    [(LEADER, "the leader"), (FOLLOWER, "a follower")].into_iter().flat_map(of)
}

pub(super) fn compare(programs: [&ServerProgram<'_>; 2], kubernetes: &Path) -> Result<Table> {
    let mut titles = vec![format!("failed of {REQUESTS} requests, longest wait")];
    let mut columns = Vec::new();
    for (has_all, endpoints) in [(false, "local endpoint"), (true, "all endpoints")] {
        for program in programs {
            let title = format!("{}, {endpoints}", program.target.name());
            print::progress(&title);
            titles.push(title);
            let options = ServerOptions::new(MEMBERS, false);
            columns.push(program.run(options, |it| column(it.cluster_mut(), kubernetes, has_all))?);
        }
    }
    let aligns = [Align::Left].into_iter().chain(std::iter::repeat(Align::Right));
    let mut table = Table::new(&titles.iter().map(String::as_str).zip(aligns).collect::<Vec<_>>());
    for (index, (_, _, title)) in cases().enumerate() {
        table.row([title].into_iter().chain(columns.iter().map(|cells| cells[index].clone())));
    }
    Ok(table)
}

fn column(cluster: &mut Cluster, kubernetes: &Path, has_all: bool) -> Result<Vec<String>> {
    let local = vec![format!("--etcd-servers={}", cluster.node(LOCAL).endpoint())];
    let flags = if has_all { control_plane::store_flags(cluster) } else { local };
    let mut plane = ControlPlane::without_controllers(kubernetes, flags)?;
    let mut cells = Vec::new();
    for (victim, fault, title) in cases() {
        admin::block_on(cluster.wait_converged())?;
        admin::block_on(cluster.move_leader(LEADER))?;
        plane.wait_for("/readyz")?;
        thread::sleep(RECONNECT_TIME);
        let cell = measure(plane.api(), cluster, victim, fault)?;
        print::progress(&format!("  {title}: {cell}"));
        cells.push(cell);
    }
    Ok(cells)
}

fn measure(api: &ApiClient, cluster: &mut Cluster, victim: usize, fault: Fault) -> Result<String> {
    let (outcome, hung_disk) = send_requests(api, || inject(cluster, victim, fault))?;
    drop(hung_disk);
    if let Fault::PowerCut = fault {
        cluster.kill(victim)?;
    }
    cluster.start_all()?;
    Ok(format!("{}, {:.2} s", outcome.failed, outcome.longest.as_secs_f64()))
}

pub(super) struct Outcome {
    pub(super) failed: usize,
    pub(super) longest: Duration,
}

/// Calls `fault` after the first requests. Each has its own thread, so that one that waits does not hold back
/// the next.
pub(super) fn send_requests<T>(
    api: &ApiClient,
    fault: impl FnOnce() -> Result<T>,
) -> Result<(Outcome, T)> {
    thread::scope(|scope| {
        let requests = scope.spawn(|| {
            let mut pauses = Pauses::around(REQUEST_INTERVAL);
            let started = (0..REQUESTS).map(|number| {
                thread::sleep(pauses.draw());
                scope.spawn(move || request(api, number))
            });
            let started: Vec<_> = started.collect();
            started.into_iter().map(|it| it.join().expect("a panic ends the process")).collect()
        });
        thread::sleep(REQUESTS_BEFORE * REQUEST_INTERVAL);
        let injected = fault()?;

        let results: Vec<(bool, Duration)> = requests.join().expect("a panic ends the process");
        let failed = results.iter().filter(|(is_ok, _)| !is_ok).count();
        let longest = results.iter().map(|(_, took)| *took).max().unwrap_or_default();
        Ok((Outcome { failed, longest }, injected))
    })
}

fn inject(cluster: &mut Cluster, victim: usize, fault: Fault) -> Result<Option<FaultyDisk>> {
    match fault {
        Fault::Stop => cluster.stop(victim).map(|_| None),
        Fault::Kill => cluster.kill(victim).map(|()| None),
        Fault::PowerCut => cluster.pause(victim).map(|()| None),
        Fault::HungDisk => FaultyDisk::of(cluster.node(victim), DiskFault::Hangs).map(Some),
    }
}

/// Returns whether the request has succeeded within ten seconds, and its time.
fn request(api: &ApiClient, number: u32) -> (bool, Duration) {
    let began = Instant::now();
    let path = |resource| format!("/api/v1/namespaces/default/{resource}?timeout=10s");
    let response = match number % 2 {
        0 => api.get(&path("secrets")),
        _ => api.post(&path("configmaps"), &json!({"metadata": {"generateName": "written-"}})),
    };
    (response.is_ok(), began.elapsed())
}
