//! `cert issue|list|revoke`: client certificates for single devices.

mod files;

use std::path::PathBuf;

use base::suggest::kvctl;
use base::text;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use proto::kvdpb::device_certificate::Access;
use proto::kvdpb::{
    DeviceCertificate, IssueCertificateRequest, ListCertificatesRequest, RevokeCertificateRequest,
};
use rcgen::KeyPair;
use tonic::{Code, Status};

use self::files::DeviceFiles;
use crate::failure::{Exit, Failure, Kind};
use crate::format::{Cell, Listing, RowStyle};
use crate::options::GlobalArgs;
use crate::print;
use crate::session::{CallKind, Session};

#[derive(Args, Debug)]
#[command(
    after_help = "For clusters that kvd init has made. No such certificate permits administration:
members, users, snapshots, join tokens or other certificates.

Examples:
  kvctl cert issue phone --status-only
  kvctl cert issue sensor --prefix /sensors/ --days 365
  kvctl cert list
  kvctl cert revoke phone"
)]
pub(crate) struct Cert {
    #[command(subcommand)]
    command: CertCommand,
}

#[derive(Subcommand, Debug)]
enum CertCommand {
    /// Writes a key and a certificate for one device
    Issue(Issue),
    /// Lists the certificates with their limits
    List,
    /// Makes a certificate invalid, and closes its connections
    Revoke {
        /// Name from 'kvctl cert list'
        name: String,
    },
}

#[derive(Args, Debug)]
#[command(after_help = "Writes NAME.crt, NAME.key and NAME-ca.crt for programs, and NAME.p12 for
browsers and phones. The password of NAME.p12 is printed once. Without options,
the device may read and write all keys.

Examples:
  kvctl cert issue phone --status-only
  kvctl cert issue dashboard --read-only --prefix /app/ --dir /etc/dashboard")]
struct Issue {
    /// Name of the device; with authentication, also its user
    name: String,
    /// Permit no writes
    #[arg(long)]
    read_only: bool,
    /// Permit only the status page, metrics, health checks and 'kvctl status'
    #[arg(long)]
    status_only: bool,
    /// Permit only the keys that begin with this
    #[arg(long, value_name = "P", value_parser = NonEmptyStringValueParser::new())]
    prefix: Vec<String>,
    /// Days until the certificate expires
    #[arg(long, default_value_t = 3650, value_name = "N", value_parser = text::parse_integer::<u32>)]
    days: u32,
    /// Directory for the files
    #[arg(long, default_value = ".", value_name = "DIRECTORY")]
    dir: PathBuf,
}

impl Cert {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let options = globals.resolve()?;
        let (style, is_json) = (options.style, options.style.is_json()?);
        match self.command {
            CertCommand::Issue(issue) => {
                let request = issue.request()?;
                issue.run(request, Session::open(options).await?, is_json).await
            }
            CertCommand::List => {
                let mut session = Session::open(options).await?;
                let call = session.call(CallKind::Read, |to| async move {
                    to.certificates().list(ListCertificatesRequest {}).await.map_err(explained)
                });
                print::listing(style, &listing(&call.await?.certificates, is_json))
            }
            CertCommand::Revoke { name } => {
                let mut session = Session::open(options).await?;
                let call = session.call(CallKind::Release, |to| {
                    let request = RevokeCertificateRequest { name: name.clone() };
                    async move { to.certificates().revoke(request).await.map_err(explained) }
                });
                let revoked = call.await?.info.unwrap_or_default();
                match is_json {
                    true => print::listing(style, &listing(&[revoked], true)),
                    false => print::line(&format!("Certificate {} revoked", text::printable(name))),
                }
            }
        }
    }
}

