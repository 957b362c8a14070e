//! Parser of the config file: YAML (and therefore JSON) with etcd's keys.
//!
//! The file is flattened while it is parsed: `client-transport-security: {cert-file: x}` becomes
//! the path `client-transport-security.cert-file`. Going through the parser's events rather than
//! serde keeps the line of every key, which errors need, and rejects keys given twice.

use std::collections::HashMap;

use saphyr_parser::{Event, Marker, Parser, ScalarStyle};

use super::options::{self, Kind, OptionSpec};
use super::origin::Origin;
use super::settings::Settings;
use super::{Error, suggest};

/// One key with a value.
struct FileEntry {
    path: String,
    /// The items of a list are joined by commas.
    text: String,
    /// True for a value without quotes, such as `5`, which is then a number.
    plain: bool,
    line: usize,
    column: usize,
}

/// Adds the values of the file to the settings, errors to the problems, and unknown keys to the
/// warnings.
pub fn apply(name: &str, text: &str, settings: &mut Settings) {
    let mut flattener = Flattener::new(name);
    if let Err(error) = flattener.read(text) {
        flattener.problems.push(error);
    }
    settings.problems.append(&mut flattener.problems);
    for entry in flattener.entries {
        let origin = Origin::File {
            path: name.into(),
            line: entry.line,
            column: entry.column,
            key: entry.path.clone(),
        };
        match parse_entry(&entry, &origin) {
            Ok(Some((option, text))) => settings.set(option, text, origin),
            Ok(None) => {
                let remedy = suggest_key(&entry.path);
                settings.warnings.push(format!("{origin}: there is no such key; {remedy}"));
            }
            Err(error) => settings.problems.push(error),
        }
    }
}

/// Returns the option and its value; None if no option has this key.
fn parse_entry(
    entry: &FileEntry,
    origin: &Origin,
) -> Result<Option<(&'static OptionSpec, String)>, Error> {
    let Some(option) = options::by_key(&entry.path) else { return Ok(None) };
    if option.name == "config-file" {
        let why = "a config file cannot refer to another one";
        return Err(Error::of_value(origin, why, "remove the key"));
    }
    let text = match option.kind {
        Kind::Duration if entry.plain => nanoseconds(&entry.text)
            .map_err(|why| Error::of_value(origin, why, "correct the value"))?,
        _ => entry.text.clone(),
    };
    Ok(Some((option, text)))
}

/// Adds the unit to a plain number, which means nanoseconds, as in etcd. Values under 1 ms are
/// refused, because the number was most likely meant in seconds or milliseconds.
fn nanoseconds(text: &str) -> Result<String, String> {
    match base::text::parse_integer::<u64>(text) {
        Err(_) | Ok(0) => Ok(text.into()),
        Ok(1..1_000_000) => Err(format!(
            "a plain number means nanoseconds, as in etcd, and {text} of them are under 1 ms: \
             write {text}ms, {text}s, {text}m or {text}h"
        )),
        Ok(number) => Ok(format!("{number}ns")),
    }
}

fn suggest_key(path: &str) -> String {
    // The most likely mistake is a flag's name in the wrong section, or in none.
    let last = path.rsplit('.').next().unwrap_or(path);
    let near = options::by_name(last).map(|option| option.key).or_else(|| {
        let sections = options::all().filter_map(|option| Some(option.key.rsplit_once('.')?.0));
        let known = options::all().map(|option| option.key).chain(sections);
        suggest::nearest(path, known).or_else(|| {
            let name = suggest::nearest(last, options::all().map(|option| option.name))?;
            options::by_name(name).map(|option| option.key)
        })
    });
    match near {
        Some(key) => format!("did you mean {key}?"),
        None => "the keys are the names of the options in kvd --help".into(),
    }
}

/// Section or list whose end has not been reached.
enum OpenSection {
    /// The key whose value comes next, with its position.
    Mapping(Option<(String, Marker)>),
    /// Items so far, and the position of the key.
    Sequence(Vec<String>, Marker),
}

struct Flattener<'a> {
    name: &'a str,
    open: Vec<OpenSection>,
    entries: Vec<FileEntry>,
    /// Line of each path.
    line_by_path: HashMap<String, usize>,
    problems: Vec<Error>,
    /// Values with an anchor, by its number, and whether they are plain.
    anchors: HashMap<usize, (String, bool)>,
    /// Nesting depth within a value that is skipped, because its key is unknown or cannot have such
    /// a value; 0 outside of one.
    skip_depth: usize,
}

fn error_at(name: &str, at: &Marker, why: &str, remedy: &str) -> Error {
    Error::new(format!("{name}:{}:{}", at.line(), at.col() + 1), why, remedy)
}

impl<'a> Flattener<'a> {
    fn new(name: &'a str) -> Self {
        Flattener {
            name,
            open: Vec::new(),
            entries: Vec::new(),
            line_by_path: HashMap::new(),
            problems: Vec::new(),
            anchors: HashMap::new(),
            skip_depth: 0,
        }
    }

