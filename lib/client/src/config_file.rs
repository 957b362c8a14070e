//! Reads a member's config file, for kvd and for kvctl: YAML, and therefore JSON.
//!
//! The file is flattened while it is parsed: `client-transport-security: {cert-file: x}` becomes the path
//! `client-transport-security.cert-file`. The parser's events are used rather than serde, because errors need
//! the line of every key.

use std::collections::HashMap;

use saphyr_parser::{Event, Marker, Parser, ScalarStyle};

/// Settings are two levels deep at most, so nothing below this depth is of interest.
const DEPTH_MAX: usize = 4;

/// Line and column, counted from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    pub line: usize,
    pub column: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyntaxError {
    pub at: Position,
    pub why: String,
    pub remedy: &'static str,
}

/// One key of the file.
#[derive(Debug)]
pub struct Entry {
    pub path: String,
    pub value: Value,
    pub at: Position,
    /// The line of an earlier value of this key, which does not count.
    pub replaces: Option<usize>,
    /// Bytes of the path before the key.
    section_bytes: Option<usize>,
}

impl Entry {
    /// Returns the path of the section in which the key stands. A key may have dots itself.
    pub fn section(&self) -> Option<&str> {
        Some(&self.path[..self.section_bytes?])
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// The key has no value, and counts as not given. etcd's sample file has many of these.
    Absent,
    /// `is_plain` is true without quotes, as for the number `5`.
    Scalar {
        text: String,
        is_plain: bool,
    },
    List(Vec<String>),
    /// The entries of its keys follow.
    Section,
    /// Valid YAML that no setting can have.
    Unusable(SyntaxError),
}

impl Value {
    /// Returns the value as the text of a flag, in which commas separate the items of a list.
    pub fn text(&self) -> Option<String> {
        match self {
            Self::Scalar { text, .. } => Some(text.clone()),
            Self::List(items) => Some(items.join(",")),
            Self::Absent | Self::Section | Self::Unusable(_) => None,
        }
    }
}

/// Returns the entries in the order of the file, and the error at which reading has ended, if any. Of a key
/// that is given several times, only the last value is returned.
pub fn read(text: &str) -> (Vec<Entry>, Option<SyntaxError>) {
    let mut reader = Reader::default();
    let result = Parser::new_from_str(text).try_for_each(|event| {
        let (event, span) = event
            .map_err(|it| error(position(it.marker()), it.info(), "correct the YAML there"))?;
        reader.add(event, position(&span.start))
    });
    let mut entries: Vec<Option<Entry>> = Vec::new();
    let mut index_by_path = HashMap::new();
    for mut entry in reader.entries {
        if entry.value.text().is_some()
            && let Some(earlier) = index_by_path.insert(entry.path.clone(), entries.len())
        {
            entry.replaces = entries[earlier].take().map(|it| it.at.line);
        }
        entries.push(Some(entry));
    }
    (entries.into_iter().flatten().collect(), result.err())
}

fn position(marker: &Marker) -> Position {
    Position { line: marker.line(), column: marker.col() + 1 }
}

fn error(at: Position, why: &str, remedy: &'static str) -> SyntaxError {
    SyntaxError { at, why: why.to_owned(), remedy }
}

const WRITE_KEYS: &str = "write key: value lines";

#[derive(Default)]
struct Reader {
    entries: Vec<Entry>,
    /// The mappings that have not ended, each with the key whose value is being read.
    keys: Vec<Option<(String, Position)>>,
    /// The value of the innermost key, while it is a list that has not ended.
    list: Option<Value>,
    /// Depth within a value that is skipped; 0 outside of one.
    skipped_depth: usize,
    documents: usize,
    /// The scalars that have an anchor, by its number.
    anchors: HashMap<usize, (String, bool)>,
}

impl Reader {
    fn add(&mut self, event: Event<'_>, at: Position) -> Result<(), SyntaxError> {
        match event {
            Event::MappingStart(..) | Event::SequenceStart(..) if self.skipped_depth > 0 => {
                self.skipped_depth += 1;
            }
            Event::MappingEnd | Event::SequenceEnd if self.skipped_depth > 0 => {
                self.skipped_depth -= 1
            }
            _ if self.skipped_depth > 0 => {}
            Event::DocumentStart(_) if self.documents > 0 => {
                let why = "the file holds more than one YAML document";
                return Err(error(at, why, "keep only the first"));
            }
            Event::DocumentStart(_) => self.documents += 1,
            Event::MappingStart(..) => self.begin_mapping(at)?,
            Event::MappingEnd => {
                self.keys.pop();
                self.end_value();
            }
            Event::SequenceStart(..) if self.expects_value() => {
                self.list = Some(Value::List(Vec::new()))
            }
            Event::SequenceStart(..) => {
                self.skip(error(at, "a list does not belong here", "give it a key"))?
            }
            Event::SequenceEnd => {
                let list = self.list.take().expect("other lists are skipped");
                self.push(list);
                self.end_value();
            }
            Event::Scalar(text, style, anchor, _) => {
                let scalar = (text.into_owned(), style == ScalarStyle::Plain);
                if anchor > 0 {
                    self.anchors.insert(anchor, scalar.clone());
                }
                self.scalar(scalar, at)?;
            }
            Event::Alias(anchor) => self.alias(anchor, at)?,
            _ => {}
        }
        Ok(())
    }

