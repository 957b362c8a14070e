//! Checks of the files and addresses that a start would open. They change nothing, and leave no files.

mod takeover;
mod tls;

use std::io;
use std::net::ToSocketAddrs;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use rustix::fs::{Access, access, statvfs};
use store::datadir::{DataDir, DataDirError};

use crate::auth::Tokens;
use crate::config::settings::Settings;
use crate::config::{Config, Error, Location, LogOutput, Url};
use crate::net::listen::{self, TcpOptions};
use crate::ops::backup::targets::{Bucket, Directory};
use crate::process::member::unused_data;
use crate::process::start::Start;
use crate::process::{bootstrap, ignored_etcd, new_cluster, ownership};
use crate::storage::mounts::NotMounted;
use crate::telemetry::logging;

pub(super) fn run_checks(settings: &Settings, config: &Config) -> Findings {
    let mut context = PreflightContext { settings, config, findings: Findings::default() };
    tls::check_tls(&mut context, SystemTime::now());
    let has_data = check_disk(&mut context);
    check_network(&mut context);
    check_initial_cluster(&mut context, has_data);
    check_force_new_cluster(&mut context);
    context.findings
}

/// Settings that are checked, and the findings so far.
struct PreflightContext<'a> {
    settings: &'a Settings,
    config: &'a Config,
    findings: Findings,
}

impl<'a> PreflightContext<'a> {
    /// Adds a problem with an option that would make a start fail.
    fn problem(&mut self, option: &str, why: impl Into<String>, remedy: impl Into<String>) {
        let error = self.settings.error(option, why, remedy);
        self.findings.problems.push(error);
    }

    fn warning(&mut self, option: &str, what: impl std::fmt::Display) {
        let origin = self.origin(option);
        self.findings.warnings.push(format!("{origin}: {what}"));
    }

    fn note(&mut self, option: &str, what: impl std::fmt::Display) {
        let origin = self.origin(option);
        self.findings.notes.push(format!("{origin}: {what}"));
    }

    /// Returns the place where an option was given, or else the name of its flag.
    fn origin(&self, option: &str) -> String {
        match self.settings.given(option) {
            Some(given) => given.origin.to_string(),
            None => format!("--{option}"),
        }
    }

    /// Returns the path that an option names, if it names one.
    fn path(&self, option: &str) -> Option<&'a str> {
        Some(self.settings.text(option)).filter(|path| !path.is_empty())
    }
}

/// Checks the data directory, the log files and the keys for tokens. Returns true if the member
/// already has data.
fn check_disk(context: &mut PreflightContext<'_>) -> bool {
    let has_data = check_data_dir(context);
    check_log_outputs(context);
    check_token_keys(context);
    check_backups(context);
    has_data
}

/// The member starts with a target that does not work, so these are warnings. S3 is not asked.
fn check_backups(context: &mut PreflightContext<'_>) {
    let Some(backup) = &context.config.backup else {
        if context.settings.given("backup-encrypt-to").is_some() {
            context.warning("backup-encrypt-to", "has no effect without --backup-to");
        }
        return;
    };
    let checked = match &backup.location {
        Location::Directory(path) if path.is_file() => {
            Err(anyhow::anyhow!("it is a file; give a directory"))
        }
        Location::Directory(path) => Directory::new(path.clone()).mount_point(None).map(drop),
        Location::S3 { bucket, prefix } => Bucket::new(bucket, prefix, &backup.s3).map(drop),
    };
    if let Err(error) = checked {
        context.warning("backup-to", format_args!("backups will fail: {error:#}"));
    }
}

