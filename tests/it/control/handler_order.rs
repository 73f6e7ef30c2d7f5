//! Tests that data from before release 4.0 keeps the order of its request handlers, and that new
//! input gets the listed order. `releases.rs` tests real data of release 3.5, in a cluster too.

use dgate_ledger::Options;
use dgate_store::Batch;
use dgate_tests::client::get;
use dgate_tests::disk::Disk;
use dgate_tests::fixtures::{bundle, mock_route, route, route_bundle, with_fields};
use dgate_tests::gateway::{TestGateway, call, loaded};
use dgate_tests::process::{Process, TestDir};
use serde_json::{Value, json};

use super::{Storage, change_set, expect_status, stop};

/// The status if the later check runs first, and if the function skips it.
const PROTECTED: u16 = 403;
const OPEN: u16 = 200;

pub(super) const FUNCTION: &str = "export const position = 'listed';
    export const requestHandler = (ctx) => ctx.request.headers.has('x-live') ? ctx.next() : 'only for members';";
const MODIFIER: &str = "export const requestModifier = () => {};";
pub(super) const CHECK: &str =
    "export const requestModifier = () => new Response('no', { status: 403 });";

pub(super) fn module(name: &str, source: &str) -> Value {
    json!({"name": name, "source": source})
}

fn function_route(name: &str) -> Value {
    route(
        name,
        json!({"service": "plain", "plugins": ["module/function", "module/check"]}),
    )
}

/// The route `r` lists `function` before `check`. The route `other` has no handler.
fn resources(function: &str) -> Value {
    bundle(json!({
        "modules": [module("function", function), module("check", CHECK)],
        "services": [{"name": "plain", "urls": []}],
        "routes": [function_route("r"), mock_route("other", "other")],
    }))
}

/// Stops a gateway, and leaves its storage as release 4.0 would have.
pub(super) fn stop_as_release_4_0(gateway: TestGateway) {
    let (store, _) = gateway.control().ledger().storage();
    store
        .write(older_meta(&gateway, &["entry_positions_since"]))
        .unwrap();
    store.sync().unwrap();
    stop(gateway);
}

/// A batch that writes the ledger's metadata in format 3, and without these fields.
fn older_meta(gateway: &TestGateway, fields: &[&str]) -> Batch {
    let (store, _) = gateway.control().ledger().storage();
    let mut meta: Value = serde_json::from_slice(&store.get(b"meta").unwrap().unwrap()).unwrap();
    meta["format"] = 3.into();
    for field in fields {
        meta.as_object_mut().unwrap().remove(*field).unwrap();
    }
    let mut older = Batch::new();
    older.put("meta", meta.to_string());
    older
}

/// Stops a gateway, and leaves its storage as release 3.5 would have.
pub(super) fn stop_as_release_3_5(gateway: TestGateway) {
    let (store, _) = gateway.control().ledger().storage();
    let mut batch = older_meta(&gateway, &["listed_order_since", "entry_positions_since"]);
    store
        .scan(b"", None, &mut |key, _| {
            if String::from_utf8_lossy(key).contains("dgate.withdrawals") {
                batch.delete(key);
            }
            true
        })
        .unwrap();
    store.write(batch).unwrap();
    store.sync().unwrap();
    stop(gateway);
}

pub(super) fn empty_storage() -> Storage {
    Storage(tempfile::tempdir().unwrap())
}

/// An older storage with one revision for each bundle, and the numbers of these revisions.
async fn older_storage<const N: usize>(bundles: [Value; N]) -> (Storage, Vec<Value>) {
    let storage = empty_storage();
    let gateway = storage.serve();
    let mut revisions = Vec::new();
    for bundle in bundles {
        revisions.push(gateway.restore(bundle).await["revision"].take());
    }
    stop_as_release_3_5(gateway);
    (storage, revisions)
}

pub(super) async fn read(gateway: &TestGateway, path: &str) -> Value {
    expect_status(gateway.admin_addr(), "GET", path, None, 200).await
}

pub(super) async fn send(gateway: &TestGateway, method: &str, path: &str, body: Value) -> Value {
    expect_status(gateway.admin_addr(), method, path, Some(body), 200).await
}

async fn setting(gateway: &TestGateway, resource: &str) -> Value {
    read(gateway, resource).await["request_handlers"].take()
}

