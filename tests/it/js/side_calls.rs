//! Tests of `ctx.next(request, { service })` outside request handlers: which plugins run, and that a
//! side call neither gains nor grants any access.

use dgate_tests::client::{DEADLINE, poll_until};
use dgate_tests::fixtures::{bundle, plugin};
use dgate_tests::gateway::TestGateway;
use dgate_tests::process::Process;
use dgate_tests::tables::send;
use dgate_tests::upstream::{RecordedRequest, TestUpstream};
use serde_json::{Value, json};

const KEY: &str = "key-of-ann-0123456789";

/// Defines `ask`, which calls `/ask` of the service `side`.
const ASK: &str =
    "const ask = (ctx, init) => ctx.next(new URL('/ask', ctx.url), { service: 'side', ...init });";

/// Tells the route's service the status of a side call.
const REPORT_STATUS: &str = "export async function requestModifier(ctx) {
  ctx.request.headers.set('x-side', (await ask(ctx)).status);
}";

/// A route to the service `main` with the module `m`, and a second service `side`.
struct Site {
    main: TestUpstream,
    side: TestUpstream,
    bundle: Value,
}

impl Site {
    fn new(source: &str) -> Self {
        let main = TestUpstream::echo();
        let side = TestUpstream::echo();
        let bundle = bundle(json!({
            "consumers": [{"name": "ann", "credentials": [{"key": KEY}]}],
            "services": [
                {"name": "main", "urls": [main.url()]},
                {"name": "side", "urls": [side.url()]},
            ],
            "modules": [{"name": "m", "source": format!("{ASK}\n{source}")}],
            "routes": [{"name": "all", "paths": ["/**"], "service": "main", "plugins": ["module/m"]}],
        }));
        Self { main, side, bundle }
    }

    fn main_service(&mut self) -> &mut Value {
        &mut self.bundle["services"][0]
    }

    fn side_service(&mut self) -> &mut Value {
        &mut self.bundle["services"][1]
    }

    fn route(&mut self) -> &mut Value {
        &mut self.bundle["routes"][0]
    }

    fn start(&self) -> TestGateway {
        TestGateway::start(self.bundle.clone())
    }

    /// Sends a request, and returns the status that [`REPORT_STATUS`] has seen.
    async fn side_status(&self, gateway: &TestGateway, request: &str) -> String {
        assert_eq!(send(gateway, request).await.status, 200);
        let request = last_request(&self.main);
        request.header("x-side").unwrap().to_owned()
    }
}

fn last_request(upstream: &TestUpstream) -> RecordedRequest {
    upstream.requests().pop().unwrap()
}

fn add_header(name: &str, value: &str) -> Value {
    plugin(
        "request-transform",
        json!({"add": {"headers": {name: value}}}),
    )
}

fn key_auth() -> Value {
    plugin("key-auth", json!({"key_names": ["x-key"]}))
}

fn request_with_key() -> String {
    format!("GET /\nX-Key: {KEY}")
}

#[tokio::test]
async fn every_hook_calls_service_through_its_plugins() {
    for source in [
        "export const authenticate = async (ctx) => (await ask(ctx)).ok && ctx.consumer.name;",
        "export async function requestModifier(ctx) { await ask(ctx); }",
        "export async function fetchUpstream(ctx) { await ask(ctx); }",
        "export async function requestHandler(ctx) { await ask(ctx); return ctx.next(); }",
        "export async function responseModifier(ctx) { await ask(ctx); }",
        "export function requestModifier() { throw new Error(); } export const errorHandler = (ctx) => ask(ctx);",
        "export const requestComplete = (ctx) => ask(ctx);",
        "export function requestModifier(ctx) { ctx.waitUntil(ask(ctx)); }",
    ] {
        let mut site = Site::new(source);
        site.route()["plugins"] = json!([key_auth(), "module/m"]);
        site.side_service()["plugins"] = json!([add_header("x-token", "side")]);
        site.side_service()["require_auth"] = true.into();
        let gateway = site.start();
        let reply = send(&gateway, &request_with_key()).await;
        assert_eq!(reply.status, 200, "{source}");
        poll_until(DEADLINE, source, async || site.side.requests().len() == 1).await;
        let request = last_request(&site.side);
        assert_eq!(request.uri, "/ask", "{source}");
        assert_eq!(request.header("x-token"), Some("side"), "{source}");
        assert_eq!(
            request.header("x-consumer-username"),
            Some("ann"),
            "{source}"
        );
        assert_eq!(request.header("x-key"), None, "{source}");
    }
}

