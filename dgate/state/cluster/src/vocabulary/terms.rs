//! Extracts the supported plugins, fields and enum values from JSON Schemas, and determines which
//! of them a resource uses.

use aws_lc_rs::digest::{Context, SHA256};
use dgate_core::Registry;
use dgate_model::resource::{Kind, Spec};
use dgate_model::shipped;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of schema nodes visited per plugin or resource kind. Shared definitions could
/// otherwise cause exponential work.
const MAX_STEPS: usize = 10_000;

/// Terms that no schema yields. Nodes of release 4.0 look for them before they accept these values.
const TERMS_OF_4_0: [&str; 12] = [
    "plugin:dgate/challenge.exempt[]=::ffff:",
    "plugin:dgate/challenge.exempt_paths[]={",
    "plugin:dgate/crowdsec.exempt[]=::ffff:",
    "plugin:dgate/ip-ban.exempt[]=::ffff:",
    "plugin:jwt.audiences[]=*",
    "plugin:jwt.issuer=*",
    "plugin:oidc.emails[]=*",
    "plugin:request-transform.remove.headers[]=*",
    "plugin:request-transform.remove.json[]=*",
    "plugin:request-transform.remove.query[]=*",
    "plugin:response-transform.remove.headers[]=*",
    "plugin:response-transform.remove.json[]=*",
];

/// The plugins, fields and enum values that a node supports. Each is a *term*:
///
/// | Term | Meaning |
/// | --- | --- |
/// | `plugin:cache` | a plugin |
/// | `route.timeouts.ping`, `plugin:cache.ttl` | a field |
/// | `service.urls[].weight`, `module.env.*.json` | a field in the items of a list, or in the values of a map |
/// | `service.proxy_protocol=v2` | an enum value |
///
/// Nodes of different releases compare terms, so their form must not change.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Vocabulary(pub(super) BTreeSet<String>);

impl Vocabulary {
    /// Builds the vocabulary of this release with the given plugins.
    pub(super) fn new(plugins: &Registry) -> Self {
        let mut all = Self::default();
        for kind in Kind::all() {
            all.add_schema(kind.singular(), &kind.schema());
        }
        for plugin in plugins.names().filter_map(|name| plugins.get(name)) {
            all.add_plugin(plugin.name(), plugin.schema());
        }
        for plugin in shipped::PLUGINS {
            let package = plugin.package();
            all.0.insert(format!("module.package={package}"));
            all.add_plugin(&package, plugin.schema());
        }
        all.0.extend(TERMS_OF_4_0.map(str::to_owned));
        all
    }

    pub(super) fn add_plugin(&mut self, name: &str, schema: &Value) {
        self.add_schema(&plugin_term(name), schema);
    }

    fn add_schema(&mut self, term: &str, root: &Value) {
        let mut reader = SchemaReader {
            root,
            terms: &mut self.0,
            open_references: vec!["#"],
            steps: 0,
        };
        reader.read(term, root);
    }

    pub(super) fn digest(&self) -> u64 {
        let mut hash = Context::new(&SHA256);
        for term in &self.0 {
            hash.update(term.as_bytes());
            hash.update(b"\n");
        }
        let hash = hash.finish();
        u64::from_be_bytes(hash.as_ref().first_chunk().copied().unwrap_or_default())
    }

    /// Returns the terms that a resource uses, parents before children. A field that is explicitly
    /// set to its default counts as used.
    pub(super) fn used_by(&self, spec: &Spec, modules: &ShippedModules<'_>) -> Vec<&str> {
        let mut used = Vec::new();
        let key = spec.key();
        self.collect(key.kind.singular(), &spec.to_json(), &mut used);
        for plugin in spec.plugins() {
            if let Some(module) = plugin.module()
                && let Some(package) = modules.0.get(&(key.namespace.as_str(), module))
            {
                self.collect(&plugin_term(package), &plugin.config, &mut used);
            }
            self.collect(&plugin_term(&plugin.name), &plugin.config, &mut used);
        }
        used
    }

