//! Queries the revision history for listings, rollbacks and undo. Revisions that are not yet
//! durable are hidden.

use super::{ChangeRecord, Changed, Revision};
use crate::record::Record;
use crate::{Ledger, LedgerError, Ownership, PAGE_BYTES, Unreadable, layout};
use dgate_model::resource::{Key, Kind, Spec, State, rfc3339};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::value::RawValue;
use std::collections::{BTreeMap, BTreeSet};
use time::OffsetDateTime;

/// The differences between the current state and an earlier one.
pub struct EarlierResources {
    /// Each resource's earlier definition and ownership, or `None` if it did not exist. Consumers
    /// are not included.
    pub resources: BTreeMap<Key, Option<(Spec, Ownership)>>,
    /// The changes that deployments have made to existing consumers since then, newest first.
    pub consumer_changes: Vec<Changed>,
}

/// The data needed to undo one revision.
pub struct UndoHistory {
    pub changes: Vec<Changed>,
    /// The latest revision of each resource that was modified afterwards.
    pub later: BTreeMap<Key, u64>,
    /// Digests of the credentials that this or a later revision permanently revoked.
    pub revoked: BTreeSet<String>,
}

/// A page of revision summaries, newest first.
#[derive(Default)]
pub struct RevisionPage {
    /// Each revision serialized as JSON.
    pub items: Vec<String>,
    /// The id of the last item, if there are older ones.
    pub next: Option<u64>,
}

/// A stored [`Revision`] whose changes are left unparsed. Fields are in alphabetical order to match
/// [`Revision::to_json`].
#[derive(Serialize, Deserialize)]
struct RevisionSummary<'a> {
    author: String,
    change_count: usize,
    #[serde(borrow)]
    changes: &'a RawValue,
    #[serde(deserialize_with = "time::serde::rfc3339::deserialize")]
    #[serde(serialize_with = "with_milliseconds")]
    created_at: OffsetDateTime,
    id: u64,
    message: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    rollout: Option<u64>,
    state_hash: String,
}

fn with_milliseconds<S: Serializer>(at: &OffsetDateTime, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&rfc3339(*at))
}

impl Ledger {
    /// Lists up to `limit` revisions older than `before`, newest first. The returned boolean
    /// indicates whether more remain.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn revisions(
        &self,
        before: Option<u64>,
        limit: usize,
    ) -> Result<(Vec<Revision>, bool), LedgerError> {
        self.revisions_where(before, limit, &|_| true)
    }

    /// Reads a revision, if it is stored.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn revision(&self, id: u64) -> Result<Option<Revision>, LedgerError> {
        let (after, _) = self.revisions(id.checked_add(1), 1)?;
        Ok(after.into_iter().find(|revision| revision.id == id))
    }

    /// Returns the changes made in revisions `first` through `last`, newest revision first. Changes
    /// within a revision are in changeset order.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn changes(&self, first: u64, last: u64) -> Result<Vec<Changed>, LedgerError> {
        let end = last
            .checked_add(1)
            .map_or_else(layout::changes_end, |next| layout::change(next, 0));
        // A commit could remove a source between the two reads.
        let _no_commit = self.inner.lock();
        let mut found: Vec<(u64, ChangeRecord)> = Vec::new();
        self.visit_changes(&layout::change(first, 0), &end, &mut |id, record| {
            found.push((id, record));
        })?;
        // The sort is stable, so the order within a revision is kept.
        found.sort_by_key(|(id, _)| std::cmp::Reverse(*id));
        found
            .into_iter()
            .map(|(_, record)| self.changed(record))
            .collect()
    }

    fn changed(&self, record: ChangeRecord) -> Result<Changed, LedgerError> {
        let key = &record.change.key;
        let ownership = |record: &Option<Record>| record.as_ref().map(Record::ownership);
        let before = ownership(&record.before);
        let after = ownership(&record.after);
        let spec = |record: Option<Record>| record.map(|r| self.spec(key, r)).transpose();
        Ok(Changed {
            holders: (before.unwrap_or_default(), after.unwrap_or_default()),
            before: spec(record.before)?,
            after: spec(record.after)?,
            change: record.change,
        })
    }
}

