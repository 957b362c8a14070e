//! Hashes by which members compare their databases, which have no checksums of their own.
//!
//! Members stop at different moments, so their databases end at different revisions and may be compacted
//! at different ones. Two of them compare the [`Span`] that both have. Its hash is the sum of the checksums
//! of all versions that a client could read in it: those written by its end, minus those that were
//! superseded by its beginning. One pass over the database records both running totals for each revision.

use std::collections::{HashMap, HashSet};

use prost::Message;
use proto::authpb::{Role, User};
use serde::{Deserialize, Serialize};
use store::Fatal;
use store::mvcc::{Lease, Tables};
use store::snapshot::Source;

/// Revisions that can be read, including both ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Span {
    pub first: i64,
    pub last: i64,
}

impl Span {
    #[must_use]
    pub fn shared_with(self, other: Self) -> Option<Self> {
        let shared = Self { first: self.first.max(other.first), last: self.last.min(other.last) };
        (shared.first <= shared.last).then_some(shared)
    }
}

/// The part of a database's description that members send to each other.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprint {
    /// Index of the last log entry that the database includes.
    pub applied: u64,
    pub span: Span,
    /// Hashes of the spans that it shares with other members.
    pub hashes: Vec<(Span, u64)>,
    /// Hash of the TTLs of the leases that have keys at the end of the span.
    pub lease_hash: u64,
    pub is_auth_enabled: bool,
    pub auth_revision: u64,
    pub auth_hash: u64,
    /// Not part of [`Self::compare`], because it may differ between sound members.
    pub password_hash: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    Equal,
    Different,
    /// One member has compacted all revisions that the other has.
    NothingShared,
    /// The hash of the shared span has to be requested first.
    HashMissing,
}

impl Fingerprint {
    #[must_use]
    pub fn compare(&self, other: &Self) -> Comparison {
        if self.has_other_tables_than(other)
            || self.lacks_writes_of(other)
            || other.lacks_writes_of(self)
        {
            return Comparison::Different;
        }
        let Some(shared) = self.span.shared_with(other.span) else {
            return Comparison::NothingShared;
        };
        match (self.hash(shared), other.hash(shared)) {
            (Some(own), Some(theirs)) if own == theirs => Comparison::Equal,
            (Some(_), Some(_)) => Comparison::Different,
            _ => Comparison::HashMissing,
        }
    }

    /// Users and leases have no old versions, so they can be compared only if both are at the same point.
    fn has_other_tables_than(&self, other: &Self) -> bool {
        let can_compare_auth =
            self.auth_revision == other.auth_revision || self.applied == other.applied;
        let can_compare_leases = self.span.last == other.span.last;
        (can_compare_auth && self.auth_hash != other.auth_hash)
            || (can_compare_leases && self.lease_hash != other.lease_hash)
    }

    /// True if this database has applied all entries that the other has, and yet lacks their effect.
    fn lacks_writes_of(&self, other: &Self) -> bool {
        // Disabling authentication would have raised its revision.
        let lacks_auth = other.is_auth_enabled
            && !self.is_auth_enabled
            && self.auth_revision == other.auth_revision;
        self.applied >= other.applied && (self.span.last < other.span.last || lacks_auth)
    }

    fn hash(&self, span: Span) -> Option<u64> {
        self.hashes.iter().find(|(it, _)| *it == span).map(|(_, hash)| *hash)
    }
}

/// Computes the fingerprints of a database. It takes 24 bytes for each revision.
pub struct Digest {
    /// Without hashes of spans.
    base: Fingerprint,
    totals: Vec<Totals>,
}

/// Sums of checksums, up to and including a revision.
#[derive(Clone, Copy, Default)]
struct Totals {
    revision: i64,
    written: u64,
    superseded: u64,
}

/// The fields of a stored version that matter here.
#[derive(Clone, PartialEq, Message)]
struct StoredKey {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(int64, tag = "6")]
    lease: i64,
}

/// The newest version of a key so far.
struct LiveVersion {
    checksum: u32,
    lease: i64,
}

impl Digest {
    pub(crate) fn read(database: &dyn Source) -> Result<Self, Fatal> {
        let mut live: HashMap<Vec<u8>, LiveVersion> = HashMap::new();
        let mut totals: Vec<Totals> = Vec::new();
        let mut sums = Totals::default();
        database.changes(&mut |change| {
            // The empty row that a restore adds to raise the revision has the checksum 0.
            let checksum = crc32c::crc32c(change.value);
            // A malformed row still counts, so it shows as a difference.
            let StoredKey { key, lease } = StoredKey::decode(change.value).unwrap_or_default();
            let previous = if change.tombstone {
                // A compaction at its own revision may remove a tombstone.
                sums.superseded += u64::from(checksum);
                live.remove(&key)
            } else {
                live.insert(key, LiveVersion { checksum, lease })
            };
            sums.revision = change.revision.main;
            sums.written += u64::from(checksum);
            sums.superseded += previous.map_or(0, |version| u64::from(version.checksum));

            totals.pop_if(|last| last.revision == sums.revision);
            totals.push(sums);
            std::ops::ControlFlow::Continue(())
        })?;

        let state = database.state();
        let first = state.compaction_scheduled.max(state.compaction_finished).unwrap_or(0);
        let base = Fingerprint {
            applied: state.applied.index,
            span: Span { first, last: sums.revision.max(first).max(1) },
            hashes: Vec::new(),
            lease_hash: lease_hash(&state.leases, &live.values().map(|it| it.lease).collect()),
            is_auth_enabled: auth_setting(&state.tables, "authEnabled") == [1],
            auth_revision: auth_revision(&state.tables),
            auth_hash: auth_hash(&state.tables),
            password_hash: password_hash(&state.tables),
        };
        Ok(Self { base, totals })
    }

