//! `set`, `mk` and `update`: write a key. `mk` fails if it exists, `update` if it does not, and
//! `set` if it does not have the value or revision that the options name.

use std::ffi::OsString;

use clap::Args;
use proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{Compare, PutResponse, TxnResponse};

use super::{are_absent, are_present, compare, lease_above, put, single_key, transact};
use crate::arguments::stdin::read_stdin;
use crate::cmd::int;
use crate::failure::{Exit, Failure};
use crate::format::{Answer, AnswerKind, Format, printable};
use crate::keys::bytes;
use crate::operations::lease::{Ttl, with_lease};
use crate::options::GlobalArgs;
use crate::print;
use crate::session::Session;

#[derive(Args, Debug)]
#[command(
    override_usage = "kvctl set [OPTIONS] <KEY> [VALUE]",
    after_help = "Prints the value. Without VALUE it is read from standard input.

Examples:
  kvctl set /app/name value --ttl 60
  kvctl set /app/name new --swap-with-value old"
)]
pub(crate) struct Set {
    #[command(flatten)]
    pair: KeyValueArgs,
    /// Write the key only if it has this value
    #[arg(long, value_name = "VALUE")]
    swap_with_value: Option<OsString>,
    /// Write the key only if it was last modified at this revision
    #[arg(long, value_name = "REV", value_parser = int)]
    swap_with_index: Option<i64>,
}

#[derive(Args, Debug)]
#[command(
    override_usage = "kvctl mk [OPTIONS] <KEY> [VALUE]",
    after_help = "Prints the value. Without VALUE it is read from standard input."
)]
pub(crate) struct Mk {
    #[command(flatten)]
    pair: KeyValueArgs,
}

#[derive(Args, Debug)]
#[command(
    override_usage = "kvctl update [OPTIONS] <KEY> [VALUE]",
    after_help = "Prints the value. Without VALUE it is read from standard input."
)]
pub(crate) struct Update {
    #[command(flatten)]
    pair: KeyValueArgs,
}

#[derive(Args, Debug)]
struct KeyValueArgs {
    /// Key, and value
    #[arg(value_name = "KEY [VALUE]", hide = true)]
    args: Vec<OsString>,
    #[command(flatten)]
    ttl: Ttl,
}

impl Set {
    pub(crate) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let conditions = |key: &[u8]| {
            let is = |value| compare(single_key(key), CompareResult::Equal, value);
            let value = self.swap_with_value.as_deref();
            let value = value.map(|value| is(TargetUnion::Value(bytes(value).to_vec())));
            let index = self.swap_with_index.filter(|index| *index != 0);
            value
                .into_iter()
                .chain(index.map(|index| is(TargetUnion::ModRevision(index))))
                .collect()
        };
        let rejection_reason =
            "it does not match --swap-with-value or --swap-with-index; see 'kvctl get'";
        self.pair.write(globals, "set", conditions, rejection_reason).await
    }
}

impl Mk {
    pub(crate) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let conditions = |key: &[u8]| vec![are_absent(single_key(key))];
        let rejection_reason = "it exists already; 'kvctl set' or 'kvctl update' changes it";
        self.pair.write(globals, "make", conditions, rejection_reason).await
    }
}

impl Update {
    pub(crate) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let conditions = |key: &[u8]| vec![are_present(single_key(key))];
        let rejection_reason = "there is no such key; 'kvctl set' or 'kvctl mk' creates it";
        self.pair.write(globals, "update", conditions, rejection_reason).await
    }
}

impl KeyValueArgs {
    async fn write(
        &self,
        globals: &GlobalArgs,
        verb: &str,
        conditions: impl Fn(&[u8]) -> Vec<Compare>,
        rejection_reason: &str,
    ) -> Result<(), Failure> {
        let (key, value) = match self.args.as_slice() {
            [key] => (bytes(key), read_stdin()?),
            [key, value] => (bytes(key), bytes(value).to_vec()),
            _ => {
                return Err(Failure::bad_arguments("pass a key and its value, and nothing else"));
            }
        };
        let options = globals.resolve()?;
        let style = options.style;
        style.check(AnswerKind::Keys)?;
        let mut session = Session::open(options).await?;
        let write = async |session: &mut Session, lease| {
            let written = transact(session, conditions(key), vec![put(key, &value, lease)]).await?;
            match written.succeeded {
                true => Ok(written),
                false => {
                    let message = format!("cannot {verb} {}: {rejection_reason}", printable(key));
                    Err(Failure::new(Exit::Error, message))
                }
            }
        };
        let written = match (self.ttl.seconds(), self.ttl.ttl) {
            (Some(seconds), _) => with_lease(&mut session, seconds, write).await?,
            (None, Some(_)) => write(&mut session, 0).await?,
            (None, None) => {
                let lease = lease_above(&mut session, key).await?;
                write(&mut session, lease).await?
            }
        };
        match style.format {
            Format::Simple => print::data(&[value.as_slice(), b"\n"].concat()),
            _ => print::answer(style, &Answer::Put(&put_response(written))),
        }
    }
}

/// Returns the response as if the put had been sent without a transaction.
fn put_response(written: TxnResponse) -> PutResponse {
    let put = written.responses.into_iter().find_map(|answer| match answer.response {
        Some(Response::ResponsePut(put)) => Some(put),
        _ => None,
    });
    PutResponse { header: written.header, ..put.unwrap_or_default() }
}
