//! The revision history, which records each change with its author, its message, and the old and
//! new values of its resources.

mod deletions;
mod read;
mod retention;

pub use read::RevisionPage;
pub(super) use retention::Retention;

use super::dry_run::add_owner_change;
use super::record::Record;
use super::sources::Sources;
use super::{
    Change, DeclarationHistory, Ledger, LedgerError, Options, Ownership, Unreadable, layout,
    to_bytes,
};
use dgate_model::resource::{Key, Kind, Spec, State, rfc3339};
use dgate_store::Batch;
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};
use std::collections::{BTreeMap, BTreeSet};
use time::OffsetDateTime;

/// A committed, numbered configuration change.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Revision {
    /// The number of the revision.
    pub id: u64,
    /// When the revision was committed.
    #[serde(with = "time::serde::rfc3339")]
    pub created_at: OffsetDateTime,
    /// Who requested the change: a name from the Admin API's `auth` settings, `config file`, or a
    /// name set by your application.
    pub author: String,
    /// The commit message, which may be empty.
    pub message: String,
    /// [`State::hash`] after the change.
    pub state_hash: String,
    /// The rollout that this revision completed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollout: Option<u64>,
    /// Number of changed resources.
    pub change_count: usize,
    /// The changes in the order of the changeset.
    pub changes: Vec<Change>,
}

/// A change to one resource, including its previous and new values.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Changed {
    /// The operation and the resource.
    pub change: Change,
    /// The resource in the previous revision.
    pub before: Option<Spec>,
    /// The resource in this revision.
    pub after: Option<Spec>,
    /// The resource's ownership before and after the change.
    pub holders: (Ownership, Ownership),
}

/// A stored change.
#[derive(Serialize, Deserialize)]
pub(super) struct ChangeRecord {
    #[serde(flatten)]
    pub(super) change: Change,
    before: Option<Record>,
    after: Option<Record>,
    /// Digests of the credentials that this change permanently revoked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    revoked: Vec<String>,
    /// Whether an owned resource was deleted by someone other than its owner.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_manual_deletion: bool,
    /// Whether files or a rollback changed a field of a consumer that a rollback reverts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_revertible: bool,
}

impl ChangeRecord {
    fn read(bytes: &[u8]) -> Result<Self, Unreadable> {
        serde_json::from_slice(bytes).map_err(|e| Unreadable::new("change of a revision", e))
    }

    pub(super) fn records_mut(&mut self) -> impl Iterator<Item = &mut Record> {
        self.before.iter_mut().chain(&mut self.after)
    }
}

impl Revision {
    /// Serializes the revision in the summary form used in Admin API listings.
    pub fn to_json(&self) -> Json {
        let mut json = json!(self);
        json["created_at"] = rfc3339(self.created_at).into();
        json
    }

    /// Serializes the revision with each resource's declared fields before and after the change.
    /// Sensitive resource fields are omitted, but plugin configurations are not redacted.
    pub fn with_changes(&self, changes: &[Changed]) -> Json {
        let mut revision_json = self.to_json();
        let change_to_json = |changed: &Changed| {
            let spec = |spec: &Option<Spec>| spec.as_ref().map(Spec::to_json);
            let mut json = changed.change.to_json();
            json["before"] = spec(&changed.before).into();
            json["after"] = spec(&changed.after).into();
            add_owner_change(
                &mut json,
                changed.holders.0.name(),
                changed.holders.1.name(),
            );
            json
        };
        revision_json["changes"] = changes.iter().map(change_to_json).collect();
        revision_json
    }
}

/// A revision with the states before and after it.
pub(super) struct NewRevision<'a> {
    pub(super) revision: &'a Revision,
    pub(super) before: &'a State,
    pub(super) after: &'a State,
    pub(super) options: &'a Options,
    /// Whether this is a manual change, as opposed to an owner's `apply`.
    pub(super) is_manual: bool,
    /// While a replica runs release 3.5, the revision from which all replicas delete.
    pub(super) delete_from: Option<u64>,
}

impl NewRevision<'_> {
    /// See [`ChangeRecord::is_revertible`].
    fn is_revertible(&self, key: &Key) -> bool {
        if key.kind != Kind::Consumer {
            return false;
        }
        let (Some(before), Some(after)) = (self.before.get(key), self.after.get(key)) else {
            return false;
        };
        let is_declared = self
            .options
            .findings
            .declarations
            .contains_key(&key.to_string());
        (is_declared || self.options.is_rollback)
            && Spec::has_revertible_change(&before.spec, &after.spec)
    }
}

impl Ledger {
    /// Maps each resource modified after `since` to its latest revision, including revisions that
    /// are not yet durable. Does not take the ledger lock.
    pub fn last_changes(&self, since: u64) -> Result<BTreeMap<Key, u64>, LedgerError> {
        let mut last = BTreeMap::new();
        let from = layout::revision(since.saturating_add(1));
        let end = layout::revisions_end();
        super::scan(&*self.store, &from, &end, &mut |_, bytes| {
            let Revision { id, changes, .. } = serde_json::from_slice(bytes)
                .map_err(|error| Unreadable::new("revision", error))?;
            last.extend(changes.into_iter().map(|change| (change.key, id)));
            Ok(true)
        })?;
        Ok(last)
    }

