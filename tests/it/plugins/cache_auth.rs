//! Tests of the cache combined with authentication in modules and in plugin request handlers.
//!
//! Any handler might authenticate, so the cache works on both sides of it. If the handler calls the
//! service, the cache stores the service's response, and the handler runs for every request. If the
//! handler generates a page itself, the cache stores that page per credential, and a hit skips the
//! handler. See "Routes with modules" in `docs/reference/cache.md`.

use super::Site;
use dgate::{Body, BoxError, Exchange, Flow, Interrupt, Next, Plugin, Request, Response, Setup};
use dgate_tests::client::{DEADLINE, poll_until};
use dgate_tests::fixtures::proxy_with_plugins;
use dgate_tests::gateway::{TestGateway, loaded};
use dgate_tests::process::TestDir;
use dgate_tests::tables::{assert_responses, send};
use dgate_tests::upstream::{RecordedRequest, TestUpstream};
use futures_util::future::join_all;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

// Values of `Cache-Status`.
const HIT: &str = "dgate; hit";
const MISS: &str = "dgate; fwd=miss";
const STORED: &str = "dgate; fwd=miss; stored";

/// Rejects unauthenticated clients, responds to `/own` itself, and forwards other requests.
const AUTH_WORKER: &str = "export default { fetch(request) {
    const user = request.headers.get('x-key') ?? request.headers.get('cookie') ?? request.headers.get('authorization');
    const headers = { 'cache-control': 'public, max-age=600' };
    if (!user) return new Response('no', { status: 401, headers });
    return request.url.endsWith('/own') ? new Response(user, { headers }) : fetch(request);
} }";

/// The `cache` plugin with a default lifetime.
fn cache() -> Value {
    json!({"name": "cache", "config": {"ttl": "1h"}})
}

/// Responds with the value of `X-Key` as the body, and with the number of the request in the header
/// `n`. Only `/public` and `/stale` have an explicit cache lifetime.
fn numbering_upstream() -> TestUpstream {
    let count = AtomicUsize::new(1);
    TestUpstream::with(move |req: RecordedRequest| {
        let control = match req.uri.path() {
            "/public" => "public, max-age=600",
            "/stale" => "public, max-age=0, stale-while-revalidate=600",
            _ => "no-transform",
        };
        let response = http::Response::builder()
            .header("cache-control", control)
            .header("cache-tag", "service")
            .header("n", count.fetch_add(1, SeqCst));
        std::future::ready(
            response
                .body(req.header("x-key").unwrap_or("").to_owned())
                .unwrap(),
        )
    })
}

/// A proxy with these plugins and up to two modules, in this order.
fn bundle_with_modules(upstream: &TestUpstream, plugins: Value, sources: &[&str]) -> Value {
    let mut bundle = proxy_with_plugins(upstream.url(), plugins);
    let names = &["first", "second"][..sources.len()];
    bundle["modules"] = names
        .iter()
        .zip(sources)
        .map(|(name, source)| json!({"name": name, "source": source}))
        .collect();
    let listed = names
        .iter()
        .map(|name| json!({"name": name, "position": "listed"}));
    bundle["routes"][0]["modules"] = listed.collect();
    bundle
}

/// Starts a gateway for `bundle_with_modules`.
fn site_with_modules(plugins: Value, sources: &[&str]) -> Site {
    let upstream = numbering_upstream();
    let gateway = TestGateway::start(bundle_with_modules(&upstream, plugins, sources));
    Site { gateway, upstream }
}

