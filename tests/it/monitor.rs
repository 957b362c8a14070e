//! Notifications and the count of wear.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use harness::http::HttpRequest;
use harness::machine_faults::{DiskFault, FaultyDisk, WallClock};
use harness::{Cluster, ClusterOptions, Members, Target, skip, workspace_binary};
use serde_json::Value;

/// A request that a webhook has accepted.
#[derive(Clone, Debug)]
struct Post {
    /// The request line and the headers, in lower case.
    head: String,
    body: String,
}

/// A server for notifications.
#[derive(Clone, Default)]
pub(crate) struct Webhook {
    pub(crate) url: String,
    posts: Arc<Mutex<Vec<Post>>>,
    refuses: Arc<AtomicBool>,
}

impl Webhook {
    pub(crate) fn start() -> Webhook {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://user:s3cret@{}/s3cret", listener.local_addr().unwrap());
        let webhook = Webhook { url, ..Webhook::default() };
        let server = webhook.clone();
        std::thread::spawn(move || {
            listener.incoming().flatten().for_each(|it| drop(server.answer(&it)))
        });
        webhook
    }

    fn answer(&self, mut stream: &TcpStream) -> std::io::Result<()> {
        let (mut reader, mut head) = (BufReader::new(stream), String::new());
        while reader.read_line(&mut head)? > 2 {}
        let head = head.to_lowercase();
        let length =
            head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = String::new();
        reader.take(length.unwrap_or(0)).read_to_string(&mut body)?;
        let status = if self.refuses.load(Ordering::Relaxed) { 503 } else { 200 };
        if status == 200 {
            self.posts.lock().unwrap().push(Post { head, body });
        }
        let refusal = r#"{"error":"limit reached at /s3cret for dXNlcjpzM2NyZXQ="}"#;
        let reply = if status == 200 { "" } else { refusal };
        let headers = format!("content-length: {}\r\nconnection: close", reply.len());
        write!(stream, "HTTP/1.1 {status} -\r\n{headers}\r\n\r\n{reply}")
    }

    pub(crate) fn bodies(&self) -> String {
        self.posts.lock().unwrap().iter().map(|post| post.body.as_str()).collect()
    }

    /// Returns the notifications with this topic and member, each as `STATE SENDER`.
    fn about(&self, topic: &str, member: Option<u64>) -> Vec<String> {
        let posts = self.posts.lock().unwrap().clone();
        let member = member.map(|id| format!("{id:x}"));
        let messages = posts.iter().map(|post| serde_json::from_str::<Value>(&post.body).unwrap());
        let matching = messages
            .filter(|it| it["topic"] == topic && it["member"].as_str() == member.as_deref());
        matching
            .map(|it| {
                format!("{} {}", it["state"].as_str().unwrap(), it["sender"].as_str().unwrap())
            })
            .collect()
    }

    pub(crate) async fn wait_for(
        &self,
        cluster: &Cluster,
        topic: &str,
        member: Option<u64>,
        count: usize,
    ) {
        let arrived = async || (self.about(topic, member).len() >= count).then_some(());
        cluster.wait(&format!("{count} notifications about {topic}"), arrived).await.unwrap();
    }
}

pub(crate) fn start(members: usize, args: &[&str]) -> Cluster {
    let options = ClusterOptions { links: false, ..ClusterOptions::new(Target::Kvd, members) };
    Cluster::start_with(args.iter().fold(options, |all, arg| all.arg(*arg))).unwrap()
}

