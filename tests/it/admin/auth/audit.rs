//! Tests of how callers are recorded as the authors of revisions and in the audit log.

use dgate_tests::gateway::call;
use dgate_tests::process::Process;
use jsonwebtoken::{Algorithm, EncodingKey};
use serde_json::{Value, json};

use super::{BCRYPT, KEY, PASSWORD, SECRET, TestAdmin, basic, token};

/// Creates the namespace `name`, and returns the author of its revision.
async fn author_of_write(api: &TestAdmin, headers: &[(&str, &str)], name: &str) -> Value {
    let path = format!("/api/v1/namespace/{name}");
    let reply = call(api.admin, "PUT", &path, headers, Some(json!({}))).await;
    assert_eq!(reply.status, 201, "{}", reply.text());
    let revisions = call(api.admin, "GET", "/api/v1/revision", headers, None).await;
    revisions.json()["items"][0]["author"].take()
}

#[tokio::test]
async fn author_is_basic_auth_user() {
    let users = json!([{"username": "ops", "password_hash": BCRYPT}]);
    let api = TestAdmin::with_auth(json!({"type": "basic", "users": users})).await;
    let auth = basic("ops", PASSWORD);
    assert_eq!(
        author_of_write(&api, &[("Authorization", &auth)], "a").await,
        "ops"
    );
}

#[tokio::test]
async fn author_is_key_name() {
    let api =
        TestAdmin::with_auth(json!({"type": "key", "keys": [{"name": "ci", "key": KEY}]})).await;
    assert_eq!(
        author_of_write(&api, &[("X-DGate-Key", KEY)], "a").await,
        "ci"
    );
}

#[tokio::test]
async fn author_is_token_subject_with_jwt_as_fallback() {
    let api =
        TestAdmin::with_auth(json!({"type": "jwt", "algorithm": "HS256", "secret": SECRET})).await;
    let key = EncodingKey::from_secret(SECRET.as_bytes()).unwrap();
    let bearer_for = |sub: Value| {
        format!(
            "Bearer {}",
            token(Algorithm::HS256, None, &key, json!({"sub": sub}))
        )
    };
    assert_eq!(
        author_of_write(&api, &[("Authorization", &bearer_for("ann".into()))], "a").await,
        "ann"
    );
    assert_eq!(
        author_of_write(&api, &[("Authorization", &bearer_for(Value::Null))], "b").await,
        "jwt"
    );
}

#[tokio::test]
async fn author_is_admin_without_auth() {
    let api = TestAdmin::with_auth(json!({"type": "none"})).await;
    assert_eq!(author_of_write(&api, &[], "a").await, "admin");
}

#[tokio::test]
async fn audit_log_records_writes_but_summarizes_rejections() {
    let process = Process::start(
        json!({"admin": {"auth": {"type": "key", "keys": [{"name": "ci", "key": KEY}]}}}),
    );
    let admin = process.admin_addr();
    let headers = [("X-DGate-Key", KEY)];
    let path = "/api/v1/namespace/audited";

    // A write is logged with its caller.
    call(admin, "PUT", path, &headers, Some(json!({}))).await;
    let line: Value = serde_json::from_str(&process.wait_for_line("write call")).unwrap();
    let text = line.to_string();
    for part in ["dgate::audit", "ci", "PUT", path, "201", "127.0.0.1"] {
        assert!(text.contains(part), "{part} in {text}");
    }

    // The log allows 10 rejections per second. The bound of 150 leaves room for a slow machine.
    for _ in 0..200 {
        call(admin, "PUT", path, &[("X-DGate-Key", "wrong")], None).await;
    }
    process.wait_for_line("authentication refused");
    let output = process.output();
    let rejection_lines = output.matches("authentication refused").count();
    assert!(
        rejection_lines < 150,
        "{rejection_lines} lines for 200 rejections"
    );
    // Only the authenticated request counts as a write.
    assert_eq!(output.matches("write call").count(), 1);
}

#[tokio::test]
async fn audit_log_omits_key() {
    let auth = json!({"type": "key", "keys": [{"name": "ci", "key": KEY}]});
    let process = Process::start(json!({"admin": {"auth": auth}}));
    let path = "/api/v1/namespace/audited";
    for (key, log_line) in [(KEY, "write call"), ("wrong", "authentication refused")] {
        let headers = [("X-DGate-Key", key)];
        call(process.admin_addr(), "PUT", path, &headers, Some(json!({}))).await;
        process.wait_for_line(log_line);
    }
    assert!(!process.output().contains(KEY));
}

#[tokio::test]
async fn token_subject_cannot_forge_audit_fields() {
    let process = Process::start(json!({
        "admin": {"auth": {"type": "jwt", "algorithm": "HS256", "secret": SECRET}},
        "log": {"format": "text"},
    }));
    let key = EncodingKey::from_secret(SECRET.as_bytes()).unwrap();
    // Without quotes, this subject would add a `status` field to the text log.
    let claims = json!({"sub": "a status=500 b"});
    let bearer = format!("Bearer {}", token(Algorithm::HS256, None, &key, claims));
    let headers = [("Authorization", &*bearer)];
    let path = "/api/v1/namespace/audited";
    call(process.admin_addr(), "PUT", path, &headers, Some(json!({}))).await;
    let line = process.wait_for_line("write call");
    assert!(line.contains(r#"who="a status=500 b""#), "{line}");
    assert!(line.contains(&format!("path=\"{path}\"")), "{line}");
}
