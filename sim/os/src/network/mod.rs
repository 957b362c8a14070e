//! TCP between the machines.
//!
//! A connection delivers its bytes once and in order, as TCP does. So a lost packet stalls its
//! connection until it is sent again, with Linux's timeouts. Messages are lost when a connection is
//! reset, and doubled when the sender repeats them on a new one. Messages of different connections
//! arrive in any order.

mod socket;
mod state;
#[cfg(test)]
mod tests;
mod transmit;

use std::collections::BTreeMap;
use std::time::Duration;

use rand::Rng;
use rand::rngs::StdRng;

use self::state::Socket;
use crate::ids::MachineId;

pub type SocketId = usize;

/// A fault of the packets from one machine to another. It has no effect on the other direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkFault {
    Cut,
    /// This percentage of the packets is lost.
    Loss(u32),
    /// Each packet is delayed by a random time up to this.
    Delay(Duration),
    /// A firewall drops attempts to connect. Established connections, and those that the other machine
    /// opens, work in both directions.
    BlockConnections,
}

pub struct Network {
    sockets: Vec<Socket>,
    /// Listening sockets by machine and port.
    listeners: BTreeMap<(MachineId, u16), SocketId>,
    /// Active faults by their number, with the sending and the receiving machine.
    faults: BTreeMap<u64, (MachineId, MachineId, LinkFault)>,
    faults_added: u64,
    /// Longest time of a packet on a link without faults.
    latency: Duration,
    /// Bytes that a socket may have sent and its peer has not read.
    window: usize,
}

impl Network {
    pub fn new(random: &mut StdRng) -> Self {
        Self {
            sockets: Vec::new(),
            listeners: BTreeMap::new(),
            faults: BTreeMap::new(),
            faults_added: 0,
            latency: Duration::from_micros([200, 1000, 5000][random.random_range(0..3)]),
            window: [16 << 10, 128 << 10, 1 << 20][random.random_range(0..3)],
        }
    }

    /// Adds a fault, and returns its number.
    pub fn add_fault(&mut self, from: MachineId, to: MachineId, fault: LinkFault) -> u64 {
        self.faults_added += 1;
        self.faults.insert(self.faults_added, (from, to, fault));
        self.faults_added
    }

    pub fn remove_fault(&mut self, number: u64) {
        self.faults.remove(&number);
    }

    fn faults(&self, link: (MachineId, MachineId)) -> impl Iterator<Item = LinkFault> {
        self.faults.values().filter(move |fault| (fault.0, fault.1) == link).map(|fault| fault.2)
    }

    /// Draws the time of a packet on a link.
    fn delay(&self, link: (MachineId, MachineId), random: &mut StdRng) -> Duration {
        let usual = random.random_range(self.latency / 4..self.latency);
        let more = self.faults(link).map(|fault| match fault {
            LinkFault::Delay(max) => random.random_range(Duration::ZERO..=max),
            LinkFault::Cut | LinkFault::Loss(_) | LinkFault::BlockConnections => Duration::ZERO,
        });
        usual + more.sum::<Duration>()
    }

    /// Draws if a link loses a packet.
    fn loses(
        &self,
        link: (MachineId, MachineId),
        opens_connection: bool,
        random: &mut StdRng,
    ) -> bool {
        self.faults(link).any(|fault| match fault {
            LinkFault::Cut => true,
            LinkFault::Loss(percent) => random.random_ratio(percent, 100),
            LinkFault::Delay(_) => false,
            LinkFault::BlockConnections => opens_connection,
        })
    }
}
