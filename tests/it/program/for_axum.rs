//! Plugins and upstreams in an axum router, without a gateway.

use super::request;
use axum::Router;
use axum::extract::ConnectInfo;
use axum::routing::get;
use dgate::{
    BoxError, Error, ErrorKind, Exchange, Flow, Guard, Interrupt, Pipeline, Plugin, Request, Setup,
    Upstream, for_axum, plugin,
};
use dgate_plugin_cache::Cache;
use dgate_plugin_error_pages::ErrorPagesLayer;
use dgate_plugin_files::Files;
use dgate_plugin_forward_auth::ForwardAuth;
use dgate_tests::client::Conn;
use dgate_tests::upstream::{RawUpstream, TestUpstream};
use http::{StatusCode, Uri};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use tower::ServiceExt;

/// An authentication plugin that admits the query `?ann`, and serves `/login` itself. No query gets
/// 401, and any other query 403. The configuration can name a service that the plugin depends on.
struct CustomAuth;

#[plugin]
impl Plugin for CustomAuth {
    const NAME: &'static str = "custom-auth";
    type Config = Option<String>;

    fn new(service: Option<String>, setup: &Setup) -> Result<Self, BoxError> {
        if let Some(name) = service {
            setup.service("", &name);
        }
        setup.serve_path(
            "",
            "/login",
            Pipeline::handler(async |_: Exchange| "login page"),
        )?;
        Ok(Self)
    }

    fn guard(&self, _: &Exchange, req: &mut Request) -> Flow<Guard> {
        let name = req.uri().query().ok_or(StatusCode::UNAUTHORIZED);
        if name.map_err(Interrupt::reply)? != "ann" {
            return Err(Error::new(ErrorKind::Forbidden).into());
        }
        req.headers_mut()
            .insert("x-consumer-username", "ann".parse()?);
        Ok(Guard::Passed)
    }
}

/// A plugin with this configuration, as a layer for an axum router.
fn adapted<P: Plugin>(config: Value) -> for_axum::AdapterLayer {
    for_axum::layer(plugin::new::<P>(serde_json::from_value(config).unwrap()).unwrap())
}

fn proxy_to(upstream: &TestUpstream) -> for_axum::Adapter {
    for_axum::service(
        Upstream::builder()
            .endpoint(upstream.url())
            .build()
            .unwrap(),
    )
}

/// A request from 192.0.2.1 that claims another address and a consumer.
async fn forged_get(app: &Router, path: &str) -> http::Response<String> {
    let mut req = request("GET", path, "");
    req.extensions_mut()
        .insert(ConnectInfo(SocketAddr::from(([192, 0, 2, 1], 4000))));
    for (name, value) in [
        ("host", "a.test"),
        ("x-forwarded-for", "10.0.0.1"),
        ("x-consumer-username", "root"),
    ] {
        req.headers_mut().insert(name, value.parse().unwrap());
    }
    let Ok(response) = app.clone().oneshot(req).await;
    let (head, body) = response.into_parts();
    let body = axum::body::to_bytes(body, usize::MAX).await.unwrap();
    http::Response::from_parts(head, String::from_utf8(body.to_vec()).unwrap())
}

/// The route `/hello` and a fallback to `upstream`, both behind [`CustomAuth`].
fn guarded_router(upstream: &TestUpstream) -> Router {
    Router::new()
        .route("/hello", get(async || "hello"))
        .fallback_service(proxy_to(upstream))
        .layer(adapted::<CustomAuth>(Value::Null))
}

#[tokio::test]
async fn plugin_serves_its_own_path() {
    let upstream = TestUpstream::echo();
    let app = guarded_router(&upstream);
    assert_eq!(forged_get(&app, "/login").await.body(), "login page");
}

#[tokio::test]
async fn plugin_guards_whole_router() {
    let upstream = TestUpstream::echo();
    let app = guarded_router(&upstream);
    for path in ["/hello", "/other"] {
        assert_eq!(forged_get(&app, path).await.status(), 401);
        assert_eq!(forged_get(&app, &format!("{path}?bob")).await.status(), 403);
        assert_eq!(forged_get(&app, &format!("{path}?ann")).await.status(), 200);
    }
    // Only `/other?ann` has reached the upstream.
    assert_eq!(upstream.requests().len(), 1);
}

