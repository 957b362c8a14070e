//! `lock`: holds a lock until a signal arrives, or while a program runs.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::process::{ExitStatus, Stdio};

use clap::Args;
use proto::etcdserverpb::RangeRequest;
use proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest};

use super::int;
use crate::failure::{Exit, Failure};
use crate::format::{Answer, AnswerKind};
use crate::operations::lease::{LeaseSession, Signals, interrupted};
use crate::options::GlobalArgs;
use crate::session::{CallKind, Session};
use crate::{go, print};

#[derive(Args, Debug)]
#[command(
    override_usage = "kvctl lock [OPTIONS] <NAME> [PROGRAM [ARGS]...]",
    after_help = "Without a program, the lock's key is printed, and the lock is held until SIGINT
or SIGTERM. With a program, the lock is held while it runs. The program gets
ETCD_LOCK_KEY and ETCD_LOCK_REV in its environment, and its exit code becomes
kvctl's. Options of the program come after '--'.

Examples:
  kvctl lock backup
  kvctl lock backup -- tar -cf backup.tar data"
)]
pub(crate) struct Lock {
    /// Name of the lock, and a program to run while it is held
    #[arg(value_name = "NAME [PROGRAM [ARGS]...]", hide = true)]
    args: Vec<OsString>,
    /// Seconds until the lock expires if it is not renewed
    #[arg(long, default_value = "10", value_parser = int)]
    ttl: i64,
}

impl Lock {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let [name, program @ ..] = self.args.as_slice() else {
            return Err(Failure::bad_arguments(
                "lock takes a lock name argument and an optional command to execute",
            ));
        };
        let options = globals.resolve()?;
        let style = options.style;
        style.check(AnswerKind::Keys)?;
        let mut signals = Signals::new()?;
        // Zero and negative values mean the default, as in etcdctl.
        let ttl = if self.ttl > 0 { self.ttl } else { DEFAULT_TTL };
        let (mut lease_session, mut session) = LeaseSession::begin(options, ttl).await?;
        let name = name.clone().into_vec();
        let lock_response = acquire(&mut lease_session, &mut session, &mut signals, name).await?;

        if let [program, args @ ..] = program {
            let run_result = run(&mut lease_session, program, args, &lock_response).await;
            let unlocked = unlock(&mut session, lock_response.key).await;
            return run_result.and(unlocked);
        }
        let request = RangeRequest { key: lock_response.key.clone(), ..RangeRequest::default() };
        let range = session.range(request).await?;
        if range.kvs.is_empty() {
            return Err(Failure::server_error(Exit::Error, "lock lost on init"));
        }
        print::answer(style, &Answer::Get(&range))?;
        match lease_session.run_while_alive(signals.next()).await? {
            Some(()) => unlock(&mut session, lock_response.key).await,
            None => Err(Failure::server_error(Exit::Error, "session expired")),
        }
    }
}

/// TTL of the session in seconds, if `--ttl` is not positive.
const DEFAULT_TTL: i64 = 60;

async fn acquire(
    lease_session: &mut LeaseSession,
    session: &mut Session,
    signals: &mut Signals,
    name: Vec<u8>,
) -> Result<LockResponse, Failure> {
    let lock = lease_session.wait_in_queue(session, |to, lease| {
        let request = LockRequest { name: name.clone(), lease };
        async move { to.lock().lock(request).await }
    });
    let locked = tokio::select! {
        locked = lock => Some(locked?),
        () = signals.next() => None,
    };
    let Some(locked) = locked else {
        let key = [&name[..], format!("/{:x}", lease_session.lease).as_bytes()].concat();
        signals.clean_up(unlock(session, key)).await;
        return Err(interrupted());
    };
    locked.ok_or_else(|| Failure::server_error(Exit::Error, "mutex: session is expired"))
}

async fn unlock(session: &mut Session, key: Vec<u8>) -> Result<(), Failure> {
    let request = UnlockRequest { key };
    let call = session.call(CallKind::Release, |to| {
        let request = request.clone();
        async move { to.lock().unlock(request).await }
    });
    call.await.map(drop)
}

/// Runs the program. Like etcdctl, does not stop it when the lease is lost.
async fn run(
    lease_session: &mut LeaseSession,
    program: &OsString,
    args: &[OsString],
    lock_response: &LockResponse,
) -> Result<(), Failure> {
    let mut command = tokio::process::Command::new(program);
    command.args(args).stdin(Stdio::null());
    let revision = lock_response.header.as_ref().map_or(0, |header| header.revision).to_string();
    let key = OsString::from_vec(lock_response.key.clone());
    for (name, value) in [("ETCD_LOCK_KEY", key), ("ETCD_LOCK_REV", revision.into())] {
        // Variables of kvctl's own environment take precedence, as in etcdctl.
        if std::env::var_os(name).is_none() {
            command.env(name, value);
        }
    }
    let mut child = command.spawn().map_err(|error| {
        let program = program.to_string_lossy();
        Failure::new(Exit::Error, format!("cannot run {program:?}: {error}"))
            .etcdctl(go::start_error(&program, &error))
    })?;
    let wait_result = match lease_session.run_while_alive(child.wait()).await? {
        Some(wait_result) => wait_result,
        None => child.wait().await,
    };
    match wait_result {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(exit_failure(status)),
        Err(error) => {
            Err(Failure::new(Exit::Error, format!("cannot wait for the program: {error}")))
        }
    }
}

fn exit_failure(status: ExitStatus) -> Failure {
    // A program ended by a signal has no exit code: -1, of which a process keeps one byte.
    let code = status.code().unwrap_or(-1) as u8;
    Failure::server_error(Exit::Program(code), go::exit_message(status))
}
