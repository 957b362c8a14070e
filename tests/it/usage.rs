//! The sums over prefixes, compared with the keys of a range, and their display by `kvctl du` and
//! `kvctl top`.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::process::{Command, Output, Stdio};
use std::time::Instant;

use harness::{
    Client, Cluster, ClusterOptions, Members, Node, Target, WAIT_TIMEOUT, has_etcd,
    workspace_binary,
};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
    RangeRequest, RequestOp, TxnRequest,
};
use proto::kvdpb::usage_client::UsageClient;
use proto::kvdpb::{PrefixUsage, PrefixesRequest, PrefixesResponse};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

/// Bytes that count for each version, in addition to its key and value.
const VERSION_BYTES: u64 = 24;

pub(crate) async fn sums(
    client: &Client,
    prefix: &str,
    depth: u32,
    written_after: i64,
) -> PrefixesResponse {
    let prefix = prefix.into();
    let request = PrefixesRequest { prefix, depth, written_after, ..Default::default() };
    UsageClient::new(client.channel.clone()).prefixes(request).await.unwrap().into_inner()
}

/// Checks that the sums of a member match its keys.
async fn check(client: &Client) {
    let all = RangeRequest {
        key: vec![0],
        range_end: vec![0],
        serializable: true,
        ..RangeRequest::default()
    };
    let range = client.kv.clone().range(all).await.unwrap().into_inner();
    let kvs: Vec<_> = range.kvs.iter().map(|kv| kv.parse().unwrap()).collect();
    for (prefix, depth) in [("", 3), ("/registry/", 1), ("/registry/pods/", 2), ("/registry/l", 0)]
    {
        let mut expected = BTreeMap::from([(Vec::new(), (0, 0))]);
        for kv in &kvs {
            let Some(name) = kv.key.strip_prefix(prefix.as_bytes()) else { continue };
            let ends = (1..name.len()).filter(|at| name[*at] == b'/').map(|at| at + 1);
            let ends = [0].into_iter().chain(ends).chain([name.len()]);
            for end in ends.take(depth as usize + 1) {
                let (keys, bytes) = expected.entry(name[..end].to_vec()).or_default();
                *keys += 1;
                *bytes += (kv.key.len() + kv.value.len()) as u64 + VERSION_BYTES;
            }
        }
        let response = sums(client, prefix, depth, 0).await;
        assert_eq!(response.omitted, 0);
        let reported = response.total.into_iter().chain(response.prefixes);
        let reported = reported.filter(|usage| usage.keys > 0 || usage.depth == 0);
        let reported: BTreeMap<_, _> =
            reported.map(|usage| (usage.name, (usage.keys, usage.live_bytes))).collect();
        assert_eq!(reported, expected, "{prefix}");
    }
}

fn key(random: &mut StdRng) -> Vec<u8> {
    let kind = ["pods", "leases", "events"][random.random_range(0..3)];
    let (namespace, name) = (random.random_range(0..4), random.random_range(0..40));
    format!("/registry/{kind}/ns-{namespace}/{name}").into_bytes()
}

fn put(random: &mut StdRng) -> PutRequest {
    let value = vec![b'v'; random.random_range(0..400)];
    PutRequest { key: key(random), value, ..PutRequest::default() }
}

fn delete(random: &mut StdRng) -> DeleteRangeRequest {
    let (key, mut range_end) = (key(random), Vec::new());
    if random.random_ratio(1, 4) {
        range_end = [&key[..], b"9"].concat();
    }
    DeleteRangeRequest { key, range_end, prev_kv: false }
}