impl Ledger {
    /// Like [`Self::revisions`], but returns JSON without parsing the changes, because a revision
    /// can contain thousands.
    pub fn revision_page(&self, before: u64, limit: usize) -> Result<RevisionPage, LedgerError> {
        let end = layout::revision(before.min(self.published().revision() + 1));
        let mut page = RevisionPage::default();
        let mut page_bytes = 0;
        let mut last = None;
        let mut add = |bytes: &[u8]| -> serde_json::Result<bool> {
            if page.items.len() == limit || page_bytes > PAGE_BYTES {
                page.next = last;
                return Ok(false);
            }
            let revision: RevisionSummary<'_> = serde_json::from_slice(bytes)?;
            page.items.push(serde_json::to_string(&revision)?);
            page_bytes += bytes.len();
            last = Some(revision.id);
            Ok(true)
        };
        let mut proceed = Ok(true);
        self.store
            .scan_back(&layout::revision(0), Some(&end), &mut |_, bytes| {
                proceed = add(bytes);
                matches!(proceed, Ok(true))
            })?;
        proceed.map_err(|error| Unreadable::new("revision", error))?;
        Ok(page)
    }

    /// Like [`Self::revisions`], but filtered by `predicate`, which must not access the store.
    pub fn revisions_where(
        &self,
        before: Option<u64>,
        limit: usize,
        predicate: &dyn Fn(&Revision) -> bool,
    ) -> Result<(Vec<Revision>, bool), LedgerError> {
        let end = before.map_or_else(layout::revisions_end, layout::revision);
        let durable = self.published().revision();
        let mut found = Vec::new();
        let mut page_bytes = 0;
        let mut has_more = false;
        let mut failure = None;
        self.store
            .scan_back(&layout::revision(0), Some(&end), &mut |_, bytes| {
                match serde_json::from_slice::<Revision>(bytes) {
                    Ok(revision) if revision.id > durable || !predicate(&revision) => true,
                    Ok(_) if found.len() == limit || page_bytes > PAGE_BYTES => {
                        has_more = true;
                        false
                    }
                    Ok(revision) => {
                        page_bytes += bytes.len();
                        found.push(revision);
                        true
                    }
                    Err(error) => {
                        failure = Some(Unreadable::new("revision", error));
                        false
                    }
                }
            })?;
        if let Some(error) = failure {
            return Err(error.into());
        }
        Ok((found, has_more))
    }

    /// Lists the revisions after `after`, oldest first, until their total size exceeds `max_bytes`.
    pub fn revisions_after(
        &self,
        after: u64,
        max_bytes: usize,
    ) -> Result<Vec<Revision>, LedgerError> {
        let durable = self.published().revision();
        let mut found = Vec::new();
        let mut page_bytes = 0;
        if after >= durable {
            return Ok(found);
        }
        let from = layout::revision(after + 1);
        let end = layout::revision(durable + 1);
        crate::scan(&*self.store, &from, &end, &mut |_, bytes| {
            let revision = serde_json::from_slice(bytes);
            found.push(revision.map_err(|error| Unreadable::new("revision", error))?);
            page_bytes += bytes.len();
            Ok(page_bytes <= max_bytes)
        })?;
        Ok(found)
    }

    /// Returns a revision's changes whose keys match `predicate`. Other changes are not read,
    /// because there may be thousands.
    pub fn changes_where(
        &self,
        revision: &Revision,
        predicate: &dyn Fn(&Key) -> bool,
    ) -> Result<Vec<Changed>, LedgerError> {
        let _no_commit = self.inner.lock();
        let mut found = Vec::new();
        for (at, _) in (0..)
            .zip(&revision.changes)
            .filter(|(_, c)| predicate(&c.key))
        {
            // A commit may have deleted the revision since it was read.
            if let Some(bytes) = self.store.get(&layout::change(revision.id, at))? {
                found.push(self.changed(ChangeRecord::read(&bytes)?)?);
            }
        }
        Ok(found)
    }