pub(super) async fn status(gateway: &TestGateway, path: &str) -> u16 {
    get(gateway.addr(), path).await.status
}

pub(super) async fn notices(gateway: &TestGateway) -> String {
    read(gateway, "status").await["notices"].to_string()
}

#[tokio::test]
async fn first_start_changes_only_the_affected_routes_once() {
    let (storage, revisions) = older_storage([resources(FUNCTION)]).await;
    let gateway = storage.serve();
    assert_eq!(status(&gateway, "/r").await, PROTECTED);
    assert_eq!(
        read(&gateway, "route/default/r").await["revision"],
        revisions[0]
    );
    assert_eq!(setting(&gateway, "route/default/r").await, "last");
    assert_eq!(setting(&gateway, "route/default/other").await, Value::Null);
    let listed = notices(&gateway).await;
    assert!(
        listed.contains("handlers_last") && listed.contains("request_handlers: listed"),
        "{listed}"
    );

    gateway.apply(route_bundle(function_route("new"))).await;
    assert_eq!(status(&gateway, "/new").await, OPEN);
    stop(gateway);
    let gateway = storage.serve();
    assert_eq!(status(&gateway, "/r").await, PROTECTED);
    assert_eq!(status(&gateway, "/new").await, OPEN);
}

#[tokio::test]
async fn route_gets_the_setting_for_an_inherited_handler() {
    let mut all = resources(FUNCTION);
    all["services"][0]["plugins"] = json!(["module/function"]);
    all["routes"][0]["plugins"] = json!(["module/check"]);
    let (storage, _) = older_storage([all]).await;
    let gateway = storage.serve();
    assert_eq!(setting(&gateway, "route/default/r").await, "last");
    assert_eq!(status(&gateway, "/r").await, PROTECTED);
}

#[tokio::test]
async fn unaffected_storage_gets_no_revision() {
    let (storage, revisions) = older_storage([resources(MODIFIER)]).await;
    let gateway = storage.serve();
    assert_eq!(read(&gateway, "revision").await["revision"], revisions[0]);
    gateway.apply(resources(FUNCTION)).await;
    assert_eq!(status(&gateway, "/r").await, OPEN);
}

#[tokio::test]
async fn write_keeps_the_setting_until_it_is_switched_or_removed() {
    let (storage, _) = older_storage([resources(FUNCTION)]).await;
    let gateway = storage.serve();
    let diff = send(&gateway, "POST", "apply?dry_run=true", resources(FUNCTION)).await;
    assert_eq!(diff["changes"], json!([]));
    let edited = with_fields(function_route("r"), &json!({"tags": ["edited"]}));
    send(&gateway, "POST", "apply?owner=ci", route_bundle(edited)).await;
    assert_eq!(status(&gateway, "/r").await, PROTECTED);

    for value in [Value::Null, json!("listed")] {
        send(
            &gateway,
            "PATCH",
            "route/default/r",
            json!({"request_handlers": value}),
        )
        .await;
        assert_eq!(setting(&gateway, "route/default/r").await, value);
        assert_eq!(status(&gateway, "/r").await, OPEN, "{value}");
        assert!(!notices(&gateway).await.contains("handlers_last"));
    }
}

fn resources_with_handlers_last() -> Value {
    let mut all = resources(FUNCTION);
    all["routes"][0]["request_handlers"] = json!("last");
    all
}

#[tokio::test]
async fn omitting_a_setting_that_files_declared_in_release_4_0_removes_it() {
    let storage = empty_storage();
    let gateway = storage.serve();
    gateway.restore(resources_with_handlers_last()).await;
    stop_as_release_4_0(gateway);
    stop(storage.serve());

    let gateway = storage.serve();
    assert_eq!(status(&gateway, "/r").await, PROTECTED);
    gateway.apply(resources(FUNCTION)).await;
    assert_eq!(setting(&gateway, "route/default/r").await, Value::Null);
}

#[tokio::test]
async fn migrated_setting_belongs_to_the_files_once_they_declare_it() {
    let storage = empty_storage();
    let gateway = storage.serve();
    gateway.apply(resources(FUNCTION)).await;
    stop_as_release_3_5(gateway);
    let gateway = storage.serve();
    // A patch repeats the stored value, which is no declaration.
    send(
        &gateway,
        "PATCH",
        "route/default/r",
        json!({"tags": ["edited"]}),
    )
    .await;
    gateway.apply(resources(FUNCTION)).await;
    assert_eq!(setting(&gateway, "route/default/r").await, "last");

    gateway.apply(resources_with_handlers_last()).await;
    gateway.apply(resources(FUNCTION)).await;
    assert_eq!(setting(&gateway, "route/default/r").await, Value::Null);
}

