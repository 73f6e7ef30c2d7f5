//! Reads documents from the store. [`writes`](super::writes) changes them.

use super::record::DocumentRecord;
use super::removal::RemovalBatch;
use super::{Ledger, LedgerError, PAGE_BYTES, clock, layout};
use dgate_model::resource::queue::{Delivery, MessageState};
use dgate_model::resource::{Document, FileDigest, Key, Spec};
use dgate_model::shipped::has_working_data;
use serde_json::Value as Json;
use std::sync::Arc;
use time::OffsetDateTime;

/// The maximum size of a document's JSON data, in bytes.
pub const MAX_DATA: usize = 1024 * 1024;

/// A callback that receives each document's key, metadata and raw record. Returning `false` ends
/// the scan.
type ScanDocuments<'a> = &'a mut dyn FnMut(Key, DocumentRecord, &[u8]) -> Result<bool, LedgerError>;

/// Decides which documents prevent an entry from deleting their collection.
#[derive(Clone, Copy)]
pub(super) struct Retention {
    now: OffsetDateTime,
    /// Release 3.5 treats working data like any other document.
    has_3_5_replicas: bool,
}

impl Retention {
    pub(super) fn new(now: OffsetDateTime, has_3_5_replicas: bool) -> Self {
        Self {
            now,
            has_3_5_replicas,
        }
    }

    pub(super) fn keeps(self, key: &Key, record: &DocumentRecord) -> bool {
        let is_working_data = record.head.expires_at.is_some() && has_working_data(key.place().0);
        record.is_live(self.now) && (self.has_3_5_replicas || !is_working_data)
    }
}

/// A document with its metadata.
#[derive(Clone, Debug, PartialEq)]
pub struct StoredDocument {
    pub key: Key,
    /// The document's value as JSON.
    pub data: String,
    /// Counts the writes, starting at 1.
    pub version: u64,
    /// The sequence number of the changeset that last wrote the document. This is not a
    /// configuration revision number.
    pub revision: u64,
    pub(crate) created_at: OffsetDateTime,
    pub(crate) updated_at: OffsetDateTime,
    pub expires_at: Option<OffsetDateTime>,
    pub delivery: Option<Delivery>,
    pub(crate) updated_by: Option<Arc<str>>,
    /// The name of the document's owner, which may be the configuration file.
    pub owner: Option<String>,
}

/// Filters and pagination for listing documents.
#[derive(Clone, Debug, Default)]
pub struct DocumentQuery<'a> {
    pub namespace: Option<&'a str>,
    /// Requires `namespace`.
    pub collection: Option<&'a str>,
    /// Filters by ID prefix. Requires `collection`.
    pub prefix: &'a str,
    /// The previous page's `next` cursor.
    pub after: Option<Key>,
    pub limit: usize,
    /// A namespace to exclude.
    pub except: Option<&'a str>,
    /// Filters by owner. `Some(None)` selects unowned documents.
    pub owner: Option<Option<&'a str>>,
    /// Filters the messages of a queue.
    pub state: Option<MessageState>,
}

/// A page of documents.
#[derive(Clone, Debug, Default)]
pub struct DocumentPage {
    /// The documents, in key order.
    pub items: Vec<StoredDocument>,
    /// The key of the last item, if there are more.
    pub next: Option<Key>,
}

impl StoredDocument {
    pub(super) fn from_record(key: Key, record: DocumentRecord) -> Self {
        let DocumentRecord { head, data } = record;
        Self {
            key,
            data,
            version: head.version,
            revision: head.revision,
            created_at: head.created_at,
            updated_at: head.updated_at,
            expires_at: head.expires_at,
            owner: head.ownership().name().map(str::to_owned),
            updated_by: head.updated_by,
            delivery: head.delivery,
        }
    }

    /// Returns the document without its metadata.
    pub fn document(&self) -> Document {
        let (collection, id) = self.key.place();
        let data = serde_json::from_str(&self.data).unwrap_or_default();
        let mut document = Document::new(&*self.key.namespace, collection, id, data);
        document.expires_at = self.expires_at;
        document.delivery.clone_from(&self.delivery);
        document
    }

    /// Serializes the document for the Admin API.
    pub fn to_json(&self) -> Json {
        let mut json = Spec::Document(Box::new(self.document())).to_json();
        json["version"] = self.version.into();
        json["revision"] = self.revision.into();
        json["created_at"] = dgate_model::resource::rfc3339(self.created_at).into();
        json["updated_at"] = dgate_model::resource::rfc3339(self.updated_at).into();
        if let Some(author) = self.updated_by.as_deref() {
            json["updated_by"] = author.into();
        }
        if let Some(owner) = self.owner.as_deref() {
            json["owner"] = owner.into();
        }
        json
    }
}

