//! Runs an endpoint's active health checks.
//!
//! Each check uses a new connection, so it also verifies that the endpoint accepts connections. A
//! `tcp://` endpoint only has to accept the connection, unless HTTP check settings are configured.
//!
//! A gRPC-only server rejects every `GET`. If an HTTP check is rejected in that way, it falls back
//! to the gRPC health service.

use super::grpc::{self, GrpcFailure};
use super::{ActiveConfig, Health, describe_cause};
use crate::body::{Body, RequestBody, Response};
use crate::error::{Error, ErrorKind, chain};
use crate::metrics::EndpointMetrics;
use crate::target::Target;
use crate::upstream::client::{
    Client, OutgoingRequest, Peer, Sender, Stage, StageCell, TransferContext, UpstreamReply,
};
use crate::upstream::config::{ConnectionLimits, ConnectionsConfig, ProxyProtocol};
use http::request::Builder;
use http::{HeaderValue, Request, StatusCode, Version, header};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// The target and client for an endpoint's active checks.
#[derive(Clone)]
pub(crate) struct Probe {
    pub(crate) target: Target,
    pub(crate) client: Arc<Client>,
    /// Receives the failures of the outbound proxy. `None` if the service has no proxy.
    pub(crate) metrics: Option<Arc<EndpointMetrics>>,
}

impl Probe {
    /// Returns whether a `tcp://` endpoint is checked over HTTP, for example to query a database's
    /// replication role.
    pub(super) fn is_http_for_tcp(&self, active: &ActiveConfig) -> bool {
        self.target.is_tcp() && active.describes_request()
    }

    fn host<'a>(&'a self, active: &'a ActiveConfig) -> &'a str {
        active.host.as_deref().unwrap_or(self.target.authority())
    }

    fn with_settings(mut self, active: &ActiveConfig) -> Self {
        if self.is_http_for_tcp(active) {
            self.target = self.target.with_http();
            if active.port.is_some_and(|port| port != self.target.port()) {
                // A different server listens on that port and does not expect a PROXY protocol
                // header.
                self.client = Arc::new(Client {
                    proxy_protocol: ProxyProtocol::None,
                    tls: self.client.tls.clone(),
                    resolver: self.client.resolver.clone(),
                    https_proxy: self.client.https_proxy.clone(),
                    filter: self.client.filter.clone(),
                    ..*self.client
                });
            }
        }
        if let Some(port) = active.port {
            self.target = self.target.with_port(port);
        }
        self
    }
}

impl std::fmt::Debug for Probe {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Probe").field(&self.target).finish()
    }
}

/// Minimum time between two checks, whatever is configured.
const MIN_INTERVAL: Duration = Duration::from_millis(10);
/// The first checks of all endpoints are spread over this time.
const MAX_INITIAL_JITTER: Duration = Duration::from_secs(1);

pub(super) async fn run(health: Weak<Health>, active: ActiveConfig, probe: Probe) {
    let interval = active.interval.get().max(MIN_INTERVAL);
    // Skip the jitter for HTTP checks of a `tcp://` endpoint, because connections wait for the
    // first result.
    if !probe.is_http_for_tcp(&active) {
        tokio::time::sleep(interval.min(MAX_INITIAL_JITTER).mul_f64(fastrand::f64())).await;
    }
    let probe = probe.with_settings(&active);
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut has_proxy_failed = false;
    loop {
        ticks.tick().await;
        if health
            .upgrade()
            .is_some_and(|health| health.listings.load(Relaxed) == 0)
        {
            continue;
        }
        let limit = active.timeout.get();
        let stage = StageCell::default();
        let checked = tokio::time::timeout(limit, check(&probe, &active, &stage)).await;
        let proxy_failure = match &checked {
            Ok(Err(CheckFailure::NoResponse(error)))
                if error.kind() == ErrorKind::OutboundProxy =>
            {
                Some(describe_cause(error))
            }
            Err(_) if stage.get() == Stage::Proxy => {
                Some(format!("no connection to the proxy within {limit:?}"))
            }
            _ => None,
        };
        // The endpoint keeps its state, because the check has not reached it.
        if let Some(reason) = proxy_failure {
            if !std::mem::replace(&mut has_proxy_failed, true)
                && let Some(health) = health.upgrade()
            {
                health.log_proxy_failure(&reason);
            }
            if let Some(metrics) = &probe.metrics {
                metrics.record_proxy_failure(reason);
            }
            continue;
        }
        has_proxy_failed = false;
        if let Some(metrics) = &probe.metrics {
            metrics.record_proxy_success();
        }
        let result = match checked {
            Ok(Ok(())) => Ok(()),
            Ok(Err(CheckFailure::NoResponse(error))) if error.is_resource_shortage() => {
                // A local resource shortage is not the endpoint's fault.
                continue;
            }
            Ok(Err(failure @ CheckFailure::Status(_))) => {
                // The query may contain a credential.
                let path = active.path.split('?').next().unwrap_or_default();
                let host = probe.host(&active);
                Err(format!("{failure} for GET {path} with Host {host}"))
            }
            Ok(Err(failure)) => Err(failure.to_string()),
            Err(_) => Err(format!("no response to the health check within {limit:?}")),
        };
        let Some(health) = health.upgrade() else {
            return;
        };
        health.record_check(&active, result);
    }
}

