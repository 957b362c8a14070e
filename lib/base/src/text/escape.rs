//! Keeps the text of users from acting on a terminal, a log or a shell.

use std::ffi::OsStr;

/// Returns text for one line of a terminal or a log. Invalid UTF-8 and the control characters of
/// ASCII become `\xNN`. Other characters that act on the display become `\uNNNN`, so JSON stays
/// JSON with the same values. A second call changes nothing.
#[must_use]
pub fn printable(text: impl AsRef<[u8]>) -> String {
    escape(text.as_ref(), |_, _| false)
}

/// Like [`printable`], and keeps tabs and the ends of lines.
#[must_use]
pub fn printable_lines(text: impl AsRef<[u8]>) -> String {
    // A carriage return alone would let the rest of a line overwrite its beginning.
    escape(text.as_ref(), |c, next| matches!((c, next), ('\t' | '\n', _) | ('\r', Some('\n'))))
}

/// `is_kept` gets a character and the one after it.
fn escape(bytes: &[u8], is_kept: impl Fn(char, Option<char>) -> bool) -> String {
    let mut out = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        let mut chars = chunk.valid().chars().peekable();
        while let Some(c) = chars.next() {
            match c {
                _ if !acts_on_display(c) || is_kept(c, chars.peek().copied()) => out.push(c),
                ..' ' => out.push_str(&hex(&[c as u8])),
                _ => out.push_str(&format!("\\u{:04x}", u32::from(c))),
            }
        }
        out.push_str(&hex(chunk.invalid()));
    }
    out
}

/// True for control characters, and for those of Unicode that end a line or reorder it.
fn acts_on_display(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}')
        || matches!(c, '\u{2066}'..='\u{2069}')
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("\\x{byte:02x}")).collect()
}

/// Returns a name, a URL or a path as one word of a shell, for a command that a message proposes.
/// The word is [`printable`], and has quotes only if it needs them: `pi1`, `'pi 1'`, `$'pi\x0a1'`.
#[must_use]
pub fn shell_word(word: impl AsRef<OsStr>) -> String {
    let bytes = word.as_ref().as_encoded_bytes();
    let is_plain = |c: char| c.is_alphanumeric() || "%+,-./:=@_".contains(c);
    match str::from_utf8(bytes) {
        // zsh expands a word that begins with `=`.
        Ok(word) if word.starts_with(|c| c != '=') && word.chars().all(is_plain) => word.to_owned(),
        Ok(word) if !word.contains(acts_on_display) => format!("'{}'", word.replace('\'', r"'\''")),
        // There is no quote inside, so that a shell without `$'…'` reads one word, too.
        _ => {
            let spell = |byte: &u8| match byte {
                b' '..=b'~' if !br"'\".contains(byte) => char::from(*byte).to_string(),
                _ => hex(&[*byte]),
            };
            format!("$'{}'", bytes.iter().map(spell).collect::<String>())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStrExt;
    use std::process::Command;

    use super::*;

    #[test]
    fn characters_that_act_on_the_display_are_escaped() {
        for (text, line, lines) in [
            ("Küche שלום 👩‍🔧 \\ \"", "Küche שלום 👩‍🔧 \\ \"", None),
            ("\x1b[2J\0\x07\x08", r"\x1b[2J\x00\x07\x08", None),
            ("\x7f\u{85}\u{9b}2J", r"\u007f\u0085\u009b2J", None),
            ("\u{202e}\u{2066}\u{200f}\u{2028}", r"\u202e\u2066\u200f\u2028", None),
            ("a\rb", r"a\x0db", None),
            ("a\tb\nc\r\n", r"a\x09b\x0ac\x0d\x0a", Some("a\tb\nc\r\n")),
        ] {
            assert_eq!(printable(text), line);
            assert_eq!(printable(line), line);
            assert_eq!(printable_lines(text), lines.unwrap_or(line));
        }
        assert_eq!(printable_lines(b"a\xff\x9bb\xc3"), r"a\xff\x9bb\xc3");
    }

    #[test]
    fn ordinary_words_have_no_quotes() {
        for word in ["pi-1", "Küche", "https://10.0.0.1:2380,http://pi:2380", "/var/lib/a_b.kvd"] {
            assert_eq!(shell_word(word), word);
        }
        assert_eq!(shell_word("living room"), "'living room'");
    }

    #[test]
    fn a_shell_reads_each_word_as_it_was() {
        let special = ["", "=ls", "~", "{a,b}", "$(echo a)", "it's", "\u{9b}\u{202e}", "'\n\\'"];
        let mut words: Vec<Vec<u8>> = special.map(Vec::from).into();
        words.extend((1..=u8::MAX).flat_map(|byte| [vec![byte], vec![b'a', byte, b'b']]));
        let quoted: Vec<_> = words.iter().map(|word| shell_word(OsStr::from_bytes(word))).collect();
        let script = format!(r"printf '%s\0' {}", quoted.join(" "));
        assert_eq!(printable(&script), script);
        let read = Command::new("bash").args(["-c", &script]).output().unwrap().stdout;
        assert_eq!(read, [words.join(&0), vec![0]].concat());
    }
}
