//! `kube history`, `kube diff` and `kube deleted`.

use clap::Args;
use client::changes::author_of;
use kube::view::{self, Shown};
use kube::{Detail, Object};
use proto::kvdpb::{Change, ChangesRequest};

use super::selection::{Namespaces, Selection, Target};
use crate::arguments::moment::{ABOUT_MOMENTS, When};
use crate::failure::Failure;
use crate::format::changes::{Versions, line_diff, time_of};
use crate::format::{Cell, Listing, RowStyle};
use crate::keys::Keys;
use crate::operations::history::{ChangePages, HistoryReader, note_gaps};
use crate::operations::kube::store::{Decoder, Source, StorageArgs};
use crate::options::GlobalArgs;
use crate::print;

const ABOUT_SELECTION: &str =
    "Without a kind, it covers all objects, and without -n, all namespaces.";

#[derive(Args, Clone, Copy, Debug)]
struct ShownArgs {
    /// Also compare the status
    #[arg(long)]
    status: bool,
    /// Also compare managedFields
    #[arg(long)]
    show_managed_fields: bool,
    /// Show the values of Secrets
    #[arg(long)]
    show_secrets: bool,
}

#[derive(Args, Debug)]
#[command(after_help = format!("{ABOUT_SELECTION}

{ABOUT_MOMENTS}

Examples:
  kvctl kube history deployment web -n shop
  kvctl kube history -n shop --since 1h"))]
pub(super) struct History {
    #[command(flatten)]
    selection: Selection,
    /// Only changes from this moment on
    #[arg(long, value_name = "MOMENT", value_parser = When::parse_past)]
    since: Option<When>,
    /// Only changes up to this moment
    #[arg(long, value_name = "MOMENT", value_parser = When::parse)]
    until: Option<When>,
    #[command(flatten)]
    shown: ShownArgs,
}

#[derive(Args, Debug)]
#[command(after_help = format!("{ABOUT_SELECTION}

{ABOUT_MOMENTS}

Examples:
  kvctl kube diff -n shop --from 14:00
  kvctl kube diff configmaps --from yesterday --to '2h ago'"))]
pub(super) struct Diff {
    #[command(flatten)]
    selection: Selection,
    /// The earlier moment
    #[arg(long, value_name = "MOMENT", value_parser = When::parse_past)]
    from: When,
    /// The later moment [default: now]
    #[arg(long, value_name = "MOMENT", value_parser = When::parse_past)]
    to: Option<When>,
    #[command(flatten)]
    shown: ShownArgs,
}

#[derive(Args, Debug)]
#[command(after_help = format!("{ABOUT_SELECTION}

{ABOUT_MOMENTS}

Examples:
  kvctl kube deleted --since 1h
  kvctl kube deleted secrets -n shop"))]
pub(super) struct Deleted {
    #[command(flatten)]
    selection: Selection,
    /// Only deletions from this moment on
    #[arg(long, value_name = "MOMENT", value_parser = When::parse_past)]
    since: Option<When>,
    /// Also the objects of controllers, such as the Pods of a Deployment [default: only with a kind]
    #[arg(long)]
    all: bool,
}

impl History {
    pub(super) async fn run(
        self,
        storage: &StorageArgs,
        globals: &GlobalArgs,
    ) -> Result<(), Failure> {
        let (mut decoder, mut source) = (storage.decoder()?, Source::cluster(globals).await?);
        let (mut shown, mut hidden) = (0, 0);
        let print = |decoder: &mut Decoder, change: &Change, versions: Versions| {
            let Some([before, after]) = decode(decoder, &versions) else { return Ok(()) };
            let diff = self.shown.diff([before.as_ref(), after.as_ref()]);
            let (verb, diff) = match (&before, &after) {
                (None, _) => ("created", diff),
                (_, None) => ("deleted", String::new()),
                _ if diff.is_empty() => {
                    hidden += 1;
                    return Ok(());
                }
                _ => ("changed", diff),
            };
            let managers = after
                .map(|after| view::field_managers(before.as_ref(), &after))
                .unwrap_or_default();
            let author = if managers.is_empty() { author_of(change) } else { managers.join(", ") };
            let (time, name) = (time_of(change), decoder.name(&versions.key));
            shown += 1;
            print::line(&format!(
                "{time}  revision {}  {name}  {verb} by {author}\n{diff}",
                change.revision
            ))
        };
        let period = [self.since, self.until];
        let has_gap =
            each_change(&self.selection, period, &mut source, &mut decoder, print).await?;
        if hidden > 0 {
            print::kvctl_note(&format!(
                "{hidden} changes of only the status or managedFields are left out; see --status"
            ));
        } else if shown == 0 && !has_gap {
            print::kvctl_note("the history has no such changes");
        }
        decoder.finish(has_gap)
    }
}

