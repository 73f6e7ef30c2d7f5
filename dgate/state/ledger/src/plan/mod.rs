//! The planner, which computes the next configuration state from a changeset without writing
//! anything.
//!
//! It applies the operations to a copy of the state, deletes the resources that their *owner* (the
//! configuration file or a deployment pipeline) no longer declares, checks permissions and
//! preconditions, and collects warnings. Document operations are only collected, and are validated
//! at commit.

mod conditions;
mod consumer_routes;
mod credentials;
mod customers;
mod drift;
mod owners;
mod restore;
mod undeclared;

pub use owners::is_reference;
pub use restore::is_in_use;

use super::change::{Change, Op, Options, Part};
use super::newer_documents::retain_keep_newer;
use super::referrers::referrers;
use super::rejection::OwnershipConflict;
use super::{Entry, LedgerError, Rejection};
use customers::Listed;
use dgate_model::config::{Diagnostic, Span};
use dgate_model::problem::{AccessFinding, Warning};
use dgate_model::resource::{Declarations, Document, Key, Kind, Ownership, Spec, State};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use time::OffsetDateTime;

/// The result of a changeset before it is committed.
pub struct PlannedChange {
    /// The entry without its operations.
    pub(super) entry: Entry,
    /// Whether the entry [was urgent](Entry::is_urgent) before its operations were removed.
    pub(super) is_urgent: bool,
    /// The new state. `None` if the configuration does not change.
    pub(super) next_state: Option<State>,
    /// The JSON pointer of each resource in the input.
    pub input_pointers: BTreeMap<Key, String>,
    /// The changes to configuration resources.
    pub(super) changes: Vec<Change>,
    /// Resources whose only change is their declaration's digest.
    pub(super) redeclared: Vec<Key>,
    /// Operations on documents. The commit checks them.
    pub(super) documents: Vec<DocumentOp>,
    /// Deleted namespaces and collections. They must be empty, unless their documents are deleted
    /// too.
    pub(super) deleted_containers: Vec<DeletedContainer>,
    /// Warnings from the planner and the compiler.
    pub warnings: Vec<Warning>,
    /// Details of the access audit warnings.
    pub openings: Vec<AccessFinding>,
    /// Resources that are no longer declared but still needed, with the reason.
    pub(super) still_needed: Vec<Warning>,
    /// How the entry interacts with manual changes.
    pub(super) drift: drift::Drift,
    /// The rollout that the entry starts or controls.
    pub rollout: Option<u64>,
}

impl PlannedChange {
    /// See [`Entry::is_new_input`].
    pub fn is_new_input(&self) -> bool {
        self.entry.is_new_input()
    }

    /// See [`Entry::is_admins_restore`].
    pub fn is_admins_restore(&self) -> bool {
        self.entry.is_admins_restore()
    }

    /// The rollout that the entry starts, if `current` is the state before it.
    pub fn new_rollout(&self, current: &State) -> Option<u64> {
        self.rollout
            .filter(|id| !current.rollouts().contains_key(id))
    }

    /// Whether the change was applied with `--owner`.
    pub fn has_owner(&self) -> bool {
        self.entry.options.owner.is_some()
    }

    /// Whether the change has only the differences of its owner's resources, as a controller sends
    /// them.
    pub fn is_from_controller(&self) -> bool {
        self.has_owner() && self.entry.options.part == Some(Part::Changes)
    }

    /// Returns whether the author may access resources in `namespace`.
    pub fn may_access(&self, namespace: &str) -> bool {
        let scope = self.entry.options.scope.as_ref();
        scope.is_none_or(|scope| scope.may_access(&Key::namespace(namespace)))
    }

    /// Returns whether the author is restricted to specific namespaces, including this one.
    pub fn is_author_restricted_to(&self, namespace: &str) -> bool {
        let scope = self.entry.options.scope.as_ref();
        scope.is_some_and(|scope| scope.is_restricted_to(namespace))
    }

    /// Returns whether the author may modify the namespace resource itself, including its plugins.
    pub fn may_write_namespace(&self, namespace: &str) -> bool {
        let scope = self.entry.options.scope.as_ref();
        scope.is_none_or(|scope| scope.writes_namespace(namespace))
    }

    /// Returns whether the author has restricted permissions, unlike an admin.
    pub fn has_scope(&self) -> bool {
        self.entry.options.scope.is_some()
    }

    /// The new state, if the configuration or a rollout changes.
    pub fn configuration(&self) -> Option<&State> {
        if self.changes.is_empty() && self.rollout.is_none() && !self.entry.command.is_migration() {
            return None;
        }
        self.next_state.as_ref()
    }
}

