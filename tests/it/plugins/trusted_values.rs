//! Tests that a client cannot override a value that the operator configures, mainly with `set` in
//! `request-transform` and `response-transform`.

use super::Site;
use dgate_tests::fixtures::proxy_with_plugins;
use dgate_tests::gateway::TestGateway;
use dgate_tests::tables::{assert_diagnostics, send};
use dgate_tests::upstream::RecordedRequest;
use serde_json::{Value, json};

const KEY: &str = "the-long-key-of-ann";

fn transform(config: Value) -> Value {
    json!({"name": "request-transform", "config": config})
}

/// A proxy with these plugins, the consumer `ann` and the secret `key`.
fn bundle_with_ann(upstream: String, plugins: Value) -> Value {
    let mut bundle = proxy_with_plugins(upstream, plugins);
    bundle["consumers"] = json!([
        {"name": "ann", "metadata": {"email": "ann@a.test"}, "credentials": [{"key": KEY}]},
    ]);
    bundle["secrets"] = json!([{"name": "key", "data": "the-key-of-the-provider"}]);
    bundle
}

/// What the upstream gets for a request that passes these plugins.
async fn forward(plugins: Value, request: &str) -> RecordedRequest {
    let upstream = super::header_driven_upstream();
    let gateway = TestGateway::start(bundle_with_ann(upstream.url(), plugins));
    let reply = send(&gateway, request).await;
    assert_eq!(reply.status, 200, "{}", reply.text());
    upstream.requests().pop().unwrap()
}

/// The sorted lines of the headers that end in `mail`.
fn mail_headers(request: &RecordedRequest) -> Vec<String> {
    let mut lines = Vec::new();
    for (name, value) in &request.headers {
        if name.as_str().ends_with("mail") {
            lines.push(format!("{name}: {}", value.to_str().unwrap()));
        }
    }
    lines.sort();
    lines
}

