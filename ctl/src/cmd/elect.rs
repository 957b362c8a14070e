//! `elect`: takes part in an election, or observes it.

use std::time::Duration;

use clap::Args;
use proto::etcdserverpb::{RangeRequest, RangeResponse};
use proto::v3electionpb::{CampaignRequest, LeaderKey, LeaderRequest, ResignRequest};

use crate::failure::{Exit, Failure};
use crate::format::{Answer, AnswerKind, Style};
use crate::keys::Keys;
use crate::operations::lease::{LeaseSession, Signals, call_with_reconnect, interrupted};
use crate::options::{GlobalArgs, Options};
use crate::print;
use crate::session::{CallKind, Session};

/// TTL of the candidate's lease in seconds, as in etcdctl.
const TTL: i64 = 60;
/// Time between the end of an observer's stream and its next one.
const RECONNECT_PAUSE: Duration = Duration::from_secs(1);

#[derive(Args, Debug)]
#[command(
    override_usage = "kvctl elect [OPTIONS] <NAME> [PROPOSAL]",
    after_help = "With a proposal, kvctl campaigns, prints its key once it is elected, and resigns
on SIGINT or SIGTERM.

Examples:
  kvctl elect leader \"$(hostname)\"
  kvctl elect --listen leader        prints the leader, and each change"
)]
pub(crate) struct Elect {
    /// Name of the election, and the value to publish as its leader
    #[arg(value_name = "NAME [PROPOSAL]", hide = true)]
    args: Vec<String>,
    /// Observe the election without taking part
    #[arg(short, long)]
    listen: bool,
}

impl Elect {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let (name, proposal) = match (self.args.as_slice(), self.listen) {
            ([name], true) => (name.clone(), None),
            ([name, proposal], false) => (name.clone(), Some(proposal.clone())),
            ([_], false) => {
                return Err(Failure::bad_arguments(
                    "no proposal argument but -l not set; pass a proposal, or -l to observe",
                ));
            }
            ([_, _], true) => {
                return Err(Failure::bad_arguments(
                    "proposal given but -l is set; drop one of them",
                ));
            }
            _ => {
                return Err(Failure::bad_arguments(
                    "elect takes one election name argument and an optional proposal argument",
                ));
            }
        };
        let options = globals.resolve()?;
        options.style.check(AnswerKind::Keys)?;
        match proposal {
            Some(proposal) => campaign(options, name.into_bytes(), proposal.into_bytes()).await,
            None => observe(options, name.into_bytes()).await,
        }
    }
}

async fn campaign(options: Options, name: Vec<u8>, value: Vec<u8>) -> Result<(), Failure> {
    let style = options.style;
    let mut signals = Signals::new()?;
    let (mut lease_session, mut session) = LeaseSession::begin(options, TTL).await?;
    let campaign = lease_session.wait_in_queue(&mut session, |to, lease| {
        let (name, value) = (name.clone(), value.clone());
        async move { to.election().campaign(CampaignRequest { name, lease, value }).await }
    });
    let elected = tokio::select! {
        elected = campaign => Some(elected?),
        () = signals.next() => None,
    };
    let Some(elected) = elected else {
        signals.clean_up(leave(&mut session, &name, lease_session.lease)).await;
        return Err(interrupted());
    };
    let expired = || Failure::server_error(Exit::Error, "elect: session expired");
    let leader = elected.ok_or_else(expired)?.leader.unwrap_or_default();
    let own_range = read(&mut session, &leader.key).await?;
    print::answer(style, &Answer::Get(&own_range))?;
    lease_session.run_while_alive(signals.next()).await?.ok_or_else(expired)?;
    resign(&mut session, leader).await
}

async fn read(session: &mut Session, key: &[u8]) -> Result<RangeResponse, Failure> {
    let request = RangeRequest { key: key.to_vec(), ..RangeRequest::default() };
    session.range(request).await
}

async fn resign(session: &mut Session, leader: LeaderKey) -> Result<(), Failure> {
    let request = ResignRequest { leader: Some(leader) };
    let call = session.call(CallKind::Release, |to| {
        let request = request.clone();
        async move { to.election().resign(request).await }
    });
    call.await.map(drop)
}

/// Leaves the queue before being elected.
async fn leave(session: &mut Session, name: &[u8], lease: i64) -> Result<(), Failure> {
    let key = [name, format!("/{lease:x}").as_bytes()].concat();
    let own_range = read(session, &key).await?;
    let created = own_range.kvs.first().and_then(|kv| kv.parse().ok()).map(|kv| kv.create_revision);
    match created {
        Some(rev) => resign(session, LeaderKey { name: name.to_vec(), key, rev, lease }).await,
        None => Ok(()),
    }
}

/// Prints the leader, and each change, until a signal arrives.
async fn observe(options: Options, name: Vec<u8>) -> Result<(), Failure> {
    let style = options.style;
    let mut signals = Signals::new()?;
    let mut session = Session::open(options).await?;
    tokio::select! {
        failed = print_leaders(style, &mut session, name) => failed,
        () = signals.next() => Ok(()),
    }
}

async fn print_leaders(style: Style, session: &mut Session, name: Vec<u8>) -> Result<(), Failure> {
    loop {
        let mut leaders = call_with_reconnect(session, |to| {
            let request = LeaderRequest { name: name.clone() };
            async move { to.election().observe(request).await }
        })
        .await?;
        // The server ends the stream without an error, whatever the reason.
        while let Ok(Some(leader)) = leaders.message().await {
            let kvs = leader.kv.into_iter().collect();
            let range = RangeResponse { header: leader.header, kvs, ..RangeResponse::default() };
            print::answer(style, &Answer::Get(&range))?;
        }
        check_permission(session, &name).await?;
        let endpoint = session.endpoint();
        print::kvctl_note(&format!("{endpoint} ended the stream of leaders; reconnecting"));
        tokio::time::sleep(RECONNECT_PAUSE).await;
        // The endpoints may all be unreachable; the next call tries again.
        let _ = session.reopen().await;
    }
}

/// Fails if the server refuses to read the keys of the election.
async fn check_permission(session: &mut Session, name: &[u8]) -> Result<(), Failure> {
    let Keys { key, range_end } = Keys::below(&[name, b"/"].concat());
    let request = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
    let count = call_with_reconnect(session, |to| {
        let request = request.clone();
        async move { to.kv().range(request).await }
    });
    count.await.map(drop)
}
