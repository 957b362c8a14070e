//! Where this machine keeps its member, what it has there already, and how the member is started: as
//! `kvd.service`, or in place of this process.

use std::fs;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use base::{programs, text};
use store::datadir::{Contents, DataDir, markers, pki_folder};

use super::arguments::Arguments;
use super::directories::Directories;
use super::own_data::OwnData;
use super::quoted;
use super::systemd::systemctl;
use crate::atomic_file::replace_file;
use crate::cli::config_command::service::{self, Service};
use crate::cli::config_command::show;
use crate::config::flags::{self, CommandLine};
use crate::config::settings::Settings;
use crate::config::{Config, OWN_CONFIG_FILE, merge_sources, options};
use crate::net::listeners::BoundListeners;
use crate::net::tls::pki::{self, Authority};
use crate::process::start::SYSTEM_DATA_DIR;
use crate::storage::mounts::{self, NotMounted};

/// Extension of the copy of a file that was written by hand.
const COPY_EXTENSION: &str = "before-init";

#[derive(Clone)]
pub(super) struct Machine {
    /// True if systemd runs the member.
    pub(super) is_service: bool,
    /// True if the config file is in `/etc/kvd`, where kvctl finds it.
    pub(super) is_system_wide: bool,
    pub(super) config_file: PathBuf,
    /// Absolute.
    pub(super) data_dir: PathBuf,
    /// True if the previous settings lead to the data in `data_dir`, and not only `--data-dir` does.
    pub(super) is_configured_data: bool,
    pub(super) name: String,
    /// The settings that the member has had. Empty if there are none.
    pub(super) previous: Settings,
    /// True if those were lost, and `previous` has what the data tells about them.
    pub(super) has_lost_settings: bool,
    pub(super) data: OwnData,
}

/// Returns the settings from a command line and variables, and from the file that these name.
pub(super) fn read_settings(
    args: &[String],
    variables: &[(String, String)],
) -> anyhow::Result<Settings> {
    let CommandLine::Flags(flags, problems) = flags::parse(args) else {
        return Ok(Settings::default());
    };
    let mut settings =
        merge_sources(flags, problems, variables, |path| text::read(Path::new(path)));
    if let Some(problem) = settings.problems.drain(..).next() {
        bail!("the member's current settings cannot be used: {problem}");
    }
    settings.remove_given("config-file");
    Ok(settings)
}

pub(super) fn read_config_file(path: &Path) -> anyhow::Result<Settings> {
    match path.exists() {
        true => read_settings(&[format!("--config-file={}", path.display())], &[]),
        false => Ok(Settings::default()),
    }
}

impl Machine {
    pub(super) fn examine(arguments: &Arguments) -> anyhow::Result<Machine> {
        let given = |name| arguments.settings.given(name).map(|given| given.text.clone());
        let is_root = rustix::process::geteuid().is_root();
        let has_systemd = !arguments.foreground && Path::new("/run/systemd/system").is_dir();
        let service = service::read(Path::new("/")).filter(|_| has_systemd);
        ensure!(
            is_root || service.is_none(),
            "only root can set up kvd.service; run this command with sudo, or add --foreground"
        );
        let name = given("name").unwrap_or_else(pki::host_name);
        // The directories of `kvd` without options, and of this command without root.
        let local = ["default.kvd".to_owned(), format!("{name}.kvd")];
        let found = local.iter().find(|dir| Contents::is_occupied(Path::new(dir)));
        let local_dir = given("data-dir").or(found.cloned());
        let is_system_wide = service.is_some() || is_root && local_dir.is_none();
        let (config_file, previous, data_dir) = if is_system_wide {
            let file = Path::new("/").join(service::CONFIG_FILE);
            let previous = match &service {
                Some(service) => read_settings(&service.args, &service.variables)?,
                None => read_config_file(&file)?,
            };
            let data_dir = system_data_dir(service.as_ref(), &previous, given("data-dir"))?;
            (file, previous, data_dir)
        } else {
            let data_dir = std::path::absolute(local_dir.unwrap_or(local[1].clone()))?;
            let file = data_dir.join(OWN_CONFIG_FILE);
            (file.clone(), read_config_file(&file)?, data_dir)
        };
        let data = OwnData::examine(arguments, &data_dir)?;
        let kept_name = previous.given("name").map(|it| it.text.clone());
        let name = given("name").or(kept_name).unwrap_or(name);
        let is_service = service.is_some();
        let is_configured_data =
            !is_system_wide || system_data_dir(service.as_ref(), &previous, None)? == data_dir;
        Ok(Machine {
            is_service,
            is_system_wide,
            config_file,
            data_dir,
            is_configured_data,
            name,
            previous,
            has_lost_settings: false,
            data,
        })
    }

    /// Fails if a disk of the member is not mounted. Until then, the files say nothing about this machine.
    pub(super) fn check_mounts(&self, arguments: &Arguments) -> Result<(), NotMounted> {
        let wal_dir = arguments.settings.given("wal-dir").or(self.previous.given("wal-dir"));
        // A relative path may be meant for another working directory.
        let wal_dir = wal_dir.map(|given| Path::new(&given.text)).filter(|dir| dir.is_absolute());
        mounts::check(&self.data_dir, wal_dir)
    }

