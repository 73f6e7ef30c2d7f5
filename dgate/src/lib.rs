//! DGate is an API gateway and reverse proxy that you can use as a library. Its middleware is
//! [tower](https://docs.rs/tower) middleware, so TypeScript modules, native plugins and layers from
//! other crates compose in one stack.
//!
//! # Example
//!
//! ```no_run
//! use dgate::{BoxError, DGate, js::JsModule, layer::TimeoutLayer, plugin};
//! use dgate_plugin_request_id::{RequestId, RequestIdConfig};
//! use std::time::Duration;
//!
//! #[tokio::main]
//! async fn main() -> Result<(), BoxError> {
//!     DGate::builder()
//!         .layer(TimeoutLayer::deadline(Duration::from_secs(10)))       // any tower layer
//!         .layer(JsModule::load("auth.ts").await?)                      // a TypeScript module
//!         .layer(plugin::new::<RequestId>(RequestIdConfig::default())?) // a native plugin
//!         .proxy("/**", "http://127.0.0.1:9000")
//!         .serve("0.0.0.0:8080")
//!         .await?;
//!     Ok(())
//! }
//! ```
//!
//! Layers run in the order in which you write them, so **put authentication before anything that
//! can respond**, such as a cache. Each built-in plugin is a crate named `dgate-plugin-*`.
//!
//! # What to use
//!
//! | To | Use |
//! | --- | --- |
//! | serve until SIGTERM | [`Builder::serve`] |
//! | get the bound addresses, change routes or shut down from your code | [`Builder::start`], [`control`] |
//! | mount the gateway in axum, or test it without a socket | [`Builder::build`] |
//! | mount the gateway behind your own TLS | [`exchange::ClientTls`] |
//! | ship your own `dgate` command | [`Builder::cli`] |
//! | load routes from YAML | [`Builder::config_file`], [`Builder::config_yaml`] |
//! | add a layer to all requests | [`Builder::layer`] |
//! | give one route its own stack or an axum handler | [`Builder::route`], [`Pipeline::builder`] |
//! | change or reject a request | [`hook::RequestModifierLayer`] |
//! | change a response | [`hook::ResponseModifierLayer`] |
//! | replace an error response | [`hook::ErrorHandlerLayer`] |
//! | run code after the response has ended | [`hook::RequestCompleteLayer`] |
//! | run code around the inner service | `axum::middleware::from_fn` in [`layer::axum`] |
//! | use a plugin as a layer | [`plugin::new`] |
//! | run TypeScript or JavaScript | [`js::JsModule`] |
//! | add retries, health checks and circuit breakers | [`upstream::UpstreamBuilder`] |
//! | discover backends | [`UpstreamBuilder::discover`](upstream::UpstreamBuilder::discover) |
//! | balance with your own policy | [`UpstreamBuilder::balance_with`](upstream::UpstreamBuilder::balance_with) |
//! | sign each upstream attempt | [`UpstreamBuilder::layer`](upstream::UpstreamBuilder::layer) |
//! | send a request to a URL that you compute | [`hook::FetchUpstreamLayer`] |
//! | learn when a backend fails or recovers | [`Upstream::health_events`] |
//! | use a plugin or an upstream in an axum router | [`for_axum`] |
//! | read the client, route or consumer | [`Exchange`], [`cookie`], [`query`] |
//! | write an authentication plugin | [`authenticate`], [`consumer`] |
//! | keep state between requests | [`expiring`], [`Setup::shared`], [`Setup::records`] |
//!
//! # Cargo features
//!
//! The router, proxy, layers, hooks and configuration files are always included. For a smaller
//! build, set `default-features = false` and select from these:
//!
//! | Feature | Adds | Also enables |
//! | --- | --- | --- |
//! | `tls` | TLS listeners and HTTPS upstreams | |
//! | `js` | JavaScript and TypeScript modules | |
//! | `plugins` | all built-in plugins, for use by name in a configuration | |
//! | `http3` | HTTP/3 listeners | `tls` |
//! | `redis` | limits shared through Redis or Valkey | `tls` |
//! | `seal` | encryption at rest, encrypted backups and password hashing | |
//! | `sled` | durable storage on disk | `seal` |
//! | `admin` | the Admin API and the Prometheus endpoint | `seal` |
//! | `cli` | `run()` and `cli()`; logging, reloads, backups and automatic certificates | `admin`, `tls` |
//! | `telemetry` | OTLP export of traces, metrics and logs | `cli` |
//! | `cluster` | replication between gateways | `admin`, `sled`, `tls` |
//! | `server` (default) | everything in the `dgate` binary; about twice as many crates as `tls` alone | all of the above |
//!
//! A crate that only provides a plugin can depend on [`dgate_core`], which this crate re-exports.
//! It includes the building blocks for specialized plugins, such as [`quota`],
//! [`concurrency_limiter`], [`transform`] and [`content`].
//!
//! # Routes and upstreams
//!
//! A [`Pipeline`] is a route's stack of layers. It usually ends in an [`Upstream`], which balances
//! requests over its endpoints. A [hook] is an async function that changes or rejects a request.
//!
//! ```no_run
//! use dgate::hook::RequestModifierLayer;
//! use dgate::layer::RetryConfig;
//! use dgate::upstream::{ActiveConfig, HealthConfig};
//! use dgate::{BoxError, DGate, Exchange, Flow, Interrupt, Pipeline, Request, Upstream};
//! use std::time::Duration;
//!
//! async fn require_tenant(_: Exchange, req: Request) -> Flow<Request> {
//!     if !req.headers().contains_key("x-tenant") {
//!         return Err(Interrupt::reply(http::StatusCode::UNAUTHORIZED));
//!     }
//!     Ok(req)
//! }
//!
//! #[tokio::main]
//! async fn main() -> Result<(), BoxError> {
//!     let check = ActiveConfig::new("/healthz").interval(Duration::from_secs(2));
//!     let upstream = Upstream::builder()
//!         .endpoint("http://10.0.0.1:8080")
//!         .endpoint("http://10.0.0.2:8080")
//!         .retry(RetryConfig::default().attempts(3))
//!         .health_check(HealthConfig::default().active(check))
//!         .build()?;
//!     let orders = Pipeline::builder()
//!         .layer(RequestModifierLayer::from_fn(require_tenant))
//!         .service(upstream);
//!     DGate::builder().route("/orders/{id}", orders).serve("0.0.0.0:8080").await?;
//!     Ok(())
//! }
//! ```
//!
//! # Configuration structs
//!
//! A gateway takes its configuration and its resources as YAML or JSON: see [`config`] and
//! [`control`]. Layers, upstreams and plugins have configuration structs, which are
//! non-exhaustive, so you cannot write them as literals. Start from
//! `default()` or `new` and chain methods, which take a [`std::time::Duration`]. For a setting
//! without a method, assign the field, or deserialize the struct from the form that it has in a
//! configuration file. This works for plugin configurations too.
//!
//! ```
//! use dgate::layer::BreakerConfig;
//! use std::time::Duration;
//!
//! let mut assigned = BreakerConfig::default().min_requests(5);
//! assigned.max_open_for = Duration::from_secs(30).into();
//!
//! let json = serde_json::json!({ "min_requests": 5, "max_open_for": "30s" });
//! assert_eq!(assigned, serde_json::from_value::<BreakerConfig>(json)?);
//! # Ok::<(), dgate::BoxError>(())
//! ```
//!
//! # Sharing state with hooks
//!
//! Each hook layer has a `from_fn_with_state` constructor, which passes a clone of your state to
//! every call. Handlers have [`Pipeline::handler_with_state`], and plugins
//! [`Builder::plugin_with`].
//!
//! ```
//! use dgate::{Pipeline, hook::ResponseModifierLayer};
//! use std::sync::{Arc, atomic::{AtomicU64, Ordering::Relaxed}};
//!
//! let served = Arc::new(AtomicU64::new(0));
//! let count = ResponseModifierLayer::from_fn_with_state(served.clone(), async |served, _ctx, res| {
//!     served.fetch_add(1, Relaxed);
//!     Ok(res)
//! });
//! let stats = Pipeline::handler_with_state(served, async |served, _ctx| served.load(Relaxed).to_string());
//! ```
//!
//! # Writing a plugin
//!
//! A [`Plugin`] gives hooks a name and a typed configuration. Operators can then put it on any
//! route, in the configuration file or over the Admin API:
//! `plugins: [{ name: tenant, config: { header: x-tenant } }]`.
//!
//! ```no_run
//! use dgate::{BoxError, DGate, Exchange, Flow, Interrupt, Plugin, Request, Setup, plugin};
//! use http::{HeaderName, StatusCode};
//!
//! #[derive(Clone, serde::Deserialize, schemars::JsonSchema)]
//! #[serde(deny_unknown_fields)]
//! struct TenantConfig {
//!     /// The header that names the tenant.
//!     header: String,
//! }
//!
//! struct Tenant(HeaderName);
//!
//! #[plugin]
//! impl Plugin for Tenant {
//!     const NAME: &'static str = "tenant";
//!     type Config = TenantConfig;
//!
//!     fn new(config: TenantConfig, _: &Setup) -> Result<Self, BoxError> {
//!         Ok(Self(config.header.parse()?))
//!     }
//!
//!     async fn request_modifier(&self, _: &Exchange, req: Request) -> Flow<Request> {
//!         if !req.headers().contains_key(&self.0) {
//!             return Err(Interrupt::reply(StatusCode::UNAUTHORIZED));
//!         }
//!         Ok(req)
//!     }
//! }
//!
//! #[tokio::main]
//! async fn main() -> dgate::Result<()> {
//!     DGate::builder().plugin::<Tenant>().config_file("dgate.yaml").serve("0.0.0.0:8080").await
//! }
//! ```
//!
//! [`Setup`] gives a plugin services, stored records, metrics and endpoints in the Admin API. The
//! built-in plugins use only this public API. [`plugin::new`] turns any plugin into a tower layer.

