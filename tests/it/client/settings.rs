//! Tests of server settings in `settings`, `status`, `diff -c`, `reload`, `apply` and `restore`.

use super::*;
use dgate_tests::gateway::call;

// All secrets in this file contain `hush`, so that one search finds any leak.
const ADMIN_KEY: &str = "hush-key-of-the-admin";
const VIEWER_KEY: &str = "hush-key-of-the-viewer";
const TEAM_KEY: &str = "hush-key-of-the-team";
/// The value of the variable `LIMIT`, which is easy to recognize in output.
const LIMIT: &str = "7319";

/// A configuration without storage, in which a global plugin protects one route.
fn config() -> Value {
    json!({
        "version": 1,
        "storage": "none",
        "log": {"format": "json"},
        "admin": {"listen": "127.0.0.1:0"},
        "proxy": {"listen": "127.0.0.1:0", "plugins": ["key-auth"]},
        "resources": {
            "services": [{"name": "svc", "urls": ["http://127.0.0.1:9"]}],
            "routes": [{"name": "all", "paths": ["/**"], "service": "svc", "plugins": ["request-id", "compress"]}],
        },
    })
}

/// Adds Admin API keys for an admin, a viewer, and a team that is limited to one namespace.
fn with_admin_keys(mut config: Value) -> Value {
    config["admin"]["auth"] = json!({"type": "key", "keys": [
        {"name": "admin", "key": ADMIN_KEY},
        {"name": "viewer", "key": VIEWER_KEY, "role": "viewer"},
        {"name": "team", "key": TEAM_KEY, "namespaces": ["shop"]},
    ]});
    config
}

fn start_gateway(dir: TestDir, config: &Value) -> Process {
    dir.file("dgate.yaml", &config.to_string()).serve(&[])
}

/// Replaces the gateway's file without a reload, and returns its path.
fn save_config(gateway: &Process, config: &Value) -> String {
    gateway.dir().write("dgate.yaml", &config.to_string());
    gateway
        .dir()
        .path()
        .join("dgate.yaml")
        .display()
        .to_string()
}

/// The value and the source of one setting.
fn setting(dir: &TestDir, name: &str) -> Value {
    json_output(dir, &["settings", name])["items"][0].take()
}

/// The detail of the notice with this code in `dgate status`, if there is one. Also asserts that
/// the gateway is healthy, because notices must not fail `--exit-code`.
fn notice_detail(dir: &TestDir, code: &str) -> Option<String> {
    let status = json_output(dir, &["status", "--exit-code"]);
    assert_eq!(status["health"], "ok");
    let notices = status["notices"].as_array().unwrap();
    let found = notices.iter().find(|notice| notice["code"] == code)?;
    Some(found["detail"].as_str().unwrap_or_default().to_owned())
}

#[track_caller]
fn assert_mentions(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part}: {text}");
    }
}

fn assert_each_setting_has_value_with_source(dir: &TestDir) {
    for (name, source, value) in [
        ("proxy.expose_module_errors", "file", json!(false)),
        ("proxy.strict_requests", "default", json!(false)),
        ("proxy.via", "environment", json!("edge")),
        ("proxy.limits.max_headers", "environment", json!(50)),
        (
            "proxy.response_headers",
            "environment",
            json!({"x-token": "<hidden>"}),
        ),
    ] {
        let item = setting(dir, name);
        assert_eq!(
            (&item["source"], &item["value"]),
            (&json!(source), &value),
            "{name}"
        );
    }
    assert_eq!(setting(dir, "proxy.limits.max_uri")["source"], "default");
}

fn assert_table_names_sources(dir: &TestDir) {
    assert_mentions(
        &assert_succeeds(dir, &["settings"]),
        &["dgate.yaml", "environment (VIA)", "oidc"],
    );
}

fn assert_listing_hides_secrets(dir: &TestDir) {
    let all_settings = json_output(dir, &["settings"]).to_string();
    assert!(!all_settings.contains("hush"), "{all_settings}");
}

