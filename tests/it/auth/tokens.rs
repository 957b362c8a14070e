//! Expiry of simple tokens: an unused token expires, but the streams that were opened with it
//! continue.

use std::time::{Duration, Instant};

use harness::script::WatchStream;
use harness::{Client, WAIT_TIMEOUT};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;

use super::{enable, get, options, populate, put, start};

const TTL: &str = "--auth-token-ttl=1";
/// Time after which an unused token has expired, even if the server checks its tokens only once a
/// second.
const EXPIRED_AFTER: Duration = Duration::from_secs(3);
const EXPIRED: &str = "etcdserver: invalid auth token";

fn watch(stream: &mut WatchStream) {
    let (key, range_end) = (b"k".to_vec(), b"l".to_vec());
    let create = pb::WatchCreateRequest { key, range_end, ..Default::default() };
    stream.send(Some(RequestUnion::CreateRequest(create))).unwrap();
}

#[tokio::test]
async fn a_watch_continues_after_its_token_has_expired() {
    let node = start(options().arg(TTL));
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    populate(&mut client).await;
    enable(&mut client).await;
    // A token may expire before its first use, too.
    let deadline = Instant::now() + 2 * WAIT_TIMEOUT;
    let (mut idle, mut stream) = loop {
        assert!(Instant::now() < deadline, "no new token is valid");
        let idle = client.log_in("reader", "reader").await.unwrap();
        let mut stream = WatchStream::open(&idle);
        watch(&mut stream);
        let created = stream.receive().await.unwrap();
        if !created.cancel_reason.ends_with(EXPIRED) {
            assert!(created.created && !created.canceled, "{created:?}");
            break (idle, stream);
        }
    };

    // Each use would renew the token, so its expiry cannot be polled.
    tokio::time::sleep(EXPIRED_AFTER).await;
    let expired = get(&mut idle, "k1").await.unwrap_err();
    assert_eq!(expired.message(), EXPIRED);

    while let Err(status) = put(&mut client.log_in("both", "both").await.unwrap(), "k1", 0).await {
        assert_eq!(status.message(), EXPIRED);
        assert!(Instant::now() < deadline, "no new token is valid");
    }
    assert_eq!(stream.receive().await.unwrap().events.len(), 1);
    watch(&mut stream);
    let refused = stream.receive().await.unwrap();
    assert!(refused.cancel_reason.ends_with(EXPIRED), "{refused:?}");
}

/// Permissions are checked for every keep-alive request, and the stream ends when its user has lost
/// them.
#[tokio::test]
async fn keep_alive_streams_end_when_the_permission_is_revoked() {
    let node = start(options());
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    populate(&mut client).await;
    let mut root = enable(&mut client).await;
    root.lease.lease_grant(pb::LeaseGrantRequest { ttl: 600, id: 7 }).await.unwrap();
    put(&mut root, "k1", 7).await.unwrap();
    let mut writer = client.log_in("writer", "writer").await.unwrap();
    let (requests, outgoing) = tokio::sync::mpsc::channel(1);
    let keep_alive = || pb::LeaseKeepAliveRequest { id: 7 };
    requests.send(keep_alive()).await.unwrap();
    let outgoing = tokio_stream::wrappers::ReceiverStream::new(outgoing);
    let mut answers = writer.lease.lease_keep_alive(outgoing).await.unwrap().into_inner();
    assert_eq!(answers.message().await.unwrap().unwrap().ttl, 600);
    let revoke = pb::AuthUserRevokeRoleRequest { name: "writer".into(), role: "w".into() };
    root.auth.user_revoke_role(revoke).await.unwrap();
    requests.send(keep_alive()).await.unwrap();
    let denied = answers.message().await.unwrap_err();
    assert_eq!(denied.message(), "etcdserver: permission denied");
}
