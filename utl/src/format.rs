//! Output formats of the answers, as etcdutl 3.7 writes them.

use std::ffi::OsStr;

use clap::builder::{PossibleValue, StringValueParser, TypedValueParser};
use serde::Serialize;

use crate::failure::{Exit, Failure};
use crate::program::ProgramName;

pub(crate) use base::text::humanize_bytes;

/// Lets shells complete the names of the formats, but accepts any name: an unknown one has an exit
/// code of its own.
#[derive(Clone)]
pub(crate) struct AnyFormatName;

impl TypedValueParser for AnyFormatName {
    type Value = String;

    fn parse_ref(
        &self,
        command: &clap::Command,
        argument: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<String, clap::Error> {
        StringValueParser::new().parse_ref(command, argument, value)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        Some(Box::new(ANSWER_FORMATS.into_iter().map(|format| PossibleValue::new(format.name()))))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Simple,
    Fields,
    Json,
    Table,
    /// A known format that no answer supports.
    Protobuf,
}

impl Format {
    pub(crate) fn parse(name: &str) -> Result<Self, Failure> {
        let known = [Self::Simple, Self::Fields, Self::Json, Self::Table, Self::Protobuf];
        known.into_iter().find(|format| format.name() == name).ok_or_else(|| {
            let etcdutl_message = "unsupported output format";
            let message = format!(
                "{etcdutl_message} {name:?}; pass --write-out={}",
                Self::list(&ANSWER_FORMATS)
            );
            Failure::new(Exit::BadFeature, message).with_etcdutl_message(etcdutl_message)
        })
    }

    /// Refuses all formats but the default, for commands that only report what they have done.
    /// Under the name etcdutl any format is accepted, as in etcdutl.
    pub(crate) fn default_only(name: &str) -> Result<(), Failure> {
        match ProgramName::current() {
            ProgramName::Kvutl => Self::parse(name)?.require_one_of(&[Self::Simple]).map(drop),
            ProgramName::Etcdutl => Ok(()),
        }
    }

    /// Refuses formats that an answer does not support.
    pub(crate) fn require_one_of(self, supported: &[Self]) -> Result<Self, Failure> {
        if supported.contains(&self) {
            return Ok(self);
        }
        let etcdutl_message = format!("{} not supported as output format", self.name());
        let message = format!("{etcdutl_message}; pass --write-out={}", Self::list(supported));
        Err(Failure::new(Exit::BadFeature, message).with_etcdutl_message(etcdutl_message))
    }

    /// Returns the names of the formats, as in "a, b or c".
    fn list(formats: &[Self]) -> String {
        let names: Vec<&str> = formats.iter().map(|format| format.name()).collect();
        match names.split_last() {
            Some((last, rest)) if !rest.is_empty() => format!("{} or {last}", rest.join(", ")),
            _ => names.concat(),
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Simple => "simple",
            Self::Fields => "fields",
            Self::Json => "json",
            Self::Table => "table",
            Self::Protobuf => "protobuf",
        }
    }

    /// Returns the text of an answer. Protobuf is refused only here.
    pub(crate) fn render(self, answer: &impl Answer) -> Result<String, Failure> {
        let cells = answer.cells();
        Ok(match self.require_one_of(&ANSWER_FORMATS)? {
            Self::Simple => {
                let cells: Vec<&str> = cells.iter().map(|(_, cell)| cell.as_str()).collect();
                cells.join(", ") + "\n"
            }
            Self::Table => match ProgramName::current() {
                ProgramName::Kvutl => table(ASCII, &cells),
                ProgramName::Etcdutl => table(BOXES, &cells),
            },
            Self::Fields => answer
                .fields()
                .iter()
                .map(|(name, value)| format!("\"{name}\" : {value}\n"))
                .collect(),
            Self::Json => {
                serde_json::to_string(answer).expect("numbers and texts are always JSON") + "\n"
            }
            Self::Protobuf => unreachable!("it was refused just now"),
        })
    }
}

/// Formats that every [`Answer`] supports.
const ANSWER_FORMATS: [Format; 4] = [Format::Simple, Format::Fields, Format::Json, Format::Table];

/// Result of a command that can be printed in several formats.
pub(crate) trait Answer: Serialize {
    /// Titles and values of the table's columns.
    fn cells(&self) -> Vec<(&'static str, String)>;
    fn fields(&self) -> Vec<(&'static str, String)>;
}

/// Characters of a table: the corners and crossings of its three borders, then the horizontal and
/// the vertical line.
type Frame = ([[&'static str; 3]; 3], &'static str, &'static str);

/// Tables of etcdutl up to 3.6. kvutl keeps them, because scripts split the lines at `|`.
const ASCII: Frame = ([["+"; 3]; 3], "-", "|");
/// Tables of etcdutl since 3.7.
const BOXES: Frame = ([["┌", "┬", "┐"], ["├", "┼", "┤"], ["└", "┴", "┘"]], "─", "│");

/// Returns a table with one row under its titles.
fn table((borders, across, down): Frame, cells: &[(&str, String)]) -> String {
    let widths: Vec<usize> =
        cells.iter().map(|(title, cell)| title.len().max(cell.chars().count())).collect();
    let [top, middle, bottom] = borders.map(|[left, between, right]| {
        let lines: Vec<String> = widths.iter().map(|width| across.repeat(width + 2)).collect();
        format!("{left}{}{right}\n", lines.join(between))
    });
    let mut titles = String::new();
    let mut values = String::new();
    for ((title, cell), width) in cells.iter().zip(widths) {
        titles += &format!("{down} {title:^width$} ");
        values += &format!("{down} {cell:>width$} ");
    }
    format!("{top}{titles}{down}\n{middle}{values}{down}\n{bottom}")
}

/// Returns rows under their titles, without borders: the first column is text, the others are
/// numbers.
pub(crate) fn columns(titles: &[&str], rows: &[Vec<String>]) -> String {
    let width = |column: usize, title: &str| {
        let cells = rows.iter().map(|row| row[column].chars().count());
        cells.chain([title.chars().count()]).max().unwrap_or_default()
    };
    let widths: Vec<usize> = titles.iter().enumerate().map(|(n, title)| width(n, title)).collect();
    let titles: Vec<String> = titles.iter().map(|title| (*title).to_owned()).collect();
    let mut text = String::new();
    for row in std::iter::once(&titles).chain(rows) {
        for (number, (cell, width)) in row.iter().zip(&widths).enumerate() {
            // `format!` panics for a width above 65535, and keys can be longer.
            let padding = " ".repeat(width - cell.chars().count());
            match number {
                0 => text += &format!("{cell}{padding}"),
                _ => text += &format!("  {padding}{cell}"),
            }
        }
        text.truncate(text.trim_end().len());
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_are_drawn_as_in_etcdutl() {
        let cells = [("HASH", "83fe273".to_owned()), ("REVISION", "10".to_owned())];
        assert_eq!(
            table(ASCII, &cells),
            "\
+---------+----------+
|  HASH   | REVISION |
+---------+----------+
| 83fe273 |       10 |
+---------+----------+
"
        );
        assert_eq!(
            table(BOXES, &cells),
            "\
┌─────────┬──────────┐
│  HASH   │ REVISION │
├─────────┼──────────┤
│ 83fe273 │       10 │
└─────────┴──────────┘
"
        );
    }

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let rows = [["a", "1"], ["long name", "12345"]].map(|row| row.map(str::to_owned).to_vec());
        let expected = "NAME        SIZE\na              1\nlong name  12345\n";
        assert_eq!(columns(&["NAME", "SIZE"], &rows), expected);
    }
}
