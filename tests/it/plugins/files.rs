//! Tests of the plugin `files`: which file is served for a request, with which bytes and headers.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt, PermissionsExt, symlink};
use std::time::{Duration, UNIX_EPOCH};

use dgate::Body;
use dgate_tests::client::get;
use dgate_tests::gateway::{TestGateway, proxy_to};
use dgate_tests::process::TestDir;
use dgate_tests::upstream::TestUpstream;
use http_body_util::BodyExt;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use serde_json::{Value, json};

use dgate_tests::tables::{assert_diagnostics, assert_responses, send};

/// A folder with the document root `.site`, and `secret.txt` outside that root. The root's own dot
/// must not hide its files. Most files contain their name, and `bare` has no index file.
fn site_dir() -> TestDir {
    let names = "index.html index.html.gz docs/index.html docs/start.htm bare/x.txt app.js app.js.gz app.js.br app.js.zst \
        style.css style.css.gz LICENSE LICENSE.gz only.js.gz a.tar.gz ü.svg .env .git/config .well-known/acme/x \
        .well-known/.x .well-known-old/x ..2026/config.json";
    let dir = TestDir::new().file("secret.txt", "secret");
    for name in names.split(' ') {
        dir.write(&format!(".site/{name}"), name);
    }
    dir.file(".site/digits.txt", "0123456789")
        .file(".site/empty.txt", "")
}

/// A `files` plugin whose root is the site's `.site` folder.
fn files_plugin(site: &TestDir, mut config: Value) -> Value {
    config["root"] = json!(site.path().join(".site"));
    json!({"name": "files", "config": config})
}

fn gateway_with_routes(routes: Value) -> TestGateway {
    TestGateway::start(json!({"namespaces": [{"name": "default"}], "routes": routes}))
}

/// A gateway that serves the site on all paths.
fn serve_site(site: &TestDir, config: Value) -> TestGateway {
    gateway_with_routes(
        json!([{"name": "all", "paths": ["/**"], "plugins": [files_plugin(site, config)]}]),
    )
}

/// 1980-01-01 00:00:01, in seconds since 1970.
const FIXED_BUILD_TIME: f64 = 315_532_801.0;

/// Overwrites a file and sets its modification time, in seconds since 1970. A time without a
/// fraction looks like the fixed time of a reproducible build.
fn write_dated_file(site: &TestDir, name: &str, text: &str, time: f64) {
    let path = site.path().join(".site").join(name);
    fs::write(&path, text).unwrap();
    let distance = Duration::from_secs_f64(time.abs());
    let time = if time < 0.0 {
        UNIX_EPOCH - distance
    } else {
        UNIX_EPOCH + distance
    };
    File::open(path).unwrap().set_modified(time).unwrap();
}

/// The `ETag` of the response to this request.
async fn etag_of(gateway: &TestGateway, request: &str) -> String {
    let reply = send(gateway, request).await;
    reply.header("etag").unwrap().to_owned()
}

#[tokio::test]
async fn serves_index_file_of_folder() {
    let site = site_dir();
    let rows = json!([
        ["GET /", 200, {"body": "index.html", "content-type": "text/html", "cache-control": null}],
        ["GET /docs/", 200, {"body": "docs/index.html"}],
    ]);
    assert_responses(&serve_site(&site, json!({})), rows).await;
}

#[tokio::test]
async fn redirects_folder_to_trailing_slash() {
    let site = site_dir();
    let rows = json!([
        ["GET /docs?x=1", 308, {"location": "/docs/?x=1"}],
        // A browser would read the location `//docs/` as another host.
        ["GET //docs", 308, {"location": "/docs/"}],
    ]);
    assert_responses(&serve_site(&site, json!({})), rows).await;
}

#[tokio::test]
async fn derives_content_type_from_extension() {
    let site = site_dir().file(".site/lib.cjs", "");
    let rows = json!([
        ["GET /lib.cjs", 200, {"content-type": "text/javascript; charset=utf-8"}],
        ["GET /app.js?v=2", 200, {"body": "app.js", "content-type": "text/javascript; charset=utf-8"}],
        ["HEAD /style.css", 200, {"body": "", "content-type": "text/css", "content-length": "9"}],
        ["GET /%C3%BC.svg", 200, {"content-type": "image/svg+xml"}],
        ["GET /LICENSE", 200, {"content-type": "application/octet-stream"}],
    ]);
    assert_responses(&serve_site(&site, json!({})), rows).await;
}

#[tokio::test]
async fn serves_well_known_folder() {
    let site = site_dir();
    let rows = json!([
        ["GET /.well-known/acme/x", 200, {"body": ".well-known/acme/x"}],
    ]);
    assert_responses(&serve_site(&site, json!({})), rows).await;
}

