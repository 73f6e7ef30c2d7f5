//! Tests of `jwt` in a whole gateway: consumers' keys, an issuer's key set, tokens in cookies and
//! queries, and errors in the Admin API. The tests of single tokens are in the plugin's crate.

use std::io::Read;
use std::sync::{Arc, Mutex};
use std::time::{SystemTime, UNIX_EPOCH};

use axum_core::body::Body;
use dgate_tests::client::{DEADLINE, Reply, poll_until, send_raw};
use dgate_tests::gateway::{TestGateway, proxy_to};
use dgate_tests::tables::{assert_diagnostics, assert_responses, send};
use dgate_tests::upstream::TestUpstream;
use flate2::Compression;
use flate2::read::{GzEncoder, ZlibEncoder};
use http::Response;
use jsonwebtoken::jwk::{Jwk, KeyAlgorithm};
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, encode};
use rcgen::KeyPair;
use serde_json::{Value, json};

const SECRET: &str = "a-shared-secret-of-at-least-32-bytes";

/// A P-256 key.
struct Signer(KeyPair);

impl Signer {
    fn new() -> Self {
        Self(KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
    }

    fn jwk(&self, kid: &str) -> Jwk {
        let public = DecodingKey::from_ec_pem(self.0.public_key_pem().as_bytes()).unwrap();
        let mut jwk = Jwk::from_decoding_key(&public, Some(Algorithm::ES256)).unwrap();
        jwk.common.key_id = Some(kid.to_owned());
        jwk.common.key_algorithm = Some(KeyAlgorithm::ES256);
        jwk
    }

    fn token(&self, kid: Option<&str>, iss: &str) -> String {
        let key = EncodingKey::from_ec_pem(self.0.serialize_pem().as_bytes()).unwrap();
        signed_token(Algorithm::ES256, &key, kid, iss)
    }
}

/// A token for the user `ann` and the audience `api`, valid for five minutes. By default, `iss`
/// selects the consumer's credential.
fn signed_token(algorithm: Algorithm, key: &EncodingKey, kid: Option<&str>, iss: &str) -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let mut header = Header::new(algorithm);
    header.kid = kid.map(str::to_owned);
    // The user of key `k2` is not in the group staff.
    let groups = match kid {
        Some("k2") => json!([]),
        _ => json!(["staff"]),
    };
    let claims = json!({"iss": iss, "sub": "ann", "aud": "api", "exp": now.as_secs() + 300, "groups": groups});
    encode(&header, &claims, key).unwrap()
}

/// An issuer with replaceable keys.
fn start_issuer(keys: Vec<Jwk>) -> (TestUpstream, Arc<Mutex<Vec<Jwk>>>) {
    let keys = Arc::new(Mutex::new(keys));
    let published = keys.clone();
    let upstream = TestUpstream::with(move |_| {
        let set = json!({"keys": *published.lock().unwrap()}).to_string();
        async move { Response::new(Body::from(set)) }
    });
    (upstream, keys)
}

/// Sends the token, with a forged consumer header.
async fn send_bearer(gateway: &TestGateway, token: &str) -> Reply {
    let request = format!(
        "GET / HTTP/1.1\r\nHost: a\r\nX-Consumer-Username: root\r\nAuthorization: Bearer {token}\r\n\r\n"
    );
    send_raw(gateway.addr(), request).await
}

/// The value of a header in the last request that the upstream received.
fn received_header(upstream: &TestUpstream, name: &str) -> Option<String> {
    let last = upstream.requests().pop().unwrap();
    let value = last.headers.get(name)?;
    Some(value.to_str().unwrap().to_owned())
}

fn assert_unauthorized(response: &Reply) {
    assert_eq!(response.status, 401, "{}", response.text());
    assert_eq!(response.json()["code"], "unauthorized");
    let challenge = response.header("www-authenticate").unwrap();
    assert!(challenge.starts_with("Bearer realm="), "{challenge}");
}

fn jwt_bundle(upstream: &TestUpstream, config: Value) -> Value {
    let mut bundle = proxy_to(upstream.url());
    bundle["routes"][0]["plugins"] = json!([{"name": "jwt", "config": config}]);
    bundle
}

