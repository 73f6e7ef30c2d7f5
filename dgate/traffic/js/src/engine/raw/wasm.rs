//! The `unsafe` code between QuickJS and WebAssembly: shared memory, and cached native code.

use dgate_wasm::{MemoryView, Module};
use rquickjs::{ArrayBuffer, ArrayBufferSource, Ctx, Result};

struct LinearMemory(MemoryView);

// SAFETY: the view keeps its bytes at their address until it is dropped. WebAssembly and JavaScript
// take turns on one stack, and Rust holds no reference to the bytes while either runs.
unsafe impl ArrayBufferSource for LinearMemory {
    fn as_ptr(&self) -> *mut u8 {
        self.0.bytes().cast()
    }

    fn len(&self) -> usize {
        self.0.bytes().len()
    }
}

/// Creates the buffer of a linear memory. It keeps the memory alive, even after `transfer()`.
pub(crate) fn memory_buffer<'js>(ctx: &Ctx<'js>, view: MemoryView) -> Result<ArrayBuffer<'js>> {
    ArrayBuffer::from_source(ctx.clone(), LinearMemory(view))
}

/// Loads a compiled module. `bytes` must come from the node's `CodeStore`.
pub(crate) fn module_from_store(bytes: &[u8]) -> Option<Module> {
    // SAFETY: a `CodeStore` returns exactly what this build has stored.
    unsafe { Module::from_native_code(bytes) }
}
