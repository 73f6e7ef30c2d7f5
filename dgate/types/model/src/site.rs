//! Backward compatibility for the namespace of the *site*: the domain, service and route, each
//! named `app`, that `dgate serve --domain` creates.
//!
//! Release 3.0.0 stored the site in a namespace called `app`, which existing scripts still refer
//! to. A new site is stored in `default`. While it is there, the namespace name `app` is
//! interpreted as follows:
//!
//! - If no `app` namespace exists, the name is an *alias* for `default`.
//! - If it exists and has resources or plugins, it is a real namespace.
//! - If it exists but is empty, the name is ambiguous until a write uses it to refer to the site.
//!
//! The Admin API and the configuration loader resolve the alias before deserializing a resource, so
//! other code never sees it. Resources written through the alias are tagged, and unrelated
//! resources in `default` can never be replaced or deleted through it.

use crate::config::{Diagnostic, Node, Value};
use crate::resource::{Key, Kind, Spec, State};
use serde_json::json;
use std::borrow::Cow;

/// The name of each site resource, and of the namespace in which earlier releases stored them.
pub const NAME: &str = "app";

/// The namespace of a new site.
pub const DEFAULT: &str = "default";

/// The tag that distinguishes site resources in `default` from other resources with the same name.
pub const TAG: &str = "serve-domain";

/// The author of the revisions that `dgate serve --domain` creates.
pub const AUTHOR: &str = "command line";

/// The tag for resources that were written through the alias.
const ALIAS_TAG: &str = "namespace-app";

/// The resource kinds that make up a site.
pub const KINDS: [Kind; 3] = [Kind::Domain, Kind::Service, Kind::Route];

/// Returns the site's resource of this kind in the `default` namespace.
pub fn find_in_default_namespace(state: &State, kind: Kind) -> Option<&Spec> {
    let spec = &state.get(&Key::new(kind, DEFAULT, NAME))?.spec;
    spec.tags().iter().any(|tag| tag == TAG).then_some(spec)
}

/// Whether the site in the namespace `default` serves one of these hosts.
pub fn serves_any(state: &State, hosts: &[String]) -> bool {
    let Some(Spec::Domain(domain)) = find_in_default_namespace(state, Kind::Domain) else {
        return false;
    };
    domain
        .patterns
        .iter()
        .any(|pattern| hosts.contains(pattern))
}

/// Returns whether the `app` namespace is currently an alias for `default`.
pub fn has_alias(state: &State) -> bool {
    if !KINDS
        .iter()
        .any(|&kind| find_in_default_namespace(state, kind).is_some())
    {
        return false;
    }
    let Some(stored) = state.get(&Key::namespace(NAME)) else {
        return true;
    };
    let is_in_app_namespace = |key: &Key| key.namespace == NAME && key.kind != Kind::Namespace;
    matches!(&stored.spec, Spec::Namespace(namespace) if namespace.plugins.is_empty())
        && !state.all().any(|(key, _)| is_in_app_namespace(key))
}

/// Returns whether the `app` namespace exists but has not yet been used to refer to the site. In
/// that case the alias only applies to resources that refer to the site, and others are stored in
/// `app` itself.
pub fn is_undecided(state: &State) -> bool {
    state.get(&Key::namespace(NAME)).is_some()
        && !state
            .all()
            .any(|(key, stored)| key.namespace == DEFAULT && has_alias_tag(&stored.spec))
}

/// Returns whether a kind and name identify a site resource.
pub fn is_site(kind: Kind, name: &str) -> bool {
    name == NAME && KINDS.contains(&kind)
}

/// Returns whether this resource exists in `default` but is neither part of the site nor written
/// through the alias.
pub fn is_unrelated(state: &State, kind: Kind, name: &str) -> bool {
    let stored = state.get(&Key::new(kind, DEFAULT, name));
    !is_site(kind, name) && stored.is_some_and(|stored| !has_alias_tag(&stored.spec))
}