/// Requests which show that a hit, a range or a condition never bypasses authentication by `X-Key`.
fn authentication_rows() -> Value {
    json!([
        ["GET /", 401],
        ["GET /\nX-Key: ann", 200, {"body": "ann", "cache-status": STORED}],
        ["GET /", 401],
        ["GET /\nX-Key: bob", 200, {"body": "bob"}],
        // Ann gets her cached page, including with these additional headers.
        ["GET /\nX-Key: ann\nUser-Agent: other\nCF-Ray: 1", 200, {"body": "ann", "cache-status": HIT}],
        ["GET /\nX-Key: ann\nCache-Control: only-if-cached", 200, {"cache-status": HIT}],
        ["GET /\nX-Key: ann\nRange: bytes=0-1", 206, {"body": "an", "cache-status": HIT}],
        // A POST invalidates the page.
        ["POST /\nX-Key: ann", 200, {"cache-status": "dgate; fwd=method"}],
        ["GET /\nX-Key: ann", 200, {"cache-status": STORED}],
        // Users share a public page, but still have to authenticate.
        ["GET /public\nX-Key: ann", 200],
        ["GET /public\nX-Key: bob", 200, {"cache-status": HIT}],
        ["GET /public", 401],
        ["GET /public\nRange: bytes=0-1", 401],
        ["GET /public\nIf-None-Match: *", 401],
    ])
}

#[tokio::test]
async fn authenticates_in_any_hook_before_hit() {
    let check =
        "if (!ctx.request.headers.has('x-key')) return new Response('no', { status: 401 });";
    for source in [
        AUTH_WORKER.to_owned(),
        format!("export function requestModifier(ctx) {{ {check} }}"),
        format!("export function requestHandler(ctx) {{ {check} return ctx.next() }}"),
        format!(
            "export default {{ fetch(request, env, ctx) {{ {check} ctx.passThroughOnException(); throw new Error() }} }}"
        ),
    ] {
        site_with_modules(json!([cache()]), &[&source])
            .assert_responses(authentication_rows())
            .await;
    }
}

#[tokio::test]
async fn authenticates_before_hit_in_each_isolation() {
    let upstream = numbering_upstream();
    for isolation in ["request", "thread"] {
        let mut bundle =
            bundle_with_modules(&upstream, json!(["compress", cache()]), &[AUTH_WORKER]);
        bundle["modules"][0]["isolation"] = isolation.into();
        assert_responses(&TestGateway::start(bundle), authentication_rows()).await;
    }
}

#[tokio::test]
async fn serves_stale_page_only_to_user_who_fetched_it() {
    // The upstream sends one page that is immediately stale, and then fails with 500.
    let count = AtomicUsize::new(0);
    let upstream = TestUpstream::with(move |_: RecordedRequest| {
        let mut response = http::Response::builder().status(500);
        if count.fetch_add(1, SeqCst) == 0 {
            response = response
                .status(200)
                .header("cache-control", "max-age=0, stale-if-error=600");
        }
        std::future::ready(response.body(String::new()).unwrap())
    });
    let gateway = TestGateway::start(bundle_with_modules(
        &upstream,
        json!(["cache"]),
        &[AUTH_WORKER],
    ));
    let rows = json!([
        ["GET /\nX-Key: ann", 200],
        // Ann's stale page replaces the 500. Bob has no stored page, so he gets the error.
        ["GET /\nX-Key: ann", 200, {"cache-status": "dgate; fwd=stale; fwd-status=500"}],
        ["GET /\nX-Key: bob", 500],
        ["GET /", 401],
    ]);
    assert_responses(&gateway, rows).await;
}

/// Like [`AUTH_WORKER`], as a native plugin.
struct NativeAuth;

#[dgate::plugin]
impl Plugin for NativeAuth {
    const NAME: &'static str = "native-auth";
    type Config = ();

    fn new((): (), _: &Setup) -> Result<Self, BoxError> {
        Ok(Self)
    }

    async fn request_handler(&self, ctx: &Exchange, req: Request, next: Next) -> Flow<Response> {
        if !req.headers().contains_key("x-key") {
            return Err(Interrupt::reply(http::StatusCode::UNAUTHORIZED));
        }
        if req.uri().path() == "/own" {
            ctx.set_personal();
            return Ok(Response::new(Body::from("own")));
        }
        Ok(next.run(req).await?)
    }
}

