//! Describes the Admin API as OpenAPI 3.1, from the [table of endpoints](super::endpoints) and the
//! JSON Schemas of the kinds and messages. A test compares the document with `docs/openapi.json`,
//! and `tests/node/clients.test.js` generates clients from it.

mod components;
mod operation;
mod portable;
mod rollouts;
mod schemas;

use super::endpoint::Operation;
use components::reference;
use dgate_core::Registry;
use dgate_model::resource::Kind;
use operation::OperationDescriber;
use serde_json::{Value, json};
use std::collections::BTreeSet;

pub(super) fn document(operations: &[Operation], plugins: &Registry) -> Value {
    let mut paths = json!({});
    let mut describer = OperationDescriber::new();
    let mut tags = BTreeSet::new();
    for operation in operations
        .iter()
        .filter(|operation| !operation.summary.is_empty())
    {
        let kinds = if operation.path.starts_with("/api/v1/{kind}") {
            Kind::EVERY.map(Some).to_vec()
        } else {
            vec![None]
        };
        for kind in kinds {
            let (path, described) = describer.operation(operation, kind);
            tags.extend(described["tags"][0].as_str().map(str::to_owned));
            paths[path][operation.method.as_str().to_lowercase()] = described;
        }
    }
    let schemas = portable::components(schemas::schemas(describer.definitions(), plugins));
    let tags: Vec<_> = tags.iter().map(|name| json!({"name": name})).collect();
    let etag = "The revision of the resource or the version of the document, in quotes. Without storage, a suffix follows.";
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "DGate Admin API",
            "version": env!("CARGO_PKG_VERSION"),
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        "servers": [{"url": "/"}],
        "security": [{}, {"basic": []}, {"key": []}, {"bearer": []}],
        "tags": tags,
        "paths": paths,
        "components": {
            "schemas": schemas,
            "securitySchemes": {
                "basic": {"type": "http", "scheme": "basic"},
                "key": {"type": "apiKey", "in": "header", "name": "X-DGate-Key"},
                "bearer": {"type": "http", "scheme": "bearer", "description": "A key, or a JSON Web Token."},
            },
            "headers": {
                "revision": {"description": "The current revision.", "schema": {"type": "integer"}},
                "warning": {"description": "A warning, percent-encoded. There may be several.", "schema": {"type": "string"}},
                "etag": {"description": etag, "schema": {"type": "string"}},
            },
            "responses": {
                "problem": {
                    "description": "An error, as a problem document (RFC 9457).",
                    "content": {"application/problem+json": {"schema": reference("Problem")}},
                },
            },
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::endpoints::operations;

    #[test]
    fn describes_each_entry_of_the_table() {
        let table = operations();
        let text = document(&table, &Registry::default())["paths"].to_string();
        let is_missing = |operation: &&Operation| {
            let id = operation.name.to_lowercase().replace("resource", "route");
            !text.contains(&format!(r#""operationId":"{id}""#))
        };
        let missing: Vec<_> = table.iter().filter(is_missing).map(|o| o.name).collect();
        assert_eq!(missing, ["UNKNOWN_ROLLOUT_ACTION", "PLUGIN_ENDPOINTS"]);
    }
}
