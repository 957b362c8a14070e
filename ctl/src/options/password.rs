//! Prompts for a password on the terminal, without showing it.

use std::io::BufRead;

use base::text;
use rustix::process::{Signal, getpid, kill_process};
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};

use crate::failure::{Exit, Failure};
use crate::{print, program};

pub(crate) fn prompt_password(prompt: &str) -> Result<String, Failure> {
    print::prompt(prompt)?;
    let stdin = std::io::stdin();
    // If stdin is no terminal, there is no echo to switch off and on.
    let Ok(before) = tcgetattr(&stdin) else {
        let mut line = String::new();
        let mut stdin = text::reader(stdin.lock()).map_err(cannot_read)?;
        let count = stdin.read_line(&mut line).map_err(cannot_read)?;
        if program::is_etcdctl() {
            print::prompt("\n")?;
        } else if count == 0 {
            return Err(cannot_read("no input"));
        }
        return Ok(line.trim_end_matches(['\r', '\n']).to_owned());
    };
    let mut without_echo = before.clone();
    // Signals would end kvctl before it can restore the echo, so their keys are read like all
    // others.
    without_echo.local_modes.remove(LocalModes::ECHO | LocalModes::ICANON | LocalModes::ISIG);
    tcsetattr(&stdin, OptionalActions::Flush, &without_echo).map_err(cannot_read)?;
    let typed = read_keys(stdin.lock());
    tcsetattr(&stdin, OptionalActions::Flush, &before).map_err(cannot_read)?;
    print::prompt("\n")?;
    match typed.map_err(cannot_read)? {
        PasswordInput::Line(line) => String::from_utf8(line).map_err(cannot_read),
        PasswordInput::Nothing if program::is_etcdctl() => Ok(String::new()),
        PasswordInput::Nothing => Err(cannot_read("no input")),
        PasswordInput::Signal(signal) => {
            kill_process(getpid(), signal).map_err(cannot_read)?;
            Err(cannot_read("interrupted"))
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum PasswordInput {
    Line(Vec<u8>),
    /// The input ended at the beginning of the line.
    Nothing,
    Signal(Signal),
}

/// Reads a line, and processes the editing keys like a terminal in canonical mode.
fn read_keys(keys: impl BufRead) -> std::io::Result<PasswordInput> {
    let mut line = Vec::new();
    for key in keys.bytes() {
        match key? {
            b'\r' | b'\n' => return Ok(PasswordInput::Line(line)),
            // Ctrl-C, Ctrl-\, Ctrl-D, Ctrl-U, and backspace.
            0x03 => return Ok(PasswordInput::Signal(Signal::INT)),
            0x1c => return Ok(PasswordInput::Signal(Signal::QUIT)),
            0x04 => break,
            0x15 => line.clear(),
            // Ctrl-W deletes a word.
            0x17 => {
                let end = line.trim_ascii_end();
                let word = end.iter().rposition(u8::is_ascii_whitespace).map_or(0, |at| at + 1);
                line.truncate(word);
            }
            0x08 | 0x7f => while line.pop().is_some_and(|byte| byte & 0xc0 == 0x80) {},
            byte if byte.is_ascii_control() => {}
            byte => line.push(byte),
        }
    }
    Ok(if line.is_empty() { PasswordInput::Nothing } else { PasswordInput::Line(line) })
}

/// Returns the first word of standard input, empty if there is none.
pub(crate) fn from_stdin() -> Result<String, Failure> {
    let mut line = String::new();
    let mut stdin = text::reader(std::io::stdin().lock()).map_err(cannot_read)?;
    stdin.read_line(&mut line).map_err(cannot_read)?;
    Ok(line.split_whitespace().next().unwrap_or_default().to_owned())
}

fn cannot_read(why: impl std::fmt::Display) -> Failure {
    Failure::new(
        Exit::Error,
        format!(
            "cannot read the password: {why}; pass your own as --password, or another user's on standard \
             input with --interactive=false"
        ),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_input_supports_editing_keys() {
        let line = |text: &str| PasswordInput::Line(text.into());
        for (keys, typed) in [
            ("secret\n", line("secret")),
            ("sä\x7f\x7f\x7fwrong\x15right\r", line("right")),
            ("two wrong \x17\x1bwords\n", line("two words")),
            ("aé\x7fb\n", line("ab")),
            ("\x04", PasswordInput::Nothing),
            ("sec\x03", PasswordInput::Signal(Signal::INT)),
        ] {
            assert_eq!(read_keys(keys.as_bytes()).unwrap(), typed, "{keys:?}");
        }
    }
}
