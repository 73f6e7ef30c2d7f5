//! Tests of `dgate import` for the configuration files and the running gateways of DGate 1 and 2.

use dgate::config::{Format, parse};
use dgate_tests::process::TestDir;
use dgate_tests::upstream::TestUpstream;
use serde_json::{Value, json};

/// Imports a file with `PORT` set. Returns the parsed output and the notes from stderr.
#[track_caller]
fn import_file(name: &str, text: &str, flags: &[&str]) -> (Value, String) {
    let dir = TestDir::new().file(name, text).env("PORT", "1234");
    let output = dir.run(&[&["import", name], flags].concat());
    assert_eq!(output.code, Some(0), "{output:?}");
    (
        parse(&output.stdout, Format::Yaml).unwrap().to_json(),
        output.stderr,
    )
}

/// Imports a file of DGate 1 with these settings. Returns the output and the notes.
#[track_caller]
fn import(settings: &str) -> (Value, String) {
    import_file("old.yaml", &format!("version: v1\n{settings}"), &[])
}

/// Old settings with one namespace, service and route. The arguments are additional YAML fields.
fn legacy_shop_config(service_fields: &str, route_fields: &str) -> String {
    format!(
        "proxy:\n  init_resources:\n    namespaces: [{{name: Shop}}]\n    \
         services: [{{name: Stock, namespace: Shop, urls: ['http://stock.test'], {service_fields}}}]\n    \
         routes: [{{name: Files, namespace: Shop, service: Stock, {route_fields}}}]\n"
    )
}

#[test]
fn translates_fields_to_valid_config() {
    let service = |fields| legacy_shop_config(fields, "paths: [/a]");
    let route = |fields| legacy_shop_config("", fields);
    // The fields close the map of the route `Files`, and open that of a second route.
    let two_routes = |first: &str, second: &str| {
        let fields = format!("{first}}}, {{namespace: Shop, service: Stock, {second}");
        legacy_shop_config("", &fields)
    };
    let module =
        |fields| format!("proxy: {{init_resources: {{modules: [{{name: m, {fields}}}]}}}}");

    // Old settings, and a pointer into the output with its value.
    #[rustfmt::skip]
    let cases = [
        // Variables stay, even if they are set.
        ("proxy: {port: '${PORT:-80}'}".into(), "/proxy/listen", json!("0.0.0.0:${PORT:-80}")),
        ("log_level: ${Level:-info}".into(), "/log/level", json!("${Level:-info}")),
        // Listeners, logging and storage.
        ("proxy: {host: '::1', port: 81}".into(), "/proxy/listen", json!("[::1]:81")),
        ("proxy: {tls: {port: 8443, auto_generate: true}}".into(), "/proxy/tls", json!({"listen": "0.0.0.0:8443", "self_signed": true})),
        ("log_level: FATAL\nlog_json: true".into(), "/log", json!({"level": "error", "format": "json"})),
        ("storage: {type: memory, dir: x}".into(), "/storage", json!("none")),
        // Empty sections are accepted. Without `admin`, there is no Admin API.
        ("proxy:\ntags:".into(), "/admin/listen", json!("none")),
        // Services. A duration without a unit is in nanoseconds.
        (service("requestTimeout: 1500000000, connectTimeout: 0"), "/resources/services/0/timeouts", json!({"request": "1500ms"})),
        (service("retries: '0', retry_timeout_ms: 2000"), "/resources/services/0/retry", json!({"attempts": 0, "backoff": {"base": "2000ms", "max": "2000ms"}})),
        (service("http2Only: true"), "/resources/services/0/protocol", json!("h2c")),
        // Names become lower case, and methods upper case.
        (route("paths: [/a], methods: [get]"), "/resources/routes/0", json!({"namespace": "shop", "name": "files", "service": "stock", "paths": ["/a"], "methods": ["GET"]})),
        // A route that strips different prefixes is split.
        (route("paths: ['/a/*', '/b/c/*'], stripPath: true"), "/resources/routes/1/name", json!("files.part2")),
        // Path patterns. In DGate 1, `/*` matches everything below.
        (route("paths: ['/*', '/y/{}', '/x/{id:[0-9]+}']"), "/resources/routes/0/paths", json!(["/**", "/y/*", "/x/{id:[0-9]+}"])),
        // `:id` and `strip_path` identify a file of DGate 2, where `*` is one segment or nothing.
        (route("paths: ['/a/*', '/b/:id'], strip_path: false"), "/resources/routes/0/paths", json!(["/a/*", "/a/", "/b/{id}"])),
        // A JavaScript template is not a variable.
        (module("payload: 'let a = b => `${b}`;'"), "/resources/modules/0/source", json!("let a = b => `${b}`;")),
        // Wildcards inside a segment, in DGate 1 and then twice in DGate 2.
        (route("paths: ['/st*']"), "/resources/routes/0/paths", json!(["/st/**", "/st{_rest}/**"])),
        (route("paths: ['/:a.json', '/:b.json', '/f/*.png', '/m/**/:e', '/api*', '/v[12]']"), "/resources/routes/0/paths", json!(["/{a}.json", r"~^/f/[^/]*\.png$", "~^/m/.*/(?<e>[^/]+)$", "~^/api[^/]*$", "~^/v[12]$"])),
        (route("paths: ['/a/**', '/f/*.png'], strip_path: true"), "/resources/routes/1/upstream_path", json!("/{_rest}")),
        // Priorities keep the order of routes that match the same requests: -1, then -2.
        (two_routes("paths: ['/a/:x']", "name: b, paths: ['/a/:y']"), "/resources/routes/1/priority", json!(-2)),
        // The second part of a split route skips a name that is taken.
        (two_routes("paths: [/a, /b/c], stripPath: true", "name: files.part2, paths: [/d]"), "/resources/routes/1/name", json!("files.part3")),
        // With file storage, DGate 2 tried the routes in the order of their names.
        (two_routes("paths: ['/a/:x']", "name: A, paths: ['/a/:y']") + "storage: {type: file}", "/resources/routes/0/name", json!("a")),
        // Header values keep their spelling.
        ("proxy: {global_headers: {a: 0, b: true, c: 007, d: 1.10}}".into(), "/proxy/response_headers", json!({"a": "0", "b": "true", "c": "007", "d": "1.10"})),
        // A payload in Base64 is decoded.
        (module("payload: bGV0IGE7"), "/resources/modules/0", json!({"name": "m", "api": "v1", "source": "let a;"})),
    ];
    for (old, pointer, expected) in cases {
        let (imported, notes) = import(&old);
        assert_eq!(
            imported.pointer(pointer).unwrap_or(&Value::Null),
            &expected,
            "{old}"
        );
        assert!(!notes.contains("does not pass"), "{old}: {notes}");
    }
}

