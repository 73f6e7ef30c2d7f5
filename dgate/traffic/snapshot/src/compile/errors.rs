//! Lists the errors of a snapshot, and tells the errors that a change adds from those that were
//! stored before.

use super::unavailable::broken_keys;
use super::{Artifacts, Snapshot};
use dgate_model::problem::Problem;
use dgate_model::resource::{Key, Kind, Stored};
use serde_json::Value as Json;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A problem with the value that causes it.
pub(super) struct Finding<'a> {
    pub(super) problem: Problem,
    pub(super) source: ValueSource<'a>,
}

/// Where the value of a [`Finding`] is.
pub(super) enum ValueSource<'a> {
    /// In this version of the resource.
    Resource(Option<&'a Arc<Stored>>),
    /// In a plugin's configuration with its secrets resolved, because a changed secret is new input
    /// too.
    Plugin {
        name: &'a str,
        value: Option<&'a Json>,
    },
}

impl Finding<'_> {
    /// Whether both concern the same value in the same field. The value may have moved within its
    /// list. The messages are not compared, because they can quote other resources, or the time.
    fn is_same_as(&self, other: &Self) -> bool {
        if self.problem.other != other.problem.other || !self.field().eq(other.field()) {
            return false;
        }
        if let (ValueSource::Resource(Some(one)), ValueSource::Resource(Some(another))) =
            (&self.source, &other.source)
            && Arc::ptr_eq(one, another)
        {
            return self.problem.pointer == other.problem.pointer;
        }
        self.value() == other.value()
    }

    /// The segments of the JSON pointer, without list indexes.
    fn field(&self) -> impl Iterator<Item = &str> {
        let segments = self.problem.pointer.split('/');
        segments.filter(|segment| segment.parse::<usize>().is_err())
    }

    fn value(&self) -> Option<Json> {
        let stored = match self.source {
            ValueSource::Resource(stored) => stored?,
            ValueSource::Plugin { name, value } => return Some(serde_json::json!([name, value])),
        };
        let pointer = self.problem.pointer.as_str();
        if pointer.is_empty() {
            return None;
        }
        // A plugin that cannot be created has declared nothing, such as the files that it opens. No
        // other field of its entry can be checked, so none may change.
        let entry_end = pointer.match_indices('/').nth(2).map(|(at, _)| at);
        let end = entry_end.filter(|_| pointer.starts_with("/plugins/"));
        let pointer = &pointer[..end.unwrap_or(pointer.len())];
        stored.spec.to_json().pointer(pointer).cloned()
    }
}

/// The findings of an earlier version.
#[derive(Default)]
pub(super) struct KnownFindings<'a>(BTreeMap<Key, Vec<Finding<'a>>>);

impl<'a> FromIterator<Finding<'a>> for KnownFindings<'a> {
    fn from_iter<I: IntoIterator<Item = Finding<'a>>>(findings: I) -> Self {
        let mut known = Self::default();
        for finding in findings {
            let key = finding.problem.key.clone();
            known.0.entry(key).or_default().push(finding);
        }
        known
    }
}

impl<'a> KnownFindings<'a> {
    /// Returns the problems that are not known. Each known finding accounts for only one.
    pub(super) fn subtract_from(
        &mut self,
        findings: impl IntoIterator<Item = Finding<'a>>,
    ) -> Vec<Problem> {
        let mut added = Vec::new();
        for finding in findings {
            if let Some(known) = self.0.get_mut(&finding.problem.key)
                && let Some(at) = known.iter().position(|known| known.is_same_as(&finding))
            {
                known.swap_remove(at);
            } else {
                added.push(finding.problem);
            }
        }
        added
    }

    fn is_empty(&self) -> bool {
        self.0.values().all(Vec::is_empty)
    }
}

impl Snapshot {
    /// The errors of the resources that do not compile.
    pub fn errors(&self) -> &[Problem] {
        &self.artifacts.errors
    }

    /// Whether a global plugin does not compile, which makes every route unavailable.
    pub fn has_broken_globals(&self) -> bool {
        self.errors().iter().any(|error| error.key.is_globals())
    }

    /// The routes that respond with 503, because they need a resource that does not compile.
    pub fn unavailable_routes(&self) -> &BTreeSet<Key> {
        &self.artifacts.unavailable_routes
    }

    /// Returns the errors that the change from `before` adds. Disabling a route is one.
    pub fn errors_since(&self, before: &Self) -> Vec<Problem> {
        self.artifacts.errors_since(&before.artifacts)
    }
}

impl Artifacts {
    pub(super) fn finding(&self, problem: &Problem) -> Finding<'_> {
        Finding {
            problem: problem.clone(),
            source: ValueSource::Resource(self.state.get(&problem.key)),
        }
    }

    pub(super) fn errors_since(&self, before: &Self) -> Vec<Problem> {
        let has_same_globals = self.generation == before.generation;
        let stored_errors = before.errors.iter();
        let mut known: KnownFindings<'_> = stored_errors
            .filter(|error| has_same_globals || !error.key.is_globals())
            .map(|error| before.finding(error))
            .collect();
        let mut added = known.subtract_from(self.errors.iter().map(|error| self.finding(error)));
        // A repair can uncover the next error in something that was out of service anyway.
        if !known.is_empty() {
            let is_unchanged = |key: &Key| {
                let [old, new] = [before, self].map(|version| version.state.get(key));
                old.is_some() && old.map(Arc::as_ptr) == new.map(Arc::as_ptr)
            };
            added.retain(|error| {
                let is_uncovered = is_unchanged(&error.key)
                    && error.other.as_ref().is_none_or(is_unchanged)
                    && before.is_out_of_service(&error.key);
                !is_uncovered
            });
        }
        // The remaining modules have not been loaded, so this version must not be served.
        if self.has_slow_module && added.is_empty() {
            return self.errors.clone();
        }
        if added.is_empty() {
            return self.disabled_routes_since(before);
        }
        added
    }

    /// Reports the routes that worked in `before`, and now need a resource that is already broken.
    fn disabled_routes_since(&self, before: &Self) -> Vec<Problem> {
        let detail = "it would respond with 503, because it needs a resource that does not compile: repair that first, `dgate status` names it";
        let disabled = self
            .unavailable_routes
            .difference(&before.unavailable_routes);
        let existing = disabled.filter(|route| {
            before.state.get(route).is_some() && !self.closed_admin_routes.contains(route)
        });
        existing
            .map(|route| Problem::invalid(route, "", detail))
            .collect()
    }

    fn is_out_of_service(&self, key: &Key) -> bool {
        if key.kind == Kind::Module {
            return self.module(&key.namespace, &key.name).is_none();
        }
        self.unavailable_routes.contains(key) || broken_keys(&self.errors).any(|other| other == key)
    }
}
