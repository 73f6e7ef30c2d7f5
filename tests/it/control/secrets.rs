//! Tests of secrets and other sensitive fields: plugins and services get their current values, no
//! response, log or file exposes them, and they survive a rollback.

use std::net::SocketAddr;
use std::path::Path;

use dgate::{BoxError, DGate, Exchange, Flow, Plugin, Response, Setup, plugin};
use dgate_tests::client::{Reply, get};
use dgate_tests::gateway::{TestGateway, call_api, loaded, proxy_to};
use dgate_tests::upstream::TestUpstream;
use rcgen::{CertificateParams, KeyPair};
use serde_json::{Value, json};

use super::{expect_status, serve_again, start_persistent};

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
struct StampConfig {
    /// The text that is added to every response.
    #[schemars(length(min = 1, max = 40))]
    text: String,
}

/// Adds its text to every response.
struct Stamp(String);

#[plugin]
impl Plugin for Stamp {
    const NAME: &'static str = "stamp";
    type Config = StampConfig;
    fn new(config: StampConfig, _: &Setup) -> Result<Self, BoxError> {
        if config.text.contains(' ') {
            return Err(format!("spaces in {:?}", config.text).into());
        }
        Ok(Self(config.text))
    }
    async fn response_modifier(&self, _: &Exchange, mut res: Response) -> Flow<Response> {
        res.headers_mut().append("x-stamp", self.0.parse()?);
        Ok(res)
    }
}

fn gateway_with_stamp(bundle: Value, config: Value) -> TestGateway {
    TestGateway::serving(
        DGate::builder()
            .plugin::<Stamp>()
            .loaded(loaded(bundle, config)),
    )
}

/// A list of plugins with one [`Stamp`].
fn stamp(text: &str) -> Value {
    json!([{"name": "stamp", "config": {"text": text}}])
}

/// The `x-stamp` headers of a response, from the innermost plugin to the outermost.
async fn stamps(gateway: &TestGateway) -> Vec<String> {
    let response = get(gateway.addr(), "/x").await;
    assert_eq!(response.status, 200, "{}", response.text());
    response
        .headers_named("x-stamp")
        .map(str::to_owned)
        .collect()
}

/// A gateway whose plugins refer to the secrets `a` (`one`) and `b` (`two`) at every level. The
/// first letter of a stamp is its level: route, service, namespace or global.
fn gateway_with_secrets(upstream: &TestUpstream) -> TestGateway {
    let mut bundle = proxy_to(upstream.url());
    bundle["secrets"] = json!([{"name": "a", "data": "one"}, {"name": "b", "data": "two"}]);
    bundle["namespaces"][0]["plugins"] = stamp("n-${secret:a}");
    bundle["services"][0]["plugins"] = stamp("s-${secret:a}${secret:b}");
    bundle["routes"][0]["plugins"] = stamp("r-${secret:b}");
    gateway_with_stamp(
        bundle,
        json!({"proxy": {"workers": 1, "plugins": stamp("g-${secret:a}")}}),
    )
}

#[tokio::test]
async fn changed_secret_applies_to_next_request() {
    let upstream = TestUpstream::echo();
    let gateway = gateway_with_secrets(&upstream);
    let admin = gateway.admin_addr();
    assert_eq!(
        stamps(&gateway).await,
        ["r-two", "s-onetwo", "n-one", "g-one"]
    );

    let secret = json!({"data": "1"});
    expect_status(admin, "PUT", "secret/default/a", Some(secret), 200).await;
    assert_eq!(stamps(&gateway).await, ["r-two", "s-1two", "n-1", "g-1"]);

    let secret = json!({"data": "2"});
    expect_status(admin, "PATCH", "secret/default/b", Some(secret), 200).await;
    assert_eq!(stamps(&gateway).await, ["r-2", "s-12", "n-1", "g-1"]);
}

