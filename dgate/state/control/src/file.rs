//! Reconciles the state with the resources in the configuration file. The file manages only the
//! resources that it declares.
//!
//! Each resource is stored with a digest of its last declaration. A reload writes only the
//! resources whose digest has changed, so changes made through the Admin API are preserved.
//! Resources that the file no longer declares are deleted unless others depend on them.
//!
//! Two kinds of edits are skipped: [`outdated`](super::outdated) finds edits by which an old file
//! would undo newer changes in a cluster, and [`withheld`](super::withheld) finds edits that belong
//! to a rollout (a canary release).
//!
//! A *bundle* is the parsed list of resources in the file. A `FileDigest` has two parts:
//! `sensitive` covers credentials and secret data, and `fields` covers everything else.

use super::drift::FileComparison;
use super::file_resource::{AUTHOR, FileResource, put_spec, written_keys};
use super::outdated::{Outdated, OutdatedParts};
use super::withheld::WithheldEdits;
use super::{Applied, ChangeSet, Control, LedgerError, Op, Options, Rejection};
use crate::imports::references_among;
use dgate_ledger::{Command, Entry, FileDeclarations, LastFileChange, Ledger, secrets};
use dgate_model::config::Node;
use dgate_model::resource::{
    Declaration, FileDigest, Key, Kind, Spec, State, StateKey, is_read_only, read_bundle,
};
use dgate_model::shipped;
use dgate_snapshot::Globals;
use serde_json::Value as Json;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Maximum number of attempts if other writers change the state at the same time.
const MAX_ATTEMPTS: usize = 8;

/// The resources of a configuration file.
struct FileContent {
    /// The resources, without the edits in `withheld`.
    items: Vec<FileResource>,
    withheld: WithheldEdits,
    /// Whether the file itself declares nothing.
    is_empty: bool,
}

/// The entry that applies a file, and the edits that it skips.
struct FilePlan {
    ops: Vec<Op>,
    declaration: FileDeclarations,
    outdated: Outdated,
}

impl Control {
    /// Whether a configuration file has declared resources before.
    pub fn knows_a_file(&self) -> bool {
        !self.ledger.file().is_empty() || self.ledger.former_file().is_some()
    }

    /// Applies the resources of a configuration file together with the global settings of the same
    /// file.
    ///
    /// # Errors
    /// Returns a [`Rejection`] with JSON pointers relative to the bundle, and leaves the state
    /// unchanged.
    pub fn apply_file(
        &self,
        bundle: &Node,
        globals: Option<Globals>,
    ) -> Result<Applied, Rejection> {
        self.reconcile_file(bundle, globals, false)
    }

    /// Returns the changes that [`Self::apply_file`] would make, without committing them.
    ///
    /// # Errors
    /// As for [`Self::apply_file`].
    pub fn try_file(&self, bundle: &Node, globals: Option<Globals>) -> Result<Applied, Rejection> {
        self.reconcile_file(bundle, globals, true)
    }

    /// Returns whether a file is valid against an empty state, apart from errors and outdated values
    /// that are already stored.
    pub fn compiles_alone(&self, bundle: &Node) -> bool {
        let Ok(bundle) = expand_shipped_plugins(bundle) else {
            return false;
        };
        let Ok(resources) = read_bundle(&bundle) else {
            return false;
        };
        let Ok(ledger) = Ledger::in_memory() else {
            return false;
        };
        ledger.begin(dgate_ledger::clock::now());
        let mut entry = Entry::now(ChangeSet::bundle(resources), Options::default());
        entry.mark_new_input();
        // Clone the writer, so that other changes do not wait while the file's modules load.
        let mut writer = self.writer.lock().clone();
        let stored = self.committed();
        writer.compiled = writer.baseline(&stored, &writer.compiled);
        writer.has_compiled = true;
        let compiled = ledger
            .plan(entry)
            .and_then(|mut planned| self.compile_on(&writer, &stored, &mut planned, None, None));
        compiled.is_ok()
    }

    fn read_file(&self, bundle: &Node, state: &State) -> Result<FileContent, Rejection> {
        let bundle = expand_shipped_plugins(bundle)?;
        let resources = read_bundle(&bundle).map_err(Rejection::Invalid)?;
        let is_empty = resources.is_empty();
        let mut items = Vec::with_capacity(resources.len());
        for (mut spec, pointer) in resources {
            let key = spec.key();
            // Replace masks (placeholders for redacted values) with the stored values before
            // comparing. A mask without a stored value is left in place, so that the write reports
            // it.
            if let Ok(Some(filled)) = self.without_masks(&spec, &pointer, state) {
                spec = filled;
            }
            let digest = self.comparable_digest(state, &key, bundle.at(&pointer))?;
            items.push(FileResource {
                key,
                digest,
                spec,
                pointer,
            });
        }
        let withheld = self.withhold_rollout_edits(state, &mut items)?;
        Ok(FileContent {
            items,
            withheld,
            is_empty,
        })
    }

