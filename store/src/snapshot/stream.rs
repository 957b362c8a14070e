//! Produces the bytes of a snapshot file from front to back, without a file.
//!
//! The first pages of the file depend on all others. So the source is read twice: once for these
//! pages and the length, and once for the output.

use std::io::{self, Write};
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::mpsc::{SyncSender, sync_channel};

use ring::digest::{Context, SHA256};

use super::Source;
use super::save::write_pages;
use crate::Fatal;
use bolt::Image;

/// Stands for the path in errors.
const NAME: &str = "a snapshot stream";

/// Pieces that wait to be hashed: about those of one step of the source.
const PIECES_AHEAD: usize = 16;

/// A snapshot whose length is known.
pub struct SnapshotStream<'a> {
    source: &'a dyn Source,
    image: Image,
}

impl<'a> SnapshotStream<'a> {
    /// Reads the source for the first time. `None` if `progress` breaks.
    pub fn new(
        source: &'a dyn Source,
        progress: &mut dyn FnMut(u64) -> ControlFlow<()>,
    ) -> Result<Option<Self>, Fatal> {
        let written = write_pages(source, &mut io::sink(), Path::new(NAME), progress)?;
        Ok(written.map(|(image, _)| Self { source, image }))
    }

    /// Length without the checksum.
    pub fn image_bytes(&self) -> u64 {
        self.image.bytes
    }

    /// Passes the image to `send` in pieces, and returns its SHA-256. `None` if `send` breaks.
    pub fn send(
        self,
        send: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<Option<Vec<u8>>, Fatal> {
        // The hash has a thread of its own: on a CPU without SHA instructions it takes as long as
        // all other work.
        let (to_hash, pieces) = sync_channel(PIECES_AHEAD);
        let hash = move || {
            let mut sha = Context::new(&SHA256);
            pieces.into_iter().for_each(|piece: Vec<u8>| sha.update(&piece));
            sha.finish().as_ref().to_vec()
        };
        let hasher = std::thread::Builder::new().name("kvd-snapshot".into()).spawn(hash);
        let hasher = hasher.map_err(|error| Fatal::io("start the thread for", NAME, error))?;
        let mut output = HashedOutput { send, to_hash, is_canceled: false };
        if output.write_all(&self.image.metas).is_err() {
            return Ok(None);
        }
        let proceed = &mut |_| ControlFlow::Continue(());
        let written = write_pages(self.source, &mut output, Path::new(NAME), proceed);
        if output.is_canceled {
            return Ok(None);
        }
        if written?.is_none_or(|(image, _)| image != self.image) {
            return Err(Fatal::Engine("two reads of the rows of a snapshot differ".into()));
        }
        drop(output);
        Ok(Some(hasher.join().expect("a panic ends the process")))
    }
}

struct HashedOutput<'a> {
    send: &'a mut dyn FnMut(&[u8]) -> ControlFlow<()>,
    to_hash: SyncSender<Vec<u8>>,
    is_canceled: bool,
}

impl Write for HashedOutput<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.to_hash.send(bytes.to_vec()).expect("the thread ends after this sender");
        self.is_canceled = (self.send)(bytes).is_break();
        if self.is_canceled { Err(io::ErrorKind::BrokenPipe.into()) } else { Ok(bytes.len()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
