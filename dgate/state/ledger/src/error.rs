//! Errors while reading or writing the stored state.

use super::layout::FORMAT;
use dgate_store::StoreError;

/// The error returned when the stored state cannot be loaded.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LedgerError {
    /// The store reported an error.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A record is corrupt, or its encryption key is missing.
    #[error(
        "{0}; nothing was changed: restore the missing file or key, or start with another storage.path and restore a backup"
    )]
    Unreadable(#[from] Unreadable),
    /// The state was written in an unsupported format.
    #[error(
        "the stored state has format {found}, and this release reads formats 1 to {FORMAT}: run `dgate backup FILE` with the release that wrote it, and `dgate restore FILE` with this one on an empty storage.path"
    )]
    Format {
        /// The format of the stored state.
        found: u32,
    },
    /// The operating system's random number generator failed.
    #[error("cannot get random numbers: {0}")]
    Random(String),
}

/// The error returned when a backup fails.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error(transparent)]
    Ledger(#[from] LedgerError),
    /// The backup fell too far behind concurrent writes. Contains the buffer limit in MiB.
    #[error(
        "writes have replaced more than {0} MiB of documents that the backup had not read yet: retry with a faster connection or disk, or under less write load"
    )]
    TooSlow(usize),
    /// The node's state is being replaced by a snapshot from the cluster.
    #[error(
        "this node is installing the state of its cluster: repeat the backup later, or on another node"
    )]
    Replaced,
    /// The node no longer replicates from its cluster. Contains the reason.
    #[error("{0}; its backup would be outdated, so ask another node")]
    Excluded(String),
}

/// The error returned when a stored record cannot be decoded.
#[derive(Debug, thiserror::Error)]
#[error("the stored {what} cannot be read: {reason}")]
pub struct Unreadable {
    what: String,
    reason: String,
}

impl Unreadable {
    pub(super) fn new(what: impl ToString, reason: impl ToString) -> Self {
        Self {
            what: what.to_string(),
            reason: reason.to_string(),
        }
    }
}
