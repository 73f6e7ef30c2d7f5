//! Turns an entry of the Admin API's table into a request: `GET_REVISION.at(&["7"])`, or `APPLY.with(&query)`.

use http::Method;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde_json::{Value, json};

use crate::Endpoint;

/// All characters except unreserved ones (RFC 3986, 2.3), so that none can end a path segment.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// The method of a request, and its path with the query.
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

    /// Whether this is a request for the endpoint with a fixed path.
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
    /// A request with these values for the parameters of the path, in their order, and with a query.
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
                // An older gateway may not know the parameter.
                Value::Null | Value::Bool(false) => line,
                Value::String(text) => line.with_parameter(name, text),
                other => line.with_parameter(name, &other.to_string()),
            };
        }
        line
    }

    /// A request without a query.
    pub fn line_with_path(&self, values: &[&str]) -> RequestLine {
        self.line(values, &Q::default())
    }

    /// A request for a path without parameters.
    pub fn line_with_query(&self, query: &Q) -> RequestLine {
        self.line(&[], query)
    }
}
