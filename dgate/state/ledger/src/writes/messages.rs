//! Applies a [`QueueCommand`], and the rules that documents follow in a queue.

use super::Writes;
use crate::documents::Retention;
use crate::newer_documents::collection_of;
use crate::queues::{Attempt, DELIVERY_WITHOUT_QUEUE, Outcome, QueueCommand, SentMessage};
use crate::record::{DocumentRecord, Versions};
use crate::{Change, Rejection};
use dgate_model::config::{Diagnostic, Span};
use dgate_model::resource::queue::Delivery;
use dgate_model::resource::{Document, Key, Kind, State};
use std::time::Duration;
use time::OffsetDateTime;

impl Writes<'_> {
    /// Rejects a change that would turn documents into messages, or messages into documents.
    pub(crate) fn check_queue_changes(
        &self,
        before: &State,
        changes: &[Change],
    ) -> Result<(), Rejection> {
        if self.entry.command.is_migration() {
            return Ok(());
        }
        let retention = Retention::new(self.entry.at, self.entry.has_3_5_replicas);
        for Change { key, .. } in changes {
            let is_updated = key.kind == Kind::Collection
                && before.get(key).is_some()
                && self.state.get(key).is_some();
            let is_queue = is_updated && self.state.queue(key).is_some();
            if is_updated
                && is_queue != before.queue(key).is_some()
                && self.ledger.holds_documents(key, retention)?
            {
                let change = if is_queue {
                    "become a queue"
                } else {
                    "stop being a queue"
                };
                let detail = format!(
                    "{key} is not empty, so it cannot {change}: delete its documents first, or use another name"
                );
                return Err(Rejection::Conflict(vec![Diagnostic::new(
                    "",
                    Span::NONE,
                    detail,
                )]));
            }
        }
        Ok(())
    }

    pub(super) fn is_message(&self, document: &Key) -> bool {
        self.state.queue(&collection_of(document)).is_some()
    }

    /// Reports `delivery` outside a queue, and returns whether the document is valid.
    pub(super) fn check_delivery(&mut self, key: &Key, document: &Document, pointer: &str) -> bool {
        let is_valid = document.delivery.is_none() || self.is_message(key);
        if !is_valid {
            let pointer = format!("{pointer}/delivery");
            self.errors
                .push(Diagnostic::new(pointer, Span::NONE, DELIVERY_WITHOUT_QUEUE));
        }
        is_valid
    }

    /// Returns when a new version expires. A `ttl` starts when a message is due, and spares dead
    /// letters.
    pub(super) fn expiry_of(
        &self,
        document: &Document,
        ttl: Option<Duration>,
    ) -> Option<OffsetDateTime> {
        let delivery = document.delivery.as_ref();
        if delivery.is_some_and(|delivery| delivery.dead) {
            return None;
        }
        let due = delivery.and_then(|delivery| delivery.due);
        let start = due.map_or(self.entry.at, |due| due.max(self.entry.at));
        let from_ttl = ttl.and_then(|ttl| start.checked_add(ttl.try_into().ok()?));
        // A message that is postponed past its expiry has not started its `ttl` yet.
        let is_postponed = due.is_some()
            && delivery.is_some_and(|delivery| delivery.attempts == 0)
            && document.expires_at <= due;
        if is_postponed {
            return from_ttl.or(document.expires_at);
        }
        document.expires_at.or(from_ttl)
    }

    pub(super) fn apply_queue_command(&mut self, command: &QueueCommand) -> Result<(), Rejection> {
        match command {
            QueueCommand::Send {
                namespace,
                messages,
            } => messages
                .iter()
                .try_for_each(|message| self.send(namespace, message)),
            QueueCommand::Settle {
                namespace,
                queue,
                attempts,
            } => attempts.iter().try_for_each(|attempt| {
                self.settle(Key::document(namespace, queue, &attempt.id), attempt)
            }),
        }
    }

    fn send(&mut self, namespace: &str, message: &SentMessage) -> Result<(), Rejection> {
        let invalid =
            |detail: String| Rejection::Invalid(vec![Diagnostic::new("", Span::NONE, detail)]);
        let key = Key::document(namespace, &message.queue, &message.id);
        if !self.is_message(&key) {
            let collection = collection_of(&key);
            return Err(invalid(format!(
                "{collection} is not a queue: give it `queue: true`"
            )));
        }
        let body = serde_json::from_str(&message.data)
            .map_err(|error| invalid(format!("the body cannot be stored: {error}")))?;
        let mut document = Document::new(namespace, &*message.queue, &*message.id, body);
        if message.delay_ms > 0 {
            let mut delivery = Delivery::default();
            delivery.due = self.expiry_after(Duration::from_millis(message.delay_ms));
            document.delivery = Some(delivery);
        }
        let Some(ttl) = self.validate(&document, &message.data, "") else {
            return Ok(());
        };
        let expires_at = self.expiry_of(&document, ttl);
        let versions = self.versions(&key)?;
        self.store(key, versions, message.data.clone(), expires_at)?
            .delivery = document.delivery;
        Ok(())
    }

    fn settle(&mut self, key: Key, attempt: &Attempt) -> Result<(), Rejection> {
        let Some((stored, _)) = self.ledger.document_record(&key, self.entry.at)? else {
            return Ok(());
        };
        // A message that has expired during its attempt still gets the outcome.
        if stored.head.revision != attempt.revision || !self.is_message(&key) {
            return Ok(());
        }
        let mut delivery = stored.head.delivery.clone().unwrap_or_default();
        delivery.attempts = delivery.attempts.saturating_add(1);
        match &attempt.outcome {
            Outcome::Acknowledged => self.remove_message(key, stored),
            Outcome::Retried { error, delay_ms } => {
                delivery.error = Some(error.clone());
                delivery.due = self.expiry_after(Duration::from_millis(*delay_ms));
                let expires_at = stored.head.expires_at;
                self.update_message(key, stored, delivery, expires_at)
            }
            Outcome::Exhausted {
                error,
                dead_letter_queue,
            } => {
                if let Some(queue) = dead_letter_queue
                    && self.copy_to_queue(
                        Key::document(&key.namespace, queue, &attempt.id),
                        &stored,
                        error,
                    )?
                {
                    return self.remove_message(key, stored);
                }
                delivery.error = Some(error.clone());
                delivery.due = None;
                delivery.dead = true;
                self.update_message(key, stored, delivery, None)
            }
        }
    }

    fn remove_message(&mut self, key: Key, stored: DocumentRecord) -> Result<(), Rejection> {
        self.record_deletion(&key, &stored.head)?;
        self.written
            .documents
            .insert(key, Versions::deleted(Some(Box::new(stored))));
        Ok(())
    }

    fn update_message(
        &mut self,
        key: Key,
        stored: DocumentRecord,
        delivery: Delivery,
        expires_at: Option<OffsetDateTime>,
    ) -> Result<(), Rejection> {
        let data = stored.data.clone();
        let stored = Some(Box::new(stored));
        let versions = Versions {
            current: stored.clone(),
            stored,
        };
        self.store(key, versions, data, expires_at)?.delivery = Some(delivery);
        Ok(())
    }

    /// Writes an exhausted message to `target` in a dead-letter queue, whatever that queue's schema.
    /// Returns `false` if the queue is gone, or if another message has the ID.
    fn copy_to_queue(
        &mut self,
        target: Key,
        message: &DocumentRecord,
        error: &str,
    ) -> Result<bool, Rejection> {
        let versions = self.versions(&target)?;
        let queue = self.state.queue(&collection_of(&target));
        let Some(queue) = queue.filter(|_| versions.current.is_none()) else {
            return Ok(false);
        };
        let expires_at = queue.ttl.and_then(|ttl| self.expiry_after(ttl.get()));
        let mut delivery = Delivery::default();
        delivery.error = Some(error.to_owned());
        self.store(target, versions, message.data.clone(), expires_at)?
            .delivery = Some(delivery);
        Ok(true)
    }
}