    /// Returns the `kvd init` that means this member.
    pub(super) fn init_command(&self) -> String {
        let sudo = if self.is_system_wide { "sudo " } else { "" };
        let foreground = if self.is_service { "" } else { " --foreground" };
        match self.is_system_wide && self.is_configured_data {
            true => format!("{sudo}kvd init{foreground}"),
            false => format!("{sudo}kvd init{foreground} --data-dir {}", quoted(&self.data_dir)),
        }
    }

    pub(super) fn pki_dir(&self) -> PathBuf {
        pki_folder(&self.data_dir)
    }

    pub(super) fn has_authority(&self) -> bool {
        self.pki_dir().join(pki::CA_CERTIFICATE).exists()
    }

    /// Returns the CA of `--ca-cert`, or else the one that this machine has, or else a new one.
    pub(super) fn authority(&self, arguments: &Arguments) -> anyhow::Result<Authority> {
        let files = arguments.ca_cert.as_ref().zip(arguments.ca_key.as_ref());
        let given =
            files.map(|(certificate, key)| Authority::import(certificate, key)).transpose()?;
        // A new cluster can do with a new CA, and without data, no member relies on the one that is here.
        let is_given_up = arguments.rebuilds() && Authority::is_damaged(&self.pki_dir());
        if !self.has_authority() || is_given_up || given.is_some() && !self.data.exists() {
            return given.map_or_else(Authority::generate, Ok);
        }
        let own = Authority::read(&self.pki_dir())?;
        ensure!(
            given.as_ref().is_none_or(|given| given.has_key_of(&own)),
            "--ca-cert: this machine's member has another CA, in {}; give that one: {}",
            quoted(&self.pki_dir()),
            pki::KEEP_THE_KEY
        );
        Ok(given.unwrap_or(own))
    }

    /// Keeps the present settings from founding an empty cluster, also if they were written by hand.
    pub(super) fn record_earlier_start(&self) -> anyhow::Result<()> {
        let dir = self.pki_dir();
        let mark = pki::started_mark(&dir);
        if mark.exists() {
            return Ok(());
        }
        let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir);
        created.with_context(|| format!("cannot create {}", dir.display()))?;
        replace_file(&mark, "", 0o644)
    }

    /// Lets the member start without data, because a cluster has admitted it.
    pub(super) fn forget_earlier_start(&self) {
        // Usually there is none.
        let _ = fs::remove_file(pki::started_mark(&self.pki_dir()));
    }

    /// Returns systemd's state of the service, such as `active`. Empty without a service.
    fn service_state(&self) -> String {
        // The exit code is 0 for few states.
        let run = || programs::command("systemctl").args(["is-active", "kvd"]).output().ok();
        let stdout = self.is_service.then(run).flatten().map(|output| output.stdout);
        String::from_utf8_lossy(&stdout.unwrap_or_default()).trim().to_owned()
    }

    /// True if the service may have a process, with the ports and the data directory.
    pub(super) fn is_service_running(&self) -> bool {
        matches!(&*self.service_state(), "active" | "activating" | "deactivating" | "reloading")
    }

    /// True if the service has had no leader since its start.
    pub(super) fn is_service_waiting(&self) -> bool {
        self.service_state() == "activating"
    }

    pub(super) fn directories<'a>(&'a self, wal_dir: Option<&'a Path>) -> Directories<'a> {
        Directories { data_dir: &self.data_dir, wal_dir, is_service: self.is_service }
    }

    /// Fails if the member could not have its ports or its directories.
    pub(super) fn check_can_start(&self, config: &Config) -> anyhow::Result<()> {
        if self.is_system_wide && !self.data.exists() {
            super::kubeadm::check_ports(config)?;
        }
        self.directories(config.wal_dir.as_deref()).check()?;
        if self.is_service_running() {
            return Ok(());
        }
        if self.data.exists() && !self.is_service {
            DataDir::check_unused(&self.data_dir)?;
        }
        // The remedy in the error names options that these commands do not take.
        let cause =
            |error: anyhow::Error| format!("{error:#}").split("; ").next().map(str::to_owned);
        if let Err(error) = BoundListeners::bind(config) {
            let cause = cause(error).unwrap_or_default();
            bail!("{cause}; stop the program that is using the port, or give another --address");
        }
        let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.data_dir);
        created
            .with_context(|| format!("cannot create {}; give --data-dir", self.data_dir.display()))
    }

    /// Prepares the directories, and writes the config file. The service then has no other settings.
    pub(super) fn write_settings(&self, settings: &Settings) -> anyhow::Result<()> {
        let wal_dir = settings.given("wal-dir").map(|given| Path::new(&given.text));
        self.directories(wal_dir).prepare()?;
        let file = &self.config_file;
        let dir = file.parent().expect("the path is absolute");
        fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
        if text::read(file).is_ok_and(|old| !old.starts_with(HEADER)) {
            keep_copy(file)?;
        }
        let mode = if has_secret(settings) { 0o600 } else { 0o644 };
        rewrite(file, &config_file(settings), mode)?;
        if self.is_service {
            remove_service_options()?;
        }
        Ok(())
    }

    /// Stops the service, and locks the data directory if that has data.
    pub(super) fn stop_member(&self) -> anyhow::Result<Option<DataDir>> {
        if self.is_service {
            systemctl(&["stop", "kvd"])?;
        }
        if !self.data.exists() {
            return Ok(None);
        }
        Ok(Some(DataDir::open_to_replace(&self.data_dir)?))
    }

    /// Starts the member and prints `report`: for a service once it serves clients.
    pub(super) fn start(&self, report: &str) -> anyhow::Result<()> {
        if self.is_service {
            let started =
                systemctl(&["enable", "kvd"]).and_then(|_| systemctl(&["restart", "kvd"]));
            started.context(
                "the member does not start with these settings; see journalctl -u kvd for the reason",
            )?;
            super::print_line(report);
            return Ok(());
        }
        super::print_line(report);
        let program = std::env::current_exe().context("cannot find this program's executable")?;
        // In the image, the file has etcd's name, and the name decides how the member logs.
        let mut member = programs::command(&program);
        let error = member
            .arg0(std::env::args_os().next().unwrap_or_default())
            .arg("--config-file")
            .arg(&self.config_file)
            .exec();
        Err(error).with_context(|| format!("cannot run {}", program.display()))
    }
}