#[tokio::test]
async fn native_plugin_authenticates_and_keeps_own_page_private_on_either_side_of_cache() {
    let upstream = numbering_upstream();
    for plugins in [
        json!([cache(), "native-auth"]),
        json!(["native-auth", cache()]),
    ] {
        let builder = dgate::DGate::builder().loaded(loaded(json!({}), json!({})));
        let gateway = TestGateway::serving(builder.plugin::<NativeAuth>());
        gateway
            .apply(proxy_with_plugins(upstream.url(), plugins))
            .await;
        assert_responses(&gateway, authentication_rows()).await;
        // The plugin marks `/own` as personal. A hit would have `Age`.
        let personal = json!(["GET /own\nX-Key: ann", 200, {"age": null}]);
        assert_responses(&gateway, json!([personal, personal])).await;
    }
}

#[tokio::test]
async fn stores_handler_page_per_credential() {
    let site = site_with_modules(json!([cache()]), &[AUTH_WORKER]);
    for name in ["X-Key", "Cookie", "Authorization"] {
        site.assert_responses(json!([
            [format!("GET /own\n{name}: ann"), 200, {"cache-status": STORED}],
            ["GET /own", 401, {"cache-status": MISS}],
            [format!("GET /own\n{name}: bob"), 200, {"body": "bob"}],
            [format!("GET /own\n{name}: ann"), 200, {"body": "ann", "cache-status": HIT}],
        ]))
        .await;
    }
}

/// Unlike a 401, the handler's redirect is stored, but only for clients without credentials.
#[tokio::test]
async fn does_not_serve_login_redirect_to_authenticated_client() {
    site_with_modules(json!([cache()]), &[&AUTH_WORKER.replace("401", "302")])
        .assert_responses(json!([
            ["GET /", 302],
            ["GET /\nCookie: id=ann", 200],
            ["GET /\nX-Key: ann", 200],
            ["GET /", 302, {"cache-status": HIT}],
        ]))
        .await;
}

#[tokio::test]
async fn caches_handler_behind_authentication() {
    let page = "export function requestHandler() { return new Response('page') }";
    site_with_modules(json!([cache()]), &[AUTH_WORKER, page])
        .assert_responses(json!([
            ["GET /\nX-Key: ann", 200, {"cache-status": STORED}],
            ["GET /\nX-Key: ann", 200, {"body": "page", "cache-status": HIT}],
            ["GET /", 401],
        ]))
        .await;
}

/// Each expression marks the page as personal, or reads something that is not in the cache key.
#[tokio::test]
async fn does_not_store_client_dependent_page() {
    for client_value in [
        "ctx.client.ip",
        "ctx.request.cf.httpProtocol",
        "[...ctx.request.headers].length",
        "ctx.request.headers.get('x-forwarded-for')",
        "ctx.state.user",
        "ctx.setPersonal()",
    ] {
        let source = format!(
            "export function requestModifier(ctx) {{ ctx.state.user = 'ann' }}
            export function requestHandler(ctx) {{ return new Response({client_value}) }}"
        );
        // The last element only labels the row in a failure message.
        let row = json!(["GET /", 200, {"cache-status": MISS}, client_value]);
        site_with_modules(json!([cache()]), &[&source])
            .assert_responses(json!([row, row]))
            .await;
    }
}

#[tokio::test]
async fn does_not_store_page_when_side_call_gets_client_ip() {
    let auth_service = numbering_upstream();

    // The request's own headers include the client's IP address, and the fixed headers do not.
    for (headers, second_cache_status) in
        [("ctx.request.headers", MISS), ("{ accept: '*/*' }", HIT)]
    {
        let source = format!(
            "export async function requestHandler(ctx) {{
                const verdict = await fetch('{}', {{ headers: {headers} }});
                return new Response(String(verdict.ok));
            }}",
            auth_service.url()
        );
        let mut bundle = bundle_with_modules(&auth_service, json!([cache()]), &[&source]);
        bundle["modules"][0]["permissions"] = json!({"net": [auth_service.addr().to_string()]});
        let rows = json!([["GET /", 200], ["GET /", 200, {"cache-status": second_cache_status}]]);
        assert_responses(&TestGateway::start(bundle), rows).await;
    }
}

