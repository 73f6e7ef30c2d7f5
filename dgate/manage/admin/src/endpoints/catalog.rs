//! Discovery endpoints: the JSON Schemas for resources and files, the available plugins, and the
//! OpenAPI document.

use crate::blocking::run_blocking;
use crate::call::{ApiResult, Call, json_response, raw_json};
use crate::problem::ApiError;
use bytes::Bytes;
use dgate_api::messages::{Plugin, Plugins, PluginsQuery};
use dgate_model::config::schema;
use dgate_model::resource::Kind;
use dgate_snapshot::Snapshot;
use serde_json::json;
use std::sync::OnceLock;

pub(super) async fn schema(call: Call) -> ApiResult {
    let file_schema = match call.parameter("kind") {
        "bundle" => schema::bundle,
        "config" => schema::config,
        name => {
            let kind = Kind::parse(name).ok_or_else(|| unknown_schema(name))?;
            return Ok(json_response(&schema::resource(kind)));
        }
    };
    let plugins = call.shared.gateway.control().registry().clone();
    run_blocking(move || ApiResult::Ok(json_response(&file_schema(&plugins)))).await
}

fn unknown_schema(name: &str) -> ApiError {
    let kinds = Kind::EVERY.map(Kind::singular).join(", ");
    ApiError::not_found(format!(
        "unknown kind `{name}`: use one of {kinds}, or `bundle` or `config` for a file"
    ))
}

pub(super) async fn plugins(call: Call<PluginsQuery>) -> ApiResult<Plugins> {
    let registry = call.shared.gateway.control().registry();
    let all = registry.names().filter_map(|name| registry.get(name));
    let items = all.map(|plugin| Plugin {
        name: plugin.name().to_owned(),
        hooks: plugin.hooks().names().map(str::to_owned).collect(),
        schema: json!(plugin.schema()),
        ..Plugin::default()
    });
    let mut items: Vec<_> = items.collect();
    let shipped = shipped_plugins();
    let Some(namespace) = call.query.namespace.clone() else {
        return Ok(Plugins { items, shipped });
    };
    let snapshot = call.control().snapshot().load_full();
    // Use a blocking thread, because module schemas are compiled on first use.
    run_blocking(move || {
        items.extend(module_plugins(&snapshot, &namespace));
        ApiResult::Ok(Plugins { items, shipped })
    })
    .await
}

fn shipped_plugins() -> Vec<Plugin> {
    if !cfg!(feature = "js") {
        return Vec::new();
    }
    let plugins = dgate_model::shipped::PLUGINS.iter().map(|plugin| Plugin {
        name: plugin.package(),
        hooks: plugin.hooks(),
        schema: plugin.schema().clone(),
        position: plugin.position().map(str::to_owned),
        module: Some(plugin.module()),
        collections: plugin.collections(),
    });
    plugins.collect()
}

/// The modules of a namespace that can run as plugins.
#[cfg(feature = "js")]
fn module_plugins(snapshot: &Snapshot, namespace: &str) -> Vec<Plugin> {
    let keys = snapshot.keys_of(Kind::Module, Some(namespace));
    let plugins = keys.filter_map(|key| {
        let module = snapshot.module(key)?;
        let schema = module.plugin_schema().ok()?.json().clone();
        Some(Plugin {
            name: format!("module/{}", key.name),
            hooks: module.plugin_hooks(),
            schema,
            position: module.declared_position().map(str::to_owned),
            ..Plugin::default()
        })
    });
    plugins.collect()
}

#[cfg(not(feature = "js"))]
fn module_plugins(_: &Snapshot, _: &str) -> Vec<Plugin> {
    Vec::new()
}

pub(super) async fn openapi(call: Call) -> ApiResult {
    static TEXT: OnceLock<Bytes> = OnceLock::new();
    let text = TEXT.get_or_init(|| {
        let plugins = (call.shared.built_in_plugins)();
        crate::openapi(&plugins).to_string().into()
    });
    Ok(raw_json(text.clone()))
}
