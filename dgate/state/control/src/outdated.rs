//! Prevents one node's outdated configuration file from undoing changes that newer files have made
//! to the cluster.
//!
//! Files are not versioned, so the revision history determines what is outdated. Suppose a file
//! changed a resource from value A to B, and this node's file now declares A:
//!
//! - If this node's previous file declared B, and the node was running after the change to B, the
//!   operator has deliberately reverted the file, so A is written.
//! - Otherwise the node is new or has missed a deployment, so A is outdated and is skipped.
//!
//! A value that no file has declared before is always written. Deleting a resource counts as
//! changing its value. Recreating a deleted consumer or secret also requires that the previous file
//! was applied after the deletion.
//!
//! The proposing node makes the decision and the entry contains only the result, so nodes of every
//! release apply it identically.

use super::file_resource::{AUTHOR, FileResource};
use super::{Control, LedgerError, Op};
use dgate_ledger::{DeclarationHistory, FileDeclarations, LastFileChange};
use dgate_model::problem::Warning;
use dgate_model::resource::{FileDigest, Key, Kind, State};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const LOG_TARGET: &str = "dgate::control::outdated";

/// The maximum number of replaced declarations recorded per document.
const MAX_REPLACED: usize = 32;
/// The length to which the digests of replaced declarations are truncated.
const SHORT_DIGEST_LENGTH: usize = 16;

/// The parts of a resource's declaration that are outdated and must not be written.
#[derive(Clone, Copy, Default)]
pub(super) struct OutdatedParts {
    /// Everything except credentials and secret data.
    pub(super) fields: bool,
    /// A consumer's credentials or a secret's data.
    pub(super) sensitive: bool,
}

impl OutdatedParts {
    const ALL: Self = Self {
        fields: true,
        sensitive: true,
    };
}

/// The outdated parts of a file. Always empty on a standalone gateway.
#[derive(Default)]
pub(super) struct Outdated {
    /// Declarations that are not written.
    parts: BTreeMap<Key, OutdatedParts>,
    /// Resources that are not deleted, although the file no longer declares them.
    not_deleted: BTreeSet<Key>,
    /// The resources to warn about.
    warning_keys: BTreeSet<Key>,
}

/// The configuration file that this node applied last.
struct PreviousFile {
    digests: Arc<BTreeMap<Key, FileDigest>>,
    last_change: LastFileChange,
    /// The last revision that this node applied while running with that file.
    last_revision: u64,
}

impl PreviousFile {
    /// Returns whether the file was still in effect when `revision` was applied.
    fn was_in_effect_after(&self, revision: u64) -> bool {
        revision <= self.last_change.revision.max(self.last_revision)
    }

    /// The parts of a declaration that would restore a replaced value without being a revert.
    fn outdated_parts(
        &self,
        item: &FileResource,
        current_digest: Option<&FileDigest>,
        history: &DeclarationHistory,
    ) -> OutdatedParts {
        let previous_digest = self.digests.get(&item.key);
        let restores_access =
            current_digest.is_none() && matches!(item.key.kind, Kind::Consumer | Kind::Secret);
        let was_in_effect_after = |revision: u64| {
            if restores_access {
                revision <= self.last_change.revision
            } else {
                self.was_in_effect_after(revision)
            }
        };
        let outdated = |same_part: fn(&FileDigest, &FileDigest) -> bool| {
            if current_digest.is_some_and(|current_digest| same_part(current_digest, &item.digest))
            {
                return false;
            }
            let declared_current_value = match (previous_digest, current_digest) {
                (Some(previous_digest), Some(current_digest)) => {
                    same_part(previous_digest, current_digest)
                }
                // The previous file omitted the deleted resource, but may simply predate its
                // creation. Count that as declaring the deletion only if the file was up to date.
                (None, None) => self.last_change.was_up_to_date,
                _ => false,
            };
            let mut earlier = history.digests.iter().rev();
            let replaced = earlier.find(|(_, digest)| same_part(digest, &item.digest));
            let Some((replaced_at, _)) = replaced else {
                return false;
            };
            let is_revert = declared_current_value && was_in_effect_after(*replaced_at);
            !is_revert
        };
        OutdatedParts {
            fields: outdated(|a, b| a.fields == b.fields),
            sensitive: outdated(|a, b| a.sensitive == b.sensitive),
        }
    }
}

