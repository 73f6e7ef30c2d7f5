//! Copies the state to another node of a cluster: resources, documents and the history. A copy consists of
//! lines of JSON and contains sensitive fields in clear text, so it only travels and rests encrypted.

use super::documents::StoredDocument;
use super::record::{Meta, place};
use super::revisions::ChangeRecord;
use super::sources::{Sources, records_with};
use super::{Ledger, LedgerError, Revision, Unreadable, layout, to_bytes};
use crate::config::Node;
use crate::resource::rollout::Rollout;
use crate::resource::{FileDigest, Key, Kind, Spec, State};
use crate::store::Batch;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use std::cell::Cell;
use std::io;
use std::sync::Arc;
use time::OffsetDateTime;

const VERSION: u32 = 1;

/// The records that are read at once, in bytes.
const PAGE: usize = 1 << 20;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Line {
    /// Always the first one.
    State {
        version: u32,
        revision: u64,
        applied: u64,
        /// The oldest revision of the history.
        oldest: u64,
        digest_key: String,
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
    },
    /// The key and the value as they are stored.
    Document {
        key: String,
        record: String,
    },
    Revision(Revision),
    Rollout(Box<Rollout>),
    /// A change of a revision, with its key after the common prefix.
    Change {
        number: Vec<u8>,
        record: Box<ChangeRecord>,
    },
    /// The source of a module, with the number of resources and changes that refer to it.
    Source {
        hash: String,
        text: String,
        records: u64,
    },
    /// Always the last one, with the number of the others.
    End {
        lines: u64,
    },
}

impl Ledger {
    /// Copies the state at one moment. The first line is the position in the log of the cluster at that moment. Writers
    /// wait until `write` has got all lines; it returns false to stop.
    pub(crate) fn copy(&self, write: &mut dyn FnMut(&str) -> bool) -> Result<(), LedgerError> {
        let inner = self.inner.lock();
        let state = self.committed();
        let position = self.store.get(layout::POSITION)?;
        let position = position.unwrap_or_else(|| b"{}".to_vec());
        if !write(&String::from_utf8_lossy(&position)) {
            return Ok(());
        }
        let lines = Cell::new(0);
        let mut line = |line: &Line| {
            lines.set(lines.get() + 1);
            write(&String::from_utf8_lossy(&to_bytes(line)))
        };
        let digest_key = self.codec.open("meta/digest_key", &inner.meta.digest_key)?;
        let mut go_on = line(&Line::State {
            version: VERSION,
            revision: state.revision(),
            applied: inner.meta.applied,
            oldest: inner.meta.oldest,
            digest_key,
        });
        for (key, stored) in state.all() {
            go_on = go_on
                && line(&Line::Resource {
                    kind: key.kind.singular().to_owned(),
                    spec: stored.spec.to_whole_json(),
                    revision: stored.revision,
                    created_at: stored.created_at,
                    updated_at: stored.updated_at,
                    file: stored.file.clone(),
                });
        }
        for rollout in state.rollouts().values() {
            go_on = go_on && line(&Line::Rollout(Box::new(Rollout::clone(rollout))));
        }
        go_on = go_on && self.copy_documents(&mut line)? && self.copy_history(&mut line)?;
        if go_on {
            line(&Line::End { lines: lines.get() });
        }
        Ok(())
    }

    fn copy_documents(&self, line: &mut dyn FnMut(&Line) -> bool) -> Result<bool, LedgerError> {
        self.in_pages(&layout::documents(None, None), |key, record| {
            let (key, record) = (text(key), text(record));
            Ok(line(&Line::Document { key, record }))
        })
    }

