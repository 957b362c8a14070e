//! The time that `kvctl ui` takes for a page, and its memory, as the keys become more.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use harness::http::HttpRequest;
use harness::{Client, Target};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};

use crate::child::ChildGuard;
use crate::measure::Process;
use crate::servers::{ServerOptions, ServerProgram};
use crate::table::{Align, Table};
use crate::{admin, cli, print};

const KEYS: [usize; 2] = [100_000, 1_000_000];
/// Half of the keys are in one directory, and half in a hundred.
const PAGES: [(&str, &str); 6] = [
    ("the top level", "/"),
    ("a hundred directories", "/?prefix=/tree/"),
    ("one large directory", "/?prefix=/flat/"),
    ("a key", "/key?key=/flat/0"),
    ("a search without a match", "/?search=nothing"),
    ("the timeline", "/changes"),
];

pub(crate) fn run(options: &cli::WithKvctl) -> Result<()> {
    let program = ServerProgram::new(Target::Kvd, &options.kvd, &options.dir)?;
    let measure = |keys| {
        print::progress(&format!("{keys} keys"));
        program.run(ServerOptions::new(1, false), |servers| {
            admin::block_on(fill(&servers.url(), keys))?;
            column(&options.kvctl, &servers.url())
        })
    };
    let (few, many) = (measure(KEYS[0])?, measure(KEYS[1])?);
    let mut table = Table::new(&[
        ("kvctl ui", Align::Left),
        ("100,000 keys", Align::Right),
        ("1,000,000", Align::Right),
    ]);
    let titles = PAGES.iter().map(|(title, _)| *title).chain(["peak memory of kvctl"]);
    for (title, (few, many)) in titles.zip(few.into_iter().zip(many)) {
        table.row([title.to_owned(), few, many]);
    }
    print::result(&table.markdown())
}

async fn fill(url: &str, keys: usize) -> Result<()> {
    let put = |number: usize| {
        let key = if number.is_multiple_of(2) {
            format!("/flat/{number}")
        } else {
            format!("/tree/{}/{number}", number / 2 % 100)
        };
        let put = PutRequest { key: key.into(), value: vec![b'x'; 100], ..PutRequest::default() };
        RequestOp { request: Some(Request::RequestPut(put)) }
    };
    let mut client = Client::connect(url).await?;
    for first in (0..keys).step_by(100) {
        client
            .kv
            .txn(TxnRequest {
                success: (first..first + 100).map(put).collect(),
                ..TxnRequest::default()
            })
            .await?;
    }
    Ok(())
}

/// Returns the median of three times for each page, and then the memory.
fn column(kvctl: &Path, url: &str) -> Result<Vec<String>> {
    let mut command = Command::new(kvctl);
    command
        .args(["--endpoints", url, "--command-timeout=1m", "ui", "--port=0"])
        .stdout(Stdio::piped());
    let mut child = ChildGuard(command.spawn()?);
    let mut lines = BufReader::new(child.0.stdout.take().expect("it is a pipe")).lines();
    let line = lines.next().context("kvctl ui has ended")??;
    let (address, query) = line
        .trim_start_matches("Open http://")
        .split_once('/')
        .context("it has printed no link")?;
    let login = HttpRequest::get(address, &format!("/{query}")).send()?;
    let headers = [("cookie", login.header("set-cookie").context("the token was refused")?)];
    let time = |path: &str| {
        let began = Instant::now();
        let mut response =
            HttpRequest { headers: &headers, ..HttpRequest::get(address, path) }.send()?;
        let page = response.text()?;
        ensure!(response.status == 200, "{path}: {page}");
        Ok(began.elapsed())
    };
    let mut cells = Vec::new();
    for (_, path) in PAGES {
        let mut times = [time(path)?, time(path)?, time(path)?];
        times.sort();
        cells.push(format!("{} ms", times[1].as_millis()));
    }
    cells.push(format!("{} MB", Process::new(child.0.id()).memory()?.peak / 1_000_000));
    Ok(cells)
}
