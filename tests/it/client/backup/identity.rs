//! Tests that a restore preserves a gateway's identity: the owners of its resources, what their
//! files last declared, and the gateway's key. A gateway that is in use (one that already has
//! changes of its own) keeps its key, and warns that it "keeps its own".

use super::*;
use dgate_store::seal::{open_with_passphrase, seal_with_passphrase};
use dgate_tests::upstream::TestUpstream;

const OLD_KEY: &str = "the-first-key-of-ann";
const NEW_KEY: &str = "the-second-key-of-ann";

/// A bundle with a key, a secret and a counter that [`rotate_values`] changes later.
fn shop_files() -> Value {
    let mock = |body: &str| json!({"name": "mock", "config": {"body": body}});
    let routes = [
        json!({"name": "in", "paths": ["/in"], "plugins": [{"name": "key-auth"}, mock("${secret:token}")]}),
        json!({"name": "old", "paths": ["/old"], "plugins": [mock("old")]}),
    ];
    json!({
        "collections": [{"name": "notes"}],
        "documents": [{"collection": "notes", "id": "orders", "data": 0}, {"collection": "notes", "id": "sample", "data": 0}],
        "secrets": [{"name": "token", "data": "first"}],
        "consumers": [{"name": "ann", "credentials": [{"key": OLD_KEY}]}],
        "routes": routes,
    })
}

fn shop_files_without_old_route() -> Value {
    let mut files = shop_files();
    files["routes"].as_array_mut().unwrap().pop();
    files
}

/// Changes the key, the secret and the counter through the Admin API.
async fn rotate_values(gateway: &Process) {
    let ann = json!({"credentials": [{"key": NEW_KEY}]});
    admin_ok(gateway, "PUT", "consumer/default/ann", ann).await;
    admin_ok(
        gateway,
        "PUT",
        "secret/default/token",
        json!({"data": "second"}),
    )
    .await;
    admin_ok(
        gateway,
        "POST",
        "document/default/notes/orders/increment",
        json!({"by": 41}),
    )
    .await;
}

/// Asserts that the gateway has the values of [`rotate_values`].
async fn assert_rotated(gateway: &Process, case: &str) {
    let get_with_key =
        async |key| call(gateway.addr(), "GET", "/in", &[("apikey", key)], None).await;
    assert_eq!(get_with_key(OLD_KEY).await.status, 401, "{case}");
    assert_eq!(get_with_key(NEW_KEY).await.text(), "second", "{case}");
    let counter = admin_ok(gateway, "GET", "document/default/notes/orders", Value::Null).await;
    assert_eq!(counter["data"], 41, "{case}");
}

async fn proxy_status(gateway: &Process, path: &str) -> u16 {
    call(gateway.addr(), "GET", path, &[], None).await.status
}

async fn assert_unchanged_files_change_nothing(gateway: &Process, case: &str) {
    let again = admin_ok(gateway, "POST", "apply?owner=shop", shop_files()).await;
    assert_eq!(again["changes"], json!([]), "{case}");
}

async fn assert_owner_prunes_route_but_keeps_rotated_values(gateway: &Process, case: &str) {
    admin_ok(
        gateway,
        "POST",
        "apply?owner=shop",
        shop_files_without_old_route(),
    )
    .await;
    assert_rotated(gateway, case).await;
    assert_eq!(proxy_status(gateway, "/old").await, 404, "{case}");
}

async fn assert_edited_document_is_applied(gateway: &Process, case: &str) {
    let mut edited = shop_files_without_old_route();
    edited["documents"][0]["data"] = 7.into();
    let changed = admin_ok(gateway, "POST", "apply?owner=shop", edited).await;
    assert_eq!(
        changed["changes"][0]["key"], "default/notes/orders",
        "{case}"
    );
}

/// Adds 20 kB, so that a gateway with a `max_body` of 8 KiB restores in batches.
async fn add_documents_above_batch_size(old: &Process) {
    let filler =
        |id: usize| json!({"collection": "notes", "id": id.to_string(), "data": "x".repeat(1000)});
    apply(
        old,
        json!({"documents": (0..20).map(filler).collect::<Vec<_>>()}),
    )
    .await;
}

