//! Wraps the application's layers around the router. Each layer sees inner errors and panics as
//! responses.

use super::{DataPlane, ingress};
use dgate_core::error::catch_panic;
use dgate_core::internal::exchange::{RoutedCall, SiteConsumers};
use dgate_core::internal::reply::set_relayed;
use dgate_core::pipeline::Answer;
use dgate_core::reply::{CallOutcome, error_to_response, is_converted_error};
use dgate_core::{
    BoxError, BoxFuture, Error, ErrorKind, Exchange, Pipeline, PipelineLayer, Request, Response,
};
use http::HeaderValue;
use std::future::{poll_fn, ready};
use std::sync::Arc;
use std::task::Poll;
use tower_layer::{Layer, layer_fn};

/// Stacks the layers, outermost first. `None` without layers.
pub(super) fn stack(data_plane: &Arc<DataPlane>, layers: &[PipelineLayer]) -> Option<Pipeline> {
    if layers.is_empty() {
        return None;
    }
    let around = |inner: Pipeline, layer: &PipelineLayer| {
        let responding = inner.layer(layer_fn(|inner: Pipeline| {
            let data_plane = data_plane.clone();
            Pipeline::of(ErrorsToResponses { inner, data_plane })
        }));
        layer.layer(responding)
    };
    let router = Pipeline::from_router(Router(data_plane.clone()));
    Some(layers.iter().rev().fold(router, around))
}

/// Gives the layers the consumers of the host's namespace.
pub(super) fn offer_consumers(data_plane: &DataPlane, ctx: &Exchange, host: Option<&HeaderValue>) {
    let snapshot = data_plane.snapshot.load();
    let host = host.and_then(|host| host.to_str().ok()).unwrap_or("");
    let namespace = snapshot.site(host).map(|site| site.namespace());
    let consumers = namespace.and_then(|namespace| snapshot.consumers(namespace));
    SiteConsumers::offer(ctx, namespace, consumers);
}

/// Turns errors and panics into responses.
struct ErrorsToResponses {
    inner: Pipeline,
    data_plane: Arc<DataPlane>,
}

impl Answer for ErrorsToResponses {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        let ctx = Exchange::ensure(&mut req);
        let exposed = self.data_plane.settings.load().expose_module_errors;
        let mut work: BoxFuture<Result<Response, BoxError>> =
            match catch_panic(|| self.inner.answer(req)) {
                Ok(work) => work,
                Err(panic) => Box::pin(ready(Err(panic.into()))),
            };
        Box::pin(poll_fn(move |cx| {
            let result = match catch_panic(|| work.as_mut().poll(cx)) {
                Ok(Poll::Pending) => return Poll::Pending,
                Ok(Poll::Ready(result)) => result,
                Err(panic) => Err(panic.into()),
            };
            let mut response =
                result.unwrap_or_else(|error| error_to_response(&ctx, error, exposed));
            set_relayed(&mut response, false);
            Poll::Ready(Ok(response))
        }))
    }
}

/// The router as the innermost service of the application's layers.
struct Router(Arc<DataPlane>);

impl Answer for Router {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        // A layer may route one client request several times.
        let ctx = Exchange::ensure(&mut req).new_call(&mut req);
        if self.0.snapshot.load().splits().next().is_none() {
            return self.route(&ctx, req);
        }
        let call = RoutedCall::begin(ctx);
        let work = self.route(call.exchange(), req);
        let exposed = self.0.settings.load().expose_module_errors;
        Box::pin(async move {
            let ctx = call.exchange();
            let result = work.await;
            let is_error = result.as_ref().map_or(true, is_converted_error);
            let error = CallOutcome::from_result(ctx, &result)
                .error
                .filter(|_| is_error);
            let mut response =
                result.unwrap_or_else(|error| error_to_response(ctx, error, exposed));
            call.respond(&mut response, error);
            Ok(response)
        })
    }
}

impl Router {
    fn route(&self, ctx: &Exchange, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        let max_body = self.0.settings.load().max_body;
        let host = ingress::request_host(&req);
        match self.0.route(ctx, &mut req, host.as_ref(), max_body) {
            Ok(pipeline) if SiteConsumers::allow_route(ctx) => pipeline.answer(req),
            Ok(_) => {
                let detail = "the credential is for other routes: the consumer's namespace or `routes` list does not include this route";
                let reason = "the consumer may not use this route";
                let error =
                    Error::from_setting(ErrorKind::Forbidden, "`routes` of the consumer", reason);
                Box::pin(ready(Err(error.with_detail(detail).into())))
            }
            Err(error) => Box::pin(ready(Err(error.into()))),
        }
    }
}
