//! Entry point for fuzzing: passes the bytes of a connection through the code that inspects them.

use std::io::Cursor;
use std::time::Duration;

use tokio::io::AsyncReadExt as _;

use super::authority::AuthorityRewriter;
use super::frame_limits::{FrameLimits, LimitedFrames};

/// Returns the bytes that the HTTP library reads when a client has sent `sent` and each read takes
/// up to `piece` bytes. With `pings_count`, a client that pings too often may be disconnected
/// before the end.
pub fn read(sent: &[u8], piece: usize, pings_count: bool) -> Vec<u8> {
    let ping_interval_min = pings_count.then_some(Duration::from_secs(5));
    let limits = FrameLimits { ping_interval_min, streams_max: 100 };
    let stream = LimitedFrames::new(Cursor::new(sent.to_vec()), Some(limits));
    let mut stream = AuthorityRewriter::new(stream);
    let mut given = Vec::new();
    let mut buffer = vec![0; piece.max(1)];
    let all = async {
        while let Ok(count @ 1..) = stream.read(&mut buffer).await {
            given.extend_from_slice(&buffer[..count]);
        }
    };
    // One poll is enough: data in memory is always ready. Only a client that is about to be
    // disconnected makes the poll return early.
    let mut all = std::pin::pin!(all);
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    let _ = all.as_mut().poll(&mut context);
    given
}
