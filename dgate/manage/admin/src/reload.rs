//! The messages between `dgate reload` and the task that reloads the configuration file.

use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

/// A request to reload the configuration file, in the form of a channel for the result.
pub type ReloadRequest = oneshot::Sender<ReloadOutcome>;

/// The result of a reload.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReloadOutcome {
    /// The file is in effect, except for these settings, which need a restart.
    Applied(Vec<String>),
    /// The file has these errors, one per line.
    Invalid(String),
    /// The file was not applied for another reason.
    Failed(String),
}
