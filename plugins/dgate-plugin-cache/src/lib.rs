//! `cache`: a shared, in-memory HTTP cache (RFC 9111).
//!
//! - `config`, `warnings`, `policy`: the settings, and what may be stored for how long
//! - `directives`, `vary`, `conditions`: the headers of requests and responses
//! - `consumers`: the keys for `per_consumer` and `vary_headers`
//! - `entry`, `store`, `invalidations`, `flights`: cached responses and in-flight fetches
//! - `client_request`, `cacheable`, `lookup`, `fetch`, `stale_if_error`, `fill`, `status`,
//!   `refresh_log`: request processing
//! - `handlers`, `authentication`, `custom_headers`: authentication in modules and request handlers
//! - `review`, `constraints`: how a handler's response affects the caching of its subrequests
//! - `selection`, `purge`: cluster-wide purging
//!
//! ```
//! use dgate_core::{Body, Exchange, Pipeline, Request, plugin};
//! use dgate_plugin_cache::{Cache, CacheConfig};
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), dgate_core::BoxError> {
//! let page = Pipeline::handler(|_: Exchange| async { ([("cache-control", "max-age=60")], "hello") });
//! let stack = page.layer(plugin::new::<Cache>(CacheConfig::default())?);
//! stack.answer(Request::new(Body::empty())).await?;
//! assert_eq!(stack.answer(Request::new(Body::empty())).await?.headers()["cache-status"], "dgate; hit");
//! # Ok(()) }
//! ```

mod authentication;
mod cacheable;
mod client_request;
mod conditions;
mod config;
mod constraints;
mod consumers;
mod custom_headers;
mod directives;
mod entry;
mod fetch;
mod fill;
mod flights;
mod handlers;
mod invalidations;
mod lookup;
mod policy;
mod purge;
mod purge_index;
mod refresh_log;
mod review;
mod selection;
mod stale_if_error;
mod status;
mod store;
mod vary;
mod warnings;

pub use config::{Bypass, CacheConfig};

use cacheable::CacheState;
use client_request::{ClientRequest, RecordRequest};
use dgate_core::plugin::{CacheRole, Position};
use dgate_core::{
    BoxError, Exchange, Flow, Guard, Next, PipelineLayer, Plugin, Request, Response, Setup, plugin,
};
use lookup::NoHandlers;
use purge::Caches;
use std::sync::Arc;

/// The `cache` plugin, a shared, in-memory HTTP response cache.
pub struct Cache {
    shared: Arc<CacheState>,
    _caches: Arc<Caches>,
}

#[plugin]
impl Plugin for Cache {
    const NAME: &'static str = "cache";
    const CACHE_ROLE: CacheRole = CacheRole::Stores;
    const NEVER_AUTHENTICATES: bool = true;
    const PASSES_ON: bool = true;
    const POSITION: Position = Position::AroundHandlers;
    type Config = CacheConfig;

    fn new(config: CacheConfig, setup: &Setup) -> Result<Self, BoxError> {
        warnings::report(&config, setup);
        let shared = Arc::new(CacheState::new(config, setup)?);
        let for_layer = shared.clone();
        let record = move |inner| {
            dgate_core::Pipeline::of(RecordRequest {
                shared: for_layer.clone(),
                inner,
            })
        };
        setup.outer_layer(PipelineLayer::new(tower_layer::layer_fn(record)));
        Ok(Self {
            _caches: Caches::register(&shared.store, setup)?,
            shared,
        })
    }

    /// Records any rewrite of the request target by earlier plugins, for use in the cache key.
    fn guard(&self, ctx: &Exchange, req: &mut Request) -> Flow<Guard> {
        if let Some(recorded) = ctx.call_var::<ClientRequest>()
            && recorded.target != *req.uri()
        {
            let mut client_request = Arc::unwrap_or_clone(recorded);
            client_request.target = req.uri().clone();
            ctx.set_call_var(client_request);
        }
        Ok(Guard::Passed)
    }

    /// Performs the cache lookup. It runs directly before the service, so a cache hit cannot bypass
    /// another entry, regardless of their order.
    async fn request_handler(&self, ctx: &Exchange, req: Request, next: Next) -> Flow<Response> {
        let client_request = ctx.call_var::<ClientRequest>().map(Arc::unwrap_or_clone);
        let client_request =
            client_request.unwrap_or_else(|| ClientRequest::new(&self.shared, ctx, &req));
        if !client_request.belongs_to(&self.shared) {
            return Ok(next.run(req).await?);
        }
        if next.precedes_handler() || next.follows_handler() {
            let shared = self.shared.clone();
            return Ok(handlers::serve(shared, ctx.clone(), client_request, req, next).await?);
        }
        Ok(lookup::serve(&self.shared, ctx, client_request, req, next, NoHandlers).await?)
    }
}
