//! Tests that deployments and rollbacks keep what has changed at runtime: customers, credentials,
//! suspensions, secrets and documents.

use super::*;
use dgate_core::consumer::Credential;

const ANN: &str = "consumer/default/ann";
const FIRST: &str = "the-first-key-0123456789";
const SECOND: &str = "the-second-key-0123456789";
const ADDED: &str = "the-added-key-0123456789";

/// The ways to apply files.
#[derive(Clone, Copy, Debug)]
enum Way {
    Apply,
    Owner,
    Rollout,
    Reload,
}

const WAYS: [Way; 4] = [Way::Apply, Way::Owner, Way::Rollout, Way::Reload];

fn ann_with_keys(keys: &[&str]) -> Value {
    let credentials: Vec<_> = keys.iter().map(|key| json!({"key": key})).collect();
    json!({"consumers": [{"name": "ann", "credentials": credentials}]})
}

fn id_of(key: &str) -> String {
    Credential::Key(key.to_owned()).id().text
}

impl Gateway {
    async fn deploy(&self, way: Way, files: &Value) {
        let (path, body) = match way {
            Way::Apply => ("apply?prune=true", files.clone()),
            Way::Owner => ("apply?owner=web", files.clone()),
            Way::Rollout => ("rollout/apply?prune=true", json!({"changes": files})),
            Way::Reload => return self.reload(files.clone()).await,
        };
        self.expect_status("POST", path, Some(body), 200).await;
    }

    async fn patch_ann(&self, fields: Value) {
        self.expect_status("PATCH", ANN, Some(fields), 200).await;
    }

    async fn add_key(&self, key: &str) {
        let path = format!("{ANN}/credential");
        self.expect_status("POST", &path, Some(json!({"key": key})), 200)
            .await;
    }

    async fn revoke_key(&self, key: &str) {
        let path = format!("{ANN}/credential/{}", id_of(key));
        self.expect_status("DELETE", &path, None, 200).await;
    }

    async fn assert_keys(&self, keys: &[&str], way: Way) {
        let page = self.get(&format!("{ANN}/credential")).await;
        let items = page["items"].as_array().unwrap().iter();
        let stored: Vec<_> = items.map(|item| item["id"].as_str().unwrap()).collect();
        let expected: Vec<_> = keys.iter().copied().map(id_of).collect();
        assert_eq!(stored, expected, "{way:?}");
    }

    async fn is_ann_suspended(&self) -> bool {
        self.get(ANN).await["disabled"] == true
    }

    async fn newest_revision(&self) -> Value {
        self.get("revision").await["items"][0]["id"].take()
    }

    async fn revert(&self, body: Value, status: u16) {
        self.expect_status("POST", "rollback", Some(body), status)
            .await;
    }
}

#[tokio::test]
async fn unchanged_declarations_write_nothing() {
    let counter = "document/default/visits/hits";
    for way in WAYS {
        let gateway = Gateway::new();
        let files = bundle_with_values(FIRST, "first", 0);
        gateway.deploy(way, &files).await;
        rotate_values(&gateway).await;
        gateway.patch_ann(json!({"disabled": true})).await;
        let revision = gateway.newest_revision().await;

        gateway.deploy(way, &files).await;
        assert_eq!(gateway.newest_revision().await, revision, "{way:?}");
        assert_eq!(gateway.get(counter).await["data"], 7, "{way:?}");

        gateway
            .deploy(way, &bundle_with_values(FIRST, "second", 1))
            .await;
        assert_ne!(gateway.newest_revision().await, revision, "{way:?}");
        assert_eq!(gateway.get(counter).await["data"], 1, "{way:?}");
    }
}

#[tokio::test]
async fn records_declarations_that_match_the_stored_values() {
    for way in [Way::Apply, Way::Rollout] {
        let gateway = Gateway::new();
        let counter = "document/default/visits/hits";
        gateway.put("collection/default/visits", json!({})).await;
        gateway.put(counter, json!({"data": 0})).await;
        gateway
            .put("secret/default/token", json!({"data": "first"}))
            .await;
        let files = bundle_with_values(FIRST, "first", 0);
        gateway.deploy(way, &files).await;
        assert_eq!(gateway.get(counter).await["version"], 1, "{way:?}");

        rotate_values(&gateway).await;
        let response = gateway.apply("", &files).await;
        assert_eq!(changes(&response), NO_CHANGES, "{way:?}");
    }
}

