//! `kvjepsen one-row`: a key that is overwritten 1,000 times must cost the disk only its log and
//! one row.
//!
//! The server has a disk image of its own. The block layer's counters of the loop device show the
//! bytes that reached it, whatever process wrote them. A clean stop makes a checkpoint, so each
//! phase is one run of the server: some puts of one key, a compaction, and the stop. The file
//! system is synced before each reading of the counters. There are three phases:
//!
//! 1. one put: the cost of a checkpoint of one row, with the file system's own writes;
//! 2. 1,000 puts, compacted: must cost the same, besides the log;
//! 3. 1,000 puts, not compacted: must cost 1,000 rows, or the counters miss writes.

use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use harness::{Client, ExpectedFiles, Node, NodeOptions, Target, check_files};
use proto::etcdserverpb::{CompactionRequest, PutRequest};

use crate::common::violation;
use crate::image::{self, Image};
use crate::print::progress;

const EXAMPLES: &str = "\
Examples:
  kvjepsen one-row

Needs root and loop devices.";

const IMAGE_MIB: u64 = 256;
const PUTS: u64 = 1000;
/// Large enough that 1,000 values stand out, and small enough that their log fits into one segment.
const VALUE_BYTES: u64 = 4000;
const PAGE_BYTES: u64 = 4096;
/// Maximum difference between two checkpoints because of the file system's journal and the engine's
/// map.
const NOISE_BYTES: u64 = 256 << 10;
/// Size of a log segment. Segments are filled with zeroes ahead of use; at most one is filled in a
/// phase.
const SEGMENT_BYTES: u64 = 16 << 20;

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct OneRow {
    /// Server binary to use instead of the one built beside this program
    #[arg(long)]
    program: Option<PathBuf>,
}

/// Bytes that reached the device.
#[derive(Clone, Copy, Debug)]
struct WrittenBytes {
    /// Bytes written while the puts were made.
    log: u64,
    /// Bytes written while the server stopped.
    checkpoint: u64,
}

impl OneRow {
    pub(crate) fn run(&self) -> Result<String> {
        image::check_support()?;
        let dir = tempfile::Builder::new().prefix("kvjepsen-").tempdir()?;
        let image = Image::create(dir.path(), "disk", IMAGE_MIB)?;
        // The history is meant to keep every version, and the counters cannot tell its writes from
        // those of the checkpoint.
        let mut options =
            NodeOptions::new(Target::Kvd).dir(image.mount()).arg("--history-retention=0");
        options.program = self.program.clone();
        let mut node = Node::prepare(options)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let mut phase = |puts, compact| -> Result<WrittenBytes> {
            node.start_again()?;
            image.sync()?;
            let start = image.counters()?.bytes_written;
            runtime.block_on(overwrite(&node, puts, compact))?;
            image.sync()?;
            let written = image.counters()?.bytes_written;
            node.stop()?;
            image.sync()?;
            let stopped = image.counters()?.bytes_written;
            let cost = WrittenBytes { log: written - start, checkpoint: stopped - written };
            progress(&format!(
                "{puts} puts{}: {} KiB with the log, {} KiB more with the checkpoint",
                if compact { ", compacted" } else { "" },
                cost.log >> 10,
                cost.checkpoint >> 10
            ));
            Ok(cost)
        };
        // The first run creates the files, and does not count.
        phase(1, true)?;
        let (one, many, kept) = (phase(1, true)?, phase(PUTS, true)?, phase(PUTS, false)?);
        node.kill()?;
        check_files(&node, ExpectedFiles::Undamaged)?;
        check_costs(one, many, kept)?;
        Ok(format!(
            "{PUTS} puts of {VALUE_BYTES} bytes to one key: {} KiB with the log; the checkpoint \
             {} KiB, that of one put {} KiB, that of all versions {} KiB",
            many.log >> 10,
            many.checkpoint >> 10,
            one.checkpoint >> 10,
            kept.checkpoint >> 10
        ))
    }
}

fn check_costs(one: WrittenBytes, many: WrittenBytes, kept: WrittenBytes) -> Result<()> {
    let rows = PUTS * VALUE_BYTES;
    ensure!(
        many.log >= rows && kept.log >= rows,
        "the device's counters miss writes: {PUTS} puts made {many:?} and {kept:?}"
    );
    ensure!(
        kept.checkpoint >= one.checkpoint + rows / 2,
        "the checkpoint of {PUTS} rows ({kept:?}) does not stand out from that of one ({one:?})"
    );
    // The first and the last page of a record are written again with the neighbouring records.
    let log_max = PUTS * (VALUE_BYTES.next_multiple_of(PAGE_BYTES) + 2 * PAGE_BYTES);
    if many.log > log_max + SEGMENT_BYTES + NOISE_BYTES {
        bail!(violation(format!("{} KiB were written for {PUTS} puts", many.log >> 10)));
    }
    let checkpoint_max = one.checkpoint + VALUE_BYTES.next_multiple_of(PAGE_BYTES) + NOISE_BYTES;
    if many.checkpoint > checkpoint_max {
        bail!(violation(format!(
            "the checkpoint after {PUTS} puts wrote {} KiB, after one {} KiB",
            many.checkpoint >> 10,
            one.checkpoint >> 10
        )));
    }
    Ok(())
}

async fn overwrite(node: &Node, puts: u64, compact: bool) -> Result<()> {
    let mut client = Client::connect(&node.endpoint()).await?;
    let mut revision = 0;
    // Incompressible, and different in each put.
    let mut state = 0x9e37_79b9_7f4a_7c15_u64 ^ puts;
    for _ in 0..puts {
        let mut value = Vec::new();
        while value.len() < VALUE_BYTES as usize {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            value.extend_from_slice(&state.to_le_bytes());
        }
        let request = PutRequest { key: b"key".to_vec(), value, ..PutRequest::default() };
        let answer = client.kv.put(request).await.context("a put")?.into_inner();
        revision = answer.header.context("an answer has a header")?.revision;
    }
    if compact {
        client.kv.compact(CompactionRequest { revision, physical: true }).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overwriting_a_key_may_write_only_the_log_and_one_row() {
        let log = 6 << 20;
        let (one, all) = (WrittenBytes { log: 8192, checkpoint: 100 << 10 }, 5 << 20);
        let kept = WrittenBytes { log, checkpoint: all };
        assert!(check_costs(one, WrittenBytes { log, checkpoint: 110 << 10 }, kept).is_ok());
        // All versions reach the device.
        assert!(check_costs(one, WrittenBytes { log, checkpoint: all }, kept).is_err());
        // Each put costs more than the log.
        assert!(
            check_costs(one, WrittenBytes { log: 64 << 20, checkpoint: 110 << 10 }, kept).is_err()
        );
        // Counters that miss all writes prove nothing.
        assert!(check_costs(one, WrittenBytes { log: 0, checkpoint: 0 }, kept).is_err());
        assert!(check_costs(one, WrittenBytes { log, checkpoint: 110 << 10 }, one).is_err());
    }
}
