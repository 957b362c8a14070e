//! Requests sums over prefixes, which kvd has and etcd does not.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use clap::Args;
use proto::kvdpb::{PrefixesRequest, PrefixesResponse};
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
