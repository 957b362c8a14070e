//! Saves a server's snapshot to a file, over a connection like those of the workloads.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use prost::Message;
use proto::etcdserverpb::SnapshotResponse;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::endpoint::Endpoint;
use crate::h2::{Call, CallResult, Connection, Method, Sink};

/// A server may write the whole file before it sends the first byte.
const RESPONSE_TIMEOUT: Timespec = Timespec { tv_sec: 600, tv_nsec: 0 };
/// Length of the last message's blob, which is the SHA-256 of the file.
const HASH_BYTES: usize = 32;

struct Download {
    file: File,
    /// True if the latest message was the hash.
    is_complete: Result<bool>,
    has_ended: bool,
}

impl Download {
    fn append(&mut self, message: &[u8]) -> Result<bool> {
        let part = SnapshotResponse::decode(message)?;
        self.file.write_all(&part.blob)?;
        Ok(part.remaining_bytes == 0 && part.blob.len() == HASH_BYTES)
    }
}

impl Sink for Download {
    fn message(&mut self, _client: u32, message: &[u8]) {
        if self.is_complete.is_ok() {
            self.is_complete = self.append(message);
        }
    }

    fn end(&mut self, _result: CallResult) {
        self.has_ended = true;
    }
}

/// Streams a snapshot into a temporary file in `dir` and syncs it. Returns the time that this took.
pub(crate) fn save(server: &Endpoint, dir: &Path) -> Result<Duration> {
    let started = Instant::now();
    let file = tempfile::tempfile_in(dir)?;
    let mut download = Download { file, is_complete: Ok(false), has_ended: false };
    let mut connection = Connection::open(server)?;
    let method = Method::Snapshot;
    connection.call(&Call {
        client: 0,
        started,
        method,
        message: &[],
        keeps_messages: true,
        reply_bytes_min: 1,
    });
    while !download.has_ended {
        let events =
            if connection.flush()? { PollFlags::IN } else { PollFlags::IN | PollFlags::OUT };
        let ready = poll(&mut [PollFd::new(connection.socket(), events)], Some(&RESPONSE_TIMEOUT))?;
        ensure!(
            ready > 0,
            "the server has sent no part of the snapshot for {} s",
            RESPONSE_TIMEOUT.tv_sec
        );
        connection.receive(&mut download)?;
    }
    ensure!(download.is_complete?, "the snapshot ended before its hash");
    download.file.sync_all()?;
    Ok(started.elapsed())
}
