//! Makes QuickJS call its interrupt handler often enough to enforce the CPU limit.
//!
//! QuickJS counts calls and jumps (*steps*) down from 10,000 and calls the handler at 0. A native
//! call is one step however long it takes, so a loop over `Array.prototype.join` could overrun its
//! limit by minutes. There is no API for changing the counter, so this module locates it in the
//! context's memory and writes to it directly. This is required for correctness and is not an
//! optimization.
//!
//! Only the thread running the engine writes to the counter. Other threads set an
//! [`InterruptFlag`], which takes effect at the step after the next allocation, or after at most
//! [`MAX_STEPS`]. The same flag makes the engine serve its [`Sampler`], so that an engine that is
//! not being profiled reads nothing else.

use super::frames::FrameLayout;
use super::sampler::Sampler;
use rquickjs::{Context, Ctx, Function, qjs};
use std::ptr::NonNull;
use std::sync::atomic::{AtomicPtr, AtomicU8, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

/// Maximum number of steps between checks of the interrupt flag.
const MAX_STEPS: i32 = 16;

/// Number of steps after which `must_stop` is called even if no interrupt was requested. Code that
/// mostly calls native functions needs about a time slice for them.
const MAX_STEPS_BETWEEN_CHECKS: i32 = 2_500;

/// The bit in [`InterruptFlag::state`] that requests one interrupt check.
const REQUESTED: u8 = 1;

/// The bit in [`InterruptFlag::state`] that is set while the engine is being profiled.
const SAMPLING: u8 = 2;

/// A flag that makes an engine call its interrupt handler soon.
#[derive(Debug, Default)]
pub(crate) struct InterruptFlag {
    state: AtomicU8,
    /// The step counter, while an [`InterruptHandler`] keeps its context alive. Otherwise it is
    /// null.
    counter: AtomicPtr<i32>,
    sampler: Sampler,
}

impl InterruptFlag {
    /// Requests an interrupt check. Safe to call from any thread.
    pub(crate) fn request(&self) {
        self.state.fetch_or(REQUESTED, Relaxed);
    }

    pub(crate) fn sampler(&self) -> &Sampler {
        &self.sampler
    }

    /// Makes the engine answer the ticks of its sampler, until [`Sampler::stop`].
    pub(crate) fn start_sampling(&self, layout: FrameLayout) {
        self.sampler.start(layout);
        self.state.fetch_or(SAMPLING, Relaxed);
    }

    #[inline]
    pub(crate) fn is_sampling(&self) -> bool {
        self.state.load(Relaxed) & SAMPLING != 0
    }

    /// Answers the sampler's ticks now. `ctx` must belong to this flag's engine.
    #[cold]
    pub(crate) fn sample(&self, ctx: &Ctx<'_>) {
        let counter = self.counter.load(Relaxed);
        if counter.is_null() {
            return;
        }
        let end = || {
            self.state.fetch_and(!SAMPLING, Relaxed);
        };
        // SAFETY: a `Ctx` proves that this thread holds the lock. The counter cannot run out while
        // the sampler calls getters, and the allocator does nothing while the pointer is null.
        unsafe {
            self.set_counter(i32::MAX);
            self.counter.store(std::ptr::null_mut(), Relaxed);
            self.sampler.sample(ctx, end);
            self.counter.store(counter, Relaxed);
            self.set_counter(1);
        }
    }

    /// Schedules the interrupt handler for the next step if an interrupt or a sample was requested.
    ///
    /// # Safety
    /// Only the engine's allocator may call this. `runtime` must point to its runtime, once that
    /// exists.
    #[inline]
    pub(super) unsafe fn apply_request(&self, runtime: &AtomicPtr<qjs::JSRuntime>) {
        if self.state.load(Relaxed) == 0 || self.counter.load(Relaxed).is_null() {
            return;
        }
        // SAFETY: the allocator runs with the engine's lock. The runtime exists, because there is
        // a counter.
        unsafe {
            self.set_counter(1);
            if self.sampler.is_due() && self.is_sampling() {
                self.sampler.hold_stack(runtime.load(Relaxed));
            }
        }
    }

    /// Returns the counter's previous value.
    ///
    /// # Safety
    /// The calling thread must hold the engine's lock, as it does in every callback from QuickJS.
    #[inline]
    unsafe fn set_counter(&self, steps: i32) -> i32 {
        let counter = self.counter.load(Relaxed);
        if counter.is_null() {
            return 0;
        }
        // SAFETY: the context is alive, and no other thread accesses it. Each value of the counter
        // is valid.
        unsafe { counter.replace(steps) }
    }
}

/// Connects an interrupt flag to its engine's step counter.
pub(crate) struct InterruptHandler {
    interrupt_flag: Arc<InterruptFlag>,
    context: Context,
}

impl InterruptHandler {
    /// Makes the engine call `must_stop` after each interrupt request, and every
    /// [`MAX_STEPS_BETWEEN_CHECKS`] steps. `memory` must belong to the same engine.
    pub(crate) fn install(
        context: &Context,
        memory: &super::Memory,
        mut must_stop: impl FnMut() -> bool + Send + 'static,
    ) -> Self {
        let handler = Self {
            interrupt_flag: memory.interrupt_flag.clone(),
            context: context.clone(),
        };
        let Some(index) = counter_index() else {
            let runtime = context.runtime();
            runtime.set_interrupt_handler(Some(Box::new(must_stop)));
            return handler;
        };
        let interrupt_flag = memory.interrupt_flag.clone();
        let words = context.as_raw().as_ptr().cast::<i32>();
        interrupt_flag
            .counter
            .store(words.wrapping_add(index), Relaxed);
        let raw_context = AtomicPtr::new(context.as_raw().as_ptr());
        let mut steps = MAX_STEPS;
        let mut steps_since_check = 0;
        let on_interrupt = move || {
            steps_since_check += steps;
            let state = interrupt_flag.state.load(Relaxed);
            if state & SAMPLING != 0
                && interrupt_flag.sampler.is_due()
                && let Some(context) = NonNull::new(raw_context.load(Relaxed))
            {
                // SAFETY: QuickJS calls this closure from that context, with its lock held.
                interrupt_flag.sample(&unsafe { Ctx::from_raw(context) });
            }
            let was_requested = state & REQUESTED != 0;
            let mut should_stop = false;
            if was_requested || steps_since_check >= MAX_STEPS_BETWEEN_CHECKS {
                steps_since_check = 0;
                interrupt_flag.state.fetch_and(!REQUESTED, Relaxed);
                should_stop = must_stop();
            }
            if should_stop {
                // `new Promise` turns the interruption into a rejection, so the next step must be
                // interrupted too.
                interrupt_flag.request();
            }
            // A request suggests that steps are slow, so the check interval restarts at one step.
            // A profile needs every step, or it charges small functions with their neighbours' time.
            steps = if state != 0 || should_stop {
                1
            } else {
                (steps * 2).min(MAX_STEPS)
            };
            // SAFETY: QuickJS calls this closure with the engine's lock held.
            let steps_left = unsafe { interrupt_flag.set_counter(steps) };
            // The interpreter resets the counter to 10,000 before it calls this closure. A lower
            // value means that the caller is the regular expression matcher, which runs thousands
            // of steps between calls. After a sample, the extra check is harmless.
            if steps_left <= MAX_STEPS {
                steps_since_check = MAX_STEPS_BETWEEN_CHECKS;
            }
            should_stop
        };
        let runtime = context.runtime();
        runtime.set_interrupt_handler(Some(Box::new(on_interrupt)));
        // SAFETY: `with` holds the engine's lock.
        context.with(|_| unsafe { handler.interrupt_flag.set_counter(MAX_STEPS) });
        handler
    }

    pub(crate) fn interrupt_flag(&self) -> &Arc<InterruptFlag> {
        &self.interrupt_flag
    }
}

impl Drop for InterruptHandler {
    fn drop(&mut self) {
        self.interrupt_flag
            .counter
            .store(std::ptr::null_mut(), Relaxed);
        let runtime = self.context.get_runtime_ptr();
        // SAFETY: the handler is dropped with its engine, which no thread can enter any more.
        unsafe { self.interrupt_flag.sampler.release(runtime) };
    }
}

/// Whether engines can be interrupted at the next step.
pub(crate) fn has_step_counter() -> bool {
    counter_index().is_some()
}

fn counter_index() -> Option<usize> {
    static COUNTER_INDEX: OnceLock<Option<usize>> = OnceLock::new();
    *COUNTER_INDEX.get_or_init(find_counter)
}

/// Locates the step counter, which is the only word in the context that every function call
/// decrements.
fn find_counter() -> Option<usize> {
    // Use the counting allocator, because it reports exact allocation sizes.
    let (context, _) = super::engine(usize::MAX).ok()?;
    context.with(|ctx| {
        let raw = ctx.as_raw().as_ptr();
        // SAFETY: the context is one zero-initialized allocation of the engine, which does not run
        // during the copy.
        let words = || unsafe {
            let size = qjs::js_malloc_usable_size(raw, raw.cast()) as usize;
            std::slice::from_raw_parts(raw.cast::<i32>(), size / size_of::<i32>()).to_vec()
        };
        let empty_function: Function = ctx.eval("() => {}").ok()?;
        let before = words();
        // An arbitrary count by which no other word is likely to change.
        let calls = 37;
        for _ in 0..calls {
            super::native::call(&empty_function, []).ok()?;
        }
        let after = words();
        let mut found =
            (0..before.len()).filter(|index| before[*index].wrapping_sub(after[*index]) == calls);
        let index = found.next()?;
        let is_unique = found.next().is_none();
        is_unique.then_some(index)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicBool, AtomicU32};

    /// Requests an interrupt in a loop's 1,000th iteration, and returns how many more iterations
    /// run.
    fn iterations_after_request(body: &str) -> i32 {
        let (context, memory) = crate::engine::raw::engine(usize::MAX).unwrap();
        let is_due = Arc::new(AtomicBool::new(false));
        let seen = is_due.clone();
        let handler = InterruptHandler::install(&context, &memory, move || seen.load(Relaxed));
        let interrupt_flag = handler.interrupt_flag().clone();
        let request = move || {
            is_due.store(true, Relaxed);
            interrupt_flag.request();
        };
        context.with(|ctx| {
            let request = Function::new(ctx.clone(), request).unwrap();
            ctx.globals().set("interrupt", request).unwrap();
            let source =
                format!("var n = -1000; for (;;) {{ if (++n === 0) interrupt(); {body} }}");
            assert!(ctx.eval::<(), _>(source).is_err());
            ctx.catch();
            ctx.globals().get("n").unwrap()
        })
    }

    /// Returns how often the engine checks its time limit while it runs `source`.
    fn count_checks(source: &str) -> u32 {
        let (context, memory) = crate::engine::raw::engine(usize::MAX).unwrap();
        let checks = Arc::new(AtomicU32::new(0));
        let counted = checks.clone();
        let _handler = InterruptHandler::install(&context, &memory, move || {
            counted.fetch_add(1, Relaxed);
            false
        });
        context.with(|ctx| ctx.eval::<(), _>(source).unwrap());
        checks.load(Relaxed)
    }

    #[test]
    fn a_loop_checks_its_time_limit_every_few_thousand_steps() {
        let checks = count_checks("for (let i = 0; i < 100_000; i++);");
        assert!((30..=100).contains(&checks), "{checks}");
    }

    #[test]
    fn a_backtracking_regular_expression_checks_its_time_limit_often() {
        // This tries more than 260,000 alternatives, and calls the handler after each 10,000.
        let checks = count_checks("/^(a+)+b/.test('a'.repeat(19));");
        assert!(checks >= 25, "{checks}");
    }

    #[test]
    fn an_interrupt_ends_a_loop_within_a_few_steps() {
        assert!(iterations_after_request("'text'.indexOf('x')") <= MAX_STEPS / 2);
    }

    #[test]
    fn an_interrupt_ends_a_loop_after_the_next_native_call_that_allocates() {
        assert_eq!(iterations_after_request("'x'.repeat(10_000)"), 0);
    }
}
