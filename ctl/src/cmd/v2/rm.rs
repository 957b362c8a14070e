//! `rm` and `rmdir`: remove a key, an empty directory, or a directory with its contents.

use std::ffi::OsString;

use base::suggest::kvctl;
use clap::Args;
use proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{Compare, DeleteRangeRequest, DeleteRangeResponse, TxnResponse};

use super::{ABOUT_DIRECTORIES, are_absent, compare, count, single_key, transact};
use crate::cmd::int;
use crate::failure::{Exit, Failure};
use crate::format::{Answer, AnswerKind, printable};
use crate::keys::{Keys, after, bytes};
use crate::operations::delete_confirmation::{DeleteConfirmation, DeletePreview, PreDeleteStep};
use crate::operations::key_tree::directory;
use crate::operations::undo;
use crate::options::GlobalArgs;
use crate::print;
use crate::session::Session;

#[derive(Args, Debug)]
#[command(
    after_help = "Prints the number of deleted keys. On a terminal, deleting more than three must
be confirmed.

Examples:
  kvctl rm /app/name
  kvctl rm -r /app --dry-run"
)]
pub(crate) struct Rm {
    /// The key, or a directory
    name: OsString,
    /// Remove an empty directory, too
    #[arg(long)]
    dir: bool,
    /// Remove the key and all keys below it
    #[arg(short, long)]
    recursive: bool,
    /// Remove the key only if it has this value
    #[arg(long, value_name = "VALUE")]
    with_value: Option<OsString>,
    /// Remove the key only if it was last modified at this revision
    #[arg(long, value_name = "REV", value_parser = int)]
    with_index: Option<i64>,
    #[command(flatten)]
    confirmation: DeleteConfirmation,
}

#[derive(Args, Debug)]
#[command(after_help = ABOUT_DIRECTORIES)]
pub(crate) struct Rmdir {
    /// The directory, with or without a slash at its end
    name: OsString,
    #[command(flatten)]
    confirmation: DeleteConfirmation,
}

/// Extent of a removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Extent {
    Key,
    EmptyDirectory,
    Everything,
}

impl Rmdir {
    pub(crate) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        remove(globals, bytes(&self.name), Extent::EmptyDirectory, Vec::new(), self.confirmation)
            .await
    }
}

impl Rm {
    pub(crate) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let key = bytes(&self.name);
        let is = |value| compare(single_key(key), CompareResult::Equal, value);
        let value = self.with_value.as_deref().map(|value| TargetUnion::Value(bytes(value).into()));
        let index = self.with_index.filter(|index| *index != 0).map(TargetUnion::ModRevision);
        let conditions = value.into_iter().chain(index).map(is).collect();
        let extent = match (self.recursive, self.dir) {
            (true, _) => Extent::Everything,
            (false, true) => Extent::EmptyDirectory,
            (false, false) => Extent::Key,
        };
        remove(globals, key, extent, conditions, self.confirmation).await
    }
}

async fn remove(
    globals: &GlobalArgs,
    key: &[u8],
    extent: Extent,
    mut conditions: Vec<Compare>,
    confirmation: DeleteConfirmation,
) -> Result<(), Failure> {
    let dir = directory(key);
    if matches!(key, [] | b"/") {
        let message =
            "the root directory cannot be removed; 'kvctl del --prefix' deletes keys by prefix";
        return Err(Failure::bad_arguments(message));
    }
    let options = globals.resolve()?;
    let style = options.style;
    style.check(AnswerKind::Keys)?;
    let mut session = Session::open(options).await?;
    let is_conditional = !conditions.is_empty();
    let preview = match extent {
        Extent::Key => vec![single_key(key)],
        Extent::EmptyDirectory => {
            let inside = Keys { key: after(&dir), range_end: Keys::below(&dir).range_end };
            conditions.push(are_absent(inside));
            vec![single_key(key.strip_suffix(b"/").unwrap_or(key)), single_key(&dir)]
        }
        Extent::Everything => {
            vec![single_key(key.strip_suffix(b"/").unwrap_or(key)), Keys::below(&dir)]
        }
    };
    let is_dry_run = confirmation.before() == PreDeleteStep::PreviewOnly;
    if !is_dry_run && !confirmation.allows(&mut session, &preview).await? {
        return Ok(());
    }
    let to_request = |keys: Keys| match is_dry_run {
        true => Request::RequestRange(DeletePreview::preview_request(keys)),
        false => {
            let Keys { key, range_end } = keys;
            Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false })
        }
    };
    let done =
        transact(&mut session, conditions, preview.into_iter().map(to_request).collect()).await?;
    let (deleted, found) = deletion_result(&done);
    let why = match extent {
        _ if found.count > 0 => return print::line(&found.describe("would delete")),
        _ if deleted > 0 => {
            let response =
                DeleteRangeResponse { header: done.header, deleted, ..Default::default() };
            print::answer(style, &Answer::Delete(&response))?;
            let revision = response.header.map_or(0, |header| header.revision);
            undo::print_hint(&session, revision, single_key(key), None).await;
            return Ok(());
        }
        _ if !done.succeeded && is_conditional => "it does not match --with-value or --with-index",
        Extent::EmptyDirectory if !done.succeeded => {
            "it is not empty; 'kvctl rm -r' removes it and its contents"
        }
        Extent::Key if count(&mut session, Keys::below(&dir)).await? > 0 => {
            "it is a directory; pass -r to remove it and its contents"
        }
        _ => &format!("there is no such key; see '{}'", kvctl("ls")),
    };
    Err(Failure::new(Exit::Error, format!("cannot remove {}: {why}", printable(key))))
}

/// Returns the number of deleted keys, and the keys that a dry run found.
fn deletion_result(done: &TxnResponse) -> (i64, DeletePreview) {
    let (mut deleted, mut found) = (0, DeletePreview::default());
    for answer in &done.responses {
        match &answer.response {
            Some(Response::ResponseDeleteRange(delete)) => deleted += delete.deleted,
            Some(Response::ResponseRange(range)) => found.add(range),
            _ => {}
        }
    }
    (deleted, found)
}
