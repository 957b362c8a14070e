//! Takeovers and migrations of an etcd that has been in use: leftovers in its log, keys of the v2 API,
//! outdated member lists, alarms and damage. `kvd config check` has to predict each outcome.

use harness::http::HttpRequest;
use harness::{ClusterOptions, EXIT_PERMANENT, Members, system_program};
use pb::alarm_request::AlarmAction;

use super::takeover_of_several::{keys, spawn_as, switch, wait_log};
use super::*;

/// Starts Debian's etcd 3.4, if it is installed.
async fn old_etcd(members: usize, args: &[&str]) -> Option<Cluster> {
    let mut options = ClusterOptions::new(Target::Etcd, members);
    options.program = Some(system_program("etcd")?);
    // Links accept only connections from members, and the check is a process of its own.
    options.links = false;
    options.args = args.iter().map(ToString::to_string).collect();
    let cluster = Cluster::start_with(options).unwrap();
    cluster.leader().await.unwrap();
    Some(cluster)
}

/// Runs `kvd config check` with the flags of a running member. Returns whether it passes, and its report.
fn rehearse(cluster: &Cluster, member: usize) -> (bool, String) {
    rehearse_with(cluster, member, &[])
}

fn rehearse_with(cluster: &Cluster, member: usize, more_flags: &[String]) -> (bool, String) {
    let pid = cluster.node(member).pid().unwrap();
    let command_line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap();
    let output = Command::new(workspace_binary("kvd").unwrap())
        .args(["config", "check"])
        .args(command_line.split_terminator('\0').skip(1))
        .args(more_flags)
        .output()
        .unwrap();
    (output.status.success(), String::from_utf8(output.stdout).unwrap())
}

/// Returns the messages of `kvutl migrate`.
fn migrate(from: &str) -> String {
    succeed(&["migrate", "--from", from, "--data-dir=new"], tempfile::tempdir().unwrap().path())
}

fn database(cluster: &Cluster, member: usize) -> PathBuf {
    cluster.node(member).data_dir().join("member/snap/db")
}

/// Overwrites a text in the database of a stopped member, padded with blanks.
fn overwrite(cluster: &Cluster, member: usize, old: &str, new: &str) {
    let mut bytes = std::fs::read(database(cluster, member)).unwrap();
    let places: Vec<usize> =
        (0..bytes.len()).filter(|at| bytes[*at..].starts_with(old.as_bytes())).collect();
    assert!(!places.is_empty(), "the database has no {old}");
    for at in places {
        bytes[at..at + old.len()].copy_from_slice(format!("{new:0$}", old.len()).as_bytes());
    }
    std::fs::write(database(cluster, member), bytes).unwrap();
}

