//! Tests of `module/NAME` entries in `plugins`. This file covers their position and configuration.

mod authenticate;
mod changes;
mod checked_paths;
mod completion;
mod credentials;
mod position;
mod redaction;
mod rejections;
mod tooling;

use dgate_tests::fixtures::{bundle, plugin};
use dgate_tests::gateway::TestGateway;
use dgate_tests::tables::assert_responses;
use dgate_tests::upstream::{RecordedRequest, TestUpstream};
use serde_json::{Value, json};

/// Appends the setting `text` to the response header `x-stamp`.
const STAMP: &str = "export function responseModifier(ctx) { ctx.response.headers.append('x-stamp', ctx.config.text ?? 'none') }\n";

/// A `configSchema` for [`STAMP`].
const SCHEMA: &str = "export const configSchema = { description: 'Stamps responses.', type: 'object', additionalProperties: false,
  properties: { text: { type: 'string', default: 'standard' }, even: { type: 'integer', multipleOf: 2 }, link: { format: 'uri' } } };\n";

/// Returns the JSON value in the header `x-result`.
const AUTHENTICATE: &str = "export function authenticate(ctx) {
  const result = ctx.request.headers.get('x-result');
  ctx.request.headers.delete('x-result');
  return JSON.parse(result);
}\n";

/// An entry for the module `m`, with this `text`.
fn stamp(text: &str) -> Value {
    plugin("module/m", json!({"text": text}))
}

/// The module `m`, the consumer `ann`, and the route `api` to the service `app`, with these
/// plugins.
fn module_plugin_bundle(upstream: &TestUpstream, source: &str, plugins: Value) -> Value {
    bundle(json!({
        "consumers": [{"name": "ann", "groups": ["staff"], "credentials": [{"key": "key-of-ann-0123456789"}]}],
        "modules": [{"name": "m", "source": source}],
        "services": [{"name": "app", "urls": [upstream.url()]}],
        "routes": [{"name": "api", "paths": ["/**"], "service": "app", "plugins": plugins}],
    }))
}

/// Appends to a JSON array.
fn push(list: &mut Value, item: Value) {
    list.as_array_mut().unwrap().push(item);
}

/// A gateway with one worker.
fn start(bundle: Value) -> TestGateway {
    TestGateway::configured(bundle, json!({"proxy": {"workers": 1}}))
}

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "`{part}` is missing in {text}");
}

/// Asserts that the Admin API rejects the bundle with this message.
async fn assert_rejected(gateway: &TestGateway, bundle: Value, message: &str) {
    let reply = gateway.admin("POST", "/api/v1/apply", Some(bundle)).await;
    assert_eq!(reply.status, 422, "{message}: {}", reply.text());
    assert_contains(&reply.text(), message);
}

#[tokio::test]
async fn runs_modifier_at_its_position_but_handler_after_authentication() {
    let upstream = TestUpstream::echo();
    let source = "export function requestModifier(ctx) { ctx.request.headers.set('x-tenant', ctx.url.pathname) }
        export const position = 'last';
        export const requestHandler = (ctx) => ctx.consumer.name;
        export const errorHandler = (ctx, { status }) => new Response('own page', { status });";
    let limit = plugin(
        "rate-limit",
        json!({"limit": 1, "window": "1h", "by": "header:x-tenant"}),
    );
    let gateway = start(module_plugin_bundle(
        &upstream,
        source,
        json!(["module/m", limit, "key-auth"]),
    ));

    // The limit counts by the header that the modifier has set, and the handler sees the consumer.
    let rows = json!([
        ["GET /c", 401, {"body": "own page"}],
        ["GET /a\napikey: key-of-ann-0123456789", 200, {"body": "ann"}],
        ["GET /b\napikey: key-of-ann-0123456789", 200],
        ["GET /a\napikey: key-of-ann-0123456789", 429],
    ]);
    assert_responses(&gateway, rows).await;
}

