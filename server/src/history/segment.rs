//! A segment: the changes of a span of positions, compressed in blocks, with an index of their keys.
//!
//! ```text
//! "kvdhist1" | summary | index | block | block | ...      each a frame of `storage/frame.rs`
//! index      for each block its distinct keys, each after its length
//! block      records, each after its length
//! ```
//! A query reads the summary of each segment, the index of those in its span, and only the blocks that
//! have one of its keys.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use bytes::{Buf as _, Bytes};
use prost::Message;
use prost::encoding::{decode_varint, encode_varint};
use store::thresholds;

use super::record::{Keys, Position, Record};
use super::timeline::{self, Run};
use crate::storage::frame;

const MAGIC: &[u8; 8] = b"kvdhist1";

#[derive(Clone, Message)]
pub struct Summary {
    #[prost(message, required, tag = "1")]
    pub start: Position,
    #[prost(message, required, tag = "2")]
    pub end: Position,
    /// A time of this member's clock at which all changes before `start` were applied.
    #[prost(int64, tag = "3")]
    pub opened_ms: i64,
    #[prost(message, repeated, tag = "4")]
    blocks: Vec<Block>,
    #[prost(message, repeated, tag = "5")]
    pub runs: Vec<Run>,
    #[prost(message, repeated, tag = "6")]
    pub omitted: Vec<Omission>,
}

#[derive(Clone, Copy, Message)]
struct Block {
    /// Position of its first record.
    #[prost(message, required, tag = "1")]
    start: Position,
    #[prost(uint64, tag = "2")]
    frame_bytes: u64,
    /// Length of its part of the index.
    #[prost(uint64, tag = "3")]
    index_bytes: u64,
}

/// Keys of which the segment lacks changes, because they are excluded or were purged.
#[derive(Clone, Message)]
pub struct Omission {
    #[prost(message, required, tag = "1")]
    pub keys: Keys,
    /// Revisions of the first and the last such change.
    #[prost(int64, tag = "2")]
    pub first: i64,
    #[prost(int64, tag = "3")]
    pub last: i64,
}

/// A segment in memory, to which records are added in order.
#[derive(Clone)]
pub struct OpenSegment {
    pub summary: Summary,
    index: Vec<u8>,
    frames: Vec<Bytes>,
    /// The block that is not compressed yet: its records, their keys, and the position of the first.
    records: Vec<u8>,
    keys: BTreeSet<Vec<u8>>,
    block_start: Position,
    /// Size of `index` and `frames`.
    closed_bytes: usize,
}

impl OpenSegment {
    pub fn new(start: Position) -> Self {
        let opened_ms = base::text::now_ms();
        Self {
            summary: Summary { start, end: start, opened_ms, ..Summary::default() },
            index: Vec::new(),
            frames: Vec::new(),
            records: Vec::new(),
            keys: BTreeSet::new(),
            block_start: start,
            closed_bytes: 0,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.summary.start == self.summary.end
    }

    /// Approximate memory.
    pub fn bytes(&self) -> usize {
        self.closed_bytes + self.records.len() + size_of_val(&self.summary.runs[..])
    }

    pub fn push(&mut self, record: &Record) {
        if self.records.is_empty() {
            self.block_start = record.position;
        }
        record.encode_length_delimited(&mut self.records).expect("a vector grows as needed");
        self.keys.insert(record.key().to_vec());
        timeline::extend(&mut self.summary.runs, record.position.revision, record.time_ms);
        if self.records.len() >= thresholds().history_block_bytes {
            self.close_block();
        }
    }

    /// Notes that a change of one of these keys is left out.
    pub fn omit(&mut self, keys: &Keys, revision: i64) {
        let omitted = &mut self.summary.omitted;
        match omitted.iter_mut().find(|known| known.keys == *keys) {
            Some(known) => {
                (known.first, known.last) = (known.first.min(revision), known.last.max(revision))
            }
            None => omitted.push(Omission { keys: keys.clone(), first: revision, last: revision }),
        }
    }

    fn close_block(&mut self) {
        if self.records.is_empty() {
            return;
        }
        let (frame, index_start) =
            (frame::encode(&std::mem::take(&mut self.records)), self.index.len());
        for key in std::mem::take(&mut self.keys) {
            encode_varint(key.len() as u64, &mut self.index);
            self.index.extend(key);
        }
        let (frame_bytes, index_bytes) =
            (frame.len() as u64, (self.index.len() - index_start) as u64);
        self.summary.blocks.push(Block { start: self.block_start, frame_bytes, index_bytes });
        self.closed_bytes += (frame_bytes + index_bytes) as usize;
        self.frames.push(frame.into());
    }

    /// Returns the content of its file.
    pub fn encode(mut self) -> Bytes {
        self.close_block();
        let (summary, index) =
            (frame::encode(&self.summary.encode_to_vec()), frame::encode(&self.index));
        let blocks = self.frames.iter().map(|frame| &frame[..]);
        [&MAGIC[..], &summary, &index].into_iter().chain(blocks).collect::<Vec<_>>().concat().into()
    }
}

/// A segment that is read.
pub struct Segment {
    pub summary: Summary,
    content: Content,
    index_offset: u64,
}

enum Content {
    /// With its length.
    File(File, u64),
    Memory(Bytes),
}

/// A block as the index describes it.
pub struct IndexedBlock {
    /// The segment has no other records in this span.
    pub span: Range<Position>,
    keys: Bytes,
    offset: u64,
}

impl Segment {
    pub fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let bytes = file.metadata()?.len();
        Self::read(Content::File(file, bytes))
    }

