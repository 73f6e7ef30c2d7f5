//! The active checks of an endpoint. A task sends each of them on a new connection, so that it also checks whether the
//! endpoint accepts connections. For a `tcp://` endpoint, that is the whole check, unless the settings describe a request.
//!
//! A server that speaks only gRPC refuses every `GET`. If a check without `grpc` is refused in that way, the health service
//! of gRPC decides.

use super::grpc::{self, GrpcFailure};
use super::{ActiveConfig, Health, cause_of};
use crate::body::{Body, RequestBody, Response};
use crate::error::{Error, ErrorKind, chain};
use crate::target::Target;
use crate::upstream::client::{Client, Outgoing, Peer, Sender, StageCell, Transfer, UpstreamReply};
use crate::upstream::config::{ConnectionsConfig, Limits, ProxyProtocol};
use http::request::Builder;
use http::{HeaderValue, Request, StatusCode, Version, header};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// Where the checks go.
#[derive(Clone)]
pub(crate) struct Probe {
    pub(crate) target: Target,
    pub(crate) client: Arc<Client>,
}

impl Probe {
    /// Whether the checks ask a `tcp://` endpoint over HTTP, as for the role of a database.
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
                // Another program answers there, which does not expect the PROXY header of the stream.
                self.client = Arc::new(Client {
                    proxy_protocol: ProxyProtocol::None,
                    tls: self.client.tls.clone(),
                    resolver: self.client.resolver.clone(),
                    https_proxy: None,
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
const SHORTEST: Duration = Duration::from_millis(10);
/// The first checks of all endpoints are spread over this time.
const SPREAD: Duration = Duration::from_secs(1);

pub(super) async fn run(health: Weak<Health>, active: ActiveConfig, probe: Probe) {
    let interval = active.interval.get().max(SHORTEST);
    // Connections wait for the first HTTP check of a `tcp://` endpoint.
    if !probe.is_http_for_tcp(&active) {
        tokio::time::sleep(interval.min(SPREAD).mul_f64(fastrand::f64())).await;
    }
    let probe = probe.with_settings(&active);
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        if health
            .upgrade()
            .is_some_and(|health| health.listings.load(Relaxed) == 0)
        {
            continue;
        }
        let limit = active.timeout.get();
        let result = match tokio::time::timeout(limit, check(&probe, &active)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(CheckFailure::NoResponse(error))) if error.is_resource_shortage() => {
                // The check says nothing about the endpoint.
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
        health.checked(&active, result);
    }
}

/// Why a check has failed.
#[derive(Debug, thiserror::Error)]
enum CheckFailure {
    #[error("health check: {}", cause_of(.0))]
    NoResponse(#[from] Error),
    #[error("health check returned status {0}")]
    Status(StatusCode),
    #[error("gRPC health check: {0}")]
    Grpc(#[from] GrpcFailure),
}

async fn check(probe: &Probe, active: &ActiveConfig) -> Result<(), CheckFailure> {
    if probe.target.is_tcp() {
        probe.client.open_tcp(&probe.target, None, None).await?;
        return Ok(());
    }
    if let Some(grpc) = &active.grpc {
        return check_grpc(probe, active, &grpc.service).await;
    }
    let request = Request::get(&active.path).header(header::ACCEPT, "*/*");
    let is_expected = |status| active.statuses.iter().any(|range| range.contains(status));
    let refusal = match send(probe, active, request, Body::empty()).await {
        Ok(response) if is_expected(response.status()) => return Ok(()),
        Ok(response) if asks_for_grpc(&response) => CheckFailure::Status(response.status()),
        Ok(response) => return Err(CheckFailure::Status(response.status())),
        Err(error) if is_reset_stream(&error) => error.into(),
        Err(error) => return Err(error.into()),
    };
    // An HTTP server also resets the stream if the handler of the path crashes.
    let may_be_crash = matches!(refusal, CheckFailure::NoResponse(_)) && active.path != "/";
    match check_grpc(probe, active, "").await {
        Ok(()) => Ok(()),
        // The server answers calls, and the settings do not say that it has a health service.
        Err(CheckFailure::Grpc(GrpcFailure::NoHealthService | GrpcFailure::UnknownServer)) => {
            if may_be_crash {
                Err(refusal)
            } else {
                Ok(())
            }
        }
        Err(CheckFailure::Grpc(GrpcFailure::NotGrpc(_))) => Err(refusal),
        Err(CheckFailure::NoResponse(error)) if !error.is_resource_shortage() => Err(refusal),
        Err(failure) => Err(failure),
    }
}

async fn check_grpc(
    probe: &Probe,
    active: &ActiveConfig,
    service: &str,
) -> Result<(), CheckFailure> {
    let response = send(probe, active, grpc::request(), grpc::request_body(service)).await?;
    Ok(grpc::judge(response, service).await?)
}

/// Whether this is how the gRPC servers of Go, Java and Node.js refuse a `GET`.
fn asks_for_grpc(response: &Response) -> bool {
    if response.version() != Version::HTTP_2 {
        return false;
    }
    match response.status() {
        StatusCode::UNSUPPORTED_MEDIA_TYPE => true,
        StatusCode::METHOD_NOT_ALLOWED => response.headers().contains_key(crate::grpc::STATUS),
        _ => false,
    }
}

/// Whether the endpoint has reset the stream, as the gRPC servers of C++, Python and Ruby do with a `GET`.
fn is_reset_stream(error: &Error) -> bool {
    let overloaded = [h2::Reason::REFUSED_STREAM, h2::Reason::ENHANCE_YOUR_CALM];
    chain(std::error::Error::source(error))
        .filter_map(|cause| cause.downcast_ref::<h2::Error>())
        .filter(|cause| cause.is_reset() && cause.is_remote())
        .filter_map(h2::Error::reason)
        .any(|reason| !overloaded.contains(&reason))
}

/// Sends a request on a new connection, which closes with the response.
async fn send(
    probe: &Probe,
    active: &ActiveConfig,
    request: Builder,
    body: Body,
) -> Result<Response, Error> {
    // A check outlives a change of the limits, so it accepts the largest head that they can allow.
    let limits = Limits {
        max_idle: 0,
        max_head_bytes: ConnectionsConfig::LARGEST_HEAD.as_usize(),
        ..probe.client.limits
    };
    let invalid = |error: http::Error| Error::new(ErrorKind::Internal).with_cause(error);
    let host = probe.host(active);
    let host = HeaderValue::from_str(host).map_err(|error| invalid(error.into()))?;
    let request = request.header(
        header::USER_AGENT,
        concat!("dgate/", env!("CARGO_PKG_VERSION")),
    );
    let (head, ()) = request.body(()).map_err(invalid)?.into_parts();
    let sender = Sender {
        client: &probe.client,
        peer: &Peer::new(probe.target.clone(), limits, || ()),
        transfer: Transfer {
            ctx: None,
            upload: None,
            client: None,
            via: None,
            idle_timeout: None,
        },
        connect_timeout: None,
        is_repeatable: false,
        begun: Instant::now(),
        stage: &StageCell::default(),
    };
    let mut request = Outgoing::from_head(head, &host);
    match sender
        .send(&mut request, &mut RequestBody::new(body))
        .await?
    {
        UpstreamReply::Answer(response, _) | UpstreamReply::Switched(response, _) => Ok(response),
    }
}
