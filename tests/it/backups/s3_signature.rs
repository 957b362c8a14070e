//! Verifies presigned requests by the rules of AWS Signature Version 4. It shares no code with the crate
//! that signs kvd's requests.

use std::collections::BTreeMap;

use base::text::{Zone, format_time};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use ring::{digest, hmac};

/// The placeholder key from the examples in AWS's documentation.
pub(super) const KEY_ID: &str = "AKIAIOSFODNN7EXAMPLE";
pub(super) const SECRET: &str = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const LIFETIME_SECONDS_MAX: i64 = 7 * 24 * 3600;
const SKEW_SECONDS_MAX: i64 = 15 * 60;
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The status and the code of an error.
type Refusal = (u16, &'static str);

const MALFORMED: Refusal = (400, "AuthorizationQueryParametersError");
const UNKNOWN_KEY: Refusal = (403, "InvalidAccessKeyId");
const DENIED: Refusal = (403, "AccessDenied");
const MISMATCH: Refusal = (403, "SignatureDoesNotMatch");

/// The path and the query are in their canonical encoding, and the names of headers in lower case.
struct Request<'a> {
    method: &'a str,
    path: String,
    query: BTreeMap<String, String>,
    headers: BTreeMap<String, &'a str>,
}

impl<'a> Request<'a> {
    fn parse(head: &'a [String]) -> Self {
        let words: Vec<&str> = head[0].split(' ').collect();
        let (path, query) = words[1].split_once('?').unwrap_or((words[1], ""));
        let query = query.replace('+', " ");
        let parameters = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        let headers = head[1..].iter().filter_map(|line| line.split_once(':'));
        Self {
            method: words[0],
            path: path.split('/').map(reencode).collect::<Vec<_>>().join("/"),
            query: parameters.map(|(name, value)| (reencode(name), reencode(value))).collect(),
            headers: headers.map(|(name, value)| (name.to_lowercase(), value.trim())).collect(),
        }
    }

    fn parameter(&self, name: &str) -> Result<String, Refusal> {
        self.query.get(name).map(|value| decode(value)).ok_or(MALFORMED)
    }

    fn canonical(&self) -> Result<String, Refusal> {
        let signed = self.parameter("X-Amz-SignedHeaders")?;
        let mut signed: Vec<&str> = signed.split(';').collect();
        signed.sort_unstable();
        for name in self.headers.keys() {
            let is_required = name == "host" || name == "content-md5" || name.starts_with("x-amz-");
            require(!is_required || signed.contains(&name.as_str()), DENIED)?;
        }

        let covered = self.query.iter().filter(|(name, _)| *name != "X-Amz-Signature");
        let query: Vec<String> = covered.map(|(name, value)| format!("{name}={value}")).collect();
        let mut lines = vec![self.method.to_owned(), self.path.clone(), query.join("&")];
        for name in &signed {
            lines.push(format!("{name}:{}", self.headers.get(*name).ok_or(MISMATCH)?));
        }
        lines.extend([String::new(), signed.join(";"), "UNSIGNED-PAYLOAD".to_owned()]);
        Ok(lines.join("\n"))
    }
}

/// `head` has the request line and the headers. `now` is a Unix time in seconds.
pub(super) fn verify(head: &[String], now: i64) -> Result<(), Refusal> {
    let request = Request::parse(head);
    require(request.parameter("X-Amz-Algorithm")? == ALGORITHM, MALFORMED)?;

    let date = request.parameter("X-Amz-Date")?;
    let day = date.get(..8).ok_or(MALFORMED)?;
    let credential = request.parameter("X-Amz-Credential")?;
    let (key_id, scope) = credential.split_once('/').ok_or(MALFORMED)?;
    require(scope == format!("{day}/us-east-1/s3/aws4_request"), MALFORMED)?;
    require(key_id == KEY_ID, UNKNOWN_KEY)?;

    let lifetime: i64 = request.parameter("X-Amz-Expires")?.parse().map_err(|_| MALFORMED)?;
    require((1..=LIFETIME_SECONDS_MAX).contains(&lifetime), MALFORMED)?;
    let valid_dates = timestamp(now - lifetime)..=timestamp(now + SKEW_SECONDS_MAX);
    require(valid_dates.contains(&date), DENIED)?;

    let hash = digest::digest(&digest::SHA256, request.canonical()?.as_bytes());
    let string_to_sign = format!("{ALGORITHM}\n{date}\n{scope}\n{}", hex(hash.as_ref()));
    let root_key = format!("AWS4{SECRET}").into_bytes();
    let signing_key = scope.split('/').fold(root_key, |key, part| sign(&key, part));
    let signature = hex(&sign(&signing_key, &string_to_sign));
    require(request.parameter("X-Amz-Signature")? == signature, MISMATCH)
}

fn require(holds: bool, refusal: Refusal) -> Result<(), Refusal> {
    holds.then_some(()).ok_or(refusal)
}

fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

fn reencode(text: &str) -> String {
    utf8_percent_encode(&decode(text), RESERVED).to_string()
}

/// Returns a text like `20130524T000000Z`. Such texts sort by their time.
fn timestamp(seconds: i64) -> String {
    let compact = format_time(seconds * 1000, Zone::Utc).replace(['-', ':'], "");
    format!("{}T{}Z", &compact[..8], &compact[9..15])
}

fn sign(key: &[u8], text: &str) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text.as_bytes()).as_ref().to_vec()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The request and its signature are the test vector that AWS publishes for presigned URLs.
#[test]
fn the_published_example_is_accepted_and_each_change_to_it_is_refused() {
    let example = format!(
        "GET /test.txt?X-Amz-Algorithm={ALGORITHM}\
         &X-Amz-Credential={KEY_ID}%2F20130524%2Fus-east-1%2Fs3%2Faws4_request\
         &X-Amz-Date=20130524T000000Z&X-Amz-Expires=86400&X-Amz-SignedHeaders=host\
         &X-Amz-Signature=aeeed9bbccd4d02ee5c0109b86d86835f995330da4c265957d157751f604d404 HTTP/1.1\n\
         Host: examplebucket.s3.amazonaws.com"
    );
    let signed_at = 1_369_353_600;
    let head = |text: &str| -> Vec<String> { text.lines().map(str::to_owned).collect() };
    assert_eq!(verify(&head(&example), signed_at), Ok(()));
    assert_eq!(verify(&head(&example), signed_at + 86_401), Err(DENIED));
    assert_eq!(verify(&head(&example), signed_at - 3600), Err(DENIED));

    for (from, to, refusal) in [
        ("GET", "DELETE", MISMATCH),
        ("test.txt", "other.txt", MISMATCH),
        ("?", "?uploads&", MISMATCH),
        ("examplebucket", "other", MISMATCH),
        ("=aeee", "=beee", MISMATCH),
        ("Host:", "Content-MD5: x\nHost:", DENIED),
        ("Host:", "X-Amz-Acl: private\nHost:", DENIED),
        (KEY_ID, "other", UNKNOWN_KEY),
        ("us-east-1", "eu-west-1", MALFORMED),
        ("86400", "604801", MALFORMED),
        ("X-Amz-Signature", "other", MALFORMED),
    ] {
        assert_eq!(verify(&head(&example.replace(from, to)), signed_at), Err(refusal), "{to}");
    }
}
