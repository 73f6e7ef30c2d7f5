//! Ledger commands. Each [`Entry`](super::Entry) contains one, which determines how its operations
//! are applied.

use super::file::FileDeclarations;
use super::migration::{Migration, MigrationStep};
use super::queue_command::QueueCommand;
use dgate_model::resource::rollout::Settings;
use dgate_model::resource::{Increment, Key};
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use std::sync::Arc;

/// What an entry does.
#[derive(Clone, Debug)]
pub enum Command {
    /// Applies the operations.
    Change {
        /// The declarations of the configuration file, if the operations come from one.
        file: Option<FileDeclarations>,
        /// Whether a rollout counts as completed if the operations apply its candidate.
        completes_rollouts: bool,
    },
    /// Adds to the counter in a document.
    Increment(Box<(Key, Increment)>),
    /// Sends or settles messages, after the operations.
    Queue(Box<QueueCommand>),
    /// Starts or controls a rollout.
    Rollout(Box<RolloutCommand>),
    /// Represents the large entry that is assembled from the [pieces](super::pieces) with these
    /// IDs.
    Assemble(Vec<String>),
    /// Migrates the resources of an older release.
    Migrate(Arc<Migration>),
}

impl Command {
    /// Applies operations that come from the Admin API or an application.
    pub const CHANGE: Self = Self::Change {
        file: None,
        completes_rollouts: false,
    };

    pub(super) fn is_migration(&self) -> bool {
        matches!(self, Self::Migrate(_))
    }

    pub(super) fn is_migration_step(&self, step: MigrationStep) -> bool {
        matches!(self, Self::Migrate(migration) if migration.step == step)
    }

    /// The declarations of the configuration file, if the command comes from one.
    pub fn file(&self) -> Option<&FileDeclarations> {
        match self {
            Self::Change { file, .. } => file.as_ref(),
            Self::Increment(_)
            | Self::Queue(_)
            | Self::Rollout(_)
            | Self::Assemble(_)
            | Self::Migrate(_) => None,
        }
    }
}

impl From<RolloutCommand> for Command {
    fn from(command: RolloutCommand) -> Self {
        Self::Rollout(Box::new(command))
    }
}

/// A command that starts or controls a rollout.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RolloutCommand {
    /// Starts a rollout whose candidate consists of the entry's operations.
    Start(Settings),
    /// Like `Start`, but the operations may delete resources.
    Replace {
        settings: Settings,
        /// The rollout that the new one aborts, with its final statistics.
        older: Option<(u64, Json)>,
    },
    /// An ordinary change that also completes rollouts. The Raft log stores a [`Command::Change`]
    /// with `completes_rollouts` in this form.
    Overtake,
    /// A notification was delivered or abandoned.
    Settle(DeliveryReceipt),
    /// Applies an action to a rollout. `figures` are stored as its final statistics if it ends.
    Steer {
        id: u64,
        action: Action,
        figures: Json,
    },
}

/// What a rollout keeps if the entry ends it. Only a running node knows the statistics, and which
/// plugin settings are sensitive.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RolloutEnding {
    pub id: u64,
    /// The final statistics, unless the command contains them.
    pub figures: Option<Json>,
    /// The value of `Rollout::tried`.
    pub tried: Vec<Json>,
}

/// An action on a rollout. Automatic decisions include the state they were based on, and are
/// rejected if it has changed.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    Pause,
    Resume,
    Promote,
    Abort,
    /// Advances automatically because the current step has succeeded.
    Advance {
        round: u64,
        /// Replaces `Rollout::baseline`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        baseline: Option<Arc<str>>,
    },
    /// A user ends the step with this index.
    Next {
        step: usize,
        /// Replaces `Rollout::baseline`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        baseline: Option<Arc<str>>,
    },
    /// Successes have decreased, or a resource was not tried, which needs a manual decision.
    Question {
        round: u64,
        /// The subjects of the review, one per line.
        route: String,
        reason: String,
    },
    /// The deadline has passed.
    Expire {
        reason: String,
    },
    /// The candidate has exceeded a guard threshold.
    Fail {
        round: u64,
        reason: String,
    },
    /// The candidate does not compile on the current state.
    Outdate {
        reason: String,
    },
}

/// The final outcome of delivering an event.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct DeliveryReceipt {
    pub rollout: u64,
    pub sequence: u64,
    pub delivered: bool,
}
