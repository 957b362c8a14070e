//! Says which moment `kvd restore` has reached, and decides whether that is good enough.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use base::text::{self, Zone};

use super::arguments::{Arguments, Goal};
use super::{confirm, print_line};
use crate::ops::backup::catalog::TOLERANCE;

pub(super) struct Reached {
    pub(super) revision: i64,
    /// The data is known to be current as of this Unix time. `None` for a snapshot file of another origin.
    pub(super) time_ms: Option<i64>,
    /// Reason why the log ends before the goal, although the target shows that it went on.
    pub(super) damage: Option<String>,
}

impl Reached {
    /// Fails, or asks in a terminal, if less than the goal is to be restored.
    pub(super) fn check(&self, arguments: &Arguments) -> anyhow::Result<()> {
        if let Some(time_ms) = self.time_ms {
            print_line(&format!("The data is as of {}.", in_both_zones(time_ms)));
        }
        match (&self.damage, arguments.goal) {
            (Some(why), _) => {
                self.refuse(&format!("the log cannot be read any further: {why}"), arguments)?
            }
            (None, Goal::Revision(wanted)) if self.revision < wanted => {
                self.refuse(&format!("there is no log up to revision {wanted}"), arguments)?;
            }
            (None, Goal::Time(period)) => {
                self.warn_if_before(period.last_ms.min(text::now_ms()), arguments.assumes_yes)?
            }
            (None, _) => {}
        }
        arguments.max_age.map_or(Ok(()), |limit| self.check_age(limit))
    }

    /// With `--yes`, this fails as it does in a script.
    fn refuse(&self, why: &str, arguments: &Arguments) -> anyhow::Result<()> {
        let revision = self.revision;
        if !arguments.assumes_yes
            && confirm(&format!("Warning: {why}.\nGo on with revision {revision}?")) == Some(true)
        {
            return Ok(());
        }
        bail!(
            "{why}. Nothing was changed. To restore as much as possible, give --revision {revision}"
        )
    }

    /// A script goes on, because it may want just the last backup before its time.
    fn warn_if_before(&self, wanted_ms: i64, assumes_yes: bool) -> anyhow::Result<()> {
        let missing = self.time_ms.map_or(0, |time_ms| wanted_ms / 1000 - time_ms / 1000);
        if missing > 0 {
            print_line(&format!(
                "Warning: that is {} older than --time. The backups have no WAL for that gap, so any \
                 writes made during it are missing.",
                text::humanize_duration(missing as u64)
            ));
            ensure!(
                assumes_yes || confirm("Go on with the older data?") != Some(false),
                "nothing was changed"
            );
        }
        Ok(())
    }

    fn check_age(&self, limit: Duration) -> anyhow::Result<()> {
        let time_ms = self.time_ms.context(
            "--max-age: the time of this backup is not known; give the directory of --backup-to, and check \
             the clocks of the members",
        )?;
        let age = (text::now_ms() - time_ms) / 1000;
        ensure!(
            age >= -TOLERANCE,
            "--max-age: the backups are from the future; check the clocks of this machine and of the members"
        );
        ensure!(
            age <= limit.as_secs() as i64,
            "the newest moment that can be restored is {} old, more than --max-age allows; kvctl backups \
             shows whether the members still write to this target",
            text::humanize_duration(age as u64)
        );
        Ok(())
    }
}

pub(super) fn in_both_zones(time_ms: i64) -> String {
    let [utc, local] = [Zone::Utc, Zone::Local].map(|zone| text::format_time(time_ms, zone));
    format!("{utc} (local time: {local})")
}
