//! `export`: prints the keys with a prefix, all at one revision, as a file for `import`.

use std::ffi::OsString;
use std::io::IsTerminal as _;
use std::path::PathBuf;

use clap::Args;
use proto::KeyValue;

use crate::arguments::moment::{ABOUT_MOMENTS, When, after_revision};
use crate::failure::{Exit, Failure, Kind};
use crate::format::{key_file, parse};
use crate::keys::{self, Keys};
use crate::operations::backup_file;
use crate::operations::history::HistoryReader;
use crate::operations::pages::Pages;
use crate::operations::plan::count;
use crate::options::GlobalArgs;
use crate::print::{self, Progress, Unit};
use crate::session::Session;

#[derive(Args, Debug)]
#[command(after_help = format!("Prints sorted JSON with one key on each line. Text stays readable, and anything
else is marked as base64. Keys with a lease are left out.

{ABOUT_MOMENTS}

Examples:
  kvctl export /app/ > app.json
  kvctl export /app/ --at 'yesterday 9:00' > app.json
  kvctl export '' --from-backup kvd.db > all.json"))]
pub(crate) struct Export {
    /// Prefix of the keys; '' names all
    #[arg(value_name = "PREFIX")]
    name: OsString,
    /// Accepted because other commands need it
    #[arg(long = "prefix", hide = true)]
    _prefix: bool,
    /// Export the keys as they were at this moment
    #[arg(long, value_name = "MOMENT", value_parser = When::parse_past)]
    at: Option<When>,
    /// Read a snapshot file of kvd or etcd instead of the cluster
    #[arg(long, value_name = "FILE", conflicts_with = "at")]
    from_backup: Option<PathBuf>,
}

#[derive(Default)]
struct Output {
    file: key_file::Writer,
    leased_keys: usize,
}

impl Export {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let keys = Keys::below(keys::bytes(&self.name));
        let mut output = Output::default();
        if let Some(path) = &self.from_backup {
            backup_file::read_keys(path, &keys)?.values().try_for_each(|kv| output.add(kv))?;
            return output.finish(&format!("from {}", path.display()));
        }

        let mut session = Session::open(globals.resolve()?).await?;
        let mut history = HistoryReader::new(&mut session);
        let revision = match self.at {
            None => 0,
            Some(When::Revision(revision)) => revision,
            Some(time) => history.resolve(&keys, Some(time.at())).await?,
        };
        let revision = output.add_range(&mut history, keys, revision).await?;
        output.finish(&format!("at revision {revision}"))?;

        if history.has_left_out() {
            return Err(Failure::new(
                Exit::Error,
                "the export may be incomplete; use --from-backup for the keys that the history leaves out",
            ));
        }
        Ok(())
    }
}

impl Output {
    /// Reads from the store, and continues in the history if the revision is compacted, even midway.
    /// `revision` is 0 for the present. Returns the revision that was read.
    async fn add_range(
        &mut self,
        history: &mut HistoryReader<'_>,
        mut rest: Keys,
        revision: i64,
    ) -> Result<i64, Failure> {
        let mut pages = Pages::with_values(rest.clone()).at(revision);
        let mut progress = Progress::new("exporting", Unit::Keys);
        loop {
            let page = match pages.next(history.session).await {
                Ok(Some(page)) => page,
                Ok(None) => return Ok(pages.revision()),
                Err(failure) if failure.kind == Kind::Compacted => break,
                Err(failure) => return Err(failure),
            };
            for kv in &page.kvs {
                let kv = parse(kv)?;
                self.add(&kv)?;
                rest.key = keys::after(&kv.key);
            }
            if !std::io::stdout().is_terminal() {
                let done = (self.file.keys + self.leased_keys) as u64;
                progress.update(done, done + pages.remaining);
            }
        }
        drop(progress);

        let revision = pages.revision();
        let range = history.range(rest, after_revision(revision), false);
        let range =
            print::while_waiting("reading the history", range).await.map_err(|failure| {
                Failure::new(
                    Exit::Error,
                    format!(
                        "the export is incomplete: revision {revision} is compacted, and {}",
                        failure.text()
                    ),
                )
            })?;
        range.kvs.iter().try_for_each(|kv| self.add(&parse(kv)?))?;
        Ok(revision)
    }

    fn add(&mut self, kv: &KeyValue) -> Result<(), Failure> {
        if kv.lease != 0 {
            self.leased_keys += 1;
            return Ok(());
        }
        print::data(self.file.entry(&kv.key, &kv.value).as_bytes())
    }

    fn finish(self, origin: &str) -> Result<(), Failure> {
        print::data(self.file.end().as_bytes())?;
        print::note(&format!("Exported {} {origin}.", count(self.file.keys)));
        if self.leased_keys > 0 {
            let keys = count(self.leased_keys);
            print::note(&format!(
                "Left out {keys} with a lease, which an import would make permanent."
            ));
        }
        Ok(())
    }
}
