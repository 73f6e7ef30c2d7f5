//! Adds the gateway's errors to the responses of a published operation.
//!
//! The application may send the same status with a body of its own, and many generated clients
//! parse a response by its first JSON media type, whatever `Content-Type` says. The application's
//! JSON schema therefore becomes a union with the problem document.

use super::tree::{Fields, Node};
use crate::document::join;
use crate::media::is_json;
use dgate_core::content::essence;
use http::StatusCode;
use serde_json::json;
use std::collections::{BTreeSet, HashSet};

const PROBLEM_JSON: &str = "application/problem+json";
/// The statuses that apply only to operations with a body.
const BODY_ERRORS: [StatusCode; 4] = [
    StatusCode::LENGTH_REQUIRED,
    StatusCode::PAYLOAD_TOO_LARGE,
    StatusCode::UNSUPPORTED_MEDIA_TYPE,
    StatusCode::UNPROCESSABLE_ENTITY,
];

pub(super) struct ErrorResponses {
    /// Whether an operation gets responses for statuses that it does not cover yet.
    adds_statuses: bool,
    /// The pointers of the Response Objects that already include the problem document.
    amended: HashSet<String>,
}

impl ErrorResponses {
    pub(super) fn new(adds_statuses: bool) -> Self {
        Self {
            adds_statuses,
            amended: HashSet::new(),
        }
    }

    /// Declares the statuses for the operation at a JSON pointer.
    pub(super) fn declare(
        &mut self,
        root: &mut Node<'_>,
        operation: &str,
        statuses: &BTreeSet<StatusCode>,
    ) {
        let has_body = root.at(&join(operation, "requestBody")).is_some();
        for status in statuses {
            if has_body || !BODY_ERRORS.contains(status) {
                self.declare_status(root, operation, *status);
            }
        }
    }

    /// Returns `None` if nothing was changed, for example because the operation is malformed.
    fn declare_status(
        &mut self,
        root: &mut Node<'_>,
        operation: &str,
        status: StatusCode,
    ) -> Option<()> {
        let responses = root.at(operation)?.field_or_empty("responses")?.fields()?;
        let pointer = match covering_key(responses, status) {
            Some(key) => root.resolve(join(&join(operation, "responses"), &key))?,
            None if self.adds_statuses => {
                let name = format!("Gateway{}", status.as_str());
                let pointer = format!("/components/responses/{name}");
                let reference = json!({"$ref": format!("#{pointer}")});
                responses.insert(status.as_str().to_owned(), reference.into());
                let description = status.canonical_reason().unwrap_or("Error");
                components(root, "responses")?
                    .entry(name)
                    .or_insert_with(|| json!({"description": description}).into());
                pointer
            }
            None => return None,
        };
        if self.amended.contains(&pointer) {
            return None;
        }
        include_problem(root.at(&pointer)?.field_or_empty("content")?.fields()?);
        self.amended.insert(pointer);
        add_problem_schema(components(root, "schemas")?);
        Some(())
    }
}

fn components<'n, 'a>(root: &'n mut Node<'a>, kind: &str) -> Option<&'n mut Fields<'a>> {
    root.field_or_empty("components")?
        .field_or_empty(kind)?
        .fields()
}

/// The key of the response that describes a status, such as `404`, `4XX` or `default`.
fn covering_key(responses: &Fields<'_>, status: StatusCode) -> Option<String> {
    let class = format!("{}XX", status.as_u16() / 100);
    let mut candidates = vec![status.as_str(), &class];
    // Without another response for success, `default` describes success.
    if responses.keys().any(|key| key.starts_with(['2', '3'])) {
        candidates.push("default");
    }
    candidates.into_iter().find_map(|candidate| {
        let mut keys = responses.keys();
        keys.find(|key| key.eq_ignore_ascii_case(candidate))
            .cloned()
    })
}

/// Adds the problem document to a response's `content` map.
fn include_problem(content: &mut Fields<'_>) {
    let problem = || Node::from(json!({"$ref": "#/components/schemas/GatewayProblem"}));
    if content.is_empty() {
        // The document does not say what the application sends, so it may be anything.
        content.insert("application/json".to_owned(), json!({"schema": {}}).into());
    }
    for (media_type, media) in content.iter_mut() {
        if is_json(media_type)
            && let Some(schema) = media.at("/schema")
        {
            // The problem document comes first, because its required fields identify it.
            let original = std::mem::replace(schema, problem());
            *schema = Node::with_field("anyOf", Node::Array(vec![problem(), original]));
        }
    }
    if !content.keys().any(|name| essence(name) == PROBLEM_JSON) {
        content.insert(
            PROBLEM_JSON.to_owned(),
            Node::with_field("schema", problem()),
        );
    }
}

fn add_problem_schema(schemas: &mut Fields<'_>) {
    schemas.entry("GatewayProblem".to_owned()).or_insert_with(|| {
        Node::from(json!({
            "description": "An error from the API gateway (RFC 9457).",
            "type": "object",
            "required": ["type", "title", "status", "detail", "code"],
            "properties": {
                "type": {"type": "string"},
                "title": {"type": "string"},
                "status": {"type": "integer"},
                "detail": {"type": "string"},
                "code": {"type": "string", "description": "A stable identifier, such as `rate_limited`."},
                "request_id": {"type": "string"},
                "errors": {"type": "array", "items": {"$ref": "#/components/schemas/GatewayViolation"}},
            },
        }))
    });
    schemas.entry("GatewayViolation".to_owned()).or_insert_with(|| {
        Node::from(json!({
            "description": "One problem of an invalid request.",
            "type": "object",
            "properties": {
                "in": {"type": "string", "description": "`path`, `query`, `header`, `cookie` or `body`."},
                "name": {"type": "string", "description": "The parameter's name, or a JSON pointer into the body."},
                "message": {"type": "string"},
            },
        }))
    });
}