#[tokio::test]
async fn revoked_key_stays_revoked_when_the_files_add_another() {
    for way in WAYS {
        let gateway = Gateway::new();
        gateway.deploy(way, &ann_with_keys(&[FIRST])).await;
        gateway.revoke_key(FIRST).await;
        gateway.deploy(way, &ann_with_keys(&[FIRST, SECOND])).await;
        gateway.assert_keys(&[SECOND], way).await;
    }
}

#[tokio::test]
async fn added_key_stays_until_the_files_remove_one_of_theirs() {
    for way in WAYS {
        let gateway = Gateway::new();
        gateway.deploy(way, &ann_with_keys(&[FIRST])).await;
        gateway.add_key(ADDED).await;
        gateway.deploy(way, &ann_with_keys(&[FIRST, SECOND])).await;
        gateway.assert_keys(&[FIRST, SECOND, ADDED], way).await;
        gateway.deploy(way, &ann_with_keys(&[SECOND])).await;
        gateway.assert_keys(&[SECOND], way).await;
    }
}

#[tokio::test]
async fn files_do_not_add_a_withdrawn_key_again() {
    for way in WAYS {
        let gateway = Gateway::new();
        gateway.deploy(way, &ann_with_keys(&[FIRST])).await;
        gateway.revoke_key(FIRST).await;
        gateway.deploy(way, &ann_with_keys(&[SECOND])).await;
        let mut files = ann_with_keys(&[FIRST, SECOND]);
        gateway.deploy(way, &files).await;
        gateway.assert_keys(&[SECOND], way).await;

        gateway.expect_status("DELETE", ANN, None, 200).await;
        // A reload recreates only a consumer whose declaration has changed.
        files["consumers"][0]["groups"] = json!(["gold"]);
        gateway.deploy(way, &files).await;
        gateway.assert_keys(&[], way).await;

        gateway.add_key(SECOND).await;
        gateway.deploy(way, &files).await;
        gateway.assert_keys(&[SECOND], way).await;
    }
}

#[tokio::test]
async fn a_renamed_consumer_keeps_only_its_valid_keys() {
    for way in WAYS {
        let gateway = Gateway::new();
        let mut files = ann_with_keys(&[FIRST, SECOND]);
        gateway.deploy(way, &files).await;
        gateway.revoke_key(FIRST).await;
        // An owner's files must keep one resource.
        files["collections"] = json!([{"name": "orders"}]);
        gateway.deploy(way, &files).await;
        for name in ["anne", "ann"] {
            files["consumers"][0]["name"] = name.into();
            gateway.deploy(way, &files).await;
            let path = format!("consumer/default/{name}/credential");
            let items = gateway.get(&path).await["items"].take();
            assert_eq!(items.as_array().unwrap().len(), 1, "{way:?}");
            assert_eq!(items[0]["id"], id_of(SECOND), "{way:?}");
        }
    }
}

#[tokio::test]
async fn a_renamed_consumer_keeps_its_suspension_and_expiry() {
    let expiry = "2020-01-01T00:00:00.000Z";
    for way in WAYS {
        let gateway = Gateway::new();
        let mut files = ann_with_keys(&[FIRST]);
        files["collections"] = json!([{"name": "orders"}]);
        gateway.deploy(way, &files).await;
        let expired = json!({"key": FIRST, "expires_at": expiry});
        gateway
            .patch_ann(json!({"disabled": true, "credentials": [expired]}))
            .await;
        files["consumers"][0]["name"] = "anne".into();
        for _ in 0..2 {
            gateway.deploy(way, &files).await;
            let anne = gateway.get("consumer/default/anne").await;
            assert_eq!(anne["disabled"], true, "{way:?}");
            let page = gateway.get("consumer/default/anne/credential").await;
            assert_eq!(page["items"][0]["expires_at"], expiry, "{way:?}");
        }
    }
}

#[tokio::test]
async fn deleting_a_namespace_withdraws_its_keys() {
    let gateway = Gateway::new();
    let mut files = ann_with_keys(&[FIRST]);
    files["namespaces"] = json!([{"name": "shop"}]);
    files["consumers"][0]["namespace"] = "shop".into();
    gateway.apply("", &files).await;
    let path = "namespace/shop?cascade=true";
    gateway.expect_status("DELETE", path, None, 200).await;
    gateway.apply("", &files).await;
    let page = gateway.get("consumer/shop/ann/credential").await;
    assert_eq!(page["items"], json!([]));
}

