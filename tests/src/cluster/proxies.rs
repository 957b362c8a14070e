//! TCP proxies between members. They hold the bytes of a direction that is cut, and lose none.
//!
//! Each member advertises the address of its proxy as its peer URL and listens elsewhere. To cut A
//! from B, but not B from A, a proxy must [find out](socket_owner) which member connected.
//!
//! A cut stops one direction of every connection, whichever end opened it, and closes none. To a
//! member this looks like a pulled cable. After healing, the held bytes arrive late, like TCP
//! retransmissions.
//!
//! HTTP/2 frames are parsed, to change single ones on their way between two members.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};

use super::links::{Direction, NetworkFault, NetworkPaths};
use super::socket_owner::{self, has_socket};
use crate::free_port;

/// Attempts to find the client's process. It may connect before [`Proxies::set_process`] was
/// called.
const LOOKUP_ATTEMPTS_MAX: usize = 40;
const LOOKUP_EVERY: Duration = Duration::from_millis(5);
/// Size of the largest piece to which a [`NetworkFault`] applies at once.
const BUFFER_BYTES: usize = 64 << 10;

pub(super) struct Proxies {
    paths: Arc<NetworkPaths>,
    /// Process IDs of the members, by index.
    processes: Mutex<Vec<Option<u32>>>,
}

impl Proxies {
    pub(super) fn new(paths: Arc<NetworkPaths>) -> Arc<Self> {
        Arc::new(Self { paths, processes: Mutex::default() })
    }

    /// Opens the proxy of `member`, which listens on `member_port`; returns the proxy's port. Must
    /// be called inside of a runtime.
    pub(super) fn open(self: &Arc<Self>, member: usize, member_port: u16) -> Result<u16> {
        let port = free_port();
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, port))
            .with_context(|| format!("a proxy on port {port}"))?;
        listener.set_nonblocking(true)?;
        tokio::spawn(self.clone().accept(TcpListener::from_std(listener)?, member, member_port));
        Ok(port)
    }

    /// Sets the process ID of a member. Call it right after the start.
    pub(super) fn set_process(&self, member: usize, pid: Option<u32>) {
        let mut processes = self.processes.lock().unwrap_or_else(PoisonError::into_inner);
        if processes.len() <= member {
            processes.resize(member + 1, None);
        }
        processes[member] = pid;
    }

    async fn accept(self: Arc<Self>, listener: TcpListener, to: usize, member_port: u16) {
        // An error concerns one connection only, so the loop goes on.
        loop {
            if let Ok((client, _)) = listener.accept().await {
                tokio::spawn(self.clone().serve(client, to, member_port));
            }
        }
    }

    /// Serves one connection until either end closes it. Closes it at once if the client is not a
    /// member.
    async fn serve(
        self: Arc<Self>,
        client_stream: TcpStream,
        to: usize,
        member_port: u16,
    ) -> Option<()> {
        let from = self.connecting_member(&client_stream).await?;
        // A cut connection attempt looks like a lost SYN: no answer comes before both directions
        // are open.
        self.paths.wait_open(&[(from, to), (to, from)]).await;
        let member = TcpStream::connect((Ipv4Addr::LOCALHOST, member_port)).await.ok()?;
        client_stream.set_nodelay(true).ok()?;
        member.set_nodelay(true).ok()?;
        let (client_reads, client_writes) = client_stream.into_split();
        let (member_reads, member_writes) = member.into_split();
        let forward = FrameParser::after(PREFACE_BYTES);
        let forward = copy_bytes(&self.paths, (from, to), client_reads, member_writes, forward);
        let backward =
            copy_bytes(&self.paths, (to, from), member_reads, client_writes, FrameParser::after(0));
        tokio::select! {
            _ = async { tokio::join!(forward, backward) } => {}
            () = self.paths.wait_reset((from, to)) => {}
        }
        None
    }

    async fn connecting_member(&self, client_stream: &TcpStream) -> Option<usize> {
        let (Ok(SocketAddr::V4(client)), Ok(SocketAddr::V4(proxy))) =
            (client_stream.peer_addr(), client_stream.local_addr())
        else {
            return None;
        };
        let inode = socket_owner::inode(client, proxy).expect("a query of sock_diag")?;
        for _ in 0..LOOKUP_ATTEMPTS_MAX {
            let processes = self.processes.lock().unwrap_or_else(PoisonError::into_inner).clone();
            let member = tokio::task::spawn_blocking(move || {
                let has = |pid: &Option<u32>| pid.is_some_and(|pid| has_socket(pid, inode));
                processes.iter().position(has)
            });
            if let Some(member) = member.await.ok()? {
                return Some(member);
            }
            tokio::time::sleep(LOOKUP_EVERY).await;
        }
        None
    }
}

