//! The journal of systemd, by its native protocol: a datagram of `FIELD=value` lines for each entry.
//!
//! The fields are those of etcd. `MESSAGE` is the whole line in the format of `--log-format`, so that programs which read
//! JSON from etcd's journal find it there.

use std::io;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};

use base::text;
use tracing::Level;

pub(super) const SOCKET: &str = "/run/systemd/journal/socket";

/// The journal, and this program's name there.
pub(super) struct Journal {
    /// It is not connected, because a connection breaks when the journal restarts.
    socket: UnixDatagram,
    journal_path: PathBuf,
    /// Name of this program, by which `journalctl -t` finds its entries.
    program: String,
}

impl Journal {
    /// Finds the journal. The error says that there is none.
    pub(super) fn open(socket: &Path) -> Result<Self, String> {
        let found = UnixDatagram::unbound().and_then(|trial| trial.connect(socket));
        let unbound = found.and_then(|()| UnixDatagram::unbound()).map_err(|error| {
            format!(
                "--log-outputs: can't find journal (dial unixgram {}: connect: {}); leave \
                 systemd/journal out, or run kvd as a service of systemd",
                socket.display(),
                text::without_errno(&error)
            )
        })?;
        let program = std::env::args_os().next().unwrap_or_default();
        let program = Path::new(&program).file_name().unwrap_or("kvd".as_ref());
        Ok(Self {
            socket: unbound,
            journal_path: socket.to_owned(),
            program: program.to_string_lossy().into_owned(),
        })
    }

    /// Sends a line that this source file logs as one entry.
    pub(super) fn send(&self, line: &[u8], level: Level, file: &str) -> io::Result<()> {
        let priority = match level {
            Level::ERROR => 3,
            Level::WARN => 4,
            Level::INFO => 6,
            Level::DEBUG | Level::TRACE => 7,
        };
        let mut entry = Vec::with_capacity(line.len() + 64);
        add_field(&mut entry, "PRIORITY", priority.to_string().as_bytes());
        add_field(&mut entry, "SYSLOG_IDENTIFIER", self.program.as_bytes());
        let package = Path::new(file).parent().unwrap_or(Path::new(""));
        add_field(&mut entry, "PACKAGE", package.as_os_str().as_encoded_bytes());
        add_field(&mut entry, "MESSAGE", line.strip_suffix(b"\n").unwrap_or(line));
        self.socket.send_to(&entry, &self.journal_path).map(drop)
    }
}

/// Appends a field. A value with line breaks follows its length.
fn add_field(entry: &mut Vec<u8>, name: &str, value: &[u8]) {
    entry.extend_from_slice(name.as_bytes());
    if value.contains(&b'\n') {
        entry.push(b'\n');
        entry.extend_from_slice(&(value.len() as u64).to_le_bytes());
    } else {
        entry.push(b'=');
    }
    entry.extend_from_slice(value);
    entry.push(b'\n');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn journal_entries_have_a_priority_and_the_line() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        let error = Journal::open(&path).err().unwrap();
        assert!(error.contains("can't find journal"), "{error}");
        let mut journald = UnixDatagram::bind(&path).unwrap();
        let journal = Journal::open(&path).unwrap();
        for restarts in [false, true] {
            if restarts {
                std::fs::remove_file(&path).unwrap();
                journald = UnixDatagram::bind(&path).unwrap();
            }
            journal.send(b"{\"msg\":\"slow\"}\n", Level::WARN, "src/net/tls.rs").unwrap();
            let mut entry = [0; 500];
            let length = journald.recv(&mut entry).unwrap();
            let entry = String::from_utf8_lossy(&entry[..length]).into_owned();
            assert!(entry.starts_with("PRIORITY=4\nSYSLOG_IDENTIFIER="), "{entry}");
            assert!(entry.ends_with("\nPACKAGE=src/net\nMESSAGE={\"msg\":\"slow\"}\n"), "{entry}");
        }
    }

    #[test]
    fn multiline_values_are_prefixed_with_their_length() {
        let mut entry = Vec::new();
        add_field(&mut entry, "MESSAGE", b"a\nb");
        assert_eq!(entry, b"MESSAGE\n\x03\0\0\0\0\0\0\0a\nb\n");
    }
}
