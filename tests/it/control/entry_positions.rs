//! Tests that the plugin entries of data from before release 5.0 keep their place in front of access
//! control, through `position: migrated`.

use dgate_ledger::Options;
use dgate_tests::fixtures::{bundle, mock_route, route, route_bundle, with_fields};
use dgate_tests::gateway::{TestGateway, call};
use serde_json::{Value, json};

use super::handler_order::{
    CHECK, FUNCTION, empty_storage, module, notices, read, send, status, stop_as_release_3_5,
    stop_as_release_4_0,
};
use super::{Storage, change_set, expect_status, stop};

/// The status without a key if the check precedes authentication, and if it follows it.
const CHECK_FIRST: u16 = 403;
const LOGIN_FIRST: u16 = 401;

/// Authentication moves in front of `function`, and passes `check` unless that has a mark.
fn checked_route(name: &str) -> Value {
    let plugins = json!(["module/function", "module/check", "key-auth"]);
    route(name, json!({"service": "plain", "plugins": plugins}))
}

fn resources() -> Value {
    bundle(json!({
        "modules": [module("function", FUNCTION), module("check", CHECK)],
        "services": [{"name": "plain", "urls": []}],
        "routes": [checked_route("r"), mock_route("other", "other")],
    }))
}

fn edited_route() -> Value {
    with_fields(checked_route("r"), &json!({"tags": ["edited"]}))
}

/// A storage of release 4.0 with one revision for each bundle, and the numbers of these revisions.
async fn older_storage<const N: usize>(bundles: [Value; N]) -> (Storage, Vec<Value>) {
    let storage = empty_storage();
    let gateway = storage.serve();
    let mut revisions = Vec::new();
    for bundle in bundles {
        revisions.push(gateway.restore(bundle).await["revision"].take());
    }
    stop_as_release_4_0(gateway);
    (storage, revisions)
}

async fn positions(gateway: &TestGateway, resource: &str) -> Value {
    let resource = read(gateway, resource).await;
    let entries = resource["plugins"].as_array().unwrap().iter();
    entries.map(|entry| entry["position"].clone()).collect()
}

async fn assert_marked(gateway: &TestGateway) {
    let positions = positions(gateway, "route/default/r").await;
    assert_eq!(positions, json!([null, "migrated", null]));
    assert_eq!(status(gateway, "/r").await, CHECK_FIRST);
}

fn stored_format(gateway: &TestGateway) -> Value {
    let (store, _) = gateway.control().ledger().storage();
    let mut meta: Value = serde_json::from_slice(&store.get(b"meta").unwrap().unwrap()).unwrap();
    meta["format"].take()
}

#[tokio::test]
async fn first_start_marks_only_the_affected_entries_once() {
    let (storage, revisions) = older_storage([resources()]).await;
    let gateway = storage.serve();
    assert_marked(&gateway).await;
    assert_eq!(stored_format(&gateway), 4);
    assert_eq!(
        read(&gateway, "route/default/r").await["revision"],
        revisions[0]
    );
    assert_eq!(
        positions(&gateway, "route/default/other").await,
        json!([null])
    );
    let listed = notices(&gateway).await;
    assert!(
        listed.contains("migrated_entries") && listed.contains("`module/check`"),
        "{listed}"
    );

    gateway.restore(route_bundle(checked_route("new"))).await;
    stop(gateway);
    let gateway = storage.serve();
    assert_marked(&gateway).await;
    assert_eq!(status(&gateway, "/new").await, LOGIN_FIRST);
}

#[tokio::test]
async fn inherited_modifier_is_marked_in_data_of_both_older_releases() {
    let mut all = resources();
    all["services"][0]["plugins"] = json!(["module/check"]);
    all["routes"][0]["plugins"] = json!(["key-auth"]);
    for stop_as_older in [stop_as_release_3_5, stop_as_release_4_0] {
        let storage = empty_storage();
        let gateway = storage.serve();
        gateway.restore(all.clone()).await;
        stop_as_older(gateway);
        let gateway = storage.serve();
        assert_eq!(
            positions(&gateway, "service/default/plain").await,
            json!(["migrated"])
        );
        assert_eq!(status(&gateway, "/r").await, CHECK_FIRST);
    }
}

