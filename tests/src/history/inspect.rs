//! Reads from a server what a check needs: the history by a watch, and states by range requests.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rand::Rng;
use rand::rngs::StdRng;

use crate::Client;
use crate::history::client_pool::SharedState;
use crate::history::data::{ALL_KEYS, FENCE, Operation, Outcome, Round, Value, Write};
use crate::history::wire::{self, Failure, Query, WatchUpdate, Watcher};

/// Time limit to read the history of a round.
const REPLAY_WITHIN: Duration = Duration::from_secs(60);
/// Time for which a starting member may refuse the first write as busy.
const BUSY_WITHIN: Duration = Duration::from_secs(20);
/// Limits the keys in one answer.
const PAGE: i64 = 50;
/// Number of acknowledged writes whose revision is also read, besides the watch.
const SAMPLES: usize = 20;

/// Completes the round with data from the server.
pub async fn inspect(
    endpoint: &str,
    round: &mut Round,
    shared_state: &SharedState,
    rng: &mut StdRng,
) -> Result<()> {
    let client = Client::connect(endpoint).await;
    let mut client = client.map_err(|error| Failure::no_response(&format!("{error:#}")))?;
    write_fence(&mut client, round, shared_state).await.context("the first write")?;
    let replay = replay(&mut client, round);
    match tokio::time::timeout(REPLAY_WITHIN, replay).await {
        Ok(done) => done.context("the watch of everything")?,
        Err(_) => bail!("a watch does not reach revision {} in {REPLAY_WITHIN:?}", round.fence),
    }
    read_past(&mut client, round, rng).await.context("reads of the past")
}

/// Makes the last write before the history is read. If the server refuses puts for lack of space, a
/// deletion of nothing is enough, because its answer has the revision. A member that has just
/// replayed a long log may refuse the first attempts.
async fn write_fence(
    client: &mut Client,
    round: &mut Round,
    shared_state: &SharedState,
) -> Result<()> {
    let deadline = Instant::now() + BUSY_WITHIN;
    let mut full = false;
    loop {
        let id = shared_state.next_id();
        let value = Value { write: id, operation: 0, bytes: 0 };
        let operation = match full {
            false => Operation::Put { key: FENCE, value },
            true => Operation::Delete { first: FENCE, last: FENCE },
        };
        let mut fence = Write::new(id, vec![operation], shared_state.floor());
        match wire::send(client, &fence).await {
            Ok(outcome) => {
                if let Outcome::Applied(at) | Outcome::Nothing(at) = outcome {
                    round.fence = at;
                    shared_state.observe_revision(at);
                }
                fence.end(outcome);
                round.writes.push(fence);
                return Ok(());
            }
            Err(refusal) if refusal.is_no_space() && !full => full = true,
            Err(refusal) if refusal.is_busy() && Instant::now() < deadline => {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            Err(failure) => {
                // The write may have been applied, and a later check needs it to explain its
                // revision.
                fence.end(Outcome::Unknown);
                round.writes.push(fence);
                return Err(failure.into());
            }
        }
        fence.end(Outcome::Refused);
        round.writes.push(fence);
    }
}

/// Reads the history from the oldest revision to the fence.
async fn replay(client: &mut Client, round: &mut Round) -> Result<()> {
    let mut start = 1;
    loop {
        let mut watcher = Watcher::start(client, start).await?;
        loop {
            match watcher.next().await? {
                WatchUpdate::Compacted(at) => {
                    ensure!(at > start, "a watch from {start} was canceled, compacted at {at}");
                    (start, round.compacted) = (at, at);
                    break;
                }
                WatchUpdate::Revisions(revisions) => {
                    let last = revisions.last().map_or(0, |revision| revision.number);
                    round.replayed.extend(revisions);
                    if last >= round.fence {
                        return Ok(());
                    }
                }
            }
        }
    }
}

/// Reads the whole state at the newest and at the compacted revision, and some writes at their
/// revision. Reads before and after the history must fail.
async fn read_past(client: &mut Client, round: &mut Round, rng: &mut StdRng) -> Result<()> {
    let oldest = round.compacted.max(1);
    let mut queries = vec![(ALL_KEYS, None), (ALL_KEYS, Some(oldest))];
    let answered: Vec<_> = round
        .writes
        .iter()
        .filter_map(|write| match (&write.outcome, write.operations.first()) {
            (Outcome::Applied(at), Some(Operation::Put { key, .. })) => Some((*key, *at)),
            (Outcome::Applied(at), Some(Operation::Delete { first, .. })) => Some((*first, *at)),
            _ => None,
        })
        .filter(|(_, at)| *at >= oldest && *at <= round.fence)
        .collect();
    for _ in 0..SAMPLES.min(answered.len()) {
        let (key, at) = answered[rng.random_range(0..answered.len())];
        queries.push(((key, key), Some(at)));
    }
    for (range, at) in queries {
        read_all(client, round, range, at).await?;
    }
    let beyond = Query {
        range: ALL_KEYS,
        at: Some(round.fence + 1000),
        serializable: false,
        limit: 1,
        floor: 0,
    };
    expect_refusal(client, beyond, Failure::is_future, "a revision of the future").await?;
    if round.compacted > 1 {
        let before = Query { at: Some(round.compacted - 1), ..beyond };
        expect_refusal(client, before, Failure::is_compacted, "a compacted revision").await?;
    }
    Ok(())
}

/// Another refusal is a violation. Any other error is a failed call, which says nothing about the
/// revision.
async fn expect_refusal(
    client: &mut Client,
    query: Query,
    is_expected: fn(&Failure) -> bool,
    what: &str,
) -> Result<()> {
    match wire::read(client, query).await {
        Ok(_) => bail!("{what} can be read"),
        Err(failure) if is_expected(&failure) => Ok(()),
        Err(failure) if failure.is_refusal() && !failure.is_busy() => {
            bail!("a read of {what} is refused with another error: {failure}")
        }
        Err(failure) => Err(failure.into()),
    }
}

async fn read_all(
    client: &mut Client,
    round: &mut Round,
    range: (u32, u32),
    at: Option<i64>,
) -> Result<()> {
    let mut first = range.0;
    loop {
        let range = (first, range.1);
        let query = Query { range, at, serializable: false, limit: PAGE, floor: round.fence };
        let (read, more) = wire::read(client, query).await?;
        first = read.range.1.saturating_add(1);
        round.reads.push(read);
        if !more {
            return Ok(());
        }
    }
}
