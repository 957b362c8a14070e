//! How this machine runs the member that is rebuilt. That decides where its settings come from, and who stops
//! and starts it.

use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use base::text;
use etcd_data::{check_free_space, needed_bytes};
use store::datadir::DataDir;

use super::trace::Trace;
use crate::cli::setup::arguments::Arguments;
use crate::cli::setup::directories::{check_writable, nearest_existing};
use crate::cli::setup::machine::{Machine, read_config_file, read_settings};
use crate::cli::setup::own_data::OwnData;
use crate::cli::setup::systemd::systemctl;
use crate::cli::setup::{init, kubeadm, member_settings, print_line, quoted};
use crate::config::settings::Settings;
use crate::config::{Config, InitialMember, OWN_CONFIG_FILE, Url};
use crate::net::tls::device::Fingerprint;
use crate::net::tls::pki::Authority;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::cli::setup) enum Kind {
    /// Set up by `kvd init`, `join` or `up`, or not at all yet. Only this kind gets new settings.
    Managed,
    /// `kvd.service`, with settings that were written by hand.
    Service,
    /// The etcd pod of kubeadm.
    Kubeadm,
    /// Any other data directory. Only the user knows how its member is started.
    Other,
}

pub(in crate::cli::setup) struct Installation {
    pub(in crate::cli::setup) kind: Kind,
    pub(in crate::cli::setup) machine: Machine,
    pub(in crate::cli::setup) settings: Settings,
    pub(in crate::cli::setup) config: Config,
    /// The only member of the new cluster.
    pub(super) member: InitialMember,
}

impl Installation {
    pub(in crate::cli::setup) fn find(
        arguments: &Arguments,
        machine: &Machine,
    ) -> anyhow::Result<Self> {
        let mut machine = machine.clone();
        let kind = if machine.previous.given("pki-dir").is_some() {
            Kind::Managed
        } else if adopt_pod(arguments, &mut machine)? {
            Kind::Kubeadm
        } else if !machine.data.exists() {
            Kind::Managed
        } else if machine.is_service && machine.is_configured_data {
            Kind::Service
        } else {
            Kind::Other
        };

        let settings = if kind == Kind::Managed {
            let address = init::own_address(arguments, &machine)?;
            let mut settings = member_settings::merge(arguments, &machine, &address)?;
            settings.remove_given("standby");
            if !machine.data.exists() {
                member_settings::repair_by_default(&mut settings);
            }
            settings
        } else {
            machine.is_service = kind == Kind::Service;
            settings_by_hand(arguments, &machine)?
        };
        let config = member_settings::check(&settings)?;
        let peer_urls = config.initial_advertise_peer_urls.clone();
        let member = InitialMember { name: config.name.clone(), peer_urls };
        Ok(Self { kind, machine, settings, config, member })
    }

    pub(in crate::cli::setup) fn data_dir(&self) -> &Path {
        &self.machine.data_dir
    }

    /// A relative path is of no use, because the member may run in another directory than this command.
    pub(super) fn wal_dir(&self) -> Option<&Path> {
        self.config.wal_dir.as_deref().filter(|dir| dir.is_absolute())
    }

    /// Takes the name and the peer URLs from the old data, as far as the settings do not have them.
    pub(in crate::cli::setup) fn identify_member(
        &mut self,
        old: Option<&Trace>,
    ) -> anyhow::Result<()> {
        // The settings of a service are complete, so its defaults apply.
        if self.kind == Kind::Service
            || self.settings.given("initial-advertise-peer-urls").is_some()
        {
            return Ok(());
        }
        let listed = old.and_then(Trace::own_member).context(
            "the member's name and address are not known, so nothing was changed; repeat this command with \
             --name NAME --initial-advertise-peer-urls https://ADDRESS:2380",
        )?;
        let urls = listed.peer_urls.iter().map(|url| Url::parse(url).map_err(anyhow::Error::msg));
        self.member.peer_urls = urls.collect::<anyhow::Result<_>>()?;
        if self.settings.given("name").is_none() {
            self.member.name.clone_from(&listed.name);
        }
        Ok(())
    }

    /// Returns the CA that the new cluster will have, unless that is a new one or none.
    pub(super) fn kept_authority(
        &self,
        arguments: &Arguments,
    ) -> anyhow::Result<Option<Fingerprint>> {
        let has_own =
            self.machine.has_authority() && !Authority::is_damaged(&self.machine.pki_dir());
        if !has_own && arguments.ca_key.is_none() {
            return Ok(None);
        }
        self.machine.authority(arguments)?.key_fingerprint().map(Some)
    }

