//! Tests of placeholders, such as `{client.ip}`, in the settings of plugins and in
//! `proxy.response_headers`: their values, escaping, errors and warnings.

use super::RouteTable;
use super::hosts::{assert_route_rejected, send_http2, try_apply_routes};
use dgate_tests::client::{Reply, send_to_url};
use dgate_tests::gateway::{TestGateway, proxy_to};
use dgate_tests::upstream::TestUpstream;
use serde_json::{Value, json};

/// A plugin entry with `placeholders: true`.
fn with_placeholders(name: &str, mut config: Value) -> Value {
    config["placeholders"] = true.into();
    json!({"name": name, "config": config})
}

/// Sends a request to a route with these plugins.
async fn send_with_plugins(
    table: &RouteTable,
    plugins: Value,
    request: &str,
    headers: &str,
) -> Reply {
    let route = json!({"paths": ["/users/{name}", "/files/{*path}", "/**"], "plugins": plugins});
    table.set(&json!({"r": route})).await;
    send_to_url(table.gateway.addr(), request, headers).await
}

#[tokio::test]
async fn expands_request_values() {
    let table = RouteTable::new();
    let request = "PUT Shop.test:8080/users/ann%20b?tag=a%26b+c&tag=2";
    let headers =
        "X-Team: red\r\nX-Team: blue\r\nCookie: ab=1; b=x==; b=3\r\nX-Request-Id: id-7\r\n";
    for (text, expected) in [
        (
            "{client.ip} {request.method} {request.id}",
            "127.0.0.1 PUT id-7",
        ),
        (
            "{request.scheme} {request.host} {request.port}",
            "http shop.test 8080",
        ),
        (
            "{request.path} {request.query}",
            "/users/ann%20b tag=a%26b+c&tag=2",
        ),
        ("{request.uri}", "/users/ann%20b?tag=a%26b+c&tag=2"),
        // Of repeated headers, query parameters and cookies, the first one counts.
        ("{request.header.X-Team} {request.header.x-team}", "red red"),
        ("{request.query.tag} {request.cookie.b}", "a&b c x=="),
        ("{params.name}, {name}", "ann b, ann b"),
        // Missing values are empty.
        (
            "<{request.header.x}{request.query.x}{request.cookie.a}{path}>",
            "<>",
        ),
        ("<{consumer.name}{client.country}{client.asn}>", "<>"),
        // Double braces escape a placeholder, and other braces stay as they are.
        ("{{client.ip}} {{name}}", "{client.ip} {name}"),
        (
            "{} { name } {other} {other.word} {",
            "{} { name } {other} {other.word} {",
        ),
        (
            r#"{"a":{"ip":"{client.ip}"}}"#,
            r#"{"a":{"ip":"127.0.0.1"}}"#,
        ),
        (r#"{"port":{request.port}}"#, r#"{"port":8080}"#),
    ] {
        let mock = with_placeholders("mock", json!({"body": text, "headers": {"X-Text": text}}));
        let response = send_with_plugins(&table, json!([mock]), request, headers).await;
        assert_eq!(
            (&*response.text(), response.header("x-text")),
            (expected, Some(expected)),
            "{text}"
        );
    }
}

/// A gateway that trusts these proxies, and reports the scheme, host and port in `X-Url`. The tests
/// connect from 127.0.0.1.
fn start_reporting_url(upstream: &TestUpstream, trusted_proxies: &str) -> TestGateway {
    let headers = json!({"X-Url": "{request.scheme}://{request.host}:{request.port}"});
    let proxy = json!({"trusted_proxies": [trusted_proxies], "placeholders": true, "response_headers": headers});
    TestGateway::configured(proxy_to(upstream.url()), json!({"proxy": proxy}))
}

#[tokio::test]
async fn expands_url_from_forwarding_headers_of_trusted_proxy_only() {
    let upstream = TestUpstream::echo();
    let behind_proxy = start_reporting_url(&upstream, "127.0.0.1");
    let direct = start_reporting_url(&upstream, "10.0.0.0/8");
    for (extra_header, origin, port) in [
        ("", "https://any.test", "443"),
        (
            "X-Forwarded-Host: Public.test\r\n",
            "https://public.test",
            "443",
        ),
        ("X-Forwarded-Port: 8443\r\n", "https://any.test", "8443"),
    ] {
        let headers = format!("X-Forwarded-Proto: https\r\n{extra_header}");
        let response = send_to_url(behind_proxy.addr(), "/", &headers).await;
        assert_eq!(
            response.header("x-url").unwrap(),
            format!("{origin}:{port}")
        );
        // The placeholder agrees with the header that the upstream receives.
        let received = upstream.requests().pop().unwrap();
        assert_eq!(received.header("x-forwarded-port"), Some(port));

        let response = send_to_url(direct.addr(), "/", &headers).await;
        assert_eq!(
            response.header("x-url"),
            Some("http://any.test:80"),
            "{headers}"
        );
    }
}

#[tokio::test]
async fn expands_ipv6_host_with_brackets() {
    let upstream = TestUpstream::echo();
    let gateway = start_reporting_url(&upstream, "10.0.0.0/8");
    let response = send_to_url(gateway.addr(), "[::1]:81/", "").await;
    assert_eq!(response.header("x-url"), Some("http://[::1]:81"));
}

#[tokio::test]
async fn finds_cookies_in_all_http2_fields() {
    let table = RouteTable::new();
    let mock = with_placeholders("mock", json!({"headers": {"X-B": "{request.cookie.b}"}}));
    table
        .set(&json!({"r": {"paths": ["/"], "plugins": [mock]}}))
        .await;
    let request = http::Request::get("http://a.test/").header("cookie", "ab=1");
    let response = send_http2(table.gateway.addr(), request.header("cookie", "b=2=")).await;
    assert_eq!(response.headers["x-b"], "2=");
}

#[tokio::test]
async fn expands_consumer_after_authentication() {
    let upstream = TestUpstream::echo();
    let text = "{consumer.name}|{consumer.groups}|{consumer.metadata.ids}|{consumer.metadata.org.city}|{request.header.apikey}";
    let transform = with_placeholders(
        "request-transform",
        json!({"remove": {"headers": ["apikey"]}, "set": {"headers": {"X-Who": text}}}),
    );
    // As a namespace plugin, this one is listed before the route's `key-auth`.
    let early = with_placeholders(
        "request-transform",
        json!({"set": {"headers": {"X-Early": "{consumer.name}"}}}),
    );
    let mut bundle = proxy_to(upstream.url());
    bundle["routes"][0]["plugins"] = json!([{"name": "key-auth"}, transform]);
    bundle["namespaces"][0]["plugins"] = json!([early]);
    bundle["consumers"] = json!([{
        "name": "ann", "groups": ["admins", "staff"], "credentials": [{"key": "s3cret"}],
        "metadata": {"ids": [1, 2], "org": {"city": "Köln"}},
    }]);
    let gateway = TestGateway::start(bundle);
    assert_eq!(
        send_to_url(gateway.addr(), "/", "apikey: s3cret\r\n")
            .await
            .status,
        200
    );
    let received = upstream.requests().pop().unwrap();

    // `{request.header.apikey}` has the client's value, although the transform removes the header.
    assert_eq!(
        received.headers["x-who"].as_bytes(),
        "ann|admins,staff|1,2|Köln|s3cret".as_bytes()
    );
    assert_eq!(received.header("apikey"), None);
    assert_eq!(received.header("x-early"), Some("ann"));
}

#[tokio::test]
async fn omits_empty_response_header() {
    let table = RouteTable::new();
    let headers = json!({"headers": {"X-User": "{request.cookie.none}"}});
    for (name, config) in [
        ("response-transform", json!({"add": headers})),
        ("mock", headers),
    ] {
        let plugins = json!([with_placeholders(name, config)]);
        let response = send_with_plugins(&table, plugins, "/", "").await;
        assert_eq!(response.header("x-user"), None, "{name}");
    }
}

#[tokio::test]
async fn omits_empty_request_header() {
    let table = RouteTable::new();
    let headers = json!({"headers": {"X-User": "{request.cookie.none}"}});

    // The client sends `X-User: eve`, and the placeholder is empty. `add` alone keeps the client's
    // header.
    for (config, expected) in [
        (json!({"replace": headers}), None),
        (
            json!({"remove": {"headers": ["X-User"]}, "add": headers}),
            None,
        ),
        (json!({"add": headers}), Some("eve")),
    ] {
        let plugins = json!([with_placeholders("request-transform", config.clone())]);
        send_with_plugins(&table, plugins, "/", "X-User: eve\r\n").await;
        let received = table.upstream.requests().pop().unwrap();
        assert_eq!(received.header("x-user"), expected, "{config}");
    }
}

#[tokio::test]
async fn copies_query_value_into_one_header() {
    let table = RouteTable::new();
    let config = json!({"add": {"headers": {"X-Q": "{request.query.q}"}}});
    let plugins = json!([with_placeholders("request-transform", config)]);
    for (query, value) in [
        ("q=a+b&c=[a]|%7e,:&d", "a b".as_bytes()),
        ("q=J%C3%BCrgen", "Jürgen".as_bytes()),
        ("q=%FF", &[0xff]),
        // A line break stays encoded, so it cannot start another header.
        ("q=a%0D%0AX-Other:%201", "a%0D%0AX-Other: 1".as_bytes()),
    ] {
        let response = send_with_plugins(&table, plugins.clone(), &format!("/?{query}"), "").await;
        let received = table.upstream.requests().pop().unwrap();
        assert_eq!((response.status, received.uri.query()), (200, Some(query)));
        assert_eq!(received.headers["x-q"].as_bytes(), value, "{query}");
    }
}

/// A request whose query parameter `q` is `<a;"&\`.
const SPECIAL_CHARACTERS: &str = "/?q=%3Ca%3B%22%26%5C";

#[tokio::test]
async fn escapes_value_according_to_header_name() {
    let table = RouteTable::new();
    for (name, text, expected) in [
        ("Link", "</{request.query.q}>", r#"</%3Ca%3B"&\>"#),
        ("X-Text", "{request.query.q}", r#"<a;"&\"#),
        (
            "Content-Disposition",
            r#"inline; filename="{request.query.q}""#,
            r#"inline; filename="<a;\"&\\""#,
        ),
        (
            "Set-Cookie",
            "a={request.query.q}; Secure",
            r#"a=%3Ca%3B"&\; Secure"#,
        ),
        (
            "Content-Security-Policy",
            "img-src {request.query.q}",
            r#"img-src %3Ca%3B"&\"#,
        ),
    ] {
        let mock = with_placeholders("mock", json!({"headers": {name: text}}));
        let response = send_with_plugins(&table, json!([mock]), SPECIAL_CHARACTERS, "").await;
        assert_eq!(response.header(name), Some(expected), "{name}");
    }
}

#[tokio::test]
async fn escapes_value_in_body_according_to_content_type() {
    let table = RouteTable::new();
    for (content_type, expected) in [
        ("text/plain", r#"<a;"&\"#),
        ("text/html; charset=utf-8", r"&lt;a;&quot;&amp;\"),
        ("application/xml", r"&lt;a;&quot;&amp;\"),
        ("application/json", r#"\u003ca;\"&\\"#),
        ("text/javascript", r#"\u003ca;\"&\\"#),
    ] {
        let config =
            json!({"headers": {"Content-Type": content_type}, "body": "{request.query.q}"});
        let response = send_with_plugins(
            &table,
            json!([with_placeholders("mock", config)]),
            SPECIAL_CHARACTERS,
            "",
        )
        .await;
        assert_eq!(response.text(), expected, "{content_type}");
    }
}

#[tokio::test]
async fn escapes_value_inside_string_of_json_body() {
    let table = RouteTable::new();
    let mock = with_placeholders(
        "mock",
        json!({"body": {"a": {"q": ["{request.query.q}", 1]}, "b": {}}}),
    );
    let response = send_with_plugins(&table, json!([mock]), SPECIAL_CHARACTERS, "").await;
    assert_eq!(
        response.json(),
        json!({"a": {"q": [r#"<a;"&\"#, 1]}, "b": {}})
    );
}

#[tokio::test]
async fn encodes_values_for_location() {
    let table = RouteTable::new();

    // Each `location` has requests, with the expected `Location` header or status.
    let cases = json!({
        "https://b.test{request.uri}": {"/a%20b": "https://b.test/a%20b", "/a/b?x=1&y=%26": "https://b.test/a/b?x=1&y=%26"},
        "https://b.test/x?{request.query}": {"/": "https://b.test/x", "/?x=1&y=%26": "https://b.test/x?x=1&y=%26"},
        "https://{request.host}{request.path}": {"A.test:8080/a%20b?x": "https://a.test/a%20b"},
        "/login?next={request.uri}": {"/a%20b?x=1&y=2": "/login?next=%2Fa%2520b%3Fx%3D1%26y%3D2"},
        "/find?user={name}": {"/users/a%26b+c": "/find?user=a%26b%2Bc"},
        "/{path}": {"/files/a%20b/c%2Fd": "/a%20b/c%2Fd", "/files//b.test": "/b.test"},
        "/u/{request.query.u}": {"/?u=a/b%3Fc%23": "/u/a%2Fb%3Fc%23", "/?u=..": 400},
        "{request.query.next}": {
            "/?next=/a%3Fb=1": "/a?b=1", "/": "/", "/?next=//b.test/x": "/b.test/x", "/?next=/%5Cb.test": "/%5Cb.test",
            "/?next=https://b.test/": "https%3A%2F%2Fb.test%2F",
        },
        "https://{request.query.shop}.b.test/": {"/?shop=eu": "https://eu.b.test/", "/?shop=c.test/": 400, "/?shop=a@c": 400},
    });
    for (location, requests) in cases.as_object().unwrap() {
        let plugins = json!([with_placeholders("redirect", json!({"location": location}))]);
        for (request, expected) in requests.as_object().unwrap() {
            let response = send_with_plugins(&table, plugins.clone(), request, "").await;
            let actual = response
                .header("location")
                .map_or(json!(response.status), Value::from);
            assert_eq!(actual, *expected, "{location} for {request}");
        }
    }
}

#[tokio::test]
async fn expands_original_request_values_in_responses() {
    let upstream = TestUpstream::echo();
    let text = "{request.cookie.a} {request.query.q}";
    let remove = json!({"name": "request-transform", "config": {"remove": {"headers": ["Cookie"], "query": ["q"]}}});
    let add = with_placeholders(
        "response-transform",
        json!({"errors": true, "add": {"headers": {"X-Plugin": text}}}),
    );
    let mut bundle = proxy_to(upstream.url());
    bundle["routes"] = json!([
        {"name": "open", "paths": ["/open"], "service": "svc", "plugins": [remove, add]},
        {"name": "closed", "paths": ["/closed"], "service": "svc", "plugins": [remove, add, {"name": "key-auth"}]},
    ]);
    let headers = json!({"X-Proxy": text, "X-None": "{client.country}"});
    let config = json!({"proxy": {"placeholders": true, "response_headers": headers}});
    let gateway = TestGateway::configured(bundle, config);
    for (path, status) in [("/open", 200), ("/closed", 401), ("/none", 404)] {
        let cookie = format!("Cookie: a={status}\r\n");
        let response = send_to_url(gateway.addr(), &format!("{path}?q=x"), &cookie).await;
        let value = format!("{status} x");
        assert_eq!(
            (response.status, response.header("x-proxy")),
            (status, Some(&*value))
        );

        // A request without a route passes no plugin.
        let plugin_value = if status == 404 { None } else { Some(&*value) };
        assert_eq!(response.header("x-plugin"), plugin_value);

        // The header whose placeholder is empty is omitted.
        assert_eq!(response.header("x-none"), None);
    }

    // The transform really has removed both values from the request.
    let received = upstream.requests().pop().unwrap();
    assert_eq!(
        (received.path(), received.header("cookie")),
        ("/open", None)
    );
}

#[tokio::test]
async fn expands_headers_queries_and_locations_by_default() {
    let upstream = TestUpstream::echo();
    let text = "{client.ip}";
    let headers = json!({"X-Text": text});
    let request = json!({"set": {"headers": headers, "query": {"a": text}}});
    let mut bundle = proxy_to(upstream.url());
    bundle["routes"] = json!([
        {"name": "mock", "paths": ["/mock"], "plugins": [{"name": "mock", "config": {"headers": headers, "body": text}}]},
        {"name": "old", "paths": ["/old/{name}"], "plugins": [{"name": "redirect", "config": {"location": "/new/{name}"}}]},
        {"name": "up", "paths": ["/up"], "service": "svc", "plugins": [
            {"name": "request-transform", "config": request},
            {"name": "response-transform", "config": {"set": {"headers": headers}}},
        ]},
    ]);
    let config = json!({"proxy": {"response_headers": {"X-Proxy": text}}});
    let gateway = TestGateway::configured(bundle, config);
    let mock = send_to_url(gateway.addr(), "/mock", "").await;
    assert_eq!(mock.text(), text);
    let redirect = send_to_url(gateway.addr(), "/old/a", "").await;
    assert_eq!(redirect.header("location"), Some("/new/a"));
    let response = send_to_url(gateway.addr(), "/up", "").await;
    let received = upstream.requests().pop().unwrap();
    assert_eq!(received.uri.query(), Some("a=127.0.0.1"));
    let actual = [
        mock.header("x-text"),
        response.header("x-text"),
        response.header("x-proxy"),
        received.header("x-text"),
    ];
    assert_eq!(actual, [Some("127.0.0.1"); 4]);
}

#[tokio::test]
async fn configured_header_values_can_contain_utf_8() {
    let headers = |name: &str| json!({"headers": {name: "Grüße"}});
    let plugins = json!([
        {"name": "response-transform", "config": {"set": headers("X-Set")}},
        {"name": "mock", "config": headers("X-Mock")},
    ]);
    let bundle = json!({"routes": [{"name": "r", "paths": ["/"], "plugins": plugins}]});
    let config = json!({"proxy": {"response_headers": {"X-Proxy": "Grüße"}}});
    let gateway = TestGateway::configured(bundle, config);
    let response = send_to_url(gateway.addr(), "/", "").await;
    for name in ["x-set", "x-mock", "x-proxy"] {
        assert_eq!(response.header(name), Some("Grüße"), "{name}");
    }
}

#[tokio::test]
async fn keeps_strings_literal_when_disabled() {
    let upstream = TestUpstream::echo();
    let text = r#"{client.ip} {name} {client.contry} {{client.ip}} {"a":{"b":{}}}"#;
    let add = json!({"placeholders": false, "add": {"headers": {"X-Text": text}}});
    let mut bundle = proxy_to(upstream.url());
    bundle["routes"] = json!([
        {"name": "mock", "paths": ["/mock/{name}"], "plugins": [{"name": "mock", "config": {"body": text}}]},
        {"name": "up", "paths": ["/{name}"], "service": "svc",
         "plugins": [{"name": "request-transform", "config": add}, {"name": "response-transform", "config": add}]},
    ]);
    let config = json!({"proxy": {"placeholders": false, "response_headers": {"X-Proxy": text}}});
    let gateway = TestGateway::configured(bundle, config);
    assert_eq!(
        send_to_url(gateway.addr(), "/mock/ann", "").await.text(),
        text
    );
    let response = send_to_url(gateway.addr(), "/ann", "").await;
    let received = upstream.requests().pop().unwrap();
    let actual = [
        response.header("x-text"),
        response.header("x-proxy"),
        received.header("x-text"),
    ];
    assert_eq!(actual, [Some(text); 3]);
}

/// Each setting that supports placeholders, filled with this string: the plugin, its configuration,
/// and the JSON pointer to the setting.
fn placeholder_locations(text: &str) -> [(&'static str, Value, &'static str); 6] {
    let headers = json!({"headers": {"X-A": text}});
    [
        ("mock", json!({"body": text}), "body"),
        ("mock", headers.clone(), "headers/X-A"),
        ("redirect", json!({"location": text}), "location"),
        (
            "request-transform",
            json!({"add": {"query": {"a": text}}}),
            "add/query/a",
        ),
        (
            "request-transform",
            json!({"replace": headers}),
            "replace/headers/X-A",
        ),
        (
            "response-transform",
            json!({"append": headers}),
            "append/headers/X-A",
        ),
    ]
}

#[tokio::test]
async fn warns_about_placeholder_in_body_without_setting() {
    let gateway = TestGateway::start(json!({}));
    for (text, warns) in [
        ("/{client.ip}", true),
        ("/{id}", true),
        ("/{other}{}", false),
    ] {
        let plugin = json!({"name": "mock", "config": {"body": text}});
        let route = json!({"paths": ["/{id}"], "plugins": [plugin]});
        let response = try_apply_routes(&gateway, &[route]).await;
        let warned = response.text().contains("set `placeholders: true`");
        assert_eq!((response.status, warned), (200, warns), "{text}");
    }
}

#[tokio::test]
async fn disabled_placeholders_cause_no_warning() {
    let gateway = TestGateway::start(json!({}));
    for text in ["/{client.ip}", "/{id}", "/$request_uri"] {
        let in_json = (
            "request-transform",
            json!({"set": {"json": {"/a": text}}}),
            "",
        );
        for (name, mut config, _) in placeholder_locations(text).into_iter().chain([in_json]) {
            config["placeholders"] = false.into();
            let route = json!({"paths": ["/{id}"], "plugins": [{"name": name, "config": config}]});
            let response = try_apply_routes(&gateway, &[route]).await;
            let warned = response.text().contains("sent literally");
            assert_eq!((response.status, warned), (200, false), "{name}: {config}");
        }
    }
}

#[tokio::test]
async fn warns_about_placeholder_in_json_value() {
    let gateway = TestGateway::start(json!({}));
    for (operation, value, warns) in [
        ("set", json!("{consumer.name}"), true),
        ("replace", json!("user {params.id}"), true),
        ("add", json!({"client": ["{client.ip}"]}), true),
        ("append", json!([1, "{request.header.x-a}"]), true),
        ("set", json!("{client.ip} {request.nope}"), true),
        ("set", json!("/users/{id}"), false),
        ("set", json!(r#"{"a.b": 1} {user.name}"#), false),
    ] {
        for name in ["request-transform", "response-transform"] {
            let plugin = with_placeholders(name, json!({operation: {"json": {"/a": value}}}));
            let route = json!({"paths": ["/{id}"], "plugins": [plugin, {"name": "mock"}]});
            let response = try_apply_routes(&gateway, &[route]).await;
            let warned = response.text().contains("does not support placeholders");
            assert_eq!((response.status, warned), (200, warns), "{plugin}");
        }
    }
}

#[tokio::test]
async fn does_not_quote_nested_secret_in_warning() {
    let gateway = TestGateway::start(json!({}));
    let nested = json!({"a": ["${secret:s}"]});
    for (name, config) in [
        ("mock", json!({"body": "${secret:s}"})),
        ("mock", json!({"body": nested})),
        (
            "request-transform",
            json!({"set": {"json": {"/a": nested}}}),
        ),
    ] {
        let mut bundle = proxy_to("http://127.0.0.1:1");
        // The secret looks like a placeholder, which causes a warning that would usually quote it.
        bundle["secrets"] = json!([{"name": "s", "data": "aa{request.query.hunter2}bb"}]);
        bundle["routes"][0]["plugins"] = json!([{"name": name, "config": config}]);
        let path = "/api/v1/apply?dry_run=true";
        let text = gateway.admin("POST", path, Some(bundle)).await.text();
        assert!(text.contains("is probably wrong"), "{config}: {text}");
        assert!(!text.contains("hunter2"), "{config}: {text}");
    }
}

#[tokio::test]
async fn warns_about_unknown_route_parameter() {
    let gateway = TestGateway::start(json!({}));
    for (body, warns) in [("{params.idd}", true), ("{params.id} {other}", false)] {
        let plugin = json!({"name": "mock", "config": {"body": body, "placeholders": true}});
        let response = try_apply_routes(
            &gateway,
            &[json!({"paths": ["/{id}"], "plugins": [plugin]})],
        )
        .await;
        let warned = response.text().contains("is always empty");
        assert_eq!((response.status, warned), (200, warns), "{body}");
    }
}

#[tokio::test]
async fn suggests_nearest_name_for_unknown_placeholder() {
    let gateway = TestGateway::start(json!({}));
    for (misspelt, suggestion) in [
        ("{client.contry}", "{client.country}"),
        ("{request.cokie.a}", "{request.cookie.a}"),
        ("{consumer.nmae}", "{consumer.name}"),
    ] {
        for (name, config, pointer) in placeholder_locations(misspelt) {
            let route = json!({"paths": ["/"], "plugins": [with_placeholders(name, config)]});
            let field = format!("plugins/0/config/{pointer}");
            assert_route_rejected(
                &gateway,
                route,
                &field,
                &format!("did you mean `{suggestion}`?"),
            )
            .await;
        }
    }
}
