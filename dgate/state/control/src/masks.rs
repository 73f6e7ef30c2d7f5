//! Replaces the [masks](dgate_model::resource::masks) (placeholders for redacted values) in a
//! change with the stored values. This happens before the change is recorded, so a mask is never
//! stored or replicated, regardless of other nodes' releases and plugins.

use super::{Applied, Control, Op, Rejection, file_resource, log};
use dgate_ledger::Entry;
use dgate_model::config::Diagnostic;
use dgate_model::problem::Warning;
use dgate_model::resource::masks::{UnmaskedResource, fill, has_masks};
use dgate_model::resource::{Key, Spec, State};
use dgate_snapshot::PluginSchemas;

/// The masks in a change that have no stored value. JSON pointers are relative to the input's root.
#[derive(Default)]
pub(super) struct MissingValues(Vec<(Key, Diagnostic)>);

impl Control {
    /// Returns the schemas that determine which plugin fields are masked.
    pub fn plugin_schemas(&self) -> PluginSchemas {
        PluginSchemas::new(self.registry.clone(), &self.snapshot.load_full())
    }

    /// Replaces the masks in the resources of an entry.
    pub(super) fn fill_masks(&self, entry: &mut Entry) -> Result<MissingValues, Rejection> {
        let mut missing_values = MissingValues::default();
        let mut specs = entry.change.ops.iter().filter_map(file_resource::put_spec);
        if !specs.any(has_masks) {
            return Ok(missing_values);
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
        for op in &mut entry.change.ops {
            let Op::Put(spec, pointer) = op else { continue };
            let key = spec.key();
            // The planner rejects other teams without revealing what is stored.
            if scope.is_some_and(|scope| !scope.may_access(&key)) {
                continue;
            }
            let Some(filled) = self.without_masks(spec, pointer, &state)? else {
                continue;
            };
            **spec = filled.spec;
            for missing in filled.missing {
                missing_values.0.push((key.clone(), missing.below(pointer)));
            }
        }
        Ok(missing_values)
    }

    /// Returns `spec` with its masks replaced, or `None` if it has no masks. `pointer` is its
    /// location in the input.
    pub(super) fn without_masks(
        &self,
        spec: &Spec,
        pointer: &str,
        state: &State,
    ) -> Result<Option<UnmaskedResource>, Rejection> {
        if !has_masks(spec) {
            return Ok(None);
        }
        let key = spec.key();
        let stored = state.get(&key).map(|stored| &stored.spec);
        let filled = fill(spec, stored, &self.plugin_schemas()).map_err(|errors| {
            let errors = errors
                .into_iter()
                .map(|error| with_resource_name(&key, error.below(pointer)));
            Rejection::Invalid(errors.collect())
        })?;
        Ok(Some(filled))
    }
}

impl MissingValues {
    /// Adds a warning for each missing value to the change's result.
    pub(super) fn warn(self, applied: &mut Applied, is_dry_run: bool) {
        let warning = |(key, missing): (Key, Diagnostic)| Warning {
            key,
            detail: missing.detail,
        };
        let warnings: Vec<_> = self.0.into_iter().map(warning).collect();
        if !is_dry_run {
            log::possible_errors(&warnings);
        }
        applied.warnings.extend(warnings);
    }

    /// Adds an explanation to the errors that a missing value caused.
    pub(super) fn explain(&self, mut rejection: Rejection) -> Rejection {
        if let Rejection::Invalid(errors) = &mut rejection {
            for (key, missing) in &self.0 {
                let is_caused_by_mask =
                    |error: &Diagnostic| missing.pointer.starts_with(&error.pointer);
                if errors.iter().any(is_caused_by_mask) {
                    errors.push(with_resource_name(key, missing.clone()));
                }
            }
        }
        rejection
    }
}

fn with_resource_name(key: &Key, mut error: Diagnostic) -> Diagnostic {
    error.detail = format!("{key}: {}", error.detail);
    error
}