fn restore_expecting_warning_only_if_in_use(
    old: &Process,
    in_use: &Process,
    in_batches: &Process,
    backup: &str,
) {
    for (case, gateway, should_warn) in [
        ("in place", old, false),
        ("in use", in_use, true),
        ("in batches", in_batches, false),
    ] {
        let warnings = restore(gateway, backup);
        let warned = warnings.contains("keeps its own");
        assert_eq!(warned, should_warn, "{case}: {warnings}");
    }
}

/// The backup records what the owner's files last declared. Applying those files after a restore
/// therefore changes only what was edited in them, and does not undo [`rotate_values`].
#[tokio::test]
async fn restore_preserves_owner_state() {
    let old = Process::start(json!({}));
    admin_ok(&old, "POST", "apply?owner=shop", shop_files()).await;
    rotate_values(&old).await;
    add_documents_above_batch_size(&old).await;
    let backup = back_up(&old);

    // The backup is restored in place, into a gateway in use, and into a new gateway in batches.
    let in_use = Process::start(json!({}));
    apply(&in_use, json!({"collections": [{"name": "other"}]})).await;
    let in_batches = Process::start(json!({"admin": {"max_body": "8KiB"}}));
    let restored_twice = Process::start(json!({}));
    restore_expecting_warning_only_if_in_use(&old, &in_use, &in_batches, &backup);
    // The state also survives a second backup, taken from the gateway that kept its own key.
    restore(&restored_twice, &back_up(&in_use));

    for (case, gateway) in [
        ("in place", &old),
        ("in use", &in_use),
        ("in batches", &in_batches),
        ("restored twice", &restored_twice),
    ] {
        assert_unchanged_files_change_nothing(gateway, case).await;
        assert_owner_prunes_route_but_keeps_rotated_values(gateway, case).await;
        assert_edited_document_is_applied(gateway, case).await;
    }
}

#[tokio::test]
async fn restore_preserves_config_file_state() {
    let config = |resources: Value| json!({"storage": {"path": "data"}, "resources": resources});
    let mut file = shop_files();
    // In a configuration file, `$${` is a literal `${`, so the plugin still gets the placeholder.
    file["routes"][0]["plugins"][1]["config"]["body"] = "$${secret:token}".into();
    let old = Process::start(config(file.clone()));
    rotate_values(&old).await;
    admin_ok(&old, "DELETE", "route/default/old", Value::Null).await;
    admin_ok(&old, "DELETE", "document/default/notes/sample", Value::Null).await;
    let backup = back_up(&old);

    // The new gateway starts with the same file, with that file and a small `max_body`, or empty.
    let mut in_batches = config(file.clone());
    in_batches["admin"] = json!({"max_body": "1KiB"});
    for (case, first_config) in [
        ("file first", config(file.clone())),
        ("in batches", in_batches),
        ("backup first", config(json!({}))),
    ] {
        let new = Process::start(first_config);
        assert!(
            !restore(&new, &backup).contains("warning: backup"),
            "{case}"
        );
        // An edit of the file takes effect, but does not undo the rotation or the deletions.
        let mut edited = file.clone();
        edited["consumers"][0]["groups"] = json!(["gold"]);
        new.reload(config(edited));
        let new = new.kill().serve(&[]);
        let ann = admin_ok(&new, "GET", "consumer/default/ann", Value::Null).await;
        assert_eq!(ann["groups"], json!(["gold"]), "{case}");
        assert_rotated(&new, case).await;
        assert_eq!(proxy_status(&new, "/old").await, 404, "{case}");
        // Only `orders` remains: the deleted `sample` is not created again.
        let notes = admin_ok(&new, "GET", "document?namespace=default", Value::Null).await;
        assert_eq!(notes["items"].as_array().unwrap().len(), 1, "{case}");
    }
}

#[tokio::test]
async fn counts_gateway_with_documents_as_in_use() {
    let start = || Process::start(json!({"resources": shop_files()}));
    let staging = start();
    admin_ok(&staging, "DELETE", "route/default/old", Value::Null).await;
    let backup = back_up(&staging);

    // One document write is enough, whether it is a new document or an increment.
    for (method, path, body) in [
        ("PUT", "document/default/notes/new", json!({"data": 1})),
        (
            "POST",
            "document/default/notes/orders/increment",
            json!({"by": 1}),
        ),
    ] {
        let production = start();
        admin_ok(&production, method, path, body).await;
        assert!(
            restore(&production, &backup).contains("keeps its own"),
            "{path}"
        );
        // The route that only staging has deleted is still served.
        assert_eq!(proxy_status(&production, "/old").await, 200, "{path}");
    }
}

