//! Lists of revisions as `undo` takes them: `48930-48935,48940`.

use std::ops::RangeInclusive;

/// Returns ascending ranges that do not overlap. Revision 1 is no change.
pub(crate) fn parse_revisions(text: &str) -> Option<Vec<RangeInclusive<i64>>> {
    let range = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let range = first.trim().parse().ok()?..=last.trim().parse().ok()?;
        (*range.start() > 1 && !range.is_empty()).then_some(range)
    };
    Some(merged(text.split(',').map(range).collect::<Option<_>>()?))
}

fn merged(mut ranges: Vec<RangeInclusive<i64>>) -> Vec<RangeInclusive<i64>> {
    ranges.sort_by_key(|range| *range.start());
    ranges.dedup_by(|next, range| {
        let touches = *next.start() - 1 <= *range.end();
        if touches {
            *range = *range.start()..=*range.end().max(next.end());
        }
        touches
    });
    ranges
}

/// Names each revision, because other clients may have written between them.
pub(crate) fn revision_words(revisions: &[i64]) -> String {
    let ranges = merged(revisions.iter().map(|revision| *revision..=*revision).collect());
    let words = ranges.into_iter().map(|range| match range.into_inner() {
        (first, last) if first == last => first.to_string(),
        (first, last) => format!("{first}-{last}"),
    });
    words.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revisions_are_sorted_and_merged() {
        assert_eq!(parse_revisions("9-12,5, 10,13,7"), Some(vec![5..=5, 7..=7, 9..=13]));
        for text in ["", "1", "-5", "5-", "7-6", "/app", "5,,6"] {
            assert_eq!(parse_revisions(text), None, "{text}");
        }
    }
}
