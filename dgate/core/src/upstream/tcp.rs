//! The upstream side of a TCP stream. A connect is an attempt like that of a request, and passes the same layers: they see
//! an empty request, and an empty response once the endpoint has accepted the connection.

use super::Upstream;
use super::client::{self, Relayed};
use super::dispatch::connect_timeout;
use super::endpoint::{Attempt, BalanceLayer, Endpoint, Progress};
use super::stack::{RunningRequest, UpstreamParts};
use crate::body::{Body, BoxError, Request, Response};
use crate::error::{Error, ErrorKind};
use crate::exchange::Exchange;
use crate::layer::{CircuitBreakerLayer, RetryLayer, TimeoutLayer};
use crate::pipeline::step::{Around, Call, Step};
use crate::wire::batch::BatchedStream;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};

/// A connection to a `tcp://` endpoint. It counts as load of the endpoint for as long as it exists.
pub struct TcpUpstream {
    stream: BatchedStream,
    endpoint: Arc<Endpoint>,
    /// The load, and the place within `max_inflight`.
    guards: Vec<Box<dyn Send + Sync>>,
}

impl Upstream {
    /// Whether the endpoints have `tcp://` URLs.
    #[doc(hidden)]
    pub fn is_tcp(&self) -> bool {
        self.parts().endpoints.is_tcp()
    }

    /// Connects to a `tcp://` endpoint for the client of `ctx`.
    ///
    /// # Errors
    /// No endpoint accepts the connection, a circuit is open, or the service is at its limit.
    #[doc(hidden)]
    pub async fn connect_tcp(&self, ctx: &Exchange) -> Result<TcpUpstream, Error> {
        if !self.is_tcp() {
            return Err(
                Error::new(ErrorKind::NoEndpoint).with_cause("the service has no tcp:// URLs")
            );
        }
        // Boxed, so that the task of an open connection needs no room for it.
        Box::pin(connect(self.parts(), ctx)).await
    }
}

async fn connect(parts: &UpstreamParts, ctx: &Exchange) -> Result<TcpUpstream, Error> {
    let place = match &parts.protection.inflight {
        Some(limit) => limit.enter_for(ctx).await?,
        None => None,
    };
    parts.endpoints.first_checks().await;
    let connected = Mutex::new(None);
    let request_timeout = parts.timeouts.request;
    let balance = BalanceLayer::new(
        parts.endpoints.clone(),
        parts.retry.clone(),
        request_timeout,
        None,
        None,
    );
    let breaker = parts.protection.breaker.clone();
    // The order is that of the stack for requests.
    let steps = Connect {
        parts,
        connected: &connected,
    }
    .inside(balance)
    .inside_if(parts.retry.clone().map(RetryLayer::shared))
    .inside_if(request_timeout.map(TimeoutLayer::after_upload))
    .inside_if(breaker.map(CircuitBreakerLayer::shared));
    let mut call = Call::new(ctx.clone(), Request::new(Body::empty()));
    let mut progress = Progress::default();
    let running = RunningRequest {
        call: &mut call,
        progress: &mut progress,
        endpoints: &parts.endpoints,
    };
    if let Err(error) = steps.run(running.call, running.progress).await {
        return Err(Error::classify(running.fail(error)));
    }
    let Some(mut upstream) = connected.lock().take() else {
        return Err(Error::new(ErrorKind::Internal).with_cause("an attempt has no connection"));
    };
    upstream.hold(place);
    Ok(upstream)
}

/// The innermost step.
struct Connect<'a> {
    parts: &'a UpstreamParts,
    connected: &'a Mutex<Option<TcpUpstream>>,
}

impl Step<Attempt> for Connect<'_> {
    async fn run(&self, call: &mut Call, attempt: &mut Attempt) -> Result<Response, BoxError> {
        let client = self.parts.endpoints.client();
        let endpoint = attempt.endpoint.clone();
        let limit = connect_timeout(&self.parts.timeouts, attempt.has_alternatives);
        let opening = client.open_tcp(&endpoint.peer.target, Some(call.ctx.client()), limit);
        let mut upstream = TcpUpstream {
            stream: BatchedStream::new(opening.await?),
            endpoint,
            guards: Vec::new(),
        };
        upstream.hold(attempt.take_load());
        upstream.hold(attempt.start_streaming());
        *self.connected.lock() = Some(upstream);
        Ok(Response::new(Body::empty()))
    }
}

impl TcpUpstream {
    fn hold(&mut self, guard: Option<impl Send + Sync + 'static>) {
        if let Some(guard) = guard {
            self.guards.push(Box::new(guard));
        }
    }

    /// Returns the connection's socket.
    pub fn socket(&self) -> &tokio::net::TcpStream {
        self.stream.as_ref()
    }

    /// The name of the endpoint, as in the access records of requests.
    pub fn endpoint(&self) -> String {
        self.endpoint.peer.target.label()
    }

    /// Returns a function that tells whether the endpoint is healthy in a later version of its service, or `None` if that
    /// version does not have it.
    pub fn health_lookup(&self) -> impl Fn(&Upstream) -> Option<bool> + Send + Sync + use<> {
        let target = self.endpoint.peer.target.clone();
        move |service| service.parts().endpoints.health_at(&target)
    }

    /// Copies bytes in both directions until both have ended, one side resets, both are silent for `idle_timeout`, or
    /// `cut` completes.
    ///
    /// The caller resets the client's socket if the result says so. After `UpstreamReset`, it first waits for
    /// [`delivered`](crate::wire::alive::delivered).
    pub async fn relay<C: AsyncRead + AsyncWrite + Unpin>(
        mut self,
        client: &mut C,
        idle_timeout: Option<Duration>,
        cut: impl Future<Output = ()>,
    ) -> Relayed {
        client::relay(client, &mut self.stream, idle_timeout, cut).await
    }
}

impl std::fmt::Debug for TcpUpstream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("TcpUpstream")
            .field(&self.endpoint())
            .finish()
    }
}
