//! A small HTTP/1 client on a stream that the caller has opened. Time limits are up to the caller, too.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;

use hyper::body::Body as _;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

/// A connection for one request at a time.
pub struct HttpConnection {
    sender: SendRequest<String>,
    body_bytes_max: usize,
}

impl HttpConnection {
    /// Responses with a body of more than `body_bytes_max` will be refused.
    pub async fn open(
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        body_bytes_max: usize,
    ) -> io::Result<Self> {
        let (sender, driver) = handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        // If the connection fails, the request returns the error.
        tokio::spawn(driver);
        Ok(Self { sender, body_bytes_max })
    }

    /// Waits until another request can be sent. Returns false if the connection is closed instead.
    pub async fn is_reusable(&mut self) -> bool {
        self.sender.ready().await.is_ok()
    }

    /// Sends a request, which needs a `Host` header, and reads the whole response.
    pub async fn send(&mut self, request: Request<String>) -> io::Result<Response<Vec<u8>>> {
        let response = self.sender.send_request(request).await.map_err(io::Error::other)?;
        let (head, mut body) = response.into_parts();

        let mut bytes = Vec::new();
        while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
            let data = frame.map_err(io::Error::other)?.into_data().unwrap_or_default();
            if bytes.len() + data.len() > self.body_bytes_max {
                return Err(io::Error::other("the response is too long"));
            }
            bytes.extend_from_slice(&data);
        }
        Ok(Response::from_parts(head, bytes))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    fn fetch(chunks: &str, body_bytes_max: usize) -> io::Result<Vec<u8>> {
        let response = format!("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n{chunks}");
        let (client, mut server) = duplex(1024);
        tokio::runtime::Builder::new_current_thread().build()?.block_on(async {
            tokio::spawn(async move {
                server.read_u8().await?;
                server.write_all(response.as_bytes()).await
            });
            let mut connection = HttpConnection::open(client, body_bytes_max).await?;
            Ok(connection.send(Request::default()).await?.into_body())
        })
    }

    #[test]
    fn a_body_must_be_complete_and_within_the_limit() {
        let chunks = "2\r\nab\r\n2\r\ncd\r\n0\r\n\r\n";
        assert_eq!(fetch(chunks, 4).unwrap(), b"abcd");
        assert_eq!(fetch(chunks, 3).unwrap_err().to_string(), "the response is too long");
        assert!(fetch("2\r\nab\r\n", 4).is_err());
    }
}
