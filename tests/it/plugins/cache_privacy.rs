//! Tests that the cache never sends a private response to another client.
//!
//! A body is the number of the upstream request, so a repeated number is a hit.
//!
//! Requests control the upstream: the request header `Say-X` sets the response header `X`, and
//! `Status` sets the status.

use super::{Site, header_driven_upstream};
use dgate_tests::fixtures::proxy_with_plugins;
use dgate_tests::gateway::TestGateway;
use dgate_tests::tables::{assert_responses, send};
use dgate_tests::upstream::TestUpstream;
use serde_json::json;

/// A request header that makes the response cacheable, but not `public`.
const FRESH: &str = "Say-Cache-Control: max-age=600";

fn site_with_ttl() -> Site {
    Site::with(json!([{"name": "cache", "config": {"ttl": "1h"}}]))
}

#[tokio::test]
async fn stores_no_response_that_sets_cookie() {
    let rows = json!([
        [format!("GET /\n{FRESH}\nSay-Set-Cookie: id=1"), 200],
        ["GET /", 200, {"body": "2", "set-cookie": null}],
    ]);
    site_with_ttl().assert_responses(rows).await;
}

#[tokio::test]
async fn request_with_authorization_neither_stores_nor_uses_response_with_only_max_age() {
    let rows = json!([
        [format!("GET /\n{FRESH}\nAuthorization: Bearer ann"), 200, {"body": "1"}],
        [format!("GET /\n{FRESH}"), 200, {"body": "2"}],
        [format!("GET /\n{FRESH}\nAuthorization: Bearer ann"), 200, {"body": "3"}],
    ]);
    Site::with(json!(["cache"])).assert_responses(rows).await;
}

#[tokio::test]
async fn shares_response_with_only_max_age_between_requests_with_the_same_cookies() {
    let request = |user: &str| format!("GET /\n{FRESH}\nCookie: id={user}");
    let rows = json!([
        [request("ann"), 200, {"body": "1"}],
        [request("bob"), 200, {"body": "2"}],
        [format!("GET /\n{FRESH}"), 200, {"body": "3"}],
        [request("eve"), 200, {"body": "4"}],
        [request("ann"), 200, {"body": "1"}],
        [format!("GET /\n{FRESH}"), 200, {"body": "3"}],
    ]);
    Site::with(json!(["cache"])).assert_responses(rows).await;
}

#[tokio::test]
async fn stores_response_with_max_age_for_each_cookie_if_it_varies_by_cookie() {
    let request = |user: &str| format!("GET /\n{FRESH}\nSay-Vary: Cookie\nCookie: id={user}");
    let rows = json!([
        [request("ann"), 200, {"body": "1"}],
        [request("bob"), 200, {"body": "2"}],
        [request("ann"), 200, {"body": "1"}],
    ]);
    Site::with(json!(["cache"])).assert_responses(rows).await;
}

/// Without a lifetime from the upstream, the response may depend on the cookie. Such a request
/// therefore neither stores nor uses a response that is cacheable only because of `ttl`.
#[tokio::test]
async fn does_not_apply_ttl_to_request_with_cookie() {
    let rows = json!([
        ["GET /\nCookie: id=ann", 200],
        ["GET /", 200, {"body": "2"}],
        ["GET /\nCookie: id=ann", 200, {"body": "3"}],
    ]);
    site_with_ttl().assert_responses(rows).await;
}

/// The upstream may check a custom header itself, and has not allowed sharing the response.
#[tokio::test]
async fn separates_custom_headers_unless_response_is_public() {
    for (config, headers) in [
        (json!({}), FRESH),
        (json!({"ttl": "1h"}), "Say-Vary: Accept-Language"),
        (json!({"ttl_by_status": {"404": "1h"}}), "Status: 404"),
        (json!({"ttl": "1h", "force_ttl": true}), FRESH),
    ] {
        let site = Site::with(json!([{"name": "cache", "config": config}]));
        for (custom_headers, body) in [
            ("\nX-Api-Key: ann", "1"),
            ("\nX-Api-Key: bob", "2"),
            ("", "3"),
            ("\nX-Api-Key: ann\nX-Shop: 1", "4"),
            ("\nX-Shop: 1\nX-Api-Key: ann", "4"),
            ("\nX-Api-Key: ann", "1"),
            ("\nX-Api-Key: bob", "2"),
            ("", "3"),
        ] {
            let request = format!("GET /\n{headers}{custom_headers}");
            let reply = send(&site.gateway, &request).await;
            assert_eq!(reply.text(), body, "{config}: {request}");
        }
    }
}

