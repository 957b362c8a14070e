//! The names of the files in a target: its backups, and the log of each timeline.

use std::collections::BTreeMap;

use super::files::BackupFile;
use super::log::pieces::{FOLDER_PREFIX, LogFile, Timeline};
use super::targets::Target;

#[derive(Clone, Default)]
pub struct Listing {
    /// Newest first, by the time in their names.
    pub backups: Vec<BackupFile>,
    /// Sorted by their last entry; a piece comes before a mark that ends with the same one.
    logs: BTreeMap<Timeline, Vec<LogFile>>,
}

impl Listing {
    /// Reads the backups, and the log of one timeline or of all.
    pub fn read(target: &dyn Target, timeline: Option<Timeline>) -> anyhow::Result<Self> {
        // A mark is written before its backup, so each backup in this list has its mark in the next one.
        let mut listing = Self { backups: target.list()?, ..Self::default() };
        let prefix = timeline.map_or(FOLDER_PREFIX.to_owned(), Timeline::folder);
        listing.add(target.paths(&prefix, "")?.iter().filter_map(|it| Timeline::parse_path(it)));
        Ok(listing)
    }

    /// Adds the pieces that are new in the target. Reads everything again if its backups have changed or
    /// the last known piece is gone, as on a disk that was swapped or emptied.
    pub fn refresh(mut self, target: &dyn Target, timeline: Timeline) -> anyhow::Result<Self> {
        if let Some(last) = self.log(timeline).iter().rfind(|file| file.piece_end().is_some())
            && target.list()? == self.backups
        {
            let start = format!("{}/{:012}", timeline.folder_of(last), last.last.index);
            let tail = target.paths(&timeline.folder(), &start)?;
            if tail.contains(&timeline.path(last)) {
                self.add(tail.iter().filter_map(|path| Timeline::parse_path(path)));
                return Ok(self);
            }
        }
        Self::read(target, Some(timeline))
    }

    pub fn add(&mut self, files: impl IntoIterator<Item = (Timeline, LogFile)>) {
        for (timeline, file) in files {
            self.logs.entry(timeline).or_default().push(file);
        }
        for log in self.logs.values_mut() {
            log.sort_by_key(|file| (file.last.index, file.kind));
            log.dedup();
        }
    }

    pub fn log(&self, timeline: Timeline) -> &[LogFile] {
        self.logs.get(&timeline).map_or(&[], Vec::as_slice)
    }

    pub fn timelines(&self) -> impl Iterator<Item = Timeline> {
        self.logs.keys().copied()
    }

    /// Returns the highest revision in any name. Clients may have seen it, even if it cannot be restored.
    pub fn highest_revision(&self) -> i64 {
        let ends = self.logs.values().flatten().filter_map(LogFile::piece_end);
        let of_backups = self.backups.iter().map(|backup| backup.revision);
        ends.map(|end| end.revision).chain(of_backups).max().unwrap_or(0)
    }

    /// Returns the last entry in the pieces of a timeline, or 0.
    pub fn last_shipped(&self, timeline: Timeline) -> u64 {
        self.log(timeline).iter().rfind(|file| file.is_piece()).map_or(0, |file| file.last.index)
    }
}
