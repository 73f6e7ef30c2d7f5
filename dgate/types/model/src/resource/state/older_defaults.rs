//! Writes the defaults of releases before 4.0 into a resource, wherever today's defaults would
//! change its meaning. This *pinning* is part of the migration of `request_handlers`.
//!
//! The rules describe stored data, which every node must migrate identically, so they name plugins
//! instead of asking the node's registry.

use super::State;
use crate::input::PluginUse;
use crate::resource::{Key, Kind, Route, Spec};
use dgate_core::placeholder::{Escape, Template};
use dgate_core::units::Size;
use serde_json::Value as Json;

/// The buffer limit since release 4.0. Before, a route's `max_body` replaced it.
const BUFFER_LIMIT: Size = Size::mib(10);

impl PluginUse {
    /// Pins the older defaults in the configuration of the plugin or package `name`. Returns
    /// whether it has changed. Translators use this to keep the strings of other proxies literal.
    #[doc(hidden)]
    pub fn pin_older_defaults(name: &str, config: &mut Json) -> bool {
        let mut pins = Vec::new();
        match name {
            "error-pages" | "mock" | "redirect" | "request-transform" | "response-transform"
                if has_placeholder(config) =>
            {
                pins.push(("placeholders", Json::from(false)));
            }
            "dgate/bandwidth-limit" if !config["limit_from"].is_null() => {
                pins.push(("by", Json::from("client_ip")));
            }
            "rate-limit" => {
                let is_budget = config["count"] == "tokens" || config["count"] == "cost";
                let is_quota = is_budget || !config["period"].is_null();
                // Earlier releases had no `plans`.
                if !config["limit_from"].is_null() || is_quota && config["plans"].is_null() {
                    pins.push(("by", Json::from("client_ip")));
                }
                if is_budget && config["period"].is_null() {
                    pins.push(("scope", Json::from("node")));
                }
            }
            _ => {}
        }
        pins.retain(|(field, _)| config.is_object() && config[*field].is_null());
        let has_changed = !pins.is_empty();
        for (field, value) in pins {
            config[field] = value;
        }
        has_changed
    }
}

/// Whether a string outside the bodies would be expanded or rejected as a template.
fn has_placeholder(value: &Json) -> bool {
    match value {
        Json::String(text) if text.contains('{') => {
            let template = Template::parse(text, Escape::None).ok();
            template.and_then(|template| template.literal()).as_ref() != Some(text)
        }
        Json::Array(items) => items.iter().any(has_placeholder),
        Json::Object(fields) => fields.iter().any(|(name, field)| match (&**name, field) {
            // A header or a parameter can have any name, including `body`.
            ("headers" | "query", Json::Object(values)) => values.values().any(has_placeholder),
            ("body" | "json" | "replace_text", _) => false,
            _ => has_placeholder(field),
        }),
        _ => false,
    }
}

/// Whether the entry may read a request body into memory.
fn may_buffer(plugin: &PluginUse) -> bool {
    match plugin.name.as_str() {
        "body-validation" | "openapi" | "token-usage" => true,
        "request-transform" => !plugin.config["max_body"].is_null(),
        _ => plugin.module().is_some(),
    }
}

impl State {
    /// Pins the older defaults in a resource of this state.
    #[doc(hidden)]
    pub fn pin_older_defaults(&self, spec: &mut Spec) {
        if let Some(pinned) = self.with_older_defaults(spec) {
            *spec = pinned;
        }
    }

    /// Pins the older defaults in a plugin entry of a namespace. Returns whether it has changed.
    #[doc(hidden)]
    pub fn pin_plugin_defaults(&self, namespace: &str, plugin: &mut PluginUse) -> bool {
        let key = plugin
            .module()
            .map(|name| Key::new(Kind::Module, namespace, name));
        let package = match key
            .and_then(|key| self.get(&key))
            .map(|stored| &stored.spec)
        {
            Some(Spec::Module(module)) if module.is_shipped() => module.package.as_deref(),
            _ => None,
        };
        PluginUse::pin_older_defaults(package.unwrap_or(&plugin.name), &mut plugin.config)
    }

    /// Returns a copy of `spec` with the older defaults pinned, or `None` if they make no
    /// difference.
    #[doc(hidden)]
    pub fn with_older_defaults(&self, spec: &Spec) -> Option<Spec> {
        let mut pinned = match spec {
            Spec::Namespace(_) | Spec::Service(_) | Spec::Route(_) => spec.clone(),
            _ => return None,
        };
        let mut has_pinned_buffer = false;
        let plugins = match &mut pinned {
            Spec::Namespace(namespace) => &mut namespace.plugins,
            Spec::Service(service) => &mut service.plugins,
            Spec::Route(route) => {
                let is_higher = route.max_body.is_some_and(|size| size > BUFFER_LIMIT);
                if is_higher && route.max_buffered_body.is_none() && self.may_buffer_on(route) {
                    route.max_buffered_body = route.max_body;
                    has_pinned_buffer = true;
                }
                &mut route.plugins
            }
            _ => return None,
        };
        let namespace = spec.key().namespace;
        let mut configs = Vec::new();
        for (index, plugin) in plugins.iter_mut().enumerate() {
            if self.pin_plugin_defaults(&namespace, plugin) {
                configs.push((index, plugin.config.clone()));
            }
        }
        if configs.is_empty() && !has_pinned_buffer {
            return None;
        }
        // The declared form is compared too, so it must be the one that the storage returns later.
        let mut declared = spec.to_json();
        for (index, config) in configs {
            declared["plugins"][index]["config"] = config;
        }
        if has_pinned_buffer {
            declared["max_buffered_body"] = declared["max_body"].clone();
        }
        pinned.record_declared_form(declared);
        Some(pinned)
    }

    /// Whether a hook of the route, its service or its namespace may read a body into memory.
    fn may_buffer_on(&self, route: &Route) -> bool {
        let namespace = Key::namespace(&route.namespace);
        let service = route.service.as_deref();
        let service = service.map(|name| Key::new(Kind::Service, &*route.namespace, name));
        let owners = service.iter().chain([&namespace]);
        let mut plugins = owners
            .filter_map(|key| self.get(key))
            .flat_map(|owner| owner.spec.plugins())
            .chain(&route.plugins);
        !route.modules.is_empty() || plugins.any(may_buffer)
    }

    /// Whether the state is from a release before 4.0 and is not migrated yet, so that its resources
    /// are read as if they were pinned.
    #[doc(hidden)]
    pub fn has_older_defaults(&self) -> bool {
        self.listed_order_since().is_none()
    }

    /// Keeps what the migration has pinned if `spec` only repeats the resource as it was before.
    /// Any edit makes it new input, which gets today's defaults.
    pub(super) fn retain_older_defaults(&self, spec: &mut Spec) {
        if let Some(since) = self.listed_order_since()
            && let Some(stored) = self.get(&spec.key())
            && stored.revision < since
            && let Some(pinned) = self.with_older_defaults(spec)
            && pinned.differing_fields(&stored.spec).is_empty()
        {
            *spec = pinned;
        }
    }
}