#[tokio::test]
async fn shares_only_public_responses_with_personal_request() {
    for source in [
        "export function requestModifier(ctx) { ctx.setPersonal() }",
        "export default { fetch(request, env, ctx) { ctx.setPersonal(); return fetch(request) } }",
    ] {
        site_with_modules(json!([cache()]), &[source])
            .assert_responses(json!([
                ["GET /", 200],
                // The second upstream response, so the first was not cached.
                ["GET /", 200, {"n": "2"}],
                ["GET /public", 200],
                ["GET /public", 200, {"cache-status": HIT}],
            ]))
            .await;
    }
}

/// The cache has already responded by then, so the call throws instead of having no effect.
#[tokio::test]
async fn fails_set_personal_in_response_modifier() {
    let too_late = "export function responseModifier(ctx) { ctx.setPersonal() }";
    site_with_modules(json!([cache()]), &[too_late])
        .assert_responses(json!([["GET /", 500]]))
        .await;
}

/// The module removes the query, so only `X-Key` tells the users apart. The random `X-Nonce` would
/// prevent every hit if it were not ignored.
#[tokio::test]
async fn varies_by_headers_that_module_sets_unless_ignored() {
    let source = "export function requestModifier(ctx) {
        const headers = { 'x-key': ctx.query.get('token'), 'x-nonce': Math.random() };
        return new Request(new URL('/', ctx.url), { headers });
    }";
    let cache = json!({"name": "cache", "config": {"ttl": "1h", "ignore_headers": ["X-Nonce"]}});
    site_with_modules(json!([cache]), &[source])
        .assert_responses(json!([
            ["GET /?token=ann", 200],
            ["GET /?token=bob", 200, {"body": "bob"}],
            ["GET /?token=ann", 200, {"body": "ann", "cache-status": HIT}],
        ]))
        .await;
}

#[tokio::test]
async fn stores_each_handler_call_separately() {
    let source = "export async function requestHandler(ctx) {
        const number = async (path) => (await ctx.next(new URL(path, ctx.url))).headers.get('n');
        return new Response(await number('/public?a') + await number('/public?b'), { headers: { 'x-run': ctx.id } });
    }";
    let site = site_with_modules(json!([cache()]), &[source]);
    let first = send(&site.gateway, "GET /").await;
    let second = send(&site.gateway, "GET /").await;
    // Both pages consist of upstream responses 1 and 2, although the handler ran twice.
    assert_eq!([first.text(), second.text()], ["12", "12"]);
    assert_ne!(first.header("x-run"), second.header("x-run"));
}

#[tokio::test]
async fn collapses_misses_only_per_user() {
    let site = site_with_modules(json!([cache()]), &[AUTH_WORKER]);
    for path in ["/", "/own"] {
        let gateway = &site.gateway;
        let assert_gets_own_page = |(header, body)| async move {
            let reply = send(gateway, &format!("GET {path}{header}")).await;
            assert_eq!(reply.text(), body);
        };
        // Each visitor's header line and expected body. The anonymous visitor gets `no`.
        let visitors = [("\nX-Key: ann", "ann"), ("", "no"), ("\nX-Key: bob", "bob")];
        join_all(visitors.repeat(6).into_iter().map(assert_gets_own_page)).await;
    }
    // One request for each user. The handler responds to `/own` itself.
    assert_eq!(site.upstream.requests().len(), 2);
}

#[tokio::test]
async fn authenticates_background_refresh() {
    let site = site_with_modules(json!([cache()]), &[AUTH_WORKER]);

    // `/stale` is refreshed in the background. A cached page from a later upstream request shows
    // that the refresh passed authentication.
    poll_until(DEADLINE, "the refreshed response", async || {
        let reply = send(&site.gateway, "GET /stale\nX-Key: ann").await;
        site.assert_responses(json!([["GET /stale", 401]])).await;
        reply.header("n") != Some("1") && reply.header("age").is_some()
    })
    .await;
}

#[tokio::test]
async fn shares_cached_file_while_handler_still_authenticates_other_paths() {
    let dir = TestDir::new().file("a.txt", "file");
    let files =
        json!({"name": "files", "config": {"root": dir.path(), "cache_control": "max-age=600"}});
    let site = site_with_modules(json!([cache(), files]), &[AUTH_WORKER]);
    // `files` has no file for these paths, so it passes them on to the Worker.
    site.assert_responses(authentication_rows()).await;
    // `files` serves this path before the Worker runs, so users share the response.
    site.assert_responses(json!([
        ["GET /a.txt\nCookie: id=ann", 200],
        ["GET /a.txt\nCookie: id=bob", 200, {"body": "file", "cache-status": HIT}],
    ]))
    .await;
}

