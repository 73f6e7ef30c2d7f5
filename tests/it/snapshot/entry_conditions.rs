//! Tests `when` and `unless` on plugin entries. `program/calls/admission.rs` has the random chains.

use dgate_tests::client::Reply;
use dgate_tests::gateway::{TestGateway, call};
use dgate_tests::upstream::TestUpstream;
use serde_json::{Value, json};

const STAFF: (&str, &str) = ("apikey", "the-key-of-ann-0123456789");
const VISITOR: (&str, &str) = ("apikey", "the-key-of-bob-0123456789");
const ORIGIN: (&str, &str) = ("origin", "https://web.test");

struct Site {
    upstream: TestUpstream,
    gateway: TestGateway,
}

impl Site {
    /// Starts a gateway whose only route has these plugins.
    async fn with(plugins: Value) -> Self {
        Self::with_lists(json!([]), json!({"plugins": plugins})).await
    }

    async fn with_lists(namespace_plugins: Value, route: Value) -> Self {
        let site = Self {
            upstream: TestUpstream::echo(),
            gateway: TestGateway::start(json!({})),
        };
        let bundle = site.bundle(namespace_plugins, route);
        site.gateway.apply(bundle).await;
        site
    }

    fn bundle(&self, namespace_plugins: Value, mut route: Value) -> Value {
        route["name"] = "all".into();
        route["paths"] = json!(["/**"]);
        if route.get("service").is_none() {
            route["service"] = "app".into();
        }
        let mut namespace = json!({"name": "default"});
        namespace["plugins"] = namespace_plugins;
        let tier = "export const requestHandler = (ctx) => new Response(ctx.request.headers.get('x-tier') ?? 'none', { headers: { 'cache-control': 'max-age=60' } });";
        let guard = "export const requestHandler = (ctx) => ctx.request.headers.has('x-token') ? ctx.next() : new Response(null, { status: 403 });";
        let health = "export const requestModifier = (ctx) => ctx.url.pathname === '/health' ? new Response('up') : undefined;";
        let rewrite = "export function requestModifier(ctx) { ctx.request = new Request(new URL('/health', ctx.url), ctx.request); }";
        let login = "export const authenticate = (ctx) => ctx.request.headers.has('x-token') ? { name: 'ann' } : null;";
        json!({
            "namespaces": [namespace],
            "services": [{"name": "app", "urls": [self.upstream.url()]}],
            "routes": [route],
            "modules": [
                {"name": "tier", "source": tier},
                {"name": "guard", "source": guard},
                {"name": "health", "source": health},
                {"name": "rewrite", "source": rewrite},
                {"name": "login", "source": login},
            ],
            "consumers": [
                {"name": "ann", "groups": ["staff"], "credentials": [{"key": STAFF.1}]},
                {"name": "bob", "credentials": [{"key": VISITOR.1}]},
            ],
        })
    }

    async fn send(&self, method: &str, path: &str, headers: &[(&str, &str)]) -> Reply {
        call(self.gateway.addr(), method, path, headers, None).await
    }

    async fn get(&self, path: &str, headers: &[(&str, &str)]) -> Reply {
        self.send("GET", path, headers).await
    }
}

#[tokio::test]
async fn an_ambiguous_request_never_skips_an_entry() {
    let when = json!([{"paths": ["/admin/**"]}, {"methods": ["POST"]}]);
    let entry = json!({"name": "key-auth", "when": when, "unless": {"paths": ["/admin/help/**"]}});
    let site = Site::with(json!([entry])).await;
    for (method, path, status) in [
        ("GET", "/shop", 200),
        ("GET", "/admin/help/a", 200),
        ("GET", "/admin/users", 401),
        ("GET", "/Admin/users", 401),
        ("GET", "/admin/Help/a", 401),
        ("post", "/shop", 401),
        ("GET", "/admin/help/../users", 400),
        ("GET", "/admin/../shop", 400),
        ("GET", "/admin%2Fusers", 400),
        ("GET", "/admin;v=1/users", 400),
    ] {
        let reply = site.send(method, path, &[]).await;
        assert_eq!(reply.status, status, "{method} {path}");
    }
}

#[tokio::test]
async fn groups_move_an_entry_after_authentication() {
    let config = json!({"limit": 1, "window": "1h", "by": "route"});
    let limit = json!({"name": "rate-limit", "config": config, "unless": {"groups": ["staff"]}});
    let site = Site::with(json!([limit, "key-auth"])).await;
    for (key, status) in [(STAFF, 200), (VISITOR, 200), (VISITOR, 429), (STAFF, 200)] {
        assert_eq!(site.get("/", &[key]).await.status, status);
    }
}

