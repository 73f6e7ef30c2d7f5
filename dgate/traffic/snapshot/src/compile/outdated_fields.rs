//! Rejects new uses of deprecated plugin settings. A plugin declares such values with
//! `Setup::warn_outdated`, and they remain accepted only in files and stored data.

use super::Snapshot;
use dgate_core::FieldError;
use dgate_core::internal::secrets::{Scope, hide};
use dgate_model::problem::Problem;
use dgate_model::resource::Key;
use serde_json::Value as Json;

/// A deprecated value in a plugin's configuration.
struct OutdatedField<'a> {
    /// `None` for a global plugin.
    owner: Option<&'a Key>,
    index: usize,
    plugin: &'a str,
    error: &'a FieldError,
    /// The value with secrets resolved, because changing a secret can also introduce a deprecated
    /// value.
    value: Option<&'a Json>,
}

impl Snapshot {
    /// Returns a problem for each deprecated value that the same resource did not already contain
    /// in `before`.
    // Public only for `dgate-control`.
    #[doc(hidden)]
    pub fn new_outdated_fields(&self, before: &Self) -> Vec<Problem> {
        let mut fields = self.outdated_fields();
        if !fields.is_empty() {
            let known = before.outdated_fields();
            fields.retain(|field| !known.iter().any(|other| field.is_same_as(other)));
        }
        fields.iter().map(OutdatedField::problem).collect()
    }

    fn outdated_fields(&self) -> Vec<OutdatedField<'_>> {
        let mut fields = Vec::new();
        let versions = self.candidate_artifacts.values().chain([&self.artifacts]);
        for ((owner, index), plugin) in
            versions.flat_map(|version| version.plugins.needing_checks())
        {
            for error in &plugin.declared.outdated {
                fields.push(OutdatedField {
                    owner: owner.as_ref(),
                    index: *index,
                    plugin: &plugin.usage.name,
                    error,
                    value: plugin.usage.config.pointer(error.pointer()),
                });
            }
        }
        fields
    }
}

impl OutdatedField<'_> {
    fn is_same_as(&self, other: &Self) -> bool {
        self.owner == other.owner
            && self.plugin == other.plugin
            && self.error.pointer() == other.error.pointer()
            && self.value == other.value
    }

    fn problem(&self) -> Problem {
        let key = self.owner.cloned().unwrap_or_else(Key::globals);
        let pointer = format!("/plugins/{}/config{}", self.index, self.error.pointer());
        let detail = self.error.to_string();
        let detail = hide(&detail, Scope::Namespace(&key.namespace));
        Problem::invalid(&key, pointer, format!("plugin `{}`: {detail}", self.plugin))
    }
}
