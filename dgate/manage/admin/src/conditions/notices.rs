//! Finds the notices of `GET /api/v1/status`. A notice reports a condition that may be intended, so
//! it affects neither `health` nor the exit code of `dgate status`.

use super::{Check, Components, MAX_LISTED, format_count};
use crate::auth::Caller;
use dgate_core::condition::Condition;
use dgate_model::config::settings::Source;
use dgate_model::resource::{Kind, Spec};
use dgate_model::shipped::copies;

pub(super) const CHECKS: &[Check] = &[
    check_file_changed,
    check_pending_restart,
    check_redis_eviction,
    check_storage_off,
    check_unused_storage,
    super::unshared_state::check,
    super::broadcasts::check_link,
];

fn notice(code: &'static str, summary: impl Into<String>, detail: impl Into<String>) -> Condition {
    Condition::notice(code, summary).with_detail(detail)
}

fn check_redis_eviction(node: &Components) -> Option<Condition> {
    let quota = node.gateway.control().quota();
    let policy = quota.metering().remote.get()?.eviction_policy()?;
    Some(notice(
        "redis_eviction",
        "Redis may evict rate limits, quotas and usage when its memory is full",
        format!(
            "`maxmemory-policy` is `{policy}`, and gateways can restore only the counts that they remember: set it to `noeviction`"
        ),
    ))
}

pub(super) fn check_drift(node: &Components, caller: &Caller) -> Option<Condition> {
    let drift = node.gateway.control().drift();
    let visible: Vec<_> = drift
        .iter()
        .filter(|drift| caller.can_read(&drift.key))
        .collect();
    let count = format_count(visible.len(), "resource differs", "resources differ")?;
    let mut detail = String::new();
    for drift in visible.iter().take(MAX_LISTED) {
        detail += &format!("{} {}\n", drift.key, drift.describe());
    }
    if visible.len() > MAX_LISTED {
        detail += &format!("and {} more\n", visible.len() - MAX_LISTED);
    }
    detail += "a reload keeps these changes: `dgate diff -f FILE` shows them, and `dgate apply -f FILE` reverts them";
    Some(notice(
        "drift",
        format!("{count} from the configuration file"),
        detail,
    ))
}

/// Lists the endpoints with weight 0, so that nobody forgets to restore them.
pub(super) fn check_drained(node: &Components, caller: &Caller) -> Option<Condition> {
    let state = node.gateway.control().state();
    let mut drained = Vec::new();
    for (key, stored) in state.of_kind(Kind::Service) {
        // If every endpoint has weight 0, none is drained.
        if let Spec::Service(service) = &stored.spec
            && service.urls.iter().any(|endpoint| endpoint.weight() > 0)
            && caller.can_read(key)
        {
            let endpoints = service
                .urls
                .iter()
                .filter(|endpoint| endpoint.weight() == 0);
            drained.extend(endpoints.map(|endpoint| (key, endpoint.url())));
        }
    }
    let count = format_count(drained.len(), "endpoint is", "endpoints are")?;
    let mut detail = String::new();
    for (key, url) in drained.iter().take(MAX_LISTED) {
        detail += &format!("{url} of {key}\n");
    }
    if drained.len() > MAX_LISTED {
        detail += &format!("and {} more\n", drained.len() - MAX_LISTED);
    }
    detail += "to restore one, undo the drain's revision or set a `weight` above 0";
    Some(notice(
        "endpoints_drained",
        format!("{count} drained"),
        detail,
    ))
}

/// Lists the unedited copies of earlier templates, which miss fixes that a package would bring.
pub(super) fn check_outdated_copies(node: &Components, caller: &Caller) -> Option<Condition> {
    let state = node.gateway.control().state();
    let mut outdated = Vec::new();
    for (key, stored) in state.of_kind(Kind::Module) {
        if let Spec::Module(module) = &stored.spec
            && caller.can_read(key)
            && let Some(package) = copies::replacement(&module.source)
        {
            outdated.push((key, package));
        }
    }
    let count = format_count(outdated.len(), "module is a copy", "modules are copies")?;
    let mut detail = String::new();
    for (key, package) in outdated.iter().take(MAX_LISTED) {
        detail += &format!("{key}: {}\n", copies::replacement_steps(package));
    }
    if outdated.len() > MAX_LISTED {
        detail += &format!("and {} more\n", outdated.len() - MAX_LISTED);
    }
    detail += "a copy gets no fixes, but a package does";
    Some(notice(
        "outdated_template",
        format!("{count} of an earlier release's template"),
        detail,
    ))
}

