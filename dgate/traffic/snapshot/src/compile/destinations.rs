//! Determines a route's [destinations](Destination): the services, modules and plugins that can
//! produce its responses. The access audit compares routes by their destinations.

use super::super::destination::Destination;
use super::super::order::{ChainMember, Plan, Reach};
use super::Compilation;
use dgate_core::Hooks;
use dgate_core::hook::HookSet;
use dgate_core::plugin::{Effect, Fact};
use dgate_model::resource::Route;
use std::sync::Arc;

impl Compilation<'_> {
    /// Returns the route's destinations. `plugins` must be in execution order, and `modules` must
    /// correspond to the route's `modules` list.
    pub(super) fn destinations(
        &self,
        route: &Route,
        plugins: &[ChainMember<'_>],
        plan: &Plan,
        modules: &[Arc<dyn Hooks>],
    ) -> Box<[Destination]> {
        // A route that rejects every request keeps its destination, because that is what it
        // protects.
        let responder = plan.responder().and_then(|at| plugins.get(at));
        if let Some(responder) = responder.filter(|plugin| !plugin.role.always_rejects) {
            // An earlier module whose handler runs serves its assets first.
            let running = plugins.iter().enumerate();
            let modules = running
                .filter(|(at, _)| plan.reach(*at) == Reach::AllHooks)
                .filter_map(|(_, plugin)| plugin.module_name());
            let assets = modules.filter_map(|name| self.assets_destination(route, name));
            return assets
                .chain([Destination::from_plugin(responder)])
                .collect();
        }
        let mut all = Vec::new();
        for plugin in plugins {
            // The plugin serves files from a directory.
            if plugin.role.folder.is_some() {
                all.push(Destination::from_plugin(plugin));
            }
            // Skip plugins that use a service only for their own requests or for mirroring.
            let mut outputs = plugin.role.outputs.iter();
            if outputs.any(|output| output.fact == Fact::Service) {
                for reference in &plugin.declared.services {
                    let is_secret = plugin.settings.has_secrets;
                    let service = self.service_destination(route, &reference.name, is_secret);
                    all.extend(service);
                }
            }
        }
        all.extend(self.module_destinations(route, plugins, modules));
        // Add the route's own service, unless a plugin always selects a different one.
        let unconditional = plugins.iter().filter(|plugin| plugin.condition.is_none());
        let mut outputs = unconditional.flat_map(|plugin| &plugin.role.outputs);
        let is_replaced = outputs
            .any(|output| output.fact == Fact::Service && output.effect == Effect::Overwrites);
        if let Some(name) = route.service.as_ref().filter(|_| !is_replaced) {
            all.extend(self.service_destination(route, name, false));
        }
        if all.is_empty() {
            let mut handlers = plugins
                .iter()
                .rev()
                .filter(|plugin| is_handler(&plugin.plugged.hooks));
            all.extend(
                responder
                    .or_else(|| handlers.next())
                    .map(Destination::from_plugin),
            );
        }
        all.into()
    }

    fn service_destination(
        &self,
        route: &Route,
        name: &str,
        is_secret: bool,
    ) -> Option<Destination> {
        let services = self.artifacts.services.get(&route.namespace)?;
        let (name, service) = services.get_key_value(name)?;
        let name = (!is_secret).then(|| name.clone());
        Some(service.destination(name))
    }

    /// Returns the modules that serve assets, plus the last request handler if the route has no
    /// service. Earlier handlers are assumed to forward requests.
    fn module_destinations(
        &self,
        route: &Route,
        plugins: &[ChainMember<'_>],
        modules: &[Arc<dyn Hooks>],
    ) -> Vec<Destination> {
        let entries = plugins
            .iter()
            .map(|plugin| (plugin.module_name(), &plugin.plugged.hooks));
        let listed = route
            .modules
            .iter()
            .map(|name| Some(name.as_str()))
            .zip(modules);
        // A later native handler such as `files` responds instead of the module, whereas a cache
        // only forwards requests.
        let may_respond = |hooks: &Arc<dyn Hooks>| {
            !self
                .compiler
                .registry
                .get(hooks.name())
                .is_some_and(|entry| entry.calls_next())
        };
        let hooks: Vec<_> = entries
            .filter(|(_, hooks)| may_respond(hooks))
            .chain(listed)
            .collect();
        let last_handler = hooks.iter().rposition(|(_, hooks)| is_handler(hooks));
        let mut all = Vec::new();
        for (position, (name, _)) in hooks.into_iter().enumerate() {
            let Some(name) = name else {
                continue;
            };
            if let Some(assets) = self.assets_destination(route, name) {
                all.push(assets);
            } else if route.service.is_none() && last_handler == Some(position) {
                all.push(Destination::module(name));
            }
        }
        all
    }

    /// Returns the destination of a module that serves assets.
    #[cfg(feature = "js")]
    fn assets_destination(&self, route: &Route, name: &str) -> Option<Destination> {
        let modules = self.artifacts.modules.get(&route.namespace)?;
        let module = modules.compiled.get(name)?;
        let has_assets = module.has_assets();
        has_assets.then(|| Destination::module_with_assets(name, module))
    }

    /// Returns `None`, because modules fail to compile without the `js` feature.
    #[cfg(not(feature = "js"))]
    fn assets_destination(&self, _: &Route, _: &str) -> Option<Destination> {
        None
    }
}

pub(super) fn is_handler(hooks: &Arc<dyn Hooks>) -> bool {
    hooks.points().contains(HookSet::REQUEST_HANDLER)
}
