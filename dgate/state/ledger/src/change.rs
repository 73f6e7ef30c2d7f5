//! Changesets: the requested operations and their result.

use super::Scope;
use super::command::RolloutEnding;
use super::documents::StoredDocument;
use super::dry_run::DryRun;
use super::newer_documents::{NewerByCollection, RestoreRules};
use dgate_model::problem::{AccessFinding, Warning};
use dgate_model::resource::{
    Bundle, Declaration, Document, Identity, Key, Kind, ManualChange, Ownership, Spec, State,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Maximum number of resources that a message lists, and of documents that block a deletion.
pub(super) const MAX_LISTED: usize = 10;

/// An ordered list of operations that are committed atomically.
#[derive(Clone, Debug, Default)]
pub struct ChangeSet {
    /// The operations to apply, in order.
    pub ops: Vec<Op>,
    /// Who requested the change.
    pub author: String,
    /// The reason for the change.
    pub message: String,
}

/// A single write or deletion in a changeset.
#[derive(Clone, Debug)]
pub enum Op {
    /// Creates or replaces a resource, unless it is unchanged. The string is the resource's JSON
    /// pointer within the input, and is used as a prefix for error locations.
    Put(Box<Spec>, String),
    /// Restores a resource, including its sensitive fields.
    Restore(Box<Spec>),
    /// Writes a document. Its version increases even if its data is unchanged.
    Write(Box<Document>),
    /// Deletes a resource or a document.
    Delete(Key),
}

impl Op {
    /// Returns the key of the affected resource or document.
    pub fn key(&self) -> Key {
        match self {
            Self::Put(spec, _) | Self::Restore(spec) => spec.key(),
            Self::Write(new) => Key::document(&new.namespace, &new.collection, &new.id),
            Self::Delete(key) => key.clone(),
        }
    }
}

impl ChangeSet {
    /// Creates a changeset that creates or replaces every resource in a bundle.
    pub fn bundle(bundle: Bundle) -> Self {
        Self {
            ops: bundle
                .into_iter()
                .map(|(spec, pointer)| Op::Put(Box::new(spec), pointer))
                .collect(),
            ..Self::default()
        }
    }

    /// Creates a changeset that creates or replaces one resource. Error locations are relative to
    /// that resource.
    pub fn put(spec: Spec) -> Self {
        let op = match spec {
            Spec::Document(document) => Op::Write(document),
            spec => Op::Put(Box::new(spec), String::new()),
        };
        Self {
            ops: vec![op],
            ..Self::default()
        }
    }

    /// Returns the `updated_by` value for the written resources.
    pub(super) fn updated_by(&self) -> Option<Arc<str>> {
        (!self.author.is_empty()).then(|| self.author.as_str().into())
    }

    /// The key of the deleted resource, if the changeset only deletes one.
    pub fn single_deleted_key(&self) -> Option<Key> {
        match self.ops.as_slice() {
            [Op::Delete(key)] => Some(key.clone()),
            _ => None,
        }
    }

    /// Whether the changeset only writes documents.
    pub(crate) fn changes_only_documents(&self) -> bool {
        self.ops.iter().all(|op| match op {
            Op::Put(spec, _) => matches!(**spec, Spec::Document(_)),
            Op::Write(_) => true,
            Op::Restore(_) => false,
            Op::Delete(key) => key.kind == Kind::Document,
        })
    }

    /// The number of documents that the changeset writes.
    pub(crate) fn document_writes(&self) -> usize {
        let writes_document = |op: &&Op| match op {
            Op::Put(spec, _) | Op::Restore(spec) => matches!(**spec, Spec::Document(_)),
            Op::Write(_) => true,
            Op::Delete(_) => false,
        };
        self.ops.iter().filter(writes_document).count()
    }

    /// Creates a changeset that deletes one resource.
    pub fn delete(key: Key) -> Self {
        Self {
            ops: vec![Op::Delete(key)],
            ..Self::default()
        }
    }
}

/// Preconditions and options for applying a changeset.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Options {
    /// Validates the change and reports its result, but commits nothing.
    pub dry_run: bool,
    /// Deletes resources that are absent from the changeset, within the namespaces that the
    /// changeset affects. Only a restore also deletes other owners' resources, and the consumers
    /// that were created through the Admin API.
    pub prune: bool,
    /// Namespaces to delete, with all their resources, if `prune` is set and the changeset does not
    /// mention them.
    pub prune_namespaces: Vec<String>,
    /// Deletes a namespace or a collection together with its contents.
    pub cascade: bool,
    /// Rejects the change unless the configuration is at this revision.
    pub expected_revision: Option<u64>,
    /// For a single-item change, the revision that the resource must have, or the version that the
    /// document must have (`If-Match`).
    pub if_match: Option<u64>,
    /// For a change of one document, the number of the changeset that must have written it last.
    /// 0 requires that the document does not exist.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_document_revision: Option<u64>,
    /// For a single-item change, requires the resource to exist at any revision (`If-Match: *`).
    pub if_exists: bool,
    /// For a single-item change, requires that the resource does not exist (`If-None-Match: *`).
    pub if_none_match: bool,
    /// Accepts documents that do not match the schema of their collection. A restore needs this,
    /// because the schema may have changed after the documents were written.
    pub bypass_document_validation: bool,
    /// Digests of permanently revoked credentials, which a rollback does not restore.
    pub revoked: Vec<String>,
    /// Set by `Entry::mark_new_input`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub strict: bool,
    /// The deployment pipeline that applies the changeset. It takes ownership of the declared
    /// resources, and its undeclared resources are pruned.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// With `owner`, allows taking over resources from other owners, and allows a changeset that
    /// contains none of the owner's current resources.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub take: bool,
    /// With `owner`, indicates that the changeset contains only part of the owner's declarations.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub part: Option<Part>,
    /// Rejects the changeset if an affected resource was modified after this revision.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unchanged_since: Option<u64>,
    /// The author's permissions, or `None` if they are unrestricted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scope: Option<Scope>,
    /// The metadata of the backup, if the changeset is a restore.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub identity: Option<Arc<Identity>>,
    /// Makes a restore keep newer documents in collections with `on_restore: keep_newer`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore_rules: Option<Arc<RestoreRules>>,
    /// The first step that the resources lack, if they come from an older backup or revision. Only
    /// the proposing node reads this.
    #[serde(skip)]
    pub first_missing_step: Option<super::MigrationStep>,
    /// Makes a write without `request_handlers` remove the stored value instead of keeping it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub removes_handler_order: bool,
    /// Whether the changeset is a rollback, whose changes of consumers the next rollback can revert.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_rollback: bool,
    /// Whether the changeset is an undo, which brings back no revoked credential.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_undo: bool,
    /// For each rollout that the changeset may end, what its record then keeps.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rollout_endings: Vec<RolloutEnding>,
    /// Inputs that the proposing node computed for the options above.
    #[serde(skip_serializing_if = "Findings::is_empty")]
    pub findings: Findings,
}