#[tokio::test]
async fn responds_405_to_post_only_for_existing_file() {
    let site = site_dir();
    let rows = json!([
        ["POST /app.js\n\nx", 405, {"allow": "GET, HEAD"}],
        ["POST /none\n\nx", 404, {"code": "no_file"}],
    ]);
    assert_responses(&serve_site(&site, json!({})), rows).await;
}

#[tokio::test]
async fn tries_configured_index_files() {
    let site = site_dir();
    let gateway = serve_site(&site, json!({"index": ["start.htm", "index.html"]}));
    let rows = json!([["GET /docs/", 200, {"body": "docs/start.htm"}], ["GET /", 200, {"body": "index.html"}]]);
    assert_responses(&gateway, rows).await;
}

#[tokio::test]
async fn serves_no_missing_hidden_or_outside_file() {
    let site = site_dir();
    let root = site.path().join(".site");
    symlink("../secret.txt", root.join("link.txt")).unwrap();
    symlink(site.path(), root.join("up")).unwrap();
    symlink("loop", root.join("loop")).unwrap();
    let gateway = serve_site(&site, json!({}));
    let paths = "/none /bare /bare/ /.env /%2eenv /.git/config /.well-known/.x /.well-known-old/x /link.txt /up/secret.txt /loop \
        /../secret.txt /%2e%2e/secret.txt /app.js/ /app.js/page /docs%2Findex.html /%00 /%ff /only.js";
    // Longer than a file name can be.
    let long = format!("/{}", "a".repeat(300));
    for path in paths.split(' ').chain([&*long]) {
        let request = format!("GET {path}\nAccept-Encoding: gzip");
        assert_responses(&gateway, json!([[request, 404, {"code": "no_file"}]])).await;
    }

    // `..` before an encoded separator is rejected as a bad request.
    let rows = json!([["GET /..%2fsecret.txt", 400], ["GET /..%5csecret.txt", 400]]);
    assert_responses(&gateway, rows).await;
}

#[tokio::test]
async fn responds_403_for_unreadable_file() {
    let site = site_dir();
    let file = site.path().join(".site/app.js");
    fs::set_permissions(&file, Permissions::from_mode(0o000)).unwrap();
    // The user root may read every file.
    let status = if File::open(file).is_ok() { 200 } else { 403 };
    assert_responses(
        &serve_site(&site, json!({})),
        json!([["GET /app.js", status]]),
    )
    .await;
}

#[tokio::test]
async fn applies_strip_path_upstream_path_and_trailing_slash_of_route() {
    let site = site_dir();
    let files = files_plugin(&site, json!({}));
    let gateway = gateway_with_routes(json!([
        {"name": "whole", "paths": ["/docs/**"], "plugins": [files]},
        {"name": "strip", "paths": ["/static/**"], "strip_path": true, "plugins": [files]},
        {"name": "moved", "paths": ["/v1/{*path}"], "upstream_path": "/{*path}", "plugins": [files]},
        {"name": "redirect", "paths": ["/r/**"], "strip_path": true, "trailing_slash": "redirect", "plugins": [files]},
        {"name": "ignore", "paths": ["/i/**"], "strip_path": true, "trailing_slash": "ignore", "plugins": [files]},
        {"name": "exact", "paths": ["/help"], "upstream_path": "/docs", "trailing_slash": "redirect", "plugins": [files]},
        {"name": "one", "paths": ["/one/{name}"], "strip_path": true, "trailing_slash": "redirect", "plugins": [files]},
    ]));
    let index = json!({"body": "docs/index.html"});
    // Each wildcard route redirects a folder to its public path with a trailing slash.
    for prefix in ["", "/static", "/v1", "/r", "/i"] {
        let rows = json!([
            [format!("GET {prefix}/docs?x=1"), 308, {"location": format!("{prefix}/docs/?x=1")}],
            [format!("GET {prefix}/docs/"), 200, index],
        ]);
        assert_responses(&gateway, rows).await;
    }
    let rows = json!([
        ["GET /static", 308, {"location": "/static/"}],
        ["GET /static/", 200, {"body": "index.html"}],
        // These routes match no trailing slash, so they serve the index file without one.
        ["GET /help/", 308, {"location": "/help"}],
        ["GET /help", 200, index],
        ["GET /one/docs/", 308, {"location": "/one/docs"}],
        ["GET /one/docs", 200, index],
    ]);
    assert_responses(&gateway, rows).await;
}

#[tokio::test]
async fn authenticates_before_serving_even_if_listed_first() {
    let site = site_dir();
    let files = files_plugin(&site, json!({}));
    let gateway = gateway_with_routes(json!([
        {"name": "closed", "paths": ["/closed/**"], "strip_path": true, "plugins": [files, {"name": "key-auth"}]},
    ]));
    assert_responses(&gateway, json!([["GET /closed/app.js", 401]])).await;
}