#[tokio::test]
async fn a_later_entry_cannot_exempt_a_request_from_a_moved_entry() {
    let unless = json!({"paths": ["/health"]});
    let acl = json!({"name": "acl", "config": {"allow": ["staff"]}, "unless": unless});
    let rewrite = json!({"name": "module/rewrite", "position": "before-auth"});
    let route = json!({"plugins": [rewrite, "key-auth"]});
    let site = Site::with_lists(json!([acl]), route).await;
    assert_eq!(site.get("/data", &[VISITOR]).await.status, 403);
    assert_eq!(site.get("/data", &[STAFF]).await.status, 200);
    assert_eq!(site.get("/health", &[VISITOR]).await.status, 200);
}

#[tokio::test]
async fn a_skipped_authentication_removes_its_identity_headers() {
    let auth_service = TestUpstream::echo();
    let config = json!({"address": auth_service.url(), "upstream_headers": ["Remote-User"]});
    let unless = json!({"paths": ["/public"]});
    let forward_auth = json!({"name": "forward-auth", "config": config, "unless": unless});
    let module = json!({"name": "module/login", "unless": unless});
    let site = Site::with(json!([forward_auth, module])).await;
    let forged = [
        ("remote-user", "forged"),
        ("remote_user", "forged"),
        ("x-consumer-username", "forged"),
        ("x-other", "ordinary"),
    ];
    let received = site.get("/public", &forged).await.text();
    assert!(received.contains("ordinary"), "{received}");
    assert!(!received.contains("forged"), "{received}");
}

#[tokio::test]
async fn a_new_condition_keeps_the_counts() {
    for config in [
        json!({"limit": 1, "window": "1h"}),
        json!({"limit": 1, "period": "month"}),
    ] {
        let mut limit = json!({"name": "rate-limit", "config": config});
        let site = Site::with(json!(["key-auth", limit])).await;
        assert_eq!(site.get("/", &[STAFF]).await.status, 200);
        for exempt in ["/a", "/b"] {
            limit["unless"] = json!({"paths": [exempt]});
            let bundle = site.bundle(json!([]), json!({"plugins": ["key-auth", limit]}));
            site.gateway.apply(bundle).await;
            assert_eq!(site.get("/", &[STAFF]).await.status, 429, "{limit}");
            assert_eq!(site.get(exempt, &[STAFF]).await.status, 200, "{limit}");
        }
    }
}

#[tokio::test]
async fn groups_are_rejected_on_an_entry_that_replaces_another() {
    let site = Site::with(json!([])).await;
    for name in ["cache", "compress"] {
        let entry = json!({"name": name, "when": {"groups": ["staff"]}});
        let route = json!({"plugins": ["key-auth", entry]});
        let bundle = Some(site.bundle(json!([name]), route.clone()));
        let reply = site.gateway.admin("POST", "/api/v1/apply", bundle).await;
        assert_eq!(reply.status, 422, "{}", reply.text());
        site.gateway.apply(site.bundle(json!([]), route)).await;
    }
}

#[tokio::test]
async fn a_guard_keeps_its_position_if_the_later_authentication_is_skipped() {
    let auth = json!({"name": "key-auth", "unless": {"paths": ["/health", "/public"]}});
    let site = Site::with(json!([])).await;
    // New input cannot have a modifier in this position.
    let route = json!({"plugins": ["module/guard", "module/health", auth]});
    site.gateway.restore(site.bundle(json!([]), route)).await;
    let token = [("x-token", "1")];
    for path in ["/health", "/public"] {
        assert_eq!(site.get(path, &[]).await.status, 403, "{path}");
        assert_eq!(site.get(path, &token).await.status, 200, "{path}");
    }
    assert_eq!(site.get("/", &token).await.status, 401);
    assert_eq!(site.get("/", &[STAFF]).await.status, 403);
}

#[tokio::test]
async fn an_outer_layer_follows_the_condition() {
    let config = json!({"errors": true, "set": {"headers": {"x-stamp": "yes"}}});
    let when = json!([{"groups": ["staff"]}, {"paths": ["/open"]}]);
    let stamp = json!({"name": "response-transform", "config": config, "when": when});
    let acl = json!({"name": "acl", "config": {"allow": ["nobody"]}});
    for plugins in [
        json!([stamp, "key-auth", acl]),
        json!(["key-auth", acl, stamp]),
    ] {
        let site = Site::with(plugins).await;
        for (path, key, has_stamp) in [
            ("/", STAFF, true),
            ("/", VISITOR, false),
            ("/open", VISITOR, true),
        ] {
            let reply = site.get(path, &[key]).await;
            assert_eq!(reply.status, 403);
            assert_eq!(
                reply.header("x-stamp").is_some(),
                has_stamp,
                "{path} {key:?}"
            );
        }
    }
}

#[tokio::test]
async fn the_cache_separates_the_responses_that_an_entry_may_have_changed() {
    let config = json!({"set": {"headers": {"x-tier": "beta"}}});
    let when = json!({"headers": {"x-beta": "1"}});
    let transform = json!({"name": "request-transform", "config": config, "when": when});
    let site = Site::with(json!(["cache", transform, "module/tier"])).await;
    for _ in 0..2 {
        assert_eq!(site.get("/", &[("x-beta", "1")]).await.text(), "beta");
        assert_eq!(site.get("/", &[]).await.text(), "none");
    }
}

