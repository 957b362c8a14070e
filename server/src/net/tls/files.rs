//! Files of TLS: values that are loaded again when their files change, and certificates that
//! a member generates.

use std::fs;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use anyhow::Context;
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, KeyPair as RcgenKeyPair};
use x509_parser::time::ASN1Time;

use crate::atomic_file::replace_file;
use crate::config::tls::KeyPair;

/// Time until a failed load is tried again. Its cause may pass, such as a lack of file descriptors.
const RELOAD_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Value built from files. It is built again when one of them was replaced or written to.
pub struct Reloadable<T> {
    description: &'static str,
    files: Vec<PathBuf>,
    load: Box<dyn Fn() -> anyhow::Result<T> + Send + Sync>,
    state: Mutex<State<T>>,
}

struct State<T> {
    stamps: Vec<Option<FileStamp>>,
    value: Arc<T>,
    /// Set if the last load has failed.
    failure: Option<Failure>,
}

struct Failure {
    reason: String,
    retry_at: Instant,
}

/// Identity, size and times of a file, which stay the same as long as its content, owner and mode do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FileStamp {
    file: (u64, u64),
    bytes: u64,
    modified: (i64, i64),
    changed: (i64, i64),
}

impl<T> Reloadable<T> {
    /// # Errors
    /// If the files cannot be used.
    pub fn new(
        description: &'static str,
        files: Vec<PathBuf>,
        load: impl Fn() -> anyhow::Result<T> + Send + Sync + 'static,
    ) -> anyhow::Result<Self> {
        // The stamps are taken first, so that a file that is written during the load is loaded
        // again.
        let stamps = stamps(&files);
        let value = Arc::new(load()?);
        let state = Mutex::new(State { stamps, value, failure: None });
        Ok(Self { description, files, load: Box::new(load), state })
    }

    /// Returns the value of the current files. If they have become unusable, the previous value
    /// stays in use. Each call reads the metadata of all files.
    pub fn current(&self) -> Arc<T> {
        self.refreshed().value.clone()
    }

    /// Returns the reason why the current files cannot be used.
    pub fn failure(&self) -> Option<String> {
        self.refreshed().failure.as_ref().map(|failure| failure.reason.clone())
    }

    fn refreshed(&self) -> MutexGuard<'_, State<T>> {
        // A poisoned lock means a panic, and a panic aborts the process.
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let stamps = stamps(&self.files);
        let has_changed = state.stamps != stamps;
        if has_changed || state.failure.as_ref().is_some_and(|it| it.retry_at <= Instant::now()) {
            state.stamps = stamps;
            let loaded = (self.load)();
            state.failure = loaded.as_ref().err().map(|error| Failure {
                reason: format!("{error:#}"),
                retry_at: Instant::now() + RELOAD_RETRY_INTERVAL,
            });
            match loaded {
                Ok(value) => {
                    state.value = Arc::new(value);
                    tracing::info!("reloaded {}: its files changed", self.description);
                }
                Err(_) if !has_changed => {}
                Err(error) => tracing::warn!(
                    "cannot reload {}; the previous version stays in use: {error:#}",
                    self.description
                ),
            }
        }
        state
    }
}

fn stamps(files: &[PathBuf]) -> Vec<Option<FileStamp>> {
    let stamp = |path: &PathBuf| {
        // Follows symbolic links, because a mounted secret is renewed by changing the target of a
        // link.
        let file = fs::metadata(path).ok()?;
        Some(FileStamp {
            file: (file.dev(), file.ino()),
            bytes: file.size(),
            modified: (file.mtime(), file.mtime_nsec()),
            changed: (file.ctime(), file.ctime_nsec()),
        })
    };
    files.iter().map(stamp).collect()
}

pub(super) const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

/// How many years a program may be in use: a certificate is valid for as many more if it is
/// generated while the clock is wrong.
const PROGRAM_YEARS: u32 = 10;

/// Returns the self-signed certificate in this directory, for `--auto-tls`. If there is none, or if it
/// has expired, a new one is generated for these hosts. It encrypts the connection but does not
/// authenticate the server, because no authority has signed it.
///
/// # Errors
/// If the certificate cannot be generated or written.
pub fn make_certificate(dir: &Path, hosts: &[String], years: u32) -> anyhow::Result<KeyPair> {
    let pair = KeyPair { cert: dir.join("cert.pem"), key: dir.join("key.pem") };
    if fs::metadata(&pair.key).is_ok_and(|key| key.len() > 0) && is_current(&pair.cert) {
        return Ok(pair);
    }
    let generate_context = "cannot generate a certificate for --auto-tls";
    let mut params = CertificateParams::new(hosts.to_vec()).context(generate_context)?;
    let (begin, end) = validity(SystemTime::now(), program_time(), years);
    params.not_before = begin.into();
    params.not_after = end.into();
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let key = RcgenKeyPair::generate().context(generate_context)?;
    let certificate = params.self_signed(&key).context(generate_context)?;

    let write_context = || format!("cannot write the certificate to {}", dir.display());
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).with_context(write_context)?;
    // After a power cut between the two files, no certificate must be left that has another key.
    store::disk::remove_all(&pair.cert).with_context(write_context)?;
    replace_file(&pair.key, &key.serialize_pem(), 0o600)?;
    replace_file(&pair.cert, &certificate.pem(), 0o644)?;
    tracing::info!(
        "generated a self-signed certificate for {}: {}",
        hosts.join(", "),
        pair.cert.display()
    );
    Ok(pair)
}