/// Which part of an owner's declarations a changeset contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Part {
    /// All resources. More documents follow in later changesets.
    Resources,
    /// Some of the documents.
    Documents,
    /// New and changed resources. Each [`Op::Delete`] names one that the owner no longer declares.
    Changes,
    /// The resources of one rollout.
    Rollout,
}

/// Planning inputs that the proposing node must compute, because only it sees passwords before they
/// are hashed and because history retention varies between nodes. Resources are identified by the
/// `Display` form of [`Key`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Findings {
    /// With `owner`, the digests of the declared `credentials` and `data`.
    pub declared: BTreeMap<String, Box<str>>,
    /// What files declare for consumers and secrets, with or without an owner.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub declarations: BTreeMap<String, Declaration>,
    /// The IDs of the missing bans for declared credentials that were revoked before release 4.0.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub older_revocations: BTreeSet<String>,
    /// With `unchanged_since`, the resources that have not existed since that revision.
    pub missing: BTreeSet<String>,
    /// With `owner`, the resources that a rollout writes or deletes when it completes.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub postponed: BTreeSet<String>,
    /// The ownership to assign to restored resources.
    pub holders: BTreeMap<String, Ownership>,
    /// With `identity`, whether any document or the first revision has an author other than the
    /// configuration file.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_own_documents: bool,
    /// For each module, the modules whose paths occur in its source although it does not import
    /// them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub not_imported: BTreeMap<String, BTreeSet<String>>,
    /// For a restore, the revisions at which consumers and secrets were compared with the backup.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub checked_consumers: BTreeMap<String, u64>,
}

impl Findings {
    fn is_empty(&self) -> bool {
        self.declared.is_empty()
            && self.declarations.is_empty()
            && self.older_revocations.is_empty()
            && self.missing.is_empty()
            && self.postponed.is_empty()
            && self.holders.is_empty()
            && self.not_imported.is_empty()
            && self.checked_consumers.is_empty()
            && !self.has_own_documents
    }
}

impl Options {
    /// Returns the owner whose resources are pruned if the changeset omits them.
    pub fn pruning_owner(&self) -> Option<&str> {
        if matches!(
            self.part,
            Some(Part::Documents | Part::Changes | Part::Rollout)
        ) {
            return None;
        }
        self.owner.as_deref()
    }
}

/// The result of applying a changeset.
#[derive(Clone, Debug, Default)]
pub struct Applied {
    /// The current revision.
    pub revision: u64,
    /// The changes that were made. When a collection is deleted, at most a few hundred of its
    /// documents are listed.
    pub changes: Vec<Change>,
    /// Warnings about resources that were kept because others depend on them, followed by warnings
    /// about the changeset's modules and certificates.
    pub warnings: Vec<Warning>,
    /// Details of the access audit warnings.
    pub openings: Vec<AccessFinding>,
    /// How many of the warnings are about resources that were not deleted.
    pub undeleted_count: usize,
    /// The state after the changeset. It becomes durable together with the changeset.
    pub state: Arc<State>,
    /// The document that was written last.
    pub document: Option<StoredDocument>,
    /// The value of the counter after an increment.
    pub counter: Option<i64>,
    /// Whether more documents were deleted than `changes` lists.
    pub has_unlisted_deletions: bool,
    /// For a manual change, warnings that it affects owned resources. They are not logged.
    pub owner_warnings: Vec<Warning>,
    /// For an owner's `apply`, the manual changes that it reverts.
    pub reverted: BTreeMap<Key, Vec<ManualChange>>,
    /// For a restore, the changes that were made after the backup.
    pub newer_changes: NewerByCollection,
    /// Set for a dry run.
    pub(super) dry_run: Option<Arc<DryRun>>,
}

