//! Connects modules with those that their service bindings name.
//!
//! A connected module gets a new address when any module that it reaches has changed, and keeps its engines. Routes,
//! caches and rollouts compare modules by address, so they treat that like a change of the module itself.

use crate::engine::links::Links;
use crate::hooks::{JsModule, Reachable};
use std::collections::BTreeMap;
use std::sync::Arc;

type ByName = BTreeMap<String, Arc<JsModule>>;

/// A module that can call its service bindings.
#[derive(Clone)]
pub(super) struct Linked {
    pub(super) module: Arc<JsModule>,
    reachable: Arc<Reachable>,
}

/// Connects the modules that have service bindings, and reuses unchanged ones of `previous`.
pub(super) fn link(
    modules: &ByName,
    previous: Option<&BTreeMap<String, Linked>>,
) -> BTreeMap<String, Linked> {
    let mut linked = BTreeMap::new();
    for (name, module) in modules {
        if module.0.meta.env.modules().next().is_none() {
            continue;
        }
        let reachable = reachable_from(name, modules);
        if let Some(known) = previous.and_then(|previous| previous.get(name))
            && are_same(&known.reachable.0, &reachable)
        {
            linked.insert(name.clone(), known.clone());
            continue;
        }
        let reachable = Arc::new(Reachable(reachable));
        let links = Links {
            callees: Some(reachable.clone()),
            caller: None,
            job_services: None,
        };
        let module = Arc::new(module.with_links(links));
        linked.insert(name.clone(), Linked { module, reachable });
    }
    linked
}

/// A module and all that it reaches. A missing one is left out: the snapshot reports it where it is declared.
fn reachable_from(name: &str, modules: &ByName) -> ByName {
    let mut found = ByName::new();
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

fn are_same(old: &ByName, new: &ByName) -> bool {
    old.values()
        .map(Arc::as_ptr)
        .eq(new.values().map(Arc::as_ptr))
}
