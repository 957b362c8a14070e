//! `make-mirror`: copies keys to another cluster, and then every change.
//!
//! The existing keys are read at one revision and put in transactions. A watch then continues from
//! the next revision. The changes of each revision have their own transaction at the destination,
//! in the order of the source. A lost connection on either side is opened again, since writing the
//! same changes twice is harmless.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use clap::{ArgAction, Args};
use client::transport::TlsOptions;
use proto::KeyValue;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
};
use proto::mvccpb::event::EventType;

use super::int;
use super::one_of;
use crate::failure::{Exit, Failure};
use crate::keys::Keys;
use crate::operations::lease::call_with_reconnect;
use crate::operations::watch_stream::{WatchUpdate, Watches};
use crate::options::{GlobalArgs, Login, Options, checked_tls};
use crate::print::{self, Progress, Unit};
use crate::session::Session;

/// Interval between two lines with the number of copied changes.
const TOTAL_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Args, Debug)]
#[command(
    override_usage = "kvctl make-mirror [OPTIONS] <DESTINATION>",
    after_help = "Runs until it is interrupted. Prints the number of copied changes every 30 s.
Leases are not copied: a key that expires at the source is then deleted at the
destination.

Examples:
  kvctl make-mirror new:2379
  kvctl make-mirror --prefix /app/ --dest-prefix /copy/ new:2379"
)]
pub(crate) struct MakeMirror {
    /// Endpoints of the other cluster, separated by commas
    #[arg(value_name = "DESTINATION", hide = true)]
    args: Vec<String>,
    /// Copy only keys with this prefix
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
    /// Copy only the changes from this revision on; 0 and 1 copy the existing keys, and then all
    /// later changes
    #[arg(long, default_value = "0", value_parser = int, hide_default_value = true)]
    rev: i64,
    /// Maximum number of operations in one transaction at the destination
    #[arg(long, default_value = "128", value_parser = count, value_name = "COUNT")]
    max_txn_ops: usize,
    /// Prefix that replaces --prefix at the destination
    #[arg(long, default_value = "", value_name = "PREFIX", hide_default_value = true)]
    dest_prefix: String,
    /// Remove --prefix from the keys at the destination
    #[arg(long)]
    no_dest_prefix: bool,
    #[command(flatten)]
    destination: Destination,
}

/// Connection options of the destination. The default is a server without TLS and users.
#[derive(Args, Debug)]
#[command(next_help_heading = "Destination")]
struct Destination {
    /// Client certificate (PEM) for the destination
    #[arg(long, default_value = "", value_name = "FILE", hide_default_value = true)]
    dest_cert: String,
    /// Private key (PEM) of that certificate
    #[arg(long, default_value = "", value_name = "FILE", hide_default_value = true)]
    dest_key: String,
    /// CA certificates (PEM) to verify the destination's certificate with
    #[arg(long, default_value = "", value_name = "FILE", hide_default_value = true)]
    dest_cacert: String,
    /// Connect without TLS unless the destination begins with https://
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_value = "true",
        default_missing_value = "true", value_parser = base::text::parse_bool, value_name = "BOOL")]
    dest_insecure_transport: bool,
    /// User name, or name:password; a missing password is prompted for
    #[arg(long, default_value = "", value_name = "NAME[:PASSWORD]", hide_default_value = true)]
    dest_user: String,
    /// Password of --dest-user
    #[arg(long, default_value = "", value_name = "PASSWORD", hide_default_value = true)]
    dest_password: String,
}

/// Parses a count. 0 means no limit, as in etcdctl.
fn count(text: &str) -> Result<usize, String> {
    match usize::try_from(int(text)?) {
        Ok(0) => Ok(usize::MAX),
        Ok(count) => Ok(count),
        Err(_) => Err("it cannot be negative".to_owned()),
    }
}

