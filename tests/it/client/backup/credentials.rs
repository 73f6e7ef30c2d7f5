//! Tests of credentials in a restore. Passwords keep working, and a backup or an old bundle never
//! reactivates a credential silently.
//!
//! `dgate apply` accepts both kinds of file, but treats them differently:
//!
//! - A *backup* is the encrypted copy of an earlier state, from [`back_up`]. Credentials that were
//!   revoked since then are left out, and other newer changes need an option.
//! - A *bundle* is a plain file that declares the wanted state, such as [`credentials_bundle`]. It
//!   needs no option, and revoked credentials are left out too.

use super::*;

const CONSUMER: &str = "consumer/default/ann";
const CREDENTIALS: &str = "consumer/default/ann/credential";

/// The consumer `ann` with four types of credential, and a route that requires basic
/// authentication.
fn credentials_bundle() -> Value {
    json!({
        "consumers": [{"name": "ann", "credentials": [
            {"key": "the-leaked-key-of-ann"},
            {"basic": {"username": "user", "password": "old"}},
            {"jwt": {"key": "issuer", "secret": "a shared secret of at least 32 bytes"}},
            {"hmac": {"id": "signer", "secret": "another shared secret of 32 bytes"}},
        ]}],
        "routes": [{"name": "r", "paths": ["/"], "plugins": [{"name": "basic-auth"}, {"name": "mock"}]}],
    })
}

async fn credential_ids(gateway: &Process) -> Vec<String> {
    let page = admin_ok(gateway, "GET", CREDENTIALS, Value::Null).await;
    let items = page["items"].as_array().unwrap().iter();
    items
        .map(|item| item["id"].as_str().unwrap().to_owned())
        .collect()
}

/// Deletes all credentials of `ann`, and returns their ids.
async fn revoke_all(gateway: &Process) -> Vec<String> {
    let revoked = credential_ids(gateway).await;
    for id in &revoked {
        admin_ok(
            gateway,
            "DELETE",
            &format!("{CREDENTIALS}/{id}"),
            Value::Null,
        )
        .await;
    }
    revoked
}

/// Asserts that `output` has a line with `outcome` for each credential, and reveals no key.
#[track_caller]
fn assert_reports_credentials(output: &str, ids: &[String], outcome: &str) {
    assert!(!ids.is_empty() && !output.contains("leaked-key"));
    for id in ids {
        let name = format!("credential `{id}`");
        assert!(
            output
                .lines()
                .any(|line| line.contains(&name) && line.contains(outcome)),
            "{id}: {output}"
        );
    }
}

async fn status_with_basic_auth(gateway: &Process, user_password: &str) -> u16 {
    let encoded = data_encoding::BASE64.encode(user_password.as_bytes());
    let authorization = format!("Basic {encoded}");
    let headers = [("authorization", authorization.as_str())];
    call(gateway.addr(), "GET", "/", &headers, None)
        .await
        .status
}

#[tokio::test]
async fn repeated_restore_does_not_hash_password_again() {
    let old = Process::start(json!({}));
    apply(&old, credentials_bundle()).await;
    let new = Process::start(json!({}));

    restore(&new, &back_up(&old));
    restore(&new, &back_up(&new));

    // A backup contains the password's hash. If a restore hashed that again, this would fail.
    assert_eq!(status_with_basic_auth(&new, "user:old").await, 200);
}

#[tokio::test]
async fn backup_does_not_restore_revoked_credentials() {
    let gateway = Process::start(json!({}));
    apply(&gateway, credentials_bundle()).await;
    let dir = operator(&gateway).file("backup", &back_up(&gateway));
    let revoked = revoke_all(&gateway).await;
    for command in ["diff -f backup", "apply -f backup", "restore backup"] {
        let arguments: Vec<_> = command.split(' ').collect();
        let output = assert_exit_code(dir.run(&arguments), 0).stderr;
        assert_reports_credentials(&output, &revoked, "is not restored");
        assert!(credential_ids(&gateway).await.is_empty());
    }

    // Only the new password remains. Its ID is the username.
    let new_password = json!({"basic": {"username": "user", "password": "new"}});
    admin_ok(&gateway, "POST", CREDENTIALS, new_password).await;
    assert_succeeds(&dir, &["restore", "backup", "--overwrite"]);
    assert_eq!(credential_ids(&gateway).await, ["user"]);
    assert_eq!(status_with_basic_auth(&gateway, "user:old").await, 401);
    assert_eq!(status_with_basic_auth(&gateway, "user:new").await, 200);
}

