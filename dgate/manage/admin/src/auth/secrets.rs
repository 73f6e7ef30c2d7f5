//! Finds modules and services that could reveal a secret in a dry run.
//!
//! A dry run executes a changed module's top-level code with the secrets in its `env`, and returns
//! any error to the caller. Modules that import each other share an engine, so each can reach the
//! others' secrets. A `configSchema` can also use `pattern` to probe the secrets in a plugin's
//! configuration. A service's active health checks can start during a dry run, and send a password
//! to the service's outbound proxy.

use dgate_model::resource::{EnvValue, Key, Kind, Module, Service, Spec, State};
use std::collections::{BTreeMap, BTreeSet};

/// Returns the first service whose health checks could send a secret to a proxy that the stored
/// service does not send it to.
pub(super) fn first_exposing_service<'a>(
    mut services: impl Iterator<Item = &'a Service>,
    state: &State,
) -> Option<Key> {
    services.find_map(|service| {
        service.outbound_proxy.as_ref()?.password_secret()?;
        service.health_check.as_ref()?.active.as_ref()?;
        let key = Key::new(Kind::Service, &*service.namespace, &*service.name);
        let is_unchanged = state.get(&key).is_some_and(|stored| {
            matches!(&stored.spec, Spec::Service(old) if old.outbound_proxy == service.outbound_proxy)
        });
        (!is_unchanged).then_some(key)
    })
}

/// Returns the first module that has changed code or `env` and would run with access to a secret.
pub(super) fn first_exposing_module<'a>(
    modules: impl Iterator<Item = &'a Module>,
    unstored: &[&'a Spec],
    state: &'a State,
) -> Option<Key> {
    let key = |module: &Module| Key::new(Kind::Module, &*module.namespace, &*module.name);
    let is_unchanged = |new: &Module| {
        state.get(&key(new)).is_some_and(|stored| {
            matches!(&stored.spec, Spec::Module(old) if old.code() == new.code() && old.env == new.env)
        })
    };
    let mut changed: BTreeMap<&str, Vec<&Module>> = BTreeMap::new();
    for module in modules.filter(|module| !is_unchanged(module)) {
        changed.entry(&module.namespace).or_default().push(module);
    }
    changed.into_iter().find_map(|(namespace, changed)| {
        let in_namespace = |spec: &'a Spec| match spec {
            Spec::Module(module) if module.namespace == namespace => Some(&**module),
            _ => None,
        };
        let names: BTreeSet<_> = changed.iter().map(|module| &module.name).collect();
        let stored = state.of_kind(Kind::Module);
        let stored = stored.filter_map(|(_, stored)| in_namespace(&stored.spec));
        let mut namespace_modules: Vec<_> = stored
            .filter(|module| !names.contains(&module.name))
            .collect();
        namespace_modules.extend(&changed);
        // Rollout candidates are recompiled on top of the change.
        let candidates = state
            .active_rollouts()
            .flat_map(|rollout| rollout.candidate.0.iter());
        namespace_modules.extend(candidates.filter_map(in_namespace));
        let exposed = find_modules_with_secret_access(
            &namespace_modules,
            find_plugins_with_secrets(namespace, unstored, state),
        );
        let found = changed
            .iter()
            .find(|module| exposed.contains(&*module.name))?;
        Some(key(found))
    })
}

/// Returns the namespace's modules that are used as plugins with a secret in their configuration.
/// Searches `unstored` (the input and the routes in code), the stored state and active rollouts.
fn find_plugins_with_secrets<'a>(
    namespace: &str,
    unstored: &[&'a Spec],
    state: &'a State,
) -> Vec<&'a str> {
    let stored = state.all().map(|(_, stored)| &stored.spec);
    let candidates = state
        .active_rollouts()
        .flat_map(|rollout| rollout.candidate.0.iter());
    let mut names = Vec::new();
    for spec in unstored.iter().copied().chain(stored).chain(candidates) {
        for usage in spec.plugins() {
            if let Some(name) = usage.module()
                && spec.key().namespace == namespace
                && dgate_ledger::secrets(&usage.config.to_string())
                    .next()
                    .is_some()
            {
                names.push(name);
            }
        }
    }
    names
}

/// Returns the modules that receive a secret, and all modules connected to them by imports in
/// either direction.
fn find_modules_with_secret_access<'a>(
    namespace_modules: &[&'a Module],
    configured: Vec<&'a str>,
) -> BTreeSet<&'a str> {
    let is_secret = |value: &EnvValue| value.secret().is_some();
    let with_secret = namespace_modules
        .iter()
        .filter(|module| module.env.values().any(is_secret));
    let mut pending: Vec<&'a str> = with_secret.map(|module| module.name.as_str()).collect();
    pending.extend(configured);
    if pending.is_empty() {
        return BTreeSet::new();
    }
    let names: BTreeSet<&'a str> = namespace_modules
        .iter()
        .map(|module| module.name.as_str())
        .collect();
    let mut neighbours: BTreeMap<&'a str, Vec<&'a str>> = BTreeMap::new();
    for &module in namespace_modules {
        for import in imports(module) {
            // An import may have an extension, such as `.ts`.
            let stem = import.rsplit_once('.').map(|(stem, _)| stem);
            let spellings = [Some(&*import), stem].into_iter().flatten();
            for &other in spellings.filter_map(|text| names.get(text)) {
                neighbours.entry(&module.name).or_default().push(other);
                neighbours.entry(other).or_default().push(&module.name);
            }
        }
    }
    let mut found = BTreeSet::new();
    while let Some(name) = pending.pop() {
        found.insert(name);
        pending.extend(neighbours.remove(name).unwrap_or_default());
    }
    found
}

#[cfg(feature = "js")]
fn imports(module: &Module) -> Vec<String> {
    dgate_js::siblings(module)
}

#[cfg(not(feature = "js"))]
fn imports(_: &Module) -> Vec<String> {
    Vec::new()
}
