//! A temporary file that the user changes in an editor. Only its owner can read it, as it may hold a secret.

use std::cell::Cell;
use std::io::Write as _;

use base::text::without_errno;
use tempfile::NamedTempFile;
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};

use crate::failure::{Exit, Failure};
use crate::print;

pub(crate) struct Draft<'a> {
    file: NamedTempFile,
    original: &'a [u8],
    is_in_editor: Cell<bool>,
}

impl<'a> Draft<'a> {
    /// `suffix` lets the editor choose its syntax highlighting.
    pub(crate) fn new(original: &'a [u8], suffix: &str) -> Result<Self, Failure> {
        let unwritable = |error: std::io::Error| {
            let why = without_errno(&error);
            Failure::new(
                Exit::Error,
                format!("cannot write a file for the editor: {why}; set TMPDIR"),
            )
        };
        let file = tempfile::Builder::new().prefix("kvctl-").suffix(suffix).tempfile();
        let mut file = file.map_err(unwritable)?;
        file.write_all(original).map_err(unwritable)?;
        Ok(Self { file, original, is_in_editor: Cell::new(false) })
    }

    /// Runs the editor that the first of these variables names, or else vi. Returns what it has saved.
    pub(crate) async fn edit(&self, variables: &[&str]) -> Result<Vec<u8>, Failure> {
        let mut named = variables.iter().flat_map(std::env::var);
        let editor = named.find(|it| !it.is_empty()).unwrap_or_else(|| "vi".to_owned());
        // The trap keeps Ctrl-C from ending the shell, and the editor does not inherit it.
        let script = format!("trap : INT; {editor} \"$1\"");
        self.is_in_editor.set(true);
        let status =
            Command::new("sh").args(["-c", &script, "sh"]).arg(self.file.path()).status().await;
        self.is_in_editor.set(false);
        if !status.is_ok_and(|status| status.success()) {
            let message = format!(
                "the editor {editor} failed, and nothing was changed; set EDITOR to use another"
            );
            return Err(Failure::new(Exit::Error, message));
        }

        // By its path, because many editors replace the file.
        std::fs::read(self.file.path()).map_err(|error| {
            Failure::new(
                Exit::Error,
                format!("cannot read the edited file: {}", without_errno(&error)),
            )
        })
    }

    /// Runs `work`, which edits and stores the draft. While the editor runs, Ctrl-C is meant for the editor. At
    /// other times it is a failure, so that the caller can [keep](Self::keep) the file.
    pub(crate) async fn interruptible(
        &self,
        work: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        let Ok(mut interrupts) = signal(SignalKind::interrupt()) else { return work.await };
        let interrupted =
            async { while interrupts.recv().await.is_some() && self.is_in_editor.get() {} };
        tokio::select! {
            biased;
            () = interrupted => Err(Failure::new(Exit::Error, "interrupted")),
            result = work => result,
        }
    }

    /// Keeps the file after a failure, if the user has changed it.
    pub(crate) fn keep(self) {
        let is_changed = std::fs::read(self.file.path()).is_ok_and(|text| text != self.original);
        if is_changed && let Ok((_, path)) = self.file.keep() {
            print::kvctl_note(&format!("your text is kept in {}", path.display()));
        }
    }
}
