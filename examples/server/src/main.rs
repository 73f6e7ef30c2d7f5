//! A complete gateway with an echo upstream and a custom plugin. This crate's `dgate.yaml` defines
//! the namespaces, domains, services and routes.
//!
//! ```text
//! cargo run -p example-server                         # add the URL of an upstream to use it
//! curl -i http://127.0.0.1:8080/users/7               # a proxied response
//! curl -i http://127.0.0.1:8080/hello/Ann             # the plugin responds
//! curl -i http://127.0.0.1:8080/orders/7              # a plugin, a rate limit, a module, a breaker and retries
//! curl -i http://127.0.0.1:8080/visits                # a module stores a document, which survives a restart
//! curl -i http://127.0.0.1:8080/down                  # an unavailable upstream: 502
//! curl -i -H 'Host: shop.test' http://127.0.0.1:8080/items/7     # another namespace, selected by the host
//! curl http://127.0.0.1:9080/api/v1/route             # the Admin API; also /metrics, /readyz
//! ```

use axum::extract::Request as AxumRequest;
use axum::http::StatusCode;
use dgate::js::JsModule;
use dgate::layer::{BreakerConfig, CircuitBreakerLayer, RetryConfig, RetryLayer, TimeoutLayer};
use dgate::plugin::Position;
use dgate::{
    Admin, BoxError, DGate, Exchange, Flow, Pipeline, Plugin, Request, Response, Setup, Upstream,
    plugin,
};
use dgate_plugin_rate_limit::{RateLimitConfig, RateLimitLayer};
use dgate_plugin_request_id::{RequestId, RequestIdConfig};
use std::time::Duration;
use tokio::net::TcpListener;

const LISTEN: &str = "127.0.0.1:8080";
const ADMIN: &str = "127.0.0.1:9080";
const CONFIG: &str = include_str!("../dgate.yaml");
const FALLBACK: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fallback.ts");
const VISITS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/visits.ts");
const DATA: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/data");

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    // The access log uses the tracing target `dgate::access`.
    tracing_subscriber::fmt().init();
    let upstream = match std::env::args().nth(1) {
        Some(url) => url,
        None => echo().await?,
    };
    println!("try: curl -i http://{LISTEN}/users/7   and: curl http://{ADMIN}/api/v1/route");
    DGate::builder()
        .config_yaml(CONFIG, &[("UPSTREAM", &upstream), ("DATA", DATA)])
        .plugin::<Greeting>() // `request-id` is already registered
        .layer(tower_http::compression::CompressionLayer::new()) // any tower-http layer
        .route("/orders/**", orders(&upstream).await?) // a route with its own stack
        .route("/visits", visits().await?)
        .proxy("/raw/**", &*upstream)
        .admin(Admin::on(ADMIN))
        .serve(LISTEN)
        .await?;
    Ok(())
}

/// A custom stack, outermost layer first.
async fn orders(upstream: &str) -> Result<Pipeline, BoxError> {
    let upstream = Upstream::builder().endpoint(upstream).build()?;
    let breaker = BreakerConfig::default().min_requests(5);
    Ok(Pipeline::builder()
        // A native plugin.
        .layer(plugin::new::<RequestId>(RequestIdConfig::default())?)
        // Rejects excess requests before any JavaScript runs.
        .layer(plugin::new::<RateLimitLayer>(RateLimitConfig::per_second(
            10,
        ))?)
        // A TypeScript module, which responds if the layers below fail.
        .layer(JsModule::load(FALLBACK).await?)
        // Outside the retries, so that it counts requests instead of attempts.
        .layer(CircuitBreakerLayer::new(breaker))
        .layer(TimeoutLayer::deadline(Duration::from_secs(3)))
        .layer(RetryLayer::new(RetryConfig::default()))
        .service(upstream))
}

/// A module layer, which uses the gateway's collection `visits`.
async fn visits() -> Result<Pipeline, BoxError> {
    let not_found = Pipeline::handler(async |_: Exchange| StatusCode::NOT_FOUND);
    Ok(not_found.layer(JsModule::load(VISITS).await?))
}

/// Configuration of `greeting`.
#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
struct Greeting {
    /// The greeting that precedes the name.
    words: String,
}

#[plugin]
impl Plugin for Greeting {
    const NAME: &'static str = "greeting";
    const POSITION: Position = Position::Last;
    type Config = Self;
    fn new(config: Self, _: &Setup) -> Result<Self, BoxError> {
        Ok(config)
    }
    async fn request_handler(&self, ctx: &Exchange, _: Request) -> Flow<Response> {
        let name = ctx.param("name").unwrap_or("stranger");
        Ok(Response::new(format!("{}, {name}!\n", self.words).into()))
    }
}

/// Starts an echo upstream and returns its URL.
async fn echo() -> std::io::Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}", listener.local_addr()?);
    let app = axum::Router::new().fallback(async |req: AxumRequest| {
        format!("{} {}\n{:#?}\n", req.method(), req.uri(), req.headers())
    });
    tokio::spawn(async move { axum::serve(listener, app).await });
    Ok(url)
}
