//! The quota of one member: the requests that it refuses, and the ways to get below it. As in etcd,
//! no put succeeds at the quota. But the alarm ends by itself when there is space, unless
//! `--strict-etcd-quota` is given.

use std::time::{Duration, Instant};

use harness::{Client, Node, NodeOptions, Target, WAIT_TIMEOUT};
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, CompactionRequest, DeleteRangeRequest, LeaseGrantRequest,
    LeaseRevokeRequest, PutRequest, RequestOp, StatusRequest, TxnRequest,
};
use tokio::task::JoinSet;
use tonic::{Code, Status};

const QUOTA: usize = 1 << 20;
/// About fifteen of these values fit.
const VALUE_BYTES: usize = 64 << 10;
/// The error of a write that has waited too long for a compaction.
const TOO_MANY: &str = "etcdserver: too many requests";

struct Server {
    node: Node,
    client: Client,
}

impl Server {
    async fn start(args: &[&str]) -> Self {
        let mut options =
            NodeOptions::new(Target::Kvd).arg(format!("--quota-backend-bytes={QUOTA}"));
        for arg in args {
            options = options.arg(*arg);
        }
        let node = Node::start(options).unwrap();
        let client = Client::connect(&node.endpoint()).await.unwrap();
        Self { node, client }
    }

    async fn put(&mut self, key: &str, bytes: usize) -> Result<i64, Status> {
        let put = PutRequest { key: key.into(), value: vec![b'v'; bytes], ..Default::default() };
        let answer = self.client.kv.put(put).await?.into_inner();
        Ok(answer.header.unwrap().revision)
    }

    /// Puts keys until one is refused. Returns the number of keys.
    async fn fill(&mut self) -> usize {
        let mut keys = 0;
        loop {
            match self.put(&format!("key/{keys}"), VALUE_BYTES).await {
                Ok(_) => keys += 1,
                Err(status) => {
                    assert_no_space(&status);
                    return keys;
                }
            }
            assert!(keys < 2 * QUOTA / VALUE_BYTES, "the quota is never reached");
        }
    }

    async fn delete(&mut self, key: &str) {
        let delete = DeleteRangeRequest { key: key.into(), ..Default::default() };
        self.client.kv.delete_range(delete).await.unwrap();
    }

    /// Compacts the whole history.
    async fn compact(&mut self) {
        let status = self.client.maintenance.status(StatusRequest {}).await.unwrap().into_inner();
        let revision = status.header.unwrap().revision;
        let compaction = CompactionRequest { revision, physical: true };
        self.client.kv.compact(compaction).await.unwrap();
    }

    async fn alarms(&mut self) -> Vec<AlarmMember> {
        let list = self.client.maintenance.alarm(AlarmRequest::default()).await.unwrap();
        list.into_inner().alarms
    }

