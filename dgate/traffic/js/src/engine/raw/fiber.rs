//! Runs JavaScript on separate stacks, which allow deep recursion on any thread and let synchronous
//! code be suspended.
//!
//! [`run`] starts a *fiber* (a stackful coroutine). When the fiber calls [`pause`], `run` returns,
//! and a spawned task resumes the fiber in between the worker's other tasks. A fiber never migrates
//! to another thread, because its frames hold locks and pointers to thread-locals.
//!
//! wasmtime keeps a thread's calls in a list, and aborts the process unless they end in reverse
//! order. Of the fibers that pause with such calls on their stack, only the newest may continue.

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};
use futures_util::future::BoxFuture;
use std::cell::{Cell, RefCell};
use std::mem::ManuallyDrop;
use std::pin::Pin;
use std::ptr::NonNull;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::thread::ThreadId;
use tokio::sync::{Notify, oneshot};

/// The JavaScript stack limit, which allows about 10,000 nested calls, as in V8.
pub(crate) const JAVASCRIPT_BYTES: usize = 6 * 1024 * 1024;

/// The total stack size. Loading an optional module resets the JavaScript stack limit, and native
/// code needs space too. Only touched pages use memory.
const STACK_BYTES: usize = 2 * JAVASCRIPT_BYTES + 4 * 1024 * 1024;

/// Maximum number of unused stacks that a thread keeps.
const MAX_SPARE_STACKS: usize = 8;

/// The event that resumes a paused fiber.
pub(crate) type ResumeEvent = BoxFuture<'static, ()>;

type Running = Option<NonNull<Yielder<(), ResumeEvent>>>;

thread_local! {
    static SPARE_STACKS: RefCell<Vec<DefaultStack>> = const { RefCell::new(Vec::new()) };
    /// The fiber that this thread is currently running.
    static RUNNING: Cell<Running> = const { Cell::new(None) };
    /// Whether the running code has WebAssembly calls on its stack.
    static IS_ORDERED: Cell<bool> = const { Cell::new(false) };
    /// The number of paused fibers that have such calls.
    static PAUSED_IN_ORDER: Cell<usize> = const { Cell::new(0) };
    /// Wakes those fibers when the newest has continued.
    static NEWEST_RESUMED: Arc<Notify> = Arc::default();
}

/// Runs a call that must end before the thread's earlier ones continue.
#[cfg(feature = "wasm")]
#[inline]
pub(crate) fn in_order<T>(call: impl FnOnce() -> T) -> T {
    struct Restore(bool);
    impl Drop for Restore {
        fn drop(&mut self) {
            IS_ORDERED.set(self.0);
        }
    }
    let _restore = Restore(IS_ORDERED.replace(true));
    call()
}

/// Whether a fiber of this thread is paused inside WebAssembly.
pub(crate) fn has_paused_wasm() -> bool {
    PAUSED_IN_ORDER.get() > 0
}

/// Restores [`RUNNING`] after a stack switch, even during a panic.
struct RestoreRunning(Running);

impl Drop for RestoreRunning {
    fn drop(&mut self) {
        RUNNING.set(self.0);
    }
}

/// Reuses or allocates a stack. Returns `None` if the process is out of memory.
fn take_stack() -> Option<DefaultStack> {
    let spare = SPARE_STACKS.try_with(|stacks| stacks.borrow_mut().pop());
    spare
        .ok()
        .flatten()
        .or_else(|| DefaultStack::new(STACK_BYTES).ok())
}

fn return_stack(stack: DefaultStack) {
    // The pool is unavailable during thread shutdown, so the stack is freed instead.
    let _ = SPARE_STACKS.try_with(|stacks| {
        let mut stacks = stacks.borrow_mut();
        if stacks.len() < MAX_SPARE_STACKS {
            stacks.push(stack);
        }
    });
}

/// Whether this code runs in a fiber.
pub(crate) fn can_pause() -> bool {
    RUNNING.get().is_some()
}

/// Runs `work` on a stack large enough for JavaScript, using the current fiber's stack if possible.
/// Returns `None` if allocation fails.
pub(crate) fn on_large_stack<T>(work: impl FnOnce() -> T) -> Option<T> {
    if can_pause() {
        return Some(work());
    }
    let mut stack = take_stack()?;
    let result = corosensei::on_stack(&mut stack, work);
    return_stack(stack);
    Some(result)
}

