//! Reads the responses of S3.
//!
//! Servers differ in namespaces, in the names of root elements, and in the elements that they leave out.
//! So only the elements that kvd needs are read, by their local names.

use std::fmt;

use anyhow::{Context, bail};
use http::StatusCode;
use roxmltree::{Document, Node};

use crate::net::refusal;

pub(super) const NOT_S3: &str = "the response is not one of S3; check --backup-s3-endpoint";

/// A server may send white space before the document, to keep the connection open.
fn parse(xml: &str) -> Option<Document<'_>> {
    Document::parse(xml.trim_start()).ok()
}

fn is_named(node: Node<'_, '_>, name: &str) -> bool {
    node.tag_name().name() == name
}

/// Returns the text of the first element with this name, unless it is empty.
fn text<'a>(within: Node<'a, '_>, name: &str) -> Option<&'a str> {
    let text = within.descendants().find(|node| is_named(*node, name))?.text()?;
    Some(text.trim()).filter(|text| !text.is_empty())
}

/// Returns the ID of a multipart upload that has begun.
pub(super) fn upload_id(xml: &str) -> anyhow::Result<String> {
    let document = parse(xml).context(NOT_S3)?;
    Ok(text(document.root(), "UploadId").context(NOT_S3)?.to_owned())
}

/// A part of the list of objects.
#[derive(Debug, PartialEq)]
pub(super) struct Page {
    /// The key of each object, and its size.
    pub(super) objects: Vec<(String, u64)>,
    /// `None` on the last page.
    pub(super) next_token: Option<String>,
}

impl Page {
    pub(super) fn parse(xml: &str) -> anyhow::Result<Page> {
        let document = parse(xml).context(NOT_S3)?;
        let root = document.root_element();
        let is_list = |name: &&str| root.tag_name().name().starts_with(name);
        ["ListBucket", "ListObjects"].into_iter().find(is_list).context(NOT_S3)?;
        let object = |node| {
            // Servers differ in whether they encode the slashes.
            let key = text(node, "Key")?.replace("%2F", "/").replace("%2f", "/");
            let size = text(node, "Size").and_then(|size| size.parse().ok());
            Some((key, size.unwrap_or(0)))
        };
        let contents = root.children().filter(|node| is_named(*node, "Contents"));
        let is_truncated = text(root, "IsTruncated").map(|it| it.eq_ignore_ascii_case("true"));
        let next_token = match (is_truncated, text(root, "NextContinuationToken")) {
            (Some(false), _) => None,
            (Some(true), None) => bail!(
                "S3 returned a part of the list, and no token for the rest; use a server that \
                 supports ListObjectsV2"
            ),
            (_, token) => token.map(str::to_owned),
        };
        Ok(Page { objects: contents.filter_map(object).collect(), next_token })
    }
}

/// An error that the server has returned.
#[derive(Debug)]
pub(super) struct S3Error {
    status: StatusCode,
    code: Option<String>,
    message: Option<String>,
}

impl S3Error {
    /// Returns the error of a response, if it has one. S3 also reports errors with the status 200.
    pub(super) fn of(status: StatusCode, body: &str, secrets: &[&str]) -> Option<S3Error> {
        let document = parse(body);
        let root = document.as_ref().map(Document::root_element);
        let element = |name| text(root?, name);
        let is_error = !status.is_success() || root.is_some_and(|root| is_named(root, "Error"));
        is_error.then(|| S3Error {
            status,
            code: element("Code").and_then(|code| refusal::reason(code, &[])),
            // A proxy in front of the server may answer in plain text.
            message: refusal::reason(element("Message").unwrap_or(body), secrets),
        })
    }

    /// True if the same request may succeed a moment later.
    pub(super) fn is_transient(&self) -> bool {
        let codes = ["RequestTimeout", "IncompleteBody", "OperationAborted", "SlowDown"];
        self.status.is_server_error()
            || self.status.is_success()
            || [StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_MANY_REQUESTS].contains(&self.status)
            || self.code.as_deref().is_some_and(|code| codes.contains(&code))
    }

    /// True if the object or the upload does not exist, while the bucket may.
    pub(super) fn is_missing(&self) -> bool {
        self.status == StatusCode::NOT_FOUND && self.code.as_deref() != Some("NoSuchBucket")
    }

    /// True if the server says in so many words that there is no such key.
    pub(super) fn is_no_such_key(&self) -> bool {
        self.code.as_deref() == Some("NoSuchKey")
    }
}

impl std::error::Error for S3Error {}

impl fmt::Display for S3Error {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let code = self.code.clone().unwrap_or_else(|| self.status.to_string());
        write!(out, "S3 returned {code}")?;
        if let Some(message) = &self.message {
            write!(out, " ({message})")?;
        }
        write!(out, "; {}", remedy(&code))
    }
}

fn remedy(code: &str) -> &'static str {
    match code {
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
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_of_s3_is_one_line_with_a_remedy() {
        let xml = "<Error><Code>ExpiredToken</Code><Message>It is\n too old.</Message></Error>";
        assert_eq!(
            S3Error::of(StatusCode::BAD_REQUEST, xml, &[]).unwrap().to_string(),
            "S3 returned ExpiredToken (It is too old); the access key is wrong or has expired: renew it"
        );
        let full =
            S3Error::of(StatusCode::INSUFFICIENT_STORAGE, "<html>", &[]).unwrap().to_string();
        assert!(
            full.starts_with("S3 returned 507 Insufficient Storage; free some space"),
            "{full}"
        );
    }

    #[test]
    fn the_id_of_an_upload_is_found_in_each_dialect() {
        for xml in [
            "<InitiateMultipartUpload><UploadId>a&amp;1</UploadId></InitiateMultipartUpload>",
            "\n <?xml version='1.0'?><R xmlns='urn:other'><UploadId>\na&#38;1\n</UploadId></R>",
            "\u{feff}<s3:R xmlns:s3='urn:s3'><s3:UploadId><![CDATA[a&1]]></s3:UploadId></s3:R>",
        ] {
            assert_eq!(upload_id(xml).unwrap(), "a&1", "{xml}");
        }
        for xml in ["", "<html></html>", "<R><UploadId/></R>", "<R><UploadId>1</UploadId>"] {
            assert_eq!(upload_id(xml).unwrap_err().to_string(), NOT_S3, "{xml}");
        }
    }

    #[test]
    fn a_list_goes_on_only_with_a_token() {
        let page =
            |inner: &str| Page::parse(&format!("<ListBucketResult>{inner}</ListBucketResult>"));
        let next = |is_truncated: &str, token: &str| {
            let token = format!("<NextContinuationToken>{token}</NextContinuationToken>");
            page(&format!("<IsTruncated>{is_truncated}</IsTruncated>{token}"))
                .map(|it| it.next_token)
        };
        assert_eq!(
            [next("false", "t"), next("False", ""), next("", "")].map(Result::unwrap),
            [None, None, None]
        );
        assert_eq!([next("true", "t"), next("", "t")].map(|it| it.unwrap().unwrap()), ["t", "t"]);
        assert!(next("true", "").is_err());
        let keys = "<Contents><Size>7</Size><Key>p/a</Key></Contents><Contents><Key>p%2fb</Key></Contents>";
        assert_eq!(page(keys).unwrap().objects, [("p/a".into(), 7), ("p/b".into(), 0)]);
        for other in ["<html></html>", "<ListAllMyBucketsResult/>"] {
            assert_eq!(Page::parse(other).unwrap_err().to_string(), NOT_S3);
        }
    }
}
