//! Text that users write and read: the encodings of files, the variables of a service, durations,
//! sizes, times, the texts of errors, and the escapes for terminals, logs and shells.

mod encoding;
mod escape;
mod moment;
mod quantity;
mod service_file;
mod value;

use std::error::Error;

pub use encoding::{InvalidUtf16, decode, into_string, read, reader};
pub use escape::{printable, printable_lines, shell_word};
pub use moment::{Period, Zone, format_time, now_ms, parse_time};
pub use quantity::{
    day, duration_error, humanize_bytes, humanize_duration, humanize_measured_duration,
};
pub use service_file::service_variables;
pub use value::{parse_bool, parse_duration, parse_integer, parse_size};

/// Returns the innermost error, which is the actual cause.
pub fn root_cause<'a>(error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause
}

/// Returns the text of an error without the number of the operating system. It begins with a small
/// letter, because it follows a colon.
#[must_use]
pub fn without_errno(error: &dyn Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or(&text);
    let mut chars = text.chars();
    chars.next().map_or_else(String::new, |first| first.to_lowercase().chain(chars).collect())
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn system_errors_are_shown_without_errno() {
        let refused = io::Error::from_raw_os_error(111);
        assert_eq!(without_errno(&refused), "connection refused");
        let outer = io::Error::other(io::Error::other("inner"));
        assert_eq!(root_cause(&outer).to_string(), "inner");
    }
}
