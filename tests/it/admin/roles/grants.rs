//! How users, keys and tokens get their roles.

use super::{Teams, config, key, keys};
use dgate_tests::gateway::call;
use dgate_tests::process::{Process, TestDir};
use jsonwebtoken::{EncodingKey, Header, encode};
use serde_json::{Value, json};

const SECRET: &str = "a-shared-secret-of-at-least-32-bytes";

/// The statuses of a read of `blog`, and of writes to `shop` and `blog`.
async fn statuses(gateway: &Process, authorization: &str) -> Vec<u16> {
    let mut all = Vec::new();
    for (method, team) in [("GET", "blog"), ("PATCH", "shop"), ("PATCH", "blog")] {
        let path = format!("/api/v1/service/{team}/app");
        let admin = gateway.admin_addr();
        let headers = [("Authorization", authorization)];
        all.push(
            call(admin, method, &path, &headers, Some(json!({})))
                .await
                .status,
        );
    }
    all
}

#[tokio::test]
async fn a_token_has_all_grants_that_match_its_claims() {
    let of_shop =
        |claim: &str, value: &str| json!({"claim": claim, "value": value, "namespaces": ["shop"]});
    let grants = json!([
        {"claim": "groups", "value": "readers", "role": "viewer"},
        {"claim": "groups", "value": "ops"},
        of_shop("groups", "shop"),
        of_shop("realm_access.roles", "shop"),
        of_shop("https://example.com/roles", "shop"),
        of_shop("project_id", "42"),
        of_shop("scope", "shop:write"),
    ]);
    let auth = json!({"type": "jwt", "algorithm": "HS256", "secret": SECRET, "grants": grants});
    let gateway = Process::start(config(auth));
    let team = [403, 200, 403];
    let nobody = [403; 3];
    for (mut claims, expected) in [
        (json!({"groups": ["sales", "shop"]}), team),
        // Some issuers send a single group without a list.
        (json!({"groups": "shop"}), team),
        (json!({"realm_access": {"roles": ["shop"]}}), team),
        (json!({"https://example.com/roles": ["shop"]}), team),
        (json!({"project_id": 42}), team),
        (json!({"scope": "openid shop:write"}), team),
        (json!({"groups": ["readers"]}), [200, 403, 403]),
        (json!({"groups": ["readers", "shop"]}), [200, 200, 403]),
        (json!({"groups": ["shop", "ops", "readers"]}), [200; 3]),
        (
            json!({"groups": ["shop-old", "Shop", "former ops"]}),
            nobody,
        ),
        (json!({"groups": "former ops"}), nobody),
        (json!({"groups": {"ops": false}}), nobody),
        (json!({}), nobody),
    ] {
        claims["exp"] = 4_000_000_000_u64.into();
        let secret = EncodingKey::from_secret(SECRET.as_bytes());
        let token = encode(&Header::default(), &claims, &secret).unwrap();
        let found = statuses(&gateway, &format!("Bearer {token}")).await;
        assert_eq!(found, expected, "{claims}");
    }
}

#[tokio::test]
async fn a_reload_changes_roles() {
    let teams = Teams::start();
    let shop = format!("Bearer {}", key("shop"));
    assert_eq!(statuses(&teams.0, &shop).await, [403, 200, 403]);
    let mut auth = keys();
    auth["keys"][3]["role"] = "viewer".into();
    auth["keys"][3]["namespaces"] = json!(["shop", "blog"]);
    teams.0.reload(config(auth));
    teams.0.wait_for_line("reloaded");
    assert_eq!(statuses(&teams.0, &shop).await, [200, 403, 403]);
    let status: Value = serde_json::from_str(&teams.read("shop", "status").await).unwrap();
    assert_eq!(status["caller"]["can_write"], false);
    assert_eq!(status["caller"]["grants"][0]["role"], "viewer");
}

#[tokio::test]
async fn a_user_with_a_password_has_a_role() {
    let hash = "$2b$04$abcdefghijklmnopqrstuujydOTSfIH/d5oUHpsygqV5X9xJLQc6e";
    let users = json!([
        {"username": "ops", "password_hash": hash},
        {"username": "ann", "password_hash": hash, "namespaces": ["shop"]},
    ]);
    let gateway = Process::start(config(json!({"type": "basic", "users": users})));
    // `ann:correct horse`
    let found = statuses(&gateway, "Basic YW5uOmNvcnJlY3QgaG9yc2U=").await;
    assert_eq!(found, [403, 200, 403]);
}

#[test]
fn check_refuses_entries_that_would_allow_more_than_they_say() {
    let of_key =
        |fields: &str| format!("{{type: key, keys: [{{name: a, key: {SECRET}, {fields}}}]}}");
    let of_jwt = |grants: &str| {
        format!("{{type: jwt, algorithm: HS256, secret: {SECRET}, grants: {grants}}}")
    };
    for (auth, words) in [
        (
            of_key("role: admin, namespaces: [shop]"),
            "has access to all namespaces",
        ),
        (of_key("role: veiwer"), "viewer"),
        (of_key("role: null"), "empty"),
        (of_key("namespaces: []"), "at least 1"),
        (of_key("namespaces: null"), "empty"),
        (of_key("namespaces: ['shop-*']"), "shop-*"),
        (of_key("namespaces: [plugins.dgate.internal]"), "records"),
        (of_key("hosts: [shop.test]"), "add `namespaces`"),
        (
            of_key("namespaces: [shop], hosts: ['*shop.test']"),
            "*.shop.example.com",
        ),
        (of_jwt("[]"), "at least 1"),
        (of_jwt("null"), "empty"),
        (of_jwt("[{claim: groups}]"), "value"),
        (
            of_jwt("[{claim: a, value: b, role: admin, namespaces: [shop]}]"),
            "has access to all namespaces",
        ),
    ] {
        let text = format!("version: 1\nadmin:\n  auth: {auth}\n");
        let output = TestDir::new()
            .file("dgate.yaml", &text)
            .run(&["check", "dgate.yaml"]);
        assert_eq!(output.code, Some(78), "{auth}: {output:?}");
        let has = |part| output.stderr.contains(part);
        assert!(has("dgate.yaml:3:") && has(words), "{auth}: {output:?}");
    }
}
