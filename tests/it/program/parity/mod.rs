//! A route built from the public layers behaves like the same route in a configuration: both must
//! pass one table of cases for prefixes, retries, timeouts, circuit breakers and limits.
//! `plugins` and `modules` do the same for every native plugin and every `dgate/*` API.

mod forms;
mod modules;
mod plugins;

use dgate::layer::{
    BodyLimitLayer, CircuitBreakerLayer, MaxInflightLayer, RetryLayer, StripPrefixLayer,
    TimeoutLayer,
};
use dgate::{Body, DGate, Pipeline, Response, Upstream};
use dgate_tests::gateway::loaded;
use dgate_tests::upstream::{ClosedPort, TestUpstream};
use futures_util::stream::{StreamExt, once, pending};
use serde_json::{Value, from_value, json};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tower::ServiceExt;

const MAX_BODY: u64 = 16;

/// Stands for a request body without a declared length that never ends.
const ENDLESS: &str = "endless";
/// Stands for a request body without a declared length that exceeds [`MAX_BODY`].
const LARGE_CHUNKED: &str = "large, chunked";

struct Case {
    name: &'static str,
    /// The fields of the service. `down` in `urls` is a closed port, and `up` the upstream.
    service: Value,
    /// Method, path below `/api`, and body.
    requests: &'static [(&'static str, &'static str, &'static str)],
    /// The status of each response, with its error code or its `Location`.
    responses: &'static [&'static str],
    /// Each request at the upstream as `"{path} {body}"`. `None` if a timeout or a limit may end
    /// the requests before they arrive.
    upstream_requests: Option<&'static [&'static str]>,
}

fn cases() -> Vec<Case> {
    // A circuit breaker that opens after one failure.
    let breaker = |open_for: &str| json!({"scope": "service", "consecutive_failures": 1, "open_for": open_for, "max_open_for": "1h"});
    vec![
        Case {
            name: "the prefix is stripped",
            service: json!({}),
            requests: &[("GET", "/200?a=1", "")],
            responses: &["200"],
            upstream_requests: Some(&["/200?a=1 "]),
        },
        Case {
            name: "a redirect gets the prefix back",
            service: json!({}),
            requests: &[("GET", "/moved", "")],
            responses: &["302 http://gw.test/api/login"],
            upstream_requests: Some(&["/moved "]),
        },
        Case {
            name: "each attempt has the same path and body",
            service: json!({}),
            requests: &[("PUT", "/flaky", "text")],
            responses: &["200"],
            upstream_requests: Some(&["/flaky text"; 2]),
        },
        Case {
            name: "the last response of all attempts is passed on",
            service: json!({}),
            requests: &[("GET", "/503", "")],
            responses: &["503"],
            upstream_requests: Some(&["/503 "; 3]),
        },
        Case {
            name: "a POST is sent once",
            service: json!({}),
            requests: &[("POST", "/503", "text")],
            responses: &["503"],
            upstream_requests: Some(&["/503 text"]),
        },
        Case {
            name: "a body above the buffer is sent once",
            service: json!({"retry": {"max_body": "2B"}}),
            requests: &[("PUT", "/503", "text")],
            responses: &["503"],
            upstream_requests: Some(&["/503 text"]),
        },
        Case {
            name: "a POST reaches the endpoint that is up, and opens no circuit",
            service: json!({"urls": ["down", "up"], "circuit_breaker": breaker("1h")}),
            requests: &[("POST", "/200", "text"); 3],
            responses: &["200"; 3],
            upstream_requests: Some(&["/200 text"; 3]),
        },
        Case {
            name: "per_try_timeout works without another timeout",
            service: json!({"retry": {"per_try_timeout": "30ms"}}),
            requests: &[("GET", "/hangs", "")],
            responses: &["504 upstream_timeout"],
            upstream_requests: None,
        },
        Case {
            name: "the request timeout ends all attempts",
            service: json!({"timeouts": {"request": "30ms"}}),
            requests: &[("GET", "/hangs", "")],
            responses: &["504 upstream_timeout"],
            upstream_requests: None,
        },
        Case {
            name: "a stalled upload is the client's fault, and opens no circuit",
            service: json!({"timeouts": {"request": "2s"}, "circuit_breaker": breaker("1h")}),
            requests: &[("POST", "/200", ENDLESS); 2],
            responses: &["408 request_timeout"; 2],
            upstream_requests: None,
        },
        Case {
            name: "the breaker counts a request after its retries",
            service: json!({"circuit_breaker": breaker("1h")}),
            requests: &[
                ("GET", "/flaky", ""),
                ("GET", "/500", ""),
                ("GET", "/200", ""),
            ],
            responses: &["200", "500", "503 circuit_open"],
            upstream_requests: Some(&["/flaky ", "/flaky ", "/500 "]),
        },
        Case {
            name: "a probe is not retried",
            service: json!({"circuit_breaker": breaker("1ms")}),
            requests: &[("GET", "/503", ""); 2],
            responses: &["503"; 2],
            // The first request makes three attempts and opens the circuit. The probe makes one.
            upstream_requests: Some(&["/503 "; 4]),
        },
        Case {
            name: "a response holds its max_inflight slot until its body ends, and no longer",
            service: json!({"max_inflight": {"limit": 1}}),
            requests: &[
                ("GET", "/200", ""),
                ("GET", "/streams", ""),
                ("GET", "/200", ""),
            ],
            responses: &["200", "200", "503 overloaded"],
            upstream_requests: Some(&["/200 ", "/streams "]),
        },
        Case {
            name: "a large body is rejected, with or without a length",
            service: json!({}),
            requests: &[
                ("POST", "/200", "more than sixteen bytes"),
                ("POST", "/200", LARGE_CHUNKED),
            ],
            responses: &["413 body_too_large"; 2],
            upstream_requests: None,
        },
    ]
}