impl Ledger {
    /// Reads a document, unless it has expired.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn document(&self, key: &Key) -> Result<Option<StoredDocument>, LedgerError> {
        let record = self.live_record(key, clock::now())?;
        Ok(record.map(|record| StoredDocument::from_record(key.clone(), record)))
    }

    pub(super) fn live_record(
        &self,
        key: &Key,
        now: OffsetDateTime,
    ) -> Result<Option<DocumentRecord>, LedgerError> {
        let Some((record, is_live)) = self.document_record(key, now)? else {
            return Ok(None);
        };
        Ok(is_live.then_some(record))
    }

    /// Returns a document's stored record and whether it is live, meaning neither expired nor
    /// [tombstoned](super::removal).
    pub(super) fn document_record(
        &self,
        key: &Key,
        now: OffsetDateTime,
    ) -> Result<Option<(DocumentRecord, bool)>, LedgerError> {
        let store_key = layout::document(key);
        let tombstones = self.removal.tombstones();
        let Some(bytes) = self.store.get(&store_key)? else {
            return Ok(None);
        };
        let record = DocumentRecord::read(key, &bytes)?;
        let is_live = record.is_live(now) && !tombstones.is_tombstoned(&store_key, &record.head);
        Ok(Some((record, is_live)))
    }

    /// Visits the documents in a key range, including expired ones but excluding tombstoned ones.
    pub(super) fn scan_documents(
        &self,
        from: &[u8],
        end: &[u8],
        visit: ScanDocuments<'_>,
    ) -> Result<(), LedgerError> {
        let mut next = Some(from.to_vec());
        // A scan blocks writers, so restart it after each batch of tombstoned documents.
        while let Some(from) = next.take() {
            let tombstones = self.removal.tombstones();
            let mut skipped_batch = RemovalBatch::default();
            super::scan(&*self.store, &from, end, &mut |store_key, bytes| {
                if skipped_batch.is_full() {
                    next = Some(store_key.to_vec());
                    return Ok(false);
                }
                let Some(key) = layout::document_key(store_key) else {
                    return Ok(true);
                };
                let record = DocumentRecord::read_head(&key, bytes)?;
                if tombstones.is_tombstoned(store_key, &record.head) {
                    skipped_batch.add(bytes);
                    return Ok(true);
                }
                visit(key, record, bytes)
            })?;
        }
        Ok(())
    }

    /// Returns the configuration file's digest for a document. The outer option is `None` if the
    /// document does not exist.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn document_file(
        &self,
        key: &Key,
        now: OffsetDateTime,
    ) -> Result<Option<Option<FileDigest>>, LedgerError> {
        Ok(self.live_record(key, now)?.map(|record| record.head.file))
    }

    /// Whether a collection contains a document that prevents its deletion.
    ///
    /// # Errors
    /// The store cannot be read.
    pub(super) fn holds_documents(
        &self,
        collection: &Key,
        retention: Retention,
    ) -> Result<bool, LedgerError> {
        let prefix = layout::documents(Some(&collection.namespace), Some(&collection.name));
        let mut found = false;
        self.scan_documents(
            &prefix,
            &layout::prefix_end(&prefix),
            &mut |key, record, _| {
                found = retention.keeps(&key, &record);
                Ok(!found)
            },
        )?;
        Ok(found)
    }

    /// Reads a page of documents.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn documents(&self, query: &DocumentQuery<'_>) -> Result<DocumentPage, LedgerError> {
        let mut prefix = layout::documents(query.namespace, query.collection);
        if query.collection.is_some() {
            prefix.extend(query.prefix.as_bytes());
        }
        let mut from = prefix.clone();
        if let Some(after) = &query.after {
            let mut next = layout::document(after);
            next.push(0);
            from = from.max(next);
        }
        let end = layout::prefix_end(&prefix);
        let now = clock::now();
        let mut page = DocumentPage::default();
        let mut page_bytes = 0;
        self.scan_documents(&from, &end, &mut |key, record, bytes| {
            let has_other_owner = |owner| record.head.ownership().name() != owner;
            let state = MessageState::from_delivery(record.head.delivery.as_ref(), now);
            if !record.is_live(now)
                || query.state.is_some_and(|wanted| wanted != state)
                || query.except == Some(&*key.namespace)
                || query.owner.is_some_and(has_other_owner)
            {
                return Ok(true);
            }
            if page.items.len() == query.limit || page_bytes > PAGE_BYTES {
                page.next = page.items.last().map(|last| last.key.clone());
                return Ok(false);
            }
            page_bytes += bytes.len();
            let record = DocumentRecord::read(&key, bytes)?;
            page.items.push(StoredDocument::from_record(key, record));
            Ok(true)
        })?;
        Ok(page)
    }
}