impl Issue {
    /// Returns the request without its key.
    fn request(&self) -> Result<IssueCertificateRequest, Failure> {
        let refused = |why| Err(Failure::bad_arguments(why));
        let access = match (self.read_only, self.status_only) {
            (true, true) => {
                return refused("--read-only and --status-only differ; keep one of them");
            }
            (true, false) => Access::ReadOnly,
            (false, true) => Access::StatusOnly,
            (false, false) => Access::ReadWrite,
        };
        if self.prefix.len() > 1 {
            return refused("a certificate has one prefix; issue one for each");
        }
        if self.name.contains('/') {
            return refused("a name has no slash; give the directory with --dir");
        }
        Ok(IssueCertificateRequest {
            name: self.name.clone(),
            access: access.into(),
            prefix: self.prefix.concat(),
            days: self.days,
            public_key: Vec::new(),
        })
    }

    async fn run(
        self,
        mut request: IssueCertificateRequest,
        mut session: Session,
        is_json: bool,
    ) -> Result<(), Failure> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .map_err(|error| Failure::new(Exit::Error, format!("cannot make a key: {error}")))?;
        request.public_key = key.public_key_raw().to_vec();
        let files = DeviceFiles::prepare(&self.dir, &self.name)?;
        let call = session.call(CallKind::Write, |to| {
            let request = request.clone();
            async move { to.certificates().issue(request).await.map_err(explained) }
        });
        let revoke = kvctl(format!("cert revoke {}", text::shell_word(&self.name)));
        // The server's own advice lacks the connection options.
        let issued = call.await.map_err(|failure| match failure.kind {
            Kind::AlreadyExists => Failure::new(
                Exit::Error,
                format!(
                    "{} has a valid certificate; choose another name, or run {revoke} first",
                    self.name
                ),
            ),
            _ => failure,
        })?;
        let password = files.write(&key, &issued).map_err(|error| {
            let why = format!("cannot write the files: {error}; run {revoke}, and try again");
            Failure::new(Exit::Error, why)
        })?;
        let info = issued.info.unwrap_or_default();
        let [certificate, key, authority, bundle] =
            files.paths().map(|it| it.display().to_string());
        if is_json {
            let json = serde_json::json!({
                "name": info.name, "expires": info.expires, "cert": certificate, "key": key,
                "cacert": authority, "pkcs12": bundle, "pkcs12_password": password,
            });
            return print::line(&json.to_string());
        }
        let [certificate, key, authority, bundle] =
            [certificate, key, authority, bundle].map(text::shell_word);
        print::line(&format!(
            "{} may {} until {}.\n\
             For programs: --cacert {authority} --cert {certificate} --key {key}\n\
             For browsers: import {authority} as an authority, and {bundle} with the password {password}",
            info.name,
            rights(&info),
            text::day(info.expires),
        ))
    }
}

/// Adds the cause to the error of a server that lacks the service.
fn explained(status: Status) -> Status {
    match status.code() {
        Code::Unimplemented if status.message().starts_with("unknown service") => {
            Status::unimplemented(
                "this server has no certificates for devices; upgrade all members to this release of kvd",
            )
        }
        _ => status,
    }
}

fn rights(certificate: &DeviceCertificate) -> String {
    let keys = match certificate.prefix.as_str() {
        "" => "all keys".to_owned(),
        prefix => format!("the keys that begin with {}", text::shell_word(prefix)),
    };
    match certificate.access() {
        Access::StatusOnly => "see the status and the metrics".to_owned(),
        Access::ReadOnly => format!("read {keys}"),
        Access::ReadWrite => format!("read and write {keys}"),
    }
}

fn listing(certificates: &[DeviceCertificate], is_json: bool) -> Listing {
    let mut listing = Listing::new(&["name", "state", "access", "prefix", "expires"]);
    let word = |name: &str| Cell::Text(name.to_lowercase().replace('_', "-"));
    for certificate in certificates {
        let DeviceCertificate { name, prefix, expires, .. } = certificate;
        let cells = vec![
            Cell::text(name),
            word(certificate.state().as_str_name()),
            word(certificate.access().as_str_name()),
            if prefix.is_empty() { Cell::Missing } else { Cell::text(prefix) },
            if is_json { Cell::Count(*expires) } else { Cell::Text(text::day(*expires)) },
        ];
        listing.push(RowStyle::Plain, cells);
    }
    listing
}
