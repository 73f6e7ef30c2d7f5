//! Tests of `accel_redirect` in the plugin `files`: the upstream names the file that a client gets.

use dgate_tests::gateway::{TestGateway, proxy_to};
use dgate_tests::process::TestDir;
use dgate_tests::upstream::TestUpstream;
use serde_json::{Value, json};

use dgate_tests::tables::{assert_diagnostics, assert_responses, send};

struct Site {
    gateway: TestGateway,
    upstream: TestUpstream,
    _dir: TestDir,
}

/// The upstream responds with each header `Send-NAME` of a request as `NAME`, and `Send-File`
/// as `X-Accel-Redirect`. It also repeats a client's `X-Accel-Redirect`.
///
/// Two `files` plugins map `/in/` to the folder `data`, and `/other` to `other`. The arguments are
/// the plugins listed before and after them.
fn download_site(plugins_before: &[Value], plugins_after: &[Value]) -> Site {
    let mut dir = TestDir::new().file("secret.txt", "secret");
    for name in ["ü @!.txt", "90%?.txt", ".env", "sub/index.html", "plain"] {
        dir = dir.file(&format!("data/{name}"), name);
    }
    let dir = dir
        .file("data/a.txt", "0123456789")
        .file("data/long.txt", &"text ".repeat(1000))
        .file("other/a.txt", "other");
    std::os::unix::fs::symlink("../secret.txt", dir.path().join("data/link")).unwrap();
    let upstream = TestUpstream::with(|req| async move {
        let mut response = http::Response::builder();
        for (name, value) in &req.headers {
            match name.as_str().strip_prefix("send-") {
                Some("file") => response = response.header("x-accel-redirect", value),
                Some(name) => response = response.header(name, value),
                None if name == "x-accel-redirect" => response = response.header(name, value),
                None => {}
            }
        }
        response.body("upstream").unwrap()
    });
    let files = |folder: &str, prefix: &str| {
        let root = dir.path().join(folder);
        json!({"name": "files", "config": {"root": root, "accel_redirect": prefix, "default_type": "text/x-mine"}})
    };
    let files_plugins = [files("data", "/in/"), files("other", "/other")];
    let mut bundle = proxy_to(upstream.url());
    bundle["routes"][0]["plugins"] =
        json!([plugins_before, &files_plugins[..], plugins_after].concat());
    Site {
        gateway: TestGateway::start(bundle),
        upstream,
        _dir: dir,
    }
}

#[tokio::test]
async fn replaces_upstream_response_with_named_file_for_any_method() {
    let rows = json!([
        ["GET /\nSend-File: /in/a.txt", 200, {"body": "0123456789", "content-length": "10", "x-accel-redirect": null}],
        ["HEAD /\nSend-File: /in/a.txt", 200, {"body": "", "content-length": "10", "accept-ranges": "bytes"}],
        // The precondition of a POST is meant for the upstream, and does not apply to the file.
        ["POST /\nSend-File: /in/a.txt\nIf-Match: \"old\"\n\nx", 200, {"body": "0123456789"}],
        ["GET /\nSend-File: /other/a.txt", 200, {"body": "other"}],
    ]);
    assert_responses(&download_site(&[], &[]).gateway, rows).await;
}

#[tokio::test]
async fn applies_range_or_condition_to_download() {
    let rows = json!([
        ["GET /\nSend-File: /in/a.txt\nRange: bytes=2-4", 206, {"body": "234", "content-range": "bytes 2-4/10"}],
        ["GET /\nSend-File: /in/a.txt\nRange: bytes=20-", 416],
        ["GET /\nSend-File: /in/a.txt\nIf-None-Match: *\nSend-Cache-Control: private", 304, {"cache-control": "private"}],
    ]);
    assert_responses(&download_site(&[], &[]).gateway, rows).await;
}

#[tokio::test]
async fn keeps_only_download_headers_of_upstream() {
    let request = "GET /\nSend-File: /in/a.txt\nSend-Content-Type: application/pdf\nSend-Content-Disposition: attachment\n\
        Send-Set-Cookie: a=1\nSend-Set-Cookie: b=2\nSend-Expires: 0\nSend-Content-Encoding: gzip\nSend-X-Inner: 1";
    let rows = json!([
        [request, 200, {"content-type": "application/pdf", "content-disposition": "attachment", "set-cookie": "a=1, b=2",
            "expires": "0", "content-encoding": null, "x-inner": null}],
    ]);
    assert_responses(&download_site(&[], &[]).gateway, rows).await;
}

#[tokio::test]
async fn takes_missing_content_type_from_file_name_or_default() {
    let rows = json!([
        ["GET /\nSend-File: /in/a.txt\nSend-Content-Type: ", 200, {"content-type": "text/plain; charset=utf-8"}],
        ["GET /\nSend-File: /in/plain", 200, {"content-type": "text/x-mine"}],
    ]);
    assert_responses(&download_site(&[], &[]).gateway, rows).await;
}

