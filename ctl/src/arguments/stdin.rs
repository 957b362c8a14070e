//! A value that comes from standard input instead of the command line.

use std::io::Read;

use crate::failure::{Exit, Failure};

pub(crate) const USAGE_ERROR: &str =
    "put command needs 1 argument and input from stdin or 2 arguments";

pub(crate) fn read_stdin() -> Result<Vec<u8>, Failure> {
    let mut value = Vec::new();
    std::io::stdin().lock().read_to_end(&mut value).map_err(|error| {
        Failure::new(Exit::BadArguments, format!("cannot read the value from stdin: {error}"))
            .etcdctl(USAGE_ERROR)
    })?;
    Ok(value)
}
