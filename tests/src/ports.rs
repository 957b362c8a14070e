//! Assigns free TCP ports to server processes.

use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::sync::{Mutex, PoisonError};

use tokio::net::TcpSocket;

/// First port. All ports are below the range of local ports that the kernel gives to outgoing
/// connections, so that none is taken between its choice and its use.
const FIRST_PORT: u16 = 15_000;
/// Number of ports in a block, and number of blocks. A process reserves a block at a time by a lock
/// on a file. The port of a stopped server stays reserved, because the server may be started again.
const PORTS_PER_BLOCK: u16 = 100;
const BLOCKS: u16 = 170;

/// Ports that this process has reserved.
struct Ports {
    next: u16,
    end: u16,
    locks: Vec<File>,
}

static RESERVED: Mutex<Ports> = Mutex::new(Ports { next: 0, end: 0, locks: Vec::new() });

/// Returns a port on 127.0.0.1 without a listener. Neither this process nor another running test
/// process has been given it before.
///
/// # Panics
/// If no port is free.
pub fn free_port() -> u16 {
    let mut own_ports = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        if own_ports.next == own_ports.end {
            own_ports.take_block();
        }
        let port = own_ports.next;
        own_ports.next += 1;
        if is_free(port) {
            return port;
        }
    }
}

/// Binds the port without listening. A process that another thread starts meanwhile has a copy of the
/// socket until its exec, and a listening copy would keep the port from its user.
fn is_free(port: u16) -> bool {
    let socket = TcpSocket::new_v4().expect("sockets can be made");
    socket.set_reuseaddr(true).expect("Linux has this option");
    socket.bind((Ipv4Addr::LOCALHOST, port).into()).is_ok()
}

impl Ports {
    fn take_block(&mut self) {
        // One for each user, because another user could not create files in it.
        let user = rustix::process::geteuid().as_raw();
        let dir = std::env::temp_dir().join(format!("kvd-ports-{user}"));
        fs::create_dir_all(&dir).expect("there is a directory for temporary files");
        // Concurrent processes begin their search at different blocks.
        let start = (std::process::id() % u32::from(BLOCKS)) as u16;
        for block in (0..BLOCKS).map(|nth| (start + nth) % BLOCKS) {
            let lock = File::create(dir.join(block.to_string())).expect("files can be made");
            if lock.try_lock().is_ok() {
                self.next = FIRST_PORT + block * PORTS_PER_BLOCK;
                self.end = self.next + PORTS_PER_BLOCK;
                self.locks.push(lock);
                return;
            }
        }
        panic!(
            "no free port on 127.0.0.1 from {FIRST_PORT}: {BLOCKS} files in {} are locked",
            dir.display()
        );
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::process::Command;

    use super::*;

    #[test]
    fn a_free_port_can_be_used_while_processes_are_started() {
        let port = free_port();
        std::thread::scope(|scope| {
            let start = || (0..200).for_each(|_| assert!(Command::new("true").status().is_ok()));
            let starter = scope.spawn(start);
            while !starter.is_finished() {
                if is_free(port) {
                    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
                }
            }
        });
    }

    #[test]
    fn a_port_with_a_listener_is_not_free() {
        let port = free_port();
        let _listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
        assert!(!is_free(port));
    }
}
