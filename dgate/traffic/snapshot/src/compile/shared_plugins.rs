//! Shares stateless plugin instances between the routes in one compilation, to save memory. A
//! `key-auth` instance uses 2 KiB including its declarations, and thousands of routes may configure
//! it identically.

use super::Compilation;
use dgate_core::plugin::{PluginInstance, Setup};
use dgate_model::config::PluginUse;
use dgate_model::resource::Key;

/// The properties that must be equal for two routes to share an instance.
#[derive(PartialEq, Eq, Hash)]
pub(super) struct SharingKey {
    namespace: String,
    /// The position in the list. A stack identifies plugins by pointer, so it must not contain the
    /// same instance twice.
    index: usize,
    plugin: &'static str,
    /// The configuration with secrets unresolved, so that a secret reference never matches the same
    /// value in plain text.
    config: String,
}

impl Compilation<'_> {
    /// Like [`Self::plugins`] for a route's own list, but reuses stateless instances that were
    /// created for earlier routes.
    pub(super) fn route_plugins_with_sharing(
        &mut self,
        route: &Key,
        uses: &[PluginUse],
        setup: &Setup,
    ) -> Vec<PluginInstance> {
        // Store shared instances at the route's positions first, so that `plugins` reuses them.
        // Afterwards, register the newly created instances for later routes.
        let mut first_uses = Vec::new();
        for (index, declared) in uses.iter().enumerate() {
            let Some(key) = self.sharing_key(route, index, declared) else {
                continue;
            };
            let slot = (Some(route.clone()), index);
            match self.shared_plugins.get(&key) {
                Some(shared) if self.is_new_on(route, &shared.usage) => {
                    self.artifacts.plugins.insert(slot, shared.clone())
                }
                Some(_) => {}
                None => first_uses.push((key, slot)),
            }
        }
        let instances = self.plugins(Some(route), uses, setup);
        for (key, slot) in first_uses {
            if let Some(plugin) = self.artifacts.plugins.get(&slot)
                && self.is_new_on(route, &plugin.usage)
            {
                self.shared_plugins.insert(key, plugin.clone());
            }
        }
        instances
    }

    /// Returns `None` if the plugin is stateful or conditional, and needs its own instance.
    fn sharing_key(&self, route: &Key, index: usize, declared: &PluginUse) -> Option<SharingKey> {
        if declared.is_conditional() {
            return None;
        }
        let entry = self.compiler.registry.get(&declared.name)?;
        entry.is_stateless().then(|| SharingKey {
            namespace: route.namespace.clone(),
            index,
            plugin: entry.name(),
            config: declared.config.to_string(),
        })
    }

    /// Returns whether the route did not have this plugin before. Existing instances are never
    /// replaced, because that would invalidate the route's cached responses.
    fn is_new_on(&self, route: &Key, usage: &PluginUse) -> bool {
        let mut former =
            (0..).map_while(|index| self.old?.plugins.get(&(Some(route.clone()), index)));
        former.all(|plugin| plugin.usage != *usage)
    }
}
