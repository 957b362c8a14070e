//! kvutl on the files of real members: intact, damaged, and in use.

mod damage;
mod disk;
mod last_member;
mod read_only;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use harness::{Client, Node, Target};
use proto::etcdserverpb::{
    AuthUserAddRequest, CompactionRequest, DeleteRangeRequest, HashKvRequest, LeaseGrantRequest,
    PutRequest, RequestOp, SnapshotRequest, TxnRequest, request_op::Request,
};

use crate::utl::kvutl;

/// A member with old versions, deletions, a transaction, a compaction, a lease, a user, and two
/// snapshot files, with changes between them and after them.
struct Member {
    node: Node,
    /// Hash of the whole history.
    hash: u32,
}

fn put(key: &str, value: Vec<u8>, lease: i64) -> PutRequest {
    PutRequest { key: key.into(), value, lease, ..PutRequest::default() }
}

impl Member {
    async fn start() -> Self {
        let node = Node::start_one(Target::Kvd).unwrap();
        let mut client = Client::connect(&node.endpoint()).await.unwrap();
        client.lease.lease_grant(LeaseGrantRequest { ttl: 600, id: 77 }).await.unwrap();
        let user = AuthUserAddRequest {
            name: "needle".into(),
            password: "secret-password".into(),
            ..AuthUserAddRequest::default()
        };
        client.auth.user_add(user).await.unwrap();
        for round in 0..3_usize {
            for n in 0..40 {
                let value = vec![b'a' + round as u8; n * 60];
                let lease = if n % 9 == 0 { 77 } else { 0 };
                let key = format!("app/{}/{}", n % 4, n * 7 % 25);
                client.kv.put(put(&key, value, lease)).await.unwrap();
            }
            let delete = DeleteRangeRequest {
                key: "app/1/".into(),
                range_end: "app/10".into(),
                prev_kv: false,
            };
            let operation = |request| RequestOp { request: Some(request) };
            let both = vec![
                operation(Request::RequestDeleteRange(delete)),
                operation(Request::RequestPut(put("txn", vec![b'x'; 2000], 0))),
            ];
            let txn = TxnRequest { success: both, ..TxnRequest::default() };
            let revision = client.kv.txn(txn).await.unwrap().into_inner().header.unwrap().revision;
            if round < 2 {
                let request = CompactionRequest { revision: revision - 9, physical: true };
                client.kv.compact(request).await.unwrap();
                let snapshot = client.maintenance.snapshot(SnapshotRequest {}).await.unwrap();
                let mut blobs = snapshot.into_inner();
                while blobs.message().await.unwrap().is_some() {}
            }
        }
        let hash = hash(&node).await;
        Self { node, hash }
    }

    fn data_dir(&self) -> String {
        self.node.data_dir().to_str().unwrap().to_owned()
    }

    /// Starts the member, checks that its data is unchanged, and kills it.
    async fn check_unchanged(&mut self) {
        self.node.start_again().unwrap();
        assert_eq!(hash(&self.node).await, self.hash);
        self.node.kill().unwrap();
    }

    /// Returns the files in a folder of the member, sorted by name.
    fn files(&self, folder: &str) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.node.member_dir().join(folder)).unwrap();
        let mut files: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
        files.sort();
        files
    }
}

async fn hash(node: &Node) -> u32 {
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    client.maintenance.hash_kv(HashKvRequest { revision: 0 }).await.unwrap().into_inner().hash
}

/// Returns the exit code and standard output. Fails if there is anything on stderr.
fn stdout_of(args: &[&str]) -> (i32, String) {
    let output = kvutl(args, Path::new("/"));
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(stderr, "", "{args:?}");
    (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
}

fn succeeds(args: &[&str]) -> String {
    let (code, text) = stdout_of(args);
    assert_eq!(code, 0, "{args:?}: {text}");
    text
}

/// Returns all files below a folder with their contents, except the lock file.
fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        match path.is_dir() {
            true => found.extend(contents(&path)),
            false => drop(found.insert(path.clone(), fs::read(path).unwrap())),
        }
    }
    found.retain(|path, _| !path.ends_with("LOCK"));
    found
}

fn flip(path: &Path, at: usize) {
    let mut bytes = fs::read(path).unwrap();
    bytes[at] ^= 0x10;
    fs::write(path, bytes).unwrap();
}
