//! The content of a backup: a snapshot file, which may be encrypted with age.

use std::io::{self, Read, Write};
use std::iter;
use std::os::unix::fs::FileExt as _;

use age::{Decryptor, Encryptor, Identity, Recipient, pq, x25519};
use anyhow::{Context, ensure};
use prost::Message as _;
use proto::KeyValue;
use ring::digest::{self, SHA256, SHA256_OUTPUT_LEN};
use store::LogId;
use store::snapshot::{Checksum, Snapshot};

use super::log::pieces::Timeline;
use crate::config::Recipients;
use crate::storage::snapshots::SnapshotReader;

type Sha256 = [u8; SHA256_OUTPUT_LEN];

/// A snapshot file whose rows were checked, to be copied once.
pub struct Content {
    source: SnapshotReader,
    /// The last bytes of the file: the hash of all before them.
    checksum: Sha256,
    pub revision: i64,
    pub applied: LogId,
    /// The timeline of the log that may follow.
    pub timeline: Option<Timeline>,
    encryption: Option<Encryption>,
}

struct Encryption {
    recipients: Vec<Box<dyn Recipient>>,
    /// The key of a further recipient, with which the member checks its copy. It is never stored.
    own_key: Box<dyn Identity>,
}

impl Encryption {
    fn new(recipients: &Recipients) -> Encryption {
        fn boxed<R: Recipient + Clone + 'static>(keys: &[R], own: R) -> Vec<Box<dyn Recipient>> {
            keys.iter().cloned().chain([own]).map(|key| Box::new(key) as _).collect()
        }
        match recipients {
            Recipients::Classic(keys) => {
                #[expect(deprecated, reason = "it must be of the same kind as the other keys")]
                let own = x25519::Identity::generate();
                Encryption { recipients: boxed(keys, own.to_public()), own_key: Box::new(own) }
            }
            Recipients::PostQuantum(keys) => {
                let own = pq::Identity::generate();
                Encryption { recipients: boxed(keys, own.to_public()), own_key: Box::new(own) }
            }
        }
    }

    fn copy(&self, source: &mut dyn Read, target: &mut dyn Write) -> io::Result<()> {
        let recipients = self.recipients.iter().map(Box::as_ref);
        let encryptor = Encryptor::with_recipients(recipients).map_err(io::Error::other)?;
        let mut encrypted = encryptor.wrap_output(target)?;
        io::copy(source, &mut encrypted)?;
        encrypted.finish().map(drop)
    }
}

/// Returns the bytes as they are if there are no recipients.
pub(super) fn encrypted(plain: Vec<u8>, recipients: Option<&Recipients>) -> io::Result<Vec<u8>> {
    let Some(encryption) = recipients.map(Encryption::new) else { return Ok(plain) };
    let mut encrypted = Vec::new();
    encryption.copy(&mut &plain[..], &mut encrypted).map(|()| encrypted)
}

impl Content {
    /// Compares the checksum of the file, and decodes each row.
    pub(super) fn new(
        source: SnapshotReader,
        recipients: Option<&Recipients>,
    ) -> anyhow::Result<Content> {
        let file = source.file.get_ref().try_clone()?;
        let snapshot = Snapshot::from_file(file, &source.path, Checksum::Verify)?;
        let mut changes = snapshot.changes()?;
        while let Some(change) = changes.next()? {
            let row = KeyValue::decode(change.value);
            row.with_context(|| format!("revision {}", change.revision))?;
        }
        let mut checksum = Sha256::default();
        source
            .file
            .get_ref()
            .read_exact_at(&mut checksum, source.bytes - SHA256_OUTPUT_LEN as u64)?;
        let (revision, encryption) = (snapshot.revision()?, recipients.map(Encryption::new));
        let (applied, timeline) = (snapshot.state().applied, Timeline::of(&snapshot));
        Ok(Content { source, checksum, revision, applied, timeline, encryption })
    }

    /// Size of the snapshot file. Encryption adds 16 bytes to each 64 KiB.
    pub fn bytes(&self) -> u64 {
        self.source.bytes
    }

    pub fn is_encrypted(&self) -> bool {
        self.encryption.is_some()
    }

    pub fn write_to(&mut self, target: &mut dyn Write) -> io::Result<()> {
        match &self.encryption {
            Some(encryption) => encryption.copy(&mut self.source.file, target),
            None => io::copy(&mut self.source.file, target).map(drop),
        }
    }

