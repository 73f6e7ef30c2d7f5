//! Patches that make QuickJS behave like V8: `Function.prototype.toString`, `localeCompare`,
//! `RegExp.$1`, and local time conversion in `Date`.

mod collation;
mod last_match;

use super::builtin::Builtin;
use crate::engine::text::Text;
use crate::engine::vm::vm;
use rquickjs::function::Func;
use rquickjs::{Ctx, Object, Result};

#[rustfmt::skip]
pub(super) const MODULES: &[Builtin] = &[
    part!("language/call_site").hints(&["prepareStackTrace"]),
    part!("language/collation").natives(&[collation::install]).hints(&["localeCompare"]),
    part!("language/functions").natives(&[install]),
    part!("language/last_match").natives(&[install_for_last_match]),
    part!("language/local_time").natives(&[install_for_time]),
    module!("dgate:language/methods", "language/methods.js").natives(&[install_for_methods, install_for_time]),
    part!("language/utc"),
];

fn install_for_methods<'js>(ctx: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("localeCompare", collation::method(ctx)?)?;
    native.set("readsLastMatch", Func::from(reads_last_match))
}

fn install_for_time<'js>(ctx: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    let has_worker = vm(ctx)?.top_level.iter().any(|module| module.is_worker);
    native.set("usesUtc", has_worker)
}

fn reads_last_match(ctx: Ctx<'_>) -> Result<bool> {
    let vm = vm(&ctx)?;
    let mut sources = vm.maps.0.values();
    Ok(sources.any(|source| source.reads_last_match))
}

fn install_for_last_match<'js>(_: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("isInternalPattern", Func::from(is_internal_pattern))
}

/// Returns whether this regular expression occurs as a literal in a built-in module, but not in
/// user code.
fn is_internal_pattern(ctx: Ctx<'_>, Text(pattern): Text) -> Result<bool> {
    let vm = vm(&ctx)?;
    let is_in_user_code = vm
        .maps
        .0
        .values()
        .any(|source| source.has_pattern(&pattern));
    Ok(!is_in_user_code && super::sources().any(|code| last_match::has_literal(code, &pattern)))
}

fn install<'js>(_: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("textAt", Func::from(text_at))
}

fn text_at(ctx: Ctx<'_>, Text(file): Text, row: u32, column: u32) -> Result<Option<String>> {
    let vm = vm(&ctx)?;
    Ok(vm.maps.function_text(&file, row, column))
}
