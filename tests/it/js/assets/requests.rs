//! Tests of requests for static assets: which get a file, a redirect or the handler, and with which
//! headers.

use super::*;
use dgate_tests::client::{Conn, send_raw};
use dgate_tests::gateway::call;
use dgate_tests::upstream::TestUpstream;

const NAVIGATE: &[(&str, &str)] = &[("sec-fetch-mode", "navigate")];

#[tokio::test]
async fn serves_file_with_media_type() {
    let gateway = serve(
        PATH_ECHO_WORKER,
        json!({}),
        &[
            "/robots.txt",
            "/a.js",
            "/a.cjs",
            "/a.yml",
            "/a.png",
            "/a.unknown",
        ],
    );
    let addr = gateway.addr();
    for (path, media_type) in [
        ("/robots.txt", Some("text/plain; charset=utf-8")),
        ("/a.js?v=1", Some("text/javascript; charset=utf-8")),
        ("/a.cjs", Some("text/javascript; charset=utf-8")),
        ("/a.yml", Some("application/yaml")),
        ("/a.png", Some("image/png")),
        ("/a.unknown", None),
    ] {
        assert_eq!(
            get(addr, path).await.header("content-type"),
            media_type,
            "{path}"
        );
    }
}

#[tokio::test]
async fn revalidates_file_by_etag() {
    let gateway = serve(PATH_ECHO_WORKER, json!({}), &["/a.js"]);
    let addr = gateway.addr();
    let file = get(addr, "/a.js").await;
    assert_eq!(
        file.header("cache-control"),
        Some("public, max-age=0, must-revalidate")
    );
    let etag = file.header("etag").unwrap();
    for (if_none_match, status) in [
        (etag, 304),
        (&format!("\"other\", W/{etag}"), 304),
        ("\"other\"", 200),
    ] {
        let reply = call(
            addr,
            "GET",
            "/a.js",
            &[("if-none-match", if_none_match)],
            None,
        )
        .await;
        assert_eq!(
            (reply.status, reply.header("etag")),
            (status, Some(etag)),
            "{if_none_match}"
        );
    }
}

#[tokio::test]
async fn allows_head_for_file_and_post_only_for_handler() {
    let gateway = serve(PATH_ECHO_WORKER, json!({}), &["/a.js"]);
    let addr = gateway.addr();
    let mut connection = Conn::open(addr).await;
    connection
        .send("HEAD /a.js HTTP/1.1\r\nHost: a\r\n\r\n")
        .await;
    let head = connection.read_response_to("HEAD").await;
    // The file contains its own path, `/a.js`.
    assert_eq!(head.header("content-length"), Some("5"));
    assert_eq!(call(addr, "POST", "/a.js", &[], None).await.status, 405);

    // A path without a file reaches the handler.
    assert_eq!(
        call(addr, "POST", "/api", &[], None).await.text(),
        "worker /api"
    );
}

// The outcomes in which a file of `serve_pages` is served: the status and the file's path.
const ABOUT_PAGE: &str = "200 /about.html";
const DOCS_PAGE: &str = "200 /docs/index.html";
const HOME_PAGE: &str = "200 /index.html";

fn serve_pages(html_handling: &str) -> TestGateway {
    let files = ["/index.html", "/about.html", "/docs/index.html"];
    serve("", json!({"html_handling": html_handling}), &files)
}

#[tokio::test]
async fn auto_trailing_slash_adds_slash_only_for_folders() {
    let expected = [
        ("/about", ABOUT_PAGE),
        ("/about/", "307 /about"),
        ("/about.html", "307 /about"),
        ("/docs", "307 /docs/"),
        ("/docs/", DOCS_PAGE),
        ("/docs/index.html", "307 /docs/"),
        ("/", HOME_PAGE),
        ("/index", "307 /"),
    ];
    assert_outcomes(serve_pages("auto-trailing-slash").addr(), &expected).await;
}

