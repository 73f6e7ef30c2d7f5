//! Recognises the configuration files of DGate 1 and 2, which `dgate import` translates.

use crate::input::Node;

/// The error message for a legacy configuration file.
pub(super) const LEGACY_FILE_ERROR: &str = "this file is for DGate 1 or 2: `dgate import FILE > NEW_FILE` translates it; files for this version have `version: 1`";

/// Returns whether a parsed file is for DGate 1 or 2. Version 2 did not require a `version` field.
pub fn is_legacy_config(tree: &Node) -> bool {
    let fields = ["/log_level", "/proxy/init_resources", "/proxy/port"];
    match tree.get("version") {
        Some(version) => version.as_str() == Some("v1"),
        None => fields.iter().any(|field| tree.at(field).is_some()),
    }
}

/// Returns a warning if the working directory contains a file that DGate 1 or 2 would load.
pub fn legacy_file_warning() -> Option<String> {
    let names =
        ["yaml", "yml", "json", "toml"].map(|extension| format!("config.dgate.{extension}"));
    let name = names
        .into_iter()
        .find(|name| std::path::Path::new(name).exists())?;
    Some(format!(
        "{name} is a file of DGate 1 or 2, and is not read: `dgate import {name} > dgate.yaml` translates it"
    ))
}