    /// Checks the CA, and the places of the data, the log and the token. The member may still run.
    pub(in crate::cli::setup) fn check_files(&self, arguments: &Arguments) -> anyhow::Result<()> {
        // The pod of kubeadm has other directories than those that were checked at first.
        self.machine.check_mounts(arguments)?;
        if self.kind != Kind::Managed {
            return check_writable("--data-dir", nearest_existing(self.data_dir()));
        }
        self.machine.authority(arguments)?.fingerprint()?;
        if arguments.ca_key.is_none() && Authority::is_damaged(&self.machine.pki_dir()) {
            print_line(&format!(
                "Warning: the CA in {} is damaged, so the new cluster gets a new one, and all clients need \
                 new certificates. To keep the CA, give another member's copy with --ca-cert and --ca-key.",
                quoted(&self.machine.pki_dir())
            ));
        }
        self.machine.directories(self.config.wal_dir.as_deref()).check()?;
        if let Some(wal_dir) = &self.config.wal_dir {
            ensure!(
                wal_dir.is_absolute(),
                "wal-dir is a relative path in the settings; give --wal-dir with the absolute one"
            );
            check_free_space(nearest_existing(wal_dir), needed_bytes(0))?;
        }
        if let Some(file) = &arguments.token_file {
            let file = std::path::absolute(file)?;
            check_writable("--token-file", file.parent().unwrap_or(&file))?;
        }
        Ok(())
    }

    /// Fails if the member could not be stopped, or not be started again.
    pub(in crate::cli::setup) fn check_can_replace(&self) -> anyhow::Result<()> {
        let is_running = DataDir::check_unused(self.data_dir()).is_err();
        if self.kind == Kind::Kubeadm && (is_running || kubeadm::is_pod_enabled()) {
            bail!(
                "kubeadm's etcd pod must not run while its data is replaced. Nothing was changed. Stop the \
                 control plane on every node, and repeat this command:\n{}",
                kubeadm::STOP_COMMANDS
            );
        }
        if !self.machine.is_service_running() {
            DataDir::check_unused(self.data_dir())?;
        }
        match self.kind {
            Kind::Managed => self.machine.check_can_start(&self.config),
            _ => Ok(()),
        }
    }

    /// Writes all that the member needs for a start besides its data.
    pub(super) fn write_settings(&self, arguments: &Arguments) -> anyhow::Result<()> {
        if self.kind != Kind::Managed {
            return Ok(());
        }
        self.machine.authority(arguments)?.write(&self.machine.pki_dir())?;
        self.machine.write_settings(&self.settings)
    }

    /// Starts the new member, or says how to, and says how the other machines join it.
    pub(in crate::cli::setup) fn start(&self, arguments: &Arguments) -> anyhow::Result<()> {
        let name = text::shell_word(&self.member.name);
        let data_dir = quoted(self.data_dir());
        let by_hand = "Stop every other member of the old cluster, and move its data directory away. Then add \
            them one at a time, and start each with the settings that this prints:\n  \
            kvctl member add NAME --peer-urls URL";
        print_line(&match self.kind {
            Kind::Managed => return init::run(arguments, &Machine::examine(arguments)?),
            Kind::Service => {
                systemctl(&["start", "kvd"]).context(
                    "the data is in place, but kvd does not start; see journalctl -u kvd for the reason",
                )?;
                format!("{name} is running as its only member. {by_hand}")
            }
            Kind::Other => format!(
                "{name} is its only member, with the data in {data_dir}. Start it as usual.\n{by_hand}"
            ),
            Kind::Kubeadm if kubeadm::manifest().is_none() => format!(
                "{name} is its only member, with the data in {data_dir}. Move kubeadm's manifests back, or \
                 run kubeadm init on a new card, as in docs/operate/kubeadm-backups.md."
            ),
            Kind::Kubeadm => format!(
                "{name} is its only member, with the data in {data_dir}. Start the control plane on this \
                 node:\n{}\nDo not start it on the other nodes: run kubeadm reset and kubeadm join \
                 --control-plane there, as in docs/operate/kubeadm-backups.md.",
                kubeadm::START_COMMANDS
            ),
        });
        Ok(())
    }
}

/// Gives `machine` the settings and the data directory of kubeadm's pod, if the command means that.
fn adopt_pod(arguments: &Arguments, machine: &mut Machine) -> anyhow::Result<bool> {
    if !client::health::is_kubeadm_node() || arguments.address.is_some() {
        return Ok(false);
    }
    let pod = read_settings(&kubeadm::pod_flags(), &[])?;
    let data_dir = Path::new(pod.text("data-dir"));
    let is_meant = match arguments.settings.given("data-dir") {
        Some(_) => machine.data_dir == data_dir,
        None => machine.is_system_wide && !machine.data.exists(),
    };
    if is_meant {
        machine.data = OwnData::examine(arguments, data_dir)?;
        data_dir.clone_into(&mut machine.data_dir);
        machine.is_configured_data = true;
        machine.previous = pod;
    }
    Ok(is_meant)
}

/// Returns the settings of a member that was set up by hand, as far as they are known. They are only read.
fn settings_by_hand(arguments: &Arguments, machine: &Machine) -> anyhow::Result<Settings> {
    let mut settings = match arguments.settings.given("config-file") {
        Some(file) => read_config_file(Path::new(&file.text))?,
        None if machine.is_configured_data => machine.previous.clone(),
        // `kvd up` and `--foreground` keep the settings there.
        None => read_config_file(&machine.data_dir.join(OWN_CONFIG_FILE))?,
    };
    for (name, given) in arguments.settings.all_given() {
        member_settings::set(&mut settings, name, given.text.clone());
    }
    // The list of the old members may not fit a name or an address that was given.
    settings.remove_given("initial-cluster");
    settings.remove_given("config-file");
    Ok(settings)
}
