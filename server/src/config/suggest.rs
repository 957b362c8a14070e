//! Suggests the known word that is nearest to a mistyped one.

/// Returns the candidate that differs least from `word`; None if no candidate is similar enough.
pub fn nearest<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    // Up to a third of the letters may differ: more would match unrelated words, fewer would miss
    // typos in short words.
    let distance_max = (word.chars().count() / 3).max(1);
    candidates
        .into_iter()
        .filter(|candidate| candidate.len().abs_diff(word.len()) <= distance_max)
        .map(|candidate| (distance(word, candidate), candidate))
        .filter(|(distance, _)| *distance <= distance_max)
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, candidate)| candidate)
}

/// Edit distance: the number of letters to insert, remove, replace or swap with their neighbour to
/// turn one word into the other.
fn distance(from: &str, to: &str) -> usize {
    let (from, to): (Vec<char>, Vec<char>) = (from.chars().collect(), to.chars().collect());
    let mut second_last_row = vec![0; to.len() + 1];
    let mut last_row: Vec<usize> = (0..=to.len()).collect();
    for i in 1..=from.len() {
        let mut row = vec![i];
        for j in 1..=to.len() {
            let substitution_cost = usize::from(from[i - 1] != to[j - 1]);
            let mut best =
                (last_row[j - 1] + substitution_cost).min(last_row[j] + 1).min(row[j - 1] + 1);
            if i > 1 && j > 1 && from[i - 1] == to[j - 2] && from[i - 2] == to[j - 1] {
                best = best.min(second_last_row[j - 2] + 1);
            }
            row.push(best);
        }
        second_last_row = std::mem::replace(&mut last_row, row);
    }
    last_row[to.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_similar_word_is_suggested() {
        let words = ["data-dir", "name", "listen-client-urls", "listen-peer-urls"];
        for (word, want) in [
            ("data_dir", Some("data-dir")),
            ("datadir", Some("data-dir")),
            ("nmae", Some("name")),
            ("listen-client-url", Some("listen-client-urls")),
            ("listen-pere-url", Some("listen-peer-urls")),
            ("help-me", None),
            ("x", None),
        ] {
            assert_eq!(nearest(word, words), want, "{word}");
        }
    }
}