#[tokio::test]
async fn shares_public_response_between_custom_headers_and_cookies() {
    let rows = json!([
        [format!("GET /a\n{FRESH}, public\nX-Api-Key: ann\nCookie: id=ann"), 200],
        ["GET /a\nX-Api-Key: bob\nCookie: id=bob", 200, {"body": "1"}],
        ["GET /b\nSay-Cache-Control: public\nX-Api-Key: ann", 200],
        ["GET /b\nX-Api-Key: bob", 200, {"body": "2"}],
    ]);
    site_with_ttl().assert_responses(rows).await;
}

#[tokio::test]
async fn hits_despite_headers_of_browsers_proxies_and_tracers_but_not_their_identities() {
    let usual = "Accept Accept-Encoding Accept-Language User-Agent Referer Origin DNT Priority Sec-CH-UA \
        Sec-Fetch-Mode Sec-GPC Sec-Purpose Save-Data Upgrade-Insecure-Requests \
        Via CF-Ray CF-Visitor CF-IPCountry CF-Connecting-IP True-Client-IP Fastly-FF X-Timer X-Varnish \
        X-Amz-Cf-Id CloudFront-Viewer-Country CloudFront-Is-Mobile-Viewer X-Amzn-Trace-Id X-Azure-Ref \
        X-Request-Id X-Request-Start X-Envoy-Attempt-Count Fly-Request-Id X-Vercel-Id \
        Rndr-Id X-Client-Port X-Amzn-Tls-Version X-Appengine-CityLatLong \
        Traceparent Tracestate Baggage B3 X-B3-TraceId Uber-Trace-Id Sentry-Trace X-Datadog-Parent-Id \
        X-Cloud-Trace-Context Elastic-Apm-Traceparent";
    let identities = "Cf-Access-Jwt-Assertion CloudFront-Viewer-Cert-Subject X-Amzn-Oidc-Identity \
        X-Goog-Authenticated-User-Id X-Ms-Client-Principal X-Client-Id Sec-Username";
    let site = site_with_ttl();
    send(&site.gateway, "GET /").await;
    for (names, is_hit) in [(usual, true), (identities, false)] {
        for name in names.split(' ') {
            let reply = send(&site.gateway, &format!("GET /\n{name}: 1")).await;
            assert_eq!(reply.text() == "1", is_hit, "{name}");
        }
    }
}

#[tokio::test]
async fn separates_forwarded_hosts_that_plugin_sets() {
    let headers = json!({"x-forwarded-host": "{request.header.referer}"});
    let set_host = json!({"name": "request-transform", "config": {"placeholders": true, "set": {"headers": headers}}});
    Site::with(json!([set_host, {"name": "cache", "config": {"ttl": "1h"}}]))
        .assert_responses(json!([
            ["GET /\nReferer: ann.test", 200, {"body": "1"}],
            ["GET /\nReferer: bob.test", 200, {"body": "2"}],
            ["GET /\nReferer: ann.test", 200, {"body": "1"}],
        ]))
        .await;
}

#[tokio::test]
async fn shares_public_response_despite_authorization() {
    let rows = json!([
        ["GET /\nAuthorization: Bearer ann\nSay-Cache-Control: public, max-age=600", 200],
        ["GET /\nAuthorization: Bearer bob", 200, {"body": "1"}],
    ]);
    site_with_ttl().assert_responses(rows).await;
}

#[tokio::test]
async fn bypasses_cache_for_get_with_body() {
    let rows = json!([
        [format!("GET /\n{FRESH}\n\nsearch=ann"), 200, {"cache-status": "dgate; fwd=bypass"}],
        ["GET /", 200, {"body": "2"}],
    ]);
    site_with_ttl().assert_responses(rows).await;
}

#[tokio::test]
async fn sends_cookie_of_304_only_to_its_client() {
    let site = Site::with_cache(json!({}));
    site.assert_responses(json!([
        ["GET /\nSay-Cache-Control: no-cache\nSay-ETag: \"1\"", 200],
        // The revalidation sets a cookie, so the next client gets a new response without it.
        [format!("GET /\nStatus: 304\n{FRESH}\nSay-Set-Cookie: id=ann"), 200, {"body": "1", "set-cookie": "id=ann"}],
        ["GET /", 200, {"body": "3", "set-cookie": null}],
    ])).await;
}

