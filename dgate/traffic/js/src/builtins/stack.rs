//! Native functions that improve JavaScript errors: they attach the caller's stack trace to
//! asynchronous failures, and add hints about unimplemented Node.js APIs.

use crate::engine::call_site::CallSite;
use crate::engine::text::Text;
use crate::engine::vm::vm;
use rquickjs::function::Func;
use rquickjs::{Ctx, Object, Result, Value};

pub(super) fn install<'js>(_: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("recordMissing", Func::from(record_missing))?;
    native.set("missingHint", Func::from(missing_hint))?;
    native.set("addCallSite", Func::from(add_call_site))
}

fn add_call_site<'js>(reason: Value<'js>, site: Object<'js>) {
    CallSite(site).add_to(&reason);
}

fn record_missing(ctx: Ctx<'_>, Text(member): Text) -> Result<()> {
    vm(&ctx)?.missing_members.record(member);
    Ok(())
}

fn missing_hint(ctx: Ctx<'_>, Text(message): Text) -> Result<String> {
    let vm = vm(&ctx)?;
    Ok(vm.missing_members.hint(&message, &vm.maps))
}
