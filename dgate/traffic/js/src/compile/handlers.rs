//! Selects a module's request handler (`requestHandler` or `fetch`), and validates its exports
//! against its configuration.

use super::{Fault, PreparedModule};
use crate::engine::code::{Exports, HOOKS, Hook};
use crate::engine::position::{Position, PositionExport};
use crate::hooks::JsModule;
use crate::invocation::misnamed_hooks::resembles;
use dgate_core::hook::HookSet;
use dgate_model::resource::{Module, ModuleApi};
use dgate_model::shipped;

/// Returns a module's hooks and the function that handles requests.
///
/// # Errors
/// Fails if the exports conflict with the `api`, `schedule` or `consumes` setting.
pub(super) fn choose(module: &Module, exports: Exports) -> Result<(HookSet, Hook), Fault> {
    let fault = |detail: &str| Err(Fault::new(&module.name, None, detail));
    let is_workers = module.api == ModuleApi::Workers;
    if !module.schedule.is_empty() && !exports.scheduled {
        return fault(
            "the module has a `schedule`, but no `scheduled` handler: add `export default { scheduled(event, env, ctx) {…} }`",
        );
    }
    if !module.consumes.is_empty() && !exports.queue {
        return fault(
            "the module has `consumes`, but no `queue` handler: add `export default { queue(batch, env, ctx) {…} }`",
        );
    }
    if is_workers && exports.fetch && exports.hooks.contains(HookSet::REQUEST_HANDLER) {
        return fault(
            "with `api: workers`, `fetch` is the request handler: remove `requestHandler`",
        );
    }
    if exports.fetch && (is_workers || exports.hooks == HookSet::NONE) {
        return Ok((exports.hooks | HookSet::REQUEST_HANDLER, Hook::Fetch));
    }
    Ok((exports.hooks, Hook::RequestHandler))
}

/// Whether a module can call services by name. This follows from its settings and its exports, and
/// never from what its code looks like, because it decides which identity headers routes remove.
pub(super) fn may_call_services(module: &Module, exports: &Exports) -> bool {
    if module.private {
        return false;
    }
    if let Some(plugin) = module.package.as_deref().and_then(shipped::find) {
        return plugin.calls_services();
    }
    exports.hooks != HookSet::NONE
        || exports.fetch
        || exports.authenticate
        || exports.request_complete
        || exports.scheduled
        || !module.consumes.is_empty()
}

/// Returns the error for an exported `fetch` that is never called.
pub(super) fn unused_fetch(module: &JsModule) -> Option<Fault> {
    let exports = module.0.group.exports().get(module.0.meta.index)?;
    if !exports.fetch || module.0.handler == Hook::Fetch {
        return None;
    }
    let detail = "`fetch` is not called, because the module exports a hook: set `api: workers` if it is the request handler, or else rename it";
    Some(Fault::new(&module.0.meta.name, None, detail))
}

/// Returns a message for each misnamed export, and for each hook that is declared, but neither
/// exported nor referenced.
pub(super) fn uncalled_hooks(module: &JsModule, prepared: &PreparedModule) -> Vec<String> {
    let hooks = module.javascript_hooks();
    let is_missing = |name: &str| match HOOKS.iter().position(|names| names.contains(&name)) {
        Some(at) => !hooks.contains(Hook::set(at)),
        None => !module.exports_authenticate() && resembles(name, Hook::Authenticate.name()),
    };
    let mut found = Vec::new();
    for function in &prepared.transpiled.functions {
        let name = &function.name;
        if !function.is_used && is_missing(name) {
            found.push(format!(
                "the function `{name}` is never called, because it is not exported: add `export`, or remove it"
            ));
        }
    }
    found.extend_from_slice(module.0.group.misnamed_hooks(module.0.meta.index));
    found
}

/// Returns the error for a `position` that is meant for the gateway, but has no effect.
pub(super) fn invalid_position(module: &JsModule) -> Option<Fault> {
    let hooks = module.exports();
    let detail = match module.position_export() {
        PositionExport::NearMiss(position) => format!(
            "the module's position is misspelled, so it has no effect: write `export const position = \"{}\"`, or rename an unrelated export",
            position.name()
        ),
        // A module without hooks may be a library, whose exports another module passes on.
        PositionExport::Valid(Position::Last)
            if hooks != HookSet::NONE && !hooks.contains(HookSet::REQUEST_HANDLER) =>
        {
            "`position = \"last\"` moves only a request handler, and the module has none: export a `requestHandler` that calls `ctx.next`, or remove `position`".to_owned()
        }
        _ => return None,
    };
    Some(Fault::new(&module.0.meta.name, None, detail))
}

/// Returns the warning for a `position` that may be unrelated to the gateway.
pub(super) fn unknown_position(module: &JsModule) -> Option<Fault> {
    if module.position_export() != PositionExport::Unknown || module.plugin_hooks().is_empty() {
        return None;
    }
    let detail = "the export `position` is ignored: expected \"listed\", \"last\", \"before-auth\" or \"after-auth\". Rename it if it is unrelated";
    Some(Fault::new(&module.0.meta.name, None, detail))
}
