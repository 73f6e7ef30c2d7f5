//! Calls a plugin's tower stack directly, without a listener.

use dgate_core::{BoxError, Error, Request, Response};
use tower::{Service, ServiceExt};

/// Sends one request through `stack`, and classifies an error as the gateway would.
pub(crate) async fn send<S>(stack: S, request: Request) -> Result<Response, Error>
where
    S: Service<Request, Response = Response, Error = BoxError>,
{
    stack.oneshot(request).await.map_err(Error::classify)
}
