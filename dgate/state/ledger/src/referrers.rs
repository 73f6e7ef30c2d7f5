//! Finds references between resources. A resource that others refer to cannot be deleted.

use crate::change::Findings;
use dgate_model::resource::{Key, Kind, Service, Spec, State};
use std::collections::{BTreeMap, BTreeSet};

/// Above this number of keys, one pass over all references is faster than a search per key.
const MAX_SINGLE_SEARCHES: usize = 4;

/// The kinds that can refer to a resource of this kind.
fn referring_kinds(kind: Kind) -> &'static [Kind] {
    match kind {
        Kind::Namespace => &Kind::EVERY,
        Kind::Secret => &[Kind::Namespace, Kind::Service, Kind::Module, Kind::Route],
        Kind::Collection => &[Kind::Module, Kind::Route],
        Kind::Service => &[Kind::Service, Kind::Route, Kind::Stream],
        Kind::Module => &[Kind::Namespace, Kind::Service, Kind::Route],
        _ => &[],
    }
}

/// Maps each of `keys` to the resources whose [`references`] include it, in key order.
pub(super) fn referrers_by_key(
    state: &State,
    keys: &BTreeSet<Key>,
    findings: &Findings,
) -> BTreeMap<Key, Vec<Key>> {
    let mut dependents = BTreeMap::<Key, Vec<Key>>::new();
    let mut referenceable_keys = Vec::from_iter(keys);
    referenceable_keys.retain(|key| !referring_kinds(key.kind).is_empty());
    // Modules need the full pass, because `referrers` does not detect imports.
    let has_modules = referenceable_keys
        .iter()
        .any(|key| key.kind == Kind::Module);
    if referenceable_keys.len() <= MAX_SINGLE_SEARCHES && !has_modules {
        dependents.extend(
            referenceable_keys
                .into_iter()
                .map(|key| (key.clone(), referrers(state, key))),
        );
        return dependents;
    }
    for (dependent, stored) in state.all() {
        let mut dependencies = confirmed_references(&stored.spec, findings);
        dependencies.retain(|key| keys.contains(key));
        for key in dependencies {
            dependents.entry(key).or_default().push(dependent.clone());
        }
    }
    dependents
}

/// The resources that prevent the deletion of another one. Documents are not included.
pub(super) fn referrers(state: &State, key: &Key) -> Vec<Key> {
    let all = referring_kinds(key.kind)
        .iter()
        .flat_map(|kind| state.of_kind_in_namespace(*kind, &key.namespace));
    all.filter(|(_, stored)| refers(&stored.spec, key))
        .map(|(key, _)| key.clone())
        .collect()
}

/// Whether a resource or document of the same namespace refers to another resource, or belongs to
/// it.
fn refers(spec: &Spec, key: &Key) -> bool {
    match (key.kind, spec) {
        (Kind::Namespace, _) => !matches!(spec, Spec::Namespace(_)),
        (Kind::Service, Spec::Route(route)) => route.service.as_deref() == Some(&key.name),
        (Kind::Service, Spec::Stream(stream)) => stream.service == key.name,
        (Kind::Service, Spec::Service(service)) => fallback(service) == Some(&key.name),
        (Kind::Module, _) if modules_in_plugins(spec).any(|name| name == key.name) => true,
        (Kind::Module, Spec::Route(route)) => route.modules.contains(&key.name),
        (Kind::Collection, Spec::Document(document)) => document.collection == key.name,
        (Kind::Collection | Kind::Secret, _)
            if bound_resources(spec).any(|reference| reference == *key) =>
        {
            true
        }
        (Kind::Secret, spec) => {
            let reference = format!("${{secret:{}}}", key.name);
            secret_bearing_values(spec).any(|text| text.contains(&reference))
        }
        _ => false,
    }
}

/// The modules that a resource lists as `module/NAME`.
fn modules_in_plugins(spec: &Spec) -> impl Iterator<Item = &str> {
    spec.plugins().iter().filter_map(|usage| usage.module())
}

/// The secrets, collections and modules in the `env` of a module or a route, the queues that a
/// module consumes, and the collections of a shipped plugin.
fn bound_resources(spec: &Spec) -> impl Iterator<Item = Key> {
    let (namespace, lists) = match spec {
        Spec::Module(module) => (&*module.namespace, vec![&module.env]),
        Spec::Route(route) => (&*route.namespace, route.module_env.values().collect()),
        _ => ("", Vec::new()),
    };
    let values = lists.into_iter().flat_map(|env| env.values());
    let collections = match spec {
        Spec::Module(module) => module.required_collections(),
        _ => &[],
    };
    let consumed = match spec {
        Spec::Module(module) => &module.consumes[..],
        _ => &[],
    };
    let queues = consumed.iter().flat_map(|consumed| consumed.queues());
    let collections = collections
        .iter()
        .map(String::as_str)
        .chain(queues.map(|(_, name)| name))
        .map(move |name| Key::new(Kind::Collection, namespace, name));
    values
        .filter_map(move |value| value.needs(namespace))
        .chain(collections)
}

