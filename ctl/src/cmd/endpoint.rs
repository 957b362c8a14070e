//! `endpoint health|status|hashkv`: sends a request to each endpoint separately.

use clap::{Args, Subcommand};
use proto::etcdserverpb::{HashKvRequest, StatusRequest};

use crate::cmd::int;
use crate::failure::{Exit, Failure};
use crate::format::{Answer, AnswerKind, EndpointHash, EndpointStatus, Format};
use crate::operations::endpoints::{cluster_endpoints, health_of, member_health_of};
use crate::options::{GlobalArgs, Options};
use crate::session::{CallKind, Session, join_ordered};
use crate::{print, program};

#[derive(Args, Debug)]
#[command(
    infer_subcommands = true,
    after_help = "Examples:
  kvctl endpoint health
  kvctl endpoint status --cluster -w table    all members of the cluster
  kvctl endpoint hashkv --rev 100             equal hashes mean equal histories"
)]
pub(crate) struct Endpoint {
    /// Ask all members of the cluster, at the client URLs that they publish
    #[arg(long, global = true)]
    cluster: bool,
    #[command(subcommand)]
    command: Option<EndpointCommand>,
}

#[derive(Subcommand, Debug)]
enum EndpointCommand {
    /// Checks whether each endpoint serves linearizable reads
    Health {
        #[arg(hide = true)]
        args: Vec<String>,
    },
    /// Shows version, sizes and leader as each endpoint reports them
    ///
    /// With --write-out simple, a line has these items: endpoint, ID, version, storage version, db size,
    /// in use, percentage not in use, quota, is leader, is learner, raft term, raft index, raft applied
    /// index, errors, downgrade target version, downgrade enabled.
    Status {
        #[arg(hide = true)]
        args: Vec<String>,
    },
    /// Hashes the history of the keys at each endpoint
    Hashkv {
        #[arg(hide = true)]
        args: Vec<String>,
        /// Hash the history up to this revision [default: the newest]
        #[arg(long, default_value = "0", value_parser = int, hide_default_value = true)]
        rev: i64,
    },
}

impl Endpoint {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let Some(command) = &self.command else { return super::help::group("endpoint") };
        let (EndpointCommand::Health { args }
        | EndpointCommand::Status { args }
        | EndpointCommand::Hashkv { args, .. }) = command;
        super::note_ignored(args, "name endpoints with --endpoints");
        let options = globals.resolve()?;
        options.style.check(AnswerKind::Endpoints)?;
        let endpoints = if self.cluster {
            cluster_endpoints(options.clone()).await?
        } else {
            options.endpoints.clone()
        };
        match command {
            EndpointCommand::Health { .. } => health(&options, endpoints, self.cluster).await,
            EndpointCommand::Status { .. } => status(&options, endpoints).await,
            EndpointCommand::Hashkv { rev, .. } => hash(&options, endpoints, *rev).await,
        }
    }
}

/// Asks all endpoints at once. The results are in the order of the endpoints.
async fn query_all<T, F, Fut>(options: &Options, endpoints: Vec<String>, query: F) -> Vec<T>
where
    T: Send + 'static,
    F: Fn(Options, String) -> Fut,
    Fut: Future<Output = T> + Send + 'static,
{
    join_ordered(
        endpoints.into_iter().map(|endpoint| query(options.for_endpoint(&endpoint), endpoint)),
    )
    .await
}

async fn health(
    options: &Options,
    endpoints: Vec<String>,
    is_cluster: bool,
) -> Result<(), Failure> {
    let list = if is_cluster {
        query_all(options, endpoints, member_health_of).await
    } else {
        query_all(options, endpoints, health_of).await
    };
    print::answer(options.style, &Answer::Health(&list))?;
    if options.style.format == Format::Simple {
        for health in list.iter().filter(|health| !health.healthy) {
            let what = "is unhealthy: failed to commit proposal:";
            print::note(&format!("{} {what} {}", health.endpoint, health.error));
        }
    }
    if list.iter().all(|health| health.healthy) {
        Ok(())
    } else {
        Err(Failure::server_error(Exit::Error, "unhealthy cluster"))
    }
}

async fn status(options: &Options, endpoints: Vec<String>) -> Result<(), Failure> {
    let answers = query_all(options, endpoints, status_of).await;
    let (list, failed) = split_results("status", answers);
    print::answer(options.style, &Answer::Status(&list))?;
    if failed.is_some() { Err(Failure::already_reported(Exit::Error)) } else { Ok(()) }
}

async fn status_of(options: Options, endpoint: String) -> EndpointResult<EndpointStatus> {
    let call = async {
        let mut session = Session::open(options).await?;
        let request = StatusRequest {};
        let status = session
            .call(CallKind::Read, |to| async move { to.maintenance().status(request).await });
        let status = status.await?;
        let header = status.header.ok_or_else(|| Failure::not_etcd(&endpoint))?;
        Ok((header, status))
    };
    match call.await {
        Ok((header, status)) => Ok(EndpointStatus { endpoint, header, status }),
        Err(failure) => Err((endpoint, failure)),
    }
}

async fn hash(options: &Options, endpoints: Vec<String>, revision: i64) -> Result<(), Failure> {
    let query = |options, endpoint| hash_of(options, endpoint, revision);
    let (list, failed) = split_results("hash", query_all(options, endpoints, query).await);
    print::answer(options.style, &Answer::HashKv(&list))?;
    match failed {
        None => Ok(()),
        // etcdctl prints the last error twice.
        Some(why) if program::is_etcdctl() => Err(Failure::server_error(Exit::Error, why)),
        Some(_) => Err(Failure::already_reported(Exit::Error)),
    }
}

async fn hash_of(
    options: Options,
    endpoint: String,
    revision: i64,
) -> EndpointResult<EndpointHash> {
    let call = async {
        let mut session = Session::open(options).await?;
        let request = HashKvRequest { revision };
        let hash = session
            .call(CallKind::Read, |to| async move { to.maintenance().hash_kv(request).await });
        let hash = hash.await?;
        let header = hash.header.ok_or_else(|| Failure::not_etcd(&endpoint))?;
        Ok((header, hash))
    };
    match call.await {
        Ok((header, hash)) => Ok(EndpointHash { endpoint, header, hash }),
        Err(failure) => Err((endpoint, failure)),
    }
}

/// Response of an endpoint, or the endpoint and its error.
type EndpointResult<T> = Result<T, (String, Failure)>;

/// Prints each error. Returns the responses, and the text of the last error.
fn split_results<T>(what: &str, results: Vec<EndpointResult<T>>) -> (Vec<T>, Option<String>) {
    let (mut list, mut failed) = (Vec::new(), None);
    for answer in results {
        match answer {
            Ok(answer) => list.push(answer),
            Err((endpoint, failure)) => {
                let why = failure.text();
                print::note(&format!("Failed to get the {what} of endpoint {endpoint} ({why})"));
                failed = Some(why.to_owned());
            }
        }
    }
    (list, failed)
}
