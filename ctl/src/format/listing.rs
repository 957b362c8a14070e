//! kvctl's own listings, which etcdctl does not have: columns without borders, or JSON.
//!
//! Columns are for users: sizes are humanized, headers are bold, and some rows have a colour.
//! `print` removes the colours if the output does not support them. JSON is for programs: one array
//! with an object per row, plain numbers, and stable names.

use anstyle::{AnsiColor, Style as Paint};
use base::text;
use serde_json::{Map, Value};

use crate::go;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Cell {
    Text(String),
    Count(i64),
    Bytes(u64),
    /// The value is unknown, or does not apply.
    Missing,
}

/// Emphasis of a row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum RowStyle {
    #[default]
    Plain,
    /// The current one: in use, or leading.
    Current,
    /// A directory, which has entries below it.
    Directory,
}

#[derive(Debug)]
pub(crate) struct Listing {
    /// Names in JSON. The headers are the same names in capitals.
    columns: Vec<&'static str>,
    rows: Vec<(RowStyle, Vec<Cell>)>,
}

impl Listing {
    pub(crate) fn new(columns: &[&'static str]) -> Self {
        Self { columns: columns.to_vec(), rows: Vec::new() }
    }

    pub(crate) fn push(&mut self, row_style: RowStyle, cells: Vec<Cell>) {
        assert_eq!(cells.len(), self.columns.len(), "a row has a cell for each column");
        self.rows.push((row_style, cells));
    }

    /// Renders the listing. The text contains escape codes for colours.
    pub(crate) fn render(&self, is_json: bool) -> String {
        if is_json { format!("{}\n", self.json()) } else { self.columns() }
    }

    fn columns(&self) -> String {
        let titles = self.columns.iter().map(|name| name.to_uppercase().replace('_', " "));
        let cells = self.rows.iter().map(|(_, cells)| cells.iter().map(Cell::shown).collect());
        let rows: Vec<_> = [titles.collect()].into_iter().chain(cells).collect();
        let is_number = |column: usize| {
            let mut cells = self.rows.iter().map(|(_, cells)| &cells[column]);
            cells.any(|cell| matches!(cell, Cell::Count(_) | Cell::Bytes(_)))
        };
        let paints = self.rows.iter().map(|(row_style, _)| row_style.paint());
        let lines = columns(&rows, is_number).into_iter();
        let painted = lines.zip([Paint::new().bold()].into_iter().chain(paints));
        painted.map(|(line, paint)| format!("{paint}{line}{paint:#}\n")).collect()
    }

    fn json(&self) -> Value {
        let object = |cells: &Vec<Cell>| {
            let names = self.columns.iter().map(|name| (*name).to_owned());
            Value::Object(names.zip(cells.iter().map(Cell::value)).collect::<Map<_, _>>())
        };
        self.rows.iter().map(|(_, cells)| object(cells)).collect()
    }
}

impl Cell {
    pub(crate) fn text(text: impl Into<String>) -> Self {
        Self::Text(text.into())
    }

    fn shown(&self) -> String {
        match self {
            Self::Text(text) => text::printable(text),
            Self::Count(count) => count.to_string(),
            Self::Bytes(bytes) => go::humanize_bytes(*bytes),
            Self::Missing => "-".to_owned(),
        }
    }

    fn value(&self) -> Value {
        match self {
            Self::Text(text) => text.as_str().into(),
            Self::Count(count) => (*count).into(),
            Self::Bytes(bytes) => (*bytes).into(),
            Self::Missing => Value::Null,
        }
    }
}

impl RowStyle {
    fn paint(self) -> Paint {
        match self {
            Self::Plain => Paint::new(),
            Self::Current => AnsiColor::Green.on_default(),
            Self::Directory => AnsiColor::Blue.on_default(),
        }
    }
}

/// Formats a key for a string of JSON, which cannot hold all bytes. Scripts rely on this spelling:
/// invalid UTF-8 and control characters are `\xNN`.
pub(crate) fn key_in_json(key: &[u8]) -> String {
    let mut out = String::with_capacity(key.len());
    for chunk in key.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c.is_control() {
                true => out.push_str(&format!("\\x{:02x}", u32::from(c))),
                false => out.push(c),
            }
        }
        chunk.invalid().iter().for_each(|byte| out.push_str(&format!("\\x{byte:02x}")));
    }
    out
}

/// Blanks between two columns.
const GAP: &str = "  ";

/// Returns a line for each row. Each column is as wide as its widest cell. Rows may have fewer
/// cells.
pub(crate) fn columns(rows: &[Vec<String>], is_number: impl Fn(usize) -> bool) -> Vec<String> {
    let count = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column));
        cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..count).map(width).collect();
    let are_numbers: Vec<bool> = (0..count).map(is_number).collect();
    let aligned = |(column, cell): (usize, &String)| {
        // `format!` panics for a width above 65535, and keys can be longer.
        let padding = " ".repeat(widths[column] - cell.chars().count());
        if are_numbers[column] { padding + cell } else { format!("{cell}{padding}") }
    };
    let line = |row: &Vec<String>| {
        let cells: Vec<String> = row.iter().enumerate().map(aligned).collect();
        cells.join(GAP).trim_end().to_owned()
    };
    rows.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listing() -> Listing {
        let mut listing = Listing::new(&["keys", "size", "name"]);
        let row = |keys, size, name: &str| vec![keys, size, Cell::text(name)];
        listing.push(RowStyle::Directory, row(Cell::Count(1200), Cell::Bytes(2048), "/a/"));
        listing.push(RowStyle::Plain, row(Cell::Count(1), Cell::Missing, "b"));
        listing
    }

    #[test]
    fn a_cell_may_be_as_long_as_a_key() {
        let rows = [vec!["k".repeat(70_000), "1".into()], vec!["k".into(), "2".into()]];
        assert!(columns(&rows, |_| false).iter().all(|line| line.len() == 70_001 + GAP.len()));
    }

    #[test]
    fn columns_are_aligned_and_have_no_borders() {
        let text = listing().render(false);
        let plain = anstream::adapter::strip_str(&text).to_string();
        assert_eq!(plain, "KEYS    SIZE  NAME\n1200  2.0 kB  /a/\n   1       -  b\n");
        assert_ne!(text, plain, "there are colours");
        let nothing = Listing::new(&["name", "is_it"]).render(false);
        assert_eq!(anstream::adapter::strip_str(&nothing).to_string(), "NAME  IS IT\n");
    }

    #[test]
    fn json_has_raw_numbers() {
        assert_eq!(
            listing().render(true),
            concat!(
                r#"[{"keys":1200,"name":"/a/","size":2048},"#,
                r#"{"keys":1,"name":"b","size":null}]"#,
                "\n"
            )
        );
    }

    #[test]
    fn control_characters_in_keys_are_escaped() {
        assert_eq!(key_in_json("/a ä\n\x1b[2J".as_bytes()), "/a ä\\x0a\\x1b[2J");
        assert_eq!(key_in_json(b"a\xff\x00b"), "a\\xff\\x00b");
    }

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let row = |cells: &[&str]| cells.iter().map(|cell| (*cell).to_owned()).collect();
        let rows = [row(&["A", "LONG", "C"]), row(&["é1234", "x", "y"]), row(&["b"])];
        assert_eq!(columns(&rows, |_| false), ["A      LONG  C", "é1234  x     y", "b"]);
        assert_eq!(columns(&rows, |at| at == 1)[1], "é1234     x  y");
    }
}
