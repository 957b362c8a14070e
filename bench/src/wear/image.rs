//! An ext4 file system in a sparse file, on a loop device with its own counters.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

const IMAGE_BYTES: u64 = 4 << 30;

/// Checks that images can be mounted. Where possible, this starts kvbench again in its own
/// namespaces, so that no mount stays after an interrupted run.
pub(crate) fn check_support() -> Result<()> {
    ensure!(
        rustix::process::geteuid().is_root() && Path::new("/dev/loop-control").exists(),
        "the row wear mounts a disk image; run it as root on a machine with loop devices"
    );
    harness::enter_namespace()
}

/// A mounted image. Dropping it unmounts it, which frees the loop device.
pub(super) struct Image {
    mount: PathBuf,
}

impl Image {
    pub(super) fn create(dir: &Path) -> Result<Self> {
        let (file, mount) = (dir.join("disk.img"), dir.join("disk"));
        File::create_new(&file)?.set_len(IMAGE_BYTES)?;
        fs::create_dir(&mount)?;
        // Leaves nothing for the kernel to initialise later, when writes are counted.
        let options = "lazy_itable_init=0,lazy_journal_init=0";
        run(Command::new("mkfs.ext4").args(["-q", "-b", "4096", "-E", options]).arg(&file))?;
        run(Command::new("mount").args(["-t", "ext4", "-o", "loop"]).args([&file, &mount]))?;
        Ok(Self { mount })
    }

    pub(super) fn mount(&self) -> &Path {
        &self.mount
    }
}

impl Drop for Image {
    fn drop(&mut self) {
        if let Err(error) = run(Command::new("umount").arg("--lazy").arg(&self.mount)) {
            crate::print::progress(&format!("{error:#}"));
        }
    }
}

fn run(command: &mut Command) -> Result<()> {
    let name = command.get_program().display().to_string();
    let output =
        command.output().with_context(|| format!("`{name}` does not start; install it"))?;
    ensure!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
