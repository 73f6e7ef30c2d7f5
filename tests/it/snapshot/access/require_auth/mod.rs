//! Tests of a service's `require_auth` setting: what satisfies it, and on which paths to the
//! service it is enforced.

mod audit;
mod paths;

use super::*;
use dgate_tests::client::{DEADLINE, poll_until};
use dgate_tests::upstream::{ClosedPort, RawUpstream};

const KEY: &str = "the-key-of-ann-0123456789";
/// The header line that authenticates a request as the consumer `ann`.
const WITH_KEY: &str = "apikey: the-key-of-ann-0123456789\r\n";

impl AccessFixture {
    /// A bundle with these routes, whose service `app` has `require_auth: setting`.
    fn with_require_auth(&self, setting: Value, routes: Value) -> Value {
        json!({"services": [{"name": "app", "urls": [self.upstream.url()], "require_auth": setting}], "routes": routes})
    }

    /// The status of a `GET` without credentials.
    async fn status_of(&self, target: &str) -> u16 {
        self.status_with(target, "").await
    }
}

/// A route for all paths with these plugins.
fn site_with(plugins: Value) -> Value {
    public_route("site", "/**", json!({"plugins": plugins}))
}

fn add_service(bundle: &mut Value, service: Value) {
    bundle["services"].as_array_mut().unwrap().push(service);
}

#[tokio::test]
async fn accepts_only_authentication_or_allowlist() {
    let fixture = AccessFixture::new();
    let auth_server = TestUpstream::echo();
    let down = ClosedPort::new();
    let forward = |url: String| {
        site_with(json!([plugin(
            "forward-auth",
            json!({"address": url, "fail_open": true})
        )]))
    };
    let restricted = |config| site_with(json!([plugin("ip-restriction", config)]));

    // The route, and the status of a request without and with an API key.
    for (route, without_key, with_key) in [
        (site(), 403, 403),
        (site_with(json!(["key-auth"])), 401, 200),
        // The anonymous consumer is not authenticated.
        (site_with(json!([optional_auth()])), 403, 200),
        // An approval of `forward-auth` counts, but `fail_open` does not.
        (forward(auth_server.url()), 200, 200),
        (forward(format!("http://{}", down.addr())), 403, 403),
        // An allowlist counts, unless it has all addresses. A denylist does not.
        (restricted(json!({"allow": ["127.0.0.1"]})), 200, 200),
        (restricted(json!({"allow": ["0.0.0.0/0"]})), 403, 403),
        (restricted(json!({"deny": [OFFICE]})), 403, 403),
        // The same applies to `clients`.
        (
            public_route("site", "/**", json!({"clients": ["127.0.0.1"]})),
            200,
            200,
        ),
        (
            public_route("site", "/**", json!({"clients": ["0.0.0.0/0"]})),
            403,
            403,
        ),
    ] {
        fixture
            .set(fixture.with_require_auth(json!(true), json!([route])))
            .await;

        // The client without a key claims to be `ann`, which must not count.
        assert_eq!(
            fixture
                .status_with("/", "x-consumer-username: ann\r\n")
                .await,
            without_key,
            "{route}"
        );
        assert_eq!(
            fixture.status_with("/", WITH_KEY).await,
            with_key,
            "{route}"
        );
    }
}

#[tokio::test]
async fn accepts_key_from_client_but_not_from_request_transform() {
    let fixture = AccessFixture::new();
    let transform = |config| plugin("request-transform", config);
    let rename = transform(json!({"rename": {"headers": {"x-token": "apikey"}}}));
    let add = |name: &str| transform(json!({"add": {"headers": {name: KEY}}}));
    let in_query = plugin("key-auth", json!({"in": ["query"]}));

    // Plugins that supply the key, and the query or header with which a client sends it itself.
    for (plugins, query, header) in [
        (
            json!([add("apikey"), "key-auth"]),
            String::new(),
            WITH_KEY.to_owned(),
        ),
        (
            json!([add("x-token"), rename, "key-auth"]),
            String::new(),
            format!("x-token: {KEY}\r\n"),
        ),
        (
            json!([
                transform(json!({"add": {"query": {"apikey": KEY}}})),
                in_query
            ]),
            format!("?apikey={KEY}"),
            String::new(),
        ),
    ] {
        let routes = json!([site_with(plugins.clone())]);
        fixture
            .set(fixture.with_require_auth(json!(["/admin"]), routes))
            .await;

        // The supplied key satisfies `key-auth`, but not `require_auth`.
        assert_eq!(fixture.status_of("/").await, 200, "{plugins}");
        assert_eq!(fixture.status_of("/admin").await, 403, "{plugins}");

        // The key as a part of another value does not count as sent by the client.
        assert_eq!(
            fixture.status_of(&format!("/admin?q=a{KEY}")).await,
            403,
            "{plugins}"
        );

        // The same key counts when the client sends it.
        assert_eq!(
            fixture
                .status_with(&format!("/admin{query}"), &header)
                .await,
            200,
            "{plugins}"
        );
    }
}