    /// Checks that a copy has the bytes whose rows were checked.
    pub fn check_copy(&self, copy: &mut dyn Read) -> anyhow::Result<()> {
        let mut plain: Box<dyn Read> = match &self.encryption {
            Some(it) => Box::new(Decryptor::new(copy)?.decrypt(iter::once(&*it.own_key))?),
            None => Box::new(copy),
        };
        let mut hasher = Hasher(digest::Context::new(&SHA256));
        io::copy(&mut plain.by_ref().take(self.bytes() - SHA256_OUTPUT_LEN as u64), &mut hasher)?;
        let mut rest = Vec::new();
        plain.take(SHA256_OUTPUT_LEN as u64 + 1).read_to_end(&mut rest)?;
        ensure!(
            hasher.0.finish().as_ref() == self.checksum && rest == self.checksum,
            "the copy has other data than was written"
        );
        Ok(())
    }
}

struct Hasher(digest::Context);

impl Write for Hasher {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::ops::ControlFlow;

    use store::snapshot::{self, Change, Source, State};
    use store::{Fatal, Revision};

    use super::*;

    /// A history with this row at revision 2.
    struct OneRow<'a>(&'a [u8]);

    impl Source for OneRow<'_> {
        fn state(&self) -> State {
            State::default()
        }

        fn changes(
            &self,
            visit: &mut dyn FnMut(Change<'_>) -> ControlFlow<()>,
        ) -> Result<(), Fatal> {
            let revision = Revision { main: 2, sub: 0 };
            let _ = visit(Change { revision, tombstone: false, value: self.0 });
            Ok(())
        }
    }

    #[test]
    fn a_snapshot_with_a_right_checksum_and_a_bad_row_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let content = |row: &[u8]| {
            let path = dir.path().join("snapshot.db");
            snapshot::save(&OneRow(row), &path, &mut |_| ControlFlow::Continue(())).unwrap();
            let source = SnapshotReader::open(&path).unwrap();
            // A newer snapshot may replace the file at any time.
            std::fs::remove_file(&path).unwrap();
            Content::new(source, None)
        };
        let row = KeyValue { key: "a".into(), mod_revision: 2, ..KeyValue::default() };
        let row = row.encode_to_vec();
        let (mut valid, mut copy) = (content(&row).unwrap(), Vec::new());
        assert_eq!(valid.revision, 2);
        valid.write_to(&mut copy).unwrap();
        valid.check_copy(&mut &copy[..]).unwrap();
        let error = content(&row[..row.len() - 1]).err().expect("the row is cut");
        assert_eq!(error.to_string(), "revision 2.0");
    }

    /// Returns content that ends with its hash, as a snapshot file does, and its copy.
    fn copied(recipients: Option<Recipients>) -> (Content, Vec<u8>) {
        let image = vec![7; 200_000];
        let checksum: Sha256 = digest::digest(&SHA256, &image).as_ref().try_into().unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, [&image[..], &checksum].concat()).unwrap();
        let source = SnapshotReader::open(file.path()).unwrap();
        let encryption = recipients.as_ref().map(Encryption::new);
        let mut content = Content {
            source,
            checksum,
            revision: 1,
            applied: LogId::default(),
            timeline: None,
            encryption,
        };
        let mut copy = Vec::new();
        content.write_to(&mut copy).unwrap();
        (content, copy)
    }

    #[test]
    #[ignore = "slow"]
    fn a_copy_that_is_changed_cut_or_longer_fails_its_check() {
        #[expect(deprecated, reason = "users have such keys")]
        let classic = Recipients::Classic(vec![x25519::Identity::generate().to_public()]);
        let post_quantum = Recipients::PostQuantum(vec![pq::Identity::generate().to_public()]);
        for recipients in [None, Some(classic), Some(post_quantum)] {
            let (content, copy) = copied(recipients);
            content.check_copy(&mut &copy[..]).unwrap();
            for at in [0, 100, 100_000, copy.len() - 1] {
                let mut changed = copy.clone();
                changed[at] ^= 1;
                assert!(content.check_copy(&mut &changed[..]).is_err(), "changed at {at}");
                assert!(content.check_copy(&mut &copy[..at]).is_err(), "cut at {at}");
            }
            assert!(content.check_copy(&mut &[&copy[..], &[0]].concat()[..]).is_err());
        }
    }
}
