//! Finds the resources to recompile: the changed resources and their dependents. All other
//! artifacts are reused without being read. In the first compilation, every resource counts as
//! changed.
//!
//! | Changed resource | Also recompiled |
//! | --- | --- |
//! | a route, a new service, a new or changed collection | nothing |
//! | a new secret | the namespace's modules, if one of them may read it |
//! | a consumer | routes on which a plugin sets a constant credential |
//! | a domain | the domain table |
//! | a stream, a service, a domain, a namespace | the stream table |
//! | a changed or deleted service | services that fall back to it, and routes that use it |
//! | any recompiled or deleted service | routes whose modules can select a service |
//! | a changed or deleted secret | services, routes and modules that reference it, and the modules of those routes |
//! | a deleted consumer, or one with other scopes | routes whose plugins reference it |
//! | a module, a deleted collection | the namespace's modules, and everything that lists one |
//! | a namespace | its services and routes |
//! | the global settings, a global plugin's secret | everything |
//!
//! Resources that did not compile, and the routes that need them, count as changed too.

use super::consumers::NamedConsumer;
use super::unavailable::broken_keys;
use super::{Artifacts, Compiler, secrets};
use dgate_model::resource::{Key, Kind, Spec, State, Stored};
use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

/// The keys of the resources to compile. A key that is absent from the state denotes a deletion.
/// The set contains either all of a namespace's modules or none.
pub(super) struct Changes<'a>(BTreeSet<&'a Key>);

impl<'a> Changes<'a> {
    /// The changes since the state from which `base` was compiled.
    pub(super) fn since(base: &'a Artifacts, state: &'a State) -> Self {
        let mut keys = BTreeSet::new();
        // Namespaces are grouped by whether all or only some of their services and routes are
        // affected.
        let mut fully_affected = BTreeSet::new();
        let mut partly_affected = BTreeSet::new();
        // The old versions of services and secrets.
        let mut replaced = BTreeSet::new();
        let mut module_namespaces = HashSet::new();
        // The consumers that were deleted, or whose scopes have changed.
        let mut removed_consumers = HashSet::new();
        let mut consumer_namespaces = HashSet::new();
        // First, collect the changed resources and classify their effects.
        for (key, old) in base.state.differences(state) {
            keys.insert(key);
            let namespace = key.namespace.as_str();
            if key.kind == Kind::Consumer {
                consumer_namespaces.insert(namespace);
            }
            match (key.kind, old) {
                (Kind::Secret, None) if base.has_module_with_secret(key) => {
                    module_namespaces.insert(namespace)
                }
                (Kind::Route | Kind::Domain | Kind::Stream, _)
                | (Kind::Service | Kind::Secret, None) => continue,
                (Kind::Collection, _)
                    if state.get(key).is_some()
                        && state.queue(key).is_some() == base.state.queue(key).is_some() =>
                {
                    continue;
                }
                (Kind::Consumer, _) if !may_leave_scope(old, state.get(key)) => continue,
                (Kind::Service | Kind::Secret, Some(old)) => replaced.insert(Arc::as_ptr(old)),
                (Kind::Consumer, _) => removed_consumers.insert((namespace, key.name.as_str())),
                (Kind::Module | Kind::Collection, _) => module_namespaces.insert(namespace),
                _ => fully_affected.insert(namespace),
            };
            partly_affected.insert(namespace);
        }
        let out_of_service = broken_keys(&base.errors).chain(&base.unavailable_routes);
        for key in out_of_service.filter_map(|key| state.key(key)) {
            keys.insert(key);
            if key.kind == Kind::Module {
                module_namespaces.insert(key.namespace.as_str());
                partly_affected.insert(key.namespace.as_str());
            }
        }
        // Then add the resources that depend on them.
        for namespace in consumer_namespaces {
            let first = Key::new(Kind::Route, namespace, "");
            let routes = base
                .ordered_by_consumers
                .iter_from(&first)
                .map(|(key, ())| key);
            keys.extend(routes.take_while(|key| key.namespace == namespace));
        }
        let all = |kind, namespace| {
            state
                .of_kind_in_namespace(kind, namespace)
                .map(|(key, _)| key)
        };
        for namespace in &fully_affected {
            for kind in [Kind::Service, Kind::Module, Kind::Route] {
                keys.extend(all(kind, namespace));
            }
            // These kinds do not depend on the namespace's settings, so they need rechecking only
            // if it was deleted.
            if state.get(&Key::namespace(namespace)).is_none() {
                for kind in [Kind::Secret, Kind::Collection, Kind::Domain] {
                    keys.extend(all(kind, namespace));
                }
            }
        }
        let is_replaced = |stored: &Arc<Stored>| replaced.contains(&Arc::as_ptr(stored));
        for namespace in partly_affected.difference(&fully_affected) {
            let key_of = |kind, name: &str| state.key(&Key::new(kind, *namespace, name));
            let modules = base.modules.get(*namespace);
            let routes = base.routes.get(*namespace).into_iter();
            let gives_new_secret = routes
                .flat_map(|all| all.values())
                .chain(base.app.routes.values())
                .any(|route| route.has_modules() && route.secrets().any(is_replaced));
            let has_modules = module_namespaces.contains(namespace)
                || gives_new_secret
                || modules.is_some_and(|modules| modules.secrets.iter().any(is_replaced));
            if has_modules {
                keys.extend(all(Kind::Module, namespace));
            }
            let services = base.services.get(*namespace).into_iter();
            for (name, service) in services.flat_map(|all| all.iter()) {
                let secrets = service.secrets.iter().chain(&service.plugin_secrets);
                let mut plugins = service.stored.spec.plugins().iter();
                if secrets.chain(&service.fallback).any(is_replaced)
                    || has_modules && plugins.any(|usage| usage.module().is_some())
                {
                    keys.extend(key_of(Kind::Service, name));
                }
            }
            let is_removed =
                |named: &NamedConsumer| removed_consumers.contains(&(*namespace, &*named.name));
            let routes = base.routes.get(*namespace).into_iter();
            for (name, route) in routes.flat_map(|all| all.iter()) {
                if has_modules && route.has_modules()
                    || route.consumers.iter().any(is_removed)
                    || route.services().any(is_replaced)
                    || route.secrets().any(is_replaced)
                {
                    keys.extend(key_of(Kind::Route, name));
                }
            }
        }
        let services = keys.iter().filter(|key| key.kind == Kind::Service);
        let service_namespaces: BTreeSet<_> = services.map(|key| key.namespace.as_str()).collect();
        for namespace in service_namespaces {
            let choosing = base.service_selecting_routes(namespace);
            keys.extend(
                choosing.filter_map(|name| state.key(&Key::new(Kind::Route, namespace, name))),
            );
        }
        Self(keys)
    }

