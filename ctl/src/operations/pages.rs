//! Reads the keys of a range page by page, all at the same revision.

use proto::etcdserverpb::{RangeRequest, RangeResponse};

use crate::failure::Failure;
use crate::format::parse;
use crate::keys::{Keys, after};
use crate::session::Session;

const PAGE_KEYS: i64 = 1000;
/// Approximate size of a page with values.
const PAGE_BYTES: u64 = 1 << 20;
/// Number of keys in the first page with values, whose size is not known yet.
const FIRST_PAGE_KEYS: i64 = 16;

#[derive(Debug)]
pub(crate) struct Pages {
    request: RangeRequest,
    is_done: bool,
    /// Number of keys behind the last page.
    pub(crate) remaining: u64,
}

impl Pages {
    /// Reads the keys without their values.
    pub(crate) fn of_names(Keys { key, range_end }: Keys) -> Self {
        let (limit, keys_only) = (PAGE_KEYS, true);
        let request = RangeRequest { key, range_end, limit, keys_only, ..RangeRequest::default() };
        Self { request, is_done: false, remaining: 0 }
    }

    pub(crate) fn with_values(keys: Keys) -> Self {
        let names = Self::of_names(keys);
        let limit = FIRST_PAGE_KEYS;
        Self { request: RangeRequest { limit, keys_only: false, ..names.request }, ..names }
    }

    /// Reads an earlier revision in place of the present one.
    pub(crate) fn at(mut self, revision: i64) -> Self {
        self.request.revision = revision;
        self
    }

    /// Returns the revision that is read. For the present, that is 0 until the first page has arrived.
    pub(crate) fn revision(&self) -> i64 {
        self.request.revision
    }

    pub(crate) async fn next(
        &mut self,
        session: &mut Session,
    ) -> Result<Option<RangeResponse>, Failure> {
        if self.is_done {
            return Ok(None);
        }
        let page = self.request_page(session, self.request.clone()).await?;
        self.is_done = !page.more;
        self.remaining = page.count.unsigned_abs() - page.kvs.len() as u64;
        if let Some(last) = page.kvs.last() {
            self.request.key = after(&parse(last)?.key);
        }
        if !self.request.keys_only {
            let mut bytes = 0;
            for kv in &page.kvs {
                bytes += parse(kv)?.value.len() as u64;
            }
            self.request.limit = next_limit(self.request.limit, bytes);
        }
        Ok(Some(page))
    }

    /// Counts the keys of a range without reading them, and continues behind them.
    pub(crate) async fn count_and_skip(
        &mut self,
        session: &mut Session,
        Keys { key, range_end }: Keys,
    ) -> Result<i64, Failure> {
        self.request.key.clone_from(&range_end);
        let request = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
        Ok(self.request_page(session, request).await?.count)
    }

    async fn request_page(
        &mut self,
        session: &mut Session,
        request: RangeRequest,
    ) -> Result<RangeResponse, Failure> {
        let request = RangeRequest { revision: self.request.revision, ..request };
        let page = session.range(request).await?;
        let now = page.header.as_ref().map_or(0, |header| header.revision);
        if self.request.revision == 0 {
            self.request.revision = now;
        }
        Ok(page)
    }
}

/// Returns the number of keys for the next page, so that it has `PAGE_BYTES` if its values are like
/// the last.
fn next_limit(keys: i64, bytes: u64) -> i64 {
    let fitting = keys.unsigned_abs() * PAGE_BYTES / bytes.max(1);
    fitting.clamp(1, (keys * 4).min(PAGE_KEYS).unsigned_abs()).cast_signed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_limit_adapts_to_the_size_of_values() {
        assert_eq!(next_limit(16, 16 * 100), 64, "not more than four times as many");
        assert_eq!(next_limit(1000, 1000 * 100), 1000);
        assert_eq!(next_limit(16, 16 << 20), 1);
        assert_eq!(next_limit(1, 1 << 17), 4);
        assert_eq!(next_limit(1, 0), 4);
    }
}
