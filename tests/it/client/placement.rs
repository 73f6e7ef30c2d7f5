//! Tests of where `dgate plugin add` and `/api/v1/placement` put a new entry.

use super::*;
use dgate_tests::client::get;
use dgate_tests::gateway::call_api;

fn gateway_with(plugins: Value) -> Process {
    let modules = [
        (
            "function",
            "export const position = 'last', requestHandler = () => 'own';",
        ),
        ("undeclared", "export const requestHandler = () => 'own';"),
        (
            "guard",
            "export const position = 'listed', requestHandler = ({ next }) => next();",
        ),
        (
            "members",
            "export const position = 'listed', requestHandler = (ctx) => ctx.request.headers.has('x-member') ? ctx.next() : new Response(null, { status: 401 });",
        ),
        (
            "download",
            "export const requestModifier = () => Response.redirect('https://files.test/a?signature=s', 307);",
        ),
        ("modifier", "export function requestModifier() {}"),
        ("fallback", "export function errorHandler() {}"),
        ("login", "export const authenticate = () => false;"),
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
    // `+` marks the new entry, and an entry's `position` field follows `=`.
    for expected in [
        "+key-auth",
        "key-auth +rate-limit",
        "unknown +rate-limit",
        "key-auth +rate-limit module/function",
        "+rate-limit module/guard module/function cors",
        "+rate-limit module/undeclared key-auth",
        "module/guard compress +rate-limit",
        "+key-auth mock",
        "mock=before-auth +key-auth",
        "+rate-limit module/function cache",
        "cache +rate-limit",
        "module/login +acl",
        "module/modifier +key-auth",
        "rate-limit +key-auth module/guard module/modifier",
        "+forward-auth module/guard rate-limit module/function",
        "+module/login module/guard module/modifier",
        "module/guard key-auth +acl module/modifier",
        "module/guard dgate/ip-ban +key-auth module/modifier",
        "module/guard module/modifier=migrated +key-auth",
        "dgate/upstream-jwt +key-auth",
        "+key-auth mock module/guard",
        "module/function +cors",
        "+dgate/ip-ban key-auth",
        "key-auth +dgate/ip-ban=listed",
        "+module/modifier=before-auth key-auth",
        "cors request-id dgate/http-log +dgate/ip-ban ip-restriction key-auth",
        "+dgate/http-log dgate/ip-ban key-auth",
        "+dgate/crowdsec module/login",
        "+request-id key-auth",
        "module/guard +module/function",
        "module/guard +mock",
        "module/guard +request-transform",
        "module/guard +module/fallback",
        "module/guard +module/modifier module/function",
        "module/guard +redirect",
        "module/guard +files",
        "files +module/guard",
        "+module/guard module/function",
        "module/undeclared +module/guard",
        "module/undeclared=listed +module/guard",
        "+dgate/challenge module/undeclared=last",
        "module/function=listed +module/modifier",
        "+cache module/function",
        "+cache module/undeclared",
        "cache +module/function",
        "cache +module/undeclared",
        "cache +dgate/upstream-jwt",
    ] {
        let mut listed: Vec<_> = expected
            .split(' ')
            .map(|entry| entry.split_once('=').unwrap_or((entry, "")))
            .collect();
        let index = listed.iter().position(|(name, _)| name.starts_with('+'));
        let (plugin, position) = listed.remove(index.unwrap());
        let (names, positions): (Vec<_>, Vec<_>) = listed.into_iter().unzip();
        let path = format!(
            "placement?namespace=default&plugin={}&position={position}&listed={}&positions={}",
            &plugin[1..],
            names.join(","),
            positions.join(",")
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

#[tokio::test(flavor = "multi_thread")]
async fn guard_is_added_once_the_handler_declares_its_position() {
    let gateway = gateway_with(json!(["module/undeclared"]));
    let dir = client(&gateway);
    let rejected = dir.run(&["plugin", "add", "route", "all", "module/members"]);
    assert!(rejected.stderr.contains("position"), "{rejected:?}");

    let set = ["plugin", "set", "route", "all", "module/undeclared"];
    assert_exit_code(dir.run(&[&set[..], &["--position", "last"]].concat()), 0);
    add(&dir, &["module/members"]);
    assert_eq!(names(&dir), ["module/members", "module/undeclared"]);
    assert_eq!(get(gateway.addr(), "/").await.status, 401);
}

#[test]
fn commands_keep_the_position_of_an_entry() {
    let gateway = gateway_with(json!(["key-auth"]));
    let dir = client(&gateway);
    add(
        &dir,
        &["request-id", "header_name=a", "--position", "before-auth"],
    );
    let again = add(&dir, &["request-id", "header_name=a"]);
    assert!(again.stdout.contains("nothing to change"), "{again:?}");
    let set = [
        "plugin",
        "set",
        "route",
        "all",
        "request-id",
        "header_name=b",
    ];
    assert_exit_code(dir.run(&set), 0);

    let route = json_output(&dir, &["get", "route", "all"]);
    assert_eq!(route["plugins"][0]["config"]["header_name"], "b");
    assert_eq!(route["plugins"][0]["position"], "before-auth");
}