/// The namespace's `jwt` removes the token from the request, but the route's `jwt` still checks its
/// audience, which is `api`. If it saw no token, it would admit the request as `guest`.
#[tokio::test]
async fn applies_requirements_of_second_plugin() {
    let upstream = TestUpstream::echo();
    let secret = EncodingKey::from_secret(SECRET.as_bytes()).unwrap();
    let token = signed_token(Algorithm::HS256, &secret, None, "ann-1");
    for (audience, status) in [("api", 200), ("billing", 401)] {
        let strict = json!({"audiences": [audience], "anonymous": "guest"});
        let mut bundle = jwt_bundle(&upstream, strict);
        bundle["namespaces"][0]["plugins"] = json!([{"name": "jwt"}]);
        bundle["consumers"] = json!([
            {"name": "ann", "credentials": [{"jwt": {"key": "ann-1", "secret": SECRET}}]},
            {"name": "guest"},
        ]);
        let gateway = TestGateway::start(bundle);
        assert_eq!(
            send_bearer(&gateway, &token).await.status,
            status,
            "{audience}"
        );
    }
    assert_eq!(upstream.requests().len(), 1);
}

/// A gateway on which `ann` has the shared secret as key `ann-1`, and the signer's key as `ann-2`.
fn start_with_two_keys(upstream: &TestUpstream, ec_signer: &Signer) -> TestGateway {
    let mut bundle = jwt_bundle(upstream, json!({}));
    let keys = json!([
        {"jwt": {"key": "ann-1", "secret": SECRET}},
        {"jwt": {"key": "ann-2", "algorithm": "ES256", "public_key": ec_signer.0.public_key_pem()}},
    ]);
    bundle["consumers"] =
        json!([{"name": "ann", "groups": ["staff", "gold"], "credentials": keys}]);
    TestGateway::start(bundle)
}

#[tokio::test]
async fn identifies_consumer_by_each_of_its_keys() {
    let upstream = TestUpstream::echo();
    let ec_signer = Signer::new();
    let gateway = start_with_two_keys(&upstream, &ec_signer);
    for (token, id) in [
        (hs256_token(None, "ann-1"), "ann-1"),
        (ec_signer.token(None, "ann-2"), "ann-2"),
    ] {
        assert_eq!(send_bearer(&gateway, &token).await.status, 200, "{id}");
        for (name, value) in [
            ("x-consumer-username", Some("ann")),
            ("x-consumer-groups", Some("staff,gold")),
            ("x-credential-identifier", Some(id)),
            ("authorization", None),
        ] {
            assert_eq!(received_header(&upstream, name).as_deref(), value, "{name}");
        }
    }
}

#[tokio::test]
async fn rejects_token_not_signed_with_named_key() {
    let upstream = TestUpstream::echo();
    let ec_signer = Signer::new();
    let gateway = start_with_two_keys(&upstream, &ec_signer);
    let valid = hs256_token(None, "ann-1");
    assert_eq!(send_bearer(&gateway, &valid).await.status, 200);

    // Each token names one of Ann's keys, but is signed with the other.
    assert_unauthorized(&send_bearer(&gateway, &hs256_token(None, "ann-2")).await);
    assert_unauthorized(&send_bearer(&gateway, &ec_signer.token(None, "ann-1")).await);
    let truncated = &valid[..valid.len() - 4];
    assert_unauthorized(&send_bearer(&gateway, truncated).await);
    assert_eq!(upstream.requests().len(), 1);
}

#[tokio::test]
async fn rejects_token_of_deleted_consumer() {
    let upstream = TestUpstream::echo();
    let gateway = start_with_two_keys(&upstream, &Signer::new());
    let token = hs256_token(None, "ann-1");
    assert_eq!(send_bearer(&gateway, &token).await.status, 200);

    let deletion = gateway.admin("DELETE", "/api/v1/consumer/default/ann", None);
    assert_eq!(deletion.await.status, 204);
    assert_unauthorized(&send_bearer(&gateway, &token).await);
    assert_eq!(upstream.requests().len(), 1);
}

/// A proxy that accepts tokens of the issuer `provider` for the audience `api`.
fn issuer_bundle(upstream: &TestUpstream, issuer: &TestUpstream) -> Value {
    let url = format!("{}/keys", issuer.url());
    jwt_bundle(
        upstream,
        json!({"jwks_uri": url, "issuer": "provider", "audiences": ["api"]}),
    )
}

