//! A minimal HTTP/1.1 client over TCP or TLS, with one request for each connection.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

/// Time limit of each read from the connection.
const ANSWER_WITHIN: Duration = Duration::from_secs(20);

/// A request. `HttpRequest::get(endpoint, path)` is a GET without TLS.
#[derive(Clone)]
pub struct HttpRequest<'a> {
    /// `host:port`.
    pub address: &'a str,
    pub tls: Option<Arc<ClientConfig>>,
    pub method: &'a str,
    pub path: &'a str,
    pub headers: &'a [(&'a str, &'a str)],
    pub body: &'a str,
}

/// A response whose body was not read yet.
pub struct HttpResponse {
    pub status: u16,
    /// Names are in lower case.
    pub headers: Vec<(String, String)>,
    body: Box<dyn BufRead>,
}

trait Stream: Read + Write {}
impl<T: Read + Write> Stream for T {}

impl<'a> HttpRequest<'a> {
    pub fn get(endpoint: &'a str, path: &'a str) -> Self {
        let address = endpoint.split_once("://").map_or(endpoint, |(_, address)| address);
        Self { address, tls: None, method: "GET", path, headers: &[], body: "" }
    }

    pub fn post(endpoint: &'a str, path: &'a str, body: &'a str) -> Self {
        Self { method: "POST", body, ..Self::get(endpoint, path) }
    }

    /// # Errors
    /// If there is no connection, or no response in time.
    pub fn send(&self) -> Result<HttpResponse> {
        let plain = TcpStream::connect(self.address)?;
        plain.set_read_timeout(Some(ANSWER_WITHIN))?;
        plain.set_nodelay(true)?;
        let mut stream: Box<dyn Stream> = match &self.tls {
            None => Box::new(plain),
            Some(config) => {
                let (host, _) = self.address.rsplit_once(':').context("host:port")?;
                let name = ServerName::try_from(host.to_owned())?;
                Box::new(StreamOwned::new(ClientConnection::new(config.clone(), name)?, plain))
            }
        };
        let mut head =
            format!("{} {} HTTP/1.1\r\nHost: {}\r\n", self.method, self.path, self.address);
        for (name, value) in self.headers {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
        head.push_str(&format!(
            "Connection: close\r\nContent-Length: {}\r\n\r\n{}",
            self.body.len(),
            self.body
        ));
        stream.write_all(head.as_bytes())?;
        stream.flush()?;
        HttpResponse::read(BufReader::new(stream), self.method != "HEAD")
    }
}

impl HttpResponse {
    fn read(mut stream: impl BufRead + 'static, has_body: bool) -> Result<Self> {
        let mut line = String::new();
        stream.read_line(&mut line)?;
        let status = line.split(' ').nth(1).and_then(|status| status.trim().parse().ok());
        let Some(status) = status else { bail!("{line:?} is not an HTTP response") };
        let mut headers = Vec::new();
        loop {
            let mut line = String::new();
            ensure!(stream.read_line(&mut line)? > 0, "the connection ends within the headers");
            let Some((name, value)) = line.trim_end().split_once(':') else { break };
            headers.push((name.to_ascii_lowercase(), value.trim().to_owned()));
        }
        let mut response = Self { status, headers, body: Box::new(io::empty()) };
        let framing = (response.header("transfer-encoding"), response.header("content-length"));
        response.body = match framing {
            _ if !has_body => Box::new(stream),
            (Some("chunked"), _) => {
                let chunks = ChunkedReader { chunk: SizedReader(stream.take(0)), has_ended: false };
                Box::new(BufReader::new(chunks))
            }
            (_, Some(length)) => {
                Box::new(BufReader::new(SizedReader(stream.take(length.parse()?))))
            }
            _ => Box::new(stream),
        };
        Ok(response)
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// Reads the next line of a streamed body. Returns an empty string at its end.
    pub fn line(&mut self) -> Result<String> {
        let mut line = String::new();
        self.body.read_line(&mut line)?;
        Ok(line)
    }

    /// Reads the rest of the body as text.
    pub fn text(&mut self) -> Result<String> {
        Ok(String::from_utf8(self.bytes()?)?)
    }

    /// Reads the rest of the body as bytes.
    ///
    /// # Errors
    /// If the connection ends before the body.
    pub fn bytes(&mut self) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        match self.body.read_to_end(&mut bytes) {
            // Accept a connection that the server has closed without the TLS message
            // `close_notify`.
            Err(error) if error.kind() != ErrorKind::UnexpectedEof => Err(error.into()),
            _ => Ok(bytes),
        }
    }
}

fn truncated_body() -> io::Error {
    io::Error::other("the connection ends within the body")
}

/// Replaces the error of TLS for a connection that has ended.
fn or_truncated(error: io::Error) -> io::Error {
    if error.kind() == ErrorKind::UnexpectedEof { truncated_body() } else { error }
}

/// Reads a body or a chunk whose size is known.
struct SizedReader<R>(io::Take<R>);

impl<R: Read> Read for SizedReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.0.read(buffer).map_err(or_truncated)? {
            0 if self.0.limit() > 0 && !buffer.is_empty() => Err(truncated_body()),
            read => Ok(read),
        }
    }
}

/// Decodes a chunked body.
struct ChunkedReader<R> {
    chunk: SizedReader<R>,
    has_ended: bool,
}

impl<R: BufRead> ChunkedReader<R> {
    /// Reads the size of the next chunk, after the line break that ends the last one.
    fn read_size(&mut self) -> io::Result<u64> {
        let mut line = String::new();
        while line.trim().is_empty() {
            if self.chunk.0.get_mut().read_line(&mut line).map_err(or_truncated)? == 0 {
                return Err(truncated_body());
            }
        }
        u64::from_str_radix(line.trim(), 16).map_err(io::Error::other)
    }
}

impl<R: BufRead> Read for ChunkedReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.chunk.0.limit() == 0 && !self.has_ended {
            let size = self.read_size()?;
            self.chunk.0.set_limit(size);
            self.has_ended = size == 0;
        }
        self.chunk.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn body_of(header: &str, body: &str) -> Result<String> {
        let response = format!("HTTP/1.1 200 OK\r\n{header}\r\n\r\n{body}");
        HttpResponse::read(io::Cursor::new(response), true)?.text()
    }

    #[test]
    fn a_truncated_body_is_an_error() {
        let chunked = ("Transfer-Encoding: chunked", "2\r\nab\r\n1\r\nc\r\n0");
        for (header, body) in [chunked, ("Content-Length: 3", "abc")] {
            assert_eq!(body_of(header, body).unwrap(), "abc");
            for length in 0..body.len() {
                assert!(body_of(header, &body[..length]).is_err(), "{header}, {length} bytes");
            }
        }
    }
}
