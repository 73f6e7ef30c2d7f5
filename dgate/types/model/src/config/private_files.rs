//! Lists the files of a gateway's settings that must [never be served](keep_private).
//!
//! The configuration file, `DGATE_…_FILE` variables and the files of resources are marked where
//! they are read.

use super::Config;
use crate::input::Node;
use dgate_core::content::keep_private;
use std::path::Path;

const KEY_FILES: [&str; 6] = [
    "/admin/tls/key_file",
    "/cluster/tls/key_file",
    "/counters/key_file",
    "/proxy/tls/key_file",
    "/storage/secret_key_file",
    "/telemetry/otlp/key_file",
];

/// The entries of a storage directory. The directory itself is not private, because it may be a
/// volume that also contains a document root.
const STORAGE_ENTRIES: [&str; 10] = [
    "state",
    "state/*",
    "state.*",
    "secret.key*",
    "snapshot.*",
    "unsaved.*",
    "backups.id",
    "lock",
    "next",
    "DAMAGED",
];

/// The names of scheduled backups, which start with a year.
const BACKUPS: &str = "dgate-2*";

/// Marks the files that the settings of a configuration refer to.
pub(super) fn keep_settings_private(settings: &Node, base_dir: &Path) {
    let path_at = |pointer: &str| Some(base_dir.join(settings.at(pointer)?.as_str()?));
    for file in KEY_FILES.into_iter().filter_map(path_at) {
        keep_private(file);
    }
    if let Some(storage) = path_at("/storage/path") {
        for entry in STORAGE_ENTRIES {
            keep_private(storage.join(entry));
        }
    }
    if let Some(backups) = path_at("/backups/path") {
        keep_private(backups.join(BACKUPS));
    }
}

impl Config {
    /// Prevents this process from serving the keys, the storage and the backups of this
    /// configuration.
    #[doc(hidden)]
    pub fn keep_files_private(&self, base_dir: &Path) {
        let settings = serde_json::to_value(self).unwrap_or_default();
        keep_settings_private(&Node::from_json(&settings), base_dir);
    }
}
