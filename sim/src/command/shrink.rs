//! Finds the injected faults that a finding needs.

use anyhow::Result;
use kvjepsen::shrink::remove_unneeded;

use super::child::{Case, Verdict};
use crate::run::Trace;

/// Number of words at the start of a finding that tell its kind.
const KIND_WORDS: usize = 3;

/// Returns the first words of a finding that have no digits.
fn kind(finding: &str) -> Vec<&str> {
    let words = finding.split(' ').filter(|word| !word.contains(|c: char| c.is_ascii_digit()));
    words.take(KIND_WORDS).collect()
}

/// Removes items as long as `fails` stays true, until no single one can be removed. Without a fault
/// the rest of a run is different, so a removal that has failed may succeed after another one.
fn minimize(
    mut kept: Vec<usize>,
    mut fails: impl FnMut(&[usize]) -> Result<bool>,
) -> Result<Vec<usize>> {
    loop {
        let before = kept.len();
        kept = remove_unneeded(kept, |fewer, _| fails(fewer))?;
        if kept.len() == before {
            return Ok(kept);
        }
    }
}

/// Returns a text with the fewest faults that give a finding of the same kind, and their command.
pub fn shrink(case: &Case, finding: &str) -> Result<String> {
    let with = |numbers: &[usize]| Case { only: Some(numbers.to_vec()), ..case.clone() };
    let all: Vec<usize> = case.plan().faults.iter().map(|fault| fault.number).collect();
    let count = all.len();
    let smallest = with(&minimize(all, |numbers| {
        let verdict = with(numbers).run(Trace::None)?;
        Ok(matches!(verdict, Verdict::Fault(other) if kind(&other) == kind(finding)))
    })?);
    let needed = smallest.plan().faults;
    let list: String = needed.iter().map(|fault| format!("  {fault}\n")).collect();
    Ok(format!(
        "seed {} needs {} of its {count} faults:\n{list}{smallest}",
        case.seed,
        needed.len()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_needed_faults_are_kept() {
        // Fault 9 can be removed only after fault 1.
        let fails = |kept: &[usize]| {
            let has = |number| kept.contains(&number);
            Ok(has(3) && has(7) && (has(9) || !has(1)))
        };
        assert_eq!(minimize((1..=9).collect(), fails).unwrap(), [3, 7]);
    }

    #[test]
    fn findings_that_differ_in_numbers_are_of_one_kind() {
        assert_eq!(kind("revision 17 is missing"), kind("revision 4 is missing"));
        assert_ne!(kind("revision 17 is missing"), kind("two leaders in term 4: n1 and n2"));
    }
}
