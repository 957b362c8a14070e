//! Changes of the history in words, for `kvctl history` and the status page.

use std::fmt;

use base::text::{humanize_bytes, printable};
use proto::kvdpb::{Author, Change};

/// A summary names up to this many keys, and counts more.
const NAMED_KEYS_MAX: usize = 3;

/// Formats a lease ID like Go's `%016x` of a signed number: the sign counts as a digit.
pub fn lease_id(id: i64) -> String {
    match id < 0 {
        true => format!("-{:015x}", id.unsigned_abs()),
        false => format!("{id:016x}"),
    }
}

pub fn author_of(change: &Change) -> String {
    let Author { user, address, expired_lease } = change.author.clone().unwrap_or_default();
    match (printable(user), printable(address)) {
        _ if expired_lease != 0 => format!("expired lease {}", lease_id(expired_lease)),
        (user, address) if user.is_empty() && address.is_empty() => "-".to_owned(),
        (user, address) if user.is_empty() || address.is_empty() => user + &address,
        (user, address) => format!("{user} ({address})"),
    }
}

/// The changes of one revision: `put /a (3 B), deleted /b`, or `deleted 214 keys below /app/`.
#[derive(Default)]
pub struct Summary {
    puts: usize,
    deletions: usize,
    /// The first changes in words.
    named: Vec<String>,
    /// The beginning that all keys share.
    prefix: Option<Vec<u8>>,
}

impl Summary {
    /// `put_bytes` is the length of the new value. None stands for a deletion.
    pub fn add(&mut self, key: &[u8], put_bytes: Option<u64>) {
        *(if put_bytes.is_some() { &mut self.puts } else { &mut self.deletions }) += 1;
        if self.named.len() < NAMED_KEYS_MAX {
            self.named.push(match put_bytes {
                Some(bytes) => format!("put {} ({})", printable(key), humanize_bytes(bytes)),
                None => format!("deleted {}", printable(key)),
            });
        }
        let prefix = self.prefix.get_or_insert_with(|| key.to_vec());
        prefix.truncate(prefix.iter().zip(key).take_while(|(one, other)| one == other).count());
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.puts, self.deletions) {
            (puts, deletions) if puts + deletions <= NAMED_KEYS_MAX => {
                return out.write_str(&self.named.join(", "));
            }
            (puts, 0) => write!(out, "put {puts} keys")?,
            (0, deletions) => write!(out, "deleted {deletions} keys")?,
            (puts, deletions) => write!(out, "put {puts} and deleted {deletions} keys")?,
        }
        let prefix = self.prefix.as_deref().unwrap_or_default();
        match prefix.iter().rposition(|byte| *byte == b'/') {
            Some(slash) => write!(out, " below {}", printable(&prefix[..=slash])),
            None => Ok(()),
        }
    }
}
