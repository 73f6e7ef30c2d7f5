//! Tests `basic-auth` in a pipeline: which requests are accepted, and what the upstream gets.

use data_encoding::BASE64;
use dgate_core::consumer::{BasicCredential, Consumer, Consumers, Credential};
use dgate_core::{Body, BoxError, BoxFuture, Error, FieldError, HookLayer, Pipeline, Registry};
use dgate_core::{Request, Response, Setup, pipeline::Answer};
use dgate_plugin_basic_auth::{BasicAuth, BasicAuthConfig};
use serde_json::{Value, json};
use std::sync::Arc;
use tower::Layer;

use crate::stack::send;

/// Responds with the headers of the request.
struct Echo;

impl Answer for Echo {
    fn answer(&self, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        let mut response = Response::new(Body::empty());
        *response.headers_mut() = req.headers().clone();
        Box::pin(std::future::ready(Ok(response)))
    }
}

/// `ann` with a password hash, `bob` with a plain password as in a program, and `guest`.
fn consumers() -> Arc<Consumers> {
    let hash = dgate_core::password::hash("pa:ss").unwrap();
    let user = |name: &str, basic| Consumer::new(name, vec![Credential::Basic(basic)]);
    let ann = user("ann", BasicCredential::hashed("Änn", hash));
    let bob = user("bob", BasicCredential::new("bob", "plain"));
    let guest = Consumer::new("guest", Vec::new());
    Arc::new(Consumers::new(vec![ann, bob, guest]).unwrap())
}

async fn send_authorization(
    config: Value,
    all: Arc<Consumers>,
    values: &[&str],
) -> Result<Response, Error> {
    let config: BasicAuthConfig = serde_json::from_value(config).unwrap();
    let layer = HookLayer::plugin(BasicAuth::new(config).unwrap().among(all));
    let mut request = http::Request::get("/");
    for value in values {
        request = request.header("authorization", *value);
    }
    let request = request.body(Body::empty()).unwrap();
    send(layer.layer(Pipeline::of(Echo)), request).await
}

fn basic(user: &str, password: &str) -> String {
    format!(
        "Basic {}",
        BASE64.encode(format!("{user}:{password}").as_bytes())
    )
}

fn header<'a>(response: &'a Response, name: &str) -> Option<&'a str> {
    response.headers().get(name).map(|v| v.to_str().unwrap())
}

#[tokio::test]
async fn accepts_correct_passwords_and_hides_them_from_the_upstream() {
    for (user, password, who) in [("Änn", "pa:ss", "ann"), ("bob", "plain", "bob")] {
        let value = basic(user, password).replace("Basic", "bAsIc");
        let response = send_authorization(json!({}), consumers(), &[&value])
            .await
            .unwrap();
        assert_eq!(header(&response, "x-consumer-username"), Some(who));
        assert!(header(&response, "authorization").is_none());
        let id = response.headers()["x-credential-identifier"].as_bytes();
        assert_eq!(id, user.as_bytes());
    }
    let shown = json!({"hide_credentials": false});
    let value = basic("bob", "plain");
    let response = send_authorization(shown, consumers(), &[&value])
        .await
        .unwrap();
    assert_eq!(header(&response, "authorization"), Some(&*value));
}

#[tokio::test]
async fn rejects_all_other_requests_with_a_challenge() {
    let long = basic("bob", &"x".repeat(5000));
    let bob = basic("bob", "plain");
    for values in [
        &[][..],
        &[&basic("Änn", "wrong")],
        &[&basic("Änn", "")],
        &[&basic("bob", "pa:ss")],
        &[&basic("eve", "pa:ss")],
        &[&basic("eve", "plain")],
        &[&basic("", "")],
        &[&"Basic ####".to_owned()],
        &[&"Basic Ym9i".to_owned()],
        &[&"Basic".to_owned()],
        &[&"Basic ".to_owned()],
        &[&"Bearer Ym9iOnBsYWlu".to_owned()],
        &[&long],
        &[&bob, &bob],
    ] {
        let values: Vec<_> = values.iter().map(|value| value.as_str()).collect();
        let error = send_authorization(json!({"realm": "a \"b\""}), consumers(), &values)
            .await
            .unwrap_err();
        assert_eq!(error.code(), "unauthorized", "{values:?}");
        let (name, value) = &error.headers()[0];
        assert_eq!(name, "www-authenticate");
        assert_eq!(value, r#"Basic realm="a \"b\"", charset="UTF-8""#);
    }
}

#[tokio::test]
async fn rejects_all_requests_without_consumers() {
    let none = Arc::new(Consumers::default());
    let error = send_authorization(json!({}), none, &[&basic("bob", "plain")]).await;
    assert_eq!(error.unwrap_err().status(), 401);
}

#[tokio::test]
async fn requests_without_a_password_use_the_anonymous_consumer() {
    let config = json!({"anonymous": "guest"});
    // Credentials with another scheme are forwarded and count as no password.
    for values in [&[][..], &["Bearer xyz"]] {
        let response = send_authorization(config.clone(), consumers(), values)
            .await
            .unwrap();
        assert_eq!(header(&response, "x-consumer-username"), Some("guest"));
        assert_eq!(header(&response, "authorization"), values.first().copied());
    }
    let wrong = send_authorization(config, consumers(), &[&basic("bob", "wrong")]).await;
    assert_eq!(wrong.unwrap_err().status(), 401);
}

#[test]
fn configuration_errors_name_the_field() {
    let mut registry = Registry::default();
    registry.add::<BasicAuth>();
    let entry = registry.get("basic-auth").unwrap();
    assert!(entry.consumers());
    let plug = |config| entry.plug(config, &Setup::default());
    for realm in ["a\nb", "a\u{7f}", "ä"] {
        let error = plug(json!({ "realm": realm })).err().unwrap();
        assert_eq!(
            error.downcast_ref::<FieldError>().unwrap().pointer(),
            "/realm"
        );
    }
    assert!(plug(json!({"realms": "a"})).is_err());
    let plugged = plug(json!({"anonymous": "guest"})).unwrap();
    assert_eq!(plugged.consumer.as_deref(), Some("guest"));
}