#[tokio::test]
async fn a_cached_response_does_not_pass_a_guard_after_a_skipped_handler() {
    let skipped =
        json!({"name": "module/guard", "position": "listed", "when": {"paths": ["/other"]}});
    let guard = json!({"name": "module/guard", "position": "listed"});
    let site = Site::with(json!(["cache", skipped, guard, "module/tier"])).await;
    assert_eq!(site.get("/", &[("x-token", "1")]).await.status, 200);
    assert_eq!(site.get("/", &[]).await.status, 403);
}

#[tokio::test]
async fn a_conditional_response_follows_the_guard_and_the_later_authentication() {
    let guard = json!({"name": "module/guard", "position": "listed"});
    let mock = json!({"name": "mock", "when": {"paths": ["/health"]}});
    let site = Site::with(json!([guard, mock, "key-auth"])).await;
    let token = ("x-token", "1");
    assert_eq!(site.get("/health", &[token]).await.status, 401);
    assert_eq!(site.get("/health", &[STAFF]).await.status, 403);
    assert_eq!(site.get("/health", &[STAFF, token]).await.status, 200);
    assert!(site.upstream.requests().is_empty());
}

#[tokio::test]
async fn a_request_that_skips_all_handlers_of_a_route_without_a_service_is_not_found() {
    let function = json!({"name": "module/tier", "when": {"paths": ["/tier"]}});
    let site = Site::with_lists(json!([]), json!({"service": null, "plugins": [function]})).await;
    assert_eq!(site.get("/tier", &[]).await.status, 200);
    assert_eq!(site.get("/other", &[]).await.status, 404);
}

#[tokio::test]
async fn a_skipped_cors_leaves_the_request_to_the_inherited_one() {
    let inherited = json!({"name": "cors", "config": {"allow_origins": [ORIGIN.1]}, "unless": {"paths": ["/none"]}});
    let own = json!({"name": "cors", "config": {"allow_origins": ["*"]}, "when": {"paths": ["/api"], "methods": ["POST"]}});
    let route = json!({"methods": ["GET", "POST"], "plugins": [own]});
    let site = Site::with_lists(json!([inherited]), route).await;
    let preflight = [ORIGIN, ("access-control-request-method", "POST")];
    for (path, allowed) in [
        ("/api", Some("*")),
        ("/page", Some(ORIGIN.1)),
        ("/none", None),
    ] {
        for (method, headers) in [("POST", &preflight[..1]), ("OPTIONS", &preflight[..])] {
            let reply = site.send(method, path, headers).await;
            let found = reply.header("access-control-allow-origin");
            assert_eq!(found, allowed, "{method} {path}");
        }
    }
    // Without `cors`, the route's `methods` apply to a preflight.
    assert_eq!(site.send("OPTIONS", "/none", &preflight).await.status, 405);
}

#[tokio::test]
async fn an_explanation_says_why_an_entry_is_skipped() {
    let auth = json!({"name": "key-auth", "unless": {"paths": ["/public/**"]}});
    let site = Site::with(json!([auth])).await;
    let request = Some(json!({"url": "/public/a"}));
    let explained = site
        .gateway
        .admin("POST", "/api/v1/explain", request)
        .await
        .json();
    let reason = "`unless` matches (paths /public/**)";
    let skipped = json!([{"name": "key-auth", "origin": "route", "reason": reason}]);
    assert_eq!(explained["skipped_plugins"], skipped);
    assert_eq!(explained["plugins"], json!([]));
}

#[tokio::test]
async fn invalid_conditions_are_rejected_at_their_field() {
    let site = Site::with(json!([])).await;
    for (name, when, field) in [
        ("request-id", json!({}), "when"),
        ("request-id", json!([]), "when"),
        ("request-id", json!({"paths": []}), "when/paths"),
        ("request-id", json!([{"paths": ["a"]}]), "when/0/paths/0"),
        (
            "request-id",
            json!({"headers": {"a": "${secret:a}"}}),
            "when",
        ),
        ("key-auth", json!({"headers": {"a": "1"}}), "when/headers"),
        ("key-auth", json!({"query": {"a": "1"}}), "when/query"),
    ] {
        let route = json!({"plugins": [{"name": name, "when": when}]});
        let bundle = Some(site.bundle(json!([]), route));
        let reply = site.gateway.admin("POST", "/api/v1/apply", bundle).await;
        assert_eq!(reply.status, 422, "{when}: {}", reply.text());
        let pointer = reply.json()["errors"][0]["pointer"].take();
        let expected = format!("/routes/0/plugins/0/{field}");
        assert_eq!(pointer, expected);
    }
}