#[tokio::test]
async fn put_without_data_keeps_secret_value() {
    let upstream = TestUpstream::echo();
    let gateway = gateway_with_secrets(&upstream);
    let admin = gateway.admin_addr();
    let secret = json!({"tags": ["x"]});
    expect_status(admin, "PUT", "secret/default/b", Some(secret), 200).await;
    assert_eq!(
        stamps(&gateway).await,
        ["r-two", "s-onetwo", "n-one", "g-one"]
    );
}

#[tokio::test]
async fn rejects_deleting_referenced_secret() {
    let upstream = TestUpstream::echo();
    let gateway = gateway_with_secrets(&upstream);
    let admin = gateway.admin_addr();

    // After these changes, only the configuration file refers to the secret `a`.
    let no_plugins = json!({"plugins": []});
    expect_status(admin, "PATCH", "namespace/default", Some(no_plugins), 200).await;
    let service = json!({"plugins": stamp("s-${secret:b}")});
    expect_status(admin, "PATCH", "service/default/svc", Some(service), 200).await;
    let rejected = expect_status(admin, "DELETE", "secret/default/a", None, 409).await;
    let global = json!({"kind": "configuration", "key": "proxy.plugins"});
    assert_eq!(rejected["referrers"], json!([global]), "{rejected}");
    let detail = rejected["detail"].as_str().unwrap();
    assert!(
        detail.contains("`proxy.plugins` of the configuration file"),
        "{detail}"
    );

    // The route and the service refer to the secret `b`.
    let rejected = expect_status(admin, "DELETE", "secret/default/b", None, 409).await;
    let mut referrer_kinds: Vec<_> = rejected["referrers"]
        .as_array()
        .unwrap()
        .iter()
        .map(|r| r["kind"].as_str().unwrap())
        .collect();
    referrer_kinds.sort_unstable();
    assert_eq!(referrer_kinds, ["route", "service"]);
}

#[tokio::test]
async fn rejects_reference_to_missing_secret() {
    let upstream = TestUpstream::echo();
    let gateway = gateway_with_secrets(&upstream);
    let admin = gateway.admin_addr();
    let route = json!({"paths": ["/**"], "service": "svc", "plugins": stamp("${secret:none}")});
    let rejected = expect_status(admin, "PUT", "route/default/all", Some(route), 422).await;
    assert_eq!(rejected["errors"][0]["pointer"], "/plugins/0/config/text");

    // The previous route still serves requests.
    assert_eq!(
        stamps(&gateway).await,
        ["r-two", "s-onetwo", "n-one", "g-one"]
    );
}

#[tokio::test]
async fn rejects_new_secret_without_data() {
    let gateway = TestGateway::start(json!({}));
    let admin = gateway.admin_addr();
    let secret = json!({"tags": []});
    let rejected = expect_status(admin, "PUT", "secret/default/new", Some(secret), 422).await;
    assert_eq!(rejected["errors"][0]["pointer"], "/data");
}

#[tokio::test]
async fn invalid_secret_error_omits_value() {
    let mut bundle = proxy_to("http://127.0.0.1:9");
    bundle["secrets"] = json!([{"name": "s", "data": "fine"}, {"name": "t", "data": "fine"}]);
    bundle["routes"][0]["plugins"] = stamp("${secret:s}-${secret:t}");
    let gateway = gateway_with_stamp(bundle, json!({"proxy": {"workers": 1}}));
    let admin = gateway.admin_addr();

    // The value of `t` becomes a prefix of each invalid value of `s`, so redacting only `t` would
    // leave the rest of `s` in the error.
    let secret = json!({"data": "hush"});
    expect_status(admin, "PUT", "secret/default/t", Some(secret), 200).await;
    for secret in [
        // Too long for the schema.
        "hush".repeat(20),
        // The plugin rejects spaces. Its error escapes quotes, line breaks and backslashes.
        "hush hu\"sh\n".into(),
        "hush x".into(),
        "hushhush \\ x".into(),
    ] {
        let rejected = call_api(
            admin,
            "PUT",
            "secret/default/s",
            Some(json!({"data": secret})),
        )
        .await;
        assert_eq!(rejected.status, 422, "{}", rejected.text());
        assert!(!rejected.text().contains("hush"), "{}", rejected.text());
        assert!(!rejected.text().contains("hu\\"), "{}", rejected.text());
    }
}