/// An operation on a document.
pub(super) enum DocumentOp {
    Put {
        document: Box<Document>,
        pointer: String,
        mode: WriteMode,
    },
    Delete(Key),
}

/// A deleted namespace or collection.
pub(super) struct DeletedContainer {
    pub(super) key: Key,
    /// Whether to delete its documents. Otherwise it must be empty.
    pub(super) cascade: bool,
}

/// Returns whether a collection contains documents, or whether a document exists.
pub(super) type HasDocuments<'a> = &'a dyn Fn(&Key) -> Result<bool, LedgerError>;

/// Whether the planner checks for remaining references to a deleted resource.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Deletions {
    Checked,
    /// Resources are deleted in any order, as `prune` does. The compiler finds references that
    /// remain.
    Unchecked,
}

/// Computes the new configuration as a pure function of the arguments, so every replica gets the
/// same result.
pub(super) fn plan(
    current: &State,
    mut entry: Entry,
    deletions: Deletions,
    has_documents: HasDocuments<'_>,
) -> Result<PlannedChange, Rejection> {
    // A restore can replace the gateway's secret keys, which requires a recompilation. Entries that
    // contain only documents are not compiled, so they must leave the keys unchanged.
    let may_change_keys = !entry.changes_only_documents();
    let ops = std::mem::take(&mut entry.change.ops);
    let now = entry.at;
    let options = &entry.options;
    conditions::check_key_access(&entry, &ops)?;
    if let Some(expected) = options.expected_revision
        && expected != current.revision()
    {
        return Err(Rejection::Revision {
            current: current.revision(),
            expected,
        });
    }
    let mut plan = Plan {
        current,
        options,
        has_documents,
        applying_owner: entry.applying_owner(),
        tracks_declarations: entry.tracks_declarations(),
        now,
        next: current.clone(),
        input_pointers: BTreeMap::new(),
        changes: Vec::new(),
        redeclared: Vec::new(),
        documents: Vec::new(),
        deleted_containers: Vec::new(),
        retention_warnings: Vec::new(),
        withdrawal_warnings: Vec::new(),
        errors: Vec::new(),
        ownership_conflicts: Vec::new(),
    };
    let mut touched_namespaces = BTreeSet::new();
    let mut explicit_deletions = Vec::new();
    for op in ops {
        match op {
            Op::Put(spec, pointer) => match *spec {
                Spec::Document(document) => {
                    touched_namespaces.insert(document.namespace.clone());
                    plan.put_document(document, pointer, WriteMode::IfChanged);
                }
                spec => {
                    let key = spec.key();
                    if entry.command.file().is_some() && current.has_named_owner(&key) {
                        continue;
                    }
                    touched_namespaces.insert(key.namespace);
                    plan.put_declared(spec, pointer)?;
                }
            },
            Op::Restore(mut spec) => {
                plan.leave_out_revoked(&mut spec)?;
                plan.declare_restored_secret(&spec);
                let key = spec.key();
                let ownership = options.findings.holders.get(&key.to_string());
                plan.put_resource(*spec, String::new(), ownership.cloned())?;
                if current.get(&key).is_none() {
                    plan.record_replaced_values(&key)?;
                }
            }
            Op::Write(document) => plan.put_document(document, String::new(), WriteMode::Always),
            Op::Delete(key) if options.part == Some(Part::Changes) => explicit_deletions.push(key),
            Op::Delete(key) => plan.delete_requested(key, deletions)?,
        }
    }
    if options.prune {
        plan.prune(&touched_namespaces)?;
    }
    if let Some(declaration) = entry.command.file() {
        plan.reconcile_file(declaration)?;
    }
    plan.reconcile_owner(explicit_deletions)?;
    plan.restrict_moved_credentials();
    plan.record_resumed_consumers();
    plan.record_manual_sources();
    let identity = options.identity.as_ref().filter(|_| may_change_keys);
    if let Some(identity) = identity {
        plan.restore_identity(identity)?;
    }
    plan.check_changes()?;
    if !plan.errors.is_empty() {
        return Err(Rejection::Invalid(plan.errors));
    }
    let drift = match entry.applying_owner() {
        Some(owner) => plan.resolve_manual_changes(owner),
        None if entry.command.is_migration() => drift::Drift::default(),
        None => plan.record_manual_changes(&entry.change.author),
    };
    if !plan.changes.is_empty() {
        plan.finalize_revision(entry.change.updated_by());
    }
    let mut warnings = plan.credential_warnings();
    warnings.append(&mut plan.withdrawal_warnings);
    warnings.extend(plan.consumer_route_warnings());
    if let Some(identity) = identity {
        plan.restore_authors(identity, entry.has_3_5_replicas);
        warnings.extend(plan.restore_rollouts(identity));
    }
    let differs = !plan.changes.is_empty()
        || !plan.redeclared.is_empty()
        || plan.next.rollouts().len() != current.rollouts().len()
        || plan.next.keys() != current.keys();
    Ok(PlannedChange {
        is_urgent: false,
        next_state: differs.then_some(plan.next),
        input_pointers: plan.input_pointers,
        changes: plan.changes,
        redeclared: plan.redeclared,
        documents: plan.documents,
        deleted_containers: plan.deleted_containers,
        still_needed: plan.retention_warnings,
        drift,
        warnings,
        openings: Vec::new(),
        rollout: None,
        entry,
    })
}

