//! Tests of `ctx.next(request, {service})`, with which a module chooses the service: which plugins
//! run, and that one service never gets the credentials of another.

use dgate_tests::fixtures::{bundle, plugin};
use dgate_tests::gateway::TestGateway;
use dgate_tests::process::Process;
use dgate_tests::tables::send;
use dgate_tests::upstream::{RecordedRequest, TestUpstream};
use serde_json::{Value, json};

const KEY: &str = "key-of-ann-0123456789";

/// Tries the services in the query parameter `to` until one succeeds. An exception becomes a 400.
const FALLBACK: &str = r#"export async function requestHandler(ctx: Context) {
  let response;
  for (const service of ctx.query.get("to")!.split(",")) {
    try {
      response = await ctx.next(ctx.request.clone(), { service });
    } catch (error) {
      return new Response(String(error), { status: 400 });
    }
    if (response.ok) break;
  }
  return response;
}"#;

/// An upstream that responds with 503.
fn failing_upstream() -> TestUpstream {
    TestUpstream::with(async |_| http::Response::builder().status(503).body("").unwrap())
}

fn last_request(upstream: &TestUpstream) -> RecordedRequest {
    upstream.requests().pop().unwrap()
}

/// A transform that removes `Authorization` and adds fields. The removal makes it run after a
/// route's authentication plugin that reads this header.
fn strip_authorization_and_add(fields: Value) -> Value {
    plugin(
        "request-transform",
        json!({"remove": {"headers": ["Authorization"]}, "add": fields}),
    )
}

fn key_auth() -> Value {
    plugin("key-auth", json!({"key_names": ["authorization"]}))
}

/// The services `a` and `b` with these plugins, and a route that runs [`FALLBACK`] and has no
/// service.
fn two_service_bundle(a: &TestUpstream, b: &TestUpstream, plugins: [Value; 2]) -> Value {
    bundle(json!({
        "consumers": [{"name": "ann", "credentials": [{"key": KEY}]}],
        "services": [
            {"name": "a", "urls": [a.url()], "plugins": plugins[0], "retry": {"attempts": 0}},
            {"name": "b", "urls": [b.url()], "plugins": plugins[1]},
        ],
        "modules": [{"name": "choose", "source": FALLBACK}],
        "routes": [{"name": "all", "paths": ["/**"], "modules": ["choose"]}],
    }))
}

/// The plugins of `a` and `b`, which each add their own key.
fn provider_key_plugins() -> [Value; 2] {
    [
        json!([strip_authorization_and_add(
            json!({"headers": {"Authorization": "key-a", "X-Only-A": "1"}, "query": {"key": "key-a"}})
        )]),
        json!([strip_authorization_and_add(
            json!({"headers": {"Authorization": "key-b"}})
        )]),
    ]
}

#[tokio::test]
async fn sends_original_request_to_second_service() {
    for route_service in [Value::Null, json!("a"), json!("b")] {
        let (a, b) = (failing_upstream(), TestUpstream::echo());
        let mut bundle = two_service_bundle(&a, &b, provider_key_plugins());

        // This limit would reject the second call if the plugins of the route ran again.
        let limit = plugin("rate-limit", json!({"limit": 1, "window": "1h"}));
        bundle["routes"][0]["plugins"] = json!([key_auth(), limit]);
        if !route_service.is_null() {
            bundle["routes"][0]["service"] = route_service.clone();
        }
        let gateway = TestGateway::start(bundle);
        let request = format!("POST /?to=a,b\nAuthorization: Bearer {KEY}\n\nhello");
        assert_eq!(
            send(&gateway, &request).await.status,
            200,
            "{route_service}"
        );

        // Each service gets the client's request with only the changes of its own plugins.
        let (first, second) = (last_request(&a), last_request(&b));
        assert_eq!(
            first.header("authorization"),
            Some("key-a"),
            "{route_service}"
        );
        assert_eq!(first.uri, "/?to=a,b&key=key-a", "{route_service}");
        assert_eq!(
            second.header("authorization"),
            Some("key-b"),
            "{route_service}"
        );
        assert_eq!(second.header("x-only-a"), None, "{route_service}");
        assert_eq!(
            (second.uri.query(), &*second.body),
            (Some("to=a,b"), &b"hello"[..])
        );
    }
}

#[tokio::test]
async fn withholds_key_of_route_service_from_chosen_one() {
    let (a, b) = (failing_upstream(), TestUpstream::echo());
    let [key_of_a, _] = provider_key_plugins();
    let mut bundle = two_service_bundle(&a, &b, [key_of_a, json!([])]);
    bundle["routes"][0]["service"] = "a".into();
    send(&TestGateway::start(bundle), "GET /?to=a,b").await;
    assert_eq!(last_request(&a).header("authorization"), Some("key-a"));
    assert_eq!(last_request(&b).header("authorization"), None);
}

