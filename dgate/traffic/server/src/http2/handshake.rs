//! Validates the handshake response for a WebSocket over HTTP/2, as an HTTP/1.1 client would (RFC
//! 6455 §4.1).
//!
//! An HTTP/2 client cannot do this, because it treats any 2xx status as success and does not know
//! the key. Validation runs before the access log is written, so that the log shows the status that
//! the client receives.

use data_encoding::BASE64;
use dgate_core::{BoxError, BoxFuture, Error, ErrorKind, Exchange, Request, Response};
use http::header::{SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, UPGRADE};
use http::{StatusCode, Version};
use sha1::{Digest as _, Sha1};

/// Appended to the key before hashing (RFC 6455 §1.3).
const GUID: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

type ResponseFuture = BoxFuture<Result<Response, BoxError>>;

/// Marks a WebSocket accepted by an application's handler. Unlike a tunnel, it does not close
/// itself during shutdown.
#[derive(Clone, Copy)]
pub(super) struct NeedsShutdownReset;

/// Validates the response to one WebSocket handshake.
pub struct WebSocketHandshake {
    ctx: Exchange,
    accept: String,
}

impl WebSocketHandshake {
    /// Creates the validator for an upgrade request. Returns `None` if the client validates the
    /// response itself.
    pub fn from_request(ctx: &Exchange, req: &Request) -> Option<Self> {
        if req.version() < Version::HTTP_2 {
            return None;
        }
        let key = req.headers().get(SEC_WEBSOCKET_KEY)?;
        let digest = Sha1::new().chain_update(key).chain_update(GUID).finalize();
        Some(Self {
            ctx: ctx.clone(),
            accept: BASE64.encode(&digest),
        })
    }

    /// Wraps `future` so that it fails unless the response is a valid upgrade or a rejection.
    pub fn check(self, future: ResponseFuture) -> ResponseFuture {
        Box::pin(async move {
            let mut response = future.await?;
            if let Some(violation) = self.violation(&response) {
                let error = Error::new(ErrorKind::UpstreamProtocol).with_detail(violation);
                return Err(error.into());
            }
            // A tunnel takes the upgrade out of the exchange.
            if self.ctx.wants_upgrade() {
                response.extensions_mut().insert(NeedsShutdownReset);
            }
            Ok(response)
        })
    }

    fn violation(&self, response: &Response) -> Option<String> {
        let status = response.status();
        let headers = response.headers();
        if status.is_success() {
            return Some(format!(
                "the response to a WebSocket handshake has status {} instead of 101: check the path, and that the \
                 `protocol` of the service is `auto` or `http1`",
                status.as_u16()
            ));
        }
        if status != StatusCode::SWITCHING_PROTOCOLS {
            return None;
        }
        let is_websocket = headers
            .get(UPGRADE)
            .is_some_and(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"websocket"));
        let has_valid_accept = headers
            .get(SEC_WEBSOCKET_ACCEPT)
            .is_some_and(|v| *v == self.accept);
        if is_websocket && has_valid_accept {
            return None;
        }
        let violation = "the response to a WebSocket handshake has an invalid or missing `Upgrade` or `Sec-WebSocket-Accept` header";
        Some(violation.to_owned())
    }
}