/// `mirror` after `cache` usually copies only misses. Here every request reaches the handler, and
/// the copy is made before that, so hits and rejected requests are copied too.
#[tokio::test]
async fn mirrors_only_requests_that_pass_the_handler() {
    let copies = numbering_upstream();
    let upstream = numbering_upstream();
    let mirror = json!({"name": "mirror", "config": {"service": "copies"}});
    let mut bundle = bundle_with_modules(&upstream, json!([cache(), mirror]), &[AUTH_WORKER]);
    bundle["services"]
        .as_array_mut()
        .unwrap()
        .push(json!({"name": "copies", "urls": [copies.url()]}));
    let gateway = TestGateway::start(bundle);
    assert_responses(&gateway, authentication_rows()).await;
    poll_until(DEADLINE, "all copies", async || {
        copies.requests().len() == upstream.requests().len()
    })
    .await;
}

/// A Worker whose `fetch` has this body.
fn worker(body: &str) -> String {
    format!("export default {{ async fetch(request, env, ctx) {{ {body} }} }}")
}

/// A handler that reads the service's response, and then runs `change` on its `headers`.
fn header_changing_worker(change: &str) -> String {
    worker(&format!(
        "const page = await fetch(request);
        const text = await page.text();
        const headers = new Headers(page.headers);
        await new Promise((resolve) => setTimeout(resolve, 10));
        {change};
        return new Response(text, {{ headers }});"
    ))
}

#[tokio::test]
async fn lets_any_handler_make_page_uncacheable() {
    for change in [
        "headers.set('cache-control', 'private')",
        "headers.set('cache-control', 'no-store')",
        "headers.set('cache-control', 'max-age=0')",
        "headers.set('set-cookie', 'id=1')",
        "headers.set('vary', '*')",
        "ctx.setPersonal()",
        "throw new Error()",
    ] {
        let source = header_changing_worker(change);
        for sources in [[&source, AUTH_WORKER], [AUTH_WORKER, &source]] {
            let site = site_with_modules(json!([cache()]), &sources);
            let visit = || send(&site.gateway, "GET /public\nX-Key: ann");

            // All four requests reach the upstream, including the three concurrent ones.
            join_all([visit(), visit(), visit()]).await;
            assert_ne!(visit().await.header("cache-status"), Some(STORED));
            assert_eq!(site.upstream.requests().len(), 4, "{change}");
        }
    }
}

#[tokio::test]
async fn applies_cache_headers_of_handler() {
    let source = header_changing_worker(
        "headers.set('tag-seen-by-handler', headers.get('cache-tag'));
        headers.set('cache-tag', 'handler');
        headers.set('vary', 'accept-language');
        headers.set('cache-control', 'public, max-age=600')",
    );
    let site = site_with_modules(json!(["cache"]), &[&source]);

    // Each round ends with a purge by the handler's or the service's tag, so the next round starts
    // with a miss.
    for tag in ["handler", "service", "handler"] {
        site.assert_responses(json!([
            // The handler supplies the lifetime. Only the handler sees the service's tag.
            ["GET /", 200, {"cache-status": STORED, "tag-seen-by-handler": "service", "cache-tag": null}],
            ["GET /", 200, {"cache-status": HIT, "tag-seen-by-handler": "service", "cache-tag": null}],
            // The handler's `Vary` selects another entry.
            ["GET /\nAccept-Language: de", 200, {"cache-status": STORED}],
            // The handler's `public` cannot extend sharing to requests with cookies.
            ["GET /\nCookie: id=ann", 200, {"cache-status": MISS}],
        ]))
        .await;
        let purge = format!("/api/v1/cache/default?tag={tag}");
        site.gateway.admin("DELETE", &purge, None).await;
    }
}

