//! Carries the segments of a socket to its peer, and sends lost ones again.

use std::time::Duration;

use super::SocketId;
use super::state::{Segment, State};
use crate::ids::MachineId;
use crate::kernel::{Event, Kernel, Source};

/// Linux's timeouts of a retransmission. Each further loss doubles them, up to the maximum.
const RETRANSMIT_AFTER: Duration = Duration::from_millis(200);
const RETRANSMIT_SYN_AFTER: Duration = Duration::from_secs(1);
const RETRANSMIT_AFTER_MAX: Duration = Duration::from_secs(120);

impl Kernel {
    pub(super) fn send_segment(&mut self, id: SocketId, segment: Segment) {
        let socket = &self.network.sockets[id];
        let at = self.now + self.network.delay((socket.machine, socket.remote.0), &mut self.random);
        let segments = &mut self.network.sockets[id].queue.segments;
        if segments.is_empty() {
            self.scheduler.schedule(at, Event::Transmit(id));
        }
        segments.push_back((at, segment));
    }

    /// Delivers the oldest segment of a socket, unless the link loses it.
    pub fn transmit(&mut self, id: SocketId) {
        let socket = &self.network.sockets[id];
        let (link, state) = ((socket.machine, socket.remote.0), socket.state);
        let opens_connection = matches!(socket.queue.segments.front(), Some((_, Segment::Syn)));
        let is_lost = !self.machines[link.1].is_on
            || self.network.loses(link, opens_connection, &mut self.random);
        let queue = &mut self.network.sockets[id].queue;
        let is_syn = matches!(queue.segments.front(), Some((_, Segment::Syn | Segment::SynAck)));
        let is_abandoned = state == State::Lost || (state == State::Closed && is_syn);
        if is_abandoned && (is_lost || queue.losses > 0) {
            return queue.segments.clear();
        }
        if is_lost {
            let first = if is_syn { RETRANSMIT_SYN_AFTER } else { RETRANSMIT_AFTER };
            let timeout = (first * (1 << queue.losses.min(10))).min(RETRANSMIT_AFTER_MAX);
            queue.losses += 1;
            return self.scheduler.schedule(self.now + timeout, Event::Transmit(id));
        }
        queue.losses = 0;
        let (_, segment) = queue.segments.pop_front().expect("the event is for a segment");
        if let Some((at, _)) = queue.segments.front() {
            self.scheduler.schedule(self.now.max(*at), Event::Transmit(id));
        }
        match self.network.sockets[id].peer {
            Some(peer) => self.deliver(id, peer, segment),
            None => self.deliver_syn(id),
        }
    }

    /// Creates the socket at the other end. It refuses the connection if the port is closed.
    fn deliver_syn(&mut self, from: SocketId) {
        let (machine, port) = self.network.sockets[from].remote;
        let accepted = self.network.add_socket(machine);
        self.network.sockets[accepted].port = port;
        self.network.attach(accepted, from);
        self.network.sockets[from].peer = Some(accepted);
        let Some(&listener) = self.network.listeners.get(&(machine, port)) else {
            return self.reset(accepted);
        };
        self.send_segment(accepted, Segment::SynAck);
        self.network.sockets[listener].backlog.push_back(accepted);
        self.notify(Source::Socket(listener));
    }

    fn deliver(&mut self, from: SocketId, to: SocketId, segment: Segment) {
        let socket = &mut self.network.sockets[to];
        match (socket.state, segment) {
            (State::Connecting, Segment::SynAck) => socket.state = State::Connected,
            (State::Connecting, Segment::Reset) => socket.state = State::Failed(libc::ECONNREFUSED),
            (State::Connected, Segment::Reset) => socket.state = State::Failed(libc::ECONNRESET),
            (State::Connected, Segment::Data(bytes)) => socket.received.extend(&bytes),
            (State::Connected, Segment::Fin) => socket.has_received_fin = true,
            (_, Segment::Reset | Segment::Fin) => return,
            // The machine does not know this connection. Its answer comes from a socket of its own.
            _ => {
                let machine = socket.machine;
                let answering = self.network.add_socket(machine);
                self.network.attach(answering, from);
                return self.reset(answering);
            }
        }
        self.notify(Source::Socket(to));
    }

    /// Ends a connection at this end. The peer gets the reset after all that was sent before.
    pub(super) fn reset(&mut self, id: SocketId) {
        if self.network.sockets[id].state == State::Connected {
            self.network.sockets[id].state = State::Failed(libc::ECONNRESET);
            self.send_segment(id, Segment::Reset);
            self.notify(Source::Socket(id));
        }
    }

    /// Resets the connections between two machines, at the first one.
    pub fn reset_connections(&mut self, machine: MachineId, other: MachineId) {
        for id in 0..self.network.sockets.len() {
            let socket = &self.network.sockets[id];
            if (socket.machine, socket.remote.0) == (machine, other) {
                self.reset(id);
            }
        }
    }

    /// Removes the sockets of a machine and sends nothing to their peers.
    pub fn lose_sockets(&mut self, machine: MachineId) {
        for id in 0..self.network.sockets.len() {
            if self.network.sockets[id].machine == machine {
                self.network.stop_listening(id);
                self.network.sockets[id].state = State::Lost;
            }
        }
    }
}
