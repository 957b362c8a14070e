//! `lease grant|revoke|timetolive|list|keep-alive`: manages leases, which delete their keys when
//! they expire.

use clap::{Args, Subcommand};
use proto::etcdserverpb as pb;

use crate::failure::{Exit, Failure};
use crate::format::{Answer, AnswerKind, Format, LeaseRevoked, LeaseTime, Style, lease_id};
use crate::operations::delete_confirmation::DryRun;
use crate::operations::dry_run;
use crate::operations::lease::{KeepAliveStream, keep_alive_until_end};
use crate::options::GlobalArgs;
use crate::session::{CallKind, Session};
use crate::{go, print};

#[derive(Args, Debug)]
#[command(
    infer_subcommands = true,
    after_help = "Examples:
  kvctl lease grant 60                           TTL 60 s; prints the lease ID
  kvctl put --lease=694d77aa9e38260f name value  expires with the lease
  kvctl lease keep-alive 694d77aa9e38260f        until interrupted
  kvctl lease timetolive --keys 694d77aa9e38260f"
)]
pub(crate) struct Lease {
    #[command(subcommand)]
    command: Option<LeaseCommand>,
}

#[derive(Subcommand, Debug)]
enum LeaseCommand {
    /// Grants a lease with a TTL in seconds
    #[command(override_usage = "kvctl lease grant [OPTIONS] <TTL>", allow_negative_numbers = true)]
    Grant {
        /// TTL in seconds
        #[arg(value_name = "TTL", hide = true)]
        args: Vec<String>,
    },
    /// Revokes a lease, and deletes its keys
    #[command(override_usage = "kvctl lease revoke [OPTIONS] <ID>")]
    Revoke {
        #[arg(value_name = "ID", hide = true)]
        args: Vec<String>,
        #[command(flatten)]
        dry_run_args: DryRun,
    },
    /// Shows the remaining TTL of a lease
    #[command(override_usage = "kvctl lease timetolive [OPTIONS] <ID>")]
    Timetolive {
        #[arg(value_name = "ID", hide = true)]
        args: Vec<String>,
        /// List the keys that are attached to this lease
        #[arg(long)]
        keys: bool,
    },
    /// Lists all active leases
    List {
        #[arg(hide = true)]
        args: Vec<String>,
    },
    /// Renews a lease until it ends
    #[command(override_usage = "kvctl lease keep-alive [OPTIONS] <ID>")]
    KeepAlive {
        #[arg(value_name = "ID", hide = true)]
        args: Vec<String>,
        /// Renew the lease once, and exit
        #[arg(long)]
        once: bool,
    },
}

impl Lease {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        match self.command {
            None => super::help::group("lease"),
            Some(LeaseCommand::Grant { args }) => grant(globals, &args).await,
            Some(LeaseCommand::Revoke { args, dry_run_args }) => {
                revoke(globals, &args, dry_run_args).await
            }
            Some(LeaseCommand::Timetolive { args, keys }) => {
                time_to_live(globals, &args, keys).await
            }
            Some(LeaseCommand::List { args }) => {
                super::note_ignored(&args, "all leases are listed");
                list(globals).await
            }
            Some(LeaseCommand::KeepAlive { args, once }) => keep_alive(globals, &args, once).await,
        }
    }
}

async fn grant(globals: &GlobalArgs, args: &[String]) -> Result<(), Failure> {
    let [ttl] = args else {
        return Err(Failure::bad_arguments(
            "lease grant command needs TTL argument; it is in seconds",
        ));
    };
    let ttl = go::parse_int(ttl, 10).map_err(|why| {
        Failure::bad_arguments(format!("bad TTL ({why}); pass a number of seconds"))
            .etcdctl(format!("bad TTL (strconv.ParseInt: {why})"))
    })?;
    let (style, mut session) = open(globals, AnswerKind::Lease).await?;
    let request = pb::LeaseGrantRequest { ttl, id: 0 };
    let call =
        session.call(CallKind::Write, |to| async move { to.lease().lease_grant(request).await });
    let granted = call.await.map_err(|failure| {
        failure.with_etcdctl_message(|why| format!("failed to grant lease ({why})"))
    })?;
    print::answer(style, &Answer::LeaseGranted(&granted))
}

