//! Passes document writes to the next process, after this one has handed over the storage.
//!
//! Each write is an encrypted [file](UnsavedFiles). The next process renames the file before it
//! applies the write, so a crash never repeats an increment. The writer can wait for the outcome,
//! which returns in another file.

use super::pending_reply::PendingReply;
use super::write_documents;
use dgate_core::BoxError;
use dgate_ledger::{Applied, Command, Entry, Ledger, Rejection, UnsavedFiles, clock};
use serde::{Deserialize, Serialize};
use std::io;
use std::sync::Arc;

const LOG_TARGET: &str = "dgate::control::deferred_writes";

/// The kinds of files.
pub(super) const WRITE: &str = "write";
pub(super) const APPLYING: &str = "applying";
pub(super) const OUTCOME: &str = "outcome";

/// In a cluster, an awaited `put` or `delete` is dropped after this time, because other nodes may
/// have written since. Increments can be applied in any order.
const MAX_AGE: time::Duration = time::Duration::minutes(1);

const ENCRYPTION_CONTEXT: &str = "unsaved/write";

#[derive(Serialize, Deserialize)]
struct DeferredWrite {
    /// An encrypted [`Entry`].
    entry: String,
    awaits_outcome: bool,
}

/// What a module learns from a successful write.
#[derive(Serialize, Deserialize)]
pub(super) struct Receipt {
    pub(super) version: Option<u64>,
    pub(super) revision: Option<u64>,
    pub(super) counter: Option<i64>,
}

impl From<Applied> for Receipt {
    fn from(applied: Applied) -> Self {
        Self {
            version: applied.document.as_ref().map(|written| written.version),
            revision: applied.document.as_ref().map(|written| written.revision),
            counter: applied.counter,
        }
    }
}

/// Why a write has failed, with a message.
#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
pub(super) enum WriteFailure {
    #[error("{0}")]
    Conflict(String),
    #[error("{0}")]
    NotFound(String),
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    Unavailable(String),
    /// The write may have taken effect, or may still do so.
    #[error("{0}")]
    OutcomeUnknown(String),
}

impl WriteFailure {
    pub(super) fn unconfirmed() -> Self {
        let message =
            "the write was not confirmed and may still take effect: repeat it only if that is safe";
        Self::OutcomeUnknown(message.to_owned())
    }
}

impl From<Rejection> for WriteFailure {
    fn from(rejection: Rejection) -> Self {
        let message = rejection.to_string();
        match rejection {
            Rejection::Precondition(_) => Self::Conflict(message),
            Rejection::NotFound(_) => Self::NotFound(message),
            Rejection::Invalid(_) => Self::Invalid(message),
            Rejection::Unconfirmed => Self::unconfirmed(),
            other if other.is_outcome_unknown() => Self::OutcomeUnknown(message),
            _ => Self::Unavailable(message),
        }
    }
}

pub(super) type WriteOutcome = Result<Receipt, WriteFailure>;

/// Returns the files that replace the store, if this process has handed over the storage.
pub(super) fn deferring_files(ledger: &Ledger) -> Option<&Arc<UnsavedFiles>> {
    let files = ledger.unsaved_files()?;
    files.is_deferring().then_some(files)
}

/// Leaves an entry for the next process, and returns the name of its file. Blocks the thread.
pub(super) fn defer(
    ledger: &Ledger,
    files: &UnsavedFiles,
    entry: &Entry,
    awaits_outcome: bool,
) -> io::Result<String> {
    let (_, codec) = ledger.storage();
    let write = DeferredWrite {
        entry: codec.seal(
            ENCRYPTION_CONTEXT,
            &String::from_utf8_lossy(&entry.to_bytes()),
        ),
        awaits_outcome,
    };
    let name = files.new_name(ledger.run_id().into());
    files.write(&name, WRITE, &serde_json::to_vec(&write)?)?;
    Ok(name)
}

