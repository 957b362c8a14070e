//! `backups`: lists the backups that members with `--backup-to` have made.

use std::cmp::Reverse;

use clap::Args;
use proto::kvdpb::{BackupTarget, ListBackupsRequest};

use crate::failure::Failure;
use crate::format::{Cell, Listing, RowStyle, printable};
use crate::options::GlobalArgs;
use crate::print;
use crate::session::{CallKind, Session};

#[derive(Args, Debug)]
#[command(
    after_help = "Shows what each member had in its directory after its last backup, newest first.
Each backup was checked when it was made. 'kvd restore' brings one back. Backups
of other clusters, such as the one before a restore, are not listed.

Examples:
  kvctl backups
  kvctl backups -w json | jq -r '.[0].file'"
)]
pub(crate) struct Backups {}

impl Backups {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let options = globals.resolve()?;
        let (style, is_json) = (options.style, options.style.is_json()?);
        let mut session = Session::open(options).await?;
        let call = session.call(CallKind::Read, |to| async move {
            to.backups().list(ListBackupsRequest {}).await
        });
        let targets = call.await?.targets;
        if targets.is_empty() {
            print::note(
                "No member has made a backup. The option --backup-to of kvd schedules them.",
            );
        }
        if !targets.is_empty()
            && targets.iter().all(|it| it.files.is_empty() && it.error.is_empty())
        {
            print::note("The first backup is not finished yet.");
        }
        for BackupTarget { member_name, directory, error, .. } in &targets {
            if !error.is_empty() {
                let text =
                    format!("The last backup of {member_name} to {directory} has failed: {error}");
                print::note(&printable(text.as_bytes()));
            }
        }
        print::listing(style, &listing(&targets, is_json))
    }
}

fn listing(targets: &[BackupTarget], is_json: bool) -> Listing {
    let mut files: Vec<_> = targets
        .iter()
        .flat_map(|target| target.files.iter().map(move |file| (target, file)))
        .collect();
    // Members that share a directory report the same files.
    files.sort_by_key(|(target, file)| (Reverse(file.time), &file.name, &target.directory));
    files.dedup_by_key(|(target, file)| (&file.name, &target.directory));
    let mut listing = Listing::new(&["time", "revision", "size", "member", "file"]);
    for (target, file) in files {
        let (day, second) = (text::day(file.time), file.time.rem_euclid(24 * 3600));
        let time =
            format!("{day} {:02}:{:02}:{:02} UTC", second / 3600, second / 60 % 60, second % 60);
        let cells = vec![
            if is_json { Cell::Count(file.time) } else { Cell::Text(time) },
            Cell::Count(file.revision),
            Cell::Bytes(file.bytes),
            Cell::Text(target.member_name.clone()),
            Cell::Text(format!("{}/{}", target.directory, file.name)),
        ];
        listing.push(RowStyle::Plain, cells);
    }
    listing
}