impl Control {
    /// Finds the outdated parts of this node's file. `current` must include all acknowledged
    /// changes.
    pub(super) fn find_outdated(
        &self,
        current: &State,
        items: &[FileResource],
        is_startup: bool,
    ) -> Result<Outdated, LedgerError> {
        let previous = PreviousFile {
            digests: self.ledger.file(),
            last_change: self.ledger.last_file_change()?,
            last_revision: if is_startup {
                self.ledger.revision_at_start()
            } else {
                current.revision()
            },
        };
        let current_digest = |key: &Key| current.get(key).and_then(|stored| stored.file.as_ref());
        let declared: BTreeSet<_> = items.iter().map(|item| &item.key).collect();
        let dropped = previous
            .digests
            .keys()
            .filter(|key| !declared.contains(key) && current_digest(key).is_some());
        let (documents, resources): (Vec<_>, Vec<_>) = items
            .iter()
            .partition(|item| item.key.kind == Kind::Document);
        let differing = resources.into_iter().filter(|item| {
            current_digest(&item.key) != Some(&item.digest) && !current.has_named_owner(&item.key)
        });
        let keys = differing
            .clone()
            .map(|item| &item.key)
            .chain(dropped.clone());
        let histories = self.ledger.declarations(&keys.collect())?;

        let mut outdated = Outdated::default();
        for item in differing {
            let Some(history) = histories.get(&item.key) else {
                continue;
            };
            let parts = previous.outdated_parts(item, current_digest(&item.key), history);
            let needs_warning = match current.get(&item.key).filter(|stored| stored.revision > 0) {
                Some(stored) if parts.fields || parts.sensitive => {
                    let mut declared = item.spec.clone();
                    current.retain_migrated_settings(&mut declared);
                    stored.spec != declared
                }
                None if parts.fields && parts.sensitive => {
                    !self.was_deleted_by_api(item, history)?
                }
                _ => continue,
            };
            outdated.mark_outdated(&item.key, parts, needs_warning);
        }
        for key in dropped {
            let created = histories.get(key).map_or(0, |history| history.created);
            if previous.digests.get(key) != current_digest(key)
                || !previous.was_in_effect_after(created)
            {
                outdated.not_deleted.insert(key.clone());
                outdated.warning_keys.insert(key.clone());
            }
        }
        self.check_documents(&previous, &documents, &mut outdated)?;
        Ok(outdated)
    }

    /// Returns whether exactly this declaration was deleted through the Admin API, in which case
    /// the file is not outdated.
    fn was_deleted_by_api(
        &self,
        item: &FileResource,
        history: &DeclarationHistory,
    ) -> Result<bool, LedgerError> {
        let last = history.digests.last();
        let Some((id, _)) = last.filter(|(_, digest)| *digest == item.digest) else {
            return Ok(false);
        };
        Ok(self
            .ledger
            .revision(*id)?
            .is_some_and(|revision| revision.author != AUTHOR))
    }

    /// Finds outdated documents. Documents have no revision history, so each records its replaced
    /// declarations instead (see [`with_replaced_digests`]).
    fn check_documents(
        &self,
        previous: &PreviousFile,
        documents: &[&FileResource],
        outdated: &mut Outdated,
    ) -> Result<(), LedgerError> {
        let mut missing = Vec::new();
        for item in documents {
            let previous_digest = previous.digests.get(&item.key);
            match self.document_digest(&item.key)? {
                None if previous_digest != Some(&item.digest) => missing.push(&item.key),
                Some(Some(current_digest))
                    if current_digest.fields != item.digest.fields
                        && replaced_digests(&current_digest)
                            .any(|prefix| item.digest.fields.starts_with(prefix))
                        && previous_digest.is_none_or(|previous_digest| {
                            previous_digest.fields != current_digest.fields
                        }) =>
                {
                    outdated.mark_outdated(&item.key, OutdatedParts::ALL, true);
                }
                _ => {}
            }
        }
        // Document deletions leave no record, so infer the result from the rest of the file.
        let file_is_outdated = !outdated.is_current();
        for key in missing {
            let collection = Key::new(Kind::Collection, &*key.namespace, key.place().0);
            let deleted = outdated.parts.contains_key(&collection)
                && self.committed().get(&collection).is_none()
                && !previous.digests.contains_key(key);
            if file_is_outdated || deleted {
                outdated.mark_outdated(key, OutdatedParts::ALL, file_is_outdated);
            }
        }
        Ok(())
    }

