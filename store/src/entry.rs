//! Format of the payload of a log entry.
//!
//! ```text
//! 0                                       nothing: a new leader's first entry
//! 1 | Command                             a command
//! 2 | Membership                          the voters and learners of the cluster
//! 3 | member u64 | number u64 | Command   a command that a follower forwarded: the follower's ID and
//!                                         its own number for the command; both big endian
//! ```

use prost::Message;
use proto::internal;

use crate::mvcc::ApplyInput;

pub const BLANK: u8 = 0;
pub const COMMAND: u8 = 1;
pub const MEMBERSHIP: u8 = 2;
pub const FORWARDED: u8 = 3;

/// Bytes of the payload before the command, without and with the IDs of a forwarded command.
pub const COMMAND_HEAD: usize = 1;
pub const FORWARDED_HEAD: usize = 1 + 8 + 8;

/// A decoded payload.
#[derive(Clone, Debug, PartialEq)]
pub enum Entry {
    Blank,
    Command(Box<internal::Command>),
    Membership(internal::Membership),
}

impl Entry {
    /// # Errors
    /// Returns a description of what is wrong with the payload.
    pub fn decode(payload: &[u8]) -> Result<Self, String> {
        let command = |head: usize| -> Result<Self, String> {
            let command = payload.get(head..).ok_or("a forwarded command is truncated")?;
            let command = internal::Command::decode(command)
                .map_err(|error| format!("it contains no valid command: {error}"))?;
            Ok(Self::Command(Box::new(command)))
        };
        match payload.first() {
            Some(&BLANK) => Ok(Self::Blank),
            Some(&COMMAND) => command(COMMAND_HEAD),
            Some(&FORWARDED) => command(FORWARDED_HEAD),
            Some(&MEMBERSHIP) => internal::Membership::decode(&payload[1..])
                .map(Self::Membership)
                .map_err(|error| format!("it contains no valid membership: {error}")),
            tag => Err(format!("unknown entry kind {tag:?}")),
        }
    }

    pub fn input(&self) -> ApplyInput<'_> {
        match self {
            Self::Blank => ApplyInput::Blank,
            Self::Command(command) => ApplyInput::Command(command),
            Self::Membership(membership) => ApplyInput::Membership(membership),
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::PutRequest;
    use proto::internal::command::Op;

    use super::*;

    #[test]
    fn payloads_are_decoded_by_their_kind() {
        let put = PutRequest { key: "a".into(), ..PutRequest::default() };
        let command = internal::Command::from(Op::Put(put));
        let bytes = command.encode_to_vec();
        let expected = Ok(Entry::Command(Box::new(command)));
        assert_eq!(Entry::decode(&[&[COMMAND][..], &bytes].concat()), expected);
        assert_eq!(Entry::decode(&[&[FORWARDED][..], &[7; 16], &bytes].concat()), expected);
        assert_eq!(Entry::decode(&[BLANK]), Ok(Entry::Blank));
        assert_eq!(Entry::decode(&[MEMBERSHIP]), Ok(Entry::Membership(Default::default())));
        for invalid in [&[][..], &[9], &[COMMAND, 1], &[FORWARDED, 0], &[MEMBERSHIP, 1]] {
            assert!(Entry::decode(invalid).is_err(), "{invalid:?}");
        }
    }
}
