//! Heads of requests: their method, path and headers.

use std::sync::Arc;

use bytes::Bytes;
use http::header::{CONNECTION, HOST, TE, TRANSFER_ENCODING, UPGRADE};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, Method};

use super::hpack::{CompressionError, Decoder, ENTRY_OVERHEAD_BYTES, Field, FieldName};
use crate::limits;

/// Head of a valid request.
#[derive(Clone, Debug)]
pub struct RequestHead {
    pub method: Method,
    pub path: PathAndQuery,
    /// With the requested authority as `host`. It may be anything: clients of etcd also send URLs, and
    /// paths of sockets.
    pub headers: HeaderMap,
    /// Length of all fields.
    pub bytes: usize,
}

/// Result of decoding a header block.
#[derive(Clone, Debug)]
pub enum DecodedHead {
    Request(Arc<RequestHead>),
    /// The fields are longer than [`limits::H2_HEADER_LIST_BYTES_MAX`].
    TooLong,
    /// A field is missing, repeated or forbidden.
    Malformed,
}

/// Limits of the cache of decoded heads: its entries, and the bytes of a block and of a head.
const CACHED_HEADS_MAX: usize = 4;
const CACHED_BLOCK_BYTES_MAX: usize = 128;
const CACHED_HEAD_BYTES_MAX: usize = 2 << 10;

/// Decodes the heads of a connection's requests. Most clients send the same few blocks again and
/// again, because HPACK replaces all fields by their positions in the table. As long as the table does
/// not change, such a block need not be decoded again.
#[derive(Default)]
pub struct HeadDecoder {
    decoder: Decoder,
    cache: Vec<(Vec<u8>, Arc<RequestHead>)>,
}

impl HeadDecoder {
    pub fn decode(&mut self, block: &[u8]) -> Result<DecodedHead, CompressionError> {
        if let Some((_, head)) = self.cache.iter().find(|(cached, _)| cached == block) {
            return Ok(DecodedHead::Request(head.clone()));
        }
        let mut fields = Fields::default();
        if self.decoder.decode(block, |field| fields.add(field))? {
            self.cache.clear();
            return Ok(fields.into_head());
        }
        let decoded = fields.into_head();
        if let DecodedHead::Request(head) = &decoded
            && block.len() <= CACHED_BLOCK_BYTES_MAX
            && head.bytes <= CACHED_HEAD_BYTES_MAX
        {
            if self.cache.len() == CACHED_HEADS_MAX {
                self.cache.remove(0);
            }
            self.cache.push((block.to_vec(), head.clone()));
        }
        Ok(decoded)
    }

    /// Decodes the trailers of a request, which no service reads, for their effect on the table.
    pub fn decode_trailers(&mut self, block: &[u8]) -> Result<(), CompressionError> {
        if self.decoder.decode(block, |_| {})? {
            self.cache.clear();
        }
        Ok(())
    }
}

/// Fields of a head so far.
#[derive(Default)]
struct Fields {
    method: Option<Method>,
    path: Option<PathAndQuery>,
    authority: Option<HeaderValue>,
    has_scheme: bool,
    headers: HeaderMap,
    bytes: usize,
    /// Size as HTTP/2 counts it.
    size: usize,
    is_malformed: bool,
}

impl Fields {
    fn add(&mut self, field: &Field) {
        self.bytes += field.bytes;
        self.size += field.bytes + ENTRY_OVERHEAD_BYTES;
        if self.is_too_long() || self.is_malformed {
            return;
        }
        let value = &field.value;
        let is_valid = match &field.name {
            FieldName::Header(name) => {
                let is_forbidden = *name == CONNECTION
                    || *name == TRANSFER_ENCODING
                    || *name == UPGRADE
                    || *name == TE && value != "trailers";
                !is_forbidden && self.headers.try_append(name, value.clone()).is_ok()
            }
            FieldName::Invalid => false,
            // These come before all headers.
            _ if !self.headers.is_empty() => false,
            FieldName::Scheme => !std::mem::replace(&mut self.has_scheme, true),
            FieldName::Authority => self.authority.replace(value.clone()).is_none(),
            FieldName::Method => match Method::from_bytes(value.as_bytes()) {
                Ok(method) => self.method.replace(method).is_none(),
                Err(_) => false,
            },
            FieldName::Path => {
                match PathAndQuery::from_maybe_shared(Bytes::copy_from_slice(value.as_bytes())) {
                    Ok(path) => self.path.replace(path).is_none(),
                    Err(_) => false,
                }
            }
        };
        self.is_malformed = !is_valid || !field.has_valid_value;
    }

