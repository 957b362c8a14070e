//! `kube get`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use kube::selector::Selector;
use kube::{Detail, Object, view};
use proto::KeyValue;
use serde::Serialize as _;
use serde_json::ser::{PrettyFormatter, Serializer};
use serde_json::{Value, json};

use super::selection::{Namespaces, Selection};
use crate::arguments::moment::{ABOUT_MOMENTS, When};
use crate::failure::Failure;
use crate::format::{Cell, Listing, RowStyle};
use crate::operations::kube::store::{Decoder, Source, StorageArgs};
use crate::options::GlobalArgs;
use crate::print;

#[derive(Args, Debug)]
#[command(after_help = format!("An object has the API version in which it is stored. The exit code is 1 if one
is missing or cannot be read.

{ABOUT_MOMENTS}

Examples:
  kvctl kube get pods -A
  kvctl kube get deployment web -n shop -o yaml --at '10m ago'
  kvctl kube get secrets -A --from-backup backup.db"))]
pub(super) struct Get {
    #[command(flatten)]
    selection: Selection,
    /// All namespaces
    #[arg(short = 'A', long, conflicts_with = "namespace")]
    all_namespaces: bool,
    /// Only objects with these labels, such as app=web,tier!=db
    #[arg(short = 'l', long, value_name = "LABELS", value_parser = Selector::parse)]
    selector: Option<Selector>,
    /// Print the objects instead of a table
    #[arg(short, long, value_name = "FORMAT")]
    output: Option<Output>,
    /// Read the objects as they were at this moment
    #[arg(long, value_name = "MOMENT", value_parser = When::parse_past)]
    at: Option<When>,
    /// Read a snapshot file of kvd or etcd instead of the cluster
    #[arg(long, value_name = "FILE", conflicts_with = "at")]
    from_backup: Option<PathBuf>,
    /// Keep managedFields
    #[arg(long)]
    show_managed_fields: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Output {
    Yaml,
    Json,
    Name,
}

impl Get {
    pub(super) async fn run(
        self,
        storage: &StorageArgs,
        globals: &GlobalArgs,
    ) -> Result<(), Failure> {
        if self.selection.is_empty() {
            return Err(Failure::bad_arguments("name a kind, as in 'kvctl kube get pods -A'"));
        }
        let mut decoder = storage.decoder()?;
        let mut source = match &self.from_backup {
            Some(path) => Source::backup(path, &decoder)?,
            None => Source::cluster(globals).await?,
        };
        let at = self.at.map(When::at);
        let namespaces = if self.all_namespaces { Namespaces::All } else { Namespaces::Default };
        let targets = self.selection.targets(&mut source, &decoder, at, namespaces).await?;
        let is_one = matches!(&targets[..], [only] if only.name.is_some()) && !self.all_namespaces;
        let mut table = Listing::new(&["namespace", "name", "created", "revision", "note"]);
        let mut list = self.output.map(|output| ObjectList { output, is_one, printed: 0 });
        let (mut selected, mut is_incomplete) = (0, false);
        for target in &targets {
            let mut exists = false;
            let visit = |kv: KeyValue| {
                if !decoder.place(&kv.key).is_some_and(|place| target.selects(place)) {
                    return Ok(());
                }
                exists = true;
                let object = decoder.decode(&kv, self.detail());
                if self
                    .selector
                    .as_ref()
                    .is_some_and(|it| !object.as_ref().is_some_and(|object| it.selects(object)))
                {
                    return Ok(());
                }
                selected += 1;
                let Some(list) = &mut list else {
                    table.push(
                        RowStyle::Plain,
                        row(&kv, object.as_ref(), &decoder, targets.len() > 1),
                    );
                    return Ok(());
                };
                object.map_or(Ok(()), |object| list.print(object))
            };
            source.each(target.keys.clone(), at, visit).await?;
            if !exists && target.name.is_some() {
                print::kvctl_note(&target.not_found(at.is_some()));
                is_incomplete = true;
            }
        }
        match list {
            _ if selected == 0 && is_incomplete => {}
            None if selected == 0 => print::kvctl_note("there are no such objects"),
            None => print::listing(globals.resolve()?.style, &table)?,
            Some(list) => list.finish()?,
        }
        decoder.finish(is_incomplete)
    }

    fn detail(&self) -> Detail {
        match self.output {
            None | Some(Output::Name) => Detail::Metadata,
            _ if self.show_managed_fields => Detail::All,
            _ => Detail::WithoutManagedFields,
        }
    }
}

/// The object is missing if the value cannot be read.
fn row(kv: &KeyValue, object: Option<&Object>, decoder: &Decoder, with_kinds: bool) -> Vec<Cell> {
    let cell = |text: &str| if text.is_empty() { Cell::Missing } else { Cell::text(text) };
    let place = decoder.place(&kv.key).expect("the key was selected by its place");
    let name =
        if with_kinds { &format!("{}/{}", place.resource(), place.name) } else { place.name };
    let created = object.map_or("", |it| it.text("/metadata/creationTimestamp"));
    let note =
        object.map_or("unreadable", |it| if it.is_terminating() { "terminating" } else { "" });
    vec![cell(place.namespace), cell(name), cell(created), Cell::Count(kv.mod_revision), cell(note)]
}

/// Prints objects as one `List`, each as soon as it is read.
struct ObjectList {
    output: Output,
    /// True if the user has named one object, which is printed without a list around it.
    is_one: bool,
    printed: usize,
}

impl ObjectList {
    fn print(&mut self, object: Object) -> Result<(), Failure> {
        self.printed += 1;
        if self.output == Output::Name {
            return print::line(&object.full_name());
        }
        if self.is_one {
            return print::data(self.text(&object.json).as_bytes());
        }
        let ([head, tail], whole) = (self.frame(), self.list(vec![object.json]));
        let separator = if self.output == Output::Json { ",\n" } else { "\n" };
        let before = if self.printed == 1 { &head } else { separator };
        print::data([before, &whole[head.len()..whole.len() - tail.len()]].concat().as_bytes())
    }

    fn finish(self) -> Result<(), Failure> {
        match self.printed {
            _ if self.output == Output::Name || self.is_one => Ok(()),
            0 => print::data(self.list(Vec::new()).as_bytes()),
            _ => print::data(self.frame()[1].as_bytes()),
        }
    }

    /// Returns the text of a list before the line of its first item, and after the end of its last.
    fn frame(&self) -> [String; 2] {
        let text = self.list(vec![json!(0)]);
        let item = text.find('0').expect("only the item has this digit");
        let line = text[..item].rfind('\n').map_or(0, |at| at + 1);
        [text[..line].to_owned(), text[item + 1..].to_owned()]
    }

    fn list(&self, items: Vec<Value>) -> String {
        let mut list =
            json!({ "apiVersion": "v1", "kind": "List", "metadata": { "resourceVersion": "" } });
        list["items"] = items.into();
        self.text(&list)
    }

    fn text(&self, json: &Value) -> String {
        if self.output == Output::Yaml {
            return view::yaml(json);
        }
        let mut text = Vec::new();
        let mut serializer =
            Serializer::with_formatter(&mut text, PrettyFormatter::with_indent(b"    "));
        json.serialize(&mut serializer).expect("writing JSON to memory does not fail");
        String::from_utf8(text).expect("JSON is UTF-8") + "\n"
    }
}