    /// Reduces a file's declarations to the parts that were edited. Unedited parts keep their
    /// replicated digests, because another node's file may be newer.
    pub(super) fn reduce_to_edits(
        &self,
        current: &State,
        file: FileDeclarations,
        ops: &[Op],
        outdated: &Outdated,
    ) -> Result<FileDeclarations, LedgerError> {
        let previous_digests = self.ledger.file();
        let written = super::file_resource::written_keys(ops);
        let mut declares = BTreeMap::new();
        for (key, digest) in file.declares.iter() {
            let previous_digest = previous_digests.get(key);
            let outdated_parts = outdated.parts(key);
            let mut digest = digest.clone();
            let stored = current.get(key);
            match stored.and_then(|stored| stored.file.as_ref()) {
                Some(current_digest) => {
                    if outdated_parts.fields
                        || previous_digest.is_some_and(|old| old.fields == digest.fields)
                    {
                        digest.fields.clone_from(&current_digest.fields);
                    }
                    if outdated_parts.sensitive
                        || previous_digest.is_some_and(|old| old.sensitive == digest.sensitive)
                    {
                        digest.sensitive.clone_from(&current_digest.sensitive);
                    }
                }
                None if written.contains(key) && key.kind == Kind::Document => {
                    digest = with_replaced_digests(digest, self.document_digest(key)?.flatten());
                }
                None if written.contains(key) => {}
                None => continue,
            }
            declares.insert(key.clone(), digest);
        }
        let mut dropped = file.dropped;
        // A resource without a digest was already dropped by another node's file, and is now
        // managed through the Admin API.
        dropped.retain(|key| current.get(key).is_some_and(|stored| stored.file.is_some()));
        dropped.retain(|key| !outdated.not_deleted.contains(key));
        let declares = Arc::new(declares);
        Ok(FileDeclarations { declares, dropped })
    }
}

impl Outdated {
    fn mark_outdated(&mut self, key: &Key, parts: OutdatedParts, needs_warning: bool) {
        self.parts.insert(key.clone(), parts);
        if needs_warning {
            self.warning_keys.insert(key.clone());
        }
    }

    pub(super) fn parts(&self, key: &Key) -> OutdatedParts {
        self.parts.get(key).copied().unwrap_or_default()
    }

    /// Allows a deleted resource to be recreated, because a new declaration depends on it.
    pub(super) fn allow_recreation(&mut self, key: &Key) {
        self.parts.remove(key);
        self.warning_keys.remove(key);
    }

    /// Whether nothing in the file is known to be outdated.
    pub(super) fn is_current(&self) -> bool {
        self.warning_keys.is_empty()
    }

    /// One warning for each resource that was not changed.
    pub(super) fn warnings(&self) -> impl Iterator<Item = Warning> {
        self.warning_keys.iter().map(|key| Warning {
            key: key.clone(),
            detail: "not changed, because a newer configuration file has replaced this declaration"
                .to_owned(),
        })
    }

    pub(super) fn log(&self) {
        if self.is_current() {
            return;
        }
        tracing::warn!(
            target: LOG_TARGET,
            resources = self.warning_keys.len(),
            named = super::file_resource::list_for_log(&self.warning_keys),
            "the configuration file of this node is older than the state of the cluster, so these resources were not \
             restored or deleted: give this node the current file; if this file is the right one, apply it with `dgate \
             apply -f`"
        );
    }
}

/// Returns the truncated digests of a document's replaced declarations, newest first.
fn replaced_digests(digest: &FileDigest) -> impl Iterator<Item = &str> {
    digest
        .sensitive
        .iter()
        .flat_map(|all| all.split_whitespace())
}

/// Adds the replaced declarations to a document's new digest. They are stored in the `sensitive`
/// field, which documents do not otherwise use and which every release treats as opaque.
fn with_replaced_digests(mut new: FileDigest, current_digest: Option<FileDigest>) -> FileDigest {
    if let Some(current_digest) = current_digest {
        let all = current_digest
            .fields
            .get(..SHORT_DIGEST_LENGTH)
            .into_iter()
            .chain(replaced_digests(&current_digest));
        let others = all.filter(|prefix| !new.fields.starts_with(prefix));
        new.sensitive = Some(
            others
                .take(MAX_REPLACED)
                .collect::<Vec<_>>()
                .join(" ")
                .into(),
        );
    }
    new
}
