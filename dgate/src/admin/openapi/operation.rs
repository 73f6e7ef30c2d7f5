//! Describes one entry of the table: its parameters, its body and its responses.

use super::components::{component, names, reference};
use crate::admin::API;
use crate::admin::endpoint::{Access, Content, Operation, Shape};
use crate::admin::messages::Page;
use crate::config::NAME;
use crate::resource::Kind;
use http::{Method, StatusCode};
use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

/// The possible errors of all writes.
const WRITE: &[u16] = &[400, 403, 404, 409, 412, 413, 422, 503, 507];

/// Collects the schemas of the messages that it has described. A field with a default is optional in a request, but not
/// in a response.
pub(super) struct Describer {
    requests: SchemaGenerator,
    responses: SchemaGenerator,
}

impl Describer {
    pub(super) fn new() -> Self {
        let settings = SchemaSettings::draft2020_12()
            .with(|s| s.definitions_path = "/components/schemas".into());
        Self {
            requests: settings.clone().into_generator(),
            responses: settings.for_serialize().into_generator(),
        }
    }

    pub(super) fn definitions(mut self) -> Map<String, Value> {
        let mut all = self.requests.take_definitions(true);
        all.extend(self.responses.take_definitions(true));
        all
    }

    /// The path and the description of an operation, for one kind if its path starts with `{kind}`.
    pub(super) fn operation(
        &mut self,
        operation: &Operation,
        kind: Option<Kind>,
    ) -> (String, Value) {
        let of_kind = |text: &str| match kind {
            Some(kind) => (text.replace("resources", kind.plural()))
                .replace("resource", kind.singular())
                .replace("{kind}", kind.singular())
                .replace("{key}", names(kind)),
            None => text.to_owned(),
        };
        let (path, access) = (of_kind(operation.path), operation.rules.access);
        let is_increment = path.ends_with("/increment");
        let has_etag = operation.path.ends_with("{key}") || is_increment;
        let mut parameters = path_parameters(&path);
        parameters.extend(query_parameters(operation, kind));
        if has_etag || path.ends_with("{change}") {
            parameters.extend(preconditions(&operation.method));
        }
        let makes_revision = operation.method != Method::GET && kind != Some(Kind::Document);
        if operation.path.ends_with("{key}") && makes_revision {
            let words = "Comment for the revision, percent-encoded.";
            let (name, schema) = ("X-DGate-Message", json!({"type": "string"}));
            parameters.push(
                json!({"name": name, "in": "header", "description": words, "schema": schema}),
            );
        }
        let problem = json!({"$ref": "#/components/responses/problem"});
        let mut responses = json!({"default": problem});
        for &(status, content) in &operation.responses {
            let response = &mut responses[status.to_string()];
            let reason = StatusCode::from_u16(status).ok();
            response["description"] = json!(reason.and_then(|s| s.canonical_reason()));
            add_content(response, content, kind, &mut self.responses);
            if path.starts_with(API) {
                response["headers"]["X-DGate-Revision"] =
                    json!({"$ref": "#/components/headers/revision"});
            }
            if has_etag && status != 204 {
                response["headers"]["ETag"] = json!({"$ref": "#/components/headers/etag"});
            }
        }
        let usual: &[u16] = match access {
            Access::Write => WRITE,
            _ if path.contains('{') => &[400, 404],
            _ if path.starts_with(API) => &[400],
            _ => &[],
        };
        let errors = operation.errors.unwrap_or(usual).iter();
        for status in errors.chain((access != Access::Public).then_some(&401)) {
            responses[status.to_string()] = problem.clone();
        }
        let mut described = json!({
            "operationId": of_kind(&operation.name.to_lowercase()),
            "summary": of_kind(operation.summary),
            "parameters": parameters,
            "responses": responses,
        });
        if operation.rules.has_body {
            let body = &mut described["requestBody"];
            body["required"] = (!is_increment).into();
            add_content(body, operation.body, kind, &mut self.requests);
        }
        if access == Access::Public {
            described["security"] = json!([]);
        }
        (path, described)
    }
}

