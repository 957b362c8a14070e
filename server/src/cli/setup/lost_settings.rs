//! Reconstructs the settings of a member whose data disk has outlived its system, and with it `/etc/kvd`.

use store::datadir::markers;

use super::arguments::{Arguments, Command};
use super::machine::Machine;
use super::member_settings::{self, set};
use super::rebuild::Trace;
use super::{print_line, quoted};
use crate::config::options;
use crate::config::settings::Settings;
use crate::net::tls::pki;
use crate::ops::backup::records::{REPORT_PREFIX, Report};
use crate::storage::standbys;

/// Gives `machine` the previous settings that its data implies, if it was set up and has none.
pub(super) fn reconstruct(arguments: &Arguments, machine: &mut Machine) {
    let knows_where_settings_belong = match arguments.command {
        Command::Init | Command::Join => true,
        // With only `--data-dir`, these also serve members whose settings are kept elsewhere.
        Command::Restore | Command::Recover => machine.is_system_wide,
        Command::Up => false,
    };
    let has_settings = ["pki-dir", "advertise-client-urls"]
        .iter()
        .any(|name| machine.previous.given(name).is_some());
    let was_set_up = machine.data.exists()
        && machine.has_authority()
        && markers::STARTED.exists(&machine.data_dir);
    if !knows_where_settings_belong || has_settings || !was_set_up {
        return;
    }

    print_line(&format!(
        "The member in {} has lost its settings. Its name, address and backup options are taken from its \
         data; give any others again, such as --notify or --quota-backend-bytes.",
        quoted(&machine.data_dir)
    ));
    let mut settings = Settings::default();
    set(&mut settings, "pki-dir", machine.pki_dir().display().to_string());
    member_settings::compact_by_default(&mut settings);
    member_settings::repair_by_default(&mut settings);
    // A certificate that cannot be read is renewed with the usual names.
    let _ = member_settings::keep_hosts(
        &mut settings,
        &machine.pki_dir().join(pki::MEMBER_CERTIFICATE),
    );
    if let Some(trace) = Trace::of_directory(&machine.data_dir) {
        set_from_data(&mut settings, &trace);
    }
    for (name, given) in machine.previous.all_given() {
        set(&mut settings, name, given.text.clone());
    }

    if let Some(name) = arguments.settings.given("name").or(settings.given("name")) {
        machine.name.clone_from(&name.text);
    }
    machine.previous = settings;
    machine.has_lost_settings = true;
}

fn set_from_data(settings: &mut Settings, trace: &Trace) {
    let Some(own) = trace.own_member().filter(|member| !member.name.is_empty()) else { return };
    set(settings, "name", &own.name);
    set(settings, "advertise-client-urls", own.client_urls.join(","));
    if own.is_learner && trace.has_record(&format!("{}{:x}", standbys::RECORD_PREFIX, own.id)) {
        set(settings, "standby", "true");
    }

    let backups: Report = trace.record(&format!("{REPORT_PREFIX}{:x}", own.id)).unwrap_or_default();
    // A newer release may have recorded further options.
    for (name, value) in
        backups.settings.iter().filter(|(name, _)| options::by_name(name).is_some())
    {
        set(settings, name, value);
    }
}