#[tokio::test]
async fn follows_links_only_inside_current_root() {
    let site = site_dir().file("next/app.js", "next release");
    let path_of = |name: &str| site.path().join(name);
    // The layout of a Kubernetes ConfigMap volume: links that lead through hidden folders.
    symlink("..2026", path_of(".site/..data")).unwrap();
    symlink("..data/config.json", path_of(".site/config.json")).unwrap();
    // The root is a link to the release `first`. The release `next` has a link back into `first`.
    fs::rename(path_of(".site"), path_of("first")).unwrap();
    symlink("first", path_of(".site")).unwrap();
    symlink("../first/app.js", path_of("next/first.js")).unwrap();
    let gateway = serve_site(&site, json!({}));
    let rows = json!([["GET /config.json", 200, {"body": "..2026/config.json"}], ["GET /app.js", 200, {"body": "app.js"}]]);
    assert_responses(&gateway, rows).await;

    // A deployment points the root to `next`, so `first` is now outside the root.
    symlink("next", path_of("new")).unwrap();
    fs::rename(path_of("new"), path_of(".site")).unwrap();
    let rows = json!([["GET /app.js", 200, {"body": "next release"}], ["GET /config.json", 404], ["GET /first.js", 404]]);
    assert_responses(&gateway, rows).await;
}

#[tokio::test]
async fn serves_fallback_only_for_page_requests() {
    let site = site_dir();
    let config = json!({"fallback": "/index.html", "cache_control": "max-age=3600"});
    let page =
        json!({"body": "index.html", "content-type": "text/html", "cache-control": "no-cache"});
    let rows = json!([
        ["GET /users/7", 200, page], ["GET /users/j.doe", 200, page], ["GET /", 200, page], ["GET /index.html", 200, page],
        ["GET /bare/", 200, page], ["GET /app.js/page", 200, page], ["GET /gone.js\nAccept: text/html", 200, page],
        ["GET /users/7\nAccept-Encoding: br, gzip", 200, {"body": "index.html.gz", "content-encoding": "gzip"}],
        // Only the fallback page overrides `cache_control`.
        ["GET /app.js", 200, {"body": "app.js", "cache-control": "max-age=3600"}],
        // Scripts, API calls and hidden files get no fallback.
        ["GET /gone.js\nAccept: */*", 404, {"code": "no_file", "cache-control": null}],
        ["GET /users/7\nAccept: application/json", 404],
        ["GET /.env\nAccept: text/html", 404],
        // Paths with encoded separators or invalid UTF-8 name no file, but may be pages.
        ["GET /tree/fix%2Flogin", 200, page], ["GET /docs%2findex.html", 200, page], ["GET /users/corp%5Cann", 200, page],
        ["GET /caf%E9", 200, page], ["GET /blob/src%2F.env", 200, page],
        // The same exceptions apply to such paths.
        ["GET /a%2Fb.js", 404], ["GET /%2Egit/a%2Fb", 404], ["GET /a%2Fb\nAccept: application/json", 404],
        ["POST /users/7\n\nx", 404],
    ]);
    assert_responses(&serve_site(&site, config), rows).await;
}

#[tokio::test]
async fn keeps_no_store_on_fallback() {
    let site = site_dir();
    let config = json!({"fallback": "/index.html", "cache_control": "no-store"});
    let rows = json!([["GET /users/7", 200, {"cache-control": "no-store"}]]);
    assert_responses(&serve_site(&site, config), rows).await;
}

#[tokio::test]
async fn prefers_service_to_fallback() {
    let site = site_dir();
    let upstream = TestUpstream::echo();
    let mut bundle = proxy_to(upstream.url());
    bundle["routes"][0]["plugins"] =
        json!([files_plugin(&site, json!({"fallback": "/index.html"}))]);
    let gateway = TestGateway::start(bundle);
    assert_responses(&gateway, json!([["GET /app.js", 200, {"body": "app.js"}]])).await;
    for (method, path, body) in [
        ("GET", "/users/7?x=1", ""),
        ("GET", "/bare/", ""),
        ("GET", "/app.js/page", ""),
        ("POST", "/sign-in", "name=ann"),
        ("PUT", "/app.js", "new"),
    ] {
        let request = format!("{method} {path}\n\n{body}");
        let echo = send(&gateway, &request).await.json();
        let forwarded = [&echo["method"], &echo["path"], &echo["body"]];
        assert_eq!(forwarded, [method, path, body]);
    }
}

