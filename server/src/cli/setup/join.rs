//! `kvd join`: asks a member to add this machine, and starts the new member.

use std::io::{self, Write as _};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use base::text;
use store::datadir::Reason;

use super::arguments::Arguments;
use super::machine::Machine;
use super::member_settings::{self, set};
use super::own_data::OwnData;
use super::rebuild::{Trace, issued_in, revoked_in};
use super::{TWO_MEMBERS, instructions, old_member, print_line, quoted};
use crate::config::settings::Settings;
use crate::config::{Error, options, value};
use crate::http::client_runtime::runtime;
use crate::limits;
use crate::net::tls::joining::HandshakeError;
use crate::net::tls::pki;
use crate::ops::join::address::{self, Address};
use crate::ops::join::client::{resolve, send_request};
use crate::ops::join::messages::{Admission, JoinRequest, JoinResponse};
use crate::ops::join::token::Token;

const RETRY_PAUSE: Duration = Duration::from_millis(300);

pub(super) fn run(
    arguments: &Arguments,
    machine: &Machine,
    member: &Address,
) -> anyhow::Result<()> {
    let token = read_token(arguments)?;
    let runtime = runtime()?;
    let address = match &arguments.address {
        Some(given) => given.clone(),
        None => runtime.block_on(own_address(machine, member))?,
    };
    let mut settings = member_settings::merge(arguments, machine, &address)?;
    let config = member_settings::check(&settings)?;
    machine.check_can_start(&config)?;
    old_member::check_log_disk(arguments, machine, &config)?;

    // Nothing on this machine is stopped or moved until the cluster has admitted it.
    let data = machine.data.identity();
    let wants_standby = arguments.settings.given("standby").map(|_| config.join.is_standby);
    let mut request = JoinRequest { data, wants_standby, ..JoinRequest::new(&token, &config) };
    if machine.data == OwnData::Damaged {
        old_member::ask_about_unknown_data(arguments, machine)?;
    }
    if machine.data.exists() {
        add_revocations(machine, &mut request);
    }
    let admission =
        runtime.block_on(request_admission(arguments, machine, member, &token, &mut request))?;
    drop(runtime);

    let reason = request.data.map_or(Reason::Join, |old| Reason::Rejoin(old.member_id));
    old_member::make_way(machine, &config, reason)?;
    old_member::keep_authority(machine, &admission.authority)?;

    admission.authority.write(&machine.pki_dir())?;
    pki::renew_certificates(&config)?;
    set_admitted(&mut settings, &admission);
    inherit_settings(&mut settings, &admission);
    machine.write_settings(&settings)?;
    // Not earlier: after a reboot, the old settings could found an empty cluster.
    machine.forget_earlier_start();

    let outcome = match admission.is_standby.unwrap_or(config.join.is_standby) {
        true => standby_outcome(&request, &admission),
        false => voter_outcome(&admission),
    };
    machine.start(&format!(
        "The member {} at {address} {outcome}\n\n{}",
        machine.name,
        instructions(machine, &config)
    ))
}

/// The cluster may lack revocations that this machine's old data has.
fn add_revocations(machine: &Machine, request: &mut JoinRequest) {
    let Some(old) = Trace::of_directory(&machine.data_dir) else { return };
    request.revoked = revoked_in(&old);
    request.issued = issued_in(&old);
    request.ancestry =
        old.predecessors().iter().map(|it| it.cluster_id).chain(old.cluster_id).collect();
}

fn voter_outcome(admission: &Admission) -> String {
    let old = admission.replaces.map(|old| format!(", and the member {old:x} is removed"));
    format!(
        "has joined. It becomes a voter once it has caught up{}.\n{}",
        old.unwrap_or_default(),
        tolerance(admission.voters)
    )
}

fn standby_outcome(request: &JoinRequest, admission: &Admission) -> String {
    let mut outcome =
        "has joined as a standby. It receives every write but has no vote, so keep it out \
        of your clients' endpoints. If the voters are lost, run kvd recover here."
            .to_owned();
    if request.wants_standby.is_none() {
        outcome += &format!(
            "\nIt stays a standby because the old member was one. To give it a vote, run this on a \
             voter: kvctl member promote {}",
            text::shell_word(&request.name)
        );
    }
    if let Some(old) = admission.replaces {
        outcome += &format!("\nWhen it has caught up, the member {old:x} is removed.");
    }
    if admission.is_standby.is_none() {
        outcome += "\nThe cluster runs an older kvd, which counts a standby towards --max-learners. \
            Upgrade the voters before you add or replace a machine.";
    }
    outcome
}

