//! Backups in a bucket of S3, or of a server with its API.
//!
//! A backup is a multipart upload, so that memory holds one part, and the object appears whole or not at
//! all. S3 cannot rename objects. So an empty object `NAME.unchecked` exists from before the upload until
//! after the check, and a backup that has one is not listed.

use std::io::{self, BufReader, Read, Write};
use std::time::Duration;

use anyhow::{Context, anyhow};
use http::header::ETAG;
use http::{Request, Response};
use rusty_s3::actions::{CompleteMultipartUploadResponse, CreateMultipartUpload, ListObjectsV2};
use rusty_s3::{Credentials, S3Action, UrlStyle};
use ureq::{Agent, Body};

use super::{Target, credentials};
use crate::backup::content::Content;
use crate::backup::files::{self, BackupFile};
use crate::config::S3Options;
use crate::limits::{S3_ATTEMPTS, S3_PART_BYTES, S3_RETRY_PAUSE};
use crate::net::http_client;

const DEFAULT_REGION: &str = "us-east-1";
/// Time for which the signature of a request is valid.
const SIGNATURE_LIFETIME: Duration = Duration::from_secs(15 * 60);
const UNCHECKED_SUFFIX: &str = ".unchecked";
/// Seconds after which a backup that is still unchecked is one that a stopped member has left.
const UNCHECKED_SECONDS_MAX: i64 = 24 * 3600;
/// Characters of a server's error message that are kept.
const MESSAGE_CHARS_MAX: usize = 200;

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
        let mut action = self.bucket.list_objects_v2(Some(&self.credentials));
        action.with_prefix(self.key(files::NAME_PREFIX));
        // Objects below further slashes are no backups.
        action.with_delimiter("/");
        let mut sizes = Vec::new();
        loop {
            let page = ListObjectsV2::parse_response(&self.text(&action, &[])?).context(NOT_S3)?;
            for object in page.contents {
                // Servers differ in how they encode the prefix, and the slash after it.
                let key = object.key.replace("%2F", "/");
                sizes.push((
                    key.rsplit('/').next().unwrap_or_default().to_owned(),
                    object.size.unwrap_or(0),
                ));
            }
            match page.next_continuation_token {
                Some(token) => action.with_continuation_token(token),
                None => return Ok(sizes),
            }
        }
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// Sends a request, again after a failure of the network or of the server.
    fn send<'a, A: S3Action<'a>>(&self, action: &A, body: &[u8]) -> anyhow::Result<Response<Body>> {
        let mut attempt = 1;
        loop {
            let request = Request::builder()
                .method(A::METHOD.to_str())
                .uri(action.sign(SIGNATURE_LIFETIME).as_str());
            let result = match A::METHOD {
                rusty_s3::Method::Put | rusty_s3::Method::Post => {
                    self.agent.run(request.body(body)?)
                }
                _ => self.agent.run(request.body(())?),
            };
            let (is_transient, error) = match result {
                Ok(response) if response.status().is_success() => return Ok(response),
                Ok(mut response) => {
                    let text = response.body_mut().read_to_string().unwrap_or_default();
                    let status = response.status();
                    let is_throttled = status == http::StatusCode::TOO_MANY_REQUESTS;
                    (
                        status.is_server_error() || is_throttled,
                        response_error(&status.to_string(), &text),
                    )
                }
                Err(error) => {
                    let host = self.bucket.base_url().authority();
                    let reason = http_client::reason(&error);
                    (true, anyhow!("no response from {host}: {reason}; check --backup-s3-endpoint"))
                }
            };
            if !is_transient || attempt == S3_ATTEMPTS {
                return Err(error);
            }
            std::thread::sleep(S3_RETRY_PAUSE * attempt);
            attempt += 1;
        }
    }

    fn text<'a>(&self, action: &impl S3Action<'a>, body: &[u8]) -> anyhow::Result<String> {
        Ok(self.send(action, body)?.body_mut().read_to_string()?)
    }

    /// Returns the size of the new object.
    fn upload(&self, key: &str, content: &mut Content) -> anyhow::Result<u64> {
        let credentials = Some(&self.credentials);
        let created = self.text(&self.bucket.create_multipart_upload(credentials, key), &[])?;
        let created = CreateMultipartUpload::parse_response(&created).context(NOT_S3)?;
        let id = created.upload_id();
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

const NOT_S3: &str = "the response is not one of S3; check --backup-s3-endpoint";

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

/// Converts an error response of S3.
fn response_error(status: &str, xml: &str) -> anyhow::Error {
    let element = |name: &str| {
        let content = xml.split_once(&format!("<{name}>"))?.1.split_once('<')?.0;
        let line = content.chars().filter(|c| !c.is_control()).take(MESSAGE_CHARS_MAX);
        Some(line.collect::<String>())
    };
    let code = element("Code").unwrap_or_else(|| status.to_owned());
    // The error appears in the metrics, and AWS names the account when it denies access.
    let message = element("Message")
        .filter(|_| code != "AccessDenied")
        .map(|text| format!(" ({})", text.trim_end_matches('.')));
    let remedy = match code.as_str() {
        "ExpiredToken"
        | "InvalidToken"
        | "TokenRefreshRequired"
        | "InvalidAccessKeyId"
        | "SignatureDoesNotMatch" => "the access key is wrong or has expired: renew it",
        "AccessDenied" => {
            "permit the access key to list, read, write and delete there, and check the clock"
        }
        "NoSuchBucket" => "check the name of the bucket and --backup-s3-endpoint, or create it",
        "NoSuchKey" => "check the name",
        "RequestTimeTooSkewed" => "set the clock of this machine",
        "PermanentRedirect" | "AuthorizationQueryParametersError" => "check --backup-s3-region",
        _ if code.contains("Quota") || code.contains("Full") || code.contains("Storage") => {
            "free some space there, or keep fewer backups"
        }
        _ => "check the server, --backup-s3-endpoint and --backup-s3-region",
    };
    anyhow!("S3 returned {code}{}; {remedy}", message.unwrap_or_default())
}

impl Target for Bucket {
    fn add(&self, name: &str, _: u64, content: &mut Content) -> anyhow::Result<u64> {
        let marker = format!("{name}{UNCHECKED_SUFFIX}");
        self.send(&self.bucket.put_object(Some(&self.credentials), &self.key(&marker)), &[])?;
        let mut finish = || {
            let bytes = self.upload(&self.key(name), content)?;
            let checked = content.check_copy(&mut self.open(name)?);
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
        let key = self.key(name);
        let response = self.send(&self.bucket.get_object(Some(&self.credentials), &key), &[])?;
        Ok(Box::new(BufReader::new(response.into_body().into_reader())))
    }

    fn remove(&self, name: &str) -> anyhow::Result<()> {
        let key = self.key(name);
        self.send(&self.bucket.delete_object(Some(&self.credentials), &key), &[]).map(drop)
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
        let response = self.bucket.text(&action, action.clone().body().as_bytes())?;
        // S3 may report an error with the status 200.
        CompleteMultipartUploadResponse::parse(&response)
            .map_err(|_| response_error("an unknown response", &response))?;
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

    #[test]
    fn an_error_of_s3_is_one_line_with_a_remedy() {
        let xml = "<Error><Code>ExpiredToken</Code><Message>It is\n too old.</Message></Error>";
        assert_eq!(
            response_error("400 Bad Request", xml).to_string(),
            "S3 returned ExpiredToken (It is too old); the access key is wrong or has expired: renew it"
        );
        let full = response_error("507 Insufficient Storage", "<html>").to_string();
        assert!(
            full.starts_with("S3 returned 507 Insufficient Storage; free some space"),
            "{full}"
        );
    }
}
