//! Output format `table`: borders, centred headers in capitals, and right-aligned cells.
//!
//! kvctl prints the table of etcdctl up to 3.6, which scripts split at `|`. Called as etcdctl, it
//! prints that of 3.7.

use base::text;

use crate::failure::Failure;
use crate::format::{
    Answer, AnswerKind, Format, Reader, Style, hash_cells, member_cells, status_cells,
};
use crate::{go, program};

/// Characters of the borders. `breaks_cells` is true if long cells are wrapped.
struct Frame {
    horizontal: &'static str,
    vertical: &'static str,
    /// Left, between two columns, and right.
    top: [&'static str; 3],
    middle: [&'static str; 3],
    bottom: [&'static str; 3],
    breaks_cells: bool,
}

const ASCII: Frame = Frame {
    horizontal: "-",
    vertical: "|",
    top: ["+"; 3],
    middle: ["+"; 3],
    bottom: ["+"; 3],
    breaks_cells: true,
};

const BOXES: Frame = Frame {
    horizontal: "─",
    vertical: "│",
    top: ["┌", "┬", "┐"],
    middle: ["├", "┼", "┤"],
    bottom: ["└", "┴", "┘"],
    breaks_cells: false,
};

/// Width at which [`ASCII`] wraps cells.
const WRAP_WIDTH: usize = 30;

pub(super) fn render(answer: &Answer<'_>, reader: Reader) -> Result<Vec<u8>, Failure> {
    let (header, mut rows): (&[&str], Vec<Vec<String>>) = match answer {
        Answer::Health(list) => {
            let cells = list.iter().map(|health| {
                let took = go::format_duration(health.took);
                vec![
                    health.endpoint.clone(),
                    health.healthy.to_string(),
                    took,
                    health.error.clone(),
                ]
            });
            (&["ENDPOINT", "HEALTH", "TOOK", "ERROR"], cells.collect())
        }
        Answer::Status(list) => (&STATUS_HEADER, list.iter().map(status_cells).collect()),
        Answer::HashKv(list) => {
            (&["ENDPOINT", "HASH", "HASH REVISION"], list.iter().map(hash_cells).collect())
        }
        Answer::Members(list) => (&MEMBER_HEADER, list.members.iter().map(member_cells).collect()),
        _ => {
            let style = Style { format: Format::Table, hex: false, value_only: false };
            return style.check(AnswerKind::Keys).map(|()| Vec::new());
        }
    };
    if reader == Reader::Terminal {
        rows.iter_mut().flatten().for_each(|cell| *cell = text::printable(&*cell));
    }
    let frame = if program::is_etcdctl() { &BOXES } else { &ASCII };
    Ok(draw(frame, header, &rows).into_bytes())
}

const MEMBER_HEADER: [&str; 6] =
    ["ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER"];

const STATUS_HEADER: [&str; 16] = [
    "ENDPOINT",
    "ID",
    "VERSION",
    "STORAGE VERSION",
    "DB SIZE",
    "IN USE",
    "PERCENTAGE NOT IN USE",
    "QUOTA",
    "IS LEADER",
    "IS LEARNER",
    "RAFT TERM",
    "RAFT INDEX",
    "RAFT APPLIED INDEX",
    "ERRORS",
    "DOWNGRADE TARGET VERSION",
    "DOWNGRADE ENABLED",
];

fn draw(frame: &Frame, header: &[&str], rows: &[Vec<String>]) -> String {
    let lines_of = |cell: &String| match frame.breaks_cells {
        true => wrap(cell),
        false => vec![cell.trim().to_owned()],
    };
    let rows: Vec<Vec<Vec<String>>> =
        rows.iter().map(|row| row.iter().map(lines_of).collect()).collect();
    let mut widths: Vec<usize> = header.iter().map(|title| width(title)).collect();
    for row in &rows {
        for (column, lines) in widths.iter_mut().zip(row) {
            *column = lines.iter().map(|line| width(line)).max().unwrap_or(0).max(*column);
        }
    }

    let border = |[left, between, right]: [&str; 3]| {
        let lines = widths.iter().map(|width| frame.horizontal.repeat(width + 2));
        format!("{left}{}{right}\n", lines.collect::<Vec<_>>().join(between))
    };
    let mut out = border(frame.top);
    let titles = header.iter().zip(&widths).map(|(title, w)| centred(title, *w));
    push_line(&mut out, frame, titles);
    if frame.breaks_cells || !rows.is_empty() {
        out.push_str(&border(frame.middle));
    }
    for row in &rows {
        let height = row.iter().map(Vec::len).max().unwrap_or(0);
        for index in 0..height {
            let cells = row.iter().zip(&widths).map(|(lines, w)| {
                let line = lines.get(index).map_or("", String::as_str);
                " ".repeat(w - width(line)) + line
            });
            push_line(&mut out, frame, cells);
        }
    }
    out + &border(frame.bottom)
}

fn push_line(out: &mut String, frame: &Frame, cells: impl Iterator<Item = String>) {
    for cell in cells {
        out.push_str(&format!("{} {cell} ", frame.vertical));
    }
    out.push_str(&format!("{}\n", frame.vertical));
}

/// Centres a title. An odd blank goes to the right.
fn centred(title: &str, to: usize) -> String {
    let gap = to - width(title);
    " ".repeat(gap / 2) + title + &" ".repeat(gap - gap / 2)
}

fn width(text: &str) -> usize {
    text.chars().count()
}

/// Wraps a cell at blanks so that the sum of the squared differences between the lines' lengths and
/// the width is minimal. The last line does not count. A word longer than the width widens the
/// cell.
fn wrap(cell: &str) -> Vec<String> {
    let words: Vec<&str> = cell.split([' ', '\n']).collect();
    let widest = words.iter().map(|word| width(word)).max().unwrap_or(0);
    let limit = width(cell).min(WRAP_WIDTH).max(widest);
    let length = |from: usize, to: usize| {
        words[from..to].iter().map(|word| width(word)).sum::<usize>() + (to - from - 1)
    };
    let count = words.len();
    // For each word, the lowest cost of the words from there on, and the end of their first line.
    let mut best = vec![(u64::MAX, count); count];
    for from in (0..count).rev() {
        if length(from, count) <= limit {
            best[from] = (0, count);
            continue;
        }
        for to in from + 1..count {
            let used = length(from, to);
            let too_long = if used > limit { 100_000 } else { 0 };
            let cost = (used.abs_diff(limit) as u64).pow(2) + too_long + best[to].0;
            if cost < best[from].0 {
                best[from] = (cost, to);
            }
        }
    }
    let mut lines = Vec::new();
    let mut from = 0;
    while from < count {
        let to = best[from].1;
        lines.push(words[from..to].join(" "));
        from = to;
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_cells_wrap_evenly() {
        assert_eq!(wrap(""), [""]);
        assert_eq!(wrap("context deadline exceeded"), ["context deadline exceeded"]);
        assert_eq!(
            wrap("etcdserver: mvcc: database space exceeded now"),
            ["etcdserver: mvcc: database", "space exceeded now"]
        );
        let word = "a-single-word-that-is-longer-than-thirty-columns";
        assert_eq!(wrap(word), [word]);
    }

    #[test]
    fn tables_are_drawn_as_in_etcdctl() {
        let rows = vec![vec!["127.0.0.1:2379".into(), "2720038981".into(), "3".into()]];
        assert_eq!(
            draw(&ASCII, &["ENDPOINT", "HASH", "HASH REVISION"], &rows),
            "\
+----------------+------------+---------------+
|    ENDPOINT    |    HASH    | HASH REVISION |
+----------------+------------+---------------+
| 127.0.0.1:2379 | 2720038981 |             3 |
+----------------+------------+---------------+
"
        );
        assert_eq!(draw(&ASCII, &["A"], &[]), "+---+\n| A |\n+---+\n+---+\n");
        assert_eq!(draw(&BOXES, &["A"], &[]), "┌───┐\n│ A │\n└───┘\n");
        let long = vec!["context deadline exceeded for ever ".to_owned()];
        let table = draw(&BOXES, &["ERROR"], &[long]);
        assert!(table.contains("\n│ context deadline exceeded for ever │\n"), "{table}");
    }
}