#[tokio::test]
async fn withholds_changed_body_from_other_service() {
    let (a, b) = (failing_upstream(), TestUpstream::echo());
    let plugins = [
        json!([strip_authorization_and_add(
            json!({"json": {"/key": "key-a"}})
        )]),
        json!([]),
    ];
    let mut bundle = two_service_bundle(&a, &b, plugins);
    bundle["routes"][0]["service"] = "a".into();

    // The plugin of `a` has written its key into the body, so the call to `b` must fail.
    let request = "POST /?to=a,b\nContent-Type: application/json\n\n{}";
    assert_eq!(send(&TestGateway::start(bundle), request).await.status, 500);
    assert!(b.requests().is_empty());
}

#[tokio::test]
async fn hides_client_key_when_both_services_authenticate() {
    let (a, b) = (failing_upstream(), TestUpstream::echo());
    let add_key = plugin(
        "request-transform",
        json!({"add": {"headers": {"Authorization": "key-b"}}}),
    );
    let plugins = [json!([key_auth()]), json!([key_auth(), add_key])];
    let gateway = TestGateway::start(two_service_bundle(&a, &b, plugins));
    assert_eq!(send(&gateway, "GET /?to=a,b").await.status, 401);
    let request = format!("GET /?to=a,b\nAuthorization: Bearer {KEY}");
    assert_eq!(send(&gateway, &request).await.status, 200);
    assert_eq!(last_request(&b).header("authorization"), Some("key-b"));
}

#[tokio::test]
async fn falls_back_to_next_service_after_rate_limit() {
    let (a, b) = (TestUpstream::echo(), TestUpstream::echo());
    let limit = plugin("rate-limit", json!({"limit": 1, "window": "1h"}));
    let gateway = TestGateway::start(two_service_bundle(&a, &b, [json!([limit]), json!([])]));
    for _ in 0..3 {
        assert_eq!(send(&gateway, "GET /?to=a,b").await.status, 200);
    }
    assert_eq!((a.requests().len(), b.requests().len()), (1, 2));
}

#[tokio::test]
async fn sees_service_changes_immediately() {
    let (a, b) = (TestUpstream::echo(), TestUpstream::echo());
    let gateway = TestGateway::start(two_service_bundle(&a, &b, provider_key_plugins()));

    // The service `c` does not exist yet.
    let error = send(&gateway, "GET /?to=c").await.text();
    assert!(
        error.contains("`c`: it does not exist in namespace `default`"),
        "{error}"
    );
    let add_key = strip_authorization_and_add(json!({"headers": {"X-Key": "${secret:key}"}}));
    let secret = |data: &str| json!([{"name": "key", "data": data}]);
    let service = |upstream: &TestUpstream| json!([{"name": "c", "urls": [upstream.url()], "plugins": [add_key]}]);

    // It is created, gets another upstream, and then another secret.
    for (change, upstream, key) in [
        (
            json!({"secrets": secret("one"), "services": service(&a)}),
            &a,
            "one",
        ),
        (json!({"services": service(&b)}), &b, "one"),
        (json!({"secrets": secret("two")}), &b, "two"),
    ] {
        gateway.apply(change).await;
        assert_eq!(send(&gateway, "GET /?to=c").await.status, 200);
        assert_eq!(last_request(upstream).header("x-key"), Some(key));
    }

    // After it is deleted, `ctx.next` throws again.
    gateway
        .admin("DELETE", "/api/v1/service/default/c", None)
        .await;
    assert_eq!(send(&gateway, "GET /?to=c").await.status, 400);
}

#[tokio::test]
async fn hides_key_of_chosen_service_from_later_module() {
    let (a, b) = (TestUpstream::echo(), TestUpstream::echo());
    let mut bundle = two_service_bundle(&a, &b, provider_key_plugins());
    let source = r#"export const requestHandler = (ctx: Context) =>
      ctx.next(ctx.request, { headers: { "x-seen": String(ctx.request.headers.get("authorization")) } });"#;
    let modules = bundle["modules"].as_array_mut().unwrap();
    modules[0]["source"] = json!(format!("export const position = 'listed'; {FALLBACK}"));
    modules.push(json!({"name": "later", "source": source}));
    bundle["routes"][0]["modules"] = json!(["choose", "later"]);
    send(&TestGateway::start(bundle), "GET /?to=b").await;
    let seen = last_request(&b);
    assert_eq!(
        (seen.header("x-seen"), seen.header("authorization")),
        (Some("null"), Some("key-b"))
    );
}

