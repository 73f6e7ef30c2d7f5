//! Tests of how `traffic-split` chooses a service by weights, rules and sticky keys.
//!
//! The route's own service is `svc`, and the alternative is `next`.

use super::header_driven_upstream;
use dgate_tests::fixtures::proxy_with_plugins;
use dgate_tests::gateway::TestGateway;
use dgate_tests::tables::{assert_diagnostics, assert_responses, send};
use dgate_tests::upstream::{ClosedPort, TestUpstream};
use serde_json::{Value, json};

/// A route with this `traffic-split` config. `upstreams` serve `svc` and `next`, in that order.
fn split_bundle(upstreams: &[TestUpstream; 2], config: Value) -> Value {
    let mut bundle = proxy_with_plugins(
        upstreams[0].url(),
        json!([{"name": "traffic-split", "config": config}]),
    );
    bundle["services"]
        .as_array_mut()
        .unwrap()
        .push(json!({"name": "next", "urls": [upstreams[1].url()]}));
    bundle
}

/// One rule with these weights for `svc` and `next`, sticky by `X-User`.
fn weights(svc: u32, next: u32) -> Value {
    json!({"rules": [{"backends": [{"service": "svc", "weight": svc}, {"service": "next", "weight": next}]}], "sticky": {"by": "header:x-user"}})
}

/// Sends the request, and returns whether it reached the upstream of `next`.
async fn goes_to_next(gateway: &TestGateway, next: &TestUpstream, request: &str) -> bool {
    let before = next.requests().len();
    assert_eq!(send(gateway, request).await.status, 200);
    next.requests().len() > before
}

#[tokio::test]
async fn moves_clients_only_towards_growing_weight() {
    let upstreams = [header_driven_upstream(), header_driven_upstream()];
    let gateway = TestGateway::start(json!({}));
    let mut previous_users = Vec::new();
    // `expected` is the range for how many of the 200 users reach `next`.
    for (svc_weight, next_weight, expected) in [
        (100, 0, 0..1),
        (80, 20, 25..56),
        (60, 60, 80..121),
        // The sum of the weights must not overflow.
        (u32::MAX, u32::MAX, 80..121),
        (0, 1, 200..201),
    ] {
        gateway
            .apply(split_bundle(&upstreams, weights(svc_weight, next_weight)))
            .await;
        let mut users = Vec::new();
        for user in 0..200 {
            if goes_to_next(&gateway, &upstreams[1], &format!("GET /\nX-User: {user}")).await {
                users.push(user);
            }
        }
        assert!(
            expected.contains(&users.len()),
            "{svc_weight}:{next_weight} {users:?}"
        );
        let none_moved_back = previous_users.iter().all(|user| users.contains(user));
        assert!(none_moved_back, "{svc_weight}:{next_weight} {users:?}");
        previous_users = users;
    }
}

#[tokio::test]
async fn keeps_client_on_service_by_cookie() {
    let upstreams = [header_driven_upstream(), header_driven_upstream()];
    let mut config = weights(1, 1);
    config["sticky"]["by"] = "cookie:id".into();
    let gateway = TestGateway::start(split_bundle(&upstreams, config));
    for user in 0..20 {
        let goes_to_next_with = async |other_id| {
            goes_to_next(
                &gateway,
                &upstreams[1],
                &format!("GET /\nCookie: other_id={other_id}; id={user}"),
            )
            .await
        };
        // Only the cookie `id` decides, so another cookie does not change the service.
        assert_eq!(goes_to_next_with(1).await, goes_to_next_with(2).await);
    }

    // Both services were used, so the choice is not simply constant.
    assert!(
        upstreams
            .iter()
            .all(|upstream| !upstream.requests().is_empty())
    );
}

#[tokio::test]
async fn applies_first_matching_rule() {
    let upstreams = [header_driven_upstream(), header_driven_upstream()];
    let rule = |conditions, service: &str| json!({"match": conditions, "backends": [{"service": service}]});
    let rules = [
        // `//` is an empty regular expression, which matches any value.
        rule(json!({"query": {"old": "//"}}), "svc"),
        rule(json!({"headers": {"X-Beta": "/^(1|yes)$/"}}), "next"),
    ];
    let mut bundle = split_bundle(&upstreams, json!({"rules": rules}));
    bundle["routes"]
        .as_array_mut()
        .unwrap()
        .push(json!({"name": "plain", "paths": ["/plain"], "service": "svc"}));
    let gateway = TestGateway::start(bundle);
    for (request, is_next) in [
        ("GET /\nX-Beta: yes", true),
        ("GET /", false),
        ("GET /?old\nX-Beta: 1", false),
        // This route has the same service, but no plugin.
        ("GET /plain\nX-Beta: 1", false),
    ]
    .repeat(2)
    {
        assert_eq!(
            goes_to_next(&gateway, &upstreams[1], request).await,
            is_next,
            "{request}"
        );
    }
}

