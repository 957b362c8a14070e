//! A log file that is renamed when it is full. Names, limits and the removal of old files are those
//! of lumberjack, which etcd uses.
//!
//! ```text
//! kvd.log                               current file
//! kvd-2026-11-21T08-00-00.000.log       old file, with the time at which it was full
//! kvd-2026-11-20T08-00-00.000.log.gz    old file, compressed
//! ```

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{
    DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown,
};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, sync_channel};

use chrono::{Local, NaiveDateTime, TimeDelta, Utc};
use flate2::Compression;
use flate2::write::GzEncoder;

use crate::config::LogRotation;

/// Format of the time in the names of old files. Texts in it sort by time.
const TIME_FORMAT: &str = "%Y-%m-%dT%H-%M-%S%.3f";
const COMPRESSED: &str = ".gz";

/// The current log file, and the limits for it and the old ones.
pub(super) struct RotatingFile {
    path: PathBuf,
    rotation: LogRotation,
    /// None after an error; the next write opens the file again.
    open: Option<OpenFile>,
    /// Starts the removal and compression of old files. None if there is nothing to do with them.
    cleaner: Option<SyncSender<()>>,
}

struct OpenFile {
    file: File,
    bytes: u64,
}

impl RotatingFile {
    /// Opens the file, and creates it and its directory if they do not exist.
    pub(super) fn open(path: &Path, rotation: LogRotation) -> io::Result<Self> {
        let LogRotation { days_max, backups_max, compress, .. } = rotation;
        let cleaner = match days_max > 0 || backups_max > 0 || compress {
            true => Some(start_cleaner(path.to_owned(), rotation)?),
            false => None,
        };
        let mut file = Self { path: path.to_owned(), rotation, open: None, cleaner };
        file.open = Some(file.open_existing(0)?);
        Ok(file)
    }

    /// Writes a line, into a new file if the current one would become too long.
    pub(super) fn write_line(&mut self, line: &[u8]) -> io::Result<()> {
        let length = line.len() as u64;
        if length > self.rotation.file_bytes_max {
            return Err(io::Error::other("the line is longer than the maximum size of the file"));
        }
        let mut open = match self.open.take() {
            Some(open) if open.bytes + length <= self.rotation.file_bytes_max => open,
            Some(_) => self.rotate()?,
            None => self.open_existing(length)?,
        };
        open.file.write_all(line)?;
        open.bytes += length;
        self.open = Some(open);
        Ok(())
    }

    /// Opens the file for a line of this length. A file that is full is rotated.
    fn open_existing(&self, length: u64) -> io::Result<OpenFile> {
        self.clean();
        match fs::metadata(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.create(),
            Err(error) => Err(error),
            Ok(found) if found.len() + length >= self.rotation.file_bytes_max => self.rotate(),
            Ok(found) => {
                let file = OpenOptions::new().append(true).open(&self.path)?;
                Ok(OpenFile { file, bytes: found.len() })
            }
        }
    }

    fn rotate(&self) -> io::Result<OpenFile> {
        let created = self.create()?;
        self.clean();
        Ok(created)
    }

    /// Renames the current file, if there is one, and creates another with the same owner and
    /// permissions. Without one, only the owner can read the file, because log lines may contain
    /// keys.
    fn create(&self) -> io::Result<OpenFile> {
        if let Some(folder) = self.path.parent().filter(|it| !it.as_os_str().is_empty()) {
            DirBuilder::new().recursive(true).mode(0o755).create(folder)?;
        }
        let before = fs::metadata(&self.path).ok();
        if before.is_some() {
            let time = match self.rotation.local_time {
                true => Local::now().format(TIME_FORMAT).to_string(),
                false => Utc::now().format(TIME_FORMAT).to_string(),
            };
            let NameParts { prefix, extension } = NameParts::of(&self.path);
            fs::rename(&self.path, self.path.with_file_name(format!("{prefix}{time}{extension}")))?;
        }
        let file = OpenOptions::new().create(true).append(true).mode(0o600).open(&self.path)?;
        if let Some(before) = before {
            copy_owner(&file, &before)?;
        }
        Ok(OpenFile { file, bytes: 0 })
    }

    fn clean(&self) {
        if let Some(cleaner) = &self.cleaner {
            // If the channel is full, a removal is due anyway.
            let _ = cleaner.try_send(());
        }
    }
}

/// Gives a file the permissions of another one, and its owner if this process may do that.
fn copy_owner(file: &File, of: &fs::Metadata) -> io::Result<()> {
    file.set_permissions(Permissions::from_mode(of.mode()))?;
    let _ = fchown(file, Some(of.uid()), Some(of.gid()));
    Ok(())
}

/// Parts of the name of a log file, between which old files have the time.
struct NameParts {
    prefix: String,
    extension: String,
}

impl NameParts {
    fn of(path: &Path) -> Self {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let (stem, extension) = name.split_at(name.rfind('.').unwrap_or(name.len()));
        Self { prefix: format!("{stem}-"), extension: extension.to_owned() }
    }

    /// Returns the time in the name of an old file. None if this is not one.
    fn time<'a>(&self, name: &'a str) -> Option<&'a str> {
        let name = name.strip_suffix(COMPRESSED).unwrap_or(name);
        let time = name.strip_prefix(&self.prefix)?.strip_suffix(&self.extension)?;
        NaiveDateTime::parse_from_str(time, TIME_FORMAT).ok().map(|_| time)
    }
}

