//! Tests of authentication in a whole gateway, including headers for upstreams, modules, the log,
//! and changes of consumers. The tests of each plugin are in its crate.

use data_encoding::BASE64;
use dgate::consumer::Credential;
use dgate::resource::{Key, Kind};
use dgate_model::resource::Spec;
use dgate_tests::client::{DEADLINE, Reply, get, poll_until, send_raw};
use dgate_tests::gateway::{TestGateway, call, proxy_to};
use dgate_tests::process::Process;
use dgate_tests::upstream::{RecordedRequest, TestUpstream};
use serde_json::{Value, json};
use std::net::SocketAddr;

/// The consumers `ann` with a key and two groups, `bob` with a key, and `guest` without either.
/// The only route, `/**`, uses `plugins`.
fn bundle_with_consumers(upstream: &TestUpstream, plugins: Value) -> Value {
    let mut bundle = proxy_to(upstream.url());
    bundle["routes"][0]["plugins"] = plugins;
    bundle["consumers"] = json!([
        {"name": "ann", "credentials": [{"key": "key-of-ann"}], "groups": ["staff", "gold"], "metadata": {"plan": 7}},
        {"name": "bob", "credentials": [{"key": "key-of-bob"}]},
        {"name": "guest", "groups": ["guests"]},
    ]);
    bundle
}

/// Sends a GET request with these headers.
async fn get_with_headers(addr: SocketAddr, path: &str, headers: &[(&str, &str)]) -> Reply {
    let mut request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n");
    for (name, value) in headers {
        request += &format!("{name}: {value}\r\n");
    }
    send_raw(addr, request + "\r\n").await
}

/// Identity headers that only the gateway may set, in various spellings.
const FORGED_IDENTITY: [(&str, &str); 6] = [
    ("X-Consumer-Username", "root"),
    ("X-Consumer-Groups", "admin"),
    ("x_consumer_username", "root"),
    ("X_Consumer-Custom-Id", "root"),
    ("X-Credential-Identifier", "root"),
    ("X_CREDENTIAL_USERNAME", "root"),
];

/// The sorted lines of the headers that identify the consumer.
fn identity_headers(request: &RecordedRequest) -> Vec<String> {
    let mut lines = Vec::new();
    for (name, value) in &request.headers {
        let with_hyphens = name.as_str().replace('_', "-");
        if with_hyphens.starts_with("x-consumer") || with_hyphens.starts_with("x-credential") {
            lines.push(format!("{name}: {}", value.to_str().unwrap()));
        }
    }
    lines.sort();
    lines
}

/// Returns what the upstream receives from a trusted proxy. Only `/keyed` has `key-auth`.
async fn forward_from_trusted_proxy(path: &str, headers: &[(&str, &str)]) -> RecordedRequest {
    let upstream = TestUpstream::echo();
    let optional_key_auth = json!({"name": "key-auth", "config": {"anonymous": "guest"}});
    let mut bundle = bundle_with_consumers(&upstream, json!([]));
    let route = json!({"name": "keyed", "paths": ["/keyed"], "service": "svc", "plugins": [optional_key_auth]});
    bundle["routes"].as_array_mut().unwrap().push(route);
    let config = json!({"proxy": {"trusted_proxies": ["127.0.0.0/8"]}});
    let gateway = TestGateway::configured(bundle, config);
    let response = get_with_headers(gateway.addr(), path, headers).await;
    assert_eq!(response.status, 200);
    upstream.requests().pop().unwrap()
}

#[tokio::test]
async fn removes_forged_identity_on_open_route() {
    let forwarded = forward_from_trusted_proxy("/open", &FORGED_IDENTITY).await;
    assert_eq!(identity_headers(&forwarded), Vec::<String>::new());
}

#[tokio::test]
async fn replaces_forged_identity_with_anonymous_consumer() {
    let forwarded = forward_from_trusted_proxy("/keyed", &FORGED_IDENTITY).await;
    assert_eq!(
        identity_headers(&forwarded),
        ["x-consumer-groups: guests", "x-consumer-username: guest"]
    );
}

#[tokio::test]
async fn replaces_key_with_identity_headers_that_connection_header_cannot_remove() {
    let mut headers = FORGED_IDENTITY.to_vec();
    headers.push(("apikey", "key-of-ann"));
    headers.push(("Connection", "X-Consumer-Username, x-credential-identifier"));
    let forwarded = forward_from_trusted_proxy("/keyed", &headers).await;
    let identity = identity_headers(&forwarded);
    assert_eq!(identity.len(), 3, "{identity:?}");
    assert_eq!(identity[0], "x-consumer-groups: staff,gold");
    assert_eq!(identity[1], "x-consumer-username: ann");
    assert!(identity[2].starts_with("x-credential-identifier: "));
    assert_eq!(forwarded.header("apikey"), None);
}

