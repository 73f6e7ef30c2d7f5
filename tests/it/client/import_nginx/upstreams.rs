//! Tests of imported upstream selection, forwarded paths, retries and responses.

use super::Imported;
use serde_json::json;

#[test]
fn retries_follow_proxy_next_upstream() {
    let errors = ["connect_failure", "reset", "timeout"];
    let methods = ["GET", "HEAD", "OPTIONS", "PUT", "DELETE", "POST", "PATCH"];
    let cases = [
        ("", json!(null)),
        (
            "proxy_next_upstream off;",
            json!({"attempts": 0, "methods": []}),
        ),
        ("proxy_next_upstream_tries 1;", json!({"attempts": 0})),
        (
            "proxy_next_upstream_tries 2;",
            json!({"attempts": 1, "on": errors}),
        ),
        ("proxy_next_upstream_tries 9;", json!({"on": errors})),
        (
            "proxy_next_upstream timeout http_503;",
            json!({"on": ["timeout", 503]}),
        ),
        (
            "proxy_next_upstream timeout non_idempotent;",
            json!({"on": ["timeout"], "methods": methods}),
        ),
    ];
    for (setting, expected) in cases {
        let imported = Imported::from_text(&format!(
            "upstream app {{ server a; server b; server c; }}
            server {{ location / {{ {setting} proxy_pass http://app; }} }}"
        ));
        let service = imported.resource("services", "app");
        assert_eq!(service["retry"], expected, "{setting}");
    }
}

#[test]
fn a_group_can_take_the_rest_of_the_request_uri() {
    let cases = [
        ("~ ^/api/(.*)$", "~* /api/(.*)", "/$1"),
        ("/api/", "~ ^/api/(.*)$", "/$1"),
        ("/api/", "~* ^/api(/.*)", "$1"),
    ];
    for (location, test, path) in cases {
        let imported = Imported::from_text(&format!(
            "server {{ location {location} {{ if ($request_uri {test}) {{ proxy_pass http://app{path}; }} proxy_pass http://app; }} }}"
        ));
        let text = &imported.text;
        assert!(text.contains("strip_path: true"), "{text}");
        assert!(!text.contains("status: 500"), "{text}");
    }
}

#[test]
fn a_second_parameter_can_choose_an_upstream_but_not_skip_a_refusal() {
    let choice = "if ($arg_a) { set $a 1; } if ($arg_doc) { proxy_pass http://documents; break; }";
    let cases = [
        (format!("{choice} proxy_pass http://app;"), false),
        (format!("{choice} return 403; proxy_pass http://app;"), true),
        (choice.to_owned(), true),
    ];
    for (directives, is_closed) in cases {
        let imported = Imported::from_text(&format!("server {{ location / {{ {directives} }} }}"));
        let text = &imported.text;
        assert_eq!(text.contains("status: 500"), is_closed, "{text}");
        assert!(text.contains("service: documents"), "{text}");
    }
}

#[test]
fn the_client_gets_the_cookies_of_auth_request_only_with_add_header() {
    for (header, passes) in [("", false), ("add_header Set-Cookie $cookies;", true)] {
        let imported = Imported::from_text(&format!(
            "server {{
                location = /auth {{ internal; proxy_pass http://auth; }}
                location / {{
                    auth_request /auth;
                    auth_request_set $cookies $upstream_http_set_cookie;
                    {header}
                    proxy_pass http://app;
                }}
            }}"
        ));
        let text = &imported.text;
        assert_eq!(text.contains("client_headers: []"), !passes, "{text}");
    }
}

#[test]
fn a_test_of_request_uri_admits_no_spelling_that_nginx_keeps_out() {
    let pass = "proxy_pass http://app;";
    let cases = [
        (
            "if ($request_uri ~* ^/api/(.*)) { proxy_pass http://app/$1; }".to_owned(),
            true,
        ),
        (
            format!("if ($request_uri !~ ^/api/open) {{ return 403; }} {pass}"),
            true,
        ),
        (
            format!("if ($request_uri ~ ^/api/admin) {{ return 403; }} {pass}"),
            false,
        ),
        (
            format!("if ($uri !~ ^/api/open) {{ return 403; }} {pass}"),
            false,
        ),
    ];
    for (directives, is_closed) in cases {
        let imported =
            Imported::from_text(&format!("server {{ location /api/ {{ {directives} }} }}"));
        let text = &imported.text;
        assert_eq!(text.contains("status: 500"), is_closed, "{text}");
        assert_eq!(
            imported.notes.contains("other spellings"),
            is_closed,
            "{text}"
        );
    }
}

#[test]
fn proxy_method_replaces_the_method() {
    let site = |method: &str| {
        Imported::from_text(&format!(
            "server {{ location / {{ proxy_method {method}; proxy_pass_request_body off; proxy_pass http://app; }} }}"
        ))
    };
    let imported = site("GET");
    assert_eq!(imported.answer("root"), &json!({"method": "GET"}));
    assert!(site("HEAD").is_closed("root"));
}

#[test]
fn a_cache_key_can_have_headers() {
    let imported = Imported::from_text(
        "server { location / {
            proxy_cache one; proxy_cache_key $scheme$proxy_host$uri$is_args$args$http_accept; proxy_pass http://app;
        } }",
    );
    assert_eq!(
        imported.answer("root"),
        &json!({"vary_headers": ["accept"]})
    );
}

#[test]
fn settings_without_a_counterpart_get_a_note() {
    let settings = [
        "proxy_cache_key a$uri",
        "proxy_cache_methods POST",
        "proxy_pass_request_body off",
    ];
    for setting in settings {
        let site = format!(
            "server {{ location / {{ proxy_cache one; {setting}; proxy_pass http://app; }} }}"
        );
        let notes = Imported::from_text(&site).notes;
        let (name, _) = setting.split_once(' ').unwrap();
        assert!(notes.contains(&format!("`{name}`")), "{notes}");
    }
}
