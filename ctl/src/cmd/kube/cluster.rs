//! Checks that the API server belongs to the cluster in this store.

use kube::Detail;
use proto::etcdserverpb::RangeRequest;

use super::api::Api;
use super::failed;
use crate::failure::Failure;
use crate::operations::kube::store::{Decoder, Source};
use crate::session::CallKind;

/// Fails unless the API server has its objects in this store. A copy that was restored from a backup has the
/// same UIDs, so the revisions are compared, too.
///
/// `api` must be the one that will write: kubectl's commands do not all read a server's URL in the same way.
pub(super) async fn check(
    api: &mut Api<'_>,
    source: &mut Source,
    decoder: &Decoder,
) -> Result<(), Failure> {
    let stored = source.read(decoder.key("namespaces/kube-system"), None).await?.pop();
    let stored = stored.map(|kv| decoder.require(&kv, Detail::Metadata)).transpose()?;

    let before = revision(source, decoder).await?;
    let list = api.get_path("/api/v1/namespaces?fieldSelector=metadata.name=kube-system").await;
    let list = list.map_err(|why| failed(format!("{why}. Nothing was changed")))?;
    let revisions = before..=revision(source, decoder).await?;

    let has_same_uid =
        stored.is_some_and(|it| it.text("/metadata/uid") == list.text("/items/0/metadata/uid"));
    let listed_at = list.text("/metadata/resourceVersion").parse();
    if has_same_uid && listed_at.is_ok_and(|it| revisions.contains(&it)) {
        return Ok(());
    }
    Err(failed(
        "kubectl talks to another cluster than the one in this store; choose the right one with KUBECONFIG or \
         --kubectl 'kubectl --context NAME'. Nothing was changed",
    ))
}

pub(super) async fn revision(source: &mut Source, decoder: &Decoder) -> Result<i64, Failure> {
    let call = source.session().call(CallKind::Read, |to| {
        let request = RangeRequest { key: decoder.key("").key, ..RangeRequest::default() };
        async move { to.kv().range(request).await }
    });
    Ok(call.await?.header.unwrap_or_default().revision)
}
