//! Lists what a rollout must try before it commits, and warns about what it cannot try.

use super::{Artifacts, Snapshot, secrets};
use dgate_core::Target;
use dgate_core::internal::exchange::ChangedModules;
use dgate_model::problem::Warning;
use dgate_model::resource::rollout::Rollout;
use dgate_model::resource::{EnvValue, Key, Kind, Service, Spec, State};
use dgate_model::rollout_stats::{ChangedResource, UseKey, UseKind};
use serde_json::Value as Json;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

/// A deleted service or module is not listed, because its former users show whether it is missed.
pub(super) fn changed_resources(
    rollout: &Rollout,
    live: &Artifacts,
    candidate: &Artifacts,
) -> Vec<ChangedResource> {
    let resource = |kind, name: &str| ChangedResource::new(UseKey::new(kind, name));
    let mut changes = Vec::new();
    let mut jobs = BTreeSet::new();
    let live_entries = plugin_entries(live, &rollout.settings.namespace);
    let with_entries = |kind, spec: &Spec| ChangedResource {
        configured_modules: configured_modules(spec, live, &live_entries),
        ..resource(kind, &spec.key().name)
    };
    for (key, spec) in edited_specs(rollout, live, candidate) {
        match spec {
            Spec::Route(_) => changes.push(with_entries(UseKind::Route, spec)),
            Spec::Service(service) => {
                changes.push(with_entries(UseKind::Service, spec));
                changes.extend(added_endpoints(&key, service, live));
            }
            Spec::Module(_) => {
                let users = candidate.module_users(&key);
                jobs.extend(users.jobs);
                // A module that only jobs run is listed as those jobs.
                if !users.is_only_for_jobs {
                    changes.push(ChangedResource {
                        modules: users.modules,
                        ..resource(UseKind::Module, &key.name)
                    });
                }
            }
            _ => {}
        }
    }
    changes.extend(jobs.iter().map(|name| resource(UseKind::Job, name)));
    let deleted_routes = rollout.deletes().filter(|key| key.kind == Kind::Route);
    changes.extend(deleted_routes.map(|key| ChangedResource {
        is_deleted: true,
        ..resource(UseKind::Route, &key.name)
    }));
    changes
}

/// Returns the modules that the candidate has compiled again, which includes the importers of a
/// changed library, and the modules to which it gives new settings.
pub(super) fn changed_modules(
    rollout: &Rollout,
    live: &Artifacts,
    candidate: &Artifacts,
) -> ChangedModules {
    let namespace = rollout.settings.namespace.as_str();
    let mut names: BTreeSet<Arc<str>> = BTreeSet::new();
    for (key, _) in candidate
        .state
        .of_kind_in_namespace(Kind::Module, namespace)
    {
        let old = live.module(namespace, &key.name);
        let versions = old.zip(candidate.module(namespace, &key.name));
        if !versions.is_some_and(|(old, new)| Arc::ptr_eq(old, new)) {
            names.insert(key.name.as_str().into());
        }
    }
    ChangedModules {
        rollout: rollout.id,
        names,
    }
}

/// The modules to which the candidate gives a configuration, an `env` or a secret that the live
/// version lacks.
pub(super) fn reconfigured_modules(
    rollout: &Rollout,
    live: &Artifacts,
    candidate: &State,
) -> BTreeSet<Arc<str>> {
    let namespace = rollout.settings.namespace.as_str();
    let keys = rollout.keys().filter(|key| key.kind == Kind::Secret);
    let edited = keys.map(|key| key.name).collect();
    let mut names = modules_given_secrets(candidate, live, namespace, &edited);
    let live_entries = plugin_entries(live, namespace);
    for spec in rollout.candidate.0.iter() {
        names.extend(configured_modules(spec, live, &live_entries));
    }
    names
}