async fn write_some(client: &mut Client, random: &mut StdRng) {
    for _ in 0..300 {
        match random.random_range(0..4) {
            0 => drop(client.kv.delete_range(delete(random)).await.unwrap()),
            1 => {
                let (put, delete) = (put(random), delete(random));
                // A transaction that deletes and puts the same key would be refused.
                let ops = match put.key >= delete.key && put.key <= [&delete.key[..], b"9"].concat()
                {
                    true => vec![Request::RequestPut(put)],
                    false => vec![Request::RequestPut(put), Request::RequestDeleteRange(delete)],
                };
                let op = |request| RequestOp { request: Some(request) };
                let success = ops.into_iter().map(op).collect();
                let txn = TxnRequest { success, ..TxnRequest::default() };
                client.kv.txn(txn).await.unwrap();
            }
            _ => drop(client.kv.put(put(random)).await.unwrap()),
        }
    }
}

/// Puts keys with a lease, and revokes it. An expiry is the same command.
async fn revoke_leased_keys(client: &mut Client) {
    let lease = LeaseGrantRequest { ttl: 3600, id: 0 };
    let lease = client.lease.lease_grant(lease).await.unwrap().into_inner().id;
    for name in 0..20 {
        let key = format!("/registry/leases/short/{name}").into_bytes();
        client.kv.put(PutRequest { key, lease, ..PutRequest::default() }).await.unwrap();
    }
    check(client).await;
    client.lease.lease_revoke(LeaseRevokeRequest { id: lease }).await.unwrap();
    assert_eq!(sums(client, "/registry/leases/short/", 0, 0).await.total.unwrap().keys, 0);
}

