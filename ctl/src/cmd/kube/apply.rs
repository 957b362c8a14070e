//! `--apply`: its options, its questions, and a rollback through the API server.

use std::io::IsTerminal as _;

use base::text::shell_word;
use clap::Args;
use kube::Object;
use kube::requests::{self, field_managers};

use super::api::{Address, Api};
use super::kubectl::Kubectl;
use super::show::name_of;
use super::{cluster, failed};
use crate::failure::Failure;
use crate::operations::delete_confirmation::confirm;
use crate::operations::kube::store::{Decoder, Source};
use crate::print;

#[derive(Args, Debug)]
pub(super) struct ApplyArgs {
    /// Make the change through kubectl, after showing the plan and asking
    #[arg(long)]
    apply: bool,
    /// With --apply: do not ask
    #[arg(short, long)]
    yes: bool,
    /// Show the whole plan of --apply, and change nothing
    #[arg(long)]
    pub(super) dry_run: bool,
    /// The command that runs kubectl, such as 'k3s kubectl'
    #[arg(long, value_name = "COMMAND", default_value = "kubectl", value_parser = Kubectl::parse)]
    kubectl: Kubectl,
}

impl ApplyArgs {
    pub(super) fn prints_manifests(&self) -> bool {
        !self.apply && !self.dry_run
    }

    /// Returns `--kubectl` after a blank if it was given, for a command that a message proposes.
    pub(super) fn words(&self) -> String {
        match self.kubectl.words().join(" ") {
            command if command == "kubectl" => String::new(),
            command => format!(" --kubectl {}", shell_word(command)),
        }
    }

    /// Fails unless kubectl reaches the cluster of this store.
    pub(super) async fn connect(
        &self,
        source: &mut Source,
        decoder: &Decoder,
    ) -> Result<Api<'_>, Failure> {
        self.kubectl.log_in().await.map_err(|why| failed(format!("{why}. Nothing was changed")))?;
        let mut api = Api::open(&self.kubectl).await;
        cluster::check(&mut api, source, decoder).await?;
        Ok(api)
    }

    /// Fails unless the user agrees. `outcome` says what a refusal has left undone.
    pub(super) async fn ask(
        &self,
        question: &str,
        outcome: &str,
        source: &mut Source,
    ) -> Result<(), Failure> {
        if self.yes {
            return Ok(());
        }
        confirm(source.session(), question, &format!("{outcome}; answer y, or pass --yes")).await
    }

    /// Like [`Self::ask`], but a user at a terminal may decline and go on.
    pub(super) async fn offer(
        &self,
        question: &str,
        outcome: &str,
        source: &mut Source,
    ) -> Result<bool, Failure> {
        match self.ask(question, outcome, source).await {
            Ok(()) => Ok(true),
            Err(_) if std::io::stdin().is_terminal() => {
                print::kvctl_note(outcome);
                Ok(false)
            }
            Err(unanswered) => Err(unanswered),
        }
    }

    /// `diff` shows the change.
    pub(super) async fn rollback(
        &self,
        [earlier, present]: [&Object; 2],
        plural: String,
        diff: &str,
        source: &mut Source,
        decoder: &Decoder,
    ) -> Result<(), Failure> {
        let name = name_of(present);
        let at = Address::of(present, &plural);
        print::data(diff.as_bytes())?;
        print::note(&format!("Would roll back {name}."));
        if self.dry_run {
            return Ok(());
        }
        let mut api = self.connect(source, decoder).await?;
        self.ask("Continue", "nothing was changed", source).await?;
        let replace = async {
            let live = api.get(&at).await?;
            // A controller changes the status all the time, which leaves the generation as it is.
            let version = ["/metadata/generation", "/metadata/resourceVersion"]
                .into_iter()
                .find(|it| live.json.pointer(it).is_some());
            let is_same =
                |pointer: &str| live.json.pointer(pointer) == present.json.pointer(pointer);
            if !is_same("/metadata/uid") || !version.is_some_and(is_same) {
                return Err("it has changed since the plan was made".to_owned());
            }
            api.replace(&at, &requests::replacement(earlier, &live)).await?;
            api.patch(&at, &field_managers(earlier, &[])).await
        };
        replace.await.map_err(|why| {
            failed(format!("cannot roll back {name}: {why}; you can run this again"))
        })?;
        print::note(&format!("Rolled back {name}."));
        Ok(())
    }
}
