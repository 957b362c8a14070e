//! Shows what a plan writes, as a table by incident and namespace that fits a terminal.

use crate::resources::plural;
use crate::undelete::{Action, Item};

const WIDTH: usize = 80;
/// A longer name of a namespace continues on the next line.
const NAMESPACE_WIDTH_MAX: usize = 20;
const GAP: &str = "  ";
/// A plan with more objects is abridged.
const ITEMS_MAX: usize = 40;
/// Objects of one kind in a namespace that an abridged plan names.
const NAMED_MAX: usize = 3;
/// These give access or hold data, so the user has to see each.
const ALWAYS_NAMED: [&str; 5] =
    ["ClusterRoleBinding", "RoleBinding", "Secret", "PersistentVolume", "PersistentVolumeClaim"];

type Row = [String; 4];

/// Returns the lines of the table.
#[must_use]
pub fn lines(items: &[Item], may_abridge: bool) -> Vec<String> {
    let mut items: Vec<&Item> = items.iter().collect();
    items.sort_by_key(|it| (it.incident, it.original.namespace(), it.stage(), it.original.kind()));
    let is_abridged = may_abridge && items.len() > ITEMS_MAX;
    let is_alike = |a: &&Item, b: &&Item| {
        (a.incident, a.original.namespace(), a.original.kind())
            == (b.incident, b.original.namespace(), b.original.kind())
    };

    let mut rows = vec![["INCIDENT", "NAMESPACE", "ACTION", "OBJECT"].map(str::to_owned)];
    for alike in items.chunk_by(is_alike) {
        let kind = alike[0].original.kind();
        let is_cut = is_abridged && !ALWAYS_NAMED.contains(&kind) && alike.len() > NAMED_MAX + 1;
        let (named, rest) = alike.split_at(if is_cut { NAMED_MAX } else { alike.len() });
        for item in named {
            rows.push(row(item, format!("{}/{}", kind.to_lowercase(), item.original.name())));
        }
        if let Some(item) = rest.first() {
            rows.push(row(item, format!("and {} more {}", rest.len(), plural(kind))));
        }
    }
    layout(&rows)
}

fn row(item: &Item, object: String) -> Row {
    let incident = item.incident.map_or_else(|| "-".to_owned(), |it| it.to_string());
    let namespace = Some(item.original.namespace()).filter(|it| !it.is_empty()).unwrap_or("-");
    let action = match item.action {
        Action::Create => "create",
        Action::Patch | Action::Finish => "update",
    };
    [incident, namespace.to_owned(), action.to_owned(), object]
}

/// Aligns the columns. A cell that is too long continues below, because a name must never be cut off.
fn layout(rows: &[Row]) -> Vec<String> {
    let widest = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
    let mut widths = [widest(0), widest(1).min(NAMESPACE_WIDTH_MAX), widest(2), 0];
    widths[3] = WIDTH - widths.iter().sum::<usize>() - 3 * GAP.len();

    let mut lines = Vec::new();
    for row in rows {
        for part in 0.. {
            let cells = row.iter().zip(widths).map(|(cell, width)| {
                let text: String = cell.chars().skip(part * width).take(width).collect();
                format!("{text:width$}")
            });
            let line = cells.collect::<Vec<_>>().join(GAP).trim_end().to_owned();
            if line.is_empty() {
                break;
            }
            lines.push(line);
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::Object;

    fn item(kind: &str, name: &str) -> Item {
        let json = json!({ "kind": kind, "metadata": { "namespace": "shop", "name": name } });
        let original = Object { json, warnings: Vec::new() };
        Item { manifest: Value::Null, original, action: Action::Create, incident: Some(860) }
    }

    #[test]
    fn a_long_plan_is_abridged_but_names_all_bindings_secrets_and_volumes() {
        let kinds = ALWAYS_NAMED.iter().chain(&["ConfigMap"]);
        let items: Vec<_> =
            kinds.flat_map(|kind| (0..10).map(move |n| item(kind, &format!("n{n}")))).collect();

        let abridged = lines(&items, true);
        assert_eq!(abridged.len(), 1 + 50 + 4);
        assert!(
            abridged.contains(&"860       shop       create  and 7 more ConfigMaps".to_owned())
        );
        assert_eq!(lines(&items, false).len(), 1 + 60);
    }

    #[test]
    fn a_long_name_continues_on_the_next_line() {
        let table = lines(&[item("Secret", &"x".repeat(253))], true);
        assert!(table.iter().all(|line| line.len() <= 80));
        assert_eq!(table.concat().matches('x').count(), 253);
    }
}