#[tokio::test]
async fn strict_does_not_forward_requests_for_existing_files() {
    let site = site_dir();
    let upstream = TestUpstream::echo();
    // A folder without its index file is forbidden. With an empty `index`, the service gets it.
    for (index, folder_status) in [(json!(["index.html"]), 403), (json!([]), 200)] {
        let mut bundle = proxy_to(upstream.url());
        let config = json!({"strict": true, "index": index});
        bundle["routes"][0]["plugins"] = json!([files_plugin(&site, config)]);
        let cases = json!([
            ["GET /app.js", 200, {"body": "app.js"}],
            ["POST /app.js", 405, {"allow": "GET, HEAD"}],
            ["GET /bare/", folder_status],
            ["POST /bare/", folder_status],
            ["POST /sign-in", 200],
        ]);
        assert_responses(&TestGateway::start(bundle), cases).await;
    }
}

#[tokio::test]
async fn strict_responds_with_same_statuses_as_nginx() {
    let site = site_dir();
    let cases = json!([
        ["GET /docs", 301, {"location": "/docs/"}],
        ["GET /bare", 301, {"location": "/bare/"}],
        ["POST /bare", 301],
        ["GET /bare/", 403],
        ["DELETE /bare/", 405],
        ["DELETE /missing", 405],
        ["POST /missing", 404],
    ]);
    assert_responses(&serve_site(&site, json!({"strict": true})), cases).await;
}

/// As in nginx, `try_files` looks for the file before the method is checked. Without it, the same
/// request gets 405.
#[tokio::test]
async fn strict_with_try_files_responds_404_to_any_method() {
    let site = site_dir();
    let config = json!({"strict": true, "try_files": ["$uri"]});
    assert_responses(
        &serve_site(&site, config),
        json!([["DELETE /missing", 404]]),
    )
    .await;
}

/// `strict` responds as nginx does, which does not limit the fallback to page requests. A hidden
/// file counts as missing.
#[tokio::test]
async fn strict_serves_fallback_for_any_missing_path_without_cache_control() {
    let site = site_dir();
    let config = json!({"strict": true, "fallback": "/index.html"});
    let gateway = serve_site(&site, config);
    let cases = json!([
        ["GET /docs/missing.pdf", 200, {"body": "index.html"}],
        ["GET /bare/", 403],
        ["GET /.env", 200, {"body": "index.html"}],
        ["POST /page", 405],
    ]);
    assert_responses(&gateway, cases).await;
    assert_eq!(
        send(&gateway, "GET /page").await.header("cache-control"),
        None
    );
}

#[tokio::test]
async fn sends_the_best_compressed_variant_that_exists() {
    let site = site_dir();

    // This variant leads outside the root, so it must count as missing.
    symlink("../secret.txt", site.path().join(".site/style.css.br")).unwrap();
    let gateway = serve_site(&site, json!({}));
    // The path and `Accept-Encoding`, then the expected file and `Content-Encoding`.
    for (path, accepted, file, encoding) in [
        ("/app.js", "gzip, br, zstd", "app.js.zst", Some("zstd")),
        ("/app.js", "gzip, br", "app.js.br", Some("br")),
        ("/app.js", "gzip, br;q=0.1", "app.js.gz", Some("gzip")),
        ("/app.js", "gzip;q=0", "app.js", None),
        ("/app.js", "gzip;q=NaN, br;q=x", "app.js", None),
        ("/app.js", "gzip;q=0.5, identity", "app.js", None),
        ("/app.js", "identity, X-GZIP", "app.js.gz", Some("gzip")),
        ("/style.css", "br, gzip", "style.css.gz", Some("gzip")),
        ("/style.css", "br", "style.css", None),
        ("/", "br, gzip", "index.html.gz", Some("gzip")),
        ("/LICENSE", "gzip", "LICENSE.gz", Some("gzip")),
        ("/LICENSE", "identity", "LICENSE", None),
        ("/a.tar.gz", "gzip", "a.tar.gz", None),
    ] {
        let plain = get(gateway.addr(), path).await;
        for (method, body) in [("GET", file), ("HEAD", "")] {
            let rows = json!([[format!("{method} {path}\nAccept-Encoding: {accepted}"), 200, {
                "body": body, "content-length": file.len().to_string(), "content-encoding": encoding,
                "content-type": plain.header("content-type"), "vary": "accept-encoding",
            }]]);
            assert_responses(&gateway, rows).await;
        }
    }
}

