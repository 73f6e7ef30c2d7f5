//! The control plane, through which all configuration changes pass.
//!
//! [`Control::apply`] plans a [`ChangeSet`], compiles the new state, commits it to the storage,
//! syncs it to disk, and then activates the new snapshot. An error before the commit leaves the
//! state unchanged.
//!
//! ```no_run
//! use dgate::config::{ConfigError, Node};
//! use dgate::control::{ChangeSet, Options};
//! use dgate::resource::read_bundle;
//!
//! # async fn run() -> Result<(), dgate::BoxError> {
//! let gateway = dgate::DGate::builder().listen("127.0.0.1:8080").start().await?;
//! let resources = Node::from_json(&serde_json::json!({
//!     "namespaces": [{ "name": "default" }],
//!     "services": [{ "name": "shop", "urls": ["http://127.0.0.1:9000"] }],
//!     "routes": [{ "name": "sale", "paths": ["/sale/**"], "service": "shop" }],
//! }));
//! let bundle = read_bundle(&resources).map_err(|errors| ConfigError::invalid(None, errors))?;
//! let control = gateway.control();
//! // `apply` blocks while it compiles and stores the change.
//! tokio::task::spawn_blocking(move || control.apply(ChangeSet::bundle(bundle), &Options::default())).await??;
//! gateway.wait().await?;
//! # Ok(()) }
//! ```

pub use dgate_ledger::{Change, LedgerError, Rejection, Unreadable};
pub use dgate_model::problem::Warning;
pub use dgate_program::control::{Applied, ChangeSet, Control, Options};
pub use dgate_store::StoreError;
