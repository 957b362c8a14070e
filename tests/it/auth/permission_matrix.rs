//! Sends every RPC as every kind of user, with every field that refers to keys. kvd must permit and
//! refuse the same requests as etcd, with the same errors.

use std::collections::BTreeMap;

use harness::{Client, Node, NodeOptions, Target, has_etcd};
use proto::etcdserverpb as pb;

use super::gateway;
use super::raw::{Verdict, send};
use super::requests::{self, BARE_LEASE, FOREIGN_LEASE, LEASE};
use super::{enable, populate, put_all, start};

/// Users that send the requests. `anonymous` has no token, `invalid-token` has one that was never issued,
/// and `deleted` was deleted after its login.
const CALLERS: [&str; 9] = [
    "anonymous",
    "invalid-token",
    "deleted",
    "none",
    "reader",
    "writer",
    "both",
    "other-root",
    "root",
];

/// The first method does not exist in the etcd that kvd is compared with. It needs the same
/// permissions as the second one.
const RANGE_STREAM_AND_RANGE: (&str, &str) =
    ("/etcdserverpb.KV/RangeStream", "/etcdserverpb.KV/Range");

/// Methods of kvd only. They need the same permissions as a range of the same keys.
const KVD_METHODS: [&str; 4] = [
    "/kvdpb.Usage/Prefixes",
    "/kvdpb.History/Changes",
    "/kvdpb.History/Range",
    "/kvdpb.History/Diff",
];

/// Services and methods of kvd only, for root alone, and a method of etcd with the same rule.
const ROOT_SERVICES: [&str; 4] =
    ["/kvdpb.JoinTokens/", "/kvdpb.Certificates/", "/kvdpb.Backups/", "/kvdpb.History/Purge"];
const ROOT_METHOD: &str = "/etcdserverpb.Maintenance/Hash";

/// etcd does not refuse this method without permission for the election, but lets the client wait.
const WAITING_METHOD: &str = "/v3electionpb.Election/Observe";

/// Protocol of the requests. `GrpcIfBoth` uses gRPC for the methods that the gateway also has.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Protocol {
    Grpc,
    GrpcIfBoth,
    Gateway,
}

struct AuthServer {
    node: Node,
    root: Client,
    anonymous: Client,
    tokens: BTreeMap<&'static str, String>,
}

async fn token(client: &Client, name: &str) -> String {
    let (name, password) = (name.to_owned(), name.to_owned());
    let request = pb::AuthenticateRequest { name, password };
    client.auth.clone().authenticate(request).await.unwrap().into_inner().token
}

impl AuthServer {
    async fn start(target: Target) -> Self {
        let node = start(NodeOptions::new(target));
        let mut client = Client::connect(&node.endpoint()).await.unwrap();
        populate(&mut client).await;
        super::add_user(&mut client, "deleted", &["r", "w"]).await;
        let mut root = enable(&mut client).await;
        let mut tokens = BTreeMap::from([("invalid-token", "abcdefghijklmnop.1".to_owned())]);
        for name in CALLERS.iter().filter(|name| !["anonymous", "invalid-token"].contains(name)) {
            tokens.insert(name, token(&client, name).await);
        }
        let delete = pb::AuthUserDeleteRequest { name: "deleted".into() };
        root.auth.user_delete(delete).await.unwrap();
        Self { node, root, anonymous: client, tokens }
    }

    /// Restores the leases and keys that earlier requests may have deleted.
    async fn restore(&mut self) {
        for id in [LEASE, FOREIGN_LEASE, BARE_LEASE] {
            // The lease may still exist.
            let _ = self.root.lease.lease_grant(pb::LeaseGrantRequest { ttl: 1000, id }).await;
        }
        self.restore_keys().await;
    }

    async fn restore_keys(&mut self) {
        let keys = [
            ("k1", 0),
            ("k2", 0),
            ("p", 0),
            ("z", 0),
            ("k7", LEASE),
            ("k8", FOREIGN_LEASE),
            ("z8", FOREIGN_LEASE),
        ];
        put_all(&mut self.root, &keys).await;
    }

    /// Returns the verdict of the server for each method and request, in order.
    async fn send_all(&mut self, caller: &str) -> Vec<(String, Verdict)> {
        self.send_all_by(Protocol::Grpc, caller).await
    }

    async fn send_all_by(&mut self, protocol: Protocol, caller: &str) -> Vec<(String, Verdict)> {
        let mut verdicts = Vec::new();
        self.restore().await;
        for path in proto::METHODS.iter().map(|method| method.path) {
            if protocol != Protocol::Grpc && gateway::path(path).is_none() {
                continue;
            }
            for (name, body) in requests::of(path) {
                if name == "not root" && caller.contains("root") {
                    continue;
                }
                let token = self.tokens.get(caller).map(String::as_str);
                let verdict = match protocol {
                    Protocol::Gateway => gateway::send(&self.node.endpoint(), token, path, &body),
                    _ => send(&self.anonymous, token, path, &body).await,
                };
                if verdict == Verdict::Permitted && path.ends_with("Revoke") {
                    self.restore().await;
                } else if verdict == Verdict::Permitted && name.contains("delete") {
                    self.restore_keys().await;
                }
                verdicts.push((format!("{caller}: {path} {name}"), verdict));
            }
        }
        verdicts
    }
}