#[tokio::test]
async fn applies_first_of_many_matching_rules() {
    let upstreams = [header_driven_upstream(), header_driven_upstream()];
    let rule = |number: usize| {
        let (field, service) = [("headers", "next"), ("query", "svc")][number % 2];
        json!({"match": {field: {"tenant": format!("t{number}")}}, "backends": [{"service": service}]})
    };
    let rules: Vec<_> = (0..40).map(rule).collect();
    let gateway = TestGateway::start(split_bundle(&upstreams, json!({"rules": rules})));
    for (request, is_next) in [
        ("GET /\nTenant: t38", true),
        ("GET /\nTenant: t39", false),
        ("GET /?tenant=t39\nTenant: t38", true),
        ("GET /?tenant=t37\nTenant: t38", false),
    ] {
        assert_eq!(
            goes_to_next(&gateway, &upstreams[1], request).await,
            is_next,
            "{request}"
        );
    }
}

#[tokio::test]
async fn uses_settings_of_chosen_service() {
    let upstreams = [header_driven_upstream(), header_driven_upstream()];
    let closed = ClosedPort::new();
    let mut bundle = split_bundle(&upstreams, weights(0, 1));
    // Only `next` has a base path and `preserve_host`, and `svc` is unreachable.
    let closed_url = format!("http://{}", closed.addr());
    bundle["services"] = json!([{"name": "svc", "urls": [closed_url]}, {"name": "next", "urls": [upstreams[1].url() + "/v2"], "preserve_host": true}]);
    bundle["routes"][0]["paths"] = json!(["/api/**"]);
    bundle["routes"][0]["strip_path"] = true.into();
    assert_eq!(
        send(&TestGateway::start(bundle), "GET /api/a").await.status,
        200
    );
    let forwarded = upstreams[1].requests().pop().unwrap();
    assert_eq!(
        (forwarded.path(), forwarded.header("host")),
        ("/v2/a", Some("a.test"))
    );
}

#[tokio::test]
async fn separates_services_in_outer_cache() {
    let upstreams = [TestUpstream::named("old"), TestUpstream::named("new")];
    let mut bundle = split_bundle(&upstreams, weights(1, 1));
    let config = json!({"ttl": "1h", "ignore_headers": ["x-user"]});
    bundle["namespaces"][0]["plugins"] = json!([{"name": "cache", "config": config}]);
    let gateway = TestGateway::start(bundle);
    for user in 0..20 {
        send(&gateway, &format!("GET /\nX-User: {user}")).await;
    }

    // Each service was asked once, so each has its own stored response.
    assert_eq!(
        upstreams
            .each_ref()
            .map(|upstream| upstream.requests().len()),
        [1, 1]
    );
}

#[tokio::test]
async fn status_backend_responds_after_authentication_and_bypasses_cache() {
    let upstream = header_driven_upstream();
    let backends = json!([{"service": "svc", "weight": 0}, {"status": 500, "weight": 1}]);
    let plugins = json!([
        {"name": "cache"},
        {"name": "traffic-split", "config": {"rules": [{"match": {"headers": {"x-beta": "1"}}, "backends": backends}]}},
        {"name": "key-auth"},
    ]);
    let mut bundle = proxy_with_plugins(upstream.url(), plugins);
    bundle["consumers"] = json!([{"name": "ann", "credentials": [{"key": "k1"}]}]);
    let gateway = TestGateway::start(bundle);
    let cacheable_request = "GET /\nApikey: k1\nSay-Cache-Control: public, max-age=600";
    let rows = json!([
        [cacheable_request, 200, {"body": "1"}],
        // The rule's status is returned instead of the cached response, but only with a key.
        [format!("{cacheable_request}\nX-Beta: 1"), 500, {"code": "no_endpoint"}],
        ["GET /\nX-Beta: 1", 401],
        // The body is the number of the upstream request, so the first response is still cached.
        [cacheable_request, 200, {"body": "1"}],
    ]);
    assert_responses(&gateway, rows).await;
}

#[tokio::test]
async fn validates_settings() {
    // Each row has the settings, the error's pointer or `null` for a warning, and part of the text.
    let valid_backends = json!([{"service": "svc"}]);
    assert_diagnostics("traffic-split", json!([
        [{"rules": [{"backends": [{"service": "none"}]}]}, "/rules/0/backends/0/service", "does not exist"],
        [{"rules": [{"backends": [{"service": "svc", "weight": 0}]}]}, "/rules/0/backends", "above 0"],
        [{"rules": [{"backends": valid_backends, "match": {"headers": {"a": "/(/"}}}]}, "/rules/0/match", "headers.a: column 2"],
        [{"rules": [{"backends": [{"weight": 1}]}]}, "/rules/0/backends/0", "either `service` or `status`"],
        [{"rules": [{"backends": [{"service": "svc", "status": 500}]}]}, "/rules/0/backends/0", "either `service` or `status`"],
        [{"rules": [{"backends": [{"status": 302}]}]}, "/rules/0/backends/0/status", "400"],
        [{"rules": [{"backends": valid_backends}], "sticky": {"by": "route"}}, "/sticky/by", "client_ip"],
        [{"rules": [{"backends": valid_backends}, {"backends": valid_backends}]}, null, "never applies"],
    ])).await;
}
