//! Describes one Admin API endpoint in the OpenAPI document: its parameters, its body and its
//! responses.

use super::components::{names, reference};
use super::portable;
use crate::endpoint::{Access, BodySchema, Content, Operation};
use dgate_api::API;
use dgate_api::messages::{Page, Problem};
use dgate_model::config::NAME;
use dgate_model::config::schema::name_of;
use dgate_model::resource::Kind;
use http::{Method, StatusCode};
use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

const JSON: &str = "application/json";

/// The default error status codes for write endpoints.
const WRITE_ERRORS: &[u16] = &[400, 403, 404, 409, 412, 413, 422, 503, 507];

/// Builds OpenAPI operations and collects the schemas that they reference. Requests and responses
/// use separate generators, because a field with a default is optional only in requests.
pub(super) struct OperationDescriber {
    requests: SchemaGenerator,
    responses: SchemaGenerator,
}

impl OperationDescriber {
    pub(super) fn new() -> Self {
        let settings = SchemaSettings::draft2020_12()
            .with(|s| s.definitions_path = "/components/schemas".into());
        Self {
            requests: settings.clone().into_generator(),
            responses: settings.for_serialize().into_generator(),
        }
    }

    pub(super) fn definitions(mut self) -> Map<String, Value> {
        // Operations reference a shared error response, so its schema has not been added yet.
        self.responses.subschema_for::<Problem>();
        let mut all = self.requests.take_definitions(true);
        all.extend(self.responses.take_definitions(true));
        all
    }

    /// Returns an operation's path and OpenAPI object. `kind` is substituted into paths that start
    /// with `{kind}`.
    pub(super) fn operation(
        &mut self,
        operation: &Operation,
        kind: Option<Kind>,
    ) -> (String, Value) {
        let with_kind = |text: &str| match kind {
            Some(kind) => text
                .replace("resources", kind.plural())
                .replace("resource", kind.singular())
                .replace("{kind}", kind.singular())
                .replace("{key}", names(kind)),
            None => text.to_owned(),
        };
        let path = with_kind(operation.path);
        let access = operation.rules.access;
        let is_increment = path.ends_with("/increment");
        let has_etag = operation.path.ends_with("{key}") || is_increment;
        let mut parameters = path_parameters(&path);
        parameters.extend(query_parameters(operation, kind));
        if has_etag || operation.rules.supports_preconditions && operation.method != Method::GET {
            parameters.extend(preconditions(&operation.method));
        }
        if operation.name == "LIST_REVISIONS" {
            let description = "For a stream: the last revision that the client has received.";
            parameters.push(header_parameter("Last-Event-ID", description));
        }
        let makes_revision = operation.method != Method::GET && kind != Some(Kind::Document);
        if operation.path.ends_with("{key}") && makes_revision {
            let description = "Comment for the revision, percent-encoded.";
            parameters.push(header_parameter("X-DGate-Message", description));
        }
        let responses = self.responses(operation, kind, &path, has_etag);
        let mut operation_json = json!({
            "operationId": with_kind(&operation.name.to_lowercase()),
            "summary": with_kind(operation.summary),
            "tags": [tag_for_path(&path)],
            "parameters": parameters,
            "responses": responses,
        });
        if operation.rules.has_body {
            let body = &mut operation_json["requestBody"];
            body["required"] = (!is_increment).into();
            add_content(body, operation.body, kind, &mut self.requests);
        }
        if access == Access::Public {
            operation_json["security"] = json!([]);
        }
        (path, operation_json)
    }