/// Returns the data directory of the machine's member: the one that it has had, if that has data.
fn system_data_dir(
    service: Option<&Service>,
    previous: &Settings,
    given: Option<String>,
) -> anyhow::Result<PathBuf> {
    let base = Path::new(service.and_then(|it| it.directory.as_deref()).unwrap_or(SYSTEM_DATA_DIR));
    let configured = previous.given("data-dir").map(|given| base.join(&given.text));
    let by_name = base.join(format!("{}.kvd", previous.text("name")));
    let used = Some(configured.clone().unwrap_or(by_name)).filter(|dir| Contents::is_occupied(dir));
    if let (None, Some(used)) = (&configured, &used) {
        let usual = Path::new(SYSTEM_DATA_DIR);
        ensure!(
            !markers::STARTED.exists(usual) || !Contents::is_occupied(usual),
            "this machine has two members: one that was set up in {SYSTEM_DATA_DIR}, and one that a start \
             without settings has created in {0}; stop kvd, move {0} away, and repeat this command. To \
             keep the second instead, move {SYSTEM_DATA_DIR}/member away",
            quoted(used)
        );
    }
    match (given.map(std::path::absolute).transpose()?, used) {
        (Some(given), Some(used)) if given != used => bail!(
            "this machine has a member with its data in {}; leave --data-dir out to keep it, or add \
             --foreground to run a second member",
            quoted(&used)
        ),
        (given, used) => Ok(given.or(used).or(configured).unwrap_or(SYSTEM_DATA_DIR.into())),
    }
}

fn keep_copy(file: &Path) -> anyhow::Result<()> {
    let copy = file.with_added_extension(COPY_EXTENSION);
    fs::copy(file, &copy).with_context(|| format!("cannot write {}", copy.display()))?;
    super::print_line(&format!(
        "{} was rewritten; the previous version is in {}.",
        file.display(),
        copy.display()
    ));
    Ok(())
}

/// Removes kvd's options from the variables of the service, because they would override the config file.
fn remove_service_options() -> anyhow::Result<()> {
    let file = Path::new("/").join(service::VARIABLES_FILE);
    let variables = text::service_variables(&text::read(&file).unwrap_or_default());
    let is_option =
        |name: &str| name == "FLAGS" || name.starts_with("KVD_") || name.starts_with("ETCD_");
    if !variables.iter().any(|(name, value)| is_option(name) && !value.is_empty()) {
        return Ok(());
    }
    keep_copy(&file)?;
    let mut content =
        format!("# The settings of the member are in /{}.\nFLAGS=\n", service::CONFIG_FILE);
    for (name, value) in variables.iter().filter(|(name, _)| !is_option(name)) {
        content += &format!("{name}={}\n", quoted(Path::new(value)));
    }
    rewrite(&file, &content, 0o644)
}

/// Writes a file of the operator with no more permissions than it had, because it may have secrets.
fn rewrite(file: &Path, content: &str, mode: u32) -> anyhow::Result<()> {
    replace_file(file, content, file.metadata().map_or(mode, |old| old.mode() & mode))
}

/// First line of the config file.
pub(super) const HEADER: &str = "# Written by kvd init or kvd join. kvd --help explains each key; edits take effect at a restart.\n";

pub(super) fn has_secret(settings: &Settings) -> bool {
    options::all().any(|option| option.secret && settings.given(option.name).is_some())
}

pub(super) fn config_file(settings: &Settings) -> String {
    format!("{HEADER}{}", show::config_file(settings))
}
