//! Tests of the `authenticate` export.

use super::{
    AUTHENTICATE, STAMP, assert_contains, assert_rejected, module_plugin_bundle, push, start,
};
use dgate_tests::fixtures::plugin;
use dgate_tests::tables::assert_responses;
use dgate_tests::upstream::{RecordedRequest, TestUpstream};
use serde_json::{Value, json};

/// A request for which [`AUTHENTICATE`] returns this value.
fn request_with_result(result: Value) -> String {
    format!("GET /\nx-result: {result}")
}

#[tokio::test]
async fn fails_closed_even_with_on_error_continue() {
    let upstream = TestUpstream::echo();

    // Each case has the result of `authenticate`, and the status that the client receives.
    let cases = [
        // No identity, or the name of a consumer that does not exist.
        ("undefined", 401),
        ("null", 401),
        ("false", 401),
        ("'nobody'", 401),
        // A response is sent to the client.
        ("new Response(null, { status: 302 })", 302),
        // Any other value, or an invalid identity, is an error of the module.
        ("true", 500),
        ("0", 500),
        ("''", 500),
        ("({})", 500),
        ("['ann', [], {}]", 500),
        ("({ name: 7 })", 500),
        ("({ name: ' ann' })", 500),
        ("({ name: 'a\\nb' })", 500),
        // 258 bytes. The last case shows that 256 bytes are accepted.
        ("({ name: 'é'.repeat(129) })", 500),
        ("({ name: 'a', groups: 'staff' })", 500),
        // `group` is a misspelling of `groups`.
        ("({ name: 'a', group: ['banned'] })", 500),
        // An identity is limited to 64 KiB.
        ("({ name: 'a', metadata: { a: 'a'.repeat(70000) } })", 500),
        // An error and a function have a `name`, but are not identities.
        ("Object.assign(new Error(), { name: 'Denied' })", 500),
        ("function ann() {}", 500),
        ("Promise.reject(1)", 500),
        ("({ name: 'é'.repeat(128), groups: undefined })", 200),
    ];
    let results = cases.map(|(code, _)| format!("() => {code}")).join(",");
    let source = format!(
        "export default {{ authenticate: (ctx) => [{results}][ctx.query.get('case')]() }};"
    );
    let mut resources = module_plugin_bundle(&upstream, &source, json!(["module/m"]));
    resources["modules"][0]["on_error"] = "continue".into();
    let gateway = start(resources);
    for (index, (code, status)) in cases.into_iter().enumerate() {
        assert_responses(
            &gateway,
            json!([[format!("GET /?case={index}"), status, {}, code]]),
        )
        .await;
    }
    // Only the last case has reached the upstream.
    assert_eq!(upstream.requests().len(), 1);
}

#[tokio::test]
async fn separates_external_identity_from_declared_consumer() {
    // The response is cacheable. Its body is `removed` if the module has deleted `x-result`.
    let upstream = TestUpstream::with(|req: RecordedRequest| {
        let response = http::Response::builder().header("cache-control", "max-age=600");
        std::future::ready(
            response
                .body(req.header("x-result").unwrap_or("removed").to_owned())
                .unwrap(),
        )
    });
    let mut resources = module_plugin_bundle(&upstream, AUTHENTICATE, json!(["module/m"]));
    resources["services"][0]["plugins"] = json!([
        plugin("acl", json!({"allow": ["staff"]})),
        plugin(
            "rate-limit",
            json!({"limit": 2, "window": "1d", "by": "consumer"})
        ),
        plugin("cache", json!({"per_consumer": true})),
    ]);
    let gateway = start(resources);

    // An object is an external identity, and a string names a declared consumer. Each has its own
    // limit of two requests, and its own cache entry.
    for result in [json!({"name": "ann", "groups": ["staff"]}), json!("ann")] {
        let request = request_with_result(result);
        assert_responses(
            &gateway,
            json!([[request, 200, {"body": "removed"}], [request, 200], [request, 429]]),
        )
        .await;
    }

    // The external `ann` does not get the groups of the declared one.
    assert_responses(
        &gateway,
        json!([
            [request_with_result(json!({"name": "ann"})), 403],
            ["GET /", 401]
        ]),
    )
    .await;

    // Each `ann` has reached the upstream once. Their second responses came from the cache.
    let requests = upstream.requests();
    assert_eq!(requests.len(), 2);
    assert_eq!(requests[0].header("x-consumer-groups"), Some("staff"));
}