#[tokio::test]
async fn skips_compressed_variant_that_is_older_than_its_file() {
    let site = site_dir();
    let gateway = serve_site(&site, json!({}));
    write_dated_file(&site, "app.js", "plain", 2_000_000.5);
    for (br_time, gzip_time, body) in [
        (2_000_001.5, 2_000_000.5, "br"),
        (2_000_000.5, 2_000_000.5, "br"),
        // The compressor has truncated the file's time to seconds.
        (2_000_000.0, 2_000_000.5, "br"),
        (2_000_000.25, 2_000_000.5, "gzip"),
        (1_999_999.0, 1_000_000.5, "plain"),
    ] {
        write_dated_file(&site, "app.js.br", "br", br_time);
        write_dated_file(&site, "app.js.gz", "gzip", gzip_time);
        let rows = json!([["GET /app.js\nAccept-Encoding: br, gzip", 200, {"body": body}]]);
        assert_responses(&gateway, rows).await;
    }
}

#[tokio::test]
async fn sends_plain_file_when_precompressed_is_off() {
    let site = site_dir();
    let rows = json!([["GET /app.js\nAccept-Encoding: gzip", 200, {"body": "app.js", "content-encoding": null}]]);
    assert_responses(&serve_site(&site, json!({"precompressed": false})), rows).await;
}

#[tokio::test]
async fn sends_cache_headers_with_304() {
    let site = site_dir();
    write_dated_file(&site, "app.js", "new", 2_000_000.5);
    write_dated_file(&site, "app.js.gz", "packed", 2_000_000.5);
    let cors = json!({"name": "cors", "config": {"allow_origins": ["https://app.test"]}});
    let files = files_plugin(&site, json!({"cache_control": "max-age=60"}));
    let gateway =
        gateway_with_routes(json!([{"name": "all", "paths": ["/**"], "plugins": [cors, files]}]));
    let first = get(gateway.addr(), "/app.js").await;
    let [etag, date] = ["etag", "last-modified"].map(|name| first.header(name).unwrap());
    let cache_headers =
        json!({"etag": etag, "vary": "accept-encoding, origin", "cache-control": "max-age=60"});
    let rows = json!([
        ["GET /app.js", 200, cache_headers],
        [format!("GET /app.js\nIf-None-Match: {etag}"), 304, cache_headers],
        [format!("GET /app.js\nIf-Modified-Since: {date}"), 304, cache_headers],
        // The tag of the plain file does not match its compressed variant.
        [format!("GET /app.js\nIf-None-Match: {etag}\nAccept-Encoding: gzip"), 200, {"body": "packed"}],
    ]);
    assert_responses(&gateway, rows).await;
}

#[tokio::test]
async fn serves_file_replaced_by_older_one() {
    let site = site_dir();
    write_dated_file(&site, "app.js", "new", 2_000_000.5);
    let gateway = serve_site(&site, json!({}));
    let first = get(gateway.addr(), "/app.js").await;
    let [etag, date] = ["etag", "last-modified"].map(|name| first.header(name).unwrap());

    write_dated_file(&site, "app.js", "old", 1_000_000.5);
    let request = format!("GET /app.js\nIf-None-Match: {etag}\nIf-Modified-Since: {date}");
    assert_responses(&gateway, json!([[request, 200, {"body": "old"}]])).await;
}

#[tokio::test]
async fn changes_etag_despite_fixed_file_time() {
    let sites = [site_dir(), site_dir()];
    let [gateway, other_gateway] = sites.each_ref().map(|site| serve_site(site, json!({})));
    // The compressed file is tested first, and must not be older than its plain file.
    for site in &sites {
        write_dated_file(site, "app.js", "plain", -7200.0);
    }
    for (name, encoding) in [("app.js.gz", "gzip"), ("app.js", "identity")] {
        for (time, date) in [
            // Times in whole seconds may be the same in every release, so they must not validate.
            (-3600.0, "Thu, 01 Jan 1970 00:00:00 GMT"),
            (0.0, "Thu, 01 Jan 1970 00:00:00 GMT"),
            (1.0, "Thu, 01 Jan 1970 00:00:01 GMT"),
            (FIXED_BUILD_TIME, "Tue, 01 Jan 1980 00:00:01 GMT"),
            (1_704_067_200.0, "Mon, 01 Jan 2024 00:00:00 GMT"),
        ] {
            let request = format!("GET /app.js\nAccept-Encoding: {encoding}");
            write_dated_file(&sites[0], name, "old", time);
            let old_etag = etag_of(&gateway, &request).await;
            for site in &sites {
                write_dated_file(site, name, "new", time);
            }
            // A second gateway, with its own copy of the file, must compute the same tag.
            let new_etag = etag_of(&other_gateway, &request).await;
            let whole = json!({"body": "new", "etag": new_etag, "last-modified": null});
            let rows = json!([
                [format!("{request}\nIf-None-Match: {old_etag}"), 200, whole],
                [format!("{request}\nIf-Modified-Since: {date}"), 200, whole],
                [format!("{request}\nRange: bytes=1-\nIf-Range: {old_etag}"), 200, whole],
                [format!("{request}\nRange: bytes=1-\nIf-Range: {date}"), 200, whole],
                [format!("{request}\nIf-Match: {old_etag}"), 412],
                [format!("{request}\nIf-None-Match: {new_etag}"), 304, {"etag": new_etag, "vary": "accept-encoding"}],
                [format!("{request}\nRange: bytes=1-\nIf-Range: {new_etag}"), 206, {"body": "ew"}],
            ]);
            assert_responses(&gateway, rows).await;
        }
    }
}

