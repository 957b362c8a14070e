//! The last member of a cluster has a damaged log, and `kvutl migrate` makes a new cluster from it.

use std::fs;
use std::path::Path;

use harness::{Client, Node, NodeOptions, Target};
use proto::etcdserverpb::MemberAddRequest;

use super::damage::{flip_log, get};
use super::{Member, contents, flip, hash, put};
use crate::utl::{kvutl, refusal};

/// Returns a running member whose cluster has another one, so that `kvutl repair` refuses its log.
async fn cluster_member() -> Member {
    let member = Member::start().await;
    let mut client = Client::connect(&member.node.endpoint()).await.unwrap();
    let learner =
        MemberAddRequest { peer_ur_ls: vec!["http://127.0.0.1:1".into()], is_learner: true };
    client.cluster.member_add(learner).await.unwrap();
    member
}

/// Migrates the data to a new member and starts it. Also returns what kvutl has printed.
fn migrate(from: &str, options: &[&str]) -> (Node, String) {
    let mut node = Node::prepare(NodeOptions::new(Target::Kvd)).unwrap();
    let (name, data_dir) = (&node.options().name, node.data_dir());
    let members = format!("--initial-cluster={name}={}", node.peer_url());
    let to = data_dir.to_str().unwrap();
    let args = ["migrate", "--from", from, "--data-dir", to, "--name", name, &members];
    let before = contents(Path::new(from));
    let output = kvutl(&[&args, options].concat(), Path::new("/"));
    assert!(output.status.success(), "{output:?}");
    assert!(contents(Path::new(from)) == before, "the source was changed");
    node.start_again().unwrap();
    (node, String::from_utf8(output.stderr).unwrap())
}

#[tokio::test]
async fn damage_before_the_applied_index_loses_nothing() {
    let mut member = cluster_member().await;
    member.node.kill().unwrap();
    flip_log(&member.node, &[b'a'; 60]);
    let (node, printed) = migrate(&member.data_dir(), &[]);
    assert!(!printed.contains("lost"), "{printed}");
    assert_eq!(hash(&node).await, member.hash);
}

#[tokio::test]
async fn entries_behind_damage_are_left_out_only_with_yes() {
    let mut member = cluster_member().await;
    let mut client = Client::connect(&member.node.endpoint()).await.unwrap();
    // The end of an entry may be in the same sector as the damage in the next one.
    for (key, byte) in [("before", b'0'), ("between", b'1'), ("damaged", b'2'), ("behind", b'3')] {
        client.kv.put(put(key, vec![byte; 1000], 0)).await.unwrap();
    }
    // After a kill, these puts are in the log only.
    member.node.kill().unwrap();
    flip_log(&member.node, &[b'2'; 60]);
    let (from, parent) = (member.data_dir(), tempfile::tempdir().unwrap());
    let said = refusal(&["migrate", "--from", &from], parent.path());
    assert!(said.contains("all later entries are lost") && said.contains("--yes"), "{said}");
    assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 0);

    let (node, printed) = migrate(&from, &["--yes"]);
    assert!(printed.contains("all later entries are lost"), "{printed}");
    let (bytes, revision) = get(&node, "before").await;
    assert!(bytes == Some(1000) && revision > 1_000_000_000, "{bytes:?} at {revision}");
    assert_eq!((get(&node, "damaged").await.0, get(&node, "behind").await.0), (None, None));
}

#[tokio::test]
async fn without_a_log_the_newest_intact_state_is_taken() {
    let mut member = cluster_member().await;
    member.node.kill().unwrap();
    let (from, folder) = (member.data_dir(), member.node.member_dir());
    fs::remove_dir_all(folder.join("wal")).unwrap();
    fs::remove_dir_all(folder.join("db")).unwrap();
    let files = member.files("snap");
    flip(&files[1], 9000);
    let (node, printed) = migrate(&from, &["--yes"]);
    assert!(printed.contains(", at revision 42; all later entries are lost"), "{printed}");
    assert_eq!(get(&node, "txn").await, (Some(2000), 1_000_000_042));

    flip(&files[0], 9000);
    let said = refusal(&["migrate", "--from", &from, "--yes"], member.node.dir());
    assert!(said.contains("has no readable log, db/ or snapshot file"), "{said}");
}