/// A gateway with the secrets `long`, `lines` and `key`, which all contain `hush`.
fn gateway_with_hush_secrets() -> TestGateway {
    TestGateway::start(json!({"namespaces": [{"name": "default"}], "secrets": [
        {"name": "long", "data": "hush".repeat(40)},
        {"name": "lines", "data": "hush1\nhush2("},
        {"name": "key", "data": "-----BEGIN hush\nhush"}]}))
}

/// A bundle with one route, which has this plugin.
fn bundle_with_plugin(name: &str, config: Value) -> Value {
    json!({"routes": [{"name": "leak", "paths": ["/leak"], "plugins": [{"name": name, "config": config}]}]})
}

#[tokio::test]
async fn errors_contain_no_part_of_secret() {
    let gateway = gateway_with_hush_secrets();
    let admin = gateway.admin_addr();
    let cert = rcgen::generate_simple_self_signed(["a.test".to_owned()]).unwrap();
    let tls = json!({"client_cert": cert.cert.pem(), "client_key": "${secret:key}"});
    let config_pointer = "/routes/0/plugins/0/config";
    for (bundle, pointer) in [
        // A value with another type, which the schema rejects.
        (
            bundle_with_plugin(
                "concurrency-limit",
                json!({"max_inflight": "${secret:long}"}),
            ),
            format!("{config_pointer}/max_inflight"),
        ),
        // An invalid regular expression, whose lines the plugin's error would quote.
        (
            bundle_with_plugin(
                "cors",
                json!({"allow_origins": ["https://a.test", "/(${secret:lines}/"]}),
            ),
            config_pointer.to_owned(),
        ),
        // A private key that is not valid PEM.
        (
            json!({"services": [{"name": "s", "urls": ["https://127.0.0.1:9"], "tls": tls}]}),
            "/services/0/tls".to_owned(),
        ),
    ] {
        let rejected = expect_status(admin, "POST", "apply?dry_run=true", Some(bundle), 422).await;
        assert!(!rejected.to_string().contains("hush"), "{rejected}");
        let error_pointer = super::pointers(&rejected)[0].to_owned();
        assert!(error_pointer.starts_with(&pointer), "{rejected}");
    }
}

#[tokio::test]
async fn type_error_omits_value_of_sensitive_field() {
    let gateway = TestGateway::start(json!({}));
    let admin = gateway.admin_addr();
    for (kind, field) in [("secrets", "data"), ("domains", "key")] {
        let bundle = json!({kind: [{"name": "x", field: 12_345_678}]});
        let rejected = expect_status(admin, "POST", "apply", Some(bundle), 422).await;
        assert!(!rejected.to_string().contains("12345678"), "{rejected}");
    }
}

#[tokio::test]
async fn error_shows_invalid_value_beside_secret() {
    let gateway = gateway_with_hush_secrets();
    let admin = gateway.admin_addr();
    // `soon` is invalid, but is no secret, so the error may quote it.
    let config = json!({"allow_origins": ["${secret:long}"], "max_age": "soon"});
    let rejected = expect_status(
        admin,
        "POST",
        "apply",
        Some(bundle_with_plugin("cors", config)),
        422,
    )
    .await;
    assert!(rejected.to_string().contains("soon"), "{rejected}");
}

/// A service whose client certificate belongs to `key`, which it reads from the secret `key`.
fn service_with_secret_key(key: &KeyPair) -> Value {
    let params = CertificateParams::new(["gateway.test".to_owned()]).unwrap();
    let cert = params.self_signed(key).unwrap().pem();
    json!({"urls": ["https://127.0.0.1:9"], "tls": {"client_cert": cert, "client_key": "${secret:key}"}})
}