#[test]
fn reports_access_settings_first_without_their_secrets() {
    let default_resources = "namespaces: [{name: default}], services: [{name: s, urls: ['http://s.test']}], routes: [{name: r, paths: [/a], service: s}]";

    // `hush` stands for a secret, which must appear in neither the output nor the notes.
    // Old settings, a pointer into the output with its value, and a part of the first note.
    #[rustfmt::skip]
    let cases = [
        // An Admin API without usable authentication becomes local, or is disabled.
        ("admin: {host: 0.0.0.0, port: 9}".into(), "/admin/listen", json!("127.0.0.1:9"), "admin.host"),
        ("admin: {auth_method: jwt, jwt_auth: {secret: hush}}".into(), "/admin", json!({"listen": "none"}), "admin.auth_method"),
        ("admin: {auth_method: basic, basic_auth: {users: []}}".into(), "/admin/listen", json!("none"), "admin.auth_method"),
        // Passwords and commands are not copied.
        ("admin: {basic_auth: {users: [{username: a, password: '${P:-hush}'}]}}".into(), "/admin/auth/users/0/password_hash", json!("${ADMIN_PASSWORD_HASH_1}"), "users[0]"),
        ("admin: {key_auth: {keys: ['$(print-key-of-the-admin)']}}".into(), "/admin/auth/type", json!("key"), "`$(command)`"),
        // Restrictions of the proxy.
        ("proxy: {allow_list: [10.0.0.1], x_forwarded_for_depth: 1}".into(), "/proxy/plugins/0/config/allow", json!(["10.0.0.1"]), "trusted_proxies"),
        ("proxy: {redirect_https: [a.test]}".into(), "/resources", Value::Null, "redirect_https"),
        (format!("proxy: {{allowed_domains: [a.test], init_resources: {{{default_resources}}}}}"), "/resources/routes/0/hosts", json!(["a.test"]), "allowed_domains"),
        // Resources whose meaning differs between versions.
        ("proxy: {init_resources: {collections: [{name: c, visibility: private}]}}".into(), "/resources/collections", json!([{"name": "c"}]), "private"),
        (legacy_shop_config("", "paths: ['/a/*']"), "/resources/routes/0/paths", json!(["/a/**"]), "--from dgate2"),
        // `allowed_domains` also applies outside the default namespace.
        (format!("proxy: {{allowed_domains: [a.test], init_resources: {{{}}}}}", default_resources.replace("default", "shop")), "/resources/routes/0/hosts", json!(["a.test"]), "allowed_domains"),
        // The note names the omitted setting, but not its value.
        ("proxy: {deny_list: [hush]}".into(), "/proxy/deny_list", Value::Null, "proxy.deny_list"),
    ];
    for (old, pointer, expected, note) in cases {
        // The note about access must come first, even though `debug` is earlier in the file.
        let (imported, notes) = import(&format!("debug: true\n{old}"));
        assert_eq!(
            imported.pointer(pointer).unwrap_or(&Value::Null),
            &expected,
            "{old}"
        );
        let first_note = notes.lines().next().unwrap();
        assert!(
            first_note.starts_with("dgate: access: ") && first_note.contains(note),
            "{old}: {notes}"
        );
        assert!(
            !format!("{imported}{notes}").contains("hush"),
            "the output reveals a secret: {imported}{notes}"
        );
    }
}

