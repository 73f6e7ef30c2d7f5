//! Tests of `compress`, alone and with `cache`.
//!
//! Requests control the upstream: the request header `Say-X` sets the response header `X`, `Status`
//! sets the status, and `Size` sets the body length. A body starts with the number of the upstream
//! request.

use super::{Site, header_driven_upstream};
use dgate_tests::client::{Conn, Reply};
use dgate_tests::fixtures::proxy_with_plugins;
use dgate_tests::gateway::TestGateway;
use dgate_tests::tables::{assert_diagnostics, send};
use dgate_tests::upstream::RawUpstream;
use serde_json::json;
use std::io::Read;

/// Request headers for which the upstream responds with 5000 bytes of text.
const LARGE_TEXT: &str = "Say-Content-Type: text/plain; charset=utf-8\nSize: 5000";

fn decoder<'a>(encoding: &str, bytes: &'a [u8]) -> Box<dyn Read + 'a> {
    match encoding {
        "br" => Box::new(brotli::Decompressor::new(bytes, 4096)),
        "gzip" => Box::new(flate2::read::GzDecoder::new(bytes)),
        _ => {
            let mut decoder = zstd::Decoder::new(bytes).unwrap();
            // Browsers accept a window of at most 8 MiB.
            decoder.window_log_max(23).unwrap();
            Box::new(decoder)
        }
    }
}

/// The body after decoding its `Content-Encoding`.
fn decoded_body(reply: &Reply) -> String {
    std::io::read_to_string(decoder(
        reply.header("content-encoding").unwrap(),
        &reply.body,
    ))
    .unwrap()
}

#[tokio::test]
async fn negotiates_encoding() {
    let site = Site::with(json!(["compress"]));
    for (accepted, encoding) in [
        ("gzip, deflate, br, zstd", Some("br")),
        ("GZIP", Some("gzip")),
        ("x-gzip", Some("gzip")),
        ("br;q=0.1, gzip ; q=0.9", Some("gzip")),
        ("*, br;q=0", Some("zstd")),
        ("gzip;q=0.5, identity", None),
        ("gzip;q=oops, deflate", None),
        ("", None),
    ] {
        let reply = send(
            &site.gateway,
            &format!("GET /\nAccept-Encoding: {accepted}\n{LARGE_TEXT}"),
        )
        .await;
        assert_eq!(
            (reply.header("content-encoding"), reply.header("vary")),
            (encoding, Some("Accept-Encoding")),
            "{accepted}"
        );
    }
    site.assert_responses(
        json!([[format!("GET /\n{LARGE_TEXT}"), 200, {"content-encoding": null}]]),
    )
    .await;
}

#[tokio::test]
async fn compresses_losslessly_at_any_size() {
    let site = Site::with(json!(["compress"]));
    for encoding in ["br", "zstd", "gzip"] {
        for (size, status) in [(1024, 401), (40_000, 200), (70_000, 404), (1_500_000, 200)] {
            let request = format!(
                "GET /\nAccept-Encoding: {encoding}\nSay-Content-Type: application/problem+json\nSize: {size}\nStatus: {status}"
            );
            let reply = send(&site.gateway, &request).await;
            // Rebuilds the upstream's body: the request number from the header `N`, then the alphabet.
            let mut plain = reply.header("n").unwrap().to_owned();
            plain.extend(('a'..='z').cycle().take(size - plain.len()));
            assert_eq!(reply.status, status, "{request}");
            assert!(reply.body.len() < size / 5, "too large: {request}");
            assert!(decoded_body(&reply) == plain, "changed: {request}");
        }
    }
}