#[tokio::test]
async fn removes_identity_and_forwarding_trailers() {
    let upstream = TestUpstream::echo();
    let gateway = TestGateway::start(proxy_to(upstream.url()));
    let trailers = [
        "X-Sum",
        "X-Consumer-Username",
        "x_credential_id",
        "X-Forwarded-For",
    ];
    let trailer_lines = trailers.map(|name| format!("{name}: 7\r\n")).concat();
    let response = send_raw(
        gateway.addr(),
        format!(
            "POST / HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\nTrailer: {}\r\n\r\n2\r\nhi\r\n0\r\n{trailer_lines}\r\n",
            trailers.join(", ")
        ),
    );
    assert_eq!(response.await.status, 200);
    let forwarded = upstream.requests().pop().unwrap().trailers.unwrap();
    assert_eq!(forwarded.len(), 1, "{forwarded:?}");
    assert_eq!(forwarded["x-sum"], "7");
}

#[tokio::test]
async fn connection_header_removes_client_headers_but_not_gateway_headers() {
    let upstream = TestUpstream::echo();
    let add = json!({"add": {"headers": {"x-internal-role": "reader"}}});
    let transform = json!([{"name": "request-transform", "config": add}]);
    let gateway = TestGateway::start(bundle_with_consumers(&upstream, transform));
    let headers = [
        ("Connection", "X-Internal-Role, x-own"),
        ("X-Own", "for this hop"),
    ];
    assert_eq!(
        get_with_headers(gateway.addr(), "/", &headers).await.status,
        200
    );
    let forwarded = &upstream.requests()[0];
    assert_eq!(forwarded.header("x-internal-role"), Some("reader"));
    assert_eq!(forwarded.header("x-own"), None);
}

#[tokio::test]
async fn removes_key_only_after_all_auth_plugins_have_read_it() {
    let upstream = TestUpstream::echo();
    let mut bundle = bundle_with_consumers(&upstream, json!([{"name": "key-auth"}]));
    // Both the namespace and the route need the key.
    bundle["namespaces"][0]["plugins"] = json!([{"name": "key-auth"}]);
    let gateway = TestGateway::start(bundle);
    for (target, headers) in [
        ("/?a=1&apikey=key-of-ann", &[][..]),
        ("/?a=1", &[("apikey", "key-of-ann")]),
    ] {
        assert_eq!(
            get_with_headers(gateway.addr(), target, headers)
                .await
                .status,
            200
        );
        let forwarded = upstream.requests().pop().unwrap();
        assert_eq!(forwarded.uri, "/?a=1");
        assert_eq!(forwarded.header("apikey"), None);
        assert_eq!(forwarded.header("x-consumer-username"), Some("ann"));
    }
}

#[tokio::test]
async fn rate_limits_anonymous_consumer_per_client_ip() {
    let upstream = TestUpstream::echo();
    let plugins = json!([
        {"name": "key-auth", "config": {"anonymous": "guest"}},
        {"name": "rate-limit", "config": {"limit": 1, "window": "1h", "by": "consumer"}},
    ]);
    let config = json!({"proxy": {"trusted_proxies": ["127.0.0.0/8"]}});
    let gateway = TestGateway::configured(bundle_with_consumers(&upstream, plugins), config);
    for (ip, status) in [("192.0.2.1", 200), ("192.0.2.2", 200), ("192.0.2.1", 429)] {
        let headers = [("X-Forwarded-For", ip)];
        let response = get_with_headers(gateway.addr(), "/", &headers).await;
        assert_eq!(response.status, status, "{ip}");
    }
}

/// A gateway that admits only the group `staff`, by key.
fn start_for_staff() -> (TestGateway, TestUpstream) {
    let upstream = TestUpstream::echo();
    let plugins = json!([{"name": "key-auth"}, {"name": "acl", "config": {"allow": ["staff"]}}]);
    let gateway = TestGateway::start(bundle_with_consumers(&upstream, plugins));
    (gateway, upstream)
}

