//! Turns the events that the `webhook-relay` of release 4.0 has stored into messages.
//!
//! That relay keeps running during its migration. The entry therefore has only keys, and each
//! document is converted as it is when the entry commits.

use super::Writes;
use crate::entry::decode_key;
use crate::record::{DocumentRecord, Versions};
use crate::{LedgerError, Migration, Rejection};
use dgate_model::relay::{DEAD_LETTERS, Message, QUEUE};
use dgate_model::resource::Key;

impl Writes<'_> {
    pub(super) fn migrate_relay_documents(
        &mut self,
        migration: &Migration,
    ) -> Result<(), Rejection> {
        for text in migration.relay_documents.iter().flatten() {
            let key = decode_key(text).map_err(LedgerError::from)?;
            let Versions { stored, current } = self.versions(&key)?;
            let Some(record) = current else {
                continue;
            };
            let (collection, _) = key.place();
            if [QUEUE, DEAD_LETTERS].contains(&collection) && record.head.delivery.is_none() {
                self.store_as_message(&key, *record)?;
            }
            if collection != QUEUE {
                self.written
                    .documents
                    .insert(key, Versions::deleted(stored));
            }
        }
        Ok(())
    }

    fn store_as_message(&mut self, key: &Key, event: DocumentRecord) -> Result<(), Rejection> {
        let (collection, id) = key.place();
        let data = serde_json::from_str(&event.data).unwrap_or_default();
        let Some(message) = Message::from_event(collection, id, &data, self.entry.at) else {
            return Ok(());
        };
        let target = Key::document(&key.namespace, QUEUE, &message.id);
        let versions = self.versions(&target)?;
        let expires_at = event.head.expires_at.filter(|_| !message.delivery.dead);
        let head = self.store(target, versions, event.data, expires_at)?;
        head.delivery = Some(message.delivery);
        // A restore recognizes by this time that a deleted message must stay deleted.
        head.created_at = event.head.created_at;
        Ok(())
    }
}