#[tokio::test]
async fn late_hook_sends_identity_from_later_authentication() {
    let mut site = Site::new("export async function responseModifier(ctx) { await ask(ctx); }");
    site.route()["plugins"] = json!(["module/m", key_auth()]);
    send(&site.start(), &request_with_key()).await;
    let request = last_request(&site.side);
    assert_eq!(request.header("x-consumer-username"), Some("ann"));
}

#[tokio::test]
async fn late_hook_does_not_send_key_from_query() {
    let mut site = Site::new(
        "export async function responseModifier(ctx) { await ctx.next(ctx.request, { service: 'side' }); }",
    );
    site.route()["plugins"] = json!(["module/m", key_auth()]);
    let reply = send(&site.start(), &format!("GET /?x-key={KEY}&page=2")).await;
    assert_eq!(reply.status, 200);
    assert_eq!(last_request(&site.side).uri, "/?page=2");
}

#[tokio::test]
async fn require_auth_rejects_side_call_for_unauthenticated_client() {
    let mut site = Site::new(REPORT_STATUS);
    site.side_service()["require_auth"] = true.into();
    assert_eq!(site.side_status(&site.start(), "GET /").await, "403");
    assert!(site.side.requests().is_empty());
}

#[tokio::test]
async fn only_key_of_client_satisfies_require_auth() {
    let source = format!(
        "export async function requestModifier(ctx) {{
          const headers = {{ 'x-key': ctx.request.headers.get('x-key') ?? '{KEY}' }};
          ctx.request.headers.set('x-side', (await ask(ctx, {{ headers }})).status);
        }}"
    );
    let mut site = Site::new(&source);
    site.side_service()["plugins"] = json!([key_auth()]);
    site.side_service()["require_auth"] = true.into();
    let gateway = site.start();
    assert_eq!(site.side_status(&gateway, "GET /").await, "403");
    assert_eq!(site.side_status(&gateway, &request_with_key()).await, "200");
}

#[tokio::test]
async fn authentication_in_side_call_does_not_count_for_client() {
    let source = "export async function requestModifier(ctx) { await ask(ctx, { headers: ctx.request.headers }); }";
    let mut site = Site::new(source);
    site.side_service()["plugins"] = json!([key_auth()]);
    site.main_service()["require_auth"] = true.into();
    assert_eq!(send(&site.start(), &request_with_key()).await.status, 403);
    assert_eq!(site.side.requests().len(), 1);
    assert!(site.main.requests().is_empty());
}

#[tokio::test]
async fn passes_plugins_of_route_service_that_have_not_run_yet() {
    let entry = json!({"name": "module/m", "position": "before-auth"});
    let mut site = Site::new(REPORT_STATUS);
    site.bundle["namespaces"] = json!([{"name": "default", "plugins": [entry]}]);
    site.route()["plugins"] = json!([]);
    site.route()["service"] = "side".into();
    site.side_service()["plugins"] = json!([key_auth()]);
    assert_eq!(send(&site.start(), "GET /").await.status, 401);
    assert!(site.side.requests().is_empty());
}