#[test]
fn reports_unknown_fields_with_original_spelling() {
    let (_, notes) = import(&format!(
        "Colour: 1\n{}    widgets: []",
        legacy_shop_config("maxConns: 1", "paths: [/a]")
    ));
    for field in [
        "Colour",
        "service Shop/Stock: maxConns",
        "proxy.init_resources.widgets",
    ] {
        assert!(
            notes.contains(&format!("{field}: left out: unknown field")),
            "{notes}"
        );
    }
}

#[test]
fn reports_names_that_collide_in_lower_case() {
    let old = "version: v1\nproxy: {init_resources: {namespaces: [{name: Shop}, {name: shop}]}}";
    let output = TestDir::new()
        .file("a.yaml", old)
        .run(&["import", "a.yaml"]);
    assert!(
        // The invalid output is still printed, so that the user can correct it.
        output.code == Some(78) && !output.stdout.is_empty(),
        "{output:?}"
    );
    for part in ["lower case", "does not pass `dgate check`", "\n  line "] {
        assert!(output.stderr.contains(part), "{output:?}");
    }
}

#[test]
fn accepts_every_file_format() {
    let expected = import("proxy: {port: 81}").0;
    for (name, text) in [
        ("old.yml", "\u{feff}proxy:\r\n  port: 81\r\n"),
        (
            "old.json",
            "\u{feff}{\"version\": \"v1\",\r\n\"proxy\": {\"port\": \"81\"}}",
        ),
        (
            "old.toml",
            "\u{feff}version = \"v1\"\r\n[proxy]\r\nport = 81\r\n",
        ),
    ] {
        assert_eq!(import_file(name, text, &[]).0, expected, "{name}");
    }
}

#[test]
fn from_dgate2_keeps_star_to_one_segment() {
    let (imported, _) = import_file(
        "old.yaml",
        &legacy_shop_config("", "paths: ['/a/*']"),
        &["--from", "dgate2"],
    );
    assert_eq!(
        imported["resources"]["routes"][0]["paths"],
        json!(["/a/*", "/a/"])
    );
}

#[test]
fn rejects_unrecognized_input() {
    for text in [
        "",
        "version: 1",
        "items: []",
        "version: v1\nproxy: {init_resources: [1]}",
        "version: v1\nproxy: {init_resources: {routes: [{methods: []}]}}",
    ] {
        let output = TestDir::new()
            .file("a.yaml", text)
            .run(&["import", "a.yaml"]);
        assert_eq!(
            (output.code, &*output.stdout),
            (Some(78), ""),
            "{text}: {output:?}"
        );
    }
}

#[test]
fn suggests_import_for_legacy_config() {
    let dir = TestDir::new()
        .file(
            "config.dgate.yaml",
            "version: v1\ndebug: true\nproxy: {port: 0}\n",
        )
        .env("DGATE_PROXY__LISTEN", "127.0.0.1:0")
        .env("DGATE_ADMIN__LISTEN", "127.0.0.1:0");
    for args in [
        &["check", "config.dgate.yaml"][..],
        &["serve", "-c", "config.dgate.yaml"],
        &["serve"],
    ] {
        let output = dir.run(args);
        assert_eq!(
            (output.code, output.stderr.lines().count()),
            (Some(78), 1),
            "{output:?}"
        );
        assert!(output.stderr.contains("dgate import"), "{output:?}");
    }

    // With stored state, the gateway starts and logs the suggestion.
    dir.write(".dgate/note", "");
    let running = dir.env("DGATE_LOG__FORMAT", "json").serve(&[]);
    running.wait_for_line("dgate import");
}

