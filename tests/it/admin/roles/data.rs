//! Tests of the role `data`. `table.rs` checks that all other endpoints reject it.

use super::{Teams, config, key};
use dgate_tests::cli::{assert_succeeds, client};
use dgate_tests::gateway::call;
use dgate_tests::process::Process;
use jsonwebtoken::{EncodingKey, Header, encode};
use serde_json::{Value, json};

#[tokio::test]
async fn manages_consumers_credentials_and_documents() {
    let teams = Teams::start();
    for who in ["billing", "sign-up"] {
        for (request, body) in [
            ("PUT consumer/shop/ann", json!({"groups": ["free"]})),
            ("PATCH consumers/shop/ann", json!({"disabled": true})),
            (
                "POST consumer/shop/ann/credential",
                json!({"generate": "key"}),
            ),
            ("GET consumer/shop/ann/credential", Value::Null),
            ("GET consumer", Value::Null),
            (
                "POST check/consumer",
                json!({"namespace": "shop", "name": "bob"}),
            ),
            ("GET usage", Value::Null),
            ("GET budgets?consumer=ann", Value::Null),
            ("DELETE consumer/shop/ann", Value::Null),
            (
                "PUT document/shop/app/one",
                json!({"data": {"plan": "free"}}),
            ),
            ("POST document/shop/app/count/increment", Value::Null),
            ("GET document?namespace=shop&collection=app", Value::Null),
            ("DELETE document/shop/app/one", Value::Null),
        ] {
            teams.assert_allowed(who, request, body).await;
        }
    }
}

#[tokio::test]
async fn stays_within_its_namespaces() {
    let teams = Teams::start();
    for request in [
        "GET consumer/blog/app",
        "PUT consumer/blog/ann",
        "POST consumer/blog/app/credential",
        "PUT document/blog/app/one",
        "POST document/blog/app/count/increment",
        "GET usage?namespace=blog",
    ] {
        teams.assert_forbidden("sign-up", request, json!({})).await;
    }
    for path in ["consumer", "document", "search"] {
        let text = teams.read("sign-up", path).await;
        assert!(text.contains("shop") && !text.contains("blog"), "{text}");
    }
}

#[tokio::test]
async fn cannot_apply_undo_reset_quotas_or_use_plugin_records() {
    let teams = Teams::start();
    let consumers = json!({"consumers": [{"namespace": "shop", "name": "ann"}]});
    let record = "document/plugins.dgate.internal/acme.certificates.sealed/one";
    for (request, body) in [
        ("POST apply", consumers),
        ("POST rollback", json!({"undo": 1})),
        ("POST consumer/shop/app/reset-budgets", Value::Null),
        ("GET budgets", Value::Null),
        (format!("GET {record}").as_str(), Value::Null),
        (format!("PUT {record}").as_str(), json!({"data": {}})),
        (format!("DELETE {record}").as_str(), Value::Null),
    ] {
        teams.assert_forbidden("billing", request, body).await;
    }
}

#[tokio::test]
async fn reads_nothing_about_other_kinds() {
    let teams = Teams::start();
    let read = async |path: &str| -> Value {
        serde_json::from_str(&teams.read("billing", path).await).unwrap()
    };
    let found = read("search?state=true").await;
    assert_eq!(found["counts"], json!({"consumer": 2}));
    let references = read("references/consumer?key=shop/app").await;
    assert_eq!(references["uses"], json!([]));
    let status = read("status").await;
    assert_eq!(status["caller"]["grants"][0]["role"], "data");
    assert_eq!(status["resources"]["routes"], 0);
    assert_eq!(status["listeners"], json!([]));
    assert_eq!(status["notices"], json!([]));

    for (who, has_counts) in [("billing", false), ("ops", true)] {
        let dir = client(&teams.0).env("DGATE_ADMIN_KEY", &key(who));
        let report = assert_succeeds(&dir, &["status"]);
        assert_eq!(report.contains(" routes, "), has_counts, "{report}");
        assert_eq!(report.contains("traffic:"), has_counts, "{report}");
    }
}

#[tokio::test]
async fn does_not_widen_another_grant_of_a_token() {
    let secret = "a-shared-secret-of-at-least-32-bytes";
    let grants = json!([
        {"claim": "sub", "value": "ann", "role": "data"},
        {"claim": "sub", "value": "ann", "role": "viewer", "namespaces": ["shop"]},
    ]);
    let auth = json!({"type": "jwt", "algorithm": "HS256", "secret": secret, "grants": grants});
    let gateway = Process::start(config(auth));
    let claims = json!({"sub": "ann", "exp": 4_000_000_000_u64});
    let key = EncodingKey::from_secret(secret.as_bytes()).unwrap();
    let token = encode(&Header::default(), &claims, &key).unwrap();
    let authorization = format!("Bearer {token}");
    let headers = [("Authorization", authorization.as_str())];
    let admin = gateway.admin_addr();
    for (method, path, expected) in [
        ("PATCH", "consumer/blog/app", 200),
        ("GET", "service/shop/app", 200),
        ("PATCH", "service/shop/app", 403),
        ("GET", "service/blog/app", 403),
    ] {
        let path = format!("/api/v1/{path}");
        let reply = call(admin, method, &path, &headers, Some(json!({}))).await;
        assert_eq!(reply.status, expected, "{method} {path}: {}", reply.text());
    }
    let found = call(admin, "GET", "/api/v1/search", &headers, None).await;
    assert_eq!(found.json()["counts"]["consumer"], 2);
    assert_eq!(found.json()["counts"]["service"], 1);
}
