//! Computes the result of a changeset, and checks its operations against the state and each other.

use super::change::{Change, NAMED, Op, Options};
use super::referrers::{references, referrers};
use super::rejection::names;
use super::{Entry, LedgerError, Rejection};
use crate::config::{Diagnostic, Span};
use crate::resource::{Document, FileDigest, Key, Kind, Spec, State, Stored};
use crate::snapshot::Warning;
use std::collections::{BTreeMap, BTreeSet};
use time::OffsetDateTime;

/// The result of a changeset before it is committed.
pub(crate) struct Planned {
    /// The entry without its operations.
    pub(super) entry: Entry,
    /// The new state. `None` if the configuration does not change.
    pub(super) next: Option<State>,
    /// The JSON pointer of each resource in the input.
    pub(crate) located: BTreeMap<Key, String>,
    /// The changes of the configuration.
    pub(super) changes: Vec<Change>,
    /// Resources whose digest from the configuration file changes.
    pub(super) redeclared: Vec<Key>,
    /// Operations on documents. The commit checks them.
    pub(super) documents: Vec<DocumentOp>,
    /// Deleted namespaces and collections. They must be empty, unless their documents are deleted too.
    pub(super) emptied: Vec<Emptied>,
    /// Warnings of the compiler.
    pub(crate) warnings: Vec<Warning>,
    /// Resources that are no longer declared but still needed, with the reason.
    pub(super) kept: Vec<Warning>,
    /// The rollout that the entry starts or steers.
    pub(crate) rollout: Option<u64>,
}

impl Planned {
    /// Whether a new write of the Admin API changes this resource.
    pub(crate) fn is_strict_about(&self, key: &Key) -> bool {
        self.entry.options.strict && self.changes.iter().any(|change| change.key == *key)
    }

    /// The new state, if the configuration or a rollout changes.
    pub(crate) fn configuration(&self) -> Option<&State> {
        self.next
            .as_ref()
            .filter(|_| !self.changes.is_empty() || self.rollout.is_some())
    }
}

/// An operation on a document.
pub(super) enum DocumentOp {
    Put {
        document: Box<Document>,
        pointer: String,
        /// Writes the document even if it is unchanged.
        always: bool,
    },
    Delete(Key),
}

/// A deleted namespace or collection.
pub(super) struct Emptied {
    pub(super) key: Key,
    /// Whether to delete its documents. Otherwise it must be empty.
    pub(super) cascade: bool,
}

/// Returns whether a collection contains documents.
pub(super) type Holds<'a> = &'a dyn Fn(&Key) -> Result<bool, LedgerError>;

/// Whether the plan looks for references to a resource that is deleted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Deletions {
    Checked,
    /// Resources are deleted in any order, as `prune` does. The compiler finds references that remain.
    Unchecked,
}

/// Computes the new configuration. The result depends only on the arguments, so it is the same in every copy of the
/// ledger.
pub(super) fn plan(
    current: &State,
    mut entry: Entry,
    deletions: Deletions,
    holds: Holds<'_>,
) -> Result<Planned, Rejection> {
    let (ops, now) = (std::mem::take(&mut entry.change.ops), entry.at);
    let options = &entry.options;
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
        holds,
        now,
        next: current.clone(),
        located: BTreeMap::new(),
        changes: Vec::new(),
        redeclared: Vec::new(),
        documents: Vec::new(),
        emptied: Vec::new(),
        kept: Vec::new(),
        wrong: Vec::new(),
    };
    let mut pruned = BTreeSet::new();
    for op in ops {
        match op {
            Op::Put(spec, pointer) => match *spec {
                Spec::Document(document) => {
                    pruned.insert(document.namespace.clone());
                    plan.document(document, pointer, false);
                }
                mut spec => {
                    let key = spec.key();
                    if let Some(known) = plan.next.get(&key) {
                        spec.keep_sensitive(&known.spec);
                    }
                    pruned.insert(key.namespace);
                    plan.put(spec, pointer)?;
                }
            },
            Op::Restore(spec) => plan.put(*spec, String::new())?,
            Op::Write(document) => plan.document(document, String::new(), true),
            Op::Delete(key) if key.kind == Kind::Document => {
                plan.documents.push(DocumentOp::Delete(key));
            }
            Op::Delete(key) if deletions == Deletions::Unchecked => {
                if current.get(&key).is_some() {
                    plan.delete_undeclared(key);
                }
            }
            Op::Delete(key) => {
                precondition(current, &key, options)?;
                if current.get(&key).is_none() {
                    return Err(Rejection::NotFound(key));
                }
                plan.delete(key)?;
            }
        }
    }
    if options.prune {
        plan.prune(&pruned)?;
    }
    if let Some(declaration) = entry.command.file() {
        plan.drop_undeclared(&declaration.dropped)?;
        for (key, digest) in declaration.declares.iter() {
            plan.declare(key, Some(digest.clone()));
        }
    }
    if !plan.wrong.is_empty() {
        return Err(Rejection::Invalid(plan.wrong));
    }
    if !plan.changes.is_empty() {
        plan.next.seal(now);
    }
    let differs = !plan.changes.is_empty() || !plan.redeclared.is_empty();
    Ok(Planned {
        next: differs.then_some(plan.next),
        located: plan.located,
        changes: plan.changes,
        redeclared: plan.redeclared,
        documents: plan.documents,
        emptied: plan.emptied,
        kept: plan.kept,
        warnings: Vec::new(),
        rollout: None,
        entry,
    })
}