    /// Returns the affected namespaces. `default` is always included, because the application may
    /// have added routes to it.
    pub(super) fn namespaces(&self) -> BTreeSet<&'a str> {
        let mut found = BTreeSet::from(["default"]);
        found.extend(self.keys().map(|key| key.namespace.as_str()));
        found
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &'a Key> {
        self.0.iter().copied()
    }

    pub(super) fn keys_of_kind(&self, kind: Kind) -> impl Iterator<Item = &'a Key> {
        let from = self.0.range::<Key, _>(Key::new(kind, "", "")..).copied();
        from.take_while(move |key| key.kind == kind)
    }

    pub(super) fn contains(&self, key: &Key) -> bool {
        self.0.contains(key)
    }
}

impl Artifacts {
    /// Whether a module names this secret, which need not exist.
    fn has_module_with_secret(&self, secret: &Key) -> bool {
        let modules = self.modules.get(secret.namespace.as_str());
        let mut stored = modules.into_iter().flat_map(|modules| &modules.stored);
        stored.any(|module| secrets::names_in_resource(module).contains(&secret.name.as_str()))
    }

    /// The names of the routes whose modules can choose a service.
    fn service_selecting_routes(&self, namespace: &str) -> impl Iterator<Item = &str> {
        let modules = self.modules.get(namespace);
        let may_choose = modules.is_some_and(|modules| modules.may_choose_services);
        let routes = self.routes.get(namespace).filter(|_| may_choose);
        let all = routes.into_iter().flat_map(|all| all.iter());
        let choosing = all.filter(|(_, route)| route.namespace_services().is_some());
        choosing.map(|(name, _)| &**name)
    }

