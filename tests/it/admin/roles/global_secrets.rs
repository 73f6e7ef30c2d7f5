//! Tests of who may change a secret that a global plugin uses. Such secrets are in the namespace
//! `default`, which the caller `legacy` may edit.

use super::*;

/// A value of the secret that admits the clients of these tests.
const LOOPBACK_NETWORK: &str = "127.0.0.0/8";
/// A value of the secret that locks out the clients of these tests.
const OTHER_NETWORK: &str = "192.0.2.0/24";

/// Starts a gateway whose global `ip-restriction` uses the secret `office`. With `Some(resources)`,
/// the gateway has only those, instead of the teams' resources and the secret. While the secret
/// admits the client, `visit` returns `one`.
fn start_with_global_plugin(resources: Option<Value>) -> Teams {
    let mut auth = keys();
    let legacy = json!({"name": "legacy", "key": key("legacy"), "namespaces": ["default"]});
    auth["keys"].as_array_mut().unwrap().push(legacy);
    let mut config = config(auth);
    let plugin = json!({"name": "ip-restriction", "config": {"allow": ["${secret:office}"]}});
    config["proxy"] = json!({"plugins": [plugin]});
    match resources {
        Some(resources) => config["resources"] = resources,
        None => config["resources"]["secrets"]
            .as_array_mut()
            .unwrap()
            .push(office_secret(LOOPBACK_NETWORK)),
    }
    Teams(Process::start(config))
}

fn office_secret(data: &str) -> Value {
    json!({"name": "office", "data": data})
}

#[tokio::test]
async fn editors_cannot_change_secret_of_global_plugin() {
    let teams = start_with_global_plugin(None);
    let other_network = office_secret(OTHER_NETWORK);
    let bundle = json!({"secrets": [other_network]});
    let deletion = json!({"x-delete": [{"kind": "secret", "key": "default/office"}]});
    for who in ["legacy", "dev"] {
        for (request, body) in [
            ("PUT secret/default/office", other_network.clone()),
            (
                "PUT secret/default/office?dry_run=true",
                other_network.clone(),
            ),
            ("PATCH secret/default/office", other_network.clone()),
            ("DELETE secret/default/office", Value::Null),
            ("POST apply", bundle.clone()),
            ("POST apply?prune=true", bundle.clone()),
            ("POST apply?restore=true&newer=overwrite", bundle.clone()),
            // Taking ownership is forbidden even with the current value.
            (
                "POST apply?owner=old&take=true",
                json!({"secrets": [office_secret(LOOPBACK_NETWORK)]}),
            ),
            ("POST apply?owner=old&part=changes", deletion.clone()),
            ("POST rollout/apply", json!({"changes": bundle})),
        ] {
            let detail = teams.assert_forbidden(who, request, body).await;
            assert!(detail.contains("a global plugin"), "{request}: {detail}");
        }
        teams
            .assert_forbidden(who, "DELETE namespace/default?cascade=true", Value::Null)
            .await;
        teams
            .assert_forbidden(who, "POST rollback", json!({"to": 1}))
            .await;
    }
    assert_eq!(teams.visit("shop").await, "one");
}

#[tokio::test]
async fn pruning_keeps_secret_of_global_plugin() {
    let teams = start_with_global_plugin(None);
    let other = json!({"secrets": [{"name": "own", "data": "free"}]});
    teams
        .assert_allowed("legacy", "POST apply?prune=true", other)
        .await;
    assert_eq!(teams.visit("shop").await, "one");
}

#[tokio::test]
async fn secret_of_global_plugin_does_not_affect_other_callers() {
    let teams = start_with_global_plugin(None);
    let other_network = office_secret(OTHER_NETWORK);
    let bundle = json!({"secrets": [other_network]});

    // Another team does not learn that a global plugin uses the secret.
    let detail = teams
        .assert_forbidden("shop", "POST apply", bundle.clone())
        .await;
    assert!(!detail.contains("global"), "{detail}");

    // That team can use the same name in its own namespace, and a viewer can preview a change.
    teams
        .assert_allowed("shop", "PUT secret/shop/office", other_network)
        .await;
    teams
        .assert_allowed("guest", "POST apply?dry_run=true", bundle.clone())
        .await;
    assert_eq!(teams.visit("shop").await, "one");
}

#[tokio::test]
async fn team_cannot_undo_admin_change_to_secret_of_global_plugin() {
    let teams = start_with_global_plugin(None);
    let bundle = json!({"secrets": [office_secret(OTHER_NETWORK)]});
    let applied = teams.assert_allowed("ops", "POST apply", bundle).await;
    let applied: Value = serde_json::from_str(&applied).unwrap();
    assert_ne!(teams.visit("shop").await, "one", "not locked out");

    // The undo succeeds, but it does not restore secrets.
    let undo = json!({"undo": applied["revision"]});
    teams.assert_allowed("legacy", "POST rollback", undo).await;
    assert_ne!(teams.visit("shop").await, "one");
}

#[tokio::test]
async fn team_can_redeclare_but_not_create_global_secret() {
    let teams = start_with_global_plugin(Some(json!({})));
    let files = json!({"secrets": [office_secret(LOOPBACK_NETWORK)]});

    // Only an admin creates the secret. The team may then repeat its value.
    teams
        .assert_forbidden("legacy", "POST apply?owner=old", files.clone())
        .await;
    teams
        .assert_allowed("ops", "POST apply?owner=old", files.clone())
        .await;
    teams
        .assert_allowed("legacy", "POST apply", files.clone())
        .await;

    // After a rotation, the owner's unchanged files keep the new value, so they are allowed.
    teams
        .assert_allowed(
            "ops",
            "PUT secret/default/office",
            office_secret(OTHER_NETWORK),
        )
        .await;
    let response = teams
        .assert_allowed("legacy", "POST apply?owner=old", files.clone())
        .await;
    assert!(response.contains(r#""changes":[]"#), "{response}");

    // Without the owner, the same files would write the old value back.
    teams.assert_forbidden("legacy", "POST apply", files).await;
}
