//! A `kvctl watch` that runs during a test.

use std::io::{BufRead, BufReader, Lines};
use std::path::Path;
use std::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command, Stdio};

/// A running `kvctl watch`. Dropping it ends the process.
pub(super) struct WatchProcess {
    child: Child,
    /// Input for `-i`.
    pub(super) input: ChildStdin,
    pub(super) stderr: Lines<BufReader<ChildStderr>>,
    events: Lines<BufReader<ChildStdout>>,
}

impl WatchProcess {
    pub(super) fn start(kvctl: &Path, endpoints: &str, words: &[&str]) -> Self {
        let mut child = Command::new(kvctl)
            .arg("watch")
            .args(words)
            .args(["--endpoints", endpoints])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let input = child.stdin.take().unwrap();
        let stderr = BufReader::new(child.stderr.take().unwrap()).lines();
        let events = BufReader::new(child.stdout.take().unwrap()).lines();
        Self { child, input, stderr, events }
    }

    /// Waits for the next event, and returns its three lines.
    pub(super) fn event(&mut self) -> Vec<String> {
        self.events.by_ref().take(3).map(Result::unwrap).collect()
    }
}

impl Drop for WatchProcess {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
