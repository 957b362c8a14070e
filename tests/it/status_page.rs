//! The page `/status`.

use harness::{Cluster, ClusterOptions, Members, Target};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use serde_json::Value;

use crate::browser::{browse, has_browser};
use crate::monitor::{get, kvctl, start, wait_for_page};

/// Returns a page without its tags.
fn text_of(page: &str) -> String {
    page.split('<').filter_map(|part| Some(part.split_once('>')?.1)).collect()
}

#[tokio::test]
async fn the_page_has_the_findings_of_doctor_also_without_a_quorum() {
    let mut cluster = start(3, &["--card-tbw=10"]);
    wait_for_page(&cluster, 0, &["3 of 3 members answer", ">leader</span>", " of 10 TB"]).await;
    cluster.kill(1).unwrap();
    cluster.kill(2).unwrap();
    let page =
        wait_for_page(&cluster, 0, &["kvd: no leader", "n2 does not answer", "n3 does not"]).await;
    let doctor: Value = serde_json::from_str(&kvctl(&cluster, "doctor -w json")).unwrap();
    let findings = doctor["findings"].as_array().unwrap();
    let urgent: Vec<_> =
        findings.iter().filter(|finding| finding["severity"] == "urgent").collect();
    assert_eq!(urgent.len(), 3, "{doctor}");
    for finding in urgent {
        assert!(text_of(&page).contains(finding["fix"].as_str().unwrap()), "{finding}\n{page}");
    }
    assert!(page.contains("<code>systemctl start kvd</code>"), "{page}");
    assert_eq!(page.matches(">Silent for ").count(), 2, "{page}");
}

#[tokio::test]
async fn the_page_needs_a_user_and_shows_names_as_text() {
    let mut cluster = Cluster::prepare(ClusterOptions::new(Target::Kvd, 1)).unwrap();
    let options = cluster.node_mut(0).options_mut();
    (options.name, options.initial_cluster) = ("<script>".to_owned(), None);
    cluster.start_all().unwrap();
    let page = wait_for_page(&cluster, 0, &["&lt;script&gt; leads"]).await;
    assert!(!page.contains("<script"), "{page}");

    for line in ["user add root:pw", "user add viewer:a:b", "auth enable"] {
        kvctl(&cluster, line);
    }
    let status = |value: &str| get(&cluster, 0, "/status", &[("authorization", value)]).0;
    assert_eq!(get(&cluster, 0, "/status", &[]).0, 401);
    // viewer:a:b, viewer:a, other:a:b
    assert_eq!(status("Basic dmlld2VyOmE6Yg=="), 200);
    for invalid in ["Basic dmlld2VyOmE=", "Basic b3RoZXI6YTpi", "Basic ?", "Bearer abc.1"] {
        assert_eq!(status(invalid), 401, "{invalid}");
    }
}

#[test]
fn a_browser_opens_the_page_with_a_password() {
    if !has_browser() {
        return;
    }
    let cluster = start(1, &[]);
    for line in ["user add root:pw", "auth enable"] {
        kvctl(&cluster, line);
    }
    for (password, is_shown) in [("pw", true), ("other", false)] {
        let url = cluster.node(0).endpoint().replace("://", &format!("://root:{password}@"));
        assert_eq!(browse("page_title.py", &[&(url + "/status")]).starts_with("kvd: "), is_shown);
    }
}

#[tokio::test]
async fn a_browser_shows_the_page_without_scripts_on_a_phone_and_a_desktop() {
    if !has_browser() {
        return;
    }
    let mut cluster = start(3, &["--card-tbw=10"]);
    cluster.kill(2).unwrap();
    wait_for_page(&cluster, 0, &["2 of 3 members answer", " leads", "n3 does not answer"]).await;
    browse("status_page.py", &[&format!("{}/status", cluster.node(0).endpoint())]);
}

#[tokio::test]
async fn the_page_has_the_changes_that_its_viewer_may_read() {
    let cluster = start(1, &["--bcrypt-cost=4"]);
    let lines = "put /open/<b> secret, put /closed/key secret, user add root:pw, user add viewer:a:b, \
                 role add open, role grant-permission open read /open/ --prefix, user grant-role viewer open";
    for line in lines.split(", ") {
        kvctl(&cluster, line);
    }
    let (open, closed) = ("put /open/&lt;b&gt; (6 B)", "put /closed/key");
    let page = wait_for_page(&cluster, 0, &[open, closed, "<td>127.0.0.1</td>"]).await;
    assert!(!page.contains("secret"), "{page}");
    let (status, of_script) = get(&cluster, 0, "/status", &[("origin", "http://other.example")]);
    assert!(status == 200 && !of_script.contains(closed), "{of_script}");

    kvctl(&cluster, "auth enable");
    // root:pw, viewer:a:b
    for (login, may_read_all) in [("Basic cm9vdDpwdw==", true), ("Basic dmlld2VyOmE6Yg==", false)] {
        let page = || get(&cluster, 0, "/status", &[("authorization", login)]).1;
        let page = crate::join::wait("the page has changes", || {
            Some(page()).filter(|it| it.contains(open))
        });
        assert_eq!(page.contains(closed), may_read_all, "{page}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn the_page_counts_a_large_deletion_and_measures_its_charts() {
    let cluster = start(1, &["--max-txn-ops=2000"]);
    let mut client = cluster.client(0).await.unwrap();
    for (prefix, keys, row) in [("/a/", 1000, "/a/</td>"), ("/b/", 1001, "/b/, and more</td>")] {
        let put = |number| PutRequest {
            key: format!("{prefix}{number}").into(),
            ..PutRequest::default()
        };
        let success =
            (0..keys).map(|it| RequestOp { request: Some(Request::RequestPut(put(it))) }).collect();
        client.kv.txn(TxnRequest { success, ..TxnRequest::default() }).await.unwrap();
        kvctl(&cluster, &format!("del --prefix {prefix}"));
        wait_for_page(&cluster, 0, &[&format!("deleted 1000 keys below {row}")]).await;
    }
    let page = wait_for_page(&cluster, 0, &[" ms</span><span>0<", "h1V100\""]).await;
    assert!(!page.contains("not measured yet"), "{page}");
}
