//! Tests of the access audit on the command line: `dgate access`, other commands that show it, and
//! warnings about changes.
//!
//! A warning that a route is exposed contains `opens:ROUTE`, the tag that would suppress it. The
//! exit code is 3 for a finding with `--exit-code`, 4 for an exposure with `--fail-on-open`, and 78
//! for an invalid file.

use super::*;

const SERVICE: &str = "services: [{ name: app, urls: ['http://127.0.0.1:9'] }]\n";
const SITE: &str = "{ name: site, paths: ['/**'], service: app }";
/// A protected route whose subpaths are public when combined with [`SITE`].
const API: &str = "{ name: api, paths: [/api], service: app, plugins: [key-auth] }";
const ADMIN: &str = "{ name: admin, paths: ['/admin/**'], service: app, plugins: [key-auth, { name: acl, config: { allow: [staff] } }] }";
const OPEN_ADMIN: &str = "{ name: admin, paths: ['/admin/**'], service: app }";

/// A bundle whose first route is in line 3.
fn routes_yaml(routes: &[&str]) -> String {
    format!("{SERVICE}routes:\n  - {}\n", routes.join("\n  - "))
}

/// A gateway with these routes, and a client directory that has them in `live.yaml`.
fn gateway_with(routes: &[&str]) -> (Process, TestDir) {
    let gateway = Process::start(json!({}));
    let dir = client(&gateway).file("live.yaml", &routes_yaml(routes));
    if !routes.contains(&API) {
        assert_succeeds(&dir, &["apply", "-f", "live.yaml"]);
        return (gateway, dir);
    }
    // New input cannot create a bypass, but a controller's change can.
    let tree = dgate::config::parse(&routes_yaml(routes), dgate::config::Format::Yaml).unwrap();
    let path = "apply?owner=controller&part=changes";
    let request = gateway.call_api("POST", path, Some(tree.to_json()));
    let reply = tokio::runtime::Runtime::new().unwrap().block_on(request);
    assert_eq!(reply.status, 200, "{}", reply.text());
    (gateway, dir)
}

/// The cells of the line of a table that contains `text`.
#[track_caller]
fn table_row<'a>(table: &'a str, text: &str) -> Vec<&'a str> {
    let line = table.lines().find(|line| line.contains(text)).unwrap();
    let cells = line.split("  ").map(str::trim);
    cells.filter(|cell| !cell.is_empty()).collect()
}

/// Asserts this exit code, and the warning that the route `admin` becomes public.
#[track_caller]
fn assert_warns_of_exposure(dir: &TestDir, args: &[&str], code: i32) {
    let output = assert_exit_code(dir.run(args), code);
    assert!(
        output.stderr.contains("opens:admin"),
        "{args:?}: {output:?}"
    );
}

#[test]
fn table_shows_access_of_each_route() {
    let (_gateway, dir) = gateway_with(&[SITE, API, ADMIN]);
    let output = assert_exit_code(dir.run(&["access"]), 0);
    let login = "login: key-auth, acl (staff)";
    assert_eq!(
        table_row(&output.stdout, "default/admin")[1..],
        ["all", "/admin/**", "all", "service app", login]
    );
    // "around api": the public route `site` serves the subpaths of the protected route `api`.
    assert_eq!(
        table_row(&output.stdout, "default/site")[5],
        "everyone, around api"
    );
    assert!(output.stderr.contains("opens:api"), "{output:?}");
}

#[test]
fn exit_code_reports_bypass() {
    let (_gateway, dir) = gateway_with(&[SITE, API, ADMIN]);
    assert_exit_code(dir.run(&["access", "--exit-code", "-o", "yaml"]), 3);
}

#[test]
fn rejects_unknown_namespace() {
    let (_gateway, dir) = gateway_with(&[SITE, API, ADMIN]);
    let output = dir.run(&["access", "--exit-code", "--namespace", "shop"]);
    assert!(assert_exit_code(output, 1).stderr.contains("`shop`"));
}

#[test]
fn file_has_same_audit_as_gateway() {
    let (_gateway, dir) = gateway_with(&[SITE, API, ADMIN]);
    assert_eq!(
        json_output(&dir, &["access"]),
        json_output(&dir, &["access", "live.yaml"])
    );
}

#[test]
fn route_list_shows_access() {
    let (_gateway, dir) = gateway_with(&[SITE, API]);
    let table = assert_succeeds(&dir, &["list", "routes"]);
    assert!(table_row(&table, "/api").contains(&"login"), "{table}");
    assert!(table_row(&table, "/**").contains(&"everyone, around api"));
}

/// Only the table shows the access of a route. The JSON output has no additional field.
#[test]
fn json_list_matches_get_output() {
    let (_gateway, dir) = gateway_with(&[SITE, API]);
    let listed = json_output(&dir, &["list", "routes"]);
    assert_eq!(listed[0], json_output(&dir, &["get", "route", "api"]));
}

#[test]
fn explain_shows_access() {
    let (_gateway, dir) = gateway_with(&[SITE, API]);
    assert!(assert_succeeds(&dir, &["explain", "/api"]).contains("─ access login\n"));
}

