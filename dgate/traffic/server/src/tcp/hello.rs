//! Peeks at a ClientHello to extract the server name, leaving the bytes in the socket for the TLS
//! handshake.

use crate::peek::has_more_than;
use dgate_core::BoxError;
use rustls::server::Acceptor;
use tokio::net::TcpStream;

/// The first bytes of a TLS handshake: the record type and the major version.
const TLS_RECORD_PREFIX: [u8; 2] = [22, 3];

/// The initial buffer size, which is enough for a ClientHello with post-quantum keys.
const INITIAL_BUFFER_SIZE: usize = 2 << 10;
/// The maximum ClientHello size. The whole message must fit into the socket's receive buffer.
const MAX_BYTES: usize = 32 << 10;

/// The ClientHello fields that are needed for routing.
pub(super) struct ClientHelloFields {
    pub(super) server_name: Option<Box<str>>,
    /// The client's first ALPN protocol.
    pub(super) protocol: Option<Vec<u8>>,
}

/// Peeks at the ClientHello. Returns `None` unless the connection starts with a valid one for TLS
/// 1.2 or later.
///
/// # Errors
/// Fails if the ClientHello is too large or truncated.
pub(super) async fn peek(stream: &TcpStream) -> Result<Option<ClientHelloFields>, BoxError> {
    let mut acceptor = Acceptor::default();
    let mut bytes = vec![0; INITIAL_BUFFER_SIZE];
    let mut peeked_len = 0;
    loop {
        let available = stream.peek(&mut bytes).await?;
        if !TLS_RECORD_PREFIX.starts_with(&bytes[..available.min(TLS_RECORD_PREFIX.len())]) {
            return Ok(None);
        }
        let mut unread = bytes.get(peeked_len..available).unwrap_or_default();
        while !unread.is_empty() {
            acceptor.read_tls(&mut unread)?;
            let accepted = match acceptor.accept() {
                Ok(Some(accepted)) => accepted,
                Ok(None) => continue,
                // This is not fatal: an HTTPS listener responds with an alert, and a stream's
                // upstream may accept the message.
                Err(_) => return Ok(None),
            };
            let hello = accepted.client_hello();
            let protocol = hello.alpn().and_then(|mut all| all.next());
            return Ok(Some(ClientHelloFields {
                server_name: hello.server_name().map(Into::into),
                protocol: protocol.map(<[u8]>::to_vec),
            }));
        }
        peeked_len = available;
        if peeked_len >= MAX_BYTES {
            return Err(format!("the ClientHello has more than {MAX_BYTES} bytes").into());
        }
        if peeked_len == bytes.len() {
            bytes.resize(2 * peeked_len, 0);
        }
        if has_more_than(stream, peeked_len).await? {
            continue;
        }
        if peeked_len < TLS_RECORD_PREFIX.len() {
            return Ok(None);
        }
        return Err("the connection ended within the ClientHello".into());
    }
}