/// A call might be an authentication check, unless it is the handler's only one and provides the
/// response. `ttl` must not cache such a check.
#[tokio::test]
async fn applies_ttl_only_to_single_call_responses() {
    let side_call = "ctx.next(new URL('/other', request.url))";
    // With this `max_wait`, the test times out if a call waits for the handler's other call.
    let cache = json!({"name": "cache", "config": {"ttl": "1h", "max_wait": "1h"}});

    // The page is requested twice. Only the first case is cached, so the other handlers repeat
    // all their calls.
    for (body, upstream_requests) in [
        (format!("return {side_call}"), 1),
        (format!("await {side_call}; return new Response('page')"), 2),
        (format!("await {side_call}; return ctx.next()"), 4),
        (format!("await {side_call}; return {side_call}"), 4),
        (
            format!("return (await Promise.all([{side_call}, {side_call}]))[1]"),
            4,
        ),
    ] {
        let site = site_with_modules(json!([cache]), &[&worker(&body)]);
        site.assert_responses(json!([["GET /", 200], ["GET /", 200]]))
            .await;
        assert_eq!(site.upstream.requests().len(), upstream_requests, "{body}");
    }
}

/// The handler posts to `/log` for each request, which must not invalidate the page at `/public`.
#[tokio::test]
async fn keeps_page_after_post_by_handler() {
    let source = header_changing_worker(
        "await ctx.next(new Request(new URL('/log', request.url), { method: 'POST' }))",
    );

    // All three responses come from the first upstream request.
    let row = json!(["GET /public", 200, {"n": "1"}]);
    site_with_modules(json!([cache()]), &[&source])
        .assert_responses(json!([row, row, row]))
        .await;
}

#[tokio::test]
async fn varies_by_headers_that_handler_reads() {
    for method in ["get", "has"] {
        let source = worker(&format!(
            "return new Response('', {{ status: request.headers.{method}('origin') ? 200 : 403 }})"
        ));
        let rows = json!([
            ["GET /\nOrigin: https://a.test", 200],
            ["GET /", 403],
            ["GET /\nOrigin: https://a.test", 200, {"cache-status": HIT}],
            // The handler's response to a range request is not stored.
            ["GET /new\nOrigin: https://a.test\nRange: bytes=0-1", 200, {"cache-status": MISS}],
        ]);
        site_with_modules(json!([cache()]), &[&source])
            .assert_responses(rows)
            .await;
    }
}

/// An exception might mean that access was revoked, so `stale-if-error` does not apply to it.
#[tokio::test]
async fn withholds_stale_page_when_authentication_throws() {
    // Only the second request is conditional, because the cache revalidates.
    let source = worker(
        "if (request.headers.has('if-none-match')) throw new Error('revoked');
        return new Response('page', { headers: { etag: '\"1\"', 'cache-control': 'max-age=0, stale-if-error=600' } })",
    );
    let rows = json!([["GET /", 200, {"cache-status": STORED}], ["GET /", 500]]);
    site_with_modules(json!([cache()]), &[&source])
        .assert_responses(rows)
        .await;
}

/// Unlike the upstream's 429, a handler's 429 rejects the client.
#[tokio::test]
async fn withholds_stale_page_when_handler_throttles() {
    // Only the second request is conditional, because the cache revalidates.
    let source = worker(
        "if (request.headers.has('if-none-match')) return new Response('no', { status: 429 });
        return new Response('page', { headers: { etag: '\"1\"', 'cache-control': 'max-age=0, stale-if-error=600' } })",
    );
    let rows = json!([["GET /", 200, {"cache-status": STORED}], ["GET /", 429]]);
    site_with_modules(json!([cache()]), &[&source])
        .assert_responses(rows)
        .await;
}

#[tokio::test]
async fn does_not_vary_by_custom_request_id_header() {
    let id = json!({"name": "request-id", "config": {"header_name": "x-req"}});
    let site = site_with_modules(
        json!([id, cache()]),
        &["export function requestModifier() {}"],
    );
    // Each user sends two requests with different IDs in `x-req`. Only the first may reach the
    // upstream. 70 users exceed the usual 64 variants of a URL, which do not limit per-user pages.
    let users = 70;
    for user in (0..users).chain(0..users) {
        send(&site.gateway, &format!("GET /\nX-Key: {user}")).await;
    }
    assert_eq!(site.upstream.requests().len(), users);
}

