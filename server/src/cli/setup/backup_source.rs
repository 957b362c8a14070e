//! Finds the backup that `kvd restore` is to restore, and makes it a local file that is not encrypted.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use age::{DecryptError, Decryptor, IdentityFile};
use anyhow::{Context, anyhow, ensure};
use base::text;
use etcd_data::check_free_space;

use super::arguments::{Arguments, Goal};
use super::choice;
use crate::config::{Location, S3Options};
use crate::ops::backup::files::{BackupFile, ENCRYPTED_SUFFIX};
use crate::ops::backup::listing::Listing;
use crate::ops::backup::targets::{Bucket, Directory, Target};

/// Name in the data directory of a backup that was downloaded or decrypted.
const LOCAL_COPY: &str = "restoring.db";

/// Remedy for a damaged backup.
pub(super) const OLDER_BACKUP_HINT: &str = "--time chooses an older backup";

/// One backup or snapshot file.
pub(super) struct BackupSource {
    /// As the user would write it.
    pub(super) shown: String,
    pub(super) target: Box<dyn Target>,
    /// False if the user has named the file, which is then restored without the log after it.
    pub(super) is_chosen: bool,
    /// Unix time in seconds, if that is known.
    pub(super) time: Option<i64>,
    /// The highest revision in the directory or bucket, which clients may have seen.
    pub(super) highest_revision: i64,
    name: String,
    bytes: u64,
    /// None for S3.
    path: Option<PathBuf>,
}

/// A snapshot file. If it is a copy, it is removed when this is dropped.
pub(super) struct LocalFile {
    pub(super) path: PathBuf,
    pub(super) is_copy: bool,
}

