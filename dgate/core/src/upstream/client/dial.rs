//! Opens raw TCP and TLS connections for code that implements its own protocol, such as a database
//! driver in a module. They use the same resolver, [`Target`] address restrictions and certificate
//! verification as HTTP requests.

use super::Client;
use super::connect::addresses;
use super::dial_types::{DialError, SocketTls, TlsConnection};
use super::happy_eyeballs::race;
use super::tls::SocketTlsConnector;
use super::tunnel::KEEP_ALIVE;
use crate::body::BoxError;
use crate::error::{Error, chain};
use crate::target::Target;
use crate::upstream::config::{TimeoutsConfig, TlsFields};
use crate::wire::write_batching::BatchedStream;
use serde_json::{Value, json};
use socket2::SockRef;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::time::timeout;

/// Resolves host names and opens raw TCP and TLS connections.
pub struct Dialer {
    client: Arc<Client>,
    tls_connector: SocketTlsConnector,
    fields: TlsFields,
}

impl Dialer {
    pub(crate) fn new(client: Arc<Client>) -> Self {
        Self {
            client,
            tls_connector: SocketTlsConnector::default(),
            fields: TlsFields::Socket,
        }
    }

    /// Sets which TLS settings error messages refer to. The default is a module's socket options.
    #[must_use]
    pub fn with_fields(self, fields: TlsFields) -> Self {
        Self { fields, ..self }
    }

    /// Returns the target's permitted IP addresses in order of preference.
    ///
    /// # Errors
    /// Fails if the host cannot be resolved or none of its addresses is allowed.
    pub async fn resolve(&self, target: &Target) -> Result<Vec<IpAddr>, DialError> {
        match addresses(target, &*self.client.resolver).await {
            Ok(found) => Ok(found.into_vec()),
            Err(error) => Err(lookup_error(&error)),
        }
    }

    /// Returns a fully qualified name's SRV records as objects with `name`, `port`, `priority` and
    /// `weight`.
    ///
    /// # Errors
    /// The lookup fails or takes too long.
    pub async fn srv(&self, name: &str) -> Result<Vec<Value>, DialError> {
        let records = with_lookup_timeout(self.client.resolver.srv(name)).await?;
        let objects = records.iter().map(|record| {
            let name = record.host.trim_end_matches('.');
            json!({"name": name, "port": record.port, "priority": record.priority, "weight": record.weight})
        });
        Ok(objects.collect())
    }

    /// Returns a fully qualified name's TXT records as arrays of strings.
    ///
    /// # Errors
    /// The lookup fails or takes too long.
    pub async fn txt(&self, name: &str) -> Result<Vec<Value>, DialError> {
        let records = with_lookup_timeout(self.client.resolver.txt(name)).await?;
        Ok(records.into_iter().map(Value::from).collect())
    }

    /// Connects to the first reachable address from [`Self::resolve`].
    ///
    /// # Errors
    /// No address accepts the connection in time.
    pub async fn connect(
        &self,
        addresses: Vec<IpAddr>,
        port: u16,
    ) -> Result<BatchedStream, DialError> {
        let connected = timeout(TimeoutsConfig::CONNECT, race(addresses, port)).await;
        let tcp = connected.map_err(|_| DialError::Timeout)??;
        tcp.set_nodelay(true)?;
        SockRef::from(&tcp).set_tcp_keepalive(&KEEP_ALIVE)?;
        Ok(BatchedStream::new(tcp))
    }

    /// Performs a TLS handshake on an open connection.
    ///
    /// # Errors
    /// A setting is invalid, or the handshake fails or takes too long.
    pub async fn secure(
        &self,
        tcp: BatchedStream,
        tls: SocketTls,
    ) -> Result<TlsConnection, DialError> {
        let handshake = self.tls_connector.connect(tcp, tls, self.fields);
        let secured = timeout(TimeoutsConfig::CONNECT, handshake).await;
        secured.map_err(|_| DialError::Timeout)?
    }
}

async fn with_lookup_timeout<T>(
    lookup: impl Future<Output = Result<T, BoxError>>,
) -> Result<T, DialError> {
    let found = timeout(TimeoutsConfig::CONNECT, lookup).await;
    let found = found.map_err(|_| DialError::Timeout)?;
    found.map_err(|error| DialError::Unresolved(error.to_string()))
}

fn lookup_error(error: &Error) -> DialError {
    let text = error.error_chain().unwrap_or_default();
    let causes = chain(std::error::Error::source(error));
    let mut causes = causes.filter_map(|cause| cause.downcast_ref::<io::Error>());
    if causes.any(|cause| cause.kind() == io::ErrorKind::PermissionDenied) {
        DialError::Forbidden(text)
    } else {
        DialError::Unresolved(text)
    }
}
