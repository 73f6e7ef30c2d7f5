//! Collects the plugins, modules, backends and settings that handle a translated route's requests.

use super::backend::Backend;
use super::policy::NON_RESTRICTING_PLUGINS;
use crate::kubernetes::objects::ObjectKey;
use crate::kubernetes::objects::filter::{Filter, is_conditional, module_name};
use crate::resource::{
    Resource, ResourceKey, fixed_status, literal, module_plugin, plugin, strings_mut,
};
use dgate_model::config::EntryPosition;
use dgate_model::resource::Kind;
use serde_json::{Map, Value, json};
use std::sync::Arc;

/// The built-in plugins that can make later authentication move in front of them.
const PLUGINS_AFTER_AUTH: [&str; 4] = ["acl", "concurrency-limit", "mock", "rate-limit"];

#[derive(Clone, Default)]
pub(super) struct RouteHandler {
    pub(super) fields: Map<String, Value>,
    plugins: Vec<Value>,
    /// The secrets, modules and other resources that the route depends on.
    pub(super) resources: Vec<Arc<Resource>>,
    pub(super) backends: Vec<Arc<Backend>>,
    /// The Filters that have been added. Each runs once, however many times it is attached.
    pub(super) filters: Vec<ObjectKey>,
    /// The `cors` entries of the policies, the most specific first, because the gateway runs only
    /// the first entry that is not skipped. The route's own entries precede them.
    pub(super) inherited_cors: Vec<Value>,
    /// The service fields that Filters set for the route's backends.
    pub(super) backend_settings: Map<String, Value>,
    /// The Filters in other namespaces that target the route's listeners, and declare consumers or
    /// check groups. Their consumers are valid on the route.
    pub(super) listener_filters: Vec<ObjectKey>,
    /// Whether a listener's Filter responds to every request, as with a redirect to HTTPS. Later
    /// guards are omitted, because the gateway rejects a guard that never runs.
    pub(super) has_listener_responder: bool,
    /// The consumers of Filters that plugins refer to by name.
    pub(super) named_consumers: Vec<ResourceKey>,
}

impl RouteHandler {
    pub(super) fn with_status(status: u16) -> Self {
        Self {
            plugins: vec![fixed_status(status)],
            ..Self::default()
        }
    }

    /// Whether the handler responds to all requests with the status of an error in its object.
    pub(super) fn is_closed(&self) -> bool {
        matches!(&*self.plugins, [only] if [500, 503].map(fixed_status).contains(only))
    }

    /// Adds a redirect. `location` may contain placeholders.
    pub(super) fn with_redirect(mut self, status: u16, location: &str) -> Self {
        let config = json!({"status": status, "location": location, "placeholders": true});
        self.add_plugin("redirect", config);
        self
    }

    /// Whether a plugin or module may block requests from reaching the backend.
    pub(super) fn may_restrict(&self) -> bool {
        !self.plugins.iter().all(is_harmless)
    }

    pub(super) fn set(&mut self, field: &str, value: impl Into<Value>) {
        self.fields.insert(field.to_owned(), value.into());
    }

    pub(super) fn set_timeout(&mut self, name: &str, duration: &str) {
        self.fields.entry("timeouts").or_insert(Value::Null)[name] = duration.into();
    }

    pub(super) fn sets_timeout(&self, name: &str) -> bool {
        let timeouts = self.fields.get("timeouts");
        timeouts.is_some_and(|timeouts| !timeouts[name].is_null())
    }

    /// Adds a plugin, escaping anything in its settings that looks like a secret reference.
    pub(super) fn add_plugin(&mut self, name: &str, mut config: Value) {
        for text in strings_mut(&mut config) {
            *text = literal(text, &mut self.resources);
        }
        self.add_plugin_with_secrets(plugin(name, config));
    }

    /// Like [`Self::add_plugin`], but in front of the others, so that it sees their responses.
    pub(super) fn add_first_plugin(&mut self, name: &str, config: Value) {
        self.add_plugin(name, config);
        self.plugins.rotate_right(1);
    }

    pub(super) fn has_plugin(&self, name: &str) -> bool {
        self.plugins.iter().any(|entry| is_plugin(entry, name))
    }