    fn is_too_long(&self) -> bool {
        self.size > limits::H2_HEADER_LIST_BYTES_MAX as usize
    }

    fn into_head(mut self) -> DecodedHead {
        if self.is_too_long() {
            return DecodedHead::TooLong;
        }
        let (false, Some(method), Some(path)) = (self.is_malformed, self.method, self.path) else {
            return DecodedHead::Malformed;
        };
        if let Some(authority) = self.authority {
            self.headers.insert(HOST, authority);
        }
        let Self { headers, bytes, .. } = self;
        DecodedHead::Request(Arc::new(RequestHead { method, path, headers, bytes }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Encodes fields that do not enter the table, or do.
    fn block(kind: u8, fields: &[(&str, &str)]) -> Vec<u8> {
        let encode = |(name, value): &(&str, &str)| {
            let lengths = [name.len(), value.len()].map(|length| u8::try_from(length).unwrap());
            [&[kind, lengths[0]], name.as_bytes(), &lengths[1..], value.as_bytes()].concat()
        };
        fields.iter().flat_map(encode).collect()
    }

    const REQUEST: [(&str, &str); 4] =
        [(":method", "POST"), (":path", "/a?b"), (":authority", "http://pi1:2379"), ("x", "1")];

    fn decode(fields: &[(&str, &str)]) -> DecodedHead {
        HeadDecoder::default().decode(&block(0, fields)).unwrap()
    }

    #[test]
    fn the_authority_may_be_a_url() {
        let DecodedHead::Request(head) = decode(&REQUEST) else { panic!("it is valid") };
        assert_eq!((head.method.as_str(), head.path.as_str()), ("POST", "/a?b"));
        assert_eq!(head.headers[HOST], "http://pi1:2379");
        assert_eq!(head.headers["x"], "1");
    }

    #[test]
    fn malformed_requests_are_recognised() {
        let [method, path, _, header] = REQUEST;
        for fields in [
            &[method][..],
            &[path],
            &[method, header, path],
            &[method, method, path],
            &[method, path, ("X", "1")],
            &[method, path, ("connection", "close")],
            &[method, path, ("te", "gzip")],
            &[method, path, (":status", "200")],
            &[method, (":path", "/ ")],
        ] {
            assert!(matches!(decode(fields), DecodedHead::Malformed), "{fields:?}");
        }
        assert!(matches!(decode(&[method, path, ("te", "trailers")]), DecodedHead::Request(_)));
    }

    #[test]
    fn repeated_blocks_are_recognised_until_the_table_changes() {
        let mut heads = HeadDecoder::default();
        let [method, path, ..] = REQUEST;
        heads.decode(&block(0x40, &[method, path])).unwrap();
        let request = |heads: &mut HeadDecoder| match heads.decode(b"\xbf\xbe").unwrap() {
            DecodedHead::Request(head) => head,
            other => panic!("{other:?}"),
        };
        let first = request(&mut heads);
        assert!(Arc::ptr_eq(&first, &request(&mut heads)));
        // The same positions are another request after this.
        heads.decode(&block(0x40, &[method, (":path", "/new")])).unwrap();
        assert_eq!(request(&mut heads).path.as_str(), "/new");
        heads.decode_trailers(&block(0x40, &[method, (":path", "/newer")])).unwrap();
        assert_eq!(request(&mut heads).path.as_str(), "/newer");
    }

    #[test]
    fn long_heads_are_refused_at_the_limit() {
        let value = "v".repeat(100);
        let mut fields = REQUEST.to_vec();
        let length = |fields: &[(&str, &str)]| -> usize {
            fields.iter().map(|(name, value)| name.len() + value.len() + 32).sum()
        };
        while length(&fields) + 133 <= limits::H2_HEADER_LIST_BYTES_MAX as usize {
            fields.push(("n", &value));
        }
        assert!(matches!(decode(&fields), DecodedHead::Request(_)));
        fields.push(("n", &value));
        assert!(matches!(decode(&fields), DecodedHead::TooLong));
    }

    #[test]
    fn an_invalid_value_fails_only_its_own_request() {
        let mut heads = HeadDecoder::default();
        let invalid = heads.decode(b"\x83\x84\x40\x05token\x02a\n").unwrap();
        assert!(matches!(invalid, DecodedHead::Malformed));
        // The name of that field, with another value.
        let valid = heads.decode(b"\x83\x84\x7e\x01a").unwrap();
        assert!(matches!(valid, DecodedHead::Request(head) if head.headers["token"] == "a"));
    }
}
