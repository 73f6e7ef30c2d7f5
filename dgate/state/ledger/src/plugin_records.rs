//! Reads plugin records and notifies watchers when they change.
//!
//! A record is a document in the [`PLUGIN_RECORDS`] namespace, in a collection named after its
//! plugin. Neither the namespace nor the collection is a resource, so listings, exports, revisions
//! and `prune` ignore them.

use super::documents::{DocumentQuery, StoredDocument};
use super::{Change, Ledger, LedgerError};
use dgate_core::error::catch_panic;
use dgate_core::internal::plugin::RecordWatcher;
use dgate_core::plugin::{Record, RecordEvent};
use dgate_model::resource::Key;
use dgate_model::resource::{PLUGIN_RECORDS, is_plugin_record};
use parking_lot::Mutex;
use std::sync::Weak;

const LOG_TARGET: &str = "dgate::ledger::plugin_records";

#[derive(Default)]
pub(super) struct Watchers {
    /// Each watcher with its plugin's name. Events are sent under this lock, so the last event
    /// always carries the latest value.
    all: Mutex<Vec<(&'static str, Weak<RecordWatcher>)>>,
    /// Pending events with their plugin's name, in commit order.
    unsent: Mutex<Vec<(String, RecordEvent)>>,
}

impl Ledger {
    pub fn plugin_record(&self, plugin: &str, id: &str) -> Result<Option<Record>, LedgerError> {
        let stored = self.document(&Key::document(PLUGIN_RECORDS, plugin, id))?;
        Ok(stored.map(|stored| self.decode_plugin_record(stored)))
    }

    /// Registers a watcher, which receives the plugin's current records and all later changes.
    pub fn watch_plugin_records(
        &self,
        plugin: &'static str,
        watcher: Weak<RecordWatcher>,
    ) -> Result<(), LedgerError> {
        let mut watchers = self.watchers.all.lock();
        watchers.retain(|(_, watcher)| watcher.strong_count() > 0);
        send(plugin, &watcher, &self.all_records(plugin)?);
        watchers.push((plugin, watcher));
        Ok(())
    }

    /// Queues the events for a commit, and returns whether there are any.
    ///
    /// Must run before the next commit, or a plugin could overwrite a restored record without ever
    /// receiving it.
    pub(super) fn queue_record_events(&self, changes: &[Change]) -> bool {
        let mut has_events = false;
        for Change { key, .. } in changes.iter().filter(|c| is_plugin_record(&c.key)) {
            let (plugin, id) = key.place();
            // Skip the chunks of a split log entry (see the `pieces` module), which are large and
            // have no watchers.
            if plugin == super::pieces::COLLECTION {
                continue;
            }
            let event = match self.plugin_record(plugin, id) {
                Ok(Some(record)) => RecordEvent::Put(record),
                Ok(None) => RecordEvent::Deleted(id.to_owned()),
                Err(error) => {
                    tracing::error!(target: LOG_TARGET, plugin, %error, "cannot read a plugin record");
                    continue;
                }
            };
            self.watchers.unsent.lock().push((plugin.to_owned(), event));
            has_events = true;
        }
        has_events
    }

    /// Delivers all queued events to their watchers before returning.
    pub(super) fn send_record_events(&self) {
        let watchers = self.watchers.all.lock();
        let events = std::mem::take(&mut *self.watchers.unsent.lock());
        for (plugin, event) in events {
            for (_, watcher) in watchers.iter().filter(|(name, _)| *name == plugin) {
                send(&plugin, watcher, &event);
            }
        }
    }

    /// Sends all records again, after the whole state was replaced.
    pub fn announce_all_records(&self) -> Result<(), LedgerError> {
        for (plugin, watcher) in self.watchers.all.lock().iter() {
            send(plugin, watcher, &self.all_records(plugin)?);
        }
        Ok(())
    }

    #[cfg_attr(not(feature = "seal"), expect(unused_mut))]
    fn decode_plugin_record(&self, mut stored: StoredDocument) -> Record {
        #[cfg(feature = "seal")]
        self.reveal(&mut stored);
        let document = stored.document();
        let expires_at = document.expires_at.map(Into::into);
        Record::new(&document.id, document.data, expires_at)
    }

    fn all_records(&self, plugin: &str) -> Result<RecordEvent, LedgerError> {
        let mut all = Vec::new();
        // The usage history does not fit in memory, so its watcher reads the current periods
        // itself.
        if plugin == super::inventory::USAGE_RECORDS {
            return Ok(RecordEvent::All(all));
        }
        let mut after = None;
        loop {
            let page = self.documents(&DocumentQuery {
                namespace: Some(PLUGIN_RECORDS),
                collection: Some(plugin),
                prefix: "",
                after,
                limit: usize::MAX,
                except: None,
                owner: None,
                state: None,
            })?;
            all.extend(
                page.items
                    .into_iter()
                    .map(|stored| self.decode_plugin_record(stored)),
            );
            after = page.next;
            if after.is_none() {
                return Ok(RecordEvent::All(all));
            }
        }
    }
}

fn send(plugin: &str, watcher: &Weak<RecordWatcher>, event: &RecordEvent) {
    if let Some(watcher) = watcher.upgrade()
        && let Err(error) = catch_panic(|| watcher(event))
    {
        let cause = error.error_chain();
        tracing::error!(
            target: LOG_TARGET,
            plugin,
            error.source = cause,
            "a plugin failed to handle a record event"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ChangeSet, Entry, Op, Options};
    use dgate_model::resource::Document;
    use std::sync::Arc;

    fn write(ledger: &Ledger, ids: &[&str], data: u8) {
        let mut change = ChangeSet::default();
        for id in ids {
            let document = Document::new(PLUGIN_RECORDS, "budget", *id, data.into());
            change.ops.push(Op::Write(Box::new(document)));
        }
        let planned = ledger.plan(Entry::now(change, Options::default())).unwrap();
        ledger.commit(planned).unwrap();
    }

    #[test]
    fn a_watcher_gets_a_record_that_is_replaced_before_its_event() {
        let ledger = &Ledger::in_memory().unwrap();
        let (sender, seen) = std::sync::mpsc::channel();
        let watcher: Arc<RecordWatcher> = Arc::new(move |event: &RecordEvent| {
            if let RecordEvent::Put(record) = event {
                sender
                    .send(format!("{}={}", record.id, record.data))
                    .unwrap();
            }
        });
        ledger
            .watch_plugin_records("budget", Arc::downgrade(&watcher))
            .unwrap();
        std::thread::scope(|scope| {
            let _busy = ledger.watchers.all.lock();
            for (ids, data) in [(&["a", "b"][..], 1), (&["b"], 2)] {
                let before = ledger.last_applied();
                scope.spawn(move || write(ledger, ids, data));
                while ledger.last_applied() == before {
                    std::thread::yield_now();
                }
            }
        });
        assert_eq!(Vec::from_iter(seen.try_iter()), ["a=1", "b=1", "b=2"]);
    }
}
