//! Tests `key-auth` in a pipeline: which requests are accepted, and what the upstream gets.

use dgate_core::consumer::{Consumer, Consumers, Credential};
use dgate_core::{Body, BoxError, BoxFuture, Error, FieldError, HookLayer, Pipeline, Registry};
use dgate_core::{Request, Response, Setup, pipeline::Answer};
use dgate_plugin_key_auth::{KeyAuth, KeyAuthConfig};
use serde_json::{Value, json};
use std::sync::Arc;
use tower::{Layer, ServiceExt};

/// Responds with the target and the headers of the request.
struct Echo;

impl Answer for Echo {
    fn answer(&self, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        let mut response = Response::new(Body::empty());
        *response.headers_mut() = req.headers().clone();
        let target = req.uri().to_string().parse().unwrap();
        response.headers_mut().insert("x-target", target);
        Box::pin(std::future::ready(Ok(response)))
    }
}

/// The response with the forwarded headers, or the status of the error.
async fn call_key_auth(config: Value, target: &str, headers: &[(&str, &str)]) -> Result<Seen, u16> {
    let config: KeyAuthConfig = serde_json::from_value(config).unwrap();
    let ann = Consumer::new("ann", vec![Credential::Key("k ann+1".into())]);
    let bob = Consumer::new("bob", vec![Credential::Key("k-bob".into())]);
    let guest = Consumer::new("guest", Vec::new());
    let all = Arc::new(Consumers::new(vec![ann, bob, guest]).unwrap());
    let key_auth = KeyAuth::new(config).unwrap().among(all);
    let stack = HookLayer::plugin(key_auth).layer(Pipeline::of(Echo));
    let mut request = http::Request::get(target);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    match stack.oneshot(request.body(Body::empty()).unwrap()).await {
        Ok(response) => Ok(Seen(response)),
        Err(error) => {
            let error = Error::classify(error);
            let challenge = error
                .headers()
                .iter()
                .find(|(name, _)| name == "www-authenticate");
            assert!(challenge.unwrap().1.as_bytes().starts_with(b"Key"));
            Err(error.status().as_u16())
        }
    }
}

#[derive(Debug)]
struct Seen(Response);

impl Seen {
    fn get(&self, name: &str) -> Option<&str> {
        self.0.headers().get(name).map(|v| v.to_str().unwrap())
    }
    fn who(&self) -> &str {
        self.get("x-consumer-username").unwrap()
    }
}

#[tokio::test]
async fn reads_keys_from_headers_and_the_query() {
    let both = json!({});
    for (config, target, headers, who) in [
        (&both, "/", &[("apikey", "k-bob")][..], Some("bob")),
        (&both, "/", &[("APIKey", "k ann+1")], Some("ann")),
        (&both, "/?apikey=k%20ann%2B1", &[], Some("ann")),
        (&both, "/?x=1&apikey=k+ann%2b1", &[], Some("ann")),
        (&both, "/?apikey=k-eve", &[], None),
        (&both, "/?APIKEY=k-bob", &[], None),
        (&both, "/", &[], None),
        (&both, "/", &[("apikey", "")], None),
        (&both, "/", &[("x-api-key", "k-bob")], None),
        (&json!({"in": ["query"]}), "/", &[("apikey", "k-bob")], None),
        (
            &json!({"in": ["query"]}),
            "/?apikey=k-bob",
            &[],
            Some("bob"),
        ),
        (&json!({"in": ["header"]}), "/?apikey=k-bob", &[], None),
        (
            &json!({"key_names": ["a", "b"]}),
            "/?b=k-bob",
            &[],
            Some("bob"),
        ),
    ] {
        let found = call_key_auth(config.clone(), target, headers).await;
        let found = found.as_ref().map(Seen::who).map_err(|status| *status);
        assert_eq!(found, who.ok_or(401), "{config} {target} {headers:?}");
    }
}

#[tokio::test]
async fn accepts_one_key_in_several_places_and_hides_every_copy() {
    let names = json!({"key_names": ["a", "authorization"]});
    for (target, headers) in [
        (
            "/",
            &[("a", "k-bob"), ("authorization", "Bearer k-bob")][..],
        ),
        ("/", &[("a", "k-bob"), ("a", "k-bob")]),
        ("/?a=k%2Dbob", &[("a", "k-bob")]),
        ("/?a=k-bob&a=k-bob", &[]),
    ] {
        let seen = call_key_auth(names.clone(), target, headers).await.unwrap();
        assert_eq!(seen.who(), "bob");
        assert_eq!(
            [
                seen.get("a"),
                seen.get("authorization"),
                seen.get("x-target")
            ],
            [None, None, Some("/")]
        );
    }
}

