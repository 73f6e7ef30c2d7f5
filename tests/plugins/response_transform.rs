//! Tests of `response-transform` in a pipeline.

use dgate_core::{
    Body, BoxError, Error, FieldError, HookLayer, Pipeline, Registry, Request, Response, Setup,
};
use dgate_plugin_response_transform::ResponseTransform;
use futures_util::FutureExt;
use http_body_util::BodyExt;
use serde_json::{Value, json};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tower::{ServiceExt, service_fn};

use crate::stack::send;

/// Returns this response of the service after the plugin, without reading its body.
async fn start_response(config: Value, answer: Response) -> Result<Response, Error> {
    let mut registry = Registry::default();
    registry.add::<ResponseTransform>();
    let entry = registry.get("response-transform").unwrap();
    let plugged = entry.plug(config, &Setup::default()).unwrap();
    let answer = std::sync::Arc::new(std::sync::Mutex::new(Some(answer)));
    let stack = Pipeline::builder()
        .layer(HookLayer::shared(plugged.hooks))
        .service(service_fn(move |req: Request| {
            let mut response = answer.lock().unwrap().take().unwrap();
            if let Some(wanted) = req.headers().get("accept-encoding") {
                response.headers_mut().insert("asked-for", wanted.clone());
            }
            assert_ne!(
                req.headers().contains_key("range"),
                response.headers()["asked-for"] == "identity"
            );
            std::future::ready(Ok::<_, BoxError>(response))
        }));
    let request = http::Request::get("/")
        .header("accept-encoding", "gzip")
        .header("range", "bytes=0-1");
    let request = request.body(Body::empty()).unwrap();
    send(stack, request).await
}

/// Returns this response of the service after the plugin.
async fn transform_response(
    config: Value,
    answer: Response,
) -> Result<http::Response<String>, Error> {
    let response = start_response(config, answer).await?;
    let (head, body) = response.into_parts();
    let text = body.collect().await.unwrap().to_bytes();
    Ok(http::Response::from_parts(
        head,
        String::from_utf8(text.into()).unwrap(),
    ))
}

fn answer(headers: &[(&str, &str)], body: &'static str) -> Response {
    let mut response = http::Response::builder();
    for (name, value) in headers {
        response = response.header(*name, *value);
    }
    response.body(Body::from(body)).unwrap()
}

const JSON: (&str, &str) = ("content-type", "application/json");

#[tokio::test]
async fn headers() {
    let config = json!({
        "remove": {"headers": ["x-powered-by"]},
        "rename": {"headers": {"x-old": "x-new"}},
        "replace": {"headers": {"server": "edge"}},
        "add": {"headers": {"x-added": "1", "x-keep": "2"}},
        "append": {"headers": {"vary": "x-edge"}},
    });
    let sent = [
        ("x-powered-by", "php"),
        ("x-old", "o"),
        ("server", "nginx"),
        ("x-keep", "1"),
        ("vary", "accept"),
        ("etag", "\"v1\""),
    ];
    let got = transform_response(config, answer(&sent, "ok"))
        .await
        .unwrap();
    let is = |name: &str| got.headers().get(name).map(|v| v.to_str().unwrap());
    assert_eq!(is("x-powered-by"), None);
    assert_eq!((is("x-old"), is("x-new")), (None, Some("o")));
    assert_eq!(
        (is("server"), is("x-added"), is("x-keep")),
        (Some("edge"), Some("1"), Some("1"))
    );
    assert_eq!(got.headers().get_all("vary").iter().count(), 2);
    // Without operations on JSON, other headers of the request and response stay unchanged.
    assert_eq!(
        (is("etag"), is("asked-for"), got.body().as_str()),
        (Some("\"v1\""), Some("gzip"), "ok")
    );
}

fn secretless() -> Value {
    json!({"remove": {"json": ["/secret"]}, "add": {"json": {"/edge": true}}, "max_body": 100})
}