    fn copy_history(&self, line: &mut dyn FnMut(&Line) -> bool) -> Result<bool, LedgerError> {
        let unreadable = |error| Unreadable::new("revision", error);
        let mut go_on = self.in_pages(layout::REVISIONS.as_bytes(), |_, bytes| {
            let revision = serde_json::from_slice(bytes).map_err(unreadable)?;
            Ok(line(&Line::Revision(revision)))
        })?;
        go_on = go_on
            && self.in_pages(layout::CHANGES.as_bytes(), |key, bytes| {
                let mut record: Box<ChangeRecord> =
                    serde_json::from_slice(bytes).map_err(unreadable)?;
                convert_sensitive(&mut record, |place, text| self.codec.open(place, text))?;
                let number = key[layout::CHANGES.len()..].to_vec();
                Ok(line(&Line::Change { number, record }))
            })?;
        Ok(go_on
            && self.in_pages(layout::SOURCES.as_bytes(), |key, source| {
                let (hash, text) = (text(&key[layout::SOURCES.len()..]), text(source));
                let records = records_with(&*self.store, &hash)?;
                Ok(line(&Line::Source {
                    hash,
                    text,
                    records,
                }))
            })?)
    }

    /// Visits all keys with a prefix, and returns false if `visit` has stopped it. It reads pages, because nobody can
    /// write to the store during a scan.
    fn in_pages(
        &self,
        prefix: &[u8],
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool, LedgerError>,
    ) -> Result<bool, LedgerError> {
        let (mut from, end) = (prefix.to_vec(), layout::end_of(prefix));
        loop {
            let (mut page, mut size) = (Vec::new(), 0);
            self.store.scan(&from, Some(&end), &mut |key, value| {
                size += value.len();
                page.push((key.to_vec(), value.to_vec()));
                size < PAGE
            })?;
            let Some((last, _)) = page.last() else {
                return Ok(true);
            };
            from = [last.as_slice(), b"\0"].concat();
            for (key, value) in page {
                if !visit(&key, &value)? {
                    return Ok(false);
                }
            }
        }
    }

    /// Replaces the state and the history by a copy, in one batch. `lines` start after the position.
    pub(crate) fn replace(
        &self,
        lines: &mut dyn Iterator<Item = io::Result<String>>,
        position: Vec<u8>,
    ) -> Result<Arc<State>, LedgerError> {
        let unreadable = |why: String| Unreadable::new("copy of the state", why);
        let read = |text: io::Result<String>| {
            let text = text.map_err(|e| unreadable(e.to_string()))?;
            serde_json::from_str::<Line>(&text).map_err(|e| unreadable(e.to_string()))
        };
        let mut inner = self.inner.lock();
        let first = lines
            .next()
            .ok_or_else(|| unreadable("it is empty".to_owned()))?;
        let Line::State {
            version: VERSION,
            revision,
            applied,
            oldest,
            digest_key,
        } = read(first)?
        else {
            return Err(unreadable("unsupported format version".to_owned()).into());
        };
        let meta = Meta {
            revision,
            applied,
            oldest,
            digest_key: self.codec.seal("meta/digest_key", &digest_key),
            former_file: None,
            ..inner.meta.clone()
        };
        let mut batch = Batch::new();
        for prefix in layout::replicated() {
            self.scan(prefix, &mut |key, _| {
                batch.delete(key);
                Ok(())
            })?;
        }
        let mut state = State::new(self.digest_key(&meta)?);
        // Without it, the copy is incomplete.
        let (mut count, mut ended) = (1, false);
        for text in lines {
            match read(text)? {
                Line::End { lines } => ended = lines == count,
                Line::State { .. } => {
                    return Err(unreadable("it has two beginnings".to_owned()).into());
                }
                Line::Resource {
                    kind,
                    spec,
                    revision,
                    created_at,
                    updated_at,
                    file,
                } => {
                    let kind = Kind::parse(&kind)
                        .ok_or_else(|| unreadable(format!("unknown kind `{kind}`")))?;
                    let spec = Spec::stored(kind, &Node::from_json(&spec)).map_err(|_| {
                        unreadable(format!("a {kind} is not valid in this release"))
                    })?;
                    let key = spec.key();
                    state.insert(spec, revision, created_at, updated_at);
                    state.set_file(&key, file);
                    if let Some(stored) = state.get(&key) {
                        let mut record = self.codec.record(stored);
                        // The source has its own line, which counts this record.
                        Sources::new(&*self.store).take_out(&mut record);
                        batch.put(layout::resource(&key), to_bytes(&record));
                    }
                }
                Line::Rollout(rollout) => state.put_rollout(*rollout),
                Line::Revision(revision) => {
                    batch.put(layout::revision(revision.id), to_bytes(&revision));
                }
                Line::Change { number, mut record } => {
                    convert_sensitive(&mut record, |place, text| Ok(self.codec.seal(place, text)))?;
                    batch.put(
                        [layout::CHANGES.as_bytes(), &number].concat(),
                        to_bytes(&record),
                    );
                }
                Line::Source {
                    hash,
                    text,
                    records,
                } => {
                    batch.put(layout::source(&hash), text);
                    batch.put(layout::source_records(&hash), records.to_be_bytes());
                }
                Line::Document { key, record } => {
                    let document = layout::document_key(key.as_bytes())
                        .ok_or_else(|| unreadable("invalid key of a document".to_owned()))?;
                    if let Some(at) = StoredDocument::expiry(&document, &record)? {
                        batch.put(at, "");
                    }
                    batch.put(key, record);
                }
            }
            count += 1;
        }
        if !ended {
            return Err(unreadable("it is incomplete".to_owned()).into());
        }
        state.set_revision(revision);
        self.write_rollouts(&mut batch, &State::default(), &state);
        batch.put(layout::META, to_bytes(&meta));
        batch.put(layout::POSITION, position);
        self.store.write(batch)?;
        self.store.sync()?;
        inner.meta = meta;
        inner.validators.clear();
        let state = Arc::new(state);
        self.committed.store(state.clone());
        Ok(state)
    }