/// The article leaves `ctx.state` empty, so it is stored. The modifier's read of `Origin` must keep
/// it from guests.
#[tokio::test]
async fn varies_by_header_that_decides_ctx_state() {
    let source = "export function requestModifier(ctx) {
            if (!ctx.request.headers.has('origin')) ctx.state.isGuest = true;
        }
        export function requestHandler(ctx) { return new Response(ctx.state.isGuest ? 'teaser' : 'article') }";
    let rows = json!([
        ["GET /\nOrigin: https://a.test", 200, {"body": "article"}],
        ["GET /", 200, {"body": "teaser"}],
        ["GET /\nOrigin: https://a.test", 200, {"body": "article", "cache-status": HIT}],
    ]);
    site_with_modules(json!([cache()]), &[source])
        .assert_responses(rows)
        .await;
}

#[tokio::test]
async fn keeps_vary_after_revalidation() {
    let source = worker(
        "if (request.headers.has('if-none-match')) {
            return new Response(null, { status: 304, headers: { 'cache-control': 'max-age=600' } });
        }
        if (!request.headers.has('origin')) return new Response('no', { status: 403 });
        return new Response('page', { headers: { etag: '\"1\"', 'cache-control': 'max-age=0' } })",
    );

    // The handler requires `Origin`, but does not read that header when it responds with 304.
    let member = "GET /\nOrigin: https://a.test";
    let rows = json!([
        [member, 200, {"cache-status": STORED}],
        [member, 200, {"cache-status": "dgate; fwd=stale; fwd-status=304"}],
        ["GET /", 403],
        [member, 200, {"body": "page", "cache-status": HIT}],
    ]);
    site_with_modules(json!([cache()]), &[&source])
        .assert_responses(rows)
        .await;
}

#[tokio::test]
async fn serves_stale_page_only_if_all_layers_allow() {
    let cache = json!({"name": "cache", "config": {"stale_if_error": "1h"}});

    // The service sends one page that is already 100 seconds old, and then fails with 503. Status
    // 200 means that the cache served that page again.
    for (service_directives, handler_directives, status) in [
        // The page has expired, and neither side forbids its use.
        ("max-age=60", "max-age=30", 200),
        // `s-maxage` forbids it only after its own 600 seconds.
        ("s-maxage=600", "max-age=30", 200),
        ("max-age=60", "s-maxage=600", 200),
        // The service forbids it: by `no-cache`, `must-revalidate` or an expired `s-maxage`.
        ("no-cache", "max-age=0, stale-while-revalidate=600", 503),
        ("max-age=60, must-revalidate", "max-age=30", 503),
        ("s-maxage=60", "max-age=30", 503),
        // The handler forbids it.
        ("max-age=60", "max-age=90, must-revalidate", 503),
        ("max-age=60", "must-revalidate", 503),
    ] {
        let count = AtomicUsize::new(0);
        let upstream = TestUpstream::with(move |_: RecordedRequest| {
            let mut response = http::Response::builder().status(503);
            if count.fetch_add(1, SeqCst) == 0 {
                response = response
                    .status(200)
                    .header("cache-control", service_directives)
                    .header("etag", "\"1\"")
                    .header("age", 100);
            }
            std::future::ready(response.body(String::new()).unwrap())
        });
        let source = worker(&format!(
            "const page = await fetch(request);
            return new Response(page.body, {{ status: page.status, headers: {{ 'cache-control': '{handler_directives}' }} }})"
        ));
        let gateway =
            TestGateway::start(bundle_with_modules(&upstream, json!([cache]), &[&source]));
        assert_responses(&gateway, json!([["GET /", 200]])).await;
        let reply = send(&gateway, "GET /").await;
        assert_eq!(
            reply.status, status,
            "`{service_directives}` and `{handler_directives}`"
        );
    }
}

fn request_transform(config: Value) -> Value {
    json!({"name": "request-transform", "config": config})
}

