//! Tests of the `credentials` and `identityHeaders` exports.

use super::{assert_contains, assert_rejected, module_plugin_bundle, push, start};
use dgate_tests::fixtures::plugin;
use dgate_tests::tables::{assert_responses, send};
use dgate_tests::upstream::TestUpstream;
use serde_json::{Value, json};

/// Accepts the token `good-token` in a header, a query parameter or a cookie.
const CHECKS_TOKEN: &str = "export function authenticate({ request: { headers }, query }) {
  const cookie = /token=([^;]*)/.exec(headers.get('cookie'))?.[1];
  return [headers.get('x-token'), query.get('token'), cookie].includes('good-token') && { name: 'partner' };
}\n";

/// Declares the three locations of the token, which the setting `hide` hides from the upstream.
const DECLARES_CREDENTIALS: &str = "const hide = { config: 'hide' };
export const credentials = [{ header: 'X-Token', hide }, { query: 'token', hide }, { cookie: 'token', hide }];\n";

/// An entry for the module `m` that hides its credentials.
fn hiding_entry() -> Value {
    plugin("module/m", json!({"hide": true}))
}

fn transform(config: Value) -> Value {
    plugin("request-transform", config)
}

/// Like `module_plugin_bundle`, with a service that requires authentication.
fn require_auth_bundle(upstream: &TestUpstream, source: &str, plugins: Value) -> Value {
    let mut resources = module_plugin_bundle(upstream, source, plugins);
    resources["services"][0]["require_auth"] = true.into();
    resources
}

/// Like [`require_auth_bundle`], with a module that declares and checks the token.
fn bundle_with_declared_credentials(upstream: &TestUpstream, plugins: Value) -> Value {
    require_auth_bundle(
        upstream,
        &[DECLARES_CREDENTIALS, CHECKS_TOKEN].concat(),
        plugins,
    )
}

#[tokio::test]
async fn no_route_accepts_a_declared_identity_header_from_a_client() {
    let upstream = TestUpstream::echo();
    let source = "export const identityHeaders = ['X-Tenant', 'x-org-*'];
        export function authenticate(ctx) {
          ctx.request.headers.set('x-tenant', 'acme');
          return { name: 'ann' };
        }";
    let mut resources = module_plugin_bundle(&upstream, source, json!(["module/m"]));
    resources["routes"][0]["paths"] = json!(["/private"]);
    let public = json!({"name": "public", "paths": ["/public"], "service": "app"});
    push(&mut resources["routes"], public);
    let gateway = start(resources);
    for (path, tenant) in [("private", Some("acme")), ("public", None)] {
        let request = format!("GET /{path}\nx-tenant: forged\nx-org-id: forged\nx-other: kept");
        assert_eq!(send(&gateway, &request).await.status, 200, "{path}");
        let received = upstream.requests().pop().unwrap();
        assert_eq!(received.header("x-tenant"), tenant, "{path}");
        assert_eq!(received.header("x-org-id"), None, "{path}");
        assert_eq!(received.header("x-other"), Some("kept"), "{path}");
    }
}

#[tokio::test]
async fn item_of_modules_declares_identity_headers() {
    let upstream = TestUpstream::echo();
    let hook =
        "export function requestModifier(ctx) { ctx.request.headers.set('x-tenant', 'acme') }";
    let bundle_with = |export: &str| {
        let source = format!("export const identityHeaders = {export}; {hook}");
        let mut resources = module_plugin_bundle(&upstream, &source, json!([]));
        resources["routes"][0]["paths"] = json!(["/private"]);
        resources["routes"][0]["modules"] = json!(["m"]);
        let public = json!({"name": "public", "paths": ["/public"], "service": "app"});
        push(&mut resources["routes"], public);
        resources
    };
    let gateway = start(bundle_with("['x-tenant']"));
    for (path, tenant) in [("private", Some("acme")), ("public", None)] {
        send(&gateway, &format!("GET /{path}\nx-tenant: forged")).await;
        let received = upstream.requests().pop().unwrap();
        assert_eq!(received.header("x-tenant"), tenant, "{path}");
    }
    assert_rejected(&gateway, bundle_with("['host']"), "`identityHeaders[0]`").await;
}

