//! Tests that the `webhook-relay` of release 4.0 moves to a queue with all its events. `releases.rs`
//! tests that in a cluster with a member of an older release.

use dgate_ledger::{Entry, Options, RolloutCommand, clock};
use dgate_model::resource::rfc3339;
use dgate_tests::client::{DEADLINE, poll_until, send_raw};
use dgate_tests::fixtures::{bundle, with_fields};
use dgate_tests::gateway::TestGateway;
use dgate_tests::process::Process;
use dgate_tests::upstream::TestUpstream;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::time::{Duration, UNIX_EPOCH};

use super::handler_order::{empty_storage, read, send, stop_as_release_4_0};
use super::{Storage, change_set, expect_status, stop};

pub(super) const MODULE: &str = "module/default/webhook-relay";
pub(super) const MESSAGES: &str = "document?namespace=default&collection=webhook-relay-queue";

/// GitHub's signature of the body `{}` with the secret `secret`.
const SIGNATURE: &str = "sha256=77325902caca812dc259733aacd046b73817372c777b8d95b402647474516e13";

const HALF_AN_HOUR_MS: i64 = 1_800_000;

/// The resources as the manual of release 4.0 lists them.
pub(super) fn short_file(service: &TestUpstream) -> Value {
    let env = json!({"PROVIDER": "github", "SECRET": "secret", "SERVICE": "builds", "MAX_ATTEMPTS": "30"});
    json!({
        "services": [{"name": "builds", "urls": [service.url()]}],
        "modules": [{"name": "webhook-relay", "package": "dgate/webhook-relay", "env": env}],
        "routes": [{"name": "webhooks", "paths": ["/webhooks"], "plugins": ["module/webhook-relay"]}],
    })
}

/// The resources as release 4.0 stores and exports them.
fn export(service: &TestUpstream) -> Value {
    let names = ["queue", "dead", "replay", "state"].map(|name| format!("webhook-relay-{name}"));
    let mut all = short_file(service);
    let declared = json!({
        "schedule": ["*/5 * * * * *"],
        "overlap": "skip",
        "limits": {"cpu": "30s", "wall": "1m", "fetches": 5000},
        "permissions": {"net": [], "state": names},
    });
    all["modules"][0] = with_fields(all["modules"][0].take(), &declared);
    let collections = names.map(|name| json!({"name": name, "on_restore": "keep_newer"}));
    all["collections"] = json!(collections);
    all["collections"][0] = json!({"name": "webhook-relay-queue"});
    bundle(all)
}

fn event(collection: &str, key: &str, id: &str, attempts: u32) -> Value {
    let data = json!({"id": id, "sender": "", "service": "builds", "url": "http://x.test/webhooks", "headers": [],
        "base64": "e30=", "receivedAt": 1000, "attempts": attempts, "lastError": "status 503"});
    json!({"collection": format!("webhook-relay-{collection}"), "id": key, "data": data})
}

/// An event that is due, one that is due at `later`, and a dead letter.
pub(super) fn events(later: i64) -> Vec<Value> {
    vec![
        event("queue", "1000-a", "due", 2),
        event("queue", &format!("{later}-b"), "later", 9),
        event("dead", "000000001", "dead", 30),
        json!({"collection": "webhook-relay-state", "id": "backlog", "data": 2}),
    ]
}

pub(super) fn in_half_an_hour() -> i64 {
    clock::now().unix_timestamp() * 1000 + HALF_AN_HOUR_MS
}

fn with_documents(resources: Value, documents: Vec<Value>) -> Value {
    with_fields(resources, &json!({"documents": documents}))
}

/// Writes a bundle to the ledger directly, which converts nothing.
fn older_storage(bundle: Value) -> Storage {
    older_storage_with_rollout(bundle, None)
}

fn older_storage_with_rollout(bundle: Value, candidate: Option<Value>) -> Storage {
    let storage = empty_storage();
    let gateway = storage.serve();
    let ledger = gateway.control().ledger();
    let index = ledger.last_applied() + 1;
    let applied = ledger.apply(index, clock::now(), change_set(bundle), &Options::default());
    applied.unwrap();
    if let Some(candidate) = candidate {
        let settings =
            json!({"namespace": "default", "steps": ["50%"], "interval": "1h", "sticky": "none"});
        let command = RolloutCommand::Start(serde_json::from_value(settings).unwrap());
        let entry = Entry::with_command(command.into(), change_set(candidate), Options::default());
        ledger.commit(ledger.plan(entry).unwrap()).unwrap();
    }
    stop_as_release_4_0(gateway);
    storage
}

pub(super) async fn post_event(gateway: SocketAddr, id: &str) -> u16 {
    let request = format!(
        "POST /webhooks HTTP/1.1\r\nHost: x.test\r\nx-github-delivery: {id}\r\nx-hub-signature-256: {SIGNATURE}\r\n\
         Content-Length: 2\r\n\r\n{{}}"
    );
    send_raw(gateway, request).await.status
}