#[tokio::test]
async fn derives_etag_from_whole_file_with_fixed_time() {
    let site = site_dir();
    let gateway = serve_site(&site, json!({}));

    // Each pair of sparse files has the same size and time, and differs only in its last byte.
    for length in [1 << 20, 256 << 20] {
        let mut tags = Vec::new();
        for last_byte in [b"1", b"2"] {
            let next = site.path().join("next");
            let file = File::create(&next).unwrap();
            file.write_all_at(last_byte, length).unwrap();
            file.set_modified(UNIX_EPOCH).unwrap();
            fs::rename(next, site.path().join(".site/large")).unwrap();
            tags.push(etag_of(&gateway, "HEAD /large").await);
        }
        assert_ne!(tags[0], tags[1], "{length}");
        assert_eq!(etag_of(&gateway, "HEAD /large").await, tags[1]);
    }
}

#[tokio::test]
async fn revalidates_cached_file_with_fixed_time() {
    let site = site_dir();
    let files = files_plugin(&site, json!({"fallback": "/index.html"}));
    let gateway = gateway_with_routes(
        json!([{"name": "all", "paths": ["/**"], "plugins": ["cache", files]}]),
    );
    write_dated_file(&site, "index.html", "old", FIXED_BUILD_TIME);
    let old = etag_of(&gateway, "GET /page").await;
    let request = format!("GET /page\nIf-None-Match: {old}");
    assert_responses(&gateway, json!([[request, 304]])).await;
    write_dated_file(&site, "index.html", "new", FIXED_BUILD_TIME);
    assert_responses(&gateway, json!([[request, 200, {"body": "new"}]])).await;
}

#[tokio::test]
async fn evaluates_preconditions_in_order() {
    let site = site_dir();
    write_dated_file(&site, "app.js", "new", 1_704_067_200.5);
    let gateway = serve_site(&site, json!({}));
    let etag = etag_of(&gateway, "GET /app.js").await;

    // `TAG` is the file's `ETag`. `EARLIER` and `LATER` are a second from its modification time.
    for (lines, status) in [
        ("If-None-Match: \"a\", W/TAG", 304),
        ("If-None-Match: \"a\"\nIf-None-Match: TAG", 304),
        ("If-None-Match: *", 304),
        ("If-None-Match: TAG\nRange: bytes=9-", 304),
        ("If-None-Match: TAG\nIf-Modified-Since: EARLIER", 304),
        ("If-Modified-Since: EARLIER", 200),
        ("If-Modified-Since: LATER", 304),
        ("If-Modified-Since: yesterday", 200),
        ("If-Match: *", 200),
        ("If-Match: W/TAG", 412),
        ("If-Match: TAG\nIf-Unmodified-Since: EARLIER", 200),
        ("If-Unmodified-Since: EARLIER\nIf-None-Match: TAG", 412),
        ("If-Unmodified-Since: LATER", 200),
    ] {
        let request = format!("GET /app.js\n{lines}")
            .replace("TAG", &etag)
            .replace("EARLIER", "Sun, 31 Dec 2023 23:59:59 GMT")
            .replace("LATER", "Mon, 01 Jan 2024 00:00:01 GMT");
        assert_responses(&gateway, json!([[request, status]])).await;
    }
}

/// Like [`site_dir`], with further files that entries of `try_files` can match.
fn site_dir_with_html_variants() -> TestDir {
    let site = site_dir();
    let names = "about.html about.html.gz docs.html bare.html bare/.html v1.2.html LICENSE.html .env.html old/gone.txt";
    for name in names.split(' ') {
        site.write(&format!(".site/{name}"), name);
    }
    symlink("../secret.txt", site.path().join(".site/link.html")).unwrap();
    site
}

#[tokio::test]
async fn tries_html_suffix_for_missing_file() {
    let site = site_dir_with_html_variants();
    let rows = json!([
        ["GET /about?x=1", 200, {"body": "about.html", "content-type": "text/html"}],
        ["GET /about\nAccept-Encoding: gzip", 200, {"body": "about.html.gz"}],
        ["GET /v1.2", 200, {"body": "v1.2.html"}],
        // `$uri` is not listed, so the exact file is tried first. A folder is tried last.
        ["GET /LICENSE", 200, {"body": "LICENSE"}],
        ["GET /docs", 200, {"body": "docs.html"}],
        ["GET /docs/", 200, {"body": "docs/index.html"}],
        ["GET /", 200, {"body": "index.html"}],
        ["GET /about/", 404], ["GET /bare/", 404], ["GET /.env", 404], ["GET /link", 404], ["GET /docs%2Findex", 404],
        ["POST /about\n\nx", 405],
    ]);
    assert_responses(
        &serve_site(&site, json!({"try_files": ["$uri.html"]})),
        rows,
    )
    .await;
}

