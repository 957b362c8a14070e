//! Sends a snapshot to a client, in etcd's messages: blobs of the image, then the checksum alone.
//!
//! A small state is written to a snapshot file first, which clients share. A large one is sent as it
//! is read from the store, because writing it would take an SD card much longer. Compactions remove no
//! rows meanwhile. So if one waits for a slow client, or if the store was replaced, the rest goes
//! through a temporary file.

use std::io::{self, Read, Seek as _, Write as _};
use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;
use std::time::{Duration, Instant};

use proto::etcdserverpb::SnapshotResponse;
use store::disk::SyncingWriter;
use store::mvcc::Store;
use store::snapshot::SnapshotStream;
use store::{Fatal, thresholds};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};
use tonic::Status;

use super::status;
use crate::storage::snapshots::{SnapshotReader, Snapshots, is_out_of_space};
use crate::storage::store_handle::StoreHandle;

/// Time for which a compaction waits for a client that gets its snapshot from the store, and the
/// interval at which that is checked.
const SNAPSHOT_READER_GRACE: Duration = Duration::from_secs(5);
const SNAPSHOT_READER_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Bytes of the image in one message, as in etcd.
const BLOB_BYTES: usize = 32 << 10;
/// Maximum number of messages that wait for the client.
const BLOBS_AHEAD: usize = 16;
/// Size of the SHA-256 that follows the image.
const CHECKSUM_BYTES: usize = 32;

/// Reading the store takes about 15 MiB. Further clients get a file.
static STORE_READERS: Semaphore = Semaphore::const_new(1);

type Message = Result<SnapshotResponse, Status>;

/// The data that a snapshot is made from.
pub(super) enum SnapshotData {
    File(SnapshotReader),
    Store(StoreReader),
}

impl SnapshotData {
    /// May write a snapshot file.
    pub(super) fn open(
        snapshots: Arc<Snapshots>,
        store_handle: Arc<StoreHandle>,
    ) -> Result<Self, Status> {
        let store = store_handle.load();
        if store.used_bytes() > thresholds().snapshot_file_bytes as u64
            && let Ok(_permit) = STORE_READERS.try_acquire()
        {
            let reader =
                StoreReader { store, store_handle, snapshots, deadline: None, rest: None, _permit };
            return Ok(Self::Store(reader));
        }
        let file = snapshots.open_current(&store).unwrap_or_else(|it| crate::stop::fatal(&it));
        file.map(Self::File).ok_or_else(status::no_room_for_snapshot)
    }
}

/// Sends as fast as the client receives, on a thread that may wait.
pub(super) struct SnapshotSender {
    messages: mpsc::Sender<Message>,
    version: String,
    /// Bytes of the image that are not sent.
    remaining_bytes: u64,
}

impl SnapshotSender {
    pub(super) fn new(version: String) -> (Self, mpsc::Receiver<Message>) {
        let (messages, receiver) = mpsc::channel(BLOBS_AHEAD);
        (Self { messages, version, remaining_bytes: 0 }, receiver)
    }

    /// Returns when the snapshot is sent, or the client has disconnected.
    pub(super) fn send(mut self, data: SnapshotData) {
        let Err(error) = self.send_all(data) else { return };
        let status = match is_out_of_space(&error) {
            true => status::no_room_for_snapshot(),
            false => Status::internal(format!("cannot read the snapshot file: {error}")),
        };
        // The client may have disconnected.
        let _ = self.messages.blocking_send(Err(status));
    }

    fn send_all(&mut self, data: SnapshotData) -> io::Result<()> {
        let mut rest: Box<dyn Read> = match data {
            SnapshotData::File(SnapshotReader { file, bytes, .. }) => {
                self.remaining_bytes = bytes.saturating_sub(CHECKSUM_BYTES as u64);
                Box::new(file)
            }
            SnapshotData::Store(reader) => reader.send(self)?,
        };
        let mut read = |bytes: usize| {
            let mut blob = vec![0; bytes];
            rest.read_exact(&mut blob).map(|()| blob)
        };
        while self.remaining_bytes > 0 {
            self.send_blob(read(BLOB_BYTES.min(self.remaining_bytes as usize))?)?;
        }
        self.send_blob(read(CHECKSUM_BYTES)?)
    }