    fn responses(
        &mut self,
        operation: &Operation,
        kind: Option<Kind>,
        path: &str,
        has_etag: bool,
    ) -> Value {
        let problem = json!({"$ref": "#/components/responses/problem"});
        let mut responses = json!({"default": problem});
        let not_modified = has_etag && operation.method == Method::GET;
        let not_modified = not_modified.then_some((304, Content::Empty));
        for (status, content) in operation.responses.iter().copied().chain(not_modified) {
            let response = &mut responses[status.to_string()];
            if response.is_null() {
                let reason = StatusCode::from_u16(status).ok();
                response["description"] = json!(reason.and_then(|s| s.canonical_reason()));
            }
            add_content(response, content, kind, &mut self.responses);
            // `DELETE` responds with 200 only to a dry run, so it needs no alternative schema.
            if status == 200 && operation.rules.has_dry_run && operation.method != Method::DELETE {
                add_dry_run(response, content);
            }
            if path.starts_with(API) {
                response["headers"]["X-DGate-Revision"] =
                    json!({"$ref": "#/components/headers/revision"});
            }
            let is_deletion = has_etag && operation.method == Method::DELETE && status == 204;
            if is_deletion || ["BACKUP", "LIST_ACCESS"].contains(&operation.name) {
                response["headers"]["X-DGate-Warning"] =
                    json!({"$ref": "#/components/headers/warning"});
            }
            if has_etag && operation.method != Method::DELETE {
                response["headers"]["ETag"] = json!({"$ref": "#/components/headers/etag"});
            }
        }
        let access = operation.rules.access;
        let default_errors: &[u16] = match access {
            Access::Write => WRITE_ERRORS,
            _ if path.contains('{') => &[400, 404],
            _ if path.starts_with(API) => &[400],
            _ => &[],
        };
        let access_errors: &[u16] = match access {
            Access::Public => &[],
            _ => &[401, 403],
        };
        for status in operation
            .errors
            .unwrap_or(default_errors)
            .iter()
            .chain(access_errors)
        {
            responses[status.to_string()] = problem.clone();
        }
        responses
    }
}

/// Returns an operation's tag, based on the first path segment. Client generators create one module
/// per tag.
fn tag_for_path(path: &str) -> &'static str {
    let subject = path
        .strip_prefix(API)
        .and_then(|rest| rest.split('/').nth(1));
    let others = ["cache", "certificate", "cluster", "revision", "rollout"];
    let mut tags = Kind::EVERY.map(Kind::singular).into_iter().chain(others);
    match subject {
        Some("rollback") => "revision",
        Some("apply" | "export") => "bundle",
        _ => tags.find(|tag| subject == Some(tag)).unwrap_or("gateway"),
    }
}

/// Adds content to a request body or response. If JSON is supported, other formats appear only in
/// the description, because client generators would warn about them or type every result as "object
/// or string".
fn add_content(
    target: &mut Value,
    content: Content,
    kind: Option<Kind>,
    generator: &mut SchemaGenerator,
) {
    let mention_media_type = |target: &mut Value, media: &str| {
        let description = target["description"]
            .as_str()
            .map(|description| format!("{description}. "));
        target["description"] =
            format!("{}Also as `{media}`.", description.unwrap_or_default()).into();
    };
    match content {
        Content::Empty => {}
        Content::Json(shape) => {
            target["content"][JSON]["schema"] = body_schema(shape, kind, generator)
        }
        Content::JsonOrYaml(shape) => {
            target["content"][JSON]["schema"] = body_schema(shape, kind, generator);
            mention_media_type(target, "application/yaml");
        }
        Content::Events(shape) => {
            // OpenAPI has `itemSchema` only from version 3.2.
            target["content"]["text/event-stream"] = json!({"schema": {"type": "string"}, "x-itemSchema": body_schema(shape, kind, generator)});
        }
        Content::MergePatch => {
            target["content"][JSON]["schema"] = reference("MergePatch");
            mention_media_type(target, "application/merge-patch+json");
        }
        Content::Other(media) if target["content"].get(JSON).is_some() => {
            mention_media_type(target, media)
        }
        Content::Other(media) => {
            target["content"][media]["schema"] = if media.starts_with("text/") {
                json!({"type": "string"})
            } else {
                json!({"type": "string", "format": "binary"})
            };
        }
    }
    if let Some(schema) = target.pointer_mut("/content/application~1json/schema") {
        portable::schema(schema);
    }
}

/// Adds the result of a dry run to a response with the status 200.
fn add_dry_run(response: &mut Value, content: Content) {
    let applied = reference("Applied");
    let schema = &mut response["content"][JSON]["schema"];
    if *schema == applied {
        return;
    }
    // Order matters: clients pick the first alternative that has all its required fields, and some
    // kinds require none.
    *schema = match content {
        Content::Json(BodySchema::Resource) => json!({"anyOf": [applied, schema]}),
        _ => json!({"anyOf": [schema, applied]}),
    };
    response["description"] = "OK. A dry run returns `Applied`.".into();
}