#[tokio::test]
async fn configuration_file_keeps_the_setting_without_drift() {
    let storage = empty_storage();
    let mut file = resources(FUNCTION);
    stop_as_release_3_5(TestGateway::serving(storage.builder(file.clone())));
    for tags in [None, None, Some("edited")] {
        if let Some(tag) = tags {
            file["routes"][0]["tags"] = json!([tag]);
        }
        let gateway = TestGateway::serving(storage.builder(file.clone()));
        assert_eq!(status(&gateway, "/r").await, PROTECTED);
        assert_eq!(
            read(&gateway, "route/default/r").await["owner"],
            "config file"
        );
        assert!(gateway.control().drift().is_empty());
        stop(gateway);
    }
}

#[tokio::test]
async fn most_specific_setting_wins() {
    for (namespace, service, route, expected) in [
        (Some("last"), None, None, PROTECTED),
        (Some("last"), Some("listed"), None, OPEN),
        (None, Some("last"), None, PROTECTED),
        (Some("last"), Some("last"), Some("listed"), OPEN),
    ] {
        let mut all = resources(FUNCTION);
        for (kind, value) in [
            ("namespaces", namespace),
            ("services", service),
            ("routes", route),
        ] {
            if let Some(value) = value {
                all[kind][0]["request_handlers"] = value.into();
            }
        }
        let gateway = TestGateway::start(json!({}));
        gateway.restore(all.clone()).await;
        assert_eq!(status(&gateway, "/r").await, expected, "{all}");
    }
}

#[tokio::test]
async fn going_back_to_an_older_module_protects_its_unchanged_route() {
    for action in ["to", "undo"] {
        let (storage, revisions) = older_storage([resources(FUNCTION), resources(MODIFIER)]).await;
        let gateway = storage.serve();
        assert_eq!(setting(&gateway, "route/default/r").await, Value::Null);
        let revision = &revisions[usize::from(action == "undo")];
        send(&gateway, "POST", "rollback", json!({action: revision})).await;
        assert_eq!(setting(&gateway, "route/default/r").await, "last");
        assert_eq!(status(&gateway, "/r").await, PROTECTED);
    }
}

#[tokio::test]
async fn rollback_is_exact_only_since_the_migration() {
    let edited = route_bundle(with_fields(
        function_route("r"),
        &json!({"tags": ["edited"]}),
    ));
    let (storage, revisions) = older_storage([resources(FUNCTION), edited]).await;
    let gateway = storage.serve();
    // The migration has changed the route too, which must not block the undo.
    send(&gateway, "POST", "rollback", json!({"undo": revisions[1]})).await;
    assert_eq!(read(&gateway, "route/default/r").await["tags"], Value::Null);
    assert_eq!(status(&gateway, "/r").await, PROTECTED);

    let removed = send(
        &gateway,
        "PATCH",
        "route/default/r",
        json!({"request_handlers": null}),
    )
    .await;
    for (revision, expected) in [(&revisions[0], PROTECTED), (&removed["revision"], OPEN)] {
        send(&gateway, "POST", "rollback", json!({"to": revision})).await;
        assert_eq!(status(&gateway, "/r").await, expected, "{revision}");
    }
}

#[tokio::test]
async fn restore_is_exact_only_for_a_newer_backup() {
    let gateway = TestGateway::start(json!({}));
    for (query, expected) in [
        ("", PROTECTED),
        ("&listed_order=true", OPEN),
        ("", PROTECTED),
    ] {
        let path = format!("apply?restore=true{query}");
        send(&gateway, "POST", &path, resources(FUNCTION)).await;
        assert_eq!(status(&gateway, "/r").await, expected, "{path}");
        assert_eq!(setting(&gateway, "route/default/other").await, Value::Null);
    }
}