/// The number of documents in the mock of DGate 1, which is more than one page.
const DOCUMENT_COUNT: usize = 1001;

/// Mocks the Admin API of DGate 1, including two bugs: its document list swaps `limit` and
/// `offset`, and omits the last document of a page.
fn version_1_response(path: &str) -> Value {
    let query_number = |name: &str| -> usize {
        let value = path
            .split(['?', '&'])
            .find_map(|parameter| parameter.strip_prefix(name));
        value.unwrap().parse().unwrap()
    };
    let data = match path
        .trim_start_matches("/api/v1/")
        .split('?')
        .next()
        .unwrap()
    {
        "namespace" => json!([{"name": "shop"}]),
        "secret" => json!([{"namespace": "shop", "name": "token", "data": "**redacted**"}]),
        "collection" => json!([
            {"namespace": "shop", "name": "notes", "visibility": "public", "schema": null, "type": ""},
            {"namespace": "shop", "name": "diary", "visibility": "private"},
        ]),
        "document" => {
            let page = (query_number("limit=")..DOCUMENT_COUNT).take(query_number("offset=") - 1);
            let page = page.map(|id| json!({"namespace": "shop", "collection": "notes", "id": id.to_string(), "data": "${A}"}));
            return json!({"documents": page.collect::<Vec<_>>()});
        }
        _ => Value::Null,
    };
    json!({"status_code": 200, "data": data})
}

/// Imports from a server that responds like DGate 1. Returns the output, the notes and the server.
fn import_running_gateway() -> (Value, String, TestUpstream) {
    let old_gateway = TestUpstream::with(async |request| {
        http::Response::new(version_1_response(request.path()).to_string())
    });
    let output = TestDir::new().run(&["import", &old_gateway.url(), "--auth", "a:b"]);
    assert_eq!(output.code, Some(0), "{output:?}");
    let imported = parse(&output.stdout, Format::Yaml).unwrap().to_json();
    (imported, output.stderr, old_gateway)
}

#[test]
fn imports_every_page_of_documents() {
    let (imported, _, _) = import_running_gateway();
    assert_eq!(
        imported["documents"].as_array().unwrap().len(),
        DOCUMENT_COUNT
    );
}

#[test]
fn escapes_variable_syntax_in_documents() {
    let (imported, _, _) = import_running_gateway();
    assert_eq!(imported["documents"][0]["data"], "$${A}");
}

#[test]
fn omits_redacted_secrets() {
    let (imported, _, _) = import_running_gateway();
    assert_eq!(imported["secrets"], Value::Null);
}

/// `public` would now open the collection to other namespaces.
#[test]
fn drops_public_visibility() {
    let (imported, _, _) = import_running_gateway();
    assert_eq!(
        imported["collections"][0],
        json!({"namespace": "shop", "name": "notes"})
    );
}

#[test]
fn sends_only_authenticated_reads_to_running_gateway() {
    let (_, _, old_gateway) = import_running_gateway();
    // `YTpi` is `a:b` in Base64.
    let requests = old_gateway.requests();
    assert!(
        requests.iter().all(|request| request.method == "GET"
            && request.header("authorization") == Some("Basic YTpi"))
    );
}

#[test]
fn notes_name_unreadable_resources_of_running_gateway() {
    let (_, notes, _) = import_running_gateway();
    for note in ["secret shop/token", "collection shop/diary: its documents"] {
        assert!(notes.contains(note), "{notes}");
    }
}

#[test]
fn hides_credentials_in_gateway_errors() {
    for (status, body, cause) in [
        // The old gateway's response, and a part of the error. `hush` stands for a secret.
        (401, "hush", "status 401"),
        (200, "<html>hush", "resource list"),
        (302, "", "status 302"),
        (500, "hush", "see its log"),
    ] {
        let old_gateway = TestUpstream::with(move |_| async move {
            let response = http::Response::builder()
                .status(status)
                .header("location", "/login");
            response.body(body.to_owned()).unwrap()
        });
        // A URL that contains credentials is rejected before any request is sent.
        for (url, cause) in [
            (old_gateway.url(), cause),
            (
                format!("http://a:hush@{}", old_gateway.addr()),
                "invalid URL",
            ),
        ] {
            let output = TestDir::new().run(&["import", &url, "--auth", "a:hush"]);
            assert!(
                output.code != Some(0) && output.stdout.is_empty(),
                "{output:?}"
            );
            assert!(
                output.stderr.contains(cause) && !output.stderr.contains("hush"),
                "{output:?}"
            );
        }
        assert_eq!(old_gateway.requests().len(), 1, "requests after {status}");
    }
}