/// Starts the thread that removes and compresses old files, so that no log line waits for it.
fn start_cleaner(path: PathBuf, rotation: LogRotation) -> io::Result<SyncSender<()>> {
    let (sender, requests) = sync_channel(1);
    std::thread::Builder::new().name("kvd-log-files".into()).spawn(move || {
        for () in requests {
            // A log about the log could fill it. The next rotation tries again.
            let _ = clean(&path, &rotation);
        }
    })?;
    Ok(sender)
}

/// Removes the old files above the limits, and compresses the others if the options say so.
fn clean(path: &Path, rotation: &LogRotation) -> io::Result<()> {
    let folder = path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let parts = NameParts::of(path);
    let mut old: Vec<(String, String)> = Vec::new();
    for entry in fs::read_dir(folder)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if let Some(time) = parts.time(&name) {
            old.push((time.to_owned(), name));
        }
    }
    old.sort_by(|one, other| other.cmp(one));
    let days = i64::try_from(rotation.days_max).ok().and_then(TimeDelta::try_days);
    let oldest = days.and_then(|days| Utc::now().checked_sub_signed(days));
    let oldest = oldest.filter(|_| rotation.days_max > 0);
    let oldest = oldest.map(|time| time.format(TIME_FORMAT).to_string()).unwrap_or_default();
    // A file and its compressed copy count as one.
    let mut kept = BTreeSet::new();
    for (time, name) in old {
        kept.insert(time.clone());
        let too_many = rotation.backups_max > 0 && kept.len() as u64 > rotation.backups_max;
        if too_many || time < oldest {
            fs::remove_file(folder.join(name))?;
        } else if rotation.compress && !name.ends_with(COMPRESSED) {
            compress(&folder.join(name))?;
        }
    }
    Ok(())
}

/// Replaces a file with its compressed copy. A copy that an earlier process did not finish is
/// written again.
fn compress(path: &Path) -> io::Result<()> {
    let mut compressed = path.as_os_str().to_owned();
    compressed.push(COMPRESSED);
    let mut source = File::open(path)?;
    let target = File::create(&compressed)?;
    copy_owner(&target, &source.metadata()?)?;
    let mut encoder = GzEncoder::new(target, Compression::default());
    let written = io::copy(&mut source, &mut encoder).and_then(|_| encoder.finish()?.sync_all());
    // The complete file stays if the disk is full.
    fs::remove_file(if written.is_ok() { path.as_os_str() } else { &compressed })?;
    written
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use flate2::read::GzDecoder;

    use super::*;

    const ROTATION: LogRotation = LogRotation {
        file_bytes_max: 10,
        days_max: 0,
        backups_max: 0,
        local_time: false,
        compress: false,
    };

    /// Returns the names in the directory, with the digits of times as 0.
    fn names(folder: &Path) -> Vec<String> {
        let name = |entry: io::Result<fs::DirEntry>| entry.unwrap().file_name().into_string();
        let mut names: Vec<String> =
            fs::read_dir(folder).unwrap().map(|entry| name(entry).unwrap()).collect();
        names.sort();
        let digits = |name: &String| name.replace(|c: char| c.is_ascii_digit(), "0");
        names.iter().map(digits).collect()
    }

    #[test]
    fn a_full_log_file_is_renamed_with_a_timestamp() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("logs/kvd.log");
        let mut file = RotatingFile::open(&path, ROTATION).unwrap();
        file.write_line(b"1234\n").unwrap();
        file.write_line(b"5678\n").unwrap();
        assert_eq!(names(path.parent().unwrap()), ["kvd.log"]);
        file.write_line(b"9\n").unwrap();
        file.write_line(b"longer than 10\n").unwrap_err();
        assert_eq!(fs::read_to_string(&path).unwrap(), "9\n");
        let both = ["kvd-0000-00-00T00-00-00.000.log", "kvd.log"];
        assert_eq!(names(path.parent().unwrap()), both);
        drop(file);
        let mut file = RotatingFile::open(&path, ROTATION).unwrap();
        file.write_line(b"0\n").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "9\n0\n", "appended");
    }

    #[test]
    fn old_log_files_are_removed_and_compressed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("kvd.log");
        let old = |time: &str| directory.path().join(format!("kvd-{time}.log"));
        let today = Utc::now().format(TIME_FORMAT).to_string();
        let times = ["2020-01-01T00-00-00.000", "2099-01-01T00-00-00.000", today.as_str()];
        let fill = || times.iter().for_each(|time| fs::write(old(time), *time).unwrap());
        for name in ["kvd-.log", "kvd-2020.log", "kvd-2020-13-01T00-00-00.000.log", "other"] {
            fs::write(directory.path().join(name), "").unwrap();
        }
        fill();
        clean(&path, &LogRotation { days_max: 1, ..ROTATION }).unwrap();
        assert_eq!(times.map(|time| old(time).exists()), [false, true, true]);
        fill();
        clean(&path, &LogRotation { backups_max: 1, compress: true, ..ROTATION }).unwrap();
        assert_eq!(times.map(|time| old(time).exists()), [false; 3]);
        let mut text = String::new();
        let compressed = directory.path().join(format!("kvd-{}.log.gz", times[1]));
        GzDecoder::new(File::open(compressed).unwrap()).read_to_string(&mut text).unwrap();
        assert_eq!(text, times[1]);
        assert_eq!(names(directory.path()).len(), 5, "other files stay");
    }
}
