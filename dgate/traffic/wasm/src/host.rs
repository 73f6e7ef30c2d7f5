//! What running WebAssembly needs from the engine that has called it.

use crate::{Error, Reference, Signature, Values};

/// Memory that counts towards the host's limit until this is dropped.
pub type Charge = Box<dyn Send>;

/// The caller of a [`Store`](crate::Store). Only [`Self::call_import`] may use that store.
pub trait Host {
    /// Calls the function that [`Store::import`](crate::Store::import) was given. Returns values of
    /// the signature's result types.
    fn call_import(
        &self,
        function: &Reference,
        signature: &Signature,
        arguments: Values,
    ) -> Result<Values, Error>;

    /// Called after [`request_interrupt`](crate::request_interrupt). It may suspend the stack, but
    /// of a thread's suspended calls, **only the newest may continue**, or wasmtime aborts the process.
    fn may_continue(&self) -> bool;

    /// Returns `None` if the bytes exceed the memory limit.
    fn charge(&self, bytes: usize) -> Option<Charge>;

    /// Frees the stores that nothing uses any more.
    fn collect_garbage(&self);
}
