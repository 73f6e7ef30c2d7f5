//! Tests `jwt` with the key set of an issuer on a real listener: which keys are accepted, and when
//! they are fetched.

use crate::support::{Signer, b64, mac, plugin, rejection_reason, send_token, stack, valid_claims};
use axum::extract::State;
use axum::response::IntoResponse;
use dgate_core::{Body, Error, ErrorKind, Exchange, Pipeline, exchange::Client};
use dgate_plugin_jwt::Algorithm;
use futures_util::future::join_all;
use http::StatusCode;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;
use tower::ServiceExt;

/// A mock JWKS endpoint with a configurable response.
#[derive(Clone)]
struct Issuer(Arc<IssuerState>);

struct IssuerState {
    response: Mutex<(StatusCode, String)>,
    request_count: AtomicUsize,
    /// If set, responses wait for it.
    gate: Mutex<Option<Arc<Notify>>>,
    cancelled: Notify,
    url: String,
}

/// Signals that a request was cancelled.
struct NotifyOnDrop<'a>(&'a IssuerState);

impl Drop for NotifyOnDrop<'_> {
    fn drop(&mut self) {
        self.0.cancelled.notify_one();
    }
}

impl Issuer {
    async fn with(keys: Vec<Value>) -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let issuer = Self(Arc::new(IssuerState {
            response: Mutex::default(),
            request_count: AtomicUsize::new(0),
            gate: Mutex::default(),
            cancelled: Notify::new(),
            url: format!("http://{}/keys?v=1", listener.local_addr().unwrap()),
        }));
        issuer.publish(keys);
        let handler = async |State(Issuer(state)): State<Issuer>, uri: http::Uri| {
            assert_eq!(uri, "/keys?v=1");
            state.request_count.fetch_add(1, SeqCst);
            let gate = state.gate.lock().unwrap().clone();
            if let Some(gate) = gate {
                let _guard = NotifyOnDrop(&state);
                gate.notified().await;
            }
            let (status, body) = state.response.lock().unwrap().clone();
            (status, [("location", "http://127.0.0.1:9/")], body).into_response()
        };
        let app = axum::Router::new()
            .fallback(handler)
            .with_state(issuer.clone());
        tokio::spawn(async move { axum::serve(listener, app).await });
        issuer
    }

    fn publish(&self, keys: Vec<Value>) {
        self.set_response(200, json!({"keys": keys}).to_string());
    }

    fn set_response(&self, status: u16, body: String) {
        *self.0.response.lock().unwrap() = (StatusCode::from_u16(status).unwrap(), body);
    }

    fn request_count(&self) -> usize {
        self.0.request_count.load(SeqCst)
    }

    fn hold(&self) -> Arc<Notify> {
        let gate = Arc::new(Notify::new());
        *self.0.gate.lock().unwrap() = Some(gate.clone());
        gate
    }

    fn config(&self, more: Value) -> Value {
        let mut config = json!({"jwks_uri": self.0.url, "issuer": "them", "audiences": ["us"]});
        let more = more.as_object().unwrap().clone();
        config.as_object_mut().unwrap().extend(more);
        config
    }

    fn stack(&self) -> Pipeline {
        stack(plugin(self.config(json!({}))))
    }

    /// Waits until the issuer has received this many requests.
    async fn wait_for_requests(&self, times: usize) {
        for _ in 0..1000 {
            if self.request_count() >= times {
                break;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        assert_eq!(self.request_count(), times);
    }
}

/// Advances the clock without waiting.
async fn advance_clock(seconds: u64) {
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(seconds)).await;
    tokio::time::resume();
}

/// Runs a future with a paused clock. It must not need the network.
async fn with_paused_clock<T>(done: impl Future<Output = T>) -> T {
    tokio::time::pause();
    let done = done.await;
    tokio::time::resume();
    done
}

/// Creates a signer and its JWK with the given key ID.
fn key_with_id(algorithm: &str, kid: &str) -> (Signer, Value) {
    let signer = Signer::new(algorithm);
    let jwk = signer.jwk_with(json!({"kid": kid, "alg": algorithm, "use": "sig"}));
    (signer, jwk)
}

