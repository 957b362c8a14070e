//! `strconv.Quote`, and `%q` of `fmt.Sscanf`, over bytes that need not be UTF-8.
//! `strconv.ParseInt`, `strconv.ParseUint` and `strconv.ParseBool`, with their error messages.

use std::fmt::Write;

/// Formats bytes like `%q` of a Go string: double quotes, Go's escapes, invalid UTF-8 as `\xNN`.
pub(crate) fn quote(bytes: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len() + 2);
    out.push('"');
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            push_escaped(&mut out, c);
        }
        for byte in chunk.invalid() {
            push_format(&mut out, format_args!("\\x{byte:02x}"));
        }
    }
    out.push('"');
    out
}

fn push_escaped(out: &mut String, c: char) {
    match c {
        '"' => out.push_str("\\\""),
        '\\' => out.push_str("\\\\"),
        '\x07' => out.push_str("\\a"),
        '\x08' => out.push_str("\\b"),
        '\x0c' => out.push_str("\\f"),
        '\n' => out.push_str("\\n"),
        '\r' => out.push_str("\\r"),
        '\t' => out.push_str("\\t"),
        '\x0b' => out.push_str("\\v"),
        _ if is_print(c) => out.push(c),
        _ if c < ' ' || c == '\x7f' => push_format(out, format_args!("\\x{:02x}", u32::from(c))),
        _ if u32::from(c) < 0x10000 => push_format(out, format_args!("\\u{:04x}", u32::from(c))),
        _ => push_format(out, format_args!("\\U{:08x}", u32::from(c))),
    }
}

fn push_format(out: &mut String, arguments: std::fmt::Arguments<'_>) {
    out.write_fmt(arguments).expect("writing to a String cannot fail");
}

/// Go's `unicode.IsPrint`: letters, marks, numbers, punctuation, symbols and the ASCII space.
///
/// The standard library has this table, but exposes it only through `escape_debug`. Behind a first
/// character (in its place, combining marks would be escaped, too) a character stays as it is
/// exactly if it is printable. The table is newer than Go's: characters added after Unicode 15 are
/// not escaped here.
fn is_print(c: char) -> bool {
    if c.is_ascii() {
        return (' '..='~').contains(&c);
    }
    let text: String = ['a', c].iter().collect();
    text.escape_debug().nth(1) == Some(c)
}

/// Scans like `%q` of `Sscanf`: a Go string literal at the start of `input`, after optional blanks.
/// Returns the string and the input behind it.
pub(crate) fn scan_quoted(input: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let start = input.iter().position(|b| !is_blank(*b))?;
    let (quote, body) = input[start..].split_first()?;
    match quote {
        b'"' => unquote(body),
        b'`' => {
            let end = body.iter().position(|b| *b == b'`')?;
            Some((body[..end].to_vec(), &body[end + 1..]))
        }
        _ => None,
    }
}

/// True for white space inside a line, which Go's scanner skips.
fn is_blank(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\r' | 0x0b | 0x0c)
}

/// Parses the string literal after its opening quote. Returns it, and the input behind its closing
/// quote.
fn unquote(mut rest: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut out = Vec::new();
    loop {
        let (byte, tail) = rest.split_first()?;
        rest = match byte {
            b'"' => return Some((out, tail)),
            b'\n' => return None,
            b'\\' => unescape(tail, &mut out)?,
            _ => {
                out.push(*byte);
                tail
            }
        };
    }
}

/// Parses one escape sequence after its backslash. Returns the input behind it.
fn unescape<'a>(input: &'a [u8], out: &mut Vec<u8>) -> Option<&'a [u8]> {
    let (kind, tail) = input.split_first()?;
    let simple = match kind {
        b'a' => 0x07,
        b'b' => 0x08,
        b'f' => 0x0c,
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'v' => 0x0b,
        b'\\' | b'"' => *kind,
        b'x' => u8::try_from(digits(tail, 2, 16)?).ok()?,
        b'0'..=b'7' => u8::try_from(digits(input, 3, 8)?).ok()?,
        b'u' | b'U' => {
            let length = if *kind == b'u' { 4 } else { 8 };
            let c = char::from_u32(digits(tail, length, 16)?)?;
            out.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
            return Some(&tail[length..]);
        }
        _ => return None,
    };
    out.push(simple);
    Some(match kind {
        b'x' => &tail[2..],
        b'0'..=b'7' => &input[3..],
        _ => tail,
    })
}

fn digits(input: &[u8], length: usize, radix: u32) -> Option<u32> {
    let mut value = 0u32;
    for byte in input.get(..length)? {
        value = value.checked_mul(radix)? + char::from(*byte).to_digit(radix)?;
    }
    Some(value)
}

/// `strconv.ParseInt(text, radix, 64)`. Radix 0 reads the prefix (`0x`, `0o`, `0b`, `0`) and allows `_`.
pub(crate) fn parse_int(text: &str, radix: u32) -> Result<i64, String> {
    let parse_error = |why| format!("parsing {}: {why}", quote(text.as_bytes()));
    let (negative, magnitude) = match text.as_bytes().first() {
        Some(b'-') => (true, &text[1..]),
        Some(b'+') => (false, &text[1..]),
        _ => (false, text),
    };
    let (radix, digits) =
        if radix == 0 { prefixed(magnitude) } else { (radix, magnitude.to_owned()) };
    if digits.is_empty() || !digits.chars().all(|c| c.is_digit(radix)) {
        return Err(parse_error("invalid syntax"));
    }
    let sign = if negative { "-" } else { "" };
    i64::from_str_radix(&format!("{sign}{digits}"), radix)
        .map_err(|_| parse_error("value out of range"))
}