#[tokio::test]
async fn gives_each_entry_a_frozen_config() {
    let upstream = TestUpstream::echo();
    let source = "const seen = new Set();
        export function requestHandler(ctx) {
          const { config } = ctx;
          const changed = [Reflect.set(config.list[0], 'n', 9), Reflect.set(config, 'x', 1), Reflect.set(ctx, 'config', 1)];
          return [config.list[0].n, seen.add(config).size, changed.includes(true)].join();
        }";
    let entry = |n: u8| json!([plugin("module/m", json!({"list": [{"n": n}]}))]);

    let mut resources = module_plugin_bundle(&upstream, source, entry(1));
    push(
        &mut resources["routes"],
        json!({"name": "two", "paths": ["/two"], "plugins": entry(2)}),
    );
    let gateway = start(resources);

    // The body is `n`, the number of distinct config objects, and whether a write succeeded.
    let rows = json!([
        ["GET /", 200, {"body": "1,1,false"}],
        ["GET /two", 200, {"body": "2,2,false"}],
    ]);
    assert_responses(&gateway, rows).await;

    // An unrelated change creates no further config object.
    gateway
        .apply(json!({"modules": [{"name": "unrelated", "source": STAMP}]}))
        .await;
    assert_responses(&gateway, json!([["GET /", 200, {"body": "1,2,false"}]])).await;
}

/// Lists [`STAMP`] with [`SCHEMA`]. Its `text` is null, so the default `standard` applies.
fn start_with_default_stamp(upstream: &TestUpstream) -> TestGateway {
    let source = [SCHEMA, STAMP].concat();
    let entries = json!([plugin("module/m", json!({"text": null}))]);
    start(module_plugin_bundle(upstream, &source, entries))
}

#[tokio::test]
async fn rejects_invalid_entries() {
    let upstream = TestUpstream::echo();
    let source = [SCHEMA, STAMP].concat();
    let gateway = start_with_default_stamp(&upstream);
    for (entry, message) in [
        (
            plugin("module/m", json!({"txet": "a"})),
            "did you mean `text`",
        ),
        (plugin("module/m", json!({"even": 3})), "multiple of 2"),
        (
            plugin("module/m", json!({"link": "no url"})),
            "`link`: value is not a",
        ),
        (json!("module/other"), "module `other` does not exist"),
        (json!("m"), "write `module/m`"),
    ] {
        assert_rejected(
            &gateway,
            module_plugin_bundle(&upstream, &source, json!([entry])),
            message,
        )
        .await;
    }

    // The original configuration is still active.
    assert_responses(&gateway, json!([["GET /", 200, {"x-stamp": "standard"}]])).await;
}

/// `m` is listed in the `plugins` of a route, so its schema is applied to that entry.
#[tokio::test]
async fn rejects_invalid_schema_only_in_listed_module() {
    let upstream = TestUpstream::echo();
    let gateway = start_with_default_stamp(&upstream);
    for (schema, message) in [
        // This schema is valid, but the existing entry has no `url`.
        ("{ required: ['url'] }", "url"),
        ("{ type: 'text' }", "not a valid JSON Schema"),
        ("{ toJSON() { throw 1 } }", "export a plain object"),
        ("{ allOf: [{ $ref: '#' }, { $ref: '#' }] }", "recursive"),
        ("{ $ref: '#/missing' }", "same schema"),
    ] {
        let source = format!("export const configSchema = {schema};{STAMP}");
        assert_rejected(
            &gateway,
            json!({"modules": [{"name": "m", "source": source}]}),
            message,
        )
        .await;

        // The same source is accepted for a module that no entry names.
        gateway
            .apply(json!({"modules": [{"name": "unlisted", "source": source}]}))
            .await;
    }

    // The original configuration is still active.
    assert_responses(&gateway, json!([["GET /", 200, {"x-stamp": "standard"}]])).await;
}

#[tokio::test]
async fn rejects_removing_all_hooks_of_listed_module() {
    let upstream = TestUpstream::echo();
    let gateway = start_with_default_stamp(&upstream);
    assert_rejected(
        &gateway,
        json!({"modules": [{"name": "m", "source": SCHEMA}]}),
        "exports no hook",
    )
    .await;

    // The original configuration is still active.
    assert_responses(&gateway, json!([["GET /", 200, {"x-stamp": "standard"}]])).await;
}

/// Responds with the body `text` and the header `x-internal`, or with `te` to any range request.
fn range_upstream() -> TestUpstream {
    TestUpstream::with(|req: RecordedRequest| {
        let response = http::Response::builder().header("content-type", "text/plain");
        let response = match req.header("range") {
            Some(_) => response
                .status(206)
                .header("content-range", "bytes 0-1/4")
                .body("te"),
            None => response.header("x-internal", "1").body("text"),
        };
        std::future::ready(response.unwrap())
    })
}

/// Changes the body, so the gateway repeats a range request without its range.
const APPENDS_MARK: &str = "export const responseModifier = async ({ response }) => new Response(await response.text() + '!', response);";