#[tokio::test]
async fn write_keeps_a_mark_but_no_other_position() {
    let (storage, _) = older_storage([resources()]).await;
    let gateway = storage.serve();
    let export = read(&gateway, "export").await;
    assert!(export.to_string().contains(r#""position":"migrated""#));
    for unchanged in [resources(), export.clone()] {
        let diff = send(&gateway, "POST", "apply?dry_run=true", unchanged).await;
        assert_eq!(diff["changes"], json!([]));
    }
    send(
        &gateway,
        "POST",
        "apply?owner=ci",
        route_bundle(edited_route()),
    )
    .await;
    assert_marked(&gateway).await;

    let new = TestGateway::start(json!({}));
    new.apply(export).await;
    assert_marked(&new).await;

    let mut declared = checked_route("r");
    declared["plugins"][1] = json!({"name": "module/check", "position": "after-auth"});
    gateway.apply(route_bundle(declared.clone())).await;
    assert_eq!(status(&gateway, "/r").await, LOGIN_FIRST);
    assert!(!notices(&gateway).await.contains("migrated_entries"));
    declared["plugins"] = json!(["module/check", "key-auth"]);
    gateway.apply(route_bundle(declared)).await;
    assert_eq!(
        positions(&gateway, "route/default/r").await,
        json!([null, null])
    );
}

#[tokio::test]
async fn configuration_file_keeps_a_mark_without_drift() {
    let storage = empty_storage();
    let mut file = resources();
    // Here the mark is on an entry that is valid without it.
    file["routes"][0]["plugins"][1] =
        json!({"name": "rate-limit", "config": {"limit": 100, "window": "1m"}});
    stop_as_release_4_0(TestGateway::serving(storage.builder(file.clone())));
    for tags in [None, None, Some("edited")] {
        if let Some(tag) = tags {
            file["routes"][0]["tags"] = json!([tag]);
        }
        let gateway = TestGateway::serving(storage.builder(file.clone()));
        assert_eq!(positions(&gateway, "route/default/r").await[1], "migrated");
        assert!(gateway.control().drift().is_empty());
        stop(gateway);
    }
}

#[tokio::test]
async fn rollback_and_undo_mark_older_revisions() {
    let (storage, revisions) = older_storage([resources(), route_bundle(edited_route())]).await;
    let gateway = storage.serve();
    // The migration has changed the route too, which must not block the undo.
    send(&gateway, "POST", "rollback", json!({"undo": revisions[1]})).await;
    assert_eq!(read(&gateway, "route/default/r").await["tags"], Value::Null);
    assert_marked(&gateway).await;

    let unmarked = gateway.restore(resources()).await;
    send(&gateway, "POST", "rollback", json!({"to": revisions[1]})).await;
    assert_marked(&gateway).await;
    send(
        &gateway,
        "POST",
        "rollback",
        json!({"to": unmarked["revision"]}),
    )
    .await;
    assert_eq!(status(&gateway, "/r").await, LOGIN_FIRST);
}

#[tokio::test]
async fn going_back_to_an_older_module_marks_its_unchanged_route() {
    let modifier =
        json!({"modules": [module("function", "export const requestModifier = () => {};")]});
    let (storage, revisions) = older_storage([resources(), modifier]).await;
    let gateway = storage.serve();
    assert_eq!(positions(&gateway, "route/default/r").await[1], Value::Null);
    send(&gateway, "POST", "rollback", json!({"to": revisions[0]})).await;
    assert_marked(&gateway).await;
}

#[tokio::test]
async fn restore_is_exact_only_for_a_backup_of_this_release() {
    let gateway = TestGateway::start(json!({}));
    for (flag, expected) in [
        ("listed_order", CHECK_FIRST),
        ("entry_positions", LOGIN_FIRST),
        ("listed_order", CHECK_FIRST),
    ] {
        let path = format!("apply?restore=true&{flag}=true");
        send(&gateway, "POST", &path, resources()).await;
        assert_eq!(status(&gateway, "/r").await, expected, "{path}");
    }
}

#[tokio::test]
async fn older_backup_does_not_mark_an_entry_of_this_release() {
    let mock = json!({"name": "mock", "config": {"body": "private"}});
    let gateway = TestGateway::start(json!({}));
    gateway
        .apply(json!({"namespaces": [{"name": "default", "plugins": [mock]}]}))
        .await;
    let backup = json!({"routes": [route("r", json!({"plugins": ["key-auth"]}))]});
    send(
        &gateway,
        "POST",
        "apply?restore=true&listed_order=true",
        backup,
    )
    .await;
    assert_eq!(status(&gateway, "/r").await, LOGIN_FIRST);
}

#[tokio::test]
async fn rollout_continues_with_a_marked_candidate() {
    let storage = empty_storage();
    let gateway = storage.serve();
    gateway.restore(resources()).await;
    let limit = json!({"name": "rate-limit", "config": {"limit": 100, "window": "1m"}});
    let mut new = checked_route("new");
    new["plugins"][1] = limit;
    let changes = json!({"routes": [new]});
    let rollout = json!({"changes": changes, "steps": ["0%", "50%"], "interval": "1h", "preview": {"header": "x-preview", "value": "yes"}});
    expect_status(gateway.admin_addr(), "POST", "rollout", Some(rollout), 201).await;
    stop_as_release_4_0(gateway);

    let gateway = storage.serve();
    assert_eq!(read(&gateway, "rollout/1").await["status"], "running");
    let reply = call(gateway.addr(), "GET", "/r", &[("x-preview", "yes")], None).await;
    assert_eq!(reply.status, CHECK_FIRST);
    // A pipeline that applies the same files directly completes the rollout.
    gateway.apply(changes).await;
    assert_eq!(read(&gateway, "rollout/1").await["status"], "completed");
    assert_eq!(
        positions(&gateway, "route/default/new").await[1],
        "migrated"
    );
}

#[tokio::test]
async fn broken_route_keeps_its_order_after_its_repair() {
    let storage = empty_storage();
    let gateway = storage.serve();
    let ledger = gateway.control().ledger();
    let mut broken = resources();
    broken["modules"][0]["source"] = json!("throw new Error('broken');");
    let now = dgate_ledger::clock::now();
    ledger
        .apply(
            ledger.last_applied() + 1,
            now,
            change_set(broken),
            &Options::default(),
        )
        .unwrap();
    stop_as_release_4_0(gateway);

    let gateway = storage.serve();
    assert_eq!(status(&gateway, "/r").await, 503);
    gateway.apply(resources()).await;
    assert_eq!(status(&gateway, "/r").await, CHECK_FIRST);
}
