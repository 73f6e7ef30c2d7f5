//! Validates the `env` bindings of modules and routes, and applies a route's `env` overrides to its
//! modules.

use super::super::order::PluginOrder;
use super::{Compilation, Problem};
use dgate_core::Hooks;
use dgate_model::config::join;
use dgate_model::resource::{self, Env, EnvValue, Key, Kind, MissingResource};
use std::sync::Arc;

impl Compilation<'_> {
    /// Reports invalid bindings and references to missing resources. `pointer` is the JSON pointer
    /// to `env`.
    pub(super) fn check_env(&mut self, key: &Key, pointer: &str, env: &Env) {
        for (name, value) in env {
            // A route is recompiled only when a listed module changes, so the binding would become
            // stale.
            if key.kind == Kind::Route && matches!(value, EnvValue::Module(_)) {
                let detail = "a route cannot bind a module: move this value to `env` of the module that uses it";
                self.invalid(key, join(pointer, name), detail);
                continue;
            }
            // A `hyperdrive` binding changes how long a JavaScript engine keeps its sockets open.
            // All routes that use a module share its engines, so the binding cannot vary by route.
            if key.kind == Kind::Route && matches!(value, EnvValue::Hyperdrive(_)) {
                let detail = "a route cannot bind `hyperdrive`: move this value to `env` of the module, or use `secret`";
                self.invalid(key, join(pointer, name), detail);
                continue;
            }
            if let EnvValue::Queue(binding) = value {
                if let Some(detail) = binding.delay_problem() {
                    self.invalid(key, join(&join(pointer, name), "delay"), detail);
                }
                self.check_queue(key, join(pointer, name), &binding.queue);
            } else if let Some(dependency) = value.needs(&key.namespace) {
                self.check_dependency(key, join(pointer, name), dependency);
            }
        }
    }

    /// Reports a resource that a module needs, unless it exists.
    pub(super) fn check_dependency(&mut self, key: &Key, pointer: String, dependency: Key) {
        if self.state.get(&dependency).is_some() {
            return;
        }
        let error = MissingResource(dependency.clone()).at(pointer);
        self.problems.push(Problem {
            other: Some(dependency),
            ..Problem::from_diagnostic(key, error)
        });
    }

    /// Returns the hooks of a route's modules, outermost first.
    #[cfg(feature = "js")]
    pub(super) fn module_hooks(
        &self,
        route: &resource::Route,
        order: &PluginOrder,
    ) -> Vec<Arc<dyn Hooks>> {
        let Some(modules) = self.artifacts.modules.get(&route.namespace) else {
            return Vec::new();
        };
        let secrets = |name: &str| self.secret(&route.namespace, name);
        module_hooks(route, order, &modules.compiled, &secrets)
    }

    /// Returns no hooks, because routes with modules fail to compile without the `js` feature.
    #[cfg(not(feature = "js"))]
    pub(super) fn module_hooks(&self, _: &resource::Route, _: &PluginOrder) -> Vec<Arc<dyn Hooks>> {
        Vec::new()
    }
}

/// Returns the hooks of a route's modules, outermost first, with the route's `env` overrides
/// applied.
#[cfg(feature = "js")]
pub fn module_hooks(
    route: &resource::Route,
    order: &PluginOrder,
    modules: &dgate_js::Modules,
    secrets: &dyn Fn(&str) -> Option<String>,
) -> Vec<Arc<dyn Hooks>> {
    let mut hooks = Vec::<Arc<dyn Hooks>>::new();
    for name in order.modules() {
        let Some(module) = modules.get(name) else {
            continue;
        };
        if modules.runs_through_import(name, &route.modules) {
            hooks.push(super::modules::IMPORTED.clone());
            continue;
        }
        let completes = module.exports_request_complete();
        let has_hooks = completes || module.points() != dgate_core::hook::HookSet::NONE;
        let item = match route.module_env.get(name) {
            Some(env) if has_hooks => module.with_env(env, secrets),
            _ if completes => dgate_js::JsModule::clone(&module),
            _ => {
                hooks.push(module);
                continue;
            }
        };
        hooks.push(Arc::new(item.with_completion_hook()));
    }
    hooks
}
