//! Tests that `HTTPS_PROXY` applies to the CA, DNS providers and OpenID providers, but not to
//! services. The address 0.0.0.0 reaches this machine without counting as loopback.

use super::AcmeFixture;
use data_encoding::{BASE64, BASE64URL_NOPAD};
use dgate_tests::client::{get, send_raw};
use dgate_tests::gateway::proxy_to;
use dgate_tests::process::{Process, ReservedPort, TestDir};
use dgate_tests::tls::Authority;
use dgate_tests::upstream::TestUpstream;
use http::Response;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use rcgen::KeyPair;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

/// A `CONNECT` proxy that is the only way to the hosts `*.far.test`. It terminates TLS in each
/// tunnel, and forwards the traffic to one plain HTTP server.
struct Proxy {
    addr: SocketAddr,
    /// The CA certificate for the `*.far.test` hosts.
    ca: String,
    /// The head of each request.
    requests: Arc<Mutex<Vec<String>>>,
}

impl Proxy {
    /// Starts the proxy, which requires `credentials` if they are given.
    async fn start(server: SocketAddr, credentials: Option<&str>) -> Self {
        let authority = Authority::new("far");
        let tls = TlsAcceptor::from(authority.issue(&["*.far.test", "0.0.0.0"]).server());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy = Self {
            addr: listener.local_addr().unwrap(),
            ca: authority.pem(),
            requests: Arc::default(),
        };
        let required_header = credentials.map(|text| {
            format!(
                "Proxy-Authorization: Basic {}\r\n",
                BASE64.encode(text.as_bytes())
            )
        });
        let requests = proxy.requests.clone();
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let mut head = String::new();
                while !head.ends_with("\r\n\r\n") {
                    head.push(client.read_u8().await.unwrap().into());
                }
                let is_allowed = required_header
                    .as_ref()
                    .is_none_or(|line| head.contains(line));
                requests.lock().unwrap().push(head);
                if !is_allowed {
                    client.write_all(b"HTTP/1.1 407 Who\r\n\r\n").await.unwrap();
                    continue;
                }
                client
                    .write_all(b"HTTP/1.0 200 Connection established\r\nVia: test\r\n\r\n")
                    .await
                    .unwrap();
                let handshake = tls.accept(client);
                tokio::spawn(async move {
                    tokio::io::copy_bidirectional(
                        &mut handshake.await?,
                        &mut TcpStream::connect(server).await?,
                    )
                    .await
                });
            }
        });
        proxy
    }

    /// The target of each request.
    fn targets(&self) -> Vec<String> {
        let requests = self.requests.lock().unwrap();
        requests
            .iter()
            .map(|head| head.split(' ').nth(1).unwrap().to_owned())
            .collect()
    }

    /// Starts a gateway that trusts the proxy's CA and has these environment variables.
    fn start_gateway(&self, config: &Value, variables: &[(&str, &str)]) -> Process {
        let mut dir = TestDir::new()
            .file("dgate.yaml", &config.to_string())
            .file("far.pem", &self.ca)
            .env("SSL_CERT_FILE", "far.pem");
        for (name, value) in variables {
            dir = dir.env(name, value);
        }
        dir.serve(&[])
    }
}

/// A fixture whose CA is reachable only through the returned proxy.
async fn ca_behind_proxy(credentials: Option<&str>) -> (AcmeFixture, Proxy) {
    let mut fixture = AcmeFixture::new(json!(["shop.test"])).await;
    let proxy = Proxy::start(fixture.pebble.plain_address(), credentials).await;
    *fixture.acme_config() = json!({"directory": "https://ca.far.test/dir"});
    (fixture, proxy)
}

#[tokio::test]
async fn reaches_ca_through_authenticated_proxy() {
    let (mut fixture, proxy) = ca_behind_proxy(Some("ann:p@ss:1")).await;
    // The password is percent-encoded in the URL.
    let url = format!("http://ann:p%40ss%3A1@{}", proxy.addr);
    // An empty variable is ignored, and neither `NO_PROXY` entry matches `ca.far.test`.
    let variables = [
        ("HTTPS_PROXY", ""),
        ("https_proxy", &url),
        ("NO_PROXY", "r.test, other.far.test"),
    ];
    fixture.process = Some(proxy.start_gateway(&fixture.config, &variables));
    fixture.wait_for_certificate("shop.test").await;
    assert!(
        proxy
            .targets()
            .iter()
            .all(|target| target == "ca.far.test:443")
    );
}