/// Waits until the service has received exactly these events, each with the number of its attempt.
pub(super) async fn assert_delivered(service: &TestUpstream, expected: &[&str]) {
    let count = async || service.requests().len() >= expected.len();
    poll_until(2 * DEADLINE, "the deliveries", count).await;
    let mut delivered = Vec::new();
    for request in service.requests() {
        let id = request.header("x-relay-event-id").unwrap();
        let attempt = request.header("x-relay-attempt").unwrap();
        delivered.push(format!("{id} {attempt}"));
    }
    delivered.sort();
    assert_eq!(delivered, expected);
}

/// Asserts that a page of [`MESSAGES`] has the two [`events`] that are not due.
pub(super) fn assert_kept_events(page: &Value, later: i64) {
    let messages = page["items"].as_array().unwrap();
    let delivery = |id: &str| {
        let found = messages.iter().find(|message| message["data"]["id"] == id);
        found.unwrap_or_else(|| panic!("{id}: {page}"))["delivery"].clone()
    };
    let due = rfc3339((UNIX_EPOCH + Duration::from_millis(later.unsigned_abs())).into());
    let due = due.replace(".000Z", "Z");
    assert_eq!(
        delivery("later"),
        json!({"due": due, "attempts": 9, "error": "status 503"})
    );
    assert_eq!(
        delivery("dead"),
        json!({"dead": true, "attempts": 30, "error": "status 503"})
    );
}

async fn assert_migrated(gateway: &TestGateway) {
    let module = read(gateway, MODULE).await;
    assert_eq!(module["schedule"], Value::Null);
    assert_eq!(module["consumes"][0]["max_retries"], 29);
    let names = json!(["webhook-relay-queue", "webhook-relay-state"]);
    assert_eq!(module["permissions"]["state"], names);
    let collections = read(gateway, "collection").await;
    let collections = collections["items"].as_array().unwrap();
    assert_eq!(
        Value::from_iter(collections.iter().map(|item| item["name"].clone())),
        names
    );
    assert_eq!(collections[0]["queue"], true);
}

#[tokio::test]
async fn first_start_keeps_events_with_their_attempts_and_due_times() {
    for has_file in [false, true] {
        let service = TestUpstream::echo();
        let later = in_half_an_hour();
        let storage = older_storage(with_documents(export(&service), events(later)));
        let file = if has_file {
            short_file(&service)
        } else {
            json!({})
        };
        let gateway = TestGateway::serving(storage.builder(file.clone()));
        assert_migrated(&gateway).await;
        assert_kept_events(&read(&gateway, MESSAGES).await, later);
        assert_eq!(post_event(gateway.addr(), "new").await, 202);
        assert_eq!(post_event(gateway.addr(), "new").await, 200);
        assert_delivered(&service, &["due 3", "new 1"]).await;
        let counter = "/api/v1/document/default/webhook-relay-state/backlog";
        assert_eq!(gateway.admin("GET", counter, None).await.status, 404);
        assert!(gateway.control().drift().is_empty());

        let revision = gateway.control().state().revision();
        stop(gateway);
        let gateway = TestGateway::serving(storage.builder(file));
        assert_eq!(gateway.control().state().revision(), revision);
    }
}

#[tokio::test]
async fn rollout_keeps_running_and_delays_the_migration_only_if_it_changes_the_relay() {
    for (list, path) in [("routes", "route/default/webhooks"), ("modules", MODULE)] {
        for action in ["promote", "abort"] {
            let service = TestUpstream::echo();
            let later = in_half_an_hour();
            let resources = with_documents(export(&service), events(later));
            let mut changed = resources[list][0].clone();
            match list {
                "routes" => changed["paths"] = json!(["/webhooks", "/candidate"]),
                _ => changed["env"]["NOTE"] = json!("candidate"),
            }
            let candidate = bundle(json!({list: [changed]}));
            let storage = older_storage_with_rollout(resources, Some(candidate));
            let gateway = storage.serve();
            assert_eq!(read(&gateway, "rollout/1").await["status"], "running");
            let has_schedule = read(&gateway, MODULE).await["schedule"].is_array();
            assert_eq!(has_schedule, list == "modules");
            let mut expected = vec!["due 3".to_owned()];
            for id in ["new-a", "new-b", "new-c", "new-d"] {
                assert_eq!(post_event(gateway.addr(), id).await, 202);
                expected.push(format!("{id} 1"));
            }
            // Otherwise, both the job and the consumer could deliver an event.
            poll_until(2 * DEADLINE, "the deliveries", async || {
                read(&gateway, MESSAGES).await["items"]
                    .as_array()
                    .unwrap()
                    .len()
                    == if has_schedule { 1 } else { 2 }
            })
            .await;

            let end = format!("rollout/1/{action}");
            expect_status(gateway.admin_addr(), "POST", &end, None, 200).await;
            assert_migrated(&gateway).await;
            let is_promoted = read(&gateway, path).await.to_string().contains("candidate");
            assert_eq!(is_promoted, action == "promote");
            assert_kept_events(&read(&gateway, MESSAGES).await, later);
            assert_eq!(post_event(gateway.addr(), "new-a").await, 200);
            assert_eq!(post_event(gateway.addr(), "then").await, 202);
            expected.push("then 1".to_owned());
            assert_delivered(
                &service,
                &Vec::from_iter(expected.iter().map(String::as_str)),
            )
            .await;
        }
    }
}

