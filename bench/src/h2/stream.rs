//! Open streams of one connection, and gRPC's framing of messages within them.

use std::collections::VecDeque;
use std::time::Instant;

use anyhow::{Result, ensure};

/// Length of gRPC's prefix of each message: a compression flag and the message length.
pub(super) const MESSAGE_PREFIX_BYTES: usize = 5;

/// Result of a finished call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallResult {
    pub(crate) client: u32,
    /// Time at which the call was due. Latencies are measured from it.
    pub(crate) started: Instant,
    /// Bytes of response messages with their prefixes; 0 means that the call failed.
    pub(crate) bytes: u64,
    /// Minimum number of bytes in a correct response.
    pub(crate) bytes_min: u64,
}

pub(super) struct Stream {
    pub(super) result: CallResult,
    /// True if messages are passed on, not only counted.
    pub(super) keeps_messages: bool,
    /// Bytes received since the stream's window was last extended.
    pub(super) received_since_update: u32,
    partial: Vec<u8>,
}

impl Stream {
    pub(super) fn new(result: CallResult, keeps_messages: bool) -> Self {
        Self { result, keeps_messages, received_since_update: 0, partial: Vec::new() }
    }

    /// Processes a part of the response body, and calls `on_message` with each complete
    /// message.
    pub(super) fn data(&mut self, payload: &[u8], mut on_message: impl FnMut(&[u8])) -> Result<()> {
        self.result.bytes += payload.len() as u64;
        if !self.keeps_messages {
            return Ok(());
        }
        self.partial.extend_from_slice(payload);
        let mut at = 0;
        while let Some(prefix) = self.partial[at..].first_chunk::<MESSAGE_PREFIX_BYTES>() {
            ensure!(
                prefix[0] == 0,
                "the server compressed a message, which kvbench does not accept"
            );
            let length = u32::from_be_bytes([prefix[1], prefix[2], prefix[3], prefix[4]]) as usize;
            let body = at + MESSAGE_PREFIX_BYTES;
            let Some(message) = self.partial.get(body..body + length) else { break };
            on_message(message);
            at = body + length;
        }
        self.partial.drain(..at);
        Ok(())
    }
}

/// Open streams by ID. IDs only increase, so a ring buffer serves as an index without hashing.
pub(super) struct Streams {
    /// ID of the first stream in the ring buffer. Clients use odd IDs.
    first: u32,
    ring: VecDeque<Option<Stream>>,
    open: usize,
}

impl Streams {
    pub(super) fn new() -> Self {
        Self { first: 1, ring: VecDeque::new(), open: 0 }
    }

    pub(super) fn open(&self) -> usize {
        self.open
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = u32> {
        let all = (self.first..).step_by(2).zip(&self.ring);
        all.filter(|(_, stream)| stream.is_some()).map(|(id, _)| id)
    }

    pub(super) fn insert(&mut self, stream: Stream) -> u32 {
        let position = u32::try_from(self.ring.len()).expect("the ring is as long as clients wait");
        self.ring.push_back(Some(stream));
        self.open += 1;
        self.first + 2 * position
    }

    pub(super) fn get(&mut self, id: u32) -> Option<&mut Stream> {
        let index = id.checked_sub(self.first)? / 2;
        self.ring.get_mut(index as usize)?.as_mut()
    }

    pub(super) fn remove(&mut self, id: u32) -> Option<Stream> {
        let index = id.checked_sub(self.first)? / 2;
        let stream = self.ring.get_mut(index as usize)?.take()?;
        self.open -= 1;
        while let Some(None) = self.ring.front() {
            self.ring.pop_front();
            self.first += 2;
        }
        Some(stream)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stream(client: u32) -> Stream {
        let result = CallResult { client, started: Instant::now(), bytes: 0, bytes_min: 0 };
        Stream::new(result, true)
    }

    #[test]
    fn streams_are_found_by_their_id() {
        let mut streams = Streams::new();
        assert_eq!([1, 2, 3].map(|client| streams.insert(stream(client))), [1, 3, 5]);
        assert_eq!(streams.remove(3).map(|s| s.result.client), Some(2));
        assert!(streams.get(3).is_none());
        assert_eq!(streams.ids().collect::<Vec<_>>(), [1, 5]);
        assert_eq!(streams.remove(1).map(|s| s.result.client), Some(1));
        assert_eq!(streams.insert(stream(4)), 7);
        assert_eq!(streams.get(5).map(|s| s.result.client), Some(3));
        assert_eq!(streams.get(7).map(|s| s.result.client), Some(4));
        assert!(streams.remove(1).is_none());
        assert_eq!(streams.open(), 2);
    }

    #[test]
    fn messages_split_at_any_byte_are_reassembled() {
        let body = b"\0\0\0\0\x03abc\0\0\0\0\0\0\0\0\0\x01z";
        for cut in 0..=body.len() {
            let mut messages = Vec::new();
            let mut stream = stream(0);
            for piece in [&body[..cut], &body[cut..]] {
                stream.data(piece, |message| messages.push(message.to_vec())).unwrap();
            }
            assert_eq!(messages, [b"abc".to_vec(), Vec::new(), b"z".to_vec()], "cut at {cut}");
            assert_eq!(stream.result.bytes, body.len() as u64);
        }
    }
}
