//! `backups`: lists the backups that members with `--backup-to` have made, and requests one.

use base::text::{self, Zone, printable};
use clap::{Args, Subcommand};
use proto::kvdpb::BackupTarget;

use crate::failure::Failure;
use crate::operations::backups::{add_stretches, create_at_any, forget, list, listing};
use crate::options::GlobalArgs;
use crate::print;
use crate::session::Session;

#[derive(Args, Debug)]
#[command(
    after_help = "Shows what each member had in its directory after its last backup, newest first.
Each backup was checked when it was made. 'kvd restore' brings one back. Backups
of other clusters, such as the one before a restore, are not listed. A note
shows the point-in-time recovery window; 'kvd restore DIR --list' shows all
ranges and gaps.

Examples:
  kvctl backups
  kvctl backups -w json | jq -r '.[0].file'
  kvctl backups now"
)]
pub(crate) struct Backups {
    #[command(subcommand)]
    command: Option<BackupsCommand>,
}

#[derive(Subcommand, Debug)]
enum BackupsCommand {
    /// Takes a backup now, and prints its details once it is verified
    #[command(
        after_help = "The endpoint takes the backup if it has --backup-to. Otherwise kvctl asks
another member that has it, at that member's client URLs. The command waits for
the result, unless --command-timeout is set. The exit code is 1 if the backup
has failed.

Examples:
  kvctl backups now && apt-get upgrade"
    )]
    Now,
    /// Dismisses warnings about ended backups or lost writes; deletes no files
    #[command(
        after_help = "Use this if you have turned off --backup-to on purpose, or if the cluster has
gone back in time and you want to keep its present data. The backups with the
lost writes then stay for at least another week.

Examples:
  kvctl backups forget"
    )]
    Forget,
}

impl Backups {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let options = globals.resolve()?;
        let (style, is_json) = (options.style, options.style.is_json()?);
        let mut session = Session::open(options.clone()).await?;
        let targets = match self.command {
            None => {
                let mut targets = list(&mut session).await?;
                add_stretches(&mut session, &mut targets).await;
                print_notes(&targets);
                targets
            }
            Some(BackupsCommand::Now) => vec![create_at_any(&mut session, &options).await?],
            Some(BackupsCommand::Forget) => return forget(&mut session).await,
        };
        print::listing(style, &listing(&targets, is_json))
    }
}

/// Says what can be restored, and why a list is empty or old.
fn print_notes(targets: &[BackupTarget]) {
    if targets.is_empty() {
        print::note("No member has made a backup. The option --backup-to of kvd schedules them.");
    }
    if !targets.is_empty() && targets.iter().all(|it| it.files.is_empty() && it.error.is_empty()) {
        print::note("The first backup is not finished yet.");
    }
    for BackupTarget { member_name, directory, error, log_from, log_until, .. } in targets {
        if *log_until != 0 {
            let [from, until] =
                [log_from, log_until].map(|time| text::format_time(time * 1000, Zone::Local));
            print::note(&printable(format!(
                "Any second from {from} to {until} can be restored from {directory} of {member_name}."
            )));
        }
        if !error.is_empty() {
            let text =
                format!("The last backup of {member_name} to {directory} has failed: {error}");
            print::note(&printable(text));
        }
    }
}
