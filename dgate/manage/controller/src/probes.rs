//! The HTTP server enabled by `--health`, which serves `/healthz`, `/readyz` and `/metrics`.

use crate::health::Health;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Request, Response, StatusCode};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

const MAX_CONNECTIONS: usize = 256;
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(2);

fn respond(health: &Health, path: &str) -> Response<String> {
    let status = match path {
        "/metrics" => {
            let mut response = Response::new(health.to_metrics());
            let format = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
            response.headers_mut().insert(CONTENT_TYPE, format);
            return response;
        }
        "/healthz" => StatusCode::OK,
        "/readyz" if health.is_ready() => StatusCode::OK,
        "/readyz" => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::NOT_FOUND,
    };
    let mut response = Response::new(format!("{status}\n"));
    *response.status_mut() = status;
    response
}

/// A handle to the probe server. Dropping it stops the server.
pub(crate) struct Probes {
    pub(crate) health: Health,
    _server: JoinSet<()>,
}

impl Probes {
    pub(crate) async fn start(address: Option<SocketAddr>) -> Result<Self, String> {
        let health = Health::default();
        let mut server = JoinSet::new();
        if let Some(address) = address {
            let listener = TcpListener::bind(address).await;
            let listener = listener.map_err(|error| {
                format!("--health {address}: {error}; choose a free address of this machine")
            })?;
            server.spawn(serve(listener, health.clone()));
        }
        Ok(Self {
            health,
            _server: server,
        })
    }
}

async fn serve(listener: TcpListener, health: Health) {
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        if connections.len() >= MAX_CONNECTIONS {
            connections.join_next().await;
        }
        let Ok((stream, _)) = listener.accept().await else {
            // The process has no file descriptor left.
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        connections.spawn(handle_connection(stream, health.clone()));
    }
}

async fn handle_connection(stream: TcpStream, health: Health) {
    let service = service_fn(|request: Request<_>| {
        let response = respond(&health, request.uri().path());
        std::future::ready(Ok::<_, Infallible>(response))
    });
    let connection = http1::Builder::new()
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service);
    // Errors and timeouts affect only this client, so they are ignored.
    let _ = tokio::time::timeout(CONNECTION_TIMEOUT, connection).await;
}
