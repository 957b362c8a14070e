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
use super::store::{Decoder, Source, StorageArgs};
use crate::arguments::moment::{ABOUT_MOMENTS, When};
use crate::failure::Failure;
use crate::format::{Cell, Listing, RowStyle};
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

/// The object is missing if the value cannot be read.
type Found = (KeyValue, Option<Object>);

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
        let (mut found, mut is_incomplete) = (Vec::new(), false);
        for target in &targets {
            let mut kvs = source.read(target.keys.clone(), at).await?;
            kvs.retain(|kv| decoder.place(&kv.key).is_some_and(|place| target.selects(place)));
            if kvs.is_empty() && target.name.is_some() {
                print::kvctl_note(&target.not_found(at.is_some()));
                is_incomplete = true;
            }
            found.extend(kvs.into_iter().filter_map(|kv| self.select(kv, &mut decoder)));
        }
        let is_one = matches!(&targets[..], [only] if only.name.is_some()) && !self.all_namespaces;
        match self.output {
            None if found.is_empty() && !is_incomplete => {
                print::kvctl_note("there are no such objects")
            }
            _ if found.is_empty() && is_incomplete => {}
            None => print::listing(
                globals.resolve()?.style,
                &table(&found, &decoder, targets.len() > 1),
            )?,
            Some(output) => {
                print_objects(output, found.into_iter().filter_map(|(_, object)| object), is_one)?
            }
        }
        decoder.finish(is_incomplete)
    }

    fn select(&self, kv: KeyValue, decoder: &mut Decoder) -> Option<Found> {
        let detail = match self.output {
            None | Some(Output::Name) => Detail::Metadata,
            _ if self.show_managed_fields => Detail::All,
            _ => Detail::WithoutManagedFields,
        };
        let object = decoder.decode(&kv, detail);
        let is_selected =
            |selector: &Selector| object.as_ref().is_some_and(|it| selector.selects(it));
        self.selector.as_ref().is_none_or(is_selected).then_some((kv, object))
    }
}

fn table(found: &[Found], decoder: &Decoder, with_kinds: bool) -> Listing {
    let mut listing = Listing::new(&["namespace", "name", "created", "revision", "note"]);
    let cell = |text: &str| if text.is_empty() { Cell::Missing } else { Cell::text(text) };
    for (kv, object) in found {
        let place = decoder.place(&kv.key).expect("the key was selected by its place");
        let name =
            if with_kinds { &format!("{}/{}", place.resource(), place.name) } else { place.name };
        let created = object.as_ref().map_or("", |it| it.text("/metadata/creationTimestamp"));
        let note = object
            .as_ref()
            .map_or("unreadable", |it| if it.is_terminating() { "terminating" } else { "" });
        let cells = vec![
            cell(place.namespace),
            cell(name),
            cell(created),
            Cell::Count(kv.mod_revision),
            cell(note),
        ];
        listing.push(RowStyle::Plain, cells);
    }
    listing
}

fn print_objects(
    output: Output,
    objects: impl Iterator<Item = Object>,
    is_one: bool,
) -> Result<(), Failure> {
    if output == Output::Name {
        return print::data(
            objects.map(|object| object.full_name() + "\n").collect::<String>().as_bytes(),
        );
    }
    let mut items: Vec<Value> = objects.map(|object| object.json).collect();
    let whole = if is_one {
        let Some(only) = items.pop() else { return Ok(()) };
        only
    } else {
        let mut list =
            json!({ "apiVersion": "v1", "kind": "List", "metadata": { "resourceVersion": "" } });
        list["items"] = items.into();
        list
    };
    if output == Output::Yaml {
        return print::data(view::yaml(&whole).as_bytes());
    }
    let mut text = Vec::new();
    let mut serializer =
        Serializer::with_formatter(&mut text, PrettyFormatter::with_indent(b"    "));
    whole.serialize(&mut serializer).expect("writing JSON to memory does not fail");
    text.push(b'\n');
    print::data(&text)
}
