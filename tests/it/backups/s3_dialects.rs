//! Backups to a small S3 server that answers as various real ones do, or fails once.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use super::s3_signature::{self, KEY_ID, SECRET};
use super::*;

/// It has the characters that a signature must encode.
const SESSION_TOKEN: &str = "Fw0G+ZXIv/YXdz==";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    List,
    Begin,
    Part,
    Complete,
    Put,
    Get,
    Delete,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Quirk {
    /// Deleting a missing object returns 404.
    StrictDelete,
    /// Documents have this text before them, and these attributes at the root.
    Document(&'static str, &'static str),
    /// The step is made, and its response has this body.
    Body(Step, &'static str),
    /// Data without a checksum is refused, as with Object Lock.
    NeedsChecksum,
    /// The list has one object in each page.
    ShortPages,
    /// The list is empty, as if it lagged behind.
    LateList,
    /// The next request of this step is refused with a status and a code.
    FailsOnce(Step, u16, &'static str),
    Fails(Step, u16, &'static str),
    /// Each request is refused with this body, in which `URL` stands for the request's own.
    Denies(&'static str),
    /// The next request of this step is made, and the connection ends inside of its response.
    CutOnce(Step),
}

#[derive(Default)]
struct Bucket {
    objects: BTreeMap<String, Vec<u8>>,
    upload: Option<Vec<u8>>,
    quirk: Option<Quirk>,
}

fn error(status: u16, code: &str) -> (u16, Vec<u8>) {
    (status, format!("<Error><Code>{code}</Code></Error>").into())
}

impl Bucket {
    fn document(&self, root: &str, content: &str) -> (u16, Vec<u8>) {
        let (before, attributes) = match self.quirk {
            Some(Quirk::Document(before, attributes)) => (before, attributes),
            _ => ("", "xmlns='http://s3.amazonaws.com/doc/2006-03-01/'"),
        };
        (200, format!("{before}<{root} {attributes}>{content}</{root}>").into())
    }

    fn list(&self, query: &str) -> (u16, Vec<u8>) {
        let token = query.split('&').find_map(|it| it.strip_prefix("continuation-token="));
        let from: usize = token.map_or(0, |token| token.parse().unwrap());
        let count = match self.quirk {
            Some(Quirk::ShortPages) => 1,
            Some(Quirk::LateList) => 0,
            _ => 1000,
        };
        let row = |(key, data): (&String, &Vec<u8>)| {
            format!("<Contents><Key>{key}</Key><Size>{}</Size></Contents>", data.len())
        };
        let rows: String = self.objects.iter().skip(from).take(count).map(row).collect();
        let (next, more) = (from + count, count > 0 && from + count < self.objects.len());
        let token = format!("<NextContinuationToken>{next}</NextContinuationToken>");
        self.document(
            "ListBucketResult",
            &format!("<IsTruncated>{more}</IsTruncated>{token}{rows}"),
        )
    }

    fn make(&mut self, step: Step, key: &str, query: &str, body: Vec<u8>) -> (u16, Vec<u8>) {
        match step {
            Step::List => return self.list(query),
            Step::Begin => {
                return self.document("InitiateMultipartUploadResult", "<UploadId>1</UploadId>");
            }
            Step::Part => self.upload = Some(body),
            Step::Complete => {
                let Some(data) = self.upload.take() else { return error(404, "NoSuchUpload") };
                self.objects.insert(key.to_owned(), data);
                return self.document("CompleteMultipartUploadResult", "<ETag>e</ETag>");
            }
            Step::Put => drop(self.objects.insert(key.to_owned(), body)),
            Step::Get => {
                return self
                    .objects
                    .get(key)
                    .map_or(error(404, "NoSuchKey"), |it| (200, it.clone()));
            }
            Step::Delete => {
                if self.objects.remove(key).is_none() && self.quirk == Some(Quirk::StrictDelete) {
                    return error(404, "NoSuchKey");
                }
            }
        }
        (200, Vec::new())
    }

    fn answer(&mut self, mut stream: &TcpStream) {
        let mut input = BufReader::new(stream);
        let head: Vec<String> =
            input.by_ref().lines().map_while(Result::ok).take_while(|it| !it.is_empty()).collect();
        let length =
            head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        input.read_exact(&mut body).unwrap();
        let [method, path, query, _] = head[0].split([' ', '?']).collect::<Vec<_>>()[..] else {
            panic!("{head:?}")
        };
        let step = match method {
            "GET" if query.contains("list-type=") => Step::List,
            "GET" => Step::Get,
            "POST" if query.contains("uploadId=") => Step::Complete,
            "POST" => Step::Begin,
            "PUT" if query.contains("partNumber=") => Step::Part,
            "PUT" => Step::Put,
            _ => Step::Delete,
        };
        let has_checksum = head.iter().any(|line| line.starts_with("content-md5: "));
        let key = path.trim_start_matches("/backups/");
        let is_now = |quirk: &mut Quirk| matches!(*quirk, Quirk::FailsOnce(at, ..) | Quirk::CutOnce(at) if at == step);
        let once = self.quirk.take_if(is_now);
        let verified = s3_signature::verify(&head, base::text::now_ms() / 1000);
        let refusal = verified.err().map(|(status, code)| Quirk::Fails(step, status, code));
        let (status, mut body) = match refusal.or(once).or(self.quirk) {
            Some(Quirk::Denies(text)) => {
                (403, text.replace("URL", &format!("{path}?{query}")).into())
            }
            Some(Quirk::FailsOnce(at, status, code) | Quirk::Fails(at, status, code))
                if at == step =>
            {
                error(status, code)
            }
            Some(Quirk::NeedsChecksum) if method == "PUT" && !has_checksum => {
                error(400, "InvalidRequest")
            }
            Some(Quirk::Body(at, text)) if at == step => {
                (self.make(step, key, query, body).0, text.into())
            }
            _ => self.make(step, key, query, body),
        };
        let head = format!("etag: \"e\"\r\nconnection: close\r\ncontent-length: {}", body.len());
        if once == Some(Quirk::CutOnce(step)) {
            body.truncate(body.len() / 2);
        }
        let _ = stream
            .write_all(&[format!("HTTP/1.1 {status} S3\r\n{head}\r\n\r\n").into(), body].concat());
    }
}

/// Returns a member that has made its first backup, and its bucket.
async fn start_with_bucket() -> (Cluster, Arc<Mutex<Bucket>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let options = ClusterOptions::new(Target::Kvd, 1)
        .arg("--backup-to=s3://backups/kvd")
        .arg(format!("--backup-s3-endpoint=http://{}", listener.local_addr().unwrap()));
    let bucket = Arc::<Mutex<Bucket>>::default();
    let served = bucket.clone();
    std::thread::spawn(move || {
        listener.incoming().flatten().for_each(|stream| served.lock().unwrap().answer(&stream));
    });
    let mut cluster = Cluster::prepare(options).unwrap();
    let variables = [
        ("AWS_ACCESS_KEY_ID", KEY_ID),
        ("AWS_SECRET_ACCESS_KEY", SECRET),
        ("AWS_SESSION_TOKEN", SESSION_TOKEN),
        ("AWS_REGION", "us-east-1"),
        ("NO_PROXY", "127.0.0.1"),
    ];
    cluster
        .node_mut(0)
        .options_mut()
        .env
        .extend(variables.map(|(name, value)| (name.into(), value.into())));
    cluster.start_all().unwrap();
    let is_made = async || kvctl(&cluster, "backups").contains(".db").then_some(());
    cluster.wait("the first backup", is_made).await.unwrap();
    (cluster, bucket)
}

async fn expect_backups(quirks: &[Quirk]) {
    let (cluster, bucket) = start_with_bucket().await;
    for quirk in quirks {
        bucket.lock().unwrap().quirk = Some(*quirk);
        let (code, output) = kvctl_with_code(&cluster.endpoint(0), "backups now");
        assert_eq!(code, 0, "{quirk:?}: {output}");
        let bucket = bucket.lock().unwrap();
        let key = output.lines().find_map(|line| line.split_once("s3://backups/")).unwrap().1;
        assert!(bucket.objects.contains_key(key), "{quirk:?}: {output}");
        let is_wanted = |key: &String| key.ends_with(".db") || key.contains("kvd-log-");
        assert!(bucket.objects.keys().all(is_wanted), "{quirk:?}");
        let is_left = matches!(bucket.quirk, Some(Quirk::FailsOnce(..) | Quirk::CutOnce(_)));
        assert!(!is_left, "{quirk:?} did not happen");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn servers_that_answer_differently_get_backups() {
    expect_backups(&[
        Quirk::StrictDelete,
        Quirk::NeedsChecksum,
        Quirk::Document("", ""),
        Quirk::Document(
            " \n<?xml version='1.0'?>\n",
            "xmlns='http://doc.s3.amazonaws.com/2006-03-01'",
        ),
        Quirk::Body(
            Step::Begin,
            "<InitiateMultipartUpload><UploadId>1</UploadId></InitiateMultipartUpload>",
        ),
        Quirk::Body(Step::Complete, "<CompleteMultipartUploadResult/>"),
        Quirk::Body(Step::Complete, ""),
        Quirk::ShortPages,
        Quirk::LateList,
        Quirk::FailsOnce(Step::List, 404, "NoSuchKey"),
    ])
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_backup_survives_one_passing_error() {
    expect_backups(&[
        Quirk::FailsOnce(Step::Complete, 200, "InternalError"),
        Quirk::FailsOnce(Step::Part, 400, "RequestTimeout"),
        Quirk::FailsOnce(Step::Put, 409, "OperationAborted"),
        Quirk::FailsOnce(Step::Begin, 408, ""),
        Quirk::FailsOnce(Step::Get, 503, "SlowDown"),
        Quirk::CutOnce(Step::List),
        Quirk::CutOnce(Step::Complete),
        Quirk::CutOnce(Step::Get),
    ])
    .await;
}

#[tokio::test]
async fn a_lasting_error_fails_the_backup_and_leaves_the_older_one() {
    let (cluster, bucket) = start_with_bucket().await;
    // Pieces of the WAL are archived meanwhile, on a schedule of their own.
    let backups = || {
        let mut objects = bucket.lock().unwrap().objects.clone();
        objects.retain(|key, _| !key.contains("-from-"));
        objects
    };
    let before = backups();
    for (quirk, reason) in [
        (Quirk::Fails(Step::Complete, 200, "InternalError"), "S3 returned InternalError"),
        (Quirk::Fails(Step::Complete, 404, "NoSuchUpload"), "S3 does not return the backup"),
        (Quirk::Fails(Step::Delete, 404, "NoSuchBucket"), "check the name of the bucket"),
        (Quirk::Fails(Step::Delete, 403, "AccessDenied"), "permit the access key"),
        (Quirk::Body(Step::List, "<html>It works</html>"), "the response is not one of S3"),
        (Quirk::Body(Step::Get, "other"), "the copy has other data"),
        (
            Quirk::Body(
                Step::List,
                "<ListBucketResult><NextContinuationToken>0</NextContinuationToken></ListBucketResult>",
            ),
            "the same part of the list again",
        ),
    ] {
        bucket.lock().unwrap().quirk = Some(quirk);
        let (code, output) = kvctl_with_code(&cluster.endpoint(0), "backups now");
        assert!(code == 1 && output.contains(reason), "{quirk:?}: {output}");
        let after = backups();
        assert!(after == before, "{quirk:?}: {:?} became {:?}", before.keys(), after.keys());
    }
}

#[tokio::test]
async fn a_wrong_secret_is_refused() {
    let (mut cluster, _) = start_with_bucket().await;
    cluster.stop(0).unwrap();
    cluster
        .node_mut(0)
        .options_mut()
        .env
        .extend([("AWS_SECRET_ACCESS_KEY".into(), "wrong".into())]);
    cluster.start_again(0).unwrap();

    let (code, output) = kvctl_with_code(&cluster.endpoint(0), "backups now");
    assert!(code == 1 && output.contains("SignatureDoesNotMatch"), "{output}");
}

#[tokio::test]
async fn an_error_has_the_reason_of_the_server_and_no_secret() {
    let (cluster, bucket) = start_with_bucket().await;
    let shortened = format!("({})", "é".repeat(300));
    for (body, reason) in [
        (
            "<Error><Code>AccessDenied</Code><Message>Cap\n exceeded.</Message></Error>",
            "AccessDenied (Cap exceeded);",
        ),
        ("<Error><Message>arn:aws:iam::1:user/pi is barred</Message></Error>", "(*** is barred)"),
        ("no route for URL", "403 Forbidden (no route for ***)"),
        (&*format!("bad '{KEY_ID}' {SECRET} {SESSION_TOKEN}").leak(), "(bad *** *** ***)"),
        ("bad Fw0G%2BZXIv%2FYXdz%3D%3D", "(bad ***)"),
        (r#"{"id":7,"message":"over\u001b quota"}"#, r"(over\x1b quota)"),
        ("<html>URL</html>", "403 Forbidden;"),
        (&*"é".repeat(5000).leak(), shortened.as_str()),
    ] {
        bucket.lock().unwrap().quirk = Some(Quirk::Denies(body));
        let (code, output) = kvctl_with_code(&cluster.endpoint(0), "backups now");
        assert!(code == 1 && output.contains(reason), "{reason}: {output}");
    }
}

#[tokio::test]
async fn a_restore_continues_a_download_that_breaks() {
    let (cluster, bucket) = start_with_bucket().await;
    let args = &cluster.node(0).options().args;
    let endpoint = args.iter().find(|it| it.starts_with("--backup-s3-endpoint")).unwrap();
    let dir = tempfile::tempdir().unwrap();
    bucket.lock().unwrap().quirk = Some(Quirk::CutOnce(Step::Get));
    let mut restore = Command::new(workspace_binary("kvd").unwrap());
    restore.args(["restore", "s3://backups/kvd", endpoint, "--output=restored.db"]);
    restore.args(["--foreground", "--address=127.0.0.1", "--data-dir=data"]).current_dir(&dir);
    let output = restore.envs(cluster.node(0).options().env.clone()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(bucket.lock().unwrap().quirk, None, "the download was cut");
}