    /// Returns the digest of a resource in the file. After a restore, stored digests may have been
    /// computed with a different key. An unchanged part then keeps its old digest, so that it does
    /// not count as an edit.
    fn comparable_digest(
        &self,
        state: &State,
        key: &Key,
        item: Option<&Node>,
    ) -> Result<FileDigest, LedgerError> {
        let mut result = digest(state.keys().current(), key.kind, item);
        if !state.keys().has_other_keys() {
            return Ok(result);
        }
        let digests_per_key: Vec<_> = state
            .keys()
            .all()
            .map(|state_key| digest(state_key, key.kind, item))
            .collect();
        let local_digest = self.ledger.file().get(key).cloned();
        let stored = self.stored_digest(state, key)?.flatten();
        // The stored digest comes last and takes precedence, because it is the same on all nodes.
        for recorded_digest in local_digest.into_iter().chain(stored) {
            if digests_per_key
                .iter()
                .any(|candidate| candidate.fields == recorded_digest.fields)
            {
                result.fields = recorded_digest.fields;
            }
            if digests_per_key
                .iter()
                .any(|candidate| candidate.sensitive == recorded_digest.sensitive)
            {
                result.sensitive = recorded_digest.sensitive;
            }
        }
        Ok(result)
    }

    /// Applies a file's changes as one entry, retrying if a concurrent write conflicts.
    fn reconcile_file(
        &self,
        bundle: &Node,
        globals: Option<Globals>,
        dry_run: bool,
    ) -> Result<Applied, Rejection> {
        let log = self.ledger.log();
        if !dry_run {
            self.catch_up_with_cluster(bundle, globals.as_ref())?;
        }
        let mut attempts = 1;
        loop {
            let current = self.committed();
            // Each attempt rereads the bundle, because a copy for retries would stay in memory
            // during compilation.
            let FileContent {
                items, withheld, ..
            } = self.read_file(bundle, &current)?;
            let declares = Arc::new(digests_by_key(&items));
            let declaration = FileDeclarations {
                declares: declares.clone(),
                dropped: Vec::new(),
            };
            let FilePlan {
                ops,
                declaration,
                outdated,
            } = match self.ledger.former_file() {
                Some(former) => FilePlan {
                    ops: self.convert_former_file(&former, bundle, &items, &current, dry_run)?,
                    declaration,
                    outdated: Outdated::default(),
                },
                None => {
                    self.plan_edits(&current, &items, declaration, globals.as_ref(), dry_run)?
                }
            };
            let owned_by_pipelines = self.find_owned_by_pipelines(&current, &ops)?;
            let declarations = written_declarations(&current, &items, &ops, &declaration);
            let comparison = FileComparison::new(items, &current, &ops);
            let change = ChangeSet {
                ops,
                author: AUTHOR.to_owned(),
                message: String::new(),
            };
            let mut options = Options {
                dry_run,
                // The last attempt drops the precondition, so that concurrent writers cannot starve
                // it.
                expected_revision: (attempts < MAX_ATTEMPTS).then_some(current.revision()),
                ..Options::default()
            };
            options.findings.declarations = declarations;
            let command = Command::Change {
                file: Some(declaration),
                completes_rollouts: false,
            };
            let entry = Entry::with_command(command, change, options);
            // In a cluster, the file's resource list and the global settings are node-local, so
            // they are updated after the change is committed.
            let is_replicated = log.is_some() && !dry_run;
            let entry_globals = if is_replicated { None } else { globals.clone() };
            let mut applied = match self.apply_entry(entry, entry_globals) {
                Err(Rejection::Revision { .. }) if attempts < MAX_ATTEMPTS => {
                    attempts += 1;
                    continue;
                }
                result => result?,
            };
            let mut skipped = Vec::from_iter(outdated.warnings());
            skipped.extend(withheld.warnings());
            skipped.extend(owned_by_pipelines.warnings());
            let explained: BTreeSet<_> =
                skipped.iter().map(|warning| warning.key.clone()).collect();
            applied.warnings.extend(skipped);
            if dry_run {
                let unexplained = comparison
                    .warnings()
                    .filter(|warning| !explained.contains(&warning.key));
                applied.warnings.extend(unexplained);
            } else {
                self.record_declarations(comparison, &applied.state);
                withheld.log();
                owned_by_pipelines.log();
            }
            if is_replicated {
                outdated.log();
                let last_change = LastFileChange {
                    revision: applied.revision,
                    was_up_to_date: outdated.is_current(),
                };
                self.ledger.set_file(declares, last_change)?;
                if let Some(globals) = globals {
                    self.compile_with(globals)?;
                }
            }
            return Ok(applied);
        }
    }

