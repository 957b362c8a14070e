//! `kvd join`: asks a member to add this machine, and starts the new member.

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use base::text;

use super::arguments::Arguments;
use super::machine::Machine;
use super::member_settings::{self, set};
use super::{TWO_MEMBERS, instructions, print_line, quoted};
use crate::config::settings::Settings;
use crate::config::{Error, options};
use crate::http::client_runtime::runtime;
use crate::limits;
use crate::net::tls::joining::HandshakeError;
use crate::net::tls::pki;
use crate::ops::join::address::{self, Address};
use crate::ops::join::client::{resolve, send_request};
use crate::ops::join::messages::{Admission, DataIds, JoinRequest, JoinResponse};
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
        None => runtime.block_on(own_address(member))?,
    };
    let mut settings = member_settings::merge(arguments, machine, &address)?;
    let config = member_settings::check(&settings)?;
    machine.check_can_start(&config)?;
    let data = machine.identity.map(|it| DataIds { cluster_id: it.cluster, member_id: it.member });
    let request = JoinRequest { data, ..JoinRequest::new(&token, &config) };
    let admission = runtime.block_on(request_admission(machine, member, &token, request))?;
    drop(runtime);

    machine.stop_service()?;
    move_old_data(machine)?;
    machine.forget_earlier_start();
    admission.authority.write(&machine.pki_dir())?;
    pki::renew_certificates(&config)?;
    set_admitted(&mut settings, &admission);
    inherit_settings(&mut settings, &admission);
    machine.write_settings(&settings)?;
    let (name, voters) = (&machine.name, admission.voters);
    let old = admission.replaces.map(|old| format!(", and the member {old:x} is removed"));
    machine.start(&format!(
        "The member {name} at {address} has joined. When it has caught up, it becomes a voter{}.\n{}\n\n{}",
        old.unwrap_or_default(),
        tolerance(voters),
        instructions(machine, &config)
    ))
}

/// Sets the options for the first start of a learner.
pub(super) fn set_admitted(settings: &mut Settings, admission: &Admission) {
    set(settings, "initial-cluster", &admission.initial_cluster);
    set(settings, "initial-cluster-state", "existing");
    if let Some(old) = admission.replaces {
        set(settings, "replace-member", format!("{old:x}"));
    }
}

/// Sets the options that the cluster has sent, unless this machine has its own quota, or its own target for
/// backups or notifications.
fn inherit_settings(settings: &mut Settings, admission: &Admission) {
    const QUOTA: &str = "quota-backend-bytes";
    let sent = &admission.settings;
    if let Some(delay) = admission.auto_replace.filter(|_| settings.given("auto-replace").is_none())
    {
        set(settings, "auto-replace", format!("{delay:?}"));
    }
    if let Some(bytes) = sent.get(QUOTA).filter(|_| settings.given(QUOTA).is_none()) {
        set(settings, QUOTA, bytes);
    }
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

/// Says which failures a cluster of this size survives.
fn tolerance(voters: usize) -> String {
    let failing = match voters {
        ..=1 => return "The cluster then has one member.".to_owned(),
        2 => return format!("{TWO_MEMBERS}: add a third."),
        3 | 4 => "one of them fails".to_owned(),
        _ => format!("{} of them fail", (voters - 1) / 2),
    };
    format!("The cluster then has {voters} members, and goes on if {failing}.")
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

/// Returns the address from which this machine reaches the member.
async fn own_address(member: &Address) -> anyhow::Result<Address> {
    let ip = resolve(member).await?.into_iter().find_map(address::source_ip);
    let ip = ip.with_context(|| {
        format!("this machine has no route to {member}; connect it to the network")
    })?;
    Ok(Address::of_ip(ip, None))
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

/// Repeats the request until the cluster admits or refuses this machine, or does not respond.
async fn request_admission(
    machine: &Machine,
    member: &Address,
    token: &Token,
    mut request: JoinRequest,
) -> anyhow::Result<Admission> {
    let (addresses, mut waiting) = (resolve(member).await?, WaitReporter::default());
    let data = quoted(&machine.data_dir.join("member"));
    loop {
        let answer = tokio::time::timeout(
            limits::JOIN_CONNECT_TIMEOUT,
            send_request(&addresses, token, &request),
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
            Ok(JoinResponse::AlreadyMember) if machine.is_service => {
                bail!(
                    "this machine is a member of the cluster already; systemctl start kvd starts it"
                )
            }
            Ok(JoinResponse::AlreadyMember) => bail!(
                "this machine is a member of the cluster already; start it with: kvd --config-file {}",
                quoted(&machine.config_file)
            ),
            Ok(JoinResponse::OtherData) => bail!(
                "this machine has the data of another cluster. To give it up, stop its member, and \
                 move the data away:\n  mv -T --backup=numbered {data} {data}.old\n\
                 Then repeat kvd join"
            ),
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
                        "{why}; check that kvd init has run there, and the address"
                    ));
                }
            }
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Moves the data of a member that is removed or replaced out of the way.
fn move_old_data(machine: &Machine) -> anyhow::Result<()> {
    let Some(old) = machine.identity else { return Ok(()) };
    let (from, name) =
        (machine.data_dir.join("member"), format!("removed-member-{:x}", old.member));
    // With `--wal-dir`. The log moves first: the next attempt finds it through this link only.
    if from.join("wal").is_symlink() {
        let log = from.join("wal").canonicalize()?;
        let moved = move_files(&log, &log.join(&name));
        moved.with_context(|| format!("cannot move the log in {}", log.display()))?;
        print_line(&format!("The log of the old member is in {}.", quoted(&log.join(&name))));
    }
    machine.move_data_aside(&name)
}

fn move_files(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            fs::rename(entry.path(), to.join(entry.file_name()))?;
        }
    }
    Ok(())
}