#[tokio::test]
async fn authenticate_passes_on_only_declared_headers() {
    let upstream = TestUpstream::echo();
    let gateway = start(json!({}));
    for (code, status) in [
        ("headers.set('x-tenant', 'acme')", 500),
        ("headers.append('x-sent', 'more')", 500),
        (
            "ctx.request = new Request(ctx.request, { headers: { 'x-tenant': 'acme' } })",
            500,
        ),
        ("headers.set('x-org-id', '7')", 200),
        ("headers.delete('x-sent')", 200),
        // The upstream verifies a credential itself.
        ("headers.set('authorization', 'Bearer internal')", 200),
        (
            "ctx.request = new Request(ctx.request, { headers: [...headers] })",
            200,
        ),
        ("headers.set('x-tenant', 'acme'); return null", 401),
    ] {
        let source = format!(
            "export const identityHeaders = ['x-org-*'];
            export function authenticate(ctx) {{ const {{ headers }} = ctx.request; {code}; return 'ann' }}"
        );
        let resources = module_plugin_bundle(&upstream, &source, json!(["module/m"]));
        gateway.apply(resources).await;
        let reply = send(&gateway, "GET /\nx-sent: 1\nx-twice: 1\nx-twice: 2").await;
        assert_eq!(reply.status, status, "{code}");
    }
    assert!(
        upstream
            .requests()
            .iter()
            .all(|request| request.header("x-tenant").is_none())
    );
}

#[tokio::test]
async fn source_text_does_not_decide_whether_a_module_can_call_services() {
    let upstream = TestUpstream::echo();
    let source = "export const requestHandler = (ctx) => ctx['ne' + 'xt'](ctx.request, { ['ser' + 'vice']: 'app' });";
    let mut resources = module_plugin_bundle(&upstream, source, json!(["module/m"]));
    resources["routes"][0]["service"] = Value::Null;
    assert_responses(&start(resources), json!([["GET /", 200]])).await;
    assert_eq!(upstream.requests().len(), 1);
}

#[tokio::test]
async fn rejects_identity_headers_that_it_cannot_protect() {
    let upstream = TestUpstream::echo();
    let gateway = start(json!({}));
    for (export, message) in [
        ("'x-tenant'", "must be a list"),
        ("['x-tenant', 'authorization']", "`identityHeaders[1]`"),
        ("['x tenant']", "`identityHeaders[0]`"),
    ] {
        let source = format!("export const identityHeaders = {export}; {CHECKS_TOKEN}");
        let resources = module_plugin_bundle(&upstream, &source, json!(["module/m"]));
        assert_rejected(&gateway, resources, message).await;
    }
}

#[tokio::test]
async fn hides_credential_from_upstream_but_not_from_later_auth_plugins() {
    let upstream = TestUpstream::echo();
    let auth_service = TestUpstream::echo();
    let forward_auth = plugin(
        "forward-auth",
        json!({"address": auth_service.url(), "request_headers": ["cookie", "x-token"]}),
    );
    let gateway = start(bundle_with_declared_credentials(
        &upstream,
        json!([hiding_entry(), "module/m", hiding_entry(), forward_auth]),
    ));

    // The module is listed three times, so the later entries must still find the hidden token.
    // Each row has a request, and the target and `Cookie` that the upstream receives.
    for (request, target, cookie) in [
        ("GET /?\nx-token: good-token", "/?", None),
        ("GET /?token=good-token", "/", None),
        // `t%6fken` is an encoded `token`. The other parameters keep their spelling.
        (
            "GET /?a=%7e&t%6fken=good-token&&tokens&token=2",
            "/?a=%7e&&tokens",
            None,
        ),
        ("GET /\ncookie: token=good-token", "/", None),
        (
            "GET /\ncookie: token=good-token\ncookie: a=1",
            "/",
            Some("a=1"),
        ),
        (
            "GET /\ncookie: a=1; token=good-token; b=2\nx-token: other",
            "/",
            Some("a=1; b=2"),
        ),
    ] {
        assert_responses(&gateway, json!([[request, 200]])).await;
        let forwarded = upstream.requests().pop().unwrap();
        assert_eq!(forwarded.uri.to_string(), target, "{request}");
        assert_eq!(forwarded.header("cookie"), cookie, "{request}");
        assert_eq!(forwarded.header("x-token"), None, "{request}");
    }

    // `forward-auth` has still received the credentials of the last request.
    let auth_request = auth_service.requests().pop().unwrap();
    assert_eq!(
        auth_request.header("cookie"),
        Some("a=1; b=2; token=good-token")
    );
    assert_eq!(auth_request.header("x-token"), Some("other"));
}

