//! `mkdir`, `setdir` and `updatedir`: write the keys that represent directories, and set their
//! lifetimes.

use std::ffi::OsString;

use base::suggest::kvctl;
use clap::Args;
use proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    LeaseTimeToLiveRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

use super::{
    ABOUT_DIRECTORIES, are_absent, are_present, compare, lease_above, put, single_key, transact,
};
use crate::failure::{Exit, Failure};
use crate::format::{parse, printable};
use crate::keys::{Keys, bytes};
use crate::operations::key_tree::directory;
use crate::operations::lease::{Ttl, grant, with_lease};
use crate::operations::pages::Pages;
use crate::options::GlobalArgs;
use crate::session::{CallKind, Session};

/// Keys that one transaction moves. etcd allows 128 operations, nested ones included.
const KEYS_PER_TXN: usize = 100;

#[derive(Args, Debug)]
#[command(after_help = ABOUT_DIRECTORIES)]
pub(crate) struct Dir {
    /// The directory, with or without a slash at its end
    name: OsString,
    #[command(flatten)]
    ttl: Ttl,
}

impl Dir {
    /// `mkdir`: fails if the directory exists.
    pub(crate) async fn make(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let dir = directory(bytes(&self.name));
        let mut session = Session::open(globals.resolve()?).await?;
        let write = async |session: &mut Session, lease| {
            let is_new = vec![are_absent(Keys::below(&dir))];
            match transact(session, is_new, vec![put(&dir, b"", lease)]).await?.succeeded {
                true => Ok(()),
                false => {
                    let message = format!(
                        "cannot create the directory {}: it exists already; see '{}'",
                        printable(&dir),
                        kvctl("ls")
                    );
                    Err(Failure::new(Exit::Error, message))
                }
            }
        };
        match self.ttl.seconds() {
            Some(seconds) => with_lease(&mut session, seconds, write).await,
            None => {
                let lease = lease_above(&mut session, &dir).await?;
                write(&mut session, lease).await
            }
        }
    }

    /// `setdir`, and `updatedir` if the directory must exist: sets the lifetime of the directory,
    /// and of the keys that share its old one. A prefix without a key for the directory has no
    /// lifetime to share.
    pub(crate) async fn set_lifetime(
        self,
        globals: &GlobalArgs,
        must_exist: bool,
    ) -> Result<(), Failure> {
        let dir = directory(bytes(&self.name));
        if matches!(&dir[..], [] | b"/") {
            let message = "the root directory cannot have a lifetime; pass a directory below it";
            return Err(Failure::bad_arguments(message));
        }
        let mut session = Session::open(globals.resolve()?).await?;
        let conditions = match must_exist {
            true => vec![are_present(Keys::below(&dir))],
            false => Vec::new(),
        };
        let marker = RangeRequest { key: dir.clone(), ..RangeRequest::default() };
        let found = transact(&mut session, conditions, vec![Request::RequestRange(marker)]).await?;
        if !found.succeeded {
            let dir = printable(&dir);
            let message = format!("there is no directory {dir}; 'kvctl mkdir' creates it");
            return Err(Failure::new(Exit::Error, message));
        }
        let marker = super::range_rows(&found).next().map(parse).transpose()?;
        let lease = match self.ttl.seconds() {
            Some(seconds) => grant(&mut session, seconds).await?,
            None => lease_above(&mut session, &dir).await?,
        };
        if let Some(old) = marker.map(|kv| kv.lease).filter(|old| *old != lease) {
            move_keys(&mut session, &dir, old, lease).await?;
        }
        // Written last, so that the command can be repeated after an interrupt.
        transact(&mut session, Vec::new(), vec![put(&dir, b"", lease)]).await.map(|_| ())
    }
}

/// Moves the keys in the directory from one lease to another. 0 stands for no lease.
async fn move_keys(
    session: &mut Session,
    dir: &[u8],
    from: i64,
    lease: i64,
) -> Result<(), Failure> {
    let mut keys = match from {
        0 => without_lease(session, dir).await?,
        lease => keys_of(session, lease).await?,
    };
    keys.retain(|key| key.starts_with(dir) && key != dir);
    // In batches, because the new lease is running already.
    for keys in keys.chunks(KEYS_PER_TXN) {
        let moves = keys.iter().map(|key| Request::RequestTxn(move_key(key, from, lease)));
        transact(session, Vec::new(), moves.collect()).await?;
    }
    Ok(())
}

/// Moves a key, unless it was deleted or got another lease meanwhile.
fn move_key(key: &[u8], from: i64, lease: i64) -> TxnRequest {
    let is_unchanged = compare(single_key(key), CompareResult::Equal, TargetUnion::Lease(from));
    let put = PutRequest { key: key.to_vec(), lease, ignore_value: true, ..PutRequest::default() };
    TxnRequest {
        compare: vec![are_present(single_key(key)), is_unchanged],
        success: vec![RequestOp { request: Some(Request::RequestPut(put)) }],
        failure: Vec::new(),
    }
}

async fn keys_of(session: &mut Session, lease: i64) -> Result<Vec<Vec<u8>>, Failure> {
    let request = LeaseTimeToLiveRequest { id: lease, keys: true };
    let call = session
        .call(CallKind::Read, |to| async move { to.lease().lease_time_to_live(request).await });
    Ok(call.await?.keys)
}

/// Returns the keys in the directory that have no lease.
async fn without_lease(session: &mut Session, dir: &[u8]) -> Result<Vec<Vec<u8>>, Failure> {
    let mut pages = Pages::of_names(Keys::below(dir));
    let mut found = Vec::new();
    while let Some(page) = pages.next(session).await? {
        for kv in &page.kvs {
            let kv = parse(kv)?;
            if kv.lease == 0 {
                found.push(kv.key.into());
            }
        }
    }
    Ok(found)
}
