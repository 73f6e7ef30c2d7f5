//! Builds request lines from Admin API endpoint definitions, such as
//! `GET_REVISION.line_with_path(&["7"])` or `APPLY.line_with_query(&query)`.

use http::Method;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde_json::{Value, json};

use crate::Endpoint;

/// Encodes all but the unreserved characters (RFC 3986, 2.3), so that a value cannot escape its
/// path segment.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// A request's method and its path, including the query string.
#[derive(Clone)]
pub struct RequestLine {
    pub method: Method,
    pub path: String,
}

impl RequestLine {
    /// Adds a query parameter.
    pub fn with_parameter(mut self, name: &str, value: &str) -> Self {
        let separator = if self.path.contains('?') { '&' } else { '?' };
        let value = utf8_percent_encode(value, RESERVED);
        self.path += &format!("{separator}{name}={value}");
        self
    }

    /// Whether the request's path equals `path`, ignoring the query.
    pub fn is_for(&self, path: &str) -> bool {
        self.path.split('?').next() == Some(path)
    }

    /// Whether the query has a parameter. Flags are only sent if they are true.
    pub fn has_parameter(&self, name: &str) -> bool {
        let (_, query) = self.path.split_once('?').unwrap_or_default();
        dgate_core::query::parameters(query).any(|parameter| parameter.name() == name)
    }

    /// Whether the request can change something.
    pub fn is_write(&self) -> bool {
        !self.method.is_safe() && !self.has_parameter("dry_run")
    }
}

impl<Q: Serialize + Default> Endpoint<Q> {
    /// Builds a request line, substituting `values` for the path parameters in order.
    pub fn line(&self, values: &[&str], query: &Q) -> RequestLine {
        let mut values = values
            .iter()
            .map(|value| utf8_percent_encode(value, RESERVED).to_string());
        let segments = self.path.split('/').map(|segment| match segment {
            "{key}" => values.by_ref().collect::<Vec<_>>().join("/"),
            _ if segment.starts_with('{') => values.next().unwrap_or_default(),
            _ => segment.to_owned(),
        });
        let mut line = RequestLine {
            method: self.method.clone(),
            path: segments.collect::<Vec<_>>().join("/"),
        };
        let query = json!(query);
        for (name, value) in query.as_object().into_iter().flatten() {
            line = match value {
                // Omit unset parameters, because an older gateway may not support them.
                Value::Null | Value::Bool(false) => line,
                Value::String(text) => line.with_parameter(name, text),
                other => line.with_parameter(name, &other.to_string()),
            };
        }
        line
    }

    /// Builds a request line without a query.
    pub fn line_with_path(&self, values: &[&str]) -> RequestLine {
        self.line(values, &Q::default())
    }

    /// Builds a request line for an endpoint without path parameters.
    pub fn line_with_query(&self, query: &Q) -> RequestLine {
        self.line(&[], query)
    }
}
