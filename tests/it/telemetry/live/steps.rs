//! Tests of the steps that `dgate trace` shows for plugins and modules: their changes, their
//! decisions, and which of them responded.

use super::*;

#[tokio::test]
async fn attributes_changes_calls_and_rejection_to_their_plugins() {
    let upstream = TestUpstream::echo();
    let source = "export async function requestModifier(ctx) {
        console.warn('looking up');
        await fetch('URL/tenants');
        ctx.request.headers.set('x-tenant', 'acme');
        ctx.request.headers.delete('x-internal');
    }
    export function responseModifier(ctx) { ctx.response.headers.set('x-seen', '1'); }"
        .replace("URL", &upstream.url());
    let limit = json!({"name": "rate-limit", "config": {"limit": 1, "window": "1h"}});
    let gateway = serve(with_plugins(
        &upstream,
        json!(["key-auth", limit, "module/m"]),
        &source,
    ));
    let headers = [("apikey", KEY), ("x-internal", "1")];
    let record = trace_request(&gateway, "GET /orders?page=2", &headers).await;
    assert_shows_request_hooks(&record);
    assert_shows_outgoing_calls(&record, &upstream);
    assert_shows_response_hooks(&record);
    assert_names_upstream_as_responder(&gateway, &record);
    assert_names_rejecting_plugin(&gateway, &headers).await;
}

fn assert_shows_request_hooks(record: &Value) {
    assert_eq!(
        find_step(record, "key-auth", "request")["note"],
        "authenticated acme"
    );
    let module = find_step(record, "module/m", "request");
    assert_eq!(
        module["headers"],
        json!({"set": {"x-tenant": "acme"}, "removed": ["x-internal"]})
    );
    assert_eq!(module["console"], json!(["warn: looking up"]));
}

fn assert_shows_outgoing_calls(record: &Value, upstream: &TestUpstream) {
    assert_eq!(
        find_step(record, "fetch", "fetch")["url"],
        upstream.url() + "/tenants"
    );
    // The fetch is nested in the module's step.
    assert_eq!(find_step(record, "fetch", "fetch")["depth"], 1);
    assert_eq!(
        find_step(record, "attempt", "upstream")["url"],
        upstream.url() + "/orders?page=2"
    );
}

fn assert_shows_response_hooks(record: &Value) {
    assert_eq!(
        find_step(record, "module/m", "response")["headers"]["set"],
        json!({"x-seen": "1"})
    );
    assert!(
        find_step(record, "rate-limit", "response")["headers"]["set"]["ratelimit-policy"]
            .is_string()
    );
}

fn assert_names_upstream_as_responder(gateway: &Process, record: &Value) {
    assert_eq!(record["responded_by"], "upstream");
    // The access log omits the field for an upstream.
    assert_eq!(access_record(gateway, record).get("responded_by"), None);
}

/// The second request exceeds the limit, and the trace names the plugin that rejected it.
async fn assert_names_rejecting_plugin(gateway: &Process, headers: &[(&str, &str)]) {
    let record = trace_request(gateway, "GET /", headers).await;
    assert!(
        find_step(&record, "rate-limit", "request")["cause"]
            .to_string()
            .contains("limit of 1")
    );
    assert_eq!(
        access_record(gateway, &record)["responded_by"],
        "rate-limit"
    );
}

#[tokio::test]
async fn names_responder_in_trace_and_access_log() {
    let upstream = TestUpstream::with(|_| async {
        http::Response::builder()
            .header("cache-control", "max-age=600")
            .body("page")
            .unwrap()
    });
    let source = "export function requestHandler(ctx) {
        if (ctx.query.has('throw')) throw new Error('broken');
        if (ctx.query.has('own')) return new Response('own');
        if (ctx.query.has('replace')) return ctx.next().then(() => new Response('', { status: 403 }));
        return ctx.next();
    }";
    let gateway = serve(with_plugins(
        &upstream,
        json!(["cache", "module/m"]),
        source,
    ));
    // `None` is the upstream, which the trace names but the access log omits.
    for (request, responder) in [
        ("GET /", None),
        // The first request has filled the cache.
        ("GET /", Some("cache")),
        ("GET /?own", Some("module/m")),
        ("GET /?replace", Some("module/m")),
        ("GET /?throw", Some("module/m")),
    ] {
        let record = trace_request(&gateway, request, &[]).await;
        assert_eq!(
            record["responded_by"],
            responder.unwrap_or("upstream"),
            "{record}"
        );
        assert_eq!(
            access_record(&gateway, &record)["responded_by"].as_str(),
            responder
        );
        // Only the cache writes a note (hit or miss), which must not appear in the module's step.
        assert_eq!(find_step(&record, "module/m", "handler").get("note"), None);
    }
}

#[tokio::test]
async fn module_cannot_forge_the_responder() {
    let upstream = TestUpstream::echo();
    let source = "export function requestHandler(ctx) {
        try { ctx.log.responded_by = 'its own'; } catch (error) { ctx.log.thrown = error.name; }
        return new Response('own');
    }";
    let gateway = serve(with_plugins(
        &upstream,
        json!(["cache", "module/m"]),
        source,
    ));
    let record = trace_request(&gateway, "GET /", &[]).await;
    assert_eq!(record["responded_by"], "module/m");
    let access = access_record(&gateway, &record);
    assert_eq!(access["responded_by"], "module/m");
    assert_eq!(access["thrown"], "TypeError");
}

