//! Deletes resources that are no longer declared, for the `prune` option, configuration file
//! reloads and `dgate apply --owner`. Resources that are still needed are retained with a warning.

use super::{DocumentOp, Plan};
use crate::change::{Change, MAX_LISTED};
use crate::referrers::{confirmed_references, referrers, referrers_by_key};
use crate::rejection::names;
use crate::{FileDeclarations, Rejection};
use dgate_model::problem::Warning;
use dgate_model::resource::{FileDigest, Key, Kind, Stored};
use std::collections::BTreeSet;

/// How to handle an undeclared secret that no resource references. A module may still read it at
/// runtime.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SecretPolicy {
    Keep,
    Delete,
}

impl Plan<'_> {
    /// Deletes the resources that the changeset does not name, in the namespaces that it touches
    /// and in `prune_namespaces`. Secrets and documents are kept, and so are the namespaces and
    /// collections that contain them, with a warning.
    pub(super) fn prune(&mut self, touched: &BTreeSet<String>) -> Result<(), Rejection> {
        let options = self.options;
        let input_pointers = &self.input_pointers;
        // A namespace that the changeset only touches is kept. Those in `prune_namespaces` are
        // deleted.
        let is_prunable = |key: &Key| match key.kind {
            Kind::Namespace => options.prune_namespaces.contains(&key.name),
            _ => {
                touched.contains(&key.namespace)
                    || options.prune_namespaces.contains(&key.namespace)
            }
        };
        let keys = self.current.all().map(|(key, _)| key);
        let mut undeclared: BTreeSet<Key> = keys
            .filter(|key| is_prunable(key) && !input_pointers.contains_key(*key))
            .cloned()
            .collect();
        if self.tracks_declarations {
            self.spare_what_others_manage(&mut undeclared);
        }
        let (namespaces, contents): (Vec<_>, Vec<_>) = undeclared
            .into_iter()
            .partition(|key| key.kind == Kind::Namespace);
        let (secrets, contents): (Vec<_>, Vec<_>) = contents
            .into_iter()
            .partition(|key| key.kind == Kind::Secret);
        for key in contents {
            if self.holds_documents(&key)? {
                self.warn_not_pruned(key, "documents")
            } else {
                self.delete_undeclared(key)
            }
        }
        for key in namespaces {
            match referrers(&self.next, &key).as_slice() {
                [] => self.delete_undeclared(key),
                _ if key.name == "default" => self.reset_default_namespace(key),
                remaining => {
                    self.warn_not_pruned(key, &names(&remaining[..remaining.len().min(MAX_LISTED)]))
                }
            }
        }
        for key in secrets {
            let detail = "not pruned because it is a secret: delete it, or declare it".to_owned();
            self.retention_warnings.push(Warning { key, detail });
        }
        Ok(())
    }

    /// Removes from `undeclared` the consumers that the Admin API created, other owners' resources,
    /// and everything that those need.
    fn spare_what_others_manage(&mut self, undeclared: &mut BTreeSet<Key>) {
        let current = self.current;
        let options = self.options;
        // Files that declare the configuration file's resources are a version of that file, as in
        // `apply --rollout --prune -f dgate.yaml`.
        let is_configuration_file = self.input_pointers.keys().any(|key| {
            key.kind != Kind::Namespace
                && current.get(key).is_some_and(|stored| stored.file.is_some())
        });
        let is_foreign = |key: &Key| {
            let Some(stored) = current.get(key) else {
                return false;
            };
            if stored.owner.is_some() {
                return true;
            }
            if stored.file.is_some() {
                return !is_configuration_file;
            }
            stored.is_customer()
        };
        let mut spared: Vec<Key> = undeclared
            .iter()
            .filter(|key| is_foreign(key) && !options.prune_namespaces.contains(&key.namespace))
            .cloned()
            .collect();
        for key in &spared {
            undeclared.remove(key);
        }
        while let Some(dependent) = spared.pop() {
            let Some(stored) = current.get(&dependent) else {
                continue;
            };
            for key in confirmed_references(&stored.spec, &options.findings) {
                if undeclared.remove(&key) {
                    spared.push(key.clone());
                    let detail = format!("not pruned because {dependent} needs it");
                    self.retention_warnings.push(Warning { key, detail });
                }
            }
        }
    }

    /// Records the configuration file's declarations, and deletes the resources that were removed
    /// from it. Resources owned by a pipeline are skipped.
    pub(super) fn reconcile_file(&mut self, file: &FileDeclarations) -> Result<(), Rejection> {
        let current = self.current;
        let is_managed_by_file =
            |key: &&Key| self.next.get(key).is_some() && !current.has_named_owner(key);
        let dropped = file
            .dropped
            .iter()
            .filter(is_managed_by_file)
            .cloned()
            .collect();
        for (key, reason) in self.drop_undeclared(&dropped, SecretPolicy::Keep)? {
            self.declare(&key, None);
            if let Some(reason) = reason {
                let detail = format!(
                    "no longer declared in the configuration file, but kept because {reason}: change or delete it \
                     through the Admin API"
                );
                self.retention_warnings.push(Warning { key, detail });
            }
        }
        for (key, digest) in file.declares.iter() {
            if !current.has_named_owner(key) {
                self.declare(key, Some(digest.clone()));
            }
        }
        Ok(())
    }

    /// Deletes the `dropped` resources unless they are still needed. Returns each retained resource
    /// with the reason, which is `None` for the `default` namespace.
    pub(super) fn drop_undeclared(
        &mut self,
        dropped: &BTreeSet<Key>,
        secrets: SecretPolicy,
    ) -> Result<Vec<(Key, Option<String>)>, Rejection> {
        if dropped.is_empty() {
            return Ok(Vec::new());
        }
        // First retain the resources that have a surviving dependent, are secrets or contain
        // documents. Then retain everything that those depend on, transitively.
        let mut referrers_by_key = referrers_by_key(&self.next, dropped, &self.options.findings);
        let mut retained_keys = BTreeSet::new();
        let mut to_keep = Vec::new();
        for key in dropped {
            let needed = referrers_by_key.get(key).is_some_and(|dependents| {
                dependents
                    .iter()
                    .any(|dependent| !dropped.contains(dependent))
            });
            let is_kept_secret = key.kind == Kind::Secret && secrets == SecretPolicy::Keep;
            if needed || is_kept_secret || self.holds_documents(key)? {
                to_keep.push(key.clone());
            }
        }
        while let Some(key) = to_keep.pop() {
            if let Some(stored) = self.next.get(&key) {
                let dependencies =
                    confirmed_references(&stored.spec, &self.options.findings).into_iter();
                // The `default` namespace is reset below, so the modules in its plugins need not be
                // retained.
                let is_reset = key == Key::namespace("default");
                let dependencies =
                    dependencies.filter(|needed| !is_reset || needed.kind != Kind::Module);
                to_keep.extend(
                    dependencies
                        .filter(|key| dropped.contains(key) && !retained_keys.contains(key)),
                );
            }
            retained_keys.insert(key);
        }
        // Documents are never deleted here. The commit verifies that deleted namespaces and
        // collections are empty.
        for key in dropped
            .iter()
            .rev()
            .filter(|key| !retained_keys.contains(*key))
        {
            self.delete_undeclared(key.clone());
        }
        let mut reasons = Vec::new();
        for key in retained_keys {
            let mut dependents = referrers_by_key.remove(&key).unwrap_or_default();
            dependents.retain(|dependent| self.next.get(dependent).is_some());
            let dependent_names = names(&dependents[..dependents.len().min(MAX_LISTED)]);
            let reason = match key.kind {
                Kind::Secret if dependents.is_empty() => Some("it is a secret".to_owned()),
                Kind::Namespace if key.name == "default" => {
                    self.reset_default_namespace(key.clone());
                    None
                }
                Kind::Collection if dependents.is_empty() => Some("it holds documents".to_owned()),
                Kind::Namespace => Some(format!("it holds {dependent_names}")),
                _ => Some(format!("{dependent_names} needs it")),
            };
            reasons.push((key, reason));
        }
        Ok(reasons)
    }

    /// Stores the digest of a resource from the configuration file.
    fn declare(&mut self, key: &Key, digest: Option<FileDigest>) {
        if self.next.set_file(key, digest) {
            self.redeclared.push(key.clone());
        }
    }

    pub(super) fn delete_undeclared(&mut self, key: Key) {
        self.record_deleted_container(&key, false);
        self.record_deletion(key);
    }

    /// Resets the namespace `default` instead of deleting it, because it always exists. Its
    /// contents are kept.
    fn reset_default_namespace(&mut self, key: Key) {
        let mut empty = Stored::placeholder("default").spec;
        self.current.retain_migrated_settings(&mut empty);
        if self.next.put(empty, self.now) {
            self.changes.push(Change { op: "update", key });
        }
    }

    /// Whether a collection contains documents, now or after the changeset.
    fn holds_documents(&self, key: &Key) -> Result<bool, Rejection> {
        Ok(key.kind == Kind::Collection
            && (self.writes_document_to(key) || (self.has_documents)(key)?))
    }

    /// Whether the changeset writes a document to a collection.
    fn writes_document_to(&self, collection: &Key) -> bool {
        self.documents.iter().any(|op| match op {
            DocumentOp::Put { document, .. } => {
                document.namespace == collection.namespace && document.collection == collection.name
            }
            DocumentOp::Delete(_) => false,
        })
    }

    fn warn_not_pruned(&mut self, key: Key, contents: &str) {
        let detail =
            format!("not pruned because it contains {contents}: delete these first, or declare it");
        self.retention_warnings.push(Warning { key, detail });
    }
}