#[tokio::test]
async fn forwards_credential_without_hide() {
    let upstream = TestUpstream::echo();
    let gateway = start(bundle_with_declared_credentials(
        &upstream,
        json!(["module/m"]),
    ));

    assert_responses(&gateway, json!([["GET /\nx-token: good-token", 200]])).await;
    assert_eq!(
        upstream.requests().pop().unwrap().header("x-token"),
        Some("good-token")
    );
}

#[tokio::test]
async fn keeps_upstream_token_after_authentication() {
    let upstream = TestUpstream::echo();
    let set_token = transform(json!({"set": {"headers": {"x-token": "internal"}}}));
    let mut on_service = bundle_with_declared_credentials(&upstream, json!([hiding_entry()]));
    on_service["services"][0]["plugins"] = json!([set_token]);
    let replaces_token = [DECLARES_CREDENTIALS, "export function authenticate(ctx) { ctx.request.headers.set('x-token', 'internal'); return 'ann' }"].concat();
    let gateway = start(json!({}));

    // The upstream's own token is set by the service, by a plugin between two entries, or by
    // `authenticate` itself. Only the client's token may be hidden.
    for resources in [
        on_service,
        bundle_with_declared_credentials(
            &upstream,
            json!([hiding_entry(), set_token, hiding_entry()]),
        ),
        require_auth_bundle(&upstream, &replaces_token, json!([hiding_entry()])),
    ] {
        gateway.apply(resources).await;
        assert_responses(&gateway, json!([["GET /\nx-token: good-token", 200]])).await;
        assert_eq!(
            upstream.requests().pop().unwrap().header("x-token"),
            Some("internal")
        );
    }
}

#[tokio::test]
async fn fails_require_auth_for_credential_that_plugin_adds() {
    let upstream = TestUpstream::echo();
    let gateway = start(json!({}));

    // `status` is for a client without a token: 403 if the transform has supplied the token, and
    // the usual 401 if it has added only other fields.
    for (added, status) in [
        (json!({"headers": {"x-token": "good-token"}}), 403),
        (json!({"headers": {"cookie": "token=good-token"}}), 403),
        (json!({"query": {"token": "good-token"}}), 403),
        (
            json!({"headers": {"x-other": "b", "cookie": "a=b"}, "query": {"a": "b"}}),
            401,
        ),
    ] {
        let plugins = json!([transform(json!({"add": added})), hiding_entry(), "module/m"]);
        gateway
            .apply(bundle_with_declared_credentials(&upstream, plugins))
            .await;
        assert_responses(
            &gateway,
            json!([["GET /", status], ["GET /\nx-token: good-token", 200]]),
        )
        .await;
    }
}

#[tokio::test]
async fn fails_require_auth_for_identity_derived_from_plugin_added_key() {
    let upstream = TestUpstream::echo();
    let default_key = transform(json!({"add": {"headers": {"apikey": "key-of-ann-0123456789"}}}));
    let gateway = start(json!({}));

    // The transform adds ann's key if the client sends none, and the module derives its result from
    // that consumer. Only a client that sends the key itself passes.
    for (declaration, result) in [
        ("", "ctx.consumer.name"),
        ("", "({ name: `user-${ctx.consumer.name}` })"),
        (DECLARES_CREDENTIALS, "ctx.consumer.name"),
        (DECLARES_CREDENTIALS, "({ name: ctx.consumer.name })"),
    ] {
        let source = format!("{declaration}export const authenticate = (ctx) => {result}");
        gateway
            .apply(require_auth_bundle(
                &upstream,
                &source,
                json!([default_key, "key-auth", "module/m"]),
            ))
            .await;
        let rows = json!([
            ["GET /", 403],
            ["GET /\nx-token: junk", 403],
            ["GET /\napikey: key-of-ann-0123456789", 200]
        ]);
        assert_responses(&gateway, rows).await;
    }
}

