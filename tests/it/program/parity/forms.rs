//! Runs the same requests against a configured route, a route in code with the same entries, and a
//! route with layers, before and after a restart.

use dgate::{Admin, Builder, DGate, Pipeline, PipelineLayer, RouteMatch, RunningGateway, Upstream};
use dgate_tests::client::send_lines;
use dgate_tests::upstream::TestUpstream;
use serde_json::{Value, json};
use std::future::ready;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use tower::Layer;

#[derive(Clone, Copy, Debug)]
pub(super) enum Form {
    Configured,
    /// A route in code that lists the configured entries.
    Listed,
    Layers,
}

/// A plugin or module in both forms.
pub(super) struct Entry {
    pub(super) configured: Value,
    /// Called for each start, so that nothing survives a restart in the layer's memory.
    pub(super) layer: Box<dyn Fn() -> PipelineLayer>,
}

/// A request and a part of its raw response. `ADMIN ` in front of the request selects the Admin API.
pub(super) type Step = (&'static str, &'static str);

/// One route, which serves `/NAME/**`.
pub(super) struct RouteCase {
    pub(super) name: &'static str,
    pub(super) entries: Vec<Entry>,
    /// Whether the route ends in an upstream. Otherwise the stack of layers ends in a 404.
    pub(super) has_service: bool,
    pub(super) steps: &'static [Step],
    pub(super) steps_after_restart: &'static [Step],
}

impl RouteCase {
    /// A case that expects the same responses after the restart.
    pub(super) fn new(name: &'static str, entries: Vec<Entry>, steps: &'static [Step]) -> Self {
        Self {
            name,
            entries,
            has_service: true,
            steps,
            steps_after_restart: steps,
        }
    }

    pub(super) fn after_restart(mut self, steps: &'static [Step]) -> Self {
        self.steps_after_restart = steps;
        self
    }

    pub(super) fn without_service(mut self) -> Self {
        self.has_service = false;
        self
    }
}

/// Responds with the request's headers, and with the number of requests for `/cache/…` so far.
/// Paths that end in `/hang` get no response.
fn upstream() -> TestUpstream {
    let cache_requests = AtomicU32::new(0);
    TestUpstream::with(move |req| {
        let count = cache_requests.fetch_add(req.path().starts_with("/cache/").into(), Relaxed);
        let usage = json!({"prompt_tokens": 7, "completion_tokens": 5});
        let headers = format!("{:?}", req.headers).replace('"', "");
        let body = json!({"count": count, "model": "m", "usage": usage, "headers": headers});
        let response = http::Response::builder()
            .header("content-type", "application/json")
            .body(body.to_string());
        async move {
            if req.path().ends_with("/hang") {
                std::future::pending::<()>().await;
            }
            response.unwrap()
        }
    })
}

fn builder(
    form: Form,
    cases: &[RouteCase],
    resources: &Value,
    storage: &Path,
    url: &str,
) -> Builder {
    let mut builder = DGate::builder();
    let mut routes = Vec::new();
    for case in cases {
        let path = format!("/{}/**", case.name);
        if let Form::Configured = form {
            let plugins = Vec::from_iter(case.entries.iter().map(|entry| &entry.configured));
            let mut route = json!({"name": case.name, "paths": [path], "plugins": plugins});
            if case.has_service {
                route["service"] = json!("up");
            }
            routes.push(route);
            continue;
        }
        let end = if case.has_service {
            Upstream::builder()
                .endpoint(url)
                .build()
                .unwrap()
                .pipeline()
        } else {
            Pipeline::handler(|_| ready(http::StatusCode::NOT_FOUND))
        };
        if let Form::Listed = form {
            let mut route = RouteMatch::path(path).name(case.name);
            for entry in &case.entries {
                route = route.plugin(entry.configured.clone());
            }
            builder = builder.route_matching(route, end);
            continue;
        }
        let layers = Vec::from_iter(case.entries.iter().map(|entry| (entry.layer)()));
        let stack = layers
            .iter()
            .rev()
            .fold(end, |inner, layer| layer.layer(inner));
        builder = builder.route(&path, stack);
    }
    let mut resources = resources.clone();
    resources["namespaces"] = json!([{"name": "default"}]);
    resources["services"] = json!([{"name": "up", "urls": [url]}]);
    resources["routes"] = routes.into();
    let config = json!({
        "version": 1,
        "proxy": {"listen": "127.0.0.1:0", "workers": 1},
        "storage": {"path": storage},
        "resources": resources,
    });
    builder
        .config_yaml(config.to_string(), &[])
        .admin(Admin::on("127.0.0.1:0"))
}

/// Returns a description of each step that fails.
async fn run_steps(gateway: &RunningGateway, steps: &[Step]) -> Vec<String> {
    let mut failures = Vec::new();
    for (request, expected) in steps {
        let (address, request) = match request.strip_prefix("ADMIN ") {
            Some(request) => (gateway.admin_address().unwrap(), request),
            None => (gateway.addresses()[0], *request),
        };
        let reply = send_lines(address, "Host: localhost\r\n", request).await;
        let raw = String::from_utf8_lossy(&reply.raw).to_lowercase();
        if !raw.contains(expected) {
            failures.push(format!("{request:?} lacks {expected:?}:\n{raw:.1500}"));
        }
    }
    failures
}

pub(super) async fn assert_cases(form: Form, cases: &[RouteCase], resources: &Value) {
    let storage = tempfile::tempdir().unwrap();
    let mut failures = Vec::new();
    for is_restarted in [false, true] {
        let upstream = upstream();
        let builder = builder(form, cases, resources, storage.path(), &upstream.url());
        let gateway = builder.start_embedded().await.unwrap();
        for case in cases {
            let steps = if is_restarted {
                case.steps_after_restart
            } else {
                case.steps
            };
            for failure in run_steps(&gateway, steps).await {
                failures.push(format!(
                    "{} (restarted: {is_restarted}): {failure}",
                    case.name
                ));
            }
        }
        gateway.shutdown().await.unwrap();
    }
    assert!(failures.is_empty(), "{form:?}\n{}", failures.join("\n\n"));
}
