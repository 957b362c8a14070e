//! The meta row: the state without the other rows, as of one applied log entry. Each checkpoint
//! writes it last. So the engine always has all rows of the state that its meta row describes, and
//! perhaps some more.
//!
//! It grows with the number of members, and with the small tables of an etcd snapshot. If it is too
//! long for one row, it is split into pieces, and the meta row has only their number. Pieces with
//! higher numbers are left from an earlier, longer one.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use proto::internal;

use super::compactions::CompactionHash;
use super::rows;
use crate::engine::{OpenError, Reader, WriteBatch};
use crate::{Fatal, LogId};

/// Format of the rows in the engine. An engine of another format is rebuilt from the newest snapshot
/// file and the log.
const FORMAT: u32 = 6;

/// The small tables of an etcd snapshot, verbatim: bucket, key, value.
pub type Tables = BTreeMap<String, BTreeMap<Bytes, Bytes>>;

/// A member as clients see it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    pub id: u64,
    pub name: String,
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
    pub is_learner: bool,
    /// ID of the member's log: another one shows that the member has lost its log. 0 until the
    /// member has published it.
    pub log: u64,
}

/// Sums over the index and the leases, to check them after they are rebuilt. Not known for a
/// snapshot that was just loaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counters {
    pub live_bytes: u64,
    pub keys: u64,
    pub leases: u64,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Meta {
    pub applied: LogId,
    pub membership: Option<(LogId, internal::Membership)>,
    pub members: Vec<Member>,
    pub revision: i64,
    /// The compaction watermark; -1 before the first compaction.
    pub compacted: i64,
    /// Revision of the newest compaction whose rows are all removed; -1 before the first.
    pub finished: i64,
    /// Hashes of the newest compactions, the oldest first.
    pub hashes: Vec<CompactionHash>,
    pub tables: Tables,
    pub counters: Option<Counters>,
}

impl Default for Meta {
    fn default() -> Self {
        Self {
            applied: LogId::default(),
            membership: None,
            members: Vec::new(),
            revision: 1,
            compacted: -1,
            finished: -1,
            hashes: Vec::new(),
            tables: Tables::new(),
            counters: None,
        }
    }
}

impl Meta {
    /// Adds the meta row, and its pieces if it is long.
    pub(crate) fn put_rows(&self, batch: &mut WriteBatch) {
        let row = MetaRow {
            format: FORMAT,
            applied: Some(log_id(self.applied)),
            membership_log: self.membership.as_ref().map(|(id, _)| log_id(*id)),
            membership: self.membership.as_ref().map(|(_, membership)| membership.clone()),
            members: self.members.iter().map(MemberRow::from).collect(),
            revision: self.revision,
            compacted: self.compacted,
            finished: self.finished,
            hashes: self.hashes.clone(),
            tables: self.tables.iter().flat_map(table_rows).collect(),
            live_bytes: self.counters.map(|counters| counters.live_bytes),
            keys: self.counters.map(|counters| counters.keys),
            leases: self.counters.map(|counters| counters.leases),
            pieces: 0,
        };
        let mut message = row.encode_to_vec();
        if message.len() > rows::PIECE_BYTES {
            let pieces = message.chunks(rows::PIECE_BYTES);
            let first =
                MetaRow { format: FORMAT, pieces: pieces.len() as u32, ..Default::default() };
            for (number, piece) in (1..).zip(pieces) {
                rows::put_with_crc(batch, piece_key(number), piece.to_vec());
            }
            message = first.encode_to_vec();
        }
        rows::put_with_crc(batch, Bytes::from_static(rows::META_ROW), message);
    }

    /// Reads the meta row. `None` if there is none: the engine is empty.
    pub(crate) fn read(reader: &dyn Reader) -> Result<Option<Self>, OpenError> {
        let damaged = |what: &str| OpenError::Damaged(format!("the meta row {what}"));
        let read = |row_key: &[u8]| -> Result<Option<Vec<u8>>, OpenError> {
            let Some(row) = reader.get(row_key).map_err(unreadable)? else { return Ok(None) };
            let body = rows::check_crc(row_key, &row).map_err(|_| damaged("fails its checksum"))?;
            Ok(Some(body.to_vec()))
        };
        let decode = |body: &[u8]| MetaRow::decode(body).map_err(|_| damaged("is malformed"));
        let Some(body) = read(rows::META_ROW)? else { return Ok(None) };
        let mut row = decode(&body)?;
        if row.format != FORMAT {
            return Err(OpenError::OtherFormat);
        }
        if row.pieces > 0 {
            let mut message = Vec::new();
            for number in 1..=row.pieces {
                message.extend(read(&piece_key(number))?.ok_or_else(|| damaged("lacks a piece"))?);
            }
            row = decode(&message)?;
        }
        Ok(Some(Self::from_row(row)))
    }