/// The builder for a [`PlannedChange`].
struct Plan<'a> {
    current: &'a State,
    options: &'a Options,
    has_documents: HasDocuments<'a>,
    /// See [`Entry::applying_owner`].
    applying_owner: Option<&'a str>,
    /// See [`Entry::tracks_declarations`].
    tracks_declarations: bool,
    now: OffsetDateTime,
    next: State,
    // The same fields as in `PlannedChange`.
    input_pointers: BTreeMap<Key, String>,
    changes: Vec<Change>,
    redeclared: Vec<Key>,
    documents: Vec<DocumentOp>,
    deleted_containers: Vec<DeletedContainer>,
    retention_warnings: Vec<Warning>,
    /// The declared credentials, customers and values that were left out.
    withdrawal_warnings: Vec<Warning>,
    /// Validation errors, such as missing sensitive fields and data that is nested too deeply.
    errors: Vec<Diagnostic>,
    /// Resources in the input that belong to other owners.
    ownership_conflicts: Vec<OwnershipConflict>,
}

/// When a document is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteMode {
    /// Skips the write if the document is unchanged or already expired.
    IfChanged,
    Always,
}

impl Plan<'_> {
    fn put_document(&mut self, document: Box<Document>, pointer: String, mode: WriteMode) {
        self.documents.push(DocumentOp::Put {
            document,
            pointer,
            mode,
        });
    }

    /// Writes a resource as a request or a file declares it.
    fn put_declared(&mut self, mut spec: Spec, pointer: String) -> Result<(), Rejection> {
        let key = spec.key();
        if self.is_namespace_reference(&spec, &pointer) {
            self.input_pointers.insert(key, pointer);
            return Ok(());
        }
        if self.options.restore_rules.is_some() {
            retain_keep_newer(self.current, &mut spec);
        }
        let ownership = match self.protect_customer(&key, &mut spec)? {
            Listed::DeletedCustomer => return Ok(()),
            Listed::Customer => None,
            Listed::Other => self.claim_ownership(&key, &mut spec, &pointer),
        };
        let ownership = ownership.or_else(|| self.restored_ownership(&key));
        let declarations = self.merge_declaration(&key, &mut spec);
        if declarations.is_some() {
            self.leave_out_withdrawn(&key, &mut spec)?;
        }
        if let Some(identity) = &self.options.identity {
            identity.restore_creation_times(&mut spec);
        }
        if let Some(stored) = self.next.get(&key) {
            spec.retain_omitted_sensitive(&stored.spec);
        }
        let is_restore = self.options.restore_rules.is_some() || self.options.identity.is_some();
        // Only an item of a file has a pointer. A member of release 4.0 keeps no such record.
        let declares_order = spec.has_handlers_last()
            && !is_restore
            && !pointer.is_empty()
            && self.current.has_entry_positions();
        if self.options.removes_handler_order {
            self.current.retain_marks(&mut spec);
        } else if !is_restore {
            self.current.retain_migrated_settings(&mut spec);
        }
        self.put_resource(spec, pointer, ownership)?;
        if declares_order && self.next.record_declared_handler_order(&key) {
            self.redeclared.push(key.clone());
        }
        let Some(declarations) = declarations else {
            return self.record_replaced_values(&key);
        };
        if self.next.set_declarations(&key, declarations.into_stored()) {
            self.redeclared.push(key);
        }
        Ok(())
    }

    /// Keeps the stored credentials, suspension or secret data if a file repeats their last
    /// declaration. Returns the new records, or `None` unless a file declares a consumer or a secret.
    fn merge_declaration(&self, key: &Key, spec: &mut Spec) -> Option<Declarations> {
        if !self.tracks_declarations {
            return None;
        }
        let declared = self.options.findings.declarations.get(&key.to_string())?;
        let owner = self.applying_owner;
        Some(self.current.merge_declaration(spec, declared, owner))
    }

    /// Writes a resource. If `ownership` is `None`, its ownership is unchanged.
    fn put_resource(
        &mut self,
        spec: Spec,
        pointer: String,
        ownership: Option<Ownership>,
    ) -> Result<(), Rejection> {
        let key = spec.key();
        let missing_field = spec
            .missing_sensitive_field()
            .map(|(at, what)| (at.to_owned(), what.to_owned()));
        for (field, detail) in missing_field
            .into_iter()
            .chain(spec.files_problem())
            .chain(spec.too_deep())
        {
            let at = format!("{pointer}{field}");
            let detail = format!("{key}: {detail}");
            self.errors.push(Diagnostic::new(at, Span::NONE, detail));
        }
        self.options.check_preconditions(self.current, &key)?;
        self.input_pointers.insert(key.clone(), pointer);
        let exists = self.current.get(&key).is_some_and(|s| s.revision > 0);
        let is_edited = self.next.put(spec, self.now);
        let owner_changed = ownership.is_some_and(|ownership| self.set_ownership(&key, ownership));
        if is_edited || owner_changed {
            self.changes.push(Change {
                op: if exists { "update" } else { "create" },
                key,
            });
        }
        Ok(())
    }

    /// Turns the new state into the next revision, and records the author on each written resource.
    fn finalize_revision(&mut self, author: Option<Arc<str>>) {
        self.next.advance_revision(self.now);
        let initial = (self.current.revision() == 0).then(|| Key::namespace("default"));
        for key in self.changes.iter().map(|c| &c.key).chain(&initial) {
            self.next.set_author(key, author.clone());
        }
    }

    /// Plans an [`Op::Delete`].
    fn delete_requested(&mut self, key: Key, deletions: Deletions) -> Result<(), Rejection> {
        if key.kind == Kind::Document {
            self.documents.push(DocumentOp::Delete(key));
            return Ok(());
        }
        let exists = self.current.get(&key).is_some();
        if deletions == Deletions::Unchecked {
            if exists {
                self.delete_undeclared(key);
            }
            return Ok(());
        }
        // A permission error takes precedence over any other error.
        self.check_allowed(&key, None)?;
        self.options.check_preconditions(self.current, &key)?;
        if !exists {
            return Err(Rejection::NotFound(key));
        }
        self.delete(key)
    }

    /// Deletes a resource that no other one refers to, or a namespace with all its contents.
    fn delete(&mut self, key: Key) -> Result<(), Rejection> {
        let by = referrers(&self.next, &key);
        let cascade =
            self.options.cascade && matches!(key.kind, Kind::Namespace | Kind::Collection);
        // Cascading from a collection deletes its documents, but not the modules that refer to it.
        let deletes_referrers = cascade && key.kind == Kind::Namespace;
        if !by.is_empty() && !deletes_referrers {
            return Err(Rejection::Referenced { key, by });
        }
        self.record_deleted_container(&key, cascade);
        for key in by.into_iter().chain([key]) {
            self.record_deletion(key);
        }
        Ok(())
    }

    /// Records a deleted namespace or collection, so that the commit handles its documents.
    fn record_deleted_container(&mut self, key: &Key, cascade: bool) {
        if matches!(key.kind, Kind::Namespace | Kind::Collection) {
            self.deleted_containers.push(DeletedContainer {
                key: key.clone(),
                cascade,
            });
        }
    }

    fn record_deletion(&mut self, key: Key) {
        self.next.delete(&key);
        self.changes.push(Change { op: "delete", key });
    }
}

