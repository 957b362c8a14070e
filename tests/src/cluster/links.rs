//! The network between the members of a cluster, with its cuts and faults.
//!
//! This process carries all traffic between members. It carries packets
//! ([`super::tun_network`]) if it runs in its own network namespace (see
//! [`enter_namespace`](super::enter_namespace)), else byte streams over [proxies](super::proxies),
//! which need no privileges.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use tokio::runtime::Runtime;
use tokio::sync::watch;

use super::proxies::Proxies;
use super::tun_network::{self, TunNetwork};
use crate::NodeOptions;

pub(super) struct ClusterNetwork {
    pub(super) paths: Arc<NetworkPaths>,
    backend: NetworkBackend,
    /// `None` after the drop.
    runtime: Option<Runtime>,
}

enum NetworkBackend {
    Proxies(Arc<Proxies>),
    TunDevices(Arc<TunNetwork>),
}

impl ClusterNetwork {
    pub(super) fn new() -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("links")
            .enable_all()
            .build()?;
        let paths = Arc::new(NetworkPaths::new());
        let guard = runtime.enter();
        let backend = match tun_network::is_in_namespace() {
            true => NetworkBackend::TunDevices(TunNetwork::new(paths.clone())?),
            false => NetworkBackend::Proxies(Proxies::new(paths.clone())),
        };
        drop(guard);
        Ok(Self { paths, backend, runtime: Some(runtime) })
    }

    /// Adds a member to the network, before its first start.
    pub(super) fn connect(&self, member: usize, options: &mut NodeOptions) -> Result<()> {
        let runtime = self.runtime.as_ref().context("links are used until they are dropped")?;
        let _guard = runtime.enter();
        match &self.backend {
            NetworkBackend::Proxies(proxies) => {
                options.advertised_peer_port = Some(proxies.open(member, options.peer_port)?);
            }
            NetworkBackend::TunDevices(network) => {
                let namespace = network.add_member(member)?;
                options.host = namespace.address;
                options.wrapper.splice(0..0, namespace.command_prefix);
            }
        }
        Ok(())
    }

    /// Sets the process ID of a member. Call it right after the start.
    pub(super) fn set_process(&self, member: usize, pid: Option<u32>) {
        if let NetworkBackend::Proxies(proxies) = &self.backend {
            proxies.set_process(member, pid);
        }
    }

    /// Returns true if packets can be lost, duplicated and reordered.
    pub(super) fn has_packets(&self) -> bool {
        matches!(self.backend, NetworkBackend::TunDevices(_))
    }
}