/// Leaves an entry for the next process, and waits for its outcome.
#[cfg(feature = "js")]
pub(super) async fn defer_and_wait(
    ledger: &Arc<Ledger>,
    files: &Arc<UnsavedFiles>,
    entry: Entry,
) -> WriteOutcome {
    let ledger = ledger.clone();
    let files = files.clone();
    let request = move || request_outcome(&ledger, &files, &entry);
    let requested = dgate_model::blocking::spawn_blocking(request).await;
    let reply = requested.map_err(|_| WriteFailure::unconfirmed())??;
    parse_outcome(reply.wait().await)
}

/// Like `defer_and_wait`, but blocks the thread.
pub(super) fn defer_and_wait_blocking(
    ledger: &Ledger,
    files: &Arc<UnsavedFiles>,
    entry: &Entry,
) -> WriteOutcome {
    parse_outcome(request_outcome(ledger, files, entry)?.wait_blocking())
}

fn request_outcome(
    ledger: &Ledger,
    files: &Arc<UnsavedFiles>,
    entry: &Entry,
) -> Result<PendingReply, WriteFailure> {
    let name = defer(ledger, files, entry, true).map_err(|error| {
        WriteFailure::OutcomeUnknown(format!(
            "cannot pass the write to the next process: {error}"
        ))
    })?;
    Ok(PendingReply {
        files: files.clone(),
        name,
        kind: OUTCOME,
    })
}

fn parse_outcome(contents: Option<Vec<u8>>) -> WriteOutcome {
    let outcome = contents.and_then(|contents| serde_json::from_slice(&contents).ok());
    outcome.unwrap_or_else(|| Err(WriteFailure::unconfirmed()))
}

/// Applies the deferred writes in their order.
///
/// # Errors
/// The remaining writes must be submitted again.
pub(super) fn submit(ledger: &Ledger, files: &UnsavedFiles) -> Result<(), BoxError> {
    for name in files.list(WRITE)? {
        let Some(contents) = files.read(&name, WRITE)? else {
            continue;
        };
        if files.is_deferring() {
            break;
        }
        // This fails if the store is closed or has failed, in which case the file must stay.
        ledger.sync()?;
        files.change_kind(&name, WRITE, APPLYING)?;
        match parse(ledger, &contents) {
            Ok((mut entry, awaits_outcome)) => {
                entry.stamp();
                let result = write_documents(ledger, entry);
                if let Err(rejection) = &result
                    && may_succeed_later(rejection)
                {
                    files.change_kind(&name, APPLYING, WRITE)?;
                    return Err(rejection.to_string().into());
                }
                if awaits_outcome && files.has_predecessor() {
                    let outcome: WriteOutcome = result.map(Into::into).map_err(Into::into);
                    files.write(&name, OUTCOME, &serde_json::to_vec(&outcome)?)?;
                } else if let Err(error) = result {
                    tracing::warn!(target: LOG_TARGET, %error, "a write of the previous process has failed");
                }
            }
            Err(error) => {
                tracing::warn!(target: LOG_TARGET, %error, "skipping a write of the previous process");
            }
        }
        files.remove(&name, APPLYING)?;
    }
    Ok(())
}

fn parse(ledger: &Ledger, contents: &[u8]) -> Result<(Entry, bool), BoxError> {
    let write: DeferredWrite = serde_json::from_slice(contents)?;
    let (_, codec) = ledger.storage();
    let entry = Entry::from_bytes(codec.open(ENCRYPTION_CONTEXT, &write.entry)?.as_bytes())?;
    if !entry.changes_only_documents() {
        return Err("it changes more than documents".into());
    }
    let is_increment = matches!(entry.command, Command::Increment(_));
    let is_stale = ledger.log().is_some() && clock::now() - entry.at > MAX_AGE;
    if write.awaits_outcome && !is_increment && is_stale {
        return Err("it is too old, and could undo a later change".into());
    }
    Ok((entry, write.awaits_outcome))
}

/// Whether a write had no effect, for a reason that can pass.
fn may_succeed_later(rejection: &Rejection) -> bool {
    match rejection {
        Rejection::NoQuorum | Rejection::Detached(_) => true,
        Rejection::Storage(error) => error.is_write_rejection(),
        _ => false,
    }
}