/// Suspends the current fiber so that other tasks can run. Does nothing outside a fiber.
pub(crate) fn pause(until: ResumeEvent) {
    if !IS_ORDERED.get() || !can_pause() {
        return suspend(until);
    }
    let position = PAUSED_IN_ORDER.get() + 1;
    PAUSED_IN_ORDER.set(position);
    IS_ORDERED.set(false);
    let newest_resumed = NEWEST_RESUMED.with(Arc::clone);
    // The fiber continues in the same poll in which this ends, so it is still the newest then.
    suspend(Box::pin(async move {
        until.await;
        while PAUSED_IN_ORDER.get() != position {
            newest_resumed.notified().await;
        }
    }));
    IS_ORDERED.set(true);
    PAUSED_IN_ORDER.set(position - 1);
    NEWEST_RESUMED.with(|notify| notify.notify_waiters());
}

fn suspend(until: ResumeEvent) {
    let Some(yielder) = RUNNING.get() else { return };
    let _restore = RestoreRunning(Some(yielder));
    // SAFETY: `RUNNING` points to a yielder only while the thread is on the fiber stack that holds
    // it.
    unsafe { yielder.as_ref() }.suspend(until);
}

/// The state of a fiber when [`run`] returns.
pub(crate) enum Progress<R> {
    Done(R),
    Paused(Paused<R>),
}

/// Runs `work` as a fiber. Requires a current-thread Tokio runtime.
pub(crate) fn run<R: Send + 'static>(work: impl FnOnce() -> R + 'static) -> Progress<R> {
    // A new fiber could pause, and outlast the WebAssembly call that has started it.
    if IS_ORDERED.get() {
        return Progress::Done(work());
    }
    let Some(stack) = take_stack() else {
        return Progress::Done(work());
    };
    // Pass `work` by pointer, because `corosensei` limits the size of a coroutine's closure.
    let mut work = Some(work);
    let work_ptr = &raw mut work;
    let mut coroutine =
        Coroutine::with_stack(stack, move |yielder: &Yielder<(), ResumeEvent>, ()| {
            RUNNING.set(Some(NonNull::from(yielder)));
            // SAFETY: this line runs in the first `resume` below, while the variable exists and
            // nothing else uses it.
            let work = unsafe { (*work_ptr).take() };
            work.expect("a coroutine starts once")()
        });
    match resume(&mut coroutine) {
        CoroutineResult::Return(result) => {
            return_stack(coroutine.into_stack());
            Progress::Done(result)
        }
        CoroutineResult::Yield(until) => Progress::Paused(continue_in_task(coroutine, until)),
    }
}

/// Runs a fiber until it pauses or returns.
fn resume<R: 'static>(
    coroutine: &mut Coroutine<(), ResumeEvent, R>,
) -> CoroutineResult<ResumeEvent, R> {
    let _restore = RestoreRunning(RUNNING.get());
    coroutine.resume(())
}

/// A suspended fiber. It is leaked if the Tokio runtime shuts down first, because QuickJS frames
/// cannot unwind.
struct PausedFiber<R: 'static> {
    coroutine: ManuallyDrop<Coroutine<(), ResumeEvent, R>>,
    thread: ThreadId,
}

// SAFETY: only `finish` accesses the coroutine, and only on the original thread. Dropping this
// value does not drop the coroutine.
unsafe impl<R: Send + 'static> Send for PausedFiber<R> {}

impl<R: Send + 'static> PausedFiber<R> {
    async fn finish(mut self, mut until: ResumeEvent) -> Option<R> {
        loop {
            until.await;
            if std::thread::current().id() != self.thread {
                return None;
            }
            match resume(&mut self.coroutine) {
                CoroutineResult::Return(result) => {
                    return_stack(ManuallyDrop::into_inner(self.coroutine).into_stack());
                    return Some(result);
                }
                CoroutineResult::Yield(next) => until = next,
            }
        }
    }
}

/// Spawns a task that runs the fiber to completion, even if the result is no longer needed. The
/// `cpu` limit bounds its run time.
#[cold]
fn continue_in_task<R: Send + 'static>(
    coroutine: Coroutine<(), ResumeEvent, R>,
    until: ResumeEvent,
) -> Paused<R> {
    let (sender, receiver) = oneshot::channel();
    let fiber = PausedFiber {
        coroutine: ManuallyDrop::new(coroutine),
        thread: std::thread::current().id(),
    };
    // Boxed, so that tokio compiles its task machinery once.
    let task: Pin<Box<dyn Future<Output = ()> + Send>> = Box::pin(async move {
        if let Some(result) = fiber.finish(until).await {
            let _ = sender.send(result);
        }
    });
    tokio::spawn(task);
    Paused(receiver)
}

/// A future that resolves to a paused fiber's result.
pub(crate) struct Paused<R>(oneshot::Receiver<R>);

impl<R> Future for Paused<R> {
    type Output = R;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<R> {
        match ready!(Pin::new(&mut self.0).poll(cx)) {
            Ok(result) => Poll::Ready(result),
            // Propagate the panic, as would have happened if the fiber had not paused.
            Err(_) => std::panic::resume_unwind(Box::new("a paused module has panicked")),
        }
    }
}
