//! Admission control: checks disk space and the storage quota before an entry is committed or
//! proposed to the cluster.
//!
//! The node that receives a change decides based on its own disk and quota. The check must come
//! first because a node stores log entries in order, so an entry that does not fit would block the
//! deletions that follow it.

use super::command::{Action, Command, RolloutCommand};
use super::queue_command::QueueCommand;
use super::{Entry, Ledger, Op, Rejection};
use dgate_model::resource::{Document, Key, Spec, is_plugin_record};
use dgate_store::{Priority, StoreError};
use std::time::{Duration, Instant};

/// How long one change may spend reclaiming space. The next change continues the work.
const MAX_RECLAIM_TIME: Duration = Duration::from_secs(1);

impl Entry {
    /// Returns whether the entry only deletes data or stops a rollout. Such entries may use the
    /// reserved space of a full disk.
    pub fn is_urgent(&self) -> bool {
        match &self.command {
            Command::Change { .. } => self.change.ops.iter().all(|op| matches!(op, Op::Delete(_))),
            Command::Increment(_) | Command::Assemble(_) | Command::Migrate(_) => false,
            // A full disk must not keep a queue from draining.
            Command::Queue(command) => matches!(**command, QueueCommand::Settle { .. }),
            Command::Rollout(command) => matches!(
                **command,
                RolloutCommand::Settle(_)
                    | RolloutCommand::Steer {
                        action: Action::Abort
                            | Action::Pause
                            | Action::Fail { .. }
                            | Action::Expire { .. }
                            | Action::Outdate { .. },
                        ..
                    }
            ),
        }
    }

    /// Returns the key and data size of each document that the entry writes. Plugin records and
    /// documents from the configuration file count as configuration instead, because the gateway
    /// needs them to operate.
    fn written_documents(&self) -> Vec<(Key, u64)> {
        let mut documents = match &self.command {
            Command::Change { file: Some(_), .. } => Vec::new(),
            Command::Increment(counter) => vec![(counter.0.clone(), 0)],
            _ => self
                .change
                .ops
                .iter()
                .filter_map(|op| Some((op.key(), data_size(document(op)?))))
                .collect(),
        };
        if let Command::Queue(command) = &self.command
            && let QueueCommand::Send {
                namespace,
                messages,
            } = &**command
        {
            documents.extend(messages.iter().map(|message| {
                let key = Key::document(namespace, &message.queue, &message.id);
                (key, message.data.len() as u64)
            }));
        }
        documents.retain(|(key, _)| !is_plugin_record(key));
        documents
    }
}

impl Ledger {
    /// Checks that there is enough space for an entry, and reclaims the space of deleted data if
    /// necessary. This call blocks.
    ///
    /// # Errors
    /// Returns [`Rejection::Storage`] if the disk is full or the quota is exceeded, and
    /// [`Rejection::QueueFull`] if a queue is.
    pub fn admit(&self, entry: &Entry) -> Result<(), Rejection> {
        self.admit_messages(entry)?;
        if self.is_in_memory || entry.options.dry_run || entry.is_urgent() {
            return Ok(());
        }
        let documents = entry.written_documents();
        let deadline = Instant::now() + MAX_RECLAIM_TIME;
        while let Some(mut space_error) = self.space_error(&documents) {
            // Exempt restores from the quota: the same data may take more space in another store,
            // but a backup must be restorable under the same quota.
            if entry.options.identity.is_some() && matches!(space_error, StoreError::Quota { .. }) {
                return self
                    .space_error(&[])
                    .map_or(Ok(()), |full| Err(full.into()));
            }
            let freed_space = Instant::now() < deadline && self.store.reclaim();
            if !freed_space {
                let records = self.deletion_record_sizes();
                if let StoreError::Quota { note, .. } = &mut space_error {
                    *note = (records.count > 0).then(|| records.to_string());
                }
                self.store.report_rejected_write(&space_error);
                return Err(space_error.into());
            }
        }
        Ok(())
    }

    /// Returns the disk space or quota error that writing these documents would cause. Other
    /// storage errors are left for the write to report.
    fn space_error(&self, documents: &[(Key, u64)]) -> Option<StoreError> {
        let is_in_cluster = self.log().is_some();
        // On a single node the write itself is checked, and a no-op change needs no space.
        if documents.is_empty() && !is_in_cluster {
            return None;
        }
        let priority = if documents.is_empty() {
            Priority::Normal
        } else {
            Priority::Low
        };
        let data: u64 = documents.iter().map(|(_, size)| size).sum();
        // The cluster log stores a second copy.
        let bytes = if is_in_cluster { 2 * data } else { data };
        let mut space_check = self.store.check_free_space(bytes, priority);
        // In a cluster even a replacement grows the log, so it is exempt from the quota but not
        // from the disk space check.
        let allows_replacements =
            !is_in_cluster || matches!(space_check, Err(StoreError::Quota { .. }));
        if space_check.is_err() && allows_replacements && self.only_replaces(documents) {
            if !is_in_cluster {
                return None;
            }
            space_check = self.store.check_free_space(bytes, Priority::Normal);
        }
        space_check
            .err()
            .filter(|error| matches!(error, StoreError::Full { .. } | StoreError::Quota { .. }))
    }

    /// Whether all these documents exist, and none of them grows.
    fn only_replaces(&self, documents: &[(Key, u64)]) -> bool {
        documents.iter().all(|(key, size)| {
            matches!(self.document(key), Ok(Some(old)) if old.data.len() as u64 >= *size)
        })
    }
}

pub(super) fn document(op: &Op) -> Option<&Document> {
    match op {
        Op::Write(document) => Some(document),
        Op::Put(spec, _) | Op::Restore(spec) => match &**spec {
            Spec::Document(document) => Some(document),
            _ => None,
        },
        Op::Delete(_) => None,
    }
}

fn data_size(document: &Document) -> u64 {
    serde_json::to_vec(&document.data).map_or(0, |json| json.len() as u64)
}
