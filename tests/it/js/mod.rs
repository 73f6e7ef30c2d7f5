//! Tests of JavaScript modules at run time, with real listeners and upstreams.
//!
//! An engine is the JavaScript instance that runs a module and holds its globals. Each worker
//! thread has its own, so most tests use a single worker.

mod api_v1;
mod assets;
mod async_local_storage;
mod background;
mod bindings;
mod bodies;
mod body_failures;
mod body_limits;
mod body_owners;
mod chosen_services;
mod codings;
mod conditions;
mod context;
mod custom_metrics;
mod engine_resources;
mod engines;
mod error_causes;
mod events;
mod fetches;
mod garbage;
mod headers;
mod kept_bodies;
mod language;
mod lifetimes;
mod limits;
mod loading;
mod local_values;
mod logging;
mod lone_surrogates;
mod long_calls;
mod messages;
mod missing_hooks;
mod parity;
mod pauses;
mod plugins;
mod private;
mod ranges;
mod regexps;
mod request_signal;
mod side_calls;
mod sockets;
mod state_stores;
mod stream_time_limits;
mod streams;
mod tcp;
mod test_matchers;
mod updates;
mod usage;
mod workers_api;

use dgate_tests::client::{Reply, get};
use dgate_tests::fixtures::{bundle, with_fields};
use dgate_tests::gateway::TestGateway;
use serde_json::{Value, json};

/// A bundle that serves each module under `/NAME`. `service` is the upstream URL for all modules.
fn modules_bundle(modules: &[(&str, &str, Value)], service: Option<&str>) -> Value {
    let routes = modules.iter().map(|(name, _, _)| {
        let mut route = json!({"name": name, "paths": [format!("/{name}/**")], "modules": [name]});
        if service.is_some() {
            route["service"] = "svc".into();
        }
        route
    });
    let sources = modules
        .iter()
        .map(|(name, source, fields)| with_fields(json!({"name": name, "source": source}), fields));
    let services = service.map(|url| json!({"name": "svc", "urls": [url]}));
    bundle(json!({
        "namespaces": [{"name": "default", "tags": ["main"]}],
        "services": Vec::from_iter(services),
        "modules": Vec::from_iter(sources),
        "routes": Vec::from_iter(routes),
    }))
}

/// A gateway with one worker, so that all requests of a module share an engine.
fn gateway(modules: &[(&str, &str, Value)], service: Option<&str>) -> TestGateway {
    TestGateway::configured(
        modules_bundle(modules, service),
        json!({"proxy": {"workers": 1}}),
    )
}

/// Permissions for the upstreams of the test.
fn loopback_permissions() -> Value {
    json!({"permissions": {"net": ["127.0.0.1"]}})
}

/// Asserts the status and the `code` of a problem document.
fn assert_problem(response: &Reply, status: u16, code: &str) {
    assert_eq!(response.status, status, "{}", response.text());
    assert_eq!(response.json()["code"], code, "{}", response.text());
}

/// The sum of all lines of a metric that contain these words. The recorder belongs to the process,
/// so other tests count too.
async fn metric(gateway: &TestGateway, name: &str, words: &[&str]) -> f64 {
    let text = get(gateway.admin_addr(), "/metrics").await.text();
    let lines = text.lines().filter(|line| line.starts_with(name));
    let lines = lines.filter(|line| words.iter().all(|word| line.contains(word)));
    lines
        .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
        .sum()
}

/// Compiles a module as an application does, outside a gateway.
fn compile_alone(module: &dgate_model::resource::Module) -> dgate::js::JsModule {
    let definition = serde_json::from_value(serde_json::json!(module)).unwrap();
    dgate::js::JsModule::compile(&module.name, &[definition]).unwrap()
}
