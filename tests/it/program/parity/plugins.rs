//! Every native plugin gives the same responses as a layer and on a configured route.

use super::forms::{Entry, Form, RouteCase, assert_cases};
use dgate::{PipelineLayer, Plugin, plugin};
use dgate_plugin_acl::Acl;
use dgate_plugin_basic_auth::BasicAuth;
use dgate_plugin_body_validation::BodyValidation;
use dgate_plugin_cache::Cache;
use dgate_plugin_compress::CompressLayer;
use dgate_plugin_concurrency_limit::ConcurrencyLimitLayer;
use dgate_plugin_cors::CorsLayer;
use dgate_plugin_csrf::Csrf;
use dgate_plugin_error_pages::ErrorPagesLayer;
use dgate_plugin_fault_injection::FaultInjection;
use dgate_plugin_files::Files;
use dgate_plugin_forward_auth::ForwardAuth;
use dgate_plugin_hmac_auth::HmacAuth;
use dgate_plugin_ip_restriction::IpRestriction;
use dgate_plugin_jwt::Jwt;
use dgate_plugin_key_auth::KeyAuth;
use dgate_plugin_mirror::Mirror;
use dgate_plugin_mock::Mock;
use dgate_plugin_oidc::Oidc;
use dgate_plugin_openapi::OpenApi;
use dgate_plugin_rate_limit::RateLimitLayer;
use dgate_plugin_redirect::Redirect;
use dgate_plugin_request_id::RequestId;
use dgate_plugin_request_size_limit::RequestSizeLimit;
use dgate_plugin_request_timeout::RequestTimeoutLayer;
use dgate_plugin_request_transform::RequestTransform;
use dgate_plugin_response_transform::ResponseTransform;
use dgate_plugin_token_usage::TokenUsage;
use dgate_plugin_traffic_split::TrafficSplit;
use dgate_tests::upstream::TestUpstream;
use serde_json::{Value, from_value, json};
use std::collections::BTreeSet;
use std::future::ready;
use tempfile::TempDir;

pub(super) fn entry<P: Plugin>(config: Value) -> Entry {
    Entry {
        configured: json!({"name": P::NAME, "config": config}),
        layer: Box::new(move || {
            let layer = plugin::new::<P>(from_value(config.clone()).unwrap());
            PipelineLayer::new(layer.unwrap())
        }),
    }
}

/// The files and servers that the plugins use.
struct Fixtures {
    site: TempDir,
    /// An OpenID provider, which is also an authorization service that rejects everybody.
    provider: TestUpstream,
}

impl Fixtures {
    fn new() -> Self {
        let site = tempfile::tempdir().unwrap();
        std::fs::write(site.path().join("index.html"), "the application").unwrap();
        let provider = TestUpstream::with(|req| {
            let issuer = format!("http://{}", req.header("host").unwrap());
            let metadata = json!({
                "issuer": issuer,
                "authorization_endpoint": format!("{issuer}/authorize"),
                "token_endpoint": format!("{issuer}/token"),
                "jwks_uri": format!("{issuer}/keys"),
                "keys": [],
            });
            let status = if req.path() == "/check" { 403 } else { 200 };
            let response = http::Response::builder().status(status);
            ready(response.body(metadata.to_string()).unwrap())
        });
        Self { site, provider }
    }
}

