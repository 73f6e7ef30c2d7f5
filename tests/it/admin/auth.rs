//! Tests of authentication in the Admin API: accepted credentials, rejections, and the authors of revisions.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use dgate::config::{ConfigError, Environment, Node, check};
use dgate::{Admin, DGate};
use dgate_tests::client::{Conn, Reply};
use dgate_tests::gateway::call;
use dgate_tests::process::{Place, Process};
use dgate_tests::upstream::TestUpstream;
use jsonwebtoken::jwk::{Jwk, JwkSet, KeyAlgorithm};
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, encode};
use rcgen::KeyPair;
use serde_json::{Value, json};

use super::problem;

const PASSWORD: &str = "correct horse";
const BCRYPT: &str = "$2b$04$abcdefghijklmnopqrstuujydOTSfIH/d5oUHpsygqV5X9xJLQc6e";
const ARGON2: &str = "$argon2id$v=19$m=8192,t=2,p=1$MDEyMzQ1Njc4OWFiY2RlZg$O8OCkAvhpQhmReVkNUjdbJd0jPyUmAqlZerzPg8/0Ps";
const KEY: &str = "key-of-ci-1234567890";
const SECRET: &str = "a-shared-secret-of-at-least-32-bytes";

/// An Admin API in this process.
struct Open {
    admin: SocketAddr,
    _running: dgate::admin::Running,
}

impl Open {
    async fn with(admin: Admin) -> Self {
        let gateway = DGate::builder().build().await.unwrap();
        let running = admin.start(&gateway).await.unwrap();
        Self {
            admin: running.address(),
            _running: running,
        }
    }

    async fn by(auth: Value) -> Self {
        let auth = serde_json::from_value(auth).unwrap();
        Self::with(Admin::on("127.0.0.1:0").auth(auth)).await
    }

    async fn get(&self, headers: &[(&str, &str)]) -> Reply {
        call(self.admin, "GET", "/api/v1/namespace", headers, None).await
    }

    async fn bearer(&self, token: &str) -> u16 {
        let value = format!("Bearer {token}");
        self.get(&[("Authorization", &value)]).await.status
    }

    async fn basic(&self, user: &str, password: &str) -> u16 {
        self.get(&[("Authorization", &basic(user, password))])
            .await
            .status
    }
}

fn basic(user: &str, password: &str) -> String {
    let text = format!("{user}:{password}");
    format!(
        "Basic {}",
        base64::engine::general_purpose::STANDARD.encode(text)
    )
}

fn in_seconds(seconds: i64) -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    i64::try_from(now.as_secs()).unwrap() + seconds
}

fn token(algorithm: Algorithm, kid: Option<&str>, key: &EncodingKey, claims: Value) -> String {
    let mut all = json!({"sub": "ops", "exp": in_seconds(60)});
    let claims = claims.as_object().unwrap().clone();
    all.as_object_mut().unwrap().extend(claims);
    all.as_object_mut().unwrap().retain(|_, v| !v.is_null());
    let mut header = Header::new(algorithm);
    header.kid = kid.map(str::to_owned);
    encode(&header, &all, key).unwrap()
}

#[tokio::test]
async fn accepts_passwords_with_all_supported_hashes() {
    let users = json!([{"username": "ops", "password_hash": BCRYPT}, {"username": "dev", "password_hash": ARGON2}]);
    let open = Open::by(json!({"type": "basic", "users": users})).await;
    for user in ["ops", "dev"] {
        // The second request uses the cached result.
        for _ in 0..2 {
            assert_eq!(open.basic(user, PASSWORD).await, 200, "{user}");
            assert_eq!(open.basic(user, "wrong").await, 401, "{user}");
        }
        assert_eq!(open.basic(user, "").await, 401);
    }
    for (user, password) in [
        ("root", PASSWORD),
        ("", PASSWORD),
        ("", ""),
        ("ops:", PASSWORD),
    ] {
        assert_eq!(open.basic(user, password).await, 401, "{user}");
    }
    for value in ["Basic !!", "Basic", "Bearer x", "basic"] {
        let refused = open.get(&[("Authorization", value)]).await;
        problem(&refused, 401, "unauthorized");
        let challenge = refused.header("www-authenticate").unwrap();
        assert!(challenge.starts_with("Basic realm="), "{challenge}");
    }
    // Two credentials contradict each other.
    let twice = basic("ops", PASSWORD);
    let twice = [
        ("Authorization", twice.as_str()),
        ("Authorization", "Basic !!"),
    ];
    assert_eq!(open.get(&twice).await.status, 401);
}