#[tokio::test]
async fn backup_of_this_release_keeps_the_listed_order() {
    let source = Process::start(json!({"resources": resources(FUNCTION)}));
    let dir = TestDir::new().file("passphrase", "a passphrase for the test");
    let run = |gateway: &Process, args: &[&str]| {
        let admin = format!("http://{}", gateway.admin_addr());
        let output = dir.run(
            &[
                args,
                &["--admin", &admin, "--passphrase-file", "passphrase"],
            ]
            .concat(),
        );
        assert_eq!(output.code, Some(0), "{output:?}");
    };
    run(&source, &["backup", "gate.backup"]);
    for args in [
        &["restore", "gate.backup"][..],
        &["apply", "-f", "gate.backup", "--owner", "ci"],
    ] {
        let target = Process::start(json!({}));
        run(&target, args);
        assert_eq!(get(target.addr(), "/r").await.status, OPEN, "{args:?}");
    }
}

#[tokio::test]
async fn rollout_continues_with_a_protected_candidate() {
    let storage = empty_storage();
    let gateway = storage.serve();
    gateway.apply(resources(MODIFIER)).await;
    let edited = with_fields(function_route("edited"), &json!({"tags": ["edited"]}));
    gateway.apply(route_bundle(function_route("edited"))).await;
    let changes = json!({"modules": [module("function", FUNCTION)], "routes": [edited, function_route("new")]});
    let rollout = json!({"changes": changes, "steps": ["0%", "50%"], "interval": "1h", "preview": {"header": "x-preview", "value": "yes"}});
    expect_status(gateway.admin_addr(), "POST", "rollout", Some(rollout), 201).await;
    stop_as_release_3_5(gateway);

    let gateway = storage.serve();
    assert_eq!(read(&gateway, "rollout/1").await["status"], "running");
    for path in ["/r", "/edited", "/new"] {
        let reply = call(gateway.addr(), "GET", path, &[("x-preview", "yes")], None).await;
        assert_eq!(reply.status, PROTECTED, "{path}");
    }
    // A pipeline that applies the same files directly completes the rollout.
    gateway.apply(changes).await;
    assert_eq!(read(&gateway, "rollout/1").await["status"], "completed");
    for path in ["/r", "/edited", "/new"] {
        assert_eq!(status(&gateway, path).await, PROTECTED, "{path}");
    }
}

#[tokio::test]
async fn file_still_withholds_the_edit_of_an_older_aborted_rollout() {
    let storage = empty_storage();
    let mut file = resources(FUNCTION);
    let gateway = TestGateway::serving(storage.builder(file.clone()));
    file["routes"][0]["tags"] = json!(["aborted"]);
    let rollout = json!({"changes": route_bundle(file["routes"][0].clone()), "steps": ["50%"], "interval": "1h"});
    expect_status(gateway.admin_addr(), "POST", "rollout", Some(rollout), 201).await;
    expect_status(gateway.admin_addr(), "POST", "rollout/1/abort", None, 200).await;
    stop_as_release_3_5(gateway);
    for _ in 0..2 {
        let gateway = TestGateway::serving(storage.builder(file.clone()));
        assert_eq!(read(&gateway, "route/default/r").await["tags"], Value::Null);
        stop(gateway);
    }
}

#[tokio::test]
async fn broken_route_is_protected_after_its_repair() {
    let storage = empty_storage();
    let gateway = storage.serve();
    let ledger = gateway.control().ledger();
    let broken = change_set(resources("throw new Error('broken');"));
    let now = dgate_ledger::clock::now();
    ledger
        .apply(ledger.last_applied() + 1, now, broken, &Options::default())
        .unwrap();
    stop_as_release_3_5(gateway);

    let gateway = storage.serve();
    assert_eq!(status(&gateway, "/r").await, 503);
    gateway.apply(resources(FUNCTION)).await;
    assert_eq!(status(&gateway, "/r").await, PROTECTED);
}

#[tokio::test]
async fn chosen_service_gets_the_setting() {
    let mut all = resources(FUNCTION);
    let choose =
        "export const requestHandler = (ctx) => ctx.next(ctx.request, { service: 'plain' });";
    all["modules"]
        .as_array_mut()
        .unwrap()
        .push(module("choose", choose));
    all["services"][0]["plugins"] = json!(["module/function", "module/check"]);
    all["routes"] = json!([route("r", json!({"modules": ["choose"]}))]);
    assert_eq!(status(&TestGateway::start(all.clone()), "/r").await, OPEN);

    let (storage, _) = older_storage([all]).await;
    let gateway = storage.serve();
    assert_eq!(setting(&gateway, "service/default/plain").await, "last");
    assert_eq!(status(&gateway, "/r").await, PROTECTED);
}

