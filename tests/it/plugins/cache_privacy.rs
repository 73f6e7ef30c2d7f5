//! A private response never reaches another client.

use super::{Site, header_driven_upstream};
use crate::tables::assert_responses;
use dgate_tests::fixtures::proxy_with_plugins;
use dgate_tests::gateway::TestGateway;
use dgate_tests::upstream::TestUpstream;
use serde_json::json;

const FRESH: &str = "Say-Cache-Control: max-age=600";

#[tokio::test]
async fn cookies_and_credentials_keep_responses_apart() {
    let site = Site::with(json!([{"name": "cache", "config": {"ttl": "1h"}}]));
    site.assert_responses(json!([
        [format!("GET /a\n{FRESH}\nSay-Set-Cookie: id=1"), 200],
        ["GET /a", 200, {"body": "2", "set-cookie": null}],
        [format!("GET /b\n{FRESH}\nAuthorization: Bearer ann"), 200],
        [format!("GET /b\n{FRESH}"), 200, {"body": "4"}],
        ["GET /b\nAuthorization: Bearer ann", 200, {"body": "5"}],
        ["GET /b\nCookie: theme=dark", 200, {"body": "4"}],
        ["GET /c\nCookie: id=ann", 200],
        ["GET /c", 200, {"body": "7"}],
        ["GET /c\nCookie: id=ann", 200, {"body": "8"}],
        ["GET /d\nAuthorization: Bearer ann\nSay-Cache-Control: public, max-age=600", 200],
        ["GET /d\nAuthorization: Bearer bob", 200, {"body": "9"}],
        [format!("GET /e\n{FRESH}\n\nsearch=ann"), 200, {"cache-status": "dgate; fwd=bypass"}],
        ["GET /e", 200, {"body": "11"}],
    ]))
    .await;
}

#[tokio::test]
async fn the_cookie_of_a_304_reaches_only_its_client() {
    let site = Site::with(json!(["cache"]));
    site.assert_responses(json!([
        ["GET /\nSay-Cache-Control: no-cache\nSay-ETag: \"1\"", 200],
        [format!("GET /\nStatus: 304\n{FRESH}\nSay-Set-Cookie: id=ann"), 200, {"body": "1", "set-cookie": "id=ann"}],
        ["GET /", 200, {"body": "3", "set-cookie": null}],
    ])).await;
}

#[tokio::test]
async fn named_cookies_and_headers_go_past_the_cache() {
    let bypass = json!({"cookies": ["session", "wordpress_logged_in_*"], "headers": ["x-preview"]});
    let site = Site::with(json!([{"name": "cache", "config": {"ttl": "1h", "bypass": bypass}}]));
    site.assert_responses(json!([
        ["GET /\nCookie: _ga=1", 200],
        ["GET /\nCookie: _ga=1; session=ann", 200, {"body": "2"}],
        ["GET /\nCookie: wordpress_logged_in_7f=ann", 200, {"body": "3"}],
        ["GET /\nX-Preview: 1", 200, {"body": "4"}],
        ["GET /\nCookie: no_session=1", 200, {"body": "1"}],
    ]))
    .await;
}

#[tokio::test]
async fn authentication_applies_wherever_it_is_listed() {
    let upstream = header_driven_upstream();
    let mut bundle = proxy_with_plugins(upstream.url(), json!(["cache", "key-auth"]));
    let consumer = |name: &str| json!({"name": name, "credentials": [{"key": format!("the-long-key-of-{name}")}]});
    bundle["consumers"] = json!([consumer("ann"), consumer("bob")]);
    let ann = "apikey: the-long-key-of-ann";
    let bob = "apikey: the-long-key-of-bob";
    let public = "Say-Cache-Control: public, max-age=600";
    assert_responses(
        &TestGateway::start(bundle),
        json!([
            [format!("GET /a\n{ann}\n{FRESH}"), 200],
            [format!("GET /a\n{bob}"), 200, {"body": "2"}],
            [format!("GET /b\n{ann}\n{public}"), 200],
            [format!("GET /b\n{bob}"), 200, {"body": "3"}],
            ["GET /b", 401],
            [format!("GET /c\n{ann}\n{public}\nSay-Vary: apikey"), 200],
            [format!("GET /c\n{bob}"), 200, {"body": "5"}],
            [format!("GET /c\n{ann}"), 200, {"body": "4"}],
        ]),
    )
    .await;
}