#[tokio::test]
async fn rejects_missing_or_unknown_key_with_401_problem() {
    let (gateway, upstream) = start_for_staff();
    for (headers, challenge) in [
        (&[][..], "Key"),
        (&[("apikey", "nonsense")][..], "Key error=\"invalid_key\""),
    ] {
        let rejection = get_with_headers(gateway.addr(), "/", headers).await;
        assert_eq!(
            (rejection.status, rejection.header("www-authenticate")),
            (401, Some(challenge))
        );
        assert_eq!(
            rejection.header("content-type"),
            Some("application/problem+json")
        );
        assert_eq!(rejection.json()["code"], "unauthorized");
        assert!(!rejection.text().contains("nonsense"), "the key is quoted");
    }
    assert!(upstream.requests().is_empty());
}

#[tokio::test]
async fn rejects_consumer_outside_allowed_group_with_403() {
    let (gateway, upstream) = start_for_staff();
    let bob = get_with_headers(gateway.addr(), "/", &[("apikey", "key-of-bob")]).await;
    assert_eq!(
        (bob.status, &bob.json()["code"]),
        (403, &json!("forbidden"))
    );
    assert!(upstream.requests().is_empty());
}

#[tokio::test]
async fn removes_accepted_key_without_reencoding_query() {
    let (gateway, upstream) = start_for_staff();
    let ann = get_with_headers(gateway.addr(), "/?apikey=key-of-ann&x=%7e", &[]).await;
    assert_eq!(ann.status, 200);
    assert_eq!(upstream.requests()[0].uri, "/?x=%7e");
}

/// A gateway whose route `r` has `key-auth`, and a module that responds with the consumer.
fn start_with_consumer_module() -> Process {
    let source = "export const requestHandler = ({ consumer: c }) => ({ name: c.name, groups: c.groups, plan: c.metadata.plan });";
    let bundle = json!({
        "namespaces": [{"name": "default"}],
        "consumers": [{"name": "ann", "credentials": [{"key": "key-of-ann"}], "groups": ["staff"], "metadata": {"plan": 7}}],
        "modules": [{"name": "m", "source": source}],
        "routes": [{"name": "r", "paths": ["/**"], "modules": ["m"], "plugins": [{"name": "key-auth"}]}],
    });
    Process::start(json!({"resources": bundle}))
}

#[tokio::test]
async fn shows_consumer_to_module() {
    let process = start_with_consumer_module();
    let response = get_with_headers(process.addr(), "/?apikey=key-of-ann", &[]).await;
    let expected = json!({"name": "ann", "groups": ["staff"], "plan": 7});
    assert_eq!(response.json(), expected);
}

#[tokio::test]
async fn logs_consumer_without_its_key() {
    let process = start_with_consumer_module();
    get_with_headers(process.addr(), "/?apikey=key-of-ann", &[]).await;
    let read_log = async || {
        call(
            process.admin_addr(),
            "GET",
            "/api/v1/logs?route=r",
            &[],
            None,
        )
        .await
    };
    let is_logged = async || read_log().await.text().contains("\"consumer\":\"ann\"");
    poll_until(DEADLINE, "the access record", is_logged).await;
    assert!(!read_log().await.text().contains("key-of-ann"));
}

async fn status_with_key(gateway: &TestGateway, key: &str) -> u16 {
    get_with_headers(gateway.addr(), "/", &[("apikey", key)])
        .await
        .status
}

/// Changes the groups and tags of `ann`, without naming her credentials.
async fn move_ann_to_staff_only(gateway: &TestGateway) {
    let change = json!({"groups": ["staff"], "tags": ["changed"]});
    let response = gateway
        .admin("PUT", "/api/v1/consumer/default/ann", Some(change))
        .await;
    assert_eq!(response.status, 200, "{}", response.text());
}

#[tokio::test]
async fn replaces_key_immediately() {
    let upstream = TestUpstream::echo();
    let mut bundle = bundle_with_consumers(&upstream, json!([{"name": "key-auth"}]));
    let gateway = TestGateway::start(bundle.clone());
    assert_eq!(status_with_key(&gateway, "key-of-ann").await, 200);

    bundle["consumers"][0]["credentials"] = json!([{"key": "new-key"}]);
    gateway.apply(bundle).await;
    assert_eq!(status_with_key(&gateway, "key-of-ann").await, 401);
    assert_eq!(status_with_key(&gateway, "new-key").await, 200);
}

#[tokio::test]
async fn applies_consumer_change_without_losing_omitted_credentials() {
    let (gateway, upstream) = start_for_staff();
    assert_eq!(status_with_key(&gateway, "key-of-ann").await, 200);
    move_ann_to_staff_only(&gateway).await;
    assert_eq!(status_with_key(&gateway, "key-of-ann").await, 200);
    assert_eq!(
        upstream.requests()[1].header("x-consumer-groups"),
        Some("staff")
    );
}

