//! Tests of connections with single frames. `tests/it` has those with real clients, and with clients
//! that misbehave.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};

use super::frame::{self, FRAME_HEADER_BYTES, FrameHeader, flag, kind, setting};
use super::test_service::connection;
use crate::limits;

/// Client of a connection that runs in a task of its own.
struct Client {
    stream: DuplexStream,
    served: tokio::task::JoinHandle<Result<(), String>>,
}

impl Client {
    /// Connects, and reads the server's settings and the window of the connection.
    async fn connect() -> Self {
        let (stream, server) = duplex(1 << 20);
        let served = tokio::spawn(async {
            let mut connection = connection(server);
            let result = (&mut connection).await.map_err(|error| error.to_string());
            // Sends the reason.
            let _ = connection.linger_close().await;
            result
        });
        let mut client = Self { stream, served };
        assert_eq!(client.receive().await.0.kind, kind::SETTINGS);
        assert_eq!(client.receive().await.0.kind, kind::WINDOW_UPDATE);
        client
    }

    async fn send(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let mut bytes = Vec::new();
        frame::write(&mut bytes, kind, flags, stream, payload);
        self.stream.write_all(&bytes).await.unwrap();
    }

    /// Opens a stream with a POST to this path.
    async fn open(&mut self, stream: u32, path: &str, is_last: bool) {
        let length = u8::try_from(path.len()).unwrap();
        let block = [&[0x83, 0x86, 0x04, length][..], path.as_bytes()].concat();
        let flags = flag::END_HEADERS | if is_last { flag::END_STREAM } else { 0 };
        self.send(kind::HEADERS, flags, stream, &block).await;
    }

    async fn receive(&mut self) -> (FrameHeader, Vec<u8>) {
        let mut header = [0; FRAME_HEADER_BYTES];
        self.stream.read_exact(&mut header).await.unwrap();
        let header = FrameHeader::decode(header);
        let mut payload = vec![0; header.length];
        self.stream.read_exact(&mut payload).await.unwrap();
        (header, payload)
    }

    /// Receives frames up to the end of a stream, and returns their kinds and all data.
    async fn response(&mut self, stream: u32) -> (Vec<u8>, Vec<u8>) {
        let (mut kinds, mut data) = (Vec::new(), Vec::new());
        loop {
            let (header, payload) = self.receive().await;
            if header.stream != stream {
                continue;
            }
            kinds.push(header.kind);
            if header.kind == kind::DATA {
                data.extend(payload);
            }
            if header.kind == kind::RST_STREAM || header.has(flag::END_STREAM) {
                return (kinds, data);
            }
        }
    }
}

#[tokio::test]
async fn calls_are_answered_with_and_without_all_data_at_once() {
    let mut client = Client::connect().await;
    for (stream, path, kinds) in [
        (1, "/unary", &[kind::HEADERS, kind::DATA, kind::HEADERS][..]),
        (3, "/other", &[kind::HEADERS, kind::DATA]),
    ] {
        client.open(stream, path, false).await;
        client.send(kind::DATA, flag::END_STREAM, stream, b"message").await;
        assert_eq!(client.response(stream).await, (kinds.to_vec(), b"message".to_vec()));
    }
    client.open(5, "/unary", false).await;
    client.send(kind::DATA, 0, 5, b"mess").await;
    client.send(kind::DATA, 0, 5, b"age").await;
    // Trailers end the request, too.
    client.send(kind::HEADERS, flag::END_HEADERS | flag::END_STREAM, 5, b"").await;
    assert_eq!(client.response(5).await.1, b"message");
}

/// The frames are longer than a read, and end within one.
#[tokio::test]
async fn large_data_frames_are_received_whole() {
    let mut client = Client::connect().await;
    let window = 1_u32 << 20;
    let size = [&setting::INITIAL_WINDOW_SIZE.to_be_bytes()[..], &window.to_be_bytes()].concat();
    client.send(kind::SETTINGS, 0, 0, &size).await;
    client.send(kind::WINDOW_UPDATE, 0, 0, &window.to_be_bytes()).await;
    let data: Vec<u8> = (0..400_000).map(|at| (at % 251) as u8).collect();
    let (first, second) = data.split_at(limits::PEER_FRAME_BYTES_MAX);
    client.open(1, "/echo", false).await;
    client.send(kind::DATA, 0, 1, first).await;
    client.send(kind::DATA, flag::END_STREAM, 1, second).await;
    assert!(client.response(1).await.1 == data);
}

#[tokio::test]
async fn other_large_frames_end_the_connection() {
    for (kind, flags, length) in [
        (kind::DATA, 0, limits::PEER_FRAME_BYTES_MAX + 1),
        (kind::DATA, flag::PADDED, frame::PAYLOAD_BYTES_MAX + 1),
        (kind::HEADERS, 0, frame::PAYLOAD_BYTES_MAX + 1),
    ] {
        let mut client = Client::connect().await;
        client.open(1, "/echo", false).await;
        client.send(kind, flags, 1, &vec![0; length]).await;
        assert_eq!(client.receive().await.0.kind, kind::GOAWAY);
        drop(client.stream);
        assert_eq!(client.served.await.unwrap().unwrap_err(), "a frame is too large");
    }
}

