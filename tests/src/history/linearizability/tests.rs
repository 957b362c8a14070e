//! The search finds an order whenever a brute-force search does.

use proptest::prelude::*;

use super::*;

fn value(write: u64) -> Value {
    Value { write, operation: 0, bytes: 100 }
}

/// A call with the times of its request and its answer, or without an answer.
fn call(sent: u64, answered: Option<u64>, step: Step) -> Call {
    Call { sent: Moment(sent), answered: answered.map(Moment), step }
}

fn put(write: u64) -> Step {
    Step::Put(value(write))
}

fn see(write: u64) -> Step {
    Step::Read(Some(value(write)))
}

const GONE: Step = Step::Read(None);

#[track_caller]
fn check_explained(is_explained: bool, calls: &[Call]) {
    assert_eq!(find_order(calls.to_vec()).is_ok(), is_explained, "{calls:#?}");
}

#[test]
fn responses_are_explained_by_one_order() {
    let first = call(0, Some(1), put(1));
    let second = call(2, Some(5), put(2));
    let during = |step| call(3, Some(4), step);
    check_explained(true, &[first, second, during(see(1))]);
    check_explained(true, &[first, second, during(see(2))]);
    check_explained(false, &[first, second, during(GONE)]);
    // A later read returns nothing older.
    check_explained(false, &[first, second, call(3, Some(3), see(2)), call(4, Some(4), see(1))]);
    check_explained(false, &[first, second, call(6, Some(7), see(1))]);
}

#[test]
fn an_unanswered_write_is_applied_at_most_once() {
    let (first, lost) = (call(0, Some(1), put(1)), call(2, None, put(2)));
    let reads = |steps: &[Step]| {
        let reads = (10..).zip(steps).map(|(moment, step)| call(moment, Some(moment), *step));
        [first, lost].into_iter().chain(reads).collect::<Vec<_>>()
    };
    check_explained(true, &reads(&[see(1), see(1)]));
    check_explained(true, &reads(&[see(1), see(2), see(2)]));
    check_explained(false, &reads(&[see(1), see(2), see(1)]));
    // The write cannot be observed before it was sent.
    let early = call(1, Some(1), see(2));
    check_explained(false, &[first, lost, early]);
    // Two unanswered deletions explain two absences of the key, but not a third.
    let lost = call(2, None, Step::Delete { found: None });
    let mut calls = vec![lost, lost];
    for moment in 0..3 {
        check_explained(true, &calls);
        calls.push(call(10 * moment + 10, Some(10 * moment + 11), put(moment)));
        calls.push(call(10 * moment + 12, Some(10 * moment + 13), GONE));
    }
    check_explained(false, &calls);
}

#[test]
fn reads_must_agree_on_the_initial_value() {
    check_explained(true, &[call(0, Some(1), see(7)), call(2, Some(3), put(8))]);
    check_explained(false, &[call(0, Some(1), see(7)), call(2, Some(3), see(6))]);
    check_explained(false, &[call(0, Some(1), put(8)), call(2, Some(3), see(7))]);
    check_explained(false, &[call(0, Some(1), see(8)), call(2, Some(3), put(8))]);
}

/// Tries every order, without the rules that keep the search short.
fn is_explained(key_state: KeyState, left: &[Call], written: &[Value]) -> bool {
    if left.iter().all(|call| call.answered.is_none()) {
        return true;
    }
    let until = left.iter().filter_map(|call| call.answered).min();
    (0..left.len()).filter(|next| until.is_none_or(|until| left[*next].sent <= until)).any(|next| {
        let possible = match (left[next].step, key_state) {
            (Step::Delete { found: Some(found) }, KeyState::Known(value)) => {
                found == value.is_some()
            }
            (Step::Read(seen), KeyState::Known(value)) => seen == value,
            (Step::Read(Some(seen)), KeyState::Initial) => !written.contains(&seen),
            _ => true,
        };
        let key_state = match left[next].step {
            Step::Put(value) => KeyState::Known(Some(value)),
            Step::Delete { .. } => KeyState::Known(None),
            Step::Read(seen) => KeyState::Known(seen),
        };
        let others: Vec<Call> =
            left.iter().enumerate().filter(|(at, _)| *at != next).map(|(_, call)| *call).collect();
        possible && is_explained(key_state, &others, written)
    })
}

fn any_call() -> impl Strategy<Value = (u64, Option<u64>, u8, u64, bool)> {
    let length = prop_oneof![4 => (0..6u64).prop_map(Some), 1 => Just(None)];
    (0..12u64, length, 0..6u8, 0..5u64, any::<bool>())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4000))]

    #[test]
    fn the_search_finds_an_order_if_there_is_one(drawn in prop::collection::vec(any_call(), 1..7)) {
        let calls: Vec<Call> = drawn.iter().enumerate().filter_map(|(number, drawn)| {
            let (sent, length, kind, other, found) = *drawn;
            let step = match kind {
                0 | 1 => put(number as u64),
                2 => Step::Delete { found: length.map(|_| found) },
                3 => GONE,
                _ => see(other),
            };
            // A read without an answer shows nothing.
            let says_something = length.is_some() || !matches!(step, Step::Read(_));
            says_something.then(|| call(sent, length.map(|length| sent + length), step))
        }).collect();
        let written: Vec<Value> = calls.iter().filter_map(|call| match call.step {
            Step::Put(value) => Some(value),
            _ => None,
        }).collect();
        let expected = is_explained(KeyState::Initial, &calls, &written);
        prop_assert_eq!(find_order(calls.clone()).is_ok(), expected, "{:#?}", calls);
    }
}
