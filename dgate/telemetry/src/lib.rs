//! What a DGate process reports about itself: the log, the metrics, and their export by OTLP.
//!
//! This is an inner crate of `dgate`, and no public API. It may use `dgate-core`, `dgate-model` and `dgate-api`. It does
//! not know the gateway: the export reads that through a trait. Each access record passes here, so it is optimized for
//! speed.

#![allow(
    missing_docs,
    reason = "the API check requires them for what `dgate` exports"
)]

#[cfg(feature = "logging")]
pub mod logging;
pub mod metrics;
#[cfg(feature = "otlp")]
pub mod otlp;
pub mod ring;
