//! What the person on call and a container platform rely on: metrics, logs, shutdown and settings.

mod connections;
mod disk;
mod environment;
mod log;
mod metrics;
mod shutdown;
mod watch;
