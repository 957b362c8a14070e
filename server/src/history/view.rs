//! The history as one query sees it: scans a span of it, and finds the revision of a time.

use std::io;
use std::ops::{ControlFlow, Range};
use std::path::PathBuf;

use base::text::now_ms;
use bytes::Bytes;
use proto::kvdpb::Moment;

use super::folder::Folder;
use super::record::{Keys, Position, Record};
use super::segment::{OpenSegment, Segment};
use super::timeline::{self, Found, Run, Timeline};

pub struct View {
    /// Oldest first; the last is the open one.
    segments: Vec<Listed>,
    pub timeline: Timeline,
    /// The last revision.
    pub revision: i64,
}

struct Listed {
    span: Range<Position>,
    opened_ms: i64,
    source: Source,
}

enum Source {
    /// It is opened for each scan, because there may be more files than descriptors.
    File(PathBuf),
    Memory(Bytes),
}

/// Changes that this member lacks.
#[derive(Debug)]
pub struct Gap(pub(super) Range<Position>);

impl Gap {
    pub fn revisions(&self) -> proto::kvdpb::Gap {
        let Range { start, end } = self.0;
        proto::kvdpb::Gap { first: start.revision, last: end.revision - i64::from(end.sub == 0) }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Order {
    OldestFirst,
    NewestFirst,
}

pub trait Visitor {
    /// A block is read only if this is true for one of its keys.
    fn wants(&self, key: &[u8]) -> bool;

    fn visit(&mut self, record: Record) -> ControlFlow<()>;

    /// Changes of these keys may be missing in the span.
    fn omitted(&mut self, keys: &Keys);
}

/// The revision of a moment. The two bounds differ if it is in a gap.
#[derive(Clone, Copy)]
pub struct Resolved {
    pub low: i64,
    pub high: i64,
    /// Number of changes directly after `low` that have no reliable time.
    pub undated: u64,
    /// The last revision before the next dated change. Omitted changes have no time, so those up to here may
    /// be on either side of the moment.
    pub omitted_until: i64,
}

impl Resolved {
    pub fn exactly(revision: i64) -> Self {
        Self { low: revision, high: revision, undated: 0, omitted_until: revision }
    }

    pub fn check_exact(self) -> Result<i64, Gap> {
        let gap = Gap(Position::after(self.low)..Position::after(self.high));
        if self.low == self.high { Ok(self.low) } else { Err(gap) }
    }
}

impl View {
    pub(super) fn new(folder: &Folder, open: OpenSegment, revision: i64) -> Self {
        let open_start = open.summary.start;
        let files = folder.list().into_iter().take_while(|(start, _)| *start < open_start);
        let sources =
            files.map(|(_, path)| Source::File(path)).chain([Source::Memory(open.encode())]);
        let (mut segments, mut runs) = (Vec::new(), Vec::<Run>::new());
        for source in sources {
            let Ok(summary) = source.open().map(|segment| segment.summary) else { continue };
            runs.extend(summary.runs.into_iter().filter(|run| run.first <= revision));
            segments.push(Listed {
                span: summary.start..summary.end,
                opened_ms: summary.opened_ms,
                source,
            });
        }
        Self { segments, timeline: Timeline::new(runs, now_ms()), revision }
    }

    /// Makes each revision of which a part is missing a gap, so that no answer takes the rest for all of it.
    pub(super) fn without_cut_revisions(mut self) -> Self {
        for adjacent in self.segments.chunk_by_mut(|a, b| a.span.end == b.span.start) {
            let (start, end) = (adjacent[0].span.start, adjacent[adjacent.len() - 1].span.end);
            let first = Position::after(start.revision - i64::from(start.sub == 0));
            let last = Position::after(end.revision - 1);
            for Listed { span, .. } in adjacent {
                span.start = span.start.max(first);
                span.end = span.end.min(last).max(span.start);
            }
        }
        self
    }

    /// Reports the keys whose changes are omitted just after a moment, and may belong before it.
    pub fn omissions_around(&self, moment: Resolved, visitor: &mut impl Visitor) {
        let span = Position::after(moment.low)..Position::after(moment.omitted_until);
        for (part, source) in self.parts(span) {
            if let Some(segment) = source.and_then(|source| source.open().ok()) {
                report_omissions(&segment, &part, visitor);
            }
        }
    }

    /// Visits the wanted records of a span, until the visitor breaks or a gap is reached.
    pub fn scan(
        &self,
        span: Range<Position>,
        order: Order,
        visitor: &mut impl Visitor,
    ) -> Result<(), Gap> {
        for (part, source) in in_order(self.parts(span), order) {
            let segment = source.and_then(|source| source.open().ok());
            let segment = segment.ok_or_else(|| Gap(part.clone()))?;
            if scan_segment(&segment, part, order, visitor)?.is_break() {
                break;
            }
        }
        Ok(())
    }

    /// Divides a span into parts, each with its segment unless it is a gap.
    fn parts(&self, span: Range<Position>) -> Vec<(Range<Position>, Option<&Source>)> {
        let (mut parts, mut start) = (Vec::new(), span.start);
        let mut add = |end: Position, source| {
            let part = start..end.min(span.end);
            start = start.max(part.end);
            parts.extend((!part.is_empty()).then_some((part, source)));
        };
        for listed in &self.segments {
            add(listed.span.start, None);
            add(listed.span.end, Some(&listed.source));
        }
        add(span.end, None);
        parts
    }

    /// A revision may be above the last one.
    pub fn resolve(&self, Moment { revision, time_ms }: Moment) -> Resolved {
        if revision != 0 {
            return Resolved::exactly(revision.max(1));
        }
        let (earlier, later, undated) = match self.timeline.find(time_ms) {
            Found::Within(run) => return self.resolve_within(run, time_ms),
            Found::Between { earlier, later, undated } => (earlier, later, undated),
        };
        let low =
            earlier.or_else(|| self.revision_at_start(time_ms)).unwrap_or(1).min(self.revision);
        let high = later.map_or(self.revision, |later| later - 1);
        let parts = self.parts(Position::after(low)..Position::after(high));
        let has_gap = parts.iter().any(|(_, source)| source.is_none());
        Resolved { low, high: if has_gap { high } else { low }, undated, omitted_until: high }
    }

    /// Returns the revision before the first segment, if that was opened by this time.
    fn revision_at_start(&self, time_ms: i64) -> Option<i64> {
        let Listed { span, opened_ms, .. } = self.segments.first()?;
        let was_open = *opened_ms <= time_ms && timeline::is_possible(*opened_ms, now_ms());
        (was_open && span.start.sub == 0).then_some(span.start.revision - 1)
    }

    fn resolve_within(&self, run: Run, time_ms: i64) -> Resolved {
        let last = run.last.min(self.revision);
        let mut search = TimeSearch { time_ms, revision: run.first, undated: 0, later: None };
        // The first revision is known to be early enough, and may be cut.
        let span = Position::after(run.first)..Position::after(last);
        let is_exact = self.scan(span, Order::OldestFirst, &mut search).is_ok();
        Resolved {
            low: search.revision,
            high: if is_exact { search.revision } else { last },
            undated: search.undated,
            omitted_until: search.later.map_or(last, |later| later - 1),
        }
    }
}

impl Source {
    fn open(&self) -> io::Result<Segment> {
        match self {
            Self::File(path) => Segment::open(path),
            Self::Memory(content) => Segment::in_memory(content.clone()),
        }
    }
}

fn report_omissions(segment: &Segment, span: &Range<Position>, visitor: &mut impl Visitor) {
    let omitted = segment.summary.omitted.iter();
    let omitted = omitted
        .filter(|it| it.last >= span.start.revision && Position::after(it.first - 1) < span.end);
    omitted.for_each(|omission| visitor.omitted(&omission.keys));
}

fn scan_segment(
    segment: &Segment,
    span: Range<Position>,
    order: Order,
    visitor: &mut impl Visitor,
) -> Result<ControlFlow<()>, Gap> {
    report_omissions(segment, &span, visitor);
    for block in in_order(segment.blocks().map_err(|_| Gap(span.clone()))?, order) {
        let part = block.span.start.max(span.start)..block.span.end.min(span.end);
        if part.is_empty() || !block.keys().any(|key| visitor.wants(key)) {
            continue;
        }
        for record in in_order(segment.records(&block).map_err(|_| Gap(part.clone()))?, order) {
            let is_wanted = part.contains(&record.position) && visitor.wants(record.key());
            if is_wanted && visitor.visit(record).is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
    }
    Ok(ControlFlow::Continue(()))
}

fn in_order<T>(mut oldest_first: Vec<T>, order: Order) -> Vec<T> {
    if order == Order::NewestFirst {
        oldest_first.reverse();
    }
    oldest_first
}

/// Finds the last revision before the first one that is later than a time.
struct TimeSearch {
    time_ms: i64,
    revision: i64,
    undated: u64,
    /// The revision that has ended the search.
    later: Option<i64>,
}

impl Visitor for TimeSearch {
    fn wants(&self, _: &[u8]) -> bool {
        true
    }

    fn visit(&mut self, record: Record) -> ControlFlow<()> {
        if record.time_ms > self.time_ms {
            self.later = Some(record.position.revision);
            return ControlFlow::Break(());
        }
        match timeline::is_dated(record.time_ms) {
            true => (self.revision, self.undated) = (record.position.revision, 0),
            false => self.undated += 1,
        }
        ControlFlow::Continue(())
    }

    fn omitted(&mut self, _: &Keys) {}
}