/// The service that gets the requests while the circuit breaker is open.
fn fallback(service: &Service) -> Option<&str> {
    let breaker = service.circuit_breaker.as_ref()?;
    breaker.fallback.as_ref()?.service.as_deref()
}

/// Returns every resource that `spec` may depend on, including its namespace.
///
/// The ledger cannot parse JavaScript, so any `./NAME` in a module's source counts as an import.
/// Use [`references_with`] if false positives matter.
pub fn references(spec: &Spec) -> BTreeSet<Key> {
    references_with(spec, |_| true)
}

/// Like `references`, but excludes the false imports that the proposing node detected.
pub(super) fn confirmed_references(spec: &Spec, findings: &Findings) -> BTreeSet<Key> {
    references_with(spec, |module| {
        let names = findings.not_imported.get(&spec.key().to_string());
        names.is_none_or(|names| !names.contains(&module.name))
    })
}

/// Like [`references`], but calls `is_imported` to confirm each possible import.
pub fn references_with(spec: &Spec, is_imported: impl Fn(&Key) -> bool) -> BTreeSet<Key> {
    let from = spec.key();
    let key = |kind, name: &str| Key::new(kind, &*from.namespace, name);
    let mut dependencies = BTreeSet::new();
    if from.kind != Kind::Namespace {
        dependencies.insert(Key::namespace(&from.namespace));
    }
    match spec {
        Spec::Route(route) => {
            dependencies.extend(route.service.iter().map(|name| key(Kind::Service, name)));
            dependencies.extend(route.modules.iter().map(|name| key(Kind::Module, name)));
        }
        Spec::Service(service) => {
            dependencies.extend(fallback(service).map(|name| key(Kind::Service, name)));
        }
        Spec::Stream(stream) => {
            dependencies.insert(key(Kind::Service, &stream.service));
        }
        Spec::Module(module) => {
            for import in module.source.split("./").skip(1) {
                let end = import.find(['"', '\'', '`', '\n']).unwrap_or(0);
                let name = &import[..end];
                let without_extension = name
                    .strip_suffix(".ts")
                    .or_else(|| name.strip_suffix(".js"));
                let candidate = key(Kind::Module, without_extension.unwrap_or(name));
                if is_imported(&candidate) {
                    dependencies.insert(candidate);
                }
            }
        }
        Spec::Document(document) => {
            dependencies.insert(key(Kind::Collection, &document.collection));
        }
        _ => {}
    }
    for text in secret_bearing_values(spec) {
        dependencies.extend(secrets(&text).map(|name| key(Kind::Secret, name)));
    }
    if let Spec::Service(service) = spec
        && let Some(proxy) = &service.outbound_proxy
    {
        dependencies.extend(proxy.password_secret().map(|name| key(Kind::Secret, name)));
    }
    dependencies.extend(bound_resources(spec));
    dependencies.extend(modules_in_plugins(spec).map(|name| key(Kind::Module, name)));
    dependencies.remove(&from);
    dependencies
}

/// Returns the secrets that a resource references, or may read through `dgate/secrets`.
pub fn secrets_used_by(spec: &Spec) -> BTreeSet<Key> {
    let mut keys = references_with(spec, |_| false);
    keys.retain(|key| key.kind == Kind::Secret);
    if let Spec::Module(module) = spec {
        let names = module.permissions.secrets.iter().flatten();
        keys.extend(names.map(|name| Key::new(Kind::Secret, &*module.namespace, &**name)));
    }
    keys
}

/// Returns the secrets that the resources of a namespace [use](secrets_used_by).
pub fn secrets_used_in(state: &State, namespace: &str) -> BTreeSet<Key> {
    referring_kinds(Kind::Secret)
        .iter()
        .flat_map(|kind| state.of_kind_in_namespace(*kind, namespace))
        .flat_map(|(_, stored)| secrets_used_by(&stored.spec))
        .collect()
}

/// Returns the name in each `${secret:NAME}` reference.
pub fn secrets(text: &str) -> impl Iterator<Item = &str> {
    let names = text.split("${secret:").skip(1);
    names.filter_map(|rest| Some(&rest[..rest.find('}')?]))
}

/// Returns the values in a resource that may contain secret references.
fn secret_bearing_values(spec: &Spec) -> impl Iterator<Item = String> {
    let (plugins, tls) = match spec {
        Spec::Namespace(namespace) => (&namespace.plugins[..], None),
        Spec::Route(route) => (&route.plugins[..], None),
        Spec::Service(service) => (&service.plugins[..], service.tls.as_ref()),
        _ => (&[][..], None),
    };
    let configs = plugins.iter().map(|usage| usage.settings().to_string());
    configs.chain(tls.and_then(|tls| tls.client_key.clone()))
}
