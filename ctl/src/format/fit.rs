//! Fits tables and sentences to the width of a terminal.

use super::columns;

/// Returns the lines of a table. Columns that do not fit go into further tables, which repeat the first column.
pub(crate) fn table(rows: &[Vec<String>], width: usize) -> Vec<String> {
    let count = rows.first().map_or(0, Vec::len);
    let part = |from: usize, to: usize| {
        let cells = |row: &Vec<String>| {
            let rest = row.iter().take(to).skip(from);
            row.first().into_iter().chain(rest).cloned().collect()
        };
        columns(&rows.iter().map(cells).collect::<Vec<_>>(), |_| false)
    };
    let fits = |lines: Vec<String>| lines.iter().all(|line| line.chars().count() <= width);
    let (mut parts, mut from) = (Vec::new(), 1);
    while from < count {
        let to = (from + 1..=count).rfind(|to| fits(part(from, *to))).unwrap_or(from + 1);
        parts.push(part(from, to));
        from = to;
    }
    parts.join(&String::new())
}

/// Wraps a line. `parts` are text, a command, text, and so on. A command stays in one line, so that it can be
/// copied. Further lines are indented by `indent` spaces.
pub(crate) fn wrap(parts: &[&str], indent: usize, width: usize) -> String {
    let mut words = vec![String::new()];
    for (index, part) in parts.iter().enumerate() {
        for character in part.chars() {
            match words.last_mut() {
                Some(word) if character != ' ' || index % 2 == 1 => word.push(character),
                _ => words.push(String::new()),
            }
        }
    }
    let mut text = words.remove(0);
    let mut column = text.chars().count();
    for word in words {
        let length = word.chars().count();
        let is_full = column > indent && column + 1 + length > width;
        text += &if is_full { format!("\n{}", " ".repeat(indent)) } else { " ".to_owned() };
        column = length + if is_full { indent } else { column + 1 };
        text += &word;
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wide_table_is_split() {
        let rows = [vec!["NAME", "ONE", "TWO"], vec!["a", "1", "2"], vec!["b"]];
        let rows = rows.map(|row| row.into_iter().map(str::to_owned).collect());
        assert_eq!(table(&rows, 14), ["NAME  ONE  TWO", "a     1    2", "b"]);
        assert_eq!(
            table(&rows, 13),
            ["NAME  ONE", "a     1", "b", "", "NAME  TWO", "a     2", "b"]
        );
    }

    #[test]
    fn commands_are_not_wrapped() {
        let parts = ["  fix: first run '", "kvctl member list", "', then wait"];
        assert_eq!(
            wrap(&parts, 4, 25),
            "  fix: first run\n    'kvctl member list',\n    then wait"
        );
        assert_eq!(wrap(&parts, 4, usize::MAX), parts.concat());
    }
}
