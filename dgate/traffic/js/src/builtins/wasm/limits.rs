//! Applies an engine's limits to its WebAssembly, and turns failures into exceptions.

use crate::builtins::load;
use crate::engine::clock::Clock;
use crate::engine::code::Code;
use crate::engine::invoke::Invoke;
use crate::engine::json::time_limit_error;
use crate::engine::raw::data::{self, DataRef};
use crate::engine::raw::{self, Memory, MemoryCharge, fiber};
use crate::engine::vm::vm;
use dgate_wasm::Error;
use rquickjs::{Ctx, Exception, Function, JsLifetime, Result};
use std::sync::Arc;

/// The stack usage up to which WebAssembly may be entered. It then takes at most 2 MiB more.
const MAX_STACK_USED: usize = 2 * fiber::JAVASCRIPT_BYTES;

/// What WebAssembly needs of its engine.
#[derive(JsLifetime)]
pub(super) struct WasmEngine {
    pub(super) code: Arc<Code>,
    pub(super) clock: Arc<Clock>,
    pub(super) memory: Arc<Memory>,
}

/// Prepares a new engine for WebAssembly.
pub(crate) fn attach(
    ctx: &Ctx<'_>,
    code: &Arc<Code>,
    clock: &Arc<Clock>,
    memory: &Arc<Memory>,
) -> Result<()> {
    let engine = WasmEngine {
        code: code.clone(),
        clock: clock.clone(),
        memory: memory.clone(),
    };
    data::set(ctx, engine)
}

pub(super) fn engine<'a>(ctx: &'a Ctx<'_>) -> Result<DataRef<'a, WasmEngine>> {
    data::get(ctx).ok_or(rquickjs::Error::Unknown)
}

/// Charges memory that QuickJS does not see. Unused instances are cycles, so only a collection frees
/// their memory.
pub(super) fn charge(ctx: &Ctx<'_>, bytes: usize) -> Option<MemoryCharge> {
    let memory = &engine(ctx).ok()?.memory;
    if bytes > memory.room() || memory.needs_collection_for(bytes) {
        ctx.run_gc();
    }
    MemoryCharge::new(memory, bytes)
}

/// Runs WebAssembly code.
#[inline]
pub(super) fn run<R>(
    ctx: &Ctx<'_>,
    work: impl FnOnce() -> std::result::Result<R, Error>,
) -> std::result::Result<R, Error> {
    // Instances can call each other without a JavaScript frame, in which QuickJS would check this.
    if vm(ctx).is_ok_and(|vm| vm.stack_used() > MAX_STACK_USED) {
        return Err(Error::stack_overflow());
    }
    fiber::in_order(work)
}

/// Throws the exception for an error.
#[cold]
pub(super) fn throw(ctx: &Ctx<'_>, error: Error) -> rquickjs::Error {
    let class = match &error {
        Error::Compile(_) => "CompileError",
        Error::Link(_) => "LinkError",
        Error::Trap(_) => "RuntimeError",
        Error::Range(message) => return Exception::throw_range(ctx, message),
        Error::Vector => return Exception::throw_type(ctx, &error.to_string()),
        // The import's exception is still pending.
        Error::Import => return rquickjs::Error::Exception,
        Error::Interrupted => return interrupt(ctx),
    };
    let create = || {
        let class: Function = load(ctx, "dgate:wasm/errors")?.get(class)?;
        class.instantiate((error.to_string(),))
    };
    create().map_or_else(|error| error, |exception| ctx.throw(exception))
}

fn interrupt(ctx: &Ctx<'_>) -> rquickjs::Error {
    if let Ok(engine) = engine(ctx) {
        engine.memory.reserve_for_interrupt();
        engine.memory.request_interrupt();
    }
    time_limit_error(ctx);
    raw::make_uncatchable(ctx)
}
