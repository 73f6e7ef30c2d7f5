//! Finds the uses of a shipped plugin that cannot work, from what its manifest declares:
//!
//! - `url_settings` lists the settings whose URLs the plugin fetches, so `permissions.net` must
//!   allow them.
//! - `required_env` lists the variables that it needs. With `env_prefix`, a setting or a variable
//!   selects a prefix for their names.

use super::{EnvValue, Kind, Module, NetPermission, Spec};
use crate::input::Node;
use crate::shipped::{ShippedPlugin, find};
use dgate_core::internal::upstream::is_public_address;
use serde::Deserialize;
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;

/// The top-level domains that are reserved for, or common in, private networks.
const PRIVATE_SUFFIXES: [&str; 6] = [".localhost", ".local", ".internal", ".svc", ".lan", ".arpa"];

#[derive(Default, Deserialize)]
#[serde(default)]
struct Requirements {
    url_settings: Vec<String>,
    required_env: Vec<Variable>,
    env_prefix: Option<PrefixSource>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Variable {
    name: String,
    /// Whether the variable without a prefix is the default.
    is_shared: bool,
    /// The setting that replaces the variable.
    unless_setting: Option<String>,
}

#[derive(Deserialize)]
struct PrefixSource {
    setting: String,
    variable: String,
}

/// A reason why a plugin cannot work.
pub struct UnmetRequirement {
    /// The JSON pointer within the entry's `config`.
    pub pointer: String,
    /// The problem and its remedy.
    pub detail: String,
}

/// A module as an entry of `plugins`, or of a route's `modules`, uses it.
pub struct ModuleUsage<'a> {
    pub module: &'a Module,
    pub config: &'a Json,
    /// The JSON pointers of the settings that contain secrets, which no message may show.
    pub secret_fields: &'a [String],
    /// The variables that the route adds.
    pub route_env: Option<&'a BTreeMap<String, EnvValue>>,
}

impl ModuleUsage<'_> {
    /// Returns nothing unless the module is a shipped plugin.
    pub fn unmet_requirements(&self) -> Vec<UnmetRequirement> {
        let Some(plugin) = self.module.package.as_deref().and_then(find) else {
            return Vec::new();
        };
        let declared = Requirements::deserialize(plugin.manifest()).unwrap_or_default();
        let urls = declared.url_settings.iter();
        urls.filter_map(|setting| self.unreachable_url(plugin, setting))
            .chain(self.missing_env(plugin, &declared))
            .collect()
    }

    fn unreachable_url(&self, plugin: &ShippedPlugin, setting: &str) -> Option<UnmetRequirement> {
        let url: http::Uri = self.config[setting].as_str()?.parse().ok()?;
        let host = url.host()?.to_ascii_lowercase();
        let is_https = url.scheme_str() == Some("https");
        let port = url.port_u16().unwrap_or(if is_https { 443 } else { 80 });
        let is_private = is_private_host(&host);
        let granted = self.module.permissions.net.clone();
        let mut entries = granted.unwrap_or_else(|| vec!["*".to_owned()]);
        let is_allowed = entries
            .iter()
            .filter_map(|entry| entry.parse::<NetPermission>().ok())
            .any(|entry| entry.allows(&host, port) && !(is_private && entry.is_only_public()));
        if is_allowed {
            return None;
        }
        let pointer = format!("/{setting}");
        let address = if self.secret_fields.contains(&pointer) {
            "HOST:PORT".to_owned()
        } else {
            format!("{host}:{port}")
        };
        let problem = if is_private {
            "is a private address, which needs a permission"
        } else {
            "is not among the allowed hosts"
        };
        entries.push(address.clone());
        let field = format!("'permissions.net:={}'", json!(entries));
        let detail = format!(
            "`{setting}` {problem}: add `{address}` to `permissions.net` of the module{}",
            self.remedy(plugin, &field)
        );
        Some(UnmetRequirement { pointer, detail })
    }

    fn missing_env(
        &self,
        plugin: &ShippedPlugin,
        declared: &Requirements,
    ) -> Option<UnmetRequirement> {
        let prefix = match &declared.env_prefix {
            Some(source) => self.prefix(source)?,
            None => String::new(),
        };
        let mut missing = Vec::new();
        for variable in &declared.required_env {
            let name = format!("{prefix}{}", variable.name);
            let setting = variable.unless_setting.as_deref();
            let is_set = self.variable(&name).is_some()
                || variable.is_shared && self.variable(&variable.name).is_some()
                || setting.is_some_and(|setting| !self.config[setting].is_null());
            if !is_set {
                missing.push(name);
            }
        }
        if missing.is_empty() {
            return None;
        }
        let fields: Vec<_> = missing.iter().map(|name| format!("env.{name}=…")).collect();
        let detail = format!(
            "it cannot work without its variables: add `{}` to `env` of the module{}",
            missing.join("`, `"),
            self.remedy(plugin, &fields.join(" "))
        );
        let pointer = String::new();
        Some(UnmetRequirement { pointer, detail })
    }

    /// Returns `None` if the prefix is secret, and so cannot be checked or shown.
    fn prefix(&self, source: &PrefixSource) -> Option<String> {
        if self.secret_fields.contains(&format!("/{}", source.setting)) {
            return None;
        }
        let setting = self.config[&source.setting].as_str();
        match (setting, self.variable(&source.variable)) {
            (Some(""), _) | (None, None) => Some(String::new()),
            (Some(name), _) => Some(format!("{name}_")),
            (None, Some(EnvValue::Text(name))) => Some(format!("{name}_")),
            (None, Some(_)) => None,
        }
    }

    /// An empty variable counts as missing.
    fn variable(&self, name: &str) -> Option<&EnvValue> {
        let on_route = self.route_env.and_then(|env| env.get(name));
        let value = on_route.or(self.module.env.get(name))?;
        (!matches!(value, EnvValue::Text(text) if text.is_empty())).then_some(value)
    }

    /// Returns the end of a message, which says where to set fields of the module.
    fn remedy(&self, plugin: &ShippedPlugin, fields: &str) -> String {
        let name = &self.module.name;
        let key = format!("{}/{name}", self.module.namespace);
        let package = plugin.package();
        // A module with only the plugin's values may be part of the rejected change, and so not exist.
        if self.has_only_declared_values(plugin) {
            return format!(
                ". Declare the module as `{{name: {name}, package: {package}}}` with that field, or run `dgate put module {key} package={package} {fields}`"
            );
        }
        format!(" `{key}`, where it is declared or with `dgate patch module {key} {fields}`")
    }

    fn has_only_declared_values(&self, plugin: &ShippedPlugin) -> bool {
        let mut declared = plugin.module();
        declared["namespace"] = self.module.namespace.as_str().into();
        let declared = Spec::read(Kind::Module, &Node::from_json(&declared), "");
        matches!(declared, Ok(Spec::Module(declared)) if *declared == *self.module)
    }
}

/// Whether a host is known not to be public, without a DNS lookup.
fn is_private_host(host: &str) -> bool {
    let host = host.trim_matches(['[', ']']).trim_end_matches('.');
    match host.parse() {
        Ok(address) => !is_public_address(address),
        Err(_) => !host.contains('.') || PRIVATE_SUFFIXES.iter().any(|end| host.ends_with(end)),
    }
}
