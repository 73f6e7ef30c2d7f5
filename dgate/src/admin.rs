//! The Admin API. All changes go through [`Control`](crate::control::Control), and this module
//! stores no state.

pub use dgate_admin::Running;
pub use dgate_program::{Admin, openapi};
#[cfg(feature = "cli")]
pub use dgate_telemetry::ring::LogLayer;
pub use dgate_telemetry::ring::LogRing;
