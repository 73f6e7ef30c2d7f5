//! Lists the files of a gateway's settings that must [never be served](keep_private).
//!
//! The configuration file, `DGATE_…_FILE` variables and the files of resources are marked where
//! they are read.

use super::Config;
use super::openapi::PLUGIN_OWNERS;
use crate::input::{Node, Span, Value};
use dgate_core::content::{keep_in_project, keep_private};
use std::path::{Path, PathBuf};

/// The sections with a `cert_file`, `key_file` or `ca_cert_file`.
const TLS_SECTIONS: [&str; 6] = [
    "/admin/tls",
    "/cluster/tls",
    "/counters",
    "/proxy/tls",
    "/proxy/tls/acme",
    "/telemetry/otlp",
];

/// The other settings that name a private file.
const OTHER_FILES: [&str; 2] = ["/proxy/geoip_file", "/storage/secret_key_file"];

/// The entries of a storage directory. The directory itself is not private, because it may be a
/// volume that also contains a document root.
const STORAGE_ENTRIES: [&str; 12] = [
    "state",
    "state/*",
    "state.*",
    "compiled",
    "compiled/*",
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
    for section in TLS_SECTIONS {
        // A certificate's file may contain its key too.
        for field in ["cert_file", "key_file"] {
            if let Some(file) = path_at(&format!("{section}/{field}")) {
                keep_private(file);
            }
        }
        if let Some(file) = path_at(&format!("{section}/ca_cert_file")) {
            keep_in_project(&file, base_dir);
        }
    }
    for file in OTHER_FILES.into_iter().filter_map(path_at) {
        keep_private(file);
    }
    for file in items(settings, "/proxy/geoip_file")
        .iter()
        .filter_map(Node::as_str)
    {
        keep_private(base_dir.join(file));
    }
    // Without such a file, the value is the name of a provider.
    if let Some(program) = path_at("/proxy/tls/acme/dns_hook").filter(|path| path.is_file()) {
        keep_private(program);
    }
    if let Some(storage) = path_at("/storage/path") {
        for entry in STORAGE_ENTRIES {
            keep_private(storage.join(entry));
        }
    }
    if let Some(backups) = path_at("/backups/path") {
        keep_private(backups.join(BACKUPS));
    }
    for file in items(settings, "/proxy/plugins")
        .iter()
        .filter_map(users_file)
    {
        keep_private(base_dir.join(file));
    }
}

/// Marks the password files of a bundle. `basic-auth` does so too, but only after assets are read.
pub(super) fn keep_users_files_private(bundle: &Node, dir: &dyn Fn(Span) -> PathBuf) {
    let lists = PLUGIN_OWNERS.map(|list| items(bundle, &format!("/{list}")));
    let owners = lists.into_iter().flatten();
    for plugin in owners.flat_map(|owner| items(owner, "/plugins")) {
        if let Some(file) = users_file(plugin) {
            keep_private(dir(plugin.span).join(file));
        }
    }
}

fn users_file(plugin: &Node) -> Option<&str> {
    if plugin.get("name")?.as_str()? != "basic-auth" {
        return None;
    }
    plugin.at("/config/users_file")?.as_str()
}

fn items<'n>(node: &'n Node, pointer: &str) -> &'n [Node] {
    match node.at(pointer).map(|list| &list.value) {
        Some(Value::List(items)) => items,
        _ => &[],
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