#[rustfmt::skip]
fn cases(fixtures: &Fixtures) -> Vec<RouteCase> {
    let provider = fixtures.provider.url();
    let zone = || entry::<RateLimitLayer>(json!({"limit": 1, "window": "1h", "by": "global", "zone": "z"}));
    let slots = || entry::<ConcurrencyLimitLayer>(json!({"max_inflight": 1, "queue": 0, "zone": "z"}));
    let quota = |zone: &str, limit: u32| entry::<RateLimitLayer>(json!({"limit": limit, "period": "month", "by": "global", "zone": zone}));
    let document = json!({
        "openapi": "3.1.0",
        "info": {"title": "pets", "version": "1"},
        "paths": {"/openapi/pets": {"get": {
            "parameters": [{"name": "age", "in": "query", "schema": {"type": "integer"}}],
            "responses": {"200": {"description": "pets"}},
        }}},
    });
    vec![
        RouteCase::new("acl", vec![entry::<Acl>(json!({"allow": ["staff"]}))], &[("GET /acl/a", "http/1.1 403")]),
        RouteCase::new("basic-auth", vec![entry::<BasicAuth>(json!({"realm": "shop"}))], &[
            ("GET /basic-auth/a", "basic realm=\"shop\""),
            ("GET /basic-auth/a\nAuthorization: Basic YW5uOm9ubHktZm9yLXRlc3Rz", "x-consumer-username: ann"),
        ]),
        RouteCase::new("body-validation", vec![entry::<BodyValidation>(json!({"body_schema": {"required": ["item"]}}))], &[
            ("POST /body-validation/a\nContent-Type: application/json\n\n{\"item\":1}", "http/1.1 200"),
            ("POST /body-validation/a\nContent-Type: application/json\n\n{}", "http/1.1 422"),
        ]),
        RouteCase::new("cache", vec![entry::<Cache>(json!({"ttl": "1h"}))], &[
            ("GET /cache/a", "\"count\":0"),
            ("GET /cache/a", "\"count\":0"),
            ("ADMIN DELETE /api/v1/cache/default", "http/1.1 20"),
            ("GET /cache/a", "\"count\":1"),
            ("ADMIN GET /metrics", "dgate_cache_requests_total{namespace=\"default\",place=\"route/"),
        ]),
        RouteCase::new("compress", vec![entry::<CompressLayer>(json!({"min_bytes": 1}))], &[("GET /compress/a\nAccept-Encoding: gzip", "content-encoding: gzip")]),
        // The request occupies the zone's only slot in the first entry.
        RouteCase::new("concurrency-limit", vec![slots(), slots()], &[("GET /concurrency-limit/a", "http/1.1 503")]),
        RouteCase::new("cors", vec![entry::<CorsLayer>(json!({"allow_origins": ["https://a.test"]}))], &[
            ("GET /cors/a\nOrigin: https://a.test", "access-control-allow-origin: https://a.test"),
        ]),
        RouteCase::new("csrf", vec![entry::<Csrf>(json!({}))], &[("POST /csrf/a\nSec-Fetch-Site: cross-site\n\nx", "http/1.1 403")]),
        RouteCase::new("error-pages", vec![entry::<ErrorPagesLayer>(json!({"pages": {"401": {"body": "who are you"}}})), entry::<KeyAuth>(json!({}))], &[
            ("GET /error-pages/a\nAccept: text/html", "who are you"),
        ]),
        RouteCase::new("fault-injection", vec![entry::<FaultInjection>(json!({"abort": {"status": 503}}))], &[("GET /fault-injection/a", "http/1.1 503")]),
        RouteCase::new("files", vec![entry::<Files>(json!({"root": fixtures.site.path(), "fallback": "/index.html"}))], &[
            ("GET /files/orders/7", "the application"),
            ("GET /files/missing.js", "http/1.1 404"),
        ]).without_service(),
        RouteCase::new("forward-auth", vec![entry::<ForwardAuth>(json!({"address": format!("{provider}/check")}))], &[("GET /forward-auth/a", "http/1.1 403")]),
        RouteCase::new("hmac-auth", vec![entry::<HmacAuth>(json!({"max_age": "876000h"}))], &[
            ("GET /hmac-auth/a", "http/1.1 401"),
            ("GET /hmac-auth/a\nSignature-Input: sig=(\"@method\" \"@authority\" \"@path\");created=1700000000;keyid=\"ann-hmac\"\nSignature: sig=:f2Zi/OOyutw/y0yF/elpYkyZw/kOclUQ30kRtDrSluM=:", "x-consumer-username: ann"),
        ]),
        RouteCase::new("ip-restriction", vec![entry::<IpRestriction>(json!({"allow": ["10.0.0.0/8"]}))], &[("GET /ip-restriction/a", "http/1.1 403")]),
        RouteCase::new("jwt", vec![entry::<Jwt>(json!({"jwks_uri": format!("{provider}/keys"), "issuer": provider, "audiences": ["api"]}))], &[
            ("GET /jwt/a", "www-authenticate: bearer"),
        ]),
        // The token has the claims `{"iss": "ann-key", "exp": 4102444800}`.
        RouteCase::new("own-jwt", vec![entry::<Jwt>(json!({}))], &[
            ("GET /own-jwt/a\nAuthorization: Bearer eyJhbGciOiJIUzI1NiJ9.eyJpc3MiOiJhbm4ta2V5IiwiZXhwIjo0MTAyNDQ0ODAwfQ.-oRcDPhSjcasD1HzKqXlCYNbPmpQlOP7KcIVvviiqGE", "x-consumer-username: ann"),
        ]),
        RouteCase::new("key-auth", vec![entry::<KeyAuth>(json!({}))], &[
            ("GET /key-auth/a", "http/1.1 401"),
            ("GET /key-auth/a\napikey: the-key-of-ann-0123456789", "x-consumer-username: ann"),
        ]),
        RouteCase::new("staff", vec![entry::<KeyAuth>(json!({})), entry::<Acl>(json!({"allow": ["staff"]}))], &[
            ("GET /staff/a\napikey: the-key-of-ann-0123456789", "http/1.1 200"),
        ]),
        RouteCase::new("mock", vec![entry::<Mock>(json!({"status": 201, "body": "made"}))], &[("GET /mock/a", "http/1.1 201")]),
        RouteCase::new("oidc", vec![entry::<Oidc>(json!({"issuer": provider, "client_id": "shop", "client_secret": "not-a-real-secret"}))], &[
            ("GET /oidc/a\nAccept: text/html", "/authorize?"),
        ]),
        RouteCase::new("openapi", vec![entry::<OpenApi>(json!({"document": document}))], &[
            ("GET /openapi/pets?age=3", "http/1.1 200"),
            ("GET /openapi/pets?age=old", "http/1.1 400"),
            ("ADMIN GET /metrics", "dgate_openapi_violations_total{"),
        ]),
        RouteCase::new("quota", vec![quota("quota", 2)], &[("GET /quota/a", "http/1.1 200"), ("ADMIN GET /api/v1/budgets", "quota")])
            .after_restart(&[("GET /quota/a", "http/1.1 200"), ("GET /quota/a", "http/1.1 429")]),
        // The quota of another zone has its own account.
        RouteCase::new("other", vec![quota("other", 1)], &[("GET /other/a", "http/1.1 200")]).after_restart(&[("GET /other/a", "http/1.1 429")]),
        RouteCase::new("zone-a", vec![zone()], &[("GET /zone-a/a", "http/1.1 200")]),
        RouteCase::new("zone-b", vec![zone()], &[("GET /zone-b/a", "http/1.1 429")]),
        RouteCase::new("redirect", vec![entry::<Redirect>(json!({"location": "https://b.test/"}))], &[("GET /redirect/a", "location: https://b.test/")]),
        RouteCase::new("request-id", vec![entry::<RequestId>(json!({"header_name": "X-Trace"}))], &[("GET /request-id/a", "x-trace: ")]),
        RouteCase::new("request-size-limit", vec![entry::<RequestSizeLimit>(json!({"max_body_bytes": 2}))], &[("POST /request-size-limit/a\n\nlong", "http/1.1 413")]),
        RouteCase::new("request-timeout", vec![entry::<RequestTimeoutLayer>(json!({"timeout": "20ms"}))], &[("GET /request-timeout/hang", "http/1.1 504")]),
        RouteCase::new("request-transform", vec![entry::<RequestTransform>(json!({"set": {"headers": {"X-Plan": "gold"}}}))], &[("GET /request-transform/a", "x-plan: gold")]),
        RouteCase::new("response-transform", vec![entry::<ResponseTransform>(json!({"set": {"headers": {"X-Edge": "a"}}}))], &[("GET /response-transform/a", "x-edge: a")]),
        RouteCase::new("token-usage", vec![entry::<RateLimitLayer>(json!({"limit": 10, "count": "tokens", "period": "month", "by": "global", "zone": "tokens"})), entry::<TokenUsage>(json!({}))], &[
            ("POST /token-usage/v1/chat/completions\nContent-Type: application/json\n\n{\"model\":\"m\"}", "http/1.1 200"),
        ]).after_restart(&[
            ("POST /token-usage/v1/chat/completions\nContent-Type: application/json\n\n{\"model\":\"m\"}", "http/1.1 429"),
        ]),
    ]
}

