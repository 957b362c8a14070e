//! Calls any method by its path, with an encoded message.

use std::time::Duration;

use harness::Client;
use prost::Message;
use prost::bytes::{Buf, BufMut, Bytes};
use proto::etcdserverpb::WatchResponse;
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Code, Request, Status};

/// Methods that may wait for another client, and the time after which they count as waiting.
const WAITING_METHODS: [&str; 3] = ["Lock/Lock", "Election/Campaign", "Election/Observe"];
const WAITING_AFTER: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, Default)]
struct BytesCodec;

impl Codec for BytesCodec {
    type Encode = Vec<u8>;
    type Decode = Bytes;
    type Encoder = BytesCodec;
    type Decoder = BytesCodec;

    fn encoder(&mut self) -> BytesCodec {
        BytesCodec
    }

    fn decoder(&mut self) -> BytesCodec {
        BytesCodec
    }
}

impl Encoder for BytesCodec {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, item: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&item);
        Ok(())
    }
}

impl Decoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

/// Result of a call with respect to its user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The call was executed, or refused for a reason other than its user.
    Permitted,
    Refused(String),
    /// The method does not exist.
    NoSuchMethod,
}

/// Errors about the user of a call. "user name not found" may also be about a user in the request.
pub(super) const REASONS: [&str; 5] = [
    "etcdserver: permission denied",
    "etcdserver: invalid auth token",
    "etcdserver: user name is empty",
    "etcdserver: user name not found",
    "etcdserver: revision of auth store is old",
];

fn verdict(code: Code, message: &str) -> Verdict {
    match REASONS.iter().find(|reason| message.ends_with(**reason)) {
        Some(reason) => Verdict::Refused((*reason).to_owned()),
        None if code == Code::Unimplemented => Verdict::NoSuchMethod,
        None => Verdict::Permitted,
    }
}

/// Sends one message to the method at `path`, and evaluates the first response.
pub(super) async fn send(client: &Client, token: Option<&str>, path: &str, body: &[u8]) -> Verdict {
    let mut grpc = Grpc::new(client.channel.clone());
    grpc.ready().await.unwrap();
    let mut request = Request::new(tokio_stream::iter([body.to_vec()]));
    if let Some(token) = token {
        request.metadata_mut().insert("token", token.parse().unwrap());
    }
    let path: PathAndQuery = path.parse().unwrap();
    let is_watch = path.path() == "/etcdserverpb.Watch/Watch";
    let may_wait = WAITING_METHODS.iter().any(|method| path.path().ends_with(method));
    let (method, limit) =
        (path.clone(), if may_wait { WAITING_AFTER } else { harness::WAIT_TIMEOUT });
    let call = async {
        let mut answers = grpc.streaming(request, path, BytesCodec).await?.into_inner();
        answers.message().await
    };
    let Ok(answer) = tokio::time::timeout(limit, call).await else {
        assert!(may_wait, "{method} is not answered");
        return Verdict::Permitted;
    };
    match answer {
        Ok(Some(answer)) if is_watch => {
            let answer = WatchResponse::decode(answer).unwrap();
            verdict(Code::Ok, &answer.cancel_reason)
        }
        Ok(_) => Verdict::Permitted,
        Err(status) => verdict(status.code(), status.message()),
    }
}
