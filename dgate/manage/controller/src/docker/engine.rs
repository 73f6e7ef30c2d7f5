//! A client for the Docker or Podman Engine API. It sends only GET requests, so a socket proxy can
//! block all other methods.

use super::container::{Container, Details, Summary};
use http::{Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::Notify;
use tokio::task::JoinSet;

const TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RESPONSE: usize = 64 << 20;

/// The path that streams container and network events. It does not filter by action, because Podman
/// names some actions differently.
const EVENTS: &str = "/events?filters=%7B%22type%22%3A%5B%22container%22%2C%22network%22%5D%7D";

/// A response and the task that drives its connection.
struct Exchange {
    response: Response<Incoming>,
    _connection: JoinSet<()>,
}

pub(super) struct Engine {
    /// A path, or a URL with `unix://` or `tcp://`.
    socket: String,
}

impl Engine {
    pub(super) fn new(socket: String) -> Result<Self, String> {
        let scheme = socket.split_once("://").map(|(scheme, _)| scheme);
        if !matches!(scheme, None | Some("unix" | "tcp")) {
            return Err("--socket or DOCKER_HOST: expected a path, `unix://PATH`, or `tcp://HOST:PORT` without TLS".to_owned());
        }
        Ok(Self { socket })
    }

    /// Lists all containers, and fetches the state and ports of the ones selected by
    /// `needs_details`. A container that cannot be inspected keeps its data from `earlier`.
    pub(super) async fn containers(
        &self,
        earlier: &[Container],
        needs_details: impl Fn(&Container) -> bool,
    ) -> Result<Vec<Container>, String> {
        let prefix = self.version_prefix().await?;
        let summaries: Option<Vec<Summary>> = self
            .read(&format!("{prefix}/containers/json?all=1"))
            .await?;
        let summaries =
            summaries.ok_or_else(|| self.failure("the container list endpoint was not found"))?;
        let mut containers = Vec::new();
        for mut container in summaries.into_iter().map(Container::from) {
            if needs_details(&container) {
                let path = format!("{prefix}/containers/{}/json", container.id);
                match self.read::<Details>(&path).await {
                    Ok(Some(details)) => container.add_details(details),
                    // The container was removed after it was listed.
                    Ok(None) => continue,
                    Err(cause) => {
                        let known = earlier.iter().find(|known| known.id == container.id);
                        container = known.cloned().unwrap_or(container);
                        container.failure = Some(cause);
                    }
                }
            }
            containers.push(container);
        }
        Ok(containers)
    }

    /// Notifies `changed` once connected and after each relevant event, until the engine closes the
    /// stream.
    pub(super) async fn follow_events(&self, changed: &Notify) -> Result<(), String> {
        let path = self.version_prefix().await? + EVENTS;
        let mut exchange = self.get(&path).await?;
        let status = exchange.response.status();
        if status != StatusCode::OK {
            return Err(self.failure(format_args!("the events endpoint returned {status}")));
        }
        changed.notify_one();
        while let Some(Ok(frame)) = exchange.response.body_mut().frame().await {
            let mut lines = frame
                .data_ref()
                .into_iter()
                .flat_map(|data| data.split(|byte| *byte == b'\n'));
            if lines.any(is_relevant_event) {
                changed.notify_one();
            }
        }
        Ok(())
    }

    /// Returns the path prefix for the engine's own API version, because each Docker release
    /// accepts only some versions.
    async fn version_prefix(&self) -> Result<String, String> {
        let exchange = self.get("/_ping").await?;
        let version = exchange
            .response
            .headers()
            .get("api-version")
            .and_then(|version| version.to_str().ok());
        Ok(version
            .map(|version| format!("/v{version}"))
            .unwrap_or_default())
    }

    /// Fetches a JSON response. Returns `None` on status 404.
    async fn read<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>, String> {
        let mut exchange = self.get(path).await?;
        match exchange.response.status() {
            StatusCode::OK => {}
            StatusCode::NOT_FOUND => return Ok(None),
            status => return Err(self.failure(format_args!("received status {status} for {path}"))),
        }
        let body = Limited::new(exchange.response.body_mut(), MAX_RESPONSE).collect();
        let body = tokio::time::timeout(TIMEOUT, body)
            .await
            .map_err(|_| self.failure("the request timed out"))?;
        let bytes = body.map_err(|error| self.failure(error))?.to_bytes();
        serde_json::from_slice(&bytes)
            .map_err(|error| self.failure(format_args!("{path}: {error}")))
    }

    async fn get(&self, path: &str) -> Result<Exchange, String> {
        let result = tokio::time::timeout(TIMEOUT, self.connect_and_send(path)).await;
        let result = result.map_err(|_| self.failure("the request timed out"))?;
        result.map_err(|error| {
            self.failure(format_args!(
                "{error}; check --socket, and that this user may open it"
            ))
        })
    }

    async fn connect_and_send(&self, path: &str) -> Result<Exchange, dgate_core::BoxError> {
        let request = Request::get(path)
            .header(header::HOST, "localhost")
            .body(String::new())?;
        match self.socket.strip_prefix("tcp://") {
            Some(address) => send(TcpStream::connect(address).await?, request).await,
            None => {
                send(
                    UnixStream::connect(self.socket.trim_start_matches("unix://")).await?,
                    request,
                )
                .await
            }
        }
    }

    fn failure(&self, cause: impl std::fmt::Display) -> String {
        format!("cannot read from {}: {cause}", self.socket)
    }
}

async fn send(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Request<String>,
) -> Result<Exchange, dgate_core::BoxError> {
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let mut task = JoinSet::new();
    // Connection errors also surface through the response.
    task.spawn(async move { drop(connection.await) });
    let response = sender.send_request(request).await?;
    Ok(Exchange {
        response,
        _connection: task,
    })
}

/// Filters out `exec_*` events, three of which Docker emits per health check. An incomplete line is
/// treated as relevant.
fn is_relevant_event(line: &[u8]) -> bool {
    let event: serde_json::Value = serde_json::from_slice(line).unwrap_or_default();
    !line.is_empty()
        && !event["Action"]
            .as_str()
            .is_some_and(|action| action.starts_with("exec_"))
}
