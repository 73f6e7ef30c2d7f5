//! Parses one container's `dgate.*` labels into route and service fields.
//!
//! Like a team's API key, labels are not allowed to reference files on the gateway.

use super::container::Container;
use dgate_cli::commands::fields::{set_value, typed_value};
use dgate_model::config::{Format, parse};
use dgate_model::resource::{Kind, plugin_files};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// An unknown label with one of these words may be a misspelt restriction.
const RESTRICTING_WORDS: [&str; 8] = [
    "plugin", "module", "auth", "client", "route", "method", "host", "path",
];

/// The maximum number of dot-separated segments in a field name.
const MAX_NAME_PARTS: usize = 16;

/// The maximum factor by which YAML aliases may expand a value.
const MAX_GROWTH: usize = 8;

/// The routes and service declared by one container's labels.
pub(super) struct Declaration {
    /// Route fields by route name. The main route has an empty name.
    pub(super) routes: BTreeMap<String, Value>,
    pub(super) service: Value,
    port: Option<u16>,
    pub(super) wants_https: bool,
    /// Whether a label appears to specify hosts. If so, a route without hosts is a mistake and must
    /// not match all hosts.
    pub(super) expects_hosts: bool,
    /// Errors that make all of the container's routes respond with 500.
    pub(super) errors: Vec<String>,
    pub(super) warnings: Vec<String>,
}

impl Declaration {
    pub(super) fn new(container: &Container) -> Self {
        let mut declaration = Self {
            routes: BTreeMap::from([(String::new(), json!({}))]),
            service: json!({"preserve_host": true}),
            port: None,
            wants_https: true,
            expects_hosts: ["dgate.host", "dgate.route.host"]
                .iter()
                .any(|start| container.has_label_prefix(start)),
            errors: Vec::new(),
            warnings: Vec::new(),
        };
        let size_error = container.check_label_size().err();
        let is_too_large = size_error.is_some();
        declaration.errors.extend(size_error);
        for (label, value) in &container.labels {
            let Some(name) = label.strip_prefix("dgate.") else {
                continue;
            };
            // Routes that fail closed need only their match conditions, and rejecting a value with
            // YAML aliases can be slow.
            let may_have_aliases = value.contains('&') && value.contains('*');
            let is_costly = is_too_large || (may_have_aliases && !declaration.errors.is_empty());
            if is_costly && !matches!(name, "hosts" | "paths") {
                continue;
            }
            if let Err(cause) = declaration.read(name, value.trim()) {
                declaration
                    .errors
                    .push(format!("the label `{label}` is invalid: {cause}"));
            }
        }
        declaration
            .errors
            .extend(declaration.check_file_references().err());
        declaration
    }

    fn read(&mut self, name: &str, text: &str) -> Result<(), String> {
        let (first, rest) = name.split_once('.').unwrap_or((name, ""));
        match (first, rest) {
            ("hosts" | "paths", "") => self.set_route_field("", first, text)?,
            ("port", "") => {
                self.port = Some(
                    text.parse()
                        .map_err(|_| "expected a container port number")?,
                )
            }
            ("https", "") => {
                self.wants_https = text.parse().map_err(|_| "expected `true` or `false`")?
            }
            ("network", "") => {}
            ("route", field) => self.set_route_field("", field, text)?,
            ("routes", rest) => {
                let (route, field) = rest
                    .split_once('.')
                    .ok_or("expected `dgate.routes.NAME.FIELD`")?;
                self.set_route_field(route, field, text)?;
            }
            ("service", field) => {
                set_field(&mut self.service, field, text, &Kind::Service.schema())?
            }
            _ if RESTRICTING_WORDS
                .iter()
                .any(|word| name.to_ascii_lowercase().contains(word)) =>
            {
                return Err(
                    "it is unknown and may restrict access: use `dgate.route.FIELD`".to_owned(),
                );
            }
            _ => self.warnings.push(format!(
                "the label `dgate.{name}` is unknown, and has no effect"
            )),
        }
        Ok(())
    }

    fn set_route_field(&mut self, route: &str, field: &str, text: &str) -> Result<(), String> {
        let fields = self.routes.entry(route.to_owned()).or_insert(json!({}));
        set_field(fields, field, text, &Kind::Route.schema())
    }

    fn check_file_references(&self) -> Result<(), String> {
        let resources = self.routes.values().chain([&self.service]);
        for entry in resources
            .flat_map(|resource| resource["plugins"].as_array())
            .flatten()
        {
            let name = entry["name"].as_str().unwrap_or_default();
            if let Some(file) = plugin_files::referenced_by(name, &entry["config"]).first() {
                return Err(format!(
                    "labels cannot reference files on the gateway: remove {}",
                    file.field
                ));
            }
        }
        Ok(())
    }

    pub(super) fn port(&self, container: &Container) -> Result<u16, String> {
        let exposed = Vec::from_iter(&container.ports);
        match (self.port, &exposed[..]) {
            (Some(port), _) | (None, &[&port]) => Ok(port),
            (None, []) => Err("it exposes no port: set the label `dgate.port`".to_owned()),
            (None, _) => Err(format!(
                "it exposes the ports {exposed:?}: choose one with the label `dgate.port`"
            )),
        }
    }
}

fn set_field(fields: &mut Value, name: &str, text: &str, schema: &Value) -> Result<(), String> {
    if matches!(
        name.split('.').next(),
        Some("" | "name" | "namespace" | "urls")
    ) || name.contains('\\')
        || name.split('.').count() > MAX_NAME_PARTS
    {
        return Err(
            "expected a resource field other than `name`, `namespace` and `urls`, which the controller sets"
                .to_owned(),
        );
    }
    let value = if text.starts_with(['[', '{']) {
        let node = parse(text, Format::Yaml).map_err(|errors| {
            let details: Vec<_> = errors.iter().map(|error| error.detail.as_str()).collect();
            details.join("; ")
        })?;
        let value = node.to_json();
        if value.to_string().len() > text.len() * MAX_GROWTH {
            return Err(format!(
                "YAML aliases expand the value more than {MAX_GROWTH} times: remove the aliases"
            ));
        }
        value
    } else {
        typed_value(name, text, schema)
    };
    if !set_value(fields, name, value) {
        return Err("another label sets its parent field to a value that is not a map".to_owned());
    }
    Ok(())
}
