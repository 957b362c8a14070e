//! Confirmation of deletions: the keys are counted and shown, and the user is asked.
//!
//! If standard input, output or error is no terminal, there is no question, so that scripts
//! continue as with etcdctl.

use std::io::{BufRead, IsTerminal};

use clap::Args;
use proto::etcdserverpb::{RangeRequest, RangeResponse, StatusRequest};

use crate::arguments::extensions::EXTENSION_HEADING;
use crate::failure::{Exit, Failure};
use crate::format::printable;
use crate::keys::Keys;
use crate::session::{CallKind, Session};
use crate::{print, program};

/// Maximum number of keys that a preview shows.
const SAMPLE_KEYS: i64 = 10;
/// Maximum number of keys that are deleted without a question, as in `rm -I`.
const UNCONFIRMED_KEYS_MAX: i64 = 3;

/// Options of commands that delete keys.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct DeleteConfirmation {
    /// Delete without a question, however many keys there are
    #[arg(short, long, help_heading = EXTENSION_HEADING)]
    yes: bool,
    #[command(flatten)]
    dry_run_args: DryRun,
}

/// Option of commands that can show their effects in advance.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct DryRun {
    /// Show what would happen, and change nothing
    #[arg(long, help_heading = EXTENSION_HEADING)]
    pub(crate) dry_run: bool,
}

/// Step before keys are deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PreDeleteStep {
    Nothing,
    /// Show the keys, and ask the user.
    Confirm,
    /// Show the keys, and delete nothing.
    PreviewOnly,
}

impl DeleteConfirmation {
    pub(crate) fn before(self) -> PreDeleteStep {
        let is_interactive = || {
            std::io::stdin().is_terminal()
                && std::io::stdout().is_terminal()
                && std::io::stderr().is_terminal()
        };
        match self.dry_run_args.dry_run {
            true => PreDeleteStep::PreviewOnly,
            false if self.yes || program::is_etcdctl() || !is_interactive() => {
                PreDeleteStep::Nothing
            }
            false => PreDeleteStep::Confirm,
        }
    }

    /// True if `--yes`, a preview or a question replaces etcdctl's pause before a range.
    pub(crate) fn replaces_pause(self) -> bool {
        self.yes || self.before() != PreDeleteStep::Nothing
    }

    /// Returns true if the keys may be deleted. Shows them and asks the user if necessary.
    pub(crate) async fn allows(
        self,
        session: &mut Session,
        keys: &[Keys],
    ) -> Result<bool, Failure> {
        let before = self.before();
        let is_one_key = keys.iter().all(|keys| keys.range_end.is_empty()) && keys.len() == 1;
        if before == PreDeleteStep::Nothing || (before == PreDeleteStep::Confirm && is_one_key) {
            return Ok(true);
        }
        match (DeletePreview::of(session, keys).await, before) {
            (Ok(preview), PreDeleteStep::PreviewOnly) => {
                print::line(&preview.describe("would delete"))?;
                return Ok(false);
            }
            (Ok(preview), _) if preview.count <= UNCONFIRMED_KEYS_MAX => {}
            (Ok(preview), _) => {
                print::note(&preview.describe("this deletes"));
                confirm_deletion(session).await?;
            }
            (Err(failure), PreDeleteStep::PreviewOnly) => return Err(failure),
            // A user may have permission to delete keys, and none to read them.
            (Err(failure), _) => {
                print::note(&format!(
                    "cannot count the keys that this deletes: {}",
                    failure.text()
                ));
                confirm_deletion(session).await?;
            }
        }
        Ok(true)
    }
}

/// Number of keys that a deletion removes, and the first of them.
#[derive(Debug, Default)]
pub(crate) struct DeletePreview {
    pub(crate) count: i64,
    pub(crate) sample: Vec<String>,
}

