//! Tests of the `position` export.

use super::*;

/// Rejects a request unless it has the client's own `Authorization` header.
const CHECK: &str = "export const requestHandler = (ctx) =>
  ctx.request.headers.get('authorization') === 'client' ? ctx.next() : new Response('', { status: 403 });";

const SIGNER: &str = "export const requestHandler = (ctx) =>
  ctx.next(ctx.request, { headers: { authorization: 'gateway' } });";

async fn warnings(gateway: &TestGateway, resources: Value) -> String {
    gateway.apply(resources).await["warnings"].to_string()
}

#[tokio::test]
async fn last_handler_follows_later_entries() {
    let upstream = TestUpstream::echo();
    for (export, status) in [
        ("export const position = 'listed';", 403),
        ("export const position = 'last';", 200),
        ("export const position = ['la', 'st'].join('');", 200),
        ("export default { position: 'last' };", 200),
        (
            "// export const position = 'last';\nexport const position = 'listed';",
            403,
        ),
    ] {
        let source = format!("{export}{SIGNER}");
        let plugins = json!(["module/m", "module/check"]);
        let mut resources = module_plugin_bundle(&upstream, &source, plugins);
        push(
            &mut resources["modules"],
            json!({"name": "check", "source": CHECK}),
        );
        let rows = json!([["GET /\nauthorization: client", status]]);
        assert_responses(&start(resources), rows).await;
    }
}

#[tokio::test]
async fn rejects_position_that_would_have_no_effect() {
    let upstream = TestUpstream::echo();
    let gateway = start(json!({}));
    for (source, message) in [
        (format!("export const position = 'LAST';{SIGNER}"), "last"),
        (format!("export const position = 'lsat';{SIGNER}"), "last"),
        (format!("export const POSITION = 'last';{SIGNER}"), "last"),
        (
            format!("export const position = 'beforeAuth';{STAMP}"),
            "before-auth",
        ),
        (
            format!("export const position = 'last';{STAMP}"),
            "moves only a request handler",
        ),
    ] {
        let resources = module_plugin_bundle(&upstream, &source, json!(["module/m"]));
        assert_rejected(&gateway, resources, message).await;
    }
}

#[tokio::test]
async fn accepts_unrelated_position() {
    let upstream = TestUpstream::echo();
    let gateway = start(json!({}));
    for (export, warns) in [
        ("export const position = 'left';", true),
        ("export const position = { x: 1 };", false),
        ("export function position() {}", false),
        ("export default { get position() { throw 1 } };", false),
    ] {
        let source = format!("{export}{SIGNER}");
        let resources = module_plugin_bundle(&upstream, &source, json!(["module/m"]));
        let warnings = warnings(&gateway, resources).await;
        assert_eq!(warnings.contains("`position`"), warns, "{warnings}");
    }
}

#[tokio::test]
async fn warns_if_authentication_hides_rejections() {
    let upstream = TestUpstream::echo();
    let source = "export const position = 'before-auth'; export function responseModifier() {}";
    let both = ["module/m", "key-auth"];
    for (service, route, advice) in [
        (json!([]), json!(both), None),
        (json!(["module/m"]), json!(["key-auth"]), None),
        (
            json!([]),
            json!(["key-auth", "module/m"]),
            Some("list it before `key-auth`"),
        ),
        (
            json!(["key-auth"]),
            json!(["module/m"]),
            Some("in the service's `plugins`"),
        ),
    ] {
        let mut resources = module_plugin_bundle(&upstream, source, route);
        resources["services"][0]["plugins"] = service;
        let warnings = warnings(&start(json!({})), resources).await;
        match advice {
            Some(advice) => assert_contains(&warnings, advice),
            None => assert!(!warnings.contains("module/m"), "{warnings}"),
        }
    }
}

#[test]
fn module_layer_cannot_have_fetch_that_never_runs() {
    let source = "export default { fetch() {}, responseModifier() {} };";
    let module = serde_json::from_value(json!({"name": "m", "source": source})).unwrap();
    let error = dgate::js::JsModule::compile("m", &[module]).unwrap_err();
    assert_contains(&error.to_string(), "api: workers");
}
