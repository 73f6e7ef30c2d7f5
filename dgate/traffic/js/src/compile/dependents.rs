//! Follows the imports between a namespace's modules, so that a rollout knows which modules run the
//! code that it changes, and settles their caches when the rollout ends.

use super::Modules;
use super::imports::{find_module, specifiers};
use crate::engine::revertible::RolloutResult;
use dgate_core::hook::HookSet;
use std::collections::{BTreeSet, HashMap};

impl Modules {
    /// Returns a module and the modules that import it, directly or indirectly.
    pub fn with_importers<'a>(&'a self, name: &'a str) -> BTreeSet<&'a str> {
        let mut importers = HashMap::<&str, Vec<&str>>::new();
        for importer in self.0.prepared.keys() {
            for imported in self.imports_of(importer) {
                importers.entry(imported).or_default().push(importer);
            }
        }
        let mut found = BTreeSet::new();
        let mut pending = vec![name];
        while let Some(imported) = pending.pop() {
            if found.insert(imported) {
                pending.extend(importers.remove(imported).unwrap_or_default());
            }
        }
        found
    }

    /// Returns whether a module has nothing that a request can call, so that it runs only through
    /// an import.
    pub fn is_library(&self, name: &str) -> bool {
        self.get(name).is_some_and(|module| {
            module.exports() == HookSet::NONE
                && !module.exports_authenticate()
                && !module.exports_request_complete()
                && !module.exports_token_cost()
        })
    }

    /// Returns whether any module can call services by name. Used by `dgate-snapshot`.
    pub fn may_choose_services(&self) -> bool {
        let mut modules = self.0.modules.values();
        modules.any(|module| module.may_call_services())
    }

    /// Merges or drops what the candidates of ended rollouts have written to the modules' caches.
    pub fn settle_caches(&self, results: &dyn Fn(u64) -> Option<RolloutResult>) {
        for module in self.0.prepared.keys().filter_map(|name| self.get(name)) {
            module.0.meta.cache.settle(results);
        }
    }

    /// The names of the modules that a module imports directly.
    fn imports_of(&self, name: &str) -> impl Iterator<Item = &str> {
        let all = &self.0.prepared;
        let module = all.get(name).into_iter();
        module
            .flat_map(|module| specifiers(&module.transpiled))
            .filter_map(|specifier| Some(find_module(specifier, all)?.module.name.as_str()))
    }
}
