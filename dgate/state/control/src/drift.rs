//! Detects drift: resources that differ from their declarations in the configuration file.
//!
//! Reloads and restarts keep changes that were made through the Admin API, so the file alone does
//! not show what is running. Credentials, suspensions, secret values and documents are expected to
//! change, and are not compared.

use super::file_resource::{FileResource, list_for_log, put_spec};
use super::{Control, Op};
use dgate_model::problem::Warning;
use dgate_model::relay;
use dgate_model::resource::{Key, Kind, Spec, State, Stored};
use std::collections::BTreeMap;
use std::sync::Arc;

const LOG_TARGET: &str = "dgate::control::file";

/// A resource that differs from its declaration in the configuration file.
pub struct Drift {
    pub key: Key,
    /// The fields that differ, or `None` if the resource does not exist.
    fields: Option<Vec<String>>,
}

impl Drift {
    fn between(declared: &Spec, actual: Option<&Spec>, state: &State) -> Option<Self> {
        if actual.is_none() && relay::is_retired(&declared.key(), state) {
            return None;
        }
        let mut fields = actual.map(|actual| declared.differing_fields(actual));
        if let Some(fields) = &mut fields
            && matches!(declared, Spec::Consumer(_))
        {
            fields.retain(|name| name != "disabled");
        }
        // What a migration has added is no drift.
        if let Some(fields) = fields.as_mut().filter(|fields| !fields.is_empty())
            && let Some(actual) = actual
        {
            let mut migrated = declared.clone();
            state.retain_migrated_settings(&mut migrated);
            relay::conform_to_stored(&mut migrated, state);
            let pinned = state.with_older_defaults(&migrated);
            for form in [&migrated].into_iter().chain(&pinned) {
                let differing = form.differing_fields(actual);
                fields.retain(|name| differing.contains(name));
            }
        }
        if fields.as_ref().is_some_and(Vec::is_empty) {
            return None;
        }
        Some(Self {
            key: declared.key(),
            fields,
        })
    }

    /// Describes the difference without any values.
    pub fn describe(&self) -> String {
        match &self.fields {
            Some(fields) => format!(
                "differs from the configuration file in `{}`",
                fields.join("`, `")
            ),
            None => "is declared in the configuration file, but was deleted".to_owned(),
        }
    }
}

/// The resources of a file that is about to be applied, divided by whether they will match the file
/// afterwards.
#[derive(Default)]
pub(super) struct FileComparison {
    matching: Vec<Key>,
    drifted: Vec<(Spec, Drift)>,
    /// The declarations that match, but may omit what a migration has added.
    without_migrated: Vec<Spec>,
}

impl FileComparison {
    pub(super) fn new(items: Vec<FileResource>, current: &State, ops: &[Op]) -> Self {
        let new_specs: BTreeMap<Key, &Spec> = ops
            .iter()
            .filter_map(put_spec)
            .map(|spec| (spec.key(), spec))
            .collect();
        let mut comparison = Self::default();
        for item in items
            .into_iter()
            .filter(|item| item.key.kind != Kind::Document)
        {
            let stored = current.get(&item.key);
            let is_owned_by_pipeline = stored.is_some_and(|stored| stored.owner.is_some());
            let next = match new_specs.get(&item.key) {
                Some(spec) if !is_owned_by_pipeline => Some(*spec),
                _ => stored.map(|stored| &stored.spec),
            };
            match Drift::between(&item.spec, next, current) {
                Some(drift) => comparison.drifted.push((item.spec, drift)),
                None if stored.is_some_and(|stored| may_be_migrated(&stored.spec)) => {
                    comparison.without_migrated.push(item.spec)
                }
                None => comparison.matching.push(item.key),
            }
        }
        comparison
    }

    /// The warnings for a reload preview.
    pub(super) fn warnings(&self) -> impl Iterator<Item = Warning> {
        self.drifted.iter().map(|(_, drift)| Warning {
            key: drift.key.clone(),
            detail: format!(
                "it {}, and a reload does not change that: `dgate diff -f FILE` shows the difference",
                drift.describe()
            ),
        })
    }
}

fn may_be_migrated(spec: &Spec) -> bool {
    spec.has_handlers_last() || spec.marked_entries().next().is_some()
}

/// What the last applied configuration file declares.
#[derive(Default)]
pub(super) struct Declarations {
    /// The stored versions that matched the file. They share their memory with the state.
    matching: Vec<Arc<Stored>>,
    /// The declarations that differed from the stored versions.
    others: Vec<Spec>,
    /// The most recently computed drift, and the revision it applies to.
    cached: Option<(u64, Arc<[Drift]>)>,
}

impl Declarations {
    fn drift(&mut self, state: &State) -> Arc<[Drift]> {
        if let Some((revision, drift)) = &self.cached
            && *revision == state.revision()
        {
            return drift.clone();
        }
        let declared = self
            .matching
            .iter()
            .map(|stored| &stored.spec)
            .chain(&self.others);
        let drift: Arc<[Drift]> = declared
            .filter_map(|spec| {
                Drift::between(
                    spec,
                    state.get(&spec.key()).map(|stored| &stored.spec),
                    state,
                )
            })
            .collect();
        self.cached = Some((state.revision(), drift.clone()));
        drift
    }
}

impl Control {
    /// Returns the resources that differ from the last applied configuration file of this node.
    pub fn drift(&self) -> Arc<[Drift]> {
        self.declarations.lock().drift(&self.committed())
    }

    /// Records the declarations of a file that has produced `state`, and logs the drift that
    /// remains.
    pub(super) fn record_declarations(&self, comparison: FileComparison, state: &State) {
        let FileComparison {
            matching,
            drifted,
            without_migrated,
        } = comparison;
        if !drifted.is_empty() {
            tracing::warn!(
                target: LOG_TARGET,
                resources = drifted.len(),
                named = list_for_log(drifted.iter().map(|(_, drift)| &drift.key)),
                "stored resources differ from the configuration file and stay in effect: see `dgate status`"
            );
        }
        *self.declarations.lock() = Declarations {
            matching: matching
                .iter()
                .filter_map(|key| state.get(key).cloned())
                .collect(),
            others: drifted
                .into_iter()
                .map(|(spec, _)| spec)
                .chain(without_migrated)
                .collect(),
            cached: None,
        };
    }
}
