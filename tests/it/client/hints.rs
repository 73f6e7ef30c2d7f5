//! Tests of warnings about likely mistakes or missing settings, and of hints that suggest the next
//! command.

use dgate_tests::fixtures::route_bundle;

use super::*;

/// The exit code for a command line that cannot be used.
const EXIT_USAGE: i32 = 2;
/// The exit code for content that fails validation. Other failures exit with 1.
const EXIT_INVALID_INPUT: i32 = 78;

/// Runs a command that must succeed. Returns its stderr.
#[track_caller]
fn stderr_of(dir: &TestDir, args: &[&str]) -> String {
    assert_exit_code(dir.run(args), 0).stderr
}

/// Runs `dgate check` on a valid file. Returns its stderr.
fn check_warnings(bundle: &Value) -> String {
    let dir = TestDir::new().file("a.json", &bundle.to_string());
    stderr_of(&dir, &["check", "a.json"])
}

fn bundle_with_route_field(field: &str, value: Value) -> Value {
    let mut route = json!({"name": "r", "paths": ["/a"], "plugins": [{"name": "mock"}]});
    route[field] = value;
    route_bundle(route)
}

#[test]
fn suggests_one_tip_per_usage_mistake() {
    let dir = TestDir::new();
    // A mistaken command line, and a part of its tip.
    for (line, tip) in [
        ("run", "`dgate serve`"),
        ("start --config a.yaml", "`dgate serve`"),
        ("validate a.yaml", "`dgate check FILE`"),
        ("serve --domain localhost:0", "--upstream 3000"),
        ("serve --admin 127.0.0.1:0", "DGATE_ADMIN__LISTEN="),
        ("serve --port=0", "DGATE_PROXY__LISTEN="),
        ("serve --domian localhost:0", "'--domain'"),
        ("apply a.yaml", "dgate apply -f a.yaml"),
        ("export -o out.yaml", "`> out.yaml`"),
        ("export -o yml", "'yaml'"),
        ("export -n shop", "--namespace NAME"),
        ("list routes -n shop", "--namespace NAME"),
        ("put service s urls=a.test -n shop", "NAMESPACE/NAME"),
        ("get route r --namespace shop", "NAMESPACE/NAME"),
        ("rollout undo", "dgate undo REVISION"),
        ("rollout cancel", "dgate rollout abort"),
        ("put route c --path /c", "paths=VALUE"),
        ("put route c --service api", "service=VALUE"),
        ("put service s --url a.test", "urls=VALUE"),
        ("put route c --dryrun", "'--dry-run'"),
        (
            "plugin add route b rate-limit --limit 5",
            "FIELD=VALUE, without",
        ),
        ("plugin add b cors", "add route orders cors"),
        ("plugin list", "dgate list plugins"),
        ("plugin enable route b cors", "dgate plugin add"),
        ("logs --tail", "--follow"),
        ("logs --errors", "--status 5xx"),
        ("logs --slow", "--min-latency"),
        ("logs --json", "-o json"),
        ("logs orders", "--route NAME"),
        ("get orders", "dgate get route orders"),
        ("get all", "dgate export"),
        ("list", "dgate list kinds"),
        ("list upstreams", "dgate list services"),
        ("list users", "dgate list consumers"),
        ("list certificates", "dgate certificate list"),
        ("list routes -A", "all namespaces"),
        ("routes", "dgate list routes"),
        ("service add x", "dgate put service NAME"),
        ("create route x", "dgate put"),
        ("edit route x", "dgate patch"),
        ("delete route x --force", "--cascade"),
        ("version", "--version"),
        ("status --watch", "watch dgate status"),
        ("status --url x", "--admin URL"),
        ("serve a.yaml", "dgate serve -c a.yaml"),
        ("serve --debug", "DGATE_LOG__LEVEL"),
        ("check -f a.yaml", "dgate check FILE"),
        ("undo", "dgate revisions"),
        ("drain orders", "dgate get service"),
        ("explain -X POST /b", "dgate explain POST URL"),
        ("export a.yaml", "> FILE"),
        ("module list", "dgate list modules"),
    ] {
        let args: Vec<_> = line.split(' ').collect();
        let message = assert_exit_code(dir.run(&args), EXIT_USAGE).stderr;
        assert!(message.contains(tip), "{line}: {message}");
        assert_eq!(message.matches("tip:").count(), 1, "{line}: {message}");
    }
}

