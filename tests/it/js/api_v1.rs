//! Tests of the legacy module API that `api: v1` enables, and of the hints for legacy modules that
//! lack the field. Modules for DGate 1 and 2 must run unchanged, so the expected values follow those
//! versions. `docs/start/legacy-modules.md` describes the API.

use dgate_tests::client::{Conn, Reply, get, send_raw};
use dgate_tests::gateway::TestGateway;
use dgate_tests::upstream::{ClosedPort, RawUpstream, TestUpstream};
use serde_json::{Value, json};

/// A gateway with one route that lists these modules as `m0`, `m1` and so on, and forwards to the
/// URL in `service`, if any. It buffers bodies up to 1 KiB.
fn v1_gateway(sources: &[&str], service: Option<String>) -> TestGateway {
    let names: Vec<_> = (0..sources.len())
        .map(|index| format!("m{index}"))
        .collect();
    let modules = names.iter().zip(sources);
    let modules: Vec<_> = modules
        .map(|(name, source)| json!({"name": name, "source": source, "api": "v1"}))
        .collect();
    let mut bundle = json!({
        "namespaces": [{"name": "default"}],
        "collections": [{"name": "notes"}],
        "modules": modules,
        "routes": [{"name": "all", "paths": ["/**"], "modules": names}],
    });
    if let Some(url) = service {
        bundle["services"] = json!([{"name": "svc", "urls": [url]}]);
        bundle["routes"][0]["service"] = "svc".into();
    }
    let proxy = json!({"expose_module_errors": true, "limits": {"max_buffered_body": "1KiB"}});
    TestGateway::configured(bundle, json!({"proxy": proxy}))
}

/// Posts a body with additional header lines.
async fn post(gateway: &TestGateway, target: &str, headers: &str, body: &[u8]) -> Reply {
    let length = body.len();
    let head =
        format!("POST {target} HTTP/1.1\r\nHost: a\r\n{headers}Content-Length: {length}\r\n\r\n");
    send_raw(gateway.addr(), [head.as_bytes(), body].concat()).await
}

/// Each row has the code of a handler, and the status and body of its response. The handlers run
/// in order in one gateway, and each receives a `POST` to `/a%20b?q=1&q=2` with the body `[1]`, two
/// `A` headers and the cookies `b` and `c`.
async fn assert_handler_responses<const N: usize>(rows: [(&str, u16, &str); N]) {
    // One module contains all handlers, and `?row=` selects one. The module ends in a comment,
    // which must not swallow any code that is appended to it.
    let cases = rows.map(|(code, ..)| format!("async (ctx) => {{ {code} }}"));
    let source = format!(
        "import {{ retry, sleep }} from 'dgate'; import {{ md5 }} from 'dgate/crypto';
        import {{ addDocument, getDocument, getDocuments }} from 'dgate/state';
        import {{ getCache, setCache }} from 'dgate/storage';
        const requestHandler = (ctx) => [{}][ctx.queryParam('row')](ctx); // no line break follows",
        cases.join(",\n")
    );
    let gateway = v1_gateway(&[&source], None);
    for (index, (code, status, text)) in rows.into_iter().enumerate() {
        let target = format!("/a%20b?q=1&q=2&row={index}");
        let headers = "A: é\r\nA: 2, 3\r\nCookie: b=1; c=d=e\r\n";
        let reply = post(&gateway, &target, headers, b"[1]").await;
        assert_eq!((reply.status, &*reply.text()), (status, text), "{code}");
    }
}

/// The API of DGate 1, in which `ctx.request()` and `ctx.response()` are methods.
#[tokio::test]
async fn supports_method_style_ctx() {
    let rows = [
        // A handler that writes nothing responds with 204.
        ("", 204, ""),
        ("ctx.response().status(404)", 404, ""),
        ("ctx.response().status(204).json({})", 204, ""),
        // The first `send` fixes the status, and the second appends to the body.
        (
            "ctx.response().send('a'); ctx.response().status(500).send(ctx.request().readBody())",
            200,
            "a[1]",
        ),
        ("ctx.response().redirectPermanent('/b')", 301, ""),
        (
            "const { headers: h, query: q, path } = ctx.request(); ctx.response().json([h.get('A'), h.values('a'), h.get('b'), q.get('q'), q.get('r'), path])",
            200,
            r#"["é",["é","2, 3"],"","1","","/a b"]"#,
        ),
        (
            "ctx.response().json([ctx.request().readJson(), ctx.route().name, ctx.service(), ctx.response().getCookie('c')])",
            200,
            r#"[[1],"all",null,{"name":"c","value":"d=e"}]"#,
        ),
    ];
    assert_handler_responses(rows).await;
}

