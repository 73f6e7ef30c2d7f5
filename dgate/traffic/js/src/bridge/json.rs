//! Converts between JSON and JavaScript values with the native parser and writer, which also
//! replace the global `JSON.parse` and `JSON.stringify`.

use crate::engine::invoke::Invoke;
use crate::engine::json::{parse, parse_string};
use crate::engine::json_writer::to_json;
use crate::engine::raw;
use crate::engine::raw::light::OwnedJsValue;
use crate::engine::raw::native::{self, NativeCall, NativeReturn};
use crate::engine::vm::vm;
use rquickjs::{Ctx, Error, Object, Result, Value};

/// `JSON.parse(text)` for bytes.
pub(super) fn from_json<'js>(ctx: &Ctx<'js>, bytes: &[u8]) -> Result<Value<'js>> {
    parse(ctx, &vm(ctx)?.parser, bytes)
}

/// Replaces `JSON.parse` and `JSON.stringify`.
pub(super) fn install(ctx: &Ctx<'_>) -> Result<()> {
    let json: Object = ctx.globals().get("JSON")?;
    vm(ctx)?
        .quickjs_json_parse
        .replace(Some(json.get("parse")?));
    let parse = native::function(ctx, 2, global_parse)?;
    json.set("parse", parse.with_name("parse")?)?;
    let stringify = native::function(ctx, 3, global_stringify)?;
    json.set("stringify", stringify.with_name("stringify")?)
}

/// Implements `JSON.parse(text, reviver)`. Falls back to QuickJS for revivers, invalid JSON and
/// non-string arguments.
fn global_parse<'js>(call: &NativeCall<'_, 'js>) -> Result<NativeReturn<'js>> {
    let ctx = call.ctx();
    let vm = vm(ctx)?;
    let text = call.optional(0);
    let reviver = call.optional(1);
    if reviver.is_none()
        && let Some(text) = text.as_ref().and_then(Value::as_string)
        && let Some(value) = parse_string(ctx, &vm.parser, text)?
    {
        return Ok(NativeReturn::shared(&value));
    }
    let quickjs_json_parse = vm
        .quickjs_json_parse
        .borrow()
        .clone()
        .ok_or(Error::Unknown)?;
    let arguments = (text, reviver);
    NativeReturn::new(ctx, quickjs_json_parse.invoke::<Value>(arguments)?)
}

/// Implements `JSON.stringify(value, replacer, space)`. Falls back to QuickJS for a replacer or
/// indentation, and in top-level code, where the writer's size limit is low.
fn global_stringify<'js>(call: &NativeCall<'_, 'js>) -> Result<NativeReturn<'js>> {
    let ctx = call.ctx();
    let vm = vm(ctx)?;
    let Some(value) = call.optional(0) else {
        return Ok(NativeReturn::UNDEFINED);
    };
    if let Some(replacer) = call.optional(1) {
        let json = ctx.json_stringify_replacer_space(value, replacer, call.optional(2))?;
        return NativeReturn::new(ctx, json);
    }
    if vm.current.borrow().is_none() {
        return NativeReturn::new(ctx, ctx.json_stringify(value)?);
    }
    match to_json(ctx, &value) {
        Ok(Some(json)) => {
            let json = simdutf8::basic::from_utf8(&json).map_err(|_| Error::Unknown)?;
            let json = OwnedJsValue::string(ctx, json)?;
            Ok(NativeReturn::shared(&json.into_value()))
        }
        Ok(None) => Ok(NativeReturn::UNDEFINED),
        // A module that caught this error would treat a valid value as invalid.
        Err(Error::Exception) if vm.clock.has_interrupted() => Err(raw::make_uncatchable(ctx)),
        Err(error) => Err(error),
    }
}