/// Why a check has failed.
#[derive(Debug, thiserror::Error)]
enum CheckFailure {
    #[error("health check: {}", describe_cause(.0))]
    NoResponse(#[from] Error),
    #[error("health check returned status {0}")]
    Status(StatusCode),
    #[error("gRPC health check: {0}")]
    Grpc(#[from] GrpcFailure),
}

async fn check(
    probe: &Probe,
    active: &ActiveConfig,
    stage: &StageCell,
) -> Result<(), CheckFailure> {
    if probe.target.is_tcp() {
        probe
            .client
            .open_tcp(&probe.target, None, None, stage)
            .await?;
        return Ok(());
    }
    if let Some(grpc) = &active.grpc {
        return check_grpc(probe, active, &grpc.service, stage).await;
    }
    let request = Request::get(&active.path).header(header::ACCEPT, "*/*");
    let is_expected = |status| active.statuses.iter().any(|range| range.contains(status));
    let rejection = match send(probe, active, request, Body::empty(), stage).await {
        Ok(response) if is_expected(response.status()) => return Ok(()),
        Ok(response) if is_grpc_rejection(&response) => CheckFailure::Status(response.status()),
        Ok(response) => return Err(CheckFailure::Status(response.status())),
        Err(error) if is_reset_stream(&error) => error.into(),
        Err(error) => return Err(error.into()),
    };
    // An HTTP server also resets the stream if the path's handler crashes.
    let may_be_crash = matches!(rejection, CheckFailure::NoResponse(_)) && active.path != "/";
    match check_grpc(probe, active, "", stage).await {
        Ok(()) => Ok(()),
        // The server responds to gRPC calls, and the configuration does not require a health
        // service.
        Err(CheckFailure::Grpc(GrpcFailure::NoHealthService | GrpcFailure::UnknownServer)) => {
            if may_be_crash {
                Err(rejection)
            } else {
                Ok(())
            }
        }
        Err(CheckFailure::Grpc(GrpcFailure::NotGrpc(_))) => Err(rejection),
        Err(CheckFailure::NoResponse(error)) if !error.is_resource_shortage() => Err(rejection),
        Err(failure) => Err(failure),
    }
}

async fn check_grpc(
    probe: &Probe,
    active: &ActiveConfig,
    service: &str,
    stage: &StageCell,
) -> Result<(), CheckFailure> {
    let response = send(
        probe,
        active,
        grpc::request(),
        grpc::request_body(service),
        stage,
    )
    .await?;
    Ok(grpc::check_response(response, service).await?)
}

/// Returns whether the response matches how Go, Java and Node.js gRPC servers reject a `GET`.
fn is_grpc_rejection(response: &Response) -> bool {
    if response.version() != Version::HTTP_2 {
        return false;
    }
    match response.status() {
        StatusCode::UNSUPPORTED_MEDIA_TYPE => true,
        StatusCode::METHOD_NOT_ALLOWED => response.headers().contains_key(crate::grpc::STATUS),
        _ => false,
    }
}

/// Returns whether the endpoint reset the stream, which is how C++, Python and Ruby gRPC servers
/// reject a `GET`.
fn is_reset_stream(error: &Error) -> bool {
    let overloaded = [h2::Reason::REFUSED_STREAM, h2::Reason::ENHANCE_YOUR_CALM];
    chain(std::error::Error::source(error))
        .filter_map(|cause| cause.downcast_ref::<h2::Error>())
        .filter(|cause| cause.is_reset() && cause.is_remote())
        .filter_map(h2::Error::reason)
        .any(|reason| !overloaded.contains(&reason))
}

/// Sends a request on a new connection that is not pooled.
async fn send(
    probe: &Probe,
    active: &ActiveConfig,
    request: Builder,
    body: Body,
    stage: &StageCell,
) -> Result<Response, Error> {
    // The check task survives changes to the limits, so it accepts the largest configurable
    // response head.
    let limits = ConnectionLimits {
        max_idle: 0,
        max_head_bytes: ConnectionsConfig::LARGEST_HEAD.as_usize(),
        ..probe.client.limits
    };
    let invalid = |error: http::Error| Error::new(ErrorKind::Internal).with_cause(error);
    let host = probe.host(active);
    let host = HeaderValue::from_bytes(host.as_bytes()).map_err(|error| invalid(error.into()))?;
    let request = request.header(
        header::USER_AGENT,
        concat!("dgate/", env!("CARGO_PKG_VERSION")),
    );
    let (head, ()) = request.body(()).map_err(invalid)?.into_parts();
    let sender = Sender {
        client: &probe.client,
        peer: &Peer::new(probe.target.clone(), limits, || ()),
        transfer: TransferContext {
            ctx: None,
            upload: None,
            client: None,
            via: None,
            idle_timeout: None,
            is_idle_set_by_route: false,
        },
        connect_timeout: None,
        is_repeatable: false,
        begun: Instant::now(),
        stage,
    };
    let mut request = OutgoingRequest::from_head(head, &host);
    match sender
        .send(&mut request, &mut RequestBody::new(body))
        .await?
    {
        UpstreamReply::Response(response, _) | UpstreamReply::Switched(response, _) => Ok(response),
    }
}