/// The API of DGate 2, in which `ctx.request` and `ctx.response` are properties. The query has the
/// last value of a repeated parameter, and the path stays encoded, unlike in DGate 1.
#[tokio::test]
async fn supports_property_style_ctx() {
    let rows = [
        (
            "ctx.status(201).json([ctx.request.body, ctx.request.query.q, ctx.request.path, ctx.hashString('tea')])",
            201,
            r#"["[1]","2","/a%20b","00002gi8"]"#,
        ),
        (
            "ctx.write('a'); ctx.write(1); ctx.setStatus(202)",
            202,
            "a1",
        ),
        (
            "ctx.response.statusCode = 418; ctx.response.body = 'tea'",
            418,
            "tea",
        ),
        ("ctx.redirect('/b')", 302, ""),
        ("ctx.response = { statusCode: 201, body: 'a' }", 201, "a"),
    ];
    assert_handler_responses(rows).await;
}

/// `ctx.getDocument(collection, id)` is from DGate 2, and the imported `getDocument(id, collection)`
/// from DGate 1. Collection names ignore case. Later rows read the document `a` of the first row.
#[tokio::test]
async fn supports_old_document_functions() {
    let rows = [
        (
            "ctx.setDocument('Notes', 'a', 1); ctx.json([ctx.getDocument('notes', 'a'), ctx.getDocument('none', 'a')])",
            200,
            r#"[{"data":1},null]"#,
        ),
        (
            "ctx.json([ctx.getDocument('notes', 'a').data, await getDocument('a', 'Notes')])",
            200,
            r#"[1,{"id":"a","collection":"Notes","data":1}]"#,
        ),
        (
            "for (const id of 'bcd') await addDocument({ id, collection: 'notes', data: 0 }); ctx.json((await getDocuments({ collection: 'notes', offset: 1, limit: 2 })).map((d) => d.id))",
            200,
            r#"["b","c"]"#,
        ),
    ];
    assert_handler_responses(rows).await;
}

/// The key `l` was never cached. `retry` passes the attempt number from 0, and returns the first
/// truthy result, which is 1.
#[tokio::test]
async fn supports_old_utility_functions() {
    let rows = [(
        "setCache('k', [1], { ttl: 0.5e2 }); await sleep('1ms'); ctx.json([getCache('k'), getCache('l'), await retry(3, (n) => n)])",
        200,
        "[[1],null,1]",
    )];
    assert_handler_responses(rows).await;
}

#[tokio::test]
async fn supports_old_hash_encodings() {
    let rows = [(
        "ctx.json([md5('a', 'hex'), md5('a', 'base64url'), md5('a', 'base64rawurl'), md5('a').byteLength])",
        200,
        r#"["0cc175b9c0f1b6a831c399e269772661","DMF1ucDxtqgxw5niaXcmYQ==","DMF1ucDxtqgxw5niaXcmYQ",16]"#,
    )];
    assert_handler_responses(rows).await;
}

