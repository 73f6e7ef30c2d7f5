//! Tests that a setting with an effect is translated or named, and that the others get no note.

use super::Imported;
use dgate_tests::client::get;
use dgate_tests::process::TestDir;
use serde_json::{Value, json};

/// A site whose route `root` has the service `app`, with `directives` at the `http` level.
fn site(directives: &str) -> Imported {
    Imported::from_text(&format!(
        "{directives} server {{ location / {{ proxy_pass http://app; }} }}"
    ))
}

#[test]
fn names_a_setting_only_if_its_value_differs_from_the_gateway() {
    for (name, differing, same) in [
        ("access_log", "a.log combined if=$a", "a.log"),
        ("chunked_transfer_encoding", "off", "on"),
        ("client_body_timeout", "5s", "1m"),
        ("etag", "off", "on"),
        ("gunzip", "on", "off"),
        ("gzip_static", "always", "on"),
        ("keepalive_timeout", "0", "65"),
        ("limit_conn_status", "429", "503"),
        ("proxy_buffer_size", "1m", "16k"),
        ("proxy_buffering", "on", "off"),
        ("proxy_ignore_client_abort", "on", "off"),
        ("proxy_send_timeout", "5m", "30s"),
        ("underscores_in_headers", "off", "on"),
    ] {
        for (value, is_named) in [(differing, true), (same, false)] {
            let notes = site(&format!("{name} {value};")).notes;
            assert_eq!(
                notes.contains(&format!("`{name}`")),
                is_named,
                "{name} {value}: {notes}"
            );
        }
    }
}

#[test]
fn translates_the_highest_client_limits() {
    let imported = site(
        "keepalive_timeout 650s 640s; send_timeout 90; client_header_timeout 10; http2_max_concurrent_streams 32;",
    );
    assert_eq!(
        imported.config["proxy"]["limits"],
        json!({"idle_timeout": "650s", "header_timeout": "10s", "max_http2_streams": 32, "max_body": "1MiB"})
    );
}

#[test]
fn low_client_limits_of_one_server_do_not_apply_to_the_others() {
    let imported = site(
        "server { listen 81; client_header_timeout 2; http2_max_concurrent_streams 5; return 204; }",
    );
    assert_eq!(
        imported.config["proxy"]["limits"],
        json!({"max_http2_streams": 128, "max_body": "1MiB"})
    );
    for name in ["`client_header_timeout`", "`http2_max_concurrent_streams`"] {
        assert!(imported.notes.contains(name), "{}", imported.notes);
    }
}

#[test]
fn translates_or_names_the_settings_of_a_pool() {
    let pool =
        site("upstream app { server a max_fails=3 max_conns=9; server b; keepalive_timeout 4s; }");
    assert_eq!(
        pool.resource("services", "app")["connections"],
        json!({"idle_timeout": "4s"})
    );
    for name in ["`max_fails`", "`max_conns`"] {
        assert!(pool.notes.contains(name), "{}", pool.notes);
    }
    let single = site("upstream app { server a fail_timeout=0; }");
    assert!(!single.notes.contains("fail_timeout"), "{}", single.notes);
}

#[test]
fn read_timeout_limits_each_attempt_of_a_pool() {
    const POOL: &str = "upstream app { server a; server b; server c; }";
    for (pool, directives, expected) in [
        (POOL, "", json!({"attempt": "1m", "request": "3m"})),
        (
            POOL,
            "proxy_read_timeout 5;",
            json!({"attempt": "5s", "request": "15s", "idle": "5s"}),
        ),
        (
            POOL,
            "proxy_next_upstream_tries 2;",
            json!({"attempt": "1m", "request": "2m"}),
        ),
        (
            POOL,
            "proxy_next_upstream_timeout 10;",
            json!({"attempt": "1m", "request": "70s"}),
        ),
        (POOL, "proxy_next_upstream off;", Value::Null),
        (
            "",
            "proxy_read_timeout 5;",
            json!({"request": "5s", "idle": "5s"}),
        ),
    ] {
        let imported = site(&format!("{pool} {directives}"));
        assert_eq!(imported.route("root")["timeouts"], expected, "{directives}");
    }
}

#[test]
fn resolver_becomes_global_only_if_it_resolves_all_names() {
    const VARIABLE: &str = "location / { set $a orders; proxy_pass http://$a:81; }";
    const FIXED: &str = "location /b { proxy_pass http://billing; }";
    // The resolver, the locations, `proxy.resolvers`, and whether a note names the directive.
    for (resolver, locations, expected, is_named) in [
        (
            "10.0.0.2:8600 [::1] valid=5s",
            [VARIABLE, ""],
            json!(["10.0.0.2:8600", "::1"]),
            false,
        ),
        ("10.0.0.2", [VARIABLE, FIXED], Value::Null, true),
        ("dns.internal", [VARIABLE, ""], Value::Null, true),
        ("10.0.0.2", [FIXED, ""], Value::Null, false),
    ] {
        let locations = locations.concat();
        let imported =
            Imported::from_text(&format!("server {{ resolver {resolver}; {locations} }}"));
        assert_eq!(
            imported.config["proxy"]["resolvers"], expected,
            "{locations}"
        );
        assert_eq!(
            imported.notes.contains("`resolver`"),
            is_named,
            "{locations}"
        );
    }
}