struct Plan<'a> {
    current: &'a State,
    options: &'a Options,
    holds: Holds<'a>,
    now: OffsetDateTime,
    next: State,
    // The same fields as in `Planned`.
    located: BTreeMap<Key, String>,
    changes: Vec<Change>,
    redeclared: Vec<Key>,
    documents: Vec<DocumentOp>,
    emptied: Vec<Emptied>,
    kept: Vec<Warning>,
    /// Sensitive fields that are neither given nor stored, and data with too many levels.
    wrong: Vec<Diagnostic>,
}

impl Plan<'_> {
    fn document(&mut self, document: Box<Document>, pointer: String, always: bool) {
        self.documents.push(DocumentOp::Put {
            document,
            pointer,
            always,
        });
    }

    fn put(&mut self, spec: Spec, pointer: String) -> Result<(), Rejection> {
        let key = spec.key();
        let lacks = spec
            .lacks_sensitive()
            .map(|(at, what)| (at.to_owned(), what.to_owned()));
        for (field, detail) in lacks.into_iter().chain(spec.too_deep()) {
            let (at, detail) = (format!("{pointer}{field}"), format!("{key}: {detail}"));
            self.wrong.push(Diagnostic::new(at, Span::NONE, detail));
        }
        precondition(self.current, &key, self.options)?;
        self.located.insert(key.clone(), pointer);
        let known = self.current.get(&key).is_some_and(|s| s.revision > 0);
        if self.next.put(spec, self.now) {
            self.changes.push(Change {
                op: if known { "update" } else { "create" },
                key,
            });
        }
        Ok(())
    }

    /// Deletes a resource that no other one refers to, or a namespace with all its contents.
    fn delete(&mut self, key: Key) -> Result<(), Rejection> {
        let by = referrers(&self.next, &key);
        let cascade =
            self.options.cascade && matches!(key.kind, Kind::Namespace | Kind::Collection);
        // A collection contains only its documents, and not the modules that name it.
        if !(by.is_empty() || cascade && key.kind == Kind::Namespace) {
            return Err(Rejection::Referenced { key, by });
        }
        self.empty(&key, cascade);
        for key in by.into_iter().chain([key]) {
            self.gone(key);
        }
        Ok(())
    }

    fn empty(&mut self, key: &Key, cascade: bool) {
        if matches!(key.kind, Kind::Namespace | Kind::Collection) {
            self.emptied.push(Emptied {
                key: key.clone(),
                cascade,
            });
        }
    }

    fn gone(&mut self, key: Key) {
        self.next.delete(&key);
        self.changes.push(Change { op: "delete", key });
    }

    /// Deletes the resources that the changeset does not name, in the namespaces that it touches and in
    /// `prune_namespaces`. Secrets and documents are kept, and so are the namespaces and collections that contain them,
    /// with a warning.
    fn prune(&mut self, touched: &BTreeSet<String>) -> Result<(), Rejection> {
        let (options, located) = (self.options, &self.located);
        // A namespace that the changeset only touches is kept. Those in `prune_namespaces` are deleted.
        let goes = |key: &Key| match key.kind {
            Kind::Namespace => options.prune_namespaces.contains(&key.name),
            Kind::Secret => false,
            _ => {
                touched.contains(&key.namespace)
                    || options.prune_namespaces.contains(&key.namespace)
            }
        };
        let extra = self
            .current
            .all()
            .map(|(key, _)| key)
            .filter(|key| goes(key) && !located.contains_key(*key));
        let (namespaces, within): (Vec<_>, Vec<_>) =
            extra.cloned().partition(|key| key.kind == Kind::Namespace);
        for key in within {
            match self.holds_documents(&key)? {
                true => self.keep_pruned(key, "documents"),
                false => self.delete_undeclared(key),
            }
        }
        for key in namespaces {
            match referrers(&self.next, &key).as_slice() {
                [] => self.delete_undeclared(key),
                _ if key.name == "default" => self.empty_default(key),
                held => self.keep_pruned(key, &names(&held[..held.len().min(NAMED)])),
            }
        }
        Ok(())
    }

    /// Deletes the resources that the configuration file no longer declares. Secrets and resources that others need are
    /// kept, and from then on the Admin API manages them.
    fn drop_undeclared(&mut self, dropped: &[Key]) -> Result<(), Rejection> {
        let there = |key: &&Key| self.next.get(key).is_some();
        let dropped: BTreeSet<Key> = dropped.iter().filter(there).cloned().collect();
        // The referrers of each resource. A resource is kept only if a remaining one needs it, directly or indirectly.
        let mut by: BTreeMap<Key, Vec<Key>> = BTreeMap::new();
        for (key, stored) in self.next.all().filter(|_| !dropped.is_empty()) {
            for needed in references(&stored.spec)
                .into_iter()
                .filter(|key| dropped.contains(key))
            {
                by.entry(needed).or_default().push(key.clone());
            }
        }
        let mut kept = BTreeSet::new();
        let mut new = Vec::new();
        for key in &dropped {
            let needed = by
                .get(key)
                .is_some_and(|by| by.iter().any(|by| !dropped.contains(by)));
            if needed || key.kind == Kind::Secret || self.holds_documents(key)? {
                new.push(key.clone());
            }
        }
        while let Some(key) = new.pop() {
            if let Some(stored) = self.next.get(&key) {
                let needs = references(&stored.spec).into_iter();
                new.extend(needs.filter(|key| dropped.contains(key) && !kept.contains(key)));
            }
            kept.insert(key);
        }
        // Documents are not deleted with the file, but a namespace or collection is checked for them when it goes.
        for key in dropped.iter().rev().filter(|key| !kept.contains(*key)) {
            self.delete_undeclared(key.clone());
        }
        for key in kept {
            let by = by.remove(&key).unwrap_or_default();
            let by: Vec<_> = by
                .into_iter()
                .filter(|by| self.next.get(by).is_some())
                .collect();
            let named = names(&by[..by.len().min(NAMED)]);
            let reason = match key.kind {
                // Secrets are always kept, so there is no warning.
                Kind::Secret => None,
                Kind::Namespace if key.name == "default" => {
                    self.empty_default(key.clone());
                    None
                }
                Kind::Collection => Some("it holds documents".to_owned()),
                Kind::Namespace => Some(format!("it holds {named}")),
                _ => Some(format!("{named} needs it")),
            };
            self.declare(&key, None);
            if let Some(reason) = reason {
                let detail = format!(
                    "no longer declared in the configuration file, but kept because {reason}: change or delete it \
                     through the Admin API"
                );
                self.kept.push(Warning { key, detail });
            }
        }
        Ok(())
    }

    /// Stores the digest of a resource from the configuration file.
    fn declare(&mut self, key: &Key, digest: Option<FileDigest>) {
        if self.next.set_file(key, digest) {
            self.redeclared.push(key.clone());
        }
    }

    fn delete_undeclared(&mut self, key: Key) {
        self.empty(&key, false);
        self.gone(key);
    }

    /// Resets the namespace `default` instead of deleting it, because it always exists. Its contents are kept.
    fn empty_default(&mut self, key: Key) {
        if self.next.put(Stored::placeholder("default").spec, self.now) {
            self.changes.push(Change { op: "update", key });
        }
    }

    /// Whether a collection contains documents, now or after the changeset.
    fn holds_documents(&self, key: &Key) -> Result<bool, Rejection> {
        Ok(key.kind == Kind::Collection && (self.puts_into(key) || (self.holds)(key)?))
    }

    /// Whether the changeset writes a document to a collection.
    fn puts_into(&self, collection: &Key) -> bool {
        self.documents.iter().any(|op| match op {
            DocumentOp::Put { document, .. } => {
                (&document.namespace, &document.collection)
                    == (&collection.namespace, &collection.name)
            }
            DocumentOp::Delete(_) => false,
        })
    }

    fn keep_pruned(&mut self, key: Key, holds: &str) {
        let detail =
            format!("not pruned because it contains {holds}: delete these first, or declare it");
        self.kept.push(Warning { key, detail });
    }
}

fn precondition(current: &State, key: &Key, options: &Options) -> Result<(), Rejection> {
    let found = current.get(key).map(|s| s.revision);
    // At revision 0 nobody has written the resource yet, so it can still be created.
    let found = found.filter(|revision| *revision > 0 || !options.if_none_match);
    precondition_on(key, found, options)
}

/// Checks the preconditions of a change. `found` is the revision of the resource, or the version of the document.
pub(super) fn precondition_on(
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
        (Some(wanted), Some(found)) if wanted != found => {
            format!("{key} is at {what} {found}, not {wanted}")
        }
        (wanted, None) if wanted.is_some() || options.if_exists => format!("{key} does not exist"),
        _ => return Ok(()),
    };
    Err(Rejection::Precondition(reason))
}