#[tokio::test]
async fn an_undo_does_not_restore_a_key_that_another_consumer_has_revoked() {
    let gateway = Gateway::new();
    let bob = "consumer/default/bob";
    gateway.put(ANN, json!({})).await;
    gateway.add_key(FIRST).await;
    gateway.expect_status("DELETE", ANN, None, 200).await;
    let deletion = gateway.newest_revision().await;
    let credentials = json!({"credentials": [{"key": FIRST}]});
    gateway.put(bob, credentials).await;
    let path = format!("{bob}/credential/{}", id_of(FIRST));
    gateway.expect_status("DELETE", &path, None, 200).await;

    gateway.revert(json!({"undo": deletion}), 200).await;
    gateway.assert_keys(&[], Way::Apply).await;
}

#[tokio::test]
async fn files_can_declare_a_key_again_that_they_have_removed() {
    for way in WAYS {
        let gateway = Gateway::new();
        for key in [FIRST, SECOND, FIRST] {
            gateway.deploy(way, &ann_with_keys(&[key])).await;
            gateway.assert_keys(&[key], way).await;
        }
    }
}

#[tokio::test]
async fn omitting_credentials_revokes_only_those_of_the_owner() {
    for way in WAYS {
        let gateway = Gateway::new();
        gateway.deploy(way, &ann_with_keys(&[FIRST])).await;
        gateway.add_key(ADDED).await;
        gateway
            .deploy(way, &json!({"consumers": [{"name": "ann"}]}))
            .await;
        if matches!(way, Way::Apply | Way::Rollout) {
            gateway.assert_keys(&[FIRST, ADDED], way).await;
            continue;
        }
        gateway.assert_keys(&[ADDED], way).await;
        gateway.deploy(way, &ann_with_keys(&[FIRST])).await;
        gateway.assert_keys(&[FIRST], way).await;
    }
}

#[tokio::test]
async fn files_lift_only_their_own_suspension_by_omission() {
    let ann = |fields: Value| json!({"consumers": [fields]});
    let in_group = ann(json!({"name": "ann", "groups": ["gold"]}));
    let suspended = ann(json!({"name": "ann", "disabled": true}));
    for way in WAYS {
        let gateway = Gateway::new();
        gateway.deploy(way, &ann(json!({"name": "ann"}))).await;
        gateway.patch_ann(json!({"disabled": true})).await;
        // The second version repeats the suspension, as an export does.
        for files in [&in_group, &suspended, &in_group] {
            gateway.deploy(way, files).await;
            assert!(gateway.is_ann_suspended().await, "{way:?}: {files}");
        }
        assert_eq!(gateway.get(ANN).await["groups"], json!(["gold"]));

        let enabled = ann(json!({"name": "ann", "disabled": false}));
        for (files, expected) in [(&enabled, false), (&suspended, true), (&in_group, false)] {
            gateway.deploy(way, files).await;
            assert_eq!(
                gateway.is_ann_suspended().await,
                expected,
                "{way:?}: {files}"
            );
        }
    }
}

#[tokio::test]
async fn older_export_does_not_lift_a_suspension() {
    let files = json!({"consumers": [{"name": "bob", "disabled": false}]});
    let gateway = Gateway::new();
    gateway.apply("", &files).await;
    gateway.put(ANN, json!({"disabled": false})).await;
    let export = gateway.get("export").await;
    assert_eq!(changes(&gateway.apply("", &export).await), NO_CHANGES);

    let bob = "consumer/default/bob";
    for path in [ANN, bob] {
        gateway.put(path, json!({"disabled": true})).await;
    }
    gateway.apply("", &export).await;
    gateway.apply("", &files).await;
    assert!(gateway.is_ann_suspended().await);
    assert_eq!(gateway.get(bob).await["disabled"], true);
}

#[tokio::test]
async fn an_edit_of_an_older_export_keeps_the_customers_newer_values() {
    for way in [Way::Apply, Way::Owner, Way::Rollout] {
        let gateway = Gateway::new();
        let free = json!({"groups": ["free"], "metadata": {"seats": 1}});
        gateway.put(ANN, free).await;
        let mut export = gateway.get("export").await;
        let pro = json!({"groups": ["pro"], "metadata": {"seats": 5, "card": "on file"}});
        gateway.patch_ann(pro).await;

        export["consumers"][0]["metadata"]["note"] = "edited".into();
        gateway.deploy(way, &export).await;
        let ann = gateway.get(ANN).await;
        assert_eq!(ann["groups"], json!(["pro"]), "{way:?}");
        let expected = json!({"seats": 5, "card": "on file", "note": "edited"});
        assert_eq!(ann["metadata"], expected, "{way:?}");

        export["consumers"][0]["groups"] = json!(["enterprise"]);
        gateway.deploy(way, &export).await;
        let ann = gateway.get(ANN).await;
        assert_eq!(ann["groups"], json!(["enterprise"]), "{way:?}");
    }
}

