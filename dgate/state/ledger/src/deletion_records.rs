//! Looks up and measures the *deletion records* of collections with `on_restore: keep_newer`.
//! Without them, a restore could not tell a deleted or expired document from one that the gateway
//! has never had. [`writes`](super::writes) creates them.
//!
//! Each record is an expiring plugin record, so it is replicated and swept like any document. Its ID
//! consists of the document's namespace, its collection and a hash, separated by `NUL`. One
//! [tombstone](super::removal) can therefore delete the records of a collection, and a record does
//! not retain the deleted document's ID. In release 3.4, the ID is only the hash.
//!
//! Any other collection has a single record with its [`DeletionSpan`], so that its size does not
//! grow with the deletions. A collection that is deleted with its documents leaves such a span too.

use super::inventory::DELETION_RECORDS;
use super::pages::Pages;
use super::record::{DocumentHead, DocumentRecord, millis};
use super::{Ledger, LedgerError, layout};
use data_encoding::HEXLOWER;
use dgate_model::resource::{Key, Kind, PLUGIN_RECORDS};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use time::OffsetDateTime;

/// The space that deletion records take in a node's storage.
#[derive(Debug, Default)]
pub struct DeletionRecordSizes {
    pub count: u64,
    /// The size of the records, without their index and the database's overhead.
    pub bytes: u64,
    /// The bytes by `NAMESPACE/COLLECTION`. Records from release 3.4 name no collection.
    pub by_collection: BTreeMap<String, u64>,
}

/// Explains the records in a message about missing space. It names no collection, because the
/// reader's role may be limited to other namespaces.
impl fmt::Display for DeletionRecordSizes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "deletion records take {} bytes plus overhead: with `on_restore: keep_newer`, a deleted document leaves a \
             record until that expires or its collection is deleted",
            self.bytes
        )
    }
}

/// The key of a document's record.
pub(super) fn record_key(document: &Key) -> Key {
    let (collection, _) = document.place();
    let id = format!("{}\0{collection}\0{}", document.namespace, hash(document));
    Key::document(PLUGIN_RECORDS, DELETION_RECORDS, &id)
}

/// The end of the ID of a [`DeletionSpan`]'s record.
const SPAN_SUFFIX: &str = "\0span";

/// The time in which a collection's deleted documents existed, as Unix timestamps in milliseconds.
/// A missing document that was written outside it was never on this gateway.
#[derive(Clone, Copy)]
pub(super) struct DeletionSpan {
    pub(super) first_creation: u64,
    pub(super) last_deletion: u64,
}

impl DeletionSpan {
    /// The key of the record for a document's collection.
    pub(super) fn record_key(document: &Key) -> Key {
        let (collection, _) = document.place();
        let id = format!("{}\0{collection}{SPAN_SUFFIX}", document.namespace);
        Key::document(PLUGIN_RECORDS, DELETION_RECORDS, &id)
    }

    /// The key of the record for a deleted collection. It is outside [`record_prefix`], so that it
    /// outlasts the collection.
    pub(super) fn deleted_collection_key(collection: &Key) -> Key {
        let id = format!(
            "/{}\0{}{SPAN_SUFFIX}",
            collection.namespace, collection.name
        );
        Key::document(PLUGIN_RECORDS, DELETION_RECORDS, &id)
    }

    pub(super) fn from_record(record: &DocumentRecord) -> Self {
        Self {
            first_creation: record.data.parse().unwrap_or(0),
            last_deletion: millis(record.head.updated_at),
        }
    }

    pub(super) fn contains(self, time: u64) -> bool {
        (self.first_creation..=self.last_deletion).contains(&time)
    }
}

/// The key of a document's record in release 3.4.
pub(super) fn legacy_record_key(document: &Key) -> Key {
    Key::document(PLUGIN_RECORDS, DELETION_RECORDS, &hash(document))
}

/// The store key prefix of the records of a namespace or collection.
pub(super) fn record_prefix(container: &Key) -> Vec<u8> {
    let mut id = format!("{}\0", container.namespace);
    if container.kind == Kind::Collection {
        id += &format!("{}\0", container.name);
    }
    layout::document(&Key::document(PLUGIN_RECORDS, DELETION_RECORDS, &id))
}

fn hash(document: &Key) -> String {
    HEXLOWER.encode(&Sha256::digest(document.path()))
}

impl Ledger {
    /// Returns a document's record, merged with its record from release 3.4.
    pub(super) fn deletion_record(
        &self,
        document: &Key,
        now: OffsetDateTime,
    ) -> Result<Option<DocumentHead>, LedgerError> {
        let mut merged: Option<DocumentHead> = None;
        for key in [record_key(document), legacy_record_key(document)] {
            let Some(record) = self.live_record(&key, now)? else {
                continue;
            };
            let head = merged.get_or_insert_with(|| record.head.clone());
            head.updated_at = head.updated_at.max(record.head.updated_at);
            head.expires_at = head.expires_at.max(record.head.expires_at);
        }
        Ok(merged)
    }

    /// Renews [`Self::deletion_record_sizes`]. This reads all records.
    pub(super) fn measure_deletion_records(&self) -> Result<(), LedgerError> {
        let prefix = layout::documents(Some(PLUGIN_RECORDS), Some(DELETION_RECORDS));
        let id_start = prefix.len();
        let mut records = Pages::new(&self.store, prefix);
        let mut sizes = DeletionRecordSizes::default();
        while let Some((store_key, value)) = records.next_if(|_| true)? {
            if store_key.ends_with(SPAN_SUFFIX.as_bytes()) {
                continue;
            }
            let bytes = (store_key.len() + value.len()) as u64;
            sizes.count += 1;
            sizes.bytes += bytes;
            let id = String::from_utf8_lossy(&store_key[id_start..]);
            if let Some((collection, _)) = id.rsplit_once('\0') {
                let path = collection.replace('\0', "/");
                *sizes.by_collection.entry(path).or_default() += bytes;
            }
        }
        self.deletion_record_sizes.store(Arc::new(sizes));
        Ok(())
    }

    /// Returns the last measurement, which the expiry thread renews in the background.
    pub fn deletion_record_sizes(&self) -> Arc<DeletionRecordSizes> {
        self.deletion_record_sizes.load_full()
    }
}
