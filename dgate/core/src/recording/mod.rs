//! Observability: metrics, traces, health conditions and secret redaction.

pub mod condition;
mod conventions;
pub mod metrics;
pub mod secrets;
pub mod timeline;