#[tokio::test]
async fn upstream_gets_verified_identity_instead_of_claimed_one() {
    let upstream = TestUpstream::echo();
    forged_get(&guarded_router(&upstream), "/other?ann").await;
    let received = upstream.requests();
    assert_eq!(received[0].header("x-consumer-username"), Some("ann"));
    assert_eq!(received[0].header("x-forwarded-for"), Some("192.0.2.1"));
}

#[tokio::test]
async fn trusted_proxy_sets_client_but_not_consumer() {
    let upstream = TestUpstream::echo();
    let proxy = proxy_to(&upstream).trusted_proxies(["192.0.2.0/24".parse().unwrap()]);
    forged_get(&Router::new().fallback_service(proxy), "/").await;
    let received = upstream.requests();
    assert_eq!(received[0].header("x-real-ip"), Some("10.0.0.1"));
    assert_eq!(received[0].header("x-consumer-username"), None);
}

#[tokio::test]
async fn error_pages_replace_404_of_router() {
    let pages = json!({"placeholders": true, "upstream": true, "pages": {"404": {"body": "no {request.method} for {client.ip}"}}});
    let app = Router::new().layer(adapted::<ErrorPagesLayer>(pages));
    assert_eq!(forged_get(&app, "/").await.body(), "no GET for 192.0.2.1");
}

#[tokio::test]
async fn cache_responds_instead_of_handler() {
    static CALLS: AtomicU32 = AtomicU32::new(0);
    let count = get(async || {
        let calls = CALLS.fetch_add(1, Relaxed);
        ([("cache-control", "max-age=600")], calls.to_string())
    });
    let app = Router::new()
        .route("/", count)
        .layer(adapted::<Cache>(json!({})));
    assert_eq!(forged_get(&app, "/").await.body(), "0");
    assert_eq!(forged_get(&app, "/").await.body(), "0");
}

#[tokio::test]
async fn websocket_passes_both_adapters() {
    const UPGRADE: &str = "Connection: upgrade\r\nUpgrade: websocket\r\n\r\n";
    let upstream = RawUpstream::start(|mut peer| async move {
        peer.read_head().await?;
        peer.write(format!("HTTP/1.1 101 Switching Protocols\r\n{UPGRADE}"))
            .await?;
        let frame = peer.read_exact(6).await?;
        peer.write(frame).await
    });
    let proxy = Upstream::builder()
        .endpoint(upstream.url())
        .build()
        .unwrap();
    let app = Router::new()
        .fallback_service(for_axum::service(proxy))
        .layer(adapted::<CustomAuth>(Value::Null))
        .layer(dgate::layer::trace());
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async { axum::serve(listener, app).await });

    let mut client = Conn::open(address).await;
    client
        .send(format!("GET /?ann HTTP/1.1\r\nHost: a.test\r\n{UPGRADE}"))
        .await;
    assert_eq!(client.read_head().await.status, 101);
    // A masked text frame without a payload, which the upstream echoes.
    let empty_frame = b"\x81\x80\0\0\0\0";
    client.send(empty_frame).await;
    assert_eq!(client.read_exact(6).await, empty_frame);
}

#[test]
fn rejects_plugin_layer_that_needs_service() {
    let error = plugin::new::<CustomAuth>(Some("users".into())).unwrap_err();
    assert!(error.to_string().contains("needs the service `users`"));
}

#[test]
fn rejects_plugin_layer_that_needs_consumer() {
    struct ForGuests;

    #[plugin]
    impl Plugin for ForGuests {
        const NAME: &'static str = "for-guests";
        type Config = String;

        fn new(consumer: String, setup: &Setup) -> Result<Self, BoxError> {
            setup.require_consumer("", &consumer);
            Ok(Self)
        }

        fn guard(&self, _: &Exchange, _: &mut Request) -> Flow<Guard> {
            Ok(Guard::Passed)
        }
    }

    let error = plugin::new::<ForGuests>("guest".into()).unwrap_err();
    assert!(error.to_string().contains("needs the consumer `guest`"));
}

