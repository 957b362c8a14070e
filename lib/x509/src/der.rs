//! Elements of DER, for the parts of a certificate in which the parser skips what it cannot read.

use x509_parser::asn1_rs::{Any, Class, FromDer as _, Tag};

/// Returns the elements that follow each other in these bytes. None if one is malformed.
pub(crate) fn elements(mut bytes: &[u8]) -> Option<Vec<Any<'_>>> {
    let mut elements = Vec::new();
    while !bytes.is_empty() {
        let (rest, element) = Any::from_der(bytes).ok()?;
        elements.push(element);
        bytes = rest;
    }
    Some(elements)
}

/// Returns the elements of the sequence with which these bytes begin.
pub(crate) fn sequence(bytes: &[u8]) -> Option<Vec<Any<'_>>> {
    let (_, sequence) = Any::from_der(bytes).ok()?;
    (sequence.tag() == Tag::Sequence).then(|| elements(sequence.data))?
}

/// True if each number of an object identifier has 31 bits at most. Go reads no others.
pub(crate) fn is_short_identifier(bytes: &[u8]) -> bool {
    let mut numbers = bytes.split_inclusive(|byte| *byte < 0x80);
    numbers.all(|number| matches!(number.len(), ..5) || number.len() == 5 && number[0] < 0x88)
}

/// A name of one of the four kinds that Go knows, or a constraint on such names.
pub(crate) enum GeneralName<'a> {
    Email(&'a str),
    Host(&'a str),
    Uri(&'a str),
    Address(&'a [u8]),
    Other,
}

impl<'a> GeneralName<'a> {
    /// None if a text is not ASCII.
    pub(crate) fn read(element: &Any<'a>) -> Option<Self> {
        let text = || str::from_utf8(element.data).ok().filter(|text| text.is_ascii());
        if element.class() != Class::ContextSpecific || element.header.is_constructed() {
            return Some(Self::Other);
        }
        Some(match element.tag().0 {
            1 => Self::Email(text()?),
            2 => Self::Host(text()?),
            6 => Self::Uri(text()?),
            7 => Self::Address(element.data),
            _ => Self::Other,
        })
    }
}

/// Decodes a part of a subject or an issuer. None if its bytes are not of its type.
pub(crate) fn text(value: &Any<'_>) -> Option<String> {
    let bytes = value.data;
    let if_all = |is_valid: fn(&u8) -> bool| {
        bytes.iter().all(is_valid).then(|| bytes.iter().copied().map(char::from).collect())
    };
    match value.tag() {
        Tag::Utf8String => String::from_utf8(bytes.to_vec()).ok(),
        Tag::PrintableString => {
            if_all(|byte| byte.is_ascii_alphanumeric() || b" '()+,-./:=?*&".contains(byte))
        }
        Tag::Ia5String => if_all(u8::is_ascii),
        Tag::NumericString => if_all(|byte| byte.is_ascii_digit() || *byte == b' '),
        // Latin-1 in practice.
        Tag::T61String => if_all(|_| true),
        Tag::BmpString => {
            let (pairs, []) = bytes.strip_suffix(&[0, 0]).unwrap_or(bytes).as_chunks() else {
                return None;
            };
            pairs.iter().map(|pair| char::from_u32(u16::from_be_bytes(*pair).into())).collect()
        }
        _ => None,
    }
}