#[tokio::test]
async fn plugin_of_service_calls_that_service_once() {
    for source in [
        REPORT_STATUS,
        "export async function fetchUpstream(ctx) { await ask(ctx); }",
        "export const position = 'listed'; export async function requestHandler(ctx) { await ask(ctx); return ctx.next(); }",
        "export async function responseModifier(ctx) { await ask(ctx); }",
    ] {
        // The route reaches the service directly, or through another module.
        for is_chosen in [false, true] {
            let mut site = Site::new(source);
            site.side_service()["plugins"] = json!(["module/m", add_header("x-token", "side")]);
            if is_chosen {
                let source = "export const requestHandler = (ctx) => ctx.next(ctx.request, { service: 'side' });";
                let modules = site.bundle["modules"].as_array_mut().unwrap();
                modules.push(json!({"name": "choose", "source": source}));
                site.route()["plugins"] = json!(["module/choose"]);
            } else {
                site.route()["plugins"] = json!([]);
                site.route()["service"] = "side".into();
            }
            assert_eq!(send(&site.start(), "GET /").await.status, 200, "{source}");
            let requests = site.side.requests();
            assert_eq!(requests.len(), 2, "{source}");
            // For a handler, the plugins of the route's own service run once, on the client's request.
            let runs_plugins_again = is_chosen || !source.contains("requestHandler");
            for request in requests.iter().skip(usize::from(!runs_plugins_again)) {
                assert_eq!(request.header("x-token"), Some("side"), "{source}");
            }
        }
    }
}

#[tokio::test]
async fn other_entry_of_same_module_still_runs() {
    let source = "export async function requestModifier(ctx) {
      if (ctx.config.denies) return new Response(null, { status: 451 });
      ctx.request.headers.set('x-side', (await ask(ctx)).status);
    }";
    let mut site = Site::new(source);
    site.side_service()["plugins"] = json!([plugin("module/m", json!({"denies": true}))]);
    assert_eq!(site.side_status(&site.start(), "GET /").await, "451");
}

#[tokio::test]
async fn copies_request_without_token_of_route_service() {
    let source = "export async function requestModifier(ctx) { await ctx.next(ctx.request, { service: 'side' }); }";
    let mut site = Site::new(source);
    site.main_service()["plugins"] = json!([add_header("x-token", "main")]);
    let gateway = site.start();
    for body in ["small".to_owned(), "x".repeat(2 << 20)] {
        let reply = send(&gateway, &format!("POST /order\n\n{body}")).await;
        assert_eq!(reply.status, 200);
        for (upstream, token) in [(&site.side, None), (&site.main, Some("main"))] {
            let request = last_request(upstream);
            assert_eq!(request.header("x-token"), token);
            assert_eq!(request.body.len(), body.len());
        }
    }
}

#[tokio::test]
async fn route_cache_neither_skips_nor_stores_side_call() {
    let mut site = Site::new(REPORT_STATUS);
    site.route()["plugins"] = json!(["module/m", plugin("cache", json!({"ttl": "1h"}))]);
    let gateway = site.start();
    for _ in 0..3 {
        assert_eq!(site.side_status(&gateway, "GET /ask").await, "200");
    }
    assert_eq!(site.main.requests().len(), 1);
    assert_eq!(site.side.requests().len(), 3);
}

#[tokio::test]
async fn service_cache_answers_side_call() {
    let mut site =
        Site::new("export async function requestModifier(ctx) { await (await ask(ctx)).text(); }");
    site.side_service()["plugins"] = json!([plugin("cache", json!({"ttl": "1h"}))]);
    let gateway = site.start();
    for _ in 0..3 {
        assert_eq!(send(&gateway, "GET /").await.status, 200);
    }
    assert_eq!(site.main.requests().len(), 3);
    assert_eq!(site.side.requests().len(), 1);
}

#[tokio::test]
async fn authenticated_side_call_makes_response_personal() {
    let source = "export async function requestModifier(ctx) { await ask(ctx, { headers: ctx.request.headers }); }";
    let mut site = Site::new(source);
    site.side_service()["plugins"] = json!([key_auth()]);
    site.route()["plugins"] = json!(["module/m", plugin("cache", json!({"ttl": "1h"}))]);
    let gateway = site.start();
    send(&gateway, &request_with_key()).await;
    assert!(!send(&gateway, "GET /").await.text().contains(KEY));
    assert_eq!(site.main.requests().len(), 2);
}