#[test]
fn translates_access_log_with_its_inheritance() {
    let locations = "location / { return 204; } location /a { access_log a.log; return 204; }";
    let in_server = Imported::from_text(&format!("server {{ access_log off; {locations} }}"));
    assert_eq!(in_server.config["log"], Value::Null);
    assert_eq!(in_server.route("root")["access_log"], false);
    assert_eq!(in_server.route("a")["access_log"], Value::Null);

    let in_http = Imported::from_text(&format!("access_log off; server {{ {locations} }}"));
    assert_eq!(in_http.config["log"], json!({"access": false}));
    assert_eq!(in_http.route("root")["access_log"], Value::Null);
    assert_eq!(in_http.route("a")["access_log"], true);
}

#[tokio::test]
async fn types_replace_the_inherited_types() {
    let site = "include mime.types; types { text/x-own own; }
        server { root www;
            location /listed/ { types { text/x-source HTML; } }
            location /both/ { include mime.types; types { text/plain html xhtml; } }
            location /empty/ { types { } default_type application/octet-stream; }
        }";
    let dir = TestDir::new().file("site.conf", site);
    let cases = [
        ("/a.html", "text/html"),
        ("/a.own", "text/x-own"),
        ("/listed/a.Html", "text/x-source"),
        ("/listed/a.svg", "text/plain"),
        ("/both/a.html", "text/plain"),
        ("/both/a.png", "image/png"),
        ("/both/a.xht", "application/octet-stream"),
        ("/empty/a.html", "application/octet-stream"),
    ];
    for (path, _) in cases {
        dir.write(&format!("www{path}"), "<script></script>");
    }
    let gateway = Imported::from_file(&dir, "site.conf").serve(dir);
    for (path, expected) in cases {
        let reply = get(gateway.addr(), path).await;
        assert_eq!(reply.header("content-type"), Some(expected), "{path}");
    }
}

#[test]
fn keeps_the_entries_of_mime_types_that_disarm_pages() {
    let dir = TestDir::new()
        .file(
            "mime.types",
            "types { text/html html; text/plain svg; image/png png; }",
        )
        .file(
            "nginx.conf",
            "http { include mime.types; server { root www; } }",
        );
    let imported = Imported::from_file(&dir, "nginx.conf");
    assert_eq!(
        imported.last_plugin_config("root")["types"],
        json!({"html": "text/html", "png": "image/png", "svg": "text/plain", "*": "application/octet-stream"})
    );
}

#[test]
fn translates_tls_settings_of_grpc() {
    let imported = Imported::from_text(
        "server { location / { grpc_pass grpcs://app; grpc_ssl_verify on; grpc_ssl_name a.test; grpc_ssl_protocols TLSv1.3; } }",
    );
    assert_eq!(
        imported.resource("services", "app")["tls"],
        json!({"server_name": "a.test", "min_version": "1.3"})
    );
}

#[test]
fn kong_limits_each_attempt_and_names_omitted_fields() {
    let kong = "_format_version: '3.0'
services: [{name: app, host: pool, read_timeout: 1500, write_timeout: 9000, routes: [{paths: [/]}]}]
upstreams: [{name: pool, hash_on_cookie_path: /, targets: [{target: a}, {target: b}]}]
plugins: [{name: rate-limiting, config: {minute: 5, fault_tolerant: true, error_message: Wait}}]";
    let imported = Imported::from_file(&TestDir::new().file("kong.yaml", kong), "kong.yaml");
    assert_eq!(
        imported.resource("services", "app")["timeouts"],
        json!({"attempt": "1.5s", "request": "3s", "idle": "1.5s"})
    );
    for (field, is_named) in [
        ("write_timeout", true),
        ("error_message", true),
        ("fault_tolerant", false),
        ("hash_on_cookie_path", false),
    ] {
        assert_eq!(
            imported.notes.contains(field),
            is_named,
            "{}",
            imported.notes
        );
    }
}

#[test]
fn openapi_names_the_settings_of_another_gateway() {
    let document = "openapi: 3.0.3\nservers: [{url: 'http://app'}]
x-kong-service-defaults: {retries: 0}\npaths: {/: {get: {operationId: root}}}";
    let imported = Imported::from_file(&TestDir::new().file("a.yaml", document), "a.yaml");
    assert!(!imported.is_blocked("root"));
    assert!(
        imported.notes.contains("`x-kong-service-defaults`"),
        "{}",
        imported.notes
    );
}
