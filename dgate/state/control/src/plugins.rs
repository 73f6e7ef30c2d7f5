//! Persistent storage for plugins. Plugin records are stored as
//! [documents](dgate_model::resource::PLUGIN_RECORDS) in the ledger.

use super::deferred_reads::Read;
use super::deferred_writes::{WriteFailure, defer, defer_and_wait_blocking, deferring_files};
use super::{ChangeSet, Ledger, Options, Rejection, write_documents};
use dgate_core::BoxError;
use dgate_core::internal::plugin::{RecordStore, RecordWatcher};
use dgate_core::plugin::Record;
use dgate_ledger::Entry;
use dgate_model::config::Node;
use dgate_model::resource::PLUGIN_RECORDS;
use dgate_model::resource::{Document, Key, Kind, Spec, document_id_error};
use serde_json::json;
use std::sync::{Arc, Weak};
use std::time::{SystemTime, UNIX_EPOCH};
use time::OffsetDateTime;

/// A plugin record store backed by a ledger.
pub struct PluginRecords(pub Arc<Ledger>);

impl PluginRecords {
    /// Applies a change, or lets the next process apply it after a handover.
    fn write(&self, change: ChangeSet, options: Options) -> Result<Written, BoxError> {
        let entry = Entry::now(change, options);
        // The storage is still in use while the cluster and automatic certificates shut down.
        let is_closed = || self.0.sync().is_err();
        let Some(files) = deferring_files(&self.0).filter(|_| is_closed()) else {
            return match write_documents(&self.0, entry) {
                Ok(_) => Ok(Written::Applied),
                Err(Rejection::Precondition(_) | Rejection::NotFound(_)) => Ok(Written::Skipped),
                Err(error) => Err(error.into()),
            };
        };
        match defer_and_wait_blocking(&self.0, files, &entry) {
            Ok(_) => Ok(Written::Applied),
            Err(WriteFailure::Conflict(_) | WriteFailure::NotFound(_)) => Ok(Written::Skipped),
            Err(error) => Err(error.into()),
        }
    }
}

#[derive(PartialEq)]
enum Written {
    Applied,
    /// The record to create exists, or the record to delete does not.
    Skipped,
}

impl RecordStore for PluginRecords {
    fn get(&self, plugin: &str, id: &str) -> Result<Option<Record>, BoxError> {
        let error = match self.0.plugin_record(plugin, id) {
            Ok(record) => return Ok(record),
            Err(error) => error,
        };
        let files = deferring_files(&self.0).ok_or(error)?;
        let read = Read::PluginRecord {
            plugin: plugin.to_owned(),
            id: id.to_owned(),
        };
        let Some(found) = read.defer_blocking(&self.0, files)?.documents.pop() else {
            return Ok(None);
        };
        let data = serde_json::from_str(&found.data)?;
        Ok(Some(Record::new(&found.id, data, found.expires_at)))
    }

    fn put(&self, plugin: &str, record: Record) -> Result<(), BoxError> {
        // A write that is not awaited may be applied much later, so it must not restore a value for
        // good.
        let files = deferring_files(&self.0).filter(|_| record.expires_at.is_some());
        let change = put_record(plugin, record)?;
        if let Some(files) = files {
            defer(
                &self.0,
                files,
                &Entry::now(change, Options::default()),
                false,
            )?;
            return Ok(());
        }
        self.write(change, Options::default()).map(drop)
    }

    fn create(&self, plugin: &str, record: Record) -> Result<bool, BoxError> {
        let options = Options {
            if_none_match: true,
            ..Options::default()
        };
        Ok(self.write(put_record(plugin, record)?, options)? == Written::Applied)
    }

    fn is_replicated(&self) -> bool {
        self.0.log().is_some()
    }

    fn delete(&self, plugin: &str, id: &str) -> Result<(), BoxError> {
        let change = ChangeSet::delete(Key::document(PLUGIN_RECORDS, plugin, id));
        self.write(change, Options::default()).map(drop)
    }

    fn watch(&self, plugin: &'static str, watcher: Weak<RecordWatcher>) -> Result<(), BoxError> {
        Ok(self.0.watch_plugin_records(plugin, watcher)?)
    }

    fn key(&self, plugin: &str, purpose: &[u8]) -> [u8; 32] {
        self.0
            .committed()
            .derive_key(&[b"plugin", plugin.as_bytes(), purpose])
    }
}

/// Validates a record, and returns the changeset that writes it.
fn put_record(plugin: &str, record: Record) -> Result<ChangeSet, BoxError> {
    if let Some(problem) = document_id_error(&record.id) {
        let detail = format!("the id of a record {problem}");
        return Err(dgate_core::FieldError::new("", detail).into());
    }
    // Replication and restores validate the plugin name as a collection name.
    let names = json!({"collection": plugin, "id": "id", "data": 0});
    Spec::stored(Kind::Document, &Node::from_json(&names)).map_err(|_| {
        format!(
            "plugin `{plugin}` cannot store records: its name must be in lower case with dashes"
        )
    })?;
    let mut document = Document::new(PLUGIN_RECORDS, plugin, record.id, record.data);
    document.expires_at = record
        .expires_at
        .map(|at| stored_time(at).ok_or("the ttl of the record is too long"))
        .transpose()?;
    Ok(ChangeSet::put(Spec::Document(Box::new(document))))
}

/// Converts a time to millisecond precision. Returns `None` outside the years 1970 to 9999.
fn stored_time(at: SystemTime) -> Option<OffsetDateTime> {
    let millis = at.duration_since(UNIX_EPOCH).ok()?.as_millis();
    OffsetDateTime::from_unix_timestamp_nanos(i128::try_from(millis).ok()? * 1_000_000).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{deferred_reads, deferred_writes};
    use std::thread;

    #[test]
    fn the_next_process_serves_records_after_a_handover() {
        let dir = tempfile::tempdir().unwrap();
        let open = || {
            Ledger::in_memory()
                .unwrap()
                .with_unsaved_files(dir.path().into())
        };
        let old = PluginRecords(Arc::new(open()));
        let new = open();
        old.0.unsaved_files().unwrap().begin_deferring().unwrap();
        old.0.close().unwrap();

        let plugin = thread::spawn(move || {
            let record = Record::new("a", json!({"n": 1}), None);
            assert!(old.create("oidc", record.clone()).unwrap());
            assert!(!old.create("oidc", record.clone()).unwrap());
            assert_eq!(old.get("oidc", "a").unwrap(), Some(record));
            old.delete("oidc", "a").unwrap();
            assert_eq!(old.get("oidc", "a").unwrap(), None);
        });
        let files = new.unsaved_files().unwrap();
        while !plugin.is_finished() {
            let reads = files.list(deferred_reads::READ).unwrap();
            deferred_writes::submit(&new, files).unwrap();
            deferred_reads::serve(&new, files, &reads).unwrap();
            thread::yield_now();
        }
        plugin.join().unwrap();
    }
}