#[tokio::test]
async fn accepts_encoded_or_plain_names() {
    let rows = json!([
        ["GET /\nSend-File: /in/%C3%BC%20%40%21.txt", 200, {"body": "ü @!.txt"}],
        ["GET /\nSend-File: /in/ü @!.txt", 200, {"body": "ü @!.txt"}],
        ["GET /\nSend-File: /in/90%25%3F.txt", 200, {"body": "90%?.txt"}],
        ["GET /\nSend-File: /in/90%%3F.txt?v=2", 200, {"body": "90%?.txt"}],
        ["GET /\nSend-File: /in//sub%2Findex.html", 200, {"body": "sub/index.html"}],
    ]);
    assert_responses(&download_site(&[], &[]).gateway, rows).await;
}

#[tokio::test]
async fn lets_only_upstream_name_a_file() {
    let site = download_site(&[], &[]);
    let rows = json!([
        ["GET /a.txt", 200, {"body": "upstream"}],
        ["GET /in/a.txt\nX-Accel-Redirect: /in/a.txt", 200, {"body": "upstream"}],
        // `/others` is not below the prefix `/other`. An unknown prefix is the upstream's fault.
        ["GET /\nSend-File: /others/a.txt", 502, {"x-accel-redirect": null}],
    ]);
    assert_responses(&site.gateway, rows).await;
}

#[tokio::test]
async fn responds_404_for_outside_hidden_or_missing_file_or_folder() {
    let site = download_site(&[], &[]);
    for name in [
        "../secret.txt",
        "%2e%2e%2fsecret.txt",
        "link",
        ".env",
        "sub",
        "sub/",
        "",
        "none",
        "%00",
    ] {
        let request = format!("GET /\nSend-File: /in/{name}");
        let rows = json!([[request, 404, {"code": "no_file", "x-accel-redirect": null}]]);
        assert_responses(&site.gateway, rows).await;
    }
}

/// The second request names no file, so a hit would show as the file's content.
#[tokio::test]
async fn download_with_vary_does_not_reach_other_clients_in_either_plugin_order() {
    let cache = [json!({"name": "cache"})];
    let headers = "Send-Cache-Control: max-age=60\nSend-Vary: Send-File";
    for site in [download_site(&cache, &[]), download_site(&[], &cache)] {
        let rows = json!([
            [format!("GET /\nSend-File: /in/a.txt\n{headers}"), 200, {"body": "0123456789"}],
            ["GET /", 200, {"body": "upstream"}],
        ]);
        assert_responses(&site.gateway, rows).await;
    }
}

/// In this order, the cache sees the upstream's response instead of the file. Even an identical
/// request must reach the upstream, which authorizes each download.
#[tokio::test]
async fn cache_listed_after_files_stores_no_accel_redirect_response() {
    let cache = [json!({"name": "cache"})];
    let headers = "Send-Cache-Control: max-age=60\nSend-Vary: Send-File";
    let site = download_site(&[], &cache);
    for _ in 0..2 {
        send(
            &site.gateway,
            &format!("GET /\nSend-File: /in/a.txt\n{headers}"),
        )
        .await;
    }
    assert_eq!(site.upstream.requests().len(), 2);
}

/// The upstream has authorized only one client. A cache listed before `files` therefore stores a
/// download only if it is `public` and the request has credentials.
#[tokio::test]
async fn asks_upstream_for_each_download_despite_cache() {
    for headers in [
        // Neither `ttl` nor `max-age` makes a download public.
        "X-Token: ann",
        "Cookie: user=ann\nSend-Cache-Control: max-age=60",
        // This download is public, but `CDN-Cache-Control` takes precedence.
        "Authorization: ann\nSend-Cache-Control: public, max-age=60\nSend-CDN-Cache-Control: no-store",
    ] {
        // Custom headers in the key would hide a stored download from the second request.
        let config = json!({"ttl": "1h", "ignore_headers": ["send-file", "x-token"]});
        let site = download_site(&[json!({"name": "cache", "config": config})], &[]);
        // The second request names no file, so a hit would show as the file's content.
        let rows = json!([
            [format!("GET /\nSend-File: /in/a.txt\n{headers}"), 200, {"body": "0123456789"}],
            ["GET /", 200, {"body": "upstream"}],
        ]);
        assert_responses(&site.gateway, rows).await;
    }
}

#[tokio::test]
async fn compresses_only_complete_downloads() {
    let request = "GET /\nSend-File: /in/long.txt\nAccept-Encoding: gzip";
    let site = download_site(&[json!({"name": "compress"})], &[]);
    let reply = send(&site.gateway, request).await;
    assert_eq!(reply.header("content-encoding"), Some("gzip"));
    let rows = json!([[format!("{request}\nRange: bytes=0-3"), 206, {"body": "text"}]]);
    assert_responses(&site.gateway, rows).await;
}

#[tokio::test]
async fn rejects_invalid_settings() {
    let rows = json!([
        [{"root": "a", "accel_redirect": "in"}, "/accel_redirect", "such as `/protected/`"],
        [{"root": "a", "accel_redirect": "/in/", "fallback": "/a"}, "/accel_redirect", "no effect"],
        [{"root": "a", "default_type": "a\nb"}, "/default_type", "invalid header value"],
        [{"root": "a", "strict": true, "try_files": ["/../a"]}, "/try_files/0", "below `root`"],
    ]);
    assert_diagnostics("files", rows).await;
}
