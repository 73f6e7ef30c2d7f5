//! Loads the files for `dgate access FILE…`, the offline access audit. The files are audited
//! together, because a route in one file may bypass the authentication of a route in another.

use super::{Report, check_merged_files, check_single_file};
use crate::start::Builder;
use dgate_model::config::Environment;
use serde_json::{Value, json};
use std::path::PathBuf;

/// Returns the items that `GET /api/v1/access` would list for a gateway built from these files, or
/// the errors in the files.
pub(in crate::cli) fn audit(
    builder: &Builder,
    files: &[PathBuf],
    overlays: &[PathBuf],
) -> Result<Vec<Value>, Vec<String>> {
    let environment = Environment::from_env();
    let mut report = Report {
        is_silent: true,
        ..Report::default()
    };
    match files {
        [file] if overlays.is_empty() && !file.is_dir() => {
            check_single_file(builder, file, &environment, &mut report);
        }
        _ => check_merged_files(builder, files, overlays, &environment, &mut report),
    }
    if let [first, second, ..] = &report.configuration_files[..] {
        return Err(vec![format!(
            "{}: this is a second configuration file beside {}: audit one gateway at a time",
            second.display(),
            first.display()
        )]);
    }
    if !report.errors.is_empty() {
        return Err(report.errors);
    }
    // Warnings, such as an unset variable, can explain unexpected audit results.
    for warning in &report.warnings {
        eprintln!("{warning}");
    }
    if let Some(file) = report.configuration_files.first()
        && !report.has_global_plugins
    {
        eprintln!(
            "{}: warning: the table omits `proxy.plugins`, because a gateway with this configuration would not start or would reject the other files",
            file.display()
        );
    }
    let Some(gateway) = report.gateway else {
        return Ok(Vec::new());
    };
    let snapshot = gateway.control().snapshot().load_full();
    let keys = snapshot.access_keys();
    let items = keys
        .iter()
        .filter_map(|key| snapshot.access_summary(key, &|_| true));
    Ok(items.map(|item| json!(item)).collect())
}
