//! Records a digest of each resource in this node's configuration file, so that a reload can detect
//! which declarations have changed.
//!
//! These digests are local, because each cluster node has its own file. Separately, each stored
//! resource carries the replicated digest of the declaration that last wrote it.

use super::{Ledger, LedgerError, Unreadable, layout, to_bytes};
use dgate_model::resource::{FileDigest, Key};
use dgate_store::Batch;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The configuration file's declarations that accompany a changeset.
#[derive(Clone, Debug, Default)]
pub struct FileDeclarations {
    /// All resources and documents in the file.
    pub declares: Arc<BTreeMap<Key, FileDigest>>,
    /// Resources that the file no longer declares. They are deleted unless something else needs
    /// them.
    pub dropped: Vec<Key>,
}

/// The store key of the [`LastFileChange`], which is not replicated.
const LAST_CHANGE_KEY: &[u8] = b"file_mark";

/// Records when a cluster node's configuration file last changed.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct LastFileChange {
    /// The revision of the cluster after the file was applied.
    pub revision: u64,
    /// Whether the node had a file, and nothing in it was outdated.
    #[serde(rename = "current")]
    pub was_up_to_date: bool,
}

/// The configuration file declarations of a resource that the retained history contains.
#[derive(Debug, Default)]
pub struct DeclarationHistory {
    /// Each digest with the last revision in which it appears as the old or new value, oldest
    /// first.
    pub digests: Vec<(u64, FileDigest)>,
    /// The last revision that created the resource, or 0.
    pub created: u64,
}

/// The data that format 1 stored about a configuration file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerFile {
    /// A keyed digest of the resources in the file.
    pub digest: String,
    /// The namespaces in the file.
    pub namespaces: Vec<String>,
}

impl Ledger {
    /// The digests of the configuration file that was last applied on this node.
    pub fn file(&self) -> Arc<BTreeMap<Key, FileDigest>> {
        self.inner.lock().file.clone()
    }

    /// When the configuration file of this cluster node last changed.
    pub fn last_file_change(&self) -> Result<LastFileChange, LedgerError> {
        if let Some(bytes) = self.store.get(LAST_CHANGE_KEY)? {
            return Ok(serde_json::from_slice(&bytes)
                .map_err(|error| Unreadable::new("mark of the configuration file", error))?);
        }
        // Standalone gateways and earlier releases do not store this record. If they had a file,
        // `u64::MAX` makes it count as newer than every revision.
        let had_file = !self.file().is_empty() || self.store.get(layout::HAD_FILE)?.is_some();
        Ok(LastFileChange {
            revision: if had_file { u64::MAX } else { 0 },
            was_up_to_date: had_file,
        })
    }

    /// Records the declarations of this cluster node's configuration file. `last_change` is only
    /// stored if they have changed, or if the file has no such record yet.
    pub fn set_file(
        &self,
        declares: Arc<BTreeMap<Key, FileDigest>>,
        last_change: LastFileChange,
    ) -> Result<(), LedgerError> {
        let lacks_last_change = self.last_file_change()?.revision == u64::MAX;
        let mut inner = self.inner.lock();
        let mut batch = Batch::new();
        write(&mut batch, &inner.file, &declares);
        if !batch.is_empty() || lacks_last_change {
            batch
                .put(layout::HAD_FILE, "")
                .put(LAST_CHANGE_KEY, to_bytes(&last_change));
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

    /// Returns the file data from storage format 1, which exists until the configuration file is
    /// first applied after an upgrade.
    pub fn former_file(&self) -> Option<FormerFile> {
        self.inner.lock().meta.former_file.clone()
    }

    /// Clears this node's log position and file digests, and durably writes that together with
    /// `batch`. The digests would be invalid in the next cluster, which uses a different digest
    /// key.
    pub fn leave_cluster(&self, mut batch: Batch) -> Result<(), LedgerError> {
        let mut inner = self.inner.lock();
        write(&mut batch, &inner.file, &BTreeMap::new());
        batch
            .delete(layout::HAD_FILE)
            .delete(LAST_CHANGE_KEY)
            .delete(layout::POSITION);
        self.store.write(batch)?;
        inner.file = Arc::default();
        Ok(self.store.sync()?)
    }

    pub(super) fn load_file(&self) -> Result<(), LedgerError> {
        // Build the map in bulk, because inserting sorted keys one at a time leaves its nodes half
        // empty.
        let mut file = Vec::new();
        self.scan(layout::FILE.as_bytes(), &mut |at, bytes| {
            let unreadable = |why: String| Unreadable::new("list of the configuration file", why);
            let key = layout::file_key(at)
                .ok_or_else(|| unreadable("a key has an unknown format".to_owned()))?;
            let digest = serde_json::from_slice(bytes).map_err(|e| unreadable(e.to_string()))?;
            file.push((key, digest));
            Ok(())
        })?;
        self.inner.lock().file = Arc::new(BTreeMap::from_iter(file));
        Ok(())
    }
}

/// Adds the writes that turn the stored digests from `before` into `after`.
pub(super) fn write(
    batch: &mut Batch,
    before: &BTreeMap<Key, FileDigest>,
    after: &BTreeMap<Key, FileDigest>,
) {
    for key in before.keys().filter(|key| !after.contains_key(*key)) {
        batch.delete(layout::file(key));
    }
    for (key, digest) in after {
        if before.get(key) != Some(digest) {
            batch.put(layout::file(key), to_bytes(digest));
        }
    }
}
