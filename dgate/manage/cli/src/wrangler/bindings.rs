//! Translates the variables and bindings of a Cloudflare Worker to the `env` of a module.

use super::file::WranglerFile;
use super::names;
use dgate_model::config::{Node, Problem, Value, join, text};
use serde_json::{Map, Value as Json, json};

/// Unsupported bindings: the JSON pointer in the wrangler file, and the product name.
const UNSUPPORTED: [(&str, &str); 18] = [
    ("/ai", "Workers AI"),
    ("/ai_search", "AI Search"),
    ("/analytics_engine_datasets", "Analytics Engine"),
    ("/browser", "Browser Rendering"),
    ("/d1_databases", "D1"),
    ("/dispatch_namespaces", "Workers for Platforms"),
    ("/durable_objects/bindings", "Durable Objects"),
    ("/images", "Images"),
    ("/mtls_certificates", "mTLS certificates"),
    ("/pipelines", "Pipelines"),
    ("/r2_buckets", "R2"),
    ("/ratelimits", "Rate Limiting"),
    ("/secrets_store_secrets", "Secrets Store"),
    ("/send_email", "Email Routing"),
    ("/unsafe/bindings", "unsafe bindings"),
    ("/vectorize", "Vectorize"),
    ("/vpc_services", "Workers VPC"),
    ("/workflows", "Workflows"),
];

/// Other unsupported settings, with the warning for each.
const IGNORED: [(&str, &str); 3] = [
    (
        "/tail_consumers",
        "DGate does not support Tail Workers: use `dgate logs`",
    ),
    (
        "/site",
        "DGate does not support Workers Sites: use `assets`",
    ),
    (
        "/wasm_modules",
        "write `import wasm from \"./file.wasm\"` in the Worker instead",
    ),
];

/// The `env` of a Worker, without its secrets.
#[derive(Default)]
pub(super) struct Bindings {
    pub(super) env: Map<String, Json>,
    /// Warnings about unsupported bindings and settings.
    pub(super) warnings: Vec<String>,
}

impl Bindings {
    /// Reads the bindings from a wrangler file. `module` is the Worker's module name.
    pub(super) fn from_file(file: &WranglerFile, module: &str) -> Result<Self, Vec<Problem>> {
        let settings = &file.settings;
        let mut bindings = Self::default();
        for (name, value) in &settings.vars {
            let value = if value.is_string() {
                value.clone()
            } else {
                json!({"json": value})
            };
            bindings.env.insert(name.clone(), value);
        }
        for (name, path) in &settings.text_blobs {
            let unreadable = |error| {
                file.error(
                    &join("/text_blobs", name),
                    format!("cannot read `{path}`: {error}"),
                )
            };
            let text = text::read(&file.resolve(path)).map_err(unreadable)?;
            bindings.env.insert(name.clone(), text.into());
        }
        for namespace in &settings.kv_namespaces {
            let collection = names::collection(module, &namespace.binding, namespace.id.as_deref());
            bindings
                .env
                .insert(namespace.binding.clone(), json!({"collection": collection}));
        }
        bindings.env.extend(settings.queues.bindings());
        for (at, service) in settings.services.iter().enumerate() {
            if service
                .entrypoint
                .as_ref()
                .is_some_and(|name| name != "default")
            {
                bindings.add_unsupported(file, &format!("/services/{at}"), "named entrypoints");
                continue;
            }
            bindings.env.insert(
                service.binding.clone(),
                json!({"module": names::module(&service.service)}),
            );
        }
        for (pointer, product) in UNSUPPORTED {
            bindings.add_unsupported(file, pointer, product);
        }
        for (pointer, consequence) in IGNORED {
            if file.tree.at(pointer).is_some_and(has_content) {
                bindings.warnings.push(file.warning(pointer, consequence));
            }
        }
        Ok(bindings)
    }

    /// Marks the binding or list of bindings at `pointer` as unsupported.
    fn add_unsupported(&mut self, file: &WranglerFile, pointer: &str, product: &str) {
        let Some(node) = file.tree.at(pointer) else {
            return;
        };
        if let Value::List(items) = &node.value {
            for at in 0..items.len() {
                self.add_unsupported(file, &format!("{pointer}/{at}"), product);
            }
            return;
        }
        let Some(name) = node
            .get("binding")
            .or_else(|| node.get("name"))
            .and_then(Node::as_str)
        else {
            return;
        };
        self.env
            .insert(name.to_owned(), json!({"unsupported": product}));
        let detail =
            format!("DGate does not support {product}: `env.{name}` throws when it is used");
        self.warnings.push(file.warning(pointer, detail));
    }
}

/// Whether a setting is a non-empty list or map. Generated files include empty values for unused
/// settings.
fn has_content(node: &Node) -> bool {
    match &node.value {
        Value::List(items) => !items.is_empty(),
        Value::Map(entries) => !entries.is_empty(),
        _ => false,
    }
}

/// Returns the binding name and resource name for each `env` entry of a kind, such as `collection`.
pub(super) fn bound_to<'a>(
    env: &'a Map<String, Json>,
    kind: &'a str,
) -> impl Iterator<Item = (&'a str, &'a str)> {
    env.iter()
        .filter_map(move |(name, value)| Some((name.as_str(), value.get(kind)?.as_str()?)))
}
