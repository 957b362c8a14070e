//! Label selectors, as `kubectl -l` takes them.

use crate::Object;

/// All requirements must hold. Without any, it selects all objects.
#[derive(Clone, Debug, Default)]
pub struct Selector(Vec<Requirement>);

#[derive(Clone, Debug)]
struct Requirement {
    label: String,
    test: Test,
    is_negated: bool,
}

#[derive(Clone, Debug)]
enum Test {
    Exists,
    OneOf(Vec<String>),
    Compares(std::cmp::Ordering, i64),
}

impl Selector {
    /// # Errors
    /// A message that shows valid forms.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut is_in_list = false;
        let parts = text.split(|c| {
            is_in_list = (is_in_list || c == '(') && c != ')';
            c == ',' && !is_in_list
        });
        let requirements: Option<_> =
            parts.filter(|_| !text.trim().is_empty()).map(Requirement::parse).collect();
        let forms = "write it like app=web, tier!=db, 'env in (test,prod)', app or '!app', separated by commas";
        requirements.map(Self).ok_or_else(|| forms.to_owned())
    }

    #[must_use]
    pub fn selects(&self, object: &Object) -> bool {
        self.0.iter().all(|Requirement { label, test, is_negated }| {
            let holds =
                object.json["metadata"]["labels"][label].as_str().is_some_and(|value| match test {
                    Test::Exists => true,
                    Test::OneOf(values) => values.iter().any(|wanted| wanted == value),
                    Test::Compares(order, bound) => {
                        value.parse::<i64>().is_ok_and(|value| value.cmp(bound) == *order)
                    }
                });
            holds != *is_negated
        })
    }
}

impl Requirement {
    fn parse(text: &str) -> Option<Self> {
        let is_part = |c: char| c.is_ascii_alphanumeric() || "-_./".contains(c);
        let text = text.trim();
        let (is_absent, text) =
            text.strip_prefix('!').map_or((false, text), |rest| (true, rest.trim_start()));
        let (label, rest) = text.split_at(text.find(|c| !is_part(c)).unwrap_or(text.len()));
        let operators = ["==", "!=", "=", "notin", "in", ">", "<", ""];
        let (operator, rest) = operators
            .into_iter()
            .find_map(|it| Some((it, rest.trim_start().strip_prefix(it)?.trim())))?;
        let one_of = |list: &str| {
            let values: Vec<String> =
                list.split(',').map(|value| value.trim().to_owned()).collect();
            values.iter().all(|value| value.chars().all(is_part)).then_some(Test::OneOf(values))
        };
        let test = match operator {
            "" => Some(Test::Exists).filter(|_| rest.is_empty()),
            _ if is_absent => None,
            "in" | "notin" => one_of(rest.strip_prefix('(')?.strip_suffix(')')?),
            ">" => Some(Test::Compares(std::cmp::Ordering::Greater, rest.parse().ok()?)),
            "<" => Some(Test::Compares(std::cmp::Ordering::Less, rest.parse().ok()?)),
            _ => one_of(rest),
        };
        let is_negated = is_absent || ["!=", "notin"].contains(&operator);
        Some(Self { label: label.to_owned(), test: test?, is_negated })
            .filter(|_| !label.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selectors_have_the_meaning_of_kubectl() {
        let json = serde_json::json!({ "metadata": { "labels": { "app": "web", "a.io/size": "3", "empty": "" } } });
        let object = Object { json, warnings: Vec::new() };
        let selects = |text| Selector::parse(text).map(|selector| selector.selects(&object)).ok();
        for text in [
            "",
            "app",
            "app==web",
            "app = web,!tier",
            "tier!=db",
            "app in (db, web),a.io/size>2",
            "tier notin (a)",
            "empty=",
        ] {
            assert_eq!(selects(text), Some(true), "{text}");
        }
        for text in
            ["tier", "!app", "app=db", "app,app!=web", "app notin (a,web)", "a.io/size<3", "tier="]
        {
            assert_eq!(selects(text), Some(false), "{text}");
        }
        for text in ["=web", "app web", "app in web", "!app=web", "app,", "app=a b"] {
            assert_eq!(selects(text), None, "{text}");
        }
    }
}
