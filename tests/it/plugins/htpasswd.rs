//! Tests of `basic-auth` with the files and hashes of htpasswd.

use data_encoding::BASE64;
use dgate_tests::client::{DEADLINE, poll_until};
use dgate_tests::fixtures::proxy_with_plugins;
use dgate_tests::gateway::{TestGateway, proxy_to};
use dgate_tests::process::TestDir;
use dgate_tests::upstream::TestUpstream;
use serde_json::{Value, json};

use super::{assert_received_headers, start_echo_site};
use dgate_tests::tables::{assert_diagnostics, assert_responses, send};

const PASSWORD: &str = "open sesame";
/// The SHA-1 hash of [`PASSWORD`].
const SHA_HASH: &str = "{SHA}W8r/fyL/UzygmbNAjq2HbA67qac=";
/// The SHA-1 hash of the password `other`.
const HASH_OF_OTHER: &str = "{SHA}0JQeaNqPOBUf+Gph/Fn3xc+fyqI=";
/// The hash of [`PASSWORD`] in each format, with a user who is named after the format.
const HASHES: [(&str, &str); 4] = [
    ("sha", SHA_HASH),
    ("apr1", "$apr1$mzQ1x8.a$4oCD3efxdmgnp6n9jrGqQ0"),
    ("md5", "$1$abcdefgh$9qMkHazuSy1Q8myEum7yb/"),
    (
        "bcrypt",
        "$2y$05$0NYED0e.ENYkHZEZWDpyr.e5MK3U8vIOmxV8Wt44M0x5qJ3CEKsHq",
    ),
];

/// A `basic-auth` plugin that reads the file `users`.
fn users_file(dir: &TestDir) -> Value {
    json!({"name": "basic-auth", "config": {"users_file": dir.path().join("users")}})
}

/// A request with these basic credentials.
fn basic_request(user: &str, password: &str) -> String {
    let encoded = BASE64.encode(format!("{user}:{password}").as_bytes());
    format!("GET /\nAuthorization: Basic {encoded}")
}

#[tokio::test]
async fn accepts_each_hash_format_in_file_or_consumer_credential() {
    let lines = HASHES.map(|(name, hash)| format!("{name}:{hash}\n"));
    let dir = TestDir::new().file("users", &lines.concat());
    let consumers = HASHES.map(|(name, hash)| json!({"name": name, "credentials": [{"basic": {"username": name, "password_hash": hash}}]}));
    for (gateway, upstream) in [
        start_echo_site(json!([users_file(&dir)]), json!([])),
        start_echo_site(json!([{"name": "basic-auth"}]), json!(consumers)),
    ] {
        for (name, hash) in HASHES {
            let rows = json!([
                [basic_request(name, PASSWORD), 200],
                [basic_request(name, "open barley"), 401],
                [basic_request(name, hash), 401]
            ]);
            assert_responses(&gateway, rows).await;
            assert_received_headers(
                &upstream,
                json!({"x-consumer-username": name, "authorization": null}),
            );
        }
        assert_responses(&gateway, json!([[basic_request("nobody", PASSWORD), 401]])).await;
    }
}

#[tokio::test]
async fn skips_comments_and_warns_about_unusable_lines_of_htpasswd_file() {
    // The file has a byte order mark, CRLF line endings, and extra fields after the hash of `cy`.
    let text = format!(
        "\u{feff}ann:{SHA_HASH}\r\n# staff\r\n\r\n#bob:{SHA_HASH}\r\ncy:{SHA_HASH}:Cy:room 7\r\nplain:{PASSWORD}\r\nlast:{SHA_HASH}\r\n\r\n"
    );
    let dir = TestDir::new().file("users", &text);
    let (gateway, _upstream) = start_echo_site(json!([users_file(&dir)]), json!([]));
    for (names, status) in [
        (["ann", "cy", "last"], 200),
        (["bob", "#bob", "plain"], 401),
    ] {
        let rows = names.map(|name| json!([basic_request(name, PASSWORD), status]));
        assert_responses(&gateway, json!(rows)).await;
    }

    // Line 6 defines `plain`, whose password is not hashed. A `null` pointer expects a warning.
    let config = &users_file(&dir)["config"];
    let rows = json!([[config, null, "line 6 is ignored: the hash is not bcrypt"]]);
    assert_diagnostics("basic-auth", rows).await;
}

#[tokio::test]
async fn warns_about_file_without_usable_users() {
    let dir = TestDir::new()
        .file("empty", "# nobody\n")
        .file("broken", "ann\n");
    let rows = [
        ("missing", "cannot be read"),
        ("empty", "no users are defined"),
        ("broken", "line 1 is ignored: expected `name:hash`"),
    ];
    let rows =
        rows.map(|(name, message)| json!([{"users_file": dir.path().join(name)}, null, message]));
    assert_diagnostics("basic-auth", json!(rows)).await;
}

