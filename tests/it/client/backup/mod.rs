//! Tests of `export --with-secrets`, restoring a backup with `apply`, exports, and
//! `storage rotate-key`.

mod credentials;
mod identity;
mod large;
mod newer_documents;
mod preserved_state;
mod rollouts;

use super::*;
use dgate_tests::gateway::call;
use dgate_tests::process::PROCESS_TIMEOUT;
use rcgen::{CertificateParams, KeyPair};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// The exit code for a command line that cannot be used.
const EXIT_USAGE: i32 = 2;
/// The exit code for content that fails validation. Other failures exit with 1.
const EXIT_INVALID_INPUT: i32 = 78;

const SECRET: &str = "s3cr3t-of-the-test";
const PASSPHRASE: &str = "correct horse battery";

/// A module that responds with a secret and a document.
const READER: &str = "import { get } from 'dgate/secrets';\nimport { collection } from 'dgate/state';\n\
    export async function requestHandler() {\n  const doc = await collection('links').get('a');\n\
    return Response.json({ secret: await get('token'), document: doc && doc.data });\n}\n";

/// Everything that a backup must contain.
fn full_bundle() -> Value {
    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::new(["shop.test".to_owned()]).unwrap();
    let cert = params.self_signed(&key).unwrap().pem();
    let key = key.serialize_pem();
    json!({
        "namespaces": [{"name": "default"}],
        "domains": [{"name": "shop", "patterns": ["shop.test"], "cert": cert, "key": key}],
        "services": [{"name": "svc", "urls": ["https://127.0.0.1:9"], "tls": {"client_cert": cert, "client_key": key}}],
        "secrets": [{"name": "token", "data": SECRET}],
        "consumers": [{"name": "ann", "credentials": [{"key": "key-of-ann-123456", "expires_at": "2099-01-01T00:00:00Z"}], "groups": ["gold"]}],
        "collections": [{"name": "links"}],
        "documents": [
            // A restore must not expand text that looks like variables.
            {"collection": "links", "id": "a", "data": {"text": "${HOME} $${X} ${secret:token}"}},
            {"collection": "links", "id": "b/c d", "data": 1, "expires_at": "2099-01-01T00:00:00Z"},
        ],
        "modules": [{"name": "reader", "source": READER, "permissions": {"secrets": ["token"]}}],
        "routes": [{"name": "reader", "paths": ["/read"], "modules": ["reader"]}],
    })
}

/// Requests the route of [`READER`].
async fn reader_response(gateway: &Process) -> Value {
    let response = call(gateway.addr(), "GET", "/read", &[], None).await;
    assert_eq!(response.status, 200, "{}", response.text());
    response.json()
}

fn expected_reader_response() -> Value {
    json!({"secret": SECRET, "document": {"text": "${HOME} $${X} ${secret:token}"}})
}

async fn apply(gateway: &Process, bundle: Value) {
    let response = call(
        gateway.admin_addr(),
        "POST",
        "/api/v1/apply",
        &[],
        Some(bundle),
    )
    .await;
    assert_eq!(response.status, 200, "{}", response.text());
}

/// A directory for client commands that has the passphrase in its environment.
fn operator(gateway: &Process) -> TestDir {
    client(gateway).env("DGATE_BACKUP_PASSPHRASE", PASSPHRASE)
}

/// Returns an encrypted backup of the gateway.
fn back_up(gateway: &Process) -> String {
    assert_succeeds(&operator(gateway), &["export", "--with-secrets", "-"])
}

/// Restores a backup over any newer data, and returns the warnings.
fn restore(gateway: &Process, backup: &str) -> String {
    let dir = operator(gateway).file("backup", backup);
    assert_exit_code(dir.run(&["restore", "backup", "--overwrite"]), 0).stderr
}

/// Asserts that the file `backup` is not restored without an option, because `name` is newer.
#[track_caller]
fn assert_restore_is_refused(dir: &TestDir, name: &str) {
    for command in [
        &["restore", "backup"][..],
        &["restore", "backup", "--dry-run"],
        &["apply", "-f", "backup"],
    ] {
        let error = assert_exit_code(dir.run(command), 1).stderr;
        for expected in [name, "--keep-newer", "--overwrite"] {
            assert!(error.contains(expected), "{command:?}: {error}");
        }
    }
}