impl MakeMirror {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let [destination] = self.args.as_slice() else {
            return Err(Failure::bad_arguments(
                "make-mirror takes one destination argument; see 'kvctl make-mirror --help'",
            ));
        };
        let has_prefix = !self.dest_prefix.is_empty();
        one_of("--dest-prefix", has_prefix, "--no-dest-prefix", self.no_dest_prefix)?;
        let options = globals.resolve()?;
        let to = Session::open(self.destination.options(&options, destination)?).await?;
        let from = Session::open(options.clone()).await?;
        let new_prefix = match self.no_dest_prefix {
            false if self.dest_prefix.is_empty() => self.prefix.clone(),
            _ => self.dest_prefix.clone(),
        };
        let copied = Arc::new(AtomicU64::new(0));
        let total_printer = tokio::spawn(print_total(copied.clone()));
        let mut mirror = Mirror {
            keys: Keys::of(&[self.prefix.clone().into()], true, false)?,
            prefix_len: self.prefix.len(),
            new_prefix: new_prefix.into_bytes(),
            operations_max: self.max_txn_ops,
            to,
            copied,
        };
        let result = mirror.run(from, self.rev).await;
        total_printer.abort();
        result
    }
}

impl Destination {
    fn options(&self, options: &Options, endpoints: &str) -> Result<Options, Failure> {
        let file = |path: &String| (!path.is_empty()).then(|| path.into());
        let tls = TlsOptions {
            cacert: file(&self.dest_cacert),
            cert: file(&self.dest_cert),
            key: file(&self.dest_key),
            skip_verify: false,
            server_name: None,
            by_default: !self.dest_insecure_transport,
        };
        let login = match self.dest_user.as_str() {
            "" => None,
            user => {
                let password = Some(self.dest_password.clone());
                Some(Login::of(user.to_owned(), password, "Destination Password: ")?)
            }
        };
        Ok(Options {
            endpoints: endpoints
                .split(',')
                .map(|endpoint| client::transport::split_login(endpoint.trim()).0)
                .collect(),
            tls: checked_tls(tls, "dest-")?,
            login,
            token: None,
            ..options.clone()
        })
    }
}

async fn print_total(copied: Arc<AtomicU64>) {
    loop {
        tokio::time::sleep(TOTAL_INTERVAL).await;
        if !print::try_line(&copied.load(Ordering::Relaxed).to_string()) {
            return;
        }
    }
}

/// The keys to copy, and their destination.
struct Mirror {
    keys: Keys,
    /// Length of the prefix that is replaced.
    prefix_len: usize,
    /// The prefix at the destination.
    new_prefix: Vec<u8>,
    operations_max: usize,
    to: Session,
    copied: Arc<AtomicU64>,
}

/// Maximum number of keys in a page. Pages of large keys have fewer.
const PAGE_KEYS_MAX: i64 = 1000;
const FIRST_PAGE_KEYS: i64 = 100;
const PAGE_BYTES: usize = 4 << 20;
/// Maximum size of several puts in one request, below the 1.5 MiB that etcd accepts.
const BATCH_BYTES: usize = 1 << 20;

impl Mirror {
    /// Copies until an error that a retry does not solve.
    async fn run(&mut self, mut from: Session, revision: i64) -> Result<(), Failure> {
        let next = match revision {
            ..=1 => self.copy_all(&mut from).await? + 1,
            revision => revision,
        };
        let mut watches = Watches::new(from);
        watches.add(WatchCreateRequest {
            key: self.keys.key.clone(),
            range_end: self.keys.range_end.clone(),
            start_revision: next,
            ..WatchCreateRequest::default()
        });
        loop {
            for update in watches.next().await? {
                match update {
                    WatchUpdate::Events(_, batch) => {
                        self.copy_events(batch.events.unwrap_or_default()).await?;
                    }
                    WatchUpdate::Progress(_) => {}
                    WatchUpdate::Canceled(_, batch, reason) if batch.compact_revision > 0 => {
                        let message = format!(
                            "the source no longer has the changes before revision {} ({reason}); \
                             start again with an empty destination",
                            batch.compact_revision
                        );
                        return Err(Failure::new(Exit::Error, message).etcdctl(reason));
                    }
                    WatchUpdate::Canceled(_, _, reason) => {
                        return Err(Failure::server_error(Exit::Error, reason));
                    }
                }
            }
        }
    }

