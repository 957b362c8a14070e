//! In-memory index of the entries on disk: the position of an entry about every 64 KiB, and the
//! index at which each term begins.

use std::collections::VecDeque;

use crate::LogId;

/// Bytes of the stream between two points. A read begins at most this far before the entry it
/// needs.
pub(super) const POINT_DISTANCE: u32 = 64 << 10;

/// Position of an entry. The entries from one point to the next are consecutive on disk; truncated
/// entries may stand between the last of them and the next point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct IndexPoint {
    pub(super) index: u64,
    pub(super) sequence: u32,
    pub(super) offset: u32,
    /// True if the previous entry of the log is not directly before this one on disk.
    pub(super) jump: bool,
}

impl IndexPoint {
    /// Position in the whole log in bytes, with each earlier segment counted as full.
    fn log_position(self, segment_bytes: u64) -> u64 {
        u64::from(self.sequence) * segment_bytes + u64::from(self.offset)
    }
}

/// Points in ascending order of `index` and position.
#[derive(Debug, Default)]
pub(super) struct PositionIndex {
    points: VecDeque<IndexPoint>,
    /// Indices of the points with `jump` set: few, one for each truncation.
    jumps: VecDeque<u64>,
}

impl PositionIndex {
    pub(super) fn push(&mut self, point: IndexPoint) {
        if let Some(last) = self.points.back() {
            assert!(last.index < point.index, "points ascend");
        }
        if point.jump {
            self.jumps.push_back(point.index);
        }
        self.points.push_back(point);
    }

    /// Returns the last point at or before an index.
    pub(super) fn find(&self, index: u64) -> Option<IndexPoint> {
        let after = self.points.partition_point(|point| point.index <= index);
        self.points.get(after.checked_sub(1)?).copied()
    }

    /// Returns the position in the stream of the last point at or before an index, or of the first
    /// point if there is none.
    pub(super) fn position_of(&self, index: u64, segment_bytes: u64) -> Option<u64> {
        self.find(index)
            .or(self.points.front().copied())
            .map(|point| point.log_position(segment_bytes))
    }

    /// Returns the last indexed entry that is at least `bytes` of the stream before the one at
    /// `index`.
    pub(super) fn before(&self, index: u64, bytes: u64, segment_bytes: u64) -> Option<u64> {
        let upto = self.find(index)?.log_position(segment_bytes).checked_sub(bytes)?;
        let after = self.points.partition_point(|point| point.log_position(segment_bytes) <= upto);
        self.points.get(after.checked_sub(1)?).map(|point| point.index)
    }

    /// Returns the first jump after an index. A read from before the jump must stop there, because
    /// truncated entries follow on disk.
    pub(super) fn jump_after(&self, index: u64) -> Option<u64> {
        let after = self.jumps.partition_point(|jump| *jump <= index);
        self.jumps.get(after).copied()
    }

    pub(super) fn truncate_after(&mut self, index: u64) {
        while self.points.back().is_some_and(|point| point.index > index) {
            self.points.pop_back();
        }
        while self.jumps.back().is_some_and(|jump| *jump > index) {
            self.jumps.pop_back();
        }
    }

    pub(super) fn drop_segments_below(&mut self, sequence: u32) {
        while self.points.front().is_some_and(|point| point.sequence < sequence) {
            self.points.pop_front();
        }
        let first = self.points.front().map_or(u64::MAX, |point| point.index);
        while self.jumps.front().is_some_and(|jump| *jump < first) {
            self.jumps.pop_front();
        }
    }
}

/// Decides which entries become points.
#[derive(Debug, Default)]
pub(super) struct PointSampler {
    /// Offset of the last point in this segment.
    last: Option<u32>,
    jump: bool,
}

impl PointSampler {
    /// Makes the next entry a point, because it does not follow the previous entry on disk.
    pub(super) fn interrupt(&mut self) {
        (self.last, self.jump) = (None, true);
    }

    pub(super) fn begin_segment(&mut self) {
        self.last = None;
    }

    /// Returns the point for this entry, if it is to have one.
    pub(super) fn point(&mut self, index: u64, sequence: u32, offset: u32) -> Option<IndexPoint> {
        if self.last.is_some_and(|last| offset - last < POINT_DISTANCE) {
            return None;
        }
        self.last = Some(offset);
        Some(IndexPoint { index, sequence, offset, jump: std::mem::take(&mut self.jump) })
    }
}

/// The term of each entry, as runs of (first index, term).
#[derive(Debug, Default)]
pub(super) struct TermIndex(VecDeque<(u64, u64)>);

impl TermIndex {
    pub(super) fn push(&mut self, id: LogId) {
        if self.0.back().is_none_or(|(_, term)| *term != id.term) {
            self.0.push_back((id.index, id.term));
        }
    }

    pub(super) fn get(&self, index: u64) -> Option<u64> {
        let after = self.0.partition_point(|(first, _)| *first <= index);
        self.0.get(after.checked_sub(1)?).map(|(_, term)| *term)
    }

    pub(super) fn truncate_after(&mut self, index: u64) {
        while self.0.back().is_some_and(|(first, _)| *first > index) {
            self.0.pop_back();
        }
    }

    pub(super) fn purge(&mut self, index: u64) {
        while self.0.get(1).is_some_and(|(first, _)| *first <= index) {
            self.0.pop_front();
        }
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}
