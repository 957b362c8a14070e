//! Disks of the members: each is an [`Image`], and after a power cut it has only what was flushed
//! to it (`cmd/power_cut.rs` explains why).

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::{OpenOptionsExt as _, symlink};
use std::path::Path;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use harness::machine_faults::FaultyDisk;
use harness::{Cluster, Members, Node};
use rustix::fs::OFlags;
use rustix::process::Signal;
use tempfile::TempDir;

use crate::image::{self, Image};

/// Size of a disk in MiB: enough for a member with small limits, and for etcd's preallocated log.
pub(crate) const IMAGE_MIB: u64 = 384;
/// More than an inode can hold inline.
static PROBE: Aligned = Aligned([7; 8 << 10]);
const PROBES_MAX: usize = 5;
/// Time limit for all threads of a process to stop.
const STOP_WITHIN: Duration = Duration::from_secs(10);

/// Bytes at an address that direct I/O accepts.
#[repr(align(4096))]
struct Aligned([u8; 8 << 10]);

/// Disks of the members, by member index.
#[derive(Debug)]
pub(crate) struct MemberDisks {
    images: Vec<Image>,
    /// Number of power cuts.
    power_cuts: u64,
    // The last field: the images are unmounted before the folder is deleted.
    dir: TempDir,
}

impl MemberDisks {
    /// Creates the disks of a cluster before its members are started.
    pub(crate) fn create_all(cluster: &Cluster) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("kvjepsen-").tempdir()?;
        let mut images = Vec::new();
        for member in cluster.member_indices() {
            let image = Image::create(dir.path(), &format!("disk-{member}-0"), IMAGE_MIB)?;
            fs::create_dir(image.mount().join("data"))?;
            symlink(image.mount().join("data"), cluster.node(member).data_dir())?;
            images.push(image);
        }
        verify_power_cut(&images[0], dir.path())?;
        Ok(Self { images, power_cuts: 0, dir })
    }

    /// Stops the given members, all before the first copy is made, and replaces the disk of each by
    /// a copy of what has reached it. Removes their disk faults from `disk_faults`, which ends
    /// them.
    pub(crate) fn cut_power(
        &mut self,
        cluster: &mut Cluster,
        members: &[usize],
        disk_faults: &mut BTreeMap<usize, FaultyDisk>,
    ) -> Result<()> {
        for member in members {
            // A member that was killed before also loses what the kernel has not written back.
            if cluster.node(*member).pid().is_some() {
                cluster.pause(*member)?;
                wait_stopped(cluster.node(*member))?;
            }
        }
        self.power_cuts += 1;
        for member in members {
            let name = format!("disk-{member}-{}", self.power_cuts);
            self.images[*member].copy_device(&self.dir.path().join(format!("{name}.img")))?;
            kill(cluster, *member, disk_faults.remove(member))?;
            let copy =
                Image::attach(self.dir.path(), &name).context("mounting what the cut left")?;
            let link = cluster.node(*member).data_dir();
            fs::remove_file(&link)?;
            symlink(copy.mount().join("data"), &link)?;
            std::mem::replace(&mut self.images[*member], copy).discard()?;
        }
        Ok(())
    }

    /// Kills all members, and copies their data from the disks to a folder that stays.
    pub(crate) fn preserve_data(&self, cluster: &mut Cluster) -> Result<()> {
        for member in cluster.member_indices() {
            cluster.kill(member)?;
            let link = cluster.node(member).data_dir();
            fs::remove_file(&link)?;
            let data = self.images[member].mount().join("data");
            image::run(Command::new("cp").arg("-a").args([&data, &link]))?;
        }
        Ok(())
    }
}

/// Kills a member with SIGKILL. With a hanging disk it cannot exit before that fault has ended.
pub(crate) fn kill(cluster: &mut Cluster, member: usize, disk: Option<FaultyDisk>) -> Result<()> {
    if disk.is_some() && cluster.node(member).pid().is_some() {
        cluster.node(member).signal(Signal::KILL)?;
    }
    drop(disk);
    cluster.kill(member)
}

/// Checks that a copy of this disk is what a power cut leaves: it has the bytes that were flushed,
/// and lacks those that were only written, even with direct I/O.
pub(crate) fn verify_power_cut(image: &Image, dir: &Path) -> Result<()> {
    for _ in 0..PROBES_MAX {
        if lacks_unflushed(image, dir)? {
            return Ok(());
        }
    }
    bail!("copies of the disk have unflushed data, so a power cut would lose nothing")
}

/// True if a copy lacks what was not flushed. False if another process syncs all disks at that
/// moment.
fn lacks_unflushed(image: &Image, dir: &Path) -> Result<bool> {
    let (flushed, written) = (image.mount().join("flushed"), image.mount().join("written"));
    fs::write(&flushed, PROBE.0)?;
    fs::write(&written, PROBE.0.map(|_| 0))?;
    image.sync()?;
    let direct = OFlags::DIRECT.bits().cast_signed();
    File::options().write(true).custom_flags(direct).open(&written)?.write_all(&PROBE.0)?;
    image.copy_device(&dir.join("proof.img"))?;
    let copy = Image::attach(dir, "proof")?;
    let in_copy = |name: &str| fs::read(copy.mount().join(name)).is_ok_and(|it| it == PROBE.0);
    ensure!(
        in_copy("flushed"),
        "a copy of the disk lacks flushed data, so it does not match a power cut"
    );
    let is_lacking = !in_copy("written");
    copy.discard()?;
    fs::remove_file(flushed)?;
    fs::remove_file(written)?;
    Ok(is_lacking)
}

/// Waits until all threads have stopped. SIGSTOP stops a thread only when it leaves the kernel:
/// until then it might still acknowledge a write that the copy lacks.
pub(crate) fn wait_stopped(node: &Node) -> Result<()> {
    let pid = node.pid().context("the member runs")?;
    let deadline = Instant::now() + STOP_WITHIN;
    loop {
        let mut all = true;
        for task in fs::read_dir(format!("/proc/{pid}/task"))? {
            let stat = fs::read_to_string(task?.path().join("stat")).unwrap_or_default();
            // The state follows the name, which is in parentheses and may contain anything.
            let state = stat.rsplit_once(')').and_then(|(_, rest)| rest.trim().chars().next());
            all &= matches!(state, Some('T' | 't' | 'Z' | 'X') | None);
        }
        if all {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "threads of {pid} do not stop");
        sleep(Duration::from_millis(1));
    }
}
