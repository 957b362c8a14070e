//! `kube rollback`: makes one object as it was at a moment.

use clap::Args;
use kube::Detail;
use kube::view::{self, Shown};

use super::apply::ApplyArgs;
use super::failed;
use super::selection::Selection;
use super::show::print_manifests;
use crate::arguments::moment::{ABOUT_MOMENTS, When};
use crate::failure::Failure;
use crate::format::changes::line_diff;
use crate::operations::kube::store::{Source, StorageArgs};
use crate::options::GlobalArgs;
use crate::print;

const NOT_PRESERVED: &str = "kubectl apply merges lists by one field of their entries, and takes over the fields \
    of other managers; --apply makes the object exactly as it was";

#[derive(Args, Debug)]
#[command(after_help = format!("The object keeps its owners, finalizers and bindings of volumes. Without
--apply, a manifest is printed, and nothing is changed.

{ABOUT_MOMENTS}

Examples:
  kvctl kube rollback configmap settings -n shop --to 14:30 --apply
  kvctl kube rollback configmap settings -n shop --to 14:30 | kubectl apply -f -"))]
pub(super) struct Rollback {
    #[command(flatten)]
    selection: Selection,
    /// The moment
    #[arg(long, value_name = "MOMENT", value_parser = When::parse_past)]
    to: When,
    #[command(flatten)]
    apply: ApplyArgs,
}

impl Rollback {
    pub(super) async fn run(
        self,
        storage: &StorageArgs,
        globals: &GlobalArgs,
    ) -> Result<(), Failure> {
        let (decoder, mut source) = (storage.decoder()?, Source::cluster(globals).await?);
        let target = self.selection.one(&mut source, &decoder).await?;
        let present = decoder.require(&target.require(&mut source, None).await?, Detail::All)?;
        let earlier = decoder
            .require(&target.require(&mut source, Some(self.to.at())).await?, Detail::All)?;
        let rolled_back = kube::rollback(&earlier, &present);
        let (manifest, mut notes) =
            rolled_back.map_err(|error| failed(format!("cannot roll {target} back: {error}")))?;
        if self.apply.prints_manifests() {
            notes.push(NOT_PRESERVED.to_owned());
            return print_manifests(&[&manifest], &notes);
        }
        notes
            .iter()
            .filter(|note| !note.contains("kubectl apply"))
            .for_each(|note| print::kvctl_note(note));
        let wanted = kube::Object {
            json: kube::requests::replacement(&earlier, &present),
            warnings: Vec::new(),
        };
        let [before, after] = view::comparable([Some(&present), Some(&wanted)], Shown::default());
        let diff = line_diff(&before, &after);
        self.apply
            .rollback([&earlier, &present], target.plural(), &diff, &mut source, &decoder)
            .await
    }
}