#[tokio::test]
async fn applies_file_changes_without_reload() {
    let dir = TestDir::new();
    let (gateway, _upstream) = start_echo_site(json!([users_file(&dir)]), json!([]));

    // The file does not exist yet.
    let rows = json!([[basic_request("ann", PASSWORD), 503, {"code": "auth_unavailable"}]]);
    assert_responses(&gateway, rows).await;
    let wait_for_status = async |user: &str, status: u16| {
        let request = basic_request(user, PASSWORD);
        let has_status = async || send(&gateway, &request).await.status == status;
        poll_until(DEADLINE, &format!("{status} for {user}"), has_status).await;
    };

    let (_, bcrypt) = HASHES[3];
    dir.write("users", &format!("ann:{bcrypt}\nbob:{bcrypt}\n"));
    wait_for_status("ann", 200).await;
    wait_for_status("bob", 200).await;

    // The correct passwords are cached now. One user gets another password, and one is removed.
    dir.write("users", &format!("ann:{HASH_OF_OTHER}\ncy:{SHA_HASH}\n"));
    wait_for_status("cy", 200).await;
    let rows = json!([
        [basic_request("ann", PASSWORD), 401],
        [basic_request("bob", PASSWORD), 401],
        [basic_request("ann", "other"), 200]
    ]);
    assert_responses(&gateway, rows).await;

    std::fs::remove_file(dir.path().join("users")).unwrap();
    wait_for_status("cy", 503).await;
}

/// Each route has its own user `ann`, with a different password, and both routes use one cache.
#[tokio::test]
async fn users_with_same_name_share_neither_password_nor_cached_response() {
    for per_consumer in [false, true] {
        let upstream = super::header_driven_upstream();
        let route = |name: &str| {
            let basic_auth =
                json!({"name": "basic-auth", "config": {"users": format!("${{secret:{name}}}")}});
            json!({"name": name, "paths": ["/**"], "headers": {"x-site": name}, "service": "svc", "plugins": [basic_auth]})
        };
        let secret =
            |name: &str, hash: &str| json!({"name": name, "data": format!("ann:{hash}\n")});
        let mut bundle = proxy_to(upstream.url());
        bundle["services"][0]["plugins"] =
            json!([{"name": "cache", "config": {"per_consumer": per_consumer}}]);
        bundle["routes"] = json!([route("a"), route("b")]);
        bundle["secrets"] = json!([secret("a", SHA_HASH), secret("b", HASH_OF_OTHER)]);
        let gateway = TestGateway::start(json!({}));
        gateway.apply(bundle).await;
        let request_to = |site: &str, password: &str| {
            let request = basic_request("ann", password);
            format!("{request}\nX-Site: {site}\nSay-Cache-Control: public, max-age=600")
        };

        // The body numbers the upstream requests, so a repeated number is a cache hit.
        let rows = json!([
            [request_to("a", PASSWORD), 200, {"body": "1"}],
            [request_to("a", PASSWORD), 200, {"body": "1"}],
            [request_to("b", PASSWORD), 401],
            [request_to("b", "other"), 200, {"body": "2"}],
            [request_to("a", "other"), 401],
        ]);
        assert_responses(&gateway, rows).await;

        // After a password change, the name may belong to another person, so the cache misses.
        gateway
            .apply(json!({"secrets": [secret("a", HASH_OF_OTHER)]}))
            .await;
        let rows = json!([[request_to("a", PASSWORD), 401], [request_to("a", "other"), 200, {"body": "3"}]]);
        assert_responses(&gateway, rows).await;
    }
}

#[tokio::test]
async fn rejects_even_consumers_when_user_list_is_empty() {
    let consumers = json!([{"name": "ann", "credentials": [{"basic": {"username": "ann", "password_hash": SHA_HASH}}]}]);
    let (gateway, _upstream) = start_echo_site(
        json!([{"name": "basic-auth", "config": {"users": ""}}]),
        consumers,
    );
    assert_responses(
        &gateway,
        json!([[basic_request("ann", PASSWORD), 401], ["GET /", 401]]),
    )
    .await;
}