#[tokio::test]
async fn force_trailing_slash_adds_slash_for_every_page() {
    let expected = [
        ("/about", "307 /about/"),
        ("/about/", ABOUT_PAGE),
        ("/about.html", "307 /about/"),
        ("/docs", "307 /docs/"),
        ("/docs/", DOCS_PAGE),
        ("/docs/index.html", "307 /docs/"),
        ("/", HOME_PAGE),
        ("/index", "307 /"),
    ];
    assert_outcomes(serve_pages("force-trailing-slash").addr(), &expected).await;
}

#[tokio::test]
async fn drop_trailing_slash_removes_slash_for_every_page() {
    let expected = [
        ("/about", ABOUT_PAGE),
        ("/about/", "307 /about"),
        ("/about.html", "307 /about"),
        ("/docs", DOCS_PAGE),
        ("/docs/", "307 /docs"),
        ("/docs/index.html", "307 /docs"),
        ("/", HOME_PAGE),
        ("/index", "307 /"),
    ];
    assert_outcomes(serve_pages("drop-trailing-slash").addr(), &expected).await;
}

#[tokio::test]
async fn serves_only_exact_paths_without_html_handling() {
    let expected = [
        ("/about", "404"),
        ("/about/", "404"),
        ("/about.html", ABOUT_PAGE),
        ("/docs", "404"),
        ("/docs/", "404"),
        ("/docs/index.html", DOCS_PAGE),
        ("/", "404"),
        ("/index", "404"),
    ];
    assert_outcomes(serve_pages("none").addr(), &expected).await;
}

#[tokio::test]
async fn percent_encodes_and_normalizes_file_paths() {
    let files = [
        "/it’s here/index.html",
        "/[id].js",
        "/a?b#c.txt",
        "/other.test/index.html",
    ];
    let gateway = serve("", json!({}), &files);
    let expected = [
        (
            "/it%E2%80%99s%20here/index.html?a=1",
            "307 /it%E2%80%99s%20here/?a=1",
        ),
        ("/it%E2%80%99s%20here/", "200 /it’s here/index.html"),
        ("/[id].js", "307 /%5Bid%5D.js"),
        ("/%5Bid%5D.js", "200 /[id].js"),
        ("/a%3Fb%23c.txt", "200 /a?b#c.txt"),
        // As a `Location`, `//other.test/` would point to another host.
        ("//other.test", "307 /other.test/"),
        // Not valid UTF-8.
        ("/%ff", "404"),
    ];
    assert_outcomes(gateway.addr(), &expected).await;
}

#[tokio::test]
async fn serves_nearest_404_page() {
    let gateway = serve(
        "",
        json!({"not_found_handling": "404-page"}),
        &["/404.html", "/docs/404.html"],
    );
    let expected = [
        ("/a/b", "404 /404.html"),
        ("/docs/a/b", "404 /docs/404.html"),
    ];
    assert_outcomes(gateway.addr(), &expected).await;
}

#[tokio::test]
async fn serves_single_page_application_only_for_navigation() {
    let assets = json!({"not_found_handling": "single-page-application"});
    let gateway = serve(PATH_ECHO_WORKER, assets, &["/index.html"]);
    let page = call(gateway.addr(), "GET", "/orders/7", NAVIGATE, None).await;
    assert_eq!(page.text(), "/index.html");
    assert_eq!(page.header("vary"), Some("sec-fetch-mode"));

    // Without `Sec-Fetch-Mode: navigate`, the same path reaches the handler.
    assert_outcomes(gateway.addr(), &[("/orders/7", "200 worker /orders/7")]).await;
}