#[tokio::test]
async fn many_wrong_passwords_lock_nobody_out() {
    let users = json!([{"username": "dev", "password_hash": BCRYPT}]);
    let open = Open::by(json!({"type": "basic", "users": users})).await;
    let guesses = (0..100).map(|n| {
        let admin = open.admin;
        tokio::spawn(async move {
            let guess = basic("dev", &format!("guess {n}"));
            let headers = [("Authorization", guess.as_str())];
            call(admin, "GET", "/api/v1/namespace", &headers, None)
                .await
                .status
        })
    });
    for guess in guesses.collect::<Vec<_>>() {
        let status = guess.await.unwrap();
        assert!([401, 503].contains(&status), "{status}");
    }
    assert_eq!(open.basic("dev", PASSWORD).await, 200);
}

#[tokio::test]
async fn accepts_keys_in_their_header_and_as_bearer_tokens() {
    let keys =
        json!([{"name": "ci", "key": KEY}, {"name": "other", "key": "another-key-1234567890"}]);
    let open = Open::by(json!({"type": "key", "keys": keys})).await;
    assert_eq!(open.get(&[("X-DGate-Key", KEY)]).await.status, 200);
    assert_eq!(open.bearer(KEY).await, 200);
    assert_eq!(open.bearer("another-key-1234567890").await, 200);
    let shorter = &KEY[1..];
    for wrong in ["", shorter, "KEY-OF-CI-1234567890"] {
        let refused = open.get(&[("X-DGate-Key", wrong)]).await;
        problem(&refused, 401, "unauthorized");
        assert!(refused.header("www-authenticate").is_some());
    }
    // Browsers do not send keys automatically, so requests of web pages and other hosts are allowed.
    let page = [("X-DGate-Key", KEY), ("Origin", "http://console.test")];
    assert_eq!(open.get(&page).await.status, 200);
}

#[tokio::test]
async fn only_health_endpoints_need_no_credentials() {
    let open = Open::with(Admin::on("127.0.0.1:0").token(KEY)).await;
    let status = async |path: &str| call(open.admin, "GET", path, &[], None).await.status;
    for path in ["/healthz", "/readyz"] {
        assert_eq!(status(path).await, 200, "{path}");
    }
    for path in [
        "/metrics",
        "/openapi.json",
        "/api/v1/logs",
        "/api/v1/none",
        "/none",
        "/healthz/x",
        "/api/v1/export?x=/healthz",
        "//healthz",
        "/api/v1/../healthz",
    ] {
        assert_eq!(status(path).await, 401, "{path}");
    }
    assert_eq!(open.bearer(KEY).await, 200);
    // Load balancers may have any address.
    let far = Admin::on("127.0.0.1:0").allow(["10.0.0.0/8".parse().unwrap()]);
    let far = Open::with(far).await;
    for (path, wanted) in [("/healthz", 200), ("/readyz", 200), ("/metrics", 403)] {
        let answer = call(far.admin, "GET", path, &[], None).await;
        assert_eq!(answer.status, wanted, "{path}");
    }
    let short = Admin::on("127.0.0.1:0").token("short");
    let gateway = DGate::builder().build().await.unwrap();
    assert!(short.start(&gateway).await.is_err());
}

