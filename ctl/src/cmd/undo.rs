//! `undo`: puts keys back as they were before some revisions, at a moment, or in a backup.

use std::ffi::OsString;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use clap::Args;

use crate::arguments::moment::{ABOUT_MOMENTS, When, after_revision};
use crate::arguments::revisions::parse_revisions;
use crate::failure::{Exit, Failure};
use crate::format::Style;
use crate::keys::{Keys, key_words};
use crate::operations::backup_file;
use crate::operations::delete_confirmation::confirm;
use crate::operations::history::HistoryReader;
use crate::operations::plan::{Action, Plan, count};
use crate::operations::prefix_hint;
use crate::operations::undo::{self, read_all, summary, targets_at, targets_before};
use crate::options::GlobalArgs;
use crate::session::Session;

#[derive(Args, Debug)]
#[command(
    override_usage = "kvctl undo [OPTIONS] <REVISIONS> [KEY]
       kvctl undo [OPTIONS] --to <MOMENT> <KEY>
       kvctl undo [OPTIONS] --from-backup <FILE> <KEY>",
    after_help = format!("Shows its plan and asks. The keys are written as new revisions, so watchers see
ordinary changes. A key that was changed since is left alone, and the exit code
is 1. A key whose lease has ended is left out. After an interruption, the same
command does the rest.

{ABOUT_MOMENTS}

Examples:
  kvctl undo 48930                            one revision of 'kvctl history'
  kvctl undo 48930-48935,48940 --prefix /app/  several, for some of their keys
  kvctl undo --prefix /app/ --to 14:30        all changes since then
  kvctl undo --prefix /app/ --from-backup kvd.db --dry-run")
)]
pub(crate) struct Undo {
    /// The revisions, and the key
    #[arg(value_name = "REVISIONS [KEY]", hide = true)]
    args: Vec<OsString>,
    /// All keys with this prefix
    #[arg(long)]
    prefix: bool,
    /// Reset the keys to their state at this moment, deleting newer ones
    #[arg(long, value_name = "MOMENT", value_parser = When::parse_past)]
    to: Option<When>,
    /// Reset the keys to their state in this snapshot file, deleting others
    #[arg(long, value_name = "FILE", conflicts_with = "to")]
    from_backup: Option<PathBuf>,
    /// Also overwrite keys that were changed since
    #[arg(long)]
    force: bool,
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
    /// Show the whole plan, and change nothing
    #[arg(long)]
    dry_run: bool,
}

impl Undo {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let (revisions, key) = self.revisions_and_key()?;
        let keys = Keys::or_all(key, self.prefix)?;
        let options = globals.resolve()?;
        let style = options.style;
        style.is_json()?;
        let session = &mut Session::open(options).await?;
        let targets = match (self.to, &self.from_backup) {
            (Some(to), _) => targets_at(&mut HistoryReader::new(session), keys.clone(), to).await?,
            (_, Some(file)) => {
                let wanted = backup_file::read_keys(file, &keys)?;
                undo::targets_of_backup(wanted, read_all(session, keys.clone()).await?)
            }
            _ => targets_before(&mut HistoryReader::new(session), &keys, &revisions).await?,
        };
        let mut plan = Plan::new(session, targets, self.force).await?;
        // With --yes, nobody reads the values before they are written, and they would end up in logs.
        if (self.dry_run || !self.yes) && !style.is_json()? {
            plan.print_values(self.dry_run);
        }
        let mut changed = print_plan(&plan, style, self.dry_run)?;
        plan.check_quota(session).await?;
        if plan.targets.is_empty() {
            self.suggest_prefix(session, &keys, &revisions).await;
        }
        if self.dry_run {
            return Ok(());
        }
        if plan.writes().next().is_some() {
            if !self.yes {
                confirm(
                    session,
                    "Do this",
                    "nothing was changed; answer y, or pass --yes, to undo",
                )
                .await?;
            }
            let applied = plan.apply(session).await;
            undo::print_result(&plan, key.map(|key| key_words(key, self.prefix)));
            applied.map_err(|failure| failure.followed_by("the same command does the rest"))?;
            if !plan.targets.is_empty() {
                changed += print_plan(&plan, style, true)?;
            }
        }
        match changed {
            0 => Ok(()),
            _ => Err(Failure::new(
                Exit::Error,
                format!("left alone: {} changed since; --force overwrites that", count(changed)),
            )),
        }
    }

    async fn suggest_prefix(
        &self,
        session: &mut Session,
        keys: &Keys,
        revisions: &[RangeInclusive<i64>],
    ) {
        if let Some(to) = self.to {
            prefix_hint::if_changed(session, keys, to.at(), None).await;
        } else if let Some((first, last)) = revisions.first().zip(revisions.last()) {
            let from = after_revision(first.start() - 1);
            prefix_hint::if_changed(session, keys, from, Some(after_revision(*last.end()))).await;
        } else if let Some((file, longer)) = self.from_backup.as_ref().zip(prefix_hint::longer_keys(keys))
            // A pipe cannot be read a second time.
            && file.is_file()
            && backup_file::read_keys(file, &longer).is_ok_and(|found| !found.is_empty())
        {
            prefix_hint::print(keys);
        }
    }

    fn revisions_and_key(&self) -> Result<(Vec<RangeInclusive<i64>>, Option<&OsString>), Failure> {
        let problem = match (&self.args[..], self.to.is_some() || self.from_backup.is_some()) {
            ([key], true) => return Ok((Vec::new(), Some(key))),
            (_, true) => {
                "with --to or --from-backup, undo takes one key or prefix; --prefix '' names all keys"
            }
            ([_], false) if self.prefix => {
                "undo needs revisions, --to or --from-backup beside the prefix"
            }
            ([revisions, key @ ..], false) if key.len() < 2 => {
                match revisions.to_str().and_then(parse_revisions) {
                    Some(revisions) => return Ok((revisions, key.first())),
                    None => {
                        "undo takes revisions such as 48930 or 48930-48935,48940; for a key, add --to"
                    }
                }
            }
            _ => {
                "undo needs a revision, or a key with --to or --from-backup; see 'kvctl undo --help'"
            }
        };
        Err(Failure::bad_arguments(problem))
    }
}

/// Returns the number of keys that were changed since.
fn print_plan(plan: &Plan, style: Style, is_whole: bool) -> Result<usize, Failure> {
    let steps = plan.steps();
    plan.print(style, is_whole, &summary(&steps))?;
    Ok(steps.iter().filter(|(action, _)| *action == Action::ChangedSince).count())
}
