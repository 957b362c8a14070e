//! Bytes that are not valid HTTP/2, gRPC or protobuf, and too many of them.

use std::io::Write as _;
use std::net::Shutdown;

use harness::Client;
use prost::Message as _;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    PutRequest, RangeRequest, StatusRequest, WatchCreateRequest, WatchRequest,
};
use rand::rngs::StdRng;
use rand::{RngCore as _, SeedableRng as _};
use tonic::{Code, Request};

use super::{AttackedMember, has_goaway, send, wait_closed};
use crate::http2::{
    CONTINUATION, DATA, END_HEADERS, END_STREAM, HEADERS, Http2Connection, PREFACE, SETTINGS, call,
    field, frame,
};

const GRPC: &[u8] = b"\x0f\x10\x10application/grpc";

/// Endless headers: in continuation frames without an end, and in many streams, whose headers the
/// server keeps.
#[tokio::test]
#[ignore = "slow"]
async fn endless_headers() {
    let member = AttackedMember::start(&[]);
    let long = [&[0, 1][..], b"x", &[0x7f, 0xff, 0x00], &[b'v'; 254]].concat();
    let block: Vec<u8> = long.iter().copied().cycle().take(16_000).collect();
    for flags in [0, END_HEADERS] {
        for _ in 0..20 {
            let mut stream = member.connect_http2(&[]);
            let first = frame(HEADERS, flags, 1, &block);
            let more = |nth: u32| match flags {
                0 => frame(CONTINUATION, 0, 1, &block),
                _ => frame(HEADERS, END_HEADERS, 2 * nth + 3, &block),
            };
            let _ = send(&mut stream, &first) && (0..2000).all(|nth| send(&mut stream, &more(nth)));
            let _ = stream.shutdown(Shutdown::Write);
            let received = wait_closed(stream);
            // After a reset, the server's last frames may be lost.
            assert!(
                received.is_empty() || has_goaway(&received) || flags != 0,
                "the server sent no GOAWAY"
            );
        }
    }
    member.check_recovery("headers without end").await;
}

/// A stream keeps the headers of its request in memory. Long tokens are accepted. Longer headers
/// are refused, which does not affect the other calls of the connection.
#[tokio::test]
async fn headers_that_are_too_long_are_refused() {
    let member = AttackedMember::start(&[]);
    let client = Client::connect(&member.node.endpoint()).await.unwrap();
    let status_with_header = async |bytes: usize| {
        let mut request = Request::new(StatusRequest {});
        request.metadata_mut().insert("x", "v".repeat(bytes).parse().unwrap());
        client.maintenance.clone().status(request).await
    };
    for _ in 0..10 {
        status_with_header(60 << 10).await.unwrap();
        status_with_header(70 << 10).await.unwrap_err();
    }
    member.check_recovery("long headers").await;
}

#[tokio::test]
async fn random_bytes() {
    let member = AttackedMember::start(&[]);
    let mut random = StdRng::seed_from_u64(7);
    for round in 0..300 {
        let mut stream = member.connect();
        let mut noise = vec![0; 5_000];
        random.fill_bytes(&mut noise);
        if round % 3 == 0 {
            // Small frames of all types with random payloads, on streams with low numbers.
            for header in noise.chunks_exact_mut(29) {
                let (kind, flags, stream) = (header[3] % 11, header[4], header[8] % 9);
                header[..9].copy_from_slice(&[0, 0, 20, kind, flags, 0, 0, 0, stream]);
            }
        }
        if round % 2 == 0 {
            assert!(send(&mut stream, &[PREFACE, &frame(SETTINGS, 0, 0, &[])].concat()));
        }
        // The server may close the connection before it has read everything.
        let _ = stream.write_all(&noise);
        let _ = stream.shutdown(Shutdown::Write);
        wait_closed(stream);
    }
    member.check_recovery("noise").await;
}