    /// Returns all resources modified since revision `id`, as they were at that revision.
    pub fn resources_at(&self, id: u64) -> Result<EarlierResources, LedgerError> {
        let _no_commit = self.inner.lock();
        let mut earlier_records = BTreeMap::new();
        let mut consumer_records = Vec::new();
        let from = layout::change(id.saturating_add(1), 0);
        self.visit_changes(&from, &layout::changes_end(), &mut |_, record| {
            if record.change.key.kind == Kind::Consumer {
                if record.is_revertible {
                    consumer_records.push(record);
                }
                return;
            }
            // The first change after revision `id` contains the resource as it was then.
            earlier_records
                .entry(record.change.key)
                .or_insert(record.before);
        })?;
        let mut resources = BTreeMap::new();
        for (key, record) in earlier_records {
            let ownership = record.as_ref().map(Record::ownership);
            let spec = record
                .map(|record| self.spec_with_assets(&key, record))
                .transpose()?;
            resources.insert(key, spec.zip(ownership));
        }
        let newest_first = consumer_records.into_iter().rev();
        let consumer_changes = newest_first.map(|record| self.changed(record));
        Ok(EarlierResources {
            resources,
            consumer_changes: consumer_changes.collect::<Result<_, _>>()?,
        })
    }

    /// Returns the digests of the credentials that were revoked under a release without withdrawal
    /// records, by consumer, as far as the history knows them.
    pub(crate) fn unrecorded_revocations(&self, state: &State) -> BTreeMap<Key, BTreeSet<String>> {
        let mut revoked: BTreeMap<Key, BTreeSet<String>> = BTreeMap::new();
        let end = match state.listed_order_since() {
            Some(0) => return revoked,
            Some(upgraded_at) => layout::change(upgraded_at + 1, 0),
            None => layout::changes_end(),
        };
        // An unreadable history must not prevent a restore or a deployment.
        let _ = self.visit_changes(&layout::change(0, 0), &end, &mut |_, record| {
            if !record.revoked.is_empty() {
                revoked
                    .entry(record.change.key)
                    .or_default()
                    .extend(record.revoked);
            }
        });
        revoked
    }

    /// Returns the resources whose `request_handlers: last` a user has written, as far as the history
    /// knows it. A migration keeps the time of a resource's last edit, and so does a restore.
    pub fn declared_handler_orders(&self, state: &State) -> BTreeSet<Key> {
        let is_last = |record: &Record| record.spec["request_handlers"] == "last";
        let mut written_in = BTreeMap::new();
        // An unreadable history must not prevent a migration.
        let start = layout::change(0, 0);
        let _ = self.visit_changes(&start, &layout::changes_end(), &mut |id, record| {
            if let Some(after) = record.after.filter(is_last)
                && !record.before.as_ref().is_some_and(is_last)
            {
                written_in.insert(record.change.key, (id, after.revision, after.updated_at));
            }
        });
        written_in.retain(|key, (id, revision, updated_at)| {
            let created_at = self.revision(*id).ok().flatten().map(|it| it.created_at);
            let has_setting = state.get(key).is_some_and(|it| it.spec.has_handlers_last());
            has_setting && revision == id && created_at == Some(*updated_at)
        });
        written_in.into_keys().collect()
    }

    /// Returns the data needed to undo revision `id`, or `None` if that revision is not stored.
    pub fn undo_history(&self, id: u64) -> Result<Option<UndoHistory>, LedgerError> {
        let _no_commit = self.inner.lock();
        let mut revision_records = Vec::new();
        let mut later = BTreeMap::new();
        let mut revoked = BTreeSet::new();
        let from = layout::change(id, 0);
        let end = layout::changes_end();
        self.visit_changes(&from, &end, &mut |revision, mut record| {
            revoked.extend(record.revoked.drain(..));
            if revision == id {
                revision_records.push(record);
            } else {
                later.insert(record.change.key, revision);
            }
        })?;
        if revision_records.is_empty() || id > self.published().revision() {
            return Ok(None);
        }
        let changes = revision_records
            .into_iter()
            .map(|record| self.changed(record));
        let mut changes = changes.collect::<Result<Vec<_>, _>>()?;
        for spec in changes
            .iter_mut()
            .filter_map(|changed| changed.before.as_mut())
        {
            crate::sources::load_assets(&*self.store, spec)?;
        }
        Ok(Some(UndoHistory {
            changes,
            later,
            revoked,
        }))
    }
}
