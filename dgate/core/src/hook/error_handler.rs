//! `error_handler`: responds if there is no response because of a network error, a timeout, an open circuit breaker, a
//! limit or a failed hook. It runs after the last retry.
//!
//! ```
//! use dgate_core::{Body, Error, ErrorKind, Exchange, Pipeline, Request, Response, hook::ErrorHandlerLayer};
//! use tower::{ServiceExt, service_fn};
//! async fn friendly(_: Exchange, error: Error) -> Result<Response, Error> {
//!     Ok(Response::new(Body::from(format!("sorry: {}", error.code()))))
//! }
//! # #[tokio::main(flavor = "current_thread")] async fn main() {
//! let down = service_fn(|_: Request| async { Err::<Response, _>(Error::new(ErrorKind::UpstreamConnect)) });
//! let stack = Pipeline::builder().layer(ErrorHandlerLayer::from_fn(friendly)).service(down);
//! assert_eq!(stack.oneshot(http::Request::new(Body::empty())).await.unwrap().status(), 200);
//! # }
//! ```

use super::{ErrorAnswer, Hooks, call, hook_layer};
use crate::body::{BoxError, Request, Response};
use crate::error::Error;
use crate::exchange::Exchange;
use crate::pipeline::Inner;
use crate::reply::{is_early, take_error};
use std::future::Future;
use std::sync::Arc;

hook_layer! {
    /// Calls one `error_handler` for errors from the inner service.
    ErrorHandlerLayer,
    /// The service of [`ErrorHandlerLayer`].
    ErrorHandler,
    run
}

impl ErrorHandlerLayer {
    /// Creates the layer from a function.
    pub fn from_fn<F, Fut>(hook: F) -> Self
    where
        F: Fn(Exchange, Error) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<Response, Error>> + Send + 'static,
    {
        Self::new(super::from_fn::ErrorHandlerFn(hook))
    }
}

async fn run<S: Inner>(
    hooks: Arc<dyn Hooks>,
    mut inner: S,
    mut req: Request,
) -> Result<Response, BoxError> {
    let ctx = Exchange::ensure(&mut req);
    match call(&mut inner, req).await {
        Ok(response) if is_early(&response) => revise(&*hooks, &ctx, response).await,
        Ok(response) => Ok(response),
        Err(error) => handle(&*hooks, &ctx, error).await,
    }
}

/// Calls the hook for an error that is already a response. If the hook passes the error on unchanged, that response
/// stays, with the headers that layers have added.
pub(super) async fn revise(
    hooks: &dyn Hooks,
    ctx: &Exchange,
    response: Response,
) -> Result<Response, BoxError> {
    let Some(error) = take_error(ctx, &response) else {
        return Ok(response);
    };
    let visible = |e: &Error| {
        (
            e.kind(),
            e.status(),
            e.public_detail().to_owned(),
            e.headers().len(),
        )
    };
    let before = visible(&error);
    match handle(hooks, ctx, error.into())
        .await
        .map_err(Error::classify)
    {
        Err(error) if visible(&error) == before => {
            ctx.set_failure(error);
            Ok(response)
        }
        result => Ok(result?),
    }
}

/// Calls the hook and marks its response, so that response modifiers skip it.
pub(super) async fn handle(
    hooks: &dyn Hooks,
    ctx: &Exchange,
    error: BoxError,
) -> Result<Response, BoxError> {
    let mut response = hooks.error_handler(ctx, Error::classify(error)).await?;
    response.extensions_mut().insert(ErrorAnswer);
    Ok(response)
}
