//! Writes the defaults of releases before 4.0 into a resource, wherever today's defaults would
//! change its meaning. This *pinning* is part of the migration of `request_handlers`.
//!
//! The rules describe stored data, which every node must migrate identically, so they name plugins
//! instead of asking the node's registry.

use super::State;
use crate::input::PluginUse;
use crate::resource::Spec;
use dgate_core::placeholder::{Escape, Template};
use serde_json::Value as Json;

impl PluginUse {
    /// Pins the older defaults in the configuration of the plugin `name`. Returns whether it has
    /// changed. Translators use this to keep the strings of other proxies literal.
    #[doc(hidden)]
    pub fn pin_older_defaults(name: &str, config: &mut Json) -> bool {
        let mut pins = Vec::new();
        match name {
            "error-pages" | "mock" | "redirect" | "request-transform" | "response-transform"
                if has_placeholder(config) =>
            {
                pins.push(("placeholders", Json::from(false)));
            }
            "rate-limit" => {
                if !config["limit_from"].is_null() {
                    pins.push(("by", Json::from("client_ip")));
                }
                let is_budget = config["count"] == "tokens" || config["count"] == "cost";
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
        Json::Object(fields) => fields.iter().any(|(name, field)| {
            !matches!(name.as_str(), "body" | "json" | "replace_text") && has_placeholder(field)
        }),
        _ => false,
    }
}

impl Spec {
    /// Pins the older defaults. Returns whether the resource has changed.
    #[doc(hidden)]
    pub fn pin_older_defaults(&mut self) -> bool {
        let Some(pinned) = self.with_older_defaults() else {
            return false;
        };
        *self = pinned;
        true
    }

    /// Returns a copy with the older defaults pinned, or `None` if they make no difference.
    #[doc(hidden)]
    pub fn with_older_defaults(&self) -> Option<Self> {
        let mut pinned = match self {
            Self::Namespace(_) | Self::Service(_) | Self::Route(_) => self.clone(),
            _ => return None,
        };
        let plugins = match &mut pinned {
            Self::Namespace(namespace) => &mut namespace.plugins,
            Self::Service(service) => &mut service.plugins,
            Self::Route(route) => &mut route.plugins,
            _ => return None,
        };
        let mut configs = Vec::new();
        for (index, plugin) in plugins.iter_mut().enumerate() {
            if PluginUse::pin_older_defaults(&plugin.name, &mut plugin.config) {
                configs.push((index, plugin.config.clone()));
            }
        }
        if configs.is_empty() {
            return None;
        }
        // The declared form is compared too, so it must be the one that the storage returns later.
        let mut declared = self.to_json();
        for (index, config) in configs {
            declared["plugins"][index]["config"] = config;
        }
        pinned.record_declared_form(declared);
        Some(pinned)
    }
}

impl State {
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
            && let Some(pinned) = spec.with_older_defaults()
            && pinned.differing_fields(&stored.spec).is_empty()
        {
            *spec = pinned;
        }
    }
}
