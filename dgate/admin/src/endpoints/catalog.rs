//! What this build of the gateway offers: the schemas of the kinds and files, the plugins, and the OpenAPI document.

use crate::admin::blocking::off_the_runtime;
use crate::admin::call::{Answer, Call, json_response, raw_json};
use crate::admin::messages::{Plugin, Plugins};
use crate::admin::problem::Refusal;
use crate::config::schema;
use crate::resource::Kind;
use bytes::Bytes;
use serde_json::json;
use std::sync::LazyLock;

pub(super) async fn schema(call: Call) -> Answer {
    let of_file = match call.parameter("kind") {
        "bundle" => schema::bundle,
        "config" => schema::config,
        name => {
            let kind = Kind::parse(name).ok_or_else(|| unknown_schema(name))?;
            return Ok(json_response(&schema::resource(kind)));
        }
    };
    let plugins = call.shared.gateway.control().registry().clone();
    off_the_runtime(move || Answer::Ok(json_response(&of_file(&plugins)))).await
}

fn unknown_schema(name: &str) -> Refusal {
    let kinds = Kind::ALL.map(Kind::singular).join(", ");
    Refusal::not_found(format!(
        "unknown kind `{name}`: use one of {kinds}, or `bundle` or `config` for a file"
    ))
}

pub(super) async fn plugins(call: Call) -> Answer<Plugins> {
    let registry = call.shared.gateway.control().registry();
    let all = registry.names().filter_map(|name| registry.get(name));
    let items = all.map(|plugin| Plugin {
        name: plugin.name().to_owned(),
        hooks: plugin.hooks().names().map(str::to_owned).collect(),
        schema: json!(plugin.schema()),
    });
    let items = items.collect();
    Ok(Plugins { items })
}

pub(super) async fn openapi(_: Call) -> Answer {
    static TEXT: LazyLock<Bytes> = LazyLock::new(|| crate::admin::openapi().to_string().into());
    Ok(raw_json(TEXT.clone()))
}
