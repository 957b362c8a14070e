//! Small ext4 file system in a file, behind a loop device: a disk that a test can copy, fill and
//! count the writes of.
//!
//! The disk has a volatile write cache, as an SD card may have. It is made of two loop devices:
//! ```text
//! ext4 -> upper device -> page cache of the lower device -> lower device -> image file
//! ```
//! A write reaches the file when the upper device is flushed, or when the kernel writes the cache back.
//! With one device, a direct write would be in the file at once, and a missing sync would lose nothing.

use std::fs::{self, File, OpenOptions};
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use harness::enter_namespace;

use crate::scratch;

/// Maximum number of copies in a row that fail because the device is written to.
const ATTEMPTS_MAX: u32 = 200;
const SECTOR_BYTES: u64 = 512;

/// A mounted image. Dropping it unmounts it and frees the device; the file stays.
#[derive(Debug)]
pub(crate) struct Image {
    file: PathBuf,
    mount: PathBuf,
    upper: LoopDevice,
    lower: LoopDevice,
}

/// The path of a loop device.
#[derive(Debug)]
struct LoopDevice(String);

/// Counters of a block device since its creation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DeviceCounters {
    pub(crate) writes: u64,
    pub(crate) bytes_written: u64,
    in_flight: u64,
}

/// Checks that images can be mounted, and hides the mounts from other processes: it may start this
/// program again, in namespaces of its own.
///
/// # Errors
/// If something is missing, with a message for the user of the command.
pub(crate) fn check_support() -> Result<()> {
    enter_namespace()?;
    scratch::open();
    ensure!(
        rustix::process::geteuid().is_root(),
        "this command mounts disk images: it must run as root"
    );
    ensure!(
        Path::new("/dev/loop-control").exists(),
        "this command mounts disk images: there are no loop devices here (/dev/loop-control); \
         load the module `loop`, or run on a machine or in a container that has it"
    );
    for program in ["mkfs.ext4", "losetup", "mount", "umount"] {
        let found = Command::new(program).arg("-V").output();
        ensure!(found.is_ok(), "this command mounts disk images: there is no `{program}` here");
    }
    Ok(())
}

impl LoopDevice {
    fn attach(file: &Path) -> Result<Self> {
        let path = run(Command::new("losetup").args(["--find", "--show"]).arg(file))?;
        Ok(Self(path.trim().to_owned()))
    }

    /// Frees the device when its last user closes it, or at once if it has none.
    fn free_after_use(&self) -> Result<()> {
        run(Command::new("losetup").args(["--detach", &self.0])).map(drop)
    }

    fn counters(&self) -> Result<DeviceCounters> {
        let path = format!("/sys/block/{}/stat", self.0.trim_start_matches("/dev/"));
        let stat = fs::read_to_string(&path).with_context(|| format!("read {path}"))?;
        let numbers: Vec<u64> = stat.split_whitespace().map_while(|n| n.parse().ok()).collect();
        ensure!(numbers.len() > 8, "{path} has {} numbers", numbers.len());
        let bytes_written = numbers[6] * SECTOR_BYTES;
        Ok(DeviceCounters { writes: numbers[4], bytes_written, in_flight: numbers[8] })
    }
}

impl Image {
    /// Creates an empty file system and mounts it at `<dir>/<name>`.
    pub(crate) fn create(dir: &Path, name: &str, mib: u64) -> Result<Self> {
        let file = dir.join(format!("{name}.img"));
        File::create_new(&file)?.set_len(mib << 20)?;
        // Leaves nothing for the kernel to initialise later, when writes are counted.
        let options = "lazy_itable_init=0,lazy_journal_init=0";
        run(Command::new("mkfs.ext4").args(["-q", "-F", "-m", "0", "-E", options]).arg(&file))?;
        Self::attach(dir, name)
    }

    /// Mounts `<dir>/<name>.img` at `<dir>/<name>`.
    pub(crate) fn attach(dir: &Path, name: &str) -> Result<Self> {
        let (file, mount) = (dir.join(format!("{name}.img")), dir.join(name));
        fs::create_dir_all(&mount)?;
        let lower = LoopDevice::attach(&file)?;
        let upper = LoopDevice::attach(Path::new(&lower.0));
        lower.free_after_use()?;
        let upper = upper?;
        let mounted = run(Command::new("mount").args(["-t", "ext4", &upper.0]).arg(&mount));
        upper.free_after_use()?;
        mounted?;
        Ok(Self { file, mount, upper, lower })
    }

