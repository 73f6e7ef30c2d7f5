//! Transfers a snapshot of the resources, documents and history to another cluster node.
//!
//! A snapshot is in JSON Lines format. It contains sensitive fields in plaintext, so it must be
//! encrypted in transit and at rest.
//!
//! The lines have a fixed order: metadata, resources and rollouts, followed by documents,
//! revisions, changes and sources, each in key order. `check` validates a snapshot, and `replace`
//! installs it.
//!
//! Each node counts the references to [large values](super::sources) itself, because the releases
//! up to 3.4 do not store them separately.

mod check;
mod replace;
#[cfg(test)]
mod tests;

use super::pages::{Pages, Records};
use super::record::seal_context;
use super::revisions::ChangeRecord;
use super::{Ledger, LedgerError, Revision, Unreadable, layout, sources, to_bytes};
use dgate_model::resource::rollout::Rollout;
use dgate_model::resource::{Declarations, FileDigest, ManualChange, Owner};
use dgate_store::Batch;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;
use time::OffsetDateTime;

/// The snapshot version of the releases up to 3.4, which is only read. Each change contains its large
/// values.
const EMBEDDED_VALUES: u32 = 1;

/// The snapshot version in which changes refer to large values, so that each is sent once.
const SHARED_VALUES: u32 = 2;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Line {
    /// The ledger's metadata, which is always the first line.
    State {
        version: u32,
        revision: u64,
        applied: u64,
        /// The oldest revision of the history.
        oldest: u64,
        digest_key: String,
        /// The sender's cutoff for the expiry sweep.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        swept_until: Option<u64>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        listed_order_since: Option<u64>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        entry_positions_since: Option<u64>,
    },
    Resource {
        kind: String,
        spec: Json,
        revision: u64,
        #[serde(with = "time::serde::rfc3339")]
        created_at: OffsetDateTime,
        #[serde(with = "time::serde::rfc3339")]
        updated_at: OffsetDateTime,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        file: Option<FileDigest>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        owner: Option<Owner>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        updated_by: Option<Arc<str>>,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        manual_changes: Vec<ManualChange>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        declarations: Option<Arc<Declarations>>,
    },
    /// A document's raw store key and value.
    Document {
        key: String,
        record: String,
    },
    Revision(Revision),
    Rollout(Box<Rollout>),
    /// One change in a revision. `number` is its store key without the prefix.
    Change {
        number: Vec<u8>,
        record: Box<ChangeRecord>,
    },
    /// A module source, an asset or a large value, with its reference count.
    Source {
        hash: String,
        text: String,
        records: u64,
    },
    /// The last line, which contains the number of preceding lines.
    End {
        lines: u64,
    },
}

/// The snapshot sections that may not fit in memory, in transfer order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Section {
    Documents,
    Revisions,
    Changes,
    Sources,
}

impl Section {
    const ALL: [Self; 4] = [
        Self::Documents,
        Self::Revisions,
        Self::Changes,
        Self::Sources,
    ];

    fn prefix(self) -> Vec<u8> {
        match self {
            Self::Documents => layout::documents(None, None),
            Self::Revisions => layout::REVISIONS.into(),
            Self::Changes => layout::CHANGES.into(),
            Self::Sources => layout::SOURCES.into(),
        }
    }
}

impl Line {
    /// The section of this line, and its key in the store.
    fn key(&self) -> Option<(Section, Vec<u8>)> {
        Some(match self {
            Self::Document { key, .. } => (Section::Documents, key.clone().into_bytes()),
            Self::Revision(revision) => (Section::Revisions, layout::revision(revision.id)),
            Self::Change { number, .. } => (
                Section::Changes,
                [layout::CHANGES.as_bytes(), number].concat(),
            ),
            Self::Source { hash, .. } => (Section::Sources, layout::source(hash)),
            _ => return None,
        })
    }
}

