//! Listeners, protocols and workers. A [`Server`] accepts connections, and a [`Handler`] responds
//! to their requests.
//!
//! Each worker is a thread with its own runtime, listening socket (`SO_REUSEPORT`) and upstream
//! connections, so that all work for a connection stays on its core.

pub use dgate_program::Server;
#[cfg(feature = "tls")]
pub use dgate_server::TlsKeys;
pub use dgate_server::{
    ConnInfo, ConnLimits, Drain, Guard, Handler, TlsInfo, Upload, check_limits,
};
