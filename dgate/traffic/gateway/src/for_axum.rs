//! Lets an axum router use DGate's layers and services without a gateway. The adapter takes over
//! the gateway's duties: it validates the request, identifies the client, creates the exchange, and
//! converts errors into responses.

use super::header_notes::HeaderNotes;
use super::nesting::{WithoutPrefix, mark_reported, restore_prefix};
use super::settings::Settings;
use super::{ResponseFuture, begin_access_record, ingress, trailers};
use dgate_core::error::catch_panic;
use dgate_core::internal::ExchangeInternals;
use dgate_core::internal::exchange::NestPrefix;
use dgate_core::internal::placeholder::record_original_uri;
use dgate_core::layer::rewrite::StripPrefixLayer;
use dgate_core::layer::trace;
use dgate_core::pipeline::CompatibleService;
use dgate_core::reply::error_to_response;
use dgate_core::{
    BoxFuture, Error, ErrorKind, Exchange, Pipeline, PipelineLayer, Request, Response,
};
use ipnet::IpNet;
use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use tower_layer::Layer;
use tower_service::Service;

/// Adapts a plugin or other DGate layer for axum's `Router::layer` and `Router::route_layer`.
///
/// In a nested router, the layer sees the whole path, and the handlers behind it see the path
/// without the prefix.
pub fn layer<L>(layer: L) -> AdapterLayer
where
    L: Layer<Pipeline> + Send + Sync + 'static,
    L::Service: CompatibleService,
{
    AdapterLayer {
        layer: PipelineLayer::new(layer),
        settings: Arc::default(),
    }
}

/// Adapts an `Upstream` or a `Pipeline` for `Router::fallback_service`, `route_service` and
/// `nest_service`.
///
/// A nested service gets the path without the prefix, as behind a [`StripPrefixLayer`]. Give
/// plugins that read the path to [`layer()`] instead.
pub fn service(service: impl CompatibleService) -> Adapter {
    Adapter {
        stack: Pipeline::new(service),
        sees_whole_path: false,
        settings: Arc::default(),
    }
}

/// A DGate layer adapted for use in an axum router.
#[derive(Clone, Debug)]
pub struct AdapterLayer {
    layer: PipelineLayer,
    settings: Arc<Settings>,
}

impl AdapterLayer {
    /// Sets the peers whose `X-Forwarded-*` headers are trusted. Only the outermost adapter of a
    /// request reads them.
    #[must_use]
    pub fn trusted_proxies(mut self, networks: impl IntoIterator<Item = IpNet>) -> Self {
        Arc::make_mut(&mut self.settings).trusted_proxies = Vec::from_iter(networks);
        self
    }
}

impl<S: CompatibleService> Layer<S> for AdapterLayer {
    type Service = Adapter;

    fn layer(&self, inner: S) -> Adapter {
        Adapter {
            stack: self.layer.layer(Pipeline::new(WithoutPrefix(inner))),
            sees_whole_path: true,
            settings: self.settings.clone(),
        }
    }
}

/// A DGate service adapted for use in an axum router.
#[derive(Clone, Debug)]
pub struct Adapter {
    stack: Pipeline,
    /// Whether the stack gets the prefix of a nested router too.
    sees_whole_path: bool,
    settings: Arc<Settings>,
}

impl Adapter {
    /// Sets the peers whose `X-Forwarded-*` headers are trusted. Only the outermost adapter of a
    /// request reads them.
    #[must_use]
    pub fn trusted_proxies(mut self, networks: impl IntoIterator<Item = IpNet>) -> Self {
        Arc::make_mut(&mut self.settings).trusted_proxies = Vec::from_iter(networks);
        self
    }

    /// Returns the stack for a request whose full path has been restored. `prefix` is the path at
    /// which the router is nested.
    fn stack_for_prefix(
        &self,
        prefix: Option<NestPrefix>,
        ctx: &Exchange,
        req: &mut Request,
    ) -> Pipeline {
        let stack = self.stack.clone();
        let Some(prefix) = prefix else { return stack };
        if self.sees_whole_path {
            ctx.set_call_var(prefix);
            return stack;
        }
        // A cache in the stack uses the original URI to distinguish prefixes.
        record_original_uri(ctx, req.uri());
        mark_reported(req, &prefix.0);
        Pipeline::new(StripPrefixLayer::new(&prefix.0).layer(stack))
    }

    fn begin_exchange(
        &self,
        mut req: Request,
        prefix: Result<Option<NestPrefix>, Error>,
    ) -> ResponseFuture {
        let checked = ingress::check(&req, &self.settings, false).and(prefix);
        // An exchange created by an outer layer has no client information, so replace it.
        if let Some(upgrade) = Exchange::of(&req).and_then(ExchangeInternals::take_upgrade) {
            req.extensions_mut().insert(upgrade);
        }
        let host = ingress::request_host(&req);
        let mut notes = HeaderNotes::new(false);
        let (client, _) =
            ingress::identify_client(&mut req, host.as_ref(), None, &self.settings, &mut notes);
        let ctx = trace::begin(&mut req, client);
        let record = begin_access_record(&ctx, &mut req, &self.settings);
        self.settings.limit_buffering(&ctx);
        ctx.attach(&mut req);
        let work = checked.and_then(|prefix| {
            let stack = self.stack_for_prefix(prefix, &ctx, &mut req);
            catch_panic(|| stack.answer(req))
        });
        ResponseFuture {
            decorator: None,
            record: Some(record),
            work: work.map_err(Some),
        }
    }
}

impl Service<Request> for Adapter {
    type Response = Response;
    type Error = Infallible;
    type Future = BoxFuture<Result<Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut req: Request) -> Self::Future {
        let prefix = restore_prefix(&mut req).map_err(|_| Error::new(ErrorKind::UriTooLong));
        // An outer adapter or gateway has already validated the request. Doing so again would strip
        // the identity headers that its authentication plugins set.
        if let Some(ctx) = Exchange::of(&req).cloned()
            && ctx.client().has_clean_headers
            && let Ok(prefix) = &prefix
        {
            // An axum middleware may send the request more than once.
            let ctx = ctx.new_call(&mut req);
            let stack = self.stack_for_prefix(prefix.clone(), &ctx, &mut req);
            let future = stack.answer(req);
            return Box::pin(async move {
                let result = future.await;
                Ok(result.unwrap_or_else(|error| error_to_response(&ctx, error, false)))
            });
        }
        let future = self.begin_exchange(req, prefix);
        Box::pin(async move {
            let response = future.await.map(trace::RecordedBody::boxed);
            Ok(response.map(trailers::sanitize_response))
        })
    }
}
