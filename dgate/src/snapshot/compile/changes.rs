//! Finds the resources that a compilation must look at: the changed ones, and those that depend on them. It keeps the
//! parts of all others without reading them. For a first compilation, every resource is a changed one.
//!
//! | what changes | what is compiled with it |
//! | --- | --- |
//! | a route, a domain, a new service, a new or changed consumer | nothing |
//! | another service | the services that fall back to it, and the routes that use it |
//! | a deleted consumer | the routes whose plugins name it |
//! | a module, secret or collection | the services of the namespace, and its routes with modules or secrets |
//! | a namespace | its services and routes |
//! | the global settings, a secret of namespace `default` if a global plugin has secrets | everything |

use super::{Compiler, Kept, secrets};
use crate::resource::{Key, Kind, State, Stored};
use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

/// The keys of the resources to compile. Those that the state lacks have been deleted.
pub(super) struct Changes<'a>(BTreeSet<&'a Key>);

impl<'a> Changes<'a> {
    /// The changes since the state from which `base` was compiled.
    pub(super) fn since(base: &'a Kept, state: &'a State) -> Self {
        let mut keys = BTreeSet::new();
        // The namespaces in which all services and routes are affected, and those in which only some are.
        let (mut whole, mut in_part) = (BTreeSet::new(), BTreeSet::new());
        let (mut services, mut deleted_consumers) = (HashSet::new(), HashSet::new());
        // The namespaces with a changed module, secret or collection.
        let mut with_values = BTreeSet::new();
        for (key, old) in base.state.differences(state) {
            keys.insert(key);
            let namespace = key.namespace.as_str();
            match (key.kind, old) {
                (Kind::Route | Kind::Domain, _) | (Kind::Service, None) => {}
                (Kind::Service, Some(old)) => {
                    services.insert(Arc::as_ptr(old));
                    in_part.insert(namespace);
                }
                (Kind::Consumer, _) if state.get(key).is_some() => {}
                (Kind::Consumer, _) => {
                    deleted_consumers.insert((namespace, key.name.as_str()));
                    in_part.insert(namespace);
                }
                (Kind::Module | Kind::Secret | Kind::Collection, _) => {
                    with_values.insert(namespace);
                    in_part.insert(namespace);
                }
                _ => drop(whole.insert(namespace)),
            }
        }
        let all = |kind, namespace| state.of_kind_in(kind, namespace).map(|(key, _)| key);
        for namespace in whole.union(&with_values) {
            keys.extend(all(Kind::Service, namespace));
        }
        for namespace in &whole {
            keys.extend(all(Kind::Route, namespace));
        }
        let is_changed = |service: &Arc<Stored>| services.contains(&Arc::as_ptr(service));
        for namespace in in_part.difference(&whole) {
            let key_of = |kind, name: &str| state.key(&Key::new(kind, *namespace, name));
            let has_values = with_values.contains(namespace);
            let is_deleted = |name: &Arc<str>| deleted_consumers.contains(&(*namespace, &**name));
            for (name, service) in base
                .services
                .get(*namespace)
                .into_iter()
                .flat_map(|all| all.iter())
            {
                if service.fallback.as_ref().is_some_and(is_changed) {
                    keys.extend(key_of(Kind::Service, name));
                }
            }
            for (name, route) in base
                .routes
                .get(*namespace)
                .into_iter()
                .flat_map(|all| all.iter())
            {
                if has_values && route.has_modules_or_secrets()
                    || route.consumers.iter().any(is_deleted)
                    || route.services().any(is_changed)
                {
                    keys.extend(key_of(Kind::Route, name));
                }
            }
        }
        Self(keys)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &'a Key> {
        self.0.iter().copied()
    }

    pub(super) fn of_kind(&self, kind: Kind) -> impl Iterator<Item = &'a Key> {
        let from = self.0.range::<Key, _>(Key::new(kind, "", "")..).copied();
        from.take_while(move |key| key.kind == kind)
    }

    pub(super) fn contains(&self, key: &Key) -> bool {
        self.0.contains(key)
    }
}

impl Kept {
    /// Whether a compilation can start from these parts. Otherwise it looks at every resource.
    pub(super) fn is_base_for(&self, state: &State, compiler: &Compiler) -> bool {
        let mut plugins = compiler.globals.plugins.iter();
        let has_secrets = plugins.any(|usage| secrets::mentions(&usage.config));
        // Global plugins use these secrets.
        let is_global = |key: &Key| key.kind == Kind::Secret && key.namespace == "default";
        !self.is_mixed
            && self.generation == compiler.generation
            && !(has_secrets && self.state.differences(state).any(|(key, _)| is_global(key)))
    }

    /// The parts that remain valid after the changes. Tables, modules, consumers and certificates are left out,
    /// because their own steps reuse them.
    pub(super) fn without(&self, changes: &Changes<'_>) -> Self {
        let hookless = self
            .hookless
            .iter()
            .filter(|h| !changes.contains(&h.warning.key));
        let mut kept = Self {
            services: self.services.clone(),
            routes: self.routes.clone(),
            plugins: self.plugins.clone(),
            unlikely: self.unlikely.clone(),
            unreachable: self.unreachable.clone(),
            hookless: hookless.cloned().collect(),
            ..Self::default()
        };
        kept.plugins.remove_all_of(None);
        for key in changes.all() {
            let (namespace, name) = (&key.namespace, key.name.as_str());
            match key.kind {
                Kind::Service => drop(kept.services.get_mut(namespace).map(|all| all.remove(name))),
                Kind::Route => drop(kept.routes.get_mut(namespace).map(|all| all.remove(name))),
                Kind::Namespace => {}
                // The plugins of the namespace may use it.
                Kind::Secret => kept.plugins.remove_all_of(Some(&Key::namespace(namespace))),
                _ => continue,
            }
            kept.plugins.remove_all_of(Some(key));
        }
        kept.services.retain(|_, all| !all.is_empty());
        kept.routes.retain(|_, all| !all.is_empty());
        kept
    }
}
