//! The names of callers in revisions and in the audit log.

use dgate_tests::gateway::call;
use dgate_tests::process::Process;
use jsonwebtoken::{Algorithm, EncodingKey};
use serde_json::{Value, json};

use super::{BCRYPT, KEY, PASSWORD, SECRET, TestAdmin, basic, token};

#[tokio::test]
async fn revisions_name_the_authenticated_author() {
    let put = async |open: &TestAdmin, headers: &[(&str, &str)], name: &str| {
        let path = format!("/api/v1/namespace/{name}");
        let put = call(open.admin, "PUT", &path, headers, Some(json!({}))).await;
        assert_eq!(put.status, 201, "{}", put.text());
        let all = call(open.admin, "GET", "/api/v1/revision", headers, None).await;
        all.json()["items"][0]["author"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    let users = json!([{"username": "ops", "password_hash": BCRYPT}]);
    let open = TestAdmin::by(json!({"type": "basic", "users": users})).await;
    let auth = basic("ops", PASSWORD);
    assert_eq!(put(&open, &[("Authorization", &auth)], "a").await, "ops");
    let open = TestAdmin::by(json!({"type": "key", "keys": [{"name": "ci", "key": KEY}]})).await;
    assert_eq!(put(&open, &[("X-DGate-Key", KEY)], "a").await, "ci");
    let open = TestAdmin::by(json!({"type": "jwt", "algorithm": "HS256", "secret": SECRET})).await;
    let key = EncodingKey::from_secret(SECRET.as_bytes());
    let named = |sub: Value| {
        format!(
            "Bearer {}",
            token(Algorithm::HS256, None, &key, json!({"sub": sub}))
        )
    };
    assert_eq!(
        put(&open, &[("Authorization", &named("ann".into()))], "a").await,
        "ann"
    );
    assert_eq!(
        put(&open, &[("Authorization", &named(Value::Null))], "b").await,
        "jwt"
    );
    let open = TestAdmin::by(json!({"type": "none"})).await;
    assert_eq!(put(&open, &[], "a").await, "admin");
}

#[tokio::test]
async fn audit_log_has_writes_and_rejections_and_summarises_many() {
    let process = Process::start(
        json!({"admin": {"auth": {"type": "key", "keys": [{"name": "ci", "key": KEY}]}}}),
    );
    let admin = process.admin_addr();
    let headers = [("X-DGate-Key", KEY)];
    let path = "/api/v1/namespace/audited";
    call(admin, "PUT", path, &headers, Some(json!({}))).await;
    let line: Value = serde_json::from_str(&process.wait_for_line("write call")).unwrap();
    let text = line.to_string();
    for part in ["dgate::audit", "ci", "PUT", path, "201", "127.0.0.1"] {
        assert!(text.contains(part), "{part} in {text}");
    }
    for _ in 0..200 {
        call(admin, "PUT", path, &[("X-DGate-Key", "wrong")], None).await;
    }
    process.wait_for_line("authentication refused");
    let output = process.output();
    let refused = output.matches("authentication refused").count();
    assert!(refused < 150, "{refused}");
    assert_eq!(output.matches("write call").count(), 1);
    assert!(!output.contains(KEY));
}

#[tokio::test]
async fn names_in_tokens_cannot_forge_audit_log_fields() {
    let process = Process::start(json!({
        "admin": {"auth": {"type": "jwt", "algorithm": "HS256", "secret": SECRET}},
        "log": {"format": "text"},
    }));
    let key = EncodingKey::from_secret(SECRET.as_bytes());
    let claims = json!({"sub": "a status=500 b"});
    let bearer = format!("Bearer {}", token(Algorithm::HS256, None, &key, claims));
    let headers = [("Authorization", &*bearer)];
    let path = "/api/v1/namespace/audited";
    call(process.admin_addr(), "PUT", path, &headers, Some(json!({}))).await;
    let line = process.wait_for_line("write call");
    assert!(line.contains(r#"who="a status=500 b""#), "{line}");
    assert!(line.contains(&format!("path=\"{path}\"")), "{line}");
}