#[tokio::test]
async fn a_response_waits_for_both_windows() {
    const SIZE: usize = 100_000;
    let mut client = Client::connect().await;
    let small = [&setting::INITIAL_WINDOW_SIZE.to_be_bytes()[..], &1000_u32.to_be_bytes()].concat();
    client.send(kind::SETTINGS, 0, 0, &small).await;
    client.open(1, "/echo", false).await;
    for piece in vec![b'x'; SIZE].chunks(10_000) {
        client.send(kind::DATA, 0, 1, piece).await;
    }
    client.send(kind::DATA, flag::END_STREAM, 1, b"").await;
    let (mut received, mut windows) = (0, 1000);
    // The window of the connection is 65,535 bytes, and is not extended before all of it is used.
    while received < SIZE {
        let (header, _) = client.receive().await;
        if header.kind != kind::DATA {
            continue;
        }
        received += header.length;
        assert!(received <= windows && (received <= 65_535 || windows > 70_000));
        if received == windows || received == 65_535 {
            let more = 20_000_u32.to_be_bytes();
            windows += 20_000;
            client.send(kind::WINDOW_UPDATE, 0, 1, &more).await;
            if windows > 70_000 {
                client.send(kind::WINDOW_UPDATE, 0, 0, &more).await;
            }
        }
    }
}

#[tokio::test]
async fn clients_may_send_more_than_their_windows_in_total() {
    const PIECE: usize = 16_000;
    let mut client = Client::connect().await;
    let total = 3 * limits::H2_CONNECTION_WINDOW as usize;
    client.open(1, "/echo", false).await;
    let (mut sent, mut window) = (0, limits::H2_STREAM_WINDOW as usize);
    while sent < total {
        if window < PIECE {
            let (header, payload) = client.receive().await;
            if header.kind == kind::WINDOW_UPDATE && header.stream == 1 {
                window += u32::from_be_bytes(payload.try_into().unwrap()) as usize;
            }
            continue;
        }
        client.send(kind::DATA, 0, 1, &[b'x'; PIECE]).await;
        (sent, window) = (sent + PIECE, window - PIECE);
    }
}

#[tokio::test]
async fn streams_above_the_limit_are_refused_until_others_end() {
    let mut client = Client::connect().await;
    for stream in (1..=21).step_by(2) {
        client.open(stream, "/wait", true).await;
    }
    assert_eq!(client.response(21).await.0, [kind::RST_STREAM]);
    client.send(kind::RST_STREAM, 0, 1, &8_u32.to_be_bytes()).await;
    client.open(23, "/echo", true).await;
    assert_eq!(client.response(23).await.0[0], kind::HEADERS);
}

#[tokio::test]
async fn a_shutdown_waits_for_open_calls() {
    let (stream, server) = duplex(1 << 20);
    let mut connection = connection(server);
    connection.shut_down();
    let served = tokio::spawn(async { connection.await.map_err(|error| error.to_string()) });
    let mut client = Client { stream, served };
    let mut last_streams = Vec::new();
    client.open(1, "/echo", false).await;
    loop {
        let (header, payload) = client.receive().await;
        match header.kind {
            kind::PING => client.send(kind::PING, flag::ACK, 0, &payload).await,
            kind::GOAWAY => last_streams.push(payload[..4].to_vec()),
            _ => {}
        }
        if last_streams.len() == 2 {
            break;
        }
    }
    assert_eq!(last_streams, [vec![0x7f, 0xff, 0xff, 0xff], vec![0, 0, 0, 1]]);
    client.send(kind::DATA, flag::END_STREAM, 1, b"last").await;
    assert_eq!(client.response(1).await.1, b"last");
    assert_eq!(client.served.await.unwrap(), Ok(()));
}

#[tokio::test]
async fn invalid_frames_end_the_connection_with_the_reason() {
    for (kind, flags, stream, payload, code) in [
        (kind::DATA, 0, 1, &b"x"[..], 1),
        (kind::CONTINUATION, 0, 1, b"", 1),
        (kind::HEADERS, flag::END_HEADERS, 2, b"\x83", 1),
        (kind::HEADERS, flag::END_HEADERS, 1, b"\xff", 9),
        (kind::SETTINGS, 0, 0, b"x", 6),
        (kind::PING, 0, 0, b"x", 6),
        (kind::WINDOW_UPDATE, 0, 0, &u32::MAX.to_be_bytes(), 3),
    ] {
        let mut client = Client::connect().await;
        client.send(kind, flags, stream, payload).await;
        let (header, payload) = client.receive().await;
        assert_eq!((header.kind, payload[7]), (kind::GOAWAY, code), "{kind} {payload:?}");
        drop(client.stream);
        assert!(client.served.await.unwrap().is_err());
    }
}