    pub(super) fn has_service_selecting_route(&self, namespace: &str) -> bool {
        self.service_selecting_routes(namespace).next().is_some()
    }

    /// Returns whether an incremental compilation can start from these artifacts.
    pub(super) fn is_base_for(&self, state: &State, compiler: &Compiler) -> bool {
        let is_same = |name: &str| {
            let key = Key::new(Kind::Secret, "default", name);
            self.state.get(&key).map(Arc::as_ptr) == state.get(&key).map(Arc::as_ptr)
        };
        !self.has_candidate_artifacts
            && self.generation == compiler.generation
            && self.has_default_order_of(state)
            && secrets::names_in_plugins(&compiler.globals.plugins)
                .into_iter()
                .all(is_same)
    }

    /// Returns the artifacts that remain valid after the changes. Consumers are omitted, because
    /// they are updated separately.
    pub(super) fn without(&self, changes: &Changes<'_>) -> Self {
        let modules_without_hooks = self
            .modules_without_hooks
            .iter()
            .filter(|module| !changes.contains(&module.warning.key));
        let mut artifacts = Self {
            tables: self.tables.clone(),
            modules: self.modules.clone(),
            #[cfg(feature = "js")]
            job_services: self.job_services.clone(),
            domains: self.domains.clone(),
            streams: self.streams.clone(),
            closed_admin_routes: self.closed_admin_routes.without_routes(),
            services: self.services.clone(),
            routes: self.routes.clone(),
            plugins: self.plugins.clone(),
            likely_mistakes: self.likely_mistakes.clone(),
            consumer_limits: self.consumer_limits.clone(),
            asset_rewrites: self.asset_rewrites.clone(),
            plugin_problems: self.plugin_problems.clone(),
            ordered_by_consumers: self.ordered_by_consumers.clone(),
            requiring_auth: self.requiring_auth.clone(),
            unreachable: self.unreachable.clone(),
            outdated: self.outdated.clone(),
            modules_without_hooks: modules_without_hooks.cloned().collect(),
            ..Self::default()
        };
        artifacts.plugins.remove_all_of(None);
        for key in changes.keys() {
            let namespace = &key.namespace;
            let name = key.name.as_str();
            artifacts.outdated.remove(key);
            if matches!(
                key.kind,
                Kind::Stream | Kind::Service | Kind::Domain | Kind::Namespace
            ) {
                artifacts.streams = None;
            }
            match key.kind {
                Kind::Service => {
                    artifacts.requiring_auth.remove(key);
                    if let Some(services) = artifacts.services.get_mut(namespace) {
                        services.remove(name);
                    }
                }
                Kind::Route => {
                    artifacts.ordered_by_consumers.remove(key);
                    if let Some(routes) = artifacts.routes.get_mut(namespace) {
                        routes.remove(name);
                    }
                }
                Kind::Module => {
                    artifacts.modules.remove(namespace);
                    // The namespace's plugins may list the module.
                    artifacts
                        .plugins
                        .remove_all_of(Some(&Key::namespace(namespace)));
                }
                Kind::Domain => artifacts.domains = None,
                Kind::Namespace => {}
                // The namespace's plugins may use the secret.
                Kind::Secret => artifacts
                    .plugins
                    .remove_all_of(Some(&Key::namespace(namespace))),
                _ => continue,
            }
            artifacts.plugins.remove_all_of(Some(key));
        }
        for namespace in changes.namespaces() {
            artifacts.tables.remove(namespace);
            if artifacts
                .services
                .get(namespace)
                .is_some_and(|all| all.is_empty())
            {
                artifacts.services.remove(namespace);
            }
            if artifacts
                .routes
                .get(namespace)
                .is_some_and(|all| all.is_empty())
            {
                artifacts.routes.remove(namespace);
            }
        }
        artifacts
    }
}

/// Whether a change of a consumer may remove it from a scope.
fn may_leave_scope(old: Option<&Arc<Stored>>, new: Option<&Arc<Stored>>) -> bool {
    match [old, new].map(|version| version.map(|stored| &stored.spec)) {
        [Some(Spec::Consumer(old)), Some(Spec::Consumer(new))] => old.scopes != new.scopes,
        [_, new] => new.is_none(),
    }
}
