//! The reasons for rejecting a changeset, and their conversion to diagnostics.

use super::LedgerError;
use super::change::MAX_LISTED;
use dgate_model::StartError;
use dgate_model::config::ConfigError;
use dgate_model::config::{Diagnostic, Span, reportable};
use dgate_model::input::DiagnosticKind;
use dgate_model::problem::{Problem, ProblemKind};
use dgate_model::resource::{Key, Kind};
use dgate_store::StoreError;
use std::path::Path;

/// The reason that a changeset was rejected. A rejected changeset has no effect.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Rejection {
    /// The input is invalid. Contains all errors.
    #[error("{}", lines(.0))]
    Invalid(Vec<Diagnostic>),
    /// Paths or domains conflict with each other.
    #[error("{}", lines(.0))]
    Conflict(Vec<Diagnostic>),
    /// The state is not at the expected revision.
    #[error("the current revision is {current}, expected {expected}")]
    Revision {
        /// The current revision.
        current: u64,
        /// The expected revision.
        expected: u64,
    },
    /// The condition of `If-Match` or `If-None-Match` is not met.
    #[error("{0}")]
    Precondition(String),
    /// The target revision of a rollback does not exist or is no longer stored.
    #[error("revision {0} does not exist or is no longer stored")]
    NoRevision(u64),
    /// The resource to delete does not exist.
    #[error("{0} does not exist")]
    NotFound(Key),
    /// The resource cannot be deleted because other resources refer to it.
    #[error("{key} is still used by {}", names(.by))]
    Referenced {
        /// The resource to delete.
        key: Key,
        /// The resources whose references prevent the deletion.
        by: Vec<Key>,
    },
    /// The store cannot be read or written.
    #[error("{0}")]
    Storage(StoreError),
    /// The stored data cannot be read.
    #[error("{0}")]
    Unreadable(LedgerError),
    /// The cluster has no quorum because too few nodes are reachable.
    #[error("too few nodes of the cluster can be reached: nothing was changed")]
    NoQuorum,
    /// The outcome is unknown, because the cluster lost its leader before the change was confirmed,
    /// or because this node received the change's result only as part of a snapshot.
    #[error(
        "the cluster could not confirm this change, which may still take effect: read first, or repeat it with \
         expected_revision"
    )]
    Unconfirmed,
    /// A queue has no room for the new messages.
    #[error(
        "queue `{}` is full, with {limit} messages: retry later, delete its dead letters, or raise `max_messages`",
        .queue.path()
    )]
    QueueFull {
        /// The queue's collection.
        queue: Key,
        /// The queue's `max_messages`.
        limit: u64,
    },
    /// The namespace already has a running or paused rollout.
    #[error(
        "rollout {id} is in progress in namespace `{namespace}`: wait for it, or promote or abort it"
    )]
    RolloutInProgress {
        /// The namespace that already has a rollout.
        namespace: String,
        /// The ID of the rollout in progress.
        id: u64,
    },
    /// The rollout has already ended.
    #[error("rollout {0} has already ended")]
    RolloutEnded(u64),
    /// The rollout does not exist.
    #[error("rollout {0} does not exist or is no longer stored")]
    NoRollout(u64),
    /// This node is not replicating from its cluster. Contains the reason.
    #[error("{0}; nothing was changed: send the change to another node")]
    Detached(String),
    /// The change includes none of the resources that its owner currently manages.
    #[error("{0}")]
    Owned(String),
    /// The change includes resources of other owners. Contains a summary, and a diagnostic that
    /// locates each resource in the input.
    #[error("{0}")]
    OwnedByOthers(String, Vec<Diagnostic>),
    /// The author's role does not permit the change.
    #[error("{0}")]
    Forbidden(String),
    /// A resource that the change would write or delete was modified after the change's base
    /// revision.
    #[error(
        "{key} has changed in revision {revision}, after revision {since}: review that change first"
    )]
    Changed {
        /// The resource that was modified.
        key: Key,
        /// The revision that last modified the resource.
        revision: u64,
        /// The revision that the change was based on.
        since: u64,
    },
    /// The change would create a resource, but the retained history is too short to tell whether
    /// that resource was deleted after the base revision.
    #[error(
        "{key} may have been deleted after revision {since}, which is older than the stored history: review the change \
         again"
    )]
    HistoryTruncated {
        /// The resource that would be created.
        key: Key,
        /// The revision that the change was based on.
        since: u64,
    },
    /// A new rollout would not change any route.
    #[error("the changes affect no route of the namespace: apply them without a rollout")]
    NoAffectedRoute,
}

/// A resource or document in the input that belongs to another owner.
pub(super) struct OwnershipConflict {
    key: Key,
    owner: String,
    pointer: String,
}

impl OwnershipConflict {
    pub(super) fn new(key: &Key, owner: &str, pointer: &str) -> Self {
        Self {
            key: key.clone(),
            owner: owner.to_owned(),
            pointer: pointer.to_owned(),
        }
    }

