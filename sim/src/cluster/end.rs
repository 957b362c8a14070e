//! The end of a member's process, and its cause as the log states it.

use std::fmt;

use harness::EXIT_PERMANENT;
use os::{Exit, Process};

use super::{DATA_DIR, Damage};

/// Text of ENOSPC.
const DISK_FULL: &str = "No space left on device";
/// Parts of the log lines that report an error or a panic.
const ERRORS: [&str; 3] = ["kvd: ", " ERROR ", "panicked"];
/// Number of lines at the end of a log in which the cause of an exit stands.
const LAST_LINES: usize = 12;

pub struct End {
    pub exit: Exit,
    /// The last lines of the log, from the first one that reports an error.
    cause: String,
}

impl End {
    pub fn of(process: Process) -> Self {
        let output = process.output();
        let lines: Vec<&str> = output.lines().collect();
        let last = lines[lines.len().saturating_sub(LAST_LINES)..].iter().copied();
        let cause = last.skip_while(|line| !ERRORS.iter().any(|error| line.contains(error)));
        let cause = cause.collect::<Vec<_>>().join(" ");
        Self { exit: process.exit().expect("the process has ended"), cause }
    }

    pub fn cause_contains(&self, text: &str) -> bool {
        self.cause.contains(text)
    }

    pub fn is_permanent(&self) -> bool {
        self.exit == Exit::Code(EXIT_PERMANENT)
    }

    /// True if the member has an empty disk, and another one lists it as started.
    pub fn has_no_data(&self) -> bool {
        self.exit == Exit::Code(1) && self.cause_contains("has already been bootstrapped")
    }

    /// True if the member has noticed that it lacks entries, and leaves its replacement to the next start.
    pub fn precedes_repair(&self) -> bool {
        self.exit == Exit::Code(1) && self.cause_contains("the next start replaces this member")
    }

    /// True after an error that a restart may resolve. sled panics at some errors.
    fn is_temporary(&self) -> bool {
        self.exit == Exit::Code(1) || (self.exit == Exit::Aborted && self.is_in_sled())
    }

    /// True if the log names a source file of sled.
    fn is_in_sled(&self) -> bool {
        self.cause_contains("/sled-")
    }

    pub fn is_caused_by_full_disk(&self) -> bool {
        self.is_temporary() && self.cause_contains(DISK_FULL)
    }

    pub fn is_caused_by(&self, damage: Damage) -> bool {
        let names = |part| self.cause_contains(&format!("{DATA_DIR}/member/{part}"));
        match damage {
            Damage::None => false,
            Damage::Engine => self.is_temporary() && (names("db") || self.is_in_sled()),
            Damage::LostData => {
                self.is_permanent()
                    || self.has_no_data()
                    || self.precedes_repair()
                    || (self.is_temporary() && (names("") || self.is_in_sled()))
            }
        }
    }
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.exit, self.cause)
    }
}
