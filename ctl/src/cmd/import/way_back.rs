//! How to take an import back: with `undo`, or else by importing a file with the old values.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use base::suggest::kvctl;
use base::text::{shell_word, without_errno};
use proto::KeyValue;
use proto::kvdpb::ChangesRequest;

use crate::arguments::moment::after_revision;
use crate::arguments::revisions::revision_words;
use crate::failure::{Exit, Failure};
use crate::format::key_file;
use crate::keys::{Keys, key_words};
use crate::operations::history::{ChangePages, HistoryReader, is_among};
use crate::operations::plan::{Plan, count};
use crate::operations::undo;
use crate::print;
use crate::session::Session;

pub(super) struct WayBack {
    /// The command for `undo` names it, because the user may not be allowed to read other keys.
    prefix: Vec<u8>,
    has_history: bool,
    /// The versions that the import overwrites, and the file that has them.
    replaced: Vec<KeyValue>,
    file: Option<PathBuf>,
}

impl WayBack {
    /// Without a history, this saves the old values before the first write, so that no interruption can lose them.
    pub(super) async fn prepare(session: &mut Session, plan: &Plan) -> Result<Self, Failure> {
        let prefix = common_prefix(plan);
        let has_history =
            HistoryReader::new(session).resolve(&Keys::below(&prefix), None).await.is_ok();
        let replaced = plan.writes().filter_map(|it| it.present.clone()).collect();

        let mut way_back = Self { prefix, has_history, replaced, file: None };
        if !has_history && !way_back.replaced.is_empty() {
            let path = way_back.save().map_err(unsaved)?;
            print::note(&format!("Saved the old values in {}.", path.display()));
        }
        Ok(way_back)
    }

    /// Says what was written, and how to take it back.
    pub(super) async fn print(
        mut self,
        session: &mut Session,
        applied: &Plan,
    ) -> Result<(), Failure> {
        let Some(&last) = applied.revisions.last() else { return Ok(()) };
        if self.has_history && !self.is_excluded(session, last).await {
            undo::print_result(applied, Some(key_words(OsStr::from_bytes(&self.prefix), true)));
            return Ok(());
        }

        let keys = count(applied.written_keys);
        print::note(&format!("Wrote {keys} in revision {}.", revision_words(&applied.revisions)));
        if self.replaced.is_empty() {
            print::note("Nothing was overwritten, so deleting the new keys takes this back.");
            return Ok(());
        }

        // A key that the import has skipped must not be reset either.
        let skipped: BTreeSet<&[u8]> = applied.targets.iter().map(|it| &it.key[..]).collect();
        self.replaced.retain(|kv| !skipped.contains(&kv.key[..]));
        let import = kvctl(format!("import {}", shell_word(self.save().map_err(unsaved)?)));
        print::note(&format!(
            "This restores the old values, even over later changes, and keeps new keys: {import}"
        ));
        Ok(())
    }

    /// True if `--history-exclude` covers an overwritten key. The history tells that only once it has left out a change.
    async fn is_excluded(&self, session: &mut Session, revision: i64) -> bool {
        let Keys { key, range_end } = Keys::below(&self.prefix);
        let after = Some(after_revision(revision - 1));
        let until = Some(after_revision(revision));
        let mut pages =
            ChangePages::new(ChangesRequest { key, range_end, after, until, ..Default::default() });
        pages.next(&mut HistoryReader::new(session).without_notes()).await.is_ok()
            && self.replaced.iter().any(|kv| is_among(&pages.left_out, &kv.key))
    }

    /// Creates or replaces the file, which only its owner can read.
    fn save(&mut self) -> io::Result<&Path> {
        let mut file =
            tempfile::Builder::new().prefix("kvctl-replaced-").suffix(".json").tempfile()?;
        let mut writer = key_file::Writer::default();
        for kv in &self.replaced {
            file.write_all(writer.entry(&kv.key, &kv.value).as_bytes())?;
        }
        file.write_all(writer.end().as_bytes())?;

        let path = self.file.get_or_insert_with(|| file.path().to_owned());
        file.persist(&path)?;
        Ok(path)
    }
}

/// Returns the prefix that all keys to write share.
fn common_prefix(plan: &Plan) -> Vec<u8> {
    let keys = plan.writes().map(|target| target.key.as_slice());
    let shared = keys.reduce(|prefix, key| {
        let length = prefix.iter().zip(key).take_while(|(one, other)| one == other).count();
        &prefix[..length]
    });
    // An argument cannot hold a zero byte.
    shared.unwrap_or_default().iter().copied().take_while(|byte| *byte != 0).collect()
}

fn unsaved(error: io::Error) -> Failure {
    let why = without_errno(&error);
    Failure::new(
        Exit::Error,
        format!("cannot save the old values: {why}; set TMPDIR to a writable directory"),
    )
}
