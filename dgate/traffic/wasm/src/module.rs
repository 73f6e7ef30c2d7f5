//! Compiles WebAssembly to native code, which all stores of the process can share.

use crate::Error;
use crate::engine::engine;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// `(module (func (export "f")))`
const SMALLEST_CODE: &[u8] =
    b"\0asm\x01\0\0\0\x01\x04\x01\x60\0\0\x03\x02\x01\0\x07\x05\x01\x01f\0\0\x0a\x04\x01\x02\0\x0b";

static COUNT: AtomicUsize = AtomicUsize::new(0);

/// Compiled WebAssembly.
pub struct Module(pub(crate) wasmtime::Module);

impl Module {
    fn new(module: wasmtime::Module) -> Self {
        COUNT.fetch_add(1, Relaxed);
        Self(module)
    }

    /// The number of modules in the process. Each takes a few mappings and a file descriptor.
    pub fn count() -> usize {
        COUNT.load(Relaxed)
    }

    /// Checks `bytes`, which is about a hundred times faster than compiling them.
    pub fn validate(bytes: &[u8]) -> Result<(), Error> {
        wasmtime::Module::validate(engine()?, bytes)
            .map_err(|error| Error::Compile(format!("invalid WebAssembly: {error:#}")))
    }

    /// Compiles `bytes`. This takes a few seconds per megabyte, and cannot be interrupted.
    pub fn compile(bytes: &[u8]) -> Result<Self, Error> {
        Self::validate(bytes)?;
        crate::complexity::check(bytes)?;
        let engine = engine()?;
        let compile = AssertUnwindSafe(|| wasmtime::Module::from_binary(engine, bytes));
        let cause = match catch_unwind(compile) {
            Ok(Ok(module)) => return Ok(Self::new(module)),
            Ok(Err(error)) => format!("{error:#}"),
            Err(_) => "the compiler has panicked".to_owned(),
        };
        let message = match wasmtime::Module::from_binary(engine, SMALLEST_CODE) {
            Ok(_) => format!("cannot compile the WebAssembly: {cause}"),
            Err(_) => format!(
                "this process may not run compiled WebAssembly ({cause}): under systemd, remove the line `MemoryDenyWriteExecute=true` from the unit, and restart it"
            ),
        };
        Err(Error::Compile(message))
    }

    /// The input for [`Self::from_native_code`].
    pub fn to_native_code(&self) -> Option<Vec<u8>> {
        self.0.serialize().ok()
    }

    /// Loads compiled code. Returns `None` if it is for another processor or other settings.
    ///
    /// # Safety
    /// `code` is the unchanged result of [`Self::to_native_code`].
    #[allow(unsafe_code)]
    pub unsafe fn from_native_code(code: &[u8]) -> Option<Self> {
        // SAFETY: see above.
        let module = unsafe { wasmtime::Module::deserialize(engine().ok()?, code) };
        module.ok().map(Self::new)
    }

    /// The size of the native code and its data, in bytes.
    pub fn size(&self) -> usize {
        let range = self.0.image_range();
        range.end.addr() - range.start.addr()
    }
}

impl Drop for Module {
    fn drop(&mut self) {
        COUNT.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_probe_for_executable_memory_compiles() {
        assert!(Module::compile(SMALLEST_CODE).unwrap().size() > 0);
    }

    #[test]
    fn the_error_names_an_unsupported_feature() {
        let cases: [(&[u8], &str); 4] = [
            (b"\0asm\x01\0\0\0\x05\x04\x01\x03\x01\x01", "threads"),
            (b"\0asm\x01\0\0\0\x05\x03\x01\x04\x01", "64-bit"),
            (
                b"\0asm\x01\0\0\0\x01\x04\x01\x60\0\0\x0d\x03\x01\0\0",
                "exceptions",
            ),
            (b"\0asm\x0d\0\x01\0", "component"),
        ];
        for (bytes, feature) in cases {
            let error = Module::validate(bytes).unwrap_err().to_string();
            assert!(error.contains(feature), "{error}");
        }
    }
}
