//! `del`: deletes a key, a range or a prefix.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use proto::etcdserverpb::DeleteRangeRequest;

use crate::cmd::one_of;
use crate::failure::Failure;
use crate::format::{Answer, AnswerKind};
use crate::keys::{self, Keys, key_words};
use crate::operations::delete_confirmation::DeleteConfirmation;
use crate::operations::undo;
use crate::options::GlobalArgs;
use crate::session::{CallKind, Session};
use crate::{go, print};

/// Time to interrupt the deletion of a range without `--range`.
const RANGE_WARNING: Duration = Duration::from_secs(2);

#[derive(Args, Debug)]
#[command(
    override_usage = "kvctl del [OPTIONS] <KEY> [RANGE_END]",
    after_help = "On a terminal, deleting more than three keys must be confirmed, and the command
that undoes the deletion is printed.

Examples:
  kvctl del name
  kvctl del --prefix /app/ --prev-kv   also print the deleted keys
  kvctl del --prefix /app/ --dry-run   only show how many, and the first
  kvctl del --range a d                the keys a <= key < d"
)]
pub(crate) struct Del {
    /// Key, and the end of the range if it is one
    #[arg(value_name = "KEY [RANGE_END]", hide = true)]
    args: Vec<OsString>,
    /// Delete all keys with this prefix
    #[arg(long)]
    prefix: bool,
    /// Print the deleted keys and values
    #[arg(long)]
    prev_kv: bool,
    /// Delete all keys that are greater than or equal to this key
    #[arg(long)]
    from_key: bool,
    /// Delete the range up to RANGE_END without a warning and a delay
    #[arg(long)]
    range: bool,
    #[command(flatten)]
    confirmation: DeleteConfirmation,
}

impl Del {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let request = if self.confirmation.replaces_pause() {
            self.validated_request()?
        } else {
            self.request()?
        };
        let options = globals.resolve()?;
        let style = options.style;
        style.check(AnswerKind::Keys)?;
        let mut session = Session::open(options).await?;
        let keys = Keys { key: request.key.clone(), range_end: request.range_end.clone() };
        if !self.confirmation.allows(&mut session, std::slice::from_ref(&keys)).await? {
            return Ok(());
        }
        let response = session.call(CallKind::Write, |to| {
            let request = request.clone();
            async move { to.kv().delete_range(request).await }
        });
        let response = response.await?;
        print::answer(style, &Answer::Delete(&response))?;
        if let Some(header) = response.header.filter(|_| response.deleted > 0) {
            let is_range = self.from_key || self.args.len() > 1;
            let words = (!is_range).then(|| key_words(&self.args[0], self.prefix));
            undo::print_hint(&session, header.revision, keys, words).await;
        }
        Ok(())
    }

    fn validated_request(&self) -> Result<DeleteRangeRequest, Failure> {
        if self.args.is_empty() || self.args.len() > 2 {
            return Err(Failure::bad_arguments(
                "del command needs one argument as key and an optional argument as range_end; \
                 see 'kvctl del --help'",
            ));
        }
        one_of("--prefix", self.prefix, "--from-key", self.from_key)?;
        let keys = Keys::of(&self.args, self.prefix, self.from_key)?;
        Ok(DeleteRangeRequest { key: keys.key, range_end: keys.range_end, prev_kv: self.prev_kv })
    }

    /// Builds the request. Like etcdctl, warns and waits before a range without `--range`.
    pub(super) fn request(&self) -> Result<DeleteRangeRequest, Failure> {
        let request = self.validated_request()?;
        if let ([from, to], false) = (self.args.as_slice(), self.range) {
            let (from, to) = (go::quote(keys::bytes(from)), go::quote(keys::bytes(to)));
            print::note(&format!(
                "Warning: Keys between {from} and {to} will be deleted. Please interrupt the \
                 command within next 2 seconds to cancel. You can provide `--range` flag to avoid \
                 the delay."
            ));
            std::thread::sleep(RANGE_WARNING);
        }
        Ok(request)
    }
}