#[tokio::test]
async fn accepts_only_tokens_of_issuer_without_refetching_keys() {
    let upstream = TestUpstream::echo();
    let signer = Signer::new();
    let (issuer, _) = start_issuer(vec![signer.jwk("k1")]);
    let gateway = TestGateway::start(issuer_bundle(&upstream, &issuer));

    let token = signer.token(Some("k1"), "provider");
    assert_eq!(send_bearer(&gateway, &token).await.status, 200);
    // With an issuer, the name comes from the claim `sub`.
    assert_eq!(
        received_header(&upstream, "x-consumer-username").as_deref(),
        Some("ann")
    );
    // Another issuer, and then another key with the known ID.
    assert_unauthorized(&send_bearer(&gateway, &signer.token(Some("k1"), "others")).await);
    assert_unauthorized(&send_bearer(&gateway, &Signer::new().token(Some("k1"), "provider")).await);
    assert_eq!(
        issuer.requests().len(),
        1,
        "a rejection fetched the keys again"
    );
}

#[tokio::test]
async fn fetches_issuer_keys_once_on_first_use_despite_unrelated_changes() {
    let upstream = TestUpstream::echo();
    let signer = Signer::new();
    let (issuer, _) = start_issuer(vec![signer.jwk("k1")]);
    let mut bundle = issuer_bundle(&upstream, &issuer);
    let gateway = TestGateway::start(bundle.clone());
    assert_eq!(issuer.requests().len(), 0);
    let token = signer.token(Some("k1"), "provider");
    assert_eq!(send_bearer(&gateway, &token).await.status, 200);

    // Changes another route and another field of this one.
    let other = json!({"name": "other", "paths": ["/other"], "service": "svc"});
    bundle["routes"].as_array_mut().unwrap().push(other);
    bundle["routes"][0]["tags"] = json!(["changed"]);
    gateway.apply(bundle).await;
    assert_eq!(send_bearer(&gateway, &token).await.status, 200);
    assert_eq!(issuer.requests().len(), 1);
}

#[tokio::test]
async fn learns_rotated_key_without_losing_known_ones_in_outage() {
    let upstream = TestUpstream::echo();
    let first = Signer::new();
    let second = Signer::new();
    let (issuer, keys) = start_issuer(vec![first.jwk("k1")]);
    let gateway = TestGateway::start(issuer_bundle(&upstream, &issuer));
    let token = first.token(Some("k1"), "provider");
    assert_eq!(send_bearer(&gateway, &token).await.status, 200);

    // The new key works once the gateway has fetched the key set a second time.
    keys.lock().unwrap().push(second.jwk("k2"));
    let rotated_token = second.token(Some("k2"), "provider");
    poll_until(DEADLINE, "the new key is known", async || {
        send_bearer(&gateway, &rotated_token).await.status == 200
    })
    .await;
    assert_eq!(issuer.requests().len(), 2);

    // During an outage, the known key still works, and an unknown one is rejected.
    drop(issuer);
    assert_eq!(send_bearer(&gateway, &token).await.status, 200);
    assert_unauthorized(&send_bearer(&gateway, &first.token(Some("k3"), "provider")).await);
}

#[tokio::test]
async fn passes_issuer_user_to_later_plugins() {
    let upstream = TestUpstream::echo();
    let signer = Signer::new();
    let (issuer, _) = start_issuer(vec![signer.jwk("k1"), signer.jwk("k2")]);
    let mut bundle = jwt_bundle(
        &upstream,
        json!({"jwks_uri": issuer.url(), "issuer": "provider", "audiences": ["api"]}),
    );
    let later_plugins = [
        json!({"name": "acl", "config": {"allow": ["staff"]}}),
        json!({"name": "rate-limit", "config": {"limit": 2, "window": "1h", "by": "consumer"}}),
    ];
    let plugins = bundle["routes"][0]["plugins"].as_array_mut().unwrap();
    plugins.extend(later_plugins);
    let gateway = TestGateway::start(bundle);
    let status = async |kid| {
        send_bearer(&gateway, &signer.token(Some(kid), "provider"))
            .await
            .status
    };

    // Tokens of the key `k2` have no groups, so `acl` rejects them.
    assert_eq!(status("k2").await, 403);

    // Tokens of `k1` have the group `staff`, and count towards the limit of their user.
    assert_eq!([status("k1").await, status("k1").await], [200, 200]);
    assert_eq!(status("k1").await, 429);
}

#[tokio::test]
async fn asks_issuer_for_uncompressed_keys() {
    let upstream = TestUpstream::echo();
    let signer = Signer::new();
    let (issuer, _) = start_issuer(vec![signer.jwk("k1")]);
    let config = json!({"jwks_uri": issuer.url(), "issuer": "provider", "audiences": ["api"]});
    let gateway = TestGateway::start(jwt_bundle(&upstream, config));

    send_bearer(&gateway, &signer.token(Some("k1"), "provider")).await;

    let key_requests = issuer.requests();
    assert_eq!(key_requests[0].header("accept-encoding"), Some("identity"));
}