#[tokio::test]
async fn follows_changes_of_declared_consumer() {
    let upstream = TestUpstream::echo();
    let mut resources = module_plugin_bundle(&upstream, AUTHENTICATE, json!(["module/m"]));
    resources["services"][0]["require_auth"] = true.into();
    push(
        &mut resources["routes"],
        json!({"name": "other", "paths": ["/other"], "service": "app"}),
    );
    let gateway = start(resources);
    let request = request_with_result(json!("bob"));
    // `bob` does not exist yet, which gives 401. The route `other` has no authentication plugin, so
    // `require_auth` rejects its requests with 403.
    assert_responses(&gateway, json!([[request, 401], ["GET /other", 403]])).await;

    // The request uses the route `api`. `bob` is first disabled, then limited to `other`, and
    // finally allowed on `api`.
    for (consumer, status) in [
        (json!({"name": "bob", "disabled": true}), 403),
        (
            json!({"name": "bob", "disabled": false, "routes": ["other"]}),
            403,
        ),
        (json!({"name": "bob", "routes": ["api"]}), 200),
    ] {
        gateway.apply(json!({"consumers": [consumer]})).await;
        assert_responses(&gateway, json!([[request, status]])).await;
    }
}

/// Private modules in one namespace may belong to different teams. As a declared consumer, one
/// could use another team's quota and read its metadata.
#[tokio::test]
async fn prevents_private_module_from_naming_declared_consumer() {
    let upstream = TestUpstream::echo();
    let mut resources = module_plugin_bundle(&upstream, AUTHENTICATE, json!(["module/m"]));
    resources["services"][0]["require_auth"] = true.into();
    push(&mut resources["consumers"], json!({"name": "bob"}));
    let gateway = start(resources);
    let request = request_with_result(json!("bob"));
    gateway
        .apply(json!({"modules": [{"name": "m", "source": AUTHENTICATE, "private": true}]}))
        .await;

    // A string names a declared consumer, and an object is an external identity.
    assert_responses(
        &gateway,
        json!([
            [request, 500],
            [request_with_result(json!({"name": "bob"})), 200]
        ]),
    )
    .await;
}

#[tokio::test]
async fn forwards_request_with_consumer_and_state_from_authenticate() {
    let upstream = TestUpstream::echo();
    let source = "export async function authenticate(ctx) { ctx.state.map = new Map([[1, 'kept']]); return { name: await ctx.request.text() } }
        export function requestModifier(ctx) { ctx.request.headers.set('x-seen', ctx.consumer.name + ' ' + ctx.state.map.get(1)) }";
    for isolation in ["shared", "request", "thread"] {
        let mut resources = module_plugin_bundle(&upstream, source, json!(["module/m"]));
        resources["modules"][0]["isolation"] = isolation.into();
        assert_responses(
            &start(resources),
            json!([["POST /\nx-consumer-groups: forged\n\neve", 200]]),
        )
        .await;

        // The modifier sees the consumer and the state. The forged header is removed, and the body
        // that `authenticate` has read is still forwarded.
        let request = upstream.requests().pop().unwrap();
        assert_eq!(request.header("x-seen"), Some("eve kept"), "{isolation}");
        assert_eq!(request.header("x-consumer-groups"), None);
        assert_eq!(&request.body[..], b"eve");
    }
}

/// `authenticate` runs only for an entry in `plugins`. In `modules`, the route would look protected
/// but accept every request.
#[tokio::test]
async fn rejects_authenticate_as_only_hook_in_modules_list() {
    let upstream = TestUpstream::echo();
    let gateway = start(json!({}));
    let mut resources = module_plugin_bundle(&upstream, AUTHENTICATE, json!([]));
    resources["routes"][0]["modules"] = json!(["m"]);
    assert_rejected(&gateway, resources, "list `module/m`").await;
}

/// Unlike in the previous test, the module also has a handler, which does run in `modules`.
#[tokio::test]
async fn rejects_authenticate_beside_other_hooks_in_modules_list() {
    let upstream = TestUpstream::echo();
    let handler = "export const requestHandler = () => 'own';";
    let mut resources = module_plugin_bundle(&upstream, handler, json!([]));
    resources["routes"][0]["modules"] = json!(["m"]);
    let gateway = start(resources);

    // The change leaves the route as it is.
    let module = json!({"name": "m", "source": format!("{AUTHENTICATE}{handler}")});
    assert_rejected(&gateway, json!({"modules": [module]}), "list `module/m`").await;
}

