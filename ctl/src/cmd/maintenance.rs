//! Commands for the maintenance of a cluster.
//!
//! - `alarm list|disarm`: lists and disarms the alarms of the cluster.
//! - `defrag`: makes servers release unused disk space.
//! - `compaction`: removes the history before a revision.
//! - `downgrade validate|enable|cancel`: prepares the cluster for an older version.
//! - `move-leader`: transfers leadership to another member.

use std::time::Instant;

use base::suggest::kvctl;
use clap::{Args, Subcommand};
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::downgrade_request::DowngradeAction;
use proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, CompactionRequest, DefragmentRequest, DowngradeRequest,
    MoveLeaderRequest, StatusRequest,
};

use crate::failure::{Exit, Failure};
use crate::format::{Answer, AnswerKind, Downgraded, LeaderMoved};
use crate::operations::delete_confirmation::DryRun;
use crate::operations::dry_run;
use crate::operations::endpoints::cluster_endpoints;
use crate::operations::member_name::MemberName;
use crate::options::{GlobalArgs, Options};
use crate::session::{CallKind, Session};
use crate::{go, print};

#[derive(Args, Debug)]
#[command(
    infer_subcommands = true,
    after_help = "NOSPACE: the quota is reached, and puts are rejected. CORRUPT: the data of
members differ. A disarmed alarm is raised again while its cause persists."
)]
pub(crate) struct Alarm {
    #[command(subcommand)]
    command: Option<AlarmCommand>,
}

#[derive(Subcommand, Debug)]
enum AlarmCommand {
    /// Lists all active alarms
    List {
        #[arg(hide = true)]
        args: Vec<String>,
    },
    /// Disarms all alarms
    Disarm {
        #[arg(hide = true)]
        args: Vec<String>,
    },
}

impl Alarm {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let Some(command) = self.command else { return super::help::group("alarm") };
        let (name, args) = match &command {
            AlarmCommand::List { args } => ("list", args),
            AlarmCommand::Disarm { args } => ("disarm", args),
        };
        if !args.is_empty() {
            let message = format!("alarm {name} command accepts no arguments");
            return Err(Failure::bad_arguments(message));
        }
        let options = globals.resolve()?;
        let style = options.style;
        style.check(AnswerKind::Keys)?;
        let mut session = Session::open(options).await?;
        let list = request_alarms(&mut session, AlarmRequest::default()).await?;
        let answer = match command {
            AlarmCommand::List { .. } => list,
            AlarmCommand::Disarm { .. } => disarm(&mut session, list).await?,
        };
        print::answer(style, &Answer::Alarms(&answer))
    }
}

/// Disarms the alarms one by one. The headers of the responses are dropped, as in etcdctl.
async fn disarm(session: &mut Session, list: AlarmResponse) -> Result<AlarmResponse, Failure> {
    let mut disarmed = AlarmResponse::default();
    for alarm in list.alarms {
        let action = AlarmAction::Deactivate.into();
        let request = AlarmRequest { action, member_id: alarm.member_id, alarm: alarm.alarm };
        disarmed.alarms.extend(request_alarms(session, request).await?.alarms);
    }
    Ok(disarmed)
}

/// Sends a request as a read, which may be repeated elsewhere: disarming twice is harmless.
async fn request_alarms(
    session: &mut Session,
    request: AlarmRequest,
) -> Result<AlarmResponse, Failure> {
    session.call(CallKind::Read, |to| async move { to.maintenance().alarm(request).await }).await
}

#[derive(Args, Debug)]
#[command(
    after_help = "kvd frees space by itself, and serves requests while it is defragmented. An etcd
member blocks all requests meanwhile. There is no time limit unless
--command-timeout is given."
)]
pub(crate) struct Defrag {
    #[arg(hide = true)]
    args: Vec<String>,
    /// Defragment all members of the cluster, at the client URLs that they publish
    #[arg(long)]
    cluster: bool,
}

