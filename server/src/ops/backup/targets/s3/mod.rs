//! Backups in a bucket of S3, or of a server with its API.
//!
//! A backup is a multipart upload, so that memory holds one part, and the object appears whole or not at
//! all. S3 cannot rename objects. So an empty object `NAME.unchecked` exists from before the upload until
//! after the check, and a backup that has one is not listed.

mod download;
mod response;

use std::collections::BTreeSet;
use std::io::{self, BufReader, Read, Write};
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http::header::ETAG;
use http::{Request, Response};
use md5::{Digest as _, Md5};
use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Credentials, S3Action, UrlStyle};
use ureq::{Agent, Body};

use self::download::Download;
use self::response::{NOT_S3, Page, S3Error};
use super::{Target, credentials};
use crate::config::S3Options;
use crate::net::http_client;
use crate::ops::backup::content::Content;
use crate::ops::backup::files::{self, BackupFile};

/// Bytes of a part of an upload to S3, which are in memory. 10,000 parts limit a backup to 83 GB.
const S3_PART_BYTES: usize = 8 << 20;
/// Attempts of a request to S3, and the pause after the first.
const S3_ATTEMPTS: u32 = 3;
const S3_RETRY_PAUSE: Duration = Duration::from_secs(1);

const DEFAULT_REGION: &str = "us-east-1";
/// Time for which the signature of a request is valid.
const SIGNATURE_LIFETIME: Duration = Duration::from_secs(15 * 60);
const UNCHECKED_SUFFIX: &str = ".unchecked";
/// Seconds after which a backup that is still unchecked is one that a stopped member has left.
const UNCHECKED_SECONDS_MAX: i64 = 24 * 3600;

#[derive(Clone)]
pub struct Bucket {
    agent: Agent,
    bucket: rusty_s3::Bucket,
    credentials: Credentials,
    /// Empty, or it ends with a slash.
    prefix: String,
}

fn variable(names: &[&str]) -> Option<String> {
    names.iter().find_map(|name| std::env::var(name).ok().filter(|value| !value.is_empty()))
}