fn token(signer: &Signer, algorithm: &str, kid: &str) -> String {
    signer.sign(algorithm, json!({"kid": kid}), json!({}))
}

#[tokio::test]
async fn accepts_tokens_of_the_issuer_without_consumers() {
    for algorithm in ["RS512", "PS384", "ES256", "ES384", "ES512", "EdDSA"] {
        let (signer, jwk) = key_with_id(algorithm, "k");
        let issuer = Issuer::with(vec![jwk]).await;
        let stack = issuer.stack();
        let claims = json!({"groups": ["staff", "a,b", 7, "", "x\ny", " admin", "gold"]});
        let token = signer.sign(algorithm, json!({"kid": "k"}), claims);
        let sent = send_token(&stack, &token).await.unwrap();
        assert_eq!(sent["x-consumer-username"], "ann", "{algorithm}");
        assert_eq!(
            sent["x-consumer-groups"],
            "staff,a%2Cb,7,x%0Ay,%20admin,gold"
        );
        assert_eq!(sent["x-credential-identifier"], "them");
        assert!(!sent.contains_key("authorization"));
        assert_eq!(issuer.request_count(), 1);
    }
}

#[tokio::test]
async fn resolves_the_host_name_of_the_issuer() {
    let (signer, jwk) = key_with_id("ES256", "k");
    let issuer = Issuer::with(vec![jwk]).await;
    let url = issuer.0.url.replace("127.0.0.1", "localhost");
    let stack = stack(plugin(issuer.config(json!({"jwks_uri": url}))));
    send_token(&stack, &token(&signer, "ES256", "k"))
        .await
        .unwrap();
    assert_eq!(issuer.request_count(), 1);
}

#[tokio::test]
async fn inner_hooks_can_read_the_claims() {
    let (signer, jwk) = key_with_id("EdDSA", "k");
    let issuer = Issuer::with(vec![jwk]).await;
    let stack = issuer.stack();
    let token = signer.sign("EdDSA", json!({}), json!({"scope": "read", "sub": null}));
    let mut request = http::Request::get("/")
        .header("authorization", format!("Bearer {token}"))
        .body(Body::empty())
        .unwrap();
    let ctx = Exchange::new(Client::default());
    ctx.attach(&mut request);
    stack.oneshot(request).await.unwrap();
    let identity = ctx.identity().unwrap();
    // Without a subject, the identity has the name of the issuer.
    assert_eq!(identity.name, "them");
    assert_eq!(identity.metadata["scope"], "read");

    // Spaces at the start and end of a header value would be lost.
    for sub in [
        json!(7),
        json!(""),
        json!("a\r\nx: y"),
        json!(" ann"),
        json!("ann\u{a0}"),
        json!(["ann"]),
    ] {
        let token = signer.sign("EdDSA", json!({}), json!({"sub": sub}));
        let reason = rejection_reason(send_token(&issuer.stack(), &token).await);
        assert_eq!(reason, "the token is malformed");
    }
}

#[tokio::test]
async fn checks_claims_before_it_fetches_keys() {
    let (signer, jwk) = key_with_id("EdDSA", "k");
    let issuer = Issuer::with(vec![jwk]).await;
    let stack = issuer.stack();
    for (claims, reason) in [
        (
            json!({"iss": "others"}),
            "the issuer of the token is not accepted",
        ),
        (
            json!({"iss": null}),
            "the issuer of the token is not accepted",
        ),
        (
            json!({"aud": "you"}),
            "the token is meant for another audience",
        ),
        (json!({"exp": 1}), "the token has expired"),
    ] {
        let token = signer.sign("EdDSA", json!({"kid": "unknown"}), claims);
        assert_eq!(rejection_reason(send_token(&stack, &token).await), reason);
    }
    // The keys were not fetched for these tokens.
    assert_eq!(issuer.request_count(), 0);
}