#[tokio::test]
async fn deleted_consumer_returns_only_with_overwrite() {
    // The history keeps one revision, so only the state knows of the withdrawals.
    let gateway = Process::start(json!({"storage": {"path": "data", "history": 1}}));
    apply(&gateway, credentials_bundle()).await;
    let backup = back_up(&gateway);
    let mut ids = credential_ids(&gateway).await;
    ids.retain(|id| id != "signer");
    let signer = format!("{CREDENTIALS}/signer");
    for path in [signer.as_str(), CONSUMER, "route/default/r"] {
        admin_ok(&gateway, "DELETE", path, Value::Null).await;
    }
    apply(&gateway, json!({"consumers": [{"name": "bob"}]})).await;
    let gateway = gateway.kill().serve(&[]);

    let dir = operator(&gateway).file("backup", &backup);
    assert_restore_is_refused(&dir, "default/ann");
    assert_eq!(status_with_basic_auth(&gateway, "user:old").await, 404);

    assert_succeeds(&dir, &["restore", "backup", "--keep-newer"]);
    assert_eq!(status_with_basic_auth(&gateway, "user:old").await, 401);
    assert_eq!(gateway.call_api("GET", CONSUMER, None).await.status, 404);

    // The revoked credential stays revoked, and the newer consumer stays.
    assert_succeeds(&dir, &["restore", "--overwrite", "backup"]);
    assert_eq!(status_with_basic_auth(&gateway, "user:old").await, 200);
    assert_eq!(credential_ids(&gateway).await, ids);
    admin_ok(&gateway, "GET", "consumer/default/bob", Value::Null).await;
}

#[tokio::test]
async fn credential_that_was_added_again_no_longer_counts_as_revoked() {
    let gateway = Process::start(json!({}));
    apply(&gateway, credentials_bundle()).await;
    let ids = revoke_all(&gateway).await;
    let consumer = credentials_bundle()["consumers"][0].take();
    admin_ok(&gateway, "PUT", CONSUMER, consumer).await;
    let backup = back_up(&gateway);
    admin_ok(&gateway, "DELETE", CONSUMER, Value::Null).await;

    restore(&gateway, &backup);
    assert_eq!(credential_ids(&gateway).await, ids);
}

#[tokio::test]
async fn newer_consumer_is_reverted_only_with_overwrite() {
    let password = |text: &str| json!({"basic": {"username": "user", "password": text}});
    let mut expired = password("old");
    expired["expires_at"] = "2020-01-01T00:00:00Z".into();
    for (patch, status) in [
        (json!({"credentials": [password("new")]}), 401),
        (json!({"credentials": [expired]}), 401),
        (json!({"disabled": true}), 403),
    ] {
        let gateway = Process::start(json!({}));
        apply(&gateway, credentials_bundle()).await;
        let dir = operator(&gateway).file("backup", &back_up(&gateway));
        admin_ok(&gateway, "PATCH", CONSUMER, patch).await;

        assert_succeeds(&dir, &["restore", "backup", "--keep-newer", "--prune"]);
        assert_eq!(status_with_basic_auth(&gateway, "user:old").await, status);
        assert_restore_is_refused(&dir, "default/ann");
        assert_succeeds(&dir, &["restore", "backup", "--overwrite"]);
        assert_eq!(status_with_basic_auth(&gateway, "user:old").await, 200);
    }
}

#[tokio::test]
async fn prune_deletes_new_consumer_only_with_overwrite() {
    let gateway = Process::start(json!({}));
    apply(&gateway, credentials_bundle()).await;
    let dir = operator(&gateway).file("backup", &back_up(&gateway));
    let bob = "consumer/default/bob";
    admin_ok(&gateway, "PUT", bob, json!({})).await;
    for (options, code, status) in [
        ("", 0, 200),
        (" --prune", 1, 200),
        (" --prune --keep-newer", 0, 200),
        (" --prune --overwrite", 0, 404),
    ] {
        let command = format!("restore backup{options}");
        let arguments: Vec<_> = command.split(' ').collect();
        assert_exit_code(dir.run(&arguments), code);
        let found = gateway.call_api("GET", bob, None).await.status;
        assert_eq!(found, status, "{command}");
    }
}

