//! Requests sums over prefixes, which kvd has and etcd does not.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use base::text::printable;
use clap::Args;
use proto::kvdpb::{PrefixUsage, PrefixesRequest, PrefixesResponse};
use tonic::{Code, Response};

use crate::failure::Failure;
use crate::session::{CallKind, Session};

/// Maximum number of levels in a key's name that are counted separately.
pub(crate) const LEVELS_MAX: u32 = 16;

/// Prefix of the keys, and the number of levels to show.
#[derive(Args, Debug)]
pub(crate) struct PrefixArgs {
    /// Prefix of the keys [default: all keys]
    #[arg(value_name = "PREFIX")]
    prefix: Option<OsString>,
    /// Number of levels to show, each up to the next slash [default: up to the first where names
    /// differ]
    #[arg(long, value_name = "LEVELS", value_parser = base::text::parse_integer::<u32>)]
    pub(crate) depth: Option<u32>,
}

impl PrefixArgs {
    pub(crate) fn prefix(&self) -> Vec<u8> {
        self.prefix.clone().map(OsString::into_vec).unwrap_or_default()
    }

    /// Builds the request. `None` if the server has no sums. Without `--depth`, the prefix is
    /// extended by the levels that all names share, such as `/registry/` in a cluster of
    /// Kubernetes.
    pub(crate) async fn request(
        &self,
        session: &mut Session,
    ) -> Result<Option<PrefixesRequest>, Failure> {
        let depth = self.depth.unwrap_or(1);
        let mut request = PrefixesRequest { prefix: self.prefix(), depth, ..Default::default() };
        for _ in 0..LEVELS_MAX {
            let probe = PrefixesRequest { limit: 1, ..request.clone() };
            let Some(response) = request_sums(session, &probe).await? else { return Ok(None) };
            match response.prefixes.as_slice() {
                [only]
                    if self.depth.is_none()
                        && response.omitted == 0
                        && only.name.ends_with(b"/") =>
                {
                    request.prefix.extend_from_slice(&only.name);
                }
                _ => break,
            }
        }
        Ok(Some(request))
    }
}

/// Requests sums over prefixes. `None` if the server has none: an etcd, or an older kvd.
pub(crate) async fn request_sums(
    session: &mut Session,
    request: &PrefixesRequest,
) -> Result<Option<PrefixesResponse>, Failure> {
    let call = session.call(CallKind::Read, |to| {
        let request = request.clone();
        async move {
            match to.usage().prefixes(request).await {
                Ok(response) => Ok(response.map(Some)),
                Err(status) if status.code() == Code::Unimplemented => Ok(Response::new(None)),
                Err(status) => Err(status),
            }
        }
    });
    call.await
}

/// Returns the prefix that takes the most of the quota, and its bytes with those of old versions.
///
/// It looks inside a prefix that holds nearly everything, because `/registry/` would tell nobody what to delete.
pub(crate) async fn largest_prefix(session: &mut Session) -> Option<(String, u64)> {
    let bytes = |usage: &PrefixUsage| usage.live_bytes + usage.history_bytes;
    let mut request = PrefixesRequest { depth: 1, limit: 1, ..Default::default() };
    let mut largest = None;
    for _ in 0..LEVELS_MAX {
        let sums = request_sums(session, &request).await.ok()??;
        let total = bytes(&sums.total?);
        let Some(top) = sums.prefixes.first() else { break };
        // Among many small entries, their parent says more than the largest one.
        if largest.is_some() && bytes(top) < total / 5 {
            break;
        }

        request.prefix.extend_from_slice(&top.name);
        largest = Some((printable(&request.prefix), bytes(top)));
        if !top.name.ends_with(b"/") || bytes(top) < total / 10 * 9 {
            break;
        }
    }
    largest
}