impl Bucket {
    /// Makes no request.
    pub fn new(name: &str, prefix: &str, options: &S3Options) -> anyhow::Result<Bucket> {
        let credentials = credentials::load(options.credentials_file.as_deref())?;
        let region =
            options.region.clone().or_else(|| variable(&["AWS_REGION", "AWS_DEFAULT_REGION"]));
        let endpoint = options.endpoint.as_ref().map(ToString::to_string);
        let endpoint = endpoint.or_else(|| variable(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]));
        let bucket = locate(name, region.as_deref().unwrap_or(DEFAULT_REGION), endpoint)?;
        let prefix = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
        Ok(Bucket { agent: http_client::agent(), bucket, credentials, prefix })
    }

    /// Checks that the access key may list and delete, and removes what stopped members of this cluster
    /// have left.
    pub fn prepare(&self, cluster_id: u64, now: i64) -> anyhow::Result<()> {
        let is_abandoned = |file: BackupFile| {
            file.cluster_id == cluster_id && now - file.time > UNCHECKED_SECONDS_MAX
        };
        for name in unchecked(&self.objects()?) {
            if BackupFile::parse(&name, 0).is_some_and(is_abandoned) {
                self.remove_unchecked(&name)?;
            }
        }
        self.remove(&format!("{}{UNCHECKED_SUFFIX}", files::NAME_PREFIX))
    }

    fn remove_unchecked(&self, name: &str) -> anyhow::Result<()> {
        self.remove(name)?;
        self.remove(&format!("{name}{UNCHECKED_SUFFIX}"))
    }

    /// Returns the names and sizes of the objects that may be backups.
    fn objects(&self) -> anyhow::Result<Vec<(String, u64)>> {
        let mut action = self.listing(files::NAME_PREFIX);
        action.with_delimiter("/");
        let name = |key: &str| key.rsplit('/').next().unwrap_or_default().to_owned();
        Ok(self.all_pages(action)?.iter().map(|(key, bytes)| (name(key), *bytes)).collect())
    }

    fn listing(&self, prefix: &str) -> ListObjectsV2<'_> {
        let mut action = self.bucket.list_objects_v2(Some(&self.credentials));
        action.with_prefix(self.key(prefix));
        action
    }

    /// Returns the key and the size of each object.
    fn all_pages(&self, mut action: ListObjectsV2<'_>) -> anyhow::Result<Vec<(String, u64)>> {
        let (mut sizes, mut tokens) = (Vec::new(), BTreeSet::new());
        loop {
            let page = match self.send(&action, &[]) {
                Ok(response) => Page::parse(response.body())?,
                // Servers that keep objects in directories say so of a prefix without objects.
                Err(error) if sizes.is_empty() && is(&error, S3Error::is_no_such_key) => {
                    return Ok(sizes);
                }
                Err(error) => return Err(error),
            };
            sizes.extend(page.objects);
            match page.next_token {
                Some(token) if tokens.insert(token.clone()) => {
                    action.with_continuation_token(token)
                }
                Some(_) => bail!("S3 returns the same part of the list again; check the server"),
                None => return Ok(sizes),
            }
        }
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// Sends a request once. The response has a successful status.
    fn request<'a, A: S3Action<'a> + Clone>(
        &self,
        action: &A,
        body: &[u8],
    ) -> anyhow::Result<Response<Body>> {
        let mut action = action.clone();
        let mut request = Request::builder().method(A::METHOD.to_str());
        if matches!(A::METHOD, rusty_s3::Method::Put) {
            // A bucket with Object Lock accepts no data without a checksum, and AWS accepts no
            // checksum that the signature does not cover.
            let checksum = BASE64_STANDARD.encode(Md5::digest(body));
            request = request.header("content-md5", &checksum);
            action.headers_mut().insert("content-md5", checksum);
        }
        let request = request.uri(action.sign(SIGNATURE_LIFETIME).as_str());

        let result = match A::METHOD {
            rusty_s3::Method::Put | rusty_s3::Method::Post => self.agent.run(request.body(body)?),
            _ => self.agent.run(request.body(())?),
        };
        let mut response = result.map_err(|error| self.no_response(&error))?;
        let status = response.status();
        let text = match status.is_success() {
            true => String::new(),
            false => response.body_mut().read_to_string().unwrap_or_default(),
        };
        S3Error::of(status, &text, &self.secrets()).map_or(Ok(response), |error| Err(error.into()))
    }

    fn secrets(&self) -> [&str; 3] {
        let token = self.credentials.token().unwrap_or_default();
        [self.credentials.key(), self.credentials.secret(), token]
    }

    fn no_response(&self, error: &ureq::Error) -> anyhow::Error {
        let (host, reason) = (self.bucket.base_url().authority(), http_client::reason(error));
        anyhow!("no response from {host}: {reason}; check --backup-s3-endpoint")
    }

    /// Sends a request until it succeeds or cannot, and reads the whole response.
    fn send<'a>(
        &self,
        action: &(impl S3Action<'a> + Clone),
        body: &[u8],
    ) -> anyhow::Result<Response<String>> {
        with_retries(|| {
            let (head, mut body) = self.request(action, body)?.into_parts();
            let text = body.read_to_string().map_err(|error| self.no_response(&error))?;
            match S3Error::of(head.status, &text, &self.secrets()) {
                Some(error) => Err(error.into()),
                None => Ok(Response::from_parts(head, text)),
            }
        })
    }

    /// Like [`send`](Self::send), for a request that ends an object or an upload. It is no error if
    /// that is gone: some servers say so for any missing object, and all when the request is repeated
    /// after a lost response.
    fn send_final<'a>(
        &self,
        action: &(impl S3Action<'a> + Clone),
        body: &[u8],
    ) -> anyhow::Result<()> {
        match self.send(action, body) {
            Err(error) if !is(&error, S3Error::is_missing) => Err(error),
            _ => Ok(()),
        }
    }

    /// Begins a download, with one attempt.
    fn download(&self, name: &str) -> anyhow::Result<Box<dyn Read>> {
        let key = self.key(name);
        let response = self.request(&self.bucket.get_object(Some(&self.credentials), &key), &[])?;
        Ok(Box::new(BufReader::new(response.into_body().into_reader())))
    }

    /// Returns the size of the new object.
    fn upload(&self, key: &str, content: &mut Content) -> anyhow::Result<u64> {
        let credentials = Some(&self.credentials);
        let created = self.send(&self.bucket.create_multipart_upload(credentials, key), &[])?;
        let id = &response::upload_id(created.body())?;
        let mut upload =
            Upload { bucket: self, key, id, part: Vec::new(), etags: Vec::new(), bytes: 0 };
        let written = content.write_to(&mut upload).map_err(anyhow::Error::from);
        written.and_then(|()| upload.complete()).inspect_err(|_| {
            // Frees the space of the parts. An error here matters less than the first one.
            let _ = self.send(&self.bucket.abort_multipart_upload(credentials, key, id), &[]);
        })
    }
}

