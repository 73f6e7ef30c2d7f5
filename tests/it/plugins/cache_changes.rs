//! Tests of which configuration changes and rollouts invalidate cached responses.
//!
//! Requests control the upstream: the request header `Say-X` sets the response header `X`. A body
//! starts with the number of the upstream request.

use super::{Site, header_driven_upstream};
use dgate_tests::fixtures::plugin;
use dgate_tests::tables::send;
use dgate_tests::upstream::TestUpstream;
use serde_json::{Value, json};

// The Admin API paths of the resources that `Site::with` creates.
const ROUTE: &str = "route/default/all";
const SERVICE: &str = "service/default/svc";
const NAMESPACE: &str = "namespace/default";

const GET_PAGE: &str = "GET /page\nSay-Cache-Control: public, max-age=600";

fn weighted(upstream: &TestUpstream, weight: u32) -> Value {
    json!({"url": upstream.url(), "weight": weight})
}

/// Sends an Admin API request that must succeed, and returns its JSON body.
async fn admin_change(site: &Site, method: &str, path: &str, body: Option<Value>) -> Value {
    let reply = site
        .gateway
        .admin(method, &format!("/api/v1/{path}"), body)
        .await;
    assert!(reply.status < 300, "{path}: {}", reply.text());
    serde_json::from_str(&reply.text()).unwrap_or_default()
}

/// Sends the request, and returns whether it was a cache hit.
async fn is_hit(site: &Site, request: &str) -> bool {
    let reply = send(&site.gateway, request).await;
    assert_eq!(reply.status, 200, "{}", reply.text());
    reply.header("cache-status") == Some("dgate; hit")
}

/// Each row contains the expected effect on the cached response, a resource, and a patch for it.
/// Patches are cumulative.
async fn assert_patch_effects(site: &Site, request: &str, rows: Value) {
    for row in rows.as_array().unwrap() {
        let (effect, resource, patch) = (&row[0], row[1].as_str().unwrap(), &row[2]);
        let first_reply = send(&site.gateway, request).await;
        assert_eq!(first_reply.status, 200, "before {row}");
        assert!(is_hit(site, request).await, "before {row}");

        admin_change(site, "PATCH", resource, Some(patch.clone())).await;
        let is_kept = is_hit(site, request).await;
        let found = if is_kept { "kept" } else { "invalidated" };
        assert_eq!(effect.as_str(), Some(found), "{row}");
    }
}

/// An endpoint may be removed because its responses were wrong, so they must not stay cached.
#[tokio::test]
async fn keeps_responses_while_their_endpoints_remain() {
    let site = Site::with(json!(["cache"]));
    let blue = &site.upstream;
    let green = &header_driven_upstream();
    let rows = json!([
        ["kept", SERVICE, {"urls": [blue.url(), green.url()]}],
        // Order and weights do not matter, but removing an endpoint does.
        ["kept", SERVICE, {"urls": [weighted(green, 5), weighted(blue, 1)]}],
        ["invalidated", SERVICE, {"urls": [blue.url()]}],
        ["invalidated", SERVICE, {"urls": [green.url()]}],
        ["invalidated", SERVICE, {"urls": [blue.url()]}],
        ["kept", SERVICE, {"urls": [blue.url(), green.url()]}],
        ["invalidated", SERVICE, {"urls": [green.url()]}],
        // An endpoint with weight 0 counts as removed.
        ["kept", SERVICE, {"urls": [weighted(blue, 0), weighted(green, 1)]}],
        ["invalidated", SERVICE, {"urls": [weighted(blue, 1), weighted(green, 0)]}],
        // So does an endpoint that becomes a backup.
        ["kept", SERVICE, {"urls": [blue.url(), {"url": green.url(), "backup": true}]}],
        ["invalidated", SERVICE, {"urls": [green.url(), {"url": blue.url(), "backup": true}]}],
        // An endpoint's base path changes.
        ["invalidated", SERVICE, {"urls": [blue.url(), green.url() + "/v2"]}],
        ["invalidated", SERVICE, {"urls": [blue.url() + "/v2", green.url() + "/v2"]}],
    ]);
    assert_patch_effects(&site, GET_PAGE, rows).await;
}

#[tokio::test]
async fn invalidates_only_for_fields_that_change_request() {
    let rows = json!([
        ["kept", SERVICE, {"tags": ["a"], "timeouts": {"request": "50s"}, "retry": {"attempts": 1}}],
        ["kept", SERVICE, {"load_balancer": {"policy": "random"}, "circuit_breaker": {"consecutive_failures": 9}}],
        ["kept", NAMESPACE, {"tags": ["a"]}],
        ["kept", ROUTE, {"tags": ["a"], "timeouts": {"request": "40s"}, "max_body": "1MiB", "priority": 3}],
        ["kept", ROUTE, {"paths": ["/**", "/more"], "methods": ["GET"]}],
        ["invalidated", SERVICE, {"preserve_host": true}],
        ["invalidated", SERVICE, {"disable_query_params": true}],
        ["invalidated", ROUTE, {"preserve_host": false}],
        ["invalidated", ROUTE, {"headers": {"say-cache-control": "/.*/"}}],
        ["invalidated", ROUTE, {"paths": ["/**"], "strip_path": true}],
        // With `strip_path`, the route's paths determine the upstream path.
        ["invalidated", ROUTE, {"paths": ["/page/**"]}],
    ]);
    assert_patch_effects(&Site::with(json!(["cache"])), GET_PAGE, rows).await;
}

