//! Tests that a credential that was revoked before release 4.0 stays revoked.

use dgate_core::consumer::Credential;
use serde_json::{Value, json};

use super::handler_order::stop_as_release_3_5;
use super::{Storage, expect_status};

const ANN: &str = "consumer/default/ann";
const LEAKED: &str = "the-leaked-key-of-ann";
const KEPT: &str = "the-kept-key-of-ann";

fn id_of(key: &str) -> String {
    Credential::Key(key.to_owned()).id().text
}

fn consumer(name: &str) -> Value {
    json!({"name": name, "credentials": [{"key": LEAKED}, {"key": KEPT}]})
}

async fn storage_with_older_revocation() -> Storage {
    let storage = Storage(tempfile::tempdir().unwrap());
    let gateway = storage.serve();
    expect_status(gateway.admin_addr(), "PUT", ANN, Some(consumer("ann")), 201).await;
    let leaked = format!("/api/v1/{ANN}/credential/{}", id_of(LEAKED));
    assert!(gateway.admin("DELETE", &leaked, None).await.status < 300);
    stop_as_release_3_5(gateway);
    storage
}

#[tokio::test]
async fn a_rename_does_not_add_an_older_revoked_key() {
    let storage = storage_with_older_revocation().await;
    let gateway = storage.serve();
    let admin = gateway.admin_addr();
    for name in ["ann", "anna", "annie"] {
        let files = json!({"consumers": [consumer(name)]});
        expect_status(admin, "POST", "apply?prune=true", Some(files), 200).await;
        let path = format!("consumer/default/{name}/credential");
        let page = expect_status(admin, "GET", &path, None, 200).await;
        assert_eq!(page["items"].as_array().unwrap().len(), 1, "{page}");
        assert_eq!(page["items"][0]["id"], id_of(KEPT));
    }
}

#[tokio::test]
async fn neither_a_restore_nor_the_first_apply_adds_an_older_revoked_key() {
    let storage = storage_with_older_revocation().await;
    let gateway = storage.serve();
    let files = json!({"consumers": [consumer("ann")]});
    gateway.restore(files.clone()).await;
    for _ in 0..2 {
        gateway.apply(files.clone()).await;
    }
    let path = format!("{ANN}/credential");
    let page = expect_status(gateway.admin_addr(), "GET", &path, None, 200).await;
    assert_eq!(page["items"].as_array().unwrap().len(), 1, "{page}");
    assert_eq!(page["items"][0]["id"], id_of(KEPT));
}
