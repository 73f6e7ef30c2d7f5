//! Content-addressed storage for the large parts of resources: module sources, assets, and large
//! values such as a plugin's OpenAPI document. Each is stored once under its hash, and
//! reference-counted by the resources and revisions that use it.
//!
//! An asset is stored as a base64-encoded source and a value as a JSON source, so state transfers
//! need no separate record types for them. A WebAssembly file is stored like an asset.

use super::pages::Records;
use super::record::Record;
use super::{LedgerError, Unreadable, layout};
use data_encoding::{BASE64, HEXLOWER};
use dgate_model::resource::{FILE_FIELDS, Spec};
use dgate_store::{Batch, Store};
use serde_json::Value as Json;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The field of a module that is stored separately.
const FIELD: &str = "source";

/// The size of its JSON, in bytes, from which a value is stored separately.
const LARGE_VALUE_BYTES: usize = 4 << 10;

/// The prefix of a value's storage name.
const VALUE_PREFIX: &str = "value/";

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

    /// Replaces the source and the large values in a new record with their hashes, and increments
    /// the reference counts.
    pub(super) fn extract(&mut self, record: &mut Record) {
        self.count_assets(record, 1);
        self.extract_embedded(record);
    }

    /// Like [`Self::extract`], but for a stored record, whose existing references are already
    /// counted. Returns whether the record has changed.
    pub(super) fn extract_embedded(&mut self, record: &mut Record) -> bool {
        let source = take_source(record);
        let values = take_large_values(record);
        let has_changed = source.is_some() || !values.is_empty();
        for Extracted { name, text } in source.into_iter().chain(values) {
            let change = self.changes.entry(name).or_default();
            change.reference_delta += 1;
            change.text = Some(text);
        }
        has_changed
    }

    /// Decrements the reference counts for a record that will be deleted or replaced.
    pub(super) fn release(&mut self, record: &Record) {
        self.count_assets(record, -1);
        self.release_names(record.source.iter());
        self.release_values(record);
    }

    /// Like [`Self::release`], but only for the large values.
    pub(super) fn release_values(&mut self, record: &Record) {
        self.release_names(record.values.values());
    }

    fn release_names<'n>(&mut self, names: impl Iterator<Item = &'n String>) {
        for name in names {
            self.changes
                .entry(name.clone())
                .or_default()
                .reference_delta -= 1;
        }
    }

    /// Supplies a new resource's asset contents, because its record only contains their hashes.
    pub(super) fn provide_assets(&mut self, spec: &Spec) {
        for set in spec.file_sets() {
            for hash in set.files.values() {
                self.changes.entry(asset_name(hash)).or_default().asset =
                    set.contents.get(hash).cloned();
            }
        }
    }

    fn count_assets(&mut self, record: &Record, difference: i64) {
        let lists = FILE_FIELDS.map(|field| record.spec[field]["files"].as_object());
        let hashes = lists.into_iter().flatten().flat_map(|files| files.values());
        for hash in hashes.filter_map(Json::as_str) {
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

/// A part of a record that is stored separately.
pub(super) struct Extracted {
    pub(super) name: String,
    pub(super) text: String,
}

fn hash(text: &str) -> String {
    HEXLOWER.encode(&Sha256::digest(text))
}

/// Replaces a module's source with its hash.
pub(super) fn take_source(record: &mut Record) -> Option<Extracted> {
    let Json::String(text) = record.spec.as_object_mut()?.remove(FIELD)? else {
        return None;
    };
    let name = hash(&text);
    record.source = Some(name.clone());
    Some(Extracted { name, text })
}

/// Replaces each large field of a resource, or of a plugin's configuration, with `null`, and
/// records its storage name. Each field is separate, so that changing one setting of a plugin does
/// not store its other settings again.
pub(super) fn take_large_values(record: &mut Record) -> Vec<Extracted> {
    let mut extracted = Vec::new();
    let mut take_if_large = |parent: &str, field: &str, value: &mut Json| {
        let text = value.to_string();
        if text.len() < LARGE_VALUE_BYTES {
            return;
        }
        let name = format!("{VALUE_PREFIX}{}", hash(&text));
        let token = field.replace('~', "~0").replace('/', "~1");
        record
            .values
            .insert(format!("{parent}/{token}"), name.clone());
        *value = Json::Null;
        extracted.push(Extracted { name, text });
    };
    for (field, value) in record.spec.as_object_mut().into_iter().flatten() {
        match (field.as_str(), value) {
            (FIELD, _) => {}
            // Lists of files must stay in the record, because they contain counted references.
            (field, _) if FILE_FIELDS.contains(&field) => {}
            ("plugins", Json::Array(plugins)) => {
                for (index, plugin) in plugins.iter_mut().enumerate() {
                    let parent = format!("/plugins/{index}/config");
                    let config = plugin.get_mut("config").and_then(Json::as_object_mut);
                    for (setting, value) in config.into_iter().flatten() {
                        take_if_large(&parent, setting, value);
                    }
                }
            }
            (field, value) => take_if_large("", field, value),
        }
    }
    extracted
}

/// Returns whether a storage name is that of a large value.
pub(super) fn is_value(name: &str) -> bool {
    name.starts_with(VALUE_PREFIX)
}

fn read(records: &dyn Records, name: &str) -> Result<Vec<u8>, LedgerError> {
    let bytes = records.record(&layout::source(name))?;
    Ok(bytes.ok_or_else(|| Unreadable::new(format!("source {name}"), "it is missing"))?)
}

/// Loads a module's source into its record.
pub(super) fn load_source(records: &dyn Records, record: &mut Record) -> Result<(), LedgerError> {
    let Some(name) = record.source.take() else {
        return Ok(());
    };
    let text = String::from_utf8(read(records, &name)?)
        .map_err(|e| Unreadable::new(format!("source {name}"), e))?;
    record.spec[FIELD] = text.into();
    Ok(())
}

/// Loads the large values into their record.
pub(super) fn load_values(records: &dyn Records, record: &mut Record) -> Result<(), LedgerError> {
    for (pointer, name) in std::mem::take(&mut record.values) {
        let unreadable = |why: &str| Unreadable::new(format!("source {name}"), why);
        let place = record.spec.pointer_mut(&pointer);
        let place = place.ok_or_else(|| unreadable("its resource lacks the field"))?;
        *place =
            serde_json::from_slice(&read(records, &name)?).map_err(|_| unreadable("not JSON"))?;
    }
    Ok(())
}

/// Returns an asset's storage name. The prefix avoids a collision with an identical source, which
/// is stored unencoded.
fn asset_name(hash: &str) -> String {
    format!("asset/{hash}")
}

/// Loads a stored resource's asset contents.
pub(super) fn load_assets(store: &dyn Store, spec: &mut Spec) -> Result<(), LedgerError> {
    for set in spec.file_sets_mut() {
        let hashes: BTreeSet<_> = set.files.values().collect();
        for hash in hashes {
            let unreadable = |why: &str| Unreadable::new(format!("asset {hash}"), why);
            let text = store.get(&layout::source(&asset_name(hash)))?;
            let text = text.ok_or_else(|| unreadable("it is missing"))?;
            let content = BASE64.decode(&text).map_err(|_| unreadable("not base64"))?;
            if set.contents.insert(content) != *hash {
                return Err(unreadable("its content does not match its hash").into());
            }
        }
    }
    Ok(())
}