#[tokio::test]
async fn cache_separates_nested_routers() {
    // Four nested routers share one cache, and each sees the path `/x` without its prefix.
    let cache = plugin::new::<Cache>(serde_json::from_value(json!({})).unwrap()).unwrap();
    let mut app = Router::new();
    for name in ["a", "b"] {
        let page = get(move |uri: Uri| async move {
            ([("cache-control", "max-age=600")], format!("{name} {uri}"))
        });
        let pages: Router = Router::new().route("/x", page);
        let service = for_axum::service(Pipeline::new(pages.clone()).layer(cache.clone()));
        app = app
            .nest(
                &format!("/router/{name}"),
                pages.layer(for_axum::layer(cache.clone())),
            )
            .nest_service(&format!("/service/{name}"), service);
    }
    for kind in ["router", "service"] {
        assert_eq!(
            forged_get(&app, &format!("/{kind}/a/x")).await.body(),
            "a /x"
        );
        assert_eq!(
            forged_get(&app, &format!("/{kind}/b/x")).await.body(),
            "b /x"
        );
    }
}

#[tokio::test]
async fn nest_prefix_is_stripped_for_upstream_but_not_for_auth() {
    for (full_path, forwarded_path) in [("/t/7/admin/x?ann", "/x?ann"), ("/t/7/admin?ann", "/?ann")]
    {
        let auth_server = TestUpstream::echo();
        let upstream = TestUpstream::echo();
        let admin = Router::new()
            .fallback_service(proxy_to(&upstream))
            .layer(adapted::<ForwardAuth>(
                json!({"address": auth_server.url()}),
            ))
            .layer(adapted::<CustomAuth>(Value::Null));
        let app = Router::new().nest("/t/{team}", Router::new().nest_service("/admin", admin));
        assert_eq!(forged_get(&app, full_path).await.status(), 200);
        assert_eq!(
            auth_server.requests()[0].header("x-forwarded-uri"),
            Some(full_path)
        );
        let received = upstream.requests();
        assert_eq!(received[0].uri.to_string(), forwarded_path);
        assert_eq!(received[0].header("x-forwarded-prefix"), Some("/t/7/admin"));
    }
}

#[tokio::test]
async fn nested_files_plugin_strips_prefix_but_keeps_it_in_redirect() {
    let root = tempfile::tempdir().unwrap();
    std::fs::create_dir(root.path().join("sub")).unwrap();
    std::fs::write(root.path().join("sub/index.html"), "index").unwrap();
    let files: Router = Router::new().layer(adapted::<Files>(json!({"root": root.path()})));
    let app = Router::new().nest_service("/docs", files);
    assert_eq!(forged_get(&app, "/docs/sub/").await.body(), "index");
    let Ok(response) = app.oneshot(request("GET", "/docs/sub", "")).await;
    assert_eq!(response.headers()["location"], "/docs/sub/");
}

#[tokio::test]
async fn discards_forged_headers_behind_trace_layer() {
    let upstream = TestUpstream::echo();
    let app = Router::new()
        .fallback_service(proxy_to(&upstream))
        .layer(dgate::layer::trace());
    forged_get(&app, "/").await;
    let received = upstream.requests();
    assert_eq!(received[0].header("x-forwarded-for"), Some("192.0.2.1"));
    assert_eq!(received[0].header("x-consumer-username"), None);
}

#[tokio::test]
async fn rejects_ambiguous_host_or_connect_method() {
    let upstream = TestUpstream::echo();
    for (method, target, host_headers, status) in [
        ("GET", "/", vec!["a.test", "b.test"], 400_u16),
        ("GET", "/", vec!["a test"], 400),
        ("GET", "http://b.test/", vec!["a.test"], 400),
        ("CONNECT", "/", vec!["a.test"], 501),
    ] {
        let mut req = http::Request::builder().method(method).uri(target);
        for host in &host_headers {
            req = req.header("host", *host);
        }
        let req = req.body(dgate::Body::empty()).unwrap();
        let Ok(response) = proxy_to(&upstream).oneshot(req).await;
        assert_eq!(
            response.status(),
            status,
            "{method} {target} {host_headers:?}"
        );
    }
    assert!(upstream.requests().is_empty());
}
