//! Sends the requests of the matrix with the certificates of devices. A device gets the answers of a user
//! with the same keys, and may call only the methods that its level has.

use harness::Client;
use proto::authpb::permission::Type;
use proto::etcdserverpb as pb;
use proto::kvdpb::certificates_client::CertificatesClient;
use proto::kvdpb::{IssueCertificateRequest, ListCertificatesRequest};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;

use super::raw::{Verdict, send};
use super::requests::{self, BARE_LEASE, FOREIGN_LEASE, LEASE};
use super::{add_role, add_user, enable, gateway, put_all, start};
use crate::devices::Device;
use crate::join::{Member, WorkDir};

/// The methods that each level adds, by the ends of their paths.
const STATUS: &str = "Health/Check Health/List Health/Watch Maintenance/Status Alarm MemberList \
    AuthStatus Authenticate";
const READ: &str = "KV/Range RangeStream Txn Watch/Watch LeaseTimeToLive LeaseLeases \
    Election/Leader Observe Prefixes History/Changes History/Range History/Diff";
const WRITE: &str = "Put DeleteRange LeaseGrant LeaseRevoke LeaseKeepAlive Lock/Lock Unlock \
    Campaign Proclaim Resign";

/// Returns an endpoint without TLS whose connections reach the member with a certificate.
async fn tunnel(device: &Device, member: &Member) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let (connector, address) = (TlsConnector::from(device.tls()), member.address.clone());
    tokio::spawn(async move {
        while let Ok((mut plain, _)) = listener.accept().await {
            let outgoing = TcpStream::connect(&address).await.unwrap();
            plain.set_nodelay(true).and(outgoing.set_nodelay(true)).unwrap();
            let connecting = connector.connect("127.0.0.1".try_into().unwrap(), outgoing);
            tokio::spawn(async move {
                tokio::io::copy_bidirectional(&mut plain, &mut connecting.await?).await
            });
        }
    });
    endpoint
}

/// Restores the leases of the matrix. They have keys within, after and before the prefix.
async fn restore(root: &mut Client) {
    for id in [LEASE, FOREIGN_LEASE, BARE_LEASE] {
        // The lease may still exist.
        let _ = root.lease.lease_grant(pb::LeaseGrantRequest { ttl: 1000, id }).await;
    }
    let keys = [("k7", LEASE), ("k8", FOREIGN_LEASE), ("z8", FOREIGN_LEASE), ("a9", BARE_LEASE)];
    put_all(root, &keys).await;
}

/// `permission` is that of the user, and `methods` are those that the device may call.
async fn compare(options: &str, permission: (Type, &str, &str), methods: &[&str]) {
    let node = start(harness::NodeOptions::new(harness::Target::Kvd));
    let mut anonymous = Client::connect(&node.endpoint()).await.unwrap();
    add_user(&mut anonymous, "root", &["root"]).await;
    add_role(&mut anonymous, "role", &[permission]).await;
    add_user(&mut anonymous, "user", &["role"]).await;
    let mut root_of_user = enable(&mut anonymous).await;
    let login = pb::AuthenticateRequest { name: "user".into(), password: "user".into() };
    let token = anonymous.auth.authenticate(login).await.unwrap().into_inner().token;

    let work_dir = WorkDir::new();
    let member = work_dir.start("a", "init");
    let endpoint = tunnel(&Device::issue(&member, &format!("device{options}")), &member).await;
    let device = Client::connect(&endpoint).await.unwrap();
    let root = tunnel(&Device::root(&member), &member).await;
    let mut root_of_device = Client::connect(&root).await.unwrap();

    let (denied, mut differences) =
        (Verdict::Refused("etcdserver: permission denied".into()), vec![]);
    for path in proto::METHODS.iter().map(|method| method.path) {
        let may_call = methods.iter().flat_map(|it| it.split(' ')).any(|it| path.ends_with(it));
        tokio::join!(restore(&mut root_of_user), restore(&mut root_of_device));
        // Few, because each has a handshake of its own.
        let mut gateway_requests = 0..2;
        for (name, body) in requests::of(path) {
            let as_user = async {
                match may_call {
                    false => denied.clone(),
                    // Among users, only root may compact.
                    true if path.ends_with("Compact") => Verdict::Permitted,
                    // It is written to the log, even if it only reads.
                    true if name.starts_with("nested") && !methods.contains(&WRITE) => {
                        denied.clone()
                    }
                    true => send(&anonymous, Some(&token), path, &body).await,
                }
            };
            let (expected, found) = tokio::join!(as_user, send(&device, None, path, &body));
            let mut verdicts = vec![("gRPC", found)];
            if expected == denied
                && gateway::path(path).is_some()
                && gateway_requests.next().is_some()
            {
                verdicts.push(("gateway", gateway::send(&endpoint, None, path, &body)));
            }
            let differing = verdicts.iter().filter(|(_, found)| *found != expected);
            differences.extend(differing.map(|found| format!("{path} {name}: {found:?}")));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn status_only() {
    compare(" --status-only", (Type::Read, "none", ""), &[STATUS]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn read_only_with_a_prefix() {
    compare(" --read-only --prefix k", (Type::Read, "k", "l"), &[STATUS, READ]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn with_a_prefix() {
    compare(" --prefix k", (Type::Readwrite, "k", "l"), &[STATUS, READ, WRITE]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn without_options() {
    compare("", (Type::Readwrite, "\0", "\0"), &[STATUS, READ, WRITE, "Compact"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn above_256_certificates_a_new_one_takes_the_place_of_a_revoked_one() {
    let work_dir = WorkDir::new();
    let member = work_dir.start("a", "init");
    // Waits until the member has written its certificates, and serves.
    member.kvctl("member list");
    let root = Client::connect(&tunnel(&Device::root(&member), &member).await).await.unwrap();
    let mut certificates = CertificatesClient::new(root.channel);
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let request = |number: usize| IssueCertificateRequest {
        name: format!("d{number}"),
        days: 1,
        public_key: key.public_key_raw().to_vec(),
        ..Default::default()
    };
    for number in 0..256 {
        certificates.issue(request(number)).await.unwrap();
    }
    let refusal = certificates.issue(request(256)).await.unwrap_err();
    assert_eq!(refusal.message(), "the cluster has 256 valid certificates; revoke some first");
    member.kvctl("cert revoke d7");
    certificates.issue(request(256)).await.unwrap();
    let listed = certificates.list(ListCertificatesRequest {}).await.unwrap().into_inner();
    let has = |name: &str| listed.certificates.iter().any(|it| it.name == name);
    assert_eq!((listed.certificates.len(), has("d7"), has("d256")), (256, false, true));
}