    /// Parses the whole text. Returns the first error after which the rest cannot be understood.
    fn read(&mut self, text: &str) -> Result<(), Error> {
        let mut documents = 0;
        for event in Parser::new_from_str(text) {
            let (event, span) = event.map_err(|error| {
                error_at(self.name, error.marker(), error.info(), "correct the YAML there")
            })?;
            let at = span.start;
            if self.skip_depth > 0 {
                self.skip_event(&event);
                continue;
            }
            match event {
                Event::DocumentStart(_) => {
                    documents += 1;
                    if documents > 1 {
                        let why = "the file holds more than one YAML document";
                        return Err(error_at(self.name, &at, why, "keep only the first"));
                    }
                }
                Event::MappingStart(..) => self.begin_mapping(at)?,
                Event::MappingEnd | Event::SequenceEnd => self.end(),
                Event::SequenceStart(..) => self.begin_sequence(at)?,
                Event::Scalar(text, style, anchor, _) => {
                    let plain = style == ScalarStyle::Plain;
                    if anchor > 0 {
                        self.anchors.insert(anchor, (text.to_string(), plain));
                    }
                    self.scalar(&text, plain, at)?;
                }
                Event::Alias(anchor) => {
                    let Some((text, plain)) = self.anchors.get(&anchor).cloned() else {
                        let why =
                            "an alias can stand for a value only, not for a section or a list";
                        return Err(error_at(self.name, &at, why, "write it out"));
                    };
                    self.scalar(&text, plain, at)?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn skip_event(&mut self, event: &Event<'_>) {
        match event {
            Event::MappingStart(..) | Event::SequenceStart(..) => self.skip_depth += 1,
            Event::MappingEnd | Event::SequenceEnd => self.skip_depth -= 1,
            _ => {}
        }
        if self.skip_depth == 0 {
            self.value_done();
        }
    }

    fn begin_mapping(&mut self, at: Marker) -> Result<(), Error> {
        match self.open.last() {
            None => {}
            Some(OpenSection::Mapping(Some((_, key)))) if !self.is_section() => {
                let (key, section) = (*key, self.path());
                if options::by_key(&section).is_some() {
                    let why = format!("{section}: must be one value, not keys below it");
                    self.problems.push(error_at(self.name, &key, &why, "write key: value"));
                } else {
                    self.push(section, String::new(), false, key);
                }
                self.skip_depth = 1;
                return Ok(());
            }
            Some(OpenSection::Mapping(Some(_))) => {}
            Some(_) => {
                let remedy = "write key: value lines";
                return Err(error_at(self.name, &at, "keys and values do not belong here", remedy));
            }
        }
        self.open.push(OpenSection::Mapping(None));
        Ok(())
    }

    fn begin_sequence(&mut self, at: Marker) -> Result<(), Error> {
        let Some(OpenSection::Mapping(Some((_, key)))) = self.open.last() else {
            return Err(error_at(self.name, &at, "a list does not belong here", "give it a key"));
        };
        let (key, path) = (*key, self.path());
        match options::by_key(&path) {
            Some(option) if option.takes_list() => {
                self.open.push(OpenSection::Sequence(Vec::new(), key));
                return Ok(());
            }
            None if !self.is_section() => self.push(path, String::new(), false, key),
            Some(_) => {
                let why = format!("{path}: must be one value, not a list");
                self.problems.push(error_at(self.name, &key, &why, "write key: value"));
            }
            None => self.problems.push(self.not_a_section(&key)),
        }
        self.skip_depth = 1;
        Ok(())
    }

    fn not_a_section(&self, key: &Marker) -> Error {
        let why = format!("{}: must hold keys, not a value", self.path());
        error_at(self.name, key, &why, "write its keys below it, indented")
    }

    fn end(&mut self) {
        if let Some(OpenSection::Sequence(items, key)) = self.open.pop() {
            self.push(self.path(), items.join(","), false, key);
        }
        self.value_done();
    }

    fn scalar(&mut self, text: &str, plain: bool, at: Marker) -> Result<(), Error> {
        match self.open.last_mut() {
            None if plain && text.is_empty() => Ok(()),
            None => Err(error_at(
                self.name,
                &at,
                "the file must hold keys and values",
                "write key: value lines",
            )),
            Some(OpenSection::Sequence(items, _)) => {
                items.push(text.to_string());
                Ok(())
            }
            Some(OpenSection::Mapping(key @ None)) => {
                *key = Some((text.to_string(), at));
                Ok(())
            }
            Some(OpenSection::Mapping(Some((_, key)))) => {
                let key = *key;
                // A key without a value counts as not given: etcd's sample file has many of them.
                let absent = plain && matches!(text, "" | "~" | "null" | "Null" | "NULL");
                let section = self.is_section();
                if section && !absent {
                    self.problems.push(self.not_a_section(&key));
                } else if !absent || !section && options::by_key(&self.path()).is_none() {
                    self.push(self.path(), text.to_string(), plain, key);
                } else if options::by_key(&self.path()).is_some_and(|option| option.needs_value) {
                    self.push(self.path(), String::new(), plain, key);
                }
                self.value_done();
                Ok(())
            }
        }
    }

    fn is_section(&self) -> bool {
        let prefix = format!("{}.", self.path());
        options::all().any(|option| option.key.starts_with(&prefix))
    }

    fn push(&mut self, path: String, text: String, plain: bool, at: Marker) {
        if let Some(line) = self.line_by_path.insert(path.clone(), at.line()) {
            let why = format!("{path}: was given in line {line} already");
            self.problems.push(error_at(self.name, &at, &why, "keep one of them"));
            return;
        }
        let (line, column) = (at.line(), at.col() + 1);
        self.entries.push(FileEntry { path, text, plain, line, column });
    }

    /// The keys of all open mappings, joined by dots.
    fn path(&self) -> String {
        let keys = self.open.iter().filter_map(|open| match open {
            OpenSection::Mapping(Some((key, _))) => Some(key.as_str()),
            _ => None,
        });
        keys.collect::<Vec<_>>().join(".")
    }

    fn value_done(&mut self) {
        if let Some(OpenSection::Mapping(key)) = self.open.last_mut() {
            *key = None;
        }
    }
}

impl OptionSpec {
    fn takes_list(&self) -> bool {
        matches!(
            self.kind,
            Kind::List | Kind::Urls | Kind::ListenUrls | Kind::Cluster | Kind::Gates
        )
    }
}
