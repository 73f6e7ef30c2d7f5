//! Selects a module's request handler (`requestHandler` or `fetch`), and validates its exports
//! against its configuration.

use super::Fault;
use crate::engine::code::{Exports, Hook};
use dgate_core::hook::HookSet;
use dgate_model::resource::{Module, ModuleApi};

/// Returns a module's hooks and the function that handles requests.
///
/// # Errors
/// Fails if the exports conflict with the `api` or `schedule` setting.
pub(super) fn choose(module: &Module, exports: Exports) -> Result<(HookSet, Hook), Fault> {
    let fault = |detail: &str| Err(Fault::new(&module.name, None, detail));
    let is_workers = module.api == ModuleApi::Workers;
    if !module.schedule.is_empty() && !exports.scheduled {
        return fault(
            "the module has a `schedule`, but no `scheduled` handler: add `export default { scheduled(event, env, ctx) {…} }`",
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

/// Returns the warning for an exported `fetch` that is never called.
pub(super) fn unused_fetch(module: &str) -> Fault {
    let detail = "`fetch` is not called, because the module exports a hook: set `api: workers` if it is the request handler";
    Fault::new(module, None, detail)
}
