//! `kube incidents`: lists the groups of deletions that `undelete` restores.

use base::text::{humanize_duration, now_ms};
use clap::Args;
use proto::kvdpb::Change;

use crate::arguments::moment::{ABOUT_MOMENTS, When};
use crate::failure::Failure;
use crate::format::changes::time_of;
use crate::format::{Cell, Listing, RowStyle};
use crate::operations::history::note_gaps;
use crate::operations::kube::deletions::{self, Deletions};
use crate::operations::kube::store::{Source, StorageArgs};
use crate::options::GlobalArgs;
use crate::print;

#[derive(Args, Debug)]
#[command(after_help = format!("An incident is a run of deletions without a pause of more than 10 seconds,
together with what their namespaces, definitions, owners and Helm releases took
along. Routine deletions, such as those of a rollout, start none.

{ABOUT_MOMENTS}

Examples:
  kvctl kube incidents
  kvctl kube undelete --incident 846 --apply"))]
pub(super) struct Incidents {
    /// Only incidents from this moment on
    #[arg(long, value_name = "MOMENT", value_parser = When::parse_past, default_value = "24h")]
    since: When,
}

impl Incidents {
    pub(super) async fn run(
        self,
        storage: &StorageArgs,
        globals: &GlobalArgs,
    ) -> Result<(), Failure> {
        let decoder = storage.decoder()?;
        let mut source = Source::cluster(globals).await?;
        let mut reader = deletions::reader(&mut source, &decoder);
        let all = Deletions::read(&decoder, &mut reader, Some(self.since.before()), None).await?;
        let incidents = all.incidents();

        let style = globals.resolve()?.style;
        let when: fn(&Change) -> String = if style.is_json()? { time_of } else { age };
        let mut listing = Listing::new(&["incident", "when", "deleted"]);
        for incident in &incidents {
            let began = when(&incident.entries[0].change());
            let cells =
                vec![Cell::Count(incident.id), Cell::text(began), Cell::text(incident.summary())];
            listing.push(RowStyle::Plain, cells);
        }
        print::listing(style, &listing)?;

        if incidents.is_empty() {
            print::kvctl_note("there was no incident in this time; --since looks further back");
        }
        if all.entries.iter().any(|it| it.is_in_period && it.deletion.uid.is_empty()) {
            print::kvctl_note(
                "some deleted objects cannot be read; if they are encrypted, add --encryption-config FILE",
            );
        }
        let has_gap = note_gaps(&all.gaps, false);
        decoder.finish(has_gap)
    }
}

fn age(change: &Change) -> String {
    if change.time_ms == 0 || change.is_time_unreliable {
        return time_of(change);
    }
    let seconds = u64::try_from((now_ms() - change.time_ms) / 1000).unwrap_or(0);
    format!("{} ago", humanize_duration(seconds))
}