#[tokio::test]
async fn invalidates_only_for_plugins_that_shape_responses() {
    let site = Site::with(json!(["cache"]));
    let other = header_driven_upstream();
    site.gateway.apply(json!({"services": [{"name": "other", "urls": [other.url()]}], "secrets": [{"name": "key", "data": "one"}]})).await;
    let add_secret_header = json!({"add": {"headers": {"x-key": "${secret:key}"}}});
    let split = |weight: u32| {
        plugin(
            "traffic-split",
            json!({"rules": [{"backends": [{"service": "other", "weight": weight}]}]}),
        )
    };
    let rows = json!([
        // `response-transform` also runs for hits, so neither it nor its secret matters.
        ["kept", ROUTE, {"plugins": [plugin("response-transform", add_secret_header.clone()), "cache"]}],
        ["kept", "secret/default/key", {"data": "two"}],
        ["kept", NAMESPACE, {"plugins": [plugin("rate-limit", json!({"limit": 1000, "window": "1m"})), "csrf"]}],
        ["kept", SERVICE, {"plugins": [plugin("request-timeout", json!({"timeout": "30s"})), "compress"]}],
        ["kept", ROUTE, {"plugins": ["cache", plugin("mirror", json!({"service": "other"}))]}],
        // The services of a split matter, but their weights do not.
        ["invalidated", ROUTE, {"plugins": ["cache", split(1)]}],
        ["kept", ROUTE, {"plugins": ["cache", split(2)]}],
        ["invalidated", "service/default/other", {"urls": [site.upstream.url()]}],
        // `request-transform` and its secret change the upstream request.
        ["invalidated", NAMESPACE, {"plugins": [plugin("request-transform", add_secret_header)]}],
        ["kept", ROUTE, {"tags": ["a"]}],
        ["invalidated", "secret/default/key", {"data": "three"}],
        ["invalidated", NAMESPACE, {"plugins": []}],
    ]);
    assert_patch_effects(&site, GET_PAGE, rows).await;
}

#[tokio::test]
async fn invalidates_when_module_or_its_inputs_change() {
    let site = Site::with(json!(["cache"]));
    let module =
        |name: &str| json!({"name": name, "source": "export function requestModifier() {}"});
    site.gateway.apply(json!({"modules": [module("used"), module("unused")], "secrets": [{"name": "key", "data": "one"}]})).await;
    let new_source = json!({"source": "export function requestModifier(ctx) {}"});
    let rows = json!([
        ["invalidated", ROUTE, {"modules": ["used"]}],
        ["kept", "module/default/unused", new_source],
        ["invalidated", "module/default/used", new_source],
        // Tags matter here, because a module can read them.
        ["invalidated", SERVICE, {"tags": ["a"]}],
        ["invalidated", ROUTE, {"modules": [{"name": "used", "env": {"KEY": {"secret": "key"}}}]}],
        ["kept", SERVICE, {"timeouts": {"request": "50s"}}],
        ["invalidated", "secret/default/key", {"data": "two"}],
    ]);
    assert_patch_effects(&site, GET_PAGE, rows).await;
}

#[tokio::test]
async fn invalidates_only_responses_of_changed_consumer() {
    let consumer = |name: &str| json!({"consumers": [{"name": name, "credentials": [{"key": format!("the-long-key-of-{name}")}]}]});
    for config in [
        json!({"per_consumer": true}),
        json!({"vary_headers": ["apikey"]}),
    ] {
        let site = Site::with(json!(["key-auth", plugin("cache", config)]));
        let request = format!("{GET_PAGE}\napikey: the-long-key-of-ann");
        site.gateway.apply(consumer("ann")).await;
        assert!(!is_hit(&site, &request).await);
        // Adding another consumer keeps Ann's response.
        site.gateway.apply(consumer("bob")).await;
        assert!(is_hit(&site, &request).await);
        let rows = json!([
            ["kept", "consumer/default/bob", {"groups": ["staff"]}],
            ["kept", "consumer/default/ann", {"tags": ["a"]}],
            ["invalidated", "consumer/default/ann", {"groups": ["staff"]}],
            ["invalidated", "consumer/default/ann", {"groups": []}],
        ]);
        assert_patch_effects(&site, &request, rows).await;
        // A recreated consumer does not get the responses of the deleted one.
        admin_change(&site, "DELETE", "consumer/default/ann", None).await;
        let recreated = consumer("ann")["consumers"][0].take();
        admin_change(&site, "PUT", "consumer/default/ann", Some(recreated)).await;
        assert!(!is_hit(&site, &request).await);
    }
}