impl DeletePreview {
    async fn of(session: &mut Session, ranges: &[Keys]) -> Result<Self, Failure> {
        let mut all = Self::default();
        for keys in ranges {
            let request = Self::preview_request(keys.clone());
            all.add(&session.range(request).await?);
        }
        Ok(all)
    }

    /// Returns the request whose response is to be [added](Self::add).
    pub(crate) fn preview_request(Keys { key, range_end }: Keys) -> RangeRequest {
        let (limit, keys_only) = (SAMPLE_KEYS, true);
        RangeRequest { key, range_end, limit, keys_only, ..RangeRequest::default() }
    }

    pub(crate) fn add(&mut self, answer: &RangeResponse) {
        self.count += answer.count;
        let kvs = answer.kvs.iter().filter_map(|kv| kv.parse().ok());
        self.sample.extend(kvs.map(|kv| printable(&kv.key)));
        self.sample.truncate(SAMPLE_KEYS as usize);
    }

    pub(crate) fn new(keys: &[impl AsRef<[u8]>]) -> Self {
        let sample = keys.iter().take(SAMPLE_KEYS as usize).map(|key| printable(key.as_ref()));
        Self { count: keys.len() as i64, sample: sample.collect() }
    }

    /// Formats `would delete 12 keys:`, and a line for each of the first keys.
    pub(crate) fn describe(&self, action: &str) -> String {
        let of = |count| if count == 1 { "key" } else { "keys" };
        let mut text = match self.count {
            0 => return format!("{action} nothing: there are no such keys"),
            count => format!("{action} {count} {}:", of(count)),
        };
        for key in &self.sample {
            text = format!("{text}\n  {key}");
        }
        match self.count - self.sample.len() as i64 {
            0 => text,
            more => format!("{text}\n  and {more} more"),
        }
    }
}

async fn confirm_deletion(session: &mut Session) -> Result<(), Failure> {
    confirm(session, "Delete them", "nothing was deleted; answer y, or pass --yes, to delete").await
}

/// Returns true if the user answers yes. Without a terminal, nobody is asked.
pub(crate) async fn ask(question: &str) -> Result<bool, Failure> {
    if !std::io::stdin().is_terminal() {
        return Ok(false);
    }
    print::prompt(&format!("{question} [y/N] "))?;
    let line = tokio::task::spawn_blocking(|| std::io::stdin().lock().lines().next());
    let answer = line.await.ok().flatten().and_then(Result::ok).unwrap_or_default();
    Ok(["y", "yes"].contains(&answer.trim().to_lowercase().as_str()))
}

/// Asks the user, and fails with `refusal` unless the answer is yes. Without a terminal there is no answer.
pub(crate) async fn confirm(
    session: &mut Session,
    question: &str,
    refusal: &str,
) -> Result<(), Failure> {
    if !ask(&format!("{question} at {}?", session.endpoint())).await? {
        return Err(Failure::new(Exit::Error, refusal));
    }
    // The member may have failed while the user decided. This read is repeated at another endpoint,
    // which the deletion then uses; the deletion itself could not be repeated. Other errors are
    // ignored here, since the deletion reports them.
    let probe = session
        .call(CallKind::Read, |to| async move { to.maintenance().status(StatusRequest {}).await });
    let _ = probe.await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_preview_counts_and_lists_keys_to_delete() {
        assert_eq!(DeletePreview::new(&["a"]).describe("would delete"), "would delete 1 key:\n  a");
        let twelve: Vec<String> = (0..12).map(|n| format!("k{n}")).collect();
        let description = DeletePreview::new(&twelve).describe("this deletes");
        assert!(description.starts_with("this deletes 12 keys:\n  k0\n"), "{description}");
        assert!(description.ends_with("\n  k9\n  and 2 more"), "{description}");
        let none: [&str; 0] = [];
        assert_eq!(
            DeletePreview::new(&none).describe("would delete"),
            "would delete nothing: there are no such keys"
        );
    }
}