/// Sends a request to the Admin API that must succeed. `Value::Null` means no body.
async fn admin_ok(gateway: &Process, method: &str, path: &str, body: Value) -> Value {
    let body = Some(body).filter(|body| !body.is_null());
    let response = gateway.call_api(method, path, body).await;
    assert!(response.status < 300, "{path}: {}", response.text());
    serde_json::from_str(&response.text()).unwrap_or_default()
}

/// Runs `diff` or `apply` with the backup in `b.dgate` and the passphrase in `pass`.
#[track_caller]
fn run_with_backup(dir: &TestDir, command: &str) -> String {
    assert_succeeds(
        dir,
        &[command, "-f", "b.dgate", "--passphrase-file", "pass"],
    )
}

/// A gateway with [`full_bundle`], and a directory that has its backup in `b.dgate`.
async fn backed_up_gateway() -> (Process, TestDir) {
    let source = Process::start(json!({}));
    apply(&source, full_bundle()).await;
    let source_dir = operator(&source);
    let message = assert_succeeds(&source_dir, &["export", "--with-secrets", "b.dgate"]);
    assert!(
        message.starts_with("encrypted backup in b.dgate, "),
        "{message}"
    );
    (source, source_dir)
}

fn assert_diff_hides_secret_value(target_dir: &TestDir) {
    let diff = run_with_backup(target_dir, "diff");
    assert!(
        diff.contains("+ secret default/token") && !diff.contains(SECRET),
        "{diff}"
    );
}

fn assert_restored_resources_match(source_dir: &TestDir, target_dir: &TestDir) {
    assert_eq!(
        assert_succeeds(target_dir, &["export", "--with-documents"]),
        assert_succeeds(source_dir, &["export", "--with-documents"])
    );
    let expiry = |dir| json_output(dir, &["credential", "list", "ann"])[0]["expires_at"].clone();
    assert_eq!(expiry(target_dir), expiry(source_dir));
}

/// An export omits sensitive fields, so only this check shows that they were restored too.
fn assert_repeated_restore_changes_nothing(target_dir: &TestDir) {
    let again = run_with_backup(target_dir, "apply");
    assert_eq!(again, "nothing to change, revision 1\n");
}

#[tokio::test]
async fn restores_everything_into_empty_gateway() {
    let (_source, source_dir) = backed_up_gateway().await;
    let path = source_dir.path().join("b.dgate");
    let backup = fs::read_to_string(path).unwrap();

    // Only the first line of the file is the passphrase.
    let target = Process::start(json!({}));
    let target_dir = client(&target)
        .file("b.dgate", &backup)
        .file("pass", &format!("{PASSPHRASE}\nignored line\n"));
    assert_diff_hides_secret_value(&target_dir);
    let applied = run_with_backup(&target_dir, "apply");
    assert!(applied.ends_with("revision 1\n"), "{applied}");
    assert_eq!(reader_response(&target).await, expected_reader_response());
    assert_restored_resources_match(&source_dir, &target_dir);
    assert_repeated_restore_changes_nothing(&target_dir);
}

#[tokio::test]
async fn backup_leaves_only_one_private_encrypted_file() {
    let (_source, source_dir) = backed_up_gateway().await;
    let path = source_dir.path().join("b.dgate");
    let backup = fs::read_to_string(&path).unwrap();
    assert!(backup.starts_with("dgate-backup.v1."), "{backup}");
    assert!(!backup.contains(SECRET) && !backup.contains("links"));
    assert_eq!(
        fs::metadata(path).unwrap().permissions().mode() & 0o777,
        0o600
    );
    assert_eq!(
        fs::read_dir(source_dir.path()).unwrap().count(),
        1,
        "a temporary file was left behind"
    );
}