#[tokio::test]
async fn reports_user_errors_without_quoting_secret() {
    let upstream = TestUpstream::echo();
    let gateway = TestGateway::start(json!({}));
    for (config, status, expected) in [
        (
            json!({"users": "${secret:users}"}),
            200,
            "line 2 is ignored",
        ),
        (
            json!({"users": "${secret:users}", "users_file": "a"}),
            422,
            "either `users` or `users_file`",
        ),
    ] {
        let mut bundle = proxy_with_plugins(
            upstream.url(),
            json!([{"name": "basic-auth", "config": config}]),
        );
        bundle["secrets"] =
            json!([{"name": "users", "data": format!("ann:{SHA_HASH}\nbob:{PASSWORD}\n")}]);
        let reply = gateway.admin("POST", "/api/v1/apply", Some(bundle)).await;
        let text = reply.text();
        assert_eq!(reply.status, status, "{text}");
        assert!(
            text.contains(expected) && !text.contains(PASSWORD),
            "{text}"
        );
    }
}

#[tokio::test]
async fn maps_file_users_to_consumers() {
    let dir = TestDir::new().file("users", &format!("ann:{SHA_HASH}\nbob:{SHA_HASH}\n"));
    let set = json!({"headers": {"X-User": "{consumer.name}/{consumer.metadata.plan}"}});
    let plugins = json!([users_file(&dir), {"name": "request-transform", "config": {"placeholders": true, "set": set}}]);
    let consumers = json!([
        {"name": "ann", "groups": ["staff"], "metadata": {"plan": "gold"}},
        {"name": "cy", "credentials": [{"basic": {"username": "cy", "password_hash": SHA_HASH}}]},
    ]);
    let (gateway, upstream) = start_echo_site(plugins, consumers);
    for (name, user, groups) in [("ann", "ann/gold", Some("staff")), ("bob", "bob/", None)] {
        assert_responses(&gateway, json!([[basic_request(name, PASSWORD), 200]])).await;
        assert_received_headers(
            &upstream,
            json!({"x-user": user, "x-consumer-groups": groups}),
        );
    }

    // With a file, a consumer's own password is not accepted.
    assert_responses(&gateway, json!([[basic_request("cy", PASSWORD), 401]])).await;
}

fn transform(config: &Value) -> Value {
    json!({"name": "request-transform", "config": config})
}

#[tokio::test]
async fn authenticates_whether_or_not_earlier_transform_keeps_authorization() {
    let dir = TestDir::new().file("users", &format!("ann:{SHA_HASH}\n"));
    for kept_headers in [json!(["Authorization"]), json!([])] {
        let keep = transform(&json!({"keep": {"headers": kept_headers}}));
        let (gateway, upstream) = start_echo_site(json!([keep, users_file(&dir)]), json!([]));
        let rows = json!([
            ["GET /", 401],
            [basic_request("ann", "wrong"), 401],
            [basic_request("ann", PASSWORD) + "\nX-Other: 1", 200],
        ]);
        assert_responses(&gateway, rows).await;
        let expected =
            json!({"x-consumer-username": "ann", "authorization": null, "x-other": null});
        assert_received_headers(&upstream, expected);
    }
}

#[tokio::test]
async fn forwards_service_password_unless_file_has_its_user() {
    let dir = TestDir::new().file("users", &format!("ann:{SHA_HASH}\n"));
    let upstream = TestUpstream::echo();
    // The service's transform sets a password before the route authenticates. If the file has that
    // user, the password logs in every client, and is removed like any accepted credential.
    for (user, unauthenticated_status) in [("provider", 401), ("ann", 200)] {
        let encoded = BASE64.encode(format!("{user}:{PASSWORD}").as_bytes());
        let header = format!("Basic {encoded}");
        let replace_credentials = transform(&json!({
            "remove": {"headers": ["authorization"]},
            "add": {"headers": {"authorization": header}},
        }));
        let mut bundle = proxy_to(upstream.url());
        bundle["services"][0]["plugins"] = json!([replace_credentials]);
        bundle["routes"][0]["plugins"] = json!([users_file(&dir)]);
        let rows = json!([
            ["GET /", unauthenticated_status],
            [basic_request("ann", PASSWORD), 200]
        ]);
        // New input that logs in every client is an error.
        let gateway = TestGateway::start(json!({}));
        gateway.restore(bundle).await;
        assert_responses(&gateway, rows).await;
        let forwarded = (user == "provider").then_some(header);
        assert_received_headers(&upstream, json!({"authorization": forwarded}));
    }
}

#[test]
fn names_utf_16_without_a_byte_order_mark() {
    let text: String = "ann:hash\n".chars().flat_map(|ch| ['\0', ch]).collect();
    let route = json!({"name": "all", "paths": ["/**"], "plugins": [{"name": "basic-auth", "config": {"users_file": "users"}}, "mock"]});
    let config = json!({"version": 1, "resources": {"routes": [route]}});
    let dir = TestDir::new().file("users", &text);
    let dir = dir.file("dgate.yaml", &config.to_string());
    let output = dir.run(&["check", "dgate.yaml"]);
    assert!(format!("{output:?}").contains("UTF-16"), "{output:?}");
}