#[tokio::test]
async fn caches_despite_fixed_credential_that_gateway_adds() {
    for (operation, name) in [
        ("add", "Authorization"),
        ("set", "Authorization"),
        ("set", "Proxy-Authorization"),
        ("append", "Cookie"),
    ] {
        let fixed_credential =
            request_transform(json!({operation: {"headers": {name: "of=gateway"}}}));
        for plugins in [
            json!([fixed_credential, cache()]),
            json!([cache(), fixed_credential]),
        ] {
            site_with_modules(plugins, &[])
                .assert_responses(json!([
                    ["GET /", 200, {"cache-status": STORED}],
                    ["GET /\nUser-Agent: another", 200, {"cache-status": HIT}],
                    // Clients with their own credentials neither get nor replace the shared page.
                    ["GET /\nAuthorization: Bearer ann", 200, {"cache-status": MISS}],
                    ["GET /\nCookie: id=ann", 200, {"cache-status": MISS}],
                    // A custom header gets an entry for each value.
                    ["GET /\nX-Key: ann", 200, {"body": "ann"}],
                    ["GET /\nX-Key: bob", 200, {"body": "bob"}],
                    // The shared page is still the first upstream response.
                    ["GET /", 200, {"n": "1"}],
                    // A `public` page is shared even with clients that have credentials.
                    ["GET /public", 200, {"cache-status": STORED}],
                    ["GET /public\nAuthorization: Bearer ann", 200, {"cache-status": HIT}],
                ]))
                .await;
        }
    }
}

#[tokio::test]
async fn ignores_irrelevant_cookies_with_fixed_credential() {
    let fixed_credential =
        request_transform(json!({"set": {"headers": {"Authorization": "Bearer gateway"}}}));
    let mut cache = cache();
    cache["config"]["bypass"] = json!({"cookies": ["id"]});
    site_with_modules(json!([fixed_credential, cache]), &[])
        .assert_responses(json!([
            ["GET /\nCookie: theme=dark", 200, {"cache-status": STORED}],
            ["GET /\nCookie: theme=light", 200, {"cache-status": HIT}],
        ]))
        .await;
}

#[tokio::test]
async fn treats_credential_copied_from_request_as_personal() {
    for config in [
        json!({"rename": {"headers": {"X-Key": "Authorization"}}}),
        json!({"placeholders": true, "set": {"headers": {"Authorization": "Bearer {request.query.key}"}}}),
    ] {
        let row = json!(["GET /?key=ann\nX-Key: ann", 200, {"cache-status": MISS}]);
        site_with_modules(json!([request_transform(config), cache()]), &[])
            .assert_responses(json!([row, row]))
            .await;
    }
}

#[tokio::test]
async fn treats_credential_added_by_module_as_personal() {
    let source = "export function requestModifier({ request }) {
        request.headers.set('authorization', request.headers.get('x-key'));
    }";

    // `n` numbers the upstream requests, so it shows that the second response is not cached.
    site_with_modules(json!([cache()]), &[source])
        .assert_responses(json!([
            ["GET /\nX-Key: ann", 200, {"n": "1"}],
            ["GET /\nX-Key: ann", 200, {"n": "2"}],
        ]))
        .await;
}

#[tokio::test]
async fn separates_users_when_module_adds_identity_to_fixed_credential() {
    let fixed_credential =
        request_transform(json!({"set": {"headers": {"Authorization": "Bearer gateway"}}}));
    let mut cache = cache();
    // The bypass list does not include the `user` cookie that the module sets.
    cache["config"]["bypass"] = json!({"cookies": ["admin"]});
    for header in ["cookie", "authorization"] {
        let source = format!(
            "export function requestModifier({{ request }}) {{
                request.headers.set('{header}', 'user=' + request.headers.get('x-key'));
                request.headers.delete('x-key');
            }}"
        );
        site_with_modules(json!([fixed_credential, cache]), &[&source])
            .assert_responses(json!([
                ["GET /\nX-Key: ann", 200, {"n": "1"}],
                ["GET /\nX-Key: bob", 200, {"n": "2"}],
            ]))
            .await;
    }
}
