//! Tracks which deployment pipeline owns a document. A pipeline owns the documents that it declares
//! in `dgate apply --owner`.
//!
//! An owner only overwrites a document when its declared data changes. A document that is no longer
//! declared becomes unowned, and is never deleted.

use super::{Versions, Writes};
use crate::change::MAX_LISTED;
use crate::plan::DocumentOp;
use crate::record::DocumentHead;
use crate::rejection::OwnershipConflict;
use crate::{PAGE_BYTES, Rejection, layout};
use dgate_model::problem::Warning;
use dgate_model::resource::{Document, Key, Kind, Owner, Ownership};
use serde_json::{Value as Json, json};
use std::collections::HashSet;

/// A document's overhead in a batch, in addition to its data, in bytes.
const OVERHEAD: usize = 512;

/// An owner's declaration of a document.
pub(super) struct Claim {
    pub(super) owner: Owner,
    /// Whether the declaration is the same as the previous one.
    pub(super) is_unchanged: bool,
}

impl Writes<'_> {
    /// Compares a document with its previous declaration, if the changeset has an owner. `existing`
    /// is the stored metadata.
    pub(super) fn claim(
        &mut self,
        key: &Key,
        document: &Document,
        existing: Option<&DocumentHead>,
        pointer: &str,
    ) -> Option<Claim> {
        let options = &self.entry.options;
        let name = options.owner.as_deref()?;
        let ownership = existing.map(DocumentHead::ownership).unwrap_or_default();
        if let Some(other) = ownership.name()
            && other != name
            && !options.take
        {
            self.ownership_conflicts
                .push(OwnershipConflict::new(key, other, pointer));
        }
        let mut json = json!(document);
        let previous_digest = ownership.declared(Kind::Document);
        let declared = self.state.declaration(&json, previous_digest);
        // The previous digest may come from the configuration file, which can omit the default
        // namespace, so also compare the digest without that field.
        let mut without_namespace = || {
            if key.namespace == "default"
                && let Json::Object(fields) = &mut json
            {
                fields.remove("namespace");
            }
            self.state.declaration(&json, previous_digest)
        };
        Some(Claim {
            is_unchanged: previous_digest.is_some_and(|previous_digest| {
                *previous_digest == *declared || *previous_digest == *without_namespace()
            }),
            owner: Owner {
                name: name.into(),
                declared: Some(declared),
            },
        })
    }

    /// Changes only the owner of a stored document.
    pub(super) fn set_ownership(
        &mut self,
        key: Key,
        versions: Versions,
        owner: Option<Owner>,
    ) -> Result<(), Rejection> {
        let Some(existing) = versions
            .current
            .as_ref()
            .filter(|existing| existing.head.owner != owner)
        else {
            return Ok(());
        };
        let data = existing.data.clone();
        let expires_at = existing.head.expires_at;
        let head = self.store(key, versions, data, expires_at)?;
        head.owner = owner;
        head.file = None;
        Ok(())
    }

    /// Restores a document's ownership from the backup.
    pub(super) fn restore_ownership(&mut self, key: Key) -> Result<(), Rejection> {
        let identity = self.entry.options.identity.as_ref();
        let Some(identity) = identity.filter(|identity| identity.ownership(&key).is_some()) else {
            return Ok(());
        };
        let versions = self.versions(&key)?;
        let Some(existing) = &versions.current else {
            return Ok(());
        };
        let Some(ownership) = identity.restored_ownership(&key, &existing.head.ownership()) else {
            return Ok(());
        };
        let written = self.written.documents.get_mut(&key);
        let head = match written.and_then(|versions| versions.current.as_mut()) {
            Some(record) => &mut record.head,
            None => {
                let data = existing.data.clone();
                let expires_at = existing.head.expires_at;
                self.store(key, versions, data, expires_at)?
            }
        };
        (head.owner, head.file) = match ownership {
            Ownership::Nobody => (None, None),
            Ownership::File(digest) => (None, Some(digest)),
            Ownership::Pipeline(owner) => (Some(owner), None),
        };
        Ok(())
    }

    /// Releases ownership of the documents that the changeset no longer declares. At most
    /// [`PAGE_BYTES`] are rewritten per changeset, and the next changeset continues.
    pub(super) fn release_undeclared(&mut self, ops: &[DocumentOp]) -> Result<(), Rejection> {
        let options = &self.entry.options;
        let Some(name) = options.owner.as_deref() else {
            return Ok(());
        };
        if options.part.is_some() {
            return Ok(());
        }
        let mut bytes = 0;
        let mut released = 0;
        for key in self.undeclared(name, ops)? {
            let versions = self.versions(&key)?;
            let is_own = |head: &DocumentHead| head.ownership().name() == Some(name);
            let Some(existing) = versions
                .current
                .as_ref()
                .filter(|existing| is_own(&existing.head))
            else {
                // Keep an expired document indexed, because an entry with an earlier timestamp may
                // see it as live.
                if !versions.stored.is_some_and(|stored| is_own(&stored.head)) {
                    self.written
                        .stale_index_keys
                        .push(layout::owned(name, &key));
                }
                continue;
            };
            if let Some(scope) = &options.scope {
                scope
                    .check_owner_access(name, &key)
                    .map_err(Rejection::Forbidden)?;
            }
            if bytes > PAGE_BYTES {
                break;
            }
            bytes += existing.data.len() + OVERHEAD;
            released += 1;
            if released <= MAX_LISTED {
                let detail = format!(
                    "no longer declared by `{name}`, but kept because it is a document: it no longer has an owner"
                );
                let key = key.clone();
                self.written
                    .retention_warnings
                    .push(Warning { key, detail });
            }
            self.set_ownership(key, versions, None)?;
        }
        if released > MAX_LISTED
            && let Some(last) = self.written.retention_warnings.last_mut()
        {
            last.detail += &format!(", and so do {} more documents", released - MAX_LISTED);
        }
        Ok(())
    }

    /// Returns the documents in an owner's index that `ops` do not write.
    fn undeclared(&self, owner: &str, ops: &[DocumentOp]) -> Result<Vec<Key>, Rejection> {
        let prefix = layout::owned_by(owner);
        let mut undeclared = Vec::new();
        let declared = ops.iter().filter_map(|op| match op {
            DocumentOp::Put { document, .. } => {
                Some((&*document.namespace, &*document.collection, &*document.id))
            }
            DocumentOp::Delete(_) => None,
        });
        let declared: HashSet<_> = declared.collect();
        self.ledger.scan(&prefix, &mut |at, _| {
            undeclared.extend(layout::document_key(&at[prefix.len()..]).filter(|key| {
                let (collection, id) = key.place();
                !declared.contains(&(&*key.namespace, collection, id))
            }));
            Ok(())
        })?;
        Ok(undeclared)
    }
}