/// Responds with the status in the path. `/flaky` fails once, `/moved` redirects, `/hangs` never
/// responds, and `/streams` never ends its body.
fn upstream() -> TestUpstream {
    let flaky = AtomicUsize::new(0);
    TestUpstream::with(move |req| {
        let path = req.path().to_owned();
        let host = req.header("host").unwrap().to_owned();
        let status = match &path[1..] {
            "flaky" if flaky.fetch_add(1, Relaxed) == 0 => 503,
            "moved" => 302,
            other => other.parse().unwrap_or(200),
        };
        async move {
            let response = http::Response::builder().status(status);
            match &*path {
                "/hangs" => std::future::pending().await,
                "/moved" => response
                    .header("location", format!("http://{host}/login"))
                    .body(Body::empty()),
                "/streams" => response.body(body(ENDLESS)),
                _ => response.body(Body::empty()),
            }
            .unwrap()
        }
    })
}

/// The body that `text` stands for in [`Case::requests`].
fn body(text: &'static str) -> Body {
    let chunk = |text: &'static str| once(async move { Ok::<_, std::io::Error>(text) });
    match text {
        ENDLESS => Body::from_stream(chunk("a").chain(pending())),
        LARGE_CHUNKED => Body::from_stream(chunk("more than ").chain(chunk("sixteen bytes"))),
        text => Body::from(text),
    }
}

/// A gateway whose route to `service` comes from a configuration.
async fn configured(mut service: Value) -> DGate {
    service["name"] = "api".into();
    let route = json!({"name": "api", "paths": ["/api/**"], "service": "api", "strip_path": true, "max_body": format!("{MAX_BODY}B")});
    let bundle = json!({"services": [service], "routes": [route]});
    DGate::builder()
        .loaded(loaded(bundle, json!({})))
        .build()
        .await
        .unwrap()
}

/// A gateway with the same route as [`configured`], built from the public layers.
async fn from_public_layers(service: Value) -> DGate {
    let field = |name: &str| service.get(name).cloned();
    let mut stack = Pipeline::builder()
        .layer(BodyLimitLayer::new(MAX_BODY))
        .layer(StripPrefixLayer::new("/api"));
    if let Some(config) = field("circuit_breaker") {
        stack = stack.layer(CircuitBreakerLayer::new(from_value(config).unwrap()));
    }
    if let Some(config) = field("max_inflight") {
        stack = stack.layer(MaxInflightLayer::new(from_value(config).unwrap()));
    }
    if let Ok(limit) = from_value::<dgate::units::Duration>(service["timeouts"]["request"].clone())
    {
        stack = stack.layer(TimeoutLayer::after_upload(limit.get()));
    }
    let retry = RetryLayer::new(from_value(field("retry").unwrap_or(json!({}))).unwrap());
    // Only the `TimeoutLayer` above may limit the duration of a request.
    let mut upstream =
        Upstream::builder().timeouts(&from_value(json!({"request": "none"})).unwrap());
    for url in service["urls"].as_array().unwrap() {
        upstream = upstream.endpoint(url.as_str().unwrap());
    }
    let stack = stack.layer(retry).service(upstream.build().unwrap());
    DGate::builder()
        .route("/api/**", stack)
        .build()
        .await
        .unwrap()
}