#[tokio::test]
async fn sets_headers_for_sent_representation() {
    let site = Site::with(json!(["compress"]));
    let gzip_request = |headers: &str| {
        format!(
            "GET /\nAccept-Encoding: gzip\nSay-ETag: \"1\"\nSay-Accept-Ranges: bytes\n{headers}"
        )
    };
    let uncompressed = json!({"content-encoding": null, "etag": "\"1\"", "accept-ranges": "bytes"});
    site.assert_responses(json!([
        [gzip_request(LARGE_TEXT), 200, {"content-encoding": "gzip", "etag": "W/\"1~compressed\"", "accept-ranges": null}],
        [gzip_request(&format!("{LARGE_TEXT}\nSay-Vary: Origin")), 200, {"vary": "Origin, Accept-Encoding"}],
        [gzip_request(&format!("{LARGE_TEXT}\nSay-Vary: accept-encoding, Origin")), 200, {"vary": "accept-encoding, Origin"}],
        // Encoded, `no-transform` and partial responses are not compressed.
        [gzip_request(&format!("{LARGE_TEXT}\nSay-Content-Encoding: br")), 200, {"content-encoding": "br", "content-length": "5000"}],
        [gzip_request(&format!("{LARGE_TEXT}\nSay-Cache-Control: no-transform")), 200, uncompressed],
        [gzip_request(&format!("{LARGE_TEXT}\nStatus: 206\nSay-Content-Range: bytes 0-4999/9000")), 206, {"content-encoding": null, "vary": "Accept-Encoding"}],
        // One byte less than the smallest body that is compressed.
        [gzip_request("Say-Content-Type: text/plain\nSize: 1023"), 200, uncompressed],
        [gzip_request("Say-Content-Type: video/mp4\nSize: 5000"), 200, {"content-length": "5000", "accept-ranges": "bytes", "vary": null}],
        // A 304 repeats the form of the tag that the client has: weak if its copy is compressed.
        [gzip_request("Status: 304\nIf-None-Match: W/\"1~compressed\""), 304, {"etag": "W/\"1~compressed\"", "vary": "Accept-Encoding", "content-encoding": null}],
        [gzip_request("Status: 304\nIf-None-Match: \"1\""), 304, {"etag": "\"1\""}],
    ])).await;
}

/// `If-Match` needs a strong tag that compression has weakened, and a weak one unchanged.
#[tokio::test]
async fn returns_upstream_etag_in_if_match() {
    let site = Site::with(json!(["compress"]));
    for upstream_tag in [r#""1""#, r#"W/"1""#] {
        let read = format!("GET /\nAccept-Encoding: gzip\nSay-ETag: {upstream_tag}\n{LARGE_TEXT}");
        let reply = send(&site.gateway, &read).await;
        assert_eq!(reply.header("content-encoding"), Some("gzip"));
        let tag = reply.header("etag").unwrap();
        for accepted in ["gzip", "identity"] {
            let write = format!("PUT /\nAccept-Encoding: {accepted}\nIf-Match: W/\"a,b\", {tag}");
            send(&site.gateway, &write).await;
            let requests = site.upstream.requests();
            let forwarded = requests.last().unwrap().header("if-match").unwrap();
            assert_eq!(forwarded, format!("W/\"a,b\", {upstream_tag}"));
        }
    }
}