    /// The position in the log of the cluster that belongs to the stored state.
    pub(crate) fn position(&self) -> Result<Option<Vec<u8>>, LedgerError> {
        Ok(self.store.get(layout::POSITION)?)
    }

    /// Stores the counters and the digest key, which otherwise the first commit does.
    pub(crate) fn store_meta(&self) -> Result<(), LedgerError> {
        let (inner, mut batch) = (self.inner.lock(), Batch::new());
        batch.put(layout::META, to_bytes(&inner.meta));
        Ok(self.store.write(batch)?)
    }

    /// Stores a position in the log at which nothing has changed.
    pub(crate) fn set_position(&self, position: Vec<u8>) -> Result<(), LedgerError> {
        let mut batch = Batch::new();
        batch.put(layout::POSITION, position);
        Ok(self.store.write(batch)?)
    }

    /// Notes what the configuration file of this node declares. In a cluster, the other nodes have their own files.
    pub(crate) fn set_file(
        &self,
        declares: Arc<std::collections::BTreeMap<Key, FileDigest>>,
    ) -> Result<(), LedgerError> {
        let mut inner = self.inner.lock();
        let mut batch = Batch::new();
        super::file::write(&mut batch, &inner.file, &declares);
        if !batch.is_empty() {
            batch.put(layout::HAD_FILE, "");
        }
        if inner.meta.former_file.take().is_some() {
            batch.put(layout::META, to_bytes(&inner.meta));
        }
        if !batch.is_empty() {
            self.store.write(batch)?;
            self.store.sync()?;
        }
        inner.file = declares;
        Ok(())
    }
}

/// Opens or seals the sensitive fields of a change. `convert` gets the place and the text of each.
fn convert_sensitive(
    change: &mut ChangeRecord,
    convert: impl Fn(&str, &str) -> Result<String, Unreadable>,
) -> Result<(), Unreadable> {
    let key = change.change.key.clone();
    for (pointer, value) in change.records_mut().flat_map(|record| &mut record.sealed) {
        *value = convert(&place(&key, pointer), value.as_str().unwrap_or_default())?.into();
    }
    Ok(())
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
