//! Resolves dependencies between modules by parsing their imports. The ledger has no JavaScript
//! parser, so its own search also matches paths in comments and strings.

use super::Control;
use super::file_resource::put_spec;
use dgate_ledger::{Entry, references, references_with};
use dgate_model::resource::{Key, Kind, Spec};
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

/// Returns the dependencies of `spec` that satisfy `filter`. A module is parsed only if its source
/// contains the path of a module that satisfies `filter`. Blocks the thread.
pub fn references_among(spec: &Spec, filter: impl Fn(&Key) -> bool) -> BTreeSet<Key> {
    let imports = LazyCell::new(|| imported_names(spec));
    let mut found = references_with(spec, |module| {
        filter(module) && imports.iter().any(|name| refers_to(name, &module.name))
    });
    found.retain(filter);
    found
}

fn refers_to(import: &str, module: &str) -> bool {
    matches!(import.strip_prefix(module), Some("" | ".ts" | ".js"))
}

#[cfg(feature = "js")]
fn imported_names(spec: &Spec) -> Vec<String> {
    match spec {
        Spec::Module(module) => dgate_js::siblings(module),
        _ => Vec::new(),
    }
}

/// A build without the module runtime rejects all modules.
#[cfg(not(feature = "js"))]
fn imported_names(_: &Spec) -> Vec<String> {
    Vec::new()
}

impl Control {
    /// Records the prunable modules that other modules mention but do not import, so that they can
    /// be deleted.
    pub(super) fn record_unimported_modules(&self, entry: &mut Entry) {
        let Some(owner) = entry.applying_owner() else {
            return;
        };
        let state = self.committed();
        let new_specs = entry.change.ops.iter().filter_map(put_spec);
        let new_specs = new_specs.filter(|spec| matches!(spec, Spec::Module(_)));
        let mut modules: BTreeMap<Key, &Spec> = new_specs.map(|spec| (spec.key(), spec)).collect();
        let mut prunable = BTreeSet::new();
        for (key, stored) in state.of_kind(Kind::Module) {
            if modules.contains_key(key) {
                continue;
            }
            modules.insert(key.clone(), &stored.spec);
            let is_prunable = match entry.command.file() {
                Some(file) => file.dropped.contains(key),
                None => stored.ownership().name() == Some(owner),
            };
            if is_prunable {
                prunable.insert(key.clone());
            }
        }
        if prunable.is_empty() {
            return;
        }
        let mut not_imported = BTreeMap::<String, BTreeSet<String>>::new();
        for (key, spec) in modules {
            let imported_keys = references_among(spec, |other| prunable.contains(other));
            let mentioned = &references(spec) & &prunable;
            for other in mentioned.difference(&imported_keys) {
                let names = not_imported.entry(key.to_string()).or_default();
                names.insert(other.name.clone());
            }
        }
        entry.options.findings.not_imported = not_imported;
    }
}
