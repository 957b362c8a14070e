//! The keys that a range has found, with the parts of their rows that are read.

use std::cmp::Ordering;

use proto::EncodedKeyValue;
use proto::etcdserverpb::range_request::SortTarget;

use crate::mvcc::index::slot::{Generation, Record};
use crate::mvcc::persist::rows;

/// The part of a row that a fetch keeps.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RowPart {
    Generation,
    /// The key, the revisions and the version.
    Head,
    Whole,
}

/// A key that is live at the revision of the range.
pub(crate) struct Candidate {
    pub(crate) record: Record,
    pub(crate) generation: Option<Generation>,
    pub(crate) key_bytes: usize,
    pub(crate) row: CandidateRow,
}

pub(crate) enum CandidateRow {
    Loaded(EncodedKeyValue),
    /// The row is not read from the engine yet. Has the key if the range needs it without the row.
    InEngine(Box<[u8]>),
}

impl Candidate {
    /// Bytes of the key or the row that is in memory.
    pub(crate) fn held_bytes(&self) -> usize {
        match &self.row {
            CandidateRow::Loaded(row) => row.as_bytes().len(),
            CandidateRow::InEngine(key) => key.len(),
        }
    }

    /// Bytes of the key and the value in a part of the row.
    pub(crate) fn bytes_of(&self, part: RowPart) -> usize {
        match part {
            RowPart::Generation => 0,
            RowPart::Head => self.key_bytes,
            RowPart::Whole => self.key_bytes + self.record.value_bytes(),
        }
    }

    /// True if this part of the row is not in memory.
    pub(crate) fn lacks(&self, part: RowPart) -> bool {
        matches!(self.row, CandidateRow::InEngine(_))
            && (part != RowPart::Generation || self.generation.is_none())
    }

    /// Keeps a part of the row. Returns its bytes.
    pub(crate) fn load(&mut self, row: EncodedKeyValue, part: RowPart) -> usize {
        let row = match part {
            RowPart::Generation => {
                self.generation = Some(rows::own_fields(&row).generation);
                return 0;
            }
            RowPart::Head => rows::head(row),
            RowPart::Whole => row,
        };
        let bytes = row.as_bytes().len();
        self.row = CandidateRow::Loaded(row);
        bytes
    }

    pub(crate) fn generation(&self) -> Generation {
        match (&self.generation, &self.row) {
            (Some(generation), _) => *generation,
            (None, CandidateRow::Loaded(row)) => rows::own_fields(row).generation,
            (None, CandidateRow::InEngine(_)) => unreachable!("the row was not loaded"),
        }
    }

    pub(crate) fn key(&self) -> &[u8] {
        match &self.row {
            CandidateRow::Loaded(row) => &row.as_bytes()[rows::own_fields(row).key],
            CandidateRow::InEngine(key) => key,
        }
    }

    fn value(&self) -> &[u8] {
        match &self.row {
            CandidateRow::Loaded(row) => &row.as_bytes()[rows::own_fields(row).value],
            CandidateRow::InEngine(_) => unreachable!("the row was not loaded"),
        }
    }
}

/// Compares two candidates by the sort target. Candidates are added in key order and each sort
/// is stable, so equal ones stay in key order. Only a descending sort by key reverses it.
pub(crate) fn compare(target: SortTarget, a: &Candidate, b: &Candidate) -> Ordering {
    match target {
        SortTarget::Key => a.key().cmp(b.key()),
        SortTarget::Version => a.generation().version.cmp(&b.generation().version),
        SortTarget::Create => a.generation().created.cmp(&b.generation().created),
        SortTarget::Mod => a.record.main.cmp(&b.record.main),
        SortTarget::Value => a.value().cmp(b.value()),
    }
}
