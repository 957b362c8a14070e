//! A range request in the form in which it is executed.

use proto::etcdserverpb::RangeRequest;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};

use super::candidate::{Candidate, RowPart};

/// Bounds of a range that is one of several chunks.
#[derive(Clone, Copy)]
pub(crate) struct ChunkBounds {
    /// The response ends with the row that exceeds this many bytes, as if that were the limit of
    /// the request.
    pub(crate) bytes_max: usize,
    /// If false, the walk ends after the limit, and the count is exact only without `more`.
    pub(crate) counts_all: bool,
}

impl ChunkBounds {
    pub(crate) const WHOLE: Self = Self { bytes_max: usize::MAX, counts_all: true };
}

pub(crate) struct RangePlan {
    pub(crate) revision: i64,
    /// The revision the response reports.
    pub(crate) current: i64,
    /// Maximum number of keys in the response.
    pub(crate) limit: usize,
    pub(crate) bounds: ChunkBounds,
    /// Maximum number of candidates to collect, in key order.
    pub(crate) candidates_max: usize,
    pub(crate) keys_only: bool,
    pub(crate) sort: Option<(SortTarget, SortOrder)>,
    pub(crate) filter: Filter,
}

/// Limits of the mod and create revisions; 0 means no limit.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Filter {
    min_mod: i64,
    max_mod: i64,
    min_create: i64,
    max_create: i64,
}

impl RangePlan {
    /// True if the keys are needed without the rows that have them.
    pub(crate) fn needs_keys(&self) -> bool {
        self.keys_only || self.sort.is_some()
    }

    pub(crate) fn sorts_by_value(&self) -> bool {
        matches!(self.sort, Some((SortTarget::Value, _)))
    }

    /// Number of candidates at which some are dropped next, if `kept` were left the last time. It
    /// doubles, so that all sorts together cost about as much as one of all keys.
    pub(crate) fn prune_at(&self, kept: usize) -> usize {
        match (self.filter, self.sort) {
            (Filter::NONE, None) => usize::MAX,
            (Filter::NONE, Some(_)) => self.limit.saturating_add(1).saturating_mul(2),
            _ => 2 * kept + 1,
        }
    }

    /// The part of each row that the response has.
    pub(crate) fn row_part(&self) -> RowPart {
        if self.keys_only { RowPart::Head } else { RowPart::Whole }
    }

    pub(crate) fn new(request: &RangeRequest, revision: i64, current: i64) -> Self {
        let order = SortOrder::try_from(request.sort_order).unwrap_or_default();
        let target = SortTarget::try_from(request.sort_target).unwrap_or_default();
        let filter = Filter {
            min_mod: request.min_mod_revision,
            max_mod: request.max_mod_revision,
            min_create: request.min_create_revision,
            max_create: request.max_create_revision,
        };
        let limit = match usize::try_from(request.limit) {
            Ok(0) | Err(_) => usize::MAX,
            Ok(limit) => limit,
        };
        let sort = match (order, target) {
            (SortOrder::None | SortOrder::Ascend, SortTarget::Key) => None,
            sorted => Some((sorted.1, sorted.0)),
        };
        // One key beyond the limit shows that there are more. If a sort target is given without an
        // order, etcd only sorts the first `limit + 1` keys, so the response depends on this
        // number.
        let takes_first_keys =
            (order == SortOrder::None || sort.is_none()) && filter == Filter::NONE;
        let candidates_max = match request.count_only {
            true => 0,
            false if takes_first_keys => limit.saturating_add(1),
            false => usize::MAX,
        };
        Self {
            revision,
            current,
            limit,
            bounds: ChunkBounds::WHOLE,
            candidates_max,
            keys_only: request.keys_only,
            sort,
            filter,
        }
    }
}

impl Filter {
    pub(crate) const NONE: Self = Self { min_mod: 0, max_mod: 0, min_create: 0, max_create: 0 };

    pub(crate) fn by_create(&self) -> bool {
        self.min_create != 0 || self.max_create != 0
    }

    pub(crate) fn matches(&self, candidate: &Candidate) -> bool {
        let within = |revision: i64, min: i64, max: i64| {
            (min == 0 || revision >= min) && (max == 0 || revision <= max)
        };
        within(candidate.record.main, self.min_mod, self.max_mod)
            && (!self.by_create()
                || within(candidate.generation().created, self.min_create, self.max_create))
    }
}