    /// Removes all entries of a plugin, and returns them.
    pub(super) fn take_plugin(&mut self, name: &str) -> Vec<Value> {
        self.plugins
            .extract_if(.., |entry| is_plugin(entry, name))
            .collect()
    }

    /// Adds a plugin without escaping. All secret references in it must come from
    /// [`Self::add_secret`].
    pub(super) fn add_plugin_with_secrets(&mut self, entry: Value) {
        if !self.has_listener_responder || is_harmless(&entry) {
            self.plugins.push(entry);
        }
    }

    /// Keeps the entries that may have to precede the authentication of `next` in front of it.
    ///
    /// Authentication moves before the first entry that depends on it, and the gateway rejects the
    /// route if it passes such an entry without a position. That entry's author does not know the
    /// later Filters, whose authors cannot change it. Unlike `before-auth`, `migrated` yields to a
    /// module's export.
    pub(super) fn keep_entries_before(&mut self, next: &Filter) {
        if !next.may_authenticate() {
            return;
        }
        let may_depend_on_auth = |entry: &Value| {
            let mut names = PLUGINS_AFTER_AUTH.iter();
            module_name(entry).is_some() || names.any(|name| is_plugin(entry, name))
        };
        let Some(first) = self.plugins.iter().position(may_depend_on_auth) else {
            return;
        };
        for entry in &mut self.plugins[first + 1..] {
            let may_prepare = module_name(entry).is_some()
                || is_plugin(entry, "request-transform") && next.has_plugin("forward-auth");
            if !may_prepare || !entry["position"].is_null() {
                continue;
            }
            if entry.is_string() {
                *entry = json!({"name": entry.take()});
            }
            entry["position"] = json!(EntryPosition::Migrated);
        }
    }

    /// Copies a value from a Kubernetes Secret into a gateway secret. `entry` distinguishes values
    /// from the same Secret.
    pub(super) fn add_secret(
        &mut self,
        source: &ObjectKey,
        entry: &str,
        text: &str,
    ) -> ResourceKey {
        let key = ResourceKey::new(Kind::Secret, source.readable(), &json!(entry));
        let secret = Resource::new(
            key.clone(),
            &source.to_source(),
            json!({"data": text}),
            Vec::new(),
        );
        self.resources.push(secret);
        key
    }

    /// Adds a module, and lists it as the next plugin.
    pub(super) fn add_module(&mut self, module: Arc<Resource>) {
        self.add_plugin_with_secrets(module_plugin(&module.key).into());
        self.resources.push(module);
    }

    /// Adds a backend and returns the name of its gateway service.
    pub(super) fn add_backend(&mut self, backend: Backend) -> String {
        let name = backend.key.name.to_string();
        self.backends.push(Arc::new(backend));
        name
    }

    pub(super) fn dependencies(&self) -> Vec<ResourceKey> {
        let resources = self.resources.iter().map(|resource| &resource.key);
        let backends = self.backends.iter().map(|backend| &backend.key);
        let keys = resources.chain(backends).chain(&self.named_consumers);
        keys.cloned().collect()
    }

    /// Writes the handler's fields into a route.
    pub(super) fn write_to(&self, route: &mut Value) {
        for (name, value) in &self.fields {
            route[name] = value.clone();
        }
        let inherited = &self.inherited_cors;
        let last = inherited.iter().position(|entry| !is_conditional(entry));
        let cors = &inherited[..last.map_or(inherited.len(), |at| at + 1)];
        let replaces_cors = |entry: &Value| is_plugin(entry, "cors") && !is_conditional(entry);
        let plugins = if self.plugins.iter().any(replaces_cors) {
            self.plugins.clone()
        } else if self.has_plugin("cors") {
            [&self.plugins[..], cors].concat()
        } else {
            [cors, &self.plugins[..]].concat()
        };
        if !plugins.is_empty() {
            route["plugins"] = json!(plugins);
        }
    }
}

fn is_harmless(entry: &Value) -> bool {
    let mut names = NON_RESTRICTING_PLUGINS.iter();
    names.any(|name| is_plugin(entry, name))
}

fn is_plugin(entry: &Value, name: &str) -> bool {
    entry["name"] == name || entry == name
}