fn body_schema(shape: BodySchema, kind: Option<Kind>, generator: &mut SchemaGenerator) -> Value {
    match (shape, kind) {
        (BodySchema::Typed(describe), _) => describe(generator).to_value(),
        (BodySchema::Named(name), _) => reference(name),
        (BodySchema::Resource, Some(kind)) => reference(&name_of(kind)),
        (BodySchema::Resource | BodySchema::Object, _) => json!({"type": "object"}),
        (BodySchema::LogPage, _) => {
            let mut page = body_schema(BodySchema::PageOf(&BodySchema::Object), kind, generator);
            let time = |text: &str| json!({"description": text, "type": "string"});
            page["properties"]["complete_since"] =
                time("Present if matching lines up to this time may have been evicted.");
            page["properties"]["started_at"] =
                time("When the gateway started. Present if `since` is earlier.");
            page
        }
        (BodySchema::PageOf(item), _) => {
            let mut page = generator.subschema_for::<Page<Value>>().to_value();
            page["properties"]["items"]["items"] = body_schema(*item, kind, generator);
            page
        }
    }
}

fn path_parameters(path: &str) -> Vec<Value> {
    let names = path
        .split('/')
        .filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let parameter = |name: &str| {
        let schema = match name {
            "id" if path.contains("{collection}") => {
                json!({"type": "string", "minLength": 1, "maxLength": 256})
            }
            "id" if path.contains("{name}") => json!({"type": "string", "minLength": 1}),
            "id" => json!({"type": "integer", "minimum": 1}),
            "kind" if path.contains("/schema/") => {
                let kinds = Kind::EVERY.map(Kind::singular).into_iter();
                let names: Vec<_> = kinds.chain(["bundle", "config"]).collect();
                json!({"type": "string", "enum": names})
            }
            "kind" => json!({"type": "string", "enum": Kind::EVERY.map(Kind::singular)}),
            _ => json!({"type": "string", "pattern": NAME}),
        };
        json!({"name": name, "in": "path", "required": true, "schema": schema})
    };
    names.map(parameter).collect()
}

/// Describes the query parameters, omitting any that do not apply to `kind`.
fn query_parameters(operation: &Operation, kind: Option<Kind>) -> Vec<Value> {
    let settings = SchemaSettings::draft2020_12().with(|s| s.inline_subschemas = true);
    let mut query = (operation.query)(&mut settings.into_generator()).to_value();
    let is_read = operation.method == Method::GET && operation.path.starts_with(API);
    if is_read && operation.rules.needs_state {
        let description = "In a cluster, wait until this node has every acknowledged change.";
        query["properties"]["consistent"] = json!({"type": "boolean", "description": description});
    }
    let applies = |name: &str| match (name, kind) {
        ("namespace", Some(Kind::Namespace)) | ("tag", Some(Kind::Document)) => false,
        ("collection" | "state", Some(kind)) => kind == Kind::Document,
        ("cascade", Some(kind)) => matches!(kind, Kind::Namespace | Kind::Collection),
        _ => true,
    };
    let fields = query["properties"].as_object().into_iter().flatten();
    let fields = fields.filter(|(name, _)| applies(name));
    let parameter = |(name, field): (&String, &Value)| {
        let mut schema = field.as_object().cloned().unwrap_or_default();
        let description = schema.remove("description");
        schema.remove("default");
        // An optional query parameter can be absent, but never null.
        if let Some([Value::Object(non_null_schema), _]) =
            field["anyOf"].as_array().map(Vec::as_slice)
            && field["anyOf"][1]["type"] == "null"
        {
            schema.clone_from(non_null_schema);
        }
        if let Some(first) = field["type"].get(0) {
            schema.insert("type".to_owned(), first.clone());
        }
        if let Some(Value::Array(values)) = schema.get_mut("enum") {
            values.retain(|value| !value.is_null());
        }
        let mut schema = schema.into();
        portable::schema(&mut schema);
        json!({"name": name, "in": "query", "description": description, "schema": schema})
    };
    fields.map(parameter).collect()
}

fn header_parameter(name: &str, description: &str) -> Value {
    json!({"name": name, "in": "header", "description": description, "schema": {"type": "string"}})
}

fn preconditions(method: &Method) -> impl Iterator<Item = Value> {
    let description = "An `ETag` or `*`. Fails with 412 if it does not match.";
    let if_match = (method != Method::GET).then(|| header_parameter("If-Match", description));
    let if_none_match = match *method {
        Method::GET => Some("An `ETag`. The response is 304 if it matches."),
        Method::PUT => Some("`*`: fails with 412 if the resource exists."),
        _ => None,
    };
    let if_none_match =
        if_none_match.map(|description| header_parameter("If-None-Match", description));
    if_match.into_iter().chain(if_none_match)
}