/// The creation, update or deletion of one resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The operation: `create`, `update` or `delete`.
    pub op: &'static str,
    /// The key of the affected resource.
    pub key: Key,
}

impl Change {
    pub(super) fn to_json(&self) -> Json {
        json!({"op": self.op, "kind": self.key.kind.singular(), "key": self.key.path()})
    }
}

impl Applied {
    /// Serializes the result as the Admin API's `apply` response. For a dry run, each change
    /// includes the resource's declared fields in `before` and `after`.
    pub fn to_json(&self) -> Json {
        let mut response = self.summary();
        response["changes"] = self
            .changes
            .iter()
            .map(|c| self.change_to_json(c))
            .collect();
        response
    }

    fn summary(&self) -> Json {
        let mut response = json!({"revision": self.revision});
        self.add_warnings(&mut response);
        response
    }

    fn change_to_json(&self, change: &Change) -> Json {
        let mut json = change.to_json();
        if let Some(reverted) = self.reverted.get(&change.key) {
            json["reverts"] = json!(reverted);
        }
        if let Some(dry_run) = &self.dry_run {
            dry_run.add_versions(&change.key, &mut json);
        }
        json
    }

    fn warning_to_json(&self, warning: &Warning) -> Json {
        let Warning { key, detail } = warning;
        let mut json = json!({"kind": key.kind.singular(), "key": key.path(), "detail": detail});
        if let Some(finding) = self.access_finding_for(warning) {
            json["code"] = json!(finding.code);
            json["around"] = json!(finding.around);
            json["url"] = json!(finding.url);
            if let Some(method) = &finding.method {
                json["method"] = json!(method);
            }
        }
        json
    }

    /// Adds `warnings` to a response, if there are any.
    pub fn add_warnings(&self, response: &mut Json) {
        let warnings = self
            .warnings
            .iter()
            .map(|warning| self.warning_to_json(warning));
        if !self.warnings.is_empty() {
            response["warnings"] = warnings.collect();
        }
    }
}

impl Applied {
    /// Creates the result of a no-op change.
    pub fn unchanged(state: Arc<State>) -> Self {
        Self {
            revision: state.revision(),
            state,
            ..Self::default()
        }
    }

    /// The state that the change has produced, or would produce if it were not a dry run.
    pub fn resulting_state(&self) -> &State {
        match &self.dry_run {
            Some(dry_run) => &dry_run.after,
            None => &self.state,
        }
    }

    /// Masks sensitive plugin fields in a dry run's output, according to these schemas.
    pub fn mask_plugins(&self, schemas: Box<dyn dgate_model::resource::masks::Schemas>) {
        if let Some(dry_run) = &self.dry_run {
            dry_run
                .plugins
                .get_or_init(|| std::panic::AssertUnwindSafe(schemas));
        }
    }

    /// Summarizes the deleted resources for the log, naming at most ten.
    pub fn deleted_summary(&self) -> Option<String> {
        let deleted: Vec<_> = self
            .changes
            .iter()
            .filter(|c| c.op == "delete")
            .map(|c| c.key.to_string())
            .collect();
        let names = deleted[..deleted.len().min(MAX_LISTED)].join(", ");
        match deleted.len() {
            0 => None,
            _ if self.has_unlisted_deletions => Some(format!("{names} and more")),
            n if n > MAX_LISTED => Some(format!("{names} and {} more", n - MAX_LISTED)),
            _ => Some(names),
        }
    }

    /// Like [`Self::to_json`], but serializes directly to a string, which takes a tenth of the
    /// memory.
    pub fn to_text(&self) -> String {
        self.to_text_with(Vec::new())
    }

    /// Like [`Self::to_text`], but prepends additional warnings.
    pub fn to_text_with(&self, mut warnings: Vec<Json>) -> String {
        let mut summary = json!({"revision": self.revision});
        warnings.extend(
            self.warnings
                .iter()
                .map(|warning| self.warning_to_json(warning)),
        );
        if !warnings.is_empty() {
            summary["warnings"] = warnings.into();
        }
        let mut text = String::from(r#"{"changes":["#);
        for (index, change) in self.changes.iter().enumerate() {
            if index > 0 {
                text.push(',');
            }
            text += &self.change_to_json(change).to_string();
        }
        text + "]," + &summary.to_string()[1..]
    }

    /// Returns the details of a warning if it comes from the access audit.
    pub fn access_finding_for(&self, warning: &Warning) -> Option<&AccessFinding> {
        let mut openings = self.openings.iter();
        openings.find(|finding| finding.warning == *warning)
    }
}
