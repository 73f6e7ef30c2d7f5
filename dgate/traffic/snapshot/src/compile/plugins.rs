//! Creates plugin instances from `plugins` lists. An instance with an unchanged configuration is
//! reused, which preserves its state.
//!
//! A `PluginUse` is one list entry, and its *owner* is the namespace, service or route that lists
//! it. Compiling the entry produces a `PluginArtifact`, which contains the runnable instance
//! (`PluginInstance`) and the `Declarations` that the plugin made at setup, such as the services that it
//! references.

use super::super::entry_condition::EntryCondition;
use super::super::order::{ChainMember, ConfigSummary, ListPosition};
use super::super::stack::OuterLayers;
use super::secrets::ConfigWithSecrets;
use super::{Compilation, Snapshot};
use dgate_core::consumer::Consumers;
use dgate_core::handover::Handover;
use dgate_core::internal::plugin::{AdminHandler, Declarations};
use dgate_core::internal::secrets::{self, Registration, Scope};
use dgate_core::plugin::{BudgetView, Fact, FieldError, PluginInstance, Setup};
use dgate_core::{Hooks, Registry};
use dgate_model::config::nearest;
use dgate_model::config::{
    Diagnostic, EntryPosition, Node, PluginUse, join, openapi, validate_hiding,
};
use dgate_model::resource::masks::{self, MASK};
use dgate_model::resource::{Key, Kind, SharedMap, Spec};
use dgate_model::shipped;
use std::borrow::Cow;
use std::path::Path;
use std::sync::Arc;

/// The resource that lists a plugin (`None` for a global plugin), and the index in its list.
pub(super) type PluginPosition = (Option<Key>, usize);

/// The plugin instances, by position.
#[derive(Clone, Default)]
pub(super) struct PluginArtifacts {
    all: SharedMap<PluginPosition, Arc<PluginArtifact>>,
    /// The subset with references, notices, secrets or consumer limits, which every compilation
    /// checks.
    needing_checks: SharedMap<PluginPosition, Arc<PluginArtifact>>,
}

impl PluginArtifacts {
    pub(super) fn get(&self, slot: &PluginPosition) -> Option<&Arc<PluginArtifact>> {
        self.all.get(slot)
    }

    pub(super) fn get_key_value(
        &self,
        slot: &PluginPosition,
    ) -> Option<(&PluginPosition, &Arc<PluginArtifact>)> {
        self.all.get_key_value(slot)
    }

    pub(super) fn needing_checks(
        &self,
    ) -> impl Iterator<Item = (&PluginPosition, &Arc<PluginArtifact>)> {
        self.needing_checks.iter()
    }

    /// Whether a warning or an explanation about any namespace can quote the secret of a global
    /// plugin.
    pub(super) fn may_expose_global_secrets(&self) -> bool {
        self.all_of(None)
            .any(|(_, plugin)| plugin.secrets.is_some() && has_global_secret(&plugin.declared))
    }

    pub(super) fn insert(&mut self, slot: PluginPosition, plugin: Arc<PluginArtifact>) {
        if self
            .get(&slot)
            .is_some_and(|known| Arc::ptr_eq(known, &plugin))
        {
            return;
        }
        let declared = &plugin.declared;
        if declared.services.is_empty()
            && declared.consumers.is_empty()
            && declared.cost_modules.is_empty()
            && declared.notices.is_empty()
            && plugin.secrets.is_none()
            && plugin.limit_field().is_none()
        {
            drop(self.needing_checks.remove(&slot));
        } else {
            self.needing_checks.insert(slot.clone(), plugin.clone());
        }
        self.all.insert(slot, plugin);
    }