/// A gateway with the secret `key`, and the service `s` that uses it.
async fn gateway_with_secret_key(key: &KeyPair) -> TestGateway {
    let gateway = TestGateway::start(json!({"namespaces": [{"name": "default"}]}));
    let admin = gateway.admin_addr();
    let secret = json!({"data": key.serialize_pem()});
    expect_status(admin, "PUT", "secret/default/key", Some(secret), 201).await;
    let service = service_with_secret_key(key);
    expect_status(admin, "PUT", "service/default/s", Some(service), 201).await;
    gateway
}

#[tokio::test]
async fn rejects_tls_key_from_missing_secret() {
    let gateway = TestGateway::start(json!({"namespaces": [{"name": "default"}]}));
    let admin = gateway.admin_addr();
    let service = service_with_secret_key(&KeyPair::generate().unwrap());
    expect_status(admin, "PUT", "service/default/s", Some(service), 422).await;
}

#[tokio::test]
async fn rejects_deleting_secret_used_as_tls_key() {
    let gateway = gateway_with_secret_key(&KeyPair::generate().unwrap()).await;
    let admin = gateway.admin_addr();
    let rejected = expect_status(admin, "DELETE", "secret/default/key", None, 409).await;
    assert_eq!(
        rejected["referrers"],
        json!([{"kind": "service", "key": "default/s"}])
    );
}

#[tokio::test]
async fn rejects_invalid_tls_key_without_showing_it() {
    let gateway = gateway_with_secret_key(&KeyPair::generate().unwrap()).await;
    let admin = gateway.admin_addr();
    let secret = json!({"data": "no key at all"});
    let rejected = expect_status(admin, "PUT", "secret/default/key", Some(secret), 422).await;
    assert!(
        !rejected.to_string().contains("no key at all"),
        "{rejected}"
    );
}

#[tokio::test]
async fn changed_tls_key_recompiles_route() {
    let key = KeyPair::generate().unwrap();
    let gateway = gateway_with_secret_key(&key).await;
    let admin = gateway.admin_addr();
    gateway
        .apply(json!({"routes": [{"name": "r", "paths": ["/"], "service": "s"}]}))
        .await;
    let compiled_route = || {
        let snapshot = gateway.control().snapshot().load_full();
        match snapshot.route("h", &mut dgate::Request::default()) {
            dgate_snapshot::Routed::Route(route, _) => route,
            _ => panic!("no route"),
        }
    };
    let before = compiled_route();

    // The text before the PEM block changes the secret, but the key still matches its certificate.
    let data = json!({"data": format!("Renewed\n{}", key.serialize_pem())});
    expect_status(admin, "PUT", "secret/default/key", Some(data), 200).await;
    // A reused route would keep the TLS client that has the previous key.
    let is_reused = std::sync::Arc::ptr_eq(&before, &compiled_route());
    assert!(!is_reused);
}

#[tokio::test]
async fn reports_plugin_error_once_for_any_number_of_routes() {
    let gateway = gateway_with_stamp(json!({}), json!({"proxy": {"workers": 1}}));
    let admin = gateway.admin_addr();
    // The namespace has an invalid stamp, and the service has an unknown plugin.
    let invalid = json!({"namespaces": [{"name": "n", "plugins": stamp("a b")}],
        "services": [{"namespace": "n", "name": "s", "urls": ["http://a"], "plugins": [{"name": "none"}]}]});
    let rejected = expect_status(admin, "POST", "apply", Some(invalid.clone()), 422).await;
    let expected = [
        "/namespaces/0/plugins/0/config",
        "/services/0/plugins/0/name",
    ];
    assert_eq!(super::pointers(&rejected), expected);

    // Two routes that inherit both plugins add no errors.
    let mut with_routes = invalid;
    let route = |name: &str| json!({"namespace": "n", "name": name, "paths": [format!("/{name}")], "service": "s"});
    with_routes["routes"] = json!([route("a"), route("b")]);
    let rejected = expect_status(admin, "POST", "apply", Some(with_routes), 422).await;
    assert_eq!(super::pointers(&rejected), expected);
}