#[tokio::test]
async fn runs_plugins_of_chosen_service_despite_cache() {
    let (a, b) = (TestUpstream::named("a"), TestUpstream::named("b"));
    let cache = plugin("cache", json!({"ttl": "1h"}));
    let limit = plugin("rate-limit", json!({"limit": 2, "window": "1h"}));
    for (route_plugins, plugins_of_b, statuses) in [
        (json!([cache]), json!([]), [200, 200, 200]),
        (json!([]), json!([cache]), [200, 200, 200]),
        // Cache hits count towards the service's rate limit.
        (json!([cache]), json!([limit, cache]), [200, 200, 429]),
    ] {
        let mut bundle = two_service_bundle(&a, &b, [json!([]), plugins_of_b]);
        bundle["routes"][0]["plugins"] = route_plugins;
        bundle["modules"][0]["source"] = r#"export const requestHandler = (ctx: Context) =>
          ctx.next("http://a.test/same", { service: ctx.url.pathname.slice(1) });"#
            .into();
        let gateway = TestGateway::start(bundle);
        let earlier_requests = b.requests().len();
        // Both services are called with one URL, but `b` must not get the cached response of `a`.
        send(&gateway, "GET /a").await;
        for status in statuses {
            assert_eq!(send(&gateway, "GET /b").await.status, status);
        }
        // Only the first request for `b` misses the cache.
        assert_eq!(b.requests().len(), earlier_requests + 1);
    }
}

#[tokio::test]
async fn does_not_run_handler_of_other_service() {
    let (a, b) = (TestUpstream::echo(), TestUpstream::echo());
    let mock = plugin("mock", json!({"status": 418}));
    let mut bundle = two_service_bundle(&a, &b, [json!([mock]), json!([])]);
    bundle["modules"][0]["source"] = r#"export async function requestHandler(ctx: Context) {
      const all = await Promise.all(["a", "b", "a"].map((service) => ctx.next(ctx.request.url, { service })));
      return Response.json(all.map((response) => response.status));
    }"#.into();

    // Only `a` has the `mock` plugin, which responds with 418.
    let statuses = send(&TestGateway::start(bundle), "GET /").await.json();
    assert_eq!(statuses, json!([418, 200, 418]));
}

#[tokio::test]
async fn access_log_names_last_called_service() {
    let (a, b) = (failing_upstream(), TestUpstream::echo());
    let resources = two_service_bundle(&a, &b, provider_key_plugins());
    let process = Process::start(json!({"log": {"format": "json"}, "resources": resources}));
    dgate_tests::client::get(process.addr(), "/?to=a,b").await;
    let record: Value = serde_json::from_str(&process.wait_for_line("answered")).unwrap();
    assert_eq!(record["service"], "b");
}

/// The access record of one request to a route with this entry, and with `a` as its service.
async fn access_record(a: &TestUpstream, b: &TestUpstream, entry: Value, source: &str) -> Value {
    let mut resources = two_service_bundle(a, b, [json!([]), json!([])]);
    resources["modules"][0]["source"] = source.into();
    resources["routes"] =
        json!([{"name": "all", "paths": ["/**"], "service": "a", "plugins": [entry]}]);
    let process = Process::start(json!({"log": {"format": "json"}, "resources": resources}));
    dgate_tests::client::get(process.addr(), "/").await;
    serde_json::from_str(&process.wait_for_line("answered")).unwrap()
}

#[tokio::test]
async fn access_log_names_service_that_split_chose() {
    let a = TestUpstream::echo();
    let b = TestUpstream::echo();
    let split = plugin(
        "traffic-split",
        json!({"rules": [{"backends": [{"service": "b"}]}]}),
    );
    let record = access_record(&a, &b, split, FALLBACK).await;
    assert_eq!(record["service"], "b");
    assert_eq!(record["endpoint"], b.url());
}

#[tokio::test]
async fn access_log_names_only_the_responding_call() {
    let a = TestUpstream::echo();
    let b = TestUpstream::echo();
    // In each handler, the call to `b` ends last, but before the handler returns.
    for (steps, endpoint) in [
        (
            "const page = await ctx.next(); await inBackground(); return new Response(await page.text());",
            json!(a.url()),
        ),
        (
            "const page = await ctx.next(); await callB(); return new Response(await page.text());",
            json!(a.url()),
        ),
        (
            "const page = await ctx.next(); await (await callB()).text(); return new Response('', page);",
            json!(a.url()),
        ),
        (
            "await inBackground(); return new Response('accepted');",
            Value::Null,
        ),
    ] {
        let source = format!(
            "export async function requestHandler(ctx) {{
                const callB = () => ctx.next(new Request(ctx.url), {{ service: 'b' }});
                const inBackground = () => {{ const call = callB(); ctx.waitUntil(call); return call; }};
                {steps}
            }}"
        );
        let record = access_record(&a, &b, json!("module/choose"), &source).await;
        assert_eq!(record["service"], "a", "{steps}");
        assert_eq!(record["endpoint"], endpoint, "{steps}");
    }
}