#[tokio::test]
async fn sends_headers_only_upstream_but_cookies_to_client() {
    let upstream = TestUpstream::with(async |_| http::Response::new("ok"));
    let source = "function requestModifier(ctx) {
        ctx.setHeader('Authorization', 'secret');
        ctx.request.headers['X-Key'] = 'secret';
        ctx.response.headers['X-Dropped'] = 'secret';
        delete ctx.request.headers.cookie;
        ctx.response().cookie('a', '1', { httpOnly: true }).cookie('b', '2;\\n');
        if (ctx.route !== undefined && ctx.queryParam('fail')) throw new Error('no');
    }
    function fetchUpstreamUrl(ctx) { ctx.setHeader('X-Attempt', 'secret'); }
    function errorHandler(ctx, error) { ctx.status(503).write(error.message); }
    function requestHandler(ctx) { ctx.write('only without a service'); }";
    let closed = ClosedPort::new();
    let dead_url = format!("http://{}", closed.addr());
    let both_cookies = ["a=1; HttpOnly", "b=2"];

    // Each value `secret` is a header that must not reach the client.
    for (service, target, status, cookies) in [
        (Some(upstream.url()), "/", 200, &both_cookies[..]),
        // The cookies of a hook that throws are not sent.
        (Some(upstream.url()), "/?fail=1", 503, &[][..]),
        // The upstream is unreachable, so `errorHandler` responds.
        (Some(dead_url), "/", 503, &both_cookies[..]),
        // Without a service, `requestHandler` responds.
        (None, "/", 200, &both_cookies[..]),
    ] {
        let gateway = v1_gateway(&[source], service);
        let reply = post(&gateway, target, "Cookie: a=b\r\n", b"").await;
        let raw = String::from_utf8_lossy(&reply.raw);
        assert!(reply.status == status && !raw.contains("secret"), "{raw}");
        let set_cookies: Vec<_> = reply.headers_named("set-cookie").collect();
        assert_eq!(set_cookies, cookies, "{raw}");
    }

    let [forwarded] = &upstream.requests()[..] else {
        panic!("one request reaches the upstream");
    };
    let names = ["authorization", "x-key", "x-attempt", "cookie"];
    let secret = Some("secret");
    assert_eq!(
        names.map(|name| forwarded.header(name)),
        [secret, secret, secret, None]
    );
}

/// A body that is not valid UTF-8.
const BINARY: [u8; 4] = [0xff, 0xd8, 0, 0xe2];

/// Starts a module that reads and writes back both bodies. For `?new`, it replaces the request with
/// a `PUT` of `äö` (4 bytes). In responses, it replaces `ä` with `longer`. The upstream echoes the
/// body, and sets two cookies.
fn start_body_rewriter() -> (TestGateway, TestUpstream) {
    let upstream = TestUpstream::with(async |request| {
        let cookies = http::Response::builder().header("set-cookie", "a=1");
        cookies
            .header("set-cookie", "b=2")
            .body(request.body)
            .unwrap()
    });
    let source = "function requestModifier(ctx) {
        ctx.request.body = ctx.request.body;
        if (ctx.queryParam('new')) Object.assign(ctx.request, { method: 'PUT', path: '/b', body: 'äö', query: { c: 'd e' } });
    }
    function responseModifier(ctx, res) {
        res.headers['X-Route'] = ctx.route === 'all';
        res.body = res.body.replace('ä', 'longer');
    }";
    let gateway = v1_gateway(&[source], Some(upstream.url()));
    (gateway, upstream)
}

#[tokio::test]
async fn keeps_messages_that_hooks_write_back_unchanged() {
    let (gateway, upstream) = start_body_rewriter();
    let reply = post(&gateway, "/?a=1&a=%7e+", "", &BINARY).await;
    assert_eq!(&*reply.body, &BINARY[..]);
    assert_eq!(upstream.requests()[0].path(), "/?a=1&a=%7e+");
}

#[tokio::test]
async fn forwards_request_that_hook_replaces() {
    let (gateway, upstream) = start_body_rewriter();
    post(&gateway, "/?new=1", "", &BINARY).await;
    let forwarded = upstream.requests().remove(0);
    assert_eq!(forwarded.path(), "/b?c=d+e");
    assert_eq!(forwarded.method, http::Method::PUT);
    assert_eq!(forwarded.header("content-length"), Some("4"));
}

#[tokio::test]
async fn sends_changed_response_with_correct_headers() {
    let (gateway, _upstream) = start_body_rewriter();
    let reply = post(&gateway, "/?new=1", "", &BINARY).await;
    assert_eq!(reply.text(), "longerö");
    assert_eq!(reply.header("content-length"), Some("8"));
    assert_eq!(reply.header("x-route"), Some("true"));
    assert_eq!(reply.headers_named("set-cookie").count(), 2);
}

