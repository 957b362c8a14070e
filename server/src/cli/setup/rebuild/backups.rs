//! Looks in a backup target for what is newer than the data that a rebuild uses.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use store::snapshot::{Checksum, Snapshot};

use super::installation::Installation;
use super::trace::{Trace, warn_unreadable};
use crate::cli::setup::arguments::Arguments;
use crate::cli::setup::backup_source::{SecretKeys, open_target};
use crate::cli::setup::replay::Scratch;
use crate::cli::setup::{member_settings, print_line};
use crate::config::{Location, S3Options, options};
use crate::ops::backup::catalog::{Backup, Catalog};
use crate::ops::backup::files::ENCRYPTED_SUFFIX;
use crate::ops::backup::listing::Listing;
use crate::ops::backup::log::pieces::{self, TIMELINE_RECORD, Timeline};
use crate::ops::backup::targets::Target;
use crate::replica::records::now;

/// The disaster may have taken the NFS server with it, and a read from that would wait forever.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Folder in the data directory for the backup that is being read.
const SCRATCH_DIR: &str = "restoring-other";

pub(in crate::cli::setup) struct Backups {
    pub(in crate::cli::setup) location: Location,
    pub(in crate::cli::setup) s3: S3Options,
    pub(in crate::cli::setup) catalog: Catalog,
    listing: Listing,
    target: Box<dyn Target>,
}

impl Backups {
    /// Lists each of the places once. One that cannot be read is left out, with a warning.
    pub(in crate::cli::setup) fn open_all(places: &[(Location, S3Options)]) -> Vec<Self> {
        let mut opened = Vec::new();
        for (number, (location, s3)) in places.iter().enumerate() {
            if places[..number].iter().any(|(earlier, _)| earlier == location) {
                continue;
            }
            print_line(&format!("Looking for newer backups in {location}."));
            match Self::open(location, s3) {
                Ok(backups) => opened.push(backups),
                Err(error) => warn_unreadable(&location.to_string(), &error),
            }
        }
        opened
    }

    fn open(location: &Location, s3: &S3Options) -> anyhow::Result<Self> {
        check_responds(location.clone(), s3.clone())?;
        let (target, _) = open_target(location, s3)?;
        let listing = Listing::read(&*target, None)?;
        let catalog = Catalog::new(&listing, now());
        Ok(Self { location: location.clone(), s3: s3.clone(), catalog, listing, target })
    }

    pub(super) fn highest_revision(&self) -> i64 {
        self.listing.highest_revision()
    }

    /// Adds the last state of each cluster in the target. It reads only what `traces` do not cover.
    pub(super) fn add_traces(
        &self,
        traces: &mut Vec<Trace>,
        arguments: &Arguments,
        data_dir: &Path,
    ) {
        let mut series: BTreeMap<(u64, Option<Timeline>), Vec<&Backup>> = BTreeMap::new();
        for range in &self.catalog.ranges {
            series
                .entry((range.cluster_id(), range.timeline()))
                .or_default()
                .extend(&range.backups);
        }

        let identity = arguments.identity.as_deref();
        for ((_, timeline), backups) in series {
            // If the newest backup is damaged, an older one and the log after it may still be intact.
            let mut first_error = None;
            let mut trace = backups.iter().rev().find_map(|backup| {
                let read = match self.covering(traces, backup, timeline) {
                    Some(known) => Ok(known.clone()),
                    None => self.read_backup(backup, identity, data_dir),
                };
                read.map_err(|error| _ = first_error.get_or_insert(error)).ok()
            });
            if let Some((trace, timeline)) = trace.as_mut().zip(timeline) {
                first_error = first_error.or(self.follow_log(trace, timeline, identity).err());
            }
            if let Some(error) = first_error {
                warn_unreadable(&self.location.to_string(), &error);
            }
            traces.extend(trace);
        }
    }

