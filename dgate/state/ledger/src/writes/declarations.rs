//! Keeps a document that has changed at runtime while the files repeat its declaration.
//! [`owners`](super::owners) compares an owner's declarations, and this module the ones that were
//! applied without an owner.

use super::{Versions, Writes};
use crate::record::DocumentHead;
use dgate_model::resource::{Declarations, Document, Key, Kind};
use serde_json::json;
use std::sync::Arc;

/// The result of comparing a declared document with its last declaration.
pub(super) struct Redeclaration {
    pub(super) records: Option<Arc<Declarations>>,
    pub(super) is_unchanged: bool,
}

impl Writes<'_> {
    /// Compares a document from a file with its last declaration. Returns `None` for a document
    /// from any other source.
    pub(super) fn redeclare(
        &self,
        document: &Document,
        existing: Option<&DocumentHead>,
        pointer: &str,
    ) -> Option<Redeclaration> {
        if pointer.is_empty() || !self.entry.tracks_declarations() {
            return None;
        }
        let records = existing.and_then(|head| head.declarations.as_deref());
        let mut records = records.cloned().unwrap_or_default();
        let ownership = existing.map(DocumentHead::ownership).unwrap_or_default();
        let last = records.value.as_deref();
        let last = last.or(ownership.declared(Kind::Document));
        let mut json = json!(document);
        let mut digest = self.state.declaration(&json, last);
        // The configuration file's digest may lack the default namespace.
        if let Some(last) = last
            && *digest != *last
            && document.namespace == "default"
            && let Some(fields) = json.as_object_mut()
        {
            fields.remove("namespace");
            if *self.state.declaration(&json, Some(last)) == *last {
                digest = last.into();
            }
        }
        let has_owner = self.entry.applying_owner().is_some();
        let is_unchanged = records.repeats_value(&digest, Kind::Document, &ownership, has_owner);
        Some(Redeclaration {
            records: records.into_stored(),
            is_unchanged,
        })
    }

    /// Stores the declarations of a document whose data stays. That creates no version, and is not
    /// listed as a change.
    pub(super) fn set_declarations(
        &mut self,
        key: &Key,
        mut versions: Versions,
        records: Option<Arc<Declarations>>,
    ) {
        if let Some(written) = self.written.documents.get_mut(key) {
            if let Some(record) = &mut written.current {
                record.head.declarations = records;
            }
        } else if let Some(record) = &mut versions.current
            && record.head.declarations != records
        {
            record.head.declarations = records;
            // The configuration file's digest takes the place of the removed record.
            if let Some(file) = self.entry.command.file() {
                record.head.file = file.declares.get(key).cloned();
            }
            self.written.redeclared.insert(key.clone(), versions);
        }
    }
}
