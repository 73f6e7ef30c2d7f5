//! Mock servers for `dgate/test`: upstreams on real loopback listeners, and `fetch` mocks. Both
//! call a handler in the test file to produce responses.

use super::{FileContext, TIMEOUT};
use crate::bridge::body::BodyCell;
use crate::bridge::message::Negotiation;
use crate::bridge::request::Request as JsRequest;
use crate::bridge::response::from_value;
use crate::engine::failure::Failure;
use crate::invocation::Invocation;
use dgate_core::body::boxed;
use dgate_core::{Request, Response};
use http_body_util::BodyExt;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rquickjs::Class;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use tokio::task::JoinSet;

/// A mock upstream's port, which is released on drop.
pub(super) enum MockListener {
    /// The accept loop. Aborting it also closes its connections.
    Serving(tokio::task::JoinHandle<()>),
    /// The port is reserved but does not accept connections.
    Down { _socket: socket2::Socket },
}

impl Drop for MockListener {
    fn drop(&mut self) {
        if let Self::Serving(task) = self {
            task.abort();
        }
    }
}

/// Opens a listener for the upstream `id`.
pub(super) fn listen(
    file_context: &Arc<FileContext>,
    id: u64,
) -> std::io::Result<(SocketAddr, MockListener)> {
    let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
    listener.set_nonblocking(true)?;
    let address = listener.local_addr()?;
    let listener = tokio::net::TcpListener::from_std(listener)?;
    let file_context = Arc::downgrade(file_context);
    let task = tokio::spawn(async move {
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                accepted = listener.accept() => {
                    // An accept error affects only that connection, so keep listening.
                    let Ok((stream, _)) = accepted else { continue };
                    let _ = stream.set_nodelay(true);
                    connections.spawn(serve_connection(file_context.clone(), id, address, stream));
                }
                Some(_) = connections.join_next() => {}
            }
        }
    });
    Ok((address, MockListener::Serving(task)))
}

/// Reserves an address that refuses connections.
pub(super) fn down() -> std::io::Result<(SocketAddr, MockListener)> {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None)?;
    socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into())?;
    let address = socket.local_addr()?.as_socket();
    let address = address.ok_or_else(|| std::io::Error::other("no address"))?;
    Ok((address, MockListener::Down { _socket: socket }))
}

async fn serve_connection(
    file_context: Weak<FileContext>,
    id: u64,
    address: SocketAddr,
    stream: tokio::net::TcpStream,
) {
    let service = service_fn(move |request: http::Request<hyper::body::Incoming>| {
        let file_context = file_context.clone();
        async move {
            let path = request.uri().path_and_query().map_or("/", |p| p.as_str());
            let url = format!("http://{address}{path}");
            let file_context = file_context.upgrade().ok_or("the test has ended")?;
            // An error closes the connection without a response.
            serve(&file_context, id, url, request.map(boxed)).await
        }
    });
    let _ = hyper::server::conn::http1::Builder::new()
        .serve_connection(TokioIo::new(stream), service)
        .await;
}

/// Calls the test's handler for upstream `id`, or its `fetch` mocks if `id` is 0. Exceptions are
/// returned as errors.
pub(super) async fn serve(
    file_context: &FileContext,
    id: u64,
    url: String,
    request: Request,
) -> Result<Response, String> {
    let (head, body) = request.into_parts();
    let body = body.collect().await.map_err(|e| e.to_string())?.to_bytes();
    let instance = file_context.instance.get().and_then(Weak::upgrade);
    let instance = instance.ok_or("the test has ended")?;
    let call = file_context.call(TIMEOUT);
    let mut invocation = Invocation::new(instance, call, tokio::time::Instant::now());
    let response = invocation
        .run(
            move |ctx, _| {
                let body = if body.is_empty() {
                    BodyCell::default()
                } else {
                    BodyCell::bytes(ctx, body)?
                };
                let request = JsRequest::from_parts(head.method, url, head.headers, body);
                let request = Class::instance(ctx.clone(), request)?;
                super::runner::serve(ctx, id, request)
            },
            move |ctx, vm, value| from_value(ctx, vm, value, &Negotiation::default()),
        )
        .await;
    invocation.finish();
    response.map_err(|failure| match failure {
        Failure::Thrown(thrown) => thrown.message,
        Failure::Limit(limit) => format!("the handler exceeded the limit `{}`", limit.as_str()),
        Failure::Internal(what) => what,
    })
}