    /// Plans the edits since the last applied file, without those that a cluster finds outdated.
    fn plan_edits(
        &self,
        current: &State,
        items: &[FileResource],
        mut declaration: FileDeclarations,
        globals: Option<&Globals>,
        dry_run: bool,
    ) -> Result<FilePlan, Rejection> {
        let is_in_cluster = self.ledger.log().is_some();
        let mut outdated = Outdated::default();
        if is_in_cluster {
            outdated = self.find_outdated(current, items, globals.is_none() && !dry_run)?;
        }
        let (ops, dropped) =
            self.changes_since_last_file(current, items, globals, &mut outdated)?;
        declaration.dropped = dropped;
        if is_in_cluster {
            declaration = self.reduce_to_edits(current, declaration, &ops, &outdated)?;
        }
        Ok(FilePlan {
            ops,
            declaration,
            outdated,
        })
    }

    /// Catches up with the cluster, because a lagging node may be missing the revisions that show
    /// its file to be outdated.
    fn catch_up_with_cluster(
        &self,
        bundle: &Node,
        globals: Option<&Globals>,
    ) -> Result<(), Rejection> {
        let Some(log) = self.ledger.log() else {
            return Ok(());
        };
        if !log.has_state() {
            return Ok(());
        }
        let FileContent {
            items, is_empty, ..
        } = self.read_file(bundle, &self.committed())?;
        let has_file_changed = *self.ledger.file() != digests_by_key(&items);
        if has_file_changed {
            log.catch_up()?;
        } else if globals.is_none() && !is_empty {
            // Starting with an unchanged file must not require a quorum. Only a warning depends on
            // catching up.
            let _ = log.catch_up();
        }
        Ok(())
    }

    /// Compares the file with its last applied version. Returns the write operations and the keys
    /// that are no longer declared.
    fn changes_since_last_file(
        &self,
        current: &State,
        items: &[FileResource],
        globals: Option<&Globals>,
        outdated: &mut Outdated,
    ) -> Result<(Vec<Op>, Vec<Key>), LedgerError> {
        let before = self.ledger.file();
        let mut ops = Vec::new();
        let mut deleted = BTreeMap::new();
        for item in items {
            let key = item.key.clone();
            let local_digest = before.get(&key);
            let outdated_parts = outdated.parts(&key);
            let unchanged = local_digest == Some(&item.digest);
            match self.stored_digest(current, &key)? {
                // Deleted through the Admin API or by a newer file.
                None if unchanged || outdated_parts.fields => {
                    deleted.insert(key, item);
                }
                None => ops.push(item.put_operation(item.spec.clone())),
                Some(_) if unchanged => {}
                Some(stored_digest) => {
                    let stored = current.get(&key).map(|stored| &stored.spec);
                    let last_applied: Vec<_> = stored_digest.iter().chain(local_digest).collect();
                    ops.extend(item.put_if_changed(&last_applied, outdated_parts, stored));
                }
            }
        }
        // Recreate deleted resources that the written resources depend on.
        let mut dependencies: Vec<Key> = ops
            .iter()
            .filter_map(put_spec)
            .flat_map(|spec| references_among(spec, |key| deleted.contains_key(key)))
            .collect();
        for plugin in globals.iter().flat_map(|globals| &globals.plugins) {
            let config = plugin.settings().to_string();
            dependencies
                .extend(secrets(&config).map(|name| Key::new(Kind::Secret, "default", name)));
        }
        while let Some(key) = dependencies.pop() {
            if let Some(item) = deleted.remove(&key) {
                outdated.allow_recreation(&key);
                dependencies.extend(references_among(&item.spec, |key| {
                    deleted.contains_key(key)
                }));
                ops.push(item.put_operation(item.spec.clone()));
            }
        }
        let declared: BTreeSet<_> = items.iter().map(|item| item.spec.key()).collect();
        let dropped = before.keys().filter(|key| !declared.contains(*key));
        Ok((ops, dropped.cloned().collect()))
    }

