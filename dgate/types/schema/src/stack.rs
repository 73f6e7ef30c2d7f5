//! Runs recursive code on a separate stack of the current thread.
//!
//! Each thread keeps one stack for reuse, so the switch normally costs a few instructions. Only the
//! pages that the code touches use memory.

use corosensei::stack::DefaultStack;
use std::cell::Cell;
use std::iter::successors;

/// The size of the stack that each thread keeps.
pub(crate) const REUSED_STACK_BYTES: usize = 64 << 20;
/// A smaller stack would be no better than the thread's own stack.
const MIN_STACK_BYTES: usize = 2 << 20;

thread_local! {
    static REUSED_STACK: Cell<Option<DefaultStack>> = const { Cell::new(None) };
}

/// Calls `task` on a stack of at least `bytes`, if the operating system provides one.
pub(crate) fn with_stack<T>(bytes: usize, task: impl FnOnce() -> T) -> T {
    let is_reusable = bytes <= REUSED_STACK_BYTES;
    let stack = if is_reusable {
        take_reused_stack()
    } else {
        allocate(bytes)
    };
    // All nodes of a cluster must reach the same result, so the task runs even without a stack.
    let Some(mut stack) = stack else {
        return task();
    };
    let result = corosensei::on_stack(&mut stack, task);
    if is_reusable {
        // The variable is unavailable during thread shutdown, so the stack is freed instead.
        let _ = REUSED_STACK.try_with(|reused| reused.set(Some(stack)));
    }
    result
}

fn take_reused_stack() -> Option<DefaultStack> {
    let reused = REUSED_STACK.try_with(Cell::take).ok().flatten();
    reused.or_else(|| allocate(REUSED_STACK_BYTES))
}

/// Allocates the largest available stack of up to `bytes`. Callers request far more than optimized
/// code uses, so a machine with little memory can still run the task.
fn allocate(bytes: usize) -> Option<DefaultStack> {
    successors(Some(bytes), |bytes| Some(bytes / 2))
        .take_while(|bytes| *bytes >= MIN_STACK_BYTES)
        .find_map(|bytes| DefaultStack::new(bytes).ok())
}