#[tokio::test]
async fn requires_authentication_on_public_addresses() {
    let gateway = DGate::builder().build().await.unwrap();
    assert!(Admin::on("0.0.0.0:0").start(&gateway).await.is_err());
    assert!(
        Admin::on("0.0.0.0:0")
            .token(KEY)
            .start(&gateway)
            .await
            .is_ok()
    );
}

#[tokio::test]
async fn validates_signature_time_and_claims_of_tokens() {
    let config = json!({"type": "jwt", "algorithm": "HS256", "secret": SECRET, "audience": "dgate", "issuer": "us"});
    let open = Open::by(config).await;
    let key = EncodingKey::from_secret(SECRET.as_bytes());
    let good = json!({"aud": "dgate", "iss": "us"});
    let sign = |more: Value| {
        let mut claims = good.clone();
        let more = more.as_object().unwrap().clone();
        claims.as_object_mut().unwrap().extend(more);
        token(Algorithm::HS256, None, &key, claims)
    };
    assert_eq!(open.bearer(&sign(json!({}))).await, 200);
    assert_eq!(
        open.bearer(&sign(json!({"aud": ["x", "dgate"]}))).await,
        200
    );
    for wrong in [
        json!({"exp": in_seconds(-3600)}),
        json!({"exp": null}),
        json!({"nbf": in_seconds(3600)}),
        json!({"aud": "other"}),
        json!({"aud": null}),
        json!({"iss": "them"}),
        json!({"iss": null}),
    ] {
        assert_eq!(open.bearer(&sign(wrong.clone())).await, 401, "{wrong}");
    }
    let other = EncodingKey::from_secret(b"another-secret-of-at-least-32-bytes!");
    let forged = token(Algorithm::HS256, None, &other, good.clone());
    assert_eq!(open.bearer(&forged).await, 401);
    // Critical header parameters (RFC 7515 section 4.1.11).
    for critical in [vec![], vec!["exp".to_owned()]] {
        let mut header = Header::new(Algorithm::HS256);
        header.crit = Some(critical);
        let claims = json!({"sub": "ops", "exp": in_seconds(60), "aud": "dgate", "iss": "us"});
        let critical = encode(&header, &claims, &key).unwrap();
        assert_eq!(open.bearer(&critical).await, 401, "{header:?}");
    }
    let stronger = token(Algorithm::HS512, None, &key, good.clone());
    assert_eq!(open.bearer(&stronger).await, 401);
    let unsigned = sign(json!({}));
    let (_, payload) = unsigned.split_once('.').unwrap();
    let (payload, _) = payload.split_once('.').unwrap();
    let none = base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(r#"{"alg":"none"}"#);
    for none in [
        format!("{none}.{payload}."),
        format!("{none}.{payload}"),
        "a.b.c".to_owned(),
    ] {
        assert_eq!(open.bearer(&none).await, 401, "{none}");
    }
}

#[tokio::test]
async fn does_not_use_public_keys_as_shared_secrets() {
    let pair = KeyPair::generate().unwrap();
    let pem = pair.public_key_pem();
    let open =
        Open::by(json!({"type": "jwt", "algorithm": "ES256", "public_key": pem.clone()})).await;
    let key = EncodingKey::from_ec_pem(pair.serialize_pem().as_bytes()).unwrap();
    assert_eq!(
        open.bearer(&token(Algorithm::ES256, None, &key, json!({})))
            .await,
        200
    );
    let confused = EncodingKey::from_secret(pem.as_bytes());
    let confused = token(Algorithm::HS256, None, &confused, json!({}));
    assert_eq!(open.bearer(&confused).await, 401);
}

#[tokio::test]
async fn a_rejected_write_keeps_the_connection() {
    let open = Open::with(Admin::on("127.0.0.1:0").token(KEY)).await;
    let mut conn = Conn::open(open.admin).await;
    let head = "PUT /api/v1/namespace/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\n";
    for _ in 0..3 {
        conn.send(head).await;
        conn.send("{}").await;
        assert_eq!(conn.read_response().await.status, 401);
    }
    // A client that waits for `100 Continue` is not asked for the body.
    let waits = head.replace("\r\n\r\n", "\r\nExpect: 100-continue\r\n\r\n");
    conn.send(waits).await;
    assert_eq!(conn.read_response().await.status, 401);
}

#[tokio::test]
async fn the_public_key_can_be_a_certificate() {
    let pair = KeyPair::generate().unwrap();
    let params = rcgen::CertificateParams::new(["issuer.test".to_owned()]).unwrap();
    let pem = params.self_signed(&pair).unwrap().pem();
    let open = Open::by(json!({"type": "jwt", "algorithm": "ES256", "public_key": pem})).await;
    let key = EncodingKey::from_ec_pem(pair.serialize_pem().as_bytes()).unwrap();
    let token = token(Algorithm::ES256, None, &key, json!({}));
    assert_eq!(open.bearer(&token).await, 200);
}

#[tokio::test]
async fn a_secret_of_32_bytes_is_valid_for_every_algorithm() {
    let key = EncodingKey::from_secret(SECRET.as_bytes());
    for (name, algorithm) in [("HS384", Algorithm::HS384), ("HS512", Algorithm::HS512)] {
        let config = json!({"type": "jwt", "algorithm": name, "secret": SECRET});
        let open = Open::by(config).await;
        let token = token(algorithm, None, &key, json!({}));
        assert_eq!(open.bearer(&token).await, 200, "{name}");
    }
}

/// An issuer that publishes one key.
fn issuer(kid: &str, pair: &KeyPair) -> TestUpstream {
    let public = DecodingKey::from_ec_pem(pair.public_key_pem().as_bytes()).unwrap();
    let mut jwk = Jwk::from_decoding_key(&public, Some(Algorithm::ES256)).unwrap();
    jwk.common.key_id = Some(kid.to_owned());
    jwk.common.key_algorithm = Some(KeyAlgorithm::ES256);
    let set = serde_json::to_string(&JwkSet { keys: vec![jwk] }).unwrap();
    TestUpstream::with(move |_| {
        let set = set.clone();
        async move { http::Response::new(axum_core::body::Body::from(set)) }
    })
}

#[tokio::test]
async fn fetches_keys_of_an_issuer_but_not_for_every_unknown_token() {
    let pair = KeyPair::generate().unwrap();
    let issuer = issuer("k1", &pair);
    let url = format!("{}/.well-known/jwks.json?v=1", issuer.url());
    let open = Open::by(json!({"type": "jwt", "algorithm": "ES256", "jwks_url": url})).await;
    let key = EncodingKey::from_ec_pem(pair.serialize_pem().as_bytes()).unwrap();
    let sign = |kid| token(Algorithm::ES256, kid, &key, json!({}));
    assert_eq!(open.bearer(&sign(Some("k1"))).await, 200);
    assert_eq!(open.bearer(&sign(None)).await, 200);
    for _ in 0..5 {
        assert_eq!(open.bearer(&sign(Some("k2"))).await, 401);
    }
    let asked = issuer.requests();
    assert_eq!(asked.len(), 1);
    assert_eq!(asked[0].path(), "/.well-known/jwks.json?v=1");
    // Otherwise, an issuer could compress its keys.
    assert_eq!(asked[0].header("accept-encoding"), Some("identity"));
}

#[tokio::test]
async fn responds_with_503_without_the_keys_of_the_issuer() {
    let pair = KeyPair::generate().unwrap();
    let config =
        json!({"type": "jwt", "algorithm": "ES256", "jwks_url": "http://127.0.0.1:9/keys"});
    let open = Open::by(config).await;
    let key = EncodingKey::from_ec_pem(pair.serialize_pem().as_bytes()).unwrap();
    let value = format!(
        "Bearer {}",
        token(Algorithm::ES256, Some("k"), &key, json!({}))
    );
    let refused = open.get(&[("Authorization", &value)]).await;
    problem(&refused, 503, "auth_unavailable");
    assert!(refused.header("retry-after").is_some());
}

#[tokio::test]
async fn revisions_name_the_authenticated_author() {
    let put = async |open: &Open, headers: &[(&str, &str)], name: &str| {
        let path = format!("/api/v1/namespace/{name}");
        let put = call(open.admin, "PUT", &path, headers, Some(json!({}))).await;
        assert_eq!(put.status, 201, "{}", put.text());
        let all = call(open.admin, "GET", "/api/v1/revision", headers, None).await;
        all.json()["items"][0]["author"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    let users = json!([{"username": "ops", "password_hash": BCRYPT}]);
    let open = Open::by(json!({"type": "basic", "users": users})).await;
    let auth = basic("ops", PASSWORD);
    assert_eq!(put(&open, &[("Authorization", &auth)], "a").await, "ops");
    let open = Open::by(json!({"type": "key", "keys": [{"name": "ci", "key": KEY}]})).await;
    assert_eq!(put(&open, &[("X-DGate-Key", KEY)], "a").await, "ci");
    let open = Open::by(json!({"type": "jwt", "algorithm": "HS256", "secret": SECRET})).await;
    let key = EncodingKey::from_secret(SECRET.as_bytes());
    let named = |sub: Value| {
        format!(
            "Bearer {}",
            token(Algorithm::HS256, None, &key, json!({"sub": sub}))
        )
    };
    assert_eq!(
        put(&open, &[("Authorization", &named("ann".into()))], "a").await,
        "ann"
    );
    assert_eq!(
        put(&open, &[("Authorization", &named(Value::Null))], "b").await,
        "jwt"
    );
    let open = Open::by(json!({"type": "none"})).await;
    assert_eq!(put(&open, &[], "a").await, "admin");
}

#[test]
fn reports_configuration_errors_with_positions_and_without_secrets() {
    for (auth, pointer, says) in [
        (
            json!({"type": "bsic"}),
            "/admin/auth/type",
            "did you mean `basic`",
        ),
        (
            json!({"type": "basic", "users": []}),
            "/admin/auth/users",
            "",
        ),
        (
            json!({"type": "basic", "user": []}),
            "/admin/auth/user",
            "did you mean `users`",
        ),
        (
            json!({"type": "basic", "users": [{"username": "a", "password_hash": "hunter2"}]}),
            "/admin/auth/users/0/password_hash",
            "argon2id",
        ),
        (
            json!({"type": "key", "keys": [{"name": "a", "key": "hunter2"}]}),
            "/admin/auth/keys/0/key",
            "16 characters",
        ),
        (
            json!({"type": "key", "keys": [{"nme": "a", "key": KEY}]}),
            "/admin/auth/keys/0/nme",
            "did you mean `name`",
        ),
        (
            json!({"type": "jwt", "algorithm": "none", "secret": SECRET}),
            "/admin/auth/algorithm",
            "HS256",
        ),
        (
            json!({"type": "jwt", "algorithm": "HS256", "secret": "hunter2"}),
            "/admin/auth/secret",
            "32",
        ),
        (
            json!({"type": "jwt", "algorithm": "HS256", "secret": SECRET, "audienc": "x"}),
            "/admin/auth/audienc",
            "did you mean `audience`",
        ),
        (
            json!({"type": "jwt", "algorithm": "RS256"}),
            "/admin/auth",
            "public_key",
        ),
        (
            json!({"type": "jwt", "algorithm": "RS256", "secret": SECRET}),
            "/admin/auth/secret",
            "public_key",
        ),
        (
            json!({"type": "jwt", "algorithm": "RS256", "public_key": "-----BEGIN ", "jwks_url": "http://a"}),
            "/admin/auth/jwks_url",
            "only one",
        ),
    ] {
        let config = json!({"version": 1, "admin": {"auth": auth}});
        let found = check(
            Path::new("f"),
            Node::from_json(&config),
            &Environment::default(),
        );
        let Err(ConfigError::Invalid { problems, .. }) = found else {
            panic!("{auth} is taken");
        };
        let at = problems.iter().find(|p| p.diagnostic.pointer == pointer);
        let detail = &at
            .unwrap_or_else(|| panic!("{auth} {problems:?}"))
            .diagnostic
            .detail;
        assert!(detail.contains(says), "{auth} {detail}");
        assert!(
            !detail.contains("hunter2") && !detail.contains(SECRET),
            "{detail}"
        );
    }
}

#[test]
fn check_and_serve_reject_invalid_public_keys() {
    let pem = "-----BEGIN PUBLIC KEY-----\nAA==\n-----END PUBLIC KEY-----";
    let config = json!({
        "version": 1,
        "admin": {"auth": {"type": "jwt", "algorithm": "RS256", "public_key": pem}},
    });
    let place = Place::new().file("dgate.json", &config.to_string());
    for command in [&["serve"][..], &["check", "dgate.json"]] {
        let done = place.run(command);
        assert_eq!(done.code, Some(78), "{done:?}");
        assert!(
            done.stderr.contains("dgate.json:1:") && done.stderr.contains("RSA public key"),
            "{}",
            done.stderr
        );
    }
}

#[test]
fn configurations_hide_their_secrets() {
    let config = json!({"version": 1, "admin": {"auth": {"type": "key", "keys": [{"name": "a", "key": KEY}]}}});
    let config = dgate::config::Config::from_node(&Node::from_json(&config)).unwrap();
    let shown = format!("{config:?}{}", serde_json::to_string(&config).unwrap());
    assert!(
        !shown.contains(KEY) && shown.contains("[redacted]"),
        "{shown}"
    );
}

#[tokio::test]
async fn reload_changes_authentication_and_ignores_invalid_files() {
    let auth = |key: &str| json!({"admin": {"auth": {"type": "key", "keys": [{"name": "ci", "key": key}]}}});
    let process = Process::start(auth(KEY));
    let admin = process.admin_addr();
    let status = async |key: &str| {
        let headers = [("X-DGate-Key", key)];
        call(admin, "GET", "/api/v1/namespace", &headers, None)
            .await
            .status
    };
    assert_eq!(status(KEY).await, 200);
    process.reload(auth("too-short"));
    process.wait_for_line("the old configuration stays active");
    assert_eq!(status(KEY).await, 200);
    process.reload(auth("another-key-1234567890"));
    process.wait_for_line("configuration file reloaded");
    assert_eq!(
        (status(KEY).await, status("another-key-1234567890").await),
        (401, 200)
    );
    assert!(!process.output().contains("another-key"));
}

#[tokio::test]
async fn reload_keeps_authentication_on_public_addresses() {
    let config = |listen: &str, auth: Value| {
        json!({
            "version": 1,
            "log": {"format": "json"},
            "proxy": {"listen": "127.0.0.1:0"},
            "admin": {"listen": listen, "auth": auth},
        })
        .to_string()
    };
    let key = json!({"type": "key", "keys": [{"name": "ci", "key": KEY}]});
    let place = Place::new().file("dgate.json", &config("0.0.0.0:0", key));
    let process = place.serve(&[]);
    let admin = SocketAddr::from(([127, 0, 0, 1], process.admin_addr().port()));
    let ask = async || {
        call(admin, "GET", "/api/v1/namespace", &[], None)
            .await
            .status
    };
    assert_eq!(ask().await, 401);
    // The file is valid, but the listener does not change until a restart.
    let open = config("127.0.0.1:0", json!({"type": "none"}));
    process.place().write("dgate.json", &open);
    process.signal("HUP");
    process.wait_for_line("need authentication");
    assert_eq!(ask().await, 401);
}

#[tokio::test]
async fn audit_log_has_writes_and_rejections_and_summarises_many() {
    let process = Process::start(
        json!({"admin": {"auth": {"type": "key", "keys": [{"name": "ci", "key": KEY}]}}}),
    );
    let admin = process.admin_addr();
    let headers = [("X-DGate-Key", KEY)];
    let path = "/api/v1/namespace/audited";
    call(admin, "PUT", path, &headers, Some(json!({}))).await;
    let line: Value = serde_json::from_str(&process.wait_for_line("write call")).unwrap();
    let text = line.to_string();
    for part in ["dgate::audit", "ci", "PUT", path, "201", "127.0.0.1"] {
        assert!(text.contains(part), "{part} in {text}");
    }
    for _ in 0..200 {
        call(admin, "PUT", path, &[("X-DGate-Key", "wrong")], None).await;
    }
    process.wait_for_line("authentication refused");
    let output = process.output();
    let refused = output.matches("authentication refused").count();
    assert!(refused < 150, "{refused}");
    assert_eq!(output.matches("write call").count(), 1);
    assert!(!output.contains(KEY));
}

#[tokio::test]
async fn names_in_tokens_cannot_forge_audit_log_fields() {
    let process = Process::start(json!({
        "admin": {"auth": {"type": "jwt", "algorithm": "HS256", "secret": SECRET}},
        "log": {"format": "text"},
    }));
    let key = EncodingKey::from_secret(SECRET.as_bytes());
    let claims = json!({"sub": "a status=500 b"});
    let bearer = format!("Bearer {}", token(Algorithm::HS256, None, &key, claims));
    let headers = [("Authorization", &*bearer)];
    let path = "/api/v1/namespace/audited";
    call(process.admin_addr(), "PUT", path, &headers, Some(json!({}))).await;
    let line = process.wait_for_line("write call");
    assert!(line.contains(r#"who="a status=500 b""#), "{line}");
    assert!(line.contains(&format!("path=\"{path}\"")), "{line}");
}

#[test]
fn accepts_only_https_with_tls() {
    let key = KeyPair::generate().unwrap();
    let params = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
    let cert = params.self_signed(&key).unwrap().pem();
    let config = json!({
        "version": 1,
        "log": {"format": "json"},
        "proxy": {"listen": "127.0.0.1:0"},
        "admin": {"listen": "127.0.0.1:0", "tls": {"cert_file": "c.pem", "key_file": "k.pem"}},
    });
    let process = Place::new()
        .file("c.pem", &cert)
        .file("k.pem", &key.serialize_pem())
        .file("dgate.json", &config.to_string())
        .serve(&[]);
    let admin = process.admin_addr();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        // A client that does not start its handshake does not block others.
        let _slow = tokio::net::TcpStream::connect(admin).await.unwrap();
        let (status, text) = https(admin, &cert).await;
        assert_eq!((status, text.as_str()), (200, "ok\n"));
    });
}

/// Sends `GET /healthz` over TLS and trusts this certificate.
async fn https(admin: SocketAddr, cert: &str) -> (u16, String) {
    use std::sync::Arc;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio_rustls::rustls::pki_types::pem::PemObject;
    use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
    use tokio_rustls::rustls::{ClientConfig, RootCertStore, crypto};
    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_slice(cert.as_bytes()).unwrap())
        .unwrap();
    let provider = Arc::new(crypto::aws_lc_rs::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let stream = tokio::net::TcpStream::connect(admin).await.unwrap();
    let name = ServerName::try_from("localhost").unwrap();
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    let mut stream = connector.connect(name, stream).await.unwrap();
    stream
        .write_all(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        .await
        .unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).await.unwrap();
    let status = text[9..12].parse().unwrap();
    let (_, body) = text.split_once("\r\n\r\n").unwrap();
    (status, body.to_owned())
}
