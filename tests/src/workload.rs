//! Runs the clients of a workload, in the terms of Jepsen.
//!
//! - A *client* runs one *operation* after the other at one member, and records its invocation and
//!   its completion: [`WorkloadClient`].
//! - The *history* has the operations of all clients, which share it: [`ClientContext::history`].
//! - A *generator* chooses the operations. It is the random generator of each client, from
//!   [`client_rng`], or a type of its own such as [`crate::history::write_generator`].
//! - The *nemesis* injects faults while the clients run. It belongs to `kvjepsen`.
//!
//! A workload defines only its operations. The [`ClientPool`] connects the clients, gives them a
//! new connection after a failure, and stops them.
//!
//! Two kinds of clients do not belong here. Those of `kvbench` share one thread and encode requests
//! themselves, to cost little CPU time beside the server. Those of `kvjepsen memory` and `join` run
//! without faults, and the first call that fails ends the run.

use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Result;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::Client;

/// Time limit of a call, and of connecting.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause of a client before it connects again.
const PAUSE: Duration = Duration::from_millis(20);

/// A client of a workload. After a failure the pool calls `invoke` with another connection.
pub trait WorkloadClient: Send + 'static {
    /// Prepares a new connection, for example by a login.
    fn open(&mut self, client: Client) -> impl Future<Output = Result<Client>> + Send {
        std::future::ready(Ok(client))
    }

    /// Runs the next operation and records it.
    ///
    /// # Errors
    /// If the next operation needs another connection.
    fn invoke(&mut self, connection: &mut Connection) -> impl Future<Output = Result<()>> + Send;

    /// Returns true if the client ends before the pool is stopped.
    fn is_done(&self) -> bool {
        false
    }
}

/// A connection to the member with this index.
pub struct Connection {
    pub member: usize,
    client: Client,
}

impl Deref for Connection {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

impl DerefMut for Connection {
    fn deref_mut(&mut self) -> &mut Client {
        &mut self.client
    }
}

/// What a client does after a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reconnect {
    ToNextMember,
    ToSameMember,
    /// The client ends.
    Never,
}

/// State that the clients of a pool share.
pub struct ClientContext<H> {
    endpoints: Arc<Vec<String>>,
    stopped: watch::Receiver<bool>,
    history: Arc<Mutex<H>>,
    /// Pause of a client between two operations.
    pause: Duration,
}

impl<H> Clone for ClientContext<H> {
    fn clone(&self) -> Self {
        let Self { endpoints, stopped, history, pause } = self;
        let (endpoints, stopped, history) = (endpoints.clone(), stopped.clone(), history.clone());
        Self { endpoints, stopped, history, pause: *pause }
    }
}

impl<H> ClientContext<H> {
    pub fn history(&self) -> MutexGuard<'_, H> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn is_running(&self) -> bool {
        !*self.stopped.borrow()
    }

    /// Returns when the clients must end.
    pub async fn stopped(&self) {
        // An error means that the pool is gone.
        let _ = self.stopped.clone().wait_for(|stopped| *stopped).await;
    }

    async fn run(self, mut member: usize, reconnect: Reconnect, mut client: impl WorkloadClient) {
        let is_running = |client: &_| self.is_running() && !WorkloadClient::is_done(client);
        while is_running(&client) {
            member %= self.endpoints.len();
            let connect =
                async { client.open(Client::connect(&self.endpoints[member]).await?).await };
            if let Ok(opened) = with_timeout(connect).await {
                let mut connection = Connection { member, client: opened };
                while is_running(&client) && client.invoke(&mut connection).await.is_ok() {
                    if !self.pause.is_zero() {
                        sleep(self.pause).await;
                    }
                }
            }
            match reconnect {
                Reconnect::ToNextMember => member += 1,
                Reconnect::ToSameMember => {}
                Reconnect::Never => return,
            }
            sleep(PAUSE).await;
        }
    }
}

/// Running clients, and their history.
pub struct ClientPool<H> {
    context: ClientContext<H>,
    stop: watch::Sender<bool>,
    clients: JoinSet<()>,
}

impl<H: Send + 'static> ClientPool<H> {
    /// A pool without clients. `endpoints` are those of the members, by member index.
    pub fn new(endpoints: Vec<String>, history: Arc<Mutex<H>>) -> Self {
        let (stop, stopped) = watch::channel(false);
        let (endpoints, pause) = (Arc::new(endpoints), Duration::ZERO);
        let context = ClientContext { endpoints, stopped, history, pause };
        Self { context, stop, clients: JoinSet::new() }
    }

    /// Makes each client that is started later pause between two operations.
    pub fn set_pause(&mut self, pause: Duration) {
        self.context.pause = pause;
    }

    /// A pool with the same members and history, whose clients end on their own.
    pub fn another(&self) -> Self {
        let ClientContext { endpoints, history, .. } = &self.context;
        Self::new(endpoints.to_vec(), history.clone())
    }

    pub fn context(&self) -> &ClientContext<H> {
        &self.context
    }

    /// Returns the indices of the members.
    pub fn members(&self) -> std::ops::Range<usize> {
        0..self.context.endpoints.len()
    }

    /// Starts a client, whose first connection is to `member`, modulo the number of members. Must be
    /// called inside of a runtime.
    pub fn start(&mut self, member: usize, reconnect: Reconnect, client: impl WorkloadClient) {
        self.clients.spawn(self.context.clone().run(member, reconnect, client));
    }

    /// Waits until all clients have ended by themselves. After the time limit it stops the others,
    /// and returns their number.
    pub async fn wait_ended(&mut self, within: Duration) -> usize {
        let ended = async { while self.join_next().await {} };
        let _ = timeout(within, ended).await;
        let left = self.clients.len();
        self.stop().await;
        left
    }

    /// Stops the clients after their current operations.
    pub async fn stop(&mut self) {
        self.stop.send_replace(true);
        while self.join_next().await {}
    }

    async fn join_next(&mut self) -> bool {
        let ended = self.clients.join_next().await;
        ended.map(|ended| ended.expect("a client does not panic")).is_some()
    }
}

/// Returns the random generator of a client. It depends on the seed and the number only.
pub fn client_rng(seed: u64, number: u64) -> StdRng {
    StdRng::seed_from_u64(seed ^ ((number + 1) << 32))
}

/// Returns the result of a call that may take as long as [`CALL_TIMEOUT`].
///
/// # Errors
/// The error of the call, or a timeout.
pub async fn with_timeout<T, E>(call: impl Future<Output = Result<T, E>>) -> Result<T>
where
    anyhow::Error: From<E>,
{
    Ok(timeout(CALL_TIMEOUT, call).await??)
}