#[tokio::test]
async fn explains_calls_that_are_not_possible() {
    let call = |code: &str| {
        format!(
            "export const requestModifier = (ctx) => {code}.catch((error) => new Response(error.message));"
        )
    };
    for (source, is_private, expected) in [
        (
            call("ask(ctx)"),
            true,
            "a private module cannot choose a service",
        ),
        (
            call("ask(ctx, { service: 'other' })"),
            false,
            "`other`: it does not exist in namespace `default`",
        ),
        (
            call("ctx.next()"),
            false,
            "write `ctx.next(request, { service })`",
        ),
        (
            call("ctx.next(ctx.request, { service: 'side' })")
                .replace("requestModifier", "responseModifier"),
            false,
            "cannot send the body of the client's request",
        ),
    ] {
        let mut site = Site::new(&source);
        site.bundle["modules"][0]["private"] = is_private.into();
        let text = send(&site.start(), "POST /\n\nbody").await.text();
        assert!(text.contains(expected), "{text}");
        assert!(site.side.requests().is_empty());
    }
}

#[tokio::test]
async fn grpc_call_for_plain_client_accepts_trailers() {
    for hook in ["requestModifier", "requestHandler"] {
        let site = Site::new(&format!(
            "export const {hook} = (ctx) => ask(ctx, {{ method: 'POST', headers: {{ 'content-type': 'application/grpc' }} }});"
        ));
        send(&site.start(), "GET /").await;
        assert_eq!(last_request(&site.side).header("te"), Some("trailers"));
    }
}

#[tokio::test]
async fn counts_towards_fetch_limit() {
    let mut site =
        Site::new("export async function requestModifier(ctx) { for (;;) await ask(ctx); }");
    site.bundle["modules"][0]["limits"] = json!({"fetches": 3});
    super::assert_problem(&send(&site.start(), "GET /").await, 500, "module_limit");
    assert_eq!(site.side.requests().len(), 3);
}

#[tokio::test]
async fn access_log_describes_only_request_of_client() {
    let site = Site::new("export async function responseModifier(ctx) { await ask(ctx); }");
    let process = Process::start(json!({"log": {"format": "json"}, "resources": site.bundle}));
    dgate_tests::client::get(process.addr(), "/").await;
    let line = process.wait_for_line("answered");
    assert_eq!(site.side.requests().len(), 1);
    assert!(line.contains(r#""service":"main""#), "{line}");
    assert!(line.contains(&site.main.addr().to_string()), "{line}");
}

/// A gateway whose services call each other 20 times from the given hook. `/count` responds with
/// the number of hook runs, and the last error.
fn start_cycle(hook: &str, upstream: &TestUpstream) -> TestGateway {
    let source = format!(
        "let runs = 0, failure = '';
        export async function {hook}(ctx) {{
          if (ctx.url.pathname == '/count') return Response.json({{ runs, failure }});
          runs++;
          const service = `s${{Number(ctx.url.pathname.slice(1)) + 1}}`;
          try {{
            for (let i = 0; i < 20; i++) await ctx.next(new URL(`/${{service.slice(1)}}`, ctx.url), {{ service }});
          }} catch (error) {{
            failure = error.message;
          }}
          return new Response('done');
        }}"
    );
    let services: Vec<_> = (1..=5)
        .map(
            |n| json!({"name": format!("s{n}"), "urls": [upstream.url()], "plugins": ["module/m"]}),
        )
        .collect();
    TestGateway::start(bundle(json!({
        "services": services,
        "modules": [{"name": "m", "source": source}],
        "routes": [{"name": "all", "paths": ["/**"], "service": "s5"}],
    })))
}

#[tokio::test]
async fn limits_total_of_nested_calls_for_each_request() {
    let upstream = TestUpstream::echo();
    for hook in ["requestModifier", "requestHandler"] {
        let gateway = start_cycle(hook, &upstream);
        let mut earlier_runs = 0;
        for _ in 0..2 {
            assert_eq!(send(&gateway, "GET /0").await.text(), "done");
            let count = send(&gateway, "GET /count").await.json();
            let runs = count["runs"].as_u64().unwrap() - earlier_runs;
            earlier_runs += runs;
            // The 20 calls of the first hook are not nested, and calls on the fifth level run no hook.
            assert!((22..=1021).contains(&runs), "{hook}: {count}");
            let failure = count["failure"].as_str().unwrap();
            assert!(
                failure.contains("limit of 1000 nested calls"),
                "{hook}: {count}"
            );
        }
    }
}
