//! `migrate`: creates data directories of kvd, for one member or for all, from the data of etcd or
//! k3s, or of a kvd that has lost its cluster.
//!
//! etcdutl has a command of this name that does something else: it changes the format of etcd's own
//! files. Its flags are recognised, too.

use std::path::{Path, PathBuf};

use base::text;
use clap::Args;
use store::datadir::Contents;
use store::snapshot::RESTORE_REVISION_BUMP;

use crate::create::cluster::ClusterArgs;
use crate::create::{RevisionArgs, build};
use crate::failure::{Exit, Failure};
use crate::print;
use crate::source::{DataSource, EndpointArgs};

const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;

/// Creates data directories of kvd from the data of etcd, k3s or a kvd whose cluster is lost
///
/// Keys with their old versions, leases, users, roles and alarms are kept, and so are the
/// revisions: watches continue where they were. The source is only read. First stop all clients
/// that write to the cluster, at all its members. If something was written after the migrated data,
/// the same revisions would be used again for other changes: in that case pass
/// --bump-revision=1000000000 --mark-compacted, and clients read everything again.
///
/// If the WAL of a kvd is damaged, the data before the damage is taken, after a confirmation.
/// Revisions are then increased by default.
///
/// Without --name, all members get a directory: those of --initial-cluster, or else those of the
/// source. Copy each directory to its machine, and start kvd with the flags that etcd had. The
/// members of a cluster must start with the same data: to create one at a time, with --name, take a
/// snapshot and use the same file for each.
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  kvutl migrate --from /var/lib/etcd --data-dir /var/lib/kvd
  kvutl migrate --from backup.db --name n1 --data-dir /var/lib/kvd
  kvutl migrate --from https://10.0.0.1:2379 --cacert ca.crt --cert me.crt --key me.key
  kvutl migrate --from /var/lib/rancher/k3s/server/db/state.db --data-dir /var/lib/kvd

To create a new cluster from the last surviving member:
  kvutl migrate --from /var/lib/kvd.old --data-dir /var/lib/kvd --name n1 \\
      --initial-cluster n1=http://10.0.0.1:2380 --bump-revision 1000000000 --mark-compacted")]
pub(crate) struct Migrate {
    /// Snapshot file, data directory of a stopped etcd or kvd, endpoints of a running one, or the
    /// SQLite file of k3s (kine)
    #[arg(long, value_name = "SOURCE")]
    from: Option<String>,
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    revisions: RevisionArgs,
    /// Folder of that etcd's WAL, if it was started with --wal-dir
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<PathBuf>,
    /// Quota that kvd will run with, for a warning if the data exceeds it [default: 2 GiB]
    #[arg(long, value_name = "BYTES", default_value = "0", hide_default_value = true)]
    #[arg(allow_hyphen_values = true, value_parser = text::parse_size::<i64>)]
    quota_backend_bytes: i64,
    /// If the source's WAL is damaged, discard the entries after the damage without asking
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    access: EndpointArgs,
    /// Flag of etcdutl: version of etcd to convert a data directory to
    #[arg(long, value_name = "X.Y", hide = true, conflicts_with = "from")]
    target_version: Option<String>,
    /// Flag of etcdutl
    #[arg(long, hide = true, requires = "target_version")]
    force: bool,
}

