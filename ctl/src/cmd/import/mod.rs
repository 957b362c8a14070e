//! `import`: writes the keys of a file that differ from those in the cluster.

mod way_back;

use std::fs::File;
use std::io::{self, BufReader, IsTerminal as _, Read};
use std::path::PathBuf;

use base::text;
use clap::Args;
use proto::KeyValue;

use self::way_back::WayBack;
use crate::arguments::stdin;
use crate::failure::{Exit, Failure};
use crate::format::key_file::{self, Contents, Limits};
use crate::operations::delete_confirmation::confirm;
use crate::operations::kube::is_stored_object;
use crate::operations::plan::{Plan, Target, count, read_present};
use crate::options::{GlobalArgs, Options};
use crate::print::{self, Progress, Unit};
use crate::session::Session;

/// Limits for a file, because all of its keys are in memory.
const FILE_BYTES_MAX: u64 = 1 << 30;
const KEYS_MAX: usize = 1_000_000;

const FORMATS: &str = r#"The file is the output of 'etcdctl get -w json', or JSON in one of these forms:
  [{"key": "/app/db", "value": "pi1"}, {"key": "/logo", "value_base64": "AP8="}]
  {"/app/db": "pi1", "/app/port": "5432"}"#;

#[derive(Args, Debug)]
#[command(
    after_help = format!("{FORMATS}

The limits are 1 GiB and a million keys. kvctl checks the whole file, shows what
differs, and asks. No key is deleted. A key that changes after the preview is
left alone, and the exit code is 1. After an interruption, run the import again.

Examples:
  kvctl import app.json --dry-run
  kvctl import app.json
  kvctl --context test export /app/ | kvctl --context prod import -")
)]
pub(crate) struct Import {
    /// The file, or - for standard input
    #[arg(value_name = "FILE", default_value = "-")]
    file: PathBuf,
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
    /// Show the whole plan, and change nothing
    #[arg(long)]
    dry_run: bool,
}

impl Import {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        // Opened first, so that a prompt for a password does not read from a piped file.
        let input = self.open().map_err(|error| self.unusable(&text::without_errno(&error)))?;
        let options = globals.resolve()?;
        let style = options.style;
        style.is_json()?;
        let contents = self.read(input, &options)?;

        let session = &mut Session::open(options).await?;
        let lacks_values = contents.lacks_values;
        let doubts = doubts(&contents);
        let mut plan = compare(session, contents).await?;
        if lacks_values && plan.writes().any(|target| target.present.is_some()) {
            return Err(self.unusable(
                "it has no values, as if written with --keys-only, and would empty existing keys",
            ));
        }
        // With --yes, nobody reads the values before they are written, and they would end up in logs.
        if (self.dry_run || !self.yes) && !style.is_json()? {
            plan.print_values(self.dry_run);
        }
        plan.print(style, self.dry_run, &summary(&plan))?;
        plan.check_quota(session).await?;
        for doubt in doubts {
            print::kvctl_note(&format!("warning: {doubt}"));
        }
        let has_object =
            |it: &Target| it.wanted.iter().chain(&it.present).any(|kv| is_stored_object(&kv.value));
        if plan.writes().any(has_object) {
            print::kvctl_note(
                "warning: this writes Kubernetes objects without the API server's checks; kubectl is safer",
            );
        }
        if self.dry_run || plan.writes().next().is_none() {
            return Ok(());
        }
        plan.check_largest_write(session).await?;
        if !self.yes {
            let refusal = "nothing was changed; answer y, or pass --yes, to import";
            confirm(session, "Import this", refusal).await?;
        }

        let way_back = WayBack::prepare(session, &plan).await?;
        let applied = plan.apply_interruptibly(session).await;
        way_back.print(session, &plan).await?;
        applied.map_err(|failure| {
            failure.followed_by("the import is incomplete, and can be repeated")
        })?;
        if plan.targets.is_empty() {
            return Ok(());
        }

