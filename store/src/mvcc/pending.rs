//! The changes of a command whose revision is not complete.

use std::ops::Range;

use smallvec::SmallVec;

use super::range::STEP_KEYS;
use super::recent::ChangeEvent;
use super::span::KeySpan;

#[derive(Debug, Default)]
pub(super) struct PendingChanges {
    /// In order of sub-revision.
    pub(super) events: SmallVec<[ChangeEvent; 1]>,
    /// The sub-revisions of a deferred deletion, which are missing among the events.
    pub(super) deferred: Range<usize>,
}

impl PendingChanges {
    pub(super) fn row(&self, sub: i64) -> Option<&ChangeEvent> {
        let sub = usize::try_from(sub).ok().filter(|sub| !self.deferred.contains(sub))?;
        self.events.get(if sub < self.deferred.start { sub } else { sub - self.deferred.len() })
    }

    pub(super) fn before_deferred(&self) -> &[ChangeEvent] {
        &self.events[..self.deferred.start]
    }

    pub(super) fn after_deferred(&self) -> &[ChangeEvent] {
        &self.events[self.deferred.start..]
    }

    /// True if an event has a key of the span, or if there are too many to examine.
    pub(super) fn may_have_changed(&self, span: KeySpan<'_>) -> bool {
        self.events.len() > STEP_KEYS || self.events.iter().any(|event| span.contains(event.key()))
    }
}
