//! Keeps `dgate reload --replace` from breaking a stored resource that works.
//!
//! The old process lists the resources that are already out of service in its successor's
//! environment, because those must not prevent a replacement. A release without that variable has
//! no such resources.

use dgate_control::Control;
use dgate_model::StartError;
use dgate_model::config::{ConfigError, Diagnostic, Span};
use dgate_model::resource::Key;
use std::collections::BTreeSet;

/// The variable with the result of [`list`].
pub(super) const VARIABLE: &str = "LISTEN_PREDECESSOR_BROKEN";

/// Stays below the limit of Linux for one variable. A resource beyond it counts as working.
const MAX_LIST_BYTES: usize = 100 << 10;

fn line(key: &Key) -> String {
    format!("{}/{}", key.kind.singular(), key.path())
}

/// Lists the resources that are out of service, one per line.
pub(super) fn list(control: &Control) -> String {
    let snapshot = control.snapshot().load();
    let broken = snapshot.errors().iter().map(|error| &error.key);
    let mut keys: BTreeSet<_> = broken.chain(snapshot.unavailable_routes()).collect();
    let closed = control.closed_admin_routes();
    keys.extend(closed.iter().map(|warning| &warning.key));
    let mut list = String::new();
    for key in keys {
        if list.len() >= MAX_LIST_BYTES {
            break;
        }
        list += &line(key);
        list.push('\n');
    }
    list
}

/// Checks that everything that works in the old process also works in the rehearsed `control`.
pub(super) fn check_none_added(control: &Control) -> Result<(), StartError> {
    let list = std::env::var(VARIABLE).unwrap_or_default();
    let already_broken: BTreeSet<_> = list.lines().collect();
    let is_working = |key: &Key| !already_broken.contains(line(key).as_str());
    let snapshot = control.snapshot().load();
    let report = |key: &Key, cause: &str| {
        let detail = format!("{key} works now, but would be out of service: {cause}");
        Diagnostic::new("", Span::NONE, detail)
    };
    let mut errors = Vec::new();
    for error in snapshot.errors() {
        if is_working(&error.key) {
            errors.push(report(&error.key, &error.detail));
        }
    }
    for warning in control.closed_admin_routes() {
        if is_working(&warning.key) {
            errors.push(report(&warning.key, &warning.detail));
        }
    }
    // A route that needs one of these resources adds nothing to the message.
    if errors.is_empty() {
        let routes = snapshot.unavailable_routes().iter();
        let cause = "it needs a resource that does not compile, which `dgate status` names";
        errors.extend(
            routes
                .filter(|route| is_working(route))
                .map(|route| report(route, cause)),
        );
    }
    if errors.is_empty() {
        return Ok(());
    }
    Err(ConfigError::invalid(None, errors).into())
}
