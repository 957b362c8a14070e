//! `history`: lists changes with their times and authors. `history purge` removes them.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use proto::kvdpb::{Change, ChangesRequest};

use crate::arguments::moment::{ABOUT_MOMENTS, When, after_revision};
use crate::failure::{Exit, Failure};
use crate::format::changes::{Row, Table, UNRELIABLE_MARK, json_line};
use crate::format::printable;
use crate::keys::{self, Keys};
use crate::operations::delete_confirmation::confirm;
use crate::operations::history::{ChangePages, HistoryReader, note_gaps};
use crate::options::GlobalArgs;
use crate::print;
use crate::session::Session;

/// Revisions that are listed without `--since` and `--limit`.
const DEFAULT_LIMIT: u64 = 100;
/// Pause of `--follow` between two requests.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Args, Debug)]
#[command(
    override_usage = "kvctl history [OPTIONS] [KEY]
       kvctl history purge [--prefix] [--before <MOMENT>] [--yes] [KEY]",
    after_help = format!("Without a key, it covers all keys. -w json prints one line per change to a key.
The exit code is 1 if some changes are missing from every member's history.

'history purge' removes the changes of a key or a prefix, or all before a
moment, from the history of all members. It does not change the keys.

{ABOUT_MOMENTS}

Examples:
  kvctl history --prefix /app/ --since 2h
  kvctl history /app/db/url --values        with a diff of each change
  kvctl history --by deploy --follow
  kvctl history purge /app/db/password      after the key was deleted or changed
  kvctl history purge --before yesterday")
)]
pub(crate) struct History {
    /// The key, after `purge` for a purge
    #[arg(value_name = "KEY", num_args = 0..=2, hide = true)]
    args: Vec<OsString>,
    /// All keys with this prefix
    #[arg(long)]
    prefix: bool,
    /// Only changes from this moment on
    #[arg(long, value_name = "MOMENT", value_parser = When::parse_past)]
    since: Option<When>,
    /// Only changes up to this moment
    #[arg(long, value_name = "MOMENT", value_parser = When::parse)]
    until: Option<When>,
    /// Only changes by this user, certificate name or address
    #[arg(long, value_name = "NAME")]
    by: Option<String>,
    /// Only the newest revisions (0: all) [default: 100, and all with --since]
    #[arg(long, value_name = "COUNT", value_parser = base::text::parse_integer::<u64>)]
    limit: Option<u64>,
    /// Show the values, as a diff if they are text
    #[arg(long)]
    values: bool,
    /// Go on with new changes
    #[arg(short, long, conflicts_with = "until")]
    follow: bool,
    /// For purge: only the changes before this moment
    #[arg(long, value_name = "MOMENT", value_parser = When::parse_past)]
    before: Option<When>,
    /// For purge: do not ask
    #[arg(short, long)]
    yes: bool,
}

