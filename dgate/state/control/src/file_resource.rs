//! A resource declared in the configuration file, and functions shared by the code that applies the
//! file.

use super::Op;
use dgate_model::resource::{FileDigest, Key, Ownership, Spec, State};
use std::collections::BTreeSet;

/// The author of the revisions that a file creates.
pub(super) const AUTHOR: &str = Ownership::FILE;

/// A declared resource, with the digest that a reload uses to detect edits.
pub(super) struct FileResource {
    pub(super) key: Key,
    pub(super) spec: Spec,
    /// The resource's JSON pointer within the file.
    pub(super) pointer: String,
    pub(super) digest: FileDigest,
}

impl FileResource {
    /// Returns the resource as it would be stored, keeping the stored credentials, secret data and
    /// migrated settings if the file omits them.
    pub(super) fn with_stored_credentials(&self, current: &State) -> Spec {
        let mut spec = self.spec.clone();
        if let Some(stored) = current.get(&self.key) {
            spec.retain_omitted_sensitive(&stored.spec);
        }
        current.retain_migrated_settings(&mut spec);
        spec
    }
}

/// Returns the keys of all `Put` operations.
pub(super) fn written_keys(ops: &[Op]) -> BTreeSet<Key> {
    ops.iter().filter_map(put_spec).map(Spec::key).collect()
}

pub(super) fn put_spec(op: &Op) -> Option<&Spec> {
    match op {
        Op::Put(spec, _) => Some(&**spec),
        _ => None,
    }
}

/// Formats the first few keys as a comma-separated list for a log record.
pub(super) fn list_for_log<'a>(keys: impl IntoIterator<Item = &'a Key>) -> String {
    /// The maximum number of resources listed in a log record.
    const MAX_NAMES: usize = 20;
    let names: Vec<_> = keys
        .into_iter()
        .take(MAX_NAMES)
        .map(Key::to_string)
        .collect();
    names.join(", ")
}