    pub(crate) fn mount(&self) -> &Path {
        &self.mount
    }

    /// Returns the counters of the device. Writes that are only in the page cache do not count.
    pub(crate) fn counters(&self) -> Result<DeviceCounters> {
        self.upper.counters()
    }

    /// Writes all that the file system has cached to the device.
    pub(crate) fn sync(&self) -> Result<()> {
        Ok(rustix::fs::syncfs(File::open(&self.mount)?)?)
    }

    /// Returns the number of bytes that a program can still write.
    pub(crate) fn free_bytes(&self) -> Result<u64> {
        let stat = rustix::fs::statvfs(&self.mount)?;
        Ok(stat.f_bavail * stat.f_frsize)
    }

    /// Copies what a power cut leaves at one moment to `to`, without a sync of the file system.
    /// Starts again if the file was written to meanwhile, which ends soon if only the kernel
    /// writes. Returns the number of attempts.
    pub(crate) fn copy_device(&self, to: &Path) -> Result<u32> {
        for attempt in 1..=ATTEMPTS_MAX {
            let before = self.lower.counters()?;
            copy_sparse(&self.file, to)?;
            if before.in_flight == 0 && self.lower.counters()? == before {
                return Ok(attempt);
            }
        }
        bail!("{} changes constantly, so it cannot be copied", self.file.display())
    }

    /// Unmounts the image and deletes its file.
    pub(crate) fn discard(self) -> Result<()> {
        let file = self.file.clone();
        run(Command::new("umount").arg(&self.mount))?;
        fs::remove_file(file)?;
        Ok(())
    }
}

impl Drop for Image {
    fn drop(&mut self) {
        // It may be unmounted already. If not, it is unmounted lazily, as an exiting process may
        // still use it.
        let is_mounted = fs::read_to_string("/proc/self/mounts")
            .is_ok_and(|mounts| mounts.contains(&*self.mount.to_string_lossy()));
        if is_mounted {
            let _ = run(Command::new("umount").arg("--lazy").arg(&self.mount));
        }
    }
}

/// File that takes up disk space. Dropping it frees the space.
#[derive(Debug)]
pub(crate) struct Ballast(PathBuf);

impl Ballast {
    /// Fills the file system at `mount` until about `left` bytes are free; 0 is exact.
    pub(crate) fn fill_until(mount: &Path, left: u64) -> Result<Self> {
        let path = mount.join("ballast");
        let file = File::create_new(&path)?;
        let ballast = Self(path);
        let flags = rustix::fs::FallocateFlags::empty();
        let mut size = 0;
        // Allocates smaller and smaller pieces, as the file system needs some blocks for metadata.
        for piece in [16 << 20, 1 << 20, 1 << 16, 1 << 12] {
            loop {
                let stat = rustix::fs::fstatvfs(&file)?;
                if stat.f_bavail * stat.f_frsize < left + piece
                    || rustix::fs::fallocate(&file, flags, size, piece).is_err()
                {
                    break;
                }
                size += piece;
            }
        }
        Ok(ballast)
    }
}

impl Drop for Ballast {
    fn drop(&mut self) {
        // The file may be gone with its file system.
        let _ = fs::remove_file(&self.0);
    }
}

/// Copies a file without its blocks of zeroes. Reads through the page cache, where the loop device
/// keeps what was written to it.
pub(crate) fn copy_sparse(from: &Path, to: &Path) -> Result<()> {
    let mut source = File::open(from)?;
    let target = OpenOptions::new().create(true).write(true).truncate(true).open(to)?;
    target.set_len(source.metadata()?.len())?;
    let mut chunk = vec![0; 1 << 16];
    let zeroes = vec![0; 1 << 16];
    let mut offset = 0;
    loop {
        let count = source.read(&mut chunk)?;
        if count == 0 {
            return Ok(());
        }
        if chunk[..count] != zeroes[..count] {
            target.write_all_at(&chunk[..count], offset)?;
        }
        offset += count as u64;
    }
}

pub(crate) fn run(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("run {command:?}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?}: {}: {}", output.status, stderr.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
