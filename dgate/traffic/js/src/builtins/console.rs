//! Native support for `console`: redacts secret values from strings before they are formatted.

use crate::engine::text::text;
use crate::engine::vm::vm;
use rquickjs::function::Func;
use rquickjs::{Ctx, Object, Result, String as JsString};

pub(super) fn install<'js>(_: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("hide", Func::from(redact_secrets))
}

fn redact_secrets<'js>(ctx: Ctx<'js>, string: JsString<'js>) -> Result<JsString<'js>> {
    let vm = vm(&ctx)?;
    let original = text(&string)?;
    let redacted = vm.without_secrets(&original);
    if redacted == original {
        return Ok(string);
    }
    JsString::from_str(ctx.clone(), &redacted)
}
