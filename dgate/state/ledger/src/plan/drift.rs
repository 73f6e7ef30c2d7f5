//! Tracks configuration drift: manual changes to resources that have an *owner*, meaning the
//! configuration file or deployment pipeline that manages them.
//!
//! The author of a manual change gets a warning, and the change is recorded on the resource until
//! the owner's next `apply` reverts or adopts it. These records outlive the revision history. They
//! are purely informational.

use super::Plan;
use crate::change::MAX_LISTED;
use dgate_model::problem::Warning;
use dgate_model::resource::{Key, Kind, ManualChange, Ownership, Spec};
use serde_json::Value as Json;
use std::collections::{BTreeMap, BTreeSet};

/// The fields that an owner only overwrites when their declared value changes, so that they can be
/// changed manually.
const ROTATABLE_FIELDS: [&str; 3] = ["credentials", "data", "disabled"];

/// The drift information reported to the author of an entry.
#[derive(Default)]
pub(crate) struct Drift {
    /// For a manual change, warnings that the owner will revert it.
    pub(crate) warnings: Vec<Warning>,
    /// For an owner's `apply`, the manual changes that it reverts.
    pub(crate) reverted: BTreeMap<Key, Vec<ManualChange>>,
}

impl Plan<'_> {
    /// Records the planned changes on owned resources as manual, and warns about them.
    pub(super) fn record_manual_changes(&mut self, author: &str) -> Drift {
        let current = self.current;
        let mut warnings = Vec::new();
        for key in self.changes.iter().map(|change| &change.key) {
            let Some(before) = current.get(key) else {
                continue;
            };
            let Some(owner) = before.owner() else {
                continue;
            };
            let Some(after) = self.next.get(key) else {
                warnings.push(revert_warning(key, owner));
                continue;
            };
            if after.owner() != Some(owner) {
                self.next.set_manual_changes(key, Vec::new());
                continue;
            }
            let fields = changed_fields(&before.spec, &after.spec);
            if !fields.iter().all(|field| is_rotatable(field)) {
                warnings.push(revert_warning(key, owner));
            } else if key.kind == Kind::Secret && owner != Ownership::FILE {
                warnings.push(secret_warning(key, owner));
            }
            let mut manual_changes = before.manual_changes.to_vec();
            manual_changes.push(ManualChange {
                revision: current.revision() + 1,
                author: author.to_owned(),
                fields,
            });
            manual_changes.drain(..manual_changes.len().saturating_sub(MAX_LISTED));
            self.next.set_manual_changes(key, manual_changes);
        }
        Drift {
            warnings: truncate_warnings(warnings),
            ..Drift::default()
        }
    }

    /// Finds the manual changes that an owner's `apply` reverts. The remaining ones count as
    /// adopted and are cleared, except for rotated values.
    pub(super) fn resolve_manual_changes(&mut self, owner: &str) -> Drift {
        let current = self.current;
        let belongs_to_owner =
            |key: &&Key| self.next.get(key).is_some_and(|s| s.owner() == Some(owner));
        let declared = self.input_pointers.keys().filter(belongs_to_owner);
        let touched = declared.chain(self.changes.iter().map(|change| &change.key));
        let has_drift = |key: &&Key| {
            current
                .get(key)
                .is_some_and(|s| !s.manual_changes.is_empty())
        };
        let keys: BTreeSet<Key> = touched.filter(has_drift).cloned().collect();
        let mut drift = Drift::default();
        for key in keys {
            let Some(before) = current.get(&key) else {
                continue;
            };
            let Some(after) = self.next.get(&key) else {
                drift.reverted.insert(key, before.manual_changes.to_vec());
                continue;
            };
            let changed = changed_fields(&before.spec, &after.spec);
            let is_changed = |field: &str| changed.iter().any(|other| other == field);
            let reverted = filter_fields(&before.manual_changes, is_changed);
            let has_owner = after.owner().is_some();
            let is_still_manual =
                |field: &str| has_owner && is_rotatable(field) && !is_changed(field);
            let remaining = filter_fields(&before.manual_changes, is_still_manual);
            if self.next.set_manual_changes(&key, remaining) {
                self.redeclared.push(key.clone());
            }
            if !reverted.is_empty() {
                drift.reverted.insert(key, reverted);
            }
        }
        drift
    }
}

fn is_rotatable(field: &str) -> bool {
    ROTATABLE_FIELDS.contains(&field)
}

/// Filters the fields of each change, dropping changes with no fields left.
fn filter_fields(changes: &[ManualChange], predicate: impl Fn(&str) -> bool) -> Vec<ManualChange> {
    let mut changes = changes.to_vec();
    for change in &mut changes {
        change.fields.retain(|field| predicate(field));
    }
    changes.retain(|change| !change.fields.is_empty());
    changes
}

/// Returns the names of the top-level fields that differ between two versions.
fn changed_fields(before: &Spec, after: &Spec) -> Vec<String> {
    if before == after {
        return Vec::new();
    }
    let before = to_comparable_json(before);
    let after = to_comparable_json(after);
    let versions = before.as_object().into_iter().chain(after.as_object());
    let names: BTreeSet<&String> = versions.flat_map(|fields| fields.keys()).collect();
    names
        .into_iter()
        .filter(|name| before.get(name.as_str()) != after.get(name.as_str()))
        .cloned()
        .collect()
}

/// Serializes a resource for comparison, attaching its sensitive value to the enclosing top-level
/// field.
fn to_comparable_json(spec: &Spec) -> Json {
    let mut json = spec.to_json();
    if let Some((pointer, value)) = spec.sensitive()
        && let Some(field) = pointer.split('/').nth(1)
    {
        let declared = json[field].take();
        json[field] = Json::Array(vec![declared, value]);
    }
    json
}

fn revert_warning(key: &Key, owner: &str) -> Warning {
    let detail = if owner == Ownership::FILE {
        "belongs to the configuration file, so this change will be reverted when the resource is next edited there: make the same change in the file"
            .to_owned()
    } else {
        format!(
            "belongs to `{owner}`, so the next apply will revert this change: make the same change in the owner's files"
        )
    };
    let key = key.clone();
    Warning { key, detail }
}

fn secret_warning(key: &Key, owner: &str) -> Warning {
    let detail = format!(
        "belongs to `{owner}`, so the next apply will revert this value if the owner declares a new one or is a controller"
    );
    let key = key.clone();
    Warning { key, detail }
}

/// Truncates the warnings, and appends the number of omitted ones to the last message.
fn truncate_warnings(mut warnings: Vec<Warning>) -> Vec<Warning> {
    let more = warnings.len().saturating_sub(MAX_LISTED);
    warnings.truncate(MAX_LISTED);
    if more > 0
        && let Some(last) = warnings.last_mut()
    {
        last.detail += &format!("; {more} more of the changed resources have an owner");
    }
    warnings
}
