//! Tests of `admin.auth` in the configuration: errors, hidden secrets and reloads.

use std::net::SocketAddr;
use std::path::Path;

use dgate::config::{ConfigError, Node};
use dgate_model::config::{Environment, check};
use dgate_tests::gateway::call;
use dgate_tests::process::{Process, TestDir};
use serde_json::{Value, json};

use super::{KEY, OTHER_KEY, SECRET};

#[test]
fn reports_config_errors_without_secrets() {
    // Each row has an invalid `admin.auth`, the JSON pointer of its error, and a part of the
    // message. An empty part accepts any message.
    for (auth, pointer, expected) in [
        (
            json!({"type": "bsic"}),
            "/admin/auth/type",
            "did you mean `basic`",
        ),
        (
            json!({"type": "basic", "users": []}),
            "/admin/auth/users",
            "",
        ),
        (
            json!({"type": "basic", "user": []}),
            "/admin/auth/user",
            "did you mean `users`",
        ),
        (
            json!({"type": "basic", "users": [{"username": "a", "password_hash": "hunter2"}]}),
            "/admin/auth/users/0/password_hash",
            "argon2id",
        ),
        (
            json!({"type": "key", "keys": [{"name": "a", "key": "hunter2"}]}),
            "/admin/auth/keys/0/key",
            "16 characters",
        ),
        (
            json!({"type": "key", "keys": [{"nme": "a", "key": KEY}]}),
            "/admin/auth/keys/0/nme",
            "did you mean `name`",
        ),
        (
            json!({"type": "jwt", "algorithm": "none", "secret": SECRET}),
            "/admin/auth/algorithm",
            "HS256",
        ),
        (
            json!({"type": "jwt", "algorithm": "HS256", "secret": "hunter2"}),
            "/admin/auth/secret",
            "32",
        ),
        (
            json!({"type": "jwt", "algorithm": "HS256", "secret": SECRET, "audienc": "x"}),
            "/admin/auth/audienc",
            "did you mean `audience`",
        ),
        (
            json!({"type": "jwt", "algorithm": "RS256"}),
            "/admin/auth",
            "public_key",
        ),
        (
            json!({"type": "jwt", "algorithm": "RS256", "secret": SECRET}),
            "/admin/auth/secret",
            "public_key",
        ),
        (
            json!({"type": "jwt", "algorithm": "RS256", "public_key": "-----BEGIN ", "jwks_url": "http://a"}),
            "/admin/auth/jwks_url",
            "only one",
        ),
    ] {
        let config = json!({"version": 1, "admin": {"auth": auth}});
        let result = check(
            Path::new("f"),
            Node::from_json(&config),
            &Environment::default(),
        );
        let Err(ConfigError::Invalid { problems, .. }) = result else {
            panic!("{auth} was accepted");
        };
        let problem = problems.iter().find(|p| p.diagnostic.pointer == pointer);
        let problem = problem.unwrap_or_else(|| panic!("{auth} {problems:?}"));
        let detail = &problem.diagnostic.detail;
        assert!(detail.contains(expected), "{auth} {detail}");
        assert!(
            !detail.contains("hunter2") && !detail.contains(SECRET),
            "{detail}"
        );
    }
}

#[test]
fn rejects_invalid_public_key_in_config() {
    let pem = "-----BEGIN PUBLIC KEY-----\nAA==\n-----END PUBLIC KEY-----";
    let config = json!({
        "version": 1,
        "admin": {"auth": {"type": "jwt", "algorithm": "RS256", "public_key": pem}},
    });
    let dir = TestDir::new().file("dgate.json", &config.to_string());
    for command in [&["serve"][..], &["check", "dgate.json"]] {
        let output = dir.run(command);
        // 78 is `EX_CONFIG`.
        assert_eq!(output.code, Some(78), "{output:?}");
        assert!(
            output.stderr.contains("dgate.json:1:") && output.stderr.contains("RSA public key"),
            "{}",
            output.stderr
        );
    }
}

#[test]
fn a_providers_key_needs_an_audience_and_grants() {
    let pem = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
        .unwrap()
        .public_key_pem();
    let grants = json!([{"claim": "sub", "value": "ops"}]);
    for (field, key) in [
        ("jwks_url", "http://127.0.0.1:9/keys"),
        ("public_key", pem.as_str()),
    ] {
        for missing in ["audience", "grants"] {
            let mut auth = json!({"type": "jwt", "algorithm": "ES256", field: key, "audience": "dgate", "grants": grants});
            auth.as_object_mut().unwrap().remove(missing);
            let config = json!({"version": 1, "admin": {"auth": auth}});
            let dir = TestDir::new().file("dgate.json", &config.to_string());
            let output = dir.run(&["check", "dgate.json"]);
            assert_eq!(output.code, Some(78), "{output:?}");
            let expected = format!("`{missing}` is missing");
            assert!(output.stderr.contains(&expected), "{output:?}");
        }
    }
}

#[test]
fn serialized_config_hides_secrets() {
    let config = json!({"version": 1, "admin": {"auth": {"type": "key", "keys": [{"name": "a", "key": KEY}]}}});
    let config = dgate_model::config::Config::from_node(&Node::from_json(&config)).unwrap();
    let printed = format!("{config:?}{}", serde_json::to_string(&config).unwrap());
    assert!(
        !printed.contains(KEY) && printed.contains("[redacted]"),
        "{printed}"
    );
}

#[tokio::test]
async fn reload_applies_only_valid_key_without_logging_it() {
    let auth = |key: &str| json!({"admin": {"auth": {"type": "key", "keys": [{"name": "ci", "key": key}]}}});
    let process = Process::start(auth(KEY));
    let admin = process.admin_addr();
    let status = async |key: &str| {
        let headers = [("X-DGate-Key", key)];
        call(admin, "GET", "/api/v1/namespace", &headers, None)
            .await
            .status
    };
    assert_eq!(status(KEY).await, 200);

    process.reload(auth("too-short"));
    process.wait_for_line("the old configuration stays active");
    assert_eq!(status(KEY).await, 200);

    process.reload(auth(OTHER_KEY));
    process.wait_for_line("configuration file reloaded");
    assert_eq!(status(KEY).await, 401);
    assert_eq!(status(OTHER_KEY).await, 200);
    assert!(!process.output().contains("another-key"));
}

#[tokio::test]
async fn reload_keeps_authentication_on_public_addresses() {
    let config = |listen: &str, auth: Value| {
        json!({
            "version": 1,
            "log": {"format": "json"},
            "proxy": {"listen": "127.0.0.1:0"},
            "admin": {"listen": listen, "auth": auth},
        })
        .to_string()
    };
    let key = json!({"type": "key", "keys": [{"name": "ci", "key": KEY}]});
    let dir = TestDir::new().file("dgate.json", &config("0.0.0.0:0", key));
    let process = dir.serve(&[]);
    let admin = SocketAddr::from(([127, 0, 0, 1], process.admin_addr().port()));
    let anonymous_status = async || {
        call(admin, "GET", "/api/v1/namespace", &[], None)
            .await
            .status
    };
    assert_eq!(anonymous_status().await, 401);

    // The new file is valid, but its loopback address applies only after a restart. Removing the
    // authentication now would expose the public listener.
    let without_auth = config("127.0.0.1:0", json!({"type": "none"}));
    process.dir().write("dgate.json", &without_auth);
    process.signal("HUP");
    process.wait_for_line("require authentication");
    assert_eq!(anonymous_status().await, 401);
}
