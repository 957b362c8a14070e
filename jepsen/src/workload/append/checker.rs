//! Checks histories of lists with `adya`, a published checker.

use std::collections::HashSet;

use adya::history::{Mop, OpType, ReadValue};
use adya::{History, Opts, Valid, Workload};

use super::ListTexts;

/// Returns the anomalies that `adya` finds in a history. A history that it cannot decide is
/// reported as well. Elements that no client appended are checked separately, because `adya`
/// ignores them.
pub(super) fn check(history: &str) -> Vec<String> {
    let parsed = match History::from_edn(history) {
        Ok(parsed) => parsed,
        Err(error) => return vec![format!("the history cannot be read: {error}")],
    };
    if let Some(problem) = never_appended(&parsed) {
        return vec![problem];
    }
    let report = adya::check(&parsed, Workload::ListAppend, &Opts::default());
    let found = report.anomalies.iter().flat_map(|(kind, found)| {
        found.iter().map(move |anomaly| format!("{kind}: {}", anomaly.explanation))
    });
    match report.valid {
        Valid::True => Vec::new(),
        // Too little was done for a verdict, which is no fault of the server.
        Valid::Unknown if report.anomaly_types == ["empty-transaction-graph"] => Vec::new(),
        Valid::False | Valid::Unknown => {
            [format!("not strictly serializable: {:?}", report.anomaly_types)]
                .into_iter()
                .chain(found)
                .collect()
        }
    }
}

/// Reports the first element that was read and never appended.
fn never_appended(history: &History) -> Option<String> {
    let steps = |kind| {
        let calls = history.ops.iter().filter(move |call| call.kind == kind);
        calls.flat_map(|call| &call.value)
    };
    let appended = steps(OpType::Invoke).filter_map(|step| match step {
        Mop::Append { key, value } => Some((*key, *value)),
        _ => None,
    });
    let appended: HashSet<_> = appended.collect();
    steps(OpType::Ok).find_map(|step| match step {
        Mop::Read { key, value: ReadValue::List(found) } => {
            let stray = found.iter().find(|element| !appended.contains(&(*key, **element)))?;
            let (list, element) = (history.show(*key), history.show(*stray));
            Some(format!("list {list} holds {element}, which no client appended"))
        }
        _ => None,
    })
}

/// Reports the lists that do not begin with their earlier elements. They may have more: a transaction
/// without an answer can be applied in a later round.
pub(super) fn lost_elements(earlier: &ListTexts, later: &ListTexts) -> Vec<String> {
    let problem = |(list, before): (&u64, &String)| {
        let after = later.get(list).map_or("", String::as_str);
        let is_kept = format!("{after} ").starts_with(&format!("{before} "));
        (!is_kept).then(|| format!("list {list} is [{after}], and was [{before}] a round before"))
    };
    earlier.iter().filter_map(problem).collect()
}

#[cfg(test)]
mod tests {
    use harness::history::data::Moment;

    use super::*;
    use crate::export::edn::{self, Call};

    /// Returns the anomalies in a history of transactions that ran one after the other.
    fn problems(transactions: &[(&'static str, &str)]) -> Vec<String> {
        let call = |(number, (completion, steps)): (u64, &(&'static str, &str))| {
            let (sent, ended) = (Moment(10 * number), Some(Moment(10 * number + 5)));
            let value = (*steps).to_owned();
            Call {
                sent,
                ended,
                completion,
                function: "txn",
                invoked_value: value.clone(),
                completed_value: value,
            }
        };
        check(&edn::render(&(1..).zip(transactions).map(call).collect::<Vec<_>>()))
    }

    #[test]
    fn valid_append_histories_are_accepted() {
        let good = [
            ("ok", "[[:append 1 1] [:r 2 []]]"),
            ("info", "[[:append 1 2] [:append 2 3]]"),
            ("fail", "[[:append 2 4]]"),
            ("ok", "[[:r 1 [1 2]] [:append 1 5] [:r 1 [1 2 5]]]"),
            ("ok", "[[:r 1 [1 2 5]] [:r 2 [3]]]"),
        ];
        assert!(problems(&good).is_empty(), "{:?}", problems(&good));
    }

    #[test]
    fn lists_of_earlier_rounds_may_only_grow() {
        let lists = |text: &str| ListTexts::from([(0, text.to_owned())]);
        let lost = |later: &ListTexts| lost_elements(&lists("1 2"), later).len();
        assert_eq!(["1 2", "1 2 3"].map(|text| lost(&lists(text))), [0, 0]);
        assert_eq!(["1", "1 23", "2 1"].map(|text| lost(&lists(text))), [1, 1, 1]);
        assert_eq!(lost(&ListTexts::new()), 1);
    }

    #[test]
    fn lost_stale_and_partial_transactions_are_detected() {
        let two = ("ok", "[[:append 1 1] [:append 2 2]]");
        let all = ("ok", "[[:r 1 [1]] [:r 2 [2]]]");
        assert!(problems(&[two, all]).is_empty());
        let bad: [&[(&str, &str)]; 6] = [
            // Lost, permanently or for a while.
            &[two, ("ok", "[[:r 1 []] [:r 2 []]]")],
            &[two, ("ok", "[[:r 1 []]]"), all],
            // Only a part of the transaction is visible.
            &[("info", "[[:append 1 1] [:append 2 2]]"), ("ok", "[[:r 1 [1]] [:r 2 []]]"), all],
            // Refused, but visible.
            &[("fail", "[[:append 1 1] [:append 2 2]]"), all],
            // Never appended.
            &[two, ("ok", "[[:r 1 [1 7]]]")],
            // Appended twice.
            &[two, ("ok", "[[:r 1 [1 1]] [:r 2 [2]]]")],
        ];
        for history in bad {
            assert!(!problems(history).is_empty(), "{history:?}");
        }
    }
}
