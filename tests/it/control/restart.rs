//! Tests of the state that a gateway has after a restart, after `kill -9`, and after an import.

use std::net::SocketAddr;

use dgate_tests::client::get;
use dgate_tests::fixtures::bundle;
use dgate_tests::gateway::TestGateway;
use dgate_tests::process::{PROCESS_TIMEOUT, Process};
use serde_json::{Value, json};

use super::{expect_status, serve_again, start_persistent, start_with_storage, state_hash};

/// The exit code for an invalid configuration.
const EXIT_INVALID_CONFIG: i32 = 78;

/// Counts its requests in a document, and responds with the count and a secret.
const COUNTER_SOURCE: &str = r#"
import { get } from "dgate/secrets";
import { collection } from "dgate/state";
export async function requestHandler() {
    const hits = collection("hits"), seen = await hits.get("all");
    await hits.put("all", { n: (seen?.data.n ?? 0) + 1 });
    return { token: await get("token"), n: seen?.data.n ?? 0 };
}"#;

/// Resources of most kinds, and a document.
fn persisted_bundle() -> Value {
    bundle(json!({
        "namespaces": [{"name": "default", "tags": ["a"]}],
        "services": [{"name": "svc", "urls": ["http://127.0.0.1:9"]}],
        "collections": [{"name": "hits"}],
        "secrets": [{"name": "token", "data": "hush"}],
        "consumers": [{"name": "c", "credentials": [{"key": "k"}], "groups": ["g"]}],
        "modules": [{"name": "m", "source": COUNTER_SOURCE, "permissions": {"secrets": ["token"]}}],
        "routes": [{"name": "m", "paths": ["/m"], "modules": ["m"]}],
        "documents": [{"collection": "hits", "id": "other", "data": [1, "ü", null, 1.5]}],
    }))
}

#[tokio::test]
async fn keeps_all_state_across_restart() {
    let mut process = start_persistent(persisted_bundle());
    let admin = process.admin_addr();

    // Change the state through a module and through the Admin API.
    for n in 0..3 {
        let response = get(process.addr(), "/m").await;
        assert_eq!(
            (response.status, response.json()),
            (200, json!({"token": "hush", "n": n})),
            "{}",
            response.text()
        );
    }
    let changed = json!({"urls": ["http://127.0.0.1:9"], "tags": ["changed"]});
    expect_status(admin, "PUT", "service/default/svc", Some(changed), 200).await;
    expect_status(admin, "DELETE", "consumer/default/c", None, 204).await;

    // Record what the Admin API returns, and shut down.
    let paths = [
        "namespace",
        "service",
        "collection",
        "secret",
        "consumer",
        "module",
        "route",
        "document",
        "revision",
        "revision/1",
        "revision/2",
        "revision/3",
        "export",
    ];
    let read_all = async |admin| {
        let mut responses = Vec::new();
        for path in paths {
            responses.push(expect_status(admin, "GET", path, None, 200).await);
        }
        responses
    };
    let before = read_all(admin).await;
    process.signal("TERM");
    assert_eq!(
        process.wait(PROCESS_TIMEOUT),
        Some(0),
        "{}",
        process.output()
    );

    // The configuration file is unchanged, so changes through the Admin API stay.
    let process = serve_again(process.kill());
    let after = read_all(process.admin_addr()).await;
    for (path, (before, after)) in paths.iter().zip(before.iter().zip(&after)) {
        assert_eq!(before, after, "{path}");
    }

    assert_module_continues_to_count(&process).await;
    assert_undo_restores_deleted_consumer(process.admin_addr()).await;
}

/// The module has counted three requests before the restart.
async fn assert_module_continues_to_count(process: &Process) {
    let response = get(process.addr(), "/m").await;
    assert_eq!(response.json(), json!({"token": "hush", "n": 3}));
    let admin = process.admin_addr();
    let counter = expect_status(admin, "GET", "document/default/hits/all", None, 200).await;
    assert_eq!(counter["version"], 4);
    assert_eq!(counter["data"]["n"], 4);
}

async fn assert_undo_restores_deleted_consumer(admin: SocketAddr) {
    expect_status(admin, "POST", "rollback", Some(json!({"undo": 3})), 200).await;
    expect_status(admin, "GET", "consumer/default/c", None, 200).await;
}