#[tokio::test]
async fn reads_compressed_key_sets_up_to_the_size_limit() {
    fn read_all(mut encoder: impl Read) -> Vec<u8> {
        let mut bytes = Vec::new();
        encoder.read_to_end(&mut bytes).unwrap();
        bytes
    }
    let gzip = |text: &str| read_all(GzEncoder::new(text.as_bytes(), Compression::fast()));
    let deflate = |text: &str| read_all(ZlibEncoder::new(text.as_bytes(), Compression::fast()));
    let upstream = TestUpstream::echo();
    let signer = Signer::new();
    let key_set = json!({"keys": [signer.jwk("k1")]}).to_string();
    for (coding, body, status) in [
        ("gzip", gzip(&key_set), 200),
        ("deflate", deflate(&key_set), 200),
        // A byte order mark is ignored.
        ("identity", format!("\u{feff}{key_set}").into_bytes(), 200),
        // The decompressed set exceeds the limit of 512 KiB.
        (
            "gzip",
            gzip(&(key_set.clone() + &" ".repeat(512 * 1024))),
            503,
        ),
        // A truncated stream.
        ("gzip", gzip(&key_set)[..40].to_vec(), 503),
    ] {
        let issuer = TestUpstream::with(move |_| {
            let response = Response::builder().header("content-encoding", coding);
            std::future::ready(response.body(Body::from(body.clone())).unwrap())
        });
        let config = json!({"jwks_uri": issuer.url(), "issuer": "provider", "audiences": ["api"]});
        let gateway = TestGateway::start(jwt_bundle(&upstream, config));
        let response = send_bearer(&gateway, &signer.token(Some("k1"), "provider")).await;
        assert_eq!(response.status, status, "{coding}");
    }
}

#[tokio::test]
async fn responds_503_without_disclosing_url_when_issuer_is_unreachable() {
    let upstream = TestUpstream::echo();
    let closed = dgate_tests::upstream::ClosedPort::new();
    let url = format!("http://{}/keys", closed.addr());
    let config = json!({"jwks_uri": url, "issuer": "provider", "audiences": ["api"]});
    let gateway = TestGateway::start(jwt_bundle(&upstream, config));
    let response = send_bearer(&gateway, &Signer::new().token(Some("k"), "provider")).await;
    assert_eq!(response.status, 503);
    assert_eq!(response.json()["code"], "auth_unavailable");
    assert!(response.header("retry-after").is_some());
    assert!(!response.text().contains(&url), "{}", response.text());
    assert_eq!(upstream.requests().len(), 0);
}

#[tokio::test]
async fn locates_errors_in_credentials_without_quoting_secret() {
    let upstream = TestUpstream::echo();
    let gateway = TestGateway::start(jwt_bundle(&upstream, json!({})));
    let pem = Signer::new().0.public_key_pem();
    // Each row has a credential, the JSON pointer of its error, and a part of the error detail.
    for (jwt, field_pointer, message) in [
        (
            json!({"key": "k", "secret": "hush"}),
            "/secret",
            "32 or more",
        ),
        (
            json!({"key": "k", "algorithm": "HS265", "secret": SECRET}),
            "/algorithm",
            "HS256",
        ),
        (json!({"key": "k"}), "", "needs a `secret`"),
        (
            json!({"key": "k", "algorithm": "RS256", "public_key": pem}),
            "/public_key",
            "RSA",
        ),
        (
            json!({"key": "k", "algorithm": "ES256", "public_key": "-----BEGIN"}),
            "/public_key",
            "PEM",
        ),
        (
            json!({"key": "k", "secret": SECRET, "public_key": pem}),
            "/public_key",
            "not a public key",
        ),
    ] {
        // An API key comes first, so the pointer must have the index 1.
        let credentials = json!({"credentials": [{"key": "1"}, {"jwt": jwt}]});
        let path = "/api/v1/consumer/default/ann";
        let response = gateway.admin("PUT", path, Some(credentials)).await;
        assert_eq!(response.status, 422, "{jwt} {}", response.text());
        let errors = response.json()["errors"].clone();
        assert_eq!(
            errors[0]["pointer"],
            format!("/credentials/1/jwt{field_pointer}")
        );
        let detail = errors[0]["detail"].as_str().unwrap();
        assert!(detail.contains(message), "{detail}");
        assert!(
            !response.text().contains("hush") && !response.text().contains(SECRET),
            "{detail}"
        );
    }
}