    fn expects_value(&self) -> bool {
        self.list.is_none() && matches!(self.keys.last(), Some(Some(_)))
    }

    fn begin_mapping(&mut self, at: Position) -> Result<(), SyntaxError> {
        if self.expects_value() {
            self.push(Value::Section);
        } else if !self.keys.is_empty() {
            return self.skip(error(at, "keys and values do not belong here", WRITE_KEYS));
        }
        if self.keys.len() < DEPTH_MAX {
            self.keys.push(None);
        } else {
            self.skipped_depth = 1;
            self.end_value();
        }
        Ok(())
    }

    /// Skips a collection that is an item of a list. Anywhere else, it is an error of the whole file.
    fn skip(&mut self, error: SyntaxError) -> Result<(), SyntaxError> {
        let Some(list) = &mut self.list else { return Err(error) };
        (*list, self.skipped_depth) = (Value::Unusable(error), 1);
        Ok(())
    }

    fn alias(&mut self, anchor: usize, at: Position) -> Result<(), SyntaxError> {
        if let Some(scalar) = self.anchors.get(&anchor) {
            return self.scalar(scalar.clone(), at);
        }
        let why = "an alias can stand for a value only, not for a section or a list";
        let unusable = error(at, why, "write it out");
        if self.expects_value() {
            self.push(Value::Unusable(unusable));
            self.end_value();
            return Ok(());
        }
        self.skip(unusable).map(|()| self.skipped_depth = 0)
    }

    fn scalar(
        &mut self,
        (text, is_plain): (String, bool),
        at: Position,
    ) -> Result<(), SyntaxError> {
        match (&mut self.list, self.keys.last_mut()) {
            (Some(Value::List(items)), _) => items.push(text),
            (Some(_), _) => {}
            (None, None) if is_plain && text.is_empty() => {}
            (None, None) => {
                return Err(error(at, "the file must hold keys and values", WRITE_KEYS));
            }
            (None, Some(key @ None)) => *key = Some((text, at)),
            (None, Some(Some(_))) => {
                let is_absent = is_plain && matches!(&*text, "" | "~" | "null" | "Null" | "NULL");
                self.push(if is_absent { Value::Absent } else { Value::Scalar { text, is_plain } });
                self.end_value();
            }
        }
        Ok(())
    }

    fn push(&mut self, value: Value) {
        let keys: Vec<_> = self.keys.iter().flatten().collect();
        let path = keys.iter().map(|(key, _)| key.as_str()).collect::<Vec<_>>().join(".");
        let (key, at) = keys.last().expect("a value has a key");
        let section_bytes = (keys.len() > 1).then(|| path.len() - key.len() - 1);
        self.entries.push(Entry { path, value, at: *at, replaces: None, section_bytes });
    }

    fn end_value(&mut self) {
        if let Some(key) = self.keys.last_mut() {
            *key = None;
        }
    }
}