#[tokio::test]
async fn a_request_that_an_authentication_service_has_seen_is_personal() {
    let service = TestUpstream::echo();
    let site = Site::with(
        json!(["cache", {"name": "forward-auth", "config": {"address": service.url(), "timeout": "30s"}}]),
    );
    site.assert_responses(json!([[format!("GET /\n{FRESH}"), 200], ["GET /", 200, {"body": "2"}]]))
        .await;
}

#[tokio::test]
async fn a_changed_route_and_other_routes_share_no_responses() {
    let site = Site::with(json!(["cache"]));
    let other = header_driven_upstream();
    let beta = json!({"paths": ["/**"], "headers": {"x-beta": "1"}, "service": "svc"});
    site.assert_responses(json!([[format!("GET /\n{FRESH}"), 200]]))
        .await;
    assert_eq!(
        site.gateway
            .admin("PUT", "/api/v1/route/default/beta", Some(beta))
            .await
            .status,
        201
    );
    site.assert_responses(json!([
        [format!("GET /\nX-Beta: 1\n{FRESH}"), 200, {"body": "2", "cache-control": "max-age=600", "cache-status": null}],
        ["GET /", 200, {"cache-status": "dgate; hit"}],
    ])).await;
    site.gateway
        .admin(
            "PATCH",
            "/api/v1/service/default/svc",
            Some(json!({"urls": [other.url()]})),
        )
        .await;
    site.assert_responses(json!([["GET /", 200, {"cache-status": "dgate; fwd=miss"}]]))
        .await;
}

#[tokio::test]
async fn the_candidate_of_a_rollout_has_its_own_responses() {
    let site = Site::with(json!([{"name": "cache", "config": {"ttl": "1h"}}]));
    let other = TestUpstream::named("next");
    site.assert_responses(json!([["GET /", 200]])).await;
    let change = json!({"services": [{"name": "svc", "urls": [other.url()]}]});
    let rollout = json!({"changes": change, "steps": ["50%"], "interval": "1h", "sticky": "none"});
    let reply = site
        .gateway
        .admin("POST", "/api/v1/rollout", Some(rollout))
        .await;
    assert_eq!(reply.status, 201, "{}", reply.text());
    let mut bodies = std::collections::BTreeSet::new();
    for _ in 0..60 {
        bodies.insert(crate::tables::send(&site.gateway, "GET /").await.body);
    }
    assert_eq!((bodies.len(), other.requests().len()), (2, 1));
}

#[tokio::test]
async fn renamed_credentials_still_count() {
    let rename = json!({"name": "request-transform", "config": {"rename": {"headers": {"authorization": "x-token", "cookie": "x-cookie"}}}});
    Site::with(json!([rename, {"name": "cache", "config": {"ttl": "1h"}}]))
        .assert_responses(json!([
            ["GET /\nAuthorization: Bearer ann", 200],
            ["GET /\nCookie: id=ann", 200, {"body": "2"}],
            ["GET /", 200, {"body": "3"}],
        ]))
        .await;
}

#[tokio::test]
async fn a_page_for_cookies_is_not_confirmed_for_others() {
    Site::with(json!(["cache"])).assert_responses(json!([
        ["GET /\nCookie: id=ann\nSay-Cache-Control: no-cache, must-revalidate\nSay-Last-Modified: Sun, 06 Nov 1994 08:49:37 GMT", 200],
        ["GET /\nCookie: id=bob", 200, {"cache-status": "dgate; fwd=miss"}],
    ])).await;
}

#[tokio::test]
async fn a_hook_that_chooses_the_upstream_needs_vary_headers() {
    for (config, requests) in [
        (json!({"ttl": "1h"}), 3),
        (json!({"ttl": "1h", "vary_headers": ["x-tenant"]}), 2),
    ] {
        let upstream = header_driven_upstream();
        let mut bundle =
            proxy_with_plugins(upstream.url(), json!([{"name": "cache", "config": config}]));
        bundle["modules"] =
            json!([{"name": "pick", "source": "export function fetchUpstream() {}"}]);
        bundle["routes"][0]["modules"] = json!(["pick"]);
        assert_responses(
            &TestGateway::start(bundle),
            json!([
                ["GET /\nX-Tenant: a", 200],
                ["GET /\nX-Tenant: b", 200],
                ["GET /\nX-Tenant: a", 200]
            ]),
        )
        .await;
        assert_eq!(upstream.requests().len(), requests);
    }
}