async fn revoke(
    globals: &GlobalArgs,
    args: &[String],
    dry_run_args: DryRun,
) -> Result<(), Failure> {
    let id = id_of(args, "lease revoke command needs 1 argument; name the lease ID")?;
    let (style, mut session) = open(globals, AnswerKind::LeaseRevoked).await?;
    if dry_run_args.dry_run {
        return dry_run::lease_revoke(&mut session, id).await;
    }
    let request = pb::LeaseRevokeRequest { id };
    let call =
        session.call(CallKind::Write, |to| async move { to.lease().lease_revoke(request).await });
    let response = call.await.map_err(|failure| {
        failure.with_etcdctl_message(|why| format!("failed to revoke lease ({why})"))
    })?;
    print::answer(style, &Answer::LeaseRevoked(&LeaseRevoked { id, response }))
}

async fn time_to_live(globals: &GlobalArgs, args: &[String], keys: bool) -> Result<(), Failure> {
    let id = id_of(args, "lease timetolive command needs lease ID as argument")?;
    let (style, mut session) = open(globals, AnswerKind::Lease).await?;
    let request = pb::LeaseTimeToLiveRequest { id, keys };
    let call = session
        .call(CallKind::Read, |to| async move { to.lease().lease_time_to_live(request).await });
    let response = call.await.map_err(lease_call_failed)?;
    print::answer(style, &Answer::LeaseTime(&LeaseTime { response, keys }))
}

async fn list(globals: &GlobalArgs) -> Result<(), Failure> {
    let (style, mut session) = open(globals, AnswerKind::Lease).await?;
    let request = pb::LeaseLeasesRequest {};
    let call =
        session.call(CallKind::Read, |to| async move { to.lease().lease_leases(request).await });
    print::answer(style, &Answer::Leases(&call.await.map_err(lease_call_failed)?))
}

async fn keep_alive(globals: &GlobalArgs, args: &[String], once: bool) -> Result<(), Failure> {
    let id = id_of(args, "lease keep-alive command needs lease ID as argument")?;
    let (style, mut session) = open(globals, AnswerKind::Lease).await?;
    if !once {
        let print_response = |response: &_| print::answer(style, &Answer::LeaseKept(response));
        keep_alive_until_end(&mut session, id, print_response).await?;
        return match style.format {
            Format::Simple => print::line(&format!("lease {} expired or revoked.", lease_id(id))),
            _ => Ok(()),
        };
    }
    let call = session.call(CallKind::Read, |to| async move {
        KeepAliveStream::open(&to, id).next_response().await
    });
    let response = call.await.map_err(lease_call_failed)?;
    if response.ttl <= 0 {
        let message = "etcdserver: requested lease not found";
        return Err(Failure::server_error(Exit::BadConnection, message));
    }
    print::answer(style, &Answer::LeaseKept(&response))
}

async fn open(globals: &GlobalArgs, subject: AnswerKind) -> Result<(Style, Session), Failure> {
    let options = globals.resolve()?;
    let style = options.style;
    style.check(subject)?;
    Ok((style, Session::open(options).await?))
}

/// Sets the exit code that etcdctl has for every failure of these calls.
fn lease_call_failed(failure: Failure) -> Failure {
    Failure { exit: Exit::BadConnection, ..failure }
}

fn id_of(args: &[String], needs: &'static str) -> Result<i64, Failure> {
    let [id] = args else {
        return Err(Failure::bad_arguments(needs));
    };
    go::parse_int(id, 16).map_err(|why| {
        Failure::bad_arguments(format!("bad lease ID arg ({why}), expecting ID in Hex"))
            .etcdctl(format!("bad lease ID arg (strconv.ParseInt: {why}), expecting ID in Hex"))
    })
}