impl Ledger {
    /// Streams a point-in-time snapshot while writes continue. The first line is the snapshot's
    /// position in the cluster log. `write` can return `false` to stop early.
    pub fn copy(&self, write: &mut dyn FnMut(&str) -> bool) -> Result<(), LedgerError> {
        // Remove most tombstoned documents before taking the lock, which blocks writers.
        self.remove_deleted(Duration::MAX);
        let mut inner = self.inner.lock();
        self.finish_removal(&mut inner)?;
        let state = self.committed();
        let meta = inner.meta.clone();
        let view = self.viewable.view();
        let position = self.store.get(layout::POSITION)?;
        drop(inner);
        let position = position.unwrap_or_else(|| b"{}".to_vec());
        if !write(&String::from_utf8_lossy(&position)) {
            return Ok(());
        }
        let lines = Cell::new(0);
        let mut line = |line: &Line| {
            lines.set(lines.get() + 1);
            write(&String::from_utf8_lossy(&to_bytes(line)))
        };
        let digest_key = self.codec.open("meta/digest_key", &meta.digest_key)?;
        let mut proceed = line(&Line::State {
            version: SHARED_VALUES,
            revision: state.revision(),
            applied: meta.applied,
            oldest: meta.oldest,
            digest_key,
            swept_until: meta.swept_until,
            listed_order_since: meta.listed_order_since,
            entry_positions_since: meta.entry_positions_since,
        });
        for (key, stored) in state.all() {
            proceed = proceed
                && line(&Line::Resource {
                    kind: key.kind.singular().to_owned(),
                    spec: stored.spec.to_replicated_json(),
                    revision: stored.revision,
                    created_at: stored.created_at,
                    updated_at: stored.updated_at,
                    file: stored.file.clone(),
                    owner: stored.owner.clone(),
                    updated_by: stored.updated_by.clone(),
                    manual_changes: stored.manual_changes.to_vec(),
                    declarations: stored.declarations.clone(),
                });
        }
        for rollout in state.rollouts().values() {
            proceed = proceed && line(&Line::Rollout(Box::new(Rollout::clone(rollout))));
        }
        if proceed && self.copy_records(&view, &mut line)? {
            line(&Line::End { lines: lines.get() });
        }
        Ok(())
    }

    /// Streams the documents and history. Returns `false` if the callback stopped the transfer.
    fn copy_records(
        &self,
        records: &dyn Records,
        line: &mut dyn FnMut(&Line) -> bool,
    ) -> Result<bool, LedgerError> {
        for section in Section::ALL {
            let mut pages = Pages::new(records, section.prefix());
            while let Some((key, value)) = pages.next_if(|_| true)? {
                let next = self.encode_line(records, section, &key, &value)?;
                if !line(&next) {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    fn encode_line(
        &self,
        records: &dyn Records,
        section: Section,
        key: &[u8],
        value: &[u8],
    ) -> Result<Line, LedgerError> {
        let unreadable = |error| Unreadable::new("revision", error);
        Ok(match section {
            Section::Documents => Line::Document {
                key: text(key),
                record: text(value),
            },
            Section::Revisions => {
                Line::Revision(serde_json::from_slice(value).map_err(unreadable)?)
            }
            Section::Changes => {
                let mut record: Box<ChangeRecord> =
                    serde_json::from_slice(value).map_err(unreadable)?;
                convert_sensitive(&mut record, |context, text| self.codec.open(context, text))?;
                let number = key[layout::CHANGES.len()..].to_vec();
                Line::Change { number, record }
            }
            Section::Sources => {
                let hash = text(&key[layout::SOURCES.len()..]);
                let count = records.record(&layout::source_ref_count(&hash))?;
                Line::Source {
                    hash,
                    text: text(value),
                    records: sources::count(count)?,
                }
            }
        })
    }

    /// Returns the stored state's position in the cluster log.
    pub fn position(&self) -> Result<Option<Vec<u8>>, LedgerError> {
        Ok(self.store.get(layout::POSITION)?)
    }

    /// Persists the ledger's metadata and digest key without waiting for the first commit.
    pub fn store_meta(&self) -> Result<(), LedgerError> {
        let inner = self.inner.lock();
        let mut batch = Batch::new();
        batch.put(layout::META, to_bytes(&inner.meta));
        Ok(self.store.write(batch)?)
    }

    /// Advances the stored log position for an entry that does not change the state.
    pub fn set_position(&self, position: Vec<u8>) -> Result<(), LedgerError> {
        let mut batch = Batch::new();
        batch.put(layout::POSITION, position).set_urgent();
        Ok(self.store.write(batch)?)
    }
}

/// Encrypts or decrypts a change's sensitive fields. `convert` receives each field's encryption
/// context and value.
fn convert_sensitive(
    change: &mut ChangeRecord,
    convert: impl Fn(&str, &str) -> Result<String, Unreadable>,
) -> Result<(), Unreadable> {
    let key = change.change.key.clone();
    for (pointer, value) in change.records_mut().flat_map(|record| &mut record.sealed) {
        *value = convert(
            &seal_context(&key, pointer),
            value.as_str().unwrap_or_default(),
        )?
        .into();
    }
    Ok(())
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