    #[must_use]
    pub fn span(&self) -> Span {
        self.base.span
    }

    /// Returns a fingerprint that can be compared with those of databases that have these spans.
    #[must_use]
    pub fn fingerprint(&self, others: &[Span]) -> Fingerprint {
        let hash = |span: Span| self.at(span.last).written - self.at(span.first).superseded;
        let shared = others.iter().filter_map(|other| self.base.span.shared_with(*other));
        Fingerprint { hashes: shared.map(|span| (span, hash(span))).collect(), ..self.base.clone() }
    }

    fn at(&self, revision: i64) -> Totals {
        let count = self.totals.partition_point(|totals| totals.revision <= revision);
        self.totals[..count].last().copied().unwrap_or_default()
    }
}

/// Leases without keys are left out, because they come and go without a new revision.
fn lease_hash(leases: &[Lease], in_use: &HashSet<i64>) -> u64 {
    let checksum =
        |lease: &Lease| crc32c::crc32c([lease.id, lease.ttl].map(i64::to_be_bytes).as_flattened());
    leases.iter().filter(|lease| in_use.contains(&lease.id)).map(checksum).map(u64::from).sum()
}

/// Empty if the setting is missing.
fn auth_setting<'a>(tables: &'a Tables, name: &str) -> &'a [u8] {
    let value = tables.get("auth").and_then(|table| table.get(name.as_bytes()));
    value.map_or(&[], |value| &value[..])
}

fn auth_revision(tables: &Tables) -> u64 {
    auth_setting(tables, "authRevision").try_into().map_or(0, u64::from_be_bytes)
}

fn rows<M: Message + Default>(tables: &Tables, table: &str) -> impl Iterator<Item = M> {
    tables.get(table).into_iter().flatten().flat_map(|(_, value)| M::decode(value.clone()))
}

fn password_hash(tables: &Tables) -> u32 {
    rows(tables, "authUsers").fold(0, |crc, user: User| crc32c::crc32c_append(crc, &user.password))
}

/// Covers users, their roles, and the permissions of those, in any order.
fn auth_hash(tables: &Tables) -> u64 {
    let mut sum = 0;
    let mut add = |name: &[u8], grant: &[u8]| {
        sum += u64::from(crc32c::crc32c_append(crc32c::crc32c(name), grant));
    };
    for user in rows::<User>(tables, "authUsers") {
        add(&user.name, &[]);
        user.roles.iter().for_each(|role| add(&user.name, role.as_bytes()));
    }
    for role in rows::<Role>(tables, "authRoles") {
        add(&role.name, &[]);
        role.key_permission.iter().for_each(|it| add(&role.name, &it.encode_to_vec()));
    }
    sum
}

#[cfg(test)]
mod tests {
    use std::ops::ControlFlow;

    use store::snapshot::{Change, State};
    use store::{LogId, Revision};

    use super::*;

    /// A word for each revision from 2 on: `a1` puts 1 into `a`, `a-` deletes it, and `..` is compacted.
    /// A `|` marks the revision of the compaction.
    struct Database(&'static str);

    impl Source for Database {
        fn state(&self) -> State {
            let words = || self.0.split(' ').zip(2..);
            State {
                applied: LogId { term: 1, index: words().count() as u64 },
                compaction_scheduled: words().find(|(it, _)| it.ends_with('|')).map(|(_, at)| at),
                ..State::default()
            }
        }

        fn changes(
            &self,
            visit: &mut dyn FnMut(Change<'_>) -> ControlFlow<()>,
        ) -> Result<(), Fatal> {
            for (word, main) in self.0.split(' ').zip(2..).filter(|(it, _)| !it.starts_with('.')) {
                let word = word.as_bytes();
                // The fields `key` and `value`, with one byte each.
                let value = &[0x0a, 1, word[0], 0x2a, 1, word[1]];
                let revision = Revision::new(main, 0);
                let _ = visit(Change { revision, tombstone: word[1] == b'-', value });
            }
            Ok(())
        }
    }

    #[test]
    fn only_damage_makes_databases_differ() {
        let sound = Digest::read(&Database("a1 b1 a2 b- c1")).unwrap();
        for (other, expected, case) in [
            ("a1 b1 a2 b- c1", Comparison::Equal, "the same"),
            ("a1 b1", Comparison::Equal, "stopped earlier"),
            (".. .. a2 ..| c1 c2", Comparison::Equal, "compacted"),
            (".. .. a2 b-| c1", Comparison::Equal, "the tombstone is kept"),
            (".. b1 a2 b-| c1", Comparison::Equal, "the compaction is unfinished"),
            (".. .. a2 .. .. c2|", Comparison::NothingShared, "far ahead"),
            ("a1 b1 a9 b- c1", Comparison::Different, "a damaged value"),
            ("a9 b1 a2 b- c1", Comparison::Different, "a damaged old version"),
            (".. .. .. ..| c1", Comparison::Different, "a lost key"),
            (".. b1 a2 ..| c1", Comparison::Different, "a lost deletion"),
            ("a1 b1 a2 b- ..", Comparison::Different, "the last write is lost"),
        ] {
            let other = Digest::read(&Database(other)).unwrap();
            let spans = [sound.span(), other.span()];
            let found = sound.fingerprint(&spans).compare(&other.fingerprint(&spans));
            assert_eq!(found, expected, "{case}");
        }
    }
}
