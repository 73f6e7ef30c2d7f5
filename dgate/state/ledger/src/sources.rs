//! Content-addressed storage for module sources and assets. Each is stored once under its hash, and
//! reference-counted by the modules and revisions that use it.
//!
//! An asset is stored as a base64-encoded source, so state transfers need no separate record type
//! for assets.

use super::record::Record;
use super::{LedgerError, Unreadable, layout};
use data_encoding::BASE64;
use dgate_model::resource::Spec;
use dgate_store::{Batch, Store};
use serde_json::Value as Json;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The field of a module that is stored separately.
const FIELD: &str = "source";

/// Accumulates a batch's changes to sources and their reference counts.
pub(super) struct Sources<'a> {
    store: &'a dyn Store,
    changes: BTreeMap<String, Change>,
}

#[derive(Default)]
struct Change {
    /// The change in the reference count.
    reference_delta: i64,
    text: Option<String>,
    asset: Option<Arc<[u8]>>,
}

impl<'a> Sources<'a> {
    pub(super) fn new(store: &'a dyn Store) -> Self {
        Self {
            store,
            changes: BTreeMap::new(),
        }
    }

    /// Replaces the source in a new record with its hash, and increments the reference counts.
    pub(super) fn extract(&mut self, record: &mut Record) {
        self.count_assets(record, 1);
        let Some(Json::String(text)) = record.spec.as_object_mut().and_then(|s| s.remove(FIELD))
        else {
            return;
        };
        let digest = Sha256::digest(text.as_bytes());
        let hash = data_encoding::HEXLOWER.encode(&digest);
        let change = self.changes.entry(hash.clone()).or_default();
        change.reference_delta += 1;
        change.text = Some(text);
        record.source = Some(hash);
    }

    /// Decrements the reference counts for a record that will be deleted or replaced.
    pub(super) fn release(&mut self, record: &Record) {
        self.count_assets(record, -1);
        if let Some(hash) = &record.source {
            self.changes
                .entry(hash.clone())
                .or_default()
                .reference_delta -= 1;
        }
    }

    /// Supplies a new resource's asset contents, because its record only contains their hashes.
    pub(super) fn provide_assets(&mut self, spec: &Spec) {
        let Some(assets) = spec.assets() else {
            return;
        };
        for hash in assets.files.values() {
            self.changes.entry(asset_name(hash)).or_default().asset =
                assets.contents.get(hash).cloned();
        }
    }

    fn count_assets(&mut self, record: &Record, difference: i64) {
        let Some(Json::Object(files)) = record.spec.pointer("/assets/files") else {
            return;
        };
        for hash in files.values().filter_map(Json::as_str) {
            self.changes
                .entry(asset_name(hash))
                .or_default()
                .reference_delta += difference;
        }
    }

    /// Adds new sources and reference counts to the batch, and deletes unreferenced sources.
    pub(super) fn write(self, batch: &mut Batch) -> Result<(), LedgerError> {
        for (hash, change) in self.changes {
            let before = count(self.store.get(&layout::source_ref_count(&hash))?)?;
            let after = before.saturating_add_signed(change.reference_delta);
            let is_new = before == 0 && after > 0;
            if is_new && let Some(text) = change.text {
                batch.put(layout::source(&hash), text);
            }
            if is_new && let Some(content) = change.asset {
                batch.put(layout::source(&hash), BASE64.encode(&content));
            }
            if after == 0 {
                batch.delete(layout::source(&hash));
                batch.delete(layout::source_ref_count(&hash));
            } else if after != before {
                batch.put(layout::source_ref_count(&hash), after.to_be_bytes());
            }
        }
        Ok(())
    }
}

/// Decodes a stored reference count.
pub(super) fn count(stored: Option<Vec<u8>>) -> Result<u64, Unreadable> {
    let bytes = stored.map_or(Ok([0; 8]), TryInto::try_into);
    let count = bytes.map(u64::from_be_bytes);
    count.map_err(|_| Unreadable::new("source reference count", "not 8 bytes"))
}

/// Loads a module's source into its record.
pub(super) fn load_source(store: &dyn Store, record: &mut Record) -> Result<(), LedgerError> {
    let Some(hash) = record.source.take() else {
        return Ok(());
    };
    let bytes = store
        .get(&layout::source(&hash))?
        .ok_or_else(|| Unreadable::new(format!("source {hash}"), "it is missing"))?;
    let text =
        String::from_utf8(bytes).map_err(|e| Unreadable::new(format!("source {hash}"), e))?;
    record.spec[FIELD] = text.into();
    Ok(())
}

/// Returns an asset's storage name. The prefix avoids a collision with an identical source, which
/// is stored unencoded.
fn asset_name(hash: &str) -> String {
    format!("asset/{hash}")
}

/// Loads a stored resource's asset contents.
pub(super) fn load_assets(store: &dyn Store, spec: &mut Spec) -> Result<(), LedgerError> {
    let Some(assets) = spec.assets_mut() else {
        return Ok(());
    };
    let hashes: BTreeSet<_> = assets.files.values().collect();
    for hash in hashes {
        let unreadable = |why: &str| Unreadable::new(format!("asset {hash}"), why);
        let text = store.get(&layout::source(&asset_name(hash)))?;
        let text = text.ok_or_else(|| unreadable("it is missing"))?;
        let content = BASE64.decode(&text).map_err(|_| unreadable("not base64"))?;
        if assets.contents.insert(content) != *hash {
            return Err(unreadable("its content does not match its hash").into());
        }
    }
    Ok(())
}
