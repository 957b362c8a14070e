//! `get`: reads a key, a range or a prefix, also filtered, sorted, or at an old revision.

use std::ffi::OsString;
use std::io::IsTerminal as _;

use bytes::Bytes;
use clap::Args;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::{RangeRequest, RangeResponse};
use proto::{EncodedKeyValue, KeyValue};

use crate::arguments::extensions::EXTENSION_HEADING;
use crate::arguments::moment::When;
use crate::cmd::{int, one_of};
use crate::failure::{Exit, Failure};
use crate::format::{Answer, AnswerKind, Format, Style, parse};
use crate::keys::Keys;
use crate::operations::history::HistoryReader;
use crate::operations::prefix_hint;
use crate::options::GlobalArgs;
use crate::session::Session;
use crate::{go, print, program};

#[derive(Args, Debug)]
#[command(
    override_usage = "kvctl get [OPTIONS] <KEY> [RANGE_END]",
    after_help = "Examples:
  kvctl get name                        one key
  kvctl get --prefix /app/ --keys-only  all keys below /app/
  kvctl get a d -w json                 the keys a <= key < d
  kvctl get name --rev 17               its value at revision 17
  kvctl get name --at '10m ago'         its value then, even if that is compacted"
)]
pub(crate) struct Get {
    /// Key, and the end of the range if it is one
    #[arg(value_name = "KEY [RANGE_END]", hide = true)]
    args: Vec<OsString>,
    /// Linearizable read (l), or the local data of one member (s)
    #[arg(long, default_value = "l", value_name = "L|S")]
    consistency: String,
    /// Sort order: ASCEND or DESCEND [default: ASCEND]
    #[arg(long)]
    order: Option<String>,
    /// Field to sort by: CREATE, KEY, MODIFY, VALUE or VERSION
    #[arg(long, value_name = "TARGET")]
    sort_by: Option<String>,
    /// Maximum number of results (0: all)
    #[arg(long, default_value = "0", value_parser = int, hide_default_value = true)]
    limit: i64,
    /// Get all keys with this prefix
    #[arg(long)]
    prefix: bool,
    /// Get all keys that are greater than or equal to this key
    #[arg(long)]
    from_key: bool,
    /// Read the keys as of this revision
    #[arg(long, default_value = "0", value_parser = int, hide_default_value = true)]
    rev: i64,
    /// Print keys without their values
    #[arg(long)]
    keys_only: bool,
    /// Get only the count (with -w fields)
    #[arg(long)]
    count_only: bool,
    /// Only write values when using the "simple" output format
    #[arg(long)]
    print_value_only: bool,
    /// Only keys created at this revision or later
    #[arg(long, default_value = "0", value_parser = int, value_name = "REV", hide_default_value = true)]
    min_create_rev: i64,
    /// Only keys created at this revision or before
    #[arg(long, default_value = "0", value_parser = int, value_name = "REV", hide_default_value = true)]
    max_create_rev: i64,
    /// Only keys last changed at this revision or later
    #[arg(long, default_value = "0", value_parser = int, value_name = "REV", hide_default_value = true)]
    min_mod_rev: i64,
    /// Only keys last changed at this revision or before
    #[arg(long, default_value = "0", value_parser = int, value_name = "REV", hide_default_value = true)]
    max_mod_rev: i64,
    /// Read the keys as a stream (kvd, and etcd from 3.7 on); -w simple prints them as they arrive,
    /// without holding all in memory
    #[arg(long)]
    stream: bool,
    /// Read the keys from the history, as they were at a time or a revision
    #[arg(long, value_name = "MOMENT", value_parser = When::parse_past, help_heading = EXTENSION_HEADING,
        conflicts_with_all = ["rev", "stream", "order", "sort_by", "min_create_rev", "max_create_rev", "min_mod_rev", "max_mod_rev"])]
    at: Option<When>,
}