/// The modules that get one of the `edited` secrets through a plugin entry or a route's `env`. The
/// routes in code are those of `base`.
pub(super) fn modules_given_secrets(
    state: &State,
    base: &Artifacts,
    namespace: &str,
    edited: &BTreeSet<String>,
) -> BTreeSet<Arc<str>> {
    let mut names: BTreeSet<Arc<str>> = BTreeSet::new();
    if edited.is_empty() {
        return names;
    }
    let configured = [Kind::Namespace, Kind::Service, Kind::Route]
        .into_iter()
        .flat_map(|kind| state.of_kind_in_namespace(kind, namespace));
    for (_, stored) in configured.chain(base.app_routes_in(namespace)) {
        if let Spec::Route(route) = &stored.spec {
            for (module, env) in &route.module_env {
                let mut used = env.values().filter_map(EnvValue::secret);
                if used.any(|name| edited.contains(name)) {
                    names.insert(module.as_str().into());
                }
            }
        }
        for entry in stored.spec.plugins() {
            let mut used = secrets::names_in_plugins([entry]).into_iter();
            if used.any(|name| edited.contains(name)) {
                names.extend(entry.module().map(Arc::from));
            }
        }
    }
    names
}

/// The name and configuration of each plugin entry in a namespace.
type PluginEntries<'a> = HashSet<(&'a str, &'a Json)>;

fn plugin_entries<'a>(version: &'a Artifacts, namespace: &'a str) -> PluginEntries<'a> {
    let mut entries = HashSet::new();
    let configured = [Kind::Service, Kind::Route]
        .into_iter()
        .flat_map(|kind| version.state.of_kind_in_namespace(kind, namespace));
    for (_, stored) in configured.chain(version.app_routes_in(namespace)) {
        let plugins = stored.spec.plugins().iter();
        entries.extend(plugins.map(|entry| (entry.name.as_str(), &entry.config)));
    }
    entries
}

/// The modules that `spec` runs with a configuration or an `env` that the live version lacks. An entry
/// that has only moved is not new.
fn configured_modules<'a>(
    spec: &'a Spec,
    live: &Artifacts,
    live_entries: &PluginEntries<'a>,
) -> Vec<Arc<str>> {
    let mut names: Vec<Arc<str>> = Vec::new();
    for entry in spec.plugins() {
        if !live_entries.contains(&(entry.name.as_str(), &entry.config)) {
            names.extend(entry.module().map(Arc::from));
        }
    }
    if let Spec::Route(route) = spec {
        let old_env = match live.state.get(&spec.key()).map(|stored| &stored.spec) {
            Some(Spec::Route(old)) => Some(&old.module_env),
            _ => None,
        };
        for name in &route.modules {
            let name: &str = name;
            if route.module_env.get(name) != old_env.and_then(|env| env.get(name)) {
                names.push(name.into());
            }
        }
    }
    names
}

/// The resources that a rollout edits, and those that refer to a secret that it edits.
fn edited_specs<'a>(
    rollout: &'a Rollout,
    live: &Artifacts,
    candidate: &'a Artifacts,
) -> BTreeMap<Key, &'a Spec> {
    let specs = rollout.candidate.0.iter().map(|spec| (spec.key(), spec));
    // A resource that equals the live version has only a new owner.
    let mut edited: BTreeMap<Key, &Spec> = specs
        .filter(|(key, spec)| live.state.get(key).is_none_or(|old| old.spec != **spec))
        .collect();
    if edited.keys().all(|key| key.kind != Kind::Secret) {
        return edited;
    }
    let namespace = rollout.settings.namespace.as_str();
    let configured = [Kind::Service, Kind::Module, Kind::Route]
        .into_iter()
        .flat_map(|kind| candidate.state.of_kind_in_namespace(kind, namespace));
    for (key, stored) in configured.chain(candidate.app_routes_in(namespace)) {
        let mut names = secrets::names_in_resource(stored);
        names.extend(secrets::names_in_plugins(stored.spec.plugins()));
        let is_edited = |name: &str| edited.contains_key(&Key::new(Kind::Secret, namespace, name));
        if names.into_iter().any(is_edited) {
            edited.insert(key.clone(), &stored.spec);
        }
    }
    edited
}