#[tokio::test]
async fn rejects_requests_with_different_keys() {
    let names = json!({"key_names": ["a", "b"]});
    for (target, headers) in [
        ("/", &[("a", "k-bob"), ("a", "k ann+1")][..]),
        ("/", &[("a", "k-bob"), ("b", "k-eve")]),
        ("/", &[("a", "k-eve"), ("b", "k-eve")]),
        ("/?b=k-bob", &[("a", "k-bob"), ("b", "k ann+1")]),
        ("/?a=k-bob&a=k-eve", &[]),
    ] {
        assert_eq!(
            call_key_auth(names.clone(), target, headers)
                .await
                .unwrap_err(),
            401
        );
    }
}

#[tokio::test]
async fn hides_the_key_from_the_upstream_by_default() {
    let headers = [
        ("apikey", "k-bob"),
        ("x-other", "1"),
        ("x-consumer-custom", "forged"),
    ];
    let seen = call_key_auth(json!({}), "/?x=%7e", &headers).await.unwrap();
    assert_eq!(seen.get("apikey"), None);
    assert_eq!(seen.get("x-consumer-custom"), None);
    assert_eq!(
        (seen.get("x-other"), seen.get("x-target")),
        (Some("1"), Some("/?x=%7e"))
    );
    let seen = call_key_auth(json!({}), "/p?x=%7e&apikey=k-bob&y", &[])
        .await
        .unwrap();
    assert_eq!(seen.get("x-target"), Some("/p?x=%7e&y"));

    let shown = json!({"hide_credentials": false});
    let seen = call_key_auth(shown.clone(), "/", &headers).await.unwrap();
    assert_eq!(seen.get("apikey"), Some("k-bob"));
    let seen = call_key_auth(shown, "/?apikey=k-bob", &[]).await.unwrap();
    assert_eq!(seen.get("x-target"), Some("/?apikey=k-bob"));
}

#[tokio::test]
async fn authorization_contains_a_key_with_or_without_bearer() {
    let config = json!({"key_names": ["Authorization"], "anonymous": "guest"});
    for (value, who) in [
        ("k-bob", Ok("bob")),
        ("Bearer k-bob", Ok("bob")),
        ("bearer   k-bob", Ok("bob")),
        ("Bearer k-eve", Err(401)),
        // Another scheme counts as a request without a key.
        ("Basic YTpi", Ok("guest")),
    ] {
        let seen = call_key_auth(config.clone(), "/", &[("authorization", value)]).await;
        let found = seen.as_ref().map(Seen::who).map_err(|status| *status);
        assert_eq!(found, who, "{value}");
        if let Ok(seen) = seen {
            let left = seen.get("authorization").is_some();
            assert_eq!(left, who == Ok("guest"), "{value}");
        }
    }
}

#[tokio::test]
async fn requests_without_a_key_use_the_anonymous_consumer() {
    let config = json!({"anonymous": "guest"});
    assert_eq!(
        call_key_auth(config.clone(), "/", &[]).await.unwrap().who(),
        "guest"
    );
    let wrong = call_key_auth(config, "/", &[("apikey", "k-eve")]).await;
    assert_eq!(wrong.unwrap_err(), 401);
}

#[test]
fn configuration_errors_name_the_field() {
    let mut registry = Registry::default();
    registry.add::<KeyAuth>();
    let entry = registry.get("key-auth").unwrap();
    assert!(entry.consumers());
    let plug = |config| entry.plug(config, &Setup::default());
    for (config, pointer) in [
        (json!({"key_names": ["a", "b c"]}), "/key_names/1"),
        (json!({"key_names": []}), "/key_names"),
        (json!({"key_names": [""]}), "/key_names/0"),
        (json!({"in": []}), "/in"),
    ] {
        let error = plug(config).err().unwrap();
        assert_eq!(
            error.downcast_ref::<FieldError>().unwrap().pointer(),
            pointer
        );
    }
    assert!(plug(json!({"in": ["cookie"]})).is_err());
    assert!(plug(json!({"key_name": "a"})).is_err());
    let plugged = plug(json!({"anonymous": "guest"})).unwrap();
    assert_eq!(plugged.consumer.as_deref(), Some("guest"));
}

#[test]
fn removes_only_the_key_and_keeps_all_other_bytes() {
    let names = ["apikey".to_owned(), "k y".to_owned()];
    for (target, left) in [
        ("/a?apikey=x", Some("/a")),
        ("/a?apikey", Some("/a")),
        ("/a?b=%7e&apikey=x&&c=+&c", Some("/a?b=%7e&&c=+&c")),
        ("/a?api%6Bey=x&b", Some("/a?b")),
        ("/a?k+y=1&k%20y=2&z=apikey", Some("/a?z=apikey")),
        ("/a?APIKEY=x", None),
        ("/a?xapikey=x&b=apikey=x", None),
        ("/a", None),
        ("/a?", None),
        (
            "http://h.test/a%2Fb?apikey=1&x=1",
            Some("http://h.test/a%2Fb?x=1"),
        ),
    ] {
        let mut uri: http::Uri = target.parse().unwrap();
        let ctx = dgate_core::Exchange::new(Default::default());
        dgate_core::authenticate::hide_parameters(&ctx, &mut uri, &names).unwrap();
        assert_eq!(uri.to_string(), left.unwrap_or(target));
    }
}
