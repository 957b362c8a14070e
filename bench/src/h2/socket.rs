//! Non-blocking TCP socket, with or without TLS.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;

use anyhow::Result;
use rustls::ClientConnection;

use crate::endpoint::Endpoint;

/// Encrypted bytes that one system call reads. rustls by itself reads 4 KiB.
const READ_BYTES: usize = 128 * 1024;
/// Encrypted bytes that one system call writes.
const WRITE_BYTES: usize = 128 * 1024;

pub(super) enum Socket {
    Plain(TcpStream),
    Tls(Box<TlsSocket>),
}

pub(super) struct TlsSocket {
    tcp: BufReader<TcpStream>,
    tls: ClientConnection,
}

impl Socket {
    /// Connects, and performs the TLS handshake. After that, calls do not block.
    pub(super) fn open(server: &Endpoint) -> Result<Self> {
        let mut tcp = TcpStream::connect(server.address)?;
        tcp.set_nodelay(true)?;
        let Some(config) = &server.tls else {
            tcp.set_nonblocking(true)?;
            return Ok(Self::Plain(tcp));
        };
        let mut tls = ClientConnection::new(config.clone(), server.address.ip().into())?;
        tls.set_buffer_limit(Some(WRITE_BYTES));
        while tls.is_handshaking() {
            tls.complete_io(&mut tcp)?;
        }
        tcp.set_nonblocking(true)?;
        Ok(Self::Tls(Box::new(TlsSocket { tcp: BufReader::with_capacity(READ_BYTES, tcp), tls })))
    }

    pub(super) fn tcp(&self) -> &TcpStream {
        match self {
            Self::Plain(tcp) => tcp,
            Self::Tls(socket) => socket.tcp.get_ref(),
        }
    }
}

impl TlsSocket {
    /// Decrypts received bytes into `buffer`. Unless this fills it, no complete record stays in
    /// this process, so that the caller can wait for the socket.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        loop {
            match self.tls.reader().read(&mut buffer[filled..]) {
                Ok(0) => return Ok(filled),
                Ok(count) => filled += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
            let has_all = filled > 0 && self.tcp.buffer().is_empty();
            if filled == buffer.len() || has_all || self.tcp.fill_buf()?.is_empty() {
                return Ok(filled);
            }
            self.tls.read_tls(&mut self.tcp)?;
            self.tls.process_new_packets().map_err(io::Error::other)?;
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        while self.tls.wants_write() {
            self.tls.write_tls(self.tcp.get_mut())?;
        }
        Ok(())
    }
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(tcp) => tcp.read(buffer),
            Self::Tls(socket) => socket.read(buffer),
        }
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain(tcp) => tcp.write(bytes),
            Self::Tls(socket) => {
                socket.flush()?;
                socket.tls.writer().write(bytes)
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Plain(tcp) => tcp.flush(),
            Self::Tls(socket) => socket.flush(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::sync::Arc;

    use harness::certs::{CertificateAuthority, CertificateOptions};
    use rustls::pki_types::pem::PemObject as _;
    use rustls::pki_types::{CertificateDer, PrivateKeyDer};
    use rustls::{ServerConfig, ServerConnection, StreamOwned};

    use super::*;
    use crate::endpoint::TlsFiles;

    #[test]
    fn tls_records_are_read_in_order_with_buffers_of_any_size() {
        let dir = tempfile::tempdir().unwrap();
        let authority = CertificateAuthority::new(dir.path(), "ca").unwrap();
        let files = authority.issue("server", &CertificateOptions::default()).unwrap();
        let chain = vec![CertificateDer::from_pem_file(&files.cert).unwrap()];
        let config = ServerConfig::builder_with_provider(Arc::new(x509::provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(chain, PrivateKeyDer::from_pem_file(&files.key).unwrap())
            .unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        let server = std::thread::spawn(move || {
            let tls = ServerConnection::new(Arc::new(config)).unwrap();
            let mut stream = StreamOwned::new(tls, listener.accept().unwrap().0);
            let sent: Vec<u8> = (0..251).cycle().take(1_000_000).collect();
            stream.write_all(&sent).unwrap();
            stream.flush().unwrap();
            sent
        });
        let tls = TlsFiles { ca: &authority.cert, client: None };
        let mut socket = Socket::open(&Endpoint::parse(&url, Some(&tls)).unwrap()).unwrap();
        socket.tcp().set_nonblocking(false).unwrap();
        socket.flush().unwrap();
        let mut received = Vec::new();
        for size in [1, 5000, 200_000].into_iter().cycle() {
            let mut buffer = vec![0; size];
            match socket.read(&mut buffer).unwrap() {
                0 => break,
                count => received.extend_from_slice(&buffer[..count]),
            }
        }
        assert!(received == server.join().unwrap());
    }
}