    /// Copies the existing keys, and returns the revision at which they were read.
    async fn copy_all(&mut self, from: &mut Session) -> Result<i64, Failure> {
        let mut request = RangeRequest {
            key: self.keys.key.clone(),
            range_end: self.keys.range_end.clone(),
            limit: FIRST_PAGE_KEYS,
            ..RangeRequest::default()
        };
        let mut progress = Progress::new("copying", Unit::Keys);
        let mut done = 0;
        loop {
            let page = call_with_reconnect(from, |to| {
                let request = request.clone();
                async move { to.kv().range(request).await }
            });
            let page = page.await?;
            if request.revision == 0 {
                request.revision = page.header.as_ref().map_or(0, |header| header.revision);
            }
            let mut puts = Vec::new();
            let mut bytes = 0;
            for kv in &page.kvs {
                let kv = kv.parse().map_err(unreadable)?;
                request.key = [&kv.key[..], &[0]].concat();
                bytes += kv.key.len() + kv.value.len();
                puts.push(self.put(kv));
            }
            done += page.kvs.len() as u64;
            self.write_in_batches(puts).await?;
            progress.update(
                done,
                done + page.count.unsigned_abs().saturating_sub(page.kvs.len() as u64),
            );
            if !page.more {
                return Ok(request.revision);
            }
            let fitting = PAGE_BYTES * page.kvs.len() / bytes.max(1);
            request.limit = i64::try_from(fitting).unwrap_or(PAGE_KEYS_MAX).clamp(1, PAGE_KEYS_MAX);
        }
    }

    fn put(&self, kv: KeyValue) -> Request {
        let key = self.rename(&kv.key);
        Request::RequestPut(PutRequest { key, value: kv.value.into(), ..PutRequest::default() })
    }

    fn rename(&self, key: &[u8]) -> Vec<u8> {
        [&self.new_prefix[..], &key[self.prefix_len..]].concat()
    }

    /// Copies events. The changes of one revision stay in one transaction unless they exceed
    /// --max-txn-ops.
    async fn copy_events(&mut self, events: Vec<proto::mvccpb::Event>) -> Result<(), Failure> {
        let mut operations = Vec::new();
        let mut revision = 0;
        for event in events {
            let kind = event.r#type();
            let kv = event.kv.unwrap_or_default().parse().map_err(unreadable)?;
            if kv.mod_revision != revision || operations.len() >= self.operations_max {
                self.write(std::mem::take(&mut operations)).await?;
            }
            revision = kv.mod_revision;
            operations.push(match kind {
                EventType::Put => self.put(kv),
                EventType::Delete => {
                    let key = self.rename(&kv.key);
                    let request = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
                    Request::RequestDeleteRange(request)
                }
            });
        }
        self.write(operations).await
    }

    async fn write_in_batches(&mut self, puts: Vec<Request>) -> Result<(), Failure> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        for put in puts {
            let size = match &put {
                Request::RequestPut(put) => put.key.len() + put.value.len(),
                _ => 0,
            };
            if bytes + size > BATCH_BYTES || batch.len() >= self.operations_max {
                self.write(std::mem::take(&mut batch)).await?;
                bytes = 0;
            }
            bytes += size;
            batch.push(put);
        }
        self.write(batch).await
    }

    /// Writes operations in one transaction. A single put is sent as a plain request, so that it
    /// may have the maximum size of a request.
    async fn write(&mut self, mut operations: Vec<Request>) -> Result<(), Failure> {
        let count = operations.len() as u64;
        let single = if count == 1 { operations.pop() } else { None };
        match single {
            _ if count == 0 => return Ok(()),
            Some(Request::RequestPut(put)) => {
                let put = call_with_reconnect(&mut self.to, |to| {
                    let put = put.clone();
                    async move {
                        to.check_size(&put)?;
                        to.kv().put(put).await
                    }
                });
                put.await?;
            }
            single => {
                operations.extend(single);
                let operation = |request| RequestOp { request: Some(request) };
                let success = operations.into_iter().map(operation).collect();
                let request = TxnRequest { success, ..TxnRequest::default() };
                let txn = call_with_reconnect(&mut self.to, |to| {
                    let request = request.clone();
                    async move {
                        to.check_size(&request)?;
                        to.kv().txn(request).await
                    }
                });
                txn.await?;
            }
        }
        self.copied.fetch_add(count, Ordering::Relaxed);
        Ok(())
    }
}

fn unreadable(error: impl std::fmt::Display) -> Failure {
    let message =
        format!("the source sent an invalid key-value pair: {error}; check that it is etcd or kvd");
    Failure::new(Exit::Error, message)
}
