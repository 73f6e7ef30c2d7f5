//! Hands the upgraded connection of a 101 response to the code that sent the request, instead of
//! tunneling it to a client.

use super::connect::Stream;
use bytes::Bytes;
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};

/// Receives an upgraded upstream connection. Insert it into an exchange's `vars` to allow an
/// upgrade without a downstream client.
#[derive(Clone, Default)]
pub struct SwitchedConnection(Arc<Mutex<Option<(Stream, Bytes)>>>);

impl SwitchedConnection {
    pub(in crate::upstream) fn set(&self, connection: (Stream, Bytes)) {
        *self.0.lock() = Some(connection);
    }

    /// Takes the connection and any bytes read after the response head. Returns `None` if the
    /// upstream did not switch protocols.
    pub fn take(&self) -> Option<(impl AsyncRead + AsyncWrite + Send + Unpin + use<>, Bytes)> {
        let (stream, early) = self.0.lock().take()?;
        Some((stream.prepare_for_sharing().ok()?, early))
    }
}