impl Drop for LocalFile {
    fn drop(&mut self) {
        if self.is_copy {
            // The next restore removes it otherwise.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Returns the directory or bucket of `from`, and the name of the file in it if `from` names one.
pub(super) fn open_target(
    from: &Location,
    s3: &S3Options,
) -> anyhow::Result<(Box<dyn Target>, Option<String>)> {
    match from {
        Location::Directory(path) => {
            if path.metadata().with_context(|| format!("cannot open {from}"))?.is_dir() {
                return Ok((Box::new(Directory::new(path.clone())), None));
            }
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            Ok((Box::new(Directory::new(path.parent().unwrap_or(path).to_owned())), Some(name)))
        }
        Location::S3 { bucket, prefix } => {
            let (parent, last) = prefix.rsplit_once('/').unwrap_or(("", prefix));
            let name = BackupFile::parse(last, 0).map(|_| last.to_owned());
            let prefix = if name.is_some() { parent } else { prefix };
            Ok((Box::new(Bucket::new(bucket, prefix, s3)?), name))
        }
    }
}

impl BackupSource {
    /// Returns the file that `from` names, or the backup there that fits the goal.
    pub(super) fn find(
        from: &Location,
        arguments: &Arguments,
        s3: &S3Options,
    ) -> anyhow::Result<Self> {
        let (target, named) = open_target(from, s3)?;
        let listing = match (Listing::read(&*target, None), from) {
            // A file can be restored whatever its directory permits.
            (Err(_), Location::Directory(_)) if named.is_some() => Listing::default(),
            (listing, _) => listing.with_context(|| format!("cannot read {from}"))?,
        };
        let highest_revision = listing.highest_revision();
        let is_chosen = named.is_none();
        let (name, time) = if let Some(name) = named {
            let option = arguments.goal.option();
            ensure!(
                arguments.goal == Goal::Newest,
                "{option} chooses among several backups; {from} is a file"
            );
            let time = BackupFile::parse(&name, 0).map(|file| file.time);
            (name, time)
        } else {
            let chosen = choice::choose(&listing, from, arguments)?;
            (chosen.file.name(), chosen.latest)
        };
        let (shown, bytes, path) = match from {
            Location::Directory(path) => {
                let path = if is_chosen { path.join(&name) } else { path.clone() };
                (super::quoted(&path), path.metadata().map_or(0, |it| it.len()), Some(path))
            }
            Location::S3 { .. } => {
                let file = listing.backups.iter().find(|file| file.name() == name);
                let bytes = file.with_context(|| format!("there is no backup {from}"))?.bytes;
                (if is_chosen { format!("{from}/{name}") } else { from.to_string() }, bytes, None)
            }
        };
        Ok(Self { shown, target, is_chosen, time, highest_revision, name, bytes, path })
    }

    /// `None` for a snapshot file that is not named like a backup.
    pub(super) fn cluster_id(&self) -> Option<u64> {
        BackupFile::parse(&self.name, 0).map(|file| file.cluster_id)
    }

    pub(super) fn is_encrypted(&self) -> bool {
        self.name.ends_with(ENCRYPTED_SUFFIX)
    }

    /// Downloads and decrypts the backup into `data_dir`, unless it needs neither. `identity` is a file
    /// with secret keys of age.
    pub(super) fn fetch(
        &self,
        identity: Option<&Path>,
        data_dir: &Path,
    ) -> anyhow::Result<LocalFile> {
        let is_encrypted = self.is_encrypted();
        let mut content: Box<dyn Read> = match self.path.clone().filter(|_| !is_encrypted) {
            Some(path) if path.is_file() => return Ok(LocalFile { path, is_copy: false }),
            // A pipe can be read only once.
            Some(pipe) => Box::new(store::snapshot::open_given(&pipe)?),
            None => self.target.open(&self.name).with_context(|| {
                format!(
                    "cannot open {}; if a member has just replaced it, repeat this command",
                    self.shown
                )
            })?,
        };
        if is_encrypted {
            content = SecretKeys::read(identity)?.decrypt(content)?;
        }
        let copy = LocalFile { path: data_dir.join(LOCAL_COPY), is_copy: true };
        let _ = fs::remove_file(&copy.path);
        check_free_space(data_dir, self.bytes)?;
        let file = File::options().write(true).create_new(true).mode(0o600).open(&copy.path);
        let mut file = BufWriter::new(
            file.with_context(|| format!("cannot write to {}", data_dir.display()))?,
        );
        let copied = io::copy(&mut content, &mut file).and_then(|_| io::Write::flush(&mut file));
        copied.map_err(|error| match is_encrypted && is_damage(&error) {
            true => {
                anyhow!("{} is damaged, and nothing was changed; {OLDER_BACKUP_HINT}", self.shown)
            }
            false => anyhow!("cannot copy {}: {error}; nothing was changed", self.shown),
        })?;
        Ok(copy)
    }
}

/// True if age has rejected the content. Disks and downloads fail with other kinds of errors.
fn is_damage(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
}

/// The keys in the file of `--identity`.
pub(super) struct SecretKeys {
    keys: Vec<Box<dyn age::Identity + Send + Sync>>,
    file: PathBuf,
}

impl SecretKeys {
    pub(super) fn read(identity: Option<&Path>) -> anyhow::Result<Self> {
        let why = "the backup is encrypted; add --identity FILE, with the key that age-keygen made";
        let file = identity.context(why)?.to_owned();
        let shown = file.display();
        let is_key = shown.to_string().starts_with("AGE-SECRET-KEY");
        ensure!(!is_key, "--identity takes the name of a file with the key, not the key itself");
        let text = text::read(&file).with_context(|| format!("--identity: cannot read {shown}"))?;
        // A key that was pasted from a password manager or a note may have blanks around it.
        let text = text.lines().map(str::trim).collect::<Vec<_>>().join("\n");
        let keys = IdentityFile::from_buffer(BufReader::new(text.as_bytes())).ok();
        let keys =
            keys.and_then(|keys| keys.into_identities().ok()).filter(|keys| !keys.is_empty());
        let keys = keys.with_context(|| {
            format!(
                "--identity: {shown} has no line AGE-SECRET-KEY-...; pass the file that age-keygen created"
            )
        })?;
        Ok(Self { keys, file })
    }

    pub(super) fn open(&self, content: Box<dyn Read>) -> Result<Box<dyn Read>, DecryptError> {
        let keys = self.keys.iter().map(|key| key.as_ref() as &dyn age::Identity);
        Ok(Box::new(Decryptor::new(content)?.decrypt(keys)?))
    }

    fn decrypt(&self, backup: Box<dyn Read>) -> anyhow::Result<Box<dyn Read>> {
        self.open(backup).map_err(|error| match error {
            DecryptError::NoMatchingKeys => anyhow!(
                "the backup is not encrypted for the key in {}; give the secret key of a public key in --backup-encrypt-to",
                self.file.display()
            ),
            DecryptError::Io(error) if !is_damage(&error) => {
                anyhow!("cannot read the backup: {error}; nothing was changed")
            }
            error => anyhow!("cannot decrypt the backup: {error}; {OLDER_BACKUP_HINT}"),
        })
    }
}
