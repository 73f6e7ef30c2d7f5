//! Tests of `request-transform` in a pipeline.

use dgate_core::{
    Body, BoxError, Error, FieldError, HookLayer, Pipeline, Registry, Request, Response, Setup,
};
use dgate_plugin_request_transform::RequestTransform;
use http_body_util::BodyExt;
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};
use tower::service_fn;

use crate::stack::send;

type Seen = http::Request<String>;

/// Returns the request after the plugin.
async fn transform_request(config: Value, request: Request) -> Result<Seen, Error> {
    let mut registry = Registry::default();
    registry.add::<RequestTransform>();
    let entry = registry.get("request-transform").unwrap();
    let plugged = entry.plug(config, &Setup::default()).unwrap();
    let seen = Arc::new(Mutex::new(None));
    let keep = seen.clone();
    let stack = Pipeline::builder()
        .layer(HookLayer::shared(plugged.hooks))
        .service(service_fn(move |req: Request| {
            let keep = keep.clone();
            async move {
                let (head, body) = req.into_parts();
                let text = body.collect().await?.to_bytes();
                let text = String::from_utf8(text.into()).unwrap();
                *keep.lock().unwrap() = Some(http::Request::from_parts(head, text));
                Ok::<_, BoxError>(Response::new(Body::empty()))
            }
        }));
    send(stack, request).await?;
    Ok(seen.lock().unwrap().take().unwrap())
}

fn get(target: &str, headers: &[(&str, &str)]) -> Request {
    let mut request = http::Request::get(target);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    request.body(Body::empty()).unwrap()
}

fn post(media_type: &str, body: &'static str) -> Request {
    let request = http::Request::post("/")
        .header("content-type", media_type)
        .header("content-length", body.len());
    request.body(Body::from(body)).unwrap()
}

#[tokio::test]
async fn headers() {
    let config = json!({
        "remove": {"headers": ["X-Gone"]},
        "rename": {"headers": {"x-old": "x-new"}},
        "replace": {"headers": {"x-set": "b", "x-absent": "b"}},
        "add": {"headers": {"x-added": "1", "x-kept": "2"}},
        "append": {"headers": {"x-more": "2"}},
    });
    let sent = [
        ("x-gone", "1"),
        ("x-old", "o"),
        ("x-old", "p"),
        ("x-new", "n"),
        ("x-set", "a"),
        ("x-set", "a2"),
        ("x-kept", "1"),
        ("x-more", "1"),
    ];
    let seen = transform_request(config, get("/", &sent)).await.unwrap();
    let all = |name: &str| -> Vec<_> {
        let values = seen.headers().get_all(name).iter();
        values.map(|v| v.to_str().unwrap().to_owned()).collect()
    };
    assert!(all("x-gone").is_empty() && all("x-old").is_empty() && all("x-absent").is_empty());
    assert_eq!(all("x-new"), ["o", "p"]);
    assert_eq!(all("x-set"), ["b"]);
    assert_eq!(
        (all("x-added"), all("x-kept")),
        (vec!["1".to_owned()], vec!["1".to_owned()])
    );
    assert_eq!(all("x-more"), ["1", "2"]);
}

#[tokio::test]
async fn query() {
    for (config, before, after) in [
        (
            json!({"remove": {"query": ["a b"]}}),
            "/p?a+b=1&a%20b=2&c=%7e",
            "/p?c=%7e",
        ),
        (json!({"remove": {"query": ["a"]}}), "/p?a=1", "/p"),
        (
            json!({"rename": {"query": {"a": "b c"}}}),
            "/p?a=%31&b+c=2&a",
            "/p?b+c=%31&b+c",
        ),
        (
            json!({"replace": {"query": {"a": "x&y", "z": "1"}}}),
            "/p?a=1&b=2&a=3",
            "/p?a=x%26y&b=2",
        ),
        (
            json!({"add": {"query": {"a": "2", "b": "ü"}}}),
            "/p?a=1",
            "/p?a=1&b=%C3%BC",
        ),
        (
            json!({"append": {"query": {"a": "2"}}}),
            "/p?a=1",
            "/p?a=1&a=2",
        ),
        (json!({"append": {"query": {"a": "2"}}}), "/p", "/p?a=2"),
        (
            json!({"remove": {"query": ["x"]}}),
            "/p?b=%zz&&a==&c",
            "/p?b=%zz&a==&c",
        ),
        (
            json!({"add": {"query": {"a": "1"}}}),
            "http://host.test:8080/p",
            "http://host.test:8080/p?a=1",
        ),
    ] {
        let seen = transform_request(config.clone(), get(before, &[]))
            .await
            .unwrap();
        assert_eq!(seen.uri().to_string(), after, "{config}");
    }
}

