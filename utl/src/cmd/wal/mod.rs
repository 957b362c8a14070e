//! `wal verify`: checks that a member could start from the log in its data directory, without
//! starting it. `wal dump`: shows the log, entry by entry.
//!
//! The log is opened by the same code as in a member, on a disk that keeps all writes in memory,
//! and then read from its first entry to its last.

mod descriptions;

use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::LazyLock;

use base::text;
use clap::{Args, Subcommand, ValueHint};
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, SerializeOptions};
use serde::Serialize;
use store::LogId;
use store::entry::Entry;
use store::offline::undecodable_entry;

use crate::failure::Failure;
use crate::format::{Answer, Format, humanize_bytes};
use crate::member;
use crate::print::{self, Progress};

#[derive(Args, Debug)]
#[command(infer_subcommands = true)]
pub(crate) struct Wal {
    #[command(subcommand)]
    what: WalCommand,
}

#[derive(Subcommand, Debug)]
enum WalCommand {
    Verify(Verify),
    Dump(Dump),
}

impl Wal {
    pub(super) fn run(self, write_out: &str) -> Result<(), Failure> {
        match self.what {
            WalCommand::Verify(verify) => verify.run(write_out),
            WalCommand::Dump(dump) => dump.run(write_out),
        }
    }
}

/// Reads the whole WAL and verifies its checksums, without changing it
///
/// The member must be stopped. The next start truncates an unfinished write at the end of the WAL,
/// which was not acknowledged.
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  kvutl wal verify default.kvd
  kvutl wal verify default.kvd -w table")]
struct Verify {
    /// kvd's --data-dir
    #[arg(value_hint = ValueHint::DirPath)]
    data_dir: PathBuf,
}

impl Verify {
    fn run(self, write_out: &str) -> Result<(), Failure> {
        let format = Format::parse(write_out)?;
        let dir = member::open(&self.data_dir)?;
        let log = member::log(&dir)?;
        let mut answer = VerifyAnswer {
            first_index: log.purged().index + 1,
            last_index: log.last().index,
            last_term: log.last().term,
            unfinished_bytes: log.recovered.cut_bytes,
            ..VerifyAnswer::default()
        };
        let progress = Progress::of_unknown_length(format!("reading {}", dir.wal().display()));
        log.read::<Failure>(1, u64::MAX, |_, payload| {
            answer.entries += 1;
            answer.bytes += payload.len() as u64;
            Ok(ControlFlow::Continue(()))
        })?;
        drop(progress);
        print::data(&match format {
            Format::Simple => answer.line(),
            _ => format.render(&answer)?,
        })
    }
}

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct VerifyAnswer {
    first_index: u64,
    last_index: u64,
    last_term: u64,
    entries: u64,
    bytes: u64,
    unfinished_bytes: u64,
}

impl VerifyAnswer {
    fn line(&self) -> String {
        let Self { first_index, last_index, last_term, entries, unfinished_bytes, .. } = self;
        let size = humanize_bytes(self.bytes);
        let which = match entries {
            0 => format!("no entries behind {last_index}"),
            _ => format!("{entries} entries, {first_index} to {last_index}, {size}"),
        };
        format!("sound: {which}, last term {last_term}, {unfinished_bytes} unfinished bytes\n")
    }
}

impl Answer for VerifyAnswer {
    fn cells(&self) -> Vec<(&'static str, String)> {
        vec![
            ("FIRST INDEX", self.first_index.to_string()),
            ("LAST INDEX", self.last_index.to_string()),
            ("LAST TERM", self.last_term.to_string()),
            ("ENTRIES", self.entries.to_string()),
            ("SIZE", humanize_bytes(self.bytes)),
            ("UNFINISHED BYTES", self.unfinished_bytes.to_string()),
        ]
    }

    fn fields(&self) -> Vec<(&'static str, String)> {
        vec![
            ("FirstIndex", self.first_index.to_string()),
            ("LastIndex", self.last_index.to_string()),
            ("LastTerm", self.last_term.to_string()),
            ("Entries", self.entries.to_string()),
            ("Bytes", self.bytes.to_string()),
            ("UnfinishedBytes", self.unfinished_bytes.to_string()),
        ]
    }
}