fn add_content(to: &mut Value, content: Content, kind: Option<Kind>, types: &mut SchemaGenerator) {
    const JSON: &str = "application/json";
    let (media, shape) = match content {
        Content::Empty => return,
        Content::Json(shape) => (vec![JSON], shape),
        Content::JsonOrYaml(shape) => (vec![JSON, "application/yaml"], shape),
        Content::MergePatch => (vec![JSON, "application/merge-patch+json"], Shape::Object),
        Content::Other(media) => {
            to["content"][media] = match media.starts_with("text/") {
                true => json!({"schema": {"type": "string"}}),
                false => json!({}),
            };
            return;
        }
    };
    for media in media {
        to["content"][media]["schema"] = schema(shape, kind, types);
    }
}

fn schema(shape: Shape, kind: Option<Kind>, types: &mut SchemaGenerator) -> Value {
    match (shape, kind) {
        (Shape::Typed(describe), _) => describe(types).to_value(),
        (Shape::Named(name), _) => reference(name),
        (Shape::Resource, Some(kind)) => reference(&component(kind)),
        (Shape::Resource | Shape::Object, _) => json!({"type": "object"}),
        (Shape::PageOf(item), _) => {
            let mut page = types.subschema_for::<Page<Value>>().to_value();
            page["properties"]["items"]["items"] = schema(*item, kind, types);
            page
        }
    }
}

fn path_parameters(path: &str) -> Vec<Value> {
    let names = (path.split('/')).filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let parameter = |name: &str| {
        let schema = match name {
            "id" if path.contains("{collection}") => {
                json!({"type": "string", "minLength": 1, "maxLength": 256})
            }
            "id" if path.contains("{name}") => json!({"type": "string", "minLength": 1}),
            "id" => json!({"type": "integer", "minimum": 1}),
            "kind" => json!({"type": "string", "enum": Kind::ALL.map(Kind::singular)}),
            _ => json!({"type": "string", "pattern": NAME}),
        };
        json!({"name": name, "in": "path", "required": true, "schema": schema})
    };
    names.map(parameter).collect()
}

/// The fields of the query. Some have no meaning for some kinds.
fn query_parameters(operation: &Operation, kind: Option<Kind>) -> Vec<Value> {
    let settings = SchemaSettings::draft2020_12().with(|s| s.inline_subschemas = true);
    let mut query = (operation.query)(&mut settings.into_generator()).to_value();
    let is_read = operation.method == Method::GET && operation.path.starts_with(API);
    if is_read && operation.rules.needs_state {
        let words = "In a cluster, wait until this node has every acknowledged change.";
        query["properties"]["consistent"] = json!({"type": "boolean", "description": words});
    }
    let applies = |name: &str| match (name, kind) {
        ("namespace", Some(Kind::Namespace)) | ("tag", Some(Kind::Document)) => false,
        ("collection", Some(kind)) => kind == Kind::Document,
        ("cascade", Some(kind)) => matches!(kind, Kind::Namespace | Kind::Collection),
        _ => true,
    };
    let fields = query["properties"].as_object().into_iter().flatten();
    let fields = fields.filter(|(name, _)| applies(name));
    let parameter = |(name, field): (&String, &Value)| {
        let mut schema = field.as_object().cloned().unwrap_or_default();
        let words = schema.remove("description");
        schema.remove("default");
        // A parameter is left out, never null.
        if let Some(first) = field["type"].get(0) {
            schema.insert("type".to_owned(), first.clone());
        }
        if let Some(Value::Array(values)) = schema.get_mut("enum") {
            values.retain(|value| !value.is_null());
        }
        json!({"name": name, "in": "query", "description": words, "schema": schema})
    };
    fields.map(parameter).collect()
}

fn preconditions(method: &Method) -> impl Iterator<Item = Value> {
    let header = |name: &str, words: &str, pattern: &str| {
        let schema = json!({"type": "string", "pattern": pattern});
        json!({"name": name, "in": "header", "description": words, "schema": schema})
    };
    let words = "An `ETag` or `*`. Fails with 412 if it does not match.";
    let if_match =
        (method != Method::GET).then(|| header("If-Match", words, r#"^("[0-9]{1,19}"|\*)$"#));
    let words = "`*`: fails with 412 if the resource exists.";
    let if_none_match = (method == Method::PUT).then(|| header("If-None-Match", words, r"^\*$"));
    if_match.into_iter().chain(if_none_match)
}