    /// The plugins that `newer` does not have at the same position, with their owners.
    pub(super) fn changed_in<'a>(
        &'a self,
        newer: &'a Self,
    ) -> impl Iterator<Item = (Option<&'a Key>, &'a Arc<PluginArtifact>)> {
        let differences = self.all.differences(&newer.all, Arc::ptr_eq);
        differences
            .into_iter()
            .filter_map(|((owner, _), old, _)| Some((owner.as_ref(), old?)))
    }

    /// See [`Snapshot::budgets`].
    pub(super) fn budgets(&self) -> impl Iterator<Item = (Option<&str>, &Arc<dyn BudgetView>)> {
        self.all.iter().filter_map(|((owner, _), plugin)| {
            let namespace = owner.as_ref().map(|key| &*key.namespace);
            Some((namespace, plugin.declared.budget.as_ref()?))
        })
    }

    pub(super) fn all_of(
        &self,
        owner: Option<&Key>,
    ) -> impl Iterator<Item = (&PluginPosition, &Arc<PluginArtifact>)> {
        let from = self.all.iter_from(&(owner.cloned(), 0));
        from.take_while(move |((known, _), _)| known.as_ref() == owner)
    }

    /// Returns whether a plugin on any service in the namespace provides `fact`.
    pub(super) fn is_provided_by_a_service(&self, namespace: &str, fact: &Fact) -> bool {
        let is_namespace_service =
            |key: &Key| key.kind == Kind::Service && &*key.namespace == namespace;
        let first = Key::new(Kind::Service, namespace, "");
        self.all
            .iter_from(&(Some(first), 0))
            .take_while(|((owner, _), _)| owner.as_ref().is_some_and(is_namespace_service))
            .flat_map(|(_, plugin)| &plugin.declared.role.outputs)
            .any(|output| output.fact == *fact)
    }

    /// Whether a resource lists a plugin with this name that opens this path.
    fn opens_path(&self, owner: &Key, name: &str, path: &Path) -> bool {
        self.all_of(Some(owner)).any(|(_, plugin)| {
            plugin.usage.name == name && plugin.declared.local_paths.contains(path)
        })
    }

    pub(super) fn remove_all_of(&mut self, owner: Option<&Key>) {
        let slots: Vec<_> = self.all_of(owner).map(|(slot, _)| slot.clone()).collect();
        for slot in &slots {
            self.all.remove(slot);
            self.needing_checks.remove(slot);
        }
    }

    /// Replaces a resource's plugins with its plugins in `other`.
    pub(super) fn take_from(&mut self, other: &Self, owner: &Key) {
        self.remove_all_of(Some(owner));
        for (slot, plugin) in other.all_of(Some(owner)) {
            self.insert(slot.clone(), plugin.clone());
        }
    }
}

/// A plugin with the configuration from which it was created.
pub(super) struct PluginArtifact {
    pub(super) usage: PluginUse,
    pub(super) plugged: PluginInstance,
    pub(super) settings: ConfigSummary,
    pub(super) condition: Option<Arc<EntryCondition>>,
    /// For a `module/NAME` entry, the version of the module that it runs.
    pub(super) module: Option<Arc<dyn Hooks>>,
    pub(super) handover: Handover,
    pub(super) declared: Arc<Declarations>,
    /// JSON pointers to the configuration fields that contain a secret.
    pub(super) secret_fields: Vec<String>,
    /// Redacts the plugin's secrets from logs while it is held.
    pub(super) secrets: Option<Arc<Registration>>,
}

impl PluginArtifact {
    /// The consumer metadata field that overrides the plugin's limit.
    pub(super) fn limit_field(&self) -> Option<&str> {
        self.declared.budget.as_ref()?.limit_field()
    }
}

/// Returns whether any string that a plugin declared contains a global plugin's secret.
fn has_global_secret(declared: &Declarations) -> bool {
    let mut texts = Vec::new();
    let references = declared.services.iter().chain(&declared.consumers);
    let references = references.chain(&declared.cost_modules);
    texts.extend(references.map(|reference| &reference.name));
    texts.extend(declared.paths.iter().map(|(path, _)| path));
    texts.extend(declared.notices.iter().map(|notice| &notice.detail));
    let role = &declared.role;
    texts.extend(
        role.warning_if_authenticated
            .iter()
            .map(|(_, detail)| detail),
    );
    let inputs = role.inputs.iter().map(|input| &input.fact);
    for fact in inputs.chain(role.outputs.iter().map(|output| &output.fact)) {
        if let Fact::Header(name) | Fact::Query(name) = fact {
            texts.push(name);
        }
    }
    texts
        .into_iter()
        .any(|text| secrets::hide(text, Scope::Gateway) != text.as_str())
}

