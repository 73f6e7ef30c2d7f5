//! Sends a test's WebSocket handshake to its gateway, which has no listener.
//!
//! The gateway expects hyper's `OnUpgrade`, which has no public constructor. So hyper serves a fixed
//! handshake on an in-memory connection, and that connection becomes the WebSocket's.

use super::Serve;
use dgate_core::{Request, Response};
use http::StatusCode;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use std::io;
use std::net::IpAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::{mpsc, oneshot};

const HANDSHAKE: &[u8] = b"GET / HTTP/1.1\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n";

/// The buffer size in each direction.
const CAPACITY: usize = 16 * 1024;

/// Returns the gateway's response, and the client's end of the connection if the status is 101.
pub(super) async fn send(
    serve: Serve,
    mut request: Request,
    ip: IpAddr,
) -> io::Result<(Response, Option<DuplexStream>)> {
    let (mut client, server) = tokio::io::duplex(CAPACITY);
    client.write_all(HANDSHAKE).await?;
    let (sender, mut handshakes) = mpsc::unbounded_channel();
    let service = service_fn(move |handshake: http::Request<Incoming>| {
        // Dropping `reply` closes the connection.
        let (reply, response) = oneshot::channel::<Response>();
        let _ = sender.send((hyper::upgrade::on(handshake), reply));
        response
    });
    let connection = http1::Builder::new().serve_connection(TokioIo::new(server), service);
    tokio::spawn(connection.with_upgrades());
    let (upgrade, reply) = handshakes.recv().await.ok_or(io::ErrorKind::BrokenPipe)?;

    request.extensions_mut().insert(upgrade);
    let mut response = serve(request, ip).await;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Ok((response, None));
    }
    // The request is complete when its response body is dropped, as a server would drop it.
    let mut switching = Response::new(std::mem::take(response.body_mut()));
    *switching.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let _ = reply.send(switching);
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(client.read_u8().await?);
    }
    Ok((response, Some(client)))
}
