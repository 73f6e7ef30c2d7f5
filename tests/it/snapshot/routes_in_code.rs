//! Tests of routes that a Rust application defines in code: `RouteMatch`, `UpstreamPathLayer`, and
//! placeholders in manually built stacks.

use dgate::layer::UpstreamPathLayer;
use dgate::placeholder::{Escape, Template};
use dgate::resource::TrailingSlash;
use dgate::{
    Body, BoxError, DGate, Exchange, Flow, HookLayer, Pipeline, Plugin, Request, Response,
    RouteMatch, Setup, Upstream, plugin,
};
use dgate_tests::client::send_to_url;
use dgate_tests::gateway::{TestGateway, loaded};
use dgate_tests::upstream::TestUpstream;
use http::Method;
use serde_json::json;
use tower::ServiceExt;

fn text_handler(text: &'static str) -> Pipeline {
    Pipeline::handler(move |_: Exchange| async move { text })
}

/// A stack that forwards to `upstream` with this path template.
fn rewriting_stack(path: &str, upstream: &TestUpstream) -> Pipeline {
    let upstream = Upstream::builder().endpoint(upstream.url()).build();
    Pipeline::new(upstream.unwrap()).layer(UpstreamPathLayer::new(path).unwrap())
}

#[tokio::test]
async fn matches_conditions_as_in_configuration() {
    let all = || RouteMatch::path("/**");
    let with_slash_mode = |path: &str, mode| RouteMatch::path(path).trailing_slash(mode);
    let mut builder = DGate::builder();
    for (matching, name) in [
        (all().host("a.test").host("b.test"), "named"),
        (all().host("*.test"), "wild"),
        (RouteMatch::path("/first").priority(1), "first"),
        (
            RouteMatch::path("/m")
                .method(Method::GET)
                .method(Method::PUT),
            "methods",
        ),
        (RouteMatch::path("~\\.css$"), "regex"),
        (with_slash_mode("/app/**", TrailingSlash::Redirect), "app"),
        (with_slash_mode("/doc", TrailingSlash::Ignore), "doc"),
    ] {
        builder = builder.route_matching(matching, text_handler(name));
    }
    let gateway = TestGateway::serving(builder);

    // Each request, and the route's name, the location of a redirect, or the error status.
    for (request, expected) in [
        ("A.test:80/x", "named"),
        ("b.test/a.css", "named"),
        ("c.test/x", "wild"),
        ("a.test/first", "first"),
        ("other/x", "404"),
        ("other/a.css", "regex"),
        ("PUT other/m", "methods"),
        // The `GET` route responds with 200, and without a body.
        ("HEAD other/m", ""),
        ("POST other/m", "405"),
        ("other/app?x=1", "/app/?x=1"),
        ("other/app/", "app"),
        ("other/doc/", "doc"),
    ] {
        let response = send_to_url(gateway.addr(), request, "").await;
        let actual = match response.status {
            200 => response.text(),
            308 => response.header("location").unwrap().to_owned(),
            status => status.to_string(),
        };
        assert_eq!(actual, expected, "{request}");
    }
}

#[tokio::test]
async fn fails_build_for_invalid_route() {
    let on_host = |host: &str| RouteMatch::path("/**").host(host);
    for (matching, message) in [
        (on_host("b.test:80"), "write only the host"),
        (RouteMatch::path("~^/("), "unclosed group"),
        // This conflicts with the route for `a.test` that is added first.
        (on_host("A.test"), "has a route with this path already"),
    ] {
        let builder = DGate::builder().route_matching(on_host("a.test"), text_handler("a"));
        let built = builder
            .route_matching(matching, text_handler("b"))
            .build()
            .await;
        let error = built.err().unwrap().to_string();
        assert!(error.contains(message), "{error}");
    }
}

#[tokio::test]
async fn upstream_path_layer_expands_route_parameters() {
    let upstream = TestUpstream::echo();
    let gateway = TestGateway::serving(
        DGate::builder()
            .route("/users/{id}", rewriting_stack("/v2/users/{id}", &upstream))
            .route(
                "~^/api(?<rest>/.*)?$",
                rewriting_stack("/v1{rest}", &upstream),
            ),
    );
    for (target, expected) in [
        ("/users/a%2Fb%41?x=1", "/v2/users/a%2Fb%41?x=1"),
        ("/api", "/v1"),
        ("/api/a%20b/c", "/v1/a%20b/c"),
    ] {
        assert_eq!(
            send_to_url(gateway.addr(), target, "").await.json()["path"],
            expected
        );
    }
}