    fn to_diagnostic(&self) -> Diagnostic {
        let detail = format!("{} belongs to `{}`", self.key, self.owner);
        Diagnostic::new(&self.pointer, Span::NONE, detail)
    }
}

impl From<StoreError> for Rejection {
    fn from(error: StoreError) -> Self {
        Self::Storage(error)
    }
}

impl From<LedgerError> for Rejection {
    fn from(error: LedgerError) -> Self {
        match error {
            LedgerError::Store(error) => Self::Storage(error),
            other => Self::Unreadable(other),
        }
    }
}

fn lines(diagnostics: &[Diagnostic]) -> String {
    reportable(diagnostics)
        .iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join("\n")
}

pub(super) fn names(keys: &[Key]) -> String {
    // The total number of documents is unknown, because the scan stops once it exceeds the limit.
    let documents = keys.iter().all(|key| key.kind == Kind::Document);
    let descriptions = keys.iter().take(MAX_LISTED).map(ToString::to_string);
    let descriptions = descriptions.collect::<Vec<_>>().join(", ");
    match keys.len().saturating_sub(MAX_LISTED) {
        0 => descriptions,
        _ if documents => format!("{descriptions} and more"),
        more => format!("{descriptions} and {more} more"),
    }
}

impl Rejection {
    /// Whether the change may have taken effect despite the error, for example before a failed
    /// sync.
    pub fn is_outcome_unknown(&self) -> bool {
        if let Self::Storage(error) = self {
            return !matches!(error, StoreError::Full { .. } | StoreError::Quota { .. });
        }
        matches!(self, Self::Unconfirmed | Self::Unreadable(_))
    }

    /// Creates the error for resources or documents that belong to other owners.
    pub(super) fn owned(all: &[OwnershipConflict]) -> Self {
        let errors: Vec<_> = all.iter().map(OwnershipConflict::to_diagnostic).collect();
        let descriptions = errors.iter().take(MAX_LISTED);
        let mut descriptions: Vec<_> = descriptions.map(|error| error.detail.clone()).collect();
        if all.len() > MAX_LISTED {
            descriptions.push(format!(
                "and {} more have other owners",
                all.len() - MAX_LISTED
            ));
        }
        let detail = format!(
            "{}: correct the files, or take over with `--take` (`take=true`)",
            descriptions.join(", ")
        );
        Self::OwnedByOthers(detail, errors)
    }

    /// Converts the rejection into a list of individual diagnostics.
    pub fn into_diagnostics(self) -> Vec<Diagnostic> {
        match self {
            Self::Invalid(found) | Self::Conflict(found) => found,
            other => vec![Diagnostic::new("", Span::NONE, other.to_string())],
        }
    }
}

// Internal API, used by `dgate-control` and other DGate crates.
#[doc(hidden)]
impl Rejection {
    /// Converts a rejection of the configuration file `source` into a startup error.
    pub fn into_start_error(self, source: Option<&Path>) -> StartError {
        StartError::Config(ConfigError::invalid(source, self.into_diagnostics()))
    }

    /// A single error at a JSON pointer of the input.
    pub fn invalid(pointer: impl Into<String>, detail: impl Into<String>) -> Self {
        Self::Invalid(vec![Diagnostic::new(pointer, Span::NONE, detail)])
    }

    /// A single error about the whole change.
    pub fn of_kind(kind: DiagnosticKind, detail: impl Into<String>) -> Self {
        Self::Invalid(vec![
            Diagnostic::new("", Span::NONE, detail).with_kind(kind),
        ])
    }

    /// Converts compiler errors into a rejection. `locate` returns the JSON pointer of a resource
    /// in the input.
    pub fn from_problems(problems: Vec<Problem>, locate: &dyn Fn(&Key) -> Option<String>) -> Self {
        let conflict = problems.iter().all(|p| p.kind == ProblemKind::Conflict);
        let diagnostics = problems
            .into_iter()
            .map(|p| {
                // Resources that are not in the input have no pointer.
                let other = p.other.as_ref().and_then(locate);
                let (pointer, source_position) = match (locate(&p.key), other) {
                    (Some(prefix), _) => (prefix + &p.pointer, p.source_position),
                    (None, Some(prefix)) if p.kind == ProblemKind::Conflict => {
                        (prefix + &p.pointer, p.source_position)
                    }
                    // Omit the field and position, which refer to the dependent resource.
                    (None, Some(prefix)) => (prefix, None),
                    (None, None) => (String::new(), p.source_position),
                };
                Diagnostic {
                    pointer,
                    span: None,
                    detail: format!("{}: {}", p.key, p.detail),
                    kind: p.diagnostic_kind,
                    source_position,
                }
            })
            .collect();
        if conflict {
            Self::Conflict(diagnostics)
        } else {
            Self::Invalid(diagnostics)
        }
    }
}