#[tokio::test]
async fn json_bodies() {
    let sent = [
        JSON,
        ("content-length", "20"),
        ("etag", "\"v1\""),
        ("accept-ranges", "bytes"),
        ("digest", "x"),
    ];
    let got = transform_response(secretless(), answer(&sent, r#"{"secret":1,"a":1.0}"#))
        .await
        .unwrap();
    assert_eq!(got.body(), r#"{"a":1.0,"edge":true}"#);
    let is = |name: &str| got.headers().get(name).map(|v| v.to_str().unwrap());
    assert_eq!(is("content-length"), Some("21"));
    assert!(is("etag").unwrap().starts_with("\"v1~dg"));
    assert_eq!((is("accept-ranges"), is("digest")), (None, None));
    assert_eq!(is("asked-for"), Some("identity"));
}

#[tokio::test]
async fn removed_field_does_not_leak_under_another_type() {
    let config = json!({"remove": {"json": ["/a"]}, "max_body": 20});
    let page = "<p>a page that is longer than `max_body`</p>";
    let log = r#"[INFO] a log that is longer than `max_body`: {"a":1}"#;
    let object = r#"{"a":1,"b":2}"#;
    for (media_type, body, expected) in [
        ("text/html; charset=UTF-8", object, Ok(r#"{"b":2}"#)),
        ("text/plain", r#" [null,{"a":1}]"#, Ok("[null,{}]")),
        ("text/plain", "{\"a\":1}\n{\"a\":1}\n", Err(502)),
        ("application/x-ndjson", object, Ok(r#"{"b":2}"#)),
        ("text/html", page, Ok(page)),
        ("text/plain", log, Ok(log)),
        ("text/event-stream", object, Ok(object)),
        ("application/octet-stream", object, Ok(object)),
    ] {
        let sent = answer(&[("content-type", media_type)], body);
        let result = transform_response(config.clone(), sent).await;
        let result = result.as_ref().map(|got| got.body().as_str());
        assert_eq!(
            result.map_err(|error| error.status().as_u16()),
            expected,
            "{media_type}: {body}"
        );
    }
}

/// Starts a response of unknown length from which `/a` is removed. Returns the upstream's end of the
/// body and the client's.
fn start_stream(media_type: &str) -> (UnboundedSender<&'static str>, Body) {
    let (sender, mut receiver) = unbounded_channel::<&'static str>();
    let chunks = futures_util::stream::poll_fn(move |cx| {
        let chunk = receiver.poll_recv(cx);
        chunk.map(|chunk| chunk.map(Ok::<_, BoxError>))
    });
    let mut sent = answer(&[("content-type", media_type)], "");
    *sent.body_mut() = Body::from_stream(chunks);
    let config = json!({"remove": {"json": ["/a"]}, "max_body": 20});
    let response = start_response(config, sent).now_or_never();
    let response = response.expect("the head does not wait for the body");
    (sender, response.unwrap().into_body())
}

async fn next_chunk(body: &mut Body) -> Vec<u8> {
    let frame = body.frame().await.unwrap().unwrap();
    frame.into_data().unwrap().to_vec()
}

#[tokio::test]
async fn text_of_unknown_length_streams_unless_it_is_json() {
    let (upstream, mut body) = start_stream("text/html");
    upstream.send("<p>").unwrap();
    assert_eq!(next_chunk(&mut body).await, b"<p>");

    let (upstream, body) = start_stream("text/html");
    for chunk in [" ", r#"{"a""#, r#":1,"b":2}"#] {
        upstream.send(chunk).unwrap();
    }
    drop(upstream);
    assert_eq!(body.collect().await.unwrap().to_bytes(), r#"{"b":2}"#);
}

#[tokio::test]
async fn filters_each_line_of_newline_delimited_json() {
    let (upstream, mut body) = start_stream("application/x-ndjson");
    upstream.send("{\"a\":1,\"b\":1}\r\n\n{\"a\"").unwrap();
    assert_eq!(next_chunk(&mut body).await, b"{\"b\":1}\r\n\n");
    upstream.send(":2}\n\x1e{\"a\":3,\"b\":3}").unwrap();
    drop(upstream);
    let rest = body.collect().await.unwrap().to_bytes();
    assert_eq!(rest, "{}\n\x1e{\"b\":3}");
}

/// The response to `HEAD` has no body, but must describe the filtered one.
#[tokio::test]
async fn head_of_newline_delimited_json_omits_original_length() {
    let mut sent = answer(&[("content-type", "application/x-ndjson")], "");
    sent.headers_mut().insert("content-length", 39.into());
    let config = json!({"remove": {"json": ["/a"]}});
    let response = start_response(config, sent).await.unwrap();
    assert_eq!(response.headers().get("content-length"), None);
}

#[tokio::test]
async fn aborts_a_stream_that_cannot_be_filtered() {
    for media_type in ["text/plain", "application/x-ndjson"] {
        for chunk in ["{\"a\":1,\n", r#"{"a":"longer than `max_body`"}"#] {
            let (upstream, mut body) = start_stream(media_type);
            upstream.send(chunk).unwrap();
            drop(upstream);
            let error = body.frame().await.unwrap().unwrap_err();
            let status = Error::classify(error.into()).status();
            assert_eq!(status, 502, "{media_type}: {chunk}");
        }
    }
}

#[tokio::test]
async fn parses_json_like_browsers() {
    let sent = "\u{feff}{\"secret\":1}";
    for media_type in ["application/problem+json", "text/json; charset=utf-8"] {
        let got =
            transform_response(secretless(), answer(&[("content-type", media_type)], sent)).await;
        assert_eq!(got.unwrap().body(), r#"{"edge":true}"#, "{media_type}");
    }
    // With chunked encoding, an empty body is detected only at its end.
    let mut empty = answer(&[JSON], "");
    *empty.body_mut() = Body::new(Body::empty().with_trailers(async { None }));
    assert_eq!(
        transform_response(secretless(), empty)
            .await
            .unwrap()
            .body(),
        ""
    );
}

#[tokio::test]
async fn a_304_does_not_replace_stored_headers() {
    let config = json!({
        "replace": {"headers": {"server": "edge"}},
        "add": {"headers": {"content-security-policy": "default-src 'self'"}},
        "append": {"headers": {"vary": "x", "link": "</a>", "set-cookie": "a=b"}},
    });
    let mut unchanged = answer(&[("server", "app"), ("vary", "accept")], "");
    *unchanged.status_mut() = http::StatusCode::NOT_MODIFIED;
    let got = transform_response(config, unchanged).await.unwrap();
    let all = |name| got.headers().get_all(name).iter().collect::<Vec<_>>();
    assert_eq!(all("server"), ["edge"]);
    assert_eq!(all("vary"), ["accept", "x"]);
    assert_eq!(all("set-cookie"), ["a=b"]);
    assert!(all("content-security-policy").is_empty() && all("link").is_empty());
}

#[tokio::test]
async fn a_304_gets_a_header_that_is_removed_and_added() {
    let config = json!({
        "remove": {"headers": ["Cache-Control"]},
        "append": {"headers": {"cache-control": "max-age=60"}},
    });
    let mut unchanged = answer(&[("cache-control", "no-cache")], "");
    *unchanged.status_mut() = http::StatusCode::NOT_MODIFIED;
    let got = transform_response(config, unchanged).await.unwrap();
    assert_eq!(got.headers()["cache-control"], "max-age=60");
}

#[tokio::test]
async fn restores_the_original_tags_for_the_service() {
    let mut registry = Registry::default();
    registry.add::<ResponseTransform>();
    let entry = registry.get("response-transform").unwrap();
    let plugged = entry.plug(secretless(), &Setup::default()).unwrap();
    let stack = Pipeline::builder()
        .layer(HookLayer::shared(plugged.hooks))
        .service(service_fn(|req: Request| {
            let tags = req.headers()["if-match"].clone();
            std::future::ready(Ok::<_, BoxError>(([("seen", tags)], "")))
        }));
    for (sent, seen) in [
        (r#""v1~dg0123456789abcdef""#, r#""v1""#),
        // OData and FHIR servers expect their weak tags unchanged.
        (r#"W/"v1~dg0123456789abcdef""#, r#"W/"v1""#),
        (r#""a", W/"b""#, r#""a", W/"b""#),
        ("*", "*"),
    ] {
        let request = http::Request::put("/").header("if-match", sent);
        let request = request.body(Body::empty()).unwrap();
        let answer = stack.clone().oneshot(request).await.unwrap();
        assert_eq!(answer.headers()["seen"], seen);
    }
}

#[tokio::test]
async fn passes_other_bodies_unchanged() {
    let events = [("content-type", "text/event-stream"), ("etag", "\"v1\"")];
    let got = transform_response(secretless(), answer(&events, r#"{"secret":1}"#))
        .await
        .unwrap();
    assert_eq!(
        (got.body().as_str(), &got.headers()["etag"]),
        (r#"{"secret":1}"#, &"\"v1\"".parse().unwrap())
    );
}

#[tokio::test]
async fn removes_the_old_length_without_a_body() {
    let head = [JSON, ("content-length", "20")];
    let got = transform_response(secretless(), answer(&head, ""))
        .await
        .unwrap();
    assert!(!got.headers().contains_key("content-length"));
    let empty = [JSON, ("content-length", "0")];
    let got = transform_response(secretless(), answer(&empty, ""))
        .await
        .unwrap();
    assert_eq!(got.headers()["content-length"], "0");
}

#[tokio::test]
async fn fails_if_the_body_cannot_be_transformed() {
    let long = r#"{"secret":"0123456789012345678901234567890123456789012345678901234567890123456789012345678901234567890"}"#;
    for (headers, body) in [
        (vec![JSON], r#"{"secret":"#),
        (vec![JSON, ("content-encoding", "gzip")], r#"{"secret":1}"#),
        (vec![JSON], long),
    ] {
        let error = transform_response(secretless(), answer(&headers, body))
            .await
            .unwrap_err();
        assert_eq!(error.status(), 502, "{body}");
    }
}

#[test]
fn reports_the_invalid_entry() {
    let mut registry = Registry::default();
    registry.add::<ResponseTransform>();
    let entry = registry.get("response-transform").unwrap();
    let error = |config: Value| entry.plug(config, &Setup::default()).err().unwrap();
    for (config, pointer) in [
        (
            json!({"remove": {"headers": ["content-length"]}}),
            "/remove/headers/0",
        ),
        (json!({"add": {"json": {"a": 1}}}), "/add/json/a"),
    ] {
        let error = error(config);
        assert_eq!(
            error.downcast_ref::<FieldError>().unwrap().pointer(),
            pointer
        );
    }
    error(json!({"remove": {"query": []}}));
}