impl Snapshot {
    /// Returns the secrets to redact from a request explanation for `namespace`. An explanation
    /// echoes the caller's input, so a redaction would confirm a guessed secret. The scope
    /// therefore includes global secrets only if they can appear in the output.
    pub fn secret_scope<'a>(&self, namespace: Option<&'a str>) -> Scope<'a> {
        let scope = Scope::from(namespace);
        if self.artifacts.plugins.may_expose_global_secrets() {
            return scope;
        }
        scope.without_global_plugins()
    }

    /// Keeps redacting this snapshot's plugin secrets from logs after the snapshot is replaced,
    /// because requests may still be in flight.
    pub fn retain_secrets(&self) {
        secrets::unregister_expired();
        let versions = self.candidate_artifacts.values().chain([&self.artifacts]);
        for (_, plugin) in versions.flat_map(|version| version.plugins.needing_checks()) {
            if let Some(secrets) = &plugin.secrets {
                secrets.retain(&plugin.plugged.hooks);
            }
        }
    }

    /// Returns the owner and name of each plugin that opens a file or directory that it did not
    /// open in `before`.
    pub fn plugins_with_new_paths<'a>(&'a self, before: &'a Self) -> Vec<(&'a Key, &'a str)> {
        let candidates = self.candidate_artifacts.keys().copied().map(Some);
        let mut found = Vec::new();
        for rollout in candidates.chain([None]) {
            let old = &before.artifacts_of(rollout).plugins.all;
            let new = &self.artifacts_of(rollout).plugins.all;
            for (position, ..) in old.differences(new, Arc::ptr_eq) {
                let Some(((Some(owner), _), plugin)) = new.get_key_value(position) else {
                    continue;
                };
                let name = plugin.usage.name.as_str();
                let is_known = |path: &Path| {
                    let mut versions = before
                        .candidate_artifacts
                        .values()
                        .chain([&before.artifacts]);
                    versions.any(|version| version.plugins.opens_path(owner, name, path))
                };
                if !plugin
                    .declared
                    .local_paths
                    .iter()
                    .all(|path| is_known(path))
                {
                    found.push((owner, name));
                }
            }
        }
        found
    }

    /// Returns the live quotas with their namespaces. The namespace is `None` for a global plugin.
    pub fn budgets(&self) -> impl Iterator<Item = (Option<&str>, Arc<dyn BudgetView>)> {
        let configured = self.artifacts.plugins.budgets();
        let of_layers = self.layer_host.upgrade().map(|host| host.budgets());
        configured
            .map(|(namespace, budget)| (namespace, budget.clone()))
            .chain(of_layers.unwrap_or_default())
    }

    /// Returns the keys of one resource kind, optionally limited to a namespace.
    pub fn keys_of<'a>(
        &'a self,
        kind: Kind,
        namespace: Option<&'a str>,
    ) -> Box<dyn Iterator<Item = &'a Key> + 'a> {
        let state = &self.artifacts.state;
        match namespace {
            Some(namespace) => Box::new(
                state
                    .of_kind_in_namespace(kind, namespace)
                    .map(|(key, _)| key),
            ),
            None => Box::new(state.of_kind(kind).map(|(key, _)| key)),
        }
    }

    /// Returns a plugin's Admin API handler, from the first live instance that provides one.
    pub fn admin_handler(&self, plugin: &str) -> Option<AdminHandler> {
        let mut instances = self.artifacts.plugins.all.values();
        let first = instances
            .find(|artifact| artifact.usage.name == plugin && artifact.declared.admin.is_some());
        match first {
            Some(artifact) => artifact.declared.admin.clone(),
            None => self.layer_host.upgrade()?.admin_handler(plugin),
        }
    }
}

/// A plugin instance and its position in a `plugins` list.
pub(crate) struct ListedPlugin<'a> {
    pub(crate) name: &'a str,
    /// The kind of the resource that lists it. `None` for a global plugin.
    pub(crate) owner: Option<Kind>,
    index: usize,
    position: Option<EntryPosition>,
    pub(crate) settings: ConfigSummary,
    pub(crate) condition: Option<&'a Arc<EntryCondition>>,
    pub(crate) plugged: &'a PluginInstance,
    pub(crate) declared: &'a Arc<Declarations>,
}

impl<'a> ListedPlugin<'a> {
    pub(crate) fn listing(&self) -> ListPosition {
        ListPosition {
            owner: self.owner,
            index: self.index,
        }
    }