/// Describes a response as in [`Case::responses`]. One that is neither a redirect nor an error is
/// also returned unread, so that it keeps its `max_inflight` slot.
async fn describe(response: Response) -> (String, Option<Response>) {
    let status = response.status().as_u16();
    if let Some(location) = response.headers().get("location") {
        return (format!("{status} {}", location.to_str().unwrap()), None);
    }
    // Only the gateway's own errors have a content type.
    if response.headers().get("content-type").is_none() {
        return (status.to_string(), Some(response));
    }
    let body = axum::body::to_bytes(response.into_body(), usize::MAX).await;
    let problem: Value = serde_json::from_slice(&body.unwrap()).unwrap();
    (
        format!("{status} {}", problem["code"].as_str().unwrap()),
        None,
    )
}

/// Runs every case against a gateway that `build` makes from the case's service.
async fn assert_all_cases(build: impl AsyncFn(Value) -> DGate) {
    for mut case in cases() {
        let up = upstream();
        let down = ClosedPort::new();

        // Fill in the service's URLs, and disable the request timeout unless the case sets one.
        let names: Vec<String> =
            from_value(case.service["urls"].take()).unwrap_or(vec!["up".to_owned()]);
        let url = |name: &String| {
            format!(
                "http://{}",
                if name == "up" { up.addr() } else { down.addr() }
            )
        };
        case.service["urls"] = names.iter().map(url).collect();
        if case.service.get("timeouts").is_none() {
            case.service["timeouts"] = json!({"request": "none"});
        }
        let gateway = build(case.service.take()).await;

        let mut unread = Vec::new();
        for ((method, path, text), expected) in case.requests.iter().zip(case.responses) {
            let mut request = super::request(method, &format!("/api{path}"), body(text));
            request
                .headers_mut()
                .insert("host", "gw.test".parse().unwrap());
            let Ok(response) = gateway.clone().oneshot(request).await;
            let (found, response) = describe(response).await;
            assert_eq!(found, *expected, "{}", case.name);
            unread.push(response);
            // Longer than the shortest `open_for`.
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert_upstream_requests(&case, &up);
    }
}

fn assert_upstream_requests(case: &Case, up: &TestUpstream) {
    let requests = up.requests();
    for request in &requests {
        assert_eq!(
            request.header("x-forwarded-prefix"),
            Some("/api"),
            "{}",
            case.name
        );
    }
    if let Some(expected) = case.upstream_requests {
        let arrived = requests
            .iter()
            .map(|req| format!("{} {}", req.path(), String::from_utf8_lossy(&req.body)));
        assert_eq!(arrived.collect::<Vec<_>>(), expected, "{}", case.name);
    }
}

#[tokio::test]
async fn configured_body_limit_applies_before_first_plugin() {
    // Responds with whether it could read the whole request body.
    struct BodyReader;
    #[dgate::plugin(crate = ::dgate)]
    impl dgate::Plugin for BodyReader {
        const NAME: &'static str = "reads";
        // Makes the plugin run before all others.
        const EXCLUSIVE: bool = true;
        type Config = ();
        fn new((): (), _: &dgate::Setup) -> Result<Self, dgate::BoxError> {
            Ok(Self)
        }
        async fn request_modifier(
            &self,
            _: &dgate::Exchange,
            req: dgate::Request,
        ) -> dgate::Flow<dgate::Request> {
            let read = axum::body::to_bytes(req.into_body(), usize::MAX).await;
            Err(dgate::Interrupt::reply(read.is_ok().to_string()))
        }
    }
    let route = json!({"name": "r", "paths": ["/"], "max_body": "16B", "plugins": [{"name": "reads"}, {"name": "mock"}]});
    for (text, is_read) in [
        ("text", "true"),
        (LARGE_CHUNKED, "false"),
        ("more than sixteen bytes", "false"),
    ] {
        let builder = DGate::builder()
            .plugin::<BodyReader>()
            .loaded(loaded(json!({"routes": [route]}), json!({})));
        assert_eq!(
            super::build_and_call(builder, super::request("POST", "/", body(text)))
                .await
                .body(),
            is_read,
            "{text}"
        );
    }
}

#[tokio::test]
async fn configured_route_passes_all_cases() {
    assert_all_cases(configured).await;
}

#[tokio::test]
async fn route_from_public_layers_passes_all_cases() {
    assert_all_cases(from_public_layers).await;
}