#[tokio::test]
async fn classifies_entries_by_exports_in_access_audit() {
    let upstream = TestUpstream::echo();
    let modifier = "export function requestModifier() {}";

    // A request modifier might reject requests, so its route counts as `code`.
    for (source, level) in [
        (AUTHENTICATE, "login"),
        (modifier, "code"),
        (STAMP, "everyone"),
    ] {
        let gateway = start(module_plugin_bundle(&upstream, source, json!(["module/m"])));
        let access = gateway.admin("GET", "/api/v1/access", None).await.json();
        assert_eq!(access["items"][0]["access"], level, "{source}");
    }
}

/// A request modifier might check access, but this one is on the namespace. It runs on both routes,
/// so it does not make up for the missing `key-auth`.
#[tokio::test]
async fn warns_about_bypass_despite_module_on_both_routes() {
    let upstream = TestUpstream::echo();
    let modifier = "export function requestModifier() {}";
    let mut resources = module_plugin_bundle(&upstream, modifier, json!(["key-auth"]));
    resources["namespaces"][0]["plugins"] =
        json!([{"name": "module/m", "position": "before-auth"}]);
    let gateway = start(resources);

    // This route reaches the same service without `key-auth`. `side_door` is the code for a bypass.
    let open = json!({"name": "open", "paths": ["/open/**"], "strip_path": true, "service": "app"});
    let applied = gateway.restore(json!({"routes": [open]})).await;
    assert_contains(&applied["warnings"].to_string(), "side_door");
}

#[tokio::test]
async fn leaves_anonymous_consumer_unauthenticated() {
    let upstream = TestUpstream::echo();
    let optional = plugin("key-auth", json!({"anonymous": "guest"}));
    let mut resources =
        module_plugin_bundle(&upstream, AUTHENTICATE, json!([optional, "module/m"]));
    push(&mut resources["consumers"], json!({"name": "guest"}));
    let gateway = start(resources.clone());
    let guest = request_with_result(json!("guest"));

    // Without `require_auth`, the anonymous consumer passes, so the audit does not report `login`.
    assert_responses(&gateway, json!([[guest, 200]])).await;
    let access = gateway.admin("GET", "/api/v1/access", None).await.json();
    assert_eq!(access["items"][0]["access"], "code");

    resources["services"][0]["require_auth"] = true.into();
    gateway.apply(resources).await;
    // `require_auth` rejects the anonymous consumer, even when the module names it.
    let rows = json!([[guest, 403], [request_with_result(json!("ann")), 200]]);
    assert_responses(&gateway, rows).await;
}

#[tokio::test]
async fn includes_challenge_in_rejection() {
    let upstream = TestUpstream::echo();
    let gateway = start(module_plugin_bundle(
        &upstream,
        AUTHENTICATE,
        json!(["module/m"]),
    ));
    assert_responses(
        &gateway,
        json!([["GET /", 401, {"www-authenticate": "Bearer realm=\"dgate\""}]]),
    )
    .await;
}

/// A service's plugins run before the route's, so the modifier would see unauthenticated requests.
#[tokio::test]
async fn service_modifier_before_route_auth_needs_a_position() {
    let upstream = TestUpstream::echo();
    let gateway = start(json!({}));
    for (hook, service_plugins, route_plugins, needs_position) in [
        (
            "requestModifier",
            json!(["module/m"]),
            json!(["key-auth"]),
            true,
        ),
        // A handler runs after authentication, wherever it is listed.
        (
            "requestHandler",
            json!(["module/m"]),
            json!(["key-auth"]),
            false,
        ),
        // Both are in one list, so the order is the author's explicit choice.
        (
            "requestModifier",
            json!(["module/m", "key-auth"]),
            json!([]),
            false,
        ),
    ] {
        let mut resources = module_plugin_bundle(
            &upstream,
            &format!("export function {hook}() {{}}"),
            route_plugins,
        );
        resources["services"][0]["plugins"] = service_plugins;
        let reply = gateway
            .admin("POST", "/api/v1/apply", Some(resources))
            .await;
        let status = if needs_position { 422 } else { 200 };
        assert_eq!(reply.status, status, "{}", reply.text());
        let asks = reply.text().contains("declares no position");
        assert_eq!(asks, needs_position, "{}", reply.text());
    }
}
