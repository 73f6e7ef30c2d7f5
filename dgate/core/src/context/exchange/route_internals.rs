//! Route metadata that is private to DGate's own crates.

use super::Exchange;
use super::features::cache_scope::CacheScope;
use crate::body::{Request, Response};
use crate::recording::route_sampling::RouteSampling;
use crate::sharing::gateway_local::Owner;
use std::sync::{Arc, OnceLock};

/// The part of a [`RouteInfo`](super::RouteInfo) that is not a public API.
#[derive(Clone, Debug, Default)]
pub struct RouteInternals {
    /// The parameter names from all of the route's path patterns.
    pub parameters: Vec<String>,
    /// The prefixes that `strip_path` removes.
    pub prefixes: Arc<[Box<str>]>,
    /// Support for axum extractors, present for routes defined in code.
    pub extractors: Option<Arc<dyn Extractors>>,
    /// The gateway of a route that is defined in code.
    pub gateway: Owner,
    /// The upstreams of the services that plugins of the route have declared, for
    /// `ServiceRef::upstream`.
    pub referenced_services: Option<Arc<dyn std::any::Any + Send + Sync>>,
    /// The services that the route's request handlers can select with `Next::find_service`.
    pub choosable_services: Option<Arc<dyn std::any::Any + Send + Sync>>,
    /// The modules whose `tokenCost` hook the route's plugins call, for `CostHook::call`.
    pub cost_modules: Option<Arc<dyn std::any::Any + Send + Sync>>,
    /// Whether any service that the route can forward to sets `hide_client`.
    pub may_hide_client: bool,
    /// Whether the route's `clients` is an IP allowlist, which satisfies `require_auth`.
    pub has_allowlist: bool,
    /// Whether the route sets `normalize_path`.
    pub normalizes_path: bool,
    /// Whether the route sets `allow_dot_segments`.
    pub allows_dot_segments: bool,
    /// The route's `max_buffered_body` in bytes.
    pub max_buffered_body: Option<u64>,
    /// The route's `trace_sample`, from 0 to 1.
    pub trace_sample: Option<f64>,
    /// The route's `access_log`.
    pub access_log: Option<Arc<RouteSampling>>,
    /// The scope of the route's cached responses, if it has a cache.
    pub cache_scope: OnceLock<Arc<CacheScope>>,
    /// Whether this version of the route exists only in a rollout's candidate configuration.
    pub is_candidate: bool,
}

/// Adds the request extensions that axum extractors require.
pub trait Extractors: std::fmt::Debug + Send + Sync {
    /// Adds the peer address, and the matched path and its parameters if the recipient needs them.
    fn prepare(&self, ctx: &Exchange, req: &mut Request, recipient: Recipient);

    /// Logs a hint if the response of a [`Recipient::Unknown`] service looks like an axum
    /// extractor's rejection.
    fn diagnose(&self, ctx: &Exchange, response: &Response);
}

/// The kind of service that receives a request next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recipient {
    /// A DGate service, which uses no extractors.
    Native,
    /// A tower layer.
    Middleware,
    /// A layer inside the `axum` adapter, which may use extractors like a handler.
    AxumMiddleware,
    /// An axum handler.
    Handler,
    /// An axum router, which matches the path itself.
    Router,
    /// Any other service, such as a boxed or buffered one.
    Unknown,
}

/// The path prefix that a nested axum router hides from its handlers. Stored in the calls
/// whose plugins see the full path.
#[derive(Clone, Debug)]
pub struct NestPrefix(pub Box<str>);
