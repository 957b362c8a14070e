//! Minimal reader of HTTP/2 frame headers (RFC 9113), for the code that inspects the bytes of a
//! connection.

/// Connection preface: the first bytes that an HTTP/2 client sends.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Length (3 bytes), type, flags, stream (4 bytes).
pub const FRAME_HEADER_BYTES: usize = 9;
/// Largest payload that the server accepts from a client, which is HTTP/2's default.
pub const PAYLOAD_BYTES_MAX: usize = 16 << 10;

pub const DATA: u8 = 0x0;
pub const HEADERS: u8 = 0x1;
pub const RST_STREAM: u8 = 0x3;
pub const PING: u8 = 0x6;
pub const GOAWAY: u8 = 0x7;
pub const CONTINUATION: u8 = 0x9;

/// Flag of PING.
pub const ACK: u8 = 0x1;
/// Flag of DATA and HEADERS.
pub const END_STREAM: u8 = 0x1;
pub const PADDED: u8 = 0x8;
pub const PRIORITY: u8 = 0x20;

/// Header of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameHeader {
    /// Bytes of payload.
    pub length: usize,
    pub kind: u8,
    pub flags: u8,
    pub stream: u32,
}

impl FrameHeader {
    pub fn decode(bytes: [u8; FRAME_HEADER_BYTES]) -> FrameHeader {
        let [a, b, c, kind, flags, stream @ ..] = bytes;
        let length = u32::from_be_bytes([0, a, b, c]) as usize;
        // The first bit is reserved.
        let stream = u32::from_be_bytes(stream) & (u32::MAX >> 1);
        FrameHeader { length, kind, flags, stream }
    }
}

/// Finds the frame headers in one direction of a connection. The bytes may arrive in pieces of any
/// size.
#[derive(Debug, Default)]
pub struct FrameScanner {
    header: [u8; FRAME_HEADER_BYTES],
    /// Number of bytes in `header` so far.
    header_filled: usize,
    /// Bytes of payload left before the next header.
    payload_left: usize,
}

impl FrameScanner {
    /// True if the next byte is the first of a frame.
    pub fn is_between_frames(&self) -> bool {
        self.header_filled == 0 && self.payload_left == 0
    }

    /// Returns the next header that is complete within these bytes, and moves `bytes` to the end of
    /// that header. None: all bytes were consumed.
    pub fn next_header(&mut self, bytes: &mut &[u8]) -> Option<FrameHeader> {
        let passed = self.payload_left.min(bytes.len());
        self.payload_left -= passed;
        *bytes = &bytes[passed..];
        let count = (FRAME_HEADER_BYTES - self.header_filled).min(bytes.len());
        self.header[self.header_filled..self.header_filled + count]
            .copy_from_slice(&bytes[..count]);
        self.header_filled += count;
        *bytes = &bytes[count..];
        if self.header_filled < FRAME_HEADER_BYTES {
            return None;
        }
        self.header_filled = 0;
        let header = FrameHeader::decode(self.header);
        self.payload_left = header.length;
        Some(header)
    }
}
