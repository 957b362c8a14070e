//! `put`: writes a key, with a value from the command line or from standard input.

use std::ffi::OsString;

use clap::Args;
use proto::etcdserverpb::PutRequest;

use crate::arguments::stdin::{USAGE_ERROR, read_stdin};
use crate::failure::Failure;
use crate::format::{Answer, AnswerKind};
use crate::operations::lease::{Ttl, with_lease};
use crate::options::GlobalArgs;
use crate::session::{CallKind, Session};
use crate::{go, keys, print};

#[derive(Args, Debug)]
#[command(
    override_usage = "kvctl put [OPTIONS] <KEY> [VALUE]",
    after_help = "Without VALUE (and without --ignore-value) the value is read from standard
input. A VALUE that begins with '-' must come after '--'.

Examples:
  kvctl put name value
  kvctl put name < file
  kvctl put name value --ttl 5m     expires after five minutes
  kvctl put --prev-kv name value    also print the previous value
  kvctl put name -- -5"
)]
pub(crate) struct Put {
    /// Key, and value
    #[arg(value_name = "KEY [VALUE]", hide = true)]
    args: Vec<OsString>,
    /// Hexadecimal ID of the lease to attach the key to
    #[arg(long, default_value = "0", value_name = "ID", hide_default_value = true)]
    lease: String,
    /// Print the previous key and value
    #[arg(long)]
    prev_kv: bool,
    /// Keep the current value of the key
    #[arg(long)]
    ignore_value: bool,
    /// Keep the current lease of the key
    #[arg(long)]
    ignore_lease: bool,
    #[command(flatten)]
    ttl: Ttl,
}

impl Put {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let request = self.request(read_stdin)?;
        let seconds = self.ttl.seconds();
        if seconds.is_some() && (request.lease != 0 || request.ignore_lease) {
            return Err(Failure::bad_arguments(
                "--ttl grants a new lease; drop it, or drop --lease and --ignore-lease",
            ));
        }
        let options = globals.resolve()?;
        let style = options.style;
        style.check(AnswerKind::Keys)?;
        let mut session = Session::open(options).await?;
        let put = async |session: &mut Session, lease| {
            let request = PutRequest { lease, ..request.clone() };
            let response = session.call(CallKind::Write, |to| {
                let request = request.clone();
                async move {
                    to.check_size(&request)?;
                    to.kv().put(request).await
                }
            });
            response.await
        };
        let response = match seconds {
            Some(seconds) => with_lease(&mut session, seconds, put).await?,
            None => put(&mut session, request.lease).await?,
        };
        print::answer(style, &Answer::Put(&response))
    }

    /// Builds the request. `stdin` returns the value if the arguments have none.
    pub(super) fn request(
        &self,
        stdin: impl FnOnce() -> Result<Vec<u8>, Failure>,
    ) -> Result<PutRequest, Failure> {
        let Some(key) = self.args.first() else {
            return Err(Failure::bad_arguments(format!("{USAGE_ERROR}; see 'kvctl put --help'")));
        };
        let value = match self.args.get(1) {
            Some(_) if self.ignore_value => {
                return Err(Failure::bad_arguments(
                    "put command needs only 1 argument when 'ignore-value' is set; drop the value",
                ));
            }
            Some(value) => keys::bytes(value).to_vec(),
            None if self.ignore_value => Vec::new(),
            None => stdin()?,
        };
        if value.is_empty() && self.args.len() < 2 && !self.ignore_value {
            return Err(Failure::bad_arguments(format!("{USAGE_ERROR}; standard input was empty")));
        }
        let lease = go::parse_int(&self.lease, 16).map_err(|why| {
            Failure::bad_arguments(format!("bad lease ID ({why}), expecting ID in Hex"))
                .etcdctl(format!("bad lease ID (strconv.ParseInt: {why}), expecting ID in Hex"))
        })?;
        Ok(PutRequest {
            key: keys::bytes(key).to_vec(),
            value,
            lease,
            prev_kv: self.prev_kv,
            ignore_value: self.ignore_value,
            ignore_lease: self.ignore_lease,
        })
    }
}