/// Returns the names of the backups that are marked as unchecked.
fn unchecked(objects: &[(String, u64)]) -> Vec<String> {
    objects
        .iter()
        .filter_map(|(name, _)| name.strip_suffix(UNCHECKED_SUFFIX))
        .map(str::to_owned)
        .collect()
}

/// True if the server has returned an error of this kind.
fn is(error: &anyhow::Error, kind: fn(&S3Error) -> bool) -> bool {
    error.downcast_ref().is_some_and(kind)
}

/// Repeats an attempt after a failure of the network, or a transient one of the server.
fn with_retries<T>(mut attempt: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    for number in 1..S3_ATTEMPTS {
        match attempt() {
            Err(error) if error.downcast_ref().is_none_or(S3Error::is_transient) => {
                std::thread::sleep(S3_RETRY_PAUSE * number);
            }
            result => return result,
        }
    }
    attempt()
}

/// Puts the bucket into the host name for AWS, unless AWS's certificate would not be valid for that
/// name. For other servers it is in the path.
fn locate(name: &str, region: &str, endpoint: Option<String>) -> anyhow::Result<rusty_s3::Bucket> {
    let is_in_host = endpoint.is_none() && !name.contains(['.', '_']);
    let style = if is_in_host { UrlStyle::VirtualHost } else { UrlStyle::Path };
    let endpoint = endpoint.unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com"));
    let invalid =
        "the endpoint of S3 is not valid; check --backup-s3-endpoint and --backup-s3-region";
    let endpoint = format!("{}/", endpoint.trim_end_matches('/')).parse().context(invalid)?;
    rusty_s3::Bucket::new(endpoint, style, name.to_owned(), region.to_owned()).context(invalid)
}

impl Target for Bucket {
    fn add(&self, name: &str, _: u64, content: &mut Content) -> anyhow::Result<u64> {
        let marker = format!("{name}{UNCHECKED_SUFFIX}");
        self.send(&self.bucket.put_object(Some(&self.credentials), &self.key(&marker)), &[])?;
        let mut finish = || {
            let bytes = self.upload(&self.key(name), content)?;
            let checked = with_retries(|| content.check_copy(&mut self.download(name)?));
            checked.context("S3 does not return the backup").map(|()| bytes)
        };
        // The object may exist even if the response to its upload was lost.
        let bytes = finish().inspect_err(|_| drop(self.remove_unchecked(name)))?;
        self.remove(&marker).map(|()| bytes)
    }

    fn list(&self) -> anyhow::Result<Vec<BackupFile>> {
        let mut objects = self.objects()?;
        let unchecked = unchecked(&objects);
        objects.retain(|(name, _)| !unchecked.contains(name));
        Ok(files::newest_first(objects))
    }

    fn open(&self, name: &str) -> anyhow::Result<Box<dyn Read>> {
        Ok(Box::new(Download::begin(self.clone(), name)?))
    }

    fn remove(&self, name: &str) -> anyhow::Result<()> {
        let key = self.key(name);
        self.send_final(&self.bucket.delete_object(Some(&self.credentials), &key), &[])
    }

    /// S3 has no folders, only names with slashes.
    fn create_folder(&self, _: &str) -> anyhow::Result<()> {
        Ok(())
    }