    /// Returns the stored digest of a resource or document: `None` if it does not exist, and
    /// `Some(None)` if no file declared it.
    pub(super) fn stored_digest(
        &self,
        current: &State,
        key: &Key,
    ) -> Result<Option<Option<FileDigest>>, LedgerError> {
        if key.kind == Kind::Document {
            // For documents, the `outdated` module stores history in the `sensitive` field.
            let without_sensitive = |digest| FileDigest {
                sensitive: None,
                ..digest
            };
            return Ok(self
                .document_digest(key)?
                .map(|digest| digest.map(without_sensitive)));
        }
        let stored = current.get(key).filter(|stored| stored.revision > 0);
        Ok(stored.map(|stored| stored.file.clone()))
    }

    /// The stored digest of a document. `None` if the document does not exist.
    pub(super) fn document_digest(
        &self,
        key: &Key,
    ) -> Result<Option<Option<FileDigest>>, LedgerError> {
        self.ledger.document_file(key, dgate_ledger::clock::now())
    }
}

impl FileResource {
    pub(super) fn put_operation(&self, spec: Spec) -> Op {
        Op::Put(Box::new(spec), self.pointer.clone())
    }

    /// Returns a write operation if the declaration has changed.
    ///
    /// Credentials and secret data are compared separately, so that editing a consumer's groups
    /// does not restore a rotated key. `last_applied` contains the digests last applied by any node
    /// and by this node. The parts in `outdated_parts` are not written.
    fn put_if_changed(
        &self,
        last_applied: &[&FileDigest],
        outdated_parts: OutdatedParts,
        stored: Option<&Spec>,
    ) -> Option<Op> {
        let fields = !outdated_parts.fields
            && last_applied
                .iter()
                .all(|old| old.fields != self.digest.fields);
        let sensitive = !outdated_parts.sensitive
            && last_applied
                .iter()
                .all(|old| old.sensitive != self.digest.sensitive);
        let mut spec = self.spec.clone();
        match (fields, sensitive) {
            (false, false) => return None,
            (true, true) => {}
            (true, false) => spec.omit_credentials(),
            (false, true) => {
                if let Some(stored) = stored {
                    spec = stored.clone();
                    spec.copy_credentials(&self.spec);
                }
            }
        }
        Some(self.put_operation(spec))
    }
}

/// Returns what the file declares for the consumers and secrets that `ops` write.
fn written_declarations(
    current: &State,
    items: &[FileResource],
    ops: &[Op],
    file: &FileDeclarations,
) -> BTreeMap<String, Declaration> {
    let written = written_keys(ops);
    let mut declarations = BTreeMap::new();
    for item in items.iter().filter(|item| written.contains(&item.key)) {
        if let Some(mut declaration) = current.declaration_in(&item.spec) {
            // In a cluster, another node's newer file may have declared the credentials.
            let effective = file.declares.get(&item.key);
            declaration.skips_credentials =
                effective.is_some_and(|digest| digest.sensitive != item.digest.sensitive);
            declarations.insert(item.key.to_string(), declaration);
        }
    }
    declarations
}

fn digests_by_key(items: &[FileResource]) -> BTreeMap<Key, FileDigest> {
    items
        .iter()
        .map(|item| (item.key.clone(), item.digest.clone()))
        .collect()
}

/// The digests of an item as written in the file. Defaults are not included, because a later
/// release may change them.
fn digest(state_key: &StateKey, kind: Kind, item: Option<&Node>) -> FileDigest {
    let mut json = item.map_or(Json::Null, Node::to_json);
    let mut sensitive = None;
    if let Json::Object(fields) = &mut json {
        fields.retain(|name, _| !is_read_only(name));
        sensitive = match kind {
            Kind::Consumer => fields.remove("credentials"),
            Kind::Secret => fields.remove("data"),
            _ => None,
        };
    }
    // Maps are sorted, so the order of fields in the file does not matter.
    let digest = |json: &Json| Arc::<str>::from(state_key.digest(&json.to_string()));
    FileDigest {
        fields: digest(&json),
        sensitive: sensitive
            .filter(|json| !json.is_null())
            .as_ref()
            .map(digest),
    }
}

/// Returns the bundle with the modules and collections of its shipped plugins, which count as
/// declared by the file.
fn expand_shipped_plugins(bundle: &Node) -> Result<Cow<'_, Node>, Rejection> {
    if !shipped::is_used_in(bundle) {
        return Ok(Cow::Borrowed(bundle));
    }
    let mut expanded = bundle.clone();
    let errors = shipped::expand_entries(&mut expanded);
    if !errors.is_empty() {
        return Err(Rejection::Invalid(errors));
    }
    Ok(Cow::Owned(expanded))
}