#[test]
fn bypass_fails_status() {
    let (_gateway, dir) = gateway_with(&[SITE, API]);
    let text = assert_exit_code(dir.run(&["status", "--exit-code"]), 3).stdout;
    assert!(
        text.starts_with("1 problem: 1 authentication bypass"),
        "{text}"
    );
}

#[test]
fn finds_bypass_in_bundle_or_config_file() {
    let text = routes_yaml(&[API, SITE]);
    let indented = text.replace('\n', "\n  ");
    let dir = TestDir::new().file("a.yaml", &text).file(
        "config.yaml",
        &format!("version: 1\nresources:\n  {indented}"),
    );
    // The error points to the route `site`.
    for (file, position) in [("a.yaml", "a.yaml:4:"), ("config.yaml", "config.yaml:6:")] {
        let errors = assert_exit_code(dir.run(&["check", file]), 78).stderr;
        assert!(
            errors.starts_with(position) && errors.contains("opens:api"),
            "{errors}"
        );
        assert_exit_code(dir.run(&["access", file, "--exit-code"]), 3);
    }
}

#[test]
fn serve_rejects_a_file_with_a_new_bypass() {
    let resources = routes_yaml(&[API, SITE]).replace('\n', "\n  ");
    let listeners = "proxy: { listen: '127.0.0.1:0' }\nadmin: { listen: '127.0.0.1:0' }";
    let config = format!("version: 1\n{listeners}\nresources:\n  {resources}");
    let dir = TestDir::new().file("config.yaml", &config);
    let output = assert_exit_code(dir.run(&["serve", "-c", "config.yaml"]), 78);
    assert!(output.stderr.contains("opens:api"), "{output:?}");
}

