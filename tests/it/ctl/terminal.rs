//! Runs kvctl on a pseudo-terminal, as for an interactive user.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};

pub(crate) struct Terminal {
    child: Child,
    terminal: File,
    /// All output on the screen, including the input.
    screen: String,
}

impl Terminal {
    pub(crate) fn start(mut command: Command) -> Self {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY;
        let master = openpt(flags).unwrap();
        unlockpt(&master).unwrap();
        let slave = File::from(ioctl_tiocgptpeer(&master, flags).unwrap());
        let end = || Stdio::from(slave.try_clone().unwrap());
        let child = command.stdin(end()).stdout(end()).stderr(end()).spawn().unwrap();
        // Only the child has its end open after this, so that reading stops when the child ends.
        drop((command, slave));
        Self { child, terminal: master.into(), screen: String::new() }
    }

    /// Waits until these words are on the screen.
    pub(crate) fn wait_for(&mut self, words: &str) {
        while !self.screen.contains(words) {
            assert!(self.read(), "no {words:?} in\n{}", self.screen);
        }
    }

    pub(crate) fn type_line(&mut self, line: &str) {
        self.terminal.write_all(format!("{line}\n").as_bytes()).unwrap();
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Waits until the process ends. Returns all output on the screen, and the exit status.
    pub(crate) fn end(mut self) -> (String, ExitStatus) {
        while self.read() {}
        let status = self.child.wait().unwrap();
        (std::mem::take(&mut self.screen).replace("\r\n", "\n"), status)
    }

    /// Reads more output. Returns false at the end, where reading fails because the other end is
    /// closed.
    fn read(&mut self) -> bool {
        let mut bytes = [0; 4096];
        let count = self.terminal.read(&mut bytes).unwrap_or(0);
        self.screen.push_str(&String::from_utf8_lossy(&bytes[..count]));
        count > 0
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