#[tokio::test]
async fn a_fresh_export_returns_a_customer_to_an_earlier_plan_once() {
    for way in [Way::Apply, Way::Owner, Way::Rollout] {
        let gateway = Gateway::new();
        gateway.put(ANN, json!({"groups": ["free"]})).await;
        gateway.patch_ann(json!({"groups": ["pro"]})).await;
        let mut export = gateway.get("export").await;
        export["consumers"][0]["groups"] = json!(["free"]);
        gateway.deploy(way, &export).await;
        assert_eq!(gateway.get(ANN).await["groups"], json!(["free"]), "{way:?}");

        gateway.patch_ann(json!({"groups": ["pro"]})).await;
        gateway.deploy(way, &export).await;
        assert_eq!(gateway.get(ANN).await["groups"], json!(["pro"]), "{way:?}");
    }
}

#[tokio::test]
async fn an_older_export_does_not_repeat_a_lifted_suspension() {
    for way in [Way::Apply, Way::Owner, Way::Rollout] {
        let gateway = Gateway::new();
        gateway.put(ANN, json!({"disabled": true})).await;
        let older = gateway.get("export").await;
        gateway.patch_ann(json!({"groups": ["pro"]})).await;
        gateway.patch_ann(json!({"disabled": false})).await;
        gateway.deploy(way, &older).await;
        assert!(!gateway.is_ann_suspended().await, "{way:?}");

        let mut fresh = gateway.get("export").await;
        fresh["consumers"][0]["disabled"] = true.into();
        gateway.deploy(way, &fresh).await;
        assert!(gateway.is_ann_suspended().await, "{way:?}");
    }
}

#[tokio::test]
async fn a_suspension_follows_a_consumer_to_another_namespace() {
    let gateway = Gateway::new();
    let mut files = ann_with_keys(&[FIRST]);
    gateway.deploy(Way::Owner, &files).await;
    gateway.patch_ann(json!({"disabled": true})).await;
    files["namespaces"] = json!([{"name": "shop"}]);
    files["consumers"][0]["namespace"] = "shop".into();
    gateway.apply("owner=web&take=true", &files).await;
    assert_eq!(gateway.get("consumer/shop/ann").await["disabled"], true);
}

#[tokio::test]
async fn an_older_export_does_not_reset_a_customer_that_signed_up_again() {
    let gateway = Gateway::new();
    gateway.put(ANN, json!({"groups": ["free"]})).await;
    let export = gateway.get("export").await;
    gateway.expect_status("DELETE", ANN, None, 200).await;
    gateway.put(ANN, json!({"groups": ["pro"]})).await;
    gateway.apply("", &export).await;
    assert_eq!(gateway.get(ANN).await["groups"], json!(["pro"]));
}

#[tokio::test]
async fn a_revoked_key_stays_revoked_in_another_namespace() {
    let gateway = Gateway::new();
    let mut files = ann_with_keys(&[FIRST, SECOND]);
    gateway.deploy(Way::Owner, &files).await;
    gateway.revoke_key(FIRST).await;
    files["namespaces"] = json!([{"name": "shop"}]);
    files["consumers"][0]["namespace"] = "shop".into();
    gateway.apply("owner=web&take=true", &files).await;
    let page = gateway.get("consumer/shop/ann/credential").await;
    assert_eq!(page["items"].as_array().unwrap().len(), 1, "{page}");
    assert_eq!(page["items"][0]["id"], id_of(SECOND));
}

#[tokio::test]
async fn prune_spares_customers_and_other_owners() {
    let service = |name: &str| json!({"name": name, "urls": [URL]});
    let resources = json!({"services": [service("from-file")]});
    let gateway = Gateway(Process::start(json!({"resources": resources})));
    let first = json!({"services": [service("mine"), service("old"), service("needed")], "consumers": [{"name": "partner"}]});
    gateway.apply("", &first).await;
    let blog = json!({"routes": [{"name": "blog", "paths": ["/blog"], "service": "needed"}]});
    gateway.apply("owner=blog", &blog).await;
    gateway.put(ANN, json!({})).await;
    // Applying an export does not make its customers prunable.
    gateway.apply("", &gateway.get("export").await).await;

    let files = json!({"services": [service("mine")]});
    let pruned = gateway.apply("prune=true", &files).await;
    let mut deleted = summaries(&pruned, "changes");
    deleted.sort();
    assert_eq!(
        deleted,
        [
            "delete consumer default/partner",
            "delete service default/old"
        ]
    );
    let warnings = summaries(&pruned, "warnings");
    assert!(
        warnings.contains(&"service default/needed".to_owned()),
        "{pruned}"
    );
}