#[tokio::test]
async fn json_bodies() {
    let config = json!({
        "remove": {"json": ["/password"]},
        "rename": {"json": {"/name": "/user/name"}},
        "add": {"json": {"/user/source": "gateway", "/limits": [1, 2]}},
    });
    let body = r#"{"password":"p","name":"ann","big":12345678901234567890123}"#;
    let seen = transform_request(
        config.clone(),
        post("application/json; charset=utf-8", body),
    )
    .await
    .unwrap();
    let expected = r#"{"big":12345678901234567890123,"user":{"name":"ann","source":"gateway"},"limits":[1,2]}"#;
    assert_eq!(seen.body(), expected);
    assert_eq!(seen.headers()["content-length"], expected.len().to_string());
    let seen = transform_request(config, post("application/merge-patch+json", "{}"))
        .await
        .unwrap();
    assert!(seen.body().contains("gateway"));
}

#[tokio::test]
async fn transforms_json_of_any_type() {
    let config = json!({"remove": {"json": ["/a"]}, "max_body": 20});
    let long_text = "text that is longer than `max_body`";
    for (body, expected) in [
        (r#"{"a":1}"#, Ok("{}")),
        ("\u{feff}\n [{\"a\":1}]", Ok("[{}]")),
        (long_text, Ok(long_text)),
        ("[INFO] 12:00 {a}", Ok("[INFO] 12:00 {a}")),
        (" ", Ok(" ")),
        ("\0\0\0\0{a:1}", Ok("\0\0\0\0{a:1}")),
        // Some parsers accept these.
        (r#"{"a":1} rest"#, Err(400)),
        ("{a:1}", Err(400)),
        ("\0\0\0{\0\0\0a\0\0\0:", Err(400)),
        ("\0{\0a\0:\x001\0}", Err(400)),
        (r#"{"a":1,"b":"a long value"}"#, Err(413)),
    ] {
        let bytes = body.bytes().map(|byte| Ok::<_, std::io::Error>(vec![byte]));
        let in_pieces = Body::from_stream(futures_util::stream::iter(bytes));
        for request in [post("text/plain", body), Request::new(in_pieces)] {
            let result = transform_request(config.clone(), request).await;
            let result = result.as_ref().map(|seen| seen.body().as_str());
            assert_eq!(
                result.map_err(|error| error.status().as_u16()),
                expected,
                "{body}"
            );
        }
    }
}

#[tokio::test]
async fn form_cannot_supply_a_protected_field() {
    let config = json!({
        "remove": {"json": ["/is_admin", "/users/role"]},
        "set": {"json": {"/source": "web"}},
    });
    for (name, is_rejected) in [
        ("is_admin", true),
        ("IS%5Fadmin", true),
        ("is.admin", true),
        ("is_admin[]", true),
        ("users[role]", true),
        ("users[0][role]", true),
        ("users.role", true),
        ("source", true),
        ("is_admin_note", false),
        ("users[name]", false),
        ("role", false),
    ] {
        let part = format!("--b\r\nContent-Disposition: form-data;\r\n name=\"{name}\"");
        for (media_type, form) in [
            ("application/x-www-form-urlencoded", format!("a=1&{name}=1")),
            (
                "multipart/form-data; boundary=b",
                format!("{part}\r\n\r\n1\r\n--b--\r\n"),
            ),
        ] {
            let bytes = form.clone().into_bytes().into_iter();
            let pieces = bytes.map(|byte| Ok::<_, std::io::Error>(vec![byte]));
            let body = Body::from_stream(futures_util::stream::iter(pieces));
            let request = http::Request::post("/").header("content-type", media_type);
            let result = transform_request(config.clone(), request.body(body).unwrap()).await;
            let result = result.as_ref().map(|seen| seen.body().as_str());
            let expected = if is_rejected {
                Err(400)
            } else {
                Ok(form.as_str())
            };
            assert_eq!(
                result.map_err(|error| error.status().as_u16()),
                expected,
                "{form}"
            );
        }
    }
}

#[tokio::test]
async fn checked_upload_keeps_its_length() {
    fn length(body: &impl BodyExt) -> Option<u64> {
        body.size_hint().exact()
    }
    let config = serde_json::from_value(json!({"remove": {"json": ["/a"]}})).unwrap();
    let stack = Pipeline::builder()
        .layer(dgate_core::plugin::new::<RequestTransform>(config).unwrap())
        .service(service_fn(|req: Request| async move {
            assert_eq!(length(req.body()), Some(5));
            Ok::<_, BoxError>(Response::new(Body::empty()))
        }));
    let upload = post("multipart/form-data; boundary=b", "--b--");
    send(stack, upload).await.unwrap();
}

#[tokio::test]
async fn transforms_json_that_is_declared_as_a_form() {
    let request = post("application/x-www-form-urlencoded", r#"{"a":1}"#);
    let seen = transform_request(json!({"remove": {"json": ["/a"]}}), request).await;
    assert_eq!(seen.unwrap().body(), "{}");
}

#[tokio::test]
async fn json_cannot_pass_as_grpc() {
    let config = json!({"remove": {"json": ["/a"]}});
    let message = "\0\0\0\0\x01{";
    let seen = transform_request(config.clone(), post("application/grpc", message)).await;
    assert_eq!(seen.unwrap().body(), message);
    let error = transform_request(config, post("application/grpc", r#"{"a":1}"#)).await;
    assert_eq!(error.unwrap_err().status(), 400);
}

#[tokio::test]
async fn adds_no_body_to_a_request_without_one() {
    let config = json!({"set": {"json": {"/a": 1}}});
    let seen = transform_request(config, get("/", &[("content-type", "application/json")]))
        .await
        .unwrap();
    assert_eq!(seen.body(), "");
}

#[tokio::test]
async fn rejects_bodies_that_cannot_be_transformed() {
    let config = json!({"remove": {"json": ["/a"]}, "max_body": 10});
    let status = async |request| {
        transform_request(config.clone(), request)
            .await
            .unwrap_err()
            .status()
            .as_u16()
    };
    assert_eq!(status(post("application/json", r#"{"a":"#)).await, 400);
    assert_eq!(
        status(post("application/json", r#"{"a": 1234567890}"#)).await,
        413
    );
    let pieces = [r#"{"a": "#, "1234567890}"].map(Ok::<_, std::io::Error>);
    let body = Body::from_stream(futures_util::stream::iter(pieces));
    let streamed = http::Request::post("/").header("content-type", "application/json");
    assert_eq!(status(streamed.body(body).unwrap()).await, 413);
    let mut packed = post("application/json", "{}");
    packed
        .headers_mut()
        .insert("content-encoding", "gzip".parse().unwrap());
    assert_eq!(status(packed).await, 400);
}

#[test]
fn reports_the_invalid_entry() {
    let mut registry = Registry::default();
    registry.add::<RequestTransform>();
    let entry = registry.get("request-transform").unwrap();
    let error = |config: Value| entry.plug(config, &Setup::default()).err().unwrap();
    for (config, pointer) in [
        (
            json!({"remove": {"headers": ["fine", "not fine"]}}),
            "/remove/headers/1",
        ),
        (
            json!({"add": {"headers": {"Content-Length": "5"}}}),
            "/add/headers/Content-Length",
        ),
        (
            json!({"rename": {"headers": {"x": "transfer-encoding"}}}),
            "/rename/headers/x",
        ),
        (
            json!({"append": {"headers": {"x": "a\nb"}}}),
            "/append/headers/x",
        ),
        (json!({"replace": {"json": {"a": 1}}}), "/replace/json/a"),
        (json!({"rename": {"query": {"a": ""}}}), "/rename/query/a"),
    ] {
        let error = error(config);
        assert_eq!(
            error.downcast_ref::<FieldError>().unwrap().pointer(),
            pointer
        );
    }
    error(json!({"remove": {"headers": "x"}}));
    error(json!({"remove": {"cookies": []}}));
}

#[tokio::test]
async fn ignores_a_byte_order_mark() {
    let config = json!({"remove": {"json": ["/secret"]}});
    let marked = post("application/json", "\u{feff}{\"secret\":1,\"a\":2}");
    assert_eq!(
        transform_request(config, marked).await.unwrap().body(),
        r#"{"a":2}"#
    );
}

#[tokio::test(start_paused = true)]
async fn aborts_stalled_uploads() {
    let piece = futures_util::stream::iter([Ok::<_, std::io::Error>("{")]);
    let stalls = futures_util::StreamExt::chain(piece, futures_util::stream::pending());
    let request = http::Request::post("/").header("content-type", "application/json");
    let request = request.body(Body::from_stream(stalls)).unwrap();
    let config = json!({"remove": {"json": ["/debug"]}});
    let error = transform_request(config, request).await.unwrap_err();
    assert_eq!(
        (error.status().as_u16(), error.code()),
        (408, "request_timeout")
    );
}

#[tokio::test]
async fn only_the_method_get_removes_the_body() {
    for (method, body) in [("GET", ""), ("PUT", "text")] {
        let mut request = post("text/plain", "text");
        let encoding = http::HeaderValue::from_static("gzip");
        request.headers_mut().insert("content-encoding", encoding);
        let seen = transform_request(json!({"method": method}), request)
            .await
            .unwrap();
        assert_eq!(seen.method(), method);
        assert_eq!(seen.body(), body);
        for name in ["content-encoding", "content-length"] {
            assert_eq!(seen.headers().contains_key(name), !body.is_empty());
        }
    }
}

#[tokio::test]
async fn renames_of_headers_and_parameters_read_all_sources_first() {
    for (renames, before, after) in [
        (
            json!({"a": "b", "b": "c"}),
            "a=1&a=2&b=3&c=4",
            "b=1&b=2&c=3",
        ),
        (json!({"a": "b", "b": "a"}), "b=1&a=2", "a=1&b=2"),
        (json!({"a": "b", "b": "c"}), "a=1", "b=1"),
        (json!({"a": "a"}), "a=1", "a=1"),
    ] {
        let config = json!({"rename": {"headers": renames, "query": renames}});
        let sent: Vec<_> = before
            .split('&')
            .filter_map(|pair| pair.split_once('='))
            .collect();
        let seen = transform_request(config, get(&format!("/?{before}"), &sent))
            .await
            .unwrap();
        assert_eq!(seen.uri().query(), Some(after));
        let mut headers: Vec<_> = seen
            .headers()
            .iter()
            .map(|(name, value)| format!("{name}={}", value.to_str().unwrap()))
            .collect();
        headers.sort();
        assert_eq!(headers.join("&"), after);
    }
}

#[tokio::test]
async fn notes_for_the_cache_stay_in_their_call() {
    use dgate_core::exchange::{CredentialSource, DroppedParameters, RouteInfo};
    use dgate_core::{Exchange, Plugin};

    let config = json!({"remove": {"query": ["a"]}, "set": {"headers": {"authorization": "x"}}});
    let plugin =
        RequestTransform::new(serde_json::from_value(config).unwrap(), &Setup::default()).unwrap();
    let ctx = Exchange::new(Default::default());
    let mut route = RouteInfo::default();
    route.records_dropped_parameters = true;
    ctx.set_route(route.into(), Vec::new());
    let mut request = get("/?a=1", &[]);
    let call = ctx.new_call(&mut request);
    assert!(plugin.request_modifier(&call, request).await.is_ok());
    let configured = Some(CredentialSource::Configuration);
    assert_eq!(call.credential_source(), configured);
    assert!(call.dropped_parameters().unwrap().0.contains("a"));

    let sibling = ctx.new_call(&mut get("/", &[]));
    assert_eq!(sibling.credential_source(), None);
    assert!(sibling.dropped_parameters().is_none());

    // Plugins for release 3.3 read and write the values in `vars`.
    let mut vars = ctx.vars();
    assert_eq!(vars.insert(CredentialSource::Request), configured);
    let DroppedParameters(names) = vars.get_mut().unwrap();
    assert!(names.contains("a"));
    names.insert("b".to_owned());
    drop(vars);
    assert_eq!(call.credential_source(), Some(CredentialSource::Request));
    assert_eq!(
        Vec::from_iter(sibling.dropped_parameters().unwrap().0),
        ["b"]
    );
}