    async fn wait_logged(&self, line: &str) {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while !self.node.log().contains(line) {
            assert!(Instant::now() < deadline, "{line} is not in the log:\n{}", self.node.log());
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    async fn wait_no_alarm(&mut self) {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while !self.alarms().await.is_empty() {
            assert!(Instant::now() < deadline, "the alarm never ends");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

fn assert_no_space(status: &Status) {
    let expected = "etcdserver: mvcc: database space exceeded";
    assert_eq!((status.code(), status.message()), (Code::ResourceExhausted, expected));
}

/// Leases take memory for their whole TTL, which the client chooses.
#[tokio::test]
#[ignore = "slow"]
async fn leases_count_towards_the_quota_until_they_end() {
    let mut server = Server::start(&[]).await;
    let (mut granted, mut refused) = (Vec::new(), None);
    while refused.is_none() {
        let mut grants = JoinSet::new();
        for _ in 0..100 {
            let mut lease = server.client.lease.clone();
            let grant = LeaseGrantRequest { ttl: 9_000_000_000, id: 0 };
            grants.spawn(async move { lease.lease_grant(grant).await });
        }
        for answer in grants.join_all().await {
            match answer {
                Ok(answer) => granted.push(answer.get_ref().id),
                Err(status) => refused = Some(status),
            }
        }
        assert!(granted.len() < QUOTA / 100, "the quota is never reached");
    }
    assert_no_space(&refused.unwrap());
    assert!(granted.len() > QUOTA / 400, "{} leases", granted.len());
    let status = server.client.maintenance.status(StatusRequest {}).await.unwrap().into_inner();
    assert!(status.db_size_in_use as usize > QUOTA * 9 / 10, "{}", status.db_size_in_use);
    assert_no_space(&server.put("key", 1).await.unwrap_err());
    for id in granted.drain(..granted.len() / 4) {
        server.client.lease.lease_revoke(LeaseRevokeRequest { id }).await.unwrap();
    }
    server.wait_no_alarm().await;
    server.put("key", 1).await.unwrap();
}

#[tokio::test]
async fn puts_are_refused_at_the_quota_until_space_is_freed() {
    let mut server = Server::start(&[]).await;
    let lease = LeaseGrantRequest { ttl: 600, id: 7 };
    server.client.lease.lease_grant(lease).await.unwrap();
    let keys = server.fill().await;
    let used = keys * VALUE_BYTES;
    assert!((QUOTA - 2 * VALUE_BYTES..QUOTA).contains(&used), "{keys} keys");

    server.wait_logged("90 % of the quota is used").await;

    let status = server.client.maintenance.status(StatusRequest {}).await.unwrap().into_inner();
    let member_id = status.header.unwrap().member_id;
    let alarm = AlarmMember { member_id, alarm: AlarmType::Nospace.into() };
    assert_eq!(server.alarms().await, [alarm]);
    assert_eq!(status.db_size_quota, QUOTA as i64);
    assert!(status.db_size_in_use as usize > used && (status.db_size_in_use as usize) < QUOTA);
    assert_eq!(status.errors, [format!("memberID:{member_id} alarm:NOSPACE")]);

    assert_no_space(&server.put("new", 0).await.unwrap_err());
    // The old version would stay in the history.
    for bytes in [VALUE_BYTES + 1, VALUE_BYTES, 1, 0] {
        assert_no_space(&server.put("key/0", bytes).await.unwrap_err());
    }
    let lease = LeaseGrantRequest { ttl: 600, id: 8 };
    assert_no_space(&server.client.lease.lease_grant(lease).await.unwrap_err());

    server.client.lease.lease_revoke(LeaseRevokeRequest { id: 7 }).await.unwrap();
    server.delete("key/1").await;
    server.delete("key/2").await;
    assert_eq!(server.alarms().await, [alarm]);
    server.compact().await;
    server.wait_no_alarm().await;
    server.put("new", VALUE_BYTES).await.unwrap();

    server.wait_logged("database size is below the quota again").await;
}

/// A compaction answers before the old versions are removed. The next put waits for that instead of
/// raising an alarm.
#[tokio::test]
#[ignore = "slow"]
async fn a_put_can_use_the_space_freed_by_a_compaction() {
    let mut server = Server::start(&[]).await;
    for _ in 0..4 * QUOTA / VALUE_BYTES {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        let revision = loop {
            match server.put("state", VALUE_BYTES * 7).await {
                Err(status) if status.message() == TOO_MANY && Instant::now() < deadline => {}
                result => break result.unwrap(),
            }
        };
        let compaction = CompactionRequest { revision, physical: false };
        server.client.kv.compact(compaction).await.unwrap();
    }
    assert_eq!(server.alarms().await, []);
}

#[tokio::test]
async fn a_slow_compaction_raises_no_alarm() {
    let slow = ["--compaction-batch-limit=1", "--compaction-sleep-interval=1h"];
    let mut server = Server::start(&slow).await;
    let mut revision = 0;
    for key in (0..7).chain(0..7) {
        revision = server.put(&format!("key/{key}"), VALUE_BYTES).await.unwrap();
    }
    server.client.kv.compact(CompactionRequest { revision, physical: false }).await.unwrap();
    let refused = server.put("large", 5 * VALUE_BYTES).await.unwrap_err();
    assert_eq!(refused.message(), TOO_MANY);
    assert_eq!(server.alarms().await, []);

    // An active alarm decides the error.
    let (action, alarm) = (AlarmAction::Activate.into(), AlarmType::Nospace.into());
    server.client.maintenance.alarm(AlarmRequest { action, member_id: 1, alarm }).await.unwrap();
    assert_no_space(&server.put("large", 5 * VALUE_BYTES).await.unwrap_err());
}

/// Like a device that reports its state.
#[tokio::test]
async fn the_versions_of_one_key_stay_below_the_quota() {
    let mut server = Server::start(&[]).await;
    let mut written = 0;
    let refused = loop {
        match server.put("state", VALUE_BYTES).await {
            Ok(_) => written += VALUE_BYTES,
            Err(status) => break status,
        }
        assert!(written < QUOTA, "the quota is exceeded");
    };
    assert_no_space(&refused);
    assert_eq!(server.alarms().await.len(), 1);
    server.wait_logged("old revisions use 75 % of the quota and are not compacted").await;
    let revision = 1 + written / VALUE_BYTES;
    server
        .wait_logged(&format!("new leases are rejected; run 'kvctl compaction {revision}'"))
        .await;
    server.compact().await;
    server.wait_no_alarm().await;
    server.put("state", VALUE_BYTES).await.unwrap();
}

/// Concurrent writers share the remaining space. Two client runtimes may both take the last of it.
#[tokio::test]
async fn concurrent_writers_stay_below_the_quota() {
    let server = Server::start(&[]).await;
    let mut writers = JoinSet::new();
    for writer in 0..40 {
        let mut client = server.client.clone();
        writers.spawn(async move {
            let key = format!("key/{writer}").into_bytes();
            let put = PutRequest { key, value: vec![b'v'; VALUE_BYTES], ..Default::default() };
            client.kv.put(put).await.is_ok()
        });
    }
    let written = writers.join_all().await.into_iter().filter(|written| *written).count();
    assert!(written > 0 && written * VALUE_BYTES <= QUOTA + VALUE_BYTES, "{written} writers");
}

/// Each transaction may put a value, but its condition selects the empty branch.
#[tokio::test]
async fn proposals_that_add_nothing_raise_no_alarm() {
    let mut server = Server::start(&["--strict-etcd-quota"]).await;
    let put = PutRequest { key: "k".into(), value: vec![b'v'; QUOTA / 3], ..Default::default() };
    let failure = vec![RequestOp { request: Some(Request::RequestPut(put)) }];
    let mut writers = JoinSet::new();
    for _ in 0..40 {
        let (mut client, failure) = (server.client.clone(), failure.clone());
        writers.spawn(async move { client.kv.txn(TxnRequest { failure, ..<_>::default() }).await });
    }
    for status in writers.join_all().await.into_iter().filter_map(Result::err) {
        assert_eq!(status.message(), TOO_MANY);
    }
    assert_eq!(server.alarms().await, []);
}

/// The API server of Kubernetes stores the revision of a compaction before it compacts.
#[tokio::test]
#[ignore = "slow"]
async fn kubernetes_can_compact_at_the_quota_and_on_a_full_disk() {
    let mut server = Server::start(&[]).await;
    let put = |key: &str, revision: i64| {
        let put = PutRequest {
            key: key.into(),
            value: revision.to_string().into_bytes(),
            ..Default::default()
        };
        TxnRequest {
            success: vec![RequestOp { request: Some(Request::RequestPut(put)) }],
            ..Default::default()
        }
    };
    server.client.kv.txn(put("compact_rev_key", 10)).await.unwrap();
    server.fill().await;
    assert_no_space(&server.client.kv.txn(put("key/0", 11)).await.unwrap_err());
    server.client.kv.txn(put("compact_rev_key", 11)).await.unwrap();

    // The data is far beyond the quota, as it is after the deletion of many keys.
    server.node.stop().unwrap();
    server.node.options_mut().args = vec![format!("--quota-backend-bytes={}", QUOTA / 2)];
    server.node.start_again().unwrap();
    server.client = Client::connect(&server.node.endpoint()).await.unwrap();
    let mut admitted = 0;
    while server.client.kv.txn(put("compact_rev_key", 12)).await.is_ok() {
        admitted += 1;
        assert!(admitted < 300, "the announcements have no limit");
    }
    assert!(admitted > 200, "{admitted} announcements were admitted");
    server.compact().await;
    server.client.kv.txn(put("compact_rev_key", 13)).await.unwrap();

    let mut server = Server::start(&["--disk-reserve-bytes=1000000TiB"]).await;
    server.wait_logged("disk is nearly full").await;
    assert_no_space(&server.client.kv.txn(put("key/0", 11)).await.unwrap_err());
    server.client.kv.txn(put("compact_rev_key", 11)).await.unwrap();
}

#[tokio::test]
async fn a_larger_quota_or_none_ends_the_alarm_at_the_next_start() {
    for quota in [4 * QUOTA as i64, -1] {
        let mut server = Server::start(&[]).await;
        server.fill().await;
        assert_eq!(server.alarms().await.len(), 1);
        server.node.stop().unwrap();
        server.node.options_mut().args = vec![format!("--quota-backend-bytes={quota}")];
        server.node.start_again().unwrap();
        server.client = Client::connect(&server.node.endpoint()).await.unwrap();
        server.wait_no_alarm().await;
        server.put("new", VALUE_BYTES).await.unwrap();
    }
}

#[tokio::test]
async fn a_manual_alarm_does_not_end_by_itself() {
    let mut server = Server::start(&[]).await;
    server.put("key", VALUE_BYTES).await.unwrap();
    let status = server.client.maintenance.status(StatusRequest {}).await.unwrap().into_inner();
    let member_id = status.header.unwrap().member_id;
    let (action, alarm) = (AlarmAction::Activate.into(), AlarmType::Nospace.into());
    let raise = AlarmRequest { action, member_id, alarm };
    let disarm = AlarmRequest { action: AlarmAction::Deactivate.into(), ..raise };
    server.client.maintenance.alarm(raise).await.unwrap();
    assert_no_space(&server.put("key", VALUE_BYTES).await.unwrap_err());
    // The second warning shows that the member has checked its quota three times in the meantime:
    // with little space, with more, and with little again.
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while server.node.log().matches("80 % of the quota is used").count() < 2 {
        assert!(Instant::now() < deadline, "it warns no more:\n{}", server.node.log());
        assert_eq!(server.alarms().await.len(), 1);
        server.client.maintenance.alarm(disarm).await.unwrap();
        for _ in 0..QUOTA * 85 / 100 / VALUE_BYTES {
            server.put("key", VALUE_BYTES).await.unwrap();
        }
        server.client.maintenance.alarm(raise).await.unwrap();
        tokio::time::sleep(Duration::from_millis(200)).await;
        server.compact().await;
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    assert_eq!(server.alarms().await.len(), 1);
    assert_no_space(&server.put("new", 1).await.unwrap_err());
}

#[tokio::test]
async fn with_strict_etcd_quota_alarms_must_be_disarmed() {
    let mut server = Server::start(&["--strict-etcd-quota"]).await;
    server.fill().await;
    for bytes in [VALUE_BYTES, 1, 0] {
        assert_no_space(&server.put("key/0", bytes).await.unwrap_err());
    }
    server.delete("key/1").await;
    server.delete("key/2").await;
    server.compact().await;
    // There is space, but no put succeeds until the alarm is disarmed.
    let alarms = server.alarms().await;
    assert_eq!(alarms.len(), 1);
    assert_no_space(&server.put("key/0", 1).await.unwrap_err());
    let AlarmMember { member_id, alarm } = alarms[0];
    let disarm = AlarmRequest { action: AlarmAction::Deactivate.into(), member_id, alarm };
    server.client.maintenance.alarm(disarm).await.unwrap();
    server.put("new", VALUE_BYTES).await.unwrap();
}