impl Get {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let request = self.request()?;
        let options = globals.resolve()?;
        let style = self.style(options.style)?;
        let mut session = Session::open(options).await?;
        let keys = Keys { key: request.key.clone(), range_end: request.range_end.clone() };
        let shows_hints = std::io::stdout().is_terminal() && !program::is_etcdctl();
        if let Some(at) = self.at {
            let mut reader = HistoryReader::new(&mut session);
            let response = from_history(&mut reader, request, at).await?;
            print::answer(style, &Answer::Get(&response))?;
            if shows_hints && response.count == 0 {
                let revision = response.header.unwrap_or_default().revision;
                prefix_hint::if_in_history(reader.session, &keys, revision).await;
            }
            return if reader.has_left_out() {
                Err(Failure::already_reported(Exit::Error))
            } else {
                Ok(())
            };
        }
        if self.stream {
            return stream(&session, request, style).await;
        }
        let response = session.range(request).await?;
        print::answer(style, &Answer::Get(&response))?;
        if shows_hints && response.count == 0 {
            prefix_hint::if_stored(&mut session, &keys, self.rev.max(0)).await;
        }
        let is_object = |kv| parse(kv).is_ok_and(|kv| kube::is_object(&kv.value));
        if shows_hints && response.kvs.iter().any(is_object) {
            print::kvctl_note("'kvctl kube get' shows the objects of Kubernetes as YAML");
        }
        Ok(())
    }

    /// Checks the output format, since some flags are valid with one format only.
    fn style(&self, style: Style) -> Result<Style, Failure> {
        style.check(AnswerKind::Keys)?;
        if self.count_only && style.format != Format::Fields {
            return Err(Failure::bad_arguments(
                "--count-only is only for `--write-out=fields`; add -w fields",
            ));
        }
        if self.print_value_only && style.format != Format::Simple {
            return Err(Failure::bad_arguments(
                "print-value-only is only for `--write-out=simple`; drop --print-value-only or -w",
            ));
        }
        Ok(Style { value_only: self.print_value_only, ..style })
    }

    /// Builds the request. Checks the arguments in etcdctl's order.
    pub(super) fn request(&self) -> Result<RangeRequest, Failure> {
        if self.args.is_empty() {
            return Err(Failure::bad_arguments(
                "get command needs one argument as key and an optional argument as range_end; \
                 see 'kvctl get --help'",
            ));
        }
        one_of("--prefix", self.prefix, "--from-key", self.from_key)?;
        one_of("--keys-only", self.keys_only, "--count-only", self.count_only)?;
        let serializable = match self.consistency.as_str() {
            "l" => false,
            "s" => true,
            other => {
                return Err(bad_feature(format!(
                    "unknown consistency flag {}; pass l or s",
                    go::quote(other.as_bytes())
                )));
            }
        };
        let keys = Keys::of(&self.args, self.prefix, self.from_key)?;
        let sort_target = self.sort_target()?;
        bounds("CreateRev", self.min_create_rev, self.max_create_rev)?;
        bounds("ModRev", self.min_mod_rev, self.max_mod_rev)?;
        Ok(RangeRequest {
            key: keys.key,
            range_end: keys.range_end,
            limit: self.limit,
            revision: self.rev.max(0),
            sort_order: self.sort_order(sort_target)?.into(),
            sort_target: sort_target.into(),
            serializable,
            keys_only: self.keys_only,
            count_only: self.count_only,
            min_mod_revision: self.min_mod_rev.max(0),
            max_mod_revision: self.max_mod_rev.max(0),
            min_create_revision: self.min_create_rev.max(0),
            max_create_revision: self.max_create_rev.max(0),
        })
    }

    fn sort_order(&self, target: SortTarget) -> Result<SortOrder, Failure> {
        let order = self.order.as_deref().unwrap_or_default();
        match order.to_uppercase().as_str() {
            "" => Ok(SortOrder::None),
            // Keys are sorted in ascending order anyway. Go's client sends the same.
            "ASCEND" if target == SortTarget::Key => Ok(SortOrder::None),
            "ASCEND" => Ok(SortOrder::Ascend),
            "DESCEND" => Ok(SortOrder::Descend),
            _ => Err(bad_feature(format!("bad sort order {order}; pass ASCEND or DESCEND"))),
        }
    }

    fn sort_target(&self) -> Result<SortTarget, Failure> {
        let target = self.sort_by.as_deref().unwrap_or_default();
        match target.to_uppercase().as_str() {
            "" | "KEY" => Ok(SortTarget::Key),
            "CREATE" => Ok(SortTarget::Create),
            "MODIFY" => Ok(SortTarget::Mod),
            "VALUE" => Ok(SortTarget::Value),
            "VERSION" => Ok(SortTarget::Version),
            _ => Err(bad_feature(format!(
                "bad sort target {target}; pass CREATE, KEY, MODIFY, VALUE or VERSION"
            ))),
        }
    }
}

async fn from_history(
    reader: &mut HistoryReader<'_>,
    request: RangeRequest,
    at: When,
) -> Result<RangeResponse, Failure> {
    let RangeRequest { key, range_end, limit, keys_only, count_only, serializable, .. } = request;
    let mut response = reader.range(Keys { key, range_end }, at.at(), serializable).await?;
    if count_only {
        response.kvs.clear();
    } else if (1..response.count).contains(&limit) {
        response.kvs.truncate(limit as usize);
        response.more = true;
    }
    for kv in response.kvs.iter_mut().filter(|_| keys_only) {
        *kv = EncodedKeyValue::new(&KeyValue { value: Bytes::new(), ..parse(kv)? });
    }
    Ok(response)
}

/// Prints a range in the pieces that the server sends. Formats that enclose the whole result are
/// printed at the end.
async fn stream(session: &Session, request: RangeRequest, style: Style) -> Result<(), Failure> {
    let failed = |status| Failure::of_call(session.endpoint(), &status);
    let opened = session.connection().kv().range_stream(request).await;
    let mut pieces = opened.map_err(failed)?.into_inner();
    let mut whole = RangeResponse::default();
    while let Some(piece) = pieces.message().await.map_err(failed)? {
        let piece = piece.range_response.unwrap_or_default();
        if style.format == Format::Simple {
            print::answer(style, &Answer::Get(&piece))?;
            continue;
        }
        whole.kvs.extend(piece.kvs);
        // The values of the last piece apply to the whole range.
        (whole.header, whole.more, whole.count) = (piece.header, piece.more, piece.count);
    }
    match style.format {
        Format::Simple => Ok(()),
        _ => print::answer(style, &Answer::Get(&whole)),
    }
}

fn bounds(name: &str, min: i64, max: i64) -> Result<(), Failure> {
    if max > 0 && min > max {
        return Err(bad_feature(format!("getMin{name}(={min}) > getMax{name}(={max}); swap them")));
    }
    Ok(())
}

fn bad_feature(message: String) -> Failure {
    Failure::new(Exit::BadFeature, message)
}