impl Migrate {
    pub(super) fn run(self) -> Result<(), Failure> {
        if let Some(version) = &self.target_version {
            return to_version(version, self.cluster.data_dir.as_deref());
        }
        let Some(from) = &self.from else {
            let message = "migrate needs a source; pass --from with a snapshot file, a data directory \
                           of etcd, or endpoints";
            let missing = match self.cluster.data_dir {
                Some(_) => "\"target-version\"",
                None => "\"data-dir\", \"target-version\"",
            };
            return Err(Failure::new(Exit::Error, message)
                .with_etcdutl_message(format!("required flag(s) {missing} not set")));
        };
        let source = DataSource::open(from, self.wal_dir.as_deref(), &self.access)?;
        let cluster = self.cluster.all_members(&source.members())?;
        if cluster.new_members.len() < cluster.initial_members.members.len() && !source.is_fixed() {
            let message = "the members of a cluster must start with the same data; omit --name to \
                 create all of them, or save a snapshot and use that file for each";
            return Err(Failure::new(Exit::BadArguments, message));
        }
        // Clients may have seen revisions that are lost.
        let bump = self.revisions.bump(source.loss().map_or(0, |_| RESTORE_REVISION_BUMP))?;
        if let Some(loss) = source.loss() {
            confirm_loss(loss, self.yes)?;
        }
        source.warn_if_one_of_several();
        let bytes = build(&cluster, |scratch| source.read(scratch), bump)?;
        warn_if_above_quota(bytes, self.quota_backend_bytes);
        Ok(())
    }
}

fn warn_if_above_quota(bytes: u64, quota: i64) {
    let quota = match quota {
        0 => DEFAULT_QUOTA_BYTES,
        given => u64::try_from(given).unwrap_or(u64::MAX),
    };
    if bytes > quota {
        let [bytes, quota] = [bytes, quota].map(text::humanize_bytes);
        print::note(&format!(
            "warning: the data takes {bytes}, and kvd refuses writes above its quota of {quota}; start \
             it with a larger --quota-backend-bytes"
        ));
    }
}

fn confirm_loss(loss: &str, yes: bool) -> Result<(), Failure> {
    if yes {
        print::note(loss);
    } else if !print::ask(&format!("{loss}. Continue without them?"))? {
        let message = format!("{loss}; pass --yes to continue without them, or use a newer backup");
        return Err(Failure::new(Exit::Error, message));
    }
    Ok(())
}

/// Handles the form of etcdutl. kvd's files are the same for every version of etcd.
fn to_version(version: &str, data_dir: Option<&Path>) -> Result<(), Failure> {
    let bad = |message: String, etcdutl_message: String| {
        Err(Failure::new(Exit::BadArguments, message).with_etcdutl_message(etcdutl_message))
    };
    let numbers: Vec<Option<u32>> = version.split('.').map(|number| number.parse().ok()).collect();
    match numbers[..] {
        [Some(major), Some(minor)] if (major, minor) >= (3, 5) => {}
        [Some(_), Some(_)] => {
            return bad(
                format!("target version {version:?} not supported; the minimum is \"3.5\""),
                format!("target version {version:?} not supported. Minimal \"3.5\""),
            );
        }
        _ => {
            let what = format!("wrong target version format, expected \"X.Y\", got {version:?}");
            return bad(format!("{what}; write it like 3.6"), what);
        }
    }
    let Some(dir) = data_dir else {
        let message = "--target-version needs --data-dir; name a data directory";
        return Err(Failure::new(Exit::Error, message)
            .with_etcdutl_message("required flag(s) \"data-dir\" not set"));
    };
    let shown = dir.display();
    match Contents::of(dir).map_err(|error| Failure::of_dir(&error))? {
        Contents::Etcd(_) => {
            let message = format!(
                "{shown} is a data directory of etcd; change its format with etcdutl, or convert it \
                 for kvd with 'kvutl migrate --from {} --data-dir <new directory>'",
                text::shell_word(dir)
            );
            Err(Failure::new(Exit::Error, message))
        }
        Contents::Damaged(why)
        | Contents::Interrupted(why)
        | Contents::Unfinished(why)
        | Contents::NewerFormat(why) => Err(Failure::of_dir(&why)),
        Contents::Empty => {
            let message =
                format!("{shown} is not the data directory of a member; pass its --data-dir");
            Err(Failure::new(Exit::Error, message).with_etcdutl_message(format!(
                "stat {shown}/member/snap/db: no such file or directory"
            )))
        }
        Contents::Member(_) => {
            print::note(&format!(
                "{shown} is a data directory of kvd, which has the same format for every version \
                 of etcd: nothing to do"
            ));
            Ok(())
        }
    }
}
