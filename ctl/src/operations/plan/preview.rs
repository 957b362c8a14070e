//! Shows a plan in a terminal: the values on stderr, and the table that scripts read on stdout.

use base::text::{humanize_bytes, printable};
use proto::KeyValue;

use super::{Plan, Target, count};
use crate::failure::Failure;
use crate::format::changes::{as_text, line_diff};
use crate::format::{Cell, Listing, RowStyle, Style, key_in_json};
use crate::operations::kube::is_stored_object;
use crate::print;

/// What a plan shows, unless it is a dry run: rows of the table, diffs, and lines of each diff.
const SHOWN_WRITES_MAX: usize = 20;
const DIFFS_MAX: usize = 10;
const DIFF_LINES_MAX: usize = 20;
const SAMPLES_MAX: usize = 3;
/// A longer line is cut, and keeps only so many bytes before the first difference.
const LINE_BYTES_MAX: usize = 160;
const CONTEXT_BYTES: usize = 60;

impl Plan {
    /// Prints a diff of each value that is overwritten or deleted, and then samples of the new values.
    pub(crate) fn print_values(&self, is_whole: bool) {
        let (mut existing, new): (Vec<_>, Vec<_>) =
            self.writes().partition(|it| it.present.is_some());
        existing.sort_by_key(|target| target.wanted.is_none());

        let shown = if is_whole { usize::MAX } else { DIFFS_MAX };
        for target in existing.iter().take(shown) {
            let verb = if target.wanted.is_some() { "Overwrites" } else { "Deletes" };
            let lease = target.lease_change().map(|it| format!(", which {it}")).unwrap_or_default();
            let mut lines = vec![format!("{verb} {}{lease}:", printable(&target.key))];
            lines.extend(target.diff(is_whole));
            print::note(&lines.join("\n  "));
        }
        if existing.len() > shown {
            print::note(&format!("--dry-run shows the diffs of all {}.", count(existing.len())));
        }

        for target in new.iter().take(SAMPLES_MAX) {
            let value = target
                .shown_text(&target.wanted)
                .map_or_else(|| size(&target.wanted), |text| format!("{:?}", cut(text)));
            print::note(&format!("Creates {}: {value}", printable(&target.key)));
        }
    }

    /// Prints the steps as a table, and the summary below it. Unless `is_whole`, only the first writes are listed.
    pub(crate) fn print(&self, style: Style, is_whole: bool, summary: &str) -> Result<(), Failure> {
        let mut steps = self.steps();
        let is_json = style.is_json()?;
        let shown = if is_whole || is_json { usize::MAX } else { SHOWN_WRITES_MAX };
        if self.writes().count() > shown {
            // What is overwritten or deleted must not be cut off.
            steps.sort_by_key(|(action, target)| (!action.writes(), target.present.is_none()));
        }

        let mut listing = Listing::new(&["action", "key", "size"]);
        for (position, (action, target)) in steps.iter().enumerate() {
            if position < shown || !action.writes() {
                let key = Cell::Text(key_in_json(&target.key));
                let size = target.wanted.as_ref().map(|kv| Cell::Bytes(kv.value.len() as u64));
                let cells = vec![Cell::text(action.name()), key, size.unwrap_or(Cell::Missing)];
                listing.push(RowStyle::Plain, cells);
            }
        }
        if !steps.is_empty() || is_json {
            print::listing(style, &listing)?;
        }

        let more = if self.writes().count() > shown { " --dry-run lists all." } else { "" };
        print::note(&format!("{summary}{more}"));
        Ok(())
    }
}

impl Target {
    /// `None` for binary data, and for an object of Kubernetes, which may be a Secret.
    fn shown_text<'a>(&self, version: &'a Option<KeyValue>) -> Option<&'a str> {
        let Some(kv) = version else { return Some("") };
        let is_hidden = is_stored_object(&kv.value) || self.key.starts_with(b"/registry/secrets/");
        if is_hidden { None } else { as_text(&kv.value) }
    }

    fn diff(&self, is_whole: bool) -> Vec<String> {
        let Some((old, new)) = self.shown_text(&self.present).zip(self.shown_text(&self.wanted))
        else {
            return vec![format!("{} before, {} after", size(&self.present), size(&self.wanted))];
        };
        if is_whole {
            return line_diff(old, new).lines().map(str::to_owned).collect();
        }

        let [old, new] = with_difference_in_sight(old, new);
        let mut lines: Vec<String> = line_diff(&old, &new).lines().map(cut).collect();
        if lines.len() > DIFF_LINES_MAX {
            lines.truncate(DIFF_LINES_MAX);
            lines.push("(--dry-run shows the rest)".to_owned());
        }
        lines
    }
}

fn size(version: &Option<KeyValue>) -> String {
    humanize_bytes(version.as_ref().map_or(0, |kv| kv.value.len() as u64))
}

fn cut(line: &str) -> String {
    match line.split_at(line.floor_char_boundary(LINE_BYTES_MAX)) {
        (whole, "") => whole.to_owned(),
        (start, _) => format!("{start}..."),
    }
}

/// Drops the start of the first line that differs, if cutting that line would hide the difference.
fn with_difference_in_sight(old: &str, new: &str) -> [String; 2] {
    let equal_bytes = old.bytes().zip(new.bytes()).take_while(|(one, other)| one == other).count();
    let equal = &old[..old.floor_char_boundary(equal_bytes)];
    let line_start = equal.rfind('\n').map_or(0, |position| position + 1);
    if equal.len() - line_start <= 2 * CONTEXT_BYTES {
        return [old, new].map(str::to_owned);
    }
    let kept_from = equal.floor_char_boundary(equal.len() - CONTEXT_BYTES);
    [old, new].map(|text| format!("{}...{}", &text[..line_start], &text[kept_from..]))
}
