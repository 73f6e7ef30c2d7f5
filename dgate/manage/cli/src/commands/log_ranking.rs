//! `dgate logs --top`: ranks the values of an access log field by their requests in the log buffer.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use dgate_api::messages::{host_name, parse_log_field_name};
use serde::Serialize;
use serde_json::{Value, json};

use super::failure::Failure;
use super::output::{Output, note};
use super::table::{Table, milliseconds, time};

/// Parses the name of the access log field by which requests are grouped.
pub(super) fn parse_field(text: &str) -> Result<String, &'static str> {
    parse_log_field_name(match text {
        "clients" | "ip" => "client",
        "consumers" => "consumer",
        "hosts" => "host",
        "paths" => "path",
        name => name,
    })
}

#[derive(Default, Serialize)]
struct Group {
    /// `None` for requests without the field, such as those without a consumer.
    value: Option<String>,
    requests: usize,
    client_errors: usize,
    server_errors: usize,
    max_latency_ms: f64,
}

/// Prints the `limit` largest groups. `lines` must be ordered newest first.
pub(super) fn show(
    lines: &[Value],
    field: &str,
    limit: usize,
    output: &Output,
) -> Result<(), Failure> {
    let requests: Vec<_> = lines
        .iter()
        .filter(|line| line["kind"] == "access")
        .collect();
    let mut groups = rank(&requests, field);
    if matches!(&groups[..], [Group { value: None, .. }]) && output.is_human_readable() {
        note(&format!(
            "logs: no request has the field `{field}`\nhint: `dgate logs -n 1 -o json` shows the fields of a line"
        ));
    }
    groups.truncate(limit);
    let total = requests.len();
    let since = requests.last().and_then(|oldest| oldest["time"].as_str());
    let result = json!({"field": field, "requests": total, "since": since, "items": groups});
    output.show(&result, |_| table(&groups, field, total))?;
    if output.is_human_readable() {
        note(&match since {
            Some(since) => format!(
                "logs: counted this node's logged requests since {}: {total}",
                time(since)
            ),
            None => "logs: no request in the buffer matches".to_owned(),
        });
    }
    Ok(())
}

fn field_value(request: &Value, field: &str) -> Option<String> {
    match &request[field] {
        Value::Null => None,
        Value::String(host) if field == "host" => Some(host_name(host).to_ascii_lowercase()),
        Value::String(text) => Some(text.clone()),
        other => Some(other.to_string()),
    }
}

fn rank(requests: &[&Value], field: &str) -> Vec<Group> {
    let mut groups: BTreeMap<Option<String>, Group> = BTreeMap::new();
    for &request in requests {
        let value = field_value(request, field);
        let group = groups.entry(value.clone()).or_default();
        group.value = value;
        group.requests += 1;
        match request["status"].as_u64() {
            Some(400..500) => group.client_errors += 1,
            Some(500..) => group.server_errors += 1,
            _ => {}
        }
        let latency = request["latency_ms"].as_f64().unwrap_or(0.0);
        group.max_latency_ms = group.max_latency_ms.max(latency);
    }
    let mut groups: Vec<_> = groups.into_values().collect();
    groups.sort_by_key(|group| Reverse(group.requests));
    groups
}

fn table(groups: &[Group], field: &str, total: usize) -> String {
    if groups.is_empty() {
        return String::new();
    }
    let mut table = Table::new(vec![field, "requests", "share", "4xx", "5xx", "slowest"]);
    for group in groups {
        table.row(vec![
            group.value.as_deref().unwrap_or("(none)").to_owned(),
            group.requests.to_string(),
            format!("{:.1}%", group.requests as f64 * 100.0 / total as f64),
            group.client_errors.to_string(),
            group.server_errors.to_string(),
            milliseconds(group.max_latency_ms),
        ]);
    }
    table.text()
}