/// The error for a write that would replace an [unrelated](is_unrelated) resource.
pub fn name_is_taken(kind: Kind, name: &str, pointer: &str, item: &Node) -> Diagnostic {
    let detail = format!(
        "`{NAME}` stands for the namespace `{DEFAULT}`, which has the site of `serve --domain` and already has a {kind} `{name}`: choose another name, or specify the namespace `{DEFAULT}` to replace it"
    );
    Diagnostic::new(pointer, item.span, detail)
}

fn has_alias_tag(spec: &Spec) -> bool {
    spec.tags().iter().any(|tag| tag == ALIAS_TAG)
}

/// Returns the resources to delete to remove the site from `default`. The service is retained if
/// other routes may use it.
pub fn removable(state: &State) -> Vec<Key> {
    let mut kinds = vec![Kind::Domain, Kind::Route];
    let mut routes = state.of_kind_in_namespace(Kind::Route, DEFAULT);
    if routes.all(|(key, _)| key.name == NAME) {
        kinds.push(Kind::Service);
    }
    kinds.retain(|&kind| find_in_default_namespace(state, kind).is_some());
    kinds
        .into_iter()
        .map(|kind| Key::new(kind, DEFAULT, NAME))
        .collect()
}

/// Where a bundle comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Origin {
    /// A request to the Admin API.
    Request,
    /// The configuration file, which may replace resources that it previously declared.
    File,
}

/// Rewrites the `app` alias in a bundle to `default`. A bundle that uses `app` as a real namespace
/// is returned unchanged.
///
/// # Errors
/// Returns a diagnostic for each resource that would replace an [unrelated](is_unrelated) one.
pub fn resolve_bundle<'a>(
    state: &State,
    bundle: &'a Node,
    origin: Origin,
) -> Result<Cow<'a, Node>, Vec<Diagnostic>> {
    if !has_alias(state) || uses_app_as_real_namespace(state, bundle) {
        return Ok(Cow::Borrowed(bundle));
    }
    let mut resolved = bundle.clone();
    let Value::Map(lists) = &mut resolved.value else {
        return Ok(Cow::Borrowed(bundle));
    };
    let mut errors = Vec::new();
    for (plural, list) in lists {
        let Some(kind) = Kind::parse(&plural.text) else {
            continue;
        };
        let Value::List(items) = &mut list.value else {
            continue;
        };
        if kind == Kind::Namespace {
            resolve_namespaces(state, items);
            continue;
        }
        for (at, item) in items.iter_mut().enumerate() {
            if !resolve_field(item, "namespace") {
                continue;
            }
            let name = item_name(item).to_owned();
            let stored = state.get(&Key::new(kind, DEFAULT, &name));
            let is_from_file = origin == Origin::File && stored.is_some_and(|s| s.file.is_some());
            if is_unrelated(state, kind, &name) && !is_from_file {
                let pointer = format!("/{}/{at}", plural.text);
                errors.push(name_is_taken(kind, &name, &pointer, item));
            }
            complete_replacement(state, kind, &name, item);
        }
    }
    if !errors.is_empty() {
        return Err(errors);
    }
    Ok(Cow::Owned(resolved))
}

/// Returns whether a bundle requires the site to be created first, because it uses the `app`
/// namespace or service and neither the bundle nor the state defines it.
pub fn needs_site(state: &State, bundle: &Node) -> bool {
    if has_alias(state) || state.get(&Key::namespace(NAME)).is_some() {
        return false;
    }
    if find_app_namespace(bundle).is_none() {
        return resources_in_app_namespace(bundle).next().is_some();
    }
    resources_in_app_namespace(bundle).any(|(_, item)| uses_service(item))
        && !resources_in_app_namespace(bundle)
            .any(|(kind, item)| kind == Kind::Service && item_name(item) == NAME)
}

/// Replaces the alias in a field with `default`. Returns whether the field contained the alias.
pub fn resolve_field(item: &mut Node, field: &str) -> bool {
    let has_alias = field_equals_app(item, field);
    if has_alias {
        item.set(&[field], Node::new(Value::String(DEFAULT.to_owned())));
    }
    has_alias
}

/// Adds the required tags and fields to a complete resource that is written through the alias.
pub fn complete_replacement(state: &State, kind: Kind, name: &str, item: &mut Node) {
    if is_site(kind, name) {
        keep_site_fields(state, kind, item);
        record_alias_use(state, item);
    } else if kind != Kind::Document {
        add_tag(item, ALIAS_TAG);
    }
}