#[tokio::test]
async fn acknowledged_changes_survive_kill() {
    let mut process = start_persistent(
        json!({"namespaces": [{"name": "default"}], "collections": [{"name": "col"}]}),
    );
    for round in 1..=5 {
        process = assert_resource_survives_kill(process, round).await;
        process = assert_document_survives_kill(process, round).await;
        process = assert_bundle_survives_kill(process, round).await;
    }
}

/// The first round creates a resource or document, and later rounds replace it.
fn put_status(round: u32) -> u16 {
    if round == 1 { 201 } else { 200 }
}

async fn assert_resource_survives_kill(process: Process, round: u32) -> Process {
    let path = "service/default/s";
    let service = json!({"urls": ["http://127.0.0.1:9"], "tags": [round.to_string()]});
    let admin = process.admin_addr();
    expect_status(admin, "PUT", path, Some(service), put_status(round)).await;

    let restarted = serve_again(process.kill());
    let stored = expect_status(restarted.admin_addr(), "GET", path, None, 200).await;
    assert_eq!(stored["tags"], json!([round.to_string()]));
    restarted
}

async fn assert_document_survives_kill(process: Process, round: u32) -> Process {
    let path = "document/default/col/d";
    let document = json!({"data": {"n": round}});
    let admin = process.admin_addr();
    expect_status(admin, "PUT", path, Some(document), put_status(round)).await;

    let restarted = serve_again(process.kill());
    let stored = expect_status(restarted.admin_addr(), "GET", path, None, 200).await;
    assert_eq!(stored["data"]["n"], round);
    assert_eq!(stored["version"], round);
    restarted
}

async fn assert_bundle_survives_kill(process: Process, round: u32) -> Process {
    let bundle = json!({
        "services": [{"name": "b", "urls": ["http://127.0.0.1:9"], "tags": [round.to_string()]}],
        "documents": [{"collection": "col", "id": "b", "data": round}],
    });
    expect_status(process.admin_addr(), "POST", "apply", Some(bundle), 200).await;

    let restarted = serve_again(process.kill());
    let admin = restarted.admin_addr();
    let service = expect_status(admin, "GET", "service/default/b", None, 200).await;
    assert_eq!(service["tags"], json!([round.to_string()]));
    let document = expect_status(admin, "GET", "document/default/col/b", None, 200).await;
    assert_eq!(document["data"], round);
    restarted
}

#[tokio::test]
async fn export_reproduces_state_in_other_gateway() {
    let mut bundle = persisted_bundle();
    // Exports contain no sensitive fields, and each gateway has its own key for their digests.
    for kind in ["secrets", "consumers"] {
        bundle.as_object_mut().unwrap().remove(kind);
    }
    let source = start_persistent(bundle);
    expect_status(
        source.admin_addr(),
        "PUT",
        "document/default/hits/x",
        Some(json!({"data": {"n": 1}})),
        201,
    )
    .await;
    let export = expect_status(source.admin_addr(), "GET", "export", None, 200).await;

    let target = TestGateway::start(json!({}));
    target.apply(export.clone()).await;

    assert_eq!(
        state_hash(source.admin_addr()).await,
        state_hash(target.admin_addr()).await
    );
    assert_eq!(
        expect_status(target.admin_addr(), "GET", "export", None, 200).await,
        export
    );
    // The export has the document of the bundle and the one from the Admin API.
    assert_eq!(export["documents"].as_array().unwrap().len(), 2);
}