#[tokio::test]
async fn uses_only_keys_that_match_the_token() {
    let unknown = "no key is known for the token";
    let algorithm = "the algorithm of the token is not accepted";
    let signature = "the signature of the token does not match";
    let rsa = Signer::new("RS256");
    let ec = Signer::new("ES256");
    let ed = Signer::new("EdDSA");
    let ours = json!({"kid": "k"});
    let with = |signer: &Signer, more: Value| {
        let mut jwk = signer.jwk_with(ours.clone());
        let more = more.as_object().unwrap().clone();
        jwk.as_object_mut().unwrap().extend(more);
        jwk.as_object_mut().unwrap().retain(|_, v| !v.is_null());
        jwk
    };
    let ec_token = ec.sign("ES256", ours.clone(), json!({}));
    let rs_token = rsa.sign("RS256", ours.clone(), json!({}));
    let ps_token = rsa.sign("PS256", ours.clone(), json!({}));
    let ed_token = ed.sign("EdDSA", ours.clone(), json!({}));
    let ed_named = ed.sign("Ed25519", ours.clone(), json!({}));
    let without_kid = ec.sign("ES256", json!({}), json!({}));
    let confused = {
        let message = format!(
            "{}.{}",
            b64(r#"{"alg":"HS256","kid":"k"}"#),
            b64(valid_claims(json!({})).to_string())
        );
        let secret = Signer::new("HS256");
        let Signer::Secret(secret) = &secret else {
            panic!("HMAC has a secret")
        };
        format!(
            "{message}.{}",
            b64(mac("HS256", secret, message.as_bytes()))
        )
    };
    let p384 = Signer::new("ES384");
    let spare = with(&p384, json!({"kid": "spare"}));
    let other_ec = with(&Signer::new("ES256"), json!({"kid": "other"}));
    let y = ec.jwk()["y"].clone();
    for (jwk, token, reason) in [
        (with(&ec, json!({})), &ec_token, None),
        (with(&ec, json!({"use": "sig"})), &ec_token, None),
        (with(&ec, json!({"key_ops": ["verify"]})), &ec_token, None),
        (
            with(&ec, json!({"alg": "ES256", "x5c": 1, "new": {}})),
            &ec_token,
            None,
        ),
        (with(&ec, json!({"use": "enc"})), &ec_token, Some(unknown)),
        (with(&ec, json!({"use": 7})), &ec_token, Some(unknown)),
        (
            with(&ec, json!({"key_ops": ["sign"]})),
            &ec_token,
            Some(unknown),
        ),
        (
            with(&ec, json!({"key_ops": "verify"})),
            &ec_token,
            Some(unknown),
        ),
        (with(&ec, json!({"alg": "ES384"})), &ec_token, Some(unknown)),
        (
            with(&ec, json!({"alg": "ECDH-ES"})),
            &ec_token,
            Some(unknown),
        ),
        (with(&ec, json!({"crv": "P-384"})), &ec_token, Some(unknown)),
        (
            with(&ec, json!({"crv": "secp256k1"})),
            &ec_token,
            Some(unknown),
        ),
        (with(&ec, json!({"crv": null})), &ec_token, Some(unknown)),
        (with(&ec, json!({"kty": "RSA"})), &ec_token, Some(unknown)),
        (with(&ec, json!({"kty": null})), &ec_token, Some(unknown)),
        (with(&ec, json!({"y": "AAAA"})), &ec_token, Some(unknown)),
        // The point is not on the curve.
        (with(&ec, json!({"x": y})), &ec_token, Some(unknown)),
        (with(&ec, json!({"kid": 7})), &ec_token, Some(unknown)),
        (with(&ec, json!({"kid": null})), &ec_token, Some(unknown)),
        (with(&ec, json!({"kid": "K"})), &ec_token, Some(unknown)),
        (with(&p384, json!({})), &ec_token, Some(unknown)),
        // A token without `kid` is accepted only if exactly one key matches.
        (with(&ec, json!({"kid": null})), &without_kid, None),
        (with(&ec, json!({})), &without_kid, None),
        (other_ec.clone(), &without_kid, Some(signature)),
        // An RSA key may name its algorithm.
        (with(&rsa, json!({})), &rs_token, None),
        (with(&rsa, json!({})), &ps_token, None),
        (with(&rsa, json!({"alg": "PS256"})), &ps_token, None),
        (
            with(&rsa, json!({"alg": "PS256"})),
            &rs_token,
            Some(unknown),
        ),
        (
            with(&rsa, json!({"alg": "RSA-OAEP"})),
            &rs_token,
            Some(unknown),
        ),
        (with(&rsa, json!({"e": ""})), &rs_token, Some(unknown)),
        (with(&rsa, json!({"n": "AQAB"})), &rs_token, Some(unknown)),
        (with(&rsa, json!({"n": null})), &rs_token, Some(unknown)),
        // The algorithm names of RFC 9864.
        (with(&ed, json!({"alg": "Ed25519"})), &ed_token, None),
        (with(&ed, json!({"alg": "EdDSA"})), &ed_named, None),
        (
            with(&ed, json!({"crv": "X25519"})),
            &ed_token,
            Some(unknown),
        ),
        // Shared secrets in a public key set are ignored.
        (
            with(&Signer::new("HS256"), json!({"alg": "HS256"})),
            &confused,
            Some(algorithm),
        ),
        (with(&rsa, json!({})), &confused, Some(algorithm)),
    ] {
        // The second key keeps the set valid if the first one is ignored.
        let issuer = Issuer::with(vec![json!("no key"), jwk.clone(), spare.clone()]).await;
        let sent = send_token(&issuer.stack(), token).await;
        match reason {
            None => assert!(sent.is_ok(), "{jwk} {:?}", sent.err()),
            Some(reason) => assert_eq!(rejection_reason(sent), reason, "{jwk}"),
        }
    }
    // If several keys match, none is tried.
    let issuer = Issuer::with(vec![with(&ec, json!({})), other_ec]).await;
    let reason = rejection_reason(send_token(&issuer.stack(), &without_kid).await);
    assert_eq!(reason, unknown);
}

#[tokio::test]
async fn rejects_algorithms_that_are_not_listed() {
    let (signer, jwk) = key_with_id("ES256", "k");
    let issuer = Issuer::with(vec![jwk]).await;
    let token = token(&signer, "ES256", "k");
    let rsa_only = issuer.config(json!({"algorithms": ["RS256", "EdDSA"]}));
    let reason = rejection_reason(send_token(&stack(plugin(rsa_only)), &token).await);
    assert_eq!(reason, "the algorithm of the token is not accepted");
    assert_eq!(issuer.request_count(), 0);
    let own = issuer.config(json!({"algorithms": [Algorithm::ES256]}));
    send_token(&stack(plugin(own)), &token).await.unwrap();
}

#[tokio::test]
async fn unknown_key_names_rarely_cause_a_fetch() {
    let (signer, jwk) = key_with_id("ES256", "k");
    let issuer = Issuer::with(vec![jwk]).await;
    let stack = issuer.stack();
    let attack = async || {
        let tokens = (0..30).map(|n| token(&signer, "ES256", &format!("made-up-{n}")));
        let tokens: Vec<_> = tokens.collect();
        for sent in join_all(tokens.iter().map(|token| send_token(&stack, token))).await {
            assert_eq!(rejection_reason(sent), "no key is known for the token");
        }
    };
    attack().await;
    with_paused_clock(attack()).await;
    assert_eq!(issuer.request_count(), 1);
    // There is at most one fetch every 2 s, and none for valid tokens.
    advance_clock(3).await;
    attack().await;
    with_paused_clock(attack()).await;
    assert_eq!(issuer.request_count(), 2);
    advance_clock(3).await;
    send_token(&stack, &token(&signer, "ES256", "k"))
        .await
        .unwrap();
    assert_eq!(issuer.request_count(), 2);
}

#[tokio::test]
async fn fetches_a_new_key_for_its_first_token() {
    let (old, old_jwk) = key_with_id("ES256", "k1");
    let (new, new_jwk) = key_with_id("ES256", "k2");
    let issuer = Issuer::with(vec![old_jwk.clone()]).await;
    let stack = issuer.stack();
    send_token(&stack, &token(&old, "ES256", "k1"))
        .await
        .unwrap();
    issuer.publish(vec![new_jwk.clone(), old_jwk]);
    advance_clock(3).await;
    send_token(&stack, &token(&new, "ES256", "k2"))
        .await
        .unwrap();
    send_token(&stack, &token(&old, "ES256", "k1"))
        .await
        .unwrap();
    assert_eq!(issuer.request_count(), 2);
    // A removed key is valid until the next fetch.
    issuer.publish(vec![new_jwk]);
    advance_clock(601).await;
    send_token(&stack, &token(&old, "ES256", "k1"))
        .await
        .unwrap();
    issuer.wait_for_requests(3).await;
    for _ in 0..1000 {
        if send_token(&stack, &token(&old, "ES256", "k1"))
            .await
            .is_err()
        {
            break;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let reason = rejection_reason(send_token(&stack, &token(&old, "ES256", "k1")).await);
    assert_eq!(reason, "no key is known for the token");
    send_token(&stack, &token(&new, "ES256", "k2"))
        .await
        .unwrap();
}

#[tokio::test]
async fn rejects_a_removed_key_after_a_long_idle_time() {
    let (old, old_jwk) = key_with_id("ES256", "k1");
    let (new, new_jwk) = key_with_id("ES256", "k2");
    let issuer = Issuer::with(vec![old_jwk]).await;
    let stack = issuer.stack();
    send_token(&stack, &token(&old, "ES256", "k1"))
        .await
        .unwrap();
    issuer.publish(vec![new_jwk]);
    advance_clock(1200).await;
    let reason = rejection_reason(send_token(&stack, &token(&old, "ES256", "k1")).await);
    assert_eq!(reason, "no key is known for the token");
    send_token(&stack, &token(&new, "ES256", "k2"))
        .await
        .unwrap();
    assert_eq!(issuer.request_count(), 2);
}

#[tokio::test]
async fn accepts_an_empty_key_set() {
    let (signer, jwk) = key_with_id("ES256", "k");
    let for_others = signer.jwk_with(json!({"kid": "k", "use": "enc"}));
    for published in [Vec::new(), vec![for_others]] {
        let issuer = Issuer::with(vec![jwk.clone()]).await;
        let stack = issuer.stack();
        let token = token(&signer, "ES256", "k");
        send_token(&stack, &token).await.unwrap();
        issuer.publish(published);
        advance_clock(1200).await;
        let reason = rejection_reason(send_token(&stack, &token).await);
        assert_eq!(reason, "no key is known for the token");
    }
}

#[tokio::test]
async fn fetches_a_new_key_with_an_old_name_for_its_first_token() {
    let (old, old_jwk) = key_with_id("ES256", "k");
    let (new, new_jwk) = key_with_id("ES256", "k");
    let (other, other_jwk) = key_with_id("EdDSA", "k");
    let issuer = Issuer::with(vec![old_jwk]).await;
    let stack = issuer.stack();
    send_token(&stack, &token(&old, "ES256", "k"))
        .await
        .unwrap();
    issuer.publish(vec![new_jwk]);
    advance_clock(3).await;
    send_token(&stack, &token(&new, "ES256", "k"))
        .await
        .unwrap();
    // The set was fetched just before, so an invalid token does not cause another fetch.
    let reason =
        rejection_reason(with_paused_clock(send_token(&stack, &token(&old, "ES256", "k"))).await);
    assert_eq!(reason, "the signature of the token does not match");
    assert_eq!(issuer.request_count(), 2);
    issuer.publish(vec![other_jwk]);
    advance_clock(3).await;
    send_token(&stack, &token(&other, "EdDSA", "k"))
        .await
        .unwrap();
    assert_eq!(issuer.request_count(), 3);
}

#[tokio::test]
async fn uses_old_keys_while_the_issuer_fails() {
    let (signer, jwk) = key_with_id("ES256", "k");
    let issuer = Issuer::with(vec![jwk]).await;
    let stack = issuer.stack();
    let token = token(&signer, "ES256", "k");
    send_token(&stack, &token).await.unwrap();
    for (status, body) in [
        (500, r#"{"keys": []}"#.to_owned()),
        (302, String::new()),
        (200, "<html>".to_owned()),
        (200, r#"{"keys": {}}"#.to_owned()),
        (
            200,
            format!(r#"{{"keys": [], "x": "{}"}}"#, "x".repeat(600_000)),
        ),
    ] {
        let before = issuer.request_count();
        issuer.set_response(status, body);
        advance_clock(100_000).await;
        send_token(&stack, &token).await.unwrap();
        assert_eq!(issuer.request_count(), before + 1);
        // The next request succeeds immediately and without a fetch.
        with_paused_clock(send_token(&stack, &token)).await.unwrap();
        assert_eq!(issuer.request_count(), before + 1);
    }
    // The issuer accepts the request but does not respond. Requests do not wait for it.
    let before = issuer.request_count();
    let _gate = issuer.hold();
    advance_clock(3).await;
    for _ in 0..3 {
        let sent = tokio::time::timeout(Duration::from_secs(4), send_token(&stack, &token));
        sent.await.expect("it waits for the issuer").unwrap();
    }
    issuer.wait_for_requests(before + 1).await;
}

#[tokio::test]
async fn responds_with_503_without_any_keys() {
    let (signer, jwk) = key_with_id("ES256", "k");
    let issuer = Issuer::with(Vec::new()).await;
    issuer.set_response(503, String::new());
    let stack = issuer.stack();
    let token = token(&signer, "ES256", "k");
    let unavailable = |sent: Result<_, Error>| {
        let error = sent.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::AuthUnavailable);
        assert_eq!(error.status(), 503);
        let (name, value) = &error.headers()[0];
        assert_eq!(
            (name.as_str(), value.as_bytes()),
            ("retry-after", &b"2"[..])
        );
    };
    unavailable(send_token(&stack, &token).await);
    unavailable(with_paused_clock(send_token(&stack, &token)).await);
    assert_eq!(issuer.request_count(), 1);
    issuer.publish(vec![jwk]);
    advance_clock(2).await;
    send_token(&stack, &token).await.unwrap();
    assert_eq!(issuer.request_count(), 2);

    // The socket is bound but does not listen, so no other test can get its port.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let url = format!("http://{}/", closed.local_addr().unwrap());
    let nowhere = crate::support::stack(plugin(json!({"jwks_uri": url, "issuer": "them"})));
    unavailable(send_token(&nowhere, &token).await);
}

#[tokio::test]
async fn requests_share_one_fetch_that_survives_its_first_client() {
    let (signer, jwk) = key_with_id("ES256", "k");
    let issuer = Issuer::with(vec![jwk]).await;
    let gate = issuer.hold();
    let stack = issuer.stack();
    let token = token(&signer, "ES256", "k");
    // The client that started the fetch disconnects.
    let first = tokio::spawn({
        let stack = stack.clone();
        let token = token.clone();
        async move { send_token(&stack, &token).await }
    });
    issuer.wait_for_requests(1).await;
    first.abort();
    let all = join_all((0..20).map(|_| send_token(&stack, &token)));
    let (sent, ()) = tokio::join!(all, async {
        tokio::task::yield_now().await;
        gate.notify_one();
    });
    assert!(sent.iter().all(Result::is_ok));
    assert_eq!(issuer.request_count(), 1);
}

#[tokio::test]
async fn dropping_the_plugin_cancels_its_fetch() {
    let (signer, jwk) = key_with_id("ES256", "k");
    let issuer = Issuer::with(vec![jwk]).await;
    let _gate = issuer.hold();
    let stack = issuer.stack();
    let token = token(&signer, "ES256", "k");
    let waiting = tokio::spawn(async move { send_token(&stack, &token).await });
    issuer.wait_for_requests(1).await;
    waiting.abort();
    assert!(waiting.await.unwrap_err().is_cancelled());
    // The connection is closed long before the timeout of the fetch.
    let cancelled = tokio::time::timeout(Duration::from_secs(4), issuer.0.cancelled.notified());
    cancelled
        .await
        .expect("the fetch goes on without the plugin");
}