#[tokio::test]
async fn follows_order_of_try_files_before_fallback() {
    let site = site_dir_with_html_variants();
    let config =
        json!({"try_files": ["$uri/", "$uri.html", "$uri", "/old$uri"], "fallback": "/index.html"});
    let rows = json!([
        ["GET /docs", 308, {"location": "/docs/"}],
        ["GET /bare", 200, {"body": "bare.html"}],
        ["GET /LICENSE", 200, {"body": "LICENSE.html"}],
        ["GET /gone.txt", 200, {"body": "old/gone.txt"}],
        ["GET /none", 200, {"body": "index.html"}],
    ]);
    assert_responses(&serve_site(&site, config), rows).await;
}

#[tokio::test]
async fn applies_try_files_after_strip_path_and_authentication() {
    let site = site_dir_with_html_variants();
    let files = files_plugin(&site, json!({"try_files": ["$uri/index.html"]}));
    let gateway = gateway_with_routes(json!([
        {"name": "open", "paths": ["/open/**"], "strip_path": true, "plugins": [files], "tags": ["opens:closed"]},
        {"name": "closed", "paths": ["/**"], "plugins": [files, "key-auth"]},
    ]));
    let rows = json!([["GET /open/docs", 200, {"body": "docs/index.html"}], ["GET /docs", 401]]);
    assert_responses(&gateway, rows).await;
}

#[tokio::test]
async fn serves_range_or_whole_file() {
    let site = site_dir();
    let gateway = serve_site(&site, json!({}));
    let plain_etag = etag_of(&gateway, "GET /app.js").await;
    let gzip = "GET /app.js\nAccept-Encoding: gzip";
    let gzip_etag = etag_of(&gateway, gzip).await;
    let whole = json!({"body": "0123456789"});
    let rows = json!([
        ["GET /digits.txt\nRange: bytes=2-5", 206, {"body": "2345", "content-range": "bytes 2-5/10"}],
        ["GET /digits.txt\nRange: bytes=-3", 206, {"body": "789"}],
        ["GET /digits.txt\nRange: bytes=-99", 206, {"body": "0123456789", "content-range": "bytes 0-9/10"}],
        ["GET /digits.txt\nRange: bytes=0-3000000", 206, {"body": "0123456789", "content-range": "bytes 0-9/10"}],
        ["GET /digits.txt\nRange: bytes=10-", 416, {"content-range": "bytes */10"}],
        // Several ranges, another unit, and an outdated `If-Range`.
        ["GET /digits.txt\nRange: bytes=0-1,4-5", 200, whole],
        ["GET /digits.txt\nRange: lines=1-2", 200, whole],
        ["GET /digits.txt\nRange: bytes=2-5\nIf-Range: \"old\"", 200, whole],
        ["GET /digits.txt\nRange: bytes=20-\nIf-Range: Thu, 01 Jan 2004 00:00:00 GMT", 200, whole],
        ["GET /empty.txt\nRange: bytes=0-99", 200, {"body": ""}],
        [format!("{gzip}\nRange: bytes=4-\nIf-Range: {gzip_etag}"), 206, {"body": "js.gz", "content-range": "bytes 4-8/9", "etag": gzip_etag}],
        [format!("{gzip}\nRange: bytes=4-\nIf-Range: {plain_etag}"), 200, {"body": "app.js.gz"}],
    ]);
    assert_responses(&gateway, rows).await;
}

#[tokio::test]
async fn serves_large_file_intact() {
    let site = site_dir();
    // The period is a prime, so a part in the wrong place changes the content.
    let content: Vec<_> = (0..(5 << 20) + 17).map(|n| (n % 251) as u8).collect();
    fs::write(site.path().join(".site/large"), &content).unwrap();
    let gateway = serve_site(&site, json!({}));
    for use_http2 in [false, true] {
        let client = Client::builder(TokioExecutor::new())
            .http2_only(use_http2)
            .build_http();
        for (range, expected) in [
            (None, &content[..]),
            (Some("bytes=100001-3000000"), &content[100_001..=3_000_000]),
            (Some("bytes=5000000-"), &content[5_000_000..]),
        ] {
            let mut request = http::Request::get(format!("{}/large", gateway.url()));
            if let Some(range) = range {
                request = request.header("range", range);
            }
            let request = request.body(Body::empty()).unwrap();
            let response = client.request(request).await.unwrap();
            let is_http2 = response.version() == http::Version::HTTP_2;
            assert_eq!(is_http2, use_http2);
            let body = response.into_body().collect().await.unwrap().to_bytes();
            assert!(
                body == expected,
                "{use_http2} {range:?}: {} bytes",
                body.len()
            );
        }
    }
}