impl Defrag {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        super::note_ignored(&self.args, "name endpoints with --endpoints");
        let options = globals.resolve()?;
        let endpoints = match self.cluster {
            true => cluster_endpoints(options.clone()).await?,
            false => options.endpoints.clone(),
        };
        let mut failed = false;
        // One after the other: an etcd blocks meanwhile, and the cluster must keep its quorum.
        for endpoint in endpoints {
            let begun = Instant::now();
            let done = defragment(&options, &endpoint).await;
            let took = go::format_duration(begun.elapsed());
            match done {
                Ok(()) => print::line(&format!(
                    "Finished defragmenting etcd member[{endpoint}]. took {took}"
                ))?,
                Err(failure) => {
                    failed = true;
                    let why = failure.text();
                    let what = format!("Failed to defragment etcd member[{endpoint}]");
                    print::note(&format!("{what}. took {took}. ({why})"));
                }
            }
        }
        if failed { Err(Failure::already_reported(Exit::Error)) } else { Ok(()) }
    }
}

async fn defragment(options: &Options, endpoint: &str) -> Result<(), Failure> {
    let mut session = Session::open(options.for_endpoint(endpoint)).await?;
    // The copy of a large database takes minutes on an SD card.
    let kind = options.command_timeout_set.map_or(CallKind::UnboundedWrite, |_| CallKind::Write);
    let call = session
        .call(kind, |to| async move { to.maintenance().defragment(DefragmentRequest {}).await });
    call.await.map(drop)
}

#[derive(Args, Debug)]
#[command(
    override_usage = "kvctl compaction [OPTIONS] <REVISION>",
    after_help = "Example:
  kvctl compaction 1000    removes all older revisions"
)]
pub(crate) struct Compaction {
    /// Revision to compact at
    #[arg(value_name = "REVISION", hide = true)]
    args: Vec<String>,
    /// Wait for compaction to physically remove all old revisions
    #[arg(long)]
    physical: bool,
    #[command(flatten)]
    dry_run_args: DryRun,
}

impl Compaction {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let [revision] = self.args.as_slice() else {
            return Err(Failure::bad_arguments(
                "compaction command needs 1 argument; name the revision to compact at",
            ));
        };
        let revision = go::parse_int(revision, 10).map_err(|why| {
            Failure::new(Exit::Error, format!("bad revision: {why}; pass a decimal number"))
                .etcdctl(format!("strconv.ParseInt: {why}"))
        })?;
        let request = CompactionRequest { revision, physical: self.physical };
        let mut session = Session::open(globals.resolve()?).await?;
        if self.dry_run_args.dry_run {
            return dry_run::compaction(&mut session, revision).await;
        }
        session.call(CallKind::Write, |to| async move { to.kv().compact(request).await }).await?;
        print::line(&format!("compacted revision {revision}"))
    }
}

#[derive(Args, Debug)]
#[command(infer_subcommands = true)]
pub(crate) struct Downgrade {
    #[command(subcommand)]
    command: Option<DowngradeCommand>,
}

#[derive(Subcommand, Debug)]
enum DowngradeCommand {
    /// Checks whether a downgrade is possible
    #[command(override_usage = "kvctl downgrade validate [OPTIONS] <TARGET_VERSION>")]
    Validate {
        #[arg(value_name = "TARGET_VERSION", hide = true)]
        args: Vec<String>,
    },
    /// Announces a downgrade to all members
    #[command(override_usage = "kvctl downgrade enable [OPTIONS] <TARGET_VERSION>")]
    Enable {
        #[arg(value_name = "TARGET_VERSION", hide = true)]
        args: Vec<String>,
    },
    /// Cancels an announced downgrade
    Cancel {
        #[arg(hide = true)]
        args: Vec<String>,
    },
}

impl Downgrade {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let (action, what, version) = match self.command {
            None => return super::help::group("downgrade"),
            Some(DowngradeCommand::Validate { args }) => {
                (DowngradeAction::Validate, "validate", target(&args)?)
            }
            Some(DowngradeCommand::Enable { args }) => {
                (DowngradeAction::Enable, "enable", target(&args)?)
            }
            Some(DowngradeCommand::Cancel { args }) => {
                super::note_ignored(&args, "only one downgrade can be active");
                (DowngradeAction::Cancel, "cancel", String::new())
            }
        };
        let options = globals.resolve()?;
        let style = options.style;
        style.check(AnswerKind::Change)?;
        let mut session = Session::open(options).await?;
        let call = session.call(CallKind::Write, |to| {
            let request = DowngradeRequest { action: action.into(), version: version.clone() };
            async move { to.maintenance().downgrade(request).await }
        });
        print::answer(style, &Answer::Downgraded(&Downgraded { what, response: call.await? }))
    }
}

