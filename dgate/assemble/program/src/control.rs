//! The control plane as applications see it. These types wrap those of `dgate-control` and
//! `dgate-ledger`, so that the stored and replicated forms of a change can evolve.

use dgate_ledger::{Change, Op, Rejection};
use dgate_model::config::{Diagnostic, Node};
use dgate_model::problem::Warning;
use dgate_model::resource::{Key, Kind};
use serde_json::Value as Json;
use std::fmt;
use std::sync::Arc;

/// Reads and changes a gateway's resources. Cloning only increments a reference count.
///
/// Changes block on the disk and on compilation, so make them in `spawn_blocking`.
#[derive(Clone)]
pub struct Control(pub(crate) Arc<dgate_control::Control>);

impl Control {
    /// Validates a changeset, and commits it unless it is a dry run. A changeset without effect
    /// creates no revision.
    ///
    /// # Errors
    /// A [`Rejection`] leaves the state unchanged, unless [its outcome is
    /// unknown](Rejection::is_outcome_unknown).
    pub fn apply(&self, change: ChangeSet, options: &Options) -> Result<Applied, Rejection> {
        let change = dgate_ledger::ChangeSet {
            ops: change.ops,
            author: change.author,
            message: change.message,
        };
        let applied = self.0.apply(change, &options.for_ledger())?;
        Ok(Applied::from_ledger(applied))
    }

    /// Rolls the configuration back to revision `to` by committing a new revision, unless nothing
    /// would change. Secrets and documents are unaffected, and individually revoked credentials are
    /// not restored.
    ///
    /// # Errors
    /// [`Rejection::NoRevision`] if the revision is not stored, [`Rejection::Revision`] if other
    /// writers repeatedly change the state first, and the errors of [`Self::apply`].
    pub fn rollback(&self, to: u64, author: &str, message: &str) -> Result<Applied, Rejection> {
        let applied = self.0.rollback(to, author, message)?;
        Ok(Applied::from_ledger(applied))
    }

    /// Returns the revision of the configuration that serves requests.
    pub fn revision(&self) -> u64 {
        self.0.state().revision()
    }

    /// Returns the keys of all resources. Documents are not resources.
    pub fn keys(&self) -> Vec<Key> {
        self.0.state().all().map(|(key, _)| key.clone()).collect()
    }

    /// Returns a resource or a document in the Admin API's JSON format, or `None` if it does not
    /// exist. Sensitive fields, such as a secret's data, are omitted. Plugin configurations are
    /// returned as they were written.
    ///
    /// # Errors
    /// A document cannot be read from the storage.
    pub fn get(&self, key: &Key) -> Result<Option<Json>, Rejection> {
        if key.kind == Kind::Document {
            let document = self.0.ledger().document(key)?;
            return Ok(document.map(|document| document.to_json()));
        }
        Ok(self.0.state().get(key).map(|stored| stored.to_json()))
    }
}

impl fmt::Debug for Control {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Control")
            .field("revision", &self.revision())
            .finish_non_exhaustive()
    }
}

/// Resources and documents that match their schemas, returned by [`read_bundle`].
#[derive(Clone, Debug)]
pub struct Bundle(dgate_model::resource::Bundle);

/// Reads resources that are grouped by kind, as in a file for `dgate apply`.
///
/// # Errors
/// Returns all unknown kinds, items that do not match their schema, and duplicate keys.
pub fn read_bundle(node: &Node) -> Result<Bundle, Vec<Diagnostic>> {
    dgate_model::resource::read_bundle(node).map(Bundle)
}

/// Writes and deletions that are committed atomically.
#[derive(Clone, Debug, Default)]
pub struct ChangeSet {
    ops: Vec<Op>,
    /// Who requested the change. The revision history shows it.
    pub author: String,
    /// The reason for the change.
    pub message: String,
}

impl ChangeSet {
    /// Creates a changeset that creates or replaces every resource in a bundle.
    pub fn bundle(bundle: Bundle) -> Self {
        Self {
            ops: dgate_ledger::ChangeSet::bundle(bundle.0).ops,
            ..Self::default()
        }
    }

    /// Creates a changeset that deletes one resource or document.
    pub fn delete(key: Key) -> Self {
        Self::default().and_delete(key)
    }

    /// Adds the deletion of a resource or a document to the changeset.
    pub fn and_delete(mut self, key: Key) -> Self {
        self.ops.push(Op::Delete(key));
        self
    }
}

/// Preconditions and options for applying a changeset.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Validates the change and reports its result, but commits nothing.
    pub dry_run: bool,
    /// Deletes resources that are absent from the changeset, within the namespaces that the
    /// changeset affects. Other owners' resources and consumers created through the Admin API stay.
    pub prune: bool,
    /// Namespaces to delete, with all their resources, if `prune` is set and the changeset does not
    /// mention them.
    pub prune_namespaces: Vec<String>,
    /// Deletes a namespace or a collection together with its contents.
    pub cascade: bool,
    /// Rejects the change unless the configuration is at this revision.
    pub expected_revision: Option<u64>,
    /// For a single-item change, the revision that the resource must have, or the version that the
    /// document must have.
    pub if_match: Option<u64>,
    /// For a single-item change, requires that the resource exists.
    pub if_exists: bool,
    /// For a single-item change, requires that the resource does not exist.
    pub if_none_match: bool,
    /// Accepts documents that do not match the schema of their collection.
    pub bypass_document_validation: bool,
}

impl Options {
    fn for_ledger(&self) -> dgate_ledger::Options {
        dgate_ledger::Options {
            dry_run: self.dry_run,
            prune: self.prune,
            prune_namespaces: self.prune_namespaces.clone(),
            cascade: self.cascade,
            expected_revision: self.expected_revision,
            if_match: self.if_match,
            if_exists: self.if_exists,
            if_none_match: self.if_none_match,
            bypass_document_validation: self.bypass_document_validation,
            ..dgate_ledger::Options::default()
        }
    }
}

/// The result of applying a changeset.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Applied {
    /// The current revision.
    pub revision: u64,
    /// The changes that were made. When a collection is deleted, at most a few hundred of its
    /// documents are listed.
    pub changes: Vec<Change>,
    /// The warnings that the change has caused, such as a route that has become public.
    pub warnings: Vec<Warning>,
}

impl Applied {
    fn from_ledger(applied: dgate_ledger::Applied) -> Self {
        Self {
            revision: applied.revision,
            changes: applied.changes,
            warnings: applied.warnings,
        }
    }
}