#[tokio::test]
async fn set_replaces_client_values() {
    let set = json!({"set": {
        "headers": {"X-Mail": "ours"},
        "query": {"id": "a b"},
        "json": {"/user/role": "guest", "/list/0": 0},
    }});
    let plugins = json!([transform(set)]);
    // The client repeats each field. `%69d` is `id`, percent-encoded.
    let head = "POST /?id=1&page=2&%69d=3\nX-Mail: a\nX-Mail: b\nContent-Type: application/json";
    let body = r#"{"user":{"role":"admin","role":"root"},"list":[1,2]}"#;
    let forwarded = forward(plugins.clone(), &format!("{head}\n\n{body}")).await;
    assert_eq!(mail_headers(&forwarded), ["x-mail: ours"]);
    assert_eq!(forwarded.uri.query(), Some("page=2&id=a+b"));
    assert_eq!(forwarded.body, r#"{"user":{"role":"guest"},"list":[0,2]}"#);
}

#[tokio::test]
async fn set_creates_missing_fields() {
    let set = json!({"set": {
        "headers": {"X-Mail": "ours"},
        "query": {"id": "a b"},
        "json": {"/user/role": "guest", "/list/0": 0},
    }});
    let plugins = json!([transform(set)]);

    let request = "POST /\nContent-Type: application/json\n\n{\"list\":[]}";
    let forwarded = forward(plugins, request).await;
    assert_eq!(mail_headers(&forwarded), ["x-mail: ours"]);
    assert_eq!(forwarded.uri.query(), Some("id=a+b"));
    assert_eq!(forwarded.body, r#"{"list":[0],"user":{"role":"guest"}}"#);
}

/// Forwarding this body unchanged would let the client's `role` reach the upstream.
#[tokio::test]
async fn rejects_json_with_unpaired_surrogate_in_key() {
    let request = "POST /\nContent-Type: application/json\n\n{\"\\ud800\":1,\"role\":\"admin\"}";
    for config in [
        json!({"set": {"json": {"/role": "guest"}}}),
        json!({"remove": {"json": ["/role"]}}),
    ] {
        let site = Site::with(json!([transform(config)]));
        site.assert_responses(json!([[request, 400]])).await;
    }
}

/// Settings that set `X-Mail` to this text with placeholders.
fn set_mail(text: &str) -> Value {
    json!({"placeholders": true, "set": {"headers": {"X-Mail": text}}})
}

#[tokio::test]
async fn set_uses_consumer_value_before_or_after_auth_plugin() {
    let request = format!("GET /\napikey: {KEY}\nX-Mail: boss\nX_Mail: boss");
    let email = transform(set_mail("{consumer.metadata.email}"));
    for plugins in [json!(["key-auth", email]), json!([email, "key-auth"])] {
        let forwarded = forward(plugins, &request).await;
        assert_eq!(mail_headers(&forwarded), ["x-mail: ann@a.test"]);
    }
}

#[tokio::test]
async fn set_without_value_removes_header_unless_add_provides_one() {
    let request = format!("GET /\napikey: {KEY}\nX-Mail: boss\nX_Mail: boss");
    let mut missing = set_mail("{consumer.metadata.missing}");
    let forwarded = forward(json!(["key-auth", transform(missing.clone())]), &request).await;
    assert_eq!(mail_headers(&forwarded), Vec::<String>::new());

    missing["add"] = json!({"headers": {"X-Mail": "unknown"}});
    let forwarded = forward(json!(["key-auth", transform(missing)]), &request).await;
    assert_eq!(mail_headers(&forwarded), ["x-mail: unknown"]);
}

#[tokio::test]
async fn sets_service_key_after_route_authentication() {
    let upstream = super::header_driven_upstream();
    let key_auth = json!({"name": "key-auth", "config": {"key_names": ["authorization"]}});
    let mut bundle = bundle_with_ann(upstream.url(), json!([key_auth]));
    let set = json!({"set": {"headers": {"Authorization": "${secret:key}"}}});
    bundle["services"][0]["plugins"] = json!([transform(set)]);
    let gateway = TestGateway::start(bundle);
    assert_eq!(send(&gateway, "GET /").await.status, 401);
    let request = format!("GET /\nAuthorization: Bearer {KEY}");
    assert_eq!(send(&gateway, &request).await.status, 200);
    let forwarded = upstream.requests().pop().unwrap();
    assert_eq!(
        forwarded.header("authorization"),
        Some("the-key-of-the-provider")
    );
}

/// CGI, WSGI, PHP and Rack read `X_Mail` as `X-Mail`, so a client could use another spelling to get
/// its own value past the transform.
#[tokio::test]
async fn handles_underscore_and_dot_spellings_of_header_per_operation() {
    let request = "GET /\nX-Mail: a\nX_Mail: b\nx.mail: c\nY_Mail: d";
    // Each case has the settings, and the headers that the upstream gets.
    let cases = json!([
        // `set` removes every spelling that it does not write.
        [{"set": {"headers": {"X-Mail": "1"}}}, ["x-mail: 1", "y_mail: d"]],
        [{"set": {"headers": {"X_Mail": "1"}}}, ["x_mail: 1", "y_mail: d"]],
        [{"set": {"headers": {"X-Mail": "1", "X_Mail": "2"}}}, ["x-mail: 1", "x_mail: 2", "y_mail: d"]],
        // A spelling that the transform names explicitly is kept.
        [{"set": {"headers": {"X-Mail": "1"}}, "keep": {"headers": ["X_Mail"]}}, ["x-mail: 1", "x_mail: b"]],
        // `remove` covers the same spellings.
        [{"remove": {"headers": ["X-Mail"]}}, ["y_mail: d"]],
        [{"remove": {"headers": ["X_Mail"]}}, ["y_mail: d"]],
        // A wildcard covers these spellings too.
        [{"remove": {"headers": ["X-M*"]}}, ["y_mail: d"]],
        [{"remove": {"headers": ["*-Mail"]}}, []],
        // `remove` spares the client's `X_Mail` if `add` or `rename` names it.
        [{"remove": {"headers": ["X-Mail"]}, "add": {"headers": {"X_Mail": "1"}}}, ["x_mail: b", "y_mail: d"]],
        [{"remove": {"headers": ["X-Mail"]}, "rename": {"headers": {"X_Mail": "X-Mail"}}}, ["x-mail: b", "y_mail: d"]],
        // `replace` gives the spellings with `_` or `.` the new value too. Here,
        // `X_Mail` does not cover `X-Mail`, and a spelling that `rename` names is spared.
        [{"replace": {"headers": {"X-Mail": "1"}}}, ["x-mail: 1", "x.mail: 1", "x_mail: 1", "y_mail: d"]],
        [{"replace": {"headers": {"X_Mail": "1"}}}, ["x-mail: a", "x.mail: 1", "x_mail: 1", "y_mail: d"]],
        [{"replace": {"headers": {"Y-Mail": "{client.ip}"}}, "placeholders": true}, ["x-mail: a", "x.mail: c", "x_mail: b", "y_mail: 127.0.0.1"]],
        [{"replace": {"headers": {"X-Mail": "1"}}, "rename": {"headers": {"X_Mail": "Z-Mail"}}}, ["x-mail: 1", "x.mail: 1", "y_mail: d", "z-mail: b"]],
        // `rename` and `add` leave the other spellings unchanged.
        [{"rename": {"headers": {"X-Mail": "Y-Mail"}}}, ["x.mail: c", "x_mail: b", "y-mail: a", "y_mail: d"]],
        [{"add": {"headers": {"X-Mail": "1"}}}, ["x-mail: a", "x.mail: c", "x_mail: b", "y_mail: d"]],
    ]);
    for case in cases.as_array().unwrap() {
        let forwarded = forward(json!([transform(case[0].clone())]), request).await;
        assert_eq!(json!(mail_headers(&forwarded)), case[1], "{}", case[0]);
    }
}

#[tokio::test]
async fn remove_with_underscores_keeps_what_the_gateway_or_a_plugin_has_set() {
    let plugins = json!([
        transform(json!({"set": {"headers": {"X-Mail": "ann"}}})),
        transform(json!({"remove": {"headers": ["X_Mail", "X_Real_IP"]}})),
    ]);
    let forwarded = forward(plugins, "GET /\nX-Mail: a").await;
    assert_eq!(forwarded.header("x-mail"), Some("ann"));
    assert_eq!(forwarded.header("x-real-ip"), Some("127.0.0.1"));
}

#[tokio::test]
async fn set_and_remove_drop_the_parameters_that_php_reads_as_the_same_one() {
    let set = json!({"query": {"is_admin": "0"}});
    // Each case has the settings, the query of the client, and the one that the upstream gets.
    let cases = json!([
        [{"set": set}, "is.admin=1&is+admin=1&is%5Badmin=1&+is_admin=1&is_admin%00x=1", "is_admin=0"],
        [{"set": set}, "is_admin[]=1&is.admin%5Ba%5D=1", "is_admin=0"],
        // PHP reads these as other parameters.
        [{"set": set}, "is-admin=1&is_admins=1&Is_Admin=1", "is-admin=1&is_admins=1&Is_Admin=1&is_admin=0"],
        [{"set": set, "rename": {"query": {"is.admin": "wish"}}}, "is.admin=1", "wish=1&is_admin=0"],
        [{"set": set, "keep": {"query": ["is.admin"]}}, "is.admin=1", "is.admin=1&is_admin=0"],
        [{"set": {"query": {"f[role]": "a"}}}, "f[page]=2&f[role][]=b&f[role]x=c", "f[page]=2&f%5Brole%5D=a"],
        [{"set": {"query": {"ids[]": "1"}}}, "ids[0]=2&ids[]=3", "ids%5B%5D=1"],
        [{"remove": {"query": ["is_admin"]}}, "is_admin=1&is.admin=1&is_admin[]=1&is=1", "is=1"],
        [{"remove": {"query": ["utm_*", "*_id"]}}, "utm_a=1&utm.b=1&a.id[]=1&utm=1&id=1", "utm=1&id=1"],
    ]);
    for case in cases.as_array().unwrap() {
        let request = format!("GET /?{}", case[1].as_str().unwrap());
        let forwarded = forward(json!([transform(case[0].clone())]), &request).await;
        assert_eq!(forwarded.uri.query(), case[2].as_str(), "{case}");
    }
}

fn json_post(body: &Value) -> String {
    format!("POST /\nContent-Type: application/json\n\n{body}")
}

/// Go and .NET can read `Role` and `role` as the same field.
#[tokio::test]
async fn set_and_remove_drop_the_fields_that_differ_only_in_case() {
    let set = json!({"json": {"/user/role": "guest"}});
    let guest = json!({"role": "guest"});
    // Each case has the settings, the body of the client, and the one that the upstream gets.
    let cases = json!([
        [{"set": set}, {"user": {"role": "x", "Role": "admin"}, "Role": 1}, {"user": guest, "Role": 1}],
        // U+017F is the long s, whose upper case is `S`.
        [{"set": set}, {"USER": {"role": "admin"}, "u\u{17f}er": {"role": "admin"}}, {"user": guest}],
        // A spelling that another operation names is not removed.
        [{"set": set, "add": {"json": {"/user/Role": 1}}}, {"user": {"Role": 2, "ROLE": 3}}, {"user": {"role": "guest", "Role": 2}}],
        [{"set": set, "add": {"json": {"/User/id": 1}}}, {"User": {"role": "admin"}}, {"user": guest, "User": {"id": 1}}],
        [{"set": set, "rename": {"json": {"/user/Role": "/wish"}}}, {"user": {"Role": 2}}, {"user": guest, "wish": 2}],
        [{"set": {"json": {"/0/role": "guest"}}}, [{"Role": 1}, {"Role": 2}], [guest, {"Role": 2}]],
        [{"remove": {"json": ["/role", "/is_*"]}}, {"role": 1, "Role": 2, "IS_ADMIN": 3, "a": 4}, {"a": 4}],
        [{"remove": {"json": ["/user/role"]}}, {"USER": [{"Role": 1, "a": 2}]}, {"USER": [{"a": 2}]}],
        [{"remove": {"json": ["/id"]}, "rename": {"json": {"/ID": "/key"}}}, {"id": 1, "ID": 2, "Id": 3}, {"key": 2}],
        // Unlike `set`, `add` accepts a body in which `user` is not an object.
        [{"add": set}, {"user": [1]}, {"user": [1]}],
    ]);
    for case in cases.as_array().unwrap() {
        let forwarded = forward(json!([transform(case[0].clone())]), &json_post(&case[1])).await;
        let body: Value = serde_json::from_slice(&forwarded.body).unwrap();
        assert_eq!(body, case[2], "{case}");
    }
}

#[tokio::test]
async fn set_responds_400_if_parent_of_field_is_not_object() {
    let upstream = super::header_driven_upstream();
    let set = transform(json!({"set": {"json": {"/user/role": "guest"}}}));
    let gateway = TestGateway::start(proxy_with_plugins(upstream.url(), json!([set])));
    for body in [
        json!({"user": [{"role": "admin"}]}),
        json!({"user": "admin"}),
        json!([{"user": {"role": "admin"}}]),
    ] {
        let reply = send(&gateway, &json_post(&body)).await;
        assert_eq!(reply.status, 400, "{body}");
        let text = reply.text();
        assert!(text.contains("`/user/role` cannot be set"), "{text}");
    }
    assert!(upstream.requests().is_empty());
}

#[tokio::test]
async fn set_keeps_response_fields_that_differ_only_in_case() {
    // `/A/b` cannot be set because `A` is a number, which is not an error in a response.
    let set = json!({"set": {"json": {"/a": 2, "/A/b": 3, "/b": 4}}});
    let mock = json!({"body": r#"{"A":1,"B":1}"#, "headers": {"Content-Type": "application/json"}});
    let site = Site::with(json!([
        {"name": "response-transform", "config": set},
        {"name": "mock", "config": mock},
    ]));
    site.assert_responses(json!([["GET /", 200, {"body": r#"{"A":1,"B":1,"a":2,"b":4}"#}]]))
        .await;
}

#[tokio::test]
async fn removes_other_spellings_of_gateway_headers() {
    let forged = [
        "X_Consumer_Username",
        "X-Consumer_Groups",
        "X_Credential_Identifier",
        "X_Forwarded_For",
        "X-Forwarded_Proto",
        "X_Real_IP",
        "X_Request_Id",
    ];
    let lines = forged.map(|name| format!("\n{name}: forged")).concat();
    let id = json!({"name": "request-id", "config": {"trust_incoming": false}});
    let forwarded = forward(
        json!([id, "key-auth"]),
        &format!("GET /\napikey: {KEY}{lines}"),
    )
    .await;
    assert!(
        forwarded.headers.values().all(|value| value != "forged"),
        "{:?}",
        forwarded.headers
    );
}

#[tokio::test]
async fn set_overrides_response_header_even_with_status_304() {
    let set = json!({"set": {"headers": {"X-Frame-Options": "DENY"}}});
    let site = Site::with(json!([{"name": "response-transform", "config": set}]));
    let denied = json!({"x-frame-options": "DENY"});
    // `Say-X` makes the upstream send the header `X`, and `Status` chooses its status.
    site.assert_responses(json!([
        ["GET /", 200, denied],
        ["GET /\nSay-X-Frame-Options: a\nSay-X-Frame-Options: b", 200, denied],
        ["GET /\nStatus: 304", 304, denied],
        // Unlike in a request, other spellings are kept.
        ["GET /\nSay-X_Frame_Options: a", 200, {"x_frame_options": "a"}],
    ]))
    .await;
}

#[tokio::test]
async fn set_writes_json_fields_of_response() {
    let set = json!({"set": {"json": {"/a": 2, "/b": 3}}});
    let mock = json!({"body": "{\"a\":1}", "headers": {"Content-Type": "application/json"}});
    let site = Site::with(json!([
        {"name": "response-transform", "config": set},
        {"name": "mock", "config": mock},
    ]));
    site.assert_responses(json!([["GET /", 200, {"body": "{\"a\":2,\"b\":3}"}]]))
        .await;
}

#[tokio::test]
async fn rejects_invalid_set_entry_with_its_pointer() {
    let rows = json!([
        [{"set": {"headers": {"a b": "1"}}}, "/set/headers/a b", "invalid header name"],
        [{"set": {"headers": {"Content-Length": "1"}}}, "/set/headers/Content-Length", "connection"],
        [{"set": {"json": {"a": 1}}}, "/set/json/a", "invalid JSON pointer"],
    ]);
    assert_diagnostics("request-transform", rows.clone()).await;
    assert_diagnostics("response-transform", rows).await;
}

/// `add` and `append` keep a value that the client sends, so they are unsafe for secrets,
/// identities and credentials. The warning recommends `set`.
#[tokio::test]
async fn warns_without_quoting_value_when_client_can_override_it() {
    let secret = json!({"headers": {"X-Key": "Bearer ${secret:key}"}});
    let add = transform(json!({"add": secret}));
    let add_header =
        |name: &str, text: &str| json!({"placeholders": true, "add": {"headers": {name: text}}});
    let key_auth = |names: Value| json!({"name": "key-auth", "config": {"key_names": names, "in": ["header"]}});
    let query = json!({"query": {"key": "${secret:key}"}});
    let field = json!({"json": {"/auth/key": {"value": "${secret:key}"}}});

    // Each case has the plugins, and a part of the warning or `null` for none.
    let cases = json!([
        [[add], "as your secret"],
        [[transform(json!({"append": secret}))], "`append` keeps"],
        [[transform(json!({"add": query}))], "as your secret"],
        [[transform(json!({"add": field}))], "as your secret"],
        [[add, transform(json!({"remove": {"headers": ["Other"]}}))], "as your secret"],
        // A client can authenticate with `apikey`, and still send its own `X-Key`.
        [[key_auth(json!(["x-key", "apikey"])), add], "as your secret"],
        // A fixed value counts as a credential because of the header's name.
        [[transform(add_header("Authorization", "Bearer of-the-provider"))], "as your credential"],
        [[transform(add_header("X-Goog-Api-Key", "of-the-provider"))], "as your credential"],
        [[transform(add_header("api_key", "of-the-provider"))], "as your credential"],
        [[transform(add_header("X-Client-Secret", "of-the-provider"))], "as your credential"],
        // The later `key-auth` does not check this header.
        [[transform(add_header("X-Auth-Token", "of-the-provider")), "key-auth"], "as your credential"],
        // A later check of the header does not prevent the warning for a secret.
        [[add, key_auth(json!(["x-key"]))], "as your secret"],
        // The value is no secret, and a later authentication plugin checks the header.
        [[transform(add_header("apikey", "of-guests")), "key-auth"], null],
        // `key-auth` has removed the client's header.
        [[key_auth(json!(["authorization"])), transform(add_header("Authorization", "of-the-provider"))], null],
        // The value is not the operator's credential.
        [[transform(add_header("Authorization", "Bearer {request.cookie.token}"))], null],
        [[transform(add_header("X-Token-Type", "opaque"))], null],
        // The client's value is replaced or removed first.
        [[transform(json!({"set": secret}))], null],
        [[transform(json!({"add": secret, "remove": {"headers": ["x-key"]}}))], null],
        [[transform(json!({"add": secret, "keep": {"headers": []}}))], null],
        [[transform(json!({"add": query, "query_string": "a=1"}))], null],
        [[transform(json!({"add": field, "remove": {"json": ["/auth"]}}))], null],
        [[transform(json!({"remove": {"headers": ["x-key"]}})), add], null],
        [[key_auth(json!(["x-key"])), add], null],
        // Unlike `X-User`, this header is reserved for the gateway, so a client cannot send it.
        [["key-auth", transform(add_header("X-Consumer-Name", "{consumer.name}"))], null],
        // A cookie among the client's own, a value that is no identity, and a response header.
        [[transform(json!({"append": {"headers": {"Cookie": "a=${secret:key}"}}}))], null],
        [[transform(add_header("X-Version", "{client.tls.version}"))], null],
        [[{"name": "response-transform", "config": {"add": secret}}], null],
    ]);
    let gateway = TestGateway::start(json!({}));
    for case in cases.as_array().unwrap() {
        let bundle = bundle_with_ann("http://127.0.0.1:9".to_owned(), case[0].clone());
        let warnings = gateway.apply(bundle).await["warnings"].to_string();
        match case[1].as_str() {
            Some(text) => assert!(warnings.contains(text), "{case}: {warnings}"),
            None => assert!(!warnings.contains("use `set`"), "{case}: {warnings}"),
        }
        // The secret and the fixed credentials all contain this text.
        assert!(!warnings.contains("of-the-provider"), "{warnings}");
    }
}

#[tokio::test]
async fn rejects_an_identity_that_the_client_can_override() {
    let gateway = TestGateway::start(json!({}));
    let remove = transform(json!({"remove": {"headers": ["x-user"]}}));
    for text in ["{consumer.name}", "{client.cert.subject}"] {
        let add = transform(json!({"add": {"headers": {"X-User": text}}}));
        let bundle = |plugins| bundle_with_ann("http://127.0.0.1:9".to_owned(), plugins);
        let forgeable = Some(bundle(json!(["key-auth", add])));
        let reply = gateway.admin("POST", "/api/v1/apply", forgeable).await;
        assert_eq!(reply.status, 422, "{}", reply.text());
        assert!(reply.text().contains("an authenticated value"));
        gateway
            .apply(bundle(json!(["key-auth", remove, add])))
            .await;
    }
}

/// The client's header is meant for this hop. Only a value from `set` is meant for the upstream.
#[tokio::test]
async fn forwards_only_operator_proxy_authorization() {
    let request = "GET /\nProxy-Authorization: Basic client";
    let set = transform(json!({"set": {"headers": {"Proxy-Authorization": "Basic ours"}}}));
    let forwarded = forward(json!([set]), request).await;
    assert_eq!(forwarded.header("proxy-authorization"), Some("Basic ours"));

    let forwarded = forward(json!([]), request).await;
    assert_eq!(forwarded.header("proxy-authorization"), None);
}