    fn send_blob(&mut self, blob: Vec<u8>) -> io::Result<()> {
        self.remaining_bytes = self.remaining_bytes.saturating_sub(blob.len() as u64);
        let (remaining_bytes, version) = (self.remaining_bytes, self.version.clone());
        let message = SnapshotResponse { header: None, remaining_bytes, blob, version };
        self.messages.blocking_send(Ok(message)).map_err(|_| disconnected())
    }

    /// Waits for a short time. Returns true if the next message can be sent at once.
    fn wait_for_room(&self) -> io::Result<bool> {
        if self.messages.capacity() > 0 {
            return Ok(true);
        }
        // In a task, which is canceled if the runtime stops. A timer would panic then.
        let messages = self.messages.clone();
        let has_room = tokio::spawn(async move {
            let room = messages.reserve_owned();
            tokio::time::timeout(SNAPSHOT_READER_CHECK_INTERVAL, room).await.is_ok()
        });
        Handle::current().block_on(has_room).map_err(|_| disconnected())
    }
}

/// A snapshot that is read from the store.
pub(super) struct StoreReader {
    store: Arc<Store>,
    store_handle: Arc<StoreHandle>,
    snapshots: Arc<Snapshots>,
    /// Set once a compaction waits, or an installed snapshot has replaced the store. After this time, the
    /// blobs go into `rest`.
    deadline: Option<Instant>,
    rest: Option<SyncingWriter>,
    _permit: SemaphorePermit<'static>,
}

impl StoreReader {
    /// Reads all rows. Returns what is still to be sent: the rest of the image, and the checksum.
    fn send(mut self, sender: &mut SnapshotSender) -> io::Result<Box<dyn Read>> {
        or_stop(self.store.take_compaction_hashes());
        let source = self.store.snapshot_source();
        let proceed = &mut |_| if sender.messages.is_closed() { Break(()) } else { Continue(()) };
        let stream = or_stop(SnapshotStream::new(&source, proceed)).ok_or_else(disconnected)?;
        sender.remaining_bytes = stream.image_bytes();
        let mut sent = Ok(());
        let checksum = or_stop(stream.send(&mut |bytes| {
            let send_or_spool = |blob| self.send_or_spool(blob, source.meta.compacted, sender);
            sent = bytes.chunks(BLOB_BYTES).try_for_each(send_or_spool);
            if sent.is_ok() { Continue(()) } else { Break(()) }
        }));
        sent?;
        let checksum = io::Cursor::new(checksum.expect("only an error ends the stream"));
        let Some(mut rest) = self.rest.map(SyncingWriter::into_file) else {
            return Ok(Box::new(checksum));
        };
        rest.rewind()?;
        Ok(Box::new(rest.chain(checksum)))
    }

    /// Sends a blob, or adds it to the rest. `compacted` is the watermark of the snapshot.
    fn send_or_spool(
        &mut self,
        blob: &[u8],
        compacted: i64,
        sender: &mut SnapshotSender,
    ) -> io::Result<()> {
        let rest = loop {
            if let Some(rest) = &mut self.rest {
                break rest;
            }
            let is_replaced = || !Arc::ptr_eq(&self.store, &self.store_handle.load());
            if self.deadline.is_none() && (self.store.compacted() > compacted || is_replaced()) {
                self.deadline = Some(Instant::now() + SNAPSHOT_READER_GRACE);
            }
            if self.deadline.is_some_and(|deadline| deadline <= Instant::now()) {
                let file = self.snapshots.temporary_file(sender.remaining_bytes)?;
                self.rest = Some(SyncingWriter::new(file));
            } else if sender.wait_for_room()? {
                return sender.send_blob(blob.to_vec());
            }
        };
        rest.write_all(blob)
    }
}

fn or_stop<T>(result: Result<T, Fatal>) -> T {
    result.unwrap_or_else(|fatal| crate::stop::fatal(&fatal))
}

fn disconnected() -> io::Error {
    io::ErrorKind::BrokenPipe.into()
}
