//! `cluster-health`: prints the health of each member, and of the cluster. `backup`: saves a
//! snapshot like `snapshot save`, and replaces no file.

use std::path::PathBuf;
use std::time::Duration;

use base::suggest::kvctl;
use base::text;
use clap::Args;
use proto::etcdserverpb::{Member, StatusRequest};

use crate::failure::{Exit, Failure};
use crate::format::Format;
use crate::operations::delete_confirmation::ask;
use crate::operations::endpoints::member_health_of;
use crate::operations::{backups, snapshot};
use crate::options::{GlobalArgs, Options};
use crate::print;
use crate::session::{CallKind, Session};

/// Interval between two checks with `--forever`.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Args, Debug)]
#[command(after_help = "Exits with code 5 if not all members are healthy. See also 'kvctl endpoint
health --cluster'.")]
pub(crate) struct ClusterHealth {
    /// Repeat the check every 10 seconds
    #[arg(short, long)]
    forever: bool,
}

impl ClusterHealth {
    pub(crate) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let options = globals.resolve()?;
        if options.style.format != Format::Simple {
            let message = format!(
                "cluster-health supports only the output format simple; for others, use '{}'",
                kvctl("endpoint health --cluster -w json")
            );
            return Err(Failure::new(Exit::BadFeature, message));
        }
        let mut members = members(&options).await?;
        loop {
            let is_healthy = check_members(&options, &members).await?;
            match (self.forever, is_healthy) {
                (true, _) => tokio::time::sleep(CHECK_INTERVAL).await,
                (false, true) => return Ok(()),
                (false, false) => return Err(Failure::already_reported(Exit::Interrupted)),
            }
            // If no member answers, the previous list of members is kept.
            if let Ok(now) = self::members(&options).await {
                members = now;
            }
        }
    }
}

/// Returns the members from the endpoint's local data, which it has without a leader, too.
async fn members(options: &Options) -> Result<Vec<Member>, Failure> {
    let mut session = Session::open(options.clone()).await?;
    Ok(session.members(false).await?.members)
}

async fn check_members(options: &Options, members: &[Member]) -> Result<bool, Failure> {
    let mut healthy = 0;
    for member in members {
        healthy += usize::from(check_member(options, member).await?);
    }
    print::line(match healthy {
        0 => "cluster is unavailable",
        all if all == members.len() => "cluster is healthy",
        _ => "cluster is degraded",
    })?;
    Ok(healthy == members.len())
}

/// Prints the health of a member. It is healthy if one of its client URLs is.
async fn check_member(options: &Options, member: &Member) -> Result<bool, Failure> {
    let id = format!("member {:x}", member.id);
    let mut why = "no available published client urls".to_owned();
    for url in &member.client_ur_ls {
        let health = member_health_of(options.for_endpoint(url), url.clone()).await;
        if health.healthy {
            print::line(&format!("{id} is healthy: got healthy result from {url}"))?;
            return Ok(true);
        }
        why = format!("got unhealthy result from {url}: {}", health.error);
    }
    print::line(&format!("{id} is unhealthy: {}", text::printable(why)))?;
    Ok(false)
}

#[derive(Args, Debug)]
#[command(
    after_help = "The file is a snapshot of the running cluster. The old API's backup copied a
data directory instead; for that, stop the member and use cp.

Examples:
  kvctl backup                    writes kvd-REVISION.db to this directory
  kvctl backup /mnt/usb/monday.db"
)]
pub(crate) struct Backup {
    /// File to create; it must not exist yet
    file: Option<PathBuf>,
    /// Directory for the file
    #[arg(long, value_name = "DIR", conflicts_with = "file")]
    backup_dir: Option<PathBuf>,
}

impl Backup {
    pub(crate) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let options = globals.resolve()?;
        let mut session = Session::open(options.clone()).await?;
        let question =
            "This saves a snapshot in a file named 'now'. Did you mean 'kvctl backups now'?";
        if self.file.as_ref().is_some_and(|file| file.as_os_str() == "now") && ask(question).await?
        {
            let is_json = options.style.is_json()?;
            let target = backups::create_at_any(&mut session, &options).await?;
            return print::listing(options.style, &backups::listing(&[target], is_json));
        }
        let file = match self.file {
            Some(file) => file,
            None => {
                let request = StatusRequest {};
                let status = session.call(CallKind::Read, |to| async move {
                    to.maintenance().status(request).await
                });
                let revision = status.await?.header.map_or(0, |header| header.revision);
                self.backup_dir.unwrap_or_default().join(format!("kvd-{revision}.db"))
            }
        };
        let shown = file.display();
        if file.exists() {
            let why = "the file exists already; choose another name";
            let message = format!("cannot save a snapshot as {shown}: {why}");
            return Err(Failure::new(Exit::Error, message));
        }
        let saved = snapshot::save(&options.for_endpoint(session.endpoint()), &file).await;
        saved.map_err(|failure| Failure { exit: Exit::Error, ..failure })?;
        print::line(&format!("Snapshot saved at {shown}"))
    }
}
