//! Markdown tables, and the figures in them.

use std::fmt::Write;

use serde::Serialize;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Unit {
    PerSecond,
    Micros,
    Seconds,
    Bytes,
    Megabytes,
    Gigabytes,
    Count,
}

/// Formats a figure with about three digits and its unit.
pub(crate) fn format_figure(figure: f64, unit: Unit) -> String {
    let digits = |figure: f64| match figure.abs() {
        large if large >= 100.0 => format!("{figure:.0}"),
        middle if middle >= 10.0 => format!("{figure:.1}"),
        _ => format!("{figure:.2}"),
    };
    match unit {
        Unit::PerSecond if figure >= 10_000.0 => format!("{} k/s", digits(figure / 1e3)),
        Unit::PerSecond => format!("{}/s", digits(figure)),
        Unit::Micros if figure >= 10_000.0 => format!("{} ms", digits(figure / 1e3)),
        Unit::Micros => format!("{} us", digits(figure)),
        Unit::Seconds => format!("{} s", digits(figure)),
        Unit::Bytes => format!("{} B", digits(figure)),
        Unit::Megabytes => format!("{} MB", digits(figure)),
        Unit::Gigabytes => format!("{} GB", digits(figure)),
        Unit::Count => digits(figure),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Align {
    Left,
    Right,
}

/// A Markdown table whose columns are also aligned in plain text.
pub(crate) struct Table {
    align: Vec<Align>,
    /// Rows; the first one is the header.
    rows: Vec<Vec<String>>,
}

impl Table {
    pub(crate) fn new(header: &[(&str, Align)]) -> Self {
        let align = header.iter().map(|(_, align)| *align).collect();
        Self { align, rows: vec![header.iter().map(|(name, _)| (*name).to_owned()).collect()] }
    }

    pub(crate) fn row(&mut self, cells: impl IntoIterator<Item = String>) {
        let cells: Vec<_> = cells.into_iter().collect();
        assert_eq!(cells.len(), self.align.len(), "a row has a cell for each column");
        self.rows.push(cells);
    }

    pub(crate) fn markdown(&self) -> String {
        let width = |column: usize| {
            self.rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0).max(3)
        };
        let widths: Vec<_> = (0..self.align.len()).map(width).collect();
        let mut text = String::new();
        for (index, row) in self.rows.iter().enumerate() {
            for ((cell, width), align) in row.iter().zip(&widths).zip(&self.align) {
                let _ = match align {
                    Align::Left => write!(text, "| {cell:<width$} "),
                    Align::Right => write!(text, "| {cell:>width$} "),
                };
            }
            text.push_str("|\n");
            if index == 0 {
                for (width, align) in widths.iter().zip(&self.align) {
                    let colon = if *align == Align::Right { ":" } else { "-" };
                    let _ = write!(text, "|{}{colon}", "-".repeat(width + 1));
                }
                text.push_str("|\n");
            }
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_are_rounded_and_have_a_unit() {
        let check = |figure, unit, expected| assert_eq!(format_figure(figure, unit), expected);
        check(45_678.0, Unit::PerSecond, "45.7 k/s");
        check(2987.4, Unit::PerSecond, "2987/s");
        check(13.26, Unit::Micros, "13.3 us");
        check(72_300.0, Unit::Micros, "72.3 ms");
        check(0.0123, Unit::Count, "0.01");
        check(28.64, Unit::Megabytes, "28.6 MB");
        check(1.234, Unit::Seconds, "1.23 s");
    }

    #[test]
    fn columns_are_aligned() {
        let mut table = Table::new(&[("name", Align::Left), ("n", Align::Right)]);
        table.row(["a".into(), "12345".into()]);
        assert_eq!(table.markdown(), "| name |     n |\n|------|------:|\n| a    | 12345 |\n");
    }
}