    /// Returns the newest trace that has everything in a backup.
    fn covering<'a>(
        &self,
        traces: &'a [Trace],
        backup: &Backup,
        timeline: Option<Timeline>,
    ) -> Option<&'a Trace> {
        let covers = |trace: &&Trace| match timeline {
            Some(timeline) => {
                let mut log = self.listing.log(timeline).iter();
                let mark = log.rfind(|file| file.is_mark_of(&backup.file));
                trace.record::<Timeline>(TIMELINE_RECORD) == Some(timeline)
                    && mark.is_some_and(|mark| trace.last >= mark.last)
            }
            // An equal revision is not enough, because a revocation does not raise it.
            None => {
                trace.cluster_id == Some(backup.file.cluster_id)
                    && trace.revision > backup.file.revision
            }
        };
        traces.iter().filter(covers).max_by_key(|trace| trace.position())
    }

    fn read_backup(
        &self,
        backup: &Backup,
        identity: Option<&Path>,
        data_dir: &Path,
    ) -> anyhow::Result<Trace> {
        let name = backup.file.name();
        etcd_data::check_free_space(data_dir, backup.file.bytes)?;
        let scratch = Scratch::create(data_dir.join(SCRATCH_DIR))?;
        let copy = scratch.0.join(&name);
        io::copy(&mut self.open_file(&name, identity)?, &mut File::create(&copy)?).context(name)?;
        Trace::of_snapshot(&Snapshot::open(&copy, Checksum::Verify)?, Some(backup.file.cluster_id))
    }

    /// Reads all later pieces, including those beyond a gap. Returns the first error.
    fn follow_log(
        &self,
        trace: &mut Trace,
        timeline: Timeline,
        identity: Option<&Path>,
    ) -> anyhow::Result<()> {
        let mut outcome = Ok(());
        for file in self.listing.log(timeline) {
            if !file.is_piece() || file.last <= trace.last {
                continue;
            }
            let path = timeline.path(file);
            let read = || {
                let mut content = Vec::new();
                self.open_file(&path, identity)?.read_to_end(&mut content)?;
                pieces::decode(timeline, file, &content)
            };
            match read() {
                Ok(entries) => {
                    entries.iter().for_each(|(id, payload)| trace.note_entry(*id, payload));
                    trace.last = file.last;
                    trace.revision =
                        trace.revision.max(file.piece_end().map_or(0, |end| end.revision));
                }
                Err(error) => outcome = outcome.and(Err(error.context(path))),
            }
        }
        outcome
    }

    fn open_file(&self, path: &str, identity: Option<&Path>) -> anyhow::Result<Box<dyn Read>> {
        if !path.ends_with(ENCRYPTED_SUFFIX) {
            return self.target.open(path);
        }
        let keys = SecretKeys::read(identity)?;
        Ok(keys.open(self.target.open(path)?)?)
    }
}

/// Returns the backup targets of all members in the old data, this one's first. A standby often has none
/// of its own.
pub(in crate::cli::setup) fn backup_places(
    installation: &Installation,
    old: Option<&Trace>,
) -> Vec<(Location, S3Options)> {
    let own = installation.config.backup.iter().map(|own| (own.location.clone(), own.s3.clone()));
    let others = old.into_iter().flat_map(Trace::backup_reports).filter_map(|report| {
        let mut settings = installation.settings.clone();
        for (name, value) in &report.settings {
            if options::by_name(name).is_some() && settings.given(name).is_none() {
                member_settings::set(&mut settings, name, value);
            }
        }
        Some((Location::parse(&report.directory).ok()?, S3Options::parse(&settings).ok()?))
    });
    own.chain(others).collect()
}

fn check_responds(location: Location, s3: S3Options) -> anyhow::Result<()> {
    let (sender, response) = mpsc::channel();
    std::thread::spawn(move || {
        let listed = open_target(&location, &s3).and_then(|(target, _)| target.list());
        // Nobody listens after the timeout.
        let _ = sender.send(listed.map(drop));
    });
    let response = response.recv_timeout(RESPONSE_TIMEOUT);
    response.map_err(|_| anyhow!("it did not respond within {RESPONSE_TIMEOUT:?}"))?
}
