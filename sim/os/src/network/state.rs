//! The state of a socket.

use std::collections::VecDeque;

use super::SocketId;
use crate::ids::{MachineId, Time};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum State {
    #[default]
    New,
    Listening,
    Connecting,
    Connected,
    /// The connection was refused or reset, with this error.
    Failed(i32),
    /// The process has closed the socket. What it has sent is still delivered.
    Closed,
    /// The machine has lost power. Only packets that were on their way are delivered.
    Lost,
}

#[derive(Default)]
pub struct Socket {
    pub machine: MachineId,
    pub port: u16,
    pub state: State,
    /// Machine and port of the other end.
    pub remote: (MachineId, u16),
    pub peer: Option<SocketId>,
    /// Connections of a listening socket that are not accepted yet.
    pub backlog: VecDeque<SocketId>,
    pub received: VecDeque<u8>,
    pub has_received_fin: bool,
    pub has_sent_fin: bool,
    pub queue: SendQueue,
    /// Bytes that were sent and that the peer has not read.
    pub unread: usize,
}

#[derive(PartialEq, Eq)]
pub enum Segment {
    Syn,
    SynAck,
    Data(Vec<u8>),
    Fin,
    Reset,
}

/// Segments that have not arrived. An `Event::Transmit` is scheduled while there are any.
#[derive(Default)]
pub struct SendQueue {
    /// Each with the earliest time of its arrival.
    pub(super) segments: VecDeque<(Time, Segment)>,
    /// Number of times that the oldest segment was lost.
    pub(super) losses: u32,
}