async fn sticky_cookie_of(gateway: &Process) -> String {
    let reply = call(gateway.addr(), "GET", "/", &[], None).await;
    let line = reply.header("set-cookie").unwrap();
    line.split(';').next().unwrap().to_owned()
}

/// Whether the gateway can verify this sticky cookie. Otherwise, it sets a new one.
async fn accepts_cookie(gateway: &Process, cookie: &str) -> bool {
    let reply = call(gateway.addr(), "GET", "/", &[("cookie", cookie)], None).await;
    reply.header("set-cookie").is_none()
}

/// A sticky cookie is valid only with the key that issued it, so it shows which key a gateway uses.
#[tokio::test]
async fn only_new_gateway_adopts_backup_key() {
    let upstreams = [TestUpstream::echo(), TestUpstream::echo()];
    let urls = upstreams.each_ref().map(TestUpstream::url);
    let sticky = json!({"services": [{"name": "s", "urls": urls, "load_balancer": {"sticky": "at"}}],
        "routes": [{"name": "r", "paths": ["/"], "service": "s"}]});
    let old = Process::start(json!({"resources": sticky}));
    let cookie = sticky_cookie_of(&old).await;
    let backup = back_up(&old);

    // A gateway is new if it is empty or has only the same file. It keeps the key after a restart.
    for resources in [json!({}), sticky.clone()] {
        let new = Process::start(json!({"storage": {"path": "data"}, "resources": resources}));
        restore(&new, &backup);
        assert!(accepts_cookie(&new, &cookie).await);
        assert!(accepts_cookie(&new.kill().serve(&[]), &cookie).await);
    }

    // A gateway that is in use, through the Admin API or a different file, keeps its own key.
    let by_api = Process::start(json!({}));
    apply(&by_api, sticky.clone()).await;
    let mut other_file = sticky;
    other_file["services"][0]["name"] = "other".into();
    other_file["routes"] = json!([{"name": "other", "paths": ["/**"], "service": "other"}]);
    let by_file = Process::start(json!({"resources": other_file}));
    let own_cookie = sticky_cookie_of(&by_api).await;
    for gateway in [&by_api, &by_file] {
        assert!(restore(gateway, &backup).contains("keeps its own"));
        assert!(!accepts_cookie(gateway, &cookie).await);
    }
    assert!(accepts_cookie(&by_api, &own_cookie).await);
}

fn owner_of_old_route(dir: &TestDir) -> Value {
    json_output(dir, &["get", "route", "old"])["owner"].clone()
}

fn assert_editor_restores_resources_without_owners(editor: &TestDir, admin: &TestDir) {
    let restored = assert_exit_code(editor.run(&["apply", "-f", "backup"]), 0);
    assert!(
        restored.stderr.contains("needs the role `admin`"),
        "{restored:?}"
    );
    assert_eq!(owner_of_old_route(admin), Value::Null);
}

fn assert_editor_cannot_back_up(editor: &TestDir) {
    assert_fails(
        editor,
        &["export", "--with-secrets", "copy"],
        1,
        &["role `admin`"],
    );
}