#[tokio::test]
async fn keeps_configured_number_of_revisions() {
    let namespaces = json!({"namespaces": [{"name": "default"}]});
    let mut process = start_with_storage(namespaces, json!({"history": 3}));

    // Each round updates a service five times, and ends with a restart.
    for round in 0..2 {
        let admin = process.admin_addr();
        for n in 0..5 {
            let service = json!({"urls": ["http://127.0.0.1:9"], "tags": [format!("{round}.{n}")]});
            // Only the very first request creates the service.
            let status = if (round, n) == (0, 0) { 201 } else { 200 };
            expect_status(admin, "PUT", "service/default/s", Some(service), status).await;
        }

        // The configuration file is revision 1, and each round adds five.
        let newest = 6 + 5 * round;
        let page = expect_status(admin, "GET", "revision", None, 200).await;
        let ids: Vec<_> = page["items"]
            .as_array()
            .unwrap()
            .iter()
            .map(|revision| revision["id"].clone())
            .collect();
        assert_eq!(ids, [newest, newest - 1, newest - 2].map(Value::from));

        let pruned = newest - 3;
        expect_status(admin, "GET", &format!("revision/{pruned}"), None, 404).await;
        expect_status(admin, "POST", "rollback", Some(json!({"to": pruned})), 404).await;
        process = serve_again(process.kill());
    }
    assert_can_roll_back_to_oldest_kept_revision(process.admin_addr()).await;
}

/// The revisions 9 to 11 are kept, and revision 9 has the tag `1.2`.
async fn assert_can_roll_back_to_oldest_kept_revision(admin: SocketAddr) {
    expect_status(admin, "POST", "rollback", Some(json!({"to": 9})), 200).await;
    let rolled_back = expect_status(admin, "GET", "service/default/s", None, 200).await;
    assert_eq!(rolled_back["tags"], json!(["1.2"]));
    assert_eq!(rolled_back["revision"], 12);
}

#[tokio::test]
async fn startup_fails_instead_of_serving_revision_with_revoked_key() {
    let mut process = start_persistent(json!({
        "namespaces": [{"name": "default"}],
        "consumers": [{"name": "guest"}, {"name": "ann", "credentials": [{"key": "leaked"}]}],
        "routes": [{"name": "r", "paths": ["/**"], "plugins": [
            {"name": "key-auth"}, {"name": "mock", "config": {"body": "orders"}},
        ]}],
    }));
    for name in ["guest", "ann"] {
        let path = format!("consumer/default/{name}");
        expect_status(process.admin_addr(), "DELETE", &path, None, 204).await;
    }
    process.signal("TERM");
    assert_eq!(
        process.wait(PROCESS_TIMEOUT),
        Some(0),
        "{}",
        process.output()
    );

    // The file now needs `guest`, which exists only in a revision that also has the leaked key.
    // Falling back to that revision would make the key valid again.
    let dir = process.kill();
    let file = dir.path().join("dgate.yaml");
    let mut config: Value = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    config["proxy"]["plugins"] = json!([{"name": "basic-auth", "config": {"anonymous": "guest"}}]);
    dir.write("dgate.yaml", &config.to_string());
    let output = dir.run(&["serve"]);
    assert_eq!(output.code, Some(EXIT_INVALID_CONFIG), "{output:?}");
    for part in ["proxy.plugins", "basic-auth", "`guest` does not exist"] {
        assert!(output.stderr.contains(part), "{part} in {}", output.stderr);
    }
}

#[tokio::test]
async fn demo_neither_reads_nor_writes_storage() {
    let mut process = start_persistent(json!({
        "namespaces": [{"name": "default"}],
        "routes": [{"name": "shop", "paths": ["/shop"], "plugins": [
            {"name": "mock", "config": {"body": "the shop"}},
        ]}],
    }));
    expect_status(
        process.admin_addr(),
        "PUT",
        "namespace/stored",
        Some(json!({})),
        201,
    )
    .await;
    process.signal("TERM");
    assert_eq!(process.wait(PROCESS_TIMEOUT), Some(0));

    // The demo does not see the stored state.
    let mut demo = process.kill().serve(&["--demo"]);
    demo.wait_for_line("the storage is not used");
    assert_eq!(get(demo.addr(), "/users/7").await.status, 200);
    expect_status(demo.admin_addr(), "GET", "namespace/stored", None, 404).await;
    demo.signal("TERM");
    assert_eq!(demo.wait(PROCESS_TIMEOUT), Some(0));

    // The stored state is unchanged by the demo.
    let process = serve_again(demo.kill());
    assert_eq!(get(process.addr(), "/shop").await.text(), "the shop");
    expect_status(process.admin_addr(), "GET", "namespace/stored", None, 200).await;
    expect_status(process.admin_addr(), "GET", "namespace/demo", None, 404).await;
}
