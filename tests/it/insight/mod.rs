//! How operators see what the gateway does: the dashboard, the status, explanations and telemetry.

mod dashboard;
mod editing;
mod explain;
mod spans;
mod status;
mod telemetry;
mod timing;