#[tokio::test]
async fn upstream_path_layer_rejects_parameter_that_leaves_its_path() {
    let upstream = TestUpstream::echo();
    let stack = rewriting_stack("/v2/users/{id}", &upstream);
    let gateway = TestGateway::serving(DGate::builder().route("/users/{id}", stack));
    assert_eq!(
        send_to_url(gateway.addr(), "/users/..%2Fx", "")
            .await
            .status,
        400
    );
}

#[tokio::test]
async fn upstream_path_layer_runs_without_gateway() {
    let upstream = TestUpstream::echo();
    let stack = rewriting_stack("/{request.header.x-tenant}{request.path}", &upstream);
    let request = http::Request::get("http://a.test/a%20b?x=1").header("x-tenant", "t/1");
    stack
        .oneshot(request.body(Body::empty()).unwrap())
        .await
        .unwrap();
    assert_eq!(upstream.requests()[0].path(), "/t%2F1/a%20b?x=1");
}

#[test]
fn upstream_path_layer_suggests_name_for_unknown_placeholder() {
    let error = UpstreamPathLayer::new("/{request.pth}").unwrap_err();
    assert!(error.to_string().contains("`{request.path}`"), "{error}");
}

#[derive(serde::Deserialize, schemars::JsonSchema)]
struct StampConfig {
    text: String,
}

/// Responds with its expanded template in `x-stamp`. It removes all request headers first, to show
/// that the template uses the values that `Template::keep` has captured.
struct Stamp(Template);

#[plugin]
impl Plugin for Stamp {
    const NAME: &'static str = "stamp";
    type Config = StampConfig;
    fn new(config: StampConfig, setup: &Setup) -> Result<Self, BoxError> {
        let placeholders_enabled = true;
        let template =
            setup.template(placeholders_enabled, "/text", &config.text, Escape::Header)?;
        Ok(Self(template.ok_or("the text has no placeholder")?))
    }
    async fn request_modifier(&self, ctx: &Exchange, mut req: Request) -> Flow<Request> {
        self.0.keep(ctx, &req);
        req.headers_mut().clear();
        Ok(req)
    }
    async fn request_handler(&self, ctx: &Exchange, _: Request) -> Flow<Response> {
        let mut response = Response::new(Body::empty());
        let value = self.0.header_value(ctx).unwrap();
        response.headers_mut().insert("x-stamp", value);
        Ok(response)
    }
}

const STAMP_TEXT: &str =
    "{request.host} {request.uri} {request.header.x-team} <{params.id}> <{client.ip}>";

/// A stack that responds with [`STAMP_TEXT`], expanded, in `x-stamp`.
fn stamping_stack() -> Pipeline {
    let config = StampConfig {
        text: STAMP_TEXT.into(),
    };
    let plugin = Stamp::new(config, &Setup::default());
    text_handler("unused").layer(HookLayer::plugin(plugin.unwrap()))
}

#[tokio::test]
async fn expands_placeholders_without_gateway() {
    let request = http::Request::get("http://a.test/u/7?x=1").header("x-team", "red");
    let response = stamping_stack()
        .oneshot(request.body(Body::empty()).unwrap())
        .await;

    // Without a gateway, there are no route parameters and no client IP address.
    assert_eq!(
        response.unwrap().headers()["x-stamp"],
        "a.test /u/7?x=1 red <> <>"
    );
}

#[tokio::test]
async fn expands_placeholders_in_gateway() {
    // `X-Team` is still expanded, because the gateway captures it before any plugin runs.
    let remove =
        json!({"name": "request-transform", "config": {"remove": {"headers": ["X-Team"]}}});
    let route = json!({"name": "r", "paths": ["/u/{id}"], "plugins": [remove, {"name": "stamp", "config": {"text": STAMP_TEXT}}]});
    let bundle = json!({"namespaces": [{"name": "default"}], "routes": [route]});

    // The same route, defined in code and in a configuration.
    for builder in [
        DGate::builder().route("/u/{id}", stamping_stack()),
        DGate::builder()
            .plugin::<Stamp>()
            .loaded(loaded(bundle, json!({}))),
    ] {
        let gateway = TestGateway::serving(builder);
        let response = send_to_url(gateway.addr(), "a.test/u/7?x=1", "X-Team: red\r\n").await;
        assert_eq!(
            response.header("x-stamp"),
            Some("a.test /u/7?x=1 red <7> <127.0.0.1>")
        );
    }
}