#[test]
fn import_tags_a_bypass_of_the_source() {
    let source = "server { listen 80; location / { proxy_pass http://127.0.0.1:9; }
        location = /api { allow 10.0.0.0/8; deny all; proxy_pass http://127.0.0.1:9; } }";
    let dir = TestDir::new().file("nginx.conf", source);
    let output = assert_exit_code(dir.run(&["import", "nginx.conf"]), 0);
    assert!(output.stderr.contains("has the tag `opens:"), "{output:?}");
    dir.write("imported.yaml", &output.stdout);
    assert_succeeds(&dir, &["check", "imported.yaml"]);
}

#[test]
fn audits_all_files_together() {
    let dir = TestDir::new()
        .file("all/a.yaml", &routes_yaml(&[API]))
        .file("all/b.yaml", &format!("routes: [{SITE}]"))
        .file("fix.yaml", "routes: [{ name: api, paths: ['/api/**'] }]")
        .file(
            "config.yaml",
            "version: 1\nproxy: { plugins: [basic-auth] }",
        );
    for (files, code) in [
        // The route `site` of one file exposes the subpaths of `api` in the other.
        (&["all"][..], 3),
        (&["all/a.yaml", "all/b.yaml"], 3),
        // The overlay extends `api` to its subpaths.
        (&["all", "--overlay", "fix.yaml"], 0),
        // This namespace does not exist.
        (&["all", "--namespace", "shop"], 1),
        // The global plugin protects `site` too.
        (&["config.yaml", "all"], 0),
    ] {
        let output = dir.run(&[&["access", "--exit-code"], files].concat());
        assert_eq!(output.code, Some(code), "{files:?}: {output:?}");
    }
}

#[test]
fn audit_counts_global_plugins_of_config_file() {
    let dir = TestDir::new()
        .file("all/a.yaml", &routes_yaml(&[API]))
        .file("all/b.yaml", &format!("routes: [{SITE}]"))
        .file(
            "config.yaml",
            "version: 1\nproxy: { plugins: [basic-auth] }",
        );

    // The global plugin of the configuration protects every route, including `site` (item 1).
    let items = json_output(&dir, &["access", "config.yaml", "all"]);
    assert_eq!(items[1]["access"], "login");

    // `check` rejects `site` only if it does not know the global plugin.
    let without_config = dir.run(&["check", "all"]).stderr;
    assert!(without_config.contains("b.yaml:1:"), "{without_config}");
    let with_config = dir.run(&["check", "config.yaml", "all"]).stderr;
    assert!(!with_config.contains("opens:"), "{with_config}");
}

#[test]
fn rejects_invalid_files() {
    let dir = TestDir::new()
        .file("a.yaml", &format!("routes: [{SITE}]"))
        .file("one.yaml", "version: 1\nproxy: {}")
        .file("two.yaml", "version: 1\nproxy: {}");
    assert_fails(&dir, &["access", "a.yaml"], 78, &["a.yaml:1:", "`app`"]);
    assert_fails(&dir, &["access", "none.yaml"], 78, &["none.yaml"]);
    let both = ["access", "one.yaml", "two.yaml"];
    assert_fails(&dir, &both, 78, &["one gateway at a time"]);
}

#[test]
fn diff_fails_on_untagged_exposure() {
    let (_gateway, dir) = gateway_with(&[ADMIN]);
    dir.write("a.yaml", &routes_yaml(&[OPEN_ADMIN]));
    assert_warns_of_exposure(&dir, &["diff", "-f", "a.yaml"], 0);
    assert_warns_of_exposure(&dir, &["diff", "-f", "a.yaml", "--exit-code"], 3);

    // `--fail-on-open` takes effect whichever other flags are present.
    let diff = ["diff", "-f", "a.yaml", "--fail-on-open"];
    for flags in [
        &["--exit-code"][..],
        &["-o", "json"],
        &["--prune"],
        &["--owner", "git"],
        &["--hide-variables"],
    ] {
        assert_warns_of_exposure(&dir, &[&diff, flags].concat(), 4);
    }

    // The tag declares that the exposure is intended, so only an ordinary difference remains.
    let intended = OPEN_ADMIN.replace(" }", ", tags: ['opens:admin'] }");
    dir.write("a.yaml", &routes_yaml(&[&intended]));
    assert_succeeds(&dir, &diff);
    assert_exit_code(dir.run(&[&diff[..], &["--exit-code"]].concat()), 3);
}

#[test]
fn reload_diff_fails_on_exposure() {
    let config = |plugins: Value| {
        json!({"version": 1, "resources": {
            "services": [{"name": "app", "urls": ["http://127.0.0.1:9"]}],
            "routes": [{"name": "admin", "paths": ["/**"], "service": "app", "plugins": plugins}],
        }})
    };
    let gateway = Process::start(config(json!(["key-auth"])));
    let dir = client(&gateway).file("next.yaml", &config(json!([])).to_string());
    assert_warns_of_exposure(&dir, &["diff", "-c", "next.yaml", "--fail-on-open"], 4);
}

#[test]
fn every_command_warns_when_removing_auth() {
    let (_gateway, dir) = gateway_with(&[SITE]);
    dir.write("closed.yaml", &routes_yaml(&[SITE, ADMIN]));
    dir.write("open.yaml", &routes_yaml(&[SITE, OPEN_ADMIN]));
    let first_revision = json_output(&dir, &["status"])["revision"].to_string();
    let commands: [&[&str]; 8] = [
        &["undo"],
        &["rollback", &first_revision],
        &["apply", "-f", "open.yaml"],
        &["put", "route", "admin", "paths=/admin/**", "service=app"],
        &["patch", "route", "admin", "plugins:=null"],
        &["delete", "route", "admin"],
        &["plugin", "remove", "route", "admin", "key-auth"],
        &["rollout", "start", "-f", "open.yaml"],
    ];
    for command in commands {
        // Each command starts with a protected route, and makes it public.
        let protected_revision =
            json_output(&dir, &["apply", "-f", "closed.yaml"])["revision"].to_string();
        let mut command = command.to_vec();
        if command == ["undo"] {
            command.push(&protected_revision);
        }
        // With `acl` alone, every request would be rejected.
        if command[0] == "plugin" {
            assert_succeeds(&dir, &["plugin", "remove", "route", "admin", "acl"]);
        }
        assert_warns_of_exposure(&dir, &[&command[..], &["--dry-run"]].concat(), 0);
        assert_warns_of_exposure(&dir, &[&command[..], &["--quiet"]].concat(), 0);
    }
    // The last command has started a rollout, which would block the next one.
    assert_succeeds(&dir, &["rollout", "abort"]);
    assert_warns_of_exposure(&dir, &["apply", "-f", "open.yaml", "--rollout"], 0);
}

#[test]
fn deploy_rejects_a_bypass() {
    let (_gateway, dir) = gateway_with(&[ADMIN]);
    let dir = dir
        .file("wrangler.toml", "name = 'shop'\nmain = 'shop.js'\n")
        .file(
            "shop.js",
            "export default { fetch: () => new Response('') };",
        );
    assert_succeeds(&dir, &["deploy", "--route", "shop.test/cart/*"]);
    // The protected route now runs the module, which the next deployment serves on all paths.
    let protect = ["service:=null", "modules=shop"];
    assert_succeeds(&dir, &[&["patch", "route", "admin"], &protect[..]].concat());
    assert_warns_of_exposure(&dir, &["deploy", "--route", "shop.test", "--dry-run"], 78);
    assert_warns_of_exposure(&dir, &["deploy", "--route", "shop.test"], 78);
}

#[test]
fn restore_warns_when_exposing_route() {
    let (_gateway, dir) = gateway_with(&[OPEN_ADMIN]);
    let dir = dir
        .env("DGATE_BACKUP_PASSPHRASE", "a long enough passphrase")
        .file("closed.yaml", &routes_yaml(&[ADMIN]));
    assert_succeeds(&dir, &["export", "--with-secrets", "backup"]);
    assert_succeeds(&dir, &["apply", "-f", "closed.yaml"]);
    assert_warns_of_exposure(&dir, &["diff", "-f", "backup", "--fail-on-open"], 4);
    assert_warns_of_exposure(&dir, &["apply", "-f", "backup"], 0);
}
