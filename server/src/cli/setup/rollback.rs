//! Returns a running service to its old settings if `kvd init` fails to restart it with the new ones.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow};
use store::datadir::markers;
use store::disk::remove_all;

use super::machine::Machine;
use super::systemd::systemctl;
use crate::atomic_file::replace_file;
use crate::cli::config_command::service::VARIABLES_FILE;

/// The files that decide how the service starts, as they were before the command.
pub(super) struct Rollback {
    files: Vec<SavedFile>,
    /// Without a leader, waiting for the service would never end.
    had_leader: bool,
}

struct SavedFile {
    path: PathBuf,
    /// With the file's mode. `None` if there was no such file.
    content: Option<(Vec<u8>, u32)>,
}

impl Rollback {
    /// Returns `None` unless the service is running.
    pub(super) fn prepare(machine: &Machine) -> anyhow::Result<Option<Self>> {
        if !machine.data.exists() || !machine.is_service_running() {
            return Ok(None);
        }
        let paths = [
            machine.config_file.clone(),
            Path::new("/").join(VARIABLES_FILE),
            markers::PEER_URLS.path(&machine.data_dir),
        ];
        let files = paths.into_iter().map(SavedFile::read).collect::<anyhow::Result<_>>()?;
        Ok(Some(Self { files, had_leader: !machine.is_service_waiting() }))
    }

    /// Adds to the command's error what has become of the member.
    pub(super) fn carry_out(self, failure: &anyhow::Error) -> anyhow::Error {
        match self.restore_and_restart() {
            Ok(()) => anyhow!("{failure:#}\nThe member was restarted with its old settings."),
            Err(error) => {
                anyhow!("{failure:#}\nGoing back to the old settings failed too: {error:#}")
            }
        }
    }

    fn restore_and_restart(&self) -> anyhow::Result<()> {
        for SavedFile { path, content } in &self.files {
            match content {
                Some((bytes, _)) if std::fs::read(path).is_ok_and(|now| now == *bytes) => {}
                Some((bytes, mode)) => replace_file(path, bytes, *mode)?,
                None => {
                    remove_all(path).with_context(|| format!("cannot remove {}", path.display()))?
                }
            }
        }
        match self.had_leader {
            true => systemctl(&["restart", "kvd"]).map(drop),
            false => systemctl(&["restart", "--no-block", "kvd"]).map(drop),
        }
    }
}

impl SavedFile {
    fn read(path: PathBuf) -> anyhow::Result<Self> {
        let Ok(metadata) = path.metadata() else { return Ok(Self { path, content: None }) };
        let bytes =
            std::fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
        Ok(Self { path, content: Some((bytes, metadata.mode() & 0o777)) })
    }
}
