//! The process's wasmtime engine. It starts on first use, so a gateway without WebAssembly has none.

use crate::Error;
use rustix::process::{Resource, getrlimit};
use std::sync::OnceLock;
use wasmtime::{Config, Engine, WasmFeatures};

/// The stack that a store's calls may use, including the imports between them.
const STACK_BYTES: usize = 2 << 20;

/// Under `ulimit -v`, a memory can grow to the limit divided by this.
const ADDRESS_SPACE_SHARE: u64 = 16;

const PAGE_BYTES: u64 = 64 << 10;

static ENGINE: OnceLock<Result<Engine, String>> = OnceLock::new();

pub(crate) fn engine() -> Result<&'static Engine, Error> {
    let engine = ENGINE.get_or_init(|| Engine::new(&config()).map_err(|e| format!("{e:#}")));
    let unavailable = |cause| Error::Compile(format!("WebAssembly cannot run here: {cause}"));
    engine.as_ref().map_err(unavailable)
}

/// Makes all running WebAssembly call [`Host::may_continue`](crate::Host::may_continue) soon.
pub fn request_interrupt() {
    if let Some(Ok(engine)) = ENGINE.get() {
        engine.increment_epoch();
    }
}

fn config() -> Config {
    let mut config = Config::new();
    config
        .wasm_features(WasmFeatures::all(), false)
        .wasm_features(WasmFeatures::WASM2 | WasmFeatures::TAIL_CALL, true)
        .epoch_interruption(true)
        .max_wasm_stack(STACK_BYTES)
        // A `MemoryView` stays valid when its memory grows.
        .memory_may_move(false)
        // The collector's heap has only `externref` values, which compiled code never reads.
        .gc_heap_may_move(true)
        .gc_heap_reservation(0)
        .gc_heap_reservation_for_growth(0)
        .gc_heap_guard_size(0)
        // Errors show the JavaScript stack, so these would only cost time.
        .wasm_backtrace_max_frames(None)
        .generate_address_map(false)
        .native_unwind_info(false);
    // By default each memory reserves 4 GiB of addresses, which saves the bounds checks.
    if let Some(limit) = getrlimit(Resource::As).current {
        let reservation = (limit / ADDRESS_SPACE_SHARE).next_multiple_of(PAGE_BYTES);
        config
            .memory_reservation(reservation.min(4 << 30))
            .memory_guard_size(PAGE_BYTES);
    }
    config
}
