//! Enforces `max_messages` before an entry is committed or proposed. The node that receives the entry
//! decides, so concurrent sends can exceed the limit slightly.

use crate::admission::document;
use crate::newer_documents::collection_of;
use crate::queues::{DELIVERY_WITHOUT_QUEUE, QueueCommand};
use crate::{Command, Entry, Ledger, Rejection};
use dgate_model::config::{Diagnostic, Span};
use dgate_model::resource::{Key, Kind};
use std::collections::BTreeMap;

impl Ledger {
    /// Rejects an entry whose new messages do not fit in their queues.
    pub(crate) fn admit_messages(&self, entry: &Entry) -> Result<(), Rejection> {
        // A backup can contain more messages, because dead letters move regardless of the limit.
        if entry.is_restore() {
            return Ok(());
        }
        let state = self.committed();
        let mut ids = BTreeMap::<Key, Vec<&str>>::new();
        for document in entry.change.ops.iter().filter_map(document) {
            let collection = Key::new(
                Kind::Collection,
                &*document.namespace,
                &*document.collection,
            );
            if state.queue(&collection).is_some() {
                ids.entry(collection).or_default().push(&document.id);
            } else if document.delivery.is_some()
                && self.log().is_some()
                && !state.has_entry_positions()
            {
                // A member of release 4.0 could not read the entry, and so could not reject it.
                let error = Diagnostic::new("/delivery", Span::NONE, DELIVERY_WITHOUT_QUEUE);
                return Err(Rejection::Invalid(vec![error]));
            }
        }
        if let Command::Queue(command) = &entry.command
            && let QueueCommand::Send {
                namespace,
                messages,
            } = &**command
        {
            for message in messages {
                let queue = Key::new(Kind::Collection, &**namespace, &*message.queue);
                ids.entry(queue).or_default().push(&message.id);
            }
        }
        if let Command::Increment(counter) = &entry.command {
            let (key, _) = &**counter;
            ids.entry(collection_of(key))
                .or_default()
                .push(key.place().1);
        }
        for (queue, ids) in ids {
            let Some(limit) = state.queue(&queue).map(|queue| queue.max_messages()) else {
                continue;
            };
            if !self.has_room(&queue, &ids, limit, entry.at)? {
                return Err(Rejection::QueueFull { queue, limit });
            }
        }
        Ok(())
    }
}
