//! `diff`: shows how keys differ between two moments.

use std::ffi::OsString;

use clap::Args;

use crate::arguments::moment::{ABOUT_MOMENTS, When};
use crate::failure::Failure;
use crate::format::changes::Versions;
use crate::keys::Keys;
use crate::operations::history::HistoryReader;
use crate::operations::plan::are_same;
use crate::operations::prefix_hint;
use crate::options::GlobalArgs;
use crate::print;
use crate::session::Session;

#[derive(Args, Debug)]
#[command(after_help = format!("Text values get a line diff. -w json prints a line for each key that differs.

{ABOUT_MOMENTS}

Examples:
  kvctl diff --prefix /app/ --from 14:00
  kvctl diff /app/config --from yesterday --to '2h ago'
  kvctl diff --from 48929 --to 48930"))]
pub(crate) struct Diff {
    /// The key [default: all keys]
    #[arg(value_name = "KEY")]
    name: Option<OsString>,
    /// All keys with this prefix
    #[arg(long)]
    prefix: bool,
    /// The earlier moment
    #[arg(long, value_name = "MOMENT", value_parser = When::parse_past)]
    from: When,
    /// The later moment [default: now]
    #[arg(long, value_name = "MOMENT", value_parser = When::parse_past)]
    to: Option<When>,
}

impl Diff {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let keys = Keys::or_all(self.name.as_ref(), self.prefix)?;
        let options = globals.resolve()?;
        let is_json = options.style.is_json()?;
        let mut session = Session::open(options).await?;
        let diff = HistoryReader::new(&mut session)
            .diff(keys.clone(), self.from.at(), self.to.map(When::at))
            .await?;
        if diff.keys.is_empty() {
            prefix_hint::if_changed(&mut session, &keys, self.from.at(), self.to.map(When::at))
                .await;
        }
        for key_diff in &diff.keys {
            let versions = Versions::of_diff(key_diff)?;
            if !are_same(&versions.before, &versions.after) {
                let text =
                    if is_json { format!("{}\n", versions.json(true)) } else { versions.diff() };
                print::data(text.as_bytes())?;
            }
        }
        Ok(())
    }
}
