//! `request-size-limit`: limits the size of request bodies.
//!
//! ```
//! use dgate_core::{Body, Error, Exchange, Pipeline, units::Size, plugin};
//! use dgate_plugin_request_size_limit::{RequestSizeLimit, RequestSizeLimitConfig};
//! use tower::ServiceExt;
//! # #[tokio::main(flavor = "current_thread")] async fn main() {
//! let stack = Pipeline::builder()
//!     .layer(plugin::new::<RequestSizeLimit>(RequestSizeLimitConfig::new(Size::new(4))).unwrap())
//!     .service(Pipeline::handler(|_: Exchange| async { "ok" }));
//! let error = stack.oneshot(http::Request::new(Body::from("12345"))).await.unwrap_err();
//! assert_eq!(Error::classify(error).status(), 413);
//! # }
//! ```

use dgate_core::layer::body_limit;
use dgate_core::plugin::{Behavior, CacheRole};
use dgate_core::units::Size;
use dgate_core::{
    BoxError, Error, ErrorKind, Exchange, Flow, Guard, Plugin, Request, Setup, plugin,
};
use http::header;
use http_body::Body as _;
use schemars::JsonSchema;
use serde::Deserialize;

/// Limits the size of request bodies.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RequestSizeLimitConfig {
    /// Maximum request body size. Larger requests get 413 `body_too_large`.
    pub max_body_bytes: Size,
    /// Rejects a body without `Content-Length` with 411 `length_required`, before it is read.
    /// Default false.
    #[serde(default)]
    pub require_content_length: bool,
}

impl RequestSizeLimitConfig {
    /// Creates a configuration that limits request bodies to the given size, whether or not they
    /// declare a length.
    pub fn new(max_body_bytes: Size) -> Self {
        Self {
            max_body_bytes,
            require_content_length: false,
        }
    }
}

/// The `request-size-limit` plugin, which rejects oversized request bodies.
#[derive(Clone, Copy, Debug)]
pub struct RequestSizeLimit(RequestSizeLimitConfig);

impl RequestSizeLimit {
    /// Creates the plugin.
    pub fn new(config: RequestSizeLimitConfig) -> Self {
        Self(config)
    }
}

#[plugin]
impl Plugin for RequestSizeLimit {
    const NAME: &'static str = "request-size-limit";
    const CACHE_ROLE: CacheRole = CacheRole::Outside;
    type Config = RequestSizeLimitConfig;

    fn new(config: RequestSizeLimitConfig, setup: &Setup) -> Result<Self, BoxError> {
        setup.declare(
            "/max_body_bytes",
            Behavior::LimitsBody(config.max_body_bytes),
        );
        if config.require_content_length {
            let rejection = Behavior::RejectsWith(ErrorKind::LengthRequired.status());
            setup.declare("/require_content_length", rejection);
        }
        Ok(Self(config))
    }

    fn guard(&self, _: &Exchange, req: &mut Request) -> Flow<Guard> {
        if self.0.require_content_length
            && !req.headers().contains_key(header::CONTENT_LENGTH)
            && !req.body().is_end_stream()
        {
            return Err(Error::new(ErrorKind::LengthRequired).into());
        }
        let field = "`max_body_bytes` of the plugin `request-size-limit`";
        body_limit::apply_named(req, self.0.max_body_bytes.bytes(), field)?;
        Ok(Guard::Passed)
    }
}
