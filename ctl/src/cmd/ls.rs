//! `ls` and `tree`: show keys and directories with counts and sizes.

use std::ffi::OsString;
use std::io::IsTerminal;

use base::suggest::kvctl;
use clap::Args;
use proto::etcdserverpb::RangeRequest;
use proto::kvdpb::PrefixesRequest;

use crate::failure::{Exit, Failure};
use crate::format::{Cell, Format, Listing, RowStyle, key_in_json, parse, printable};
use crate::keys::bytes;
use crate::operations::key_tree::{Entry, Tree as KeyTree, bytes_of, directory};
use crate::operations::usage::request_sums;
use crate::options::GlobalArgs;
use crate::print::{self, Progress, Unit};
use crate::session::Session;

#[derive(Args, Debug)]
#[command(
    override_usage = "kvctl ls [OPTIONS] [KEY]",
    after_help = "A directory is a common prefix of keys up to a slash: /app/ is one if the key
/app/name exists. On a terminal, ls also shows the number and the size of the
keys, as 'kvctl du' counts them. Piped, or with -r, it prints one name per line,
unless -w table or -w json is set.

Examples:
  kvctl ls                  the top level
  kvctl ls /registry
  kvctl ls -r /app | wc -l"
)]
pub(crate) struct Ls {
    /// Directory, or key
    #[arg(value_name = "KEY", hide = true)]
    name: Option<OsString>,
    /// List all keys below, not only the next level
    #[arg(short, long)]
    recursive: bool,
    #[command(flatten)]
    sizes: SizeArgs,
    // Flags of `ls` in etcdctl's v2 API. They have no effect, since `ls` always behaves so.
    #[arg(short = 'p', hide = true)]
    slash: bool,
    #[arg(long, hide = true)]
    sort: bool,
    #[arg(short, long, hide = true)]
    quorum: bool,
}

#[derive(Args, Debug)]
#[command(
    override_usage = "kvctl tree [OPTIONS] [KEY]",
    after_help = "SIZE is the size of the keys, as 'kvctl du' counts it.

Examples:
  kvctl tree /registry -L 2
  kvctl tree -L 0 /app        all levels"
)]
pub(crate) struct Tree {
    /// Directory
    #[arg(value_name = "KEY", hide = true)]
    name: Option<OsString>,
    /// Number of levels to show (0: all)
    #[arg(short = 'L', long, value_name = "LEVELS", default_value = "3", value_parser = base::text::parse_integer::<usize>)]
    level: usize,
    #[command(flatten)]
    sizes: SizeArgs,
}

#[derive(Args, Debug)]
struct SizeArgs {
    /// Read all values to compute the sizes that the server does not report (an etcd reports none)
    #[arg(short, long)]
    sizes: bool,
}

impl Ls {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let name = self.name.as_deref().map(bytes).unwrap_or_default().to_vec();
        let options = globals.resolve()?;
        let style = options.style;
        style.is_json()?;
        let mut session = Session::open(options).await?;
        let top = directory(&name);
        let own = if top == name { None } else { key(&mut session, &name).await? };
        let levels = if self.recursive { usize::MAX } else { 1 };
        let check = |keys: i64| match keys > 0 || own.is_some() || name.is_empty() {
            true => Ok(()),
            false => Err(not_found(&name)),
        };
        let are_names = self.recursive || !std::io::stdout().is_terminal();
        if style.format == Format::Simple && are_names {
            print_names(own.as_slice())?;
            return check(print_tree_names(&mut session, &top, levels).await?);
        }
        let found = read_tree(&mut session, &top, levels, self.sizes.sizes).await?;
        check(found.entries()[0].keys)?;
        let shown: Vec<&Entry> = own.iter().chain(&found.entries()[1..]).collect();
        let name = |entry: &Entry| match style.format {
            Format::Json => key_in_json(&entry.key),
            _ => printable(&entry.key),
        };
        print::listing(style, &listing(&shown, name))
    }
}