pub use dgate_core::*;
pub use dgate_core::{
    Body, BoxError, BoxFuture, CompatibleService, Error, ErrorKind, Exchange, FieldError, Flow,
    Guard, HookLayer, Hooks, Interrupt, Next, Pipeline, PipelineBuilder, Plugin, Request, Response,
    Setup, Target, Upstream,
};
pub use dgate_core::{
    authenticate, body, consumer, cookie, exchange, expiring, factory, hook, layer, plugin, query,
    reply, units, upstream,
};

#[cfg(feature = "admin")]
pub mod admin;
#[cfg(feature = "cli")]
pub mod cli;
pub mod config;
pub mod control;
pub mod for_axum;
#[cfg(feature = "js")]
pub mod js;
pub mod resource;

#[cfg(feature = "admin")]
pub use admin::Admin;
pub use dgate_model::StartError;
pub use dgate_program::{Builder, DGate, Result, RouteMatch, RunningGateway, Server};
#[cfg(feature = "tls")]
pub use dgate_server::client_tls;

/// All fuzz targets, for the program in `tests/fuzz`.
#[cfg(dgate_fuzz)]
pub const FUZZ_TARGETS: [fuzz::FuzzTarget; 10] = [
    dgate_server::fuzz::TARGET,
    upstream::FUZZ_TARGETS[0],
    dgate_pattern::fuzz::TARGET,
    upstream::FUZZ_TARGETS[1],
    dgate_model::config::fuzz::TARGET,
    dgate_cluster::fuzz::TARGET,
    dgate_js::fuzz::TARGET,
    internal::proxy_protocol::fuzz::TARGET,
    dgate_core::grpc::fuzz::TARGET,
    upstream::FUZZ_TARGETS[2],
];