/// Copies bytes in one direction while that direction is open, and then the end of the stream.
async fn copy_bytes(
    paths: &NetworkPaths,
    direction: Direction,
    mut reader: OwnedReadHalf,
    mut writer: OwnedWriteHalf,
    mut frames: FrameParser,
) -> Option<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let bytes = reader.read(&mut buffer).await.unwrap_or(0);
        paths.count_bytes(direction, bytes);
        paths.wait_open(&[direction]).await;
        if bytes == 0 {
            return writer.shutdown().await.ok();
        }
        let faults = paths.faults_of(direction);
        frames.rewrite(&mut buffer[..bytes], &faults);
        for fault in faults {
            match fault {
                NetworkFault::Delay(delay) => tokio::time::sleep(delay).await,
                NetworkFault::Corruption(per_mille) if rand::random_ratio(per_mille, 1000) => {
                    buffer[rand::random_range(0..bytes)] ^= 1 << rand::random_range(0..8);
                }
                _ => {}
            }
        }
        writer.write_all(&buffer[..bytes]).await.ok()?;
    }
}

/// Length of the connection preface, which the client sends before its first frame.
const PREFACE_BYTES: usize = 24;
/// Length of a frame header: length (3), type, flags, stream (4).
const HEADER_BYTES: usize = 9;
const TYPE: usize = 3;
/// Frame type that adds to the flow-control window. Its payload is the increment, in four bytes.
const WINDOW_UPDATE: u8 = 8;
const ONE_BYTE_INCREMENT: [u8; 4] = [0, 0, 0, 1];

/// Parser position in one direction of a connection.
pub(super) struct FrameParser {
    header: [u8; HEADER_BYTES],
    /// Header bytes received so far.
    known: usize,
    /// Bytes before the next header.
    left: usize,
}

impl FrameParser {
    /// Skips this many bytes before the first frame.
    pub(super) fn after(bytes: usize) -> Self {
        Self { header: [0; HEADER_BYTES], known: 0, left: bytes }
    }

    /// Parses the next bytes. With [`NetworkFault::WindowExhaustion`], sets the increment of window
    /// updates to 1.
    pub(super) fn rewrite(&mut self, bytes: &mut [u8], faults: &[NetworkFault]) {
        let exhausts_window =
            faults.iter().any(|fault| matches!(fault, NetworkFault::WindowExhaustion));
        let mut bytes = bytes.iter_mut();
        while let Some(byte) = bytes.next() {
            if self.left > 0 {
                let is_update = self.header[TYPE] == WINDOW_UPDATE && self.left <= 4;
                if is_update && exhausts_window {
                    *byte = ONE_BYTE_INCREMENT[4 - self.left];
                }
                self.left -= 1;
                if !is_update {
                    let skipped = self.left.min(bytes.len());
                    self.left -= skipped;
                    bytes = bytes.into_slice()[skipped..].iter_mut();
                }
                continue;
            }
            self.header[self.known] = *byte;
            self.known += 1;
            if self.known == HEADER_BYTES {
                let [a, b, c, ..] = self.header;
                (self.known, self.left) = (0, u32::from_be_bytes([0, a, b, c]) as usize);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// HEADERS, an empty DATA frame, SETTINGS and WINDOW_UPDATE.
    const FRAMES: [&[u8]; 4] = [
        &[0, 0, 2, 1, 5, 0, 0, 0, 1, 0xff, 0xff],
        &[0, 0, 0, 0, 1, 0, 0, 0, 1],
        &[0, 0, 1, 4, 1, 0, 0, 0, 0, 1],
        &[0, 0, 4, 8, 0, 0, 0, 0, 1, 9, 9, 9, 9],
    ];

    #[test]
    fn window_updates_are_changed_at_any_read_size() {
        let all = [&[b'x'; PREFACE_BYTES][..], &FRAMES.concat()].concat();
        let mut exhausted = all.clone();
        exhausted[all.len() - 4..].copy_from_slice(&ONE_BYTE_INCREMENT);
        let faults = [(&[][..], &all), (&[NetworkFault::WindowExhaustion], &exhausted)];
        for piece in 1..all.len() {
            for (fault, expected) in faults {
                let (mut frames, mut bytes) = (FrameParser::after(PREFACE_BYTES), all.clone());
                bytes.chunks_mut(piece).for_each(|bytes| frames.rewrite(bytes, fault));
                assert_eq!(bytes, *expected, "{fault:?} in pieces of {piece}");
            }
        }
    }
}