#[tokio::test]
async fn namespace_gets_the_setting_for_routes_in_code() {
    let mut all = resources(FUNCTION);
    all["namespaces"][0]["plugins"] = json!(["module/function", "module/check"]);
    all["routes"] = json!([]);
    let (storage, _) = older_storage([all]).await;
    let builder = storage.builder(json!({})).global_plugins(true);
    let gateway = TestGateway::serving(builder.route("/code", axum::routing::get(async || "code")));
    assert_eq!(setting(&gateway, "namespace/default").await, "last");
    assert_eq!(status(&gateway, "/code").await, PROTECTED);
}

#[tokio::test]
#[ignore = "needs root to mount a volume"]
async fn full_disk_keeps_the_older_order_until_the_next_start() {
    let disk = Disk::new(24);
    let config = json!({"storage": {"path": disk.path().join("data")}, "proxy": {"workers": 1}});
    let serve =
        || TestGateway::serving(dgate::DGate::builder().loaded(loaded(json!({}), config.clone())));
    let gateway = serve();
    gateway.apply(resources(FUNCTION)).await;
    stop_as_release_3_5(gateway);

    disk.fill();
    let gateway = serve();
    assert_eq!(setting(&gateway, "route/default/r").await, Value::Null);
    assert_eq!(status(&gateway, "/r").await, PROTECTED);
    disk.free();
    stop(gateway);
    let gateway = serve();
    assert_eq!(setting(&gateway, "route/default/r").await, "last");
    stop(gateway);
}

/// A route that relies on each default that release 4.0 has changed.
fn route_with_defaults(name: &str) -> Value {
    let budget = json!({"count": "tokens", "limit": 100, "limit_from": "plan"});
    let plugins = json!([
        {"name": "token-usage"},
        {"name": "key-auth", "config": {"anonymous": "guest"}},
        {"name": "rate-limit", "config": budget},
        {"name": "module/speed", "config": {"limit": "1MiB", "limit_from": "speed"}},
        {"name": "rate-limit", "config": {"limit": 100, "period": "month"}},
        {"name": "mock", "config": {"headers": {"json": "{client.ip}"}}},
    ]);
    let route = route(name, json!({"max_body": "1GiB", "plugins": plugins}));
    let speed = json!({"name": "speed", "package": "dgate/bandwidth-limit"});
    bundle(json!({"routes": [route], "modules": [speed], "consumers": [{"name": "guest"}]}))
}

async fn assert_defaults(gateway: &TestGateway, name: &str, is_older: bool) {
    let route = read(gateway, &format!("route/default/{name}")).await;
    let budget = &route["plugins"][2]["config"];
    let reply = get(gateway.addr(), &format!("/{name}")).await;
    let actual = json!([
        reply.header("json"),
        budget["by"],
        budget["scope"],
        route["plugins"][3]["config"]["by"],
        route["plugins"][4]["config"]["by"],
        route["max_buffered_body"],
    ]);
    let expected = if is_older {
        json!([
            "{client.ip}",
            "client_ip",
            "node",
            "client_ip",
            "client_ip",
            "1GiB"
        ])
    } else {
        json!(["127.0.0.1", null, null, null, null, null])
    };
    assert_eq!(actual, expected);
}

#[tokio::test]
async fn older_data_keeps_its_defaults_until_it_is_edited() {
    let (storage, revisions) = older_storage([route_with_defaults("r")]).await;
    let gateway = storage.serve();
    assert_defaults(&gateway, "r", true).await;
    stop(gateway);
    let gateway = storage.serve();
    let migrated = read(&gateway, "revision").await["revision"].take();
    assert_eq!(
        gateway.apply(route_with_defaults("r")).await["revision"],
        migrated
    );
    assert_defaults(&gateway, "r", true).await;

    let mut edited = route_with_defaults("r");
    edited["routes"][0]["tags"] = json!(["edited"]);
    gateway.apply(edited).await;
    assert_defaults(&gateway, "r", false).await;
    send(&gateway, "POST", "rollback", json!({"to": revisions[0]})).await;
    assert_defaults(&gateway, "r", true).await;

    send(
        &gateway,
        "POST",
        "apply?restore=true",
        route_with_defaults("restored"),
    )
    .await;
    assert_defaults(&gateway, "restored", true).await;
}