    /// Returns the history of configuration file declarations for these resources.
    pub fn declarations(
        &self,
        keys: &BTreeSet<&Key>,
    ) -> Result<BTreeMap<Key, DeclarationHistory>, LedgerError> {
        let mut all = BTreeMap::<Key, DeclarationHistory>::new();
        if keys.is_empty() {
            return Ok(all);
        }
        let from = layout::change(0, 0);
        let end = layout::changes_end();
        self.visit_changes(&from, &end, &mut |id, record| {
            if !keys.contains(&record.change.key) {
                return;
            }
            let found = all.entry(record.change.key).or_default();
            if record.before.is_none() {
                found.created = id;
            }
            let records = record.before.into_iter().chain(record.after);
            for digest in records.filter_map(|record| record.file) {
                found.digests.retain(|(_, known)| *known != digest);
                found.digests.push((id, digest));
            }
        })?;
        Ok(all)
    }

    /// Visits the changes of revisions in order. The callback must not call the store.
    fn visit_changes(
        &self,
        from: &[u8],
        end: &[u8],
        visit: &mut dyn FnMut(u64, ChangeRecord),
    ) -> Result<(), LedgerError> {
        super::scan(&*self.store, from, end, &mut |key, bytes| {
            visit(revision_in_key(key), ChangeRecord::read(bytes)?);
            Ok(true)
        })
    }

    /// Writes a revision with its changes, and deletes old revisions above the limit. Returns the
    /// revision after the newest deleted one, or 1.
    pub(super) fn write_revision(
        &self,
        batch: &mut Batch,
        sources: &mut Sources<'_>,
        new_revision: &NewRevision<'_>,
        retention: &mut Retention,
    ) -> Result<u64, LedgerError> {
        let revision = new_revision.revision;
        self.refresh_retention(retention, new_revision.before.revision())?;
        let mut is_consumer_change = true;
        batch.put(layout::revision(revision.id), to_bytes(revision));
        for (at, change) in (0..).zip(&revision.changes) {
            let record = |state: &State| {
                let resource = state.get(&change.key).filter(|stored| stored.revision > 0);
                resource.map(|stored| self.codec.record(stored))
            };
            let revoked = match change.key.kind {
                Kind::Consumer => new_revision.options.revoked.clone(),
                _ => Vec::new(),
            };
            let stored = new_revision.before.get(&change.key);
            let had_owner = stored.is_some_and(|stored| stored.owner().is_some());
            let is_revertible = new_revision.is_revertible(&change.key);
            is_consumer_change &= change.key.kind == Kind::Consumer && !is_revertible;
            let mut record = ChangeRecord {
                is_revertible,
                is_manual_deletion: new_revision.is_manual && had_owner && change.op == "delete",
                change: change.clone(),
                before: record(new_revision.before),
                after: record(new_revision.after),
                revoked,
            };
            record.records_mut().for_each(|r| sources.extract(r));
            batch.put(layout::change(revision.id, at), to_bytes(&record));
        }
        retention.push(revision.id, is_consumer_change);
        let excess = match new_revision.delete_from {
            Some(oldest) => retention.take_oldest(oldest, self.history),
            None => retention.take_excess(self.history),
        };
        let mut complete_from = 1;
        for id in excess {
            complete_from = (id + 1).max(complete_from);
            batch.delete(layout::revision(id));
            let from = layout::change(id, 0);
            let end = layout::change(id + 1, 0);
            self.store.scan(&from, Some(&end), &mut |key, bytes| {
                batch.delete(key);
                if let Ok(mut record) = serde_json::from_slice::<ChangeRecord>(bytes) {
                    record.records_mut().for_each(|r| sources.release(r));
                }
                true
            })?;
        }
        Ok(complete_from)
    }

    /// Re-encrypts the stored changes with the current key.
    pub(super) fn reseal_changes(&self, batch: &mut Batch) -> Result<(), LedgerError> {
        let prefix = layout::change(0, 0);
        let mut failure = None;
        let mut visit = |at: &[u8], bytes: &[u8]| {
            let Ok(mut record) = serde_json::from_slice::<ChangeRecord>(bytes) else {
                return true;
            };
            let key = record.change.key.clone();
            let mut was_resealed = false;
            for record in record.records_mut() {
                match self.codec.resealed(&key, record) {
                    Ok(Some(resealed)) => {
                        *record = resealed;
                        was_resealed = true;
                    }
                    Ok(None) => {}
                    Err(error) => failure = Some(error),
                }
            }
            if was_resealed {
                batch.put(at, to_bytes(&record));
            }
            failure.is_none()
        };
        self.store
            .scan(&prefix, Some(&layout::changes_end()), &mut visit)?;
        failure.map_or(Ok(()), |e| Err(e.into()))
    }
}

/// Extracts the revision ID from a change's store key, which ends with the 8-byte ID and a 4-byte
/// index.
fn revision_in_key(key: &[u8]) -> u64 {
    let digits = key.len().checked_sub(12).and_then(|at| key.get(at..at + 8));
    digits
        .and_then(|d| d.try_into().ok())
        .map_or(0, u64::from_be_bytes)
}

impl Serialize for Change {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.to_json().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Change {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        struct SerializedChange {
            op: String,
            kind: String,
            key: String,
        }
        let SerializedChange { op, kind, key } = SerializedChange::deserialize(deserializer)?;
        let unknown = |what| serde::de::Error::custom(format!("unknown {what}"));
        let op = ["create", "update", "delete"]
            .into_iter()
            .find(|known| *known == op)
            .ok_or_else(|| unknown("operation"))?;
        let kind = Kind::parse(&kind).ok_or_else(|| unknown("kind"))?;
        let key = match (kind, key.split_once('/')) {
            (Kind::Namespace, _) => Key::namespace(&key),
            (_, Some((namespace, name))) => Key::new(kind, namespace, name),
            _ => return Err(unknown("key")),
        };
        Ok(Self { op, key })
    }
}
