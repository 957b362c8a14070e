//! Log lines about events in the cluster: names of members, and a limit to the number of lines.

use std::time::{Duration, Instant};

use store::mvcc::Member;

/// Maximum number of log lines about events of one kind in a row, and the interval between further
/// ones. A cluster that elects leaders all night logs less than 200 KB a day.
pub const EVENT_LINES_BURST: u32 = 20;
pub const EVENT_LINE_INTERVAL: Duration = Duration::from_secs(60);

/// Returns the name of a member, or its peer URLs until it has one.
pub fn title(member: &Member) -> String {
    if member.name.is_empty() { member.peer_urls.join(",") } else { member.name.clone() }
}

/// Returns the title of the member with this ID, or else the ID. A new member may not have it in
/// its list yet.
pub fn title_of<'a>(members: impl IntoIterator<Item = &'a Member>, id: u64) -> String {
    members.into_iter().find(|member| member.id == id).map_or_else(|| hex(id), title)
}

/// Formats an ID as commands expect it.
pub fn hex(id: u64) -> String {
    format!("{id:x}")
}

/// Limits the lines of one kind to [`EVENT_LINES_BURST`], and then to one every
/// [`EVENT_LINE_INTERVAL`].
#[derive(Debug)]
pub struct LineLimit {
    /// Each line moves this forward by one interval. It may be ahead of the clock by a limited time.
    next: Instant,
}

impl LineLimit {
    pub fn new(now: Instant) -> Self {
        Self { next: now }
    }

    /// Returns true if a line may be logged at `now`, and counts it.
    pub fn take(&mut self, now: Instant) -> bool {
        let next = self.next.max(now);
        let is_allowed = next - now < EVENT_LINES_BURST * EVENT_LINE_INTERVAL;
        if is_allowed {
            self.next = next + EVENT_LINE_INTERVAL;
        }
        is_allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_lines_are_rate_limited() {
        let start = Instant::now();
        let mut limit = LineLimit::new(start);
        let lines = |limit: &mut LineLimit, after: u32| {
            let now = start + after * EVENT_LINE_INTERVAL;
            (0..100).filter(|_| limit.take(now)).count() as u32
        };
        assert_eq!(lines(&mut limit, 0), EVENT_LINES_BURST);
        assert_eq!([lines(&mut limit, 1), lines(&mut limit, 2), lines(&mut limit, 5)], [1, 1, 3]);
        assert_eq!(lines(&mut limit, 1000), EVENT_LINES_BURST);
    }
}
