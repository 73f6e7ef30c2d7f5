//! Paginated scans of the store. Pages bound memory use and keep each scan short, because a scan
//! blocks writers.

use crate::layout;
use dgate_store::{Store, StoreError};
use std::collections::VecDeque;
use std::sync::Arc;

/// The approximate size in bytes of one page or write batch.
pub(super) const PAGE: usize = 1 << 20;

/// A key and its value.
pub(super) type Record = (Vec<u8>, Vec<u8>);

/// A page of records in key order.
pub(super) struct Page {
    pub(super) records: VecDeque<Record>,
    /// The key at which the next page starts.
    pub(super) next: Option<Vec<u8>>,
}

/// A source of pages.
pub(super) trait Records {
    /// Reads the first page of the key range `from..end`.
    fn page(&self, from: &[u8], end: &[u8]) -> Result<Page, StoreError>;

    /// Reads the value of one key.
    fn record(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let mut page = self.page(key, &[key, b"\0"].concat())?;
        Ok(page.records.pop_front().map(|(_, value)| value))
    }
}

impl Records for Arc<dyn Store> {
    fn record(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.get(key)
    }

    fn page(&self, from: &[u8], end: &[u8]) -> Result<Page, StoreError> {
        let mut records = VecDeque::new();
        let mut next = None;
        let mut size = 0;
        self.scan(from, Some(end), &mut |key, value| {
            size += key.len() + value.len();
            records.push_back((key.to_vec(), value.to_vec()));
            next = (size >= PAGE).then(|| [key, b"\0"].concat());
            next.is_none()
        })?;
        Ok(Page { records, next })
    }
}

/// A cursor over all records with a key prefix.
pub(super) struct Pages<'a> {
    source: &'a dyn Records,
    page: Page,
    end: Vec<u8>,
}

impl<'a> Pages<'a> {
    pub(super) fn new(source: &'a dyn Records, prefix: Vec<u8>) -> Self {
        Self {
            source,
            end: layout::prefix_end(&prefix),
            page: Page {
                records: VecDeque::new(),
                next: Some(prefix),
            },
        }
    }

    /// Takes the next record, if `predicate` accepts its key.
    pub(super) fn next_if(
        &mut self,
        predicate: impl FnOnce(&[u8]) -> bool,
    ) -> Result<Option<Record>, StoreError> {
        while self.page.records.is_empty()
            && let Some(from) = &self.page.next
        {
            self.page = self.source.page(from, &self.end)?;
        }
        Ok(match self.page.records.front() {
            Some((key, _)) if predicate(key) => self.page.records.pop_front(),
            _ => None,
        })
    }
}
