//! Dedicates upstream connections to one client for connection-based authentication.
//!
//! NTLM and Negotiate authenticate a connection, not a request (RFC 4559): the upstream treats all
//! later requests on it as requests from the same user. Once such a handshake begins, the upstream
//! connection therefore serves only one client connection, and closes with it. An HTTP/2 client
//! connection may carry requests of several users. For such clients, the upstream connection is
//! closed after the response.

use crate::exchange::Connection;
use crate::proxy_protocol::Addresses;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use parking_lot::Mutex;

/// Maximum number of upstream connections per client connection. If it is exceeded, the oldest one
/// is closed.
const MAX_CONNECTIONS: usize = 16;

/// Which client may use an upstream connection for the next request.
#[derive(Clone, Default)]
/// The connection is unauthenticated, so it returns to the shared pool.
pub(super) enum Owner {
    #[default]
    Anyone,
    /// The connection is reserved for this client connection.
    Client(Connection),
    /// The connection must be closed after the response.
    Nobody,
}

impl Owner {
    /// Returns `Client`, or `Nobody` if there is no client connection to bind to.
    pub(super) fn client(client: Option<&Connection>) -> Self {
        client.cloned().map_or(Self::Nobody, Self::Client)
    }
}

/// Identifies the pools to which a connection belongs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct PoolId {
    pub(super) endpoint: u64,
    /// The client in the connection's PROXY protocol header. A trusted proxy can send several
    /// clients' requests over one downstream connection.
    pub(super) client: Option<Addresses>,
}

/// The idle upstream connections of one client connection, with the ids of their pools.
struct DedicatedConnections<C>(Mutex<Vec<(PoolId, Box<C>)>>);

impl<C> Default for DedicatedConnections<C> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

/// Stores an idle upstream connection in the client connection that owns it.
#[cold]
pub(super) fn store_dedicated<C: Send + 'static>(
    owner: &Connection,
    pool: &PoolId,
    connection: Box<C>,
) {
    owner.with_state_or_default(|connections: &DedicatedConnections<C>| {
        let mut connections = connections.0.lock();
        connections.retain(|(other, _)| other != pool);
        if connections.len() >= MAX_CONNECTIONS {
            connections.remove(0);
        }
        connections.push((*pool, connection));
    });
}

/// Takes the client's idle connection to an endpoint.
#[cold]
pub(super) fn take<C: Send + 'static>(owner: &Connection, pool: &PoolId) -> Option<Box<C>> {
    owner.with_existing_state(|connections: &DedicatedConnections<C>| {
        let mut connections = connections.0.lock();
        let index = connections.iter().position(|(other, _)| other == pool)?;
        Some(connections.remove(index).1)
    })?
}

/// Whether the client has an idle connection to an endpoint.
#[cold]
pub(super) fn has_dedicated<C: Send + 'static>(owner: &Connection, endpoint: u64) -> bool {
    let has_dedicated = |connections: &DedicatedConnections<C>| {
        connections
            .0
            .lock()
            .iter()
            .any(|(id, _)| id.endpoint == endpoint)
    };
    owner.with_existing_state(has_dedicated).unwrap_or_default()
}

/// Whether credentials authenticate the connection.
pub(crate) fn is_connection_auth(credentials: &HeaderValue) -> bool {
    uses_connection_scheme(credentials.as_bytes())
}

/// Returns whether the request carries connection-based credentials.
pub(super) fn has_connection_auth(headers: &HeaderMap) -> bool {
    [header::AUTHORIZATION, header::PROXY_AUTHORIZATION]
        .iter()
        .any(|name| headers.get_all(name).iter().any(is_connection_auth))
}

/// Returns whether credentials or a challenge use a connection-based scheme.
fn uses_connection_scheme(credentials: &[u8]) -> bool {
    let schemes: [&[u8]; 3] = [b"ntlm", b"negotiate", b"nego2"];
    let scheme = credentials
        .trim_ascii()
        .split(u8::is_ascii_whitespace)
        .next();
    scheme.is_some_and(|scheme| schemes.iter().any(|k| scheme.eq_ignore_ascii_case(k)))
}

/// Returns whether the response is a challenge for connection-based authentication.
#[inline]
pub(super) fn is_connection_auth_challenge(status: StatusCode, headers: &HeaderMap) -> bool {
    let has_challenge = |name: HeaderName| {
        let lines = headers.get_all(name).into_iter();
        let mut challenges = lines.flat_map(|line| line.as_bytes().split(|b| *b == b','));
        challenges.any(|challenge| uses_connection_scheme(challenge.trim_ascii()))
    };
    match status {
        StatusCode::UNAUTHORIZED => has_challenge(header::WWW_AUTHENTICATE),
        StatusCode::PROXY_AUTHENTICATION_REQUIRED => has_challenge(header::PROXY_AUTHENTICATE),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_connection_challenges_in_lists() {
        for (value, expected) in [
            ("NTLM", true),
            ("ntlm TlRMTVNTUAAB", true),
            ("Negotiate YII=", true),
            ("Basic realm=\"a\", Negotiate", true),
            ("Basic realm=\"ntlm\"", false),
            ("Bearer ntlm", false),
            ("", false),
        ] {
            let mut headers = HeaderMap::new();
            headers.append("www-authenticate", HeaderValue::from_static("Digest a=1"));
            headers.append("www-authenticate", HeaderValue::from_static(value));
            let has_challenge = |status| is_connection_auth_challenge(status, &headers);
            assert_eq!(
                has_challenge(StatusCode::UNAUTHORIZED),
                expected,
                "{value:?}"
            );
            assert!(
                !has_challenge(StatusCode::OK)
                    && !has_challenge(StatusCode::PROXY_AUTHENTICATION_REQUIRED)
            );
        }
    }
}
