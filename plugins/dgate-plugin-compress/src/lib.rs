//! `compress`: compresses responses with Brotli, Zstandard or gzip.
//!
//! The plugin calls the codecs directly because tower-http's compression layer cannot share its
//! output with a cache, does not yield during a long compression, and does not limit the number of
//! encoders.
//!
//! If several instances apply to a request, such as a global one and a route's own, only the
//! innermost one compresses.
//!
//! ```
//! use dgate_core::{Body, Exchange, Pipeline};
//! use dgate_plugin_compress::{CompressConfig, CompressLayer};
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), dgate_core::BoxError> {
//! let text = Pipeline::handler(|_: Exchange| async { "hello ".repeat(1000) });
//! let stack = text.layer(CompressLayer::new(CompressConfig::default())?);
//! let req = http::Request::get("/").header("accept-encoding", "gzip").body(Body::empty())?;
//! assert_eq!(stack.answer(req).await?.headers()["content-encoding"], "gzip");
//! # Ok(()) }
//! ```

mod body;
mod capacity;
mod config;
mod encoder;
mod rules;

pub use config::{CompressConfig, Encoding, Levels};

use dgate_core::content::{Encodings, compressed_tag, is_signed, is_stream};
use dgate_core::pipeline::{Answer, CompatibleService};
use dgate_core::plugin::CacheRole;
use dgate_core::reply::{PROBLEM_JSON, is_converted_error, is_relayed_error};
use dgate_core::{
    BoxError, BoxFuture, Exchange, FieldError, Flow, Guard, Pipeline, PipelineLayer, Plugin,
    Request, Response, Setup, plugin,
};
use http::header::{CONTENT_TYPE, IF_NONE_MATCH};
use rules::CompressionRules;
use std::sync::Arc;
use tower_layer::Layer;

/// Compresses responses. Use it as a tower layer or as the `compress` plugin.
#[derive(Clone, Debug)]
pub struct CompressLayer {
    rules: Arc<CompressionRules>,
    /// Whether [`Plugin::guard`] prepares the request. A standalone tower layer must do that
    /// itself.
    has_guard: bool,
}

impl CompressLayer {
    /// Creates the layer.
    ///
    /// # Errors
    /// A media type or a level is invalid.
    pub fn new(config: CompressConfig) -> Result<Self, FieldError> {
        Ok(Self {
            rules: Arc::new(CompressionRules::new(config)?),
            has_guard: false,
        })
    }
}

#[plugin]
impl Plugin for CompressLayer {
    const NAME: &'static str = "compress";
    const CACHE_ROLE: CacheRole = CacheRole::Outside;
    type Config = CompressConfig;

    /// Installs the layer outside all plugins and modules, so that they see uncompressed bodies.
    fn new(config: CompressConfig, setup: &Setup) -> Result<Self, BoxError> {
        warn_about_ineffective_settings(&config, setup);
        let mut rules = CompressionRules::new(config)?;
        rules.skipped = Some(setup.counter("dgate_compress_skipped_total", &[]));
        let layer = Self {
            rules: Arc::new(rules),
            has_guard: false,
        };
        setup.outer_layer(PipelineLayer::new(Self {
            has_guard: true,
            ..layer.clone()
        }));
        Ok(layer)
    }

    /// Modifies the request in plugin order, so that an earlier plugin can still verify a
    /// signature.
    fn guard(&self, ctx: &Exchange, req: &mut Request) -> Flow<Guard> {
        if is_innermost(ctx, &self.rules) {
            self.rules.prepare_request(ctx, req);
        }
        Ok(Guard::Passed)
    }
}

impl<S: CompatibleService> Layer<S> for CompressLayer {
    type Service = Pipeline;
    fn layer(&self, inner: S) -> Pipeline {
        Pipeline::of(Compress {
            layer: self.clone(),
            inner: Pipeline::new(inner),
        })
    }
}

struct Compress {
    layer: CompressLayer,
    inner: Pipeline,
}

/// Tells instances in outer calls that the innermost instance has already handled the response.
#[derive(Clone)]
struct AlreadyHandled;

/// The memory address of the innermost instance that a call has entered.
struct Innermost(usize);

fn is_innermost(ctx: &Exchange, rules: &Arc<CompressionRules>) -> bool {
    ctx.call_var::<Innermost>()
        .is_some_and(|innermost| innermost.0 == Arc::as_ptr(rules).addr())
}

/// Whether the response is a rendered gateway error. Errors are only compressed once they have been
/// replaced by an error page.
fn is_gateway_error(response: &Response) -> bool {
    is_relayed_error(response)
        || is_converted_error(response)
            && response.headers().get(CONTENT_TYPE) == Some(&PROBLEM_JSON)
}

impl Answer for Compress {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        let rules = self.layer.rules.clone();
        if is_signed(&req) {
            return self.inner.answer_in(ctx, req);
        }
        let is_nested = ctx.call_var::<Innermost>().is_some();
        ctx.set_call_var(Innermost(Arc::as_ptr(&rules).addr()));
        // Tell the cache whether the response will be compressed, so that it can fetch one
        // uncompressed copy for all encodings.
        Encodings::set_compression_enabled(&ctx, rules.is_enabled());
        let request_info = rules.request_info(&req);
        // Plugins that are listed earlier compare these tags too, so this cannot wait for `guard`.
        // `is_signed` has ruled out a signature that covers them.
        if request_info.has_weak_tag {
            compressed_tag::restore(req.headers_mut(), IF_NONE_MATCH);
        }
        if rules.is_enabled() && !self.layer.has_guard {
            rules.prepare_request(&ctx, &mut req);
        }
        let future = self.inner.answer_in(ctx.clone(), req);
        Box::pin(async move {
            let mut response = future.await?;
            let is_handled = !is_innermost(&ctx, &rules)
                || response.extensions().get::<AlreadyHandled>().is_some();
            if is_handled || is_gateway_error(&response) {
                return Ok(response);
            }
            if is_nested {
                response.extensions_mut().insert(AlreadyHandled);
            }
            if !rules.is_enabled() {
                return Ok(response);
            }
            match rules.prepare(&request_info, &mut response) {
                Some(encoding) => Ok(body::compress(&rules, &ctx, encoding, response).await?),
                None => Ok(response),
            }
        })
    }
}

/// Warns about types that are never compressed, and about the levels of encodings that are not
/// used.
fn warn_about_ineffective_settings(config: &CompressConfig, setup: &Setup) {
    for (index, name) in config.content_types.iter().enumerate() {
        if name.parse().is_ok_and(|media| is_stream(&media)) {
            let detail =
                format!("streams are never compressed: remove `{name}` from `content_types`");
            setup.warn(format!("/content_types/{index}"), detail);
        }
    }
    let levels = &config.levels;
    let defaults = Levels::default();
    let changes = [
        (Encoding::Br, levels.br != defaults.br),
        (Encoding::Zstd, levels.zstd != defaults.zstd),
        (Encoding::Gzip, levels.gzip != defaults.gzip),
    ];
    let is_on = !config.encodings.is_empty();
    for (encoding, is_changed) in changes {
        if is_on && is_changed && !config.encodings.contains(&encoding) {
            let name = encoding.name();
            let detail = format!(
                "`levels.{name}` has no effect: add `{name}` to `encodings`, or remove this setting"
            );
            setup.warn(format!("/levels/{name}"), detail);
        }
    }
}
