//! Passes reads to the next process, after this one has handed over the storage.
//!
//! A read and its result are encrypted [files](UnsavedFiles), like a
//! [deferred write](super::deferred_writes). They need no durability, because only a running
//! request waits for them.

use super::pending_reply::PendingReply;
use dgate_core::BoxError;
use dgate_ledger::{DocumentQuery, Ledger, StoredDocument, UnsavedFiles};
use dgate_model::resource::Key;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io;
use std::sync::Arc;
use std::time::SystemTime;

/// The kinds of files.
pub(super) const READ: &str = "read";
pub(super) const RESULT: &str = "result";

const ENCRYPTION_CONTEXT: &str = "unsaved/read";

/// A read of a module or a plugin.
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Read {
    Document {
        namespace: String,
        collection: String,
        id: String,
    },
    Page {
        namespace: String,
        collection: String,
        prefix: String,
        cursor: Option<String>,
        limit: usize,
    },
    PluginRecord {
        plugin: String,
        id: String,
    },
    /// Precedes a consistent read in a cluster, and finds nothing.
    CatchUp,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Found {
    pub(super) documents: Vec<FoundDocument>,
    /// The cursor of the next page.
    pub(super) next: Option<String>,
}

/// A document, or a plugin's record, which has no version and no revision.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct FoundDocument {
    pub(super) id: String,
    /// The value as JSON.
    pub(super) data: String,
    pub(super) version: u64,
    pub(super) revision: u64,
    pub(super) expires_at: Option<SystemTime>,
}

impl From<StoredDocument> for FoundDocument {
    fn from(stored: StoredDocument) -> Self {
        Self {
            id: stored.key.place().1.to_owned(),
            data: stored.data,
            version: stored.version,
            revision: stored.revision,
            expires_at: stored.expires_at.map(Into::into),
        }
    }
}

/// The error is a message for the module or plugin.
pub(super) type ReadOutcome = Result<Found, String>;

impl Read {
    /// Reads from this process's storage. Blocks the thread.
    pub(super) fn run(&self, ledger: &Ledger) -> Result<Found, BoxError> {
        let mut found = Found::default();
        match self {
            Self::Document {
                namespace,
                collection,
                id,
            } => {
                let stored = ledger.document(&Key::document(namespace, collection, id))?;
                found.documents.extend(stored.map(Into::into));
            }
            Self::Page {
                namespace,
                collection,
                prefix,
                cursor,
                limit,
            } => {
                let page = ledger.documents(&DocumentQuery {
                    state: None,
                    namespace: Some(namespace),
                    collection: Some(collection),
                    prefix,
                    after: cursor
                        .as_ref()
                        .map(|last| Key::document(namespace, collection, last)),
                    limit: *limit,
                    except: None,
                    owner: None,
                })?;
                found
                    .documents
                    .extend(page.items.into_iter().map(Into::into));
                found.next = page.next.map(|key| key.place().1.to_owned());
            }
            Self::PluginRecord { plugin, id } => {
                let record = ledger.plugin_record(plugin, id)?;
                found.documents.extend(record.map(|record| FoundDocument {
                    id: record.id,
                    data: record.data.to_string(),
                    expires_at: record.expires_at,
                    ..FoundDocument::default()
                }));
            }
            Self::CatchUp => {
                if let Some(log) = ledger.log() {
                    log.catch_up()?;
                }
            }
        }
        Ok(found)
    }

    /// Lets the next process read, and waits for the result.
    #[cfg(feature = "js")]
    pub(super) async fn defer(
        self,
        ledger: &Arc<Ledger>,
        files: &Arc<UnsavedFiles>,
    ) -> ReadOutcome {
        let for_thread = ledger.clone();
        let files = files.clone();
        let posted = dgate_model::blocking::spawn_blocking(move || self.post(&for_thread, &files));
        let reply = posted.await.map_err(|_| "the read failed")??;
        parse_outcome(ledger, reply.wait().await)
    }

    /// Like `defer`, but blocks the thread.
    pub(super) fn defer_blocking(&self, ledger: &Ledger, files: &Arc<UnsavedFiles>) -> ReadOutcome {
        parse_outcome(ledger, self.post(ledger, files)?.wait_blocking())
    }

    fn post(&self, ledger: &Ledger, files: &Arc<UnsavedFiles>) -> Result<PendingReply, String> {
        let name = files.new_name(ledger.run_id().into());
        encrypt(ledger, self)
            .and_then(|contents| files.post(&name, READ, contents.as_bytes()))
            .map_err(|error| format!("cannot pass the read to the next process: {error}"))?;
        Ok(PendingReply {
            files: files.clone(),
            name,
            kind: RESULT,
        })
    }
}

fn parse_outcome(ledger: &Ledger, contents: Option<Vec<u8>>) -> ReadOutcome {
    let contents = contents.ok_or(
        "this process has handed over the storage, and the next one has not responded: retry the request",
    )?;
    decrypt::<ReadOutcome>(ledger, &contents)
        .map_err(|error| format!("cannot decode the result from the next process: {error}"))?
}

/// Serves the reads with these names.
pub(super) fn serve(ledger: &Ledger, files: &UnsavedFiles, names: &[String]) -> io::Result<()> {
    // All of the reads have started before this call, so one catch-up serves them all.
    let mut caught_up = None;
    for name in names {
        if files.is_deferring() {
            break;
        }
        let Some(contents) = files.take(name, READ)? else {
            continue;
        };
        let run = |read: Read| read.run(ledger).map_err(|error| error.to_string());
        let outcome: ReadOutcome = match decrypt(ledger, &contents) {
            Ok(Read::CatchUp) => {
                let result = caught_up.get_or_insert_with(|| run(Read::CatchUp).map(drop));
                result.clone().map(|()| Found::default())
            }
            Ok(read) => run(read),
            Err(error) => Err(format!("the next process cannot decode the read: {error}")),
        };
        files.post(name, RESULT, encrypt(ledger, &outcome)?.as_bytes())?;
    }
    Ok(())
}

/// Deletes the reads and results for which no process waits any more.
pub(super) fn remove_abandoned(files: &UnsavedFiles) -> io::Result<()> {
    for kind in [READ, RESULT] {
        for name in files.list(kind)? {
            files.remove(&name, kind)?;
        }
    }
    Ok(())
}

fn encrypt(ledger: &Ledger, message: &impl Serialize) -> io::Result<String> {
    let (_, codec) = ledger.storage();
    Ok(codec.seal(ENCRYPTION_CONTEXT, &serde_json::to_string(message)?))
}

fn decrypt<T: DeserializeOwned>(ledger: &Ledger, contents: &[u8]) -> Result<T, BoxError> {
    let (_, codec) = ledger.storage();
    let text = codec.open(ENCRYPTION_CONTEXT, str::from_utf8(contents)?)?;
    Ok(serde_json::from_str(&text)?)
}