#[tokio::test]
async fn returns_upstream_etag_in_if_match_on_route_without_plugin() {
    let site = Site::with(json!([]));
    for (sent, expected) in [
        (r#"W/"1~compressed""#, r#""1""#),
        (r#"W/"1~dg0123456789abcdef~compressed""#, r#""1""#),
        (r#"W/"1~dg0123456789abcdef""#, r#"W/"1""#),
        (r#"W/"1~2""#, r#"W/"1~2""#),
    ] {
        send(&site.gateway, &format!("PUT /\nIf-Match: {sent}")).await;
        let requests = site.upstream.requests();
        assert_eq!(requests.last().unwrap().header("if-match"), Some(expected));
    }
}

#[tokio::test]
async fn revalidates_compressed_response_wherever_plugin_is_listed() {
    let root = tempfile::tempdir().unwrap();
    std::fs::write(root.path().join("a.txt"), "text ".repeat(1000)).unwrap();
    let files = json!({"name": "files", "config": {"root": root.path()}});
    for plugins in [json!([files, "compress"]), json!(["compress", files])] {
        let site = Site::with(plugins);
        let request = "GET /a.txt\nAccept-Encoding: gzip";
        let reply = send(&site.gateway, request).await;
        assert_eq!(reply.header("content-encoding"), Some("gzip"));
        let tag = reply.header("etag").unwrap();
        let rows = json!([[format!("{request}\nIf-None-Match: {tag}"), 304, {"etag": tag}]]);
        site.assert_responses(rows).await;
    }
}

#[tokio::test]
async fn only_weakens_etag_without_restore_if_match() {
    let site = Site::with(json!([{"name": "compress", "config": {"restore_if_match": false}}]));
    let request = format!("GET /\nAccept-Encoding: gzip\nSay-ETag: \"1\"\n{LARGE_TEXT}");
    site.assert_responses(json!([[request, 200, {"etag": "W/\"1\""}]]))
        .await;
}

#[tokio::test]
async fn announces_encoding_without_length_for_head() {
    let site = Site::with(json!(["compress"]));
    let mut conn = Conn::open(site.gateway.addr()).await;
    conn.send("HEAD / HTTP/1.1\r\nHost: a\r\nAccept-Encoding: gzip\r\nSay-Content-Type: text/html\r\nSize: 5000\r\n\r\n").await;
    let head = conn.read_response_to("HEAD").await;
    assert_eq!(
        (
            head.header("content-encoding"),
            head.header("content-length")
        ),
        (Some("gzip"), None)
    );
}

/// Requests a response in `encoding` through a gateway that compresses all media types. The upstream
/// sends `chunks` and then stays silent. The caller must keep the returned servers alive.
async fn start_paused_response(
    media: &'static str,
    chunks: &'static str,
    encoding: &str,
) -> (Conn, (TestGateway, RawUpstream)) {
    let upstream = RawUpstream::start(move |mut conn| async move {
        conn.read_head().await?;
        conn.write(format!("HTTP/1.1 200 OK\r\nContent-Type: {media}\r\nTrailer: x-sum\r\nTransfer-Encoding: chunked\r\n\r\n{chunks}")).await?;
        conn.hold().await
    });
    let plugin =
        json!([{"name": "compress", "config": {"content_types": ["*/*"], "min_bytes": 3}}]);
    let gateway = TestGateway::start(proxy_with_plugins(upstream.url(), plugin));

    let mut conn = Conn::open(gateway.addr()).await;
    conn.send(format!(
        "GET / HTTP/1.1\r\nHost: a\r\nTE: trailers\r\nAccept-Encoding: {encoding}\r\n\r\n"
    ))
    .await;
    (conn, (gateway, upstream))
}

/// Reads the data of the next chunk of a chunked body.
async fn read_chunk(conn: &mut Conn) -> Vec<u8> {
    let mut size_line = Vec::new();
    while !size_line.ends_with(b"\r\n") {
        size_line.extend(conn.read_exact(1).await);
    }
    let hexadecimal_size = str::from_utf8(&size_line).unwrap().trim();
    conn.read_exact(usize::from_str_radix(hexadecimal_size, 16).unwrap())
        .await
}

#[tokio::test]
async fn flushes_stream_during_pause() {
    for encoding in ["br", "zstd", "gzip"] {
        let (mut conn, _servers) =
            start_paused_response("application/x-ndjson", "5\r\nhello\r\n", encoding).await;
        assert_eq!(
            conn.read_head().await.header("content-encoding"),
            Some(encoding)
        );
        let chunk = read_chunk(&mut conn).await;
        let mut decoded_start = [0; 5];
        decoder(encoding, &chunk)
            .read_exact(&mut decoded_start)
            .unwrap();
        assert_eq!(&decoded_start, b"hello");
    }
}

#[tokio::test]
async fn never_compresses_event_streams_or_grpc() {
    for media in ["text/event-stream", "application/grpc+proto"] {
        let (mut conn, _servers) = start_paused_response(media, "", "gzip").await;
        assert_eq!(conn.read_head().await.header("content-encoding"), None);
    }
}

#[tokio::test]
async fn sends_trailers_after_data() {
    let (mut conn, _servers) =
        start_paused_response("text/plain", "5\r\nhello\r\n0\r\nx-sum: 1\r\n\r\n", "gzip").await;
    let reply = conn.read_response().await;
    assert_eq!(decoded_body(&reply), "hello");
    assert_eq!(reply.trailers.len(), 1);
}

#[tokio::test]
async fn propagates_body_error() {
    let (mut conn, _servers) =
        start_paused_response("text/plain", "5\r\nhello\r\nbroken\r\n", "gzip").await;

    // `broken` is not a valid chunk size. The client gets a truncated response, or 502 if the head
    // was not sent yet.
    assert!(
        conn.try_response()
            .await
            .ok()
            .is_none_or(|reply| reply.status == 502)
    );
}

#[tokio::test]
async fn compresses_after_other_plugins() {
    let upstream = header_driven_upstream();
    let mut bundle = proxy_with_plugins(upstream.url(), json!([]));
    bundle["namespaces"][0]["plugins"] = json!(["compress"]);
    let text = json!({"text": "hello ".repeat(500)});
    let mock = json!({"name": "mock", "config": {"body": text.to_string(), "headers": {"content-type": "application/json"}}});
    let transform =
        json!({"name": "response-transform", "config": {"add": {"json": {"/more": 1}}}});
    bundle["routes"].as_array_mut().unwrap().push(
        json!({"name": "json", "paths": ["/json"], "plugins": [transform, "compress", mock]}),
    );
    let gateway = TestGateway::start(bundle);

    // The transform can add its field only if it sees the uncompressed JSON.
    let reply = send(&gateway, "GET /json\nAccept-Encoding: br").await;
    assert!(decoded_body(&reply).contains("\"more\":1"));
}

#[tokio::test]
async fn lets_route_disable_compression() {
    let upstream = header_driven_upstream();
    let mut bundle = proxy_with_plugins(
        upstream.url(),
        json!([{"name": "compress", "config": {"encodings": []}}]),
    );
    bundle["namespaces"][0]["plugins"] = json!(["compress"]);
    let gateway = TestGateway::start(bundle);

    let request = format!("GET /\nAccept-Encoding: br\n{LARGE_TEXT}");
    let reply = send(&gateway, &request).await;
    assert_eq!(reply.header("content-encoding"), None);
}

#[tokio::test]
async fn serves_all_encodings_and_ranges_from_one_uncompressed_cached_response() {
    let cache = super::cache_ignoring_controls(json!({}));
    for order in [json!([cache, "compress"]), json!(["compress", cache])] {
        let site = Site::with(order);
        for encoding in ["gzip", "br", "zstd"].repeat(2) {
            let stored = "Say-Cache-Control: max-age=600\nSay-Vary: Accept-Encoding\nSay-Content-Type: text/html\nSize: 300000";
            let reply = send(
                &site.gateway,
                &format!("GET /\nAccept-Encoding: {encoding}\n{stored}"),
            )
            .await;
            assert_eq!(decoded_body(&reply).len(), 300_000);
        }

        // A range of the stored response is sent uncompressed.
        let rows =
            json!([["GET /\nAccept-Encoding: gzip\nRange: bytes=0-2", 206, {"body": "1ab"}]]);
        site.assert_responses(rows).await;

        // A hit is compressed as a whole, so it has a length.
        let reply = send(&site.gateway, "GET /\nAccept-Encoding: br").await;
        assert!(reply.header("content-length").is_some());

        // The upstream received one request, for the uncompressed body.
        let requests = site.upstream.requests();
        assert_eq!(requests.len(), 1);
        assert_eq!(requests[0].header("accept-encoding"), Some("identity"));
    }
}

#[tokio::test]
async fn validates_settings() {
    assert_diagnostics("compress", json!([
        [{"encodings": ["deflate"]}, "/encodings/0", "gzip"],
        [{"levels": {"br": 11}}, "/levels/br", "from 1 to 6"],
        [{"content_types": ["text/html; charset=utf-8"]}, "/content_types/0", "without parameters"],
    ])).await;
}
