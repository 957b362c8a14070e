//! The cost of kvctl for large mistakes: its CPU time and memory for some objects, and for ten times as many.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use harness::{Client, Target};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use serde_json::json;

use crate::servers::{ServerOptions, ServerProgram};
use crate::table::{Align, Table};
use crate::{admin, cli, print};

const PODS: [usize; 2] = [3_000, 30_000];
const COMMANDS: [&str; 3] = [
    "kube get pods -A -o yaml",
    "kube undelete namespace shop",
    "undo --prefix /registry/ --to REVISION --dry-run",
];

/// CPU time in seconds, and the largest RSS in megabytes.
type Cost = (f64, f64);

pub(crate) fn run(options: &cli::WithKvctl) -> Result<()> {
    let program = ServerProgram::new(Target::Kvd, &options.kvd, &options.dir)?;
    let measure = |pods| {
        print::progress(&format!("{pods} Pods"));
        program.run(ServerOptions::new(1, false), |servers| {
            costs(&options.kvctl, &servers.url(), pods)
        })
    };
    let (few, many) = (measure(PODS[0])?, measure(PODS[1])?);
    let titles =
        ["CPU, 3,000 Pods", "CPU, 30,000", "ratio", "RSS, 30,000"].map(|it| (it, Align::Right));
    let mut table = Table::new(&[&[("kvctl", Align::Left)][..], &titles].concat());
    for (command, ((few, _), (many, rss))) in COMMANDS.iter().zip(few.into_iter().zip(many)) {
        let ratio = format!("{:.1}x", many / few);
        table.row([
            format!("`{command}`"),
            format!("{few:.2} s"),
            format!("{many:.2} s"),
            ratio,
            format!("{rss:.0} MB"),
        ]);
    }
    print::result(&table.markdown())
}

fn costs(kvctl: &Path, url: &str, pods: usize) -> Result<[Cost; 3]> {
    admin::block_on(fill(url, pods))?;
    let revision = admin::revision(url)?.to_string();
    let cost = |command: &str| cost(kvctl, url, &command.replace("REVISION", &revision));
    let listing = cost(COMMANDS[0])?;
    admin::block_on(async {
        let (key, range_end) = ("/registry/".into(), "/registry0".into());
        let request = DeleteRangeRequest { key, range_end, ..DeleteRangeRequest::default() };
        Ok(Client::connect(url).await?.kv.delete_range(request).await?)
    })?;
    Ok([listing, cost(COMMANDS[1])?, cost(COMMANDS[2])?])
}

/// Stores a namespace with Pods of about 1.8 kB, which a ReplicaSet owns.
async fn fill(url: &str, pods: usize) -> Result<()> {
    let setting = |number| json!({ "name": format!("SETTING_{number}"), "valueFrom": { "configMapKeyRef": { "name": "settings", "key": format!("setting-{number}") } } });
    let container = json!({ "name": "web", "image": "example.org/web:1", "env": (0..16).map(setting).collect::<Vec<_>>() });
    let owner = json!({ "apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web", "uid": "set", "controller": true });
    let pod = |number| {
        let name = format!("web-{number}");
        let metadata =
            json!({ "name": name, "namespace": "shop", "uid": name, "ownerReferences": [owner] });
        (
            format!("pods/shop/{name}"),
            json!({ "apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": { "containers": [container] } }),
        )
    };
    let namespace = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": "shop", "uid": "shop" } });
    let mut puts = (0..pods).map(pod).chain([("namespaces/shop".to_owned(), namespace)]).map(
        |(path, object)| {
            let (key, value) = (format!("/registry/{path}").into(), object.to_string().into());
            RequestOp {
                request: Some(Request::RequestPut(PutRequest {
                    key,
                    value,
                    ..PutRequest::default()
                })),
            }
        },
    );
    let mut client = Client::connect(url).await?;
    loop {
        let success: Vec<_> = puts.by_ref().take(100).collect();
        if success.is_empty() {
            return Ok(());
        }
        client.kv.txn(TxnRequest { success, ..TxnRequest::default() }).await?;
    }
}

fn cost(kvctl: &Path, url: &str, command: &str) -> Result<Cost> {
    let mut timed = Command::new("time");
    timed.arg("--format=%U %S %M").arg(kvctl).args(["--endpoints", url, "--command-timeout=5m"]);
    let output = timed.args(command.split(' ')).stdout(Stdio::null()).output();
    let output = output.context("cannot run GNU time; install the package time")?;
    let printed = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "kvctl {command}: {printed}");
    let figures = printed.lines().last().unwrap_or_default().split(' ').map(str::parse);
    let [user, system, kibibytes] = figures.collect::<Result<Vec<f64>, _>>()?[..] else {
        anyhow::bail!("time has printed {printed}")
    };
    Ok((user + system, kibibytes * 1024.0 / 1e6))
}
