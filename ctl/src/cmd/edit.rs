//! `edit`: changes the value of a key in the user's editor.

use std::ffi::OsString;

use base::text::printable;
use clap::Args;
use proto::KeyValue;
use proto::etcdserverpb::RangeRequest;

use crate::failure::{Exit, Failure};
use crate::format::changes::as_text;
use crate::format::parse;
use crate::keys::{self, Keys, key_words};
use crate::operations::delete_confirmation::ask;
use crate::operations::draft::Draft;
use crate::operations::edit::{check_json, is_json, write_if_unchanged};
use crate::operations::kube::is_stored_object;
use crate::operations::undo;
use crate::options::GlobalArgs;
use crate::print;
use crate::session::Session;

/// Some editors add it to every file.
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

#[derive(Args, Debug)]
#[command(after_help = "Opens $EDITOR, or else $VISUAL or vi. The key keeps its lease, and a final
newline that the editor adds is dropped. If the key changes meanwhile, nothing
is written, and your text is kept in a file. A missing key is created.

Examples:
  kvctl edit /app/config
  EDITOR='code --wait' kvctl edit /app/config")]
pub(crate) struct Edit {
    /// The key
    #[arg(value_name = "KEY")]
    name: OsString,
    /// Save without asking even if the value is not valid JSON any more
    #[arg(short, long)]
    yes: bool,
}

impl Edit {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let session = &mut Session::open(globals.resolve()?).await?;
        let stored = self.read(session).await?;
        check_editable(&stored)?;

        let suffix = if is_json(&stored.value) { ".json" } else { ".txt" };
        let draft = Draft::new(&stored.value, suffix)?;
        draft.interruptible(self.edit(session, &stored, &draft)).await.inspect_err(|_| draft.keep())
    }

    /// A missing key has an empty value, and the revision 0.
    async fn read(&self, session: &mut Session) -> Result<KeyValue, Failure> {
        let key = keys::bytes(&self.name).to_vec();
        let found = session.range(RangeRequest { key, ..Default::default() }).await?;
        Ok(found.kvs.first().map(parse).transpose()?.unwrap_or_default())
    }

    async fn edit(
        &self,
        session: &mut Session,
        stored: &KeyValue,
        draft: &Draft<'_>,
    ) -> Result<(), Failure> {
        let value = self.new_value(&stored.value, draft).await?;
        if value == stored.value {
            print::kvctl_note("nothing was changed");
            return Ok(());
        }

        // The member may have failed during a long edit. A read moves on to another one, which a write cannot.
        self.read(session).await?;
        let key = keys::bytes(&self.name);
        let revision = write_if_unchanged(session, key, stored.mod_revision, Some(value)).await?;

        let verb = if stored.mod_revision == 0 { "Created" } else { "Changed" };
        print::line(&format!("{verb} {} in revision {revision}.", printable(key)))?;
        let keys = Keys { key: key.to_vec(), range_end: Vec::new() };
        undo::print_hint(session, revision, keys, Some(key_words(&self.name, false))).await;
        Ok(())
    }

    /// Runs the editor until its text is acceptable, or the user gives up.
    async fn new_value(&self, old: &[u8], draft: &Draft<'_>) -> Result<Vec<u8>, Failure> {
        loop {
            let saved = draft.edit(&["EDITOR", "VISUAL"]).await?;
            let saved = saved
                .strip_prefix(BYTE_ORDER_MARK)
                .filter(|_| !old.starts_with(BYTE_ORDER_MARK))
                .unwrap_or(&saved);
            let value = without_added_newline(old, saved).to_vec();
            let Err(invalid) = check_json(old, &value) else { return Ok(value) };

            print::kvctl_note(&format!("warning: {}", invalid.text()));
            if self.yes || ask("Save it anyway?").await? {
                return Ok(value);
            }
            if !ask("Edit it again?").await? {
                return Err(Failure::new(
                    Exit::Error,
                    "nothing was written; correct the JSON, or pass --yes",
                ));
            }
        }
    }
}

fn check_editable(stored: &KeyValue) -> Result<(), Failure> {
    let why = if is_stored_object(&stored.value) {
        "belongs to Kubernetes; change it with kubectl, or with 'kvctl kube edit'"
    } else if as_text(&stored.value).is_none() {
        "is not text, so an editor could damage it; 'kvctl put' reads any value from standard input"
    } else {
        return Ok(());
    };
    Err(Failure::new(Exit::Error, format!("the value of {} {why}", printable(&stored.key))))
}

/// Editors end the last line of a file, but most values have no final newline.
fn without_added_newline<'a>(old: &[u8], saved: &'a [u8]) -> &'a [u8] {
    match (old, saved) {
        ([.., b'\n'], _) => saved,
        ([.., b'\r'], [text @ .., b'\n']) | (_, [text @ .., b'\r', b'\n'] | [text @ .., b'\n']) => {
            text
        }
        _ => saved,
    }
}
