//! An ext4 file system in a sparse file, on a loop device with its own counters.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};

const IMAGE_BYTES: u64 = 4 << 30;

/// A mounted image. Dropping it unmounts it, which frees the loop device.
pub struct DiskImage {
    mount: PathBuf,
}

impl DiskImage {
    /// True for root on a machine with loop devices.
    pub fn is_supported() -> bool {
        rustix::process::geteuid().is_root() && Path::new("/dev/loop-control").exists()
    }

    pub fn create(dir: &Path) -> Result<Self> {
        let (file, mount) = (dir.join("disk.img"), dir.join("disk"));
        File::create_new(&file)?.set_len(IMAGE_BYTES)?;
        fs::create_dir(&mount)?;
        // Leaves nothing for the kernel to initialise later, when writes are counted.
        let options = "lazy_itable_init=0,lazy_journal_init=0";
        run(Command::new("mkfs.ext4").args(["-q", "-b", "4096", "-E", options]).arg(&file))?;
        run(Command::new("mount").args(["-t", "ext4", "-o", "loop"]).args([&file, &mount]))?;
        Ok(Self { mount })
    }

    pub fn mount(&self) -> &Path {
        &self.mount
    }

    /// Blocks all writes to the file system until the result is dropped.
    pub fn freeze(&self) -> Result<Freeze> {
        // A process that waits for a frozen disk cannot even be killed. So the thaw is left to a child that
        // survives Ctrl-C: xargs runs its command once its input is closed.
        let mut thaw = Command::new("xargs");
        thaw.args(["fsfreeze", "--unfreeze"])
            .arg(&self.mount)
            .stdin(Stdio::piped())
            .process_group(0);
        let freeze = Freeze { thaw: thaw.spawn().context("start xargs")? };
        run(Command::new("fsfreeze").arg("--freeze").arg(&self.mount))?;
        Ok(freeze)
    }
}

impl Drop for DiskImage {
    fn drop(&mut self) {
        if let Err(error) = run(Command::new("umount").arg("--lazy").arg(&self.mount)) {
            let _ = writeln!(std::io::stderr(), "{error:#}");
        }
    }
}

pub struct Freeze {
    thaw: Child,
}

impl Drop for Freeze {
    fn drop(&mut self) {
        // Waiting closes the child's input.
        let _ = self.thaw.wait();
    }
}

fn run(command: &mut Command) -> Result<()> {
    let name = command.get_program().display().to_string();
    let output =
        command.output().with_context(|| format!("`{name}` does not start; install it"))?;
    ensure!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
