//! A member whose disk stalls goes on serving its own clients. Each stall lasts until they have their answers.

use harness::machine_faults::{DiskFault, FaultyDisk};
use harness::{DiskImage, Node};
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{CompactionRequest, LeaseGrantRequest, WatchCreateRequest, WatchRequest};
use tokio_stream::StreamExt as _;

use super::*;
use crate::monitor::kvctl;

const STALLED: usize = 0;

/// Puts, reads and watches a key, and renews a lease, one request after the other.
async fn use_all_services(client: &mut Client, rounds: usize) -> Result<(), Status> {
    let lease =
        client.lease.lease_grant(LeaseGrantRequest { ttl: 600, id: 0 }).await?.into_inner().id;
    let create = WatchCreateRequest { key: "key".into(), ..WatchCreateRequest::default() };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = tokio_stream::once(create).chain(tokio_stream::pending());
    let mut watch = client.watch.watch(requests).await?.into_inner();
    assert!(watch.message().await?.unwrap().created);

    for round in 0..rounds {
        put_once(client, "key", &round.to_string()).await?;
        assert_eq!(get_once(client, "key").await?, Some(round.to_string()));
        assert_eq!(watch.message().await?.unwrap().events.len(), 1);
        assert_eq!(client.keep_alive(vec![lease]).await.remove(0)?.ttl, 600);
    }
    Ok(())
}

async fn assert_serves(cluster: &Cluster, rounds: usize, when: &str) {
    let served =
        async { use_all_services(&mut cluster.client(STALLED).await.unwrap(), rounds).await };
    let result = tokio::time::timeout(WAIT_TIMEOUT, served).await;
    assert!(matches!(result, Ok(Ok(()))), "{when}: {result:?}\n{}", cluster.log_tails());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_follower_serves_its_clients_and_gets_their_writes_back_after_a_crash() {
    if !FaultyDisk::is_possible() {
        return;
    }
    let mut cluster = start_with(ClusterOptions::stable(Target::Kvd, 3));
    cluster.move_leader(1).await.unwrap();
    put(&cluster, STALLED, "key", "before").await;
    let hung = FaultyDisk::of(cluster.node(STALLED), DiskFault::Hangs).unwrap();
    assert_serves(&cluster, 100, "with a hung disk").await;
    let is_reported =
        async || kvctl(&cluster, "doctor").contains("has synced nothing").then_some(());
    cluster.wait("doctor reports the disk", is_reported).await.unwrap();

    cluster.node(STALLED).signal(rustix::process::Signal::KILL).unwrap();
    drop(hung);
    cluster.wait_exit(STALLED).unwrap();
    cluster.start_again(STALLED).unwrap();
    assert_eq!(get(&cluster, STALLED, "key").await.as_deref(), Some("99"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn no_write_is_acknowledged_while_two_disks_hang() {
    if !FaultyDisk::is_possible() {
        return;
    }
    let cluster = start_with(ClusterOptions::stable(Target::Kvd, 3));
    cluster.move_leader(1).await.unwrap();
    put(&cluster, STALLED, "key", "before").await;
    let _hung =
        [STALLED, 2].map(|member| FaultyDisk::of(cluster.node(member), DiskFault::Hangs).unwrap());
    try_put(&mut cluster.client(STALLED).await.unwrap(), "key", "unsynced").await.unwrap_err();
    assert_eq!(get(&cluster, STALLED, "key").await.as_deref(), Some("before"));
}

#[derive(Clone, Copy, Debug)]
enum Work {
    NextSegment,
    Checkpoint,
    Snapshot,
    Backup,
}

impl Work {
    fn is_under_way(self, node: &Node) -> bool {
        let list = |folder: &str| {
            let entries = fs::read_dir(format!("/proc/{}/{folder}", node.pid().unwrap())).unwrap();
            entries.flatten().map(|entry| entry.path())
        };
        let has_thread = |name_and_state: &str| {
            let mut threads =
                list("task").filter_map(|task| fs::read_to_string(task.join("stat")).ok());
            threads.any(|stat| stat.contains(name_and_state))
        };
        let mut open_files = list("fd").filter_map(|descriptor| fs::read_link(descriptor).ok());
        // The state D is that of a thread which waits for the disk.
        match self {
            Self::NextSegment => has_thread("(kvd-log-prep) D"),
            Self::Checkpoint => has_thread("(kvd-keeper) D") || has_thread("(kvd-sled) D"),
            Self::Snapshot => has_thread("(kvd-snapshot) D"),
            Self::Backup => open_files.any(|path| path.iter().any(|part| part == "backups")),
        }
    }

    /// Writes until the member begins this work.
    async fn provoke(self, cluster: &Cluster) {
        let value = "x".repeat(64 << 10);
        let write = async {
            loop {
                let revision = put(cluster, STALLED, "ballast", &value).await;
                // Keeps the snapshots and backups small.
                if revision % 32 == 0 {
                    let request = CompactionRequest { revision, physical: false };
                    cluster.client(STALLED).await.unwrap().kv.compact(request).await.unwrap();
                }
            }
        };
        let begun = async {
            let mut ticks = tokio::time::interval(Duration::from_millis(2));
            while !self.is_under_way(cluster.node(STALLED)) {
                ticks.tick().await;
            }
        };
        tokio::select! {
            () = write => {}
            begun = tokio::time::timeout(5 * WAIT_TIMEOUT, begun) => begun.expect("the work begins"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_member_serves_while_its_disk_is_frozen_in_the_middle_of_other_work() {
    if !DiskImage::is_supported() {
        return harness::skip("needs root and loop devices");
    }
    let dir = tempfile::tempdir().unwrap();
    let image = DiskImage::create(dir.path()).unwrap();
    fs::create_dir(image.mount().join("backups")).unwrap();
    let mut cluster = Cluster::prepare(ClusterOptions::stable(Target::Kvd, 3)).unwrap();
    cluster.node_mut(STALLED).options_mut().args.extend([
        format!("--data-dir={}/data", image.mount().display()),
        format!("--backup-to={}/backups", image.mount().display()),
        "--backup-every=2s".to_owned(),
        "--recent-bytes-max=1MiB".to_owned(),
        "--snapshot-log-bytes=1MiB".to_owned(),
    ]);
    cluster.start_all().unwrap();
    put(&cluster, STALLED, "old", "checkpointed").await;

    for (leader, role) in [(1, "follower"), (STALLED, "leader")] {
        for work in [Work::NextSegment, Work::Checkpoint, Work::Snapshot, Work::Backup] {
            // The work may end before the freeze takes hold.
            for attempt in 1.. {
                assert!(attempt <= 100, "no freeze has hit the {role} in {work:?}");
                // A new term, so that the freezes do not add up to a slow disk.
                cluster.move_leader(2).await.unwrap();
                cluster.move_leader(leader).await.unwrap();
                put(&cluster, STALLED, "key", "before").await;
                work.provoke(&cluster).await;
                let _freeze = image.freeze().unwrap();
                assert_serves(&cluster, 3, &format!("the {role} in {work:?}")).await;
                assert_eq!(get(&cluster, STALLED, "old").await.as_deref(), Some("checkpointed"));
                if work.is_under_way(cluster.node(STALLED))
                    && cluster.leader().await.unwrap() == leader
                {
                    break;
                }
            }
        }
    }
    cluster.wait_converged().await.unwrap();
}