/// Lists the resources that `request_handlers: last` keeps from running in the listed order.
pub(super) fn check_handlers_last(node: &Components, caller: &Caller) -> Option<Condition> {
    let snapshot = node.gateway.control().snapshot().load_full();
    let resources: Vec<_> = snapshot
        .handlers_last()
        .iter()
        .filter(|key| caller.can_read(key))
        .collect();
    let count = format_count(resources.len(), "resource runs its", "resources run their")?;
    let mut detail = String::new();
    for key in resources.iter().take(MAX_LISTED) {
        detail += &format!("{key}\n");
    }
    if resources.len() > MAX_LISTED {
        detail += &format!("and {} more\n", resources.len() - MAX_LISTED);
    }
    detail += "to switch one, give each of its request handlers a `position`, and set `request_handlers: listed`";
    Some(notice(
        "handlers_last",
        format!("{count} request handlers last, as before release 4.0"),
        detail,
    ))
}

/// Lists the plugin entries with `position: migrated`.
pub(super) fn check_migrated_entries(node: &Components, caller: &Caller) -> Option<Condition> {
    let state = node.gateway.control().state();
    let mut entries = Vec::new();
    for kind in [Kind::Namespace, Kind::Service, Kind::Route] {
        for (key, stored) in state.of_kind(kind) {
            let marked = stored.spec.marked_entries();
            entries.extend(
                marked
                    .filter(|_| caller.can_read(key))
                    .map(|entry| (key, entry)),
            );
        }
    }
    let count = format_count(
        entries.len(),
        "plugin entry keeps its",
        "plugin entries keep their",
    )?;
    let mut detail = String::new();
    for (key, entry) in entries.iter().take(MAX_LISTED) {
        detail += &format!("{key}: `{}`\n", entry.name);
    }
    if entries.len() > MAX_LISTED {
        detail += &format!("and {} more\n", entries.len() - MAX_LISTED);
    }
    detail += "set `position: before-auth` to keep one there, or `position: after-auth` to run the access control first";
    Some(notice(
        "migrated_entries",
        format!("{count} place in front of access control, as before release 5.0"),
        detail,
    ))
}

fn check_file_changed(node: &Components) -> Option<Condition> {
    let settings = node.gateway.server_settings();
    let file = settings.file.as_ref()?;
    if !settings.has_file_changed() {
        return None;
    }
    let detail = if node.status.reloader.is_some() {
        format!("`dgate diff -c {file}` previews the changes, and `dgate reload` applies them")
    } else {
        format!("restart the gateway to apply {file}")
    };
    let summary = "the configuration file has changed since it was loaded";
    Some(notice("file_changed", summary, detail))
}

fn check_pending_restart(node: &Components) -> Option<Condition> {
    let settings = node.gateway.server_settings();
    let pending = &settings.pending_restart;
    let count = format_count(
        pending.len(),
        "changed setting needs",
        "changed settings need",
    )?;
    let detail = format!("restart the gateway to apply `{}`", pending.join("`, `"));
    Some(notice(
        "restart_pending",
        format!("{count} a restart"),
        detail,
    ))
}

fn check_storage_off(node: &Components) -> Option<Condition> {
    let settings = node.gateway.server_settings();
    if settings.has_storage() || node.status.is_development {
        return None;
    }
    let storage = settings.get("storage");
    let remedy = match storage.and_then(|storage| storage.variables.first()) {
        Some(variable) => format!("unset {variable} and restart"),
        None if settings.flags.contains_key("--demo") => "start without `--demo`".to_owned(),
        None if storage.is_some_and(|storage| matches!(storage.source, Source::File)) => {
            "remove `storage: none` from the configuration file and restart".to_owned()
        }
        // Only a Rust application has no storage by default.
        None => "add `storage: {}` to the configuration file and restart".to_owned(),
    };
    let summary = "storage is disabled, so changes are lost when the gateway stops";
    let detail = format!(
        "to enable it, {remedy}; `dgate backup` and `dgate restore` carry the current state over"
    );
    Some(notice("storage_off", summary, detail))
}

fn check_unused_storage(node: &Components) -> Option<Condition> {
    let detail = node.status.unused_storage.as_ref()?()?;
    let summary = "data from an earlier run is stored, but not used";
    Some(notice("storage_unused", summary, detail))
}
