//! A download that survives a broken connection, so that its reader never takes a failure of the network for
//! a damaged object.

use std::io::{self, Read};

use super::{Bucket, with_retries};

pub(super) struct Download {
    bucket: Bucket,
    name: String,
    response: Box<dyn Read>,
    /// Bytes that the reader has received.
    position: u64,
}

impl Download {
    pub(super) fn begin(bucket: Bucket, name: &str) -> anyhow::Result<Self> {
        let response = with_retries(|| bucket.download(name))?;
        Ok(Self { bucket, name: name.to_owned(), response, position: 0 })
    }

    /// Requests the object again and skips to the position, which needs no support for ranges.
    fn read_again(&mut self, buffer: &mut [u8]) -> anyhow::Result<usize> {
        let mut response = self.bucket.download(&self.name)?;
        io::copy(&mut response.by_ref().take(self.position), &mut io::sink())?;
        let bytes = response.read(buffer)?;
        self.response = response;
        Ok(bytes)
    }
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.response.read(buffer).or_else(|_| {
            with_retries(|| self.read_again(buffer)).map_err(|error| {
                io::Error::other(format!(
                    "the download has failed ({error:#}); repeat this command"
                ))
            })
        })?;
        self.position += bytes as u64;
        Ok(bytes)
    }
}