#[tokio::test]
async fn rotated_secret_is_replaced_only_with_overwrite() {
    let gateway = Process::start(json!({}));
    apply(&gateway, full_bundle()).await;
    let backup = back_up(&gateway);
    let dir = operator(&gateway).file("backup", &backup);
    let rotated = json!({"data": "rotated"});
    admin_ok(&gateway, "PUT", "secret/default/token", rotated).await;

    assert_restore_is_refused(&dir, "default/token");
    let diff = assert_exit_code(dir.run(&["diff", "-f", "backup"]), 0);
    assert!(diff.stderr.contains("changed after the backup"), "{diff:?}");
    let both = ["restore", "backup", "--keep-newer", "--overwrite"];
    assert_fails(&dir, &both, EXIT_USAGE, &["cannot be combined"]);
    assert_succeeds(&dir, &["restore", "backup", "--keep-newer"]);
    assert_eq!(reader_response(&gateway).await["secret"], "rotated");
    let later_backup = back_up(&gateway);
    assert_succeeds(&dir, &["restore", "backup", "--overwrite"]);
    assert_eq!(reader_response(&gateway).await["secret"], SECRET);

    // Neither the value of a configuration file nor that of an earlier backup is newer.
    let file = json!({"secrets": [{"name": "token", "data": "initial"}]});
    let standby = Process::start(json!({"resources": file}));
    for (backup, expected) in [(&backup, SECRET), (&later_backup, "rotated")] {
        let dir = operator(&standby).file("backup", backup);
        assert_succeeds(&dir, &["restore", "backup"]);
        assert_eq!(reader_response(&standby).await["secret"], expected);
    }
}

#[tokio::test]
async fn bundle_leaves_out_withdrawn_credentials() {
    let gateway = Process::start(json!({}));
    admin_ok(&gateway, "POST", "apply?owner=shop", credentials_bundle()).await;
    let revoked = revoke_all(&gateway).await;

    // An owner's unchanged credentials are not written again.
    let response = admin_ok(&gateway, "POST", "apply?owner=shop", credentials_bundle()).await;
    assert!(!response.to_string().contains("is not added"), "{response}");

    // Nor are they added if the files drop them first.
    apply(
        &gateway,
        json!({"consumers": [{"name": "ann", "credentials": []}]}),
    )
    .await;
    let dir = client(&gateway).file("bundle.json", &credentials_bundle().to_string());
    for command in ["diff", "apply"] {
        let output = assert_exit_code(dir.run(&[command, "-f", "bundle.json"]), 0).stderr;
        assert_reports_credentials(&output, &revoked, "is not added");
    }
    assert!(credential_ids(&gateway).await.is_empty());
}

#[tokio::test]
async fn bundle_recreates_a_deleted_consumer_without_its_credentials() {
    let gateway = Process::start(json!({}));
    apply(&gateway, credentials_bundle()).await;
    admin_ok(&gateway, "DELETE", CONSUMER, Value::Null).await;
    apply(&gateway, credentials_bundle()).await;
    assert!(credential_ids(&gateway).await.is_empty());
    assert_eq!(status_with_basic_auth(&gateway, "user:old").await, 401);
}

#[tokio::test]
async fn a_restored_gateway_remembers_revoked_credentials() {
    let lost = Process::start(json!({}));
    apply(&lost, credentials_bundle()).await;
    let older_backup = back_up(&lost);
    revoke_all(&lost).await;
    admin_ok(&lost, "DELETE", CONSUMER, Value::Null).await;
    let backup = back_up(&lost);

    let new = Process::start(json!({}));
    restore(&new, &backup);
    apply(&new, credentials_bundle()).await;
    assert!(credential_ids(&new).await.is_empty());

    // This gateway keeps its own state key.
    let used = Process::start(json!({}));
    apply(&used, json!({"consumers": [{"name": "bob"}]})).await;
    restore(&used, &backup);
    restore(&used, &older_backup);
    assert!(credential_ids(&used).await.is_empty());
}

#[tokio::test]
async fn a_backup_does_not_withdraw_a_key_that_was_added_again() {
    let gateway = Process::start(json!({}));
    let credentials = json!([{"key": "the-leaked-key-of-ann"}]);
    let files = |name: &str| json!({"consumers": [{"name": name, "credentials": credentials}]});
    apply(&gateway, files("bob")).await;
    let bob = "consumer/default/bob";
    admin_ok(&gateway, "PATCH", bob, json!({"credentials": []})).await;
    let dir = operator(&gateway).file("backup", &back_up(&gateway));
    admin_ok(&gateway, "PATCH", bob, json!({"credentials": credentials})).await;
    assert_succeeds(&dir, &["restore", "backup", "--keep-newer"]);

    admin_ok(&gateway, "POST", "apply?prune=true", files("ann")).await;
    assert_eq!(credential_ids(&gateway).await.len(), 1);
}

#[tokio::test]
async fn deleted_secret_returns_only_with_overwrite() {
    let gateway = Process::start(json!({}));
    let secret = "secret/default/token";
    admin_ok(&gateway, "PUT", secret, json!({"data": "leaked"})).await;
    let dir = operator(&gateway).file("backup", &back_up(&gateway));
    admin_ok(&gateway, "DELETE", secret, Value::Null).await;

    assert_restore_is_refused(&dir, "default/token");
    for (option, status) in [("--keep-newer", 404), ("--overwrite", 200)] {
        assert_succeeds(&dir, &["restore", "backup", option]);
        assert_eq!(gateway.call_api("GET", secret, None).await.status, status);
    }
}