impl Options {
    /// Checks `if_match`, `if_exists` and `if_none_match` for a resource.
    ///
    /// # Errors
    /// [`Rejection::Precondition`] if one of them does not hold.
    pub fn check_preconditions(&self, current: &State, key: &Key) -> Result<(), Rejection> {
        let found = current.get(key).map(|s| s.revision);
        // At revision 0 nobody has written the resource yet, so it can still be created.
        let found = found.filter(|revision| *revision > 0 || !self.if_none_match);
        check_preconditions(key, found, self)
    }
}

/// Checks the preconditions of a change. `found` is the revision of the resource, or the version of
/// the document.
pub(super) fn check_preconditions(
    key: &Key,
    found: Option<u64>,
    options: &Options,
) -> Result<(), Rejection> {
    let what = match key.kind {
        Kind::Document => "version",
        _ => "revision",
    };
    let reason = match (options.if_match, found) {
        (_, Some(_)) if options.if_none_match => format!("{key} exists already"),
        (Some(expected), Some(found)) if expected != found => {
            format!("{key} is at {what} {found}, not {expected}")
        }
        (expected, None) if expected.is_some() || options.if_exists => {
            format!("{key} does not exist")
        }
        _ => return Ok(()),
    };
    Err(Rejection::Precondition(reason))
}
