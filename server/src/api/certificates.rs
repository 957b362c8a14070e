//! `kvdpb.Certificates`: issues, lists and revokes the certificates of devices.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use proto::etcdserverpb::ResponseHeader;
use proto::kvdpb::device_certificate::{Access, State};
use proto::kvdpb::{
    DeviceCertificate, IssueCertificateRequest, IssueCertificateResponse, ListCertificatesRequest,
    ListCertificatesResponse, RevokeCertificateRequest, RevokeCertificateResponse,
    certificates_server,
};
use tonic::{Request, Response, Status};

use super::{Identity, disk, status};
use crate::auth::devices::{DeviceRecord, ISSUANCE_PREFIX, Issuance, RECORD_PREFIX};
use crate::limits::{DEVICE_DAYS_MAX, DEVICE_NAME_BYTES_MAX, DEVICE_PREFIX_BYTES_MAX, DEVICES_MAX};
use crate::net::tls;
use crate::net::tls::pki::{self, Authority, DeviceKey};
use crate::replica::Replica;
use crate::replica::records::{Record, now};
use crate::rpc::DeviceAccess;

const DAY_SECONDS: i64 = 24 * 3600;

pub struct Certificates {
    replica: Replica,
    identity: Identity,
    pki_dir: Option<PathBuf>,
}

impl Certificates {
    pub fn new(replica: Replica, identity: Identity, pki_dir: Option<PathBuf>) -> Self {
        Self { replica, identity, pki_dir }
    }

    fn header(&self) -> Option<ResponseHeader> {
        Some(self.replica.header(self.identity, 0))
    }

    async fn authority(&self) -> Result<Authority, Status> {
        let dir = self.pki_dir.clone().ok_or_else(|| {
            Status::failed_precondition(
                "this member was not set up by kvd init or kvd join, and has no CA; sign a \
                 certificate with your own CA, and limit it with kvctl user and kvctl role",
            )
        })?;
        let (_, authority) = disk::step(dir, |dir| Ok(Authority::read(dir))).await?;
        authority.map_err(authority_failed)
    }

    async fn barrier(&self) -> Result<(), Status> {
        self.replica.read_barrier().await.map_err(status::unavailable)
    }

    fn record(&self, name: &str) -> Record<DeviceRecord> {
        Record::read(&self.replica.store(), format!("{RECORD_PREFIX}{name}"))
    }

    fn issuance(&self, name: &str) -> Record<Issuance> {
        Record::read(&self.replica.store(), format!("{ISSUANCE_PREFIX}{name}"))
    }

    async fn record_issuance(
        &self,
        name: &str,
        record: &DeviceRecord,
        authority: &Authority,
    ) -> Result<(), Status> {
        let stored = self.issuance(name);
        let issuance = Issuance {
            certificate: record.fingerprint,
            authority: authority.key_fingerprint().map_err(authority_failed)?,
            time: now().max(stored.value.map_or(0, |previous| previous.time + 1)),
        };
        // The certificate is valid already, so it must reach its user. Without this record, a restore treats
        // it like one that an earlier release has issued.
        let _ = stored.swap(&self.replica, Some(&issuance)).await;
        Ok(())
    }

    /// Returns all certificates in the order of their names.
    fn all(&self) -> Vec<DeviceCertificate> {
        let records = self.replica.store().records(RECORD_PREFIX).into_iter();
        let decoded = |(name, encoded): (String, bytes::Bytes)| {
            Some(describe(name, &serde_json::from_slice(&encoded).ok()?))
        };
        records.filter_map(decoded).collect()
    }

    /// Stores the record of a new certificate. If there are too many, it removes one that is not valid.
    async fn add(&self, name: &str, record: &DeviceRecord) -> Result<(), Status> {
        let is_valid = |stored: &Record<DeviceRecord>| {
            stored.value.as_ref().is_some_and(|record| state(record) == State::Valid)
        };
        loop {
            self.barrier().await?;
            let (stored, all) = (self.record(name), self.all());
            if is_valid(&stored) {
                return Err(Status::already_exists(format!(
                    "{name} has a valid certificate; choose another name, or run kvctl cert revoke \
                     {name} first"
                )));
            }
            if stored.value.is_none() && all.len() >= DEVICES_MAX {
                let invalid = all.iter().filter(|it| it.state() != State::Valid);
                let unused = invalid
                    .map(|it| (self.record(&it.name), self.issuance(&it.name)))
                    .find(|(record, _)| !is_valid(record));
                let (unused, issuance) = unused.ok_or_else(|| {
                    let why = format!("the cluster has {DEVICES_MAX} valid certificates");
                    Status::resource_exhausted(format!("{why}; revoke some first"))
                })?;
                unused.swap(&self.replica, None).await.map_err(status::unavailable)?;
                issuance.swap(&self.replica, None).await.map_err(status::unavailable)?;
            } else if stored.swap(&self.replica, Some(record)).await.map_err(status::unavailable)? {
                return Ok(());
            }
        }
    }
}

fn authority_failed(error: anyhow::Error) -> Status {
    Status::failed_precondition(format!("{error:#}"))
}

