//! An OpenID provider whose responses a test can change, and a browser with cookies.

use data_encoding::{BASE64, BASE64URL_NOPAD};
use dgate_tests::client::{Reply, send_raw};
use dgate_tests::upstream::{RecordedRequest, TestUpstream};
use http::Response;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use rcgen::KeyPair;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};

/// The client secret, with characters that need form encoding.
pub(super) const SECRET: &str = "a+secret: 100% of at least 32 bytes";

pub(super) type Query = HashMap<String, String>;

/// The query parameters of a URL.
pub(super) fn query_of(url: &str) -> Query {
    form_urlencoded::parse(
        url.split_once('?')
            .map_or(url, |(_, query)| query)
            .as_bytes(),
    )
    .into_owned()
    .collect()
}

/// The provider's configurable behaviour. Fields in `discovery`, `claims` and `tokens` override the
/// defaults, and `null` removes a field.
#[derive(Default)]
pub(super) struct Behaviour {
    pub(super) discovery: Value,
    pub(super) claims: Value,
    pub(super) tokens: Value,
    /// The path prefix of the provider's endpoints.
    pub(super) path: &'static str,
    /// The path in the issuer URL.
    pub(super) public_path: &'static str,
    /// The body of the userinfo endpoint.
    pub(super) userinfo: String,
    /// The status of the userinfo endpoint, if not 200.
    pub(super) userinfo_status: Option<u16>,
    /// Whether the secret must be in the body.
    pub(super) wants_post: bool,
    pub(super) signs_with_secret: bool,
    /// The status and the error of the token endpoint.
    pub(super) token_error: Option<(u16, &'static str)>,
    /// The number of requests for a refresh.
    pub(super) refreshes: usize,
    /// The last response of the token endpoint.
    pub(super) last_tokens: Value,
    /// The authorization requests, by code.
    codes: HashMap<String, Query>,
    /// The refresh tokens that still work.
    valid_refresh_tokens: Vec<String>,
    counter: usize,
}

pub(super) struct Provider {
    server: TestUpstream,
    behaviour: Arc<Mutex<Behaviour>>,
    key: Arc<KeyPair>,
}

/// Applies the changes to an object, where `null` removes a field.
fn patched(mut defaults: Value, changes: &Value) -> Value {
    let fields = defaults.as_object_mut().unwrap();
    fields.extend(changes.as_object().cloned().unwrap_or_default());
    fields.retain(|_, value| !value.is_null());
    defaults
}

impl Provider {
    pub(super) fn start() -> Self {
        let behaviour = Arc::<Mutex<Behaviour>>::default();
        let shared = behaviour.clone();
        let key = Arc::new(KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
        let own_key = key.clone();
        let server = TestUpstream::with(move |req| {
            let (status, body) = shared.lock().unwrap().respond(&req, &own_key);
            std::future::ready(Response::builder().status(status).body(body).unwrap())
        });
        Self {
            server,
            behaviour,
            key,
        }
    }

    pub(super) fn url(&self) -> String {
        self.server.url()
    }

    pub(super) fn behaviour(&self) -> MutexGuard<'_, Behaviour> {
        self.behaviour.lock().unwrap()
    }

    pub(super) fn requests(&self) -> Vec<RecordedRequest> {
        self.server.requests()
    }

    /// A token for the client `shop`, with these changes.
    pub(super) fn sign(&self, changes: Value) -> String {
        let now = jsonwebtoken::get_current_timestamp();
        let defaults =
            json!({"iss": self.url(), "aud": "shop", "sub": "ann-7", "iat": now, "exp": now + 300});
        let key = EncodingKey::from_ec_der(self.key.serialized_der());
        jsonwebtoken::encode(
            &Header::new(Algorithm::ES256),
            &patched(defaults, &changes),
            &key,
        )
        .unwrap()
    }

    /// Builds the form body of a back-channel logout request.
    pub(super) fn logout_form(&self, changes: Value) -> String {
        let events = json!({"http://schemas.openid.net/event/backchannel-logout": {}});
        let defaults = json!({"events": events, "jti": fastrand::u64(..).to_string()});
        let mut claims = defaults.as_object().unwrap().clone();
        claims.extend(changes.as_object().unwrap().clone());
        format!("ignored=1&logout_token={}", self.sign(claims.into()))
    }