/// Size of the parts in which the output is written.
const PART_BYTES: usize = 64 << 10;

/// Shows the entries of the WAL, one per line: index, term, kind and content
///
/// The member must be stopped. Passwords and tokens are never shown, and of values only the length,
/// unless --values is given. With -w json each line is an object, in which keys and values are
/// base64. The last entries may not be committed: a leader may still replace those that no majority
/// has.
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  kvutl wal dump default.kvd --from 1200
  kvutl wal dump default.kvd --prefix /registry/leases/ -w json")]
struct Dump {
    /// kvd's --data-dir
    #[arg(value_hint = ValueHint::DirPath)]
    data_dir: PathBuf,
    /// Index of the first entry to show
    #[arg(long, value_name = "INDEX", default_value_t = 1, hide_default_value = true, value_parser = text::parse_integer::<u64>)]
    from: u64,
    /// Index of the last entry to show
    #[arg(long, value_name = "INDEX", default_value_t = u64::MAX, hide_default_value = true, value_parser = text::parse_integer::<u64>)]
    to: u64,
    /// Show only commands that put or delete keys with this prefix; lease revocations name no keys
    /// and are left out
    #[arg(long, value_name = "KEY")]
    prefix: Option<String>,
    /// Show values as well
    #[arg(long)]
    values: bool,
}

impl Dump {
    fn run(self, write_out: &str) -> Result<(), Failure> {
        let format = Format::parse(write_out)?.require_one_of(&[Format::Simple, Format::Json])?;
        let dir = member::open(&self.data_dir)?;
        let log = member::log(&dir)?;
        let mut text = String::new();
        let read = log.read(self.from, self.to, |id, payload| {
            let entry = Entry::decode(payload).map_err(|what| undecodable_entry(id, &what))?;
            if self.matches_prefix(&entry) {
                text += &self.line(id, entry, format);
                text.push('\n');
            }
            match text.len() < PART_BYTES {
                true => Ok(ControlFlow::Continue(())),
                false => print::part(&std::mem::take(&mut text)),
            }
        });
        // Prints also the entries before one that cannot be decoded.
        print::data(&text)?;
        read
    }

    fn matches_prefix(&self, entry: &Entry) -> bool {
        let Some(prefix) = &self.prefix else { return true };
        matches!(entry, Entry::Command(command) if descriptions::writes_prefix(command, prefix.as_bytes()))
    }

    fn line(&self, id: LogId, entry: Entry, format: Format) -> String {
        let (kind, what) = match &entry {
            Entry::Blank => ("blank", String::new()),
            Entry::Membership(membership) => ("membership", descriptions::membership(membership)),
            Entry::Command(command) => descriptions::describe_command(command, self.values),
        };
        if format != Format::Json {
            return text::printable(format!("{} {} {kind} {what}", id.index, id.term).trim_end());
        }
        let content = match entry {
            Entry::Blank => None,
            Entry::Membership(membership) => Some(json("kvd.internal.Membership", &membership)),
            Entry::Command(mut command) => {
                descriptions::redact(&mut command, self.values);
                Some(json("kvd.internal.Command", &*command))
            }
        };
        let line = Line { index: id.index, term: id.term, kind, content };
        serde_json::to_string(&line).expect("numbers and texts are always JSON")
    }
}

#[derive(Serialize)]
struct Line {
    index: u64,
    term: u64,
    kind: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    content: Option<serde_json::Value>,
}

static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(proto::DESCRIPTORS).expect("what the build compiled can be read")
});

/// Returns a message as JSON, with the names of its `.proto` file. Numbers are numbers, as in
/// etcd's JSON.
fn json(kind: &str, message: &impl Message) -> serde_json::Value {
    const OPTIONS: SerializeOptions =
        SerializeOptions::new().use_proto_field_name(true).stringify_64_bit_integers(false);
    let kind = POOL.get_message_by_name(kind).expect("the message was compiled");
    let message = DynamicMessage::decode(kind, &message.encode_to_vec()[..]);
    let message = message.expect("what was encoded just now can be read");
    message
        .serialize_with_options(serde_json::value::Serializer, &OPTIONS)
        .expect("a message is always JSON")
}
