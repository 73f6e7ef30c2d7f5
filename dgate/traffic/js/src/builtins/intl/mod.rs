//! A subset of `Intl`, mainly for English locales: dates, time zones, numbers and lists.

mod zones;

use super::builtin::Builtin;
use crate::engine::text::Text;
use crate::engine::vm::vm;
use rquickjs::function::Func;
use rquickjs::{Ctx, Object, Result};

/// Maximum number of locale warnings per module. The limit is needed because locales may come from
/// client input.
const MAX_WARNINGS: usize = 8;

pub(super) const MODULES: &[Builtin] = &[
    part!("intl/currencies"),
    part!("intl/dates"),
    part!("intl/decimal"),
    part!("intl/intl").globals(&["Intl"]).hints(&[
        "toLocaleString",
        "toLocaleDateString",
        "toLocaleTimeString",
    ]),
    part!("intl/lists"),
    part!("intl/locale").natives(&[install]),
    part!("intl/numbers"),
    part!("intl/patterns"),
    part!("intl/relative"),
    part!("intl/units"),
    part!("intl/zone_names"),
    part!("intl/zones").natives(&[zones::install]),
];

fn install<'js>(_: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("maxWarnings", MAX_WARNINGS)?;
    native.set("isFirstWarning", Func::from(is_first_warning))
}

/// Returns whether to warn about this locale, deduplicating across all of the module's engines.
/// Each engine calls this at most once per locale.
fn is_first_warning(ctx: Ctx<'_>, Text(locale): Text) -> Result<bool> {
    let vm = vm(&ctx)?;
    // A test has only one engine.
    let Some(module) = vm.top_level.first() else {
        return Ok(true);
    };
    let mut warned = module.missing_locales.lock();
    if warned.len() >= MAX_WARNINGS || warned.contains(&locale) {
        return Ok(false);
    }
    warned.push(locale);
    Ok(true)
}