#[tokio::test]
#[ignore = "slow"]
async fn prefix_sums_match_all_keys_after_every_change() {
    let mut random = StdRng::seed_from_u64(7);
    let mut node = Node::start_one(Target::Kvd).unwrap();
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    for round in 0..3 {
        write_some(&mut client, &mut random).await;
        check(&client).await;
        if round == 0 {
            revoke_leased_keys(&mut client).await;
            check(&client).await;
        }
        let answer = client.kv.put(put(&mut random)).await.unwrap().into_inner();
        let revision = answer.header.unwrap().revision;
        let written = sums(&client, "", 0, revision - 1).await.total.unwrap();
        assert_eq!(written.writes, 1);
        if round == 1 {
            client.kv.compact(CompactionRequest { revision, physical: true }).await.unwrap();
            check(&client).await;
            assert_eq!(sums(&client, "", 0, 0).await.total.unwrap().history_bytes, 0);
        }
        // The sums are rebuilt, from rows or from the log.
        let before = sums(&client, "/registry/", 2, 0).await;
        match round {
            0 => node.kill().unwrap(),
            _ => drop(node.stop().unwrap()),
        }
        node.start_again().unwrap();
        client = Client::connect(&node.endpoint()).await.unwrap();
        // The sums cover what a member has applied. After a kill, it may still have to apply its
        // newest entries.
        let read = RangeRequest { key: "any".into(), ..RangeRequest::default() };
        client.kv.range(read).await.unwrap();
        let after = sums(&client, "/registry/", 2, 0).await;
        assert_eq!((after.total, after.prefixes), (before.total, before.prefixes));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn members_have_equal_prefix_sums_after_a_snapshot() {
    let options = ClusterOptions::stable(Target::Kvd, 3)
        .arg("--recent-bytes-max=1MiB")
        .arg("--snapshot-log-bytes=1MiB")
        .arg("--log-retention-bytes=0");
    let mut cluster = Cluster::start_with(options).unwrap_or_else(|error| panic!("{error:#}"));
    let mut random = StdRng::seed_from_u64(8);
    let leader = cluster.leader().await.unwrap();
    let absent = (leader + 1) % 3;
    let mut client = cluster.client(leader).await.unwrap();
    write_some(&mut client, &mut random).await;
    cluster.kill(absent).unwrap();
    // Write until the log has purged the entries that the member lacks. A snapshot is due after
    // twice the size of the data with its history, so that is kept small.
    let writer = tokio::spawn(async move {
        loop {
            let mut revision = 0;
            for number in 0..16 {
                let key = format!("/registry/pods/large/{}", number % 4).into();
                let value = vec![b'v'; 64 << 10];
                let put = PutRequest { key, value, ..PutRequest::default() };
                revision = client.kv.put(put).await.unwrap().into_inner().header.unwrap().revision;
            }
            client.kv.compact(CompactionRequest { revision, physical: false }).await.unwrap();
        }
    });
    cluster.wait_purged_without(absent).await.unwrap();
    writer.abort();
    cluster.start_again(absent).unwrap();
    let installed = async || (cluster.snapshots_installed(absent) > 0).then_some(());
    cluster.wait("the member installs a snapshot", installed).await.unwrap();
    cluster.wait_converged().await.unwrap();
    for member in cluster.member_indices() {
        check(&cluster.client(member).await.unwrap()).await;
    }
    // Each member removes compacted rows at its own pace.
    let same = async || {
        let mut seen: Vec<(Option<PrefixUsage>, Vec<PrefixUsage>)> = Vec::new();
        for member in cluster.member_indices() {
            let response = sums(&cluster.client(member).await.ok()?, "", 3, 0).await;
            seen.push((response.total, response.prefixes));
        }
        seen.iter().all(|sums| *sums == seen[0]).then_some(())
    };
    cluster.wait("all have the same sums", same).await.unwrap();
}

/// Runs kvctl against a node.
fn kvctl(node: &Node, args: &[&str]) -> Output {
    let mut command = Command::new(workspace_binary("kvctl").unwrap());
    command.args(args).args(["--endpoints", &node.endpoint()]).output().unwrap()
}

fn stdout(output: &Output) -> &str {
    assert!(output.status.success(), "{output:?}");
    std::str::from_utf8(&output.stdout).unwrap()
}

async fn put_few(node: &Node) -> Client {
    let client = Client::connect(&node.endpoint()).await.unwrap();
    for (key, bytes) in [("pods/a/1", 500), ("pods/b/1", 700), ("leases/x", 20), ("leases/y", 20)] {
        let put = PutRequest {
            key: format!("/registry/{key}").into_bytes(),
            value: vec![b'v'; bytes],
            ..PutRequest::default()
        };
        client.kv.clone().put(put).await.unwrap();
    }
    client
}

#[tokio::test]
async fn du_shows_the_levels_where_names_differ() {
    let node = Node::start_one(Target::Kvd).unwrap();
    put_few(&node).await;
    assert_eq!(
        stdout(&kvctl(&node, &["du"])),
        "  SIZE  HISTORY  KEYS   SHARE  PREFIX
1.3 kB      0 B     2   91.2%  /registry/pods/
 124 B      0 B     2    8.8%  /registry/leases/
1.4 kB      0 B     4  100.0%  total
"
    );
    let deeper = kvctl(&node, &["du", "/registry/p", "--depth=2", "--limit", "2", "-w", "json"]);
    let json: serde_json::Value = serde_json::from_str(stdout(&deeper)).unwrap();
    let names = json["prefixes"].as_array().unwrap().iter().map(|row| row["prefix"].clone());
    assert_eq!(names.collect::<Vec<_>>(), ["/registry/pods/", "/registry/pods/b/"]);
    assert_eq!((&json["total"]["keys"], &json["omitted"]), (&2.into(), &1.into()));
    assert_eq!(kvctl(&node, &["du", "-w", "fields"]).status.code(), Some(4));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn top_shows_write_rates() {
    let node = Node::start_one(Target::Kvd).unwrap();
    let mut client = put_few(&node).await;
    let writer = tokio::spawn(async move {
        loop {
            let (key, value) = (b"/registry/leases/y".to_vec(), vec![b'v'; 20]);
            client.kv.put(PutRequest { key, value, ..PutRequest::default() }).await.unwrap();
        }
    });
    let args = ["top", "--once", "--interval=200ms", "-w", "json"];
    // One slow sync can last for a whole interval.
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let json = loop {
        let json: serde_json::Value = serde_json::from_str(stdout(&kvctl(&node, &args))).unwrap();
        if json["prefixes"][0]["writes_per_second"].as_f64() > Some(0.0) {
            break json;
        }
        assert!(Instant::now() < deadline, "no interval has a write: {json}");
    };
    writer.abort();
    let (first, last) = (&json["prefixes"][0], &json["prefixes"][1]);
    assert_eq!(
        (&first["prefix"], &last["prefix"]),
        (&"/registry/leases/".into(), &"/registry/pods/".into())
    );
    assert_eq!(last["writes_per_second"], 0.0);
    let rate = first["writes_per_second"].as_f64().unwrap();
    // 18 bytes for the key, 20 for the value, and [`VERSION_BYTES`].
    let bytes = first["written_bytes_per_second"].as_f64().unwrap();
    assert!((bytes / rate - 62.0).abs() < 0.01, "{bytes} / {rate}");
    let plain = kvctl(&node, &["top", "--once", "--interval=100ms"]);
    assert!(stdout(&plain).starts_with("WRITES/S  BYTES/S "), "{plain:?}");
}

/// Reads until these words appear, and returns everything that was read.
fn wait_for(output: &mut impl Read, words: &str) -> String {
    let (mut seen, mut buffer) = (Vec::new(), [0; 4096]);
    loop {
        let text = String::from_utf8_lossy(&seen).into_owned();
        if text.contains(words) {
            return text;
        }
        let length = output.read(&mut buffer).unwrap();
        assert!(length > 0, "no {words:?} in {text}");
        seen.extend(&buffer[..length]);
    }
}

#[tokio::test]
async fn top_restores_the_terminal() {
    let node = Node::start_one(Target::Kvd).unwrap();
    put_few(&node).await;
    let kvctl = workspace_binary("kvctl").unwrap();
    let line = format!(
        "trap : INT; stty -a; {} top --interval=100ms --endpoints {}; echo ended $?; stty -a",
        kvctl.display(),
        node.endpoint()
    );
    // The key q and Ctrl-C end the program, and Ctrl-\ does not.
    for key in [&b"q"[..], b"\x03", b"\x1cq"] {
        let mut terminal = Command::new("script")
            .args(["-qec", &line, "/dev/null"])
            .env("SHELL", "/bin/sh")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let (mut keyboard, mut screen) =
            (terminal.stdin.take().unwrap(), terminal.stdout.take().unwrap());
        let shown = wait_for(&mut screen, "/registry/leases/");
        let (before, shown) = shown.split_once("\x1b[?1049h").unwrap();
        assert!(shown.contains("q quits"), "{shown}");
        keyboard.write_all(key).unwrap();
        let mut rest = String::new();
        screen.read_to_string(&mut rest).unwrap();
        let (_, after) = rest.split_once("\x1b[?25h\x1b[?1049l").unwrap();
        let after = after.split_once("ended 0\r\n").unwrap_or_else(|| panic!("{after}")).1;
        assert_eq!(after, before);
        terminal.wait().unwrap();
    }
}

/// etcd has no sums. The output has only the numbers that kvctl can compute, and a note on the
/// missing ones.
#[tokio::test]
async fn du_counts_the_keys_of_an_etcd() {
    if !has_etcd() {
        return;
    }
    let node = Node::start_one(Target::Etcd).unwrap();
    put_few(&node).await;
    let du = kvctl(&node, &["du"]);
    assert_eq!(
        stdout(&du),
        "KEYS   SHARE  PREFIX
   2   50.0%  /registry/leases/
   2   50.0%  /registry/pods/
   4  100.0%  total
"
    );
    let note = String::from_utf8(du.stderr).unwrap();
    assert!(note.contains("counting its keys instead") && note.lines().count() == 1);
    let top = kvctl(&node, &["top", "--once"]);
    assert_eq!((top.status.code(), top.stdout.len()), (Some(1), 0));
    let stderr = String::from_utf8(top.stderr).unwrap();
    assert!(
        stderr.contains("does not report write statistics") && stderr.lines().count() == 1,
        "{stderr}"
    );
}