    fn from_row(row: MetaRow) -> Self {
        let counters = row.live_bytes.zip(row.keys).zip(row.leases);
        let mut tables = Tables::new();
        for table_row in row.tables {
            let table = tables.entry(table_row.bucket).or_default();
            if table_row.present {
                table.insert(table_row.key, table_row.value);
            }
        }
        Self {
            applied: from_log_id(row.applied),
            membership: row.membership.map(|it| (from_log_id(row.membership_log), it)),
            members: row.members.into_iter().map(Member::from).collect(),
            revision: row.revision,
            compacted: row.compacted,
            finished: row.finished,
            hashes: row.hashes,
            tables,
            counters: counters.map(|((live_bytes, keys), leases)| Counters {
                live_bytes,
                keys,
                leases,
            }),
        }
    }
}

/// Converts an error that occurs while a store is opened. All but I/O errors mean that the engine
/// must be rebuilt.
pub(crate) fn unreadable(fatal: Fatal) -> OpenError {
    match fatal {
        Fatal::Io { operation, path, source } => OpenError::Io { operation, path, source },
        other => OpenError::Damaged(other.to_string()),
    }
}

fn piece_key(number: u32) -> Bytes {
    [rows::META_ROW, &number.to_be_bytes()].concat().into()
}

#[derive(Clone, PartialEq, Message)]
struct MetaRow {
    #[prost(uint32, tag = "1")]
    format: u32,
    #[prost(message, optional, tag = "2")]
    applied: Option<internal::LogId>,
    #[prost(message, optional, tag = "3")]
    membership_log: Option<internal::LogId>,
    #[prost(message, optional, tag = "4")]
    membership: Option<internal::Membership>,
    #[prost(message, repeated, tag = "5")]
    members: Vec<MemberRow>,
    #[prost(int64, tag = "6")]
    revision: i64,
    #[prost(int64, tag = "7")]
    compacted: i64,
    #[prost(int64, tag = "8")]
    finished: i64,
    #[prost(message, repeated, tag = "9")]
    tables: Vec<TableRow>,
    #[prost(uint64, optional, tag = "10")]
    live_bytes: Option<u64>,
    #[prost(uint64, optional, tag = "11")]
    keys: Option<u64>,
    #[prost(uint64, optional, tag = "12")]
    leases: Option<u64>,
    /// Number of pieces that have the complete message; 0 if this row has it.
    #[prost(uint32, tag = "13")]
    pieces: u32,
    #[prost(message, repeated, tag = "14")]
    hashes: Vec<CompactionHash>,
}

#[derive(Clone, PartialEq, Message)]
struct MemberRow {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(string, tag = "2")]
    name: String,
    #[prost(string, repeated, tag = "3")]
    peer_urls: Vec<String>,
    #[prost(string, repeated, tag = "4")]
    client_urls: Vec<String>,
    #[prost(bool, tag = "5")]
    is_learner: bool,
    #[prost(uint64, tag = "6")]
    log: u64,
}

#[derive(Clone, PartialEq, Message)]
struct TableRow {
    #[prost(string, tag = "1")]
    bucket: String,
    #[prost(bytes = "bytes", tag = "2")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    value: Bytes,
    /// False for the one entry that stands for an empty bucket.
    #[prost(bool, tag = "4")]
    present: bool,
}

fn table_rows((bucket, table): (&String, &BTreeMap<Bytes, Bytes>)) -> Vec<TableRow> {
    let row = |key: &Bytes, value: &Bytes, present| TableRow {
        bucket: bucket.clone(),
        key: key.clone(),
        value: value.clone(),
        present,
    };
    match table.is_empty() {
        true => vec![row(&Bytes::new(), &Bytes::new(), false)],
        false => table.iter().map(|(key, value)| row(key, value, true)).collect(),
    }
}

fn log_id(id: LogId) -> internal::LogId {
    internal::LogId { term: id.term, index: id.index }
}

fn from_log_id(id: Option<internal::LogId>) -> LogId {
    id.map_or(LogId::default(), |id| LogId { term: id.term, index: id.index })
}

impl From<&Member> for MemberRow {
    fn from(member: &Member) -> Self {
        let Member { id, name, peer_urls, client_urls, is_learner, log } = member.clone();
        Self { id, name, peer_urls, client_urls, is_learner, log }
    }
}

impl From<MemberRow> for Member {
    fn from(row: MemberRow) -> Self {
        let MemberRow { id, name, peer_urls, client_urls, is_learner, log } = row;
        Self { id, name, peer_urls, client_urls, is_learner, log }
    }
}
