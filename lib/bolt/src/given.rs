//! Snapshot files as users give them: from a pipe, packed, or by mistake another kind of file.

use std::fs::File;
use std::io::{self, Read, Seek as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use flate2::read::MultiGzDecoder;
use zip::ZipArchive;

use crate::{BoltImage, Error};

/// Size of a snapshot that is unpacked or comes from a pipe: twice the largest recommended quota.
const UNPACKED_BYTES_MAX: u64 = 16 << 30;

const GZIP: &[u8] = b"\x1f\x8b";
const ZSTD: &[u8] = b"\x28\xb5\x2f\xfd";
/// A skippable frame of zstd, with which pzstd begins its output.
const PZSTD: &[u8] = b"\x50\x2a\x4d\x18";
const ZIP: &[u8] = b"PK\x03\x04";

const UNPACK: &str = "is packed in a format other than gzip, zip and zstd; unpack it first";
const DECRYPT: &str =
    "is encrypted with age; decrypt it with age -d -i KEYFILE, or use kvd restore";
const PAGE: &str =
    "is a web page or an error of a server; check the URL and the login, and download it again";
/// Other kinds of files, by the bytes at an offset.
const OTHERS: [(usize, &[u8], &str); 12] = [
    (0, b"age-encryption.org", DECRYPT),
    (0, b"-----BEGIN AGE", DECRYPT),
    (0, b"-----BEGIN PGP", "is encrypted with OpenPGP; decrypt it with gpg -d"),
    (0, b"Salted__", "is encrypted with OpenSSL; decrypt it with openssl enc -d"),
    (257, b"ustar", "is a tar archive; unpack it with tar -xf, and give the snapshot in it"),
    (0, b"\xfd7zXZ", UNPACK),
    (0, b"BZh", UNPACK),
    (0, b"7z\xbc\xaf", UNPACK),
    (0, b"\x04\x22\x4d\x18", UNPACK),
    (0, b"SQLite format 3", "is a database of SQLite; kvutl migrate --from reads that of k3s"),
    (0, b"<", PAGE),
    (0, b"{", PAGE),
];

/// Opens a snapshot that a user has named; `-` is the standard input. One that is packed or comes from a pipe
/// is copied to a temporary file without a name, in `$TMPDIR` or else `/var/tmp`.
///
/// # Errors
/// [`Error::Io`] with the kind of the file and the next step, if it is no whole snapshot.
pub fn open_given(path: &Path) -> Result<File, Error> {
    let refused = |why: &str| Error::io("open", path, io::Error::other(format!("it {why}")));
    let source = if path == Path::new("-") { Path::new("/dev/stdin") } else { path };
    let file = File::open(source).map_err(|error| Error::io("open", path, error))?;
    let file =
        unpacked(file, UNPACKED_BYTES_MAX).map_err(|error| Error::io("open", path, error))?;
    let copy = file.try_clone().map_err(|error| Error::io("open", path, error))?;
    let head = head(&file);
    match BoltImage::from_file(copy, path) {
        Ok(_) => Ok(file),
        Err(Error::Damaged { offset: 0, .. }) if head.is_empty() => {
            Err(refused("is empty; check the command that has made it"))
        }
        Err(Error::Damaged { offset: 0, .. }) => {
            let text = head.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&head).trim_ascii_start();
            let is_kind = |at: usize, magic| {
                if at == 0 { Some(text) } else { head.get(at..) }
                    .is_some_and(|it| it.starts_with(magic))
            };
            let kind = OTHERS.iter().find(|(at, magic, _)| is_kind(*at, magic));
            Err(refused(kind.map_or(
                "is not a snapshot, or its beginning was overwritten; give another file",
                |it| it.2,
            )))
        }
        Err(Error::Damaged { what, .. }) => {
            Err(refused(&format!("is cut off: {what}; copy it again, or use another snapshot")))
        }
        Err(error) => Err(error),
    }
}

fn unpacked(mut file: File, bytes_max: u64) -> io::Result<File> {
    if !file.metadata()?.is_file() && !file.metadata()?.is_dir() {
        file = copy(&mut file, bytes_max)?;
    }
    let unpacked = match head(&file) {
        head if head.starts_with(GZIP) => copy(&mut MultiGzDecoder::new(file), bytes_max),
        head if head.starts_with(ZSTD) || head.starts_with(PZSTD) => {
            copy(&mut zstd::Decoder::new(file)?, bytes_max)
        }
        head if head.starts_with(ZIP) => unzip(file, bytes_max),
        _ => return Ok(file),
    };
    unpacked.map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => {
            io::Error::other("it is cut off; copy it again, or use another snapshot")
        }
        io::ErrorKind::StorageFull | io::ErrorKind::FileTooLarge => error,
        _ => io::Error::other(format!(
            "it cannot be unpacked ({error}); copy it again, or use another snapshot"
        )),
    })
}

/// Takes the largest file: RKE packs the state of its cluster beside the snapshot.
fn unzip(file: File, bytes_max: u64) -> io::Result<File> {
    // The list of its files is at the end.
    let mut archive = ZipArchive::new(file).map_err(|_| io::ErrorKind::UnexpectedEof)?;
    let largest = (0..archive.len())
        .max_by_key(|at| archive.by_index_raw(*at).map_or(0, |entry| entry.size()));
    copy(&mut archive.by_index(largest.unwrap_or(0))?, bytes_max)
}

fn copy(content: &mut impl Read, bytes_max: u64) -> io::Result<File> {
    // /tmp may be in memory.
    let dir = std::env::var_os("TMPDIR").map_or("/var/tmp".into(), PathBuf::from);
    let no_room = |error: io::Error| {
        let why = format!(
            "cannot keep a copy in {} ({error}); set TMPDIR to a directory with room for it",
            dir.display()
        );
        io::Error::new(io::ErrorKind::StorageFull, why)
    };
    let mut file = tempfile::tempfile_in(&dir).map_err(no_room)?;
    let copied = io::copy(&mut content.take(bytes_max + 1), &mut file);
    if copied.map_err(|error| {
        if error.kind() == io::ErrorKind::StorageFull { no_room(error) } else { error }
    })? > bytes_max
    {
        let why = format!(
            "it has more than {} GiB; unpack it into a file, and give that",
            bytes_max >> 30
        );
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, why));
    }
    file.rewind().map(|()| file)
}

fn head(file: &File) -> Vec<u8> {
    let mut head = vec![0; 512];
    let length = file.read_at(&mut head, 0).unwrap_or(0);
    head.truncate(length);
    head
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unpacking_ends_at_the_limit() {
        let packed = || copy(&mut &zstd::encode_all(&[0; 1000][..], 1).unwrap()[..], 1000).unwrap();
        assert_eq!(unpacked(packed(), 1000).unwrap().metadata().unwrap().len(), 1000);
        assert_eq!(unpacked(packed(), 999).unwrap_err().kind(), io::ErrorKind::FileTooLarge);
    }
}