#[tokio::test]
async fn malformed_credentials_export_is_rejected_unless_stored() {
    let upstream = TestUpstream::echo();
    for (export, warning) in [
        ("{ password: 'hunter22' }", "expected a list"),
        ("[1n]", "expected a list"),
        ("['hunter22']", "`credentials[0]`: expected exactly one"),
        ("[{ header: 'a', hidden: true }]", "expected exactly one"),
        ("[{ header: 'a b' }]", "`header` must be a valid name"),
        ("[{ query: 'a', hide: 'yes' }]", "`hide` must be a boolean"),
        (
            "[{ header: { config: 'name' } }]",
            "fields that it references is set",
        ),
        (
            "[{ header: { config: 'nmae' } }], configSchema = { properties: {} }",
            "no property `nmae`",
        ),
    ] {
        let source = format!("{CHECKS_TOKEN}export const credentials = {export};");
        let bundle = require_auth_bundle(&upstream, &source, json!(["module/m"]));
        let gateway = start(json!({}));
        let rejected = gateway
            .admin("POST", "/api/v1/apply", Some(bundle.clone()))
            .await;
        assert_eq!(rejected.status, 422, "{export}");
        assert_contains(&rejected.text(), "invalid export `credentials`");
        assert!(!rejected.text().contains("hunter22"));
        let warnings = gateway.restore(bundle).await["warnings"].to_string();
        assert_contains(&warnings, warning);
        // The export may contain a password, so the warning must not quote it.
        assert!(!warnings.contains("hunter22"));
        assert_responses(
            &gateway,
            json!([["GET /", 401], ["GET /?token=good-token", 200]]),
        )
        .await;
    }
}

#[tokio::test]
async fn explain_names_configured_credential_location() {
    let upstream = TestUpstream::echo();
    let declaration = "export const credentials = ['header', 'query'].map((kind) => ({ [kind]: { config: kind }, hide: true }));";
    let entry = plugin("module/m", json!({"header": "X-Token"}));
    let gateway = start(require_auth_bundle(
        &upstream,
        &[CHECKS_TOKEN, declaration].concat(),
        json!([entry]),
    ));
    let report = gateway
        .admin("POST", "/api/v1/explain", Some(json!({"url": "/"})))
        .await;
    assert_contains(&report.text(), "from the header `x-token`, and hides it");
}

#[tokio::test]
async fn only_a_possible_credential_from_an_earlier_entry_fails_require_auth() {
    let upstream = TestUpstream::echo();
    let gateway = start(json!({}));
    let set = |name: &str, text: &str| {
        transform(json!({"placeholders": true, "set": {"headers": {name: text}}}))
    };
    let module = || json!("module/early");

    // Without a `credentials` export, the gateway cannot know where the module reads. Each row has an
    // earlier entry, the code of `module/early` (if listed), whether the bundle is an error in new
    // input, and the status of a request with a valid token.
    for (earlier, code, is_rejected, status) in [
        (set("x-environment", "production"), "", false, 200),
        (
            set("x-url", "https://{request.host}{request.uri}"),
            "",
            false,
            200,
        ),
        (set("x-key", "constant"), "", true, 403),
        (set("x-client", "${secret:client}"), "", true, 403),
        // A copy of what the client has sent still counts as the client's own value.
        (set("x-key", "{request.uri}"), "", false, 200),
        (set("x-key", "{request.header.x-twice}"), "", false, 200),
        (
            module(),
            "ctx.request.headers.set('x-correlation', 'b')",
            false,
            200,
        ),
        (
            module(),
            "ctx.request.headers.set('x-key', 'b')",
            false,
            403,
        ),
        (
            module(),
            "return new Request(ctx.request, { headers: [...ctx.request.headers] })",
            false,
            200,
        ),
    ] {
        let mut resources =
            require_auth_bundle(&upstream, CHECKS_TOKEN, json!([earlier, "module/m"]));
        let source = format!("export function requestModifier(ctx) {{ {code} }}");
        push(
            &mut resources["modules"],
            json!({"name": "early", "source": source}),
        );
        resources["secrets"] = json!([{"name": "client", "data": "the-gateway-itself"}]);
        if is_rejected {
            assert_rejected(&gateway, resources.clone(), "`position: after-auth`").await;
            gateway.restore(resources).await;
        } else {
            gateway.apply(resources).await;
        }
        let reply = send(&gateway, "GET /?token=good-token\nx-twice: 1\nx-twice: 2").await;
        assert_eq!(reply.status, status, "{earlier} {code}");
    }
}