/// Adds the alias tag to a merge patch of a site resource, so that an empty `app` namespace remains
/// an alias.
pub fn complete_site_patch(state: &State, kind: Kind, patch: &mut Node) {
    if let Some(stored) = find_in_default_namespace(state, kind)
        && is_undecided(state)
    {
        set_if_missing(patch, "tags", json!(stored.tags()));
        add_tag(patch, ALIAS_TAG);
    }
}

/// Copies the tags of `default` into a submitted `app` namespace.
pub fn keep_default_tags(state: &State, item: &mut Node) {
    if let Some(stored) = state.get(&Key::namespace(DEFAULT)) {
        for tag in stored.spec.tags() {
            add_tag(item, tag);
        }
    }
    record_alias_use(state, item);
}

/// Copies the plugins of `default` into a submitted `app` namespace unless it overrides them,
/// because they also protect other routes.
pub fn keep_default_plugins(state: &State, item: &mut Node) {
    let Some(stored) = state.get(&Key::namespace(DEFAULT)) else {
        return;
    };
    set_if_missing(item, "plugins", json!([]));
    let Some(Value::List(new)) = item.get("plugins").map(|node| &node.value) else {
        return;
    };
    let is_replaced = |old: &Node| new.iter().any(|new| plugin_name(new) == plugin_name(old));
    let mut plugins = list(&Node::from_json(&stored.spec.to_json()), "plugins").to_vec();
    let at = plugins.iter().position(is_replaced);
    plugins.retain(|old| !is_replaced(old));
    let tail = plugins.split_off(at.unwrap_or(plugins.len()));
    plugins.extend(new.iter().cloned().chain(tail));
    item.set(&["plugins"], Node::new(Value::List(plugins)));
}

/// Records that an empty `app` namespace refers to the site. See [`is_undecided`].
fn record_alias_use(state: &State, item: &mut Node) {
    if state.get(&Key::namespace(NAME)).is_some() {
        add_tag(item, ALIAS_TAG);
    }
}

/// Preserves the fields that a site resource needs in `default` but did not need in a dedicated
/// namespace: the site tag, and the route's hosts and priority.
fn keep_site_fields(state: &State, kind: Kind, item: &mut Node) {
    let Some(stored) = find_in_default_namespace(state, kind) else {
        return;
    };
    add_tag(item, TAG);
    if let Spec::Route(route) = stored {
        set_if_missing(item, "hosts", json!(route.hosts));
        set_if_missing(item, "priority", json!(route.priority));
    }
}

/// Returns whether a submitted namespace lists plugins.
pub fn has_plugins(namespace: &Node) -> bool {
    !list(namespace, "plugins").is_empty()
}

/// Returns whether a submitted route uses the site's service.
pub fn uses_service(item: &Node) -> bool {
    field_equals_app(item, "service")
}

/// Returns whether a bundle uses `app` as a real namespace: either its domains only cover other
/// hosts, or it contains routes and nothing refers to the site. Namespace plugins count as a
/// reference, because they may provide the site's authentication.
fn uses_app_as_real_namespace(state: &State, bundle: &Node) -> bool {
    let declared = find_app_namespace(bundle);
    let is_undecided = is_undecided(state);
    if declared.is_none() && !is_undecided {
        return false;
    }
    if has_only_other_hosts(state, bundle) {
        return true;
    }
    let refers_to_site = |(kind, item): (Kind, &Node)| {
        let stored = state.get(&Key::new(kind, DEFAULT, item_name(item)));
        is_site(kind, item_name(item))
            || uses_service(item)
            || kind == Kind::Domain
            || stored.is_some_and(|stored| has_alias_tag(&stored.spec))
    };
    if declared.is_some_and(has_plugins) || resources_in_app_namespace(bundle).any(refers_to_site) {
        return false;
    }
    is_undecided || resources_in_app_namespace(bundle).any(|(kind, _)| kind == Kind::Route)
}