#[tokio::test]
async fn proxy_errors_give_cause_without_password() {
    let closed = ReservedPort::any();
    for (url, expected) in [
        // The password is wrong.
        (
            "http://ann:hunter2@ADDR".to_owned(),
            "407 Proxy Authentication Required: check the user name and password",
        ),
        // The scheme is optional, but nothing listens at this address.
        (
            format!("ann:hunter2@{}", closed.addr()),
            "(from HTTPS_PROXY): ",
        ),
        // The scheme is not supported.
        (
            "socks5://ann:hunter2@ADDR".to_owned(),
            "HTTPS_PROXY is invalid",
        ),
        // An unescaped space, `@` or `/` precedes the host.
        (
            "http://ann:hunter2 x@ADDR".to_owned(),
            "HTTPS_PROXY is invalid",
        ),
        (
            "http://ann:x@hunter2@ADDR".to_owned(),
            "HTTPS_PROXY is invalid",
        ),
        (
            "http://127.0.0.1:1/hunter2@ADDR".to_owned(),
            "HTTPS_PROXY is invalid",
        ),
    ] {
        // `ADDR` stands for the proxy's address, which is not known before this point.
        let (mut fixture, proxy) = ca_behind_proxy(Some("ann:other")).await;
        let url = url.replace("ADDR", &proxy.addr.to_string());
        fixture.process = Some(proxy.start_gateway(&fixture.config, &[("HTTPS_PROXY", &url)]));
        let status = fixture.wait_for_failure("shop.test").await.to_string();
        assert!(status.contains(expected), "{url}: {status}");
        assert!(
            !(status + &fixture.process().output()).contains("hunter2"),
            "{url}"
        );
    }
}

#[tokio::test]
async fn bypasses_proxy_for_loopback_or_no_proxy_hosts() {
    let closed = ReservedPort::any();
    for (host, variable, expects_proxy) in [
        ("0.0.0.0", ("NO_PROXY", "10.0.0.0/8"), true),
        ("0.0.0.0", ("NO_PROXY", "corp.test, 0.0.0.0/8"), false),
        ("0.0.0.0", ("no_proxy", "*"), false),
        // Loopback hosts need no `NO_PROXY` entry.
        ("127.0.0.1", ("NO_PROXY", ""), false),
        ("localhost", ("NO_PROXY", ""), false),
    ] {
        let (mut fixture, proxy) = ca_behind_proxy(Some("ann:other")).await;
        fixture.acme_config()["directory"] =
            format!("https://{host}:{}/dir", closed.addr().port()).into();
        fixture.process = Some(proxy.start_gateway(
            &fixture.config,
            &[("HTTPS_PROXY", &proxy.addr.to_string()), variable],
        ));
        // The order fails either way. Only the path that it has taken matters.
        fixture.wait_for_failure("shop.test").await;
        let used_proxy = !proxy.targets().is_empty();
        assert_eq!(used_proxy, expects_proxy, "{host} {variable:?}");
    }
}

#[tokio::test]
async fn reaches_dns_provider_through_proxy() {
    let mut fixture = AcmeFixture::new(json!(["*.shop.test"])).await;
    let api = TestUpstream::with(|_| async { Response::builder().status(404).body("").unwrap() });
    let proxy = Proxy::start(api.addr(), None).await;
    let env = json!({"DO_AUTH_TOKEN": "token", "DO_API_URL": "https://dns.far.test"});
    fixture.acme_config()["dns_hook"] =
        json!({"provider": "digitalocean", "env": env, "resolvers": fixture.pebble.name_server()});
    fixture.process =
        Some(proxy.start_gateway(&fixture.config, &[("HTTPS_PROXY", &proxy.addr.to_string())]));

    // The API responds with 404 to everything, so this error shows that the gateway reached it.
    let status = fixture.wait_for_failure("*.shop.test").await.to_string();
    assert!(status.contains("no public zone"), "{status}");
    assert_eq!(proxy.targets()[0], "dns.far.test:443");
}

fn config_without_acme(resources: Value) -> Value {
    json!({"version": 1, "log": {"format": "json"}, "admin": {"listen": "127.0.0.1:0"}, "proxy": {"listen": "127.0.0.1:0"}, "resources": resources})
}

