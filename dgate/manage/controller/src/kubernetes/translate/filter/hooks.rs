//! Adds a Filter's `plugins` and `modules` to a route.

use super::{consumers, counters, scopes, secrets};
use crate::kubernetes::objects::filter::{
    EntryReference, EnvValue, Filter, FilterModule, NOT_ISOLATED_PLUGINS, PLUGINS_WITH_CONSUMERS,
    module_name, plugin_name,
};
use crate::kubernetes::objects::{ObjectKey, ObjectKind, Spec};
use crate::kubernetes::translate::handler::RouteHandler;
use crate::kubernetes::translate::view::StoreView;
use crate::resource::{
    CONSUMER_SCOPES, Resource, ResourceKey, SECRET_START, SESSION_ZONE, module_plugin,
    secret_reference, strings_mut,
};
use dgate_model::config::PluginUse;
use dgate_model::resource::{Kind, plugin_files};
use dgate_model::shipped;
use serde::Deserialize;
use serde_json::{Map, Value, json};

/// Plugins that are forbidden because they can reference any namespace's gateway services.
const PLUGINS_WITH_SERVICES: [&str; 2] = ["mirror", "traffic-split"];

/// How a Filter has reached a route.
#[derive(Clone, Copy)]
pub(super) enum Usage<'u> {
    /// The route names the Filter.
    Reference { route: &'u ObjectKey },
    /// The Filter targets the route or its parent.
    Policy {
        route: &'u ObjectKey,
        target: &'u ObjectKey,
    },
    /// The route exists only in a dry run. Its resources get their own names, because replacing the
    /// served ones would also report the errors of other routes.
    Probe,
}

pub(super) fn add(
    view: &StoreView<'_>,
    key: &ObjectKey,
    filter: &Filter,
    usage: Usage<'_>,
    handler: &mut RouteHandler,
) -> Result<(), String> {
    filter.check()?;
    if handler.filters.contains(key) {
        return Ok(());
    }
    if !handler.filters.is_empty() {
        handler.keep_entries_before(filter);
    }
    handler.filters.push(key.clone());
    let mut translator = HookTranslator {
        view,
        key,
        filter,
        usage,
        handler,
    };
    for (index, entry) in filter.plugins.iter().enumerate() {
        let result = translator.add_plugin(entry.clone());
        result.map_err(|cause| format!("spec.plugins[{index}]: {cause}"))?;
    }
    for (index, module) in filter.modules.iter().enumerate() {
        let result = translator.add_module(index, module);
        result.map_err(|cause| format!("spec.modules[{index}]: {cause}"))?;
    }
    Ok(())
}

struct HookTranslator<'r> {
    view: &'r StoreView<'r>,
    key: &'r ObjectKey,
    filter: &'r Filter,
    usage: Usage<'r>,
    handler: &'r mut RouteHandler,
}