impl Diff {
    pub(super) async fn run(
        self,
        storage: &StorageArgs,
        globals: &GlobalArgs,
    ) -> Result<(), Failure> {
        let (mut decoder, mut source) = (storage.decoder()?, Source::cluster(globals).await?);
        for target in self.selection.targets(&mut source, &decoder, None, Namespaces::All).await? {
            let mut reader = HistoryReader::new(source.session());
            for key_diff in
                reader.diff(target.keys.clone(), self.from.at(), self.to.map(When::at)).await?.keys
            {
                let versions = Versions::of_diff(&key_diff)?;
                let is_selected = selects(&target, &decoder, &versions);
                let Some(objects) = is_selected.then(|| decode(&mut decoder, &versions)).flatten()
                else {
                    continue;
                };
                let diff = self.shown.diff(objects.each_ref().map(Option::as_ref));
                if !diff.is_empty() {
                    print::data((versions.head(&decoder.name(&versions.key)) + &diff).as_bytes())?;
                }
            }
        }
        decoder.finish(false)
    }
}

impl Deleted {
    pub(super) async fn run(
        self,
        storage: &StorageArgs,
        globals: &GlobalArgs,
    ) -> Result<(), Failure> {
        let (mut decoder, mut source) = (storage.decoder()?, Source::cluster(globals).await?);
        let mut listing = Listing::new(&["time", "revision", "namespace", "object"]);
        let (with_all, mut hidden) = (self.all || !self.selection.is_empty(), 0);
        let add = |decoder: &mut Decoder, change: &Change, versions: Versions| {
            let (Some(place), Some(before), None) =
                (decoder.place(&versions.key), &versions.before, &versions.after)
            else {
                return Ok(());
            };
            // The key names the object, so one that cannot be read is listed, too.
            if !with_all
                && decoder
                    .try_decode(before, Detail::Metadata)
                    .is_ok_and(|it| it.is_routine(&place.path()))
            {
                hidden += 1;
                return Ok(());
            }
            let namespace = if place.namespace.is_empty() {
                Cell::Missing
            } else {
                Cell::text(place.namespace)
            };
            let object = Cell::text(format!("{}/{}", place.resource(), place.name));
            listing.push(
                RowStyle::Plain,
                vec![Cell::text(time_of(change)), Cell::Count(change.revision), namespace, object],
            );
            Ok(())
        };
        let has_gap =
            each_change(&self.selection, [self.since, None], &mut source, &mut decoder, add)
                .await?;
        print::listing(globals.resolve()?.style, &listing)?;
        if hidden > 0 {
            print::kvctl_note(&format!("{hidden} objects of controllers are left out; see --all"));
        }
        decoder.finish(has_gap)
    }
}

impl ShownArgs {
    fn diff(self, versions: [Option<&Object>; 2]) -> String {
        let shown = Shown {
            status: self.status,
            managed_fields: self.show_managed_fields,
            secrets: self.show_secrets,
        };
        let [before, after] = view::comparable(versions, shown);
        line_diff(&before, &after)
    }
}

/// Visits the changes of each target in their order. Returns true if some are missing.
async fn each_change(
    selection: &Selection,
    [since, until]: [Option<When>; 2],
    source: &mut Source,
    decoder: &mut Decoder,
    mut visit: impl FnMut(&mut Decoder, &Change, Versions) -> Result<(), Failure>,
) -> Result<bool, Failure> {
    let mut has_gap = false;
    for target in selection.targets(source, decoder, None, Namespaces::All).await? {
        let Keys { key, range_end } = target.keys.clone();
        let (after, until) = (since.map(When::before), until.map(When::end));
        let request = ChangesRequest {
            key,
            range_end,
            after,
            until,
            with_values: true,
            ..ChangesRequest::default()
        };
        let (mut pages, mut reader) =
            (ChangePages::new(request), HistoryReader::new(source.session()));
        while let Some(changes) = pages.next(&mut reader).await? {
            for change in changes {
                let versions = Versions::of(&change)?;
                if selects(&target, decoder, &versions) {
                    visit(decoder, &change, versions)?;
                }
            }
        }
        has_gap |= note_gaps(&pages.gaps, since.is_some());
    }
    Ok(has_gap)
}

fn selects(target: &Target, decoder: &Decoder, versions: &Versions) -> bool {
    decoder.place(&versions.key).is_some_and(|place| target.selects(place))
}

/// `None` if a version cannot be read.
fn decode(decoder: &mut Decoder, versions: &Versions) -> Option<[Option<Object>; 2]> {
    let mut decode = |kv: &Option<_>| {
        kv.as_ref().map_or(Some(None), |kv| decoder.decode(kv, Detail::All).map(Some))
    };
    Some([decode(&versions.before)?, decode(&versions.after)?])
}