    pub fn in_memory(content: Bytes) -> io::Result<Self> {
        Self::read(Content::Memory(content))
    }

    fn read(content: Content) -> io::Result<Self> {
        if content.bytes(0, MAGIC.len())? != MAGIC[..] {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "it is no segment of this release",
            ));
        }
        let (summary, index_offset) = content.frame(MAGIC.len() as u64)?;
        Ok(Self { summary: Summary::decode(summary)?, content, index_offset })
    }

    /// Reads the index.
    pub fn blocks(&self) -> io::Result<Vec<IndexedBlock>> {
        let (mut index, mut offset) = self.content.frame(self.index_offset)?;
        let Summary { blocks, end, .. } = &self.summary;
        let ends = blocks.iter().skip(1).map(|next| next.start).chain([*end]);
        let indexed = blocks.iter().zip(ends).map(|(block, end)| {
            let keys = index.split_to(index.len().min(block.index_bytes as usize));
            offset += block.frame_bytes;
            IndexedBlock { span: block.start..end, keys, offset: offset - block.frame_bytes }
        });
        Ok(indexed.collect())
    }

    pub fn records(&self, block: &IndexedBlock) -> io::Result<Vec<Record>> {
        let ((mut plain, _), mut records) = (self.content.frame(block.offset)?, Vec::new());
        while plain.has_remaining() {
            records.push(Record::decode_length_delimited(&mut plain)?);
        }
        Ok(records)
    }

    /// Returns a segment with the same span. `add` gets each record, and adds those that stay.
    pub fn rebuilt(
        &self,
        mut add: impl FnMut(&mut OpenSegment, &Record),
    ) -> io::Result<OpenSegment> {
        let mut rebuilt = OpenSegment::new(self.summary.start);
        rebuilt.summary = Summary { blocks: Vec::new(), runs: Vec::new(), ..self.summary.clone() };
        for block in self.blocks()? {
            self.records(&block)?.iter().for_each(|record| add(&mut rebuilt, record));
        }
        Ok(rebuilt)
    }
}

impl IndexedBlock {
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.keys[..];
        std::iter::from_fn(move || {
            let length = decode_varint(&mut rest).ok()?;
            rest.split_off(..length as usize)
        })
    }
}

impl Content {
    /// Returns the plain bytes of a frame, and the offset of the next one.
    fn frame(&self, offset: u64) -> io::Result<(Bytes, u64)> {
        let head = self.bytes(offset, frame::HEAD_BYTES)?;
        let length = frame::length(head.first_chunk().expect("it has this length"));
        Ok((frame::decode(&self.bytes(offset, length)?)?, offset + length as u64))
    }

    fn bytes(&self, offset: u64, length: usize) -> io::Result<Bytes> {
        let end = offset + length as u64;
        match self {
            Self::File(file, bytes) if end <= *bytes => {
                let mut buffer = vec![0; length];
                file.read_exact_at(&mut buffer, offset).map(|()| buffer.into())
            }
            Self::Memory(all) if end <= all.len() as u64 => {
                Ok(all.slice(offset as usize..end as usize))
            }
            _ => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "it is cut off")),
        }
    }
}
