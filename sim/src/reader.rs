//! A client that reads all keys at one revision in each way that the API has, beside the workload. The
//! responses must agree. They are large for tiny thresholds, which the calls of the workloads seldom are.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::history::cluster_test::Violation;
use harness::workload::{ClientContext, ClientPool, Connection, Reconnect, WorkloadClient};
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::{LeaseTimeToLiveRequest, RangeRequest};
use proto::{EncodedKeyValue, KeyValue};
use rand::Rng;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

const PAUSE: Duration = Duration::from_secs(4);
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Reads until `faults` is done.
///
/// # Errors
/// If two responses disagree.
pub async fn read_during(
    endpoints: Vec<String>,
    faults: impl Future<Output = Result<()>>,
) -> Result<()> {
    let mut pool = ClientPool::new(endpoints.clone(), Arc::default());
    pool.set_pause(PAUSE);
    let member = rand::rng().random_range(pool.members());
    pool.start(
        member,
        Reconnect::ToNextMember,
        Reader { endpoints, context: pool.context().clone() },
    );
    faults.await?;
    let problems = std::mem::take(&mut *pool.context().history());
    ensure!(problems.is_empty(), Violation(problems));
    Ok(())
}

struct Reader {
    endpoints: Vec<String>,
    /// Its history has the problems.
    context: ClientContext<Vec<String>>,
}

impl WorkloadClient for Reader {
    async fn invoke(&mut self, client: &mut Connection) -> Result<()> {
        timeout(READ_TIMEOUT, self.read(client)).await?
    }
}

impl Reader {
    async fn read(&self, client: &mut Connection) -> Result<()> {
        let (key, range_end) = (vec![0], vec![0]);
        let mut all = RangeRequest { key, range_end, serializable: true, ..Default::default() };
        let response = client.kv.range(all.clone()).await?.into_inner();
        all.revision = response.header.context("it has a header")?.revision;
        let keys = parse(&response.kvs)?;
        let expect = |way: &str, agrees: bool| {
            let problem = || format!("{way} differs from the range at revision {}", all.revision);
            self.context.history().extend((!agrees).then(problem));
        };
        expect("the count", response.count == keys.len() as i64);

        let (mut stream, mut streamed) = (client.kv.range_stream(all.clone()).await?, Vec::new());
        while let Some(chunk) = stream.get_mut().message().await? {
            streamed.extend(parse(&chunk.range_response.unwrap_or_default().kvs)?);
        }
        expect("RangeStream", streamed == keys);

        let limit = rand::rng().random_range(1..=keys.len() + 1);
        let newest = RangeRequest {
            sort_target: SortTarget::Mod.into(),
            sort_order: SortOrder::Descend.into(),
            limit: limit as i64,
            ..all.clone()
        };
        let newest = parse(&client.kv.range(newest).await?.get_ref().kvs)?;
        let mut revisions: Vec<_> = keys.iter().map(|kv| Reverse(kv.mod_revision)).collect();
        revisions.sort();
        revisions.truncate(limit);
        let is_sorted = newest.iter().map(|kv| Reverse(kv.mod_revision)).eq(revisions);
        expect("a sorted range", is_sorted && newest.iter().all(|kv| keys.contains(kv)));

        let json = json_range(&self.endpoints[client.member], all.revision).await?;
        expect("the JSON gateway", json.matches("\"mod_revision\"").count() == keys.len());

        if let Some(leased) = keys.iter().find(|kv| kv.lease != 0) {
            let request = LeaseTimeToLiveRequest { id: leased.lease, keys: true };
            let listed = client.lease.lease_time_to_live(request).await?.into_inner().keys;
            expect("a lease with a key twice", BTreeSet::from_iter(&listed).len() == listed.len());
        }
        Ok(())
    }
}

fn parse(rows: &[EncodedKeyValue]) -> Result<Vec<KeyValue>> {
    rows.iter().map(|row| Ok(row.parse()?)).collect()
}

/// Returns the gateway's whole response for all keys.
async fn json_range(endpoint: &str, revision: i64) -> Result<String> {
    let body =
        format!(r#"{{"key":"AA==","range_end":"AA==","serializable":true,"revision":{revision}}}"#);
    let length = body.len();
    let request = format!("POST /v3/kv/range HTTP/1.0\r\nContent-Length: {length}\r\n\r\n{body}");
    let mut stream = TcpStream::connect(endpoint.trim_start_matches("http://")).await?;
    stream.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    let (_, json) = response.split_once("\r\n\r\n").context("the response has no body")?;
    let is_complete = json.matches('{').count() == json.matches('}').count();
    ensure!(json.starts_with("{\"header\"") && is_complete, "the range has failed");
    Ok(json.to_owned())
}