/// The URLs that the live version of a service does not use. A service's only URL is not listed,
/// because its uses are those of the service.
fn added_endpoints(key: &Key, service: &Service, live: &Artifacts) -> Vec<ChangedResource> {
    let mut urls = usable_urls(service);
    if urls.len() == 1 {
        return Vec::new();
    }
    if let Some(Spec::Service(old)) = live.state.get(key).map(|stored| &stored.spec) {
        urls = &urls - &usable_urls(old);
    }
    let endpoint = UseKey::new(UseKind::Endpoint, &*key.name);
    urls.into_iter()
        .map(|url| ChangedResource::new(endpoint.clone().with_part(url)))
        .collect()
}

/// The URLs that are not drained, spelled as in the reports of their uses.
fn usable_urls(service: &Service) -> BTreeSet<String> {
    let usable = service.urls.iter().filter(|url| url.weight() > 0);
    usable
        .filter_map(|url| Some(Target::service_endpoint(url.url()).ok()?.to_string()))
        .collect()
}

/// What runs the code of a module.
#[derive(Default)]
struct ModuleUsers {
    /// The modules whose hooks count as uses of it.
    modules: Vec<Arc<str>>,
    /// The modules with a `schedule` that are or import it.
    jobs: Vec<String>,
    is_only_for_jobs: bool,
}

impl Artifacts {
    #[cfg(feature = "js")]
    fn module_users(&self, key: &Key) -> ModuleUsers {
        let Some(all) = self.modules.get(&key.namespace).map(|all| &all.compiled) else {
            return ModuleUsers::default();
        };
        let importers = all.with_importers(&key.name);
        let has_schedule = |name: &str| {
            let stored = self
                .state
                .get(&Key::new(Kind::Module, &*key.namespace, name));
            matches!(stored.map(|s| &s.spec), Some(Spec::Module(module)) if !module.schedule.is_empty())
        };
        let jobs = importers.iter().filter(|name| has_schedule(name));
        let jobs: Vec<_> = jobs.map(ToString::to_string).collect();
        let modules: Vec<Arc<str>> = if all.is_library(&key.name) {
            let with_hooks = importers.iter().filter(|name| !all.is_library(name));
            with_hooks.map(|name| Arc::from(*name)).collect()
        } else {
            vec![key.name.as_str().into()]
        };
        ModuleUsers {
            is_only_for_jobs: modules.is_empty() && !jobs.is_empty(),
            modules,
            jobs,
        }
    }

    #[cfg(not(feature = "js"))]
    fn module_users(&self, _: &Key) -> ModuleUsers {
        ModuleUsers::default()
    }
}

impl Snapshot {
    /// Merges or drops what the candidates of ended rollouts have written to module caches.
    #[cfg(feature = "js")]
    pub fn settle_caches(&self, results: &dyn Fn(u64) -> Option<dgate_js::RolloutResult>) {
        for modules in self.artifacts.modules.values() {
            modules.compiled.settle_caches(results);
        }
    }

    /// Returns the warnings for the start of a rollout.
    pub fn rollout_warnings(&self, id: u64) -> Vec<Warning> {
        let Some(split) = self.splits().find(|split| split.rollout.id == id) else {
            return Vec::new();
        };
        if split.rollout.settings.accepts_untried() {
            return Vec::new();
        }
        let mut warnings = Vec::new();
        let keys = split.rollout.candidate.0.iter().map(Spec::key);
        for key in keys.filter(|key| key.kind == Kind::Module) {
            for name in self.artifacts_of(Some(id)).module_users(&key).jobs {
                warnings.push(Warning {
                    key: key.clone(),
                    detail: format!(
                        "only the live version runs the job of module `{name}`, so the rollout pauses before its \
                         commit: resume it then, or start it with `--on-untried accept`"
                    ),
                });
            }
        }
        warnings
    }
}