#[tokio::test]
async fn rejects_custom_credential_supplied_by_transform() {
    let fixture = AccessFixture::new();
    let auth_server = TestUpstream::echo();
    let forward = plugin("forward-auth", json!({"address": auth_server.url()}));
    let forward_cookie_only = plugin(
        "forward-auth",
        json!({"address": auth_server.url(), "request_headers": ["cookie"]}),
    );
    let add =
        |part: &str, name: &str| plugin("request-transform", json!({"add": {part: {name: KEY}}}));
    let add_token = add("headers", "x-token");
    let label = plugin(
        "request-transform",
        json!({"set": {"headers": {"x-environment": "production"}}}),
    );
    let rename = plugin(
        "request-transform",
        json!({"rename": {"headers": {"x-old": "x-new"}}}),
    );
    let request_id = plugin(
        "request-id",
        json!({"header_name": "x-id", "trust_incoming": false}),
    );
    let add_client_ip = plugin(
        "request-transform",
        json!({"placeholders": true, "set": {"headers": {"x-client": "{client.ip}"}}}),
    );

    // The route's plugins, and the status for a client that sends no token. `forward-auth` and
    // `module/m` approve every request, so each 403 comes from `require_auth`.
    for (plugins, status) in [
        // The value comes from the request.
        (json!([add_client_ip, forward]), 200),
        // A constant for all requests describes them.
        (json!([label, forward]), 200),
        (json!([label, "module/m"]), 200),
        // A default precedes a check that might read it.
        (json!([add("headers", "x-client"), forward]), 403),
        (json!([add_token, "module/m"]), 403),
        (json!([add_token, forward]), 403),
        (json!([add("query", "token"), "module/m"]), 403),
        (json!([add("query", "token"), forward_cookie_only]), 403),
        // The check does not get this header.
        (json!([add_token, forward_cookie_only]), 200),
        // The check runs first.
        (json!([forward, add_token]), 200),
        // This header is known not to be a credential.
        (json!([add("headers", "User-Agent"), forward]), 200),
        // A request ID and a renamed header of the client supply no credential.
        (
            json!([request_id, optional_auth(), rename, "module/m"]),
            200,
        ),
    ] {
        let mut bundle =
            fixture.with_require_auth(json!(["/admin"]), json!([site_with(plugins.clone())]));
        bundle["modules"] =
            json!([{"name": "m", "source": "export const authenticate = () => ({ name: 'bob' })"}]);

        // The change warns only about plugins whose requests are rejected.
        let text = fixture.try_set(bundle).await.text();
        let warns = text.contains("might accept as a credential");
        assert_eq!(warns, status == 403, "{plugins}: {text}");

        // A client without the token gets the status of the case.
        let unrelated =
            "x-old: 1\r\nx-request-id: a\r\nauthorization: Other b\r\ncookie: c=d; e\r\n";
        let actual = fixture.status_with("/admin?page=2", unrelated).await;
        assert_eq!(actual, status, "{plugins}");

        // A client that sends the token itself is always accepted.
        let token = format!("x-token: {KEY}\r\n");
        assert_eq!(
            fixture.status_with("/admin", &token).await,
            200,
            "{plugins}"
        );
    }
}

#[tokio::test]
async fn applies_to_path_chosen_by_module() {
    let fixture = AccessFixture::new();
    let url = fixture.upstream.url();

    // Each module sends the client's request for `/` to `/admin` of the upstream.
    for source in [
        "export const requestHandler = (ctx) => ctx.next(new URL('/admin', ctx.url))".to_owned(),
        "export const requestHandler = (ctx) => ctx.next(new URL('/admin', ctx.url), { service: 'app' })".to_owned(),
        format!("export const fetchUpstream = () => '{url}/admin'"),
    ] {
        let route = public_route("site", "/**", json!({"plugins": [optional_auth()], "modules": ["m"]}));
        let mut bundle = fixture.with_require_auth(json!(["/admin"]), json!([route]));
        bundle["modules"] = json!([{"name": "m", "source": source, "permissions": {"net": ["127.0.0.1"]}}]);
        fixture.set(bundle).await;
        assert_eq!(fixture.status_of("/").await, 403, "{source}");
        assert_eq!(fixture.status_with("/", WITH_KEY).await, 200, "{source}");
    }
}

