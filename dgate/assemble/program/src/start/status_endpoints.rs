//! Opens `admin.status_listen` as early as possible, so that health probes do not mistake a slow
//! startup for a dead process.
//!
//! The previous process may still be using the address. In that case, this process binds it only
//! after acquiring the storage lock and responds only once startup is complete, so that it never
//! responds on behalf of its predecessor.

use dgate_admin::{Status, StatusListener};
use dgate_gateway::Gateway;
use dgate_model::StartError;
use dgate_model::config::Config;
use dgate_server::InheritedListeners;
use dgate_server::acceptor::{Address, Listener};
use dgate_telemetry::ring::LogRing;
use std::sync::Arc;

/// The status listener during startup.
pub(super) struct StatusEndpoints {
    listener: StatusListener,
    address: Address,
    socket: SocketState,
}

enum SocketState {
    /// The address is inherited, or it could not be opened.
    Missing,
    /// The socket is bound, but connections wait until startup is complete.
    Waiting(Listener),
    Serving,
}

impl StatusEndpoints {
    /// Starts serving immediately if the address is free. Returns `None` if `admin.status_listen`
    /// is not set.
    pub(super) fn open_if_free(config: &Config, inherited: &InheritedListeners) -> Option<Self> {
        let mut endpoints = Self {
            address: Address::Tcp(config.admin.status_listen?.get()),
            listener: StatusListener::default(),
            socket: SocketState::Missing,
        };
        let is_inherited = inherited.unused().any(|other| *other == endpoints.address);
        if !is_inherited && let Ok(socket) = Listener::bind(&endpoints.address) {
            endpoints.address = socket.address().clone();
            endpoints.listener.listen(socket);
            endpoints.socket = SocketState::Serving;
        }
        Some(endpoints)
    }

    /// Takes the inherited socket or opens one, unless there is one already.
    pub(super) fn require_socket(
        &mut self,
        inherited: &mut InheritedListeners,
    ) -> Result<(), StartError> {
        if !matches!(self.socket, SocketState::Missing) {
            return Ok(());
        }
        let address = &self.address;
        let socket = inherited
            .take(address)
            .unwrap_or_else(|| Listener::bind(address))
            .map_err(StartError::io(format!("admin.status_listen on {address}")))?;
        self.address = socket.address().clone();
        self.socket = SocketState::Waiting(socket);
        Ok(())
    }

    /// Returns the socket's address, including the assigned port if port 0 was configured.
    pub(super) fn address(&self) -> &Address {
        &self.address
    }

    /// Switches the endpoints to reporting the running gateway's state.
    pub(super) fn complete_start(
        mut self,
        gateway: &Gateway,
        status: Arc<Status>,
        log_ring: LogRing,
    ) -> Result<StatusListener, StartError> {
        self.listener.report(gateway, status, log_ring)?;
        // Accept only now, so that probes queued during a restart do not receive a 503.
        if let SocketState::Waiting(socket) = self.socket {
            self.listener.listen(socket);
        }
        Ok(self.listener)
    }
}