        let keys = count(plan.targets.len());
        let summary =
            format!("Skipped {keys} that changed after the preview. Import again to overwrite.");
        plan.print(style, true, &summary)?;
        Err(Failure::already_reported(Exit::Error))
    }

    fn is_stdin(&self) -> bool {
        self.file.as_os_str() == "-"
    }

    fn open(&self) -> io::Result<Input> {
        let file = if self.is_stdin() { stdin::take()? } else { File::open(&self.file)? };
        Ok(Input {
            size: file.metadata()?.len(),
            file,
            position: 0,
            progress: Progress::new("reading", Unit::Bytes),
        })
    }

    fn read(&self, input: Input, options: &Options) -> Result<Contents, Failure> {
        if input.file.is_terminal() {
            print::kvctl_note("reading the keys from standard input; end them with Ctrl-D");
        }
        // By default, a client sends up to 2 MiB, and a server accepts 1.5 MiB.
        let limits = Limits { keys: KEYS_MAX, entry_bytes: options.request_bytes_max / 4 * 3 };
        let decoded = text::reader(BufReader::new(input))
            .map_err(|error| self.unusable(&text::without_errno(&error)))?;
        let contents = key_file::read(decoded, limits).map_err(|error| {
            if !error.is_io() {
                print::note(FORMATS);
            }
            self.unusable(&error.to_string())
        })?;

        if contents.leased_keys > 0 {
            let keys = count(contents.leased_keys);
            print::note(&format!("Left out {keys} with a lease, which would become permanent."));
        }
        Ok(contents)
    }

    fn unusable(&self, why: &str) -> Failure {
        let name =
            if self.is_stdin() { "standard input".into() } else { self.file.to_string_lossy() };
        Failure::new(
            Exit::InvalidInput,
            format!("cannot import {name}: {why}; nothing was written"),
        )
    }
}

/// A file or a pipe that shows its progress, and fails beyond [`FILE_BYTES_MAX`].
struct Input {
    file: File,
    /// 0 for a pipe.
    size: u64,
    position: u64,
    progress: Progress,
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.file.read(buffer)?;
        self.position += length as u64;
        if self.size.max(self.position) > FILE_BYTES_MAX {
            return Err(io::Error::other("it is larger than 1 GiB (split the file)"));
        }
        if self.size > 0 {
            self.progress.update(self.position, self.size);
        }
        Ok(length)
    }
}

/// Returns the plan that gives the keys the values of the file. A key that has a lease keeps it.
async fn compare(session: &mut Session, contents: Contents) -> Result<Plan, Failure> {
    let target = |(key, value)| {
        let wanted = Some(KeyValue { value, ..KeyValue::default() });
        Target { key, wanted, left: None, present: None }
    };
    let mut targets: Vec<Target> = contents.values.into_iter().map(target).collect();
    read_present(session, &mut targets).await?;

    for target in &mut targets {
        target.left.clone_from(&target.present);
        if let (Some(wanted), Some(present)) = (&mut target.wanted, &target.present) {
            wanted.lease = present.lease;
        }
    }
    Plan::new(session, targets, false).await
}

/// Returns the signs that the file does not mean what the user thinks.
fn doubts(contents: &Contents) -> Vec<String> {
    let mut doubts = Vec::new();
    if contents.is_partial {
        doubts.push("the file was written with --limit, and lacks some keys".to_owned());
    }
    if contents.lacks_values && !contents.values.is_empty() {
        doubts.push("the file has no values, as if written with --keys-only, so all its keys will be empty and permanent".to_owned());
    }
    if let Some(key) = &contents.undecoded {
        doubts.push(format!(
            "the entry {} looks like base64, but is imported as it is; only key_base64 and value_base64 are decoded",
            text::printable(key)
        ));
    }
    if contents.may_be_handwritten {
        doubts.push("the keys and values in \"kvs\" are decoded from base64; for plain text, give only the list".to_owned());
    }
    doubts
}

fn summary(plan: &Plan) -> String {
    let writes = plan.writes().count();
    let created = plan.writes().filter(|target| target.present.is_none()).count();
    let unchanged = plan.targets.len() - writes;
    match (writes, unchanged) {
        (0, 0) => "The file has no keys to import.".to_owned(),
        (0, _) => "The cluster already matches the file.".to_owned(),
        _ => format!(
            "This creates {}, changes {}, and leaves {unchanged} unchanged.",
            count(created),
            writes - created
        ),
    }
}