#[tokio::test]
async fn explains_cache_decisions() {
    let upstream = TestUpstream::with(|req| async move {
        let control = req.header("x-control").unwrap_or("max-age=600");
        http::Response::builder()
            .header("cache-control", control)
            .body("page")
            .unwrap()
    });

    let gateway = serve(with_plugins(&upstream, json!(["cache"]), ""));
    // The upstream copies `x-control` to `Cache-Control`. The `accept` header has no effect here.
    for (request, header, reason) in [
        (
            "GET /a",
            ("x-control", "private"),
            "the response is `private`",
        ),
        ("GET /b", ("x-control", "public"), "no `ttl` applies"),
        (
            "GET /c",
            ("authorization", "x"),
            "the request has Authorization",
        ),
        (
            "GET /d",
            ("if-match", "*"),
            "bypass: the request has If-Match",
        ),
        ("GET /e", ("accept", "*/*"), "miss; stored for 600 s"),
        ("GET /e", ("accept", "*/*"), "hit: "),
    ] {
        let record = trace_request(&gateway, request, &[header]).await;
        let note = find_step(&record, "cache", "handler")["note"].to_string();
        assert!(note.contains(reason), "{request}: {note}");
    }
}

#[tokio::test]
async fn explains_cors_decisions() {
    let upstream = TestUpstream::echo();
    let cors = json!({"allow_origins": ["https://a.test"], "allow_methods": ["GET"], "allow_headers": ["x-a"]});
    let gateway = serve(with_plugins(
        &upstream,
        json!([{"name": "cors", "config": cors}]),
        "",
    ));
    let preflight = [
        ("origin", "https://b.test"),
        ("access-control-request-method", "PUT"),
        ("access-control-request-headers", "x-a, x-b, authorization"),
    ];
    let record = trace_request(&gateway, "OPTIONS /", &preflight).await;
    assert_eq!(record["responded_by"], "cors");
    let note = find_step(&record, "cors", "request")["note"].to_string();
    // The note lists all that is not allowed, and omits the allowed header `x-a`.
    for reason in [
        "origin `https://b.test`",
        "method PUT",
        "header x-b",
        "authorization is not in `allow_headers` (`*` does not include it)",
    ] {
        assert!(note.contains(reason) && !note.contains("x-a"), "{note}");
    }
}

#[tokio::test]
async fn explain_shows_the_steps_of_its_own_request() {
    let upstream = TestUpstream::echo();
    let gateway = serve(with_plugins(&upstream, json!(["key-auth"]), ""));
    let url = format!("http://{}/", gateway.addr());
    let output = command(
        &gateway,
        &["explain", "--send", &url, "-H", &format!("apikey: {KEY}")],
    );
    for expected in [
        "+ x-consumer-username: acme",
        "→ 200, new connection",
        "responded by the upstream",
    ] {
        assert!(output.stdout.contains(expected), "{output:?}");
    }
}

#[tokio::test]
async fn explains_plugin_decisions() {
    let upstream = TestUpstream::echo();
    let closed = dgate_tests::upstream::ClosedPort::new();
    let unreachable_url = format!("http://{}", closed.addr());
    // Each case has a plugin, its configuration, and a part of its expected note.
    let cases = [
        ("acl", json!({"allow": ["staff"]}), "none of the groups []"),
        (
            "ip-restriction",
            json!({"deny": ["127.0.0.1"]}),
            "127.0.0.1 is in `deny`",
        ),
        (
            "fault-injection",
            json!({"delay": {"duration": "1ms"}}),
            "a delay of 1ms",
        ),
        (
            "forward-auth",
            json!({"address": unreachable_url, "fail_open": true}),
            "`fail_open` let",
        ),
        ("jwt", json!({}), "the claim `iss` is \"nobody\""),
        (
            "rate-limit",
            json!({"limit": 1, "window": "1h", "enforce": false}),
            "not enforced",
        ),
        (
            "traffic-split",
            json!({"rules": [{"backends": [{"service": "api"}]}]}),
            "selected the service api",
        ),
    ];
    let mut bundle = with_plugins(&upstream, json!([]), "");
    bundle["services"] = json!([{"name": "api", "urls": [upstream.url()]}]);
    bundle["routes"] = Value::from_iter(cases.iter().map(|(name, config, _)| {
        let plugins = json!(["key-auth", {"name": name, "config": config}]);
        json!({"name": name, "paths": [format!("/{name}")], "service": "api", "plugins": plugins})
    }));
    let gateway = serve(bundle);
    let bearer = format!("Bearer {JWT}");
    let headers = [("apikey", KEY), ("authorization", bearer.as_str())];

    // Uses up the rate limit, so that the traced request exceeds it.
    call(gateway.addr(), "GET", "/rate-limit", &headers, None).await;
    for (name, _, expected) in cases {
        let record = trace_request(&gateway, &format!("GET /{name}"), &headers).await;
        let steps = record["steps"].as_array().unwrap().iter();
        let mut notes = steps
            .filter(|step| step["name"] == name)
            .filter_map(|step| step["note"].as_str());
        assert!(notes.any(|note| note.contains(expected)), "{record}");
    }
}
