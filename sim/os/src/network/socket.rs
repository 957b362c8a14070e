//! The calls of a process on its sockets. None of them blocks.

use std::collections::VecDeque;
use std::io::Read;
use std::net::SocketAddrV4;

use super::state::{Segment, Socket, State};
use super::{Network, SocketId};
use crate::ids::{CallResult, Errno, MachineId};
use crate::kernel::{Kernel, Source};

/// Lowest port of the sockets that connect.
const FIRST_LOCAL_PORT: u16 = 32_768;
/// Longer writes arrive in several parts.
const SEGMENT_BYTES: usize = 14_480;

impl Network {
    pub fn add_socket(&mut self, machine: MachineId) -> SocketId {
        let port = FIRST_LOCAL_PORT + (self.sockets.len() % usize::from(FIRST_LOCAL_PORT)) as u16;
        self.sockets.push(Socket { machine, port, ..Socket::default() });
        self.sockets.len() - 1
    }

    /// Returns two sockets of one machine that are connected to each other.
    pub fn add_socket_pair(&mut self, machine: MachineId) -> [SocketId; 2] {
        let [first, second] = [(); 2].map(|()| self.add_socket(machine));
        self.attach(first, second);
        self.attach(second, first);
        [first, second]
    }

    pub(super) fn attach(&mut self, id: SocketId, peer: SocketId) {
        let remote = (self.sockets[peer].machine, self.sockets[peer].port);
        let socket = &mut self.sockets[id];
        (socket.state, socket.peer, socket.remote) = (State::Connected, Some(peer), remote);
    }

    /// Binds to a port on all addresses of the machine. 0 keeps the port that the socket has.
    pub fn bind(&mut self, id: SocketId, port: u16) -> CallResult {
        if self.listeners.contains_key(&(self.sockets[id].machine, port)) {
            return Err(Errno(libc::EADDRINUSE));
        }
        if port != 0 {
            self.sockets[id].port = port;
        }
        Ok(0)
    }

    pub fn listen(&mut self, id: SocketId) {
        let socket = &mut self.sockets[id];
        socket.state = State::Listening;
        self.listeners.insert((socket.machine, socket.port), id);
    }

    pub fn accept(&mut self, id: SocketId) -> CallResult<SocketId> {
        self.sockets[id].backlog.pop_front().ok_or(Errno(libc::EAGAIN))
    }

    /// Returns the error of a connection, or 0.
    pub fn error(&self, id: SocketId) -> i32 {
        if let State::Failed(error) = self.sockets[id].state { error } else { 0 }
    }

    /// Returns the events of epoll that hold for a socket.
    pub fn readiness(&self, id: SocketId) -> i32 {
        use libc::{EPOLLERR, EPOLLHUP, EPOLLIN, EPOLLOUT, EPOLLRDHUP};
        let socket = &self.sockets[id];
        let conditions = [
            (!socket.backlog.is_empty() || !socket.received.is_empty(), EPOLLIN),
            (socket.has_received_fin, EPOLLIN | EPOLLRDHUP),
            (socket.state == State::Connected && socket.unread < self.window, EPOLLOUT),
            (self.error(id) != 0, EPOLLIN | EPOLLOUT | EPOLLERR | EPOLLHUP | EPOLLRDHUP),
        ];
        conditions.iter().filter(|(holds, _)| *holds).fold(0, |all, (_, events)| all | events)
    }

    pub(super) fn stop_listening(&mut self, id: SocketId) {
        let socket = &self.sockets[id];
        if socket.state == State::Listening {
            self.listeners.remove(&(socket.machine, socket.port));
        }
    }
}

impl Kernel {
    pub fn local_address(&self, id: SocketId) -> SocketAddrV4 {
        let socket = &self.network.sockets[id];
        SocketAddrV4::new(self.machines[socket.machine].address, socket.port)
    }

    pub fn remote_address(&self, id: SocketId) -> SocketAddrV4 {
        let (machine, port) = self.network.sockets[id].remote;
        SocketAddrV4::new(self.machines[machine].address, port)
    }

    pub fn connect(&mut self, id: SocketId, to: SocketAddrV4) -> CallResult {
        let socket = &mut self.network.sockets[id];
        let machine = match to.ip().is_loopback() || to.ip().is_unspecified() {
            true => Some(socket.machine),
            false => self.machines.iter().position(|machine| machine.address == *to.ip()),
        };
        socket.remote = (machine.ok_or(Errno(libc::ENETUNREACH))?, to.port());
        socket.state = State::Connecting;
        self.send_segment(id, Segment::Syn);
        Err(Errno(libc::EINPROGRESS))
    }

    /// Sends as much as the window has room for.
    pub fn send(&mut self, id: SocketId, bytes: &[u8]) -> CallResult {
        let socket = &mut self.network.sockets[id];
        let count = bytes.len().min(self.network.window - socket.unread);
        match socket.state {
            State::Failed(error) => return Err(Errno(error)),
            _ if socket.has_sent_fin => return Err(Errno(libc::EPIPE)),
            State::Connected if count > 0 || bytes.is_empty() => socket.unread += count,
            _ => return Err(Errno(libc::EAGAIN)),
        }
        self.add_bytes_to_hash(&bytes[..count]);
        for part in bytes[..count].chunks(SEGMENT_BYTES) {
            self.send_segment(id, Segment::Data(part.to_vec()));
        }
        Ok(count)
    }

    pub fn receive(&mut self, id: SocketId, buffer: &mut [u8]) -> CallResult {
        let socket = &mut self.network.sockets[id];
        let count = buffer.len().min(socket.received.len());
        socket.received.read_exact(&mut buffer[..count]).expect("the queue has these bytes");
        let Some(peer) = socket.peer.filter(|_| count > 0) else {
            return match socket.state {
                _ if socket.has_received_fin || buffer.is_empty() => Ok(0),
                State::Failed(error) => Err(Errno(error)),
                _ => Err(Errno(libc::EAGAIN)),
            };
        };
        let was_full = self.network.sockets[peer].unread == self.network.window;
        self.network.sockets[peer].unread -= count;
        if was_full {
            self.notify(Source::Socket(peer));
        }
        Ok(count)
    }

    /// Ends the sending direction of a connection.
    pub fn shut_down(&mut self, id: SocketId) {
        let socket = &mut self.network.sockets[id];
        if socket.state == State::Connected && !std::mem::replace(&mut socket.has_sent_fin, true) {
            self.send_segment(id, Segment::Fin);
        }
    }

    /// As in Linux, a socket with unread bytes resets its connection.
    pub fn close_socket(&mut self, id: SocketId) {
        if self.network.sockets[id].state == State::Lost {
            return;
        }
        self.network.stop_listening(id);
        for waiting in std::mem::take(&mut self.network.sockets[id].backlog) {
            self.reset(waiting);
        }
        match self.network.sockets[id].received.is_empty() {
            true => self.shut_down(id),
            false => self.reset(id),
        }
        let socket = &mut self.network.sockets[id];
        (socket.state, socket.received) = (State::Closed, VecDeque::new());
    }
}