/// Documents are restored even if the schema of their collection has changed since they were
/// written.
#[tokio::test]
async fn restores_documents_despite_changed_schema() {
    let (source, source_dir) = backed_up_gateway().await;
    let path = source_dir.path().join("b.dgate");
    let schema = json!({"collections": [{"name": "links", "schema": {"type": "string"}}]});
    apply(&source, schema).await;
    assert_succeeds(&source_dir, &["export", "--with-secrets", "b.dgate"]);
    let empty = Process::start(json!({}));
    let empty_dir = client(&empty)
        .file("b.dgate", &fs::read_to_string(path).unwrap())
        .file("pass", PASSPHRASE);
    run_with_backup(&empty_dir, "diff");
    run_with_backup(&empty_dir, "apply");
    assert_eq!(
        assert_succeeds(&empty_dir, &["export", "--with-documents"]),
        assert_succeeds(&source_dir, &["export", "--with-documents"])
    );
}

#[tokio::test]
async fn audits_backup_without_logging_passphrase() {
    let (source, _source_dir) = backed_up_gateway().await;
    let audit_line = source.wait_for_line("/api/v1/backup");
    assert!(
        audit_line.contains("audit") && !source.output().contains(PASSPHRASE),
        "{audit_line}"
    );
}

#[test]
fn failed_export_keeps_previous_backup() {
    let gateway = gateway();
    let test_dir = client(&gateway)
        .file("old", "the previous backup")
        .file("blank", "\n");
    let export = ["export", "--with-secrets", "old"];

    // A missing or empty passphrase is a usage error.
    assert_fails(
        &test_dir,
        &export,
        EXIT_USAGE,
        &["without a terminal", "DGATE_BACKUP_PASSPHRASE"],
    );
    assert_fails(
        &test_dir,
        &[&export[..], &["--passphrase-file", "blank"]].concat(),
        EXIT_USAGE,
        &["is empty"],
    );

    // A short passphrase fails validation.
    test_dir.write("pass", "too short");
    assert_fails(
        &test_dir,
        &[&export[..], &["--passphrase-file", "pass"]].concat(),
        EXIT_INVALID_INPUT,
        &["at least 12 characters"],
    );

    // The passphrase file cannot be read.
    assert_fails(
        &test_dir,
        &[&export[..], &["--passphrase-file", "absent"]].concat(),
        1,
        &["absent"],
    );

    // The passphrase is valid, but the destination cannot be written.
    test_dir.write("pass", PASSPHRASE);
    let missing_dir = [
        "export",
        "--with-secrets",
        "no/such/dir",
        "--passphrase-file",
        "pass",
    ];
    assert_fails(&test_dir, &missing_dir, 1, &["no/such/dir"]);
    assert_eq!(
        fs::read_to_string(test_dir.path().join("old")).unwrap(),
        "the previous backup"
    );
}

#[test]
fn rejects_backup_that_cannot_be_decrypted() {
    let gateway = gateway();
    let test_dir = client(&gateway)
        .file("old", "the previous backup")
        .file("pass", PASSPHRASE);

    // The backup replaces the file `old`, and `-q` suppresses all output.
    let output = assert_succeeds(
        &test_dir,
        &[
            "export",
            "--with-secrets",
            "old",
            "--passphrase-file",
            "pass",
            "-q",
        ],
    );
    assert_eq!(output, "");

    // The complete file is rejected with another passphrase.
    test_dir.write("pass", "battery staple correct");
    assert_fails(
        &test_dir,
        &["apply", "-f", "old", "--passphrase-file", "pass"],
        1,
        &["old: wrong passphrase"],
    );

    // A truncated file is reported as damaged, although the passphrase is still wrong.
    let whole = fs::read_to_string(test_dir.path().join("old")).unwrap();
    // The file is cut near its start, in the middle, and just before its end.
    for length in [60, whole.len() / 2, whole.len() - 5] {
        test_dir.write("cut", &whole[..length]);
        let apply = ["apply", "-f", "cut", "--passphrase-file", "pass"];
        assert_fails(&test_dir, &apply, 1, &["incomplete or damaged"]);
    }
}

#[test]
fn check_rejects_encrypted_backup() {
    let gateway = gateway();
    let test_dir = TestDir::new().file("old", &back_up(&gateway));
    let checked = test_dir.run(&["check", "old"]);
    assert_eq!(checked.code, Some(EXIT_INVALID_INPUT));
    assert!(
        checked.stderr.contains("an encrypted backup"),
        "{checked:?}"
    );
}

