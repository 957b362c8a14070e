//! Writes small files, such as settings, certificates and markers, in one step.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use anyhow::Context as _;

/// Writes a file so that it has its old or its new content after a power cut.
pub fn replace_file(
    path: &Path,
    content: &(impl AsRef<[u8]> + ?Sized),
    mode: u32,
) -> anyhow::Result<()> {
    let unfinished = path.with_added_extension("tmp");
    let write = || {
        // Its mode would stay.
        let _ = fs::remove_file(&unfinished);
        let mut file =
            fs::File::options().write(true).create_new(true).mode(mode).open(&unfinished)?;
        file.write_all(content.as_ref())?;
        file.sync_all()?;
        fs::rename(&unfinished, path)?;
        let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
        fs::File::open(dir.unwrap_or(Path::new(".")))?.sync_all()
    };
    write().with_context(|| format!("cannot write {}", path.display()))
}