#[tokio::test]
async fn counts_module_as_authentication_only_if_it_exports_authenticate() {
    let fixture = AccessFixture::new();
    let supplies_key = format!(
        "export function requestModifier(ctx) {{ ctx.request.headers.set('apikey', '{KEY}') }}"
    );

    // The module, the plugins, the status without credentials, and whether the change warns.
    for (source, plugins, status, warns) in [
        // The module authenticates.
        (
            "export const authenticate = () => ({ name: 'bob' })",
            json!(["module/m"]),
            200,
            false,
        ),
        // The route can authenticate, but a key from a module does not count.
        (
            supplies_key.as_str(),
            json!(["module/m", "key-auth"]),
            403,
            false,
        ),
        // Nothing on the route can authenticate.
        (supplies_key.as_str(), json!(["module/m"]), 403, true),
    ] {
        let mut bundle = fixture.with_require_auth(json!(true), json!([site_with(plugins)]));
        bundle["modules"] = json!([{"name": "m", "source": source}]);
        fixture.reset().await;
        let text = fixture.try_set(bundle).await.text();
        assert_eq!(text.contains("has no authentication"), warns, "{text}");
        assert_eq!(fixture.status_of("/").await, status, "{source}");
    }
}

#[tokio::test]
async fn rejects_key_supplied_by_module_for_chosen_service() {
    let fixture = AccessFixture::new();
    let route = public_route("site", "/**", json!({"service": null, "modules": ["m"]}));
    let mut bundle = fixture.with_require_auth(json!(true), json!([route]));
    bundle["services"][0]["plugins"] = json!(["key-auth"]);
    let source = format!(
        "export const requestHandler = (ctx) => ctx.next(new Request(ctx.url, {{ headers: {{ apikey: '{KEY}' }} }}), {{ service: 'app' }})"
    );
    bundle["modules"] = json!([{"name": "m", "source": source}]);
    fixture.set(bundle).await;
    assert_eq!(fixture.status_of("/").await, 403);
    assert_eq!(fixture.status_with("/", WITH_KEY).await, 200);
}

/// Settings with which a service passes requests on to the service `app`: a traffic split, a mirror
/// and a circuit breaker's fallback.
fn indirections() -> [Value; 3] {
    let split = plugin(
        "traffic-split",
        json!({"rules": [{"backends": [{"service": "app"}]}]}),
    );
    let mirror = plugin("mirror", json!({"service": "app"}));
    [
        json!({"plugins": [split]}),
        json!({"plugins": [mirror]}),
        json!({"circuit_breaker": {"consecutive_failures": 1, "fallback": {"service": "app"}}}),
    ]
}

/// A route to the service `front`, which has these settings and whose endpoint is down. The service
/// `app` requires authentication.
fn indirect_bundle(fixture: &AccessFixture, down: &ClosedPort, mut front: Value) -> Value {
    front["name"] = "front".into();
    front["urls"] = json!([format!("http://{}", down.addr())]);
    let fields = json!({"service": "front", "plugins": [optional_auth()]});
    let routes = json!([public_route("site", "/**", fields)]);
    let mut bundle = fixture.with_require_auth(json!(true), routes);
    add_service(&mut bundle, front);
    bundle
}

#[tokio::test]
async fn applies_to_indirectly_reached_service() {
    let down = ClosedPort::new();
    for front in indirections() {
        let fixture = AccessFixture::new();
        fixture
            .set(indirect_bundle(&fixture, &down, front.clone()))
            .await;

        // The requests are repeated, because the fallback applies only after a failure.
        poll_until(DEADLINE, "the service gets requests", async || {
            fixture.status_of("/anonymous").await;
            fixture.status_with("/with-key", WITH_KEY).await;
            fixture.upstream.requests().len() > 1
        })
        .await;

        // Only the requests with a key have arrived.
        assert!(
            fixture
                .upstream
                .requests()
                .iter()
                .all(|request| request.path() == "/with-key"),
            "{front}"
        );
    }
}