/// The declaration of the namespace `app` in a bundle.
fn find_app_namespace(bundle: &Node) -> Option<&Node> {
    let mut namespaces = list(bundle, Kind::Namespace.plural()).iter();
    namespaces.find(|namespace| field_equals_app(namespace, "name"))
}

/// The resources of a bundle that are in the namespace `app`.
fn resources_in_app_namespace(bundle: &Node) -> impl Iterator<Item = (Kind, &Node)> {
    let of_kind = move |kind: Kind| {
        let items = list(bundle, kind.plural()).iter();
        items.map(move |item| (kind, item))
    };
    let items = Kind::all().flat_map(of_kind);
    items.filter(|(_, item)| field_equals_app(item, "namespace"))
}

/// Returns whether a bundle declares domains in `app`, none of which includes a site host.
fn has_only_other_hosts(state: &State, bundle: &Node) -> bool {
    let site_hosts = match find_in_default_namespace(state, Kind::Domain) {
        Some(Spec::Domain(domain)) => &*domain.patterns,
        _ => &[],
    };
    let is_site_host = |pattern: &Node| {
        let text = pattern.as_str().unwrap_or_default();
        site_hosts
            .iter()
            .any(|host| host.eq_ignore_ascii_case(text))
    };
    let domains = list(bundle, Kind::Domain.plural()).iter();
    let alias_domains = domains.filter(|domain| field_equals_app(domain, "namespace"));
    let patterns: Vec<_> = alias_domains
        .flat_map(|domain| list(domain, "patterns"))
        .collect();
    !patterns.is_empty() && !patterns.into_iter().any(is_site_host)
}

/// Merges the plugins of the `app` namespace into `default`. Without plugins, the declaration is
/// dropped and `default` is unchanged.
fn resolve_namespaces(state: &State, items: &mut Vec<Node>) {
    let Some(at) = items.iter().position(|item| field_equals_app(item, "name")) else {
        return;
    };
    let mut alias = items.remove(at);
    if !has_plugins(&alias) {
        return;
    }
    let is_default = |item: &&mut Node| item.get("name").and_then(Node::as_str) == Some(DEFAULT);
    if let Some(default) = items.iter_mut().find(is_default) {
        return add_to_list(default, "plugins", list(&alias, "plugins"));
    }
    resolve_field(&mut alias, "name");
    keep_default_tags(state, &mut alias);
    keep_default_plugins(state, &mut alias);
    items.insert(at, alias);
}

fn item_name(item: &Node) -> &str {
    item.get("name").and_then(Node::as_str).unwrap_or_default()
}

/// Returns the name of a plugin entry in either its short or long form.
fn plugin_name(plugin: &Node) -> &str {
    plugin.as_str().unwrap_or_else(|| item_name(plugin))
}

fn add_tag(item: &mut Node, tag: &str) {
    add_to_list(item, "tags", &[Node::from_json(&json!(tag))]);
}

fn field_equals_app(item: &Node, field: &str) -> bool {
    item.get(field).and_then(Node::as_str) == Some(NAME)
}

/// Returns a field's items, or an empty slice if it is not a list.
fn list<'a>(item: &'a Node, field: &str) -> &'a [Node] {
    match item.get(field).map(|node| &node.value) {
        Some(Value::List(items)) => items,
        _ => &[],
    }
}

/// Sets a field unless it already has a value. Invalid input is left for the validator to report.
fn set_if_missing(item: &mut Node, field: &str, value: serde_json::Value) {
    let is_missing = item.get(field).is_none_or(|node| node.value == Value::Null);
    if is_missing && matches!(item.value, Value::Map(_)) {
        item.set(&[field], Node::from_json(&value));
    }
}

/// Appends the items that a list does not have yet.
fn add_to_list(item: &mut Node, field: &str, additions: &[Node]) {
    set_if_missing(item, field, json!([]));
    let Some(Value::List(items)) = item.get(field).map(|node| &node.value) else {
        return;
    };
    let mut items = items.clone();
    for new in additions {
        if !items.iter().any(|known| known.to_json() == new.to_json()) {
            items.push(new.clone());
        }
    }
    item.set(&[field], Node::new(Value::List(items)));
}
