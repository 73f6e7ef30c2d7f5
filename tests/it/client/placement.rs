//! Tests of where `dgate plugin add` and `/api/v1/placement` put a new entry.

use super::*;
use dgate_tests::client::get;
use dgate_tests::gateway::call_api;
use dgate_tests::upstream::TestUpstream;

fn gateway_with(plugins: Value) -> Process {
    let modules = [
        ("function", "export const requestHandler = () => 'own';"),
        (
            "guard",
            "export const requestHandler = ({ next }) => next();",
        ),
        (
            "members",
            "export const requestHandler = (ctx) => ctx.request.headers.has('x-member') ? ctx.next() : new Response(null, { status: 401 });",
        ),
        (
            "download",
            "export const requestModifier = () => Response.redirect('https://files.test/a?signature=s', 307);",
        ),
        ("modifier", "export function requestModifier() {}"),
        ("fallback", "export function errorHandler() {}"),
        (
            "worker",
            "export default { fetch: () => new Response('own') };",
        ),
        (
            "proxy",
            "export default { fetch: (request) => fetch(request) };",
        ),
        (
            "signer",
            "export const position = 'last'; export const requestHandler = (ctx) => ctx.next();",
        ),
        (
            "login",
            "export const authenticate = () => false; export const requestHandler = () => 'own';",
        ),
    ];
    let modules = modules.map(|(name, source)| json!({"name": name, "source": source}));
    Process::start(json!({"resources": {
        "namespaces": [{"name": "default"}],
        "modules": modules,
        "services": [{"name": "svc", "urls": ["http://127.0.0.1:9"]}],
        "routes": [{"name": "all", "paths": ["/**"], "service": "svc", "plugins": plugins}],
    }}))
}

fn add(dir: &TestDir, args: &[&str]) -> CommandOutput {
    let command = [&["plugin", "add", "route", "all"], args].concat();
    assert_exit_code(dir.run(&command), 0)
}

fn names(dir: &TestDir) -> Vec<Value> {
    let route = json_output(dir, &["get", "route", "all"]);
    let plugins = route["plugins"].as_array().unwrap().iter();
    plugins.map(|plugin| plugin["name"].clone()).collect()
}

#[tokio::test]
async fn places_each_kind_of_entry() {
    let gateway = gateway_with(json!([]));
    // `+` marks the new entry.
    for expected in [
        "+key-auth",
        "key-auth +rate-limit",
        "unknown +rate-limit",
        "key-auth +rate-limit module/function",
        "+rate-limit module/guard module/function cors",
        "module/guard compress +rate-limit",
        "+key-auth mock",
        "+rate-limit module/function cache",
        "cache +rate-limit",
        "module/signer +rate-limit",
        "module/login +acl",
        "module/login +acl module/modifier",
        "module/modifier +key-auth",
        "rate-limit +key-auth module/guard module/modifier",
        "+forward-auth module/guard rate-limit module/function",
        "+module/login module/guard module/modifier",
        "module/guard key-auth +acl module/modifier",
        "module/guard dgate/ip-ban +key-auth module/modifier",
        "+key-auth mock module/guard",
        "module/function +cors",
        "+dgate/ip-ban key-auth",
        "cors request-id dgate/http-log +dgate/ip-ban ip-restriction key-auth",
        "+dgate/http-log dgate/ip-ban key-auth",
        "+dgate/crowdsec module/login",
        "+request-id key-auth",
        "module/guard +module/function",
        "module/proxy +module/function",
        "module/guard +mock",
        "module/guard +request-transform",
        "module/guard +module/fallback",
        "module/guard +module/modifier module/function",
        "module/guard +redirect",
        "module/guard +files",
        "+module/guard files",
        "+module/guard module/function",
        "+dgate/challenge module/worker",
        "+cache module/function",
        "cache +module/function",
        "cache +dgate/upstream-jwt",
    ] {
        let mut listed: Vec<_> = expected.split(' ').collect();
        let index = listed.iter().position(|name| name.starts_with('+'));
        let plugin = &listed.remove(index.unwrap())[1..];
        let path = format!(
            "placement?namespace=default&plugin={plugin}&listed={}",
            listed.join(",")
        );
        let placement = call_api(gateway.admin_addr(), "GET", &path, None).await;
        assert_eq!(placement.json()["index"], json!(index), "{expected}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn added_limit_protects_function() {
    let gateway = gateway_with(json!(["module/function"]));
    let added = add(&client(&gateway), &["rate-limit", "limit=1", "window=1h"]);
    assert!(
        added.stderr.contains("listed before `module/function`"),
        "{added:?}"
    );
    assert_eq!(get(gateway.addr(), "/").await.text(), "own");
    assert_eq!(get(gateway.addr(), "/").await.status, 429);
}

#[tokio::test(flavor = "multi_thread")]
async fn added_access_control_keeps_redirect_behind_its_guard() {
    let gateway = gateway_with(json!(["module/members", "module/download"]));
    add(&client(&gateway), &["ip-restriction", "deny=10.0.0.0/8"]);
    assert_eq!(get(gateway.addr(), "/").await.status, 401);
}

#[test]
fn explicit_position_wins() {
    let gateway = gateway_with(json!(["key-auth", "module/guard"]));
    let dir = client(&gateway);
    let url = "url=https://logs.invalid/";
    let added = add(&dir, &["http-log", url, "--after", "key-auth"]);
    assert!(added.stderr.contains("never sees"), "{added:?}");
    assert!(!added.stderr.contains("it is listed"), "{added:?}");
    add(&dir, &["csrf", "--after", "module/guard"]);
    add(&dir, &["request-id", "--before", "csrf"]);
    let expected = [
        "key-auth",
        "module/http-log",
        "module/guard",
        "request-id",
        "csrf",
    ];
    assert_eq!(names(&dir), expected);
}

#[test]
fn appends_if_gateway_cannot_place_entries() {
    let older = TestUpstream::with(|request| async move {
        let (status, body) = match request.path() {
            "/api/v1/status" => (200, json!({"version": "3.5.0"})),
            "/api/v1/plugin" => (200, json!({"items": [{"name": "csrf", "schema": {}}]})),
            "/api/v1/route/default/all" => (200, json!({"plugins": [{"name": "mock"}]})),
            // That release takes `placement` for a kind, and rejects the query.
            _ => (400, json!({"code": "malformed"})),
        };
        let response = http::Response::builder()
            .status(status)
            .header("x-dgate-revision", "1");
        response.body(body.to_string()).unwrap()
    });
    add(
        &TestDir::new().env("DGATE_ADMIN_API", &older.url()),
        &["csrf"],
    );

    let mut requests = older.requests().into_iter();
    let patch = requests.find(|request| request.method == "PATCH").unwrap();
    let patch: Value = serde_json::from_slice(&patch.body).unwrap();
    assert_eq!(
        patch["plugins"],
        json!([{"name": "mock"}, {"name": "csrf"}])
    );
}
