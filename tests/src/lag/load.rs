//! Clients that write as fast as they can, and record which value each key may have at the end.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use proto::etcdserverpb::{CompactionRequest, PutRequest, RangeRequest};
use tokio::time::{sleep, timeout};

use crate::Client;
use crate::workload::{ClientContext, ClientPool, Connection, Reconnect, WorkloadClient};

const WRITERS: usize = 64;
/// Number of keys of each writer. Few, so that snapshots stay small and follow each other quickly.
const KEYS: u64 = 4;
const VALUE_BYTES: usize = 1 << 10;
/// Time limit of a call. The client then continues at another member.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
const COMPACT_EVERY: Duration = Duration::from_millis(100);

/// The running clients.
pub(super) struct Load(ClientPool<History>);

#[derive(Default)]
struct History {
    keys: BTreeMap<String, KeyHistory>,
    acknowledged: u64,
    revision: i64,
}

#[derive(Clone, Debug, Default)]
struct KeyHistory {
    /// Number of the last acknowledged write.
    last: u64,
    acknowledged: u64,
    /// Numbers of the writes without an answer, any of which may have been applied last.
    unanswered_writes: BTreeSet<u64>,
}

/// Numbers of writes.
#[derive(Clone, Copy, Debug, Default)]
pub struct WriteCounts {
    pub acknowledged: u64,
    pub unanswered: u64,
}

impl Load {
    /// Starts the clients. Must be called inside of a runtime.
    pub(super) fn start(endpoints: Vec<String>) -> Self {
        let mut clients = ClientPool::new(endpoints, Arc::default());
        let context = clients.context().clone();
        for number in 0..WRITERS {
            let writer = Writer { context: context.clone(), number, writes: 0 };
            clients.start(number, Reconnect::ToNextMember, writer);
        }
        clients.start(0, Reconnect::ToNextMember, Compactor(context));
        Self(clients)
    }

    pub(super) fn acknowledged(&self) -> u64 {
        self.0.context().history().acknowledged
    }

    /// Stops the clients, and compares a member's data with their history.
    pub(super) async fn finish(mut self, client: &mut Client) -> Result<WriteCounts> {
        self.0.stop().await;
        let History { keys, acknowledged, .. } = std::mem::take(&mut *self.0.context().history());
        let mut unanswered = 0;
        for (key, history) in keys {
            unanswered += history.unanswered_writes.len() as u64;
            let (found, version) = read(client, &key).await?;
            let sent = history.acknowledged + history.unanswered_writes.len() as u64;
            ensure!(
                (history.acknowledged..=sent).contains(&version),
                "{key} has the version {version}, but {history:?}",
            );
            ensure!(
                found == history.last || history.unanswered_writes.contains(&found),
                "{key} holds write {found}, but {history:?}",
            );
        }
        Ok(WriteCounts { acknowledged, unanswered })
    }
}

/// Returns the number of the write that a key's value comes from, and the key's version. Both are 0 if
/// there is no such key.
async fn read(client: &mut Client, key: &str) -> Result<(u64, u64)> {
    let request = RangeRequest { key: key.into(), ..RangeRequest::default() };
    let answer = client.kv.range(request).await?.into_inner();
    let Some(kv) = answer.kvs.first() else { return Ok((0, 0)) };
    let kv = kv.parse()?;
    let digits = kv.value.split(|byte| *byte == b' ').next().unwrap_or_default();
    Ok((std::str::from_utf8(digits)?.parse()?, kv.version.try_into()?))
}

struct Writer {
    context: ClientContext<History>,
    number: usize,
    writes: u64,
}

impl WorkloadClient for Writer {
    async fn invoke(&mut self, client: &mut Connection) -> Result<()> {
        self.writes += 1;
        let key = format!("lag/{:03}/{}", self.number, self.writes % KEYS);
        let mut value = format!("{} ", self.writes).into_bytes();
        value.resize(VALUE_BYTES, b'.');
        let request = PutRequest { key: key.clone().into(), value, ..PutRequest::default() };
        let answer = timeout(CALL_TIMEOUT, client.kv.put(request)).await;
        let mut history = self.context.history();
        let key_history = history.keys.entry(key).or_default();
        let Ok(Ok(answer)) = answer else {
            key_history.unanswered_writes.insert(self.writes);
            bail!("no answer");
        };
        key_history.last = self.writes;
        key_history.acknowledged += 1;
        history.acknowledged += 1;
        let header = answer.into_inner().header.context("an answer has a header")?;
        history.revision = history.revision.max(header.revision);
        Ok(())
    }
}

/// Compacts the whole history repeatedly, because a long history would delay the next snapshot.
struct Compactor(ClientContext<History>);

impl WorkloadClient for Compactor {
    async fn invoke(&mut self, client: &mut Connection) -> Result<()> {
        sleep(COMPACT_EVERY).await;
        let revision = self.0.history().revision;
        let request = CompactionRequest { revision, physical: false };
        timeout(CALL_TIMEOUT, client.kv.compact(request)).await??;
        Ok(())
    }
}
