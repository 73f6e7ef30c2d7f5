//! The spec of DGate's `Filter` custom resource. Unknown fields are rejected, because a misspelled
//! `plugins` would leave a route unprotected.

use super::{DGATE_GROUP, ObjectKey, ObjectKind, Spec, restrictions};
use dgate_model::config::PluginUse;
use dgate_model::shipped;
use serde::Deserialize;
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::slice;

/// The kinds that `targetRefs` can name.
const TARGET_KINDS: [ObjectKind; 5] = [
    ObjectKind::Gateway,
    ObjectKind::ListenerSet,
    ObjectKind::HttpRoute,
    ObjectKind::GrpcRoute,
    ObjectKind::Service,
];

/// The plugins that look up consumers.
pub(crate) const PLUGINS_WITH_CONSUMERS: [&str; 4] = ["basic-auth", "hmac-auth", "jwt", "key-auth"];

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct Filter {
    pub(crate) target_refs: Vec<TargetReference>,
    pub(crate) plugins: Vec<Value>,
    pub(crate) modules: Vec<FilterModule>,
    pub(crate) consumers: Vec<FilterConsumer>,
    /// Whether the spec has `consumers`. An empty list counts, so that removing the last consumer
    /// does not admit others.
    #[serde(skip)]
    pub(crate) lists_consumers: bool,
    /// Whether the Filter's authentication plugins reject all other consumers. Defaults to `true`
    /// for a Gateway's Filter that has such plugins and lists `consumers`.
    pub(crate) only_own_consumers: Option<bool>,
    /// Fields of the gateway's services.
    pub(crate) backend: Map<String, Value>,
    /// Why the spec cannot be parsed. The Filter then has no other field than `target_refs`.
    #[serde(skip)]
    pub(crate) parse_error: Option<String>,
}

impl Filter {
    /// Parses a spec. An invalid one keeps the targets that it seems to name, so that they can fail
    /// closed.
    pub(super) fn from_spec(spec: &Value) -> Self {
        let mut filter = Self::deserialize(spec).unwrap_or_else(|error| Self {
            target_refs: likely_targets(spec),
            parse_error: Some(error.to_string()),
            ..Self::default()
        });
        filter.declare_shipped_plugins();
        filter.lists_consumers = spec["consumers"].is_array();
        if filter.lists_consumers && filter.targets_listeners() && filter.looks_up_consumers() {
            filter.only_own_consumers.get_or_insert(true);
        }
        filter
    }

    /// Gives each `dgate/NAME` entry a module of this Filter. The gateway would otherwise create one
    /// module, with one cache, for the Filters of all teams.
    fn declare_shipped_plugins(&mut self) {
        for entry in &mut self.plugins {
            let package = plugin_name(entry).filter(|name| !NOT_ISOLATED_PLUGINS.contains(name));
            let Some(plugin) = package.and_then(shipped::find) else {
                continue;
            };
            let module = FilterModule {
                name: Some(plugin.name.to_owned()),
                package: Some(plugin.package()),
                ..FilterModule::default()
            };
            let mut declared = self.modules.iter();
            if !declared.any(|other| other.name == module.name && other.package == module.package) {
                self.modules.push(module);
            }
            let name = format!("{}{}", PluginUse::MODULE_PREFIX, plugin.name);
            match entry.get_mut("name") {
                Some(field) => *field = name.into(),
                None => *entry = name.into(),
            }
        }
    }

    fn targets_listeners(&self) -> bool {
        let mut kinds = self
            .target_refs
            .iter()
            .filter_map(TargetReference::supported_kind);
        kinds.any(|kind| kind.has_listeners())
    }

    fn looks_up_consumers(&self) -> bool {
        PLUGINS_WITH_CONSUMERS
            .iter()
            .any(|name| self.has_plugin(name))
    }

    /// Whether the Filter has an authentication plugin, or a module, which can be one.
    pub(crate) fn may_authenticate(&self) -> bool {
        self.looks_up_consumers()
            || self.has_plugin("forward-auth")
            || self.has_plugin("oidc")
            || !self.modules.is_empty()
    }

    pub(crate) fn has_plugin(&self, name: &str) -> bool {
        self.plugins
            .iter()
            .any(|entry| plugin_name(entry) == Some(name))
    }

    pub(crate) fn accepts_only_own_consumers(&self) -> bool {
        self.only_own_consumers == Some(true)
    }

    /// Checks that the spec was parsed, and that it can apply to its targets.
    pub(crate) fn check(&self) -> Result<(), String> {
        if let Some(cause) = &self.parse_error {
            return Err(cause.clone());
        }
        for (index, target) in self.target_refs.iter().enumerate() {
            let cause = match target.supported_kind() {
                None => {
                    "expected a Gateway, ListenerSet, HTTPRoute or GRPCRoute of the group gateway.networking.k8s.io, or a Service"
                }
                Some(ObjectKind::Service) if self.has_hooks() => {
                    "only `backend` applies to a Service: move `plugins` and `modules` to a Filter for the route"
                }
                Some(_) => continue,
            };
            return Err(format!("spec.targetRefs[{index}]: {cause}"));
        }
        if self.accepts_only_own_consumers() && !self.looks_up_consumers() {
            return Err(format!(
                "spec.onlyOwnConsumers applies only to this Filter's plugins: add one of {} to `spec.plugins`",
                PLUGINS_WITH_CONSUMERS.join(", ")
            ));
        }
        Ok(())
    }