#[tokio::test]
async fn applies_run_worker_first_to_every_path_spelling() {
    let patterns = ["/api/*", "/@me/*", "!/api/docs/*"];
    let assets =
        json!({"not_found_handling": "single-page-application", "run_worker_first": patterns});
    let files = ["/index.html", "/api/a.txt", "/api/docs/b.txt", "/@me/c.txt"];
    let gateway = serve(PATH_ECHO_WORKER, assets, &files);
    let expected = [
        ("/api/a.txt", "200 worker /api/a.txt"),
        ("/api/docs/b.txt", "200 /api/docs/b.txt"),
        ("/orders", "200 /index.html"),
        // Other spellings are redirected or reach the Worker, but never get the file.
        ("/%61pi/a.txt", "307 /api/a.txt"),
        ("//api/a.txt", "307 /api/a.txt"),
        ("/%40me/c.txt", "200 worker /%40me/c.txt"),
    ];
    assert_outcomes(gateway.addr(), &expected).await;

    // These spellings must not bypass the Worker either. The file contains its own path.
    for path in [
        "/api/docs/../a.txt",
        "/api%2Fa.txt",
        "/api/docs/%2e%2e/a.txt",
    ] {
        assert_ne!(
            get(gateway.addr(), path).await.text(),
            "/api/a.txt",
            "{path}"
        );
    }
}

/// Starts a Worker that passes requests to `env.ASSETS`. For `/read` and `/relative`, it fetches a
/// URL of its own.
fn serve_through_binding() -> TestGateway {
    let source = r#"export default { async fetch(request, env) {
        const { pathname } = new URL(request.url);
        if (pathname === "/relative") return env.ASSETS.fetch("/a").catch((error) => new Response(error.name));
        if (pathname !== "/read") return env.ASSETS.fetch(request);
        const page = await env.ASSETS.fetch("https://assets.local/a.html");
        return new Response(`${page.redirected} ${await page.text()}`);
    } };"#;
    serve(
        source,
        json!({"binding": "ASSETS", "run_worker_first": true}),
        &["/a.html"],
    )
}

#[tokio::test]
async fn binding_follows_redirects_except_for_client_request() {
    let gateway = serve_through_binding();
    let expected = [
        ("/a", "200 /a.html"),
        // The client's request is passed on, so the client gets the redirect.
        ("/a.html", "307 /a"),
        ("/absent", "404"),
        // The Worker's own fetch of `/a.html` follows it: `redirected` is true.
        ("/read", "200 true /a.html"),
    ];
    assert_outcomes(gateway.addr(), &expected).await;
}

#[tokio::test]
async fn binding_rejects_relative_url() {
    let gateway = serve_through_binding();
    assert_outcomes(gateway.addr(), &[("/relative", "200 TypeError")]).await;
}

#[tokio::test]
async fn binding_revalidates_file_by_etag() {
    let gateway = serve_through_binding();
    let page = get(gateway.addr(), "/a").await;
    let if_none_match = [("if-none-match", page.header("etag").unwrap())];
    assert_eq!(
        call(gateway.addr(), "GET", "/a", &if_none_match, None)
            .await
            .status,
        304
    );
}

#[tokio::test]
async fn runs_plugins_around_cached_asset() {
    let assets = json!({"headers": "/*\n  Cache-Control: max-age=600"});
    let mut bundle = site("", with_files(assets, &["/a.txt"]));
    let guard = r#"
        export function requestModifier(ctx) {
            if (ctx.request.headers.has("x-banned")) return new Response("banned", { status: 403 });
        }
        export function responseModifier(ctx) { ctx.response.headers.set("x-seen", "yes"); }"#;
    let modules = bundle["modules"].as_array_mut().unwrap();
    modules.push(json!({"name": "guard", "source": guard}));
    bundle["consumers"] = json!([{"name": "ann", "credentials": [{"key": "the key of ann"}]}]);
    bundle["routes"][0]["modules"] = json!(["guard", "site"]);
    bundle["routes"][0]["plugins"] =
        json!(["cache", {"name": "key-auth", "config": {"key_names": ["x-key"]}}]);
    let gateway = TestGateway::start(bundle);
    let key = ("x-key", "the key of ann");

    // The key check and both hooks must also run once the file is in the cache.
    for _ in 0..2 {
        let file = call(gateway.addr(), "GET", "/a.txt", &[key], None).await;
        assert_eq!(
            (&*file.text(), file.header("x-seen")),
            ("/a.txt", Some("yes"))
        );
        assert_eq!(get(gateway.addr(), "/a.txt").await.status, 401);
        let banned = call(
            gateway.addr(),
            "GET",
            "/a.txt",
            &[key, ("x-banned", "1")],
            None,
        )
        .await;
        assert_eq!(banned.status, 403);
    }
}