#[test]
fn aliases_match_their_commands() {
    let gateway = gateway();
    let dir = client(&gateway);
    let run = |line: &str| assert_succeeds(&dir, &line.split(' ').collect::<Vec<_>>());
    for (alias, command) in [
        ("get routes -o json", "list routes -o json"),
        ("ls routes --format json", "list routes -o json"),
        ("describe route all", "get route all"),
        ("history -o json", "revisions -o json"),
        ("rm route all --dry-run", "delete route all --dry-run"),
    ] {
        assert_eq!(run(alias), run(command), "{alias}");
    }
}

#[test]
fn suggests_module_prefix_for_plugin_name() {
    let gateway = gateway();
    let dir = client(&gateway);
    assert_succeeds(
        &dir,
        &[
            "put",
            "module",
            "tenant",
            "source=export function requestModifier() {}",
        ],
    );
    assert_fails(
        &dir,
        &["plugin", "add", "route", "all", "tenant"],
        1,
        &["`module/tenant`"],
    );
}

#[test]
fn suggests_missing_resource_name() {
    let gateway = gateway();
    let dir = client(&gateway);
    assert_fails(
        &dir,
        &["put", "route", "paths=/c"],
        EXIT_USAGE,
        &["put route NAME paths="],
    );
}

fn bundle_with_path(path: &str) -> Value {
    bundle_with_route_field("paths", json!([path]))
}

fn bundle_with_tls_service(url: &str) -> Value {
    json!({"services": [{"name": "s", "urls": [url], "tls": {"server_name": "a.test"}}]})
}

#[test]
fn warns_about_unlikely_values() {
    let acl = json!([{"name": "acl", "config": {"allow": ["a - b"]}}, {"name": "mock"}]);
    let consumer = json!({"consumers": [{"name": "c", "groups": ["a - b"]}]});
    for (bundle, expected_text) in [
        // `a - b` results from a YAML list item that is indented too far.
        (bundle_with_path("/admin - /billing"), "is one item"),
        (bundle_with_path("/admin /billing"), "is one path"),
        (bundle_with_path("/admin,/billing"), "is one path"),
        (bundle_with_path("/admin "), "the last character"),
        (bundle_with_path("/admin\u{200b}"), "U+200B"),
        (bundle_with_path("/admin\\users"), "did you mean `/`"),
        (bundle_with_path("/users/<id>"), "did you mean `{id}`"),
        (
            bundle_with_route_field("methods", json!(["PSOT"])),
            "did you mean `POST`",
        ),
        (
            bundle_with_route_field("headers", json!({"x": "a "})),
            "white space",
        ),
        (
            bundle_with_route_field("plugins", acl),
            "plugin `acl`: item 1 of `allow` is one item",
        ),
        (consumer, "is one item"),
        (
            bundle_with_tls_service("https://a.test/,https://b.test"),
            "is one endpoint",
        ),
        // The colon before the port is missing.
        (bundle_with_tls_service("https://[::1]8443"), "and port 443"),
    ] {
        let message = check_warnings(&bundle);
        assert!(
            message.contains("warning") && message.contains(expected_text),
            "{bundle}: {message}"
        );
    }
}

#[test]
fn does_not_warn_about_values_that_resemble_mistakes() {
    for bundle in [
        bundle_with_path("/my files/a-b,c"),
        bundle_with_path("/odata/$metadata"),
        bundle_with_route_field("tags", json!(["EU - Sales"])),
        bundle_with_route_field("methods", json!(["PURGE", "PROPFIND", "QUERY"])),
        bundle_with_tls_service("https://a.test"),
    ] {
        let message = check_warnings(&bundle);
        assert!(!message.contains("warning"), "{message}");
    }
}