pub(crate) fn kvctl(cluster: &Cluster, line: &str) -> String {
    let mut command = Command::new(workspace_binary("kvctl").unwrap());
    command.arg(format!("--endpoints={}", cluster.endpoints().join(",")));
    let output = command.args(line.split(' ')).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

pub(crate) fn get(
    cluster: &Cluster,
    member: usize,
    path: &str,
    headers: &[(&str, &str)],
) -> (u16, String) {
    let endpoint = cluster.node(member).endpoint();
    let mut response = HttpRequest { headers, ..HttpRequest::get(&endpoint, path) }.send().unwrap();
    (response.status, response.text().unwrap())
}

pub(crate) async fn wait_for_page(cluster: &Cluster, member: usize, texts: &[&str]) -> String {
    let has_all = |page: &String| texts.iter().all(|text| page.contains(text));
    let page = async || Some(get(cluster, member, "/status", &[]).1).filter(has_all);
    cluster.wait(&format!("the page has {texts:?}"), page).await.unwrap()
}

/// Returns the indices with their member IDs, lowest ID first.
async fn by_id(cluster: &Cluster) -> Vec<(u64, usize)> {
    let mut members = Vec::new();
    for member in cluster.member_indices() {
        members.push((cluster.id(member).await.unwrap(), member));
    }
    members.sort_unstable();
    members
}

#[tokio::test]
#[ignore = "slow"]
async fn a_problem_and_its_end_are_sent_once_whichever_member_sends() {
    let webhook = Webhook::start();
    let mut cluster = start(3, &[&format!("--notify={}", webhook.url), "--notify-after=5s"]);
    let [(first_id, first), (_, second), (third_id, third)] = by_id(&cluster).await[..] else {
        panic!()
    };
    let notification = |state: &str, member: usize| format!("{state} n{}", member + 1);
    for member in cluster.member_indices() {
        let file = cluster.node(member).member_dir().join("notifications.json");
        let is_tested = async || {
            std::fs::read_to_string(&file).ok().filter(|it| it.contains("\"tested_url\":["))
        };
        cluster.wait("the test message is recorded", is_tested).await.unwrap();
    }

    cluster.kill(third).unwrap();
    webhook.wait_for(&cluster, "member", Some(third_id), 1).await;
    let file = cluster.node(second).member_dir().join("notifications.json");
    let is_recorded = async || {
        std::fs::read_to_string(&file).ok().filter(|it| it.contains(&third_id.to_string()))
    };
    cluster.wait("the second member records the problem", is_recorded).await.unwrap();
    // The sender dies, and with it the quorum.
    cluster.kill(first).unwrap();
    webhook.wait_for(&cluster, "member", Some(first_id), 1).await;
    assert_eq!(webhook.about("leader", None).last(), Some(&notification("problem", second)));

    // The first member is the sender again before the third one returns.
    for (member, id) in [(first, first_id), (third, third_id)] {
        cluster.start_again(member).unwrap();
        webhook.wait_for(&cluster, "member", Some(id), 2).await;
    }
    let is_resolved =
        async || webhook.about("leader", None).pop().filter(|it| it.starts_with("resolved"));
    cluster.wait("there is a leader", is_resolved).await.unwrap();
    let of_third = webhook.about("member", Some(third_id));
    assert_eq!(of_third, [notification("problem", first), notification("resolved", first)]);
    let of_first = webhook.about("member", Some(first_id));
    assert_eq!(of_first, [notification("problem", second), notification("resolved", first)]);
    assert_eq!(webhook.about("test", None).len(), 3);
}

/// The certificates of tests are valid for a day.
#[tokio::test]
#[ignore = "slow"]
async fn a_member_with_a_wrong_clock_reports_itself_and_not_a_lost_quorum() {
    let dir = tempfile::tempdir().unwrap();
    let Some(clock) = WallClock::new(dir.path()).unwrap() else {
        return skip("libfaketime is not installed");
    };
    let (webhook, of_others) = (Webhook::start(), Webhook::start());
    let options =
        ClusterOptions { links: false, peer_tls: true, ..ClusterOptions::new(Target::Kvd, 3) };
    let options = options.arg("--notify-after=5s").arg(format!("--notify={}", of_others.url));
    let mut cluster = Cluster::prepare(options).unwrap();
    let options = cluster.node_mut(2).options_mut();
    options.env.extend(clock.env());
    options.args.push(format!("--notify={}", webhook.url));
    cluster.start_all().unwrap();
    let id = cluster.id(2).await.unwrap();
    let has_text =
        |text: &str| webhook.posts.lock().unwrap().iter().any(|it| it.body.contains(text));

    // The connections of Raft stay open when the clock is set. After a restart there are none.
    clock.set("-3d").unwrap();
    let text = "n3 has a leader, but TLS with n1 and n2 fails: its certificate is not valid yet";
    cluster.wait(text, async || has_text(text).then_some(())).await.unwrap();
    cluster.kill(2).unwrap();
    // Before the first election, there was no leader indeed.
    let mut posts = std::mem::take(&mut *webhook.posts.lock().unwrap());
    posts.retain(|it| it.body.contains("the quorum is lost: ") && it.body.contains("certificate"));
    assert!(posts.is_empty(), "{posts:?}");
    std::fs::remove_file(cluster.node(2).member_dir().join("notifications.json")).ok();
    clock.set("+3d").unwrap();
    cluster.spawn(2).unwrap();
    let text = "n3 has no leader, and TLS with n1 and n2 fails: its certificate has expired";
    cluster.wait(text, async || has_text(text).then_some(())).await.unwrap();
    of_others.wait_for(&cluster, "member", Some(id), 1).await;
    assert!(has_text("check the clock of n3") && !has_text("the quorum is lost: "));
    assert!(!has_text("the cluster has no leader"), "{:?}", webhook.posts);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_full_quota_an_ending_certificate_and_a_worn_or_slow_card_are_sent() {
    let webhook = Webhook::start();
    // The certificates of tests end within a day.
    let options =
        ClusterOptions { links: false, peer_tls: true, ..ClusterOptions::new(Target::Kvd, 1) };
    let notify = format!("--notify={}", webhook.url);
    let args = [&notify, "--notify-after=1s", "--card-tbw=1", "--quota-backend-bytes=1000000"];
    let mut cluster =
        Cluster::start_with(args.into_iter().fold(options, ClusterOptions::arg)).unwrap();
    let id = cluster.id(0).await.unwrap();
    cluster.stop(0).unwrap();
    let worn = r#"{"newest":{"seconds":1,"bytes":900000000000},"earlier":[]}"#;
    std::fs::write(cluster.node(0).member_dir().join("wear.json"), worn).unwrap();
    cluster.start_again(0).unwrap();
    for key in 0..100 {
        assert_eq!(kvctl(&cluster, &format!("put {key} {}", "v".repeat(8500))), "OK\n");
    }
    let mut topics = vec![("quota", None), ("certificate", Some(id)), ("wear", Some(id))];
    if FaultyDisk::is_possible() {
        let slow = DiskFault::Slow(Duration::from_millis(300));
        let _disk = FaultyDisk::of(cluster.node(0), slow).unwrap();
        (0..5).for_each(|_| drop(kvctl(&cluster, "put key value")));
        topics.push(("slow-disk", Some(id)));
    }
    for (topic, member) in topics {
        webhook.wait_for(&cluster, topic, member, 1).await;
        assert_eq!(webhook.about(topic, member), ["problem n1"], "{topic}");
    }
}

#[tokio::test]
async fn a_revocation_list_that_cannot_be_read_is_sent_and_named_by_doctor() {
    let (webhook, dir) = (Webhook::start(), tempfile::tempdir().unwrap());
    let ca = harness::certs::CertificateAuthority::new(dir.path(), "ca").unwrap();
    let (own, list) =
        (ca.issue("own", &Default::default()).unwrap(), ca.revoke("list", &[]).unwrap());
    let args = [
        format!("--notify={}", webhook.url),
        "--notify-after=1s".to_owned(),
        format!("--cert-file={}", own.cert.display()),
        format!("--key-file={}", own.key.display()),
        format!("--trusted-ca-file={}", ca.cert.display()),
        format!("--client-crl-file={}", list.display()),
    ];
    let cluster = start(1, &args.each_ref().map(String::as_str));
    let member = Some(cluster.id(0).await.unwrap());
    assert!(!kvctl(&cluster, "doctor").contains("revocation list"));
    // No client connects with TLS, so the member has to look at the file by itself.
    std::fs::write(&list, "half").unwrap();
    let doctor = kvctl(&cluster, "doctor");
    let words = format!("cannot read its revocation list: {} is not a complete", list.display());
    assert!(doctor.contains(&words), "{doctor}");
    webhook.wait_for(&cluster, "revocation-list", member, 1).await;
    std::fs::remove_file(&list).unwrap();
    assert!(kvctl(&cluster, "doctor").contains("no such file"));
    ca.revoke("list", &[]).unwrap();
    webhook.wait_for(&cluster, "revocation-list", member, 2).await;
    assert!(!kvctl(&cluster, "doctor").contains("revocation list"));
}

#[tokio::test]
async fn a_target_that_refuses_is_reported_and_gets_the_notification_later() {
    let webhook = Webhook::start();
    webhook.refuses.store(true, Ordering::Relaxed);
    let notify = format!("--notify={}", webhook.url);
    let args = [&notify, "--notify-after=1s", "--notify-format=ntfy", "--backup-to=/none/<b>"];
    let mut cluster = start(1, &args);
    let reason = "cannot send a notification: the server returned 503 Service Unavailable \
                  (limit reached at *** for ***)";
    let doctor = async || Some(kvctl(&cluster, "doctor")).filter(|it| it.contains(reason));
    let shown = cluster.wait("doctor reports the failure", doctor).await.unwrap();
    assert!(
        ![shown, cluster.node(0).log(), get(&cluster, 0, "/debug/vars", &[]).1]
            .concat()
            .contains("s3cret")
    );

    webhook.refuses.store(false, Ordering::Relaxed);
    let find = |text: &str| {
        webhook.posts.lock().unwrap().iter().find(|it| it.body.contains(text)).cloned()
    };
    let post =
        cluster.wait("the failed backup is sent", async || find("has failed")).await.unwrap();
    assert!(
        post.body.starts_with("the last backup of n1 has failed: cannot open /none/<b>"),
        "{post:?}"
    );
    for line in ["post /s3cret ", "title: kvd: warning", "authorization: basic dxnlcjpzm2nyzxq="] {
        assert!(post.head.contains(line), "{post:?}");
    }

    let is_saved = async || {
        let file = cluster.node(0).member_dir().join("notifications.json");
        std::fs::read_to_string(file).ok().filter(|it| it.contains("has failed"))
    };
    cluster.wait("the problem is saved", is_saved).await.unwrap();
    cluster.stop(0).unwrap();
    cluster.node_mut(0).options_mut().args =
        vec![notify, "--notify-after=1s".into(), "--notify-format=slack".into()];
    cluster.start_again(0).unwrap();
    let post = cluster
        .wait("the resolution is sent", async || {
            find("kvd: resolved: this problem is over: the last backup")
        })
        .await
        .unwrap();
    let json: Value = serde_json::from_str(&post.body).unwrap();
    assert!(json["text"].as_str().unwrap().contains("/none/&lt;b&gt;"), "{json}");
}

#[tokio::test]
#[ignore = "slow"]
async fn another_member_sends_if_the_first_cannot() {
    let (webhook, broken) = (Webhook::start(), Webhook::start());
    let mut cluster = start(3, &[&format!("--notify={}", webhook.url), "--notify-after=2s"]);
    let [(first_id, first), (_, second), (third_id, third)] = by_id(&cluster).await[..] else {
        panic!()
    };
    cluster.stop(first).unwrap();
    cluster.node_mut(first).options_mut().args.push(format!("--notify={}", broken.url));
    cluster.start_again(first).unwrap();
    broken.wait_for(&cluster, "test", None, 1).await;
    broken.refuses.store(true, Ordering::Relaxed);
    cluster.kill(third).unwrap();
    for (topic, id) in [("member", third_id), ("notify", first_id)] {
        webhook.wait_for(&cluster, topic, Some(id), 1).await;
        assert_eq!(webhook.about(topic, Some(id)), [format!("problem n{}", second + 1)]);
    }
}

#[tokio::test]
async fn a_target_that_never_answers_keeps_no_member_from_serving_or_stopping() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut cluster = start(1, &[&format!("--notify=http://{}", listener.local_addr().unwrap())]);
    let _unanswered = listener.accept().await.unwrap();
    assert_eq!(kvctl(&cluster, "put key value"), "OK\n");
    wait_for_page(&cluster, 0, &["n1 leads"]).await;
    assert!(cluster.stop(0).unwrap().success());
}

#[tokio::test]
async fn wear_is_counted_over_restarts() {
    let mut options = ClusterOptions::new(Target::Kvd, 1).arg("--card-tbw=1");
    // The kernel counts nothing on a file system in memory, which /tmp may be.
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    options.dir = Some(dir.path().to_owned());
    let mut cluster = Cluster::start_with(options).unwrap();
    let written = |cluster: &Cluster| {
        let status: Value = serde_json::from_str(&kvctl(cluster, "status -w json")).unwrap();
        status["members"][0]["written_bytes"].as_u64().unwrap()
    };
    let before = written(&cluster);
    for _ in 0..10 {
        let value: String = (0..6250).map(|_| format!("{:016x}", rand::random::<u64>())).collect();
        kvctl(&cluster, &format!("put key {value}"));
    }
    let after = written(&cluster);
    assert!(after >= before + 500_000, "{before}, then {after}");
    cluster.stop(0).unwrap();

    // As if the member had run for two days.
    let file = cluster.node(0).member_dir().join("wear.json");
    let old = r#"{"newest":{"seconds":172800,"bytes":850000000000},"earlier":[{"seconds":86400,"bytes":849000000000}]}"#;
    std::fs::write(&file, old).unwrap();
    cluster.start_again(0).unwrap();
    let doctor = kvctl(&cluster, "doctor");
    assert!(doctor.contains("the card of n1 is wearing out: 850 GB written, "), "{doctor}");
    assert!(doctor.contains("a day; 85 % of 1.0 TB are used, the rest lasts 1"), "{doctor}");
    // A stop waits for the file only for a second.
    let deadline = std::time::Instant::now() + harness::WAIT_TIMEOUT;
    let last = loop {
        kvctl(&cluster, "put key value");
        let last = written(&cluster);
        cluster.stop(0).unwrap();
        if std::fs::read_to_string(&file).unwrap() != old {
            break last;
        }
        assert!(std::time::Instant::now() < deadline, "no stop saves the counter");
        cluster.start_again(0).unwrap();
    };
    cluster.start_again(0).unwrap();
    assert!(last > 850_000_000_000 && written(&cluster) >= last);
}

#[tokio::test]
async fn a_mass_deletion_is_announced_once_with_its_author_and_its_undo() {
    let webhook = Webhook::start();
    let notify = format!("--notify={}", webhook.url);
    let mut cluster = start(1, &[&notify, "--notify-after=5s", "--notify-deletions=3"]);
    let put = |prefix: &str| {
        for number in 0..3 {
            kvctl(&cluster, &format!("put {prefix}{number} value"));
        }
    };
    // On a busy machine, a lease can expire before it has all its keys.
    let attach_keys = async || {
        let lease = kvctl(&cluster, "lease grant 3").split(' ').nth(1).unwrap().to_owned();
        let is_attached = |number| {
            let line = format!("put /leased/{number} value --lease {lease}");
            crate::history::kvctl(&cluster.endpoint(0), &line).code == 0
        };
        (0..3).all(is_attached).then_some(())
    };
    cluster.wait("a lease has three keys", attach_keys).await.unwrap();
    put("/routine/");
    put("/app/");
    let has_expired = async || kvctl(&cluster, "get --prefix /leased/").is_empty().then_some(());
    cluster.wait("the lease expires", has_expired).await.unwrap();
    (0..3).for_each(|number| drop(kvctl(&cluster, &format!("del /routine/{number}"))));
    let deletion = crate::history::write(&cluster.endpoint(0), "del --prefix /app/");
    let is_recorded = async || cluster.node(0).log().contains("sent a notification").then_some(());
    cluster.wait("the message is sent", is_recorded).await.unwrap();
    kvctl(&cluster, "put /registry/namespaces/shop value");
    cluster.stop(0).unwrap();
    cluster.start_again(0).unwrap();
    kvctl(&cluster, "del /registry/namespaces/shop");
    webhook.wait_for(&cluster, "deletion", None, 2).await;
    let posts = webhook.posts.lock().unwrap().clone();
    let bodies: Vec<_> =
        posts.iter().map(|it| &it.body).filter(|it| it.contains(r#""deletion""#)).collect();
    let [keys, namespace] = bodies[..] else { panic!("{bodies:?}") };
    assert!(
        keys.contains(&format!(r#""127.0.0.1 has deleted 3 keys in revision {deletion}""#)),
        "{keys}"
    );
    assert!(keys.contains(&format!("kvctl undo {deletion}")), "{keys}");
    assert!(
        namespace.contains("kvctl kube undelete namespace shop --apply")
            && !namespace.contains("3 keys"),
        "{namespace}"
    );
}

#[tokio::test]
async fn kubernetes_deletions_are_announced_as_they_begin_unless_they_are_routine() {
    let webhook = Webhook::start();
    let notify = format!("--notify={}", webhook.url);
    let cluster = start(1, &[&notify, "--notify-after=5s", "--notify-deletions=3"]);
    let put = |path: &str, metadata: &str| {
        crate::history::write(
            &cluster.endpoint(0),
            &format!(r#"put /registry/{path} {{"metadata":{{{metadata}}}}}"#),
        )
    };
    let delete = |path: &str, metadata: &str| {
        put(path, metadata);
        kvctl(&cluster, &format!("del /registry/{path}"));
    };
    let messages = || {
        let posts = webhook.posts.lock().unwrap().clone();
        posts
            .into_iter()
            .map(|it| it.body)
            .filter(|it| it.contains(r#""deletion""#))
            .collect::<Vec<_>>()
    };

    for _ in 0..3 {
        delete("pods/shop/web", "");
        delete("endpointslices/shop/web", r#""ownerReferences":[{}]"#);
    }
    put("namespaces/shop", "");
    let began = put("namespaces/shop", r#""deletionTimestamp":"2027-01-01T00:00:00Z""#);
    webhook.wait_for(&cluster, "deletion", None, 1).await;
    kvctl(&cluster, "del /registry/namespaces/shop");

    // A pause on a busy machine ends a burst, so the deletions go on until one is long enough.
    let delete_until_announced = async || {
        delete("secrets/other/db", "");
        (messages().len() > 1).then_some(())
    };
    cluster.wait("the burst is announced", delete_until_announced).await.unwrap();

    let messages = messages();
    assert!(
        messages[0].contains(&format!(
            r#""127.0.0.1 has deleted the namespace shop in revision {began}""#
        )),
        "{messages:?}"
    );
    assert!(
        messages[1].contains("kvctl kube undelete --incident") && !messages[1].contains("shop"),
        "{messages:?}"
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn old_members_that_return_after_a_recovery_are_reported_on_both_sides() {
    let webhook = Webhook::start();
    let mut cluster = start(3, &[&format!("--notify={}", webhook.url), "--notify-after=1s"]);
    cluster.member_indices().for_each(|member| cluster.kill(member).unwrap());
    let mut recover = Command::new(Target::Kvd.binary().unwrap());
    recover.args(["recover", "--yes", "--foreground", "--data-dir"]);
    assert!(recover.arg(cluster.node(0).data_dir()).output().unwrap().status.success());
    for member in cluster.member_indices() {
        cluster.spawn(member).unwrap();
    }
    for member in [0, 1] {
        let endpoint = cluster.node(member).endpoint();
        let answers = async || HttpRequest::get(&endpoint, "/livez").send().ok().map(drop);
        cluster.wait("the member answers", answers).await.unwrap();
    }

    wait_for_page(&cluster, 0, &["two clusters are running", "is newer than"]).await;
    let advice = "decide which one to keep before you start or change any member";
    wait_for_page(&cluster, 1, &["two clusters are running", "is older than", advice]).await;
    let have_both_sent = async || {
        let sent = webhook.about("two-clusters", None);
        let is_new_side = |notification: &String| notification == "problem n1";
        (sent.iter().any(is_new_side) && !sent.iter().all(is_new_side)).then_some(())
    };
    cluster.wait("both clusters send a notification", have_both_sent).await.unwrap();

    (1..3).for_each(|member| cluster.kill(member).unwrap());
    let is_over = async || {
        let sent = webhook.about("two-clusters", None);
        sent.contains(&"resolved n1".to_owned()).then_some(())
    };
    cluster.wait("the end is sent", is_over).await.unwrap();
}