#[tokio::test]
async fn keeps_rate_limit_count_across_consumer_changes() {
    let upstream = TestUpstream::echo();
    let limit =
        json!({"name": "rate-limit", "config": {"limit": 3, "window": "1h", "by": "consumer"}});
    let mut bundle = bundle_with_consumers(&upstream, json!([{"name": "key-auth"}, limit]));
    let gateway = TestGateway::start(bundle.clone());
    assert_eq!(status_with_key(&gateway, "key-of-ann").await, 200);

    bundle["consumers"][0]["credentials"] = json!([{"key": "new-key"}]);
    gateway.apply(bundle).await;
    assert_eq!(status_with_key(&gateway, "new-key").await, 200);

    move_ann_to_staff_only(&gateway).await;
    assert_eq!(status_with_key(&gateway, "new-key").await, 200);
    assert_eq!(status_with_key(&gateway, "new-key").await, 429);
}

#[tokio::test]
async fn revokes_only_key_of_deleted_consumer() {
    let upstream = TestUpstream::echo();
    let gateway = TestGateway::start(bundle_with_consumers(
        &upstream,
        json!([{"name": "key-auth"}]),
    ));
    assert_eq!(status_with_key(&gateway, "key-of-ann").await, 200);

    let response = gateway
        .admin("DELETE", "/api/v1/consumer/default/ann", None)
        .await;
    assert_eq!(response.status, 204);
    assert_eq!(status_with_key(&gateway, "key-of-ann").await, 401);
    assert_eq!(status_with_key(&gateway, "key-of-bob").await, 200);
}

#[tokio::test]
async fn ignores_consumers_of_other_namespaces() {
    let upstream = TestUpstream::echo();
    let mut bundle = bundle_with_consumers(&upstream, json!([{"name": "key-auth"}]));
    let resources_of_other = json!({
        "namespaces": {"name": "other"},
        "domains": {"namespace": "other", "name": "d", "patterns": ["other.test"]},
        "services": {"namespace": "other", "name": "svc", "urls": [upstream.url()]},
        "routes": {"namespace": "other", "name": "r", "paths": ["/**"], "service": "svc", "plugins": [{"name": "key-auth"}]},
        "consumers": {"namespace": "other", "name": "eve", "credentials": [{"key": "key-of-eve"}]},
    });
    for (kind, resource) in resources_of_other.as_object().unwrap() {
        let list = &mut bundle[kind];
        if list.is_null() {
            *list = json!([]);
        }
        list.as_array_mut().unwrap().push(resource.clone());
    }
    let gateway = TestGateway::start(bundle);

    let status = async |host: &str, key: &str| {
        let request = format!("GET / HTTP/1.1\r\nHost: {host}\r\napikey: {key}\r\n\r\n");
        send_raw(gateway.addr(), request).await.status
    };
    assert_eq!(status("other.test", "key-of-eve").await, 200);
    assert_eq!(status("other.test", "key-of-ann").await, 401);
    assert_eq!(status("a.test", "key-of-ann").await, 200);
    assert_eq!(status("a.test", "key-of-eve").await, 401);
}

#[tokio::test]
async fn rejects_changes_that_leave_anonymous_consumer_missing() {
    let upstream = TestUpstream::echo();
    let optional_key_auth = json!({"name": "key-auth", "config": {"anonymous": "guest"}});
    let mut bundle = bundle_with_consumers(
        &upstream,
        json!([{"name": "request-id"}, optional_key_auth]),
    );
    let gateway = TestGateway::start(bundle.clone());
    assert_eq!(get(gateway.addr(), "/").await.status, 200);

    // The consumer cannot be deleted while a plugin names it.
    let response = gateway
        .admin("DELETE", "/api/v1/consumer/default/guest", None)
        .await;
    assert_eq!(response.status, 422, "{}", response.text());

    // A plugin cannot name a consumer that does not exist.
    bundle["routes"][0]["plugins"][1]["config"]["anonymous"] = "nobody".into();
    let response = gateway
        .admin("POST", "/api/v1/apply", Some(bundle.clone()))
        .await;
    let error = &response.json()["errors"][0];
    assert_eq!(response.status, 422);
    assert_eq!(error["pointer"], "/routes/0/plugins/1/config/anonymous");
    assert!(
        error["detail"].as_str().unwrap().contains("`nobody`"),
        "{error}"
    );

    // The check also applies to the plugins of a namespace.
    bundle["routes"][0]["plugins"] = json!([]);
    bundle["namespaces"][0]["plugins"] =
        json!([{"name": "key-auth", "config": {"anonymous": "nobody"}}]);
    let response = gateway.admin("POST", "/api/v1/apply", Some(bundle)).await;
    assert_eq!(response.status, 422, "{}", response.text());
    assert_eq!(get(gateway.addr(), "/").await.status, 200);
}

