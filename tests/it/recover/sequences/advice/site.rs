//! Three machines with systemd and the package. `tests/guides/mishaps.sh` is the other side.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::PathBuf;
use std::process::{Child, ChildStdout, Stdio};

use serde::de::DeserializeOwned;
use tempfile::TempDir;

use crate::guides::{quoted, shell_with_machines};

pub(super) type Machine = &'static str;
pub(super) const MACHINES: [Machine; 3] = ["pi1", "pi2", "pi3"];

/// Both are on a disk that all machines share.
pub(super) const BACKUPS: &str = "/lan/backups";
pub(super) const FILES: &str = "/lan/files";

pub(super) struct Site {
    shell: Child,
    replies: BufReader<ChildStdout>,
    folder: TempDir,
    files: usize,
}

pub(super) struct Output {
    pub(super) is_success: bool,
    pub(super) text: String,
}

impl Output {
    #[track_caller]
    pub(super) fn expect_success(self) -> String {
        assert!(self.is_success, "{}", self.text);
        self.text
    }

    /// Skips the warnings around the JSON.
    pub(super) fn json<T: DeserializeOwned>(&self) -> Option<T> {
        self.text.lines().find_map(|line| serde_json::from_str(line).ok())
    }
}

impl Site {
    /// Returns `None` if the test is skipped.
    pub(super) fn boot() -> Option<Self> {
        let (mut command, folder) = shell_with_machines("serve_operator")?;
        let mut shell = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let replies = BufReader::new(shell.stdout.take().unwrap());
        Some(Self { shell, replies, folder, files: 0 })
    }

    /// Calls a function of the shell.
    pub(super) fn call(&mut self, function: &str, arguments: &[&str]) -> Output {
        let arguments: Vec<String> = arguments.iter().map(|argument| quoted(argument)).collect();
        write!(self.shell.stdin.as_ref().unwrap(), "{function} {}\0", arguments.join(" ")).unwrap();
        Output { is_success: self.read_field() == "0", text: self.read_field() }
    }

    fn read_field(&mut self) -> String {
        let mut field = Vec::new();
        self.replies.read_until(0, &mut field).unwrap();
        assert_eq!(field.pop(), Some(0), "the shell has ended");
        String::from_utf8_lossy(&field).into_owned()
    }

    pub(super) fn run(&mut self, machine: Machine, command: &str) -> Output {
        self.call("on", &[machine, command])
    }

    /// Returns the machine's data directory as this process sees it.
    pub(super) fn data_dir(&self, machine: Machine) -> PathBuf {
        let folder = self.folder.path().display();
        format!("/proc/{}/root{folder}/lan/shared/cards/{machine}/data", self.shell.id()).into()
    }

    pub(super) fn unused_file(&mut self) -> String {
        self.files += 1;
        format!("{FILES}/{}.db", self.files)
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        // This closes the shell's input, so that it destroys the machines and ends.
        let _ = self.shell.wait();
    }
}
