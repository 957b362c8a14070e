//! Builds the data directories of a new cluster: all of them, or none.
//!
//! Revisions are raised where clients may have seen newer ones than the data has.

pub(crate) mod cluster;

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use base::text;
use clap::Args;
use etcd_data::{SourceData, check_free_space, needed_bytes};
use store::boot::InitProgress;
use store::datadir::{DataDirBuilder, DataDirError, Identity};
use store::mvcc::Store;
use store::snapshot::{Source, WithBumpedRevision};

use crate::create::cluster::{Cluster, NewMember};
use crate::failure::{Exit, Failure};
use crate::print::{self, Progress};
use crate::signals::StopSignal;

/// Builds the data directories from the data that `read` returns; `read` gets a folder for
/// temporary files. Revisions are raised by `bump`. Returns the size of the data, as the quota counts it.
pub(crate) fn build(
    cluster: &Cluster,
    read: impl FnOnce(&Path) -> Result<SourceData, Failure>,
    bump: u64,
) -> Result<u64, Failure> {
    let failed = |error: DataDirError| Failure::new(Exit::Error, error.to_string());
    let stop = StopSignal::register_handlers()?;
    let mut dirs = UnfinishedDirs(Vec::new());
    for member in &cluster.new_members {
        let dir = DataDirBuilder::begin(&member.data_dir).map_err(|error| {
            let message = format!("data-dir {:?} not empty or could not be read", member.data_dir);
            failed(error).with_etcdutl_message(message)
        })?;
        if let Some(log) = &member.wal_dir {
            dir.place_log(log).map_err(failed)?;
        }
        dirs.0.push(dir);
    }
    let source = read(&dirs.0.first().expect("there is a member").scratch())?;
    let bumped_to = bumped_revision(source.revision, bump)?;
    let data = BumpedData { source, bumped_to };
    let (mut lines, mut bytes) = (Vec::new(), 0);
    for (member, dir) in cluster.new_members.iter().zip(&dirs.0) {
        stop.check()?;
        let store = fill(cluster, member, dir, &data, &stop)?;
        let (sizes, revision) = (store.sizes(), store.revision());
        let keys = sizes.keys;
        bytes = sizes.live_bytes + sizes.history_bytes;
        lines.push(format!(
            "{}: member {:x} ({}) of cluster {:x}, {keys} keys at revision {revision}",
            member.data_dir.display(),
            member.member_id,
            text::printable(&member.name),
            cluster.initial_members.cluster_id
        ));
    }
    drop(data);
    stop.check()?;
    for (member, dir) in cluster.new_members.iter().zip(&dirs.0) {
        let identity = Identity {
            cluster_id: cluster.initial_members.cluster_id,
            member_id: member.member_id,
        };
        dir.complete(Some(identity)).map_err(failed)?;
    }
    // This comes last, because a finished directory is not removed after an error.
    dirs.0.drain(..).try_for_each(|dir| dir.finish().map_err(failed))?;
    print::note(&lines.join("\n"));
    Ok(bytes)
}

/// An unfinished directory removes itself when it is dropped. The first one is dropped last,
/// because it may have created the parent of all.
struct UnfinishedDirs(Vec<DataDirBuilder>);

impl Drop for UnfinishedDirs {
    fn drop(&mut self) {
        while self.0.pop().is_some() {}
    }
}

/// Data for all new members.
struct BumpedData {
    source: SourceData,
    /// The revision that replaces the newest one, if revisions are raised.
    bumped_to: Option<i64>,
}

fn fill(
    cluster: &Cluster,
    member: &NewMember,
    dir: &DataDirBuilder,
    data: &BumpedData,
    stop: &StopSignal,
) -> Result<Arc<Store>, Failure> {
    let BumpedData { source: data, bumped_to } = data;
    check_free_space(dir.path(), needed_bytes(data.bytes))?;
    let bumped = bumped_to.map(|revision| WithBumpedRevision::new(&*data.rows, revision));
    let source = bumped.as_ref().map_or(&*data.rows, |bumped| bumped as &dyn Source);
    let shown = member.data_dir.display();
    let mut progress = Progress::new(format!("writing {shown}"));
    let store = etcd_data::fill(dir, source, &cluster.initial_members, data.term, &mut |step| {
        match step {
            InitProgress::Saved(bytes) => progress.show(bytes, data.bytes),
            InitProgress::Loading => progress.next_step(format!("verifying {shown}")),
        }
        if stop.is_received() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    let store = store.map_err(|fatal| {
        let why = Failure::of_files(&fatal);
        Failure::new(why.exit, format!("cannot make {shown}, which was removed: {}", why.message))
    })?;
    stop.check()?;
    Ok(store.expect("only a signal breaks it off"))
}

/// Flags that raise revisions, the same as in etcdutl.
#[derive(Args, Debug)]
pub(crate) struct RevisionArgs {
    /// Number by which to increase the latest revision
    #[arg(long, value_name = "N", value_parser = text::parse_integer::<u64>)]
    bump_revision: Option<u64>,
    /// Mark the latest revision as compacted (required if --bump-revision > 0, disallowed otherwise)
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(value_name = "BOOL", value_parser = text::parse_bool)]
    mark_compacted: Option<bool>,
}

impl RevisionArgs {
    /// Returns the number by which the newest revision is raised: `default` if no flag is given.
    pub(crate) fn bump(&self, default: u64) -> Result<u64, Failure> {
        match (self.bump_revision, self.mark_compacted) {
            (None, None) => Ok(default),
            (None | Some(0), None | Some(false)) => Ok(0),
            (Some(bump), Some(true)) if bump > 0 => Ok(bump),
            _ => {
                let message = "--mark-compacted required if --bump-revision > 0, and disallowed \
                               otherwise; give both or none";
                Err(Failure::new(Exit::BadArguments, message)
                    .with_etcdutl_message("--mark-compacted required if --revision-bump > 0"))
            }
        }
    }
}

/// Returns the last revision of a history that is raised by `bump`, or `None` if it is not raised.
pub(crate) fn bumped_revision(revision: i64, bump: u64) -> Result<Option<i64>, Failure> {
    let to = i64::try_from(bump).ok().and_then(|bump| revision.checked_add(bump));
    match to {
        Some(to) if to < i64::MAX => Ok((bump > 0).then_some(to)),
        _ => {
            let message = format!(
                "--bump-revision: there is no revision {bump} after {revision}; take a smaller number"
            );
            Err(Failure::new(Exit::BadArguments, message))
        }
    }
}
