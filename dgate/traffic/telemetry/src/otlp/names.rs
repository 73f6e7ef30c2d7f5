//! Maps metric names and labels to OTLP names and attributes.
//!
//! OpenTelemetry semantic conventions are used where they exist. Other metrics get a name that
//! Prometheus translates back to the one in `/metrics`.

use super::message::{attribute, text};
use super::proto::{KeyValue, Scalar};
use dgate_core::Target;
use dgate_core::internal::metrics::EXPORTED_DURATION;
use dgate_model::resource::{self, Kind, Spec, State};
use metrics::{Key, Label};

const SERVER_DURATION: &str = "dgate_request_duration_seconds";
const CLIENT_DURATION: &str = "dgate_upstream_duration_seconds";
/// Maximum length of an attribute value in bytes.
const MAX_VALUE_BYTES: usize = 1024;

/// Returns a built-in metric's OTLP name and unit.
pub(super) fn name_and_unit(name: &str) -> (String, &'static str) {
    let (standard, unit) = match name {
        SERVER_DURATION => ("http.server.request.duration", "s"),
        CLIENT_DURATION => ("http.client.request.duration", "s"),
        "process_cpu_seconds_total" => ("process.cpu.time", "s"),
        "process_resident_memory_bytes" => ("process.memory.usage", "By"),
        "process_open_fds" => ("process.unix.file_descriptor.count", "{file_descriptor}"),
        _ => {
            let name = name.strip_suffix("_total").unwrap_or(name);
            let units = [("_seconds", "s"), ("_bytes", "By"), ("_ratio", "1")];
            let (name, unit) = units
                .into_iter()
                .find_map(|(suffix, unit)| Some((name.strip_suffix(suffix)?, unit)))
                .unwrap_or((name, ""));
            return (name.replacen('_', ".", 1), unit);
        }
    };
    (standard.to_owned(), unit)
}

/// The attributes of a series. Empty labels are left out, as Prometheus does.
pub(super) fn attributes(key: &Key, is_built_in: bool, state: &State) -> Vec<KeyValue> {
    let mut attributes: Vec<KeyValue> = Vec::new();
    for label in key.labels().filter(|label| !label.value().is_empty()) {
        if is_built_in && label.key().contains('.') {
            attributes.push(conventional_attribute(label));
            continue;
        }
        let name = [if is_built_in { "dgate." } else { "" }, label.key()].concat();
        if attributes.iter().all(|known| known.key != name) {
            attributes.push(text(name, truncate(label.value())));
        }
    }
    let label = |name: &str| Some(key.labels().find(|label| label.key() == name)?.value());
    match key.name() {
        // Skip rollout candidates, because their paths may differ from the live route's.
        EXPORTED_DURATION if label("rollout").is_none() => {
            if let Some(namespace) = label("namespace")
                && let Some(route) = label("route")
            {
                attributes.extend(route_attribute(state, namespace, route));
            }
        }
        CLIENT_DURATION => {
            // The label can contain a resolved IP address after the URL.
            let url = label("endpoint").and_then(|endpoint| endpoint.split(' ').next());
            if let Some(target) = url.and_then(|url| url.parse::<Target>().ok()) {
                let port = Scalar::Int(target.port().into());
                attributes.push(text("server.address", target.host()));
                attributes.push(attribute("server.port", port));
            }
        }
        _ => {}
    }
    attributes
}

/// Converts a label to an attribute with the type required by the semantic conventions.
fn conventional_attribute(label: &Label) -> KeyValue {
    let value = match label.key() {
        "http.response.status_code" => Scalar::Int(label.value().parse().unwrap_or_default()),
        "otel.metric.overflow" => Scalar::Bool(true),
        _ => Scalar::Text(label.value().to_owned()),
    };
    attribute(label.key(), value)
}

/// Returns `http.route` for a route with exactly one path pattern. Multiple patterns share a
/// series, so no single value applies.
fn route_attribute(state: &State, namespace: &str, name: &str) -> Option<KeyValue> {
    let stored = state.get(&resource::Key::new(Kind::Route, namespace, name))?;
    let Spec::Route(route) = &stored.spec else {
        return None;
    };
    match &*route.effective_paths() {
        [path] => Some(text("http.route", truncate(path))),
        _ => None,
    }
}

fn truncate(value: &str) -> &str {
    &value[..value.floor_char_boundary(MAX_VALUE_BYTES)]
}