/// Returns the begin and the end of a new certificate. A machine whose clock has no battery starts in
/// 1970. Such a clock is behind the time at which the program was built, and the certificate has to be
/// valid after the clock was set, too.
fn validity(clock: SystemTime, program: SystemTime, years: u32) -> (SystemTime, SystemTime) {
    let end = if clock < program {
        program + YEAR * (years + PROGRAM_YEARS)
    } else {
        clock + YEAR * years
    };
    (clock, end)
}

/// Returns when the file of this program was written, or 1970 if that is not known.
pub(super) fn program_time() -> SystemTime {
    let file = std::env::current_exe().and_then(fs::metadata);
    file.and_then(|file| file.modified()).unwrap_or(SystemTime::UNIX_EPOCH)
}

/// Returns whether the certificate has not expired. One that is not valid yet is kept, because then the
/// clock is wrong, and clients may know the certificate.
fn is_current(cert: &Path) -> bool {
    let Ok(chain) = x509::certificates(cert) else { return false };
    chain.first().is_some_and(|certificate| {
        x509_parser::parse_x509_certificate(certificate)
            .is_ok_and(|(_, certificate)| certificate.validity().not_after >= ASN1Time::now())
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use anyhow::anyhow;

    use super::*;

    #[test]
    fn a_file_is_loaded_again_after_its_mode_was_corrected() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().to_owned();
        let mode = move || Ok(fs::metadata(&path)?.mode() & 0o777);
        let loaded = Reloadable::new("a key", vec![file.path().to_owned()], mode).unwrap();
        let changed = || fs::metadata(file.path()).map(|it| (it.ctime(), it.ctime_nsec())).unwrap();
        let created = changed();
        // The clock of the file system has coarse steps.
        while changed() == created {
            fs::set_permissions(file.path(), fs::Permissions::from_mode(0o640)).unwrap();
        }
        assert_eq!(*loaded.current(), 0o640);
    }

    #[test]
    fn a_failed_load_is_tried_again() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let results = Mutex::new(vec![Ok(2), Err(anyhow!("too many open files")), Ok(1)]);
        let load = move || results.lock().unwrap().pop().unwrap();
        let loaded = Reloadable::new("a key", vec![file.path().to_owned()], load).unwrap();
        fs::write(file.path(), "renewed").unwrap();
        assert_eq!(*loaded.current(), 1);
        assert_eq!(loaded.failure().as_deref(), Some("too many open files"));
        loaded.state.lock().unwrap().failure.as_mut().unwrap().retry_at = Instant::now();
        assert_eq!(*loaded.current(), 2);
        assert_eq!(loaded.failure(), None);
    }

    #[test]
    fn a_generated_key_that_a_power_cut_has_emptied_is_replaced() {
        let (dir, hosts) = (tempfile::tempdir().unwrap(), ["localhost".to_owned()]);
        let pair = make_certificate(dir.path(), &hosts, 1).unwrap();
        fs::write(&pair.key, "").unwrap();
        make_certificate(dir.path(), &hosts, 1).unwrap();
        assert!(fs::read_to_string(&pair.key).unwrap().contains("PRIVATE KEY"));
    }

    #[test]
    fn a_certificate_generated_in_1970_is_valid_after_the_clock_was_set() {
        let program = SystemTime::UNIX_EPOCH + 56 * YEAR;
        let (begin, end) = validity(SystemTime::UNIX_EPOCH, program, 1);
        assert_eq!(begin, SystemTime::UNIX_EPOCH);
        assert!(end > program + 10 * YEAR);
        let now = program + YEAR;
        assert_eq!(validity(now, program, 2), (now, now + 2 * YEAR));
    }

    #[test]
    fn a_certificate_is_kept_until_it_expires() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cert.pem");
        let now = SystemTime::now();
        for (begin, end, is_kept) in
            [(now + YEAR, now + 2 * YEAR, true), (now - 2 * YEAR, now - YEAR, false)]
        {
            let mut params = CertificateParams::default();
            params.not_before = begin.into();
            params.not_after = end.into();
            let certificate = params.self_signed(&RcgenKeyPair::generate().unwrap()).unwrap();
            fs::write(&path, certificate.pem()).unwrap();
            assert_eq!(is_current(&path), is_kept);
        }
    }
}
