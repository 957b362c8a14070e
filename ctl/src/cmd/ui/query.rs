//! The parameters of a URL or a form, and links that carry them. Values are bytes, as keys are.

use std::borrow::Cow;
use std::fmt;

use maud::{Markup, Render, html};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode, percent_encode};

const ESCAPED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'.').remove(b'_').remove(b':');

/// A parameter that is empty is the same as one that is missing.
#[derive(Clone, Debug, Default)]
pub(super) struct Query(Vec<(String, Vec<u8>)>);

#[derive(Clone, Debug)]
pub(super) struct Link {
    path: &'static str,
    query: Query,
}

impl Query {
    pub(super) fn parse(encoded: &[u8]) -> Self {
        let spaced: Vec<u8> =
            encoded.iter().map(|byte| if *byte == b'+' { b' ' } else { *byte }).collect();
        let parameter = |pair: &[u8]| {
            let mut parts = pair.splitn(2, |byte| *byte == b'=').map(percent_decode);
            let name = parts.next()?.decode_utf8_lossy().into_owned();
            Some((name, parts.next()?.collect::<Vec<u8>>())).filter(|(_, value)| !value.is_empty())
        };
        Self(spaced.split(|byte| *byte == b'&').filter_map(parameter).collect())
    }

    pub(super) fn bytes(&self, name: &str) -> &[u8] {
        self.0.iter().find(|(known, _)| known == name).map_or(&[], |(_, value)| value)
    }

    pub(super) fn text(&self, name: &str) -> Cow<'_, str> {
        String::from_utf8_lossy(self.bytes(name))
    }

    pub(super) fn has(&self, name: &str) -> bool {
        !self.bytes(name).is_empty()
    }

    pub(super) fn number(&self, name: &str) -> Option<i64> {
        // The caller may subtract one.
        self.text(name).parse().ok().filter(|number| *number > i64::MIN)
    }

    /// Returns a link with all these parameters.
    pub(super) fn link(&self, path: &'static str) -> Link {
        Link { path, query: self.clone() }
    }

    /// Returns hidden inputs, by which a form keeps the parameters for which `is_kept` is true.
    pub(super) fn hidden_inputs(&self, is_kept: impl Fn(&str) -> bool) -> Markup {
        html! {
            @for (name, _) in self.0.iter().filter(|(name, _)| is_kept(name)) {
                input type="hidden" name=(name) value=(self.text(name));
            }
        }
    }
}

impl Link {
    pub(super) fn to(path: &'static str) -> Self {
        Self { path, query: Query::default() }
    }

    pub(super) fn with(self, name: &str, value: impl AsRef<[u8]>) -> Self {
        let (mut link, value) = (self.without(name), value.as_ref());
        link.query.0.extend((!value.is_empty()).then(|| (name.to_owned(), value.to_vec())));
        link
    }

    pub(super) fn without(mut self, name: &str) -> Self {
        self.query.0.retain(|(known, _)| known != name);
        self
    }
}

impl fmt::Display for Link {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.path)?;
        for (position, (name, value)) in self.query.0.iter().enumerate() {
            let [name, value] = [name.as_bytes(), &value[..]].map(|it| percent_encode(it, ESCAPED));
            write!(out, "{}{name}={value}", if position == 0 { '?' } else { '&' })?;
        }
        Ok(())
    }
}

impl Render for Link {
    fn render_to(&self, buffer: &mut String) {
        self.to_string().render_to(buffer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_key_survives_a_link() {
        let key: Vec<u8> = (0..=255).collect();
        let link =
            Link::to("/key").with("at", "5m ago").with("key", &key).with("empty", "").to_string();
        let query = Query::parse(link.split_once('?').unwrap().1.as_bytes());
        assert_eq!((query.bytes("key"), &*query.text("at")), (&key[..], "5m ago"));
        assert_eq!(Query::parse(b"a=1+2%2B3&b&c=").link("/").to_string(), "/?a=1%202%2B3");
    }
}