#[tokio::test]
async fn rollback_reverts_only_what_files_changed_in_a_consumer() {
    let files = |key: &str, group: &str| json!({"consumers": [{"name": "ann", "credentials": [{"key": key}], "groups": [group], "metadata": {"tier": group}}]});
    let gateway = Gateway::new();
    gateway.put("consumer/default/gone", json!({})).await;
    let good = gateway.apply("", &files(FIRST, "old")).await;
    gateway.apply("", &files(SECOND, "new")).await;
    gateway
        .patch_ann(json!({"disabled": true, "metadata": {"plan": "pro"}}))
        .await;
    gateway
        .expect_status("DELETE", "consumer/default/gone", None, 200)
        .await;
    gateway.put("namespace/shop", json!({})).await;
    gateway
        .put("consumer/shop/bob", json!({"groups": ["pro"]}))
        .await;
    let before_rollback = gateway.newest_revision().await;

    gateway.revert(json!({"to": good["revision"]}), 200).await;
    let ann = gateway.get(ANN).await;
    assert_eq!(ann["groups"], json!(["old"]));
    assert_eq!(ann["metadata"], json!({"tier": "old", "plan": "pro"}));
    assert_eq!(ann["disabled"], true);
    gateway.assert_keys(&[SECOND], Way::Apply).await;
    assert_eq!(
        gateway.get("consumer/shop/bob").await["groups"],
        json!(["pro"])
    );
    gateway
        .expect_status("GET", "consumer/default/gone", None, 404)
        .await;

    gateway.revert(json!({"to": before_rollback}), 200).await;
    assert_eq!(gateway.get(ANN).await["groups"], json!(["new"]));
}

#[tokio::test]
async fn consumers_and_deployments_have_separate_retention() {
    let stored_ids = async |gateway: &Gateway| {
        let page = gateway.get("revision").await;
        let items = page["items"].as_array().unwrap().iter();
        items
            .map(|item| item["id"].as_u64().unwrap())
            .collect::<Vec<_>>()
    };
    let service = "service/default/api";
    let tagged = |tag: &str| json!({"urls": [URL], "tags": [tag]});
    let config = json!({"storage": {"path": "data", "history": 2}});
    let mut gateway = Gateway(Process::start(config));
    gateway.put(service, tagged("first")).await;
    gateway.put(service, tagged("second")).await;
    for number in 3..=6 {
        gateway
            .put(&format!("consumer/default/c{number}"), json!({}))
            .await;
        if number == 4 {
            gateway = Gateway(gateway.0.kill().serve(&[]));
        }
    }
    assert_eq!(stored_ids(&gateway).await, [6, 5, 2, 1]);

    gateway.revert(json!({"to": 1}), 200).await;
    assert_eq!(gateway.get(service).await["tags"], json!(["first"]));
    for tag in ["third", "fourth"] {
        gateway.put(service, tagged(tag)).await;
    }
    assert_eq!(stored_ids(&gateway).await, [9, 8, 6, 5]);
    // Revision 7 is no longer stored, so a rollback could not revert it.
    gateway.revert(json!({"to": 6}), 404).await;
}

#[tokio::test]
async fn undo_detects_a_revocation_that_has_left_the_history() {
    let gateway = Gateway(Process::start(json!({"storage": {"history": 2}})));
    gateway.apply("", &ann_with_keys(&[FIRST])).await;
    let mut files = ann_with_keys(&[FIRST]);
    files["consumers"][0]["groups"] = json!(["gold"]);
    let deployment = gateway.apply("", &files).await;
    gateway.revoke_key(FIRST).await;
    for name in ["bob", "eve"] {
        gateway
            .put(&format!("consumer/default/{name}"), json!({}))
            .await;
    }
    gateway
        .revert(json!({"undo": deployment["revision"]}), 409)
        .await;
    gateway.assert_keys(&[], Way::Apply).await;
}
