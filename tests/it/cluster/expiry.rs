//! Tests that the leader deletes expired documents on all nodes.

use super::*;
use dgate_store::{SledStore, Store};

/// Kills a node, and counts the documents of `prices` in its storage.
fn count_stored_prices(node: Process) -> usize {
    let dir = node.kill();
    let store = SledStore::open(&dir.path().join("data"), DEADLINE).unwrap();
    let mut count = 0;
    let mut visit = |key: &[u8], _: &[u8]| {
        count += usize::from(key.starts_with(b"document/default\0prices\0"));
        true
    };
    store.scan(b"", None, &mut visit).unwrap();
    count
}

#[tokio::test]
async fn deletes_expired_documents_on_all_nodes() {
    let first = start_first_node();
    let second = add_learner(&first, &free_address()).await;
    put_ok(&first, "collection/default/notes", json!({})).await;
    put_ok(&first, "collection/default/prices", json!({"ttl": "100ms"})).await;

    // Sweeps of expired documents are observed by incrementing a probe document. Its `revision`
    // counts all changesets and its `version` only its own, so each sweep adds to the difference.
    let count_other_changesets = async || {
        let path = "document/default/notes/probe/increment";
        let probe = call_with_retry(&first, "POST", path, None).await.json();
        probe["revision"].as_u64().unwrap() - probe["version"].as_u64().unwrap()
    };
    let before = count_other_changesets().await;

    let price = |id: u32| json!({"collection": "prices", "id": id.to_string(), "data": id});
    let bundle = json!({"documents": Vec::from_iter((0..600).map(price))});
    let imported = call_with_retry(&second, "POST", "apply", Some(bundle)).await;
    assert_eq!(imported.status, 200, "{}", imported.text());
    // The import is one changeset. A sweep deletes at most 256 documents, so three more follow.
    poll_until(DEADLINE, "the import and three sweeps", async || {
        count_other_changesets().await >= before + 4
    })
    .await;

    // A configuration change makes both nodes sync their disks.
    put_ok(&second, "namespace/synced", json!({})).await;
    put_ok(&first, "namespace/synced-again", json!({})).await;
    assert_eq!(
        [count_stored_prices(second), count_stored_prices(first)],
        [0, 0]
    );
}