#[tokio::test]
async fn frames_that_are_too_large_end_their_connection() {
    let member = AttackedMember::start(&[]);
    let longest = [DATA, HEADERS, SETTINGS, CONTINUATION, 0xee].map(|kind| (kind, [0xff; 3]));
    // Only members may send more than 16 KiB of data.
    for (kind, length) in longest.into_iter().chain([(DATA, [0, 0x40, 1])]) {
        let mut stream = member.connect_http2(&[]);
        let header = [&length[..], &[kind, 0], &1_u32.to_be_bytes()].concat();
        assert!(send(&mut stream, &header));
        assert!(has_goaway(&wait_closed(stream)), "{kind}");
    }
    member.check_recovery("frames too large").await;
}

/// Encodes nested transactions, deeper than a message may be.
fn nested(levels: usize) -> Vec<u8> {
    let part = |tag: u8, inner: &[u8]| {
        let mut bytes = vec![tag];
        prost::encoding::encode_varint(inner.len() as u64, &mut bytes);
        [&bytes, inner].concat()
    };
    // The tags of TxnRequest.success and of RequestOp.request_txn in it.
    (0..levels).fold(Vec::new(), |inner, _| part(0x12, &part(0x22, &inner)))
}

#[tokio::test]
async fn invalid_messages() {
    let member = AttackedMember::start(&[]);
    let mut connection = Http2Connection::connect(&member.node);
    let fields = [&field(0, 1, "a")[..], GRPC].concat();
    let messages = [
        ("/etcdserverpb.KV/Txn", nested(60)),
        ("/etcdserverpb.KV/Txn", nested(3_000)),
        ("/etcdserverpb.KV/Range", vec![0xff; 2_000]),
        ("/etcdserverpb.KV/Put", vec![0x0a, 0xff, 0xff, 0xff, 0xff, 0x0f]),
        ("/etcdserverpb.KV/RangeStream", vec![0xff; 2_000]),
        ("/etcdserverpb.Lease/LeaseGrant", vec![0x08; 999]),
        ("/etcdserverpb.Watch/Watch", vec![0x0a, 0x03, 0x0a, 0x7f]),
        ("/etcdserverpb.Maintenance/Status", vec![0x0b; 5_000]),
        ("/etcdserverpb.Maintenance/Snapshot", vec![0x0b; 5_000]),
    ];
    for (nth, (path, message)) in (0..).zip(messages) {
        let stream = 2 * nth + 1;
        let length = u32::try_from(message.len()).unwrap().to_be_bytes();
        let message = [&[0][..], &length, &message].concat();
        let mut bytes = call(stream, path, &fields);
        for part in message.chunks(16_000) {
            bytes.extend(frame(DATA, 0, stream, part));
        }
        bytes.extend(frame(DATA, END_STREAM, stream, &[]));
        connection.send(&bytes);
        loop {
            let frame = connection.receive();
            if frame.stream == stream && frame.kind == HEADERS && frame.flags & END_STREAM != 0 {
                break;
            }
            assert!(frame.kind != DATA || frame.stream != stream, "{path} was answered: {frame:?}");
        }
    }
    member.check_recovery("invalid messages").await;
}

#[tokio::test]
async fn extreme_numbers() {
    let member = AttackedMember::start(&[]);
    let mut client = Client::connect(&member.node.endpoint()).await.unwrap();
    let put = PutRequest { key: "a".into(), lease: i64::MIN, ..Default::default() };
    assert_eq!(client.kv.put(put).await.unwrap_err().code(), Code::NotFound);
    for limit in [i64::MAX, i64::MIN] {
        let range = RangeRequest {
            key: vec![0],
            range_end: vec![0],
            limit,
            sort_order: 2,
            sort_target: 3,
            min_mod_revision: i64::MIN,
            max_mod_revision: i64::MAX,
            ..Default::default()
        };
        client.kv.range(range.clone()).await.unwrap();
        let past = RangeRequest { revision: limit, ..range };
        let _ = client.kv.range(past).await;
    }
    for number in [i64::MIN, -1, i64::MAX] {
        let create = WatchCreateRequest {
            key: vec![0],
            range_end: vec![0],
            start_revision: number,
            watch_id: number,
            filters: vec![i32::MAX, i32::MIN],
            ..Default::default()
        };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        assert!(request.encoded_len() > 10);
        let mut answers =
            client.watch.watch(tokio_stream::iter([request])).await.unwrap().into_inner();
        assert!(answers.message().await.is_ok());
    }
    member.check_recovery("large numbers").await;
}
