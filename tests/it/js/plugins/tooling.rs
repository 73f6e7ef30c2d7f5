//! Tests of module plugins in the command line and in Rust.

use super::{AUTHENTICATE, SCHEMA, STAMP, assert_contains, module_plugin_bundle, stamp, start};
use dgate::js::JsModule;
use dgate::{Body, Exchange, Pipeline};
use dgate_tests::gateway::TestGateway;
use dgate_tests::process::TestDir;
use dgate_tests::tables::assert_responses;
use dgate_tests::upstream::TestUpstream;
use serde_json::json;
use tower::ServiceExt;

/// A module with the settings `text` (a string, by default `standard`) and `even` (an integer). It
/// sends `text` in the response header `x-stamp`, and its `authenticate` returns the JSON in the
/// request header `x-result`.
fn module_source() -> String {
    [SCHEMA, STAMP, AUTHENTICATE].concat()
}

/// Runs a command that must succeed, and returns its output.
fn run(dir: &TestDir, command: &str) -> String {
    let output = dir.run(&Vec::from_iter(command.split(' ')));
    assert_eq!(output.code, Some(0), "{command}: {}", output.stderr);
    output.stdout
}

/// A gateway with the module `m`, which nothing lists yet, and a directory whose CLI commands use
/// its Admin API.
fn start_with_cli(upstream: &TestUpstream) -> (TestGateway, TestDir) {
    let gateway = start(module_plugin_bundle(upstream, &module_source(), json!([])));
    let dir = TestDir::new().env(
        "DGATE_ADMIN_API",
        &format!("http://{}", gateway.admin_addr()),
    );
    (gateway, dir)
}

#[tokio::test]
async fn plugin_catalog_describes_module() {
    let upstream = TestUpstream::echo();
    let (_gateway, dir) = start_with_cli(&upstream);
    assert_contains(
        &run(&dir, "list plugins --namespace default"),
        "Stamps responses",
    );
    assert_contains(&run(&dir, "get plugin default/module/m"), "even");
}

#[tokio::test]
async fn cli_converts_settings_to_types_of_schema() {
    let upstream = TestUpstream::echo();
    let (gateway, dir) = start_with_cli(&upstream);
    // `even=2` must become a number, and `text=7` a string.
    run(&dir, "plugin add namespace default module/m even=2");
    run(&dir, "plugin set namespace default module/m text=7");
    assert_responses(
        &gateway,
        json!([["GET /\nx-result: \"ann\"", 200, {"x-stamp": "7"}]]),
    )
    .await;
}

#[tokio::test]
async fn explain_lists_hooks_of_module() {
    let upstream = TestUpstream::echo();
    let (_gateway, dir) = start_with_cli(&upstream);
    run(&dir, "plugin add namespace default module/m even=2");
    assert_contains(&run(&dir, "explain /"), "authenticate, response_modifier");
}

#[tokio::test]
async fn try_endpoint_uses_config_of_matching_route() {
    let upstream = TestUpstream::echo();
    let gateway = start(module_plugin_bundle(
        &upstream,
        STAMP,
        json!([stamp("listed")]),
    ));
    let source = "export const authenticate = () => 'ann';
        export const requestHandler = (ctx) => `${ctx.config.text} ${ctx.consumer.groups}`;";
    let trial = json!({"module": {"source": source}});
    let reply = gateway
        .admin("POST", "/api/v1/module/default/m/try", Some(trial))
        .await;

    // `listed` comes from the route's entry, and `staff` from the declared consumer `ann`.
    assert_contains(&reply.text(), "listed staff");
}

#[test]
fn module_run_authenticates_and_resolves_config_secrets() {
    let dir = TestDir::new()
        .file("m.ts", &module_source())
        .file("config.yaml", "text: ${secret:word}")
        .env("WORD", "hello");

    // Without `x-result`, `authenticate` rejects the request.
    assert_contains(&run(&dir, "module run m.ts --plugin"), "HTTP/1.1 401");

    let command =
        r#"module run m.ts --config @config.yaml --secret word=env:WORD -H x-result:{"name":"a"}"#;
    assert_contains(&run(&dir, command), "x-stamp: hello");
}

/// A module belongs to a namespace, so it cannot be listed in `proxy.plugins`.
#[test]
fn suggests_namespace_for_global_entry() {
    let dir = TestDir::new().file("dgate.yaml", "version: 1\nproxy: {plugins: [module/m]}");
    let output = dir.run(&["check", "dgate.yaml"]);
    assert_ne!(output.code, Some(0));
    assert_contains(&output.stderr, "the namespace's `plugins`");
}

#[tokio::test]
async fn validates_config_in_rust_application() {
    let dir = TestDir::new().file("m.ts", &module_source());
    let module = JsModule::load(dir.path().join("m.ts")).await.unwrap();

    assert_eq!(
        module.plugin(json!({"text": 1})).unwrap_err().pointer(),
        "/text"
    );
}

#[tokio::test]
async fn authenticates_and_modifies_response_as_layer_in_rust_application() {
    let dir = TestDir::new().file("m.ts", &module_source());
    let module = JsModule::load(dir.path().join("m.ts")).await.unwrap();
    let whoami = Pipeline::handler(|ctx: Exchange| async move {
        [("x-name", ctx.identity().unwrap().name.clone())]
    });
    let stack = Pipeline::builder()
        .layer(module.plugin(json!({})).unwrap())
        .service(whoami);
    let request = http::Request::get("/").header("x-result", r#"{"name": "eve"}"#);
    let response = stack
        .oneshot(request.body(Body::empty()).unwrap())
        .await
        .unwrap();
    assert_eq!(response.headers()["x-name"], "eve");
    assert_eq!(response.headers()["x-stamp"], "standard");
}

#[test]
fn module_run_shows_the_export_that_authenticate_needs() {
    let source = "export const identityHeaders = ['x-org-*'];
        export function authenticate(ctx) { ctx.request.headers.set('x-tenant', 'acme'); return { name: 'ann' } }";
    let output = TestDir::new()
        .file("m.ts", source)
        .run(&["module", "run", "m.ts"]);
    let line = r#"export const identityHeaders = ["x-org-*", "x-tenant"];"#;
    assert!(output.stderr.contains(line), "{}", output.stderr);
}

#[tokio::test]
async fn layer_removes_identity_headers_of_the_client() {
    let source = "export const identityHeaders = ['x-tenant'];
        export const authenticate = (ctx) => ({ name: ctx.request.headers.get('x-tenant') ?? 'none' });";
    let dir = TestDir::new().file("m.ts", source);
    let module = JsModule::load(dir.path().join("m.ts")).await.unwrap();
    let whoami = Pipeline::handler(|ctx: Exchange| async move {
        [("x-name", ctx.identity().unwrap().name.clone())]
    });
    let stack = Pipeline::builder().layer(module).service(whoami);
    let request = http::Request::get("/").header("x-tenant", "forged");
    let response = stack.oneshot(request.body(Body::empty()).unwrap()).await;
    assert_eq!(response.unwrap().headers()["x-name"], "none");
}