/// Describes a difference. Ignores the methods that only one of the servers has.
fn compare(what: &str, ours: &Verdict, theirs: &Verdict) -> Option<String> {
    let may_differ = [RANGE_STREAM_AND_RANGE.0, WAITING_METHOD]
        .iter()
        .chain(&KVD_METHODS)
        .chain(&ROOT_SERVICES)
        .any(|path| what.contains(path));
    (!may_differ && ours != theirs).then(|| format!("{what}: kvd {ours:?}, etcd {theirs:?}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn every_rpc_and_field_is_guarded_as_in_etcd() {
    if !has_etcd() {
        return;
    }
    let (mut ours, mut theirs) =
        tokio::join!(AuthServer::start(Target::Kvd), AuthServer::start(Target::Etcd));
    let (mut differences, mut compared, mut refused) = (Vec::new(), 0, 0);
    for caller in CALLERS {
        let (kvd, etcd) = tokio::join!(ours.send_all(caller), theirs.send_all(caller));
        assert_eq!(kvd.len(), etcd.len());
        for ((what, ours), (_, theirs)) in kvd.iter().zip(&etcd) {
            differences.extend(compare(what, ours, theirs));
            compared += 1;
            refused += usize::from(matches!(ours, Verdict::Refused(_)));
        }
        let verdicts_of = |path: &str| {
            let path = format!(": {path} ");
            let matching = kvd.iter().filter(move |(what, _)| what.contains(&path));
            matching.map(|(_, verdict)| verdict.clone()).collect::<Vec<_>>()
        };
        assert_eq!(
            verdicts_of(RANGE_STREAM_AND_RANGE.0),
            verdicts_of(RANGE_STREAM_AND_RANGE.1),
            "{caller}"
        );
        for (what, verdict) in
            kvd.iter().filter(|(what, _)| ROOT_SERVICES.iter().any(|it| what.contains(it)))
        {
            let is_refused = |verdict: &Verdict| matches!(verdict, Verdict::Refused(_));
            assert_eq!(is_refused(verdict), is_refused(&verdicts_of(ROOT_METHOD)[0]), "{what}");
        }
        for (what, verdict) in &kvd {
            let Some(method) = KVD_METHODS.iter().find(|it| what.contains(*it)) else { continue };
            let range = what.replace(method, RANGE_STREAM_AND_RANGE.1);
            let ranged = kvd.iter().find(|(what, _)| *what == range);
            assert_eq!(Some(verdict), ranged.map(|(_, verdict)| verdict), "{what}");
        }
    }
    eprintln!("{compared} answers compared, {refused} of them refusals");
    assert!(differences.is_empty(), "{}\n{}", differences.len(), differences.join("\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn the_gateway_has_the_permissions_of_grpc() {
    let target = Target::from_env().unwrap();
    let (mut grpc_server, mut gateway_server) =
        tokio::join!(AuthServer::start(target), AuthServer::start(target));
    let (mut differences, mut compared) = (Vec::new(), 0);
    for caller in ["anonymous", "deleted", "reader", "writer", "root"] {
        let grpc = grpc_server.send_all_by(Protocol::GrpcIfBoth, caller).await;
        let json = gateway_server.send_all_by(Protocol::Gateway, caller).await;
        assert_eq!(grpc.len(), json.len());
        for ((what, grpc), (_, json)) in grpc.iter().zip(&json) {
            compared += 1;
            if grpc != json {
                differences.push(format!("{what}: gRPC {grpc:?}, gateway {json:?}"));
            }
        }
    }
    eprintln!("{compared} answers compared");
    assert!(differences.is_empty(), "{}\n{}", differences.len(), differences.join("\n"));
}

/// Without a token, a client can authenticate, but cannot read or write anything.
#[tokio::test]
async fn requests_without_a_token_are_refused() {
    let mut server = AuthServer::start(Target::from_env().unwrap()).await;
    // In etcd 3.7 and later, AuthStatus needs no permission.
    let open = ["/etcdserverpb.Auth/Authenticate ", "/etcdserverpb.Auth/AuthStatus "];
    // These show no keys, but only the revision, or that the server is running.
    let harmless = ["/etcdserverpb.KV/Txn empty", "/grpc.health.v1.Health/", WAITING_METHOD];
    for (what, verdict) in server.send_all("anonymous").await {
        let is_public = open.iter().chain(&harmless).any(|public| what.contains(public));
        let is_refused = matches!(verdict, Verdict::Refused(_));
        assert!(is_public || is_refused, "{what}: {verdict:?}");
    }
    // A refused request must leave nothing behind, such as the lease of a lock.
    let leases = server.root.lease.lease_leases(pb::LeaseLeasesRequest {}).await.unwrap();
    let mut ids: Vec<i64> = leases.get_ref().leases.iter().map(|lease| lease.id).collect();
    ids.sort_unstable();
    assert_eq!(ids, [LEASE, FOREIGN_LEASE, BARE_LEASE]);
}