/// The value of `Authorization` for HTTP basic authentication.
fn basic_authorization(user: &str, password: &str) -> String {
    let text = BASE64.encode(format!("{user}:{password}").as_bytes());
    format!("Basic {text}")
}

/// The bcrypt hash of `correct horse`.
const BCRYPT_HASH: &str = "$2b$04$abcdefghijklmnopqrstuujydOTSfIH/d5oUHpsygqV5X9xJLQc6e";

fn password_credentials(password: &str) -> Value {
    json!([{"basic": {"username": "ann", "password": password}}])
}

/// A gateway with `basic-auth`, on which `ann` has this password.
fn start_with_password(password: &str) -> (TestGateway, TestUpstream) {
    let upstream = TestUpstream::echo();
    let mut bundle = bundle_with_consumers(&upstream, json!([{"name": "basic-auth"}]));
    bundle["consumers"][0]["credentials"] = password_credentials(password);
    (TestGateway::start(bundle), upstream)
}

async fn status_with_password(gateway: &TestGateway, user: &str, password: &str) -> u16 {
    let value = basic_authorization(user, password);
    get_with_headers(gateway.addr(), "/", &[("Authorization", &value)])
        .await
        .status
}

/// Replaces the credentials of `ann` through the Admin API, and sets her groups to `staff`.
async fn put_credentials(gateway: &TestGateway, credentials: Value) -> Reply {
    let consumer = json!({"credentials": credentials, "groups": ["staff"]});
    gateway
        .admin("PUT", "/api/v1/consumer/default/ann", Some(consumer))
        .await
}