#[tokio::test]
async fn warns_when_removed_from_indirectly_reached_service() {
    let down = ClosedPort::new();
    for front in indirections() {
        let fixture = AccessFixture::new();
        let mut bundle = indirect_bundle(&fixture, &down, front.clone());
        fixture.set(bundle.clone()).await;
        bundle["services"][0]["require_auth"] = false.into();

        // The warning `opened` names the route that is now public and the one that was protected.
        // Here, both are `site`.
        assert_eq!(
            summarize(&fixture.set(bundle).await),
            ["opened site around site"],
            "{front}"
        );
    }
}

#[tokio::test]
async fn does_not_exempt_preflight_websocket_or_grpc() {
    let fixture = AccessFixture::new();
    fixture
        .set(fixture.with_require_auth(json!(true), json!([site()])))
        .await;
    for (method, headers) in [
        (
            "OPTIONS",
            "origin: http://a.test\r\naccess-control-request-method: PUT",
        ),
        ("GET", "connection: upgrade\r\nupgrade: websocket"),
        (
            "POST",
            "content-type: application/grpc\r\nte: trailers\r\ncontent-length: 0",
        ),
    ] {
        let reply = send_raw(
            fixture.gateway.addr(),
            format!("{method} /a/b HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n\r\n"),
        )
        .await;

        // The gRPC status 7 is `PERMISSION_DENIED`.
        assert!(
            reply.status == 403 || reply.header("grpc-status") == Some("7"),
            "{method}: {}",
            reply.status
        );
    }
    assert!(fixture.upstream.requests().is_empty());
}

#[tokio::test]
async fn exempts_health_checks() {
    let fixture = AccessFixture::new();
    let mut bundle = fixture.with_require_auth(json!(true), json!([site()]));
    bundle["services"][0]["health_check"] =
        json!({"active": {"path": "/health", "interval": "100ms"}});
    fixture.set(bundle).await;
    poll_until(DEADLINE, "a health check", async || {
        !fixture.upstream.requests().is_empty()
    })
    .await;
    assert!(
        fixture
            .upstream
            .requests()
            .iter()
            .all(|request| request.path() == "/health")
    );
}

#[tokio::test]
async fn applies_to_cache_hits() {
    let fixture = AccessFixture::new();
    let upstream = RawUpstream::with_response(
        "HTTP/1.1 200 OK\r\ncache-control: public, max-age=600\r\nconnection: close\r\ncontent-length: 2\r\n\r\nok",
    );
    let mut bundle = fixture.with_require_auth(
        json!(false),
        json!([site_with(json!([optional_auth(), "cache"]))]),
    );
    bundle["services"][0]["urls"] = json!([upstream.url()]);
    fixture.set(bundle.clone()).await;

    // Without `require_auth`, the second request is a cache hit.
    for _ in 0..2 {
        assert_eq!(fixture.status_of("/admin").await, 200);
    }
    assert_eq!(upstream.connections(), 1);

    // With it, anonymous requests are rejected, even after an authenticated one has been cached.
    bundle["services"][0]["require_auth"] = json!(["/admin"]);
    fixture.set(bundle).await;
    for _ in 0..2 {
        assert_eq!(fixture.status_of("/admin").await, 403);
        assert_eq!(fixture.status_with("/admin", WITH_KEY).await, 200);
    }
    // Only the first authenticated request has reached the upstream. The second was a cache hit.
    assert_eq!(upstream.connections(), 2);
}

#[tokio::test]
async fn rejects_invalid_settings() {
    let fixture = AccessFixture::new();
    // A relative path, wildcards, parameters, a dot segment, a query, and a comma.
    let prefixes = [
        "admin", "/admin/*", "/**/x", "/u/{id}", "/u/:id", "/a/../b", "/a?b", "/a,/b",
    ];
    let settings = prefixes
        .map(|prefix| json!([prefix]))
        .into_iter()
        .chain([json!([]), json!(1)]);
    let mut bundles: Vec<_> = settings
        .map(|setting| fixture.with_require_auth(setting, json!([])))
        .collect();
    // A TCP service does not support `require_auth`.
    bundles.push(json!({"services": [{"name": "db", "urls": [format!("tcp://{}", fixture.upstream.addr())], "require_auth": true}]}));

    for bundle in bundles {
        let reply = fixture.try_set(bundle.clone()).await;
        assert_eq!(reply.status, 422, "{bundle}");
        assert!(reply.text().contains("/require_auth"), "{}", reply.text());
    }
}
