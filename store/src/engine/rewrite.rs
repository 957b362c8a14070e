//! Rewrites the rows of an engine, so that its files take only the space that the rows need.
//!
//! sled frees no disk space: a file keeps the size that it had with the most rows. Leaves that have
//! lost most of their rows are not merged either.

use std::io;
use std::ops::{Bound, ControlFlow};
use std::path::Path;

use bytes::Bytes;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;

use super::{Engine, Reader, StepLimit, WriteBatch};
use crate::Fatal;

/// Bytes written to sled before the new engine is closed and opened again. sled keeps them in memory
/// until then.
const MAINTAIN_BYTES: usize = 32 << 20;

/// Copies all rows in order, so that the leaves are full. The copy is durable on return.
pub(super) fn copy_rows(from: &dyn Reader, to: &dyn Engine) -> Result<(), Fatal> {
    let (mut batch, mut batch_bytes, mut sled_bytes) = (WriteBatch::default(), 0, 0);
    let mut failure = None;
    from.scan((Bound::Unbounded, Bound::Unbounded), &mut |key, value| {
        batch_bytes += key.len() + value.len();
        batch.put(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        if !StepLimit::LONG.is_reached(batch.len(), batch_bytes) {
            return ControlFlow::Continue(());
        }
        batch_bytes = 0;
        sled_bytes += batch.bytes_without_values();
        let mut result = to.apply(std::mem::take(&mut batch));
        if sled_bytes >= MAINTAIN_BYTES && result.is_ok() {
            sled_bytes = 0;
            result = to.maintain();
        }
        match result {
            Ok(()) => ControlFlow::Continue(()),
            Err(fatal) => {
                failure = Some(fatal);
                ControlFlow::Break(())
            }
        }
    })?;
    if let Some(fatal) = failure {
        return Err(fatal);
    }
    if !batch.is_empty() {
        to.apply(batch)?;
    }
    to.maintain()
}

/// Swaps the names of two directories. If the file system cannot do so atomically, there is no
/// directory `one` for a moment: a start at that moment builds the engine from the newest snapshot
/// file and the log.
pub(super) fn swap_directories(one: &Path, other: &Path) -> io::Result<()> {
    match renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE) {
        Err(Errno::INVAL | Errno::NOSYS) => {
            let aside = one.with_extension("replaced");
            std::fs::rename(one, &aside)?;
            std::fs::rename(other, one)?;
            std::fs::rename(&aside, other)
        }
        exchanged => Ok(exchanged?),
    }
}
