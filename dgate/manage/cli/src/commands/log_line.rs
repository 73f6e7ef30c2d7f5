//! Formats the records of `dgate logs`: a compact line for terminals, and all fields for pipes.

use serde_json::Value;

use super::output::{Colors, sanitize};
use super::table::time;

/// The first fields of a line.
const LEADING_FIELDS: [&str; 4] = ["time", "level", "kind", "message"];

/// The most important fields of an access record. They come first, without their names.
const ACCESS_FIELDS: [&str; 5] = ["method", "host", "path", "status", "latency_ms"];

/// The fields that a compact line omits from the record of a request.
const REQUEST_DETAILS: [&str; 14] = [
    "bytes",
    "error_source",
    "host",
    "peer",
    "protocol",
    "referer",
    "request_bytes",
    "revision",
    "scheme",
    "service",
    "span_id",
    "trace_id",
    "upstream_ms",
    "user_agent",
];

/// Formats a record with all its fields, such as `2026-01-31T12:00:00.123Z info access GET
/// api.test/x 200 4.5 ms route=r …`.
pub(super) fn full(record: &Value, colors: Colors) -> String {
    let time = text(record, "time");
    // Truncate to milliseconds: `2026-01-31T12:00:00.123` is 23 bytes long.
    let time = match time.get(..23) {
        Some(short) if time.len() > 24 && time.ends_with('Z') => format!("{short}Z"),
        _ => time,
    };
    let mut words = vec![time, level(record, colors), text(record, "kind")];
    let target = text(record, "host") + &text(record, "path");
    words.extend(summary(record, target));
    words.extend(other_fields(record).map(|name| pair(name, text(record, name))));
    join(record, words)
}

/// Formats a record without the fields that rarely matter, such as `2026-01-31 12:00:00Z info GET
/// /x 200 4.5 ms route=r id=…`. Fields that plugins and modules add are kept.
pub(super) fn compact(record: &Value, colors: Colors) -> String {
    let mut words = vec![time(&text(record, "time")), level(record, colors)];
    let mut target = text(record, "path");
    // The host may be the reason why no route matched.
    if record["route"].is_null() {
        target.insert_str(0, &text(record, "host"));
    }
    words.extend(summary(record, target));
    let shown = other_fields(record).filter(|name| !is_omitted(record, name));
    words.extend(shown.map(|name| pair(name, text(record, name))));
    words.push(pair("id", text(record, "exchange_id")));
    join(record, words)
}

fn is_omitted(record: &Value, name: &str) -> bool {
    let has = |name: &str| !record[name].is_null();
    match name {
        // It is printed last, with a shorter name.
        "exchange_id" => true,
        "namespace" => record[name] == "default",
        "attempt" => record[name] == 0,
        "endpoint" if is_access(record) => record["status"].as_u64() < Some(500),
        // Without it, a plugin's redirect or denial would look like the upstream's.
        "responded_by" => has("cause") || record["status"].as_u64() < Some(300),
        "error_detail" => has("cause"),
        "error_kind" => has("error"),
        _ => has("exchange_id") && REQUEST_DETAILS.contains(&name),
    }
}

fn is_access(record: &Value) -> bool {
    record["kind"] == "access"
}

fn text(record: &Value, name: &str) -> String {
    match &record[name] {
        Value::String(text) => sanitize(text),
        Value::Null => String::new(),
        other => sanitize(&other.to_string()),
    }
}

fn level(record: &Value, colors: Colors) -> String {
    let level = text(record, "level");
    colors.level(&level, &format!("{level:5}"))
}

/// The request and its result, or the message of any other record.
fn summary(record: &Value, target: String) -> Vec<String> {
    if !is_access(record) {
        return vec![text(record, "message")];
    }
    let mut words = vec![text(record, "method"), target, text(record, "status")];
    let latency = text(record, "latency_ms");
    if !latency.is_empty() {
        words.push(format!("{latency} ms"));
    }
    words
}

/// The names of the fields that follow the summary.
fn other_fields(record: &Value) -> impl Iterator<Item = &str> {
    let is_in_summary = |name: &str| {
        LEADING_FIELDS.contains(&name) || is_access(record) && ACCESS_FIELDS.contains(&name)
    };
    let names = record.as_object().into_iter().flat_map(|all| all.keys());
    names
        .map(String::as_str)
        .filter(move |name| !is_in_summary(name))
}

/// Formats `name=value`. The result is empty if the value is.
fn pair(name: &str, value: String) -> String {
    if value.is_empty() {
        return value;
    }
    let name = sanitize(name);
    if value.contains([' ', '"', '=']) {
        return format!("{name}={value:?}");
    }
    format!("{name}={value}")
}

fn join(record: &Value, mut words: Vec<String>) -> String {
    words.retain(|word| !word.trim().is_empty());
    if words.is_empty() {
        words.push(sanitize(&record.to_string()));
    }
    words.join(" ") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn formats_lines_with_the_main_fields_first() {
        let access = json!({
            "time": "2026-01-31T12:00:00.123456789Z", "level": "info", "kind": "access", "message": "answered",
            "method": "GET", "host": "api.test", "path": "/x", "status": 200, "latency_ms": 4.5, "route": "r",
        });
        let text = full(&access, Colors::NONE);
        assert_eq!(
            text,
            "2026-01-31T12:00:00.123Z info  access GET api.test/x 200 4.5 ms route=r\n"
        );
        let line = json!({
            "time": "2026-01-31T12:00:00Z", "level": "warn", "kind": "module", "message": "careful\n\u{1b}[0m",
            "route": "r", "detail": "a b", "status": 200, "none": null,
        });
        let text = full(&line, Colors::NONE);
        assert_eq!(
            text,
            "2026-01-31T12:00:00Z warn  module careful \\u{1b}[0m detail=\"a b\" route=r status=200\n"
        );
    }

    #[test]
    fn a_compact_line_has_one_id_and_keeps_custom_fields() {
        let access = json!({
            "time": "2026-01-31T12:00:00.123Z", "level": "info", "kind": "access", "message": "answered",
            "method": "GET", "host": "api.test", "path": "/x", "status": 200, "latency_ms": 4.5, "attempt": 0,
            "endpoint": "http://a", "exchange_id": "7f", "trace_id": "7f", "namespace": "default", "plan": "pro",
            "route": "r", "user_agent": "curl",
        });
        assert_eq!(
            compact(&access, Colors::NONE),
            "2026-01-31 12:00:00Z info  GET /x 200 4.5 ms plan=pro route=r id=7f\n"
        );
    }

    #[test]
    fn a_compact_line_names_a_plugin_that_denies_without_a_cause() {
        let access =
            json!({"kind": "access", "status": 401, "responded_by": "forward-auth", "route": "r"});
        assert_eq!(
            compact(&access, Colors::NONE),
            "401 responded_by=forward-auth route=r\n"
        );
    }

    #[test]
    fn a_compact_line_has_the_host_if_no_route_matched() {
        let access = json!({"kind": "access", "host": "api.test", "path": "/x", "status": 404});
        assert_eq!(compact(&access, Colors::NONE), "api.test/x 404\n");
    }

    #[test]
    fn a_compact_line_explains_a_failure() {
        let access = json!({
            "kind": "access", "status": 503, "cause": "max_inflight", "endpoint": "http://a",
            "error_detail": "The gateway is overloaded", "error_kind": "overloaded",
        });
        assert_eq!(
            compact(&access, Colors::NONE),
            "503 cause=max_inflight endpoint=http://a error_kind=overloaded\n"
        );
    }
}
