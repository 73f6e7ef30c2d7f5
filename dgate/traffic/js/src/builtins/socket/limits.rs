//! Socket limits. They are derived from the module's memory and wall-clock limits, so they need no
//! separate settings.

use crate::engine::module_info::{Limits, ModuleInfo};
use crate::engine::websockets::SocketReservation;
use std::time::Duration;

/// A module may open one connection for each of this many bytes in `limits.memory`.
const MEMORY_PER_CONNECTION: usize = 32 * 1024;

impl Limits {
    pub(in crate::builtins) fn max_sockets(&self) -> usize {
        self.memory / MEMORY_PER_CONNECTION
    }

    /// Returns the maximum size of a message received from the network.
    pub(super) fn max_socket_message(&self) -> usize {
        self.memory / 16
    }

    pub(super) fn socket_idle_timeout(&self) -> Duration {
        self.wall.saturating_mul(10)
    }
}

impl ModuleInfo {
    /// Acquires a connection permit, or returns `None` if the module has reached its limit.
    pub(in crate::builtins) fn count_socket(&self) -> Option<SocketReservation> {
        self.sockets.count_connection(self.limits.max_sockets())
    }
}