#[tokio::test]
async fn many_dead_letters_move_in_several_entries() {
    let service = TestUpstream::echo();
    let dead = (0..2100).map(|number| event("dead", &format!("{number:09}"), "dead", 30));
    let mut documents = Vec::from_iter(dead);
    documents.push(json!({"collection": "webhook-relay-replay", "id": "all", "data": "now"}));
    let storage = older_storage(with_documents(export(&service), documents));
    let gateway = storage.serve();
    assert_migrated(&gateway).await;
    let queue = read(&gateway, "collection/default/webhook-relay-queue").await;
    assert_eq!(queue["backlog"]["dead"], 2100);
}

#[tokio::test]
async fn older_files_and_revisions_do_not_undo_the_migration() {
    let service = TestUpstream::echo();
    let later = in_half_an_hour();
    let storage = older_storage(with_documents(export(&service), events(later)));
    let gateway = storage.serve();
    let revision = gateway.control().state().revision();
    for file in [export(&service), bundle(short_file(&service))] {
        for path in ["apply", "apply?prune=true"] {
            assert_eq!(
                send(&gateway, "POST", path, file.clone()).await["changes"],
                json!([])
            );
        }
    }
    send(&gateway, "PATCH", MODULE, json!({"tags": ["edited"]})).await;
    gateway
        .control()
        .rollback(revision - 1, "test", "")
        .unwrap();
    assert_eq!(read(&gateway, MODULE).await["tags"], Value::Null);
    assert_migrated(&gateway).await;
    assert_kept_events(&read(&gateway, MESSAGES).await, later);
}

#[tokio::test]
async fn restore_in_parts_keeps_events_on_a_new_gateway_and_on_a_migrated_one() {
    for is_migrated in [false, true] {
        let service = TestUpstream::echo();
        let storage = empty_storage();
        let gateway = storage.serve();
        if is_migrated {
            gateway.apply(bundle(short_file(&service))).await;
        }
        let later = in_half_an_hour();
        let resources = export(&service);
        gateway
            .restore(json!({"collections": resources["collections"]}))
            .await;
        gateway.restore(json!({"documents": events(later)})).await;
        gateway.restore(resources).await;
        assert_migrated(&gateway).await;
        assert_kept_events(&read(&gateway, MESSAGES).await, later);
        assert_delivered(&service, &["due 3"]).await;
    }
}

#[tokio::test]
async fn event_before_its_first_attempt_is_delivered_without_a_further_write() {
    let service = TestUpstream::echo();
    let storage = empty_storage();
    let gateway = storage.serve();
    let resources = export(&service);
    let containers = json!({"collections": resources["collections"]});
    gateway
        .restore(with_documents(
            containers,
            vec![event("queue", "1000-a", "first", 0)],
        ))
        .await;
    gateway.restore(resources).await;
    assert_delivered(&service, &["first 1"]).await;
}

#[tokio::test]
async fn copy_of_the_older_template_stays_unchanged() {
    let service = TestUpstream::echo();
    let mut resources = export(&service);
    let source = include_str!("../../../dgate/types/model/shipped/webhook-relay-4.0.ts");
    resources["modules"][0]["package"] = Value::Null;
    resources["modules"][0]["source"] = source.into();
    let storage = older_storage(with_documents(resources.clone(), events(in_half_an_hour())));
    let gateway = storage.serve();
    assert_eq!(gateway.apply(resources).await["changes"], json!([]));
    read(&gateway, "document/default/webhook-relay-dead/000000001").await;
    assert_delivered(&service, &["due 3"]).await;

    let shipped = json!({"package": "dgate/webhook-relay", "source": null});
    send(&gateway, "PATCH", MODULE, shipped).await;
    assert_migrated(&gateway).await;
}

#[tokio::test]
async fn gateway_without_storage_gets_a_queue_that_is_not_durable() {
    for file in [short_file, export] {
        let service = TestUpstream::echo();
        let gateway = Process::start(json!({"storage": "none", "resources": file(&service)}));
        let queue = gateway
            .call_api("GET", "collection/default/webhook-relay-queue", None)
            .await;
        assert_eq!(queue.json()["durable"], false);
        assert_eq!(post_event(gateway.addr(), "new").await, 202);
        assert_delivered(&service, &["new 1"]).await;
        let status = gateway.call_api("GET", "status", None).await.text();
        assert!(!status.contains("drift"), "{status}");
    }
}