fn state(record: &DeviceRecord) -> State {
    match record {
        record if record.is_revoked => State::Revoked,
        record if record.expires < now() => State::Expired,
        _ => State::Valid,
    }
}

fn describe(name: String, record: &DeviceRecord) -> DeviceCertificate {
    let access = match record.access {
        DeviceAccess::StatusOnly => Access::StatusOnly,
        DeviceAccess::ReadOnly => Access::ReadOnly,
        DeviceAccess::ReadWrite => Access::ReadWrite,
    };
    let (prefix, expires) = (record.prefix.clone(), record.expires);
    DeviceCertificate { name, access: access.into(), prefix, state: state(record).into(), expires }
}

/// Checks a request, and returns the access that it asks for.
fn check(request: &IssueCertificateRequest) -> Result<DeviceAccess, Status> {
    let IssueCertificateRequest { name, prefix, days, .. } = request;
    let access = match Access::try_from(request.access) {
        Ok(Access::StatusOnly) => DeviceAccess::StatusOnly,
        Ok(Access::ReadOnly) => DeviceAccess::ReadOnly,
        Ok(Access::ReadWrite) => DeviceAccess::ReadWrite,
        Err(_) => return Err(Status::invalid_argument("unknown access; upgrade this member")),
    };
    // A name is also that of files, and a word in commands.
    let is_plain = name.starts_with(char::is_alphanumeric)
        && name.chars().all(|it| it.is_alphanumeric() || "-_.@".contains(it));
    let why = if !is_plain || name.len() > DEVICE_NAME_BYTES_MAX {
        format!(
            "a name begins with a letter or digit, has only these and the signs - _ . @, and is at \
             most {DEVICE_NAME_BYTES_MAX} bytes long; choose one like annas-phone"
        )
    } else if pki::is_reserved(name) {
        format!("the name {name} is reserved for the cluster's own certificates; choose another")
    } else if !(1..=DEVICE_DAYS_MAX).contains(days) {
        format!("a certificate is valid for 1 to {DEVICE_DAYS_MAX} days")
    } else if prefix.len() > DEVICE_PREFIX_BYTES_MAX {
        format!("a prefix is at most {DEVICE_PREFIX_BYTES_MAX} bytes long")
    } else if access == DeviceAccess::StatusOnly && !prefix.is_empty() {
        "a certificate for the status permits no keys; leave out the prefix".to_owned()
    } else {
        return Ok(access);
    };
    Err(Status::invalid_argument(why))
}

#[tonic::async_trait]
impl certificates_server::Certificates for Certificates {
    async fn issue(
        &self,
        request: Request<IssueCertificateRequest>,
    ) -> Result<Response<IssueCertificateResponse>, Status> {
        let access = check(request.get_ref())?;
        let IssueCertificateRequest { name, prefix, days, public_key, .. } = request.into_inner();
        let key = DeviceKey::parse(public_key).ok_or_else(|| {
            Status::invalid_argument("the public key is not an uncompressed point on P-256")
        })?;
        let authority = self.authority().await?;
        let expires = now() + i64::from(days) * DAY_SECONDS;
        let not_after = SystemTime::UNIX_EPOCH + Duration::from_secs(expires.unsigned_abs());
        let certificate =
            authority.sign_device(&name, &key, not_after).map_err(authority_failed)?;
        let fingerprint = tls::fingerprint(certificate.der());
        let record = DeviceRecord { fingerprint, access, prefix, expires, is_revoked: false };
        self.add(&name, &record).await?;
        self.record_issuance(&name, &record, &authority).await?;
        tracing::info!(name, ?access, days, "issued the certificate of a device");
        Ok(Response::new(IssueCertificateResponse {
            header: self.header(),
            certificate: certificate.pem(),
            authority: authority.certificate().to_owned(),
            info: Some(describe(name, &record)),
        }))
    }

    async fn list(
        &self,
        _: Request<ListCertificatesRequest>,
    ) -> Result<Response<ListCertificatesResponse>, Status> {
        self.barrier().await?;
        let (header, certificates) = (self.header(), self.all());
        Ok(Response::new(ListCertificatesResponse { header, certificates }))
    }

    async fn revoke(
        &self,
        request: Request<RevokeCertificateRequest>,
    ) -> Result<Response<RevokeCertificateResponse>, Status> {
        let name = request.into_inner().name;
        if pki::is_reserved(&name) {
            return Err(Status::invalid_argument(format!(
                "{name} is a certificate of the cluster itself, which only a new CA makes invalid; \
                 docs/reference/auth.md has the steps"
            )));
        }
        loop {
            self.barrier().await?;
            let stored = self.record(&name);
            let record = stored.value.clone().ok_or_else(|| {
                Status::not_found("no certificate has this name; kvctl cert list shows the names")
            })?;
            let record = DeviceRecord { is_revoked: true, ..record };
            if stored.swap(&self.replica, Some(&record)).await.map_err(status::unavailable)? {
                tracing::info!(name, "revoked the certificate of a device");
                let (header, info) = (self.header(), Some(describe(name, &record)));
                return Ok(Response::new(RevokeCertificateResponse { header, info }));
            }
        }
    }
}