#[tokio::test]
async fn rejects_upload_above_buffer_limit_if_hook_reads_it() {
    let (gateway, _upstream) = start_body_rewriter();
    assert_eq!(post(&gateway, "/", "", &[0; 2000]).await.status, 413);
}

#[tokio::test]
async fn streams_bodies_that_hooks_do_not_read() {
    // The upstream never completes a body, so the client gets `first` only if nothing buffers it.
    let upstream = RawUpstream::start(async |mut conn| {
        let head = conn.read_head().await?.to_lowercase();
        let status_and_headers = match (head.contains("upgrade"), head.contains("/events")) {
            (true, _) => "101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket",
            (_, true) => "200 OK\r\nContent-Type: text/event-stream\r\nContent-Length: 99",
            _ => "200 OK\r\nContent-Length: 99",
        };
        conn.write(format!("HTTP/1.1 {status_and_headers}\r\n\r\nfirst"))
            .await?;
        conn.hold().await
    });
    let websocket = "/ HTTP/1.1\r\nConnection: upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==";
    let all_requests = [websocket, "/events HTTP/1.1", "/ HTTP/1.1"];
    for (source, requests) in [
        ("const requestModifier = (ctx) => ctx.response().headers.set('x', 1);", &all_requests[..]),
        // The word `body` in a comment is not a read.
        ("const responseModifier = (ctx) => ctx.upstream().headers.set('x', 1); // body", &all_requests[..]),
        // Reading the request body does not buffer the response.
        ("function requestModifier(ctx) { ctx.request.path = '/a' + (ctx.request.body ?? ctx.request.path); }
          function responseModifier(ctx, res) { res.headers.x = 1; }", &all_requests[..]),
        // This hook reads the response body, so only the WebSocket and the event stream pass
        // unbuffered.
        ("function responseModifier(ctx, res) { res.headers.x = res.body ?? 1; }", &all_requests[..2]),
    ] {
        let gateway = v1_gateway(&[source], Some(upstream.url()));
        for request in requests {
            let mut conn = Conn::open(gateway.addr()).await;
            conn.send(format!("GET {request}\r\nHost: a\r\n\r\n")).await;
            assert_eq!(conn.read_head().await.header("x"), Some("1"), "{source} {request}");
            assert_eq!(conn.read_exact(5).await, b"first", "{source} {request}");
        }
    }
}

#[tokio::test]
async fn forwards_upload_above_buffer_limit_if_no_hook_reads_it() {
    let echo = TestUpstream::echo();
    let source = "const requestModifier = (ctx) => ctx.request().headers.del('a');";
    let gateway = v1_gateway(&[source], Some(echo.url()));
    let reply = post(&gateway, "/", "", &[b'a'; 2000]).await;
    assert_eq!(reply.json()["body"].as_str().unwrap().len(), 2000);
}

/// Hook code that responds with 403 and the body `no`.
const DENY: &str = "ctx.status(403).write('no')";

/// A module whose `requestModifier` runs this code.
fn modifier(code: &str) -> String {
    format!(
        "import {{ retry }} from 'dgate'; import {{ getDocument }} from 'dgate/state';
        async function requestModifier(ctx) {{ {code} }}"
    )
}

/// Posts the body `bad` to `/?u=a&u=b&t=1&t=2`, and asserts the status and a part of the response.
/// The upstream responds with the path that it receives.
async fn assert_response(source: &str, status: u16, part: &str) {
    let upstream =
        TestUpstream::with(async |request| http::Response::new(request.path().to_owned()));
    let gateway = v1_gateway(&[source], Some(upstream.url()));
    let reply = post(&gateway, "/?u=a&u=b&t=1&t=2", "", b"bad").await;
    let text = reply.text();
    assert_eq!(reply.status, status, "{source}: {text}");
    assert!(text.contains(part), "{source}: {text}");
}

/// A hook sees only the last value of a repeated parameter. If the upstream got the others too, it
/// could use a value that the hook has not checked.
#[tokio::test]
async fn forwards_only_query_value_that_hook_has_seen() {
    // The client sends `u` and `t` twice. Hooks use only `u`, so `t` keeps both values.
    let checks_value = format!("if (ctx.queryParam('u') !== 'b') {DENY}");
    for (code, forwarded_path) in [
        ("ctx.request.query.u = 'b'", "/?u=b&t=1&t=2"),
        ("ctx.request.query = { u: 'b' }", "/?u=b"),
        (checks_value.as_str(), "/?u=b&t=1&t=2"),
    ] {
        assert_response(&modifier(code), 200, forwarded_path).await;
    }
}

#[tokio::test]
async fn retry_returns_result_of_last_attempt() {
    let synchronous = format!("if (!retry(2, () => false)) {DENY}");
    assert_response(&modifier(&synchronous), 403, "no").await;
    // `n` counts attempts from 0, and the first truthy result ends the retries.
    let asynchronous = "ctx.status(403).write(await retry(5, async (n) => n > 1 && n))";
    assert_response(&modifier(asynchronous), 403, "2").await;
}

/// The hook never names `body`, but passes `ctx.request` to a function, so the body must be read
/// first. The hook denies the request only if it finds the posted text, `bad`.
#[tokio::test]
async fn includes_body_in_serialized_request() {
    let code = format!("if (JSON.stringify(ctx.request).includes('bad')) {DENY}");
    assert_response(&modifier(&code), 403, "no").await;
}

/// Early releases of DGate 1 took the collection first. The error shows the required order.
#[tokio::test]
async fn fails_on_swapped_arguments_of_get_document() {
    let source = modifier("await getDocument('notes', 'a')");
    assert_response(&source, 500, "getDocument(id, collection)").await;
}

#[tokio::test]
async fn fails_when_fetch_upstream_returns_no_url() {
    assert_response("const fetchUpstream = () => {};", 500, "returned no URL").await;
}

#[tokio::test]
async fn warns_when_first_module_does_not_run() {
    let hook = "export function requestHandler() {}";
    let gateway = v1_gateway(&[hook, &format!("import './m0'; {hook}")], None);

    // `m1` imports `m0`, so the hooks of `m0` are skipped. DGate 1 ran only the first module of a
    // route, so skipping `m0` changes the behaviour only if it is listed first.
    for (modules, warns) in [(["m1", "m0"], false), (["m0", "m1"], true)] {
        let route = Some(json!({"paths": ["/**"], "modules": modules}));
        let reply = gateway
            .admin("PUT", "/api/v1/route/default/all", route)
            .await;
        let text = reply.text();
        assert_eq!(
            (reply.status, text.contains("do not run")),
            (200, warns),
            "{text}"
        );
    }
}

#[tokio::test]
async fn reports_source_positions_in_errors() {
    for (source, position) in [
        (
            "function requestHandler() { throw new Error('a'); }",
            "m0.ts:1:",
        ),
        (
            "import { fail } from 'dgate';\ntype A = 1;\n\nconst requestHandler = async () => {\n  await 0;\n  fail('a');\n};",
            "m0.ts:6:3",
        ),
    ] {
        let text = get(v1_gateway(&[source], None).addr(), "/").await.text();
        // The error names the module's own line, and does not mention `v1`.
        assert!(text.contains(position) && !text.contains("v1"), "{text}");
    }
}

#[tokio::test]
async fn handler_runs_after_the_modifiers_of_later_modules() {
    let handler = "function requestHandler(ctx) { ctx.response().send('own'); }";
    let check = "function requestModifier(ctx) { ctx.response().status(403).send('no'); }";
    let gateway = v1_gateway(&[handler, check], None);
    assert_eq!(get(gateway.addr(), "/").await.status, 403);
}

#[tokio::test]
async fn skips_hooks_of_module_that_another_listed_module_imports() {
    let upstream = TestUpstream::echo();
    let marking_module = |mark: &str, import: &str| {
        format!(
            "{import} export function requestModifier(ctx) {{ ctx.response().headers.add('ran', '{mark}'); }}"
        )
    };
    // The route lists `m0`, which adds the mark `a`, and `m1`, which adds `b`.
    for (first, second, expected_marks) in [
        ("", "", "a, b"),
        // `m0` imports `m1`, whatever the case of the name, so only `m0` runs.
        ("import './M1';", "", "a"),
        // Modules that import each other both run.
        ("import './m1';", "import './m0';", "a, b"),
    ] {
        let gateway = v1_gateway(
            &[&marking_module("a", first), &marking_module("b", second)],
            Some(upstream.url()),
        );
        let reply = get(gateway.addr(), "/").await;
        assert_eq!(
            Vec::from_iter(reply.headers_named("ran")).join(", "),
            expected_marks,
            "{first} {second}"
        );
    }
}

#[tokio::test]
async fn suggests_api_field_for_old_module() {
    let gateway = TestGateway::start(json!({"namespaces": [{"name": "default"}]}));

    // Columns: a legacy module, the list in the Admin API's response, and a part of its message.
    for (source, response_field, expected_text) in [
        (
            "\nfunction requestModifier(ctx) {}",
            "warnings",
            "2:10: the hook `requestModifier`",
        ),
        (
            "var fetchUpstreamUrl = function () {};",
            "warnings",
            "add `export`",
        ),
        (
            "export const errorHandler = (c: any) => f(() => c.response());",
            "warnings",
            "1:49: `ctx.response`",
        ),
        (
            "import { fetch } from 'dgate/http'; fetch;",
            "errors",
            "unknown import `dgate/http`",
        ),
        (
            "import { md5 } from 'dgate/crypto'; md5;",
            "errors",
            "does not export `md5`",
        ),
    ] {
        let module = Some(json!({"source": source}));
        let reply = gateway
            .admin("PUT", "/api/v1/module/default/m", module)
            .await;
        let message = reply
            .json()
            .get(response_field)
            .map_or(String::new(), Value::to_string);
        assert!(
            message.contains(expected_text),
            "{source}: {}",
            reply.text()
        );
        assert!(reply.text().contains("api: v1"), "{source}");
    }
}

#[tokio::test]
async fn does_not_suggest_api_field_for_current_module() {
    let gateway = TestGateway::start(json!({"namespaces": [{"name": "default"}]}));
    for source in [
        "function requestHandler() {} export default { requestHandler };",
        "const requestHandler = () => 1; export { requestHandler };",
        "const errorHandler = () => 1; export const requestHandler = () => errorHandler();",
        "export function requestHandler(ctx) { function errorHandler() {} return 'ctx.request()'; } // ctx.response()",
        "export const requestHandler = (ctx) => [ctx.request.text(), api.request(), (ctx) => ctx.upstream()];",
        // An invalid import that `api: v1` would not fix either.
        "import { nothing } from 'dgate/state'; nothing;",
    ] {
        let module = Some(json!({"source": source}));
        let reply = gateway
            .admin("PUT", "/api/v1/module/default/m", module)
            .await;
        assert!(!reply.text().contains("api: v1"), "{source}");
    }
}

#[tokio::test]
async fn passes_path_wildcard_to_old_modules() {
    let source = "function requestHandler(ctx) { ctx.response().json([ctx.pathParam('*'), ctx.pathParams()['*'] ?? null]); }";
    let mut bundle = super::modules_bundle(&[("m", source, json!({"api": "v1"}))], None);
    bundle["routes"][0]["paths"] =
        json!(["/files/**", "/users/{id}/**", "/st{_rest}/**", "/exact"]);
    let gateway = TestGateway::start(bundle);
    for (path, wildcard) in [
        ("/files/a/b%20c?x=1", "a/b c"),
        ("/files/", ""),
        ("/users/7/x/", "x/"),
        ("/stock/a", "ock/a"),
    ] {
        assert_eq!(
            get(gateway.addr(), path).await.json(),
            json!([wildcard, wildcard]),
            "{path}"
        );
    }

    // This path pattern has no wildcard.
    assert_eq!(
        get(gateway.addr(), "/exact").await.json(),
        json!(["", null])
    );
}