/// Sets the options for the first start of a learner.
pub(super) fn set_admitted(settings: &mut Settings, admission: &Admission) {
    set(settings, "initial-cluster", &admission.initial_cluster);
    set(settings, "initial-cluster-state", "existing");
    if let Some(old) = admission.replaces {
        set(settings, "replace-member", format!("{old:x}"));
    }

    let is_configured = settings.parse("standby", value::boolean).unwrap_or(false);
    settings.remove_given("standby");
    if admission.is_standby.unwrap_or(is_configured) {
        set(settings, "standby", "true");
        // It must also stay a learner after a downgrade to a release without standbys.
        set(settings, "auto-promote", "false");
    }
}

/// Sets the options that the cluster has sent, unless this machine has its own quota, or its own target for
/// backups or notifications.
fn inherit_settings(settings: &mut Settings, admission: &Admission) {
    let sent = &admission.settings;
    if let Some(delay) = admission.auto_replace.filter(|_| settings.given("auto-replace").is_none())
    {
        set(settings, "auto-replace", format!("{delay:?}"));
    }
    inherit_option(settings, admission, "quota-backend-bytes");
    inherit_option(settings, admission, "self-repair");
    for (prefix, target) in [("backup-", "backup-to"), ("notify", "notify")] {
        let has_own = settings.given(target).is_some();
        // Backups stay encrypted at another place, too.
        let applies =
            |name: &str| name.starts_with(prefix) && (!has_own || name == "backup-encrypt-to");
        for (name, value) in sent.iter().filter(|(name, _)| applies(name)) {
            // A newer member may have further options.
            if options::by_name(name).is_some() && settings.given(name).is_none() {
                set(settings, name, value);
            }
        }
        match sent.get(target).filter(|_| !has_own) {
            Some(_) if target == "notify" => {
                print_line("Like the other member, this one sends notifications.")
            }
            Some(place) => {
                print_line(&format!("Like the old member, this one makes backups in {place}."))
            }
            None => {}
        }
    }
}

/// Sets an option to the value that the cluster has sent, unless this machine has its own.
pub(super) fn inherit_option(settings: &mut Settings, admission: &Admission, name: &str) {
    if let Some(value) = admission.settings.get(name).filter(|_| settings.given(name).is_none()) {
        set(settings, name, value);
    }
}

/// Says which failures a cluster of this size survives.
fn tolerance(voters: usize) -> String {
    let failing = match voters {
        ..=1 => return "The cluster then has one member.".to_owned(),
        2 => return format!("{TWO_MEMBERS}: add a third."),
        3 | 4 => "one of them fails".to_owned(),
        _ => format!("{} of them fail", (voters - 1) / 2),
    };
    format!("The cluster then has {voters} members, and keeps running if {failing}.")
}

fn read_token(arguments: &Arguments) -> anyhow::Result<Token> {
    let (origin, text) = match (&arguments.token, &arguments.token_file) {
        (_, Some(file)) => {
            // `kvd init` may have been started at the same time.
            let mut waiting = WaitReporter::default();
            while !file.exists()
                && waiting.should_continue(&format!("{} does not exist", file.display()))
            {
                std::thread::sleep(RETRY_PAUSE);
            }
            let text = text::read(file).with_context(|| {
                format!(
                    "--token-file: copy the file from the first member; cannot read {}",
                    file.display()
                )
            })?;
            (file.display().to_string(), text)
        }
        (token, None) => ("--token".to_owned(), token.clone().unwrap_or_default()),
    };
    let malformed = |why| Error::new(origin, format!("is not a token: {why}"), "copy all of it");
    Ok(Token::parse(&text).map_err(|why| malformed(why).usage())?)
}

