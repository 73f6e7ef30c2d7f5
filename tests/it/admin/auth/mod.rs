//! Tests of authentication in the Admin API: which requests need it, passwords and keys. The other
//! subjects have their own files.

use std::net::SocketAddr;
use std::time::{SystemTime, UNIX_EPOCH};

use dgate::{Admin, DGate};
use dgate_tests::client::{Conn, Reply};
use dgate_tests::gateway::call;
use jsonwebtoken::{Algorithm, EncodingKey, Header, encode};
use serde_json::{Value, json};

use super::assert_problem;

mod audit;
mod settings;
mod tls;
mod tokens;

const PASSWORD: &str = "correct horse";
const BCRYPT: &str = "$2b$04$abcdefghijklmnopqrstuujydOTSfIH/d5oUHpsygqV5X9xJLQc6e";
const ARGON2: &str = "$argon2id$v=19$m=8192,t=2,p=1$MDEyMzQ1Njc4OWFiY2RlZg$O8OCkAvhpQhmReVkNUjdbJd0jPyUmAqlZerzPg8/0Ps";
const KEY: &str = "key-of-ci-1234567890";
const SECRET: &str = "a-shared-secret-of-at-least-32-bytes";

/// An Admin API in this process.
struct TestAdmin {
    admin: SocketAddr,
    _running: dgate::admin::Running,
}

impl TestAdmin {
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
    format!("Basic {}", data_encoding::BASE64.encode(text.as_bytes()))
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
    let open = TestAdmin::by(json!({"type": "basic", "users": users})).await;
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
        assert_problem(&refused, 401, "unauthorized");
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
    let open = TestAdmin::by(json!({"type": "basic", "users": users})).await;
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
    let open = TestAdmin::by(json!({"type": "key", "keys": keys})).await;
    assert_eq!(open.get(&[("X-DGate-Key", KEY)]).await.status, 200);
    assert_eq!(open.bearer(KEY).await, 200);
    assert_eq!(open.bearer("another-key-1234567890").await, 200);
    let shorter = &KEY[1..];
    for wrong in ["", shorter, "KEY-OF-CI-1234567890"] {
        let refused = open.get(&[("X-DGate-Key", wrong)]).await;
        assert_problem(&refused, 401, "unauthorized");
        assert!(refused.header("www-authenticate").is_some());
    }
    // Browsers do not send keys automatically, so requests of web pages and other hosts are
    // allowed.
    let page = [("X-DGate-Key", KEY), ("Origin", "http://console.test")];
    assert_eq!(open.get(&page).await.status, 200);
}

#[tokio::test]
async fn only_health_endpoints_need_no_credentials() {
    let open = TestAdmin::with(Admin::on("127.0.0.1:0").token(KEY)).await;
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
    let far = TestAdmin::with(far).await;
    for (path, wanted) in [("/healthz", 200), ("/readyz", 200), ("/metrics", 403)] {
        let response = call(far.admin, "GET", path, &[], None).await;
        assert_eq!(response.status, wanted, "{path}");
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
async fn a_rejected_write_keeps_the_connection() {
    let open = TestAdmin::with(Admin::on("127.0.0.1:0").token(KEY)).await;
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
