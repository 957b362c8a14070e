//! The row `wear`: bytes and flushes that reach the disk under an idle Kubernetes control plane.
//!
//! The API server, controller manager and scheduler are the real programs. kvbench sends the
//! requests of three kubelets. The member's data directory is alone on an ext4 image, so that the
//! journal counts and the writes of other processes do not. Its log output is not on the image.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use harness::{Cluster, ClusterOptions, DiskImage};

use crate::admin;
use crate::control_plane::{self, ControlPlane, Nodes};
use crate::measure::{Probe, Process};
use crate::rows::Figures;
use crate::servers::ServerProgram;

const SECONDS_PER_DAY: f64 = 86_400.0;

/// Checks that images can be mounted. Where possible, this starts kvbench again in its own
/// namespaces, so that no mount stays after an interrupted run.
pub(crate) fn check_support() -> Result<()> {
    ensure!(
        DiskImage::is_supported(),
        "the row wear mounts a disk image; run it as root on a machine with loop devices"
    );
    harness::enter_namespace()
}

/// Measures one server. `kubernetes` is the directory with the programs of the control plane.
pub(crate) fn run(
    program: &ServerProgram<'_>,
    kubernetes: &Path,
    tls: bool,
    quick: bool,
) -> Result<Figures> {
    let [settling, measured] = if quick { [10, 20] } else { [60, 300] }.map(Duration::from_secs);
    let dir = tempfile::Builder::new().prefix("kvbench-").tempdir_in(program.parent)?;
    let image = DiskImage::create(dir.path())?;
    let data_dir = image.mount().join("data");
    let mut options =
        ClusterOptions::new(program.target, 1).arg(format!("--data-dir={}", data_dir.display()));
    (options.links, options.client_tls) = (false, tls);
    options.dir = Some(dir.path().to_owned());
    options.args.extend(program.flags.iter().map(|flag| (*flag).to_owned()));
    options.program = Some(program.program.to_owned());
    let store = Cluster::start_with(options)?;
    let mut control_plane = ControlPlane::start(kubernetes, control_plane::store_flags(&store))?;
    let mut nodes = Nodes::register(control_plane.api())?;
    nodes.run(settling)?;

    let (url, pid) =
        (store.node(0).endpoint(), store.node(0).pid().context("the server has ended")?);
    let probe = Probe::new(vec![Process::new(pid)], Some(&data_dir))?;
    let (before, first_revision, start) =
        (probe.counters()?, admin::revision(&url)?, Instant::now());
    nodes.run(measured)?;
    let written = probe.written_since(&before)?.context("/sys/dev/block lacks the loop device")?;
    let seconds = start.elapsed().as_secs_f64();
    let writes = (admin::revision(&url)? - first_revision) as f64;
    control_plane.check_running()?;
    let per_day = SECONDS_PER_DAY / seconds;
    Ok(vec![
        ("day-bytes", written.bytes as f64 * per_day / 1e9),
        ("day-flushes", written.flushes as f64 * per_day),
        ("writes", writes / seconds),
        ("write-bytes", written.bytes as f64 / writes),
        ("cpu", probe.cpu_since(&before)?.as_secs_f64() * 1e6 / seconds),
        ("rss", probe.memory()?.resident as f64 / 1e6),
    ])
}
