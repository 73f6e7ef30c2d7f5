//! Status checks for stored resources that would not be accepted as new input.

use super::{Components, MAX_LISTED, format_count, problem, truncate_detail};
use crate::auth::Caller;
use dgate_core::condition::{Condition, Severity};
use dgate_model::problem::Problem;
use std::collections::BTreeSet;

/// Reports the resources that do not compile, and counts the routes that need them.
pub(super) fn check_errors(node: &Components, caller: &Caller) -> Option<Condition> {
    let snapshot = node.gateway.control().snapshot().load();
    let errors = VisibleProblems::new(snapshot.errors(), caller);
    let mut summary = errors.count("resource does not compile", "resources do not compile")?;
    let routes = snapshot.unavailable_routes().iter();
    let route_count = routes.filter(|route| caller.can_read(route)).count();
    if let Some(routes) = format_count(route_count, "route responds", "routes respond") {
        summary += &format!(", so {routes} with 503");
    }
    let detail = Some(errors.lines(caller));
    problem(
        Severity::Error,
        "configuration",
        "broken_resources",
        &summary,
        detail,
    )
}

/// Reports stored values that still work, but are errors in new input.
pub(super) fn check_outdated_values(node: &Components, caller: &Caller) -> Option<Condition> {
    let values = node.gateway.control().snapshot().load().outdated_values();
    let values = VisibleProblems::new(&values, caller);
    let count = values.count("resource has", "resources have")?;
    let summary = format!("{count} a value that is no longer accepted");
    let detail = Some(values.lines(caller));
    problem(
        Severity::Warning,
        "configuration",
        "outdated_values",
        &summary,
        detail,
    )
}

/// The problems of the resources that a caller can read.
struct VisibleProblems<'a>(Vec<&'a Problem>);

impl<'a> VisibleProblems<'a> {
    fn new(all: &'a [Problem], caller: &Caller) -> Self {
        let visible = all.iter().filter(|problem| caller.can_read(&problem.key));
        Self(visible.collect())
    }

    fn count(&self, singular: &str, plural: &str) -> Option<String> {
        let keys: BTreeSet<_> = self.0.iter().map(|problem| &problem.key).collect();
        format_count(keys.len(), singular, plural)
    }

    fn lines(&self, caller: &Caller) -> String {
        let mut lines = Vec::new();
        for Problem { key, detail, .. } in self.0.iter().take(MAX_LISTED) {
            let mut line = truncate_detail(format!("{key}: {detail}"));
            caller.hide_other_namespaces(&mut line);
            lines.push(line);
        }
        lines.join("\n")
    }
}