    pub(super) fn member(&self, registry: &Registry, consumers: &'a Consumers) -> ChainMember<'a> {
        ChainMember::new(
            registry,
            self.plugged,
            self.declared,
            self.settings,
            self.listing(),
            consumers,
        )
        .with_condition(self.condition)
        .with_position(self.position)
    }
}

impl super::Artifacts {
    /// Returns the global plugins, followed by the plugins of each owner. An exempt application route
    /// has only its own.
    pub(crate) fn plugins_for(&self, owners: impl Iterator<Item = Key>) -> Vec<ListedPlugin<'_>> {
        let mut all = Vec::new();
        for owner in [None].into_iter().chain(owners.map(Some)) {
            if owner
                .as_ref()
                .is_some_and(|key| self.app.exempt.contains(key))
            {
                all.clear();
            }
            let plugins = (0..).map_while(|index| self.plugins.get(&(owner.clone(), index)));
            all.extend(plugins.enumerate().map(|(index, artifact)| ListedPlugin {
                index,
                position: artifact.usage.position,
                settings: artifact.settings,
                condition: artifact.condition.as_ref(),
                name: &artifact.usage.name,
                owner: owner.as_ref().map(|key| key.kind),
                plugged: &artifact.plugged,
                declared: &artifact.declared,
            }));
        }
        all
    }
}