#[tokio::test]
async fn counts_repeated_range_request_once() {
    let upstream = range_upstream();
    let filter = plugin(
        "response-transform",
        json!({"remove": {"headers": ["x-internal"]}}),
    );
    let limit = plugin("rate-limit", json!({"limit": 1, "window": "1h"}));
    let quota = plugin("rate-limit", json!({"limit": 1, "period": "month"}));
    let gateway = start(module_plugin_bundle(
        &upstream,
        APPENDS_MARK,
        json!(["module/m", filter, limit, quota]),
    ));

    // The repeated request counts against neither limit of 1, and its response is still filtered.
    // The next request exceeds the limits.
    assert_responses(
        &gateway,
        json!([["GET /\nRange: bytes=0-1", 200, {"body": "text!", "x-internal": null}], ["GET /", 429]]),
    )
    .await;
}

#[tokio::test]
async fn does_not_repeat_range_request_that_rate_limit_rejected() {
    let upstream = range_upstream();
    let limit = plugin("rate-limit", json!({"limit": 1, "window": "1h"}));

    // The limit rejects the second request, and the error handler responds with `te`. If the
    // gateway repeated that request without its range, it would skip the limit and return `text!`.
    let fallback = format!(
        "{APPENDS_MARK} export const errorHandler = async () => {{
            const part = await fetch('{}/fallback', {{ headers: {{ range: 'bytes=0-1' }} }});
            return new Response(await part.text());
        }};",
        upstream.url()
    );
    let mut resources = module_plugin_bundle(&upstream, &fallback, json!(["module/m", limit]));
    resources["modules"][0]["permissions"] = json!({"net": ["127.0.0.1"]});
    let gateway = start(resources);
    assert_responses(
        &gateway,
        json!([["GET /", 200, {"body": "text!"}], ["GET /\nRange: bytes=0-1", 200, {"body": "te"}]]),
    )
    .await;
}

/// Starts a gateway whose route or namespace sends `/NAME` to the service `NAME`. The services
/// `app` and `other` add their name as `x-token`, `loop` chooses itself, and `ping` and `pong`
/// choose each other. `owner_kind` is `routes` or `namespaces`.
fn start_service_chooser(upstream: &TestUpstream, owner_kind: &str) -> TestGateway {
    let adds_token = "export const position = 'listed'; export function requestHandler(ctx) { ctx.request.headers.append('x-token', ctx.config.text); return ctx.next() }";
    let chooses_service = "export const position = 'listed'; export const requestHandler = (ctx) => ctx.next(ctx.request, { service: ctx.url.pathname.slice(1) });";
    let mut resources = module_plugin_bundle(upstream, adds_token, json!([]));
    resources[owner_kind][0]["plugins"] = json!(["module/choose"]);
    push(
        &mut resources["modules"],
        json!({"name": "choose", "source": chooses_service}),
    );
    let calls_next = "export const position = 'listed'; export const requestHandler = (ctx) => ctx.next(ctx.request, ctx.config);";
    push(
        &mut resources["modules"],
        json!({"name": "pass", "source": calls_next}),
    );
    let pass_to = |service: &str| plugin("module/pass", json!({"service": service}));
    resources["services"] = json!([
        {"name": "ping", "urls": [upstream.url()], "plugins": [pass_to("pong")]},
        {"name": "pong", "urls": [upstream.url()], "plugins": [pass_to("ping")]},
        {"name": "app", "urls": [upstream.url()], "plugins": [stamp("app")]},
        {"name": "other", "urls": [upstream.url()], "plugins": [stamp("other")]},
        {"name": "loop", "urls": [upstream.url()], "plugins": ["module/choose"]},
    ]);
    start(resources)
}

#[tokio::test]
async fn sends_only_token_of_chosen_service() {
    let upstream = TestUpstream::echo();
    for owner_kind in ["routes", "namespaces"] {
        let gateway = start_service_chooser(&upstream, owner_kind);
        for service in ["app", "other"] {
            assert_responses(&gateway, json!([[format!("GET /{service}"), 200]])).await;
            assert_eq!(
                upstream.requests().pop().unwrap().header("x-token"),
                Some(service)
            );
        }
    }
}

#[tokio::test]
async fn service_can_choose_itself_but_two_cannot_choose_each_other() {
    let upstream = TestUpstream::echo();
    for owner_kind in ["routes", "namespaces"] {
        let gateway = start_service_chooser(&upstream, owner_kind);
        assert_responses(&gateway, json!([["GET /loop", 200], ["GET /ping", 500]])).await;
    }
}
