//! Tracks which module's top-level code is running while a group loads, so that each module has its
//! own `env` and event listeners.
//!
//! An import of a generated marker module is appended to each module. As the last import, the
//! marker is evaluated immediately before the module's own code.

use super::PreparedModule;
use super::imports::specifiers;
use crate::engine::code::{TopLevel, sibling};
use crate::engine::env::Env;
use dgate_model::resource::ModuleApi;
use parking_lot::Mutex;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Returns the environment for each module's top-level code.
pub(super) fn collect(members: &[Arc<PreparedModule>]) -> Vec<TopLevel> {
    let key = |member: &Arc<PreparedModule>| super::engine_name(&member.module.name);
    let keys: BTreeSet<String> = members.iter().map(key).collect();
    let imported: BTreeSet<String> = members
        .iter()
        .flat_map(|member| specifiers(&member.transpiled))
        .filter_map(|import| sibling(import, |found| keys.contains(found)))
        .collect();
    let library_env = OnceCell::new();
    let top_level = |member: &Arc<PreparedModule>| {
        let is_imported = imported.contains(&key(member));
        TopLevel {
            namespace: member.module.namespace.clone(),
            env: if is_imported && member.env.values.is_empty() {
                Arc::clone(
                    library_env.get_or_init(|| common_env(&member.module.namespace, members)),
                )
            } else {
                member.env.clone()
            },
            is_script: member.transpiled.exports.is_empty(),
            hides_webassembly: member.is_bundled_without_webassembly(),
            is_worker: member.module.api == ModuleApi::Workers,
            legacy: member
                .is_v1()
                .then(|| super::legacy::detect_usage(member, members)),
            missing_locales: Mutex::default(),
        }
    };
    members.iter().map(top_level).collect()
}

/// Merges the group's `env` values for a library that defines none, omitting names with conflicting
/// values.
fn common_env(namespace: &str, members: &[Arc<PreparedModule>]) -> Arc<Env> {
    let all = || members.iter().flat_map(|member| &member.env.values);
    let mut values: BTreeMap<_, _> = all()
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect();
    for (name, value) in all() {
        if values.get(name) != Some(value) {
            values.remove(name);
        }
    }
    Env::new(namespace, values)
}

/// Returns whether the group has several modules and uses per-module state at the top level.
pub(super) fn needs_markers(members: &[Arc<PreparedModule>]) -> bool {
    let needs_marker = |member: &Arc<PreparedModule>| {
        !member.env.values.is_empty()
            || member.adds_listeners()
            || super::lifetimes::imports_sockets(member)
    };
    members.len() > 1 && members.iter().any(needs_marker)
}

/// Returns the name and the source of the marker for the module at `index`.
pub(super) fn marker(index: usize) -> (String, String) {
    let source = format!("import {{ begin }} from \"dgate:workers/env\"; begin({index});");
    (format!("dgate:begin/{index}"), source)
}