impl Compilation<'_> {
    /// Creates the plugins in one list, reusing unchanged instances.
    pub(super) fn plugins(
        &mut self,
        owner: Option<&Key>,
        uses: &[PluginUse],
        setup: &Setup,
    ) -> Vec<PluginInstance> {
        if self.has_too_many_plugins(owner, uses.len()) {
            return Vec::new();
        }
        let is_prepared = |index| self.prepared_plugin(&(owner.cloned(), index)).is_some();
        let mut uses = Cow::Borrowed(uses);
        if let Some(owner) = owner
            && self.state.has_older_defaults()
            && !(0..uses.len()).all(is_prepared)
        {
            for usage in uses.to_mut() {
                self.state.pin_plugin_defaults(&owner.namespace, usage);
            }
        }
        let uses = &*uses;
        let mut instances = Vec::with_capacity(uses.len());
        let mut setup = Cow::Borrowed(setup);
        for (index, declared) in uses.iter().enumerate() {
            let slot = (owner.cloned(), index);
            if self.failed.contains(&slot) {
                continue;
            }
            if let Some(artifact) = self.prepared_plugin(&slot) {
                if let Some((name, _)) = &artifact.declared.ordinal {
                    setup.to_mut().record_earlier_entry(name);
                }
                instances.push(artifact.plugged.clone());
                continue;
            }
            let problems = self.problems.len();
            let Some(resolved) = self.resolve_plugin_config(owner, index, declared) else {
                continue;
            };
            let usage = &declared.with_config(resolved.config.clone());
            // Reuse an instance with the same configuration, from this position or from elsewhere
            // in the list.
            let known = self
                .artifacts
                .plugins
                .get(&slot)
                .or(self.old.and_then(|o| o.plugins.get(&slot)))
                .filter(|artifact| artifact.usage == *usage)
                .or_else(|| self.find_moved(owner, uses, usage))
                .filter(|known| setup.keeps_ordinal(&known.declared))
                .and_then(|known| self.find_reusable_instance(&slot, known));
            let artifact = match known {
                Some(artifact) => Some(artifact.clone()),
                None => self
                    .create_plugin(owner, index, usage, &setup, &resolved)
                    .map(|mut plugin| {
                        self.add_condition(owner, index, &mut plugin);
                        Arc::new(plugin)
                    }),
            };
            if self.problems.len() > problems {
                // Reported once, even if the plugin is on several routes.
                self.failed.insert(slot);
            } else if let Some(artifact) = artifact {
                if let Some((name, _)) = &artifact.declared.ordinal {
                    setup.to_mut().record_earlier_entry(name);
                }
                instances.push(artifact.plugged.clone());
                if owner.is_none_or(|owner| owner.kind != Kind::Route) {
                    self.prepared.insert(slot.clone());
                }
                self.artifacts.plugins.insert(slot, artifact);
            }
        }
        instances
    }

    /// Returns an inherited plugin that this compilation has already created or verified.
    fn prepared_plugin(&self, slot: &PluginPosition) -> Option<&Arc<PluginArtifact>> {
        if !self.prepared.contains(slot) {
            return None;
        }
        let artifact = self.artifacts.plugins.get(slot)?;
        let reusable = self.find_reusable_instance(slot, artifact)?;
        Arc::ptr_eq(reusable, artifact).then_some(artifact)
    }

    /// Collects the outer layers that the global plugins and the owners' plugins declare.
    pub(super) fn outer_layers(&self, owners: impl IntoIterator<Item = Key>) -> OuterLayers {
        let mut outer = OuterLayers::default();
        for plugin in self.artifacts.plugins_for(owners.into_iter()) {
            outer.add(plugin.declared);
        }
        outer
    }

    /// Creates plugins of namespaces and services that no route uses, so that errors in their
    /// configuration are reported immediately.
    pub(super) fn validate_unused_plugins(&mut self) {
        let state = self.state;
        let keys: Vec<_> = self
            .changes
            .namespaces()
            .into_iter()
            .map(Key::namespace)
            .collect();
        let all = keys
            .iter()
            .filter_map(|key| Some((state.key(key)?, state.get(key)?)));
        for (key, stored) in all.chain(self.changed(Kind::Service)) {
            let (uses, setup) = match &stored.spec {
                Spec::Namespace(namespace) => (&namespace.plugins, Setup::new(&*key.name, "")),
                Spec::Service(service) => {
                    let place = format!("service/{}", key.name);
                    (&service.plugins, Setup::new(&*key.namespace, place))
                }
                _ => continue,
            };
            let is_created = |index| {
                self.artifacts
                    .plugins
                    .get(&(Some(key.clone()), index))
                    .is_some()
            };
            if !(0..uses.len()).all(is_created) {
                self.plugins(Some(key), uses, &setup);
            }
        }
    }

    /// Resolves the secrets in a plugin's configuration. Returns `None` if its OpenAPI document is
    /// invalid, or if a global plugin's secret has not been created yet.
    fn resolve_plugin_config(
        &mut self,
        owner: Option<&Key>,
        index: usize,
        usage: &PluginUse,
    ) -> Option<ConfigWithSecrets> {
        let namespace = owner.map_or("default", |key| &key.namespace);
        let pointer = format!("/plugins/{index}/config");
        let mut resolved = self.resolve_secrets(namespace, &usage.settings(), &pointer);
        if let Some(document) = usage.document() {
            match openapi::normalize(document) {
                Ok(text) => resolved.config["document"] = text,
                Err(cause) => {
                    let detail = format!("plugin `{}`: `document`: {cause}", usage.name);
                    self.invalid(
                        owner.unwrap_or(&Key::globals()),
                        join(&pointer, "document"),
                        detail,
                    );
                    self.failed.insert((owner.cloned(), index));
                    return None;
                }
            }
        }
        // On first startup, global plugins are compiled before any secret or route is stored. A
        // missing secret is therefore an error only once a route exists.
        let can_defer = owner.is_none()
            && self.state.of_kind(Kind::Route).next().is_none()
            && self.compiler.inheriting_app_routes().next().is_none();
        if can_defer && !resolved.problems.is_empty() {
            return None;
        }
        let global = Key::globals();
        for mut error in std::mem::take(&mut resolved.problems) {
            error.detail = format!("plugin `{}`: {}", usage.name, error.detail);
            self.report(owner.unwrap_or(&global), error);
        }
        Some(resolved)
    }

    /// Finds the previous instance of a plugin that moved within its list. Returns `None` if
    /// duplicate entries make the match ambiguous.
    fn find_moved(
        &self,
        owner: Option<&Key>,
        uses: &[PluginUse],
        usage: &PluginUse,
    ) -> Option<&Arc<PluginArtifact>> {
        if uses.iter().filter(|u| *u == usage).count() > 1 {
            return None;
        }
        let old = self.old?;
        let mut same = (0..)
            .map_while(|index| old.plugins.get(&(owner.cloned(), index)))
            .filter(|artifact| artifact.usage == *usage);
        let first = same.next()?;
        let is_only_one = same.next().is_none();
        is_only_one.then_some(first)
    }

    /// Reports where the configuration of a plugin does not match its schema.
    pub(super) fn report_config_errors(
        &mut self,
        owner: &Key,
        usage: &PluginUse,
        errors: Vec<Diagnostic>,
    ) {
        let name = match self.shipped_name(owner, usage) {
            Some(name) => format!("{}{name}", shipped::PREFIX),
            None => usage.name.clone(),
        };
        for error in errors {
            // Adds the name of the field unless the message contains it, because the pointer alone
            // is often not enough.
            let field = error.pointer.rsplit('/').next().unwrap_or_default();
            let mentions_field = error.detail.contains(&format!("`{field}`"));
            let detail = if mentions_field {
                error.detail
            } else {
                format!("`{}`: {}", field_label(&error.pointer), error.detail)
            };
            let detail = format!("plugin `{name}`: {detail}");
            self.report(owner, Diagnostic { detail, ..error });
        }
    }

    fn create_plugin(
        &mut self,
        owner: Option<&Key>,
        index: usize,
        usage: &PluginUse,
        setup: &Setup,
        resolved: &ConfigWithSecrets,
    ) -> Option<PluginArtifact> {
        if usage.module().is_some() && self.compiler.registry.get(&usage.name).is_none() {
            return self.create_module_plugin(owner, index, usage, resolved);
        }
        let handover = self.handover(owner, usage);
        let namespace = owner.map(|key| &*key.namespace);
        // Global plugins belong to no resource. Their problems refer to the list in the
        // configuration file.
        let global = Key::globals();
        let owner = owner.unwrap_or(&global);
        let pointer = format!("/plugins/{index}");
        let Some(entry) = self.compiler.registry.get(&usage.name).cloned() else {
            let known: Vec<_> = self.compiler.registry.names().collect();
            let module = usage.name.trim_start_matches(shipped::PREFIX);
            let is_module = namespace
                .is_some_and(|namespace| self.missing_module_error(namespace, module).is_none());
            let resembles_native = nearest(&usage.name, known.iter().copied()).is_some();
            let known = if is_module {
                format!("write `module/{module}` to use the module")
            } else if let Some(plugin) = shipped::suggest(&usage.name)
                && !resembles_native
            {
                match namespace {
                    Some(_) => plugin.usage_hint(),
                    None => format!(
                        "a shipped plugin is a module, so list `{}` in a namespace's `plugins`",
                        plugin.package()
                    ),
                }
            } else if known.is_empty() {
                "no plugins are registered".to_owned()
            } else {
                format!("available plugins are {}", known.join(", "))
            };
            self.invalid(
                owner,
                join(&pointer, "name"),
                format!("unknown plugin `{}`: {known}", usage.name),
            );
            return None;
        };
        // Register the secrets first, because the plugin may log while it is being created.
        let sensitive = masks::marked_fields(entry.schema(), &usage.config);
        let secrets = resolved.register(namespace, &sensitive);
        let pointer = join(&pointer, "config");
        let mut node = Node::from_json(&usage.config);
        dgate_model::input::drop_nulls(&mut node, entry.schema());
        let errors = validate_hiding(&node, entry.schema(), &pointer, &resolved.hidden);
        if !errors.is_empty() {
            self.report_config_errors(owner, usage, errors);
            return None;
        }
        let secret_fields = resolved.secret_fields(&pointer);
        let host = &self.compiler.plugin_host;
        let mut setup = setup.for_instance(entry.name(), host, &secret_fields);
        setup.quota = self.compiler.quota.clone();
        setup.handover = handover.clone();
        for field in &sensitive {
            if usage
                .config
                .pointer(&field.pointer)
                .is_some_and(masks::is_mask)
            {
                let name = field.pointer.trim_start_matches('/');
                let detail = format!("`{name}` contains `{MASK}` instead of a value: set it");
                setup.warn(&*field.pointer, detail);
            }
        }
        let plugged = entry.plug(node.to_json(), &setup);
        let declared = Arc::new(setup.take_declarations());
        match plugged {
            Ok(plugged) => Some(PluginArtifact {
                usage: usage.clone(),
                settings: ConfigSummary::new(&usage.config, !resolved.hidden.is_empty()),
                condition: None,
                plugged,
                handover,
                module: None,
                declared,
                secrets,
                secret_fields,
            }),
            Err(error) => {
                let field = error.downcast_ref::<FieldError>();
                let pointer = pointer + field.map_or("", FieldError::pointer);
                // The plugin's message may contain any part of its configuration, in any form.
                let detail = if resolved.hidden.is_empty() {
                    secrets::hide(&error.to_string(), Scope::from(namespace)).into_owned()
                } else {
                    "its config is invalid with the value of its secret (a secret from a file may end with a line break)".to_owned()
                };
                let detail = format!("plugin `{}`: {detail}", usage.name);
                self.invalid(owner, pointer, detail);
                None
            }
        }
    }
}

/// The name of the field at `pointer`. A list item is named after its list, as in `allow[1]`.
fn field_label(pointer: &str) -> String {
    match pointer.rsplit_once('/') {
        Some((list, index)) if index.parse::<usize>().is_ok() => {
            format!("{}[{index}]", field_label(list))
        }
        Some((_, field)) => field.to_owned(),
        None => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_item_is_named_after_its_list() {
        assert_eq!(field_label("/plugins/0/config/allow/1"), "allow[1]");
        assert_eq!(field_label("/plugins/0/config/windows/1/limit"), "limit");
    }
}
