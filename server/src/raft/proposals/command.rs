//! A command as the log stores it, and its result.

use std::fmt;

use bytes::{BufMut as _, Bytes, BytesMut};
use prost::Message as _;
use proto::internal;
use store::entry::{COMMAND, COMMAND_HEAD, FORWARDED, FORWARDED_HEAD};
use store::mvcc::Response;

/// Result of a command in the state machine. `None` if its rows were too large, or if no client waits
/// for them at this member.
#[derive(Clone, Debug)]
pub struct Outcome(pub Option<Result<Response, store::Refusal>>);

impl Outcome {
    /// Size of the rows in the result, in bytes.
    pub fn held_bytes(&self) -> usize {
        self.0.iter().flatten().map(Response::held_bytes).sum()
    }
}

/// A proposed command: the payload of its log entry, as it will be stored.
#[derive(Clone)]
pub struct Proposal(Bytes);

impl Proposal {
    pub fn new(command: &internal::Command) -> Self {
        let mut bytes = Vec::with_capacity(1 + command.encoded_len());
        bytes.push(COMMAND);
        command.encode(&mut bytes).expect("a vector grows as needed");
        Self(Bytes::from(bytes))
    }

    /// Takes the payload of a log entry. The command in it is not decoded.
    pub fn decode(payload: Bytes) -> Result<Self, String> {
        let head = match payload.first() {
            Some(&COMMAND) => COMMAND_HEAD,
            Some(&FORWARDED) => FORWARDED_HEAD,
            tag => return Err(format!("unknown entry kind {tag:?}")),
        };
        match payload.len() < head {
            true => Err("a forwarded command is truncated".into()),
            false => Ok(Self(payload)),
        }
    }

    /// Returns the payload of this command when member `origin` forwards it to the leader under
    /// this number.
    pub fn forwarded(&self, origin: u64, number: u64) -> Bytes {
        let command = self.command_bytes();
        let mut bytes = BytesMut::with_capacity(FORWARDED_HEAD + command.len());
        bytes.put_u8(FORWARDED);
        bytes.put_u64(origin);
        bytes.put_u64(number);
        bytes.put_slice(command);
        bytes.freeze()
    }

    /// The member that forwarded the command, and its number there. `None` if it was not forwarded.
    pub fn origin(&self) -> Option<(u64, u64)> {
        let ids = self.0.strip_prefix(&[FORWARDED])?;
        let (origin, rest) = ids.split_first_chunk()?;
        let (number, _) = rest.split_first_chunk()?;
        Some((u64::from_be_bytes(*origin), u64::from_be_bytes(*number)))
    }

    /// Returns the payload of the log entry.
    pub fn payload(&self) -> Bytes {
        self.0.clone()
    }

    pub fn command_bytes(&self) -> &[u8] {
        match self.0.first() {
            Some(&FORWARDED) => &self.0[FORWARDED_HEAD..],
            _ => &self.0[COMMAND_HEAD..],
        }
    }

    /// Size of the encoded command in bytes, without the head of the payload.
    pub fn command_len(&self) -> usize {
        self.command_bytes().len()
    }

    pub fn command(&self) -> Result<internal::Command, prost::DecodeError> {
        // From a slice, prost would copy each key and value twice.
        internal::Command::decode(self.0.slice_ref(self.command_bytes()))
    }
}

impl fmt::Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Proposal({} bytes)", self.0.len())
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}