fn check_data_dir(context: &mut PreflightContext<'_>) -> bool {
    let config = context.config;
    let path = config.data_dir.as_path();
    let start = Start::decide(config);
    let is_mounted = !start.as_ref().is_err_and(|error| error.is::<NotMounted>());
    if is_mounted && let Some((why, remedy)) = ownership::foreign_file(config) {
        context.problem("data-dir", why, remedy);
        return true;
    }
    if let Ok(start) = start
        && let Some(ignored) = ignored_etcd::find(config, start)
    {
        if ignored.stops_start {
            context.problem(ignored.option, ignored.why, ignored.remedy);
            return true;
        }
        context.warning(ignored.option, ignored);
    }
    let has_data = match start {
        Ok(Start::First) => false,
        Ok(Start::Restart | Start::Resume) => true,
        Ok(Start::Takeover) => {
            takeover::check(context);
            return true;
        }
        Err(error) => {
            let text = error.to_string();
            let parts = text.split_once("; ").or_else(|| text.split_once(": "));
            let (why, remedy) = parts.unwrap_or((&text, "choose another one"));
            context.problem("data-dir", why, remedy);
            return true;
        }
    };
    let unused = DataDir::check_unused(path);
    if let Err(DataDirError::Locked { pid: Some(pid), .. }) = &unused {
        let what = format!("{} is in use by process {pid} now", path.display());
        context.note("data-dir", format_args!("{what}; this is expected if it is this member"));
    }
    if let (false, Some(what)) = (has_data, unused_data(config)) {
        context.warning("data-dir", what);
    }
    if !has_data {
        takeover::check_no_etcd_runs(context, "start empty");
    } else if unused.is_ok() {
        takeover::check_no_etcd_runs(context, "serve other data");
    }
    if let Some(wal_dir) = &config.wal_dir {
        check_directory(context, "wal-dir", wal_dir);
    }
    let Some(existing) = check_directory(context, "data-dir", path) else { return has_data };
    if let Ok(disk) = statvfs(&existing) {
        let (all, free) = (disk.f_blocks * disk.f_frsize, disk.f_bavail * disk.f_frsize);
        let reserve = config.disk_reserve_bytes(all);
        if free < reserve {
            let why = format!(
                "{} MiB are free there, and below {} MiB writes are refused",
                free >> 20,
                reserve >> 20
            );
            context.warning("data-dir", why);
        }
    }
    has_data
}

/// Checks that a directory can be written, or created. Returns it, or its nearest parent that exists.
fn check_directory(
    context: &mut PreflightContext<'_>,
    option: &str,
    path: &Path,
) -> Option<PathBuf> {
    let existing = nearest_existing(path)?;
    if !existing.is_dir() {
        let why = format!("{} is not a directory", existing.display());
        context.problem(option, why, "give another path");
    } else if let Err(error) =
        access(&existing, Access::WRITE_OK | Access::EXEC_OK | Access::READ_OK)
    {
        let why = format!("{} cannot be written ({error})", existing.display());
        let remedy = match existing == path {
            true => "the user that runs kvd must own it (chown -R, chmod 700)".to_owned(),
            false => format!(
                "create {} beforehand, accessible only to the user that runs kvd",
                path.display()
            ),
        };
        context.problem(option, why, remedy);
    }
    Some(existing)
}

/// Returns the path, or its nearest parent directory that exists.
fn nearest_existing(path: &Path) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok()?;
    path.ancestors().find(|existing| existing.exists()).map(Path::to_owned)
}

fn check_log_outputs(context: &mut PreflightContext<'_>) {
    for output in &context.config.log.outputs {
        if let (LogOutput::Journal, Err(error)) = (output, logging::check_journal()) {
            context.findings.problems.push(Error::parse(&error));
        }
        let LogOutput::File(path) = output else { continue };
        let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
        let existing = if path.exists() { path } else { dir.unwrap_or(Path::new(".")) };
        // The rotation creates the directory.
        let created = nearest_existing(path).filter(|_| context.config.log.rotation.is_some());
        let existing = created.as_deref().unwrap_or(existing);
        if let Err(error) = access(existing, Access::WRITE_OK) {
            let why = format!("{} cannot be written ({error})", existing.display());
            let remedy = "choose a file in a directory that exists and may be written";
            context.problem("log-outputs", why, remedy);
        }
    }
}