#[tokio::test]
async fn locates_errors_in_settings() {
    let upstream = TestUpstream::echo();
    let gateway = TestGateway::start(jwt_bundle(&upstream, json!({})));
    // A key set has public keys, so it cannot verify HS256, which needs a shared secret.
    let config = json!({"jwks_uri": "http://a/", "issuer": "a", "algorithms": ["HS256"]});
    let bundle = jwt_bundle(&upstream, config);
    let response = gateway.admin("POST", "/api/v1/apply", Some(bundle)).await;
    assert_eq!(response.status, 422);
    assert_eq!(
        response.json()["errors"][0]["pointer"],
        "/routes/0/plugins/0/config/algorithms/0"
    );
}

fn resource_metadata_bundle(url: &str) -> Value {
    let mut bundle = proxy_to("http://127.0.0.1:9");
    let jwt = json!({"name": "jwt", "config": {"resource_metadata": url}});
    bundle["routes"][0]["plugins"] = json!([jwt]);
    bundle
}

#[tokio::test]
async fn names_resource_metadata_in_each_rejection() {
    let gateway = TestGateway::start(resource_metadata_bundle("https://MCP.test"));
    let base_challenge = r#"Bearer realm="dgate", resource_metadata="https://MCP.test""#;
    let post_with = async |headers| {
        dgate_tests::gateway::call(gateway.addr(), "POST", "/", headers, None).await
    };
    assert_eq!(
        post_with(&[]).await.header("www-authenticate"),
        Some(base_challenge)
    );
    let invalid = post_with(&[("authorization", "Bearer a.b.c")]).await;
    let challenge = invalid.header("www-authenticate").unwrap();
    let expected = format!(r#"{base_challenge}, error="invalid_token", "#);
    assert!(challenge.starts_with(&expected), "{challenge}");
}

#[tokio::test]
async fn rejects_invalid_resource_metadata_url() {
    let gateway = TestGateway::start(resource_metadata_bundle("https://mcp.test"));
    for url in ["", "/metadata", "mcp.test/a", "https://mcp.test/a\"b"] {
        let reply = gateway
            .admin("POST", "/api/v1/apply", Some(resource_metadata_bundle(url)))
            .await;
        assert_eq!(reply.status, 422, "{url}");
        assert!(reply.text().contains("resource_metadata"), "{url}");
    }
}

/// Starts the gateway with `guest`, and `ann` whose key `ann-1` has the shared secret.
fn start_with_consumers(mut bundle: Value) -> TestGateway {
    bundle["consumers"] = json!([
        {"name": "ann", "credentials": [{"jwt": {"key": "ann-1", "secret": SECRET}}]},
        {"name": "guest"},
    ]);
    TestGateway::start(bundle)
}

fn hs256_token(kid: Option<&str>, iss: &str) -> String {
    signed_token(
        Algorithm::HS256,
        &EncodingKey::from_secret(SECRET.as_bytes()).unwrap(),
        kid,
        iss,
    )
}

#[tokio::test]
async fn reads_and_removes_token_from_cookie_or_query() {
    let upstream = TestUpstream::echo();
    let config = json!({"cookie_names": ["t"], "query_names": ["t"], "anonymous": "guest"});
    let gateway = start_with_consumers(jwt_bundle(&upstream, config));
    let valid = hs256_token(None, "ann-1");
    // Each row has a request, and the consumer and `Cookie` header that the upstream receives.
    for (request, consumer, cookie) in [
        ("GET /\nCookie: a=1; t=TOKEN", "ann", Some("a=1")),
        ("GET /\nCookie: t=\"Bearer TOKEN\"", "ann", None),
        ("GET /\nCookie: t=Bearer%20TOKEN", "ann", None),
        ("GET /?t=\nCookie: t=\nCookie: t=\"TOKEN\"", "ann", None),
        // `Authorization` takes precedence over the query, and the query over a cookie.
        ("GET /?t=TOKEN\nCookie: t=stale", "ann", None),
        ("GET /?t=stale\nAuthorization: Bearer TOKEN", "ann", None),
        // An empty token counts as absent, so the request is anonymous and keeps its cookie.
        (
            "GET /\nAuthorization: Bearer\nCookie: t=",
            "guest",
            Some("t="),
        ),
        ("GET /?t=TOKEN\nAuthorization: Basic YTpi", "ann", None),
    ] {
        let reply = send(&gateway, &request.replace("TOKEN", &valid)).await;
        assert_eq!(reply.status, 200, "{request}");
        assert_eq!(
            received_header(&upstream, "x-consumer-username").unwrap(),
            consumer,
            "{request}"
        );
        assert_eq!(
            received_header(&upstream, "cookie").as_deref(),
            cookie,
            "{request}"
        );
        assert_eq!(upstream.requests().pop().unwrap().uri, "/", "{request}");
    }
    // The last request keeps its credentials of another scheme.
    assert_eq!(
        received_header(&upstream, "authorization").unwrap(),
        "Basic YTpi"
    );
}

#[tokio::test]
async fn rejects_invalid_token_in_cookie_or_query_despite_anonymous() {
    let upstream = TestUpstream::echo();
    let config = json!({"cookie_names": ["t"], "query_names": ["t"], "anonymous": "guest"});
    let gateway = start_with_consumers(jwt_bundle(&upstream, config));
    assert_unauthorized(&send(&gateway, "GET /\nCookie: t=stale").await);
    assert_unauthorized(&send(&gateway, "GET /?t=stale").await);
}

/// `jwt` removes the token, so the request looks anonymous, but its response is still personal.
#[tokio::test]
async fn does_not_cache_response_to_request_whose_token_was_removed() {
    let upstream = super::header_driven_upstream();
    let signer = Signer::new();
    let (provider, _) = start_issuer(vec![signer.jwk("k1")]);
    let config = json!({"jwks_uri": provider.url(), "issuer": "*", "audiences": ["api"], "cookie_names": ["t"], "query_names": ["t"]});
    let mut bundle = jwt_bundle(&upstream, config.clone());
    bundle["namespaces"][0]["plugins"] = json!(["cache", {"name": "jwt", "config": config}]);
    bundle["services"][0]["require_auth"] = true.into();
    let valid = signer.token(Some("k1"), "provider");
    let cacheable = "Say-Cache-Control: max-age=60";

    // `Say-Cache-Control` sets the upstream's `Cache-Control`. The response header `n` numbers the
    // upstream requests, so none of these responses is a hit.
    assert_responses(
        &TestGateway::start(bundle),
        json!([
            [format!("GET /\nCookie: t={valid}\n{cacheable}"), 200, {"n": "1"}],
            [format!("GET /?t={valid}\n{cacheable}"), 200, {"n": "2"}],
            [format!("GET /\nCookie: t={valid}"), 200, {"n": "3"}],
            ["GET /", 401],
        ]),
    )
    .await;
}

/// With `hide_credentials: false`, a second token is not removed, and the upstream might trust it.
#[tokio::test]
async fn never_forwards_unverified_second_token() {
    let upstream = TestUpstream::echo();
    let config = json!({"cookie_names": ["t"], "query_names": ["t"], "hide_credentials": false});
    let gateway = start_with_consumers(jwt_bundle(&upstream, config));
    let valid = hs256_token(None, "ann-1");
    assert_responses(
        &gateway,
        json!([
            [format!("GET /?t={valid}\nCookie: t={valid}"), 200],
            [format!("GET /?t={valid}\nCookie: t=other"), 401],
            [format!("GET /?t={valid}&t=other"), 401],
        ]),
    )
    .await;
    // Only the first request was forwarded, and its cookie repeats the verified token.
    assert_eq!(
        received_header(&upstream, "cookie"),
        Some(format!("t={valid}"))
    );
}

#[tokio::test]
async fn selects_credential_by_kid() {
    let upstream = TestUpstream::echo();
    let gateway = start_with_consumers(jwt_bundle(&upstream, json!({"key_claim": "kid"})));
    assert_eq!(
        send_bearer(&gateway, &hs256_token(Some("ann-1"), "x"))
            .await
            .status,
        200
    );
    assert_unauthorized(&send_bearer(&gateway, &hs256_token(Some("other"), "ann-1")).await);
}

#[tokio::test]
async fn rejects_invalid_token_locations() {
    assert_diagnostics(
        "jwt",
        json!([
            [{"cookie_names": ["a", "b=c"]}, "/cookie_names/1", "name of a cookie"],
            [{"query_names": [""]}, "/query_names/0", "name of a query parameter"],
        ]),
    )
    .await;
}
