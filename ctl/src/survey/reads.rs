//! Makes a linearizable read at each voter. Only that shows whether a member serves, and whether the
//! cluster has a quorum.
//!
//! A load balancer may pass each connection or call to another member. So a result counts for the member
//! that has given it, which need not be the one that answered at this endpoint before.

use std::collections::BTreeMap;

use client::health::{MemberAnswer, Survey};
use futures_util::future::join_all;
use proto::etcdserverpb::{MemberListRequest, RangeRequest, ResponseHeader};
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Status};

use super::probe;
use crate::failure::connection_error;
use crate::options::Options;
use crate::session::Session;

/// The key that etcdctl reads to check an endpoint. It need not exist.
const KEY: &[u8] = b"health";

struct Read {
    member_id: u64,
    result: Result<(), String>,
}

/// Sets [`MemberAnswer::read`] and [`Survey::is_serving`]. `client_urls` has those of each member.
pub(super) async fn read_at_voters(
    options: &Options,
    survey: &mut Survey,
    client_urls: &BTreeMap<u64, Vec<String>>,
) {
    let voters: Vec<&MemberAnswer> = survey.answers().filter(|it| !it.status.is_learner).collect();
    let at_each = voters.iter().map(|voter| {
        let urls = client_urls.get(&voter.header.member_id).map_or(&[][..], Vec::as_slice);
        read_at_member(options, voter, urls)
    });
    let mut reads: Vec<Read> = join_all(at_each).await.into_iter().flatten().collect();

    // The members that seem to be down may be behind a load balancer, and have a quorum.
    let silent = survey.members.iter().filter(|member| member.answer.is_err()).count();
    for _ in 0..silent {
        if reads.iter().any(|read| read.result.is_ok()) {
            break;
        }
        let again = voters.iter().map(|voter| read_at(options, &voter.endpoint, voter.header));
        reads.extend(join_all(again).await.into_iter().flatten());
    }

    survey.is_serving = reads.iter().any(|read| read.result.is_ok());
    for member in &mut survey.members {
        if let Ok(answer) = &mut member.answer {
            let own = reads.iter().rfind(|read| read.member_id == member.id);
            answer.read = own.map(|read| read.result.clone());
        }
    }
}

/// Reads at the endpoint at which a voter has answered, and then at its own URLs until it is reached.
async fn read_at_member(options: &Options, voter: &MemberAnswer, urls: &[String]) -> Vec<Read> {
    let mut reads: Vec<Read> = Vec::new();
    let own_urls = urls.iter().filter(|url| **url != voter.endpoint);
    for endpoint in [&voter.endpoint].into_iter().chain(own_urls) {
        reads.extend(read_at(options, endpoint, voter.header).await);
        if reads.iter().any(|read| read.member_id == voter.header.member_id) {
            break;
        }
    }
    reads
}

/// Returns `None` if no voter of the `expected` cluster responds there, or if this client may not read.
async fn read_at(options: &Options, endpoint: &str, expected: ResponseHeader) -> Option<Read> {
    let options = options.for_endpoint(endpoint);
    let session = Session::reach(options.clone()).await.ok()?;
    // An error has no header, so the status tells which member this connection leads to.
    let status = probe::status(&session, &options).await.ok()?.ok()?;
    let connected = status.header.filter(|it| it.cluster_id == expected.cluster_id)?;
    if status.is_learner {
        return None;
    }

    let limit = options.command_timeout;
    let reason = match tokio::time::timeout(limit, read(&session)).await {
        Ok(Ok(header)) => {
            return Some(Read { member_id: header.unwrap_or(connected).member_id, result: Ok(()) });
        }
        Ok(Err(status)) if is_refusal(&status) => return None,
        Ok(Err(status)) => connection_error(&status)
            .unwrap_or_else(|| status.message().trim_start_matches("etcdserver: ").to_owned()),
        Err(_) => format!("no answer within {limit:?}"),
    };
    Some(Read { member_id: connected.member_id, result: Err(reason) })
}

/// Reads a key, or else the member list, which needs no permission for keys. That comes second because
/// etcd's gRPC proxy and etcd 3.4 return it without asking a quorum.
async fn read(session: &Session) -> Result<Option<ResponseHeader>, Status> {
    let range = session.attempt(|to| async move {
        let request = RangeRequest { key: KEY.into(), count_only: true, ..RangeRequest::default() };
        to.kv().range(requiring_leader(request)).await
    });
    match range.await {
        Err(status) if is_refusal(&status) => {}
        result => return Ok(result?.into_inner().header),
    }

    let list = session.attempt(|to| async move {
        to.cluster().member_list(requiring_leader(MemberListRequest { linearizable: true })).await
    });
    Ok(list.await?.into_inner().header)
}

/// A member without a leader fails such a request at once, instead of waiting for one.
fn requiring_leader<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
    request
}

/// True for errors about this client's rights, and for the alarm `CORRUPT`, which has a finding of its own.
fn is_refusal(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::PermissionDenied | Code::Unauthenticated | Code::InvalidArgument | Code::DataLoss
    )
}
