//! The static table of HPACK (RFC 7541, appendix A), and the names of header fields.

use std::sync::LazyLock;

use http::{HeaderName, HeaderValue};

/// A header field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Field {
    pub name: FieldName,
    pub value: HeaderValue,
    /// Length of name and value as they were sent.
    pub bytes: usize,
    /// Length of the name as it was sent.
    pub name_bytes: usize,
    /// False if no request may have the value. Later fields may still refer to the name.
    pub has_valid_value: bool,
}

/// Name of a header field of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FieldName {
    Method,
    Scheme,
    Authority,
    Path,
    Header(HeaderName),
    /// A name that no request may have.
    Invalid,
}

impl FieldName {
    pub fn parse(name: &[u8]) -> Self {
        match name {
            b":method" => Self::Method,
            b":scheme" => Self::Scheme,
            b":authority" => Self::Authority,
            b":path" => Self::Path,
            _ => HeaderName::from_lowercase(name).map_or(Self::Invalid, Self::Header),
        }
    }
}

impl Field {
    pub fn new(name: &[u8], value: &[u8]) -> Self {
        let bytes = name.len() + value.len();
        Self::with_name(FieldName::parse(name), value, bytes)
    }

    pub fn with_name(name: FieldName, value: &[u8], bytes: usize) -> Self {
        let name_bytes = bytes - value.len();
        let value = HeaderValue::from_bytes(value);
        let has_valid_value = value.is_ok();
        let value = value.unwrap_or_else(|_| HeaderValue::from_static(""));
        Self { name, value, bytes, name_bytes, has_valid_value }
    }
}

/// Entries of the static table, whose first index is 1.
pub static STATIC_TABLE: LazyLock<Vec<Field>> = LazyLock::new(|| {
    ENTRIES.iter().map(|(name, value)| Field::new(name.as_bytes(), value.as_bytes())).collect()
});

pub const ENTRIES: [(&str, &str); 61] = [
    (":authority", ""),
    (":method", "GET"),
    (":method", "POST"),
    (":path", "/"),
    (":path", "/index.html"),
    (":scheme", "http"),
    (":scheme", "https"),
    (":status", "200"),
    (":status", "204"),
    (":status", "206"),
    (":status", "304"),
    (":status", "400"),
    (":status", "404"),
    (":status", "500"),
    ("accept-charset", ""),
    ("accept-encoding", "gzip, deflate"),
    ("accept-language", ""),
    ("accept-ranges", ""),
    ("accept", ""),
    ("access-control-allow-origin", ""),
    ("age", ""),
    ("allow", ""),
    ("authorization", ""),
    ("cache-control", ""),
    ("content-disposition", ""),
    ("content-encoding", ""),
    ("content-language", ""),
    ("content-length", ""),
    ("content-location", ""),
    ("content-range", ""),
    ("content-type", ""),
    ("cookie", ""),
    ("date", ""),
    ("etag", ""),
    ("expect", ""),
    ("expires", ""),
    ("from", ""),
    ("host", ""),
    ("if-match", ""),
    ("if-modified-since", ""),
    ("if-none-match", ""),
    ("if-range", ""),
    ("if-unmodified-since", ""),
    ("last-modified", ""),
    ("link", ""),
    ("location", ""),
    ("max-forwards", ""),
    ("proxy-authenticate", ""),
    ("proxy-authorization", ""),
    ("range", ""),
    ("referer", ""),
    ("refresh", ""),
    ("retry-after", ""),
    ("server", ""),
    ("set-cookie", ""),
    ("strict-transport-security", ""),
    ("transfer-encoding", ""),
    ("user-agent", ""),
    ("vary", ""),
    ("via", ""),
    ("www-authenticate", ""),
];