#[tokio::test]
async fn reaches_assets_through_service_binding() {
    let mut bundle = site("", with_files(json!({}), &["/a.txt"]));
    let source =
        r#"export default { fetch: (_, env) => env.SITE.fetch("https://site.test/a.txt") };"#;
    let front = json!({"name": "front", "source": source, "env": {"SITE": {"module": "site"}}});
    bundle["modules"].as_array_mut().unwrap().push(front);
    bundle["routes"][0]["modules"] = json!(["front"]);
    let gateway = TestGateway::start(bundle);
    assert_outcomes(gateway.addr(), &[("/", "200 /a.txt")]).await;
}

#[tokio::test]
async fn falls_back_to_service_without_handler() {
    let upstream = TestUpstream::echo();
    let mut bundle = site("", with_files(json!({}), &["/a.txt"]));
    bundle["services"] = json!([{"name": "api", "urls": [upstream.url()]}]);
    bundle["routes"][0]["service"] = "api".into();
    let gateway = TestGateway::start(bundle);
    assert_outcomes(gateway.addr(), &[("/a.txt", "200 /a.txt")]).await;
    let proxied = send_raw(gateway.addr(), "GET /orders HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert_eq!(proxied.json()["path"], "/orders");
}

#[tokio::test]
async fn serves_range_of_file() {
    let pass_through_source =
        "export default { fetch: (request, env) => env.ASSETS.fetch(request) };";
    for is_worker_first in [false, true] {
        let assets = json!({
            "binding": "ASSETS",
            "run_worker_first": is_worker_first,
            "not_found_handling": "404-page",
            "headers": "/*\n  Cache-Control: max-age=600",
        });
        let files = [("/film.mp4", "0123456789"), ("/404.html", "missing")];
        let gateway = TestGateway::start(site(pass_through_source, with_texts(assets, &files)));
        let addr = gateway.addr();
        let whole = get(addr, "/film.mp4").await;
        assert_eq!(whole.header("accept-ranges"), Some("bytes"));
        let etag = whole.header("etag").unwrap();
        for (range, if_range, status, content_range, body) in [
            ("bytes=0-1", etag, 206, Some("bytes 0-1/10"), "01"),
            ("bytes=7-", etag, 206, Some("bytes 7-9/10"), "789"),
            ("bytes=-2", etag, 206, Some("bytes 8-9/10"), "89"),
            ("bytes=10-", etag, 416, Some("bytes */10"), ""),
            // An outdated `If-Range` or several ranges get the whole file.
            ("bytes=0-1", "\"other\"", 200, None, "0123456789"),
            ("bytes=0-1,4-5", etag, 200, None, "0123456789"),
        ] {
            let headers = [("range", range), ("if-range", if_range)];
            let reply = call(addr, "GET", "/film.mp4", &headers, None).await;
            assert_eq!(reply.status, status, "{range}");
            assert_eq!(reply.header("content-range"), content_range, "{range}");
            assert_eq!(reply.text(), body, "{range}");

            // The header rule must not make an unsatisfiable range cacheable.
            let has_cache_control = reply.header("cache-control").is_some();
            let is_satisfiable = status != 416;
            assert_eq!(has_cache_control, is_satisfiable, "{range}");
        }

        // The range does not apply to the 404 page.
        let missing = call(addr, "GET", "/other", &[("range", "bytes=0-1")], None).await;
        assert_eq!((missing.status, &*missing.text()), (404, "missing"));
    }
}

#[tokio::test]
async fn ignores_range_when_response_modifier_reads_file() {
    let source = r#"
        export async function responseModifier(ctx) {
            return new Response(await ctx.response.text() + "!", ctx.response);
        }"#;
    let gateway = serve(source, json!({}), &["/a.txt"]);
    let reply = call(
        gateway.addr(),
        "GET",
        "/a.txt",
        &[("range", "bytes=0-1")],
        None,
    )
    .await;
    assert_eq!((reply.status, &*reply.text()), (200, "/a.txt!"));
}