/// Sensitive strings, and a bundle that contains them in all kinds of resources.
fn sensitive_bundle() -> (Vec<String>, Value) {
    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::new(["gateway.test".to_owned()]).unwrap();
    let cert = params.self_signed(&key).unwrap().pem();
    let key = key.serialize_pem();
    let sensitive = vec![
        "open-sesame".to_owned(),
        "my-api-key".to_owned(),
        "my-password".to_owned(),
        "my-hmac-secret".to_owned(),
        // The first line of the key after its PEM header.
        key.lines().nth(1).unwrap().to_owned(),
    ];
    let mut bundle = json!({
        "namespaces": [{"name": "default"}],
        "secrets": [{"name": "s", "data": "open-sesame"}],
        "consumers": [{"name": "c", "credentials": [{"key": "my-api-key"},
            {"basic": {"username": "u", "password": "my-password"}}, {"hmac": {"id": "i", "secret": "my-hmac-secret"}}]}],
    });
    bundle["domains"] =
        json!([{"name": "d", "patterns": ["gateway.test"], "cert": cert, "key": key}]);
    bundle["services"] = json!([{"name": "s", "urls": ["https://127.0.0.1:9"], "tls": {"client_cert": cert, "client_key": key}}]);
    (sensitive, bundle)
}

#[track_caller]
fn assert_contains_none(text: &str, sensitive: &[String]) {
    for secret in sensitive {
        assert!(!text.contains(secret.as_str()), "{secret} is in {text}");
    }
}

/// Asserts that no file below `dir` contains any of `texts`.
fn assert_no_file_contains(texts: &[String], dir: &Path) {
    let mut files = 0;
    let mut unvisited = vec![dir.to_owned()];
    while let Some(path) = unvisited.pop() {
        if path.is_dir() {
            unvisited.extend(
                std::fs::read_dir(path)
                    .unwrap()
                    .map(|entry| entry.unwrap().path()),
            );
            continue;
        }
        let bytes = std::fs::read(&path).unwrap();
        files += 1;
        for text in texts {
            let found = bytes
                .windows(text.len())
                .any(|part| part == text.as_bytes());
            assert!(!found, "{text} is in {}", path.display());
        }
    }
    // The search must not pass just because the directory is almost empty.
    assert!(files > 2, "{files} files in {}", dir.display());
}

#[tokio::test]
async fn keeps_sensitive_fields_through_rollback_without_exposing_them() {
    let (sensitive, bundle) = sensitive_bundle();
    // Only through the Admin API, because the configuration file would contain the strings.
    let process = start_persistent(json!({"namespaces": [{"name": "default"}]}));
    let admin = process.admin_addr();
    let mut responses = responses_that_could_leak(admin, bundle).await;

    // Roll back to the bundle after a restart, so that its sensitive fields must come from storage.
    let process = serve_again(process.kill());
    let admin = process.admin_addr();
    let rollback = call_api(admin, "POST", "rollback", Some(json!({"to": 2}))).await;
    assert_eq!(rollback.status, 200, "{}", rollback.text());
    responses.push(rollback);

    // No response, log or file contains a sensitive string.
    for response in &responses {
        let text = response.text();
        assert!(response.status < 500, "{text}");
        assert_contains_none(&text, &sensitive);
        // `responses_that_could_leak` has changed the secret to this value.
        assert!(!text.contains("another"), "{text}");
    }
    assert_contains_none(&process.output(), &sensitive);
    assert_no_file_contains(&sensitive, &process.dir().path().join("data"));

    assert_rollback_restored_sensitive_fields(admin).await;
}