fn assert_does_not_reveal_gateway_key(output: &str, backup: &str) {
    // The decrypted backup contains the key as 64 hexadecimal digits.
    let plain = open_with_passphrase(PASSPHRASE.as_bytes(), backup).unwrap();
    let plain = String::from_utf8_lossy(&plain);
    let key = &plain.split_once(r#""keys":""#).unwrap().1[..64];
    assert!(!output.contains(key));
}

#[tokio::test]
async fn only_admin_can_back_up_or_restore_identity() {
    let old = Process::start(json!({}));
    admin_ok(&old, "POST", "apply?owner=shop", shop_files()).await;
    let backup = back_up(&old);

    let keys = json!([{"name": "ops", "key": "the-key-of-the-admin"}, {"name": "dev", "key": "the-key-of-the-editor", "role": "editor"}]);
    let new = Process::start(json!({"admin": {"auth": {"type": "key", "keys": keys}}}));
    let client_with_key = |key| {
        operator(&new)
            .env("DGATE_ADMIN_KEY", key)
            .file("backup", &backup)
    };
    let editor = client_with_key("the-key-of-the-editor");
    let admin = client_with_key("the-key-of-the-admin");

    assert_editor_restores_resources_without_owners(&editor, &admin);
    assert_editor_cannot_back_up(&editor);

    // An admin restores the owners too.
    let mut output = assert_succeeds(&admin, &["diff", "-f", "backup", "-o", "json"]);
    output += &assert_succeeds(&admin, &["apply", "-f", "backup", "-o", "json"]);
    assert_eq!(owner_of_old_route(&admin), "shop");
    output += &assert_succeeds(&admin, &["export"]);

    assert_does_not_reveal_gateway_key(&(output + &new.output() + &backup), &backup);
}

#[tokio::test]
async fn rejects_invalid_identity_without_echoing_it() {
    let gateway = Process::start(json!({}));
    // A valid key has 64 hexadecimal digits.
    let keys = "ab".repeat(32);
    // The NUL character makes this owner invalid.
    let owner = json!({"route `default/r`": {"pipeline": {"name": "a\0b"}}});
    for (query, identity, expected_text) in [
        ("", json!("none"), "`x-identity` must be valid"),
        // One digit is missing.
        ("", json!({"keys": keys[1..]}), "`x-identity` must be valid"),
        (
            "",
            json!({"keys": keys, "resources": owner}),
            "invalid owner",
        ),
        ("&owner=a", json!({"keys": keys}), "cannot be combined"),
    ] {
        let path = format!("/api/v1/apply?restore=true{query}");
        let body = Some(json!({"x-identity": identity}));
        let response = call(gateway.admin_addr(), "POST", &path, &[], body).await;
        // The random request ID can contain the same digits as the key.
        let mut problem = response.json();
        problem["request_id"] = Value::Null;
        let text = problem.to_string();
        assert!(
            response.status == 400 && text.contains(expected_text) && !text.contains("abab"),
            "{text}"
        );
    }
}

/// The backups of earlier releases are plain bundles that include the temporary records of jobs.
#[tokio::test]
async fn restores_earlier_backup_without_internal_records() {
    let old = Process::start(json!({}));
    admin_ok(&old, "POST", "apply?owner=shop", shop_files()).await;
    let plain = open_with_passphrase(PASSPHRASE.as_bytes(), &back_up(&old)).unwrap();
    let mut bundle: Value = serde_json::from_slice(&plain).unwrap();
    let job_record = json!({"namespace": "plugins.dgate.internal", "collection": "dgate.runs", "id": "a", "data": 0});
    bundle["documents"].as_array_mut().unwrap().push(job_record);
    let backup = seal_with_passphrase(PASSPHRASE.as_bytes(), bundle.to_string().as_bytes());

    let new = Process::start(json!({}));
    restore(&new, &backup);
    let export = ["export", "--with-documents"];
    assert_eq!(
        assert_succeeds(&client(&new), &export),
        assert_succeeds(&client(&old), &export)
    );
    let records = admin_ok(
        &new,
        "GET",
        "document?namespace=plugins.dgate.internal",
        Value::Null,
    )
    .await;
    assert_eq!(records["items"], json!([]));
}

/// Earlier releases parse the plain text with `serde_json`, and reject all members that are not
/// lists of resources. The identity is therefore the first of two members named `documents`, which
/// the second one replaces in that parser.
#[tokio::test]
async fn backup_format_is_compatible_with_earlier_releases() {
    let old = Process::start(json!({}));
    admin_ok(&old, "POST", "apply?owner=shop", shop_files()).await;
    let plain = open_with_passphrase(PASSPHRASE.as_bytes(), &back_up(&old)).unwrap();
    let bundle: Value = serde_json::from_slice(&plain).unwrap();
    assert!(bundle.as_object().unwrap().values().all(Value::is_array));
    // The owner `shop` is recorded only in the identity, which those releases do not see.
    assert!(!bundle.to_string().contains("owner"));
}

#[tokio::test]
async fn counts_restored_gateway_as_in_use() {
    let first = back_up(&Process::start(json!({"resources": shop_files()})));
    let second = back_up(&Process::start(json!({"resources": shop_files()})));
    let new = Process::start(json!({}));
    restore(&new, &first);
    assert!(restore(&new, &second).contains("keeps its own"));
}