#[test]
fn lists_settings_with_sources_but_without_secrets() {
    let mut config = with_admin_keys(config());
    config["proxy"]["expose_module_errors"] = false.into();
    config["proxy"]["via"] = "${VIA}".into();
    config["proxy"]["response_headers"] = json!({"x-token": "${DGATE_TOKEN}"});
    config["proxy"]["plugins"] = json!([{"name": "oidc", "config": {
        "issuer": "http://127.0.0.1:9", "client_id": "app", "client_secret": "hush-client", "emails": ["*@example.com"],
    }}]);
    let dir = TestDir::new()
        .file("token", "hush-token")
        .env("DGATE_TOKEN_FILE", "token")
        .env("VIA", "edge")
        .env("DGATE_PROXY__LIMITS", r#"{"max_headers": 50}"#);
    let gateway = start_gateway(dir, &config);
    let dir = client(&gateway).env("DGATE_ADMIN_KEY", ADMIN_KEY);
    assert_each_setting_has_value_with_source(&dir);
    assert_table_names_sources(&dir);
    assert_listing_hides_secrets(&dir);
}

#[test]
fn suggests_similar_setting() {
    let gateway = start_gateway(TestDir::new(), &with_admin_keys(config()));
    let dir = client(&gateway).env("DGATE_ADMIN_KEY", ADMIN_KEY);
    assert_fails(&dir, &["settings", "proxy.lisen"], 1, &["`proxy.listen`"]);
}

#[test]
fn listing_requires_admin_role() {
    let gateway = start_gateway(TestDir::new(), &with_admin_keys(config()));
    let dir = client(&gateway).env("DGATE_ADMIN_KEY", ADMIN_KEY);
    assert_fails(&dir, &["settings", "--key", VIEWER_KEY], 1, &["`admin`"]);
}

fn assert_reload_warns_about_public_route(gateway: &Process, dir: &TestDir) {
    let mut public = config();
    public["proxy"]["plugins"] = json!([]);
    save_config(gateway, &public);
    assert_mentions(
        &assert_exit_code(dir.run(&["reload"]), 0).stderr,
        &["default/all"],
    );
}

fn assert_identical_file_causes_no_notice(gateway: &Process, dir: &TestDir) {
    save_config(gateway, &config());
    assert_eq!(notice_detail(dir, "file_changed"), None);
}

fn assert_edit_causes_notice(gateway: &Process, dir: &TestDir, edited: &Value) {
    save_config(gateway, edited);
    assert_mentions(
        &notice_detail(dir, "file_changed").unwrap(),
        &["dgate reload"],
    );
}

fn assert_reload_leaves_only_restart_settings_pending(dir: &TestDir) {
    // Every reload repeats the warning, not only the first one.
    for _ in 0..2 {
        assert_mentions(
            &assert_exit_code(dir.run(&["reload"]), 0).stderr,
            &["storage has changed"],
        );
    }

    // A setting that needs a restart stays pending.
    assert_eq!(notice_detail(dir, "file_changed"), None);
    assert_mentions(
        &notice_detail(dir, "restart_pending").unwrap(),
        &["`storage`"],
    );
    assert_eq!(setting(dir, "proxy.via")["value"], "edge");
    assert_eq!(setting(dir, "storage")["value"], Value::Null);
}

fn assert_invalid_file_changes_nothing(gateway: &Process, dir: &TestDir, mut edited: Value) {
    edited["proxy"]["vai"] = 1.into(); // A misspelled `via`.
    save_config(gateway, &edited);
    assert_fails(dir, &["reload"], 78, &["dgate.yaml:1:", "`vai`"]);
    assert_eq!(setting(dir, "proxy.via")["value"], "edge");
}

fn assert_reverting_edit_clears_restart_notice(gateway: &Process, dir: &TestDir) {
    save_config(gateway, &config());
    assert_succeeds(dir, &["reload"]);
    assert_eq!(notice_detail(dir, "restart_pending"), None);
}

#[test]
fn tracks_config_file_across_reloads() {
    let gateway = start_gateway(TestDir::new(), &config());
    let dir = client(&gateway);
    assert_identical_file_causes_no_notice(&gateway, &dir);
    assert_reload_warns_about_public_route(&gateway, &dir);

    // A reload applies `proxy.via`, but `storage` needs a restart.
    let mut edited = config();
    edited["proxy"]["via"] = "edge".into();
    edited["storage"] = json!({});
    assert_edit_causes_notice(&gateway, &dir, &edited);
    assert_reload_leaves_only_restart_settings_pending(&dir);
    assert_invalid_file_changes_nothing(&gateway, &dir, edited);
    assert_reverting_edit_clears_restart_notice(&gateway, &dir);
}

/// Drift is a difference between the stored resources and the configuration file.
fn assert_patch_causes_drift(dir: &TestDir) {
    let patched = assert_exit_code(
        dir.run(&["patch", "route", "all", r#"plugins:=["compress"]"#]),
        0,
    );
    assert_mentions(&patched.stderr, &["removes from `plugins`: request-id ("]);
    // The gateway has storage, so the change is permanent.
    assert!(!patched.stderr.contains("temporary"), "{patched:?}");
    assert_mentions(
        &notice_detail(dir, "drift").unwrap(),
        &["default/all", "`plugins`"],
    );
}

fn assert_namespace_key_sees_no_drift(gateway: &Process) {
    let team = client(gateway).env("DGATE_ADMIN_KEY", TEAM_KEY);
    assert_eq!(notice_detail(&team, "drift"), None);
}

fn assert_every_report_names_drifted_route(gateway: &Process, dir: &TestDir, file: &str) {
    assert_mentions(
        &gateway.wait_for_line("differ from the configuration file"),
        &["default/all"],
    );
    assert_mentions(
        &assert_succeeds(dir, &["status"]),
        &["notice:", "default/all"],
    );
    assert_mentions(
        &assert_exit_code(dir.run(&["diff", "-c", file]), 0).stderr,
        &["default/all", "`plugins`"],
    );
}

fn assert_deletion_causes_drift(dir: &TestDir) {
    assert_succeeds(dir, &["delete", "route", "all"]);
    assert_mentions(&notice_detail(dir, "drift").unwrap(), &["was deleted"]);
}

/// `apply` writes the file's resources, and reports that it skips the server settings.
fn assert_applying_file_ends_drift(dir: &TestDir, file: &str) {
    let applied = assert_exit_code(dir.run(&["apply", "-f", file]), 0);
    assert_mentions(
        &applied.stderr,
        &["skipped", "proxy.plugins", "admin.auth", "storage"],
    );
    assert_eq!(notice_detail(dir, "drift"), None);
}

#[test]
fn reports_drift_until_file_is_applied() {
    let mut config = with_admin_keys(config());
    config["storage"] = json!({});
    let admin = |gateway: &Process| client(gateway).env("DGATE_ADMIN_KEY", ADMIN_KEY);
    let gateway = start_gateway(TestDir::new(), &config);
    let dir = admin(&gateway);
    assert_eq!(notice_detail(&dir, "drift"), None);

    assert_patch_causes_drift(&dir);
    assert_namespace_key_sees_no_drift(&gateway);

    // The notice survives a restart.
    let gateway = gateway.kill().serve(&[]);
    let dir = admin(&gateway);
    let file = save_config(&gateway, &config);
    assert_every_report_names_drifted_route(&gateway, &dir, &file);
    assert_deletion_causes_drift(&dir);
    assert_applying_file_ends_drift(&dir, &file);
}

fn assert_reports_unused_data_until_it_is_removed(gateway: &Process, dir: &TestDir) {
    assert_mentions(&notice_detail(dir, "storage_unused").unwrap(), &[".dgate"]);
    std::fs::remove_dir_all(gateway.dir().path().join(".dgate")).unwrap();
    assert_eq!(notice_detail(dir, "storage_unused"), None);
}

fn assert_writes_warn_that_they_are_temporary(dir: &TestDir) {
    for (line, warning_count) in [
        ("put consumer ann --dry-run", 0),
        ("put consumer ann", 1),
        ("credential add ann", 1),
        ("list consumers", 0),
        ("put consumer bob --quiet", 0),
        ("delete consumer ann", 1),
    ] {
        let args: Vec<_> = line.split(' ').collect();
        let message = assert_exit_code(dir.run(&args), 0).stderr;
        assert_eq!(
            message.matches("temporary").count(),
            warning_count,
            "{line}: {message}"
        );
    }
}

#[test]
fn warns_about_disabled_storage() {
    let mut stored = config();
    stored["storage"] = json!({});
    let dir_with_stored_data = start_gateway(TestDir::new(), &stored).kill();
    let gateway = start_gateway(dir_with_stored_data, &config());
    let dir = client(&gateway);
    assert_mentions(
        &notice_detail(&dir, "storage_off").unwrap(),
        &["remove `storage: none`"],
    );
    assert_reports_unused_data_until_it_is_removed(&gateway, &dir);
    assert_writes_warn_that_they_are_temporary(&dir);
}

/// Saves `config` and compares it with the running gateway, using the API key `key`. The exit code
/// is 3 for a difference, and 4 for weaker access control.
fn diff_config(
    gateway: &Process,
    dir: &TestDir,
    config: &Value,
    key: &str,
    options: &[&str],
) -> CommandOutput {
    let file = save_config(gateway, config);
    let args = [
        "diff",
        "-c",
        &file,
        "--exit-code",
        "--fail-on-open",
        "--key",
        key,
    ];
    dir.run(&[&args[..], options].concat())
}

fn assert_diff_ignores_overridden_setting(gateway: &Process, dir: &TestDir, config: &Value) {
    assert_exit_code(diff_config(gateway, dir, config, ADMIN_KEY, &[]), 0);
}

fn assert_only_admin_sees_key_change_without_values(
    gateway: &Process,
    dir: &TestDir,
    config: &Value,
) {
    let shown = assert_exit_code(diff_config(gateway, dir, config, ADMIN_KEY, &[]), 3).stdout;
    assert!(
        shown.contains("admin.auth.keys") && !shown.contains("hush"),
        "{shown}"
    );
    assert_exit_code(diff_config(gateway, dir, config, VIEWER_KEY, &[]), 0);
}

fn assert_diff_fails_on_removed_authentication(gateway: &Process, dir: &TestDir, config: &Value) {
    let output = diff_config(gateway, dir, config, ADMIN_KEY, &["--show-variables"]);
    let output = assert_exit_code(output, 4);
    assert_mentions(
        &output.stdout,
        &["proxy.plugins", LIMIT, "node.id (needs a restart)"],
    );
    assert_mentions(&output.stderr, &["default/all"]);
}

fn assert_diff_can_hide_values_of_variables(gateway: &Process, dir: &TestDir, config: &Value) {
    for (key, options) in [
        (VIEWER_KEY, &[][..]),
        (ADMIN_KEY, &[][..]),
        (ADMIN_KEY, &["--hide-variables"][..]),
    ] {
        let shown = assert_exit_code(diff_config(gateway, dir, config, key, options), 4).stdout;
        assert!(
            shown.contains("proxy.plugins") && !shown.contains(LIMIT),
            "{shown}"
        );
    }
}

#[tokio::test]
async fn diff_compares_file_with_running_settings() {
    let mut config = with_admin_keys(config());
    let limit = json!({"name": "rate-limit", "config": {"limit": "${LIMIT}", "window": "1m"}});
    config["proxy"]["plugins"] = json!(["key-auth", limit]);
    let variables = TestDir::new()
        .env("DGATE_PROXY__VIA", "edge")
        .env("LIMIT", LIMIT);
    let gateway = start_gateway(variables, &config);
    let dir = client(&gateway).env("LIMIT", LIMIT);

    // The edits accumulate. `DGATE_PROXY__VIA` overrides the first one.
    config["proxy"]["via"] = "overridden".into();
    assert_diff_ignores_overridden_setting(&gateway, &dir, &config);

    config["admin"]["auth"]["keys"][2]["key"] = "hush-another-key-of-the-team".into();
    assert_only_admin_sees_key_change_without_values(&gateway, &dir, &config);

    config["proxy"]["plugins"] = json!([]);
    config["node"] = json!({"id": 2});
    assert_diff_fails_on_removed_authentication(&gateway, &dir, &config);
    assert_diff_can_hide_values_of_variables(&gateway, &dir, &config);

    // A diff changes nothing, so `key-auth` still protects the route.
    assert_eq!(
        call(gateway.addr(), "GET", "/", &[], None).await.status,
        401
    );
}

#[test]
fn diff_fails_only_on_weaker_access_control() {
    let mut config = with_admin_keys(config());
    config["proxy"]["trusted_proxies"] = json!(["10.0.0.0/16"]);
    config["proxy"]["strict_requests"] = true.into();
    config["admin"]["allow"] = json!(["127.0.0.0/8"]);
    let gateway = start_gateway(TestDir::new(), &config);
    let dir = client(&gateway).env("DGATE_ADMIN_KEY", VIEWER_KEY);

    // Exit code 4 means that the change weakens access control.
    for (section, name, value, code) in [
        ("proxy", "trusted_proxies", json!(["10.0.0.0/8"]), 4),
        (
            "proxy",
            "trusted_proxies",
            json!(["10.0.1.0/24", "10.0.2.1"]),
            0,
        ),
        ("proxy", "proxy_protocol", json!(["10.0.0.1"]), 4),
        ("proxy", "client_ip_headers", json!(["X-Client"]), 4),
        ("proxy", "strict_requests", json!(false), 4),
        ("admin", "auth", json!({"type": "none"}), 4),
        ("admin", "allow", json!([]), 4),
        ("admin", "allow", json!(["127.0.0.1"]), 0),
        ("admin", "watch_only", json!(true), 0),
    ] {
        let mut edited = config.clone();
        edited[section][name] = value;
        let file = save_config(&gateway, &edited);
        let output = assert_exit_code(dir.run(&["diff", "-c", &file, "--fail-on-open"]), code);
        let is_named = output
            .stderr
            .contains(&format!("the change to `{section}.{name}"));
        let is_weaker = code == 4;
        assert_eq!(is_named, is_weaker, "{output:?}");
    }
}

#[tokio::test]
async fn restore_stops_on_missing_global_plugins() {
    let with_passphrase =
        |gateway: &Process| client(gateway).env("DGATE_BACKUP_PASSPHRASE", "a long passphrase");
    let old = start_gateway(TestDir::new(), &config());
    let backup = old.dir().path().join("a.backup").display().to_string();
    assert_succeeds(&with_passphrase(&old), &["backup", &backup]);

    // The new gateway lacks the global authentication plugin.
    let mut config = config();
    config["resources"] = Value::Null;
    config["storage"] = json!({});
    config["proxy"]["plugins"] = json!([]);
    let new = start_gateway(TestDir::new(), &config);
    let dir = with_passphrase(&new);
    let restore = ["restore", &backup];
    assert_fails(&dir, &["apply", "-f", &backup], 1, &["--allow-open"]);
    assert_succeeds(&dir, &["restore", &backup, "--allow-open", "--dry-run"]);
    assert_fails(
        &dir,
        &restore,
        1,
        &["may be public", "name: key-auth", "`dgate reload`"],
    );
    assert_eq!(call(new.addr(), "GET", "/", &[], None).await.status, 404);

    // With the plugin, the restore succeeds.
    config["proxy"]["plugins"] = json!(["key-auth"]);
    save_config(&new, &config);
    assert_succeeds(&dir, &["reload"]);
    let message = assert_exit_code(dir.run(&restore), 0).stderr;
    assert!(!message.contains("settings"), "{message}");
    assert_eq!(call(new.addr(), "GET", "/", &[], None).await.status, 401);
}

#[test]
fn restore_reports_different_settings_without_secrets() {
    let mut old_config = with_admin_keys(config());
    old_config["proxy"]["plugins"] = json!(["key-auth", "request-id"]);
    let old = start_gateway(TestDir::new(), &old_config);
    let mut new_config = config();
    new_config["proxy"]["plugins"] = json!(["request-id", "key-auth"]);
    let new = start_gateway(TestDir::new(), &new_config);
    let dir = client(&old).env("DGATE_BACKUP_PASSPHRASE", "a long passphrase");
    assert_succeeds(&dir, &["backup", "a.backup", "--key", ADMIN_KEY]);
    let target = format!("http://{}", new.admin_addr());
    let message = assert_exit_code(dir.run(&["restore", "a.backup", "--admin", &target]), 0).stderr;

    // The message suggests a snippet of settings, in which variables replace the three admin keys.
    let (_, snippet) = message.split_once("put these in").unwrap();
    assert_mentions(&message, &["reordered", "${SECRET_3}"]);
    assert!(!snippet.contains("version:"), "{message}");
    assert!(
        !snippet.contains("<hidden>") && !message.contains("hush"),
        "{message}"
    );
}

#[test]
fn configuration_file_needs_its_protecting_global_plugins() {
    let allow = |network: &str| json!({"name": "ip-restriction", "config": {"allow": [network]}});
    let mut running = with_admin_keys(config());
    running["proxy"]["plugins"] = json!([allow("10.0.0.0/8")]);
    let gateway = start_gateway(TestDir::new(), &running);
    let dir = client(&gateway);
    let run = |plugins: Value, command: &str, key: &str| {
        let mut file = config();
        file["proxy"]["plugins"] = plugins;
        file["resources"]["routes"][0]["tags"] = json!(["edited"]);
        dir.write("other.yaml", &file.to_string());
        let args: Vec<_> = command
            .split(' ')
            .chain(["-f", "other.yaml", "--key", key])
            .collect();
        dir.run(&args)
    };
    for plugins in [json!(["key-auth"]), json!([allow("10.1.0.0/16")])] {
        for (command, code) in [
            ("apply", 1),
            ("rollout start", 1),
            ("diff --fail-on-open", 4),
        ] {
            let output = assert_exit_code(run(plugins.clone(), command, ADMIN_KEY), code);
            assert_mentions(&output.stderr, &["may become public"]);
        }
    }
    assert_exit_code(
        run(json!(["key-auth"]), "diff --fail-on-open", VIEWER_KEY),
        4,
    );

    // `compress` protects nothing.
    let present = json!(["compress", allow("10.0.0.0/8")]);
    assert_exit_code(run(present.clone(), "diff --fail-on-open", VIEWER_KEY), 0);
    assert_exit_code(run(present, "apply", ADMIN_KEY), 0);
}

#[test]
fn diff_of_backup_hides_values_whose_schema_was_removed() {
    let with_passphrase =
        |gateway: &Process| client(gateway).env("DGATE_BACKUP_PASSPHRASE", "a long passphrase");
    let mut config = config();
    config["resources"] = Value::Null;
    config["storage"] = json!({});
    let old = start_gateway(TestDir::new(), &config);
    let dir = with_passphrase(&old);
    for schema in [
        "export const configSchema = { properties: { token: { writeOnly: true }, note: {} } };",
        "",
    ] {
        let source = format!("{schema}export const requestHandler = () => new Response('');");
        let entry = json!({"name": "module/m", "config": {"token": "hush", "note": "visible"}});
        let bundle = json!({
            "modules": [{"name": "m", "source": source}],
            "routes": [{"name": "r", "paths": ["/r"], "plugins": [entry]}],
            "collections": [{"name": "c"}],
            "documents": [{"collection": "c", "id": "a", "data": "x".repeat(20_000)}, {"collection": "c", "id": "b", "data": "x".repeat(20_000)}],
        });
        dir.write("bundle.yaml", &bundle.to_string());
        assert_succeeds(&dir, &["apply", "-f", "bundle.yaml"]);
    }
    let backup = dir.path().join("a.backup").display().to_string();
    assert_succeeds(&dir, &["backup", &backup]);

    // With the lower limit, the backup is sent in parts.
    for max_body in ["1MiB", "32KiB"] {
        config["admin"]["max_body"] = max_body.into();
        let new = start_gateway(TestDir::new(), &config);
        let shown = assert_succeeds(&with_passphrase(&new), &["diff", "-f", &backup]);
        assert!(
            shown.contains("visible") && !shown.contains("hush"),
            "{max_body}: {shown}"
        );
    }
}

#[test]
fn plugin_without_access_control_does_not_replace_one_that_a_variable_names() {
    let mut config = config();
    config["proxy"]["plugins"] = json!(["compress"]);
    let gateway = start_gateway(TestDir::new(), &config);
    config["proxy"]["plugins"] = json!(["${AUTH}"]);
    let dir = client(&gateway)
        .env("AUTH", "key-auth")
        .file("other.yaml", &config.to_string());
    assert_fails(
        &dir,
        &["apply", "-f", "other.yaml"],
        1,
        &["may become public"],
    );
}

#[test]
fn folder_needs_the_global_plugins_of_its_settings_file() {
    let gateway = start_gateway(TestDir::new(), &config());
    let dir = client(&gateway).file(
        "site/routes.yaml",
        "routes: [{name: new, paths: [/new], service: svc}]",
    );
    dir.write(
        "site/dgate.yaml",
        "version: 1\nproxy: {plugins: [basic-auth]}",
    );
    assert_fails(&dir, &["apply", "-f", "site"], 1, &["may become public"]);
    dir.write(
        "site/dgate.yaml",
        "version: 1\nproxy: {plugins: [key-auth]}",
    );
    assert_succeeds(&dir, &["apply", "-f", "site"]);
}