/// Applies the bundle as revision 2, and then reads, changes and deletes its resources. Returns
/// the responses, including an error, the exports and the history.
async fn responses_that_could_leak(admin: SocketAddr, bundle: Value) -> Vec<Reply> {
    let mut responses = Vec::new();
    responses.push(call_api(admin, "POST", "apply", Some(bundle.clone())).await);
    for resource in [
        "secret/default/s",
        "consumer/default/c",
        "domain/default/d",
        "service/default/s",
    ] {
        responses.push(call_api(admin, "GET", resource, None).await);
        responses.push(call_api(admin, "PATCH", resource, Some(json!({"tags": ["x"]}))).await);
    }
    let secret = json!({"data": "another"});
    expect_status(admin, "PUT", "secret/default/s", Some(secret), 200).await;
    expect_status(admin, "DELETE", "consumer/default/c", None, 204).await;
    expect_status(admin, "DELETE", "domain/default/d", None, 204).await;
    // Errors beside sensitive fields.
    let mut invalid = bundle;
    invalid["secrets"][0]["tags"] = json!(1);
    invalid["consumers"][0]["credentials"][1]["basic"]["usernam"] = json!("u");
    invalid["domains"][0]["patterns"] = json!(["a b"]);
    invalid["services"][0]["urls"] = json!(["nope"]);
    let rejected = call_api(admin, "POST", "apply", Some(invalid)).await;
    assert_eq!(rejected.status, 422);
    responses.push(rejected);
    for path in [
        "export",
        "export?format=yaml",
        "revision",
        // The bundle, the first patch (of the secret), and the deletion of the consumer.
        "revision/2",
        "revision/3",
        "revision/8",
        "logs",
    ] {
        responses.push(call_api(admin, "GET", path, None).await);
    }
    responses
}

/// The API does not show sensitive fields, so this compares state hashes, which include them. A
/// rollback keeps the newer value of a secret, so the hash must equal that of revision 2 only after
/// the secret is reset by hand.
async fn assert_rollback_restored_sensitive_fields(admin: SocketAddr) {
    // A rollback leaves the consumer alone, so undo its deletion and its patch.
    for id in [8, 4] {
        expect_status(admin, "POST", "rollback", Some(json!({"undo": id})), 200).await;
    }
    let hash_after_rollback = super::state_hash(admin).await;
    let secret = json!({"data": "open-sesame"});
    expect_status(admin, "PUT", "secret/default/s", Some(secret), 200).await;
    let revision_2 = expect_status(admin, "GET", "revision/2", None, 200).await;
    let current_hash = super::state_hash(admin).await;
    // The reset has changed the state, so the rollback had kept the newer value.
    assert_ne!(hash_after_rollback, current_hash);
    // The tag that was patched in after revision 2 is gone, as the equal hashes require.
    let stored_secret = expect_status(admin, "GET", "secret/default/s", None, 200).await;
    assert!(stored_secret.get("tags").is_none(), "{stored_secret}");
    assert_eq!(current_hash, revision_2["state_hash"].as_str().unwrap());
}

/// With `watch_only`, callers can still make dry runs. They must not be able to read a secret by
/// placing it in a field whose error quotes the value.
#[tokio::test]
async fn read_only_dry_runs_reveal_no_secrets() {
    let secret = "pk-live-4711";
    let process = dgate_tests::process::Process::start(json!({
        "admin": {"watch_only": true},
        "resources": {
            "namespaces": [{"name": "default"}],
            "secrets": [{"name": "payments", "data": secret}],
        },
    }));

    // `anonymous` names a consumer that does not exist, and the error must not quote that name.
    let mock = json!({"name": "mock", "config": {}});
    for name in ["${secret:payments}", "x-${secret:payments}"] {
        for plugin in ["key-auth", "basic-auth", "jwt", "hmac-auth"] {
            let plugin = json!({"name": plugin, "config": {"anonymous": name}});
            let bundle =
                json!({"routes": [{"name": "r", "paths": ["/r"], "plugins": [plugin, mock]}]});
            let admin = process.admin_addr();
            let response = call_api(admin, "POST", "apply?dry_run=true", Some(bundle)).await;
            assert_eq!(response.status, 422, "{}", response.text());
            assert!(!response.text().contains(secret), "{}", response.text());
        }
    }
    assert!(!process.output().contains(secret));
}
