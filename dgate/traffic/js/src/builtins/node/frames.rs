//! Native functions that get and set the current async context frame, which holds the values of all
//! `AsyncLocalStorage` instances. The engine propagates the frame across promise callbacks,
//! together with the invocation that owns them.

use crate::engine::raw::native::{self, NativeCall, NativeReturn};
use crate::engine::vm::vm;
use rquickjs::{Ctx, Object, Result};

pub(super) fn install<'js>(ctx: &Ctx<'js>, natives: &Object<'js>) -> Result<()> {
    vm(ctx)?.label_all(ctx)?;
    natives.set("current", native::function(ctx, 0, current)?)?;
    natives.set("select", native::function(ctx, 1, select)?)
}

fn current<'js>(call: &NativeCall<'_, 'js>) -> Result<NativeReturn<'js>> {
    let frame = vm(call.ctx())?.frame();
    Ok(frame
        .as_ref()
        .map_or(NativeReturn::UNDEFINED, NativeReturn::shared))
}

fn select<'js>(call: &NativeCall<'_, 'js>) -> Result<NativeReturn<'js>> {
    let [frame] = call.arguments()?;
    vm(call.ctx())?.set_frame(frame.is_object().then_some(frame));
    Ok(NativeReturn::UNDEFINED)
}