    pub(crate) fn has_hooks(&self) -> bool {
        !self.plugins.is_empty() || !self.modules.is_empty()
    }
}

/// Returns the names of the Filters that an Ingress or a route refers to.
pub(crate) fn referenced_by(spec: &Spec) -> BTreeSet<&str> {
    let mut names = BTreeSet::new();
    match spec {
        Spec::Ingress(ingress) => {
            let list = ingress.annotations.get(restrictions::FILTERS);
            names.extend(list.iter().flat_map(|list| list.split(',')).map(str::trim));
        }
        Spec::Route(route) => {
            for rule in &route.rules {
                let of_backends = rule
                    .backend_refs
                    .iter()
                    .flat_map(|backend| &backend.filters);
                for filter in rule.filters.iter().chain(of_backends) {
                    let reference = &filter.extension_ref;
                    if reference.has_kind(DGATE_GROUP, ObjectKind::Filter.name()) {
                        names.insert(reference.name.as_str());
                    }
                }
            }
        }
        _ => {}
    }
    names.remove("");
    names
}

/// Reads what it can from `targetRefs`, and from misspellings such as `targetRef`.
fn likely_targets(spec: &Value) -> Vec<TargetReference> {
    let mut targets = Vec::new();
    for (field, value) in spec.as_object().into_iter().flatten() {
        if !field.to_ascii_lowercase().starts_with("target") {
            continue;
        }
        let entries = value
            .as_array()
            .map_or(slice::from_ref(value), Vec::as_slice);
        for entry in entries {
            let text = |name: &str| entry[name].as_str().map(str::to_owned);
            targets.push(TargetReference {
                group: None,
                kind: text("kind").unwrap_or_default(),
                name: text("name").unwrap_or_default(),
                section_name: text("sectionName"),
            });
        }
    }
    targets
}

/// An object in the Filter's namespace.
#[derive(Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct TargetReference {
    group: Option<String>,
    kind: String,
    pub(crate) name: String,
    /// The name of a listener, a rule or a port.
    pub(crate) section_name: Option<String>,
}

impl TargetReference {
    pub(crate) fn supported_kind(&self) -> Option<ObjectKind> {
        let kind = TARGET_KINDS
            .into_iter()
            .find(|kind| kind.name() == self.kind)?;
        let group = kind.names().group;
        (self.group.as_deref().unwrap_or(group) == group).then_some(kind)
    }

    /// Whether the reference may mean this object. A kind that does not exist could be a
    /// misspelling of any kind.
    pub(crate) fn may_name(&self, key: &ObjectKey) -> bool {
        if self.name != key.name {
            return false;
        }
        let named = ObjectKind::ALL
            .into_iter()
            .find(|kind| kind.name().eq_ignore_ascii_case(&self.kind));
        named.is_none_or(|kind| kind == key.kind)
    }
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct FilterConsumer {
    pub(crate) name: String,
    #[serde(default)]
    pub(crate) credentials: Vec<Value>,
    #[serde(default)]
    pub(crate) groups: Vec<String>,
    #[serde(default)]
    pub(crate) metadata: Map<String, Value>,
    #[serde(default)]
    pub(crate) disabled: bool,
}

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct FilterModule {
    /// Lets `plugins` of the same Filter list the module as `module/NAME`.
    pub(crate) name: Option<String>,
    pub(crate) source: Option<String>,
    pub(crate) config_map: Option<EntryReference>,
    /// A shipped plugin, as `dgate/NAME`.
    pub(crate) package: Option<String>,
    pub(crate) env: BTreeMap<String, EnvValue>,
    pub(crate) permissions: Permissions,
}

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Permissions {
    pub(crate) net: Option<Vec<String>>,
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(
    untagged,
    deny_unknown_fields,
    expecting = "a value of `env` must be a quoted string, or `{secret: {name: NAME, key: KEY}}`"
)]
pub(crate) enum EnvValue {
    Text(String),
    Secret { secret: EntryReference },
}

/// An entry of a ConfigMap or a Secret in the same namespace.
#[derive(Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct EntryReference {
    pub(crate) name: String,
    pub(crate) key: String,
}

/// The shipped plugins that cannot work without collections or other services, which all teams share.
pub(crate) const NOT_ISOLATED_PLUGINS: [&str; 3] =
    ["dgate/crowdsec", "dgate/models", "dgate/webhook-relay"];

/// Returns whether some requests may skip an entry in a Filter's `plugins`.
pub(crate) fn is_conditional(entry: &Value) -> bool {
    !entry["when"].is_null() || !entry["unless"].is_null()
}

/// Returns the name of an entry in a Filter's `plugins`.
pub(crate) fn plugin_name(entry: &Value) -> Option<&str> {
    entry.as_str().or(entry["name"].as_str())
}

/// Returns `NAME` for the entry `module/NAME`.
pub(crate) fn module_name(entry: &Value) -> Option<&str> {
    plugin_name(entry)?.strip_prefix(PluginUse::MODULE_PREFIX)
}