impl History {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        match &self.args[..] {
            [purge, key @ ..] if purge == "purge" && key.len() < 2 => {
                self.purge(globals, key.first()).await
            }
            [_, _, ..] => {
                Err(Failure::bad_arguments("history takes one key; --prefix names several"))
            }
            _ if self.before.is_some() => {
                Err(Failure::bad_arguments("--before is for 'history purge'; a list takes --until"))
            }
            key => self.list(globals, Keys::or_all(key.first(), self.prefix)?).await,
        }
    }

    async fn list(
        &self,
        globals: &GlobalArgs,
        Keys { key, range_end }: Keys,
    ) -> Result<(), Failure> {
        let options = globals.resolve()?;
        let mut output = Output {
            is_json: options.style.is_json()?,
            with_values: self.values,
            ..Output::default()
        };
        let mut session = Session::open(options).await?;
        let reader = &mut HistoryReader::new(&mut session);
        let request = ChangesRequest {
            key,
            range_end,
            after: self.since.map(When::before),
            until: self.until.map(When::end),
            by: self.by.clone().unwrap_or_default(),
            with_values: self.values,
            ..ChangesRequest::default()
        };
        let mut pages =
            match self.limit.unwrap_or(if self.since.is_some() { 0 } else { DEFAULT_LIMIT }) {
                0 => output.print_all(reader, request.clone()).await?,
                limit => output.print_newest(reader, request.clone(), limit).await?,
            };
        let has_gap = note_gaps(&pages.gaps, self.since.is_some());
        if !output.has_printed && !self.follow && !has_gap && !reader.has_left_out() {
            let hint = match self.args.first().filter(|_| !self.prefix) {
                Some(_) => "; add --prefix for all keys that begin with this one",
                None => "",
            };
            print::kvctl_note(&format!("the history has no such changes{hint}"));
        }
        while let Some(revision) = pages.revision.filter(|_| self.follow) {
            tokio::time::sleep(FOLLOW_INTERVAL).await;
            let after = Some(after_revision(revision));
            pages = output.print_all(reader, ChangesRequest { after, ..request.clone() }).await?;
            note_gaps(&pages.gaps, true);
        }
        if has_gap { Err(Failure::already_reported(Exit::Error)) } else { Ok(()) }
    }

    async fn purge(&self, globals: &GlobalArgs, key: Option<&OsString>) -> Result<(), Failure> {
        let filters =
            [self.since.is_some(), self.until.is_some(), self.by.is_some(), self.limit.is_some()];
        if filters.contains(&true) || self.values || self.follow {
            return Err(Failure::bad_arguments(
                "history purge takes only a key, --prefix, --before and --yes",
            ));
        }
        let what = match key.map(|key| printable(keys::bytes(key))) {
            Some(key) if self.prefix => format!("the keys with the prefix {key:?}"),
            Some(key) => key,
            None if self.before.is_some() => "all keys".to_owned(),
            None => {
                return Err(Failure::bad_arguments(
                    "history purge needs a key, a prefix or --before",
                ));
            }
        };
        let keys = Keys::or_all(key, self.prefix)?;
        let mut session = Session::open(globals.resolve()?).await?;
        if !self.yes {
            let question = format!("This cannot be undone. Purge the history of {what}");
            confirm(
                &mut session,
                &question,
                "nothing was purged; answer y, or pass --yes, to purge",
            )
            .await?;
        }
        let revision =
            HistoryReader::new(&mut session).purge(keys, self.before.map(When::before)).await?;
        print::line(&format!("Purged the history of {what} up to revision {revision}."))?;
        print::note(
            "Members that are away do the same when they return. Backups still have the old values, and so \
             do the members' logs and snapshot files until they are replaced after a compaction.",
        );
        Ok(())
    }
}

#[derive(Default)]
struct Output {
    is_json: bool,
    with_values: bool,
    table: Table,
    /// The rows that are not printed yet. The last one may lack changes.
    rows: Vec<Row>,
    has_printed: bool,
    has_explained_mark: bool,
}

impl Output {
    async fn print_all(
        &mut self,
        reader: &mut HistoryReader<'_>,
        request: ChangesRequest,
    ) -> Result<ChangePages, Failure> {
        let mut pages = ChangePages::new(request);
        while let Some(changes) = pages.next(reader).await? {
            self.print(&changes, false)?;
        }
        self.print(&[], true).map(|()| pages)
    }

    async fn print_newest(
        &mut self,
        reader: &mut HistoryReader<'_>,
        request: ChangesRequest,
        limit: u64,
    ) -> Result<ChangePages, Failure> {
        let request =
            ChangesRequest { newest_first: true, limit: limit.saturating_add(1), ..request };
        let (mut pages, mut newest, mut revisions) =
            (ChangePages::new(request), Vec::<Change>::new(), 0);
        while revisions <= limit
            && let Some(changes) = pages.next(reader).await?
        {
            for change in changes {
                revisions +=
                    u64::from(newest.last().is_none_or(|last| last.revision != change.revision));
                newest.extend((revisions <= limit).then_some(change));
            }
        }
        newest.reverse();
        self.print(&newest, true)?;
        if revisions > limit {
            print::kvctl_note(&format!(
                "these are the newest {limit} revisions; --since or --limit lists older ones"
            ));
        }
        Ok(pages)
    }

    fn print(&mut self, changes: &[Change], are_last: bool) -> Result<(), Failure> {
        self.has_printed |= !changes.is_empty();
        if self.is_json {
            let lines = changes.iter().map(|change| json_line(change, self.with_values));
            return print::data(lines.collect::<Result<String, _>>()?.as_bytes());
        }
        for change in changes {
            if self.rows.last().is_none_or(|row| row.revision != change.revision) {
                self.rows.push(Row::new(change));
            }
            self.rows.last_mut().expect("it was added").add(change, self.with_values)?;
        }
        let complete = self.rows.len().saturating_sub(usize::from(!are_last));
        let rows: Vec<Row> = self.rows.drain(..complete).collect();
        print::data(self.table.render(&rows).as_bytes())?;
        if changes.iter().any(|it| it.is_time_unreliable)
            && !std::mem::replace(&mut self.has_explained_mark, true)
        {
            let mark = UNRELIABLE_MARK.trim();
            print::kvctl_note(&format!(
                "{mark} marks a time from a wrong clock; a search by time passes over it"
            ));
        }
        Ok(())
    }
}
