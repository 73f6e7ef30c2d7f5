//! What the gateway records about requests.

pub mod condition;
mod conventions;
pub mod metrics;
pub mod secrets;
pub mod timeline;