/// Checks the method and the keys of `--auth-token=jwt,...`.
fn check_token_keys(context: &mut PreflightContext<'_>) {
    if let Err(error) = Tokens::new(
        &context.config.auth_token,
        context.config.auth_token_ttl,
        store::LogId::default(),
    ) {
        context.problem(
            "auth-token",
            format!("{error:#}"),
            "check the method, the keys and their rights",
        );
    }
}

/// Checks that the addresses to listen on can be bound, and that the advertised host names resolve.
fn check_network(context: &mut PreflightContext<'_>) {
    let config = context.config;
    for (option, urls) in [
        ("listen-client-urls", &config.listen_client_urls),
        ("listen-client-http-urls", &config.http.listen_client_http_urls),
        ("listen-metrics-urls", &config.http.listen_metrics_urls),
        ("listen-peer-urls", &config.listen_peer_urls),
    ] {
        for url in urls {
            match url.socket_path() {
                Some(path) => check_unix(context, option, path),
                None => check_tcp(context, option, url),
            }
        }
    }
    for (option, urls) in [
        ("advertise-client-urls", &config.advertise_client_urls),
        ("initial-advertise-peer-urls", &config.initial_advertise_peer_urls),
    ] {
        for url in urls.iter().filter(|url| url.socket_path().is_none()) {
            if let Err(error) = (url.host(), url.port()).to_socket_addrs() {
                let what = format!("{} cannot be resolved here ({error})", url.host());
                context.warning(option, what);
            }
        }
    }
}

/// Binds the address for a moment, because there is no other way to find out whether that works.
fn check_tcp(context: &mut PreflightContext<'_>, option: &str, url: &Url) {
    let options = TcpOptions::new(context.config.reuse_port, std::iter::empty());
    let Err(error) = listen::try_bind_tcp(url, &options) else { return };
    let address = url.as_str().split_once("://").map_or("", |(_, address)| address);
    let why = format!("cannot listen on {address} ({error})");
    match error.kind() {
        // Most likely this is the running member that is about to be restarted.
        io::ErrorKind::AddrInUse => context.warning(
            option,
            format_args!(
                "a process listens on {address} now; this is expected if it is this member"
            ),
        ),
        io::ErrorKind::AddrNotAvailable => {
            context.problem(option, why, "use an address of this machine");
        }
        _ => context.problem(option, why, "choose another address"),
    }
}

fn check_unix(context: &mut PreflightContext<'_>, option: &str, path: &Path) {
    if UnixStream::connect(path).is_ok() {
        let what = format!("a process listens on {} now", path.display());
        context.warning(option, format_args!("{what}; this is expected if it is this member"));
        return;
    }
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    if let Err(error) = access(dir, Access::WRITE_OK | Access::EXEC_OK) {
        let why = format!("cannot create a socket in {} ({error})", dir.display());
        context.problem(option, why, "choose a directory that exists and may be written");
    }
}

/// Checks the list of initial members. A member that already has data ignores the list.
fn check_initial_cluster(context: &mut PreflightContext<'_>, has_data: bool) {
    let config = context.config;
    let members = config.initial_cluster.len();
    if has_data {
        return;
    }
    if let Err(error) = bootstrap::check_list(config) {
        context.findings.problems.push(Error::parse(&format!("{error:#}")));
    } else if members > 0 && members.is_multiple_of(2) {
        let why = format!(
            "{members} members tolerate the failure of {}, no more than {} members do; use an \
             odd number of members",
            members / 2 - 1,
            members - 1
        );
        context.warning("initial-cluster", why);
    }
}

fn check_force_new_cluster(context: &mut PreflightContext<'_>) {
    const ACTS: &str = "the next start removes all other members from the cluster; remove the option \
                        unless they are lost";
    if context.config.force_new_cluster {
        let left_over = new_cluster::left_over_warning(context.config);
        context.warning("force-new-cluster", left_over.as_deref().unwrap_or(ACTS));
    }
}

/// Results of a check. Only problems make a start fail.
#[derive(Debug, Default)]
pub(super) struct Findings {
    pub(super) problems: Vec<Error>,
    pub(super) warnings: Vec<String>,
    pub(super) notes: Vec<String>,
}
