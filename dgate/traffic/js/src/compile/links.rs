//! Links each module to the modules that it calls through service bindings.
//!
//! When any reachable module changes, the linked module gets a new `Arc` but keeps its engines.
//! Routes, caches and rollouts compare modules by pointer, so they treat this as a change to the
//! module itself.

use crate::engine::links::ServiceBindings;
use crate::hooks::{JsModule, ReachableModules};
use std::collections::BTreeMap;
use std::sync::Arc;

type ModulesByName = BTreeMap<String, Arc<JsModule>>;

/// A module that can call its service bindings.
#[derive(Clone)]
pub(super) struct Linked {
    pub(super) module: Arc<JsModule>,
    reachable: Arc<ReachableModules>,
}

/// Links the modules that have service bindings, reusing unchanged entries from `previous`.
pub(super) fn link(
    modules: &ModulesByName,
    previous: Option<&BTreeMap<String, Linked>>,
) -> BTreeMap<String, Linked> {
    let mut linked = BTreeMap::new();
    for (name, module) in modules {
        if module.0.meta.env.modules().next().is_none() {
            continue;
        }
        let reachable = reachable_from(name, modules);
        if let Some(existing) = previous.and_then(|previous| previous.get(name))
            && are_same(&existing.reachable.0, &reachable)
        {
            linked.insert(name.clone(), existing.clone());
            continue;
        }
        let reachable = Arc::new(ReachableModules(reachable));
        let links = ServiceBindings {
            callees: Some(reachable.clone()),
            caller: None,
            job_services: None,
        };
        let module = Arc::new(module.with_links(links));
        linked.insert(name.clone(), Linked { module, reachable });
    }
    linked
}

/// Returns a module and the transitive targets of its bindings. Missing targets are skipped,
/// because the snapshot compiler reports them at their declarations.
fn reachable_from(name: &str, modules: &ModulesByName) -> ModulesByName {
    let mut found = ModulesByName::new();
    let mut pending = vec![name];
    while let Some(name) = pending.pop() {
        let Some(module) = modules.get(name) else {
            continue;
        };
        if found.insert(name.to_owned(), module.clone()).is_none() {
            pending.extend(module.0.meta.env.modules());
        }
    }
    found
}

fn are_same(old: &ModulesByName, new: &ModulesByName) -> bool {
    old.values()
        .map(Arc::as_ptr)
        .eq(new.values().map(Arc::as_ptr))
}
