//! Replaces the [masks](dgate_model::resource::masks) (placeholders for redacted values) in a
//! change with the stored values. This happens before the change is recorded, so a mask is never
//! stored or replicated, regardless of other nodes' releases and plugins.
//!
//! A module can stop marking a setting as `writeOnly` while resources and revisions still contain
//! its values. Each mark that has applied to a value is therefore kept as a plugin record, which is
//! replicated and backed up, and which older nodes need not understand.

use super::{Applied, ChangeSet, Control, Ledger, Op, Options, Rejection};
use super::{file_resource, write_documents};
use dgate_ledger::{DocumentQuery, Entry};
use dgate_model::resource::masks::{fill, has_masks};
use dgate_model::resource::{
    Document, Kind, PLUGIN_RECORDS, SENSITIVE_SETTINGS, Spec, State, document_id_error,
};
use dgate_snapshot::PluginSchemas;
use std::collections::BTreeSet;
use std::sync::Arc;

const LOG_TARGET: &str = "dgate::control::masks";

const KINDS_WITH_PLUGINS: [Kind; 3] = [Kind::Namespace, Kind::Service, Kind::Route];

impl Control {
    /// Returns the schemas that determine which plugin fields are masked.
    pub fn plugin_schemas(&self) -> PluginSchemas {
        self.plugin_schemas_with(Vec::new())
    }

    /// Like [`Self::plugin_schemas`], with marks that are not recorded.
    pub(super) fn plugin_schemas_with(&self, unrecorded: Vec<String>) -> PluginSchemas {
        let ledger = Arc::downgrade(&self.ledger);
        let snapshot = self.snapshot.load_full();
        PluginSchemas::new(self.registry.clone(), &snapshot, move || {
            let mut marks = read_marks(&*ledger.upgrade()?)?;
            marks.extend(unrecorded);
            Some(marks)
        })
    }

    /// Replaces the masks in the resources of an entry.
    pub(super) fn fill_masks(&self, entry: &mut Entry) -> Result<(), Rejection> {
        let mut specs = entry.change.ops.iter().filter_map(file_resource::put_spec);
        // Only a backup has an identity, and it contains the stored values themselves.
        if !specs.any(has_masks) || entry.options.identity.is_some() {
            return Ok(());
        }
        // A lagging node could restore a value that has since been replaced.
        if let Some(log) = self.ledger.log()
            && log.has_state()
            && !entry.options.dry_run
        {
            log.catch_up()?;
        }
        let state = self.committed();
        let scope = entry.options.scope.as_ref();
        let mut errors = Vec::new();
        for op in &mut entry.change.ops {
            let Op::Put(spec, pointer) = op else { continue };
            // The planner rejects other teams without revealing what is stored.
            if scope.is_some_and(|scope| !scope.may_access(&spec.key())) {
                continue;
            }
            match self.without_masks(spec, pointer, &state) {
                Ok(Some(filled)) => **spec = filled,
                Ok(None) => {}
                Err(rejection) => errors.extend(rejection.into_diagnostics()),
            }
        }
        if !errors.is_empty() {
            return Err(Rejection::Invalid(errors));
        }
        Ok(())
    }

    /// Returns `spec` with its masks replaced, or `None` if it has no masks. `pointer` is its
    /// location in the input.
    pub(super) fn without_masks(
        &self,
        spec: &Spec,
        pointer: &str,
        state: &State,
    ) -> Result<Option<Spec>, Rejection> {
        if !has_masks(spec) {
            return Ok(None);
        }
        let key = spec.key();
        let stored = state.get(&key).map(|stored| &stored.spec);
        let filled = fill(spec, stored, &self.plugin_schemas()).map_err(|errors| {
            let errors = errors.into_iter().map(|mut error| {
                error.detail = format!("{key}: {}", error.detail);
                error.below(pointer)
            });
            Rejection::Invalid(errors.collect())
        })?;
        Ok(Some(filled))
    }

    /// Records the marks of all stored values, which may come from an earlier release.
    pub fn record_stored_marks(&self) {
        let state = self.state();
        let specs = state.all().map(|(_, stored)| &stored.spec);
        self.record_marks(specs, &self.plugin_schemas());
    }

    /// Records the marks of the values that a change affects. `schemas` precede the change.
    pub(super) fn record_changed_marks(&self, applied: &Applied, mut schemas: PluginSchemas) {
        let state = &applied.state;
        let mut specs = Vec::new();
        let mut namespaces = BTreeSet::new();
        for key in applied.changes.iter().map(|change| &change.key) {
            if KINDS_WITH_PLUGINS.contains(&key.kind) {
                specs.extend(state.get(key).map(|stored| &stored.spec));
            } else if key.kind == Kind::Module && namespaces.insert(&key.namespace) {
                for kind in KINDS_WITH_PLUGINS {
                    let resources = state.of_kind_in_namespace(kind, &key.namespace);
                    specs.extend(resources.map(|(_, stored)| &stored.spec));
                }
            }
        }
        if !specs.is_empty() {
            schemas.add(&self.snapshot.load_full());
            self.record_marks(specs.into_iter(), &schemas);
        }
    }

    fn record_marks<'s>(&self, specs: impl Iterator<Item = &'s Spec>, schemas: &PluginSchemas) {
        let marks: BTreeSet<_> = specs
            .flat_map(|spec| schemas.unrecorded_marks(spec))
            .collect();
        let mut change = ChangeSet::default();
        for mark in marks
            .iter()
            .filter(|mark| document_id_error(mark).is_none())
        {
            let record = Document::new(
                PLUGIN_RECORDS,
                SENSITIVE_SETTINGS,
                mark.as_str(),
                true.into(),
            );
            change.ops.push(Op::Write(Box::new(record)));
        }
        if change.ops.is_empty() {
            return;
        }
        // The change is already committed. The next change of the module records its marks too.
        if let Err(error) = write_documents(&self.ledger, Entry::now(change, Options::default())) {
            tracing::warn!(target: LOG_TARGET, %error, "cannot record which settings of modules are sensitive");
        }
    }
}

/// Returns the marks in the dry run of a restore, which does not record them.
pub(super) fn marks_in_dry_run(entry: &Entry) -> Vec<String> {
    if !entry.options.dry_run {
        return Vec::new();
    }
    let keys = entry.change.ops.iter().map(Op::key);
    keys.filter(|key| key.namespace == PLUGIN_RECORDS && key.place().0 == SENSITIVE_SETTINGS)
        .map(|key| key.place().1.to_owned())
        .collect()
}

/// Returns the recorded marks, or `None` if the storage cannot be read.
fn read_marks(ledger: &Ledger) -> Option<BTreeSet<String>> {
    let mut marks = BTreeSet::new();
    let mut after = None;
    loop {
        let query = DocumentQuery {
            state: None,
            namespace: Some(PLUGIN_RECORDS),
            collection: Some(SENSITIVE_SETTINGS),
            prefix: "",
            after,
            limit: usize::MAX,
            except: None,
            owner: None,
        };
        let page = ledger.documents(&query).ok()?;
        marks.extend(
            page.items
                .iter()
                .map(|record| record.key.place().1.to_owned()),
        );
        after = page.next;
        if after.is_none() {
            return Some(marks);
        }
    }
}