#[tokio::test]
async fn services_do_not_use_the_proxy() {
    let upstream = TestUpstream::echo();
    let proxy = Proxy::start(upstream.addr(), None).await;
    let closed = ReservedPort::any();
    let config = config_without_acme(proxy_to(format!(
        "https://0.0.0.0:{}",
        closed.addr().port()
    )));
    let gateway = proxy.start_gateway(&config, &[("HTTPS_PROXY", &proxy.addr.to_string())]);

    // The direct connection to the closed port fails. Through the proxy, it would reach `upstream`.
    assert_eq!(get(gateway.addr(), "/").await.status, 502);
    assert!(proxy.targets().is_empty());
}

/// A stateless OpenID provider, which copies the authorization code into the ID token as its nonce.
/// Only the userinfo contains the email address, so the gateway must call that endpoint too.
fn openid_provider() -> TestUpstream {
    const ISSUER: &str = "https://id.far.test";
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    TestUpstream::with(move |req| {
        let url = |path: &str| format!("{ISSUER}/{path}");
        let body = match req.path() {
            "/keys" => {
                // The raw key is a format byte, followed by two coordinates of 32 bytes.
                let [x, y] = [1..33, 33..65]
                    .map(|range| BASE64URL_NOPAD.encode(&key.public_key_raw()[range]));
                json!({"keys": [{"kty": "EC", "crv": "P-256", "x": x, "y": y}]})
            }
            "/token" => {
                let form: HashMap<_, _> = form_urlencoded::parse(&req.body).collect();
                let now = jsonwebtoken::get_current_timestamp();
                let claims = json!({"iss": ISSUER, "aud": "shop", "sub": "ann", "nonce": form["code"], "iat": now, "exp": now + 600});
                let key = EncodingKey::from_ec_der(key.serialized_der());
                let id_token =
                    jsonwebtoken::encode(&Header::new(Algorithm::ES256), &claims, &key).unwrap();
                json!({"access_token": "access", "token_type": "Bearer", "id_token": id_token, "expires_in": 600})
            }
            "/userinfo" => json!({"sub": "ann", "email": "ann@shop.test", "email_verified": true}),
            _ => {
                json!({"issuer": ISSUER, "authorization_endpoint": url("authorize"), "token_endpoint": url("token"),
                "jwks_uri": url("keys"), "userinfo_endpoint": url("userinfo")})
            }
        };
        std::future::ready(Response::new(body.to_string()))
    })
}

#[tokio::test]
async fn reaches_oidc_provider_through_proxy() {
    let provider = openid_provider();
    let proxy = Proxy::start(provider.addr(), None).await;
    let upstream = TestUpstream::echo();
    let mut resources = proxy_to(upstream.url());
    let oidc = json!({"issuer": "https://id.far.test", "client_id": "shop", "client_secret": "secret", "emails": ["*@shop.test"]});
    resources["routes"][0]["plugins"] = json!([{"name": "oidc", "config": oidc}]);
    let gateway = proxy.start_gateway(
        &config_without_acme(resources),
        &[("HTTPS_PROXY", &proxy.addr.to_string())],
    );
    log_in_with_oidc(&gateway).await;

    // The provider is reachable only through the proxy, so each of these calls went through it.
    let mut paths: Vec<_> = provider
        .requests()
        .iter()
        .map(|req| req.path().to_owned())
        .collect();
    paths.sort();
    paths.dedup();
    assert_eq!(
        paths,
        [
            "/.well-known/openid-configuration",
            "/keys",
            "/token",
            "/userinfo"
        ]
    );
}

async fn log_in_with_oidc(gateway: &Process) {
    let request = async |path: &str, cookie: &str| {
        let head = format!(
            "GET {path} HTTP/1.1\r\nHost: localhost\r\nAccept: text/html\r\nCookie: {cookie}\r\n\r\n"
        );
        send_raw(gateway.addr(), head).await
    };

    // The first request is redirected to the provider.
    let redirect = request("/", "a=b").await;
    let (_, query) = redirect
        .header("location")
        .unwrap()
        .split_once('?')
        .unwrap();
    let query: HashMap<_, _> = form_urlencoded::parse(query.as_bytes()).collect();
    let (cookie, _) = redirect
        .header("set-cookie")
        .unwrap()
        .split_once(';')
        .unwrap();

    // The callback completes the login. The mock provider expects the nonce as the code.
    let callback = format!(
        "/oidc/callback?code={}&state={}",
        query["nonce"], query["state"]
    );
    let reply = request(&callback, cookie).await;
    assert_eq!(reply.status, 302, "{}", reply.text());
}
