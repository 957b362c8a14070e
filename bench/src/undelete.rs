//! The time that `kvctl kube undelete --apply` takes under a real API server, next to that of `kubectl create`.

use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use harness::Target;
use serde_json::{Value, json};

use crate::control_plane::{self, ControlPlane};
use crate::servers::{ServerOptions, ServerProgram, Servers};
use crate::table::{Align, Table};
use crate::{admin, cli, print};

const OBJECTS: usize = 1000;
const COLLECTION: &str = "/api/v1/namespaces/default/configmaps";

pub(crate) fn run(options: &cli::Undelete) -> Result<()> {
    control_plane::version(&options.kubernetes)?;
    let program = ServerProgram::new(Target::Kvd, &options.programs.kvd, &options.programs.dir)?;
    let [create, undelete] =
        program.run(ServerOptions::new(1, false), |servers| measure(options, servers))?;

    let mut table = Table::new(&[
        ("objects", Align::Left),
        ("`kubectl create`", Align::Right),
        ("`kube undelete --apply`", Align::Right),
        ("ratio", Align::Right),
    ]);
    table.row([
        format!("{OBJECTS} ConfigMaps"),
        format!("{create:.1} s"),
        format!("{undelete:.1} s"),
        format!("{:.1}x", undelete / create),
    ]);
    print::result(&table.markdown())
}

/// Returns the seconds of both commands.
fn measure(options: &cli::Undelete, servers: &Servers<'_>) -> Result<[f64; 2]> {
    let store_flags = control_plane::store_flags(servers.cluster());
    let plane = ControlPlane::without_controllers(&options.kubernetes, store_flags)?;
    let object = |number| {
        let metadata = json!({ "name": format!("settings-{number}") });
        json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": { "a": "x".repeat(1000) } })
    };
    let items: Vec<_> = (0..OBJECTS).map(object).collect();
    plane.write_file(
        "objects.json",
        &json!({ "apiVersion": "v1", "kind": "List", "items": items }).to_string(),
    )?;

    let start = Instant::now();
    plane.kubectl(&["create", "--filename=objects.json"])?;
    let create = start.elapsed();

    let since = admin::revision(&servers.url())? + 1;
    plane.kubectl(&["delete", "--raw", COLLECTION])?;

    let mut kvctl = Command::new(&options.programs.kvctl);
    kvctl.args(["--endpoints", &servers.url(), "--command-timeout=5m", "kube", "undelete"]);
    kvctl.args([
        "--since",
        &since.to_string(),
        "--apply",
        "--yes",
        "--kubectl",
        &plane.kubectl_command(),
    ]);
    let start = Instant::now();
    let output = kvctl.env_clear().output().context("start kvctl")?;
    let undelete = start.elapsed();
    ensure!(output.status.success(), "kvctl: {}", String::from_utf8_lossy(&output.stderr));

    let list: Value = serde_json::from_str(&plane.api().get(COLLECTION)?)?;
    let restored = list["items"].as_array().map_or(0, Vec::len);
    ensure!(restored == OBJECTS, "{restored} of {OBJECTS} objects are back");
    Ok([create, undelete].map(|it| it.as_secs_f64()))
}