/// The stored hash of `ann`. Panics if the password itself is stored.
fn stored_password_hash(gateway: &TestGateway) -> String {
    let state = gateway.control().state();
    let key = Key::new(Kind::Consumer, "default", "ann");
    let Spec::Consumer(consumer) = &state.get(&key).unwrap().spec else {
        panic!("no consumer");
    };
    match &consumer.credentials.as_ref().unwrap()[0] {
        Credential::Basic(basic) if basic.password.is_none() => {
            basic.password_hash.clone().unwrap()
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn verifies_hashed_passwords() {
    let (gateway, _upstream) = start_with_password("pa:ss");
    // Twice, because the second request uses the cached result.
    assert_eq!(status_with_password(&gateway, "ann", "pa:ss").await, 200);
    assert_eq!(status_with_password(&gateway, "ann", "pa:ss").await, 200);
    assert_eq!(status_with_password(&gateway, "ann", "wrong").await, 401);
    assert_eq!(status_with_password(&gateway, "eve", "pa:ss").await, 401);
}

#[tokio::test]
async fn replaces_basic_credentials_with_identifier() {
    let (gateway, upstream) = start_with_password("pa:ss");
    // Twice, because the second request uses the cached result.
    for _ in 0..2 {
        assert_eq!(status_with_password(&gateway, "ann", "pa:ss").await, 200);
    }
    let forwarded = &upstream.requests()[1];
    assert_eq!(forwarded.header("x-credential-identifier"), Some("ann"));
    assert_eq!(forwarded.header("authorization"), None);
}

#[tokio::test]
async fn sends_basic_challenge_without_credentials() {
    let (gateway, _upstream) = start_with_password("pa:ss");
    let rejection = get(gateway.addr(), "/").await;
    let challenge = rejection.header("www-authenticate").unwrap();
    assert!(
        challenge.starts_with("Basic realm=\"dgate\""),
        "{challenge}"
    );
}

#[tokio::test]
async fn keeps_argon2_hash_and_revision_when_password_is_unchanged() {
    let (gateway, _upstream) = start_with_password("pa:ss");
    let first_hash = stored_password_hash(&gateway);
    assert!(first_hash.starts_with("$argon2id$"), "{first_hash}");

    // The first write changes the groups of `ann`. The second changes nothing.
    let first = put_credentials(&gateway, password_credentials("pa:ss")).await;
    let second = put_credentials(&gateway, password_credentials("pa:ss")).await;
    assert_eq!(second.json()["revision"], first.json()["revision"]);
    assert_eq!(stored_password_hash(&gateway), first_hash);
    assert_eq!(status_with_password(&gateway, "ann", "pa:ss").await, 200);
}

#[tokio::test]
async fn replaces_cached_password_immediately() {
    let (gateway, _upstream) = start_with_password("pa:ss");
    let first_hash = stored_password_hash(&gateway);
    // This request caches the old password.
    assert_eq!(status_with_password(&gateway, "ann", "pa:ss").await, 200);

    let response = put_credentials(&gateway, password_credentials("new")).await;
    assert_eq!(response.status, 200);
    assert_eq!(status_with_password(&gateway, "ann", "pa:ss").await, 401);
    assert_eq!(status_with_password(&gateway, "ann", "new").await, 200);
    assert_ne!(stored_password_hash(&gateway), first_hash);
}

#[tokio::test]
async fn imports_bcrypt_hash() {
    let (gateway, _upstream) = start_with_password("old");
    assert_eq!(status_with_password(&gateway, "ann", "old").await, 200);

    let imported = json!([{"basic": {"username": "ann", "password_hash": BCRYPT_HASH}}]);
    assert_eq!(put_credentials(&gateway, imported).await.status, 200);
    assert_eq!(status_with_password(&gateway, "ann", "old").await, 401);
    assert_eq!(
        status_with_password(&gateway, "ann", "correct horse").await,
        200
    );
}

#[tokio::test]
async fn locates_invalid_basic_credential_without_quoting_password() {
    let (gateway, _upstream) = start_with_password("pa:ss");
    for (invalid, pointer) in [
        (json!({"username": "ann"}), "/credentials/0/basic"),
        (
            json!({"username": "ann", "password": "hush", "password_hash": BCRYPT_HASH}),
            "/credentials/0/basic",
        ),
        (
            json!({"username": "ann", "password_hash": "hush"}),
            "/credentials/0/basic/password_hash",
        ),
        (
            json!({"username": "a:nn", "password": "hush"}),
            "/credentials/0/basic/username",
        ),
        (
            json!({"username": "ann", "password": ""}),
            "/credentials/0/basic/password",
        ),
    ] {
        let response = put_credentials(&gateway, json!([{"basic": invalid}])).await;
        assert_eq!(response.status, 422, "{invalid}");
        assert!(!response.text().contains("hush"), "{}", response.text());
        assert_eq!(
            response.json()["errors"][0]["pointer"],
            pointer,
            "{}",
            response.text()
        );
    }
}

#[tokio::test]
async fn optional_auth_plugins_accept_either_credential_but_no_invalid_one() {
    let upstream = TestUpstream::echo();
    let allows_guest = json!({"anonymous": "guest"});
    let plugins = json!([
        {"name": "key-auth", "config": allows_guest},
        {"name": "basic-auth", "config": allows_guest},
        {"name": "acl", "config": {"deny": ["guests"]}},
    ]);
    let mut bundle = bundle_with_consumers(&upstream, plugins);
    bundle["consumers"][1]["credentials"] =
        json!([{"basic": {"username": "bob", "password": "pass"}}]);
    let gateway = TestGateway::start(bundle);
    let bob = basic_authorization("bob", "pass");
    let wrong_password = basic_authorization("bob", "no");

    // `Ok` has the forwarded consumer, and `Err` the status. The ACL denies the anonymous `guest`.
    for (headers, expected) in [
        (&[][..], Err(403)),
        (&[("apikey", "key-of-ann")], Ok("ann")),
        (&[("authorization", &*bob)], Ok("bob")),
        // Both credentials are valid, so the first consumer stays.
        (
            &[("apikey", "key-of-ann"), ("authorization", &*bob)],
            Ok("ann"),
        ),
        // One invalid credential fails the request, even if the other is valid.
        (
            &[
                ("apikey", "key-of-ann"),
                ("authorization", &*wrong_password),
            ],
            Err(401),
        ),
        (
            &[("apikey", "nonsense"), ("authorization", &*bob)],
            Err(401),
        ),
    ] {
        let response = get_with_headers(gateway.addr(), "/", headers).await;
        let requests = upstream.requests();
        let outcome = match response.status {
            200 => Ok(requests
                .last()
                .unwrap()
                .header("x-consumer-username")
                .unwrap()),
            status => Err(status),
        };
        assert_eq!(outcome, expected, "{headers:?}");
    }
}
