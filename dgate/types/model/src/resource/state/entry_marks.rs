//! Sets and keeps *marks*: the `position: migrated` that a plugin entry from before release 5.0
//! gets, so that it keeps its place in front of access control.

use super::State;
use crate::input::{EntryPosition, PluginUse};
use crate::resource::Spec;
use serde_json::json;
use std::collections::BTreeSet;

impl Spec {
    /// The plugin entries with `position: migrated`.
    pub fn marked_entries(&self) -> impl Iterator<Item = &PluginUse> {
        self.plugins().iter().filter(|entry| is_marked(entry))
    }

    /// Sets `position: migrated` on the entries with these indexes, unless they have a position.
    pub fn mark_entries(&mut self, indexes: &BTreeSet<usize>) {
        if indexes.is_empty() {
            return;
        }
        // The declared form is compared too, so it must be the one that the storage returns later.
        let mut declared = self.to_json();
        let entries = match self {
            Self::Namespace(namespace) => &mut namespace.plugins,
            Self::Service(service) => &mut service.plugins,
            Self::Route(route) => &mut route.plugins,
            _ => return,
        };
        for (index, entry) in entries.iter_mut().enumerate() {
            if indexes.contains(&index) && entry.position.is_none() {
                entry.position = Some(EntryPosition::Migrated);
                declared["plugins"][index]["position"] = json!(entry.position);
            }
        }
        self.record_declared_form(declared);
    }

    /// Copies the marks of `other`, another version of this resource, to the entries that omit
    /// `position`.
    pub fn copy_marks_from(&mut self, other: &Self) {
        if other.marked_entries().next().is_some() {
            self.mark_entries(&marks_by_name(self.plugins(), other.plugins()));
        }
    }
}

impl State {
    /// Keeps the stored marks in a new version of a resource. An entry that only a rollout's
    /// candidate lists has its mark there.
    pub fn retain_marks(&self, spec: &mut Spec) {
        if spec.plugins().is_empty() {
            return;
        }
        let key = spec.key();
        if let Some(stored) = self.get(&key) {
            spec.copy_marks_from(&stored.spec);
        }
        for rollout in self.active_rollouts() {
            for candidate in rollout.candidate.0.iter() {
                if candidate.marked_entries().next().is_some() && candidate.key() == key {
                    spec.copy_marks_from(candidate);
                }
            }
        }
    }
}

fn is_marked(entry: &PluginUse) -> bool {
    entry.position == Some(EntryPosition::Migrated)
}

/// The indexes of the `entries` whose counterpart in `stored` has a mark. Entries of one name are
/// paired by their settings first, and the remaining ones in their order.
fn marks_by_name(entries: &[PluginUse], stored: &[PluginUse]) -> BTreeSet<usize> {
    let mut unpaired: Vec<_> = stored.iter().collect();
    let mut remaining: Vec<_> = entries.iter().enumerate().collect();
    let mut marks = BTreeSet::new();
    for compares_settings in [true, false] {
        remaining.retain(|(index, entry)| {
            let counterpart = unpaired.iter().position(|other| {
                other.name == entry.name && (!compares_settings || has_same_settings(entry, other))
            });
            if counterpart.is_some_and(|at| is_marked(unpaired.remove(at))) {
                marks.insert(*index);
            }
            counterpart.is_none()
        });
    }
    marks
}

fn has_same_settings(entry: &PluginUse, other: &PluginUse) -> bool {
    entry.config == other.config && entry.when == other.when && entry.unless == other.unless
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::Node;
    use crate::resource::Kind;
    use serde_json::Value as Json;

    fn namespace(plugins: Json) -> Spec {
        let fields = json!({"name": "shop", "plugins": plugins});
        Spec::read(Kind::Namespace, &Node::from_json(&fields), "").unwrap()
    }

    #[test]
    fn a_marked_resource_equals_its_stored_form() {
        let mut spec = namespace(json!(["a", {"name": "b", "position": "listed"}, "c"]));
        spec.mark_entries(&[0, 1, 7].into());
        let expected = json!([
            {"name": "a", "position": "migrated"},
            {"name": "b", "position": "listed"},
            {"name": "c"},
        ]);
        assert_eq!(spec, namespace(expected));
    }

    #[test]
    fn a_mark_follows_its_entry_among_others_of_that_name() {
        let mock = |body: &str| json!({"name": "mock", "config": {"body": body}});
        let mut stored = namespace(json!([mock("public"), mock("private")]));
        stored.mark_entries(&[0].into());
        for (plugins, expected) in [
            (json!([mock("new"), mock("public")]), vec![1]),
            (json!([mock("private"), mock("edited")]), vec![1]),
            (json!([mock("private")]), vec![]),
            (json!(["cors", mock("edited")]), vec![1]),
        ] {
            let entries = namespace(plugins.clone());
            let marks = marks_by_name(entries.plugins(), stored.plugins());
            assert_eq!(Vec::from_iter(marks), expected, "{plugins}");
        }
    }
}
