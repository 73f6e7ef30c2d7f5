//! Identifies the records that plugins and ACME store. A record is a document in a reserved
//! namespace, in a collection named after its plugin.

use super::{Key, Kind};

/// The reserved namespace. It is a valid resource name, so that a bundle can restore the records.
pub const PLUGIN_RECORDS: &str = "plugins.dgate.internal";

/// The plugin record collection that lists the settings that modules have marked as `writeOnly`.
pub const SENSITIVE_SETTINGS: &str = "dgate.sensitive";

/// The name suffix of collections with encrypted records. Plugin names cannot contain dots, so it
/// is unambiguous.
const SEALED: &str = ".sealed";

/// Returns whether a key identifies a plugin record.
pub fn is_plugin_record(key: &Key) -> bool {
    key.kind == Kind::Document && key.namespace == PLUGIN_RECORDS
}

/// Returns whether a key identifies a plugin record that is encrypted at rest.
pub fn is_sealed_record(key: &Key) -> bool {
    is_plugin_record(key) && key.place().0.ends_with(SEALED)
}
