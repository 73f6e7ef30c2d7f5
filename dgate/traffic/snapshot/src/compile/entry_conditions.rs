//! Parses the `when` and `unless` of a plugin entry, and adapts the entry's declarations to them.

use super::Compilation;
use super::plugins::PluginArtifact;
use crate::entry_condition::{Alternative, CacheEffect, EntryCondition};
use crate::order::{ChainMember, ListPosition};
use crate::router::{Audience, Methods, Pattern};
use dgate_core::plugin::{Behavior, CacheRole};
use dgate_model::config::join;
use dgate_model::input::{RequestMatch, RequestMatches};
use dgate_model::resource::Key;
use dgate_pattern::host::DomainPattern;
use dgate_pattern::matcher::Matchers;
use dgate_pattern::path_set::PathSet;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

/// Maximum number of alternatives in `when` or `unless`, which are tried one by one.
const MAX_ALTERNATIVES: usize = 64;

/// Maximum number of a field's values in a message.
const MAX_DESCRIBED: usize = 8;

/// The entry whose condition is being parsed.
#[derive(Clone, Copy)]
struct Owner<'a> {
    key: &'a Key,
    plugin: &'a str,
    controls_access: bool,
    is_exclusive: bool,
}

impl Compilation<'_> {
    /// Adds the condition to a newly created plugin, and reports its errors.
    pub(super) fn add_condition(
        &mut self,
        owner: Option<&Key>,
        index: usize,
        plugin: &mut PluginArtifact,
    ) {
        let usage = &plugin.usage;
        if !usage.is_conditional() {
            return;
        }
        let global = Key::globals();
        let key = owner.unwrap_or(&global);
        let listing = ListPosition {
            owner: owner.map(|key| key.kind),
            index,
        };
        let member = ChainMember::new(
            &self.compiler.registry,
            &plugin.plugged,
            &plugin.declared,
            plugin.settings,
            listing,
            self.artifacts.consumers_or_empty(&key.namespace),
        );
        let response = member.fixed_response();
        let handles_preflights =
            member.is_exclusive && !member.declares(&Behavior::IgnoresPreflights);
        let owner = Owner {
            key,
            plugin: &usage.name,
            controls_access: member.declares_access_control(),
            is_exclusive: member.is_exclusive,
        };
        let cache_effect = match self.cache_role(&plugin.plugged) {
            CacheRole::Outside => CacheEffect::None,
            CacheRole::Stores => CacheEffect::IsCache,
            _ => CacheEffect::ChangesResponses,
        };
        let mut hasher = DefaultHasher::new();
        serde_json::json!([usage.when, usage.unless]).hash(&mut hasher);
        let pointer = |field: &str| format!("/plugins/{index}/{field}");
        let when = self.alternatives(owner, &pointer("when"), usage.when.as_ref());
        let unless = self.alternatives(owner, &pointer("unless"), usage.unless.as_ref());

        let declared =
            Arc::get_mut(&mut plugin.declared).expect("a new plugin is not shared with any route");
        let condition = Arc::new(EntryCondition {
            name: plugin.usage.name.clone(),
            when,
            unless,
            digest: hasher.finish(),
            response,
            cache_effect,
            handles_preflights,
            outer: std::mem::take(&mut declared.outer),
        });
        if !condition.outer.is_empty() {
            declared.outer.push(condition.outer_layer());
        }
        let role = &mut declared.role;
        let observer = role.auth_observer.take();
        role.auth_observer = observer.map(|observer| condition.observer(observer));
        // The later entries and the service get the requests that skip this entry.
        role.always_responds = false;
        role.always_rejects = false;
        plugin.condition = Some(condition);
    }

    fn alternatives(
        &mut self,
        owner: Owner<'_>,
        pointer: &str,
        matches: Option<&RequestMatches>,
    ) -> Vec<Alternative> {
        let Some(matches) = matches else {
            return Vec::new();
        };
        let all = matches.alternatives();
        if all.is_empty() || all.len() > MAX_ALTERNATIVES {
            let detail =
                format!("expected 1 to {MAX_ALTERNATIVES} matches, such as `{{paths: [/health]}}`");
            self.invalid_condition(owner, pointer.to_owned(), &detail);
            return Vec::new();
        }
        let mut parsed = Vec::with_capacity(all.len());
        for (index, spec) in all.iter().enumerate() {
            let pointer = if matches!(matches, RequestMatches::One(_)) {
                pointer.to_owned()
            } else {
                format!("{pointer}/{index}")
            };
            self.check_fields(owner, &pointer, spec);
            parsed.push(self.alternative(owner, &pointer, spec));
        }
        parsed
    }

    /// Reports empty fields, which could mean all requests or none, and fields that the entry
    /// cannot have.
    fn check_fields(&mut self, owner: Owner<'_>, pointer: &str, spec: &RequestMatch) {
        let fields = fields_of(spec);
        if fields.is_empty() {
            let detail = "the match is empty: set `paths`, `hosts`, `methods`, `headers`, `query`, `clients` or `groups`";
            self.invalid_condition(owner, pointer.to_owned(), detail);
        }
        // Unresolved, the reference itself would match, and any client can send it.
        if serde_json::json!(spec).to_string().contains("${secret:") {
            let detail = "a condition cannot refer to a secret: check secret values with an authentication plugin";
            self.invalid_condition(owner, pointer.to_owned(), detail);
        }
        for (field, values) in fields {
            let detail = match field {
                _ if values.is_empty() => format!("`{field}` is empty: add a value, or remove it"),
                "headers" | "query" if owner.controls_access => format!(
                    "access control cannot depend on `{field}`, because any client can send them: use `paths`, `hosts`, `methods` or `clients`"
                ),
                "groups" if owner.is_exclusive => {
                    "it runs before authentication, so it cannot depend on `groups`".to_owned()
                }
                _ => continue,
            };
            self.invalid_condition(owner, join(pointer, field), &detail);
        }
    }

    fn alternative(&mut self, owner: Owner<'_>, pointer: &str, spec: &RequestMatch) -> Alternative {
        let key = owner.key;
        let paths = spec.paths.as_ref().map(|texts| {
            PathSet::new(self.parse_list(key, &join(pointer, "paths"), texts, Pattern::parse))
        });
        let hosts = spec.hosts.as_deref().unwrap_or_default();
        let hosts = self.parse_list(key, &join(pointer, "hosts"), hosts, DomainPattern::parse);
        let mut methods = Methods::default();
        for (at, text) in spec.methods.iter().flatten().enumerate() {
            if let Some(method) = self.method(key, &format!("{pointer}/methods/{at}"), text) {
                methods.insert(method);
            }
        }
        if spec.methods.is_none() {
            methods = Methods::all();
        }
        let matchers = Matchers::parse(spec.headers.iter().flatten(), spec.query.iter().flatten());
        let matchers = matchers.unwrap_or_else(|errors| {
            for error in errors {
                let pointer = join(&join(pointer, error.field), &error.name);
                self.invalid_condition(owner, pointer, &error.to_string());
            }
            Matchers::default()
        });
        let clients = Audience::parse(&[], spec.clients.as_deref().unwrap_or_default());
        let clients = clients.unwrap_or_else(|(item, detail)| {
            self.invalid_condition(owner, format!("{pointer}{item}"), &detail);
            Audience::default()
        });
        Alternative {
            paths,
            path_patterns: spec.paths.clone().unwrap_or_default(),
            hosts,
            methods: methods.with_implied_head(),
            matchers,
            clients,
            groups: spec.groups.clone().unwrap_or_default(),
            description: describe(spec),
        }
    }

    fn invalid_condition(&mut self, owner: Owner<'_>, pointer: String, detail: &str) {
        let detail = format!("plugin `{}`: {detail}", owner.plugin);
        self.invalid(owner.key, pointer, detail);
    }
}

/// The fields that are set, with their values. Of headers and parameters, these are the names.
fn fields_of(spec: &RequestMatch) -> Vec<(&'static str, Vec<String>)> {
    let names = |map: &BTreeMap<String, String>| map.keys().cloned().collect::<Vec<_>>();
    let all = [
        ("methods", spec.methods.clone()),
        ("hosts", spec.hosts.clone()),
        ("paths", spec.paths.clone()),
        ("headers", spec.headers.as_ref().map(names)),
        ("query", spec.query.as_ref().map(names)),
        ("clients", spec.clients.clone()),
        ("groups", spec.groups.clone()),
    ];
    all.into_iter()
        .filter_map(|(field, values)| Some((field, values?)))
        .collect()
}

fn describe(spec: &RequestMatch) -> String {
    let mut parts = Vec::new();
    for (field, mut values) in fields_of(spec) {
        if values.len() > MAX_DESCRIBED {
            let omitted = values.len() - MAX_DESCRIBED;
            values.truncate(MAX_DESCRIBED);
            values.push(format!("({omitted} more)"));
        }
        parts.push(format!("{field} {}", values.join(" ")));
    }
    parts.join(" and ")
}
