//! Tests of how Basic authentication users, API keys and JWTs get their roles.

use super::{Teams, config, key, keys};
use dgate_tests::gateway::call;
use dgate_tests::process::{Process, TestDir};
use jsonwebtoken::{EncodingKey, Header, encode};
use serde_json::{Value, json};

const SECRET: &str = "a-shared-secret-of-at-least-32-bytes";

// Results of `probe_statuses`.
const NO_ACCESS: [u16; 3] = [403, 403, 403];
const WRITES_SHOP: [u16; 3] = [403, 200, 403];
const READS_BLOG: [u16; 3] = [200, 403, 403];
const READS_BLOG_WRITES_SHOP: [u16; 3] = [200, 200, 403];
const FULL_ACCESS: [u16; 3] = [200, 200, 200];

/// The statuses of a read of `blog`, and of writes to `shop` and `blog`.
async fn probe_statuses(gateway: &Process, authorization: &str) -> Vec<u16> {
    let mut statuses = Vec::new();
    for (method, team) in [("GET", "blog"), ("PATCH", "shop"), ("PATCH", "blog")] {
        let path = format!("/api/v1/service/{team}/app");
        let admin = gateway.admin_addr();
        let headers = [("Authorization", authorization)];
        let response = call(admin, method, &path, &headers, Some(json!({}))).await;
        statuses.push(response.status);
    }
    statuses
}

#[tokio::test]
async fn token_gets_all_matching_grants() {
    let shop_grant =
        |claim: &str, value: &str| json!({"claim": claim, "value": value, "namespaces": ["shop"]});
    let grants = json!([
        {"claim": "groups", "value": "readers", "role": "viewer"},
        // Without `role` and `namespaces`, a grant gives full access.
        {"claim": "groups", "value": "ops"},
        shop_grant("groups", "shop"),
        shop_grant("realm_access.roles", "shop"),
        shop_grant("https://example.com/roles", "shop"),
        shop_grant("project_id", "42"),
        shop_grant("scope", "shop:write"),
    ]);
    let auth = json!({"type": "jwt", "algorithm": "HS256", "secret": SECRET, "grants": grants});
    let gateway = Process::start(config(auth));
    for (mut claims, expected) in [
        (json!({"groups": ["sales", "shop"]}), WRITES_SHOP),
        // Some issuers send a single group without a list.
        (json!({"groups": "shop"}), WRITES_SHOP),
        (json!({"realm_access": {"roles": ["shop"]}}), WRITES_SHOP),
        (json!({"https://example.com/roles": ["shop"]}), WRITES_SHOP),
        (json!({"project_id": 42}), WRITES_SHOP),
        (json!({"scope": "openid shop:write"}), WRITES_SHOP),
        (json!({"groups": ["readers"]}), READS_BLOG),
        (
            json!({"groups": ["readers", "shop"]}),
            READS_BLOG_WRITES_SHOP,
        ),
        (json!({"groups": ["shop", "ops", "readers"]}), FULL_ACCESS),
        // A group must match exactly, not in part or in another case.
        (
            json!({"groups": ["shop-old", "Shop", "former ops"]}),
            NO_ACCESS,
        ),
        (json!({"groups": "former ops"}), NO_ACCESS),
        (json!({"groups": {"ops": false}}), NO_ACCESS),
        (json!({}), NO_ACCESS),
    ] {
        claims["exp"] = 4_000_000_000_u64.into();
        let secret = EncodingKey::from_secret(SECRET.as_bytes()).unwrap();
        let token = encode(&Header::default(), &claims, &secret).unwrap();
        let actual = probe_statuses(&gateway, &format!("Bearer {token}")).await;
        assert_eq!(actual, expected, "{claims}");
    }
}

#[tokio::test]
async fn reload_changes_roles() {
    let teams = Teams::start();
    let shop = format!("Bearer {}", key("shop"));
    assert_eq!(probe_statuses(&teams.0, &shop).await, WRITES_SHOP);

    // The key at index 3 belongs to `shop`.
    let mut auth = keys();
    auth["keys"][3]["role"] = "viewer".into();
    auth["keys"][3]["namespaces"] = json!(["shop", "blog"]);
    teams.0.reload(config(auth));
    teams.0.wait_for_line("reloaded");
    assert_eq!(probe_statuses(&teams.0, &shop).await, READS_BLOG);
    let status: Value = serde_json::from_str(&teams.read("shop", "status").await).unwrap();
    assert_eq!(status["caller"]["can_write"], false);
    assert_eq!(status["caller"]["grants"][0]["role"], "viewer");
}

#[tokio::test]
async fn basic_auth_user_gets_role() {
    // The bcrypt hash of `correct horse`.
    let hash = "$2b$04$abcdefghijklmnopqrstuujydOTSfIH/d5oUHpsygqV5X9xJLQc6e";
    let users = json!([
        {"username": "ops", "password_hash": hash},
        {"username": "ann", "password_hash": hash, "namespaces": ["shop"]},
    ]);
    let gateway = Process::start(config(json!({"type": "basic", "users": users})));
    // `ann:correct horse` in Base64.
    let actual = probe_statuses(&gateway, "Basic YW5uOmNvcnJlY3QgaG9yc2U=").await;
    assert_eq!(actual, WRITES_SHOP);
}

#[test]
fn check_rejects_misleading_grants() {
    let key_auth =
        |fields: &str| format!("{{type: key, keys: [{{name: a, key: {SECRET}, {fields}}}]}}");
    let jwt_auth = |grants: &str| {
        format!("{{type: jwt, algorithm: HS256, secret: {SECRET}, grants: {grants}}}")
    };
    for (auth, expected_error) in [
        (
            key_auth("role: admin, namespaces: [shop]"),
            "has access to all namespaces",
        ),
        (key_auth("role: veiwer"), "viewer"),
        (key_auth("role: null"), "empty"),
        (key_auth("namespaces: []"), "at least 1"),
        (key_auth("namespaces: null"), "empty"),
        (key_auth("namespaces: ['shop-*']"), "shop-*"),
        (key_auth("namespaces: [plugins.dgate.internal]"), "records"),
        (key_auth("hosts: [shop.test]"), "add `namespaces`"),
        (
            key_auth("namespaces: [shop], hosts: ['*shop.test']"),
            "*.shop.example.com",
        ),
        (jwt_auth("[]"), "at least 1"),
        (jwt_auth("null"), "empty"),
        (jwt_auth("[{claim: groups}]"), "value"),
        (
            jwt_auth("[{claim: a, value: b, role: admin, namespaces: [shop]}]"),
            "has access to all namespaces",
        ),
    ] {
        let text = format!("version: 1\nadmin:\n  auth: {auth}\n");
        let output = TestDir::new()
            .file("dgate.yaml", &text)
            .run(&["check", "dgate.yaml"]);
        // 78 is `EX_CONFIG`. The error must point to line 3, which contains `auth`.
        assert_eq!(output.code, Some(78), "{auth}: {output:?}");
        let stderr_contains = |part| output.stderr.contains(part);
        assert!(
            stderr_contains("dgate.yaml:3:") && stderr_contains(expected_error),
            "{auth}: {output:?}"
        );
    }
}
