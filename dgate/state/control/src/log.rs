//! Logs applied changes and their warnings, and warnings about stored resources at startup.

use super::{Applied, LedgerError};
use dgate_model::problem::{Problem, Warning};
use dgate_model::resource::{Kind, State};
use dgate_snapshot::Snapshot;
use std::collections::BTreeSet;

const LOG_TARGET: &str = "dgate::control::log";

/// The maximum number of logged warnings about stored resources.
const MAX_STORED_WARNINGS: usize = 100;

/// The maximum number of reverted resources logged per change.
const MAX_REVERTED: usize = 100;

/// Logs a configuration change and its warnings.
pub(super) fn applied(applied: &Applied, author: &str) {
    if applied.changes.iter().any(|c| c.key.kind != Kind::Document) {
        tracing::info!(
            target: LOG_TARGET,
            revision = applied.revision,
            author,
            changes = applied.changes.len(),
            deleted = applied.deleted_summary().map(tracing::field::display),
            "configuration changed"
        );
    }
    let (undeleted_warnings, compiler_warnings) =
        applied.warnings.split_at(applied.undeleted_count);
    for Warning { key, detail, .. } in undeleted_warnings {
        let namespace = &key.namespace;
        let kind = key.kind;
        let name = &key.name;
        tracing::warn!(target: LOG_TARGET, namespace, %kind, name, %detail, "a resource was not deleted");
    }
    possible_errors(compiler_warnings);
}

/// Logs the manual changes that an owner's apply has reverted. For reloads and controllers, the log
/// is the only output.
pub(super) fn reverted(applied: &Applied) {
    for (key, changes) in applied.reverted.iter().take(MAX_REVERTED) {
        for change in changes {
            tracing::warn!(
                target: LOG_TARGET,
                namespace = key.namespace,
                kind = %key.kind,
                name = key.name,
                revision = change.revision,
                author = change.author,
                "the owner of a resource has reverted a change by hand"
            );
        }
    }
}

pub(super) fn unreadable_history(error: &LedgerError) {
    tracing::warn!(target: LOG_TARGET, %error, "cannot search the history for manual deletions");
}

/// Logs warnings about the resources last written at or before `revision`.
pub(super) fn stored(snapshot: &Snapshot, state: &State, revision: u64) {
    // The writer logs these for its first snapshot.
    let modules_without_hooks = snapshot.modules_without_hooks(None).iter();
    let logged: BTreeSet<_> = modules_without_hooks
        .map(|usage| (&usage.warning.key, &usage.warning.detail))
        .collect();
    let mut warnings = snapshot.warnings().filter(|Warning { key, detail }| {
        state
            .get(key)
            .is_some_and(|stored| stored.revision <= revision)
            && !logged.contains(&(key, detail))
    });
    possible_errors(warnings.by_ref().take(MAX_STORED_WARNINGS));
    let count = warnings.count();
    if count > 0 {
        tracing::warn!(
            target: LOG_TARGET,
            count,
            "further warnings about stored resources are not shown"
        );
    }
}

/// Logs the resources that no longer compile, and those that compile again.
pub(super) fn changed_errors(previous: &Snapshot, next: &Snapshot) {
    let [was_broken, is_broken] = [previous, next]
        .map(|snapshot| BTreeSet::from_iter(snapshot.errors().iter().map(|error| &error.key)));
    let errors = next
        .errors()
        .iter()
        .filter(|error| !was_broken.contains(&error.key));
    for Problem { key, detail, .. } in errors.take(MAX_STORED_WARNINGS) {
        tracing::error!(
            target: LOG_TARGET,
            namespace = key.namespace,
            kind = %key.kind,
            name = key.name,
            %detail,
            "a resource does not compile: the routes that need it respond with 503"
        );
    }
    for key in was_broken.difference(&is_broken).take(MAX_STORED_WARNINGS) {
        tracing::info!(
            target: LOG_TARGET,
            namespace = key.namespace,
            kind = %key.kind,
            name = key.name,
            "a resource is no longer broken"
        );
    }
}

/// Logs new warnings about `proxy.plugins`. They need separate handling, because global plugins are
/// not part of any changeset.
pub(super) fn new_global_warnings(previous: &Snapshot, next: &Snapshot) {
    let global = next.warnings().filter(|warning| warning.key.is_globals());
    for Warning { detail, .. } in global {
        let is_same = |known: &Warning| known.key.is_globals() && known.detail == *detail;
        if !previous.warnings().any(is_same) {
            tracing::warn!(target: LOG_TARGET, %detail, "possible error in `proxy.plugins`");
        }
    }
}

pub(super) fn possible_errors<'a>(warnings: impl IntoIterator<Item = &'a Warning>) {
    for Warning { key, detail, .. } in warnings {
        let namespace = &key.namespace;
        let name = &key.name;
        match key.kind {
            Kind::Module => {
                tracing::warn!(target: LOG_TARGET, namespace, module = name, %detail, "possible error in a module");
            }
            Kind::Domain => {
                tracing::warn!(target: LOG_TARGET, namespace, domain = name, %detail, "possible error in a domain");
            }
            Kind::Route => {
                tracing::warn!(target: LOG_TARGET, namespace, route = name, %detail, "possible error in a route");
            }
            kind => {
                tracing::warn!(target: LOG_TARGET, namespace, %kind, name, %detail, "possible error in a resource");
            }
        }
    }
}
