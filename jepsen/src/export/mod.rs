//! Export of histories: as a page, and for other checkers.

pub mod edn;
pub mod page;

use harness::history::data::Moment;

/// Assigns calls to lanes, so that the calls of a lane could be those of one client: none begins
/// before the previous one has ended. Returns for each call the first lane that is free when it
/// begins. `calls` are pairs of start and end, sorted by start. A call without an end occupies its
/// lane for good.
fn assign_lanes(calls: impl IntoIterator<Item = (Moment, Option<Moment>)>) -> Vec<usize> {
    let mut free_from: Vec<Option<Moment>> = Vec::new();
    let mut lane_of = |(from, until): (Moment, Option<Moment>)| {
        let is_free = |free: &Option<Moment>| free.is_some_and(|free| free < from);
        let lane = free_from.iter().position(is_free).unwrap_or(free_from.len());
        match free_from.get_mut(lane) {
            Some(free) => *free = until,
            None => free_from.push(until),
        }
        lane
    };
    calls.into_iter().map(&mut lane_of).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_calls_are_assigned_to_different_lanes() {
        let call = |from, until| (Moment(from), Some(Moment(until)));
        let calls = [call(0, 5), call(1, 2), (Moment(3), None), call(4, 6), call(6, 7), call(9, 9)];
        assert_eq!(assign_lanes(calls), [0, 1, 1, 2, 0, 0]);
    }
}
