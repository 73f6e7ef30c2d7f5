//! Derives the time and memory limits for compiling and loading a module from its `limits` setting.

use super::transpile::language;
use dgate_model::resource::Module;
use std::time::Duration;

/// Loading may take this many times the `cpu` limit, within [`MIN_LOAD_TIME`] and
/// [`MAX_LOAD_TIME`].
const LOAD_TIME_FACTOR: u32 = 10;
const MIN_LOAD_TIME: Duration = Duration::from_secs(1);
/// Loading blocks startup and each new engine, so it may take longer only if the `cpu` limit itself
/// is higher.
const MAX_LOAD_TIME: Duration = Duration::from_secs(15);

/// Compiling may take this many times the `memory` limit, and at least [`MIN_COMPILE_BYTES`].
const COMPILE_MEMORY_FACTOR: usize = 4;
const MIN_COMPILE_BYTES: usize = 512 * 1024 * 1024;

/// Returns the CPU time limit for a module's top-level code.
pub(super) fn load_time(cpu: Duration) -> Duration {
    let scaled = cpu.saturating_mul(LOAD_TIME_FACTOR);
    scaled.clamp(MIN_LOAD_TIME, MAX_LOAD_TIME).max(cpu)
}

/// Returns an error message if compiling a module would exceed its memory allowance. Only new
/// writes are rejected. For compatibility with earlier releases, modules from files or storage
/// still compile.
pub fn size_problem(module: &Module) -> Option<String> {
    let scaled = module.limits.memory().saturating_mul(COMPILE_MEMORY_FACTOR);
    let allowed = scaled.max(MIN_COMPILE_BYTES);
    if !dgate_typescript::needs_more_memory(&module.source, language(module), allowed) {
        return None;
    }
    Some(format!(
        "the module is too large to compile: the compiler may use {} MiB, and needs more; make the module smaller, or raise `limits.memory`",
        allowed >> 20
    ))
}
