//! Mock responses, which are prepared when the document is compiled.

use crate::document::{Document, NodeId, entries, node_id};
use crate::media::is_json;
use crate::sample::{self, PatternSamples};
use crate::violation::{Violation, rejection};
use bytes::Bytes;
use dgate_core::content::{essence, list_items};
use dgate_core::{Error, ErrorKind};
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use serde_json::Value;
use std::collections::{BTreeMap, HashMap};

const MAX_TOTAL_BYTES: usize = 64 << 20;

#[derive(Clone, Default)]
struct Example {
    media_type: Option<HeaderValue>,
    body: Bytes,
}

impl Example {
    fn from_response<'a>(
        document: &'a Document<'a>,
        response: &'a Value,
        patterns: &mut PatternSamples,
    ) -> Option<Self> {
        let (name, media) = entries(&response["content"]).min_by_key(|(name, _)| !is_json(name))?;
        let first_named_example = || {
            entries(&media["examples"])
                .find_map(|(_, example)| document.resolve(example)?.get("value"))
        };
        let explicit_example = media.get("example").or_else(first_named_example).cloned();
        let value =
            explicit_example.or_else(|| sample::from_schema(document, &media["schema"], patterns));
        let name = if name.contains('*') {
            "application/json"
        } else {
            name.as_str()
        };
        let body = match value {
            Some(value) if is_json(name) => value.to_string(),
            None if is_json(name) => "{}".to_owned(),
            Some(Value::String(text)) => text,
            Some(Value::Number(number)) => number.to_string(),
            _ => String::new(),
        };
        Some(Self {
            media_type: name.parse().ok(),
            body: body.into(),
        })
    }
}

/// Creates mocks, and shares the responses that several operations reference.
#[derive(Default)]
pub(crate) struct MockCompiler {
    examples: HashMap<NodeId, Example>,
    patterns: PatternSamples,
    total_bytes: usize,
}

impl MockCompiler {
    pub(crate) fn compile<'a>(
        &mut self,
        document: &'a Document<'a>,
        operation: &'a Value,
    ) -> Result<Mock, String> {
        let mut mock = Mock::default();
        for (status, response) in entries(&operation["responses"]) {
            let response = document.resolve(response).unwrap_or(response);
            let example = self.examples.entry(node_id(response)).or_insert_with(|| {
                let example = Example::from_response(document, response, &mut self.patterns)
                    .unwrap_or_default();
                self.total_bytes += example.body.len();
                example
            });
            if self.total_bytes > MAX_TOTAL_BYTES {
                return Err("the mock responses exceed 64MiB: shorten the examples".to_owned());
            }
            mock.0.insert(status.to_ascii_lowercase(), example.clone());
        }
        Ok(mock)
    }
}

/// An operation's responses, by keys such as `200`, `4xx` and `default`.
#[derive(Default)]
pub(crate) struct Mock(BTreeMap<String, Example>);

impl Mock {
    pub(crate) fn respond(&self, headers: &HeaderMap) -> Result<Response<Bytes>, Error> {
        let status = match preferred_code(headers) {
            None => self.default_status(),
            Some(code) => final_status(code)
                .filter(|status| self.example(*status).is_some())
                .ok_or_else(|| {
                    let declared_codes =
                        Vec::from_iter(self.0.keys().map(String::as_str)).join(", ");
                    let message =
                        format!("`code` must select one of the responses: {declared_codes}");
                    rejection(
                        ErrorKind::BadRequest,
                        &[Violation::new("header", "Prefer", &message)],
                    )
                })?,
        };
        let has_body = !matches!(status.as_u16(), 204 | 205 | 304);
        let example = self
            .example(status)
            .filter(|_| has_body)
            .cloned()
            .unwrap_or_default();
        let mut response = Response::new(example.body);
        *response.status_mut() = status;
        let headers = response.headers_mut();
        headers.extend(
            example
                .media_type
                .map(|value| (header::CONTENT_TYPE, value)),
        );
        headers.insert(header::VARY, HeaderValue::from_static("Prefer"));
        Ok(response)
    }

    fn default_status(&self) -> StatusCode {
        let lowest = self
            .0
            .keys()
            .find_map(|key| final_status(&key.replace('x', "0")));
        lowest
            .filter(|status| status.as_u16() < 400 || !self.0.contains_key("default"))
            .unwrap_or(StatusCode::OK)
    }

    fn example(&self, status: StatusCode) -> Option<&Example> {
        let class = format!("{}xx", status.as_u16() / 100);
        [status.as_str(), &class, "default"]
            .into_iter()
            .find_map(|key| self.0.get(key))
    }
}

fn final_status(code: &str) -> Option<StatusCode> {
    let status: StatusCode = code.parse().ok()?;
    (200..600).contains(&status.as_u16()).then_some(status)
}

fn preferred_code(headers: &HeaderMap) -> Option<&str> {
    list_items(headers, "prefer").find_map(|item| {
        let (name, value) = essence(std::str::from_utf8(item).ok()?).split_once('=')?;
        name.trim()
            .eq_ignore_ascii_case("code")
            .then_some(value.trim_matches([' ', '"']))
    })
}