#[tokio::test]
async fn purges_responses_kept_across_a_change() {
    let site = Site::with(json!([]));
    admin_change(
        &site,
        "PATCH",
        NAMESPACE,
        Some(json!({"plugins": ["cache"]})),
    )
    .await;
    assert_patch_effects(&site, GET_PAGE, json!([["kept", ROUTE, {"tags": ["a"]}]])).await;
    assert_eq!(
        admin_change(&site, "DELETE", "cache/default/all", None).await["purged"],
        1
    );
    assert!(!is_hit(&site, GET_PAGE).await);
}

#[tokio::test]
async fn starts_recreated_route_with_empty_cache() {
    let site = Site::with(json!([]));
    let plugins = json!({"plugins": ["cache"]});
    admin_change(&site, "PATCH", NAMESPACE, Some(plugins)).await;
    assert!(!is_hit(&site, GET_PAGE).await);
    assert!(is_hit(&site, GET_PAGE).await);

    admin_change(&site, "DELETE", ROUTE, None).await;
    admin_change(
        &site,
        "PUT",
        ROUTE,
        Some(json!({"paths": ["/**"], "service": "svc"})),
    )
    .await;
    assert!(!is_hit(&site, GET_PAGE).await);
}

/// Starts a rollout for requests with `X-Preview: yes`, and returns its path.
async fn start_preview_rollout(site: &Site, changes: Value) -> String {
    let rollout = json!({"changes": changes, "steps": ["0%"], "interval": "1h", "preview": {"header": "x-preview", "value": "yes"}});
    format!(
        "rollout/{}",
        admin_change(site, "POST", "rollout", Some(rollout)).await["id"]
    )
}

/// The candidate replaces the service's endpoint. That invalidates the live version's responses, so
/// the route takes over the candidate's when it is promoted.
#[tokio::test]
async fn shares_candidate_responses_only_after_promotion() {
    let site = Site::with(json!(["cache"]));
    let candidate_upstream = header_driven_upstream();
    let previewed = format!("{GET_PAGE}\nX-Preview: yes");

    // The live upstream only ever sends "1". The candidate's upstream sends "1" in the aborted
    // rollout, and "2" in the promoted one.
    for (action, live_body_afterwards) in [("abort", "1"), ("promote", "2")] {
        let rollout = start_preview_rollout(
            &site,
            json!({"services": [{"name": "svc", "urls": [candidate_upstream.url()]}]}),
        )
        .await;
        // The candidate and the live version each store their own response.
        assert!(!is_hit(&site, &previewed).await);
        site.assert_responses(json!([[GET_PAGE, 200, {"body": "1"}]]))
            .await;

        // The candidate's response survives an unrelated change during the rollout.
        assert_patch_effects(
            &site,
            &previewed,
            json!([["kept", NAMESPACE, {"tags": [action]}]]),
        )
        .await;

        admin_change(&site, "POST", &format!("{rollout}/{action}"), None).await;
        site.assert_responses(
            json!([[GET_PAGE, 200, {"body": live_body_afterwards, "cache-status": "dgate; hit"}]]),
        )
        .await;
    }
    assert_eq!(site.upstream.requests().len(), 1);
}

/// Unlike a new endpoint, new tags leave the live version's responses valid, so the route keeps
/// those instead of the candidate's.
#[tokio::test]
async fn keeps_live_responses_after_promoting_change_of_tags() {
    let site = Site::with(json!(["cache"]));
    let rollout = start_preview_rollout(
        &site,
        json!({"services": [{"name": "svc", "urls": [site.upstream.url()], "tags": ["a"]}]}),
    )
    .await;

    // The candidate stores the body "1", and the live version stores "2".
    site.assert_responses(
        json!([[format!("{GET_PAGE}\nX-Preview: yes"), 200], [GET_PAGE, 200, {"body": "2"}]]),
    )
    .await;
    admin_change(&site, "POST", &format!("{rollout}/promote"), None).await;
    site.assert_responses(json!([[GET_PAGE, 200, {"body": "2"}]]))
        .await;
}

#[tokio::test]
async fn hides_candidate_response_from_live_version_of_unchanged_route() {
    let site = Site::with(json!(["cache"]));
    let beta = |value: &str| json!({"routes": [{"name": "beta", "paths": ["/**"], "headers": {"x-beta": value}, "service": "svc"}]});
    site.gateway.apply(beta("1")).await;
    start_preview_rollout(&site, beta("2")).await;

    // In the candidate, `X-Beta: 1` no longer selects `beta`, so this request reaches the caching
    // route. That route is the same in both versions, but the live one must not get this response.
    assert!(!is_hit(&site, &format!("{GET_PAGE}\nX-Preview: yes\nX-Beta: 1")).await);
    assert!(!is_hit(&site, GET_PAGE).await);
}