    fn collect<'a>(&'a self, term: &str, value: &Value, used: &mut Vec<&'a str>) {
        let Some(term) = self.0.get(term) else {
            return;
        };
        used.push(term);
        match value {
            Value::Object(fields) => {
                for (name, value) in fields {
                    let field = format!("{term}.{name}");
                    if self.0.contains(&field) {
                        self.collect(&field, value, used);
                    } else {
                        self.collect(&format!("{term}.*"), value, used);
                    }
                }
            }
            Value::Array(items) => {
                let item_term = format!("{term}[]");
                for item in items {
                    self.collect(&item_term, item, used);
                }
            }
            Value::String(text) => {
                used.extend(self.0.get(&format!("{term}={text}")).map(String::as_str));
            }
            _ => {}
        }
    }
}

/// The `package` of each module that is a shipped plugin, by namespace and name. The settings of
/// these modules depend on the node's release, like those of a native plugin.
#[derive(Default)]
pub(super) struct ShippedModules<'a>(BTreeMap<(&'a str, &'a str), &'a str>);

impl<'a> ShippedModules<'a> {
    /// Adds the modules among `resources`, which replace earlier ones with the same key.
    pub(super) fn add(&mut self, resources: impl Iterator<Item = &'a Spec>) {
        for spec in resources {
            let Spec::Module(module) = spec else {
                continue;
            };
            let key = (module.namespace.as_str(), module.name.as_str());
            match module.package.as_deref().filter(|_| module.is_shipped()) {
                Some(package) => self.0.insert(key, package),
                None => self.0.remove(&key),
            };
        }
    }
}

fn plugin_term(name: &str) -> String {
    format!("plugin:{name}")
}

/// Formats a term for an error message, for example as "`ttl` of plugin `cache`".
pub(super) fn describe(term: &str) -> String {
    let (subject, field) = term.split_once('.').unwrap_or((term, ""));
    let field = field.replacen('=', ": ", 1);
    match subject.strip_prefix("plugin:") {
        Some(plugin) if field.is_empty() => format!("plugin `{plugin}`"),
        Some(plugin) => format!("`{field}` of plugin `{plugin}`"),
        None if field.is_empty() => format!("{subject}s, as"),
        None => format!("`{field}`"),
    }
}

struct SchemaReader<'a> {
    root: &'a Value,
    terms: &'a mut BTreeSet<String>,
    /// The references being expanded, so that a recursive schema is read only once.
    open_references: Vec<&'a str>,
    steps: usize,
}

impl<'a> SchemaReader<'a> {
    fn read(&mut self, term: &str, schema: &'a Value) {
        self.steps += 1;
        if self.steps > MAX_STEPS {
            return;
        }
        self.terms.insert(term.to_owned());
        if let Some(reference) = schema["$ref"].as_str()
            && !self.open_references.contains(&reference)
            && let Some(target) = self.root.pointer(reference.trim_start_matches('#'))
        {
            self.open_references.push(reference);
            self.read(term, target);
            self.open_references.pop();
        }
        for keyword in ["allOf", "anyOf", "oneOf"] {
            for part in schema[keyword].as_array().into_iter().flatten() {
                self.read(term, part);
            }
        }
        for (name, field) in schema["properties"].as_object().into_iter().flatten() {
            self.read(&format!("{term}.{name}"), field);
        }
        let patterns = schema["patternProperties"].as_object().into_iter();
        let values = patterns.flat_map(|patterns| patterns.values());
        for value in values.chain([&schema["additionalProperties"]]) {
            if value.is_object() {
                self.read(&format!("{term}.*"), value);
            }
        }
        if schema["items"].is_object() {
            self.read(&format!("{term}[]"), &schema["items"]);
        }
        let choices = schema["enum"].as_array().into_iter().flatten();
        for choice in choices.chain([&schema["const"]]).filter_map(Value::as_str) {
            self.terms.insert(format!("{term}={choice}"));
        }
    }
}
