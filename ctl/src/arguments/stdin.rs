//! Data that comes from standard input instead of the command line.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read};

use crate::failure::{Exit, Failure};
use crate::print;

pub(crate) const USAGE_ERROR: &str =
    "put command needs 1 argument and input from stdin or 2 arguments";

pub(crate) fn read_stdin() -> Result<Vec<u8>, Failure> {
    if io::stdin().is_terminal() {
        print::kvctl_note("reading the value from standard input; end it with Ctrl-D");
    }
    let mut value = Vec::new();
    io::stdin().lock().read_to_end(&mut value).map_err(|error| {
        Failure::new(Exit::BadArguments, format!("cannot read the value from stdin: {error}"))
            .etcdctl(USAGE_ERROR)
    })?;
    Ok(value)
}

/// Returns standard input as a file, and puts the user's terminal in its place, so that a command can ask questions
/// about piped data.
pub(crate) fn take() -> io::Result<File> {
    let input = rustix::io::dup(io::stdin())?;
    let terminal = io::stderr().is_terminal().then(|| File::open("/dev/tty").ok()).flatten();
    let answers = terminal.map_or_else(|| File::open("/dev/null"), Ok)?;
    rustix::stdio::dup2_stdin(answers)?;
    Ok(input.into())
}