impl Drop for ClusterNetwork {
    fn drop(&mut self) {
        // Tests drop it inside of a runtime, which must not block until another runtime ends.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// One direction between two members: the indices of the sender and the receiver.
pub(super) type Direction = (usize, usize);

/// Time for which packets of a member are answered by resets after
/// [`NetworkPaths::reset_connections`], where the network sees packets and not connections.
const RESET_DURATION: Duration = Duration::from_millis(250);

/// A fault of a direction that is open. A number is a rate: how many of a thousand pieces are
/// affected.
#[derive(Clone, Copy, Debug)]
pub enum NetworkFault {
    /// Each piece is delayed by this time.
    Delay(Duration),
    /// The payload is changed, and TCP does not notice: its checksum has 16 bits, and some network
    /// cards compute it after a wrong read from memory.
    Corruption(u32),
    /// HTTP/2 window updates grant one byte instead of what was consumed, so that the sender soon
    /// has to stop. For proxies only.
    WindowExhaustion,
    /// The packet is lost. This fault and the next two apply to packets only: see
    /// [`super::tun_network`].
    Loss(u32),
    /// The packet arrives twice.
    Duplication(u32),
    /// Each packet is delayed by a random time up to this one, so that packets are reordered.
    Reordering(Duration),
}

pub(super) struct NetworkPaths {
    cuts: watch::Sender<BTreeSet<Direction>>,
    faults: Mutex<HashMap<Direction, Vec<NetworkFault>>>,
    /// The member whose connections were closed last, and the time.
    connections_reset: watch::Sender<Option<(usize, Instant)>>,
    /// Bytes that a direction still carries before it is cut.
    bytes_until_cut: Mutex<HashMap<Direction, usize>>,
}

impl NetworkPaths {
    pub(super) fn new() -> Self {
        let (faults, bytes_until_cut) = Default::default();
        let (cuts, connections_reset) = (watch::channel(BTreeSet::new()).0, watch::channel(None).0);
        Self { cuts, faults, connections_reset, bytes_until_cut }
    }

    pub(super) fn cut(&self, direction: Direction) {
        self.cuts.send_modify(|cuts| {
            cuts.insert(direction);
        });
    }

    pub(super) fn cut_after(&self, direction: Direction, bytes: usize) {
        self.lock_cut_limits().insert(direction, bytes);
    }

    pub(super) fn is_link_cut(&self, direction: Direction) -> bool {
        self.cuts.borrow().contains(&direction)
    }

    /// Returns when none of these directions is cut.
    pub(super) async fn wait_open(&self, directions: &[Direction]) {
        let is_open = |cuts: &BTreeSet<Direction>| {
            directions.iter().all(|direction| !cuts.contains(direction))
        };
        self.cuts.subscribe().wait_for(is_open).await.expect("the other end is here");
    }

    /// Subtracts the bytes from the limit of [`Self::cut_after`], and cuts the direction when it is
    /// exceeded.
    pub(super) fn count_bytes(&self, direction: Direction, bytes: usize) {
        let mut limits = self.lock_cut_limits();
        let Some(left) = limits.get_mut(&direction) else { return };
        match left.checked_sub(bytes) {
            Some(rest) => *left = rest,
            None => {
                limits.remove(&direction);
                self.cut(direction);
            }
        }
    }

    /// Adds a fault to those of a direction.
    pub(super) fn add_fault(&self, direction: Direction, fault: NetworkFault) {
        self.lock_faults().entry(direction).or_default().push(fault);
    }

    pub(super) fn faults_of(&self, direction: Direction) -> Vec<NetworkFault> {
        self.lock_faults().get(&direction).cloned().unwrap_or_default()
    }

    /// Closes all connections of a member. It may open new ones.
    pub(super) fn reset_connections(&self, member: usize) {
        self.connections_reset.send_replace(Some((member, Instant::now())));
    }

    /// Returns when [`Self::reset_connections`] is called for either end after this call.
    pub(super) async fn wait_reset(&self, direction: Direction) {
        let mut last_reset = self.connections_reset.subscribe();
        while last_reset.changed().await.is_ok() {
            if last_reset.borrow_and_update().is_some_and(|(member, _)| is_end(member, direction)) {
                return;
            }
        }
    }

    /// Returns true if [`Self::reset_connections`] was called for either end within
    /// [`RESET_DURATION`].
    pub(super) fn was_reset(&self, direction: Direction) -> bool {
        let last_reset = *self.connections_reset.borrow();
        last_reset.is_some_and(|(member, when)| {
            is_end(member, direction) && when.elapsed() < RESET_DURATION
        })
    }

    /// Undoes all cuts from and to a member.
    pub(super) fn reconnect(&self, member: usize) {
        self.cuts.send_modify(|cuts| cuts.retain(|direction| !is_end(member, *direction)));
    }

    pub(super) fn heal(&self) {
        self.lock_cut_limits().clear();
        self.lock_faults().clear();
        self.cuts.send_modify(BTreeSet::clear);
    }

    fn lock_faults(&self) -> MutexGuard<'_, HashMap<Direction, Vec<NetworkFault>>> {
        self.faults.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_cut_limits(&self) -> MutexGuard<'_, HashMap<Direction, usize>> {
        self.bytes_until_cut.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn is_end(member: usize, (from, to): Direction) -> bool {
    [from, to].contains(&member)
}