#[test]
fn warns_when_domain_lacks_https_listener() {
    let put = [
        "put",
        "domain",
        "d",
        "patterns=a.test",
        "redirect_https=true",
    ];
    let message = stderr_of(&client(&gateway()), &put);
    assert!(message.contains("no HTTPS listener"), "{message}");

    // An HTTPS listener avoids the warning, and so does a trusted proxy, which may terminate TLS.
    for proxy in [
        json!({"tls": {"listen": "127.0.0.1:0", "self_signed": true}}),
        json!({"trusted_proxies": ["10.0.0.0/8"]}),
    ] {
        let gateway = Process::start(json!({"proxy": proxy, "storage": {}}));
        assert_eq!(stderr_of(&client(&gateway), &put), "");
    }
}

#[test]
fn check_warns_about_missing_https_listener_only_in_config() {
    let bundle =
        json!({"domains": [{"name": "d", "patterns": ["a.test"], "redirect_https": true}]});
    assert!(
        check_warnings(&json!({"version": 1, "resources": bundle})).contains("no HTTPS listener")
    );
    // A bundle does not say which listeners its gateway has.
    assert!(!check_warnings(&bundle).contains("warning"));
}

#[test]
fn logs_https_listener_with_hint_about_missing_certificate() {
    let gateway = Process::start(json!({"proxy": {"tls": {"listen": "127.0.0.1:0"}}}));
    // The HTTPS listener is logged with its own address, not that of the HTTP listener.
    let line = gateway.wait_for_line(r#""scheme":"https""#);
    assert!(!line.contains(&gateway.addr().to_string()), "{line}");
    gateway.wait_for_line("dgate put domain");
}

#[test]
fn warns_when_config_leaves_default_storage_unused() {
    // The first run creates the default storage, `.dgate`.
    let first_run = Process::start(json!({"storage": {}}));
    assert!(!first_run.output().contains("is not used"));
    let dir = first_run.kill();

    // Both `check` and `serve` warn about a file with `storage: none`.
    let file = "version: 1\nproxy: { listen: '127.0.0.1:0' }\nadmin: { listen: '127.0.0.1:0' }\nlog: { format: json }\n";
    dir.write("dgate.yaml", &format!("{file}storage: none\n"));
    assert!(stderr_of(&dir, &["check", "dgate.yaml"]).contains(".dgate is not used"));
    let gateway = dir.serve(&[]);
    gateway.wait_for_line(".dgate is not used");
    let dir = gateway.kill();

    // A different storage path causes the warning too.
    dir.write("dgate.yaml", &format!("{file}storage: {{ path: other }}\n"));
    dir.serve(&[]).wait_for_line(".dgate is not used");
}

#[test]
fn auth_hints_lead_to_first_consumer_and_credential() {
    let gateway = gateway();
    let dir = client(&gateway);
    assert!(
        assert_succeeds(&dir, &["get", "plugin", "basic-auth"]).contains("dgate credential add")
    );
    let message = stderr_of(&dir, &["plugin", "add", "route", "all", "basic-auth"]);
    assert!(message.contains("`dgate put consumer NAME`"), "{message}");
    let expected = ["`dgate put consumer ann`"];
    assert_fails(&dir, &["credential", "add", "ann"], 1, &expected);

    // The hint disappears when a consumer exists.
    assert_succeeds(&dir, &["put", "consumer", "ann"]);
    let add = ["plugin", "add", "route", "all", "key-auth"];
    let message = stderr_of(&dir, &add);
    assert!(!message.contains("consumer"), "{message}");
}

#[test]
fn suggests_command_to_create_missing_resource() {
    let gateway = gateway();
    let dir = client(&gateway);
    assert_succeeds(&dir, &["put", "namespace", "shop"]);
    let put = ["put", "route", "shop/r", "paths=/a", "modules=m"];
    assert_fails(
        &dir,
        &put,
        EXIT_INVALID_INPUT,
        &["dgate put module shop/m source=@FILE"],
    );
    let add = ["plugin", "add", "route", "all", "mock", "body=${secret:s}"];
    assert_fails(
        &dir,
        &add,
        EXIT_INVALID_INPUT,
        &["dgate put secret s data=@FILE"],
    );
    // The namespace `shop` has no domain. The route is accepted, with a hint.
    let mock = r#"plugins:=[{"name": "mock"}]"#;
    let message = stderr_of(&dir, &["put", "route", "shop/r", "paths=/a", mock]);
    assert!(message.contains("dgate put domain shop/NAME"), "{message}");
}

#[test]
fn cluster_status_suggests_healthcheck_on_single_node() {
    let gateway = gateway();
    let dir = client(&gateway);
    let expected = ["hint: `dgate healthcheck`"];
    assert_fails(&dir, &["cluster", "status"], 1, &expected);
}

/// The only key has the role `viewer`. A backup needs `admin`, and a deletion needs `editor`.
#[test]
fn permission_error_names_required_role_and_gives_hint() {
    let key = "the-key-of-a-viewer-0123456789abcdef";
    let viewer = json!({"name": "guest", "key": key, "role": "viewer", "namespaces": ["shop"]});
    let gateway = Process::start(json!({"admin": {"auth": {"type": "key", "keys": [viewer]}}}));
    let dir = client(&gateway)
        .env("DGATE_ADMIN_KEY", key)
        .env("DGATE_BACKUP_PASSPHRASE", "a long passphrase");
    assert_fails(
        &dir,
        &["backup", "file"],
        1,
        &["the role `admin`", "hint: admin.auth"],
    );
    // The key is limited to the namespace `shop`.
    assert_fails(&dir, &["get", "route", "blog/a"], 1, &["hint: admin.auth"]);
    assert_fails(
        &dir,
        &["delete", "route", "shop/a"],
        1,
        &["`editor`", "hint: nothing was changed"],
    );
}

#[test]
fn suggests_prune_on_restore_conflict() {
    let gateway = gateway();
    let dir = client(&gateway).env("DGATE_BACKUP_PASSPHRASE", "a long passphrase");
    assert_succeeds(&dir, &["backup", "file"]);
    // The new route has the same path as `all` in the backup, so the two conflict.
    assert_succeeds(&dir, &["delete", "route", "all"]);
    assert_succeeds(
        &dir,
        &["put", "route", "renamed", "paths=/**", "service=svc"],
    );
    assert_fails(
        &dir,
        &["restore", "file"],
        EXIT_INVALID_INPUT,
        &["add --prune"],
    );
    assert!(
        assert_succeeds(&dir, &["restore", "file", "--prune"]).contains("- route default/renamed")
    );
}

#[test]
fn suggests_equivalent_for_field_names_of_other_gateways() {
    let mut bundle = bundle_with_route_field("upstream", json!("api"));
    bundle["services"] = json!([{"name": "api", "targets": ["http://127.0.0.1:9"]}]);
    let dir = TestDir::new().file("a.json", &bundle.to_string());
    let message = assert_exit_code(dir.run(&["check", "a.json"]), EXIT_INVALID_INPUT).stderr;
    assert!(
        message.contains("`upstream`, did you mean `service`?"),
        "{message}"
    );
    assert!(
        message.contains("`targets`, did you mean `urls`?"),
        "{message}"
    );
}

#[test]
fn chooses_hint_by_error_kind() {
    let gateway = gateway();
    let dir = client(&gateway);
    for (line, hint) in [
        // Nothing handles the requests of this route.
        ("put route r paths=/r", "`service=NAME`"),
        // `timeouts` is a map, not a duration.
        ("patch service svc timeouts=5s", "`map.field=value`"),
        // The module, the service and the namespace that these commands name do not exist.
        (
            "patch route all modules=auth",
            "`dgate put module auth source=@FILE`",
        ),
        ("patch route all service=api", "`dgate put service"),
        ("put consumer shop/ann", "`dgate put namespace"),
    ] {
        let args: Vec<_> = line.split(' ').collect();
        assert_fails(&dir, &args, EXIT_INVALID_INPUT, &[hint]);
    }
}

#[test]
fn hints_at_json_assignment_syntax() {
    let dir = TestDir::new();
    for (field, hint) in [
        (r#"plugins=[{"name": "mock", "config": {}}]"#, "`plugins:=`"),
        (r#"timeouts={"request": "1s"}"#, "`timeouts:=`"),
    ] {
        assert_fails(&dir, &["put", "route", "a", field], EXIT_USAGE, &[hint]);
    }
}