/// Returns the address that was given for this machine's old member, if it is still valid, or else the one
/// from which this machine reaches `member`.
async fn own_address(machine: &Machine, member: &Address) -> anyhow::Result<Address> {
    let ip = resolve(member).await?.into_iter().find_map(address::source_ip);
    let ip = ip.with_context(|| {
        format!("this machine has no route to {member}; connect it to the network")
    })?;

    let is_set_up = machine.previous.given("pki-dir").is_some();
    let is_kept = |old: &Address| match old.ip() {
        Some(old_ip) => {
            let was_given = member_settings::was_given(machine, old);
            was_given && old.is_own_ip() && old_ip.is_loopback() == ip.is_loopback()
        }
        None => old.host != "localhost" || ip.is_loopback(),
    };
    let kept = member_settings::previous_address(machine).filter(|old| is_set_up && is_kept(old));
    Ok(kept.unwrap_or_else(|| Address::of_ip(ip, None)))
}

pub(super) fn report_wait(reason: &str) {
    // The command goes on if stderr is closed.
    let _ = writeln!(io::stderr(), "kvd: waiting: {}", text::printable(reason));
}

/// Prints the reason for a wait whenever it changes, and limits the time of the wait.
#[derive(Default)]
struct WaitReporter {
    since: Option<Instant>,
    reason: String,
}

impl WaitReporter {
    fn report(&mut self, reason: &str) {
        if self.reason != reason {
            reason.clone_into(&mut self.reason);
            report_wait(reason);
        }
    }

    /// Returns false once the wait has lasted too long.
    fn should_continue(&mut self, reason: &str) -> bool {
        self.report(reason);
        self.since.get_or_insert_with(Instant::now).elapsed() < limits::JOIN_CONNECT_TIMEOUT
    }
}

/// Repeats the request until the cluster admits or refuses this machine, or does not respond. Clears
/// `request.data` if that belongs to another cluster and the user gives it up.
async fn request_admission(
    arguments: &Arguments,
    machine: &Machine,
    member: &Address,
    token: &Token,
    request: &mut JoinRequest,
) -> anyhow::Result<Admission> {
    let (addresses, mut waiting) = (resolve(member).await?, WaitReporter::default());
    loop {
        let answer = tokio::time::timeout(
            limits::JOIN_CONNECT_TIMEOUT,
            send_request(&addresses, token, request),
        )
        .await;
        match answer.unwrap_or_else(|timeout| Err(HandshakeError::Io(timeout.into()))) {
            Ok(JoinResponse::Admitted(admission)) => return Ok(admission),
            Ok(JoinResponse::UseToken(token)) => request.token = token,
            Ok(JoinResponse::Wait(reason)) => {
                waiting.report(&reason);
                waiting.since = None;
            }
            Ok(JoinResponse::Refused(why)) => bail!("{member} refuses this machine: {why}"),
            Ok(JoinResponse::AlreadyMember) if machine.has_lost_settings => bail!(
                "this machine is a member of the cluster already, and only lacks its settings; to write \
                 them and start it, run: {}",
                machine.init_command()
            ),
            Ok(JoinResponse::AlreadyMember) if machine.is_service => {
                bail!(
                    "this machine is a member of the cluster already; start it with: systemctl start kvd"
                )
            }
            Ok(JoinResponse::AlreadyMember) => bail!(
                "this machine is a member of the cluster already; start it with: kvd --config-file {}",
                quoted(&machine.config_file)
            ),
            Ok(JoinResponse::OtherData) => {
                let old = request
                    .data
                    .take()
                    .context("the cluster objects to data that was not offered")?;
                old_member::ask_to_set_aside(arguments, machine, old)?;
                waiting.since = None;
            }
            Err(HandshakeError::OtherAuthority) => bail!(
                "{member} is not a member of the cluster that this token is for; check the address, \
                 or get a token from that member (kvctl member token create)"
            ),
            Ok(JoinResponse::NoCluster) | Err(HandshakeError::NotForJoining) => bail!(
                "{member} is not the client port of a member that kvd init or kvd join has set up; \
                 check the address, or run kvd init there"
            ),
            Err(HandshakeError::Io(error)) => {
                let why = format!("no response from {member}: {}", text::without_errno(&error));
                if !waiting.should_continue(&why) {
                    return Err(anyhow!(
                        "{why}; check the address, and that kvd init has run there"
                    ));
                }
            }
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