#[test]
fn reports_empty_backup_file() {
    let gateway = Process::start(json!({}));
    let dir = client(&gateway).file("gate.backup", "");
    let applied = dir.run(&["apply", "-f", "gate.backup"]);
    assert!(
        applied.stderr.contains("gate.backup is empty"),
        "{applied:?}"
    );
}

#[tokio::test]
async fn watch_only_rejects_backup() {
    let gateway = Process::start(json!({"admin": {"watch_only": true}}));
    let body = json!({"passphrase": PASSPHRASE});
    let admin = gateway.admin_addr();
    let rejected = call(admin, "POST", "/api/v1/backup", &[], Some(body)).await;
    assert_eq!(rejected.status, 403, "{}", rejected.text());
    // A `GET` request does not bypass the read-only mode.
    let read = call(admin, "GET", "/api/v1/backup", &[], None).await;
    assert_ne!(read.status, 200, "{}", read.text());
}

#[tokio::test]
async fn backup_response_is_not_cacheable() {
    let body = json!({"passphrase": PASSPHRASE});
    let gateway = Process::start(json!({}));
    let response = call(
        gateway.admin_addr(),
        "POST",
        "/api/v1/backup",
        &[],
        Some(body),
    )
    .await;
    assert_eq!(response.status, 200);
    assert_eq!(response.header("cache-control"), Some("no-store"));
}

#[tokio::test]
async fn only_restore_accepts_documents_above_max_body() {
    let source = Process::start(json!({"admin": {"max_body": "16MiB"}}));
    // Each document alone exceeds the target's `max_body`.
    let documents: Vec<_> = (0..3)
        .map(|id| json!({"collection": "big", "id": id.to_string(), "data": "x".repeat(900_000)}))
        .collect();
    let bundle = json!({"namespaces": [{"name": "default"}], "collections": [{"name": "big"}], "documents": documents});
    apply(&source, bundle).await;
    let dir = operator(&source);
    assert_succeeds(&dir, &["export", "--with-secrets", "b.dgate"]);
    let backup = fs::read_to_string(dir.path().join("b.dgate")).unwrap();
    let target = Process::start(json!({"admin": {"max_body": "512KiB"}}));
    let target_dir = operator(&target).file("b.dgate", &backup);

    // `apply` enforces the limit.
    let expected = ["more than admin.max_body: 524288", "DGATE_ADMIN__MAX_BODY"];
    let export = assert_succeeds(&dir, &["export", "--with-documents", "-o", "json"]);
    target_dir.write("export.json", &export);
    assert_fails(&target_dir, &["apply", "-f", "export.json"], 1, &expected);

    // `restore` accepts only backups, so a plain export cannot bypass the limit.
    assert_fails(
        &target_dir,
        &["restore", "export.json"],
        1,
        &["is not a backup"],
    );

    // A backup is exempt, because modules can write documents of this size regardless of the limit.
    assert_succeeds(&target_dir, &["restore", "b.dgate"]);
    assert!(assert_succeeds(&target_dir, &["export", "--with-documents", "-o", "json"]) == export);
}

fn assert_export_omits_sensitive_fields(dir: &TestDir, file: &str, text: &str) {
    assert!(!text.contains(SECRET), "{text}");
    let checked = assert_exit_code(dir.run(&["check", file]), 0);
    for warning in ["no `data`", "`cert` without `key`", "`client_cert` without"] {
        assert!(checked.stderr.contains(warning), "{warning}: {checked:?}");
    }
}

#[tokio::test]
async fn export_round_trips_without_sensitive_fields() {
    let gateway = Process::start(json!({}));
    apply(&gateway, full_bundle()).await;
    let dir = client(&gateway);
    for format in ["yaml", "json"] {
        let file = format!("export.{format}");
        let text = assert_succeeds(&dir, &["export", "--with-documents", "-o", format]);
        dir.write(&file, &text);
        let applied = assert_succeeds(&dir, &["apply", "-f", &file]);
        assert_eq!(applied, "nothing to change, revision 1\n");
        assert_export_omits_sensitive_fields(&dir, &file, &text);
    }
}

/// A configuration whose storage is kept after the gateway ends.
fn persistent_config(dir: &Path) -> Value {
    json!({"version": 1, "storage": {"path": dir.join("state")}})
}