const NO_VERSION: &str = "TARGET_VERSION not provided; write it as 3.5";

fn target(args: &[String]) -> Result<String, Failure> {
    match args {
        [version] if !version.is_empty() => Ok(version.clone()),
        [] => Err(Failure::bad_arguments(NO_VERSION)),
        [_] => Err(Failure::bad_arguments(NO_VERSION).etcdctl("target version not provided")),
        _ => Err(Failure::bad_arguments("too many arguments; one TARGET_VERSION is enough")),
    }
}

#[derive(Args, Debug)]
#[command(
    override_usage = "kvctl move-leader [OPTIONS] <ID>",
    after_help = "--endpoints must include the leader: only it can transfer leadership.

Example:
  kvctl --endpoints pi1:2379,pi2:2379,pi3:2379 move-leader 8211f1d0f64f3269"
)]
pub(crate) struct MoveLeader {
    /// ID of the voting member that becomes the leader
    #[arg(value_name = "ID", hide = true)]
    args: Vec<String>,
}

impl MoveLeader {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let [id] = self.args.as_slice() else {
            return Err(Failure::bad_arguments(
                "move-leader command needs 1 argument; pass the ID of the new leader",
            ));
        };
        let member = MemberName::parse(id, |why| {
            Failure::bad_arguments(format!(
                "bad member ID ({why}); pass it as 'kvctl member list' prints it, without 0x"
            ))
            .etcdctl(format!("strconv.ParseUint: {why}"))
        })?;
        let options = globals.resolve()?;
        let style = options.style;
        style.check(AnswerKind::Change)?;
        let (from, mut session) = leader(&options).await?;
        let to = member.find(&mut session).await?;
        let request = MoveLeaderRequest { target_id: to };
        let call = session
            .call(CallKind::Write, |to| async move { to.maintenance().move_leader(request).await });
        let response = call.await?;
        print::answer(style, &Answer::LeaderMoved(&LeaderMoved { from, to, response }))
    }
}

/// Returns the leader's ID and a session with it. An endpoint that fails is assumed not to lead,
/// and the next one is asked. The errors are reported if no endpoint leads.
async fn leader(options: &Options) -> Result<(u64, Session), Failure> {
    let mut failed = Vec::new();
    for endpoint in &options.endpoints {
        match leader_id(options, endpoint).await {
            Ok((Some(id), session)) => return Ok((id, session)),
            Ok((None, _)) => {}
            Err(failure) => failed.push(failure),
        }
    }
    let all = options.endpoints.join(", ");
    if options.endpoints.is_empty() {
        return Err(Failure::no_endpoints());
    }
    match failed.pop() {
        None => Err(Failure::bad_arguments(format!(
            "no leader endpoint given at {all}; '{}' shows the leader: pass its endpoint with \
             --endpoints",
            kvctl("endpoint status --cluster")
        ))
        .etcdctl(format!("no leader endpoint given at [{}]", options.endpoints.join(" ")))),
        Some(failure) if options.endpoints.len() == 1 => Err(failure),
        Some(last) => {
            let each: Vec<&str> = failed.iter().chain([&last]).map(Failure::text).collect();
            let message = format!("no leader among the endpoints that answer: {}", each.join("; "));
            Err(Failure::new(Exit::Error, message))
        }
    }
}

/// Returns the endpoint's member ID if it is the leader.
async fn leader_id(options: &Options, endpoint: &str) -> Result<(Option<u64>, Session), Failure> {
    let mut session = Session::open(options.for_endpoint(endpoint)).await?;
    let request = StatusRequest {};
    let call =
        session.call(CallKind::Read, |to| async move { to.maintenance().status(request).await });
    let status = call.await?;
    let id = status.header.ok_or_else(|| Failure::not_etcd(endpoint))?.member_id;
    Ok(((id == status.leader).then_some(id), session))
}
