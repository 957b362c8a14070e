//! Finds the process that has the client's end of a local TCP connection.
//!
//! The kernel returns the inode of one socket through `sock_diag(7)`. Reading `/proc/net/tcp` instead
//! would take a tenth of the CPU time of the tests, because it lists all sockets of the machine.

use std::fs;
use std::io;
use std::net::SocketAddrV4;

use rustix::net::netlink::SOCK_DIAG;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};

/// Type of the request and of a response with a socket. Other responses are errors.
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const IPPROTO_TCP: u8 = 6;
/// Length of `nlmsghdr`, and of `inet_diag_req_v2` after it.
const HEADER_BYTES: usize = 16;
const REQUEST_BYTES: usize = 56;
/// Position of `idiag_inode` in a response.
const INODE_AT: usize = HEADER_BYTES + 68;

/// Returns the inode of the socket with these addresses. `None` if it is closed.
pub(super) fn inode(local: SocketAddrV4, remote: SocketAddrV4) -> io::Result<Option<u32>> {
    let (family, flags) = (AddressFamily::NETLINK, SocketFlags::CLOEXEC);
    let socket = rustix::net::socket_with(family, SocketType::DGRAM, flags, Some(SOCK_DIAG))?;
    rustix::net::send(&socket, &request(local, remote), SendFlags::empty())?;
    let mut response = [0; 512];
    rustix::net::recv(&socket, &mut response[..], RecvFlags::empty())?;
    let has_socket = response[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes();
    let inode = response[INODE_AT..].first_chunk().copied().map(u32::from_ne_bytes);
    Ok(inode.filter(|inode| has_socket && *inode != 0))
}

fn request(local: SocketAddrV4, remote: SocketAddrV4) -> Vec<u8> {
    let address = |end: SocketAddrV4| [end.ip().octets(), [0; 4], [0; 4], [0; 4]].concat();
    let (sequence_and_sender, any_state, any_interface, any_cookie) =
        ([0; 8], [0xff; 4], [0; 4], [0xff; 8]);
    [
        &((HEADER_BYTES + REQUEST_BYTES) as u32).to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &sequence_and_sender,
        &[AddressFamily::INET.as_raw() as u8, IPPROTO_TCP, 0, 0],
        &any_state,
        &local.port().to_be_bytes(),
        &remote.port().to_be_bytes(),
        &address(local),
        &address(remote),
        &any_interface,
        &any_cookie,
    ]
    .concat()
}

pub(super) fn has_socket(pid: u32, inode: u32) -> bool {
    let Ok(files) = fs::read_dir(format!("/proc/{pid}/fd")) else { return false };
    let socket = format!("socket:[{inode}]");
    files
        .flatten()
        .any(|file| fs::read_link(file.path()).is_ok_and(|target| *target.as_os_str() == *socket))
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener, TcpStream};

    use super::*;

    /// It also fails on a kernel without the module `tcp_diag`, where no cluster with proxies works.
    #[test]
    fn the_socket_of_a_client_is_found_while_it_is_open() {
        let local = |port| SocketAddrV4::new(Ipv4Addr::LOCALHOST, port);
        let listener = TcpListener::bind(local(0)).unwrap();
        let server = local(listener.local_addr().unwrap().port());
        let stream = TcpStream::connect(server).unwrap();
        let client = local(stream.local_addr().unwrap().port());
        let found = inode(client, server).unwrap().unwrap();
        assert_eq!(u64::from(found), rustix::fs::fstat(&stream).unwrap().st_ino);
        assert!(has_socket(std::process::id(), found));
        drop(stream);
        assert!(!has_socket(std::process::id(), found));
        assert_eq!(inode(local(1), local(2)).unwrap(), None);
    }
}
