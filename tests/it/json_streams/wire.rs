//! A client that shows the boundaries of chunks and frames, which libraries hide.

use std::collections::HashMap;
use std::io::{BufRead as _, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;

use harness::http::HttpRequest;
use harness::{Node, WAIT_TIMEOUT};
use rustls::{ClientConnection, StreamOwned};
use serde_json::Value;

// The first byte of a frame.
pub(super) const FIRST_FRAGMENT: u8 = 0x01;
pub(super) const NEXT_FRAGMENT: u8 = 0x00;
pub(super) const LAST_FRAGMENT: u8 = 0x80;
pub(super) const TEXT: u8 = 0x81;
pub(super) const BINARY: u8 = 0x82;
pub(super) const CLOSE: u8 = 0x88;
pub(super) const PING: u8 = 0x89;
pub(super) const PONG: u8 = 0x8a;

pub(super) type Headers<'a> = &'a [(&'a str, &'a str)];

/// With the example key of RFC 6455.
const HANDSHAKE: Headers<'_> = &[
    ("Upgrade", "websocket"),
    ("Connection", "upgrade"),
    ("Sec-WebSocket-Key", "dGhlIHNhbXBsZSBub25jZQ=="),
    ("Sec-WebSocket-Version", "13"),
];

trait Stream: Read + Write {}
impl<T: Read + Write> Stream for T {}

pub(super) struct Wire {
    pub(super) status: u16,
    headers: HashMap<String, String>,
    stream: BufReader<Box<dyn Stream>>,
}

impl Wire {
    pub(super) fn post(node: &Node, path: &str, body: &str) -> Self {
        let headers: Headers<'_> = &[("Content-Length", &body.len().to_string())];
        Self::open(HttpRequest { headers, ..HttpRequest::post(&node.endpoint(), path, body) })
    }

    pub(super) fn websocket(node: &Node, path: &str, headers: Headers<'_>) -> Self {
        Self::upgrade(HttpRequest { headers, ..HttpRequest::get(&node.endpoint(), path) })
    }

    /// Adds the headers of a handshake that the request lacks.
    pub(super) fn upgrade(request: HttpRequest<'_>) -> Self {
        Self::open(HttpRequest { headers: &[HANDSHAKE, request.headers].concat(), ..request })
    }

    /// Sends a request, and reads the head of the response. The last header of each name counts.
    fn open(request: HttpRequest<'_>) -> Self {
        let mut sent_headers = HashMap::from([("Host", request.address)]);
        sent_headers.extend(request.headers.iter().copied());
        let mut head = format!("{} {} HTTP/1.1\r\n", request.method, request.path);
        head.extend(sent_headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")));

        let mut stream = BufReader::new(connect(&request));
        stream.get_mut().write_all(format!("{head}\r\n{}", request.body).as_bytes()).unwrap();

        let mut lines = stream.by_ref().lines().map(Result::unwrap);
        let status = lines.next().unwrap().split(' ').nth(1).unwrap().parse().unwrap();
        let headers = lines.map_while(|line| {
            line.split_once(": ").map(|(name, value)| (name.to_lowercase(), value.to_owned()))
        });
        Self { status, headers: headers.collect(), stream }
    }

    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(String::as_str)
    }

    /// Reads a chunk, which must be a whole message. etcd may send the line end in a chunk of its own.
    pub(super) fn chunk(&mut self) -> Value {
        loop {
            let mut size = String::new();
            self.stream.read_line(&mut size).unwrap();
            let size = usize::from_str_radix(size.trim(), 16).unwrap();
            let chunk = self.read(size + "\r\n".len()).unwrap();
            if !chunk.trim_ascii().is_empty() {
                return serde_json::from_slice(&chunk).unwrap();
            }
        }
    }

    pub(super) fn send(&mut self, kind: u8, payload: impl AsRef<[u8]>) {
        let payload = payload.as_ref();
        self.send_header(kind, payload.len());
        self.stream.get_mut().write_all(payload).unwrap();
    }

    /// The mask is zero, like Vitastor's.
    pub(super) fn send_header(&mut self, kind: u8, length: usize) {
        let mut header = match length {
            0..126 => vec![kind, 0x80 | length as u8],
            126..65536 => [&[kind, 0xfe][..], &(length as u16).to_be_bytes()].concat(),
            _ => [&[kind, 0xff][..], &(length as u64).to_be_bytes()].concat(),
        };
        header.extend([0; 4]);
        self.stream.get_mut().write_all(&header).unwrap();
    }

    /// Returns the first byte and the payload, or `None` if the connection has ended.
    pub(super) fn frame(&mut self) -> Option<(u8, Vec<u8>)> {
        let header = self.read(2)?;
        let length = match header[1] {
            126 => self.read(2)?,
            127 => self.read(8)?,
            short => vec![short],
        };
        let length = length.into_iter().fold(0, |sum, byte| sum << 8 | usize::from(byte));
        Some((header[0], self.read(length)?))
    }

    /// Reads a frame, which must be a whole message without a line end.
    pub(super) fn message(&mut self) -> Value {
        let (kind, payload) = self.frame().expect("the connection is open");
        assert_eq!((kind, payload.last()), (TEXT, Some(&b'}')));
        serde_json::from_slice(&payload).unwrap()
    }

    pub(super) fn call(&mut self, request: &str) -> Value {
        self.send(TEXT, request);
        self.message()
    }

    /// Reads a close frame, which must be the last frame.
    pub(super) fn close_code(&mut self) -> u16 {
        let (kind, payload) = self.frame().expect("the connection is open");
        assert_eq!((kind, self.frame()), (CLOSE, None));
        u16::from_be_bytes([payload[0], payload[1]])
    }

    /// Returns `None` if the connection ends first.
    pub(super) fn read(&mut self, count: usize) -> Option<Vec<u8>> {
        let mut bytes = vec![0; count];
        match self.stream.read_exact(&mut bytes).map_err(|error| error.kind()) {
            Ok(()) => Some(bytes),
            Err(ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset) => None,
            Err(error) => panic!("the server neither sends nor closes: {error}"),
        }
    }
}

fn connect(request: &HttpRequest<'_>) -> Box<dyn Stream> {
    let socket = TcpStream::connect(request.address).unwrap();
    socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    socket.set_nodelay(true).unwrap();
    let Some(config) = request.tls.clone() else { return Box::new(socket) };

    let name = socket.peer_addr().unwrap().ip().into();
    Box::new(StreamOwned::new(ClientConnection::new(config, name).unwrap(), socket))
}