fn stop(mut gateway: Process) {
    gateway.signal("TERM");
    assert_eq!(
        gateway.wait(PROCESS_TIMEOUT),
        Some(0),
        "{}",
        gateway.output()
    );
}

fn database_contains(dir: &Path, text: &str) -> bool {
    let bytes = fs::read(dir.join("state/state/db")).unwrap();
    bytes
        .windows(text.len())
        .any(|window| window == text.as_bytes())
}

const ROTATE_KEY: [&str; 2] = ["storage", "rotate-key"];
const FINISH_ROTATION: [&str; 3] = ["storage", "rotate-key", "--finish"];

async fn assert_startup_encrypts_with_new_key(config: &Value, folder: &Path, new_key_id: &str) {
    let gateway = Process::start(config.clone());
    gateway.wait_for_line("sealed with the new key");
    assert_eq!(reader_response(&gateway).await, expected_reader_response());
    // Encrypted values start with `v1.KEY_ID.`.
    assert!(database_contains(folder, &format!("v1.{new_key_id}.")));
    stop(gateway);
}

async fn assert_finish_removes_old_key(test_dir: &TestDir, config: &Value, folder: &Path) {
    assert!(assert_succeeds(test_dir, &FINISH_ROTATION).starts_with("removed one old key from "));
    let keys = fs::read_to_string(folder.join("state/secret.key")).unwrap();
    assert_eq!(
        keys.lines().filter(|line| !line.starts_with('#')).count(),
        1,
        "{keys}"
    );
    let gateway = Process::start(config.clone());
    assert_eq!(reader_response(&gateway).await, expected_reader_response());
    stop(gateway);
}

/// Without a startup, `--finish` encrypts the values with the new key.
async fn assert_rotates_without_startup_in_between(test_dir: &TestDir, config: Value) {
    assert_succeeds(test_dir, &ROTATE_KEY);
    assert_succeeds(test_dir, &FINISH_ROTATION);
    let gateway = Process::start(config);
    assert_eq!(reader_response(&gateway).await, expected_reader_response());
}

#[tokio::test]
async fn rotates_key_across_restart() {
    let dir = tempfile::tempdir().unwrap();
    let config = persistent_config(dir.path());
    let test_dir = TestDir::new().file("dgate.yaml", &config.to_string());

    let gateway = Process::start(config.clone());
    apply(&gateway, full_bundle()).await;

    // While the gateway runs, a new key can be added, but it is not used yet, and the old key
    // stays.
    let message = assert_succeeds(&test_dir, &ROTATE_KEY);
    // The second word of the message is the id of the key.
    let new_key_id = message.split_whitespace().nth(1).unwrap().to_owned();
    assert!(!database_contains(dir.path(), &format!("v1.{new_key_id}.")));
    assert_fails(
        &test_dir,
        &FINISH_ROTATION,
        1,
        &["in use", "no key was removed"],
    );
    assert_eq!(reader_response(&gateway).await, expected_reader_response());
    stop(gateway);

    assert_startup_encrypts_with_new_key(&config, dir.path(), &new_key_id).await;
    assert_finish_removes_old_key(&test_dir, &config, dir.path()).await;
    assert_rotates_without_startup_in_between(&test_dir, config).await;
}

#[test]
fn rotate_key_fails_before_first_startup() {
    let dir = tempfile::tempdir().unwrap();
    let config = persistent_config(dir.path());
    let test_dir = TestDir::new().file("dgate.yaml", &config.to_string());

    assert_fails(&test_dir, &ROTATE_KEY, 1, &["secret.key", "first start"]);
    assert_fails(
        &test_dir,
        &FINISH_ROTATION,
        1,
        &["secret.key", "first start"],
    );
}

#[test]
fn rotate_key_requires_key_file() {
    let without_storage = TestDir::new().file("dgate.yaml", "version: 1\nstorage: none\n");
    assert_fails(&without_storage, &ROTATE_KEY, 1, &["has no `storage`"]);
    let key_from_env = TestDir::new().env("DGATE_SECRET_KEY", "x");
    assert_fails(
        &key_from_env,
        &ROTATE_KEY,
        1,
        &["DGATE_SECRET_KEY", "openssl rand"],
    );
}