fn resources() -> Value {
    let credentials = json!([
        {"key": "the-key-of-ann-0123456789"},
        {"basic": {"username": "ann", "password": "only-for-tests"}},
        {"hmac": {"id": "ann-hmac", "secret": "a-secret-of-32-bytes-or-more-for-hmac"}},
        {"jwt": {"key": "ann-key", "algorithm": "HS256", "secret": "a-secret-of-32-bytes-or-more-for-ann"}},
    ]);
    json!({"consumers": [{"name": "ann", "groups": ["staff"], "credentials": credentials}]})
}

/// Asserts that a plugin cannot be a layer because it needs a configured service. Returns its name.
fn assert_needs_service<P: Plugin>(config: Value) -> &'static str {
    let error = plugin::new::<P>(from_value(config).unwrap()).unwrap_err();
    assert!(
        error.to_string().contains("needs the service `up`"),
        "{error}"
    );
    P::NAME
}

#[tokio::test]
async fn every_native_plugin_has_a_case() {
    let cases = cases(&Fixtures::new());
    let entries = cases.iter().flat_map(|case| &case.entries);
    let mut covered: BTreeSet<_> = entries
        .map(|entry| entry.configured["name"].as_str().unwrap())
        .collect();
    covered.insert(assert_needs_service::<Mirror>(json!({"service": "up"})));
    let split = json!({"rules": [{"backends": [{"service": "up", "weight": 1}]}]});
    covered.insert(assert_needs_service::<TrafficSplit>(split));

    assert_eq!(covered, dgate_plugin_list::built_in().names().collect());
}

#[tokio::test]
async fn configured_plugins_pass_all_cases() {
    let fixtures = Fixtures::new();
    assert_cases(Form::Configured, &cases(&fixtures), &resources()).await;
}

#[tokio::test]
async fn plugins_listed_in_code_pass_all_cases() {
    let fixtures = Fixtures::new();
    let mut cases = cases(&fixtures);
    // The route's stack is its service, whose 404 gets no fallback page.
    cases.retain(|case| case.has_service);
    assert_cases(Form::Listed, &cases, &resources()).await;
}

#[tokio::test]
async fn plugins_as_layers_pass_all_cases() {
    let fixtures = Fixtures::new();
    assert_cases(Form::Layers, &cases(&fixtures), &resources()).await;
}