/// `strconv.ParseUint(text, 16, 64)`: hex digits, and no sign or prefix.
pub(crate) fn parse_uint(text: &str) -> Result<u64, String> {
    let parse_error = |why| format!("parsing {}: {why}", quote(text.as_bytes()));
    if text.is_empty() || !text.chars().all(|c| c.is_ascii_hexdigit()) {
        return Err(parse_error("invalid syntax"));
    }
    u64::from_str_radix(text, 16).map_err(|_| parse_error("value out of range"))
}

/// Returns the radix that a literal's prefix names, and its digits.
fn prefixed(literal: &str) -> (u32, String) {
    let lower = literal.to_ascii_lowercase();
    let (radix, digits) = if let Some(digits) = lower.strip_prefix("0x") {
        (16, digits)
    } else if let Some(digits) = lower.strip_prefix("0o") {
        (8, digits)
    } else if let Some(digits) = lower.strip_prefix("0b") {
        (2, digits)
    } else if lower.len() > 1 && lower.starts_with('0') {
        (8, &lower[1..])
    } else {
        (10, lower.as_str())
    };
    // A misplaced underscore is kept, and is then rejected as a digit.
    let leading = radix == 10 && digits.starts_with('_');
    let misplaced = leading || digits.ends_with('_') || digits.contains("__");
    let digits = if misplaced { digits.to_owned() } else { digits.replace('_', "") };
    (radix, digits)
}

/// `strconv.ParseBool`.
pub(crate) fn parse_bool(text: &str) -> Result<bool, String> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err(format!("parsing {}: expected true or false", quote(text.as_bytes()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_are_quoted_as_in_go() {
        // Each right side is the output of Go's fmt.Printf("%q").
        let cases: [(&[u8], &str); 10] = [
            (b"", r#""""#),
            (b"plain key/1", r#""plain key/1""#),
            (b"x<y>&\"\\'", r#""x<y>&\"\\'""#),
            (b"\x07\x08\x0c\n\r\t\x0b", r#""\a\b\f\n\r\t\v""#),
            (b"\x00\x1f\x7f", r#""\x00\x1f\x7f""#),
            (b"\xff\xfea\xc3", r#""\xff\xfea\xc3""#),
            ("äöü €🦀".as_bytes(), "\"äöü €🦀\""),
            ("\u{a0}\u{200b}\u{feff}\u{85}".as_bytes(), r#""\u00a0\u200b\ufeff\u0085""#),
            ("e\u{301}".as_bytes(), "\"e\u{301}\""),
            ("\u{e0001}".as_bytes(), r#""\U000e0001""#),
        ];
        for (input, expected) in cases {
            assert_eq!(quote(input), expected, "{input:?}");
        }
    }

    #[test]
    fn quoted_strings_are_parsed_back() {
        let inputs: [&[u8]; 5] =
            [b"", b"a b", b"\x00\xff\"\\", "ä\u{200b}".as_bytes(), &[b'\n', 0xe0, 0x80]];
        for input in inputs {
            let quoted = quote(input) + ") tail";
            let (value, rest) = scan_quoted(quoted.as_bytes()).unwrap();
            assert_eq!((value.as_slice(), rest), (input, b") tail".as_slice()));
        }
    }

    #[test]
    fn string_literals_of_go_are_parsed() {
        let scan = |text: &str| scan_quoted(text.as_bytes()).map(|(value, _)| value);
        assert_eq!(scan(r#"  "a""#), Some(b"a".to_vec()));
        assert_eq!(scan("`raw\\n`"), Some(b"raw\\n".to_vec()));
        assert_eq!(scan(r#""\101\x41\u0041\U00000041""#), Some(b"AAAA".to_vec()));
        for bad in
            [r#""open"#, "bare", "", r#""\q""#, r#""\'""#, r#""\x4""#, r#""\400""#, r#""\ud800""#]
        {
            assert_eq!(scan(bad), None, "{bad}");
        }
    }

    #[test]
    fn integers_are_parsed_as_in_go() {
        let good = [
            ("0", 0, 0),
            ("-5", 0, -5),
            ("+5", 10, 5),
            ("0x1F", 0, 31),
            ("017", 0, 15),
            ("0o17", 0, 15),
            ("0b101", 0, 5),
            ("1_000", 0, 1000),
            ("694d", 16, 0x694d),
            ("-1", 16, -1),
            ("9223372036854775807", 10, i64::MAX),
            ("-9223372036854775808", 10, i64::MIN),
        ];
        for (text, radix, value) in good {
            assert_eq!(parse_int(text, radix), Ok(value), "{text}");
        }
        let bad =
            [("", 0), ("-", 10), ("1_000", 10), ("0x10", 16), ("08", 0), ("1__0", 0), ("+-1", 0)];
        for (text, radix) in bad {
            assert!(parse_int(text, radix).unwrap_err().ends_with("invalid syntax"), "{text}");
        }
        assert_eq!(parse_uint("00fFffffffffffffff"), Ok(u64::MAX));
        for bad in ["", "0x1", "-1", "+1", "1_0", "x"] {
            assert!(parse_uint(bad).unwrap_err().ends_with("invalid syntax"), "{bad}");
        }
        assert!(parse_uint("112233445566778899").unwrap_err().ends_with("out of range"));
        let large = parse_int("9223372036854775808", 10).unwrap_err();
        assert_eq!(large, r#"parsing "9223372036854775808": value out of range"#);
    }
}