    /// Signs in the redirected user, and returns the callback URL.
    pub(super) fn authorize(&self, redirect: &Reply) -> String {
        let location = redirect
            .header("location")
            .unwrap_or_else(|| panic!("{}", redirect.text()));
        assert!(location.contains("/authorize?"), "{location}");
        let query = query_of(location);
        let mut behaviour = self.behaviour();
        behaviour.counter += 1;
        let callback = format!(
            "{}?code=code{}&state={}",
            query["redirect_uri"], behaviour.counter, query["state"]
        );
        let code = format!("code{}", behaviour.counter);
        behaviour.codes.insert(code, query);
        callback
    }
}

/// Builds an error description that leaks all of the request's secrets.
fn leaking_error_description(req: &RecordedRequest) -> String {
    let authorization = req.header("authorization").unwrap_or_default();
    let form = String::from_utf8_lossy(&req.body).replace("code=", "code: ");
    format!("AADSTS7000215: cannot accept\r\n{authorization} {form}")
}

impl Behaviour {
    /// The status and body for a request to any endpoint of the provider.
    fn respond(&mut self, req: &RecordedRequest, key: &KeyPair) -> (u16, String) {
        let scheme = req.header("x-forwarded-proto").unwrap_or("http");
        let issuer = format!(
            "{scheme}://{}{}",
            req.header("host").unwrap(),
            self.public_path
        );
        let Some(path) = req.path().strip_prefix(self.path) else {
            return (404, String::new());
        };
        let body = match path {
            "/.well-known/openid-configuration" => {
                let url = |path: &str| format!("{issuer}/{path}");
                let defaults = json!({"issuer": issuer, "authorization_endpoint": url("authorize?tenant=1"), "token_endpoint": url("token"),
                    "jwks_uri": url("keys"), "userinfo_endpoint": url("userinfo"), "end_session_endpoint": url("logout")});
                patched(defaults, &self.discovery)
            }
            "/keys" => {
                // An uncompressed P-256 point has a tag byte and two coordinates of 32 bytes.
                let [x, y] = [1..33, 33..65]
                    .map(|range| BASE64URL_NOPAD.encode(&key.public_key_raw()[range]));
                json!({"keys": [{"kty": "EC", "crv": "P-256", "x": x, "y": y}]})
            }
            "/userinfo" => return (self.userinfo_status.unwrap_or(200), self.userinfo.clone()),
            "/token" => match self.token(req, &issuer, key) {
                Ok(tokens) => tokens,
                Err((status, error)) => {
                    return (
                        status,
                        json!({"error": error, "error_description": leaking_error_description(req)}).to_string(),
                    );
                }
            },
            _ => return (404, String::new()),
        };
        (200, body.to_string())
    }