#[tokio::test]
async fn validates_settings() {
    let site = site_dir();
    let root = site.path().join(".site");
    let rows = json!([
        [{}, "/root", "missing field"],
        [{"root": ""}, "/root", "the path of a folder"],
        [{"root": root, "index": ["index.html", "../x"]}, "/index/1", "such as `index.html`"],
        [{"root": root, "fallback": "/../secret.txt"}, "/fallback", "below `root`"],
        [{"root": root, "fallback": "/docs/"}, "/fallback", "such as `/index.html`"],
        [{"root": root, "cache_control": "a\nb"}, "/cache_control", "invalid header value"],
        [{"root": root, "try_files": ["$uri", "/index.html"]}, "/try_files/1", "set `fallback`"],
        [{"root": root, "try_files": ["=404"]}, "/try_files/0", "omit `=404`"],
        [{"root": root, "try_files": ["$uri $uri.html"]}, "/try_files/0", "one path"],
        [{"root": root, "try_files": ["/$host$uri"]}, "/try_files/0", "other variables"],
        [{"root": root, "try_files": ["/..$uri"]}, "/try_files/0", "below `root`"],
        [{"root": root, "try_files": ["/old$uri/"]}, "/try_files/0", "expected a file"],
        [{"root": root.join("none")}, null, "is not a folder"],
        [{"root": "none"}, null, "is relative to the gateway's"],
    ]);
    assert_diagnostics("files", rows).await;
}

#[tokio::test]
async fn warns_about_missing_fallback_file() {
    let site = site_dir();
    // Only a route without a service uses the fallback.
    let files = files_plugin(&site, json!({"fallback": "/none.html"}));
    let bundle = json!({"routes": [{"name": "all", "paths": ["/**"], "plugins": [files]}]});
    let gateway = gateway_with_routes(json!([]));
    let reply = gateway.admin("POST", "/api/v1/apply", Some(bundle)).await;
    assert!(reply.text().contains("is not a file"), "{}", reply.text());
}

#[tokio::test]
async fn listing_escapes_names_and_omits_hidden_or_outside_files() {
    let site = site_dir()
        .file(".site/bare/.key", "secret")
        .file(".site/bare/<b>\"a:b#.txt", "odd")
        .file(".site/bare/sub/a.txt", "a");
    symlink("../../secret.txt", site.path().join(".site/bare/outside")).unwrap();
    let gateway = serve_site(&site, json!({"listing": true}));
    let page = send(&gateway, "GET /bare/").await.text().to_string();
    let links = Vec::from_iter(page.lines().filter_map(|line| line.strip_prefix("<li>")));
    let expected = [
        r#"<a href="../">../</a>"#,
        r#"<a href="sub/">sub/</a>"#,
        r#"<a href="%3Cb%3E%22a%3Ab%23.txt">&lt;b&gt;&quot;a:b#.txt</a>"#,
        r#"<a href="x.txt">x.txt</a>"#,
    ];
    assert_eq!(links, expected);
}

#[tokio::test]
async fn lists_only_visible_folder_without_index_file() {
    let site = site_dir();
    symlink("..", site.path().join(".site/up")).unwrap();
    let gateway = serve_site(&site, json!({"listing": true}));
    let rows = json!([
        ["GET /bare", 308, {"location": "/bare/"}],
        ["GET /docs/", 200, {"body": "docs/index.html"}],
        ["GET /.git/", 404],
        ["GET /up/", 404],
        ["DELETE /bare/", 405],
    ]);
    assert_responses(&gateway, rows).await;
}

#[tokio::test]
async fn derives_validators_from_file_metadata() {
    let site = site_dir();
    let gateway = serve_site(&site, json!({}));
    let date = "Mon, 01 Jan 2024 00:00:00 GMT";

    // The tag consists of the seconds, the nanoseconds and the size, in hexadecimal.
    for (body, time, etag) in [
        ("old", 1_704_067_200.25, "\"65920080.0ee6b280-3\""),
        ("new", 1_704_067_200.5, "\"65920080.1dcd6500-3\""),
    ] {
        write_dated_file(&site, "app.js", body, time);
        let rows =
            json!([["GET /app.js", 200, {"body": body, "etag": etag, "last-modified": date}]]);
        assert_responses(&gateway, rows).await;
    }
}