impl Tree {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let name = self.name.as_deref().map(bytes).unwrap_or_default();
        let options = globals.resolve()?;
        let style = options.style;
        style.is_json()?;
        let mut session = Session::open(options).await?;
        let levels = if self.level == 0 { usize::MAX } else { self.level };
        let found = read_tree(&mut session, &directory(name), levels, self.sizes.sizes).await?;
        let found: Vec<&Entry> = found.entries().iter().collect();
        if found[0].keys == 0 && !name.is_empty() {
            return Err(not_found(name));
        }
        // Length of the key of each directory above the current entry.
        let mut above = Vec::new();
        let shown = |entry: &Entry| {
            above.truncate(entry.depth);
            let parent = above.last().copied().unwrap_or(0);
            above.push(entry.key.len());
            match style.format {
                // Programs need whole keys. For users the indentation shows the parent.
                Format::Json => key_in_json(&entry.key),
                _ if entry.key.is_empty() => ".".to_owned(),
                _ => format!("{}{}", "  ".repeat(entry.depth), printable(&entry.key[parent..])),
            }
        };
        print::listing(style, &listing(&found, shown))
    }
}

fn not_found(name: &[u8]) -> Failure {
    let name = printable(name);
    let message = format!("there is no key {name}, and none below it; see '{}'", kvctl("ls"));
    Failure::new(Exit::Error, message)
}

/// Returns the entry of the key itself, if it exists.
async fn key(session: &mut Session, key: &[u8]) -> Result<Option<Entry>, Failure> {
    let request = RangeRequest { key: key.to_vec(), ..RangeRequest::default() };
    let range = session.range(request).await?;
    let Some(kv) = range.kvs.first().map(parse).transpose()? else { return Ok(None) };
    let bytes = Some(bytes_of(&kv));
    Ok(Some(Entry { key: key.to_vec(), keys: 1, bytes, ..Entry::default() }))
}

/// Prints names as they are read, and returns the number of keys.
async fn print_tree_names(
    session: &mut Session,
    top: &[u8],
    levels: usize,
) -> Result<i64, Failure> {
    let mut found = KeyTree::new(top, levels, false);
    while found.read_page(session).await? {
        print_names(&found.take_new())?;
    }
    Ok(found.entries()[0].keys)
}

fn print_names(entries: &[Entry]) -> Result<(), Failure> {
    print::names(entries.iter().map(|entry| &entry.key[..]))
}

/// Reads all entries, with sizes if the server keeps sums of them or if `sizes` is set.
async fn read_tree(
    session: &mut Session,
    top: &[u8],
    levels: usize,
    sizes: bool,
) -> Result<KeyTree, Failure> {
    let depth = u32::try_from(levels).unwrap_or(u32::MAX);
    let request = PrefixesRequest { prefix: top.to_vec(), depth, ..PrefixesRequest::default() };
    let sums = request_sums(session, &request).await?;
    // If there are many prefixes, the server returns only the largest.
    let reads_values = sizes && sums.as_ref().is_none_or(|sums| sums.omitted > 0);
    let mut found = KeyTree::new(top, levels, reads_values);
    let mut progress = Progress::new("reading", Unit::Keys);
    while found.read_page(session).await? {
        let done = found.entries()[0].keys.unsigned_abs();
        progress.update(done, done + found.unread_keys());
    }
    if let Some(sums) = sums.filter(|_| !reads_values) {
        found.set_sizes(&sums);
    }
    Ok(found)
}

fn listing(entries: &[&Entry], mut name: impl FnMut(&Entry) -> String) -> Listing {
    let mut listing = Listing::new(&["keys", "size", "name"]);
    for entry in entries {
        let row_style = if entry.is_directory { RowStyle::Directory } else { RowStyle::Plain };
        let size = entry.bytes.map_or(Cell::Missing, Cell::Bytes);
        listing.push(row_style, vec![Cell::Count(entry.keys), size, Cell::Text(name(entry))]);
    }
    listing
}