#[tokio::test]
async fn bypasses_cache_for_listed_cookies_and_headers() {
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
async fn separates_consumers_when_cache_is_listed_before_key_auth() {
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
            // Bob does not get Ann's response if it only has `max-age`.
            [format!("GET /a\n{ann}\n{FRESH}"), 200],
            [format!("GET /a\n{bob}"), 200, {"body": "2"}],
            // Consumers share a `public` response, but a hit still requires a key.
            [format!("GET /b\n{ann}\n{public}"), 200],
            [format!("GET /b\n{bob}"), 200, {"body": "3"}],
            ["GET /b", 401],
            // `Vary` separates the consumers again.
            [format!("GET /c\n{ann}\n{public}\nSay-Vary: apikey"), 200],
            [format!("GET /c\n{bob}"), 200, {"body": "5"}],
            [format!("GET /c\n{ann}"), 200, {"body": "4"}],
        ]),
    )
    .await;
}

#[tokio::test]
async fn treats_forward_auth_request_as_personal() {
    let auth_service = TestUpstream::echo();
    let site = Site::with(
        json!(["cache", {"name": "forward-auth", "config": {"address": auth_service.url(), "timeout": "30s"}}]),
    );
    site.assert_responses(json!([[format!("GET /\n{FRESH}"), 200], ["GET /", 200, {"body": "2"}]]))
        .await;
}

#[tokio::test]
async fn shares_no_responses_between_routes() {
    let site = Site::with_cache(json!({}));
    site.assert_responses(json!([[format!("GET /\n{FRESH}"), 200]]))
        .await;

    // A second route, without a cache, serves the same URL from the same service.
    let beta = json!({"paths": ["/**"], "headers": {"x-beta": "1"}, "service": "svc"});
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
}

#[tokio::test]
async fn drops_responses_of_replaced_upstream() {
    let site = Site::with_cache(json!({}));
    let other = header_driven_upstream();
    site.assert_responses(
        json!([[format!("GET /\n{FRESH}"), 200], ["GET /", 200, {"cache-status": "dgate; hit"}]]),
    )
    .await;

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
async fn separates_responses_of_rollout_candidate() {
    let site = site_with_ttl();
    let candidate_upstream = TestUpstream::named("next");
    site.assert_responses(json!([["GET /", 200]])).await;
    let change = json!({"services": [{"name": "svc", "urls": [candidate_upstream.url()]}]});
    let rollout = json!({"changes": change, "steps": ["50%"], "interval": "1h", "sticky": "none"});
    let reply = site
        .gateway
        .admin("POST", "/api/v1/rollout", Some(rollout))
        .await;
    assert_eq!(reply.status, 201, "{}", reply.text());
    let mut bodies = std::collections::BTreeSet::new();

    // Each version receives about half of the requests, and caches its own response.
    for _ in 0..60 {
        bodies.insert(send(&site.gateway, "GET /").await.body);
    }
    assert_eq!(bodies.len(), 2, "one body for each version");
    assert_eq!(candidate_upstream.requests().len(), 1);
}

#[tokio::test]
async fn does_not_share_response_when_credential_header_is_renamed() {
    let rename = json!({"name": "request-transform", "config": {"rename": {"headers": {"authorization": "x-token", "cookie": "x-cookie"}}}});
    // As custom headers, the new names would separate the responses anyway.
    let config = json!({"ttl": "1h", "ignore_headers": ["x-token", "x-cookie"]});
    Site::with(json!([rename, {"name": "cache", "config": config}]))
        .assert_responses(json!([
            ["GET /\nAuthorization: Bearer ann", 200],
            ["GET /\nCookie: id=ann", 200, {"body": "2"}],
            ["GET /", 200, {"body": "3"}],
        ]))
        .await;
}

#[tokio::test]
async fn does_not_revalidate_response_to_cookie_request_for_other_client() {
    Site::with_cache(json!({})).assert_responses(json!([
        ["GET /\nCookie: id=ann\nSay-Cache-Control: no-cache, must-revalidate\nSay-Last-Modified: Sun, 06 Nov 1994 08:49:37 GMT", 200],
        // Revalidating Ann's response would show as `fwd=stale`.
        ["GET /\nCookie: id=bob", 200, {"cache-status": "dgate; fwd=miss"}],
    ])).await;
}

/// The hook could choose the upstream by any header, so nothing is cached until `vary_headers`
/// names the relevant ones.
#[tokio::test]
async fn requires_vary_headers_when_hook_chooses_upstream() {
    // Of the three requests, the last is a hit only with `vary_headers`.
    for (config, upstream_requests) in [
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
        assert_eq!(upstream.requests().len(), upstream_requests);
    }
}