    fn put(&self, path: &str, _: u64, content: &[u8]) -> anyhow::Result<()> {
        self.send(&self.bucket.put_object(Some(&self.credentials), &self.key(path)), content)
            .map(drop)
    }

    fn paths(&self, prefix: &str, start: &str) -> anyhow::Result<Vec<String>> {
        let mut action = self.listing(prefix);
        if !start.is_empty() {
            action.with_start_after(self.key(start));
        }
        // The server may have encoded the part of the key before it.
        let path = |(key, _): &(String, u64)| Some(key[key.rfind(prefix)?..].to_owned());
        Ok(self.all_pages(action)?.iter().filter_map(path).collect())
    }
}

/// A multipart upload that has begun.
struct Upload<'a> {
    bucket: &'a Bucket,
    key: &'a str,
    id: &'a str,
    /// Bytes that are not sent yet.
    part: Vec<u8>,
    /// The server's name for each part that was sent.
    etags: Vec<String>,
    bytes: u64,
}

impl Upload<'_> {
    fn send_part(&mut self) -> anyhow::Result<()> {
        let Bucket { bucket, credentials, .. } = self.bucket;
        let number = u16::try_from(self.etags.len() + 1)?;
        let action = bucket.upload_part(Some(credentials), self.key, number, self.id);
        let response = self.bucket.send(&action, &self.part)?;
        let etag = response.headers().get(ETAG).and_then(|etag| etag.to_str().ok());
        self.etags.push(etag.context(NOT_S3)?.to_owned());
        self.bytes += self.part.len() as u64;
        self.part.clear();
        Ok(())
    }

    /// Returns the size of the object.
    fn complete(mut self) -> anyhow::Result<u64> {
        self.send_part()?;
        let Bucket { bucket, credentials, .. } = self.bucket;
        let etags = self.etags.iter().map(String::as_str);
        let action = bucket.complete_multipart_upload(Some(credentials), self.key, self.id, etags);
        // The check of the copy shows whether the object exists.
        self.bucket.send_final(&action, action.clone().body().as_bytes())?;
        Ok(self.bytes)
    }
}

impl Write for Upload<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.part.len() == S3_PART_BYTES {
            self.send_part().map_err(|error| io::Error::other(format!("{error:#}")))?;
        }
        let taken = bytes.len().min(S3_PART_BYTES - self.part.len());
        self.part.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::BufRead as _;
    use std::net::TcpListener;

    use super::*;

    /// Returns a bucket at a server that answers requests without a body with these status codes.
    fn bucket_with_responses(codes: &'static [u16]) -> Bucket {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            for (code, stream) in codes.iter().zip(listener.incoming().flatten()) {
                BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
                let head = "content-length: 0\r\nconnection: close";
                write!(&stream, "HTTP/1.1 {code} Status\r\n{head}\r\n\r\n").unwrap();
            }
        });
        Bucket {
            agent: http_client::agent(),
            bucket: locate("b", DEFAULT_REGION, Some(endpoint)).unwrap(),
            credentials: Credentials::new("key", "secret"),
            prefix: String::new(),
        }
    }

    #[test]
    fn a_request_is_repeated_only_after_a_transient_error() {
        bucket_with_responses(&[429, 503, 200]).remove("name").unwrap();
        for (codes, error) in [(&[403, 200][..], "403"), (&[500, 502, 503, 200], "503")] {
            let text = format!("{:#}", bucket_with_responses(codes).remove("name").unwrap_err());
            assert!(text.contains(&format!("S3 returned {error}")), "{text}");
        }
    }

    #[test]
    fn the_bucket_is_in_the_host_only_at_aws() {
        let url = |name, endpoint: Option<&str>| {
            let bucket = locate(name, "eu-west-1", endpoint.map(str::to_owned)).unwrap();
            bucket.base_url().to_string()
        };
        assert_eq!(url("b", None), "https://b.s3.eu-west-1.amazonaws.com/");
        assert_eq!(url("a.b", None), "https://s3.eu-west-1.amazonaws.com/a.b/");
        assert_eq!(url("b", Some("http://nas:9000/s3")), "http://nas:9000/s3/b/");
    }
}