async fn put_everywhere(cluster: &Cluster, key: &str, value: &str) {
    let write = async || cluster.client(0).await.ok()?.kv.put(put(key, value, 0)).await.ok();
    cluster.wait("a write", write).await.unwrap();
    for member in cluster.member_indices() {
        keys(cluster, member).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rehearsal_notices_the_wrong_data_directory() {
    let Some(cluster) = old_etcd(1, &[]).await else { return };
    let mut of_etcd = old_etcd(1, &[]).await.unwrap();
    of_etcd.stop(0).unwrap();
    let mut of_kvd = Node::start_one(Target::Kvd).unwrap();
    of_kvd.stop().unwrap();

    for (dir, consequence) in [
        (cluster.node(0).dir().join("typo"), "kvd would start empty"),
        (of_etcd.node(0).data_dir(), "kvd would take over other data"),
        (of_kvd.data_dir(), "kvd would serve other data"),
    ] {
        let (passes, report) =
            rehearse_with(&cluster, 0, &[format!("--data-dir={}", dir.display())]);
        assert!(!passes && report.contains(consequence), "{report}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_checks_and_refused_requests_at_the_end_of_the_log_are_replayed() {
    let Some(mut cluster) = old_etcd(1, &[]).await else { return };
    put_everywhere(&cluster, "key", "value").await;
    let endpoint = cluster.endpoint(0);
    for (path, body, is_accepted) in [
        ("/v3/auth/user/add", r#"{"name":"root","password":"first"}"#, true),
        ("/v3/auth/user/grant", r#"{"user":"root","role":"root"}"#, true),
        ("/v3/auth/user/changepw", r#"{"name":"root","password":"secret"}"#, true),
        ("/v3/auth/user/add", r#"{"name":"root","password":"other"}"#, false),
        ("/v3/auth/user/add", r#"{"name":"","password":"other"}"#, false),
        ("/v3/auth/user/changepw", r#"{"name":"none","password":"other"}"#, false),
        ("/v3/auth/role/delete", r#"{"role":"none"}"#, false),
        ("/v3/kv/put", r#"{"key":"a2V5","lease":7}"#, false),
        ("/v3/kv/compaction", r#"{"revision":99}"#, false),
        ("/v3/auth/user/list", "{}", true),
        ("/v3/auth/enable", "{}", true),
    ] {
        let response = HttpRequest::post(&endpoint, path, body).send().unwrap();
        assert_eq!(response.status == 200, is_accepted, "{path} {body}");
    }
    HttpRequest::get(&endpoint, "/health").send().unwrap();

    let (passes, report) = rehearse(&cluster, 0);
    assert!(passes && report.contains("keys: 1,") && report.contains("Patroni"), "{report}");
    cluster.kill(0).unwrap();
    migrate(cluster.node(0).data_dir().to_str().unwrap());
    spawn_as(&mut cluster, 0, Target::Kvd);

    let log_in = async || cluster.client(0).await.ok()?.log_in("root", "secret").await.ok();
    let mut root = cluster.wait("a login", log_in).await.unwrap();
    assert_eq!(get(&mut root, "key").await.unwrap(), b"value");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_of_the_v2_api_are_named_and_left_behind_only_on_request() {
    // The keys are in the log first, and then in a Raft snapshot.
    for snapshots in ["--snapshot-count=1000", "--snapshot-count=1"] {
        let Some(mut cluster) = old_etcd(1, &["--enable-v2", snapshots]).await else { return };
        let endpoint = cluster.endpoint(0);
        let v2 = |method, key: &str| {
            let path = format!("/v2/keys/{key}");
            HttpRequest { method, ..HttpRequest::get(&endpoint, &path) }.send().unwrap().status
        };
        for (method, key, status) in [
            ("PUT", "empty?dir=true", 201),
            ("PUT", "expired?value=x&ttl=1", 201),
            ("PUT", "deleted?value=x", 201),
            ("DELETE", "deleted?prevValue=x", 200),
            ("PUT", "tree/a/b?value=x", 201),
            ("DELETE", "tree?recursive=true", 200),
            ("PUT", "refused?value=x&prevExist=true", 404),
            ("PUT", "pg/leader?value=x&ttl=9999", 201),
            ("PUT", "pg/config?value=x", 201),
            ("DELETE", "pg/leader?prevValue=y", 412),
            ("DELETE", "pg?dir=true", 403),
        ] {
            assert_eq!(v2(method, key), status, "{method} {key}");
        }
        let has_expired = async || (v2("GET", "expired") == 404).then_some(());
        cluster.wait("the expiry", has_expired).await.unwrap();
        put_everywhere(&cluster, "key", "value").await;

        let named = "2 keys of the v2 API (/pg/config, /pg/leader)";
        let (passes, report) = rehearse(&cluster, 0);
        assert!(!passes && report.contains(named), "{report}");
        assert!(migrate(&endpoint).contains("keys of the v2 API"));
        switch(&mut cluster, 0, Target::Kvd);
        assert_eq!(cluster.wait_exit(0).unwrap().code(), Some(EXIT_PERMANENT));
        assert!(cluster.log(0).contains(named), "{}", cluster.log(0));
        assert!(migrate(cluster.node(0).data_dir().to_str().unwrap()).contains(named));

        cluster.node_mut(0).options_mut().args.push("--discard-v2-keys".into());
        cluster.spawn(0).unwrap();
        assert_eq!(keys(&cluster, 0).await.len(), 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn voters_that_the_database_takes_for_learners_are_awaited() {
    let Some(mut cluster) = old_etcd(3, &[]).await else { return };
    put_everywhere(&cluster, "before", "value").await;
    cluster.stop(0).unwrap();
    for other in [1, 2] {
        let clients = format!(r#""clientURLs":["{}"]"#, cluster.endpoint(other));
        overwrite(&cluster, 0, &clients, r#""isLearner":true"#);
    }
    assert!(migrate(cluster.node(0).data_dir().to_str().unwrap()).contains("one of 3 members"));
    spawn_as(&mut cluster, 0, Target::Kvd);
    wait_log(&cluster, 0, "etcd still runs there").await;
    let write = async || cluster.client(1).await.ok()?.kv.put(put("meanwhile", "x", 0)).await.ok();
    cluster.wait("a write", write).await.unwrap();

    // The waiting member is found both directly and through etcd's member list.
    for asked in [0, 1] {
        let mut kvctl = Command::new(workspace_binary("kvctl").unwrap());
        kvctl.args(["status", "-w", "json", "--endpoints", &cluster.endpoint(asked)]);
        let names_the_others = async || {
            let report = String::from_utf8(kvctl.output().unwrap().stdout).unwrap();
            let parts = ["has not taken over from etcd yet: waiting for", "n2 (", "n3 ("];
            parts.iter().all(|part| report.contains(part)).then_some(report)
        };
        let report = cluster.wait("the status", names_the_others).await.unwrap();
        assert!(
            !report.replace("etcdctl member remove", "").contains(" member remove"),
            "{report}"
        );
    }

    for member in [1, 2] {
        switch(&mut cluster, member, Target::Kvd);
    }
    assert_eq!(keys(&cluster, 0).await.into_values().collect::<Vec<_>>(), ["before", "meanwhile"]);
    assert!(cluster.members().await.unwrap().iter().all(|member| !member.is_learner));
}

/// Returns a running etcd in which the first member has a flipped bit.
async fn etcd_with_damage(members: usize) -> Option<Cluster> {
    let mut cluster = old_etcd(members, &[]).await?;
    put_everywhere(&cluster, "account", "balance=1000").await;
    cluster.stop(0).unwrap();
    overwrite(&cluster, 0, "balance=1000", "balance=9000");
    cluster.start_again(0).unwrap();
    put_everywhere(&cluster, "later", "value").await;

    let (passes, report) = rehearse(&cluster, 0);
    assert!(!passes && report.contains("the members have different data"), "{report}");
    Some(cluster)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_damaged_copy_is_replaced_by_that_of_the_majority() {
    let Some(mut cluster) = etcd_with_damage(3).await else { return };
    for member in [0, 1, 2] {
        cluster.stop(member).unwrap();
        spawn_as(&mut cluster, member, Target::Kvd);
    }
    for member in [0, 1, 2] {
        keys(&cluster, member).await;
        let mut client = cluster.client(member).await.unwrap();
        assert_eq!(get(&mut client, "account").await.unwrap(), b"balance=1000");
        wait_log(&cluster, member, "etcd's data on n1 (").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn damage_to_leases_and_authentication_is_found() {
    for (sound, damaged) in [
        // The lease with ID 7, and its TTL.
        ("\x08\x07\x10\x7f", "\x08\x07\x10\x07"),
        ("authEnabled\x01", "authEnabled\x00"),
        ("readers", "leaders"),
    ] {
        let Some(mut cluster) = old_etcd(2, &["--election-timeout=3000"]).await else { return };
        let endpoint = cluster.endpoint(0);
        for (path, body) in [
            ("/v3/lease/grant", r#"{"ID":7,"TTL":127}"#),
            ("/v3/kv/put", r#"{"key":"a2V5","lease":7}"#),
            ("/v3/auth/role/add", r#"{"name":"readers"}"#),
            ("/v3/auth/user/add", r#"{"name":"root","password":"secret"}"#),
            ("/v3/auth/user/grant", r#"{"user":"root","role":"root"}"#),
            ("/v3/auth/enable", "{}"),
        ] {
            assert_eq!(HttpRequest::post(&endpoint, path, body).send().unwrap().status, 200);
        }
        let log_in = async || cluster.client(1).await.ok()?.log_in("root", "secret").await.ok();
        cluster.wait("a login at the other member", log_in).await.unwrap();

        for member in [1, 0] {
            cluster.stop(member).unwrap();
        }
        overwrite(&cluster, 0, sound, damaged);
        for member in [0, 1] {
            spawn_as(&mut cluster, member, Target::Kvd);
        }
        wait_log(&cluster, 0, "have different data").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn two_copies_that_differ_both_stay() {
    let Some(mut cluster) = etcd_with_damage(2).await else { return };
    for member in [0, 1] {
        cluster.stop(member).unwrap();
        spawn_as(&mut cluster, member, Target::Kvd);
    }
    for member in [0, 1] {
        wait_log(&cluster, member, "no majority shows which copy is sound").await;
        assert!(database(&cluster, member).is_file());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn of_the_alarms_only_corrupt_stops_a_takeover() {
    let Some(mut cluster) = old_etcd(3, &[]).await else { return };
    for (alarm, may_switch) in [(pb::AlarmType::Nospace, true), (pb::AlarmType::Corrupt, false)] {
        let action = AlarmAction::Activate.into();
        let request = pb::AlarmRequest { action, member_id: 7, alarm: alarm.into() };
        let raise = async || cluster.client(0).await.ok()?.maintenance.alarm(request).await.ok();
        cluster.wait("the alarm", raise).await.unwrap();

        let (passes, report) = rehearse(&cluster, 0);
        assert_eq!(passes, may_switch, "{report}");
        assert!(report.contains(&format!("a {} alarm", alarm.as_str_name())), "{report}");
    }
    switch(&mut cluster, 0, Target::Kvd);
    assert_eq!(cluster.wait_exit(0).unwrap().code(), Some(EXIT_PERMANENT));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_rehearsal_reads_a_database_that_is_being_written_and_leaves_no_files() {
    let Some(cluster) = old_etcd(1, &["--backend-batch-interval=5ms"]).await else { return };
    let mut client = cluster.client(0).await.unwrap();
    let batch = |number: usize| {
        let key = move |it| format!("{}/{it}", number % 40);
        (0..50).map(move |it| Request::RequestPut(put(key(it), vec![b'x'; 1000], 0)))
    };
    for number in 0..40 {
        write(&mut client, batch(number)).await;
    }
    let writer = tokio::spawn(async move {
        for number in 0..usize::MAX {
            let revision = write(&mut client, batch(number).take(2)).await;
            if number % 50 == 0 {
                let request = pb::CompactionRequest { revision, physical: false };
                client.kv.compact(request).await.unwrap();
            }
        }
    });

    for _ in 0..5 {
        let (passes, report) = rehearse(&cluster, 0);
        assert!(passes && report.contains("keys: 2000,"), "{report}");
    }
    assert!(!writer.is_finished());
    writer.abort();
    assert_eq!(std::fs::read_dir(cluster.node(0).data_dir()).unwrap().count(), 1);
}
