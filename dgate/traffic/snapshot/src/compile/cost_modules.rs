//! Resolves the modules whose `tokenCost` hook a route's plugins call, as with `price_with` of
//! `token-usage`. If the module is also listed as a `module/NAME` plugin, the hook gets that entry's
//! settings.

use super::Compilation;
use super::plugins::ListedPlugin;
use super::references::NamespaceServices;
use dgate_core::Hooks;
use dgate_core::exchange::RouteInfo;
use dgate_core::internal::plugin::{CostModule, CostModules};
use dgate_model::config::PluginUse;
use dgate_model::resource::{Key, Kind};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The versions of the cost modules with which a route was compiled, by name.
pub(super) type CostModuleVersions = BTreeMap<String, Arc<dyn Hooks>>;

impl Compilation<'_> {
    /// Stores the cost modules in `info`. `owners` list the route's plugins, and `services` are the
    /// services that its modules can select. Returns `None` if the module of one of the route's own
    /// plugins is missing or invalid, which is reported elsewhere.
    pub(super) fn add_cost_modules(
        &self,
        info: &mut RouteInfo,
        owners: impl Iterator<Item = Key>,
        services: Option<&NamespaceServices>,
    ) -> Option<CostModuleVersions> {
        let on_route = self.artifacts.plugins_for(owners);
        let mut versions = CostModuleVersions::new();
        for reference in on_route
            .iter()
            .flat_map(|plugin| &plugin.declared.cost_modules)
        {
            let module = self.artifacts.module(&info.namespace, &reference.name)?;
            versions.insert(reference.name.clone(), module.clone());
        }
        if versions.is_empty() && !services.is_some_and(|all| all.summary.has_cost_modules) {
            return Some(versions);
        }
        let mut on_services = Vec::new();
        for service in services.iter().flat_map(|all| all.choosable.keys()) {
            let key = Key::new(Kind::Service, &*info.namespace, &**service);
            on_services.push((service, self.artifacts.plugins_for([key].into_iter())));
        }
        // A broken module fails only the calls to its service, which the route may never make.
        let plugins = on_services.iter().flat_map(|(_, plugins)| plugins);
        for reference in plugins.flat_map(|plugin| &plugin.declared.cost_modules) {
            if let Some(module) = self.artifacts.module(&info.namespace, &reference.name) {
                versions.insert(reference.name.clone(), module.clone());
            }
        }
        let mut modules = CostModules::new();
        for (name, version) in &versions {
            let entries = on_services.iter().filter_map(|(service, plugins)| {
                Some((service.to_string(), most_specific_entry(plugins, name)?))
            });
            let module = CostModule {
                on_route: most_specific_entry(&on_route, name).unwrap_or_else(|| version.clone()),
                on_services: entries.collect(),
            };
            modules.insert(name.clone(), module);
        }
        if !modules.is_empty() {
            info.internals.cost_modules = Some(Arc::new(modules));
        }
        Some(versions)
    }

    /// Whether the cost modules of a compiled route are still the same.
    pub(super) fn are_cost_modules_unchanged(
        &self,
        namespace: &str,
        versions: &CostModuleVersions,
    ) -> bool {
        versions.iter().all(|(name, old)| {
            let current = self.artifacts.module(namespace, name);
            current.is_some_and(|current| Arc::ptr_eq(current, old))
        })
    }

    /// Whether a module has compiled, but does not export `tokenCost`.
    #[cfg(feature = "js")]
    pub(super) fn lacks_cost_hook(&self, module: &Key) -> bool {
        let modules = self.artifacts.modules.get(&module.namespace);
        let compiled = modules.and_then(|modules| modules.compiled.get(&module.name));
        compiled.is_some_and(|compiled| !compiled.exports_token_cost())
    }

    /// Returns false, because modules fail to compile without the `js` feature.
    #[cfg(not(feature = "js"))]
    pub(super) fn lacks_cost_hook(&self, _: &Key) -> bool {
        false
    }
}

/// Returns the last `module/NAME` entry for a module.
fn most_specific_entry(plugins: &[ListedPlugin<'_>], module: &str) -> Option<Arc<dyn Hooks>> {
    let entry = plugins
        .iter()
        .rfind(|plugin| plugin.name.strip_prefix(PluginUse::MODULE_PREFIX) == Some(module))?;
    Some(entry.plugged.hooks.clone())
}