impl HookTranslator<'_> {
    fn add_plugin(&mut self, mut entry: Value) -> Result<(), String> {
        let name = plugin_name(&entry).map(str::to_owned);
        let name = name.ok_or("expected the name of a plugin, or `{name: NAME, config: {…}}`")?;
        check_permissions(&name, &entry["config"])?;
        if let Some(module) = module_name(&entry) {
            let name = self.module_plugin(module)?;
            match entry.get_mut("name") {
                Some(field) => *field = name.into(),
                None => entry = name.into(),
            }
        }
        if PLUGINS_WITH_CONSUMERS.contains(&name.as_str()) {
            self.select_consumers(&mut entry)?;
        }
        let mut document = None;
        if let Some(Value::Object(config)) = entry.get_mut("config") {
            if counters::PLUGINS.contains(&name.as_str()) {
                self.set_zone(config);
            } else if name == "oidc" {
                self.set_session_zone(config)?;
            } else if name == PluginUse::OPENAPI {
                // The document is data, in which `${secret:…}` has no meaning.
                document = config.remove("document");
            }
        }
        for text in strings_mut(&mut entry) {
            *text = secrets::replace_references(text, |name, entry| {
                Ok(secret_reference(&self.add_secret(name, entry)?))
            })?;
        }
        if let Some(document) = document {
            entry["config"]["document"] = self.read_document(document)?;
        }
        self.handler.add_plugin_with_secrets(entry);
        Ok(())
    }

    fn set_zone(&self, config: &mut Map<String, Value>) {
        match self.usage {
            Usage::Reference { route } => counters::set_zone(config, self.key, route, route),
            Usage::Policy { route, target } => counters::set_zone(config, self.key, target, route),
            Usage::Probe => counters::set_zone(config, self.key, self.key, self.key),
        }
    }

    /// Separates the sessions of `oidc` by `internal_url`. Otherwise a team could copy another
    /// team's issuer and client ID, and create or end its sessions with a provider of its own.
    fn set_session_zone(&self, config: &mut Map<String, Value>) -> Result<(), String> {
        if config.contains_key(SESSION_ZONE) {
            return Err(format!("a Filter cannot set `{SESSION_ZONE}`: remove it"));
        }
        // A probe gets no requests, and must be valid in a cluster with older nodes.
        if !matches!(self.usage, Usage::Probe)
            && let Some(url) = config.get("internal_url").filter(|url| url.is_string())
        {
            config.insert(SESSION_ZONE.to_owned(), url.clone());
        }
        Ok(())
    }

    /// Sets the scopes that an authentication plugin accepts, and resolves its `anonymous`.
    fn select_consumers(&mut self, entry: &mut Value) -> Result<(), String> {
        if let Value::String(name) = entry {
            *entry = json!({"name": name});
        }
        let config = &mut entry["config"];
        if config.is_null() {
            *config = json!({});
        }
        // The gateway reports any other type.
        let Value::Object(config) = config else {
            return Ok(());
        };
        if config.contains_key(CONSUMER_SCOPES) {
            return Err(format!(
                "a Filter cannot set `{CONSUMER_SCOPES}`: remove it, or use `spec.onlyOwnConsumers`"
            ));
        }
        let mut other_consumer = None;
        if let Some(Value::String(name)) = config.get_mut("anonymous") {
            match self.own_consumer(name) {
                Some(key) => *name = key.name.to_string(),
                None => other_consumer = Some(name.clone()),
            }
        }
        if other_consumer.is_some() && self.filter.accepts_only_own_consumers() {
            return Err("`anonymous` must be the `name` of an item of `spec.consumers`, unless `spec.onlyOwnConsumers` is `false`".to_owned());
        }
        // The gateway would reject the whole route. Instead, its clients need credentials.
        if let Some(name) = &other_consumer
            && self.is_confined_to_own_namespace(name)
        {
            config.remove("anonymous");
        }
        if let Some(scopes) = self.accepted_scopes(other_consumer.as_deref()) {
            config.insert(CONSUMER_SCOPES.to_owned(), json!(scopes));
        }
        Ok(())
    }

    /// Whether a consumer of this Filter's namespace is not valid on the route, because the route is
    /// in another namespace and the consumer's Filter does not target its listener.
    fn is_confined_to_own_namespace(&self, name: &str) -> bool {
        let Usage::Policy { route, .. } = self.usage else {
            return false;
        };
        let declares_consumer = |key: &ObjectKey| {
            let Some(Spec::Filter(filter)) = self.view.spec(key) else {
                return false;
            };
            let mut declared = filter.consumers.iter();
            declared.any(|consumer| *consumers::key(key, &consumer.name).name == *name)
        };
        route.namespace != self.key.namespace
            && consumers::is_in_namespace(self.key, name)
            && !self.handler.listener_filters.iter().any(declares_consumer)
    }

    /// `anonymous` is the plugin's anonymous consumer, unless this Filter declares it.
    fn accepted_scopes(&self, anonymous: Option<&str>) -> Option<Vec<String>> {
        let (Usage::Reference { route } | Usage::Policy { route, .. }) = self.usage else {
            // A probe gets no requests, so it needs a scope only to find the anonymous consumer.
            let needs_scope = anonymous.is_some_and(|name| {
                consumers::is_in_namespace(self.key, name) || name.contains(SECRET_START)
            });
            return needs_scope.then(|| scopes::for_route(Some(self.key), std::iter::empty()));
        };
        if self.filter.accepts_only_own_consumers() {
            return Some(vec![scopes::of_filter(self.key)]);
        }
        // A team must not give its clients the identity of a Gateway's consumer.
        let is_impersonated = |filter: &ObjectKey| {
            anonymous.is_some_and(|name| {
                filter.namespace != self.key.namespace
                    && (consumers::is_in_namespace(filter, name) || name.contains(SECRET_START))
            })
        };
        let listener_filters = self.handler.listener_filters.iter();
        let accepted = listener_filters.filter(|filter| !is_impersonated(filter));
        // If the Gateway's owner declares consumers or checks groups, even in another Filter, a team
        // must not issue its own credentials for the Gateway's plugins.
        let excludes_team = self.filter.only_own_consumers.is_none()
            && route.namespace != self.key.namespace
            && !self.handler.listener_filters.is_empty();
        let team = (!excludes_team).then_some(route);
        Some(scopes::for_route(team, accepted))
    }

    /// Makes the route depend on the consumer of this Filter that has this name, if there is one.
    fn own_consumer(&mut self, name: &str) -> Option<ResourceKey> {
        let mut declared = self.filter.consumers.iter();
        if !declared.any(|consumer| consumer.name == name) {
            return None;
        }
        if matches!(self.usage, Usage::Probe) {
            let key = self.resource_key(Kind::Consumer, json!(name));
            let consumer = Resource::new(key.clone(), &self.key.to_source(), json!({}), Vec::new());
            self.handler.resources.push(consumer);
            return Some(key);
        }
        let key = consumers::key(self.key, name);
        self.handler.named_consumers.push(key.clone());
        Some(key)
    }

    /// Resolves `{configMap: {name, key}}` in place of an OpenAPI document.
    fn read_document(&self, document: Value) -> Result<Value, String> {
        let Some(reference) = document.get("configMap") else {
            return Ok(document);
        };
        let reference = EntryReference::deserialize(reference)
            .map_err(|error| format!("`document.configMap`: {error}"))?;
        Ok(self.config_map_entry(&reference)?.into())
    }

    fn config_map_entry(&self, entry: &EntryReference) -> Result<String, String> {
        let config_map = ObjectKey::new(ObjectKind::ConfigMap, &self.key.namespace, &entry.name);
        self.view.text(&config_map, &entry.key).map(str::to_owned)
    }

    /// The gateway's plugin name for a module of this Filter. Other modules are out of reach,
    /// because they may hold secrets.
    fn module_plugin(&self, name: &str) -> Result<String, String> {
        let modules = &self.filter.modules;
        let has_name = |module: &FilterModule| module.name.as_deref() == Some(name);
        let index = modules.iter().position(has_name).ok_or_else(|| {
            format!("a Filter can list only its own modules: add `name: {name}` to an item of `spec.modules`")
        })?;
        if modules[index + 1..].iter().any(has_name) {
            return Err(format!(
                "several modules have the name `{name}`: rename one"
            ));
        }
        Ok(module_plugin(&self.resource_key(Kind::Module, json!(name))))
    }

    fn resource_key(&self, kind: Kind, mut identity: Value) -> ResourceKey {
        if matches!(self.usage, Usage::Probe) {
            identity = json!({"probe": identity});
        }
        ResourceKey::new(kind, self.key.readable(), &identity)
    }

    /// Copies an entry of a Secret into the gateway.
    fn add_secret(&mut self, name: &str, entry: &str) -> Result<ResourceKey, String> {
        let secret = secrets::key(self.key, name);
        let text = secrets::read(self.view, &secret, entry)?;
        if matches!(self.usage, Usage::Probe) {
            let entry = format!("probe {entry}");
            return Ok(self.handler.add_secret(&secret, &entry, &text));
        }
        Ok(self.handler.add_secret(&secret, entry, &text))
    }

    fn add_module(&mut self, index: usize, module: &FilterModule) -> Result<(), String> {
        let mut fields = match (&module.source, &module.config_map, &module.package) {
            (Some(source), None, None) => json!({"source": source}),
            (None, Some(entry), None) => json!({"source": self.config_map_entry(entry)?}),
            (None, None, Some(package)) => {
                if shipped::find(package).is_none() {
                    return Err(shipped::unknown_plugin_error(package));
                }
                check_permissions(package, &Value::Null)?;
                json!({"package": package})
            }
            _ => return Err("set one of `source`, `configMap` and `package`".to_owned()),
        };
        let mut env = Map::new();
        let mut dependencies = Vec::new();
        for (name, value) in &module.env {
            let value = match value {
                EnvValue::Text(text) => json!(text),
                EnvValue::Secret { secret } => {
                    let secret = self.add_secret(&secret.name, &secret.key)?;
                    dependencies.push(secret.clone());
                    json!({"secret": secret.name})
                }
            };
            env.insert(name.clone(), value);
        }
        fields["env"] = env.into();
        fields["private"] = true.into();
        fields["permissions"] = json!({"state": []});
        if let Some(hosts) = &module.permissions.net {
            fields["permissions"]["net"] = json!(hosts);
        }
        let identity = module.name.as_deref().map_or(json!(index), Value::from);
        let key = self.resource_key(Kind::Module, identity);
        let resource = Resource::new(key, &self.key.to_source(), fields, dependencies);
        if let Some(name) = module.name.as_deref() {
            // Otherwise, a forgotten entry would leave the route without the module's
            // authentication.
            let mut plugins = self.filter.plugins.iter();
            if !plugins.any(|entry| module_name(entry) == Some(name)) {
                return Err(format!(
                    "the module is unused: list `module/{name}` in `spec.plugins`, or remove `name`"
                ));
            }
            self.handler.resources.push(resource);
        } else {
            self.handler.add_module(resource);
        }
        Ok(())
    }
}

fn check_permissions(plugin: &str, config: &Value) -> Result<(), String> {
    if PLUGINS_WITH_SERVICES.contains(&plugin) {
        return Err(format!(
            "the plugin `{plugin}` is not allowed in a Filter: use an HTTPRoute's `backendRefs` or `RequestMirror`"
        ));
    }
    if NOT_ISOLATED_PLUGINS.contains(&plugin) {
        return Err(format!(
            "the plugin `{plugin}` is not allowed in a Filter, because it needs collections or services that all teams share: configure it in the gateway"
        ));
    }
    if let Some(file) = plugin_files::referenced_by(plugin, config).first() {
        return Err(format!(
            "a Filter cannot reference files on the gateway: remove {}",
            file.field
        ));
    }
    if plugin == PluginUse::OPENAPI
        && (config["document"].is_null() || !config["document_file"].is_null())
    {
        return Err("the plugin `openapi` needs `document`, and cannot use `document_file` in a Filter: set `document: {configMap: {name: NAME, key: KEY}}`".to_owned());
    }
    Ok(())
}
