//! Decides which certificates from `kvctl cert issue` a rebuilt cluster accepts.
//!
//! Certificates do not go back in time with the keys. For each name, the one that was issued last stays valid,
//! unless any copy of the data records its revocation, or its CA is gone.

use std::collections::{BTreeMap, BTreeSet};

use base::text;
use bytes::Bytes;
use store::LogId;

use super::trace::{self, Trace};
use crate::auth::devices::{
    CHECK_REVOCATIONS, DeviceRecord, ISSUANCE_PREFIX, Issuance, RECORD_PREFIX,
};
use crate::net::tls::device::Fingerprint;
use crate::replica::records::now;
use crate::rpc::DeviceAccess;

pub(super) struct Certificates {
    /// Includes those that are revoked or expired.
    kept: Vec<Certificate>,
    /// Valid ones of another CA.
    lost: Vec<Certificate>,
}

struct Certificate {
    name: String,
    record: DeviceRecord,
    /// The record of the last issuance under this name. A member of 1.1.0 does not write it, so it may be
    /// that of the previous certificate.
    issuance: Option<Issuance>,
    /// The position of the copy that has it.
    position: (i64, LogId),
}

impl Certificate {
    fn all_in(trace: &Trace) -> impl Iterator<Item = Self> {
        trace.records.keys().filter_map(|key| {
            let name = key.strip_prefix(RECORD_PREFIX)?;
            Some(Self {
                name: name.to_owned(),
                record: trace.record(key)?,
                issuance: trace.record(&format!("{ISSUANCE_PREFIX}{name}")),
                position: trace.position(),
            })
        })
    }

    /// Returns its CA, if that is known.
    fn authority(&self) -> Option<Fingerprint> {
        let own = self.issuance.filter(|issuance| issuance.certificate == self.record.fingerprint);
        own.map(|issuance| issuance.authority)
    }

    /// Orders the certificates of one name from the first to the last that was issued.
    fn age(&self) -> impl Ord + use<> {
        let follows_issuance = self.authority().is_none();
        (self.issuance.map(|issuance| issuance.time), follows_issuance, self.position)
    }

    fn is_valid(&self) -> bool {
        !self.record.is_revoked && self.record.expires >= now()
    }

    fn issue_command(&self) -> String {
        let access = match self.record.access {
            DeviceAccess::StatusOnly => " --status-only",
            DeviceAccess::ReadOnly => " --read-only",
            DeviceAccess::ReadWrite => "",
        };
        let prefix = match self.record.prefix.as_str() {
            "" => String::new(),
            prefix => format!(" --prefix={}", text::shell_word(prefix)),
        };
        format!("kvctl cert issue {}{access}{prefix}", text::shell_word(&self.name))
    }
}

impl Certificates {
    /// `own` are the copies that the new cluster continues or replaces, and `all` includes them. `authority`
    /// is `None` if the new cluster gets a new CA.
    pub(super) fn choose(own: &[Trace], all: &[Trace], authority: Option<Fingerprint>) -> Self {
        let revoked: BTreeSet<Fingerprint> = all.iter().flat_map(revoked_in).collect();
        let has_authority = |certificate: &Certificate| {
            authority
                .is_some_and(|kept| certificate.authority().is_none_or(|signer| signer == kept))
        };

        // Unrelated clusters may share the backup target, and even the CA.
        let related = trace::related_to(own, all);
        let mut candidates: Vec<Certificate> =
            related.iter().copied().flat_map(Certificate::all_in).collect();
        candidates.sort_by_key(|certificate| (has_authority(certificate), certificate.age()));

        let mut latest = BTreeMap::new();
        for mut certificate in candidates {
            certificate.record.is_revoked = revoked.contains(&certificate.record.fingerprint);
            latest.insert(certificate.name.clone(), certificate);
        }
        let (kept, mut lost): (Vec<_>, Vec<_>) = latest
            .into_values()
            .filter(|certificate| !was_removed(certificate, &related))
            .partition(has_authority);
        lost.retain(Certificate::is_valid);
        Self { kept, lost }
    }

    /// Returns the records for the new cluster.
    pub(super) fn records(&self) -> BTreeMap<Bytes, Bytes> {
        let mut records = BTreeMap::new();
        for Certificate { name, record, issuance, .. } in &self.kept {
            records.insert(format!("{RECORD_PREFIX}{name}").into(), encode(record));
            if let Some(issuance) = issuance {
                records.insert(format!("{ISSUANCE_PREFIX}{name}").into(), encode(issuance));
            }
        }
        records
    }

    /// Returns paragraphs for the user.
    pub(super) fn describe(&self) -> Vec<String> {
        let mut paragraphs = Vec::new();
        let valid: Vec<&Certificate> = self.kept.iter().filter(|it| it.is_valid()).collect();
        if !valid.is_empty() {
            let names: Vec<&str> = valid.iter().map(|it| it.name.as_str()).collect();
            let condition = match valid.iter().all(|it| it.authority().is_some()) {
                true => "",
                false => ", provided that this machine's CA issued them",
            };
            paragraphs.push(format!(
                "These certificates remain valid{condition}: {}. {CHECK_REVOCATIONS}.",
                names.join(", ")
            ));
        }
        if !self.lost.is_empty() {
            let commands: Vec<String> = self.lost.iter().map(Certificate::issue_command).collect();
            paragraphs.push(format!(
                "This machine does not have the CA of these certificates, so they stop working. Reissue \
                 the ones that you still need:\n  {}",
                commands.join("\n  ")
            ));
        }
        paragraphs
    }
}

