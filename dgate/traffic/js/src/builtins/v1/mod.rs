//! The compatibility layer for legacy modules (`api: v1`), which were written for DGate 1 or 2.
//! `hooks.ts` adapts their hooks to the current API, and the modules in [`IMPORTS`] replace
//! `dgate/*`.

use super::builtin::Builtin;
use super::state;
use crate::bridge::headers;
use crate::bridge::request::Request;
use crate::engine::code::LegacyUsage;
use crate::engine::invoke::Invoke;
use rquickjs::function::Func;
use rquickjs::{Class, Ctx, Function, Object, Result, Value};

/// The name of the generated export that holds the hooks that a module declares without exporting
/// them.
pub(crate) const DECLARED_HOOKS_EXPORT: &str = "__dgateHooks";

#[rustfmt::skip]
pub(super) const MODULES: &[Builtin] = &[
    part!("v1/wildcard"),
    part!("v1/hooks").natives(&[state::install_document]),
    part!("v1/fields").natives(&[install]),
    part!("v1/messages").natives(&[install_messages]),
    part!("v1/crypto"),
    part!("v1/dgate"),
    part!("v1/http"),
    part!("v1/state"),
    part!("v1/storage"),
];

const IMPORTS: [(&str, &str); 5] = [
    ("dgate", "dgate:v1/dgate"),
    ("dgate/crypto", "dgate:v1/crypto"),
    ("dgate/http", "dgate:v1/http"),
    ("dgate/state", "dgate:v1/state"),
    ("dgate/storage", "dgate:v1/storage"),
];

fn install<'js>(_: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("values", Func::from(headers::values))
}

fn install_messages<'js>(_: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("uncheckedUrl", Func::from(unchecked_url))
}

/// Like `request.url`, but does not record that the module has read the path.
fn unchecked_url<'js>(request: Class<'js, Request<'js>>) -> Result<String> {
    Ok(request.try_borrow()?.href())
}

/// Returns the legacy replacement for an imported built-in module, if there is one.
pub(crate) fn import(specifier: &str) -> Option<&'static str> {
    let found = IMPORTS.iter().find(|(legacy, _)| *legacy == specifier);
    found.map(|(_, name)| *name)
}

/// Returns a legacy module's exports with its hooks adapted to the current API.
pub(crate) fn adapt<'js>(
    ctx: &Ctx<'js>,
    exports: Object<'js>,
    legacy: LegacyUsage,
) -> Result<Object<'js>> {
    let declared: Value = exports.get(DECLARED_HOOKS_EXPORT)?;
    let adapt: Function = super::load(ctx, "dgate:v1/hooks")?.get("adapt")?;
    adapt.invoke((
        exports,
        declared,
        legacy.has_version_1_calls,
        legacy.reads_request,
        legacy.reads_response,
    ))
}

/// Lowercases a relative import, because earlier versions allowed upper-case letters in module
/// names. Returns `None` for other imports.
pub(crate) fn lowercase_sibling(specifier: &str) -> Option<String> {
    specifier
        .starts_with("./")
        .then(|| specifier.to_ascii_lowercase())
}