    /// The token endpoint. An error has the status and the OAuth error code.
    fn token(
        &mut self,
        req: &RecordedRequest,
        issuer: &str,
        key: &KeyPair,
    ) -> Result<Value, (u16, &'static str)> {
        let form = query_of(&format!("?{}", std::str::from_utf8(&req.body).unwrap()));
        let basic = format!(
            "Basic {}",
            BASE64.encode("shop:a%2Bsecret%3A+100%25+of+at+least+32+bytes".as_bytes())
        );
        let is_client_authenticated = if self.wants_post {
            form.get("client_secret")
                .is_some_and(|secret| secret == SECRET)
                && req.header("authorization").is_none()
        } else {
            req.header("authorization") == Some(&basic)
        };
        self.refreshes += usize::from(form["grant_type"] == "refresh_token");
        self.token_error
            .or((!is_client_authenticated).then_some((401, "invalid_client")))
            .map_or(Ok(()), Err)?;
        let invalid_grant = (400, "invalid_grant");
        let nonce = match form.get("refresh_token") {
            Some(token) => {
                let index = self
                    .valid_refresh_tokens
                    .iter()
                    .position(|known| known == token)
                    .ok_or(invalid_grant)?;
                if self.tokens.get("refresh_token").is_none() {
                    self.valid_refresh_tokens.remove(index);
                }
                None
            }
            None => {
                let authorization_request =
                    self.codes.remove(&form["code"]).ok_or(invalid_grant)?;
                assert_eq!(authorization_request["redirect_uri"], form["redirect_uri"]);
                assert_eq!(
                    authorization_request["code_challenge"],
                    BASE64URL_NOPAD.encode(&Sha256::digest(&form["code_verifier"]))
                );
                Some(authorization_request["nonce"].clone())
            }
        };
        let now = jsonwebtoken::get_current_timestamp();
        let claims = json!({"iss": issuer, "aud": "shop", "sub": "ann-7", "nonce": nonce, "email": "ann@example.com",
            "email_verified": true, "iat": now, "exp": now + 3600});
        let (algorithm, key) = if self.signs_with_secret {
            (
                Algorithm::HS256,
                EncodingKey::from_secret(SECRET.as_bytes()).unwrap(),
            )
        } else {
            (
                Algorithm::ES256,
                EncodingKey::from_ec_der(key.serialized_der()),
            )
        };
        let id_token = jsonwebtoken::encode(
            &Header::new(algorithm),
            &patched(claims, &self.claims),
            &key,
        )
        .unwrap();
        self.counter += 1;
        self.valid_refresh_tokens
            .push(format!("refresh{}", self.counter));
        let defaults = json!({"access_token": format!("access{}", self.counter), "refresh_token": self.valid_refresh_tokens.last(), "id_token": id_token, "expires_in": 3600});
        self.last_tokens = patched(defaults, &self.tokens);
        Ok(self.last_tokens.clone())
    }
}

/// A minimal browser that sends its cookies to every host.
#[derive(Clone)]
pub(super) struct Browser {
    pub(super) gateway: SocketAddr,
    pub(super) host: String,
    pub(super) cookies: BTreeMap<String, String>,
    /// Lines for the head of each request.
    pub(super) headers: String,
}

impl Browser {
    pub(super) fn new(gateway: SocketAddr) -> Self {
        Self {
            gateway,
            host: "shop.test".to_owned(),
            cookies: BTreeMap::new(),
            headers: String::new(),
        }
    }

    /// The head of a request, with the browser's cookies.
    pub(super) fn head(&self, method: &str, target: &str, extra_headers: &str) -> String {
        let cookies: Vec<_> = self
            .cookies
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        let host = &self.host;
        let headers = &self.headers;
        let cookies = cookies.join("; ");
        format!(
            "{method} {target} HTTP/1.1\r\nHost: {host}\r\nCookie: {cookies}\r\n{headers}{extra_headers}\r\n"
        )
    }

    /// Sends a request, and stores the cookies of the response.
    pub(super) async fn send(&mut self, method: &str, target: &str, extra_headers: &str) -> Reply {
        let reply = send_raw(self.gateway, self.head(method, target, extra_headers)).await;
        for line in reply.headers_named("set-cookie") {
            assert!(line.len() <= 4096);
            let (name, value) = line.split(';').next().unwrap().split_once('=').unwrap();
            if line.contains("Max-Age=0;") {
                self.cookies.remove(name);
            } else {
                self.cookies.insert(name.to_owned(), value.to_owned());
            };
        }
        reply
    }

    /// Opens a page by its path or its URL, and follows no redirect.
    pub(super) async fn open(&mut self, url: &str) -> Reply {
        let start = if url.starts_with('/') {
            0
        } else {
            url.match_indices('/').nth(2).unwrap().0
        };
        self.send("GET", &url[start..], "Sec-Fetch-Mode: navigate\r\n")
            .await
    }

    /// Like [`Self::open`], with the `Accept` of a real browser.
    pub(super) async fn open_accepting_html(&mut self, url: &str) -> Reply {
        let previous_headers =
            std::mem::replace(&mut self.headers, "Accept: text/html,*/*\r\n".to_owned());
        let reply = self.open(url).await;
        self.headers = previous_headers;
        reply
    }

    /// Posts a form as the provider does.
    pub(super) async fn report_logout(&self, form: &str) -> Reply {
        let length = format!("Content-Length: {}\r\n", form.len());
        let head = self.head("POST", "/oidc/backchannel-logout", &length);
        send_raw(self.gateway, head + form).await
    }

    /// Requests a path as a script does, which starts no login.
    pub(super) async fn fetch(&mut self, path: &str) -> Reply {
        self.send("GET", path, "Sec-Fetch-Mode: cors\r\n").await
    }

    /// Completes a login and returns the callback's response.
    pub(super) async fn log_in(&mut self, provider: &Provider, path: &str) -> Reply {
        let callback = provider.authorize(&self.open(path).await);
        self.open(&callback).await
    }
}
