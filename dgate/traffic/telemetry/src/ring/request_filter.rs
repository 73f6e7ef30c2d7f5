//! The log filters that only access records can match: the host, the value of any field, and
//! whether the request failed.

use super::Origin;
use dgate_api::messages::{LogFieldFilter, LogQuery, host_name};
use dgate_core::ErrorKind;
#[cfg(feature = "logging")]
use dgate_core::layer::trace::access::{self, AccessRecord, Text};
use serde_json::Value;

#[derive(Clone, Debug)]
pub(super) struct RequestFilter {
    host: Option<String>,
    field: Option<LogFieldFilter>,
    pub(super) only_failed: bool,
}

impl RequestFilter {
    pub(super) fn new(query: &LogQuery) -> Self {
        let mut filter = Self {
            host: query.host.clone(),
            field: query.field.clone(),
            only_failed: query.failed,
        };
        // A host has several spellings, which a ranking counts as one.
        if filter.host.is_none() {
            let field = filter.field.take_if(|field| field.name == "host");
            filter.host = field.map(|field| field.value);
        }
        filter
    }

    pub(super) fn is_empty(&self) -> bool {
        self.host.is_none() && self.field.is_none() && !self.only_failed
    }

    #[cfg(feature = "logging")]
    pub(super) fn matches_access(&self, record: &AccessRecord) -> bool {
        if self.only_failed && !record.is_server_failure() {
            return false;
        }
        if let Some(host) = &self.host
            && !is_same_host(host, &record.text(Text::Host).unwrap_or_default())
        {
            return false;
        }
        self.field
            .as_ref()
            .is_none_or(|field| has_field(record, field))
    }

    /// Checks a line that is stored as JSON. An access record has this form only if it comes from
    /// an application's own subscriber.
    pub(super) fn matches_json(&self, source: Origin, fields: &str) -> bool {
        if self.is_empty() {
            return true;
        }
        if source != Origin::Access {
            return false;
        }
        let parse = |json: &str| serde_json::from_str::<Value>(json).unwrap_or_default();
        let record = parse(&format!("{{{fields}}}"));
        if self.only_failed && !has_failed(&record) {
            return false;
        }
        if let Some(host) = &self.host
            && !is_same_host(host, record["host"].as_str().unwrap_or_default())
        {
            return false;
        }
        self.field.as_ref().is_none_or(|field| {
            let custom = parse(record["fields"].as_str().unwrap_or_default());
            let value = record.get(&field.name).or(custom.get(&field.name));
            value.is_some_and(|value| is_equal(value, &field.value))
        })
    }
}

fn is_same_host(expected: &str, logged: &str) -> bool {
    host_name(expected).eq_ignore_ascii_case(host_name(logged))
}

fn has_failed(record: &Value) -> bool {
    let error = ErrorKind::ALL
        .iter()
        .find(|kind| record["error_kind"] == kind.code());
    record["status"].as_u64() >= Some(500)
        || error.is_some_and(|kind| kind.status().is_server_error())
}

/// Whether a field's value is the one that a query has written as a string.
fn is_equal(value: &Value, expected: &str) -> bool {
    match value {
        Value::String(text) => text == expected,
        Value::Bool(flag) => expected.parse() == Ok(*flag),
        Value::Number(number) => expected
            .parse::<serde_json::Number>()
            .is_ok_and(|parsed| parsed == *number),
        _ => false,
    }
}

#[cfg(feature = "logging")]
fn has_field(record: &AccessRecord, field: &LogFieldFilter) -> bool {
    let has_name = |name: &str| {
        let flat = name.chars().map(|c| if c == '.' { '_' } else { c });
        flat.eq(field.name.chars())
    };
    if let Some((_, value)) = record.added().find(|(name, _)| has_name(name)) {
        return is_equal(value, &field.value);
    }
    let expected = field.value.as_str();
    let mut is_match = false;
    record.fields(&mut |name: &'static str, value: access::Value<'_>| {
        is_match |= has_name(name)
            && match value {
                access::Value::Text(text) => String::from_utf8_lossy(text) == expected,
                access::Value::Number(number) => expected.parse() == Ok(number),
                access::Value::Thousandths(number) => {
                    expected.parse() == Ok(number as f64 / 1000.0)
                }
                access::Value::Address(ip) => expected.parse() == Ok(ip),
            };
    });
    is_match
}