pub(in crate::cli::setup) fn revoked_in(trace: &Trace) -> Vec<Fingerprint> {
    let records = Certificate::all_in(trace).map(|certificate| certificate.record);
    records.filter(|record| record.is_revoked).map(|record| record.fingerprint).collect()
}

/// Returns the time at which the certificate of each name was issued.
pub(in crate::cli::setup) fn issued_in(trace: &Trace) -> BTreeMap<String, i64> {
    Certificate::all_in(trace).filter_map(|it| Some((it.name, it.issuance?.time))).collect()
}

/// A cluster with too many records removes one that is revoked or expired. So if a later copy is full and
/// lacks the name, the certificate may have been revoked.
fn was_removed(certificate: &Certificate, related: &[&Trace]) -> bool {
    related.iter().filter(|trace| trace.position() > certificate.position).any(|trace| {
        let names: Vec<String> = Certificate::all_in(trace).map(|it| it.name).collect();
        names.len() + 1 >= crate::limits::DEVICES_MAX && !names.contains(&certificate.name)
    })
}

fn encode(record: &impl serde::Serialize) -> Bytes {
    serde_json::to_vec(record).expect("a record can be encoded").into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::lineage::{self, Lineage};

    const CA: Fingerprint = [0xca; 16];

    /// A copy of a cluster with one certificate, whose `serial` is its fingerprint and its time of issue.
    fn copy(cluster_id: u64, revision: i64, serial: u8, is_revoked: bool) -> Trace {
        let fingerprint = [serial; 16];
        let record = DeviceRecord {
            fingerprint,
            access: DeviceAccess::ReadOnly,
            prefix: "/a b/".to_owned(),
            expires: i64::MAX,
            is_revoked,
        };
        let issuance = Issuance { certificate: fingerprint, authority: CA, time: serial.into() };
        let records = [
            (format!("{RECORD_PREFIX}phone"), encode(&record)),
            (format!("{ISSUANCE_PREFIX}phone"), encode(&issuance)),
        ];
        Trace {
            cluster_id: Some(cluster_id),
            revision,
            records: records.into(),
            ..Trace::default()
        }
    }

    fn without_issuance(mut trace: Trace) -> Trace {
        trace.records.retain(|key, _| key.starts_with(RECORD_PREFIX));
        trace
    }

    fn valid_serial(base: Trace, other: Trace) -> Option<u8> {
        let all = [base, other];
        let kept = Certificates::choose(&all[..1], &all, Some(CA)).kept;
        let phone = kept.iter().find(|it| it.name == "phone" && it.is_valid());
        phone.map(|it| it.record.fingerprint[0])
    }

    #[test]
    fn the_latest_certificate_of_a_name_is_valid_unless_any_copy_has_revoked_it() {
        for (case, other, expected) in [
            ("revoked later", copy(1, 20, 5, true), None),
            ("revoked in a copy that seems older", copy(1, 2, 5, true), None),
            ("revoked in a cluster without lineage", copy(2, 20, 5, true), None),
            ("issued again", copy(1, 20, 6, false), Some(6)),
            ("issued again and revoked", copy(1, 20, 6, true), None),
            (
                "a rehearsal with a high revision has its predecessor",
                copy(1, 999, 4, false),
                Some(5),
            ),
            ("an unrelated cluster has the same name", copy(2, 20, 6, false), Some(5)),
        ] {
            assert_eq!(valid_serial(copy(1, 10, 5, false), other), expected, "{case}");
        }
    }

    #[test]
    fn a_snapshot_file_is_linked_to_a_later_cluster_through_its_own() {
        let members = vec![store::mvcc::Member { id: 7, ..Default::default() }];
        let file = Trace { cluster_id: None, members: members.clone(), ..copy(1, 10, 5, false) };
        let own_cluster = Trace { members, ..copy(1, 11, 5, false) };
        let predecessors = own_cluster.as_predecessor().into_iter().collect();
        let mut successor = copy(2, 20, 6, false);
        successor.records.insert(
            lineage::RECORD.to_owned(),
            encode(&Lineage { predecessors, ..Lineage::default() }),
        );

        let all = [file, successor, own_cluster];
        let kept = Certificates::choose(&all[..1], &all, Some(CA)).kept;
        assert_eq!(kept[0].record.fingerprint, [6; 16]);
    }

    #[test]
    fn without_records_of_issuance_the_newer_copy_decides() {
        let old = || without_issuance(copy(1, 10, 7, false));
        let new = || without_issuance(copy(1, 20, 3, false));
        assert_eq!(valid_serial(old(), new()), Some(3));
        assert_eq!(valid_serial(new(), old()), Some(3));
    }

    #[test]
    fn a_certificate_that_has_made_room_for_others_stays_invalid() {
        let mut full = without_issuance(copy(1, 20, 6, false));
        let (_, record) = full.records.pop_first().unwrap();
        for number in 0..crate::limits::DEVICES_MAX {
            full.records.insert(format!("{RECORD_PREFIX}{number}"), record.clone());
        }
        assert_eq!(valid_serial(copy(1, 10, 5, false), full), None);
    }

    #[test]
    fn a_certificate_of_another_ca_comes_with_the_command_that_replaces_it() {
        let all = [copy(1, 10, 5, false)];
        for authority in [None, Some([0; 16])] {
            let chosen = Certificates::choose(&all, &all, authority);
            assert!(chosen.records().is_empty());
            let text = chosen.describe().concat();
            assert!(
                text.ends_with("kvctl cert issue phone --read-only --prefix='/a b/'"),
                "{text}"
            );
        }
    }
}
