//! Keeps a long chain of layers or request handlers from overflowing the thread's stack.
//!
//! Calling, polling and dropping a chain recurse through all of its entries, and so do the bodies
//! that the entries wrap. Larger threads would not suffice, because a gateway can run on an
//! application's runtime. A *guard* therefore follows every few entries, and moves the rest of the
//! recursion to a large separate stack, or to another one when that stack runs low. A short chain
//! has no guard.

use super::{Answer, Pipeline};
use crate::body::{Body, BoxError, BoxFuture, Request, Response};
use crate::exchange::Exchange;
use bytes::Bytes;
use corosensei::stack::{DefaultStack, Stack};
use http_body::{Frame, SizeHint};
use std::cell::{Cell, RefCell};
use std::pin::Pin;
use std::task::{Context, Poll};

/// The number of entries between two guards.
pub(super) const GUARD_INTERVAL: usize = 8;

/// The size of a separate stack. Only the pages that are touched use memory.
const STACK_BYTES: usize = 64 << 20;

/// The space that a guard provides. It equals the stack of a JavaScript engine, because a module
/// that reads a body can enter another engine without switching stacks.
const RESERVE_BYTES: usize = 16 << 20;

/// The number of unused stacks that a thread keeps. A module runs on a stack of its own, so a body
/// that it reads needs a second one here.
const MAX_SPARE_STACKS: usize = 4;

thread_local! {
    static SPARE_STACKS: RefCell<Vec<DefaultStack>> = const { RefCell::new(Vec::new()) };
    /// The separate stack that this thread has entered last.
    static CURRENT_STACK: Cell<Bounds> = const { Cell::new(Bounds { low: 0, high: 0 }) };
}

/// The addresses of a stack, which grows downwards.
#[derive(Clone, Copy)]
struct Bounds {
    low: usize,
    high: usize,
}

type PendingResponse = BoxFuture<Result<Response, BoxError>>;

/// Puts `layers`, which are listed outermost first, around `inner`, with guards between them.
pub fn nest_layers<L>(
    layers: impl DoubleEndedIterator<Item = L>,
    inner: Pipeline,
    apply: impl Fn(L, Pipeline) -> Pipeline,
) -> Pipeline {
    let mut stack = inner;
    for (index, layer) in layers.rev().enumerate() {
        if index > 0 && index.is_multiple_of(GUARD_INTERVAL) {
            stack = with_stack_guard(stack);
        }
        stack = apply(layer, stack);
    }
    stack
}

/// Puts a guard in front of a pipeline.
pub fn with_stack_guard(inner: Pipeline) -> Pipeline {
    Pipeline::from_parts(inner.outline(), Guarded(Some(inner)))
}

/// Makes one call behind a guard.
pub(super) fn call_guarded(
    req: Request,
    call: impl FnOnce(Request) -> PendingResponse,
) -> PendingResponse {
    let response = with_reserve(|| call(req.map(guard_body)));
    Box::pin(Guarded(Some(response)))
}

fn guard_body(body: Body) -> Body {
    Body::new(Guarded(Some(body)))
}

/// Calls `work` with at least [`RESERVE_BYTES`] of stack, unless the process is out of memory.
fn with_reserve<T>(work: impl FnOnce() -> T) -> T {
    let marker = 0_u8;
    let position = (&raw const marker).addr();
    let Bounds { low, high } = CURRENT_STACK.get();
    if (low + RESERVE_BYTES..high).contains(&position) {
        return work();
    }
    let spare = SPARE_STACKS.try_with(|stacks| stacks.borrow_mut().pop());
    let spare = spare.ok().flatten();
    let Some(mut stack) = spare.or_else(|| DefaultStack::new(STACK_BYTES).ok()) else {
        return work();
    };
    let bounds = Bounds {
        low: stack.limit().get(),
        high: stack.base().get(),
    };
    let _restore = RestoreBounds(CURRENT_STACK.replace(bounds));
    let result = corosensei::on_stack(&mut stack, work);
    // The variable is unavailable during thread shutdown, so the stack is freed instead.
    let _ = SPARE_STACKS.try_with(|stacks| {
        let mut stacks = stacks.borrow_mut();
        if stacks.len() < MAX_SPARE_STACKS {
            stacks.push(stack);
        }
    });
    result
}

/// Restores [`CURRENT_STACK`], even during a panic.
struct RestoreBounds(Bounds);

impl Drop for RestoreBounds {
    fn drop(&mut self) {
        CURRENT_STACK.set(self.0);
    }
}

/// A pipeline, future or body behind a guard.
struct Guarded<T>(Option<T>);

impl<T> Guarded<T> {
    fn get(&self) -> &T {
        self.0.as_ref().expect("only `drop` takes the value")
    }

    fn get_mut(&mut self) -> &mut T {
        self.0.as_mut().expect("only `drop` takes the value")
    }
}

impl<T> Drop for Guarded<T> {
    fn drop(&mut self) {
        with_reserve(|| self.0 = None);
    }
}

impl Answer for Guarded<Pipeline> {
    fn answer(&self, req: Request) -> PendingResponse {
        call_guarded(req, |req| self.get().answer(req))
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> PendingResponse {
        call_guarded(req, |req| self.get().answer_in(ctx, req))
    }
}

impl Future for Guarded<PendingResponse> {
    type Output = Result<Response, BoxError>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let response = Pin::into_inner(self).get_mut();
        with_reserve(|| response.as_mut().poll(cx)).map_ok(|response| response.map(guard_body))
    }
}

impl http_body::Body for Guarded<Body> {
    type Data = Bytes;
    type Error = axum_core::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let body = Pin::into_inner(self).get_mut();
        with_reserve(|| Pin::new(body).poll_frame(cx))
    }

    fn is_end_stream(&self) -> bool {
        with_reserve(|| self.get().is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        with_reserve(|| self.get().size_hint())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::body::observe;
    use http_body_util::BodyExt;
    use std::hint::black_box;

    /// A layer with a large stack frame, which wraps the future and the response body.
    struct LargeFrame(Pipeline);

    impl Answer for LargeFrame {
        fn answer(&self, req: Request) -> PendingResponse {
            let frame = black_box([0_u8; 16_384]);
            let response = self.0.answer(req);
            black_box(&frame);
            Box::pin(async move {
                let mut response = response.await?;
                observe(response.body_mut(), |_, _| {});
                Ok(response)
            })
        }
    }

    #[test]
    fn nested_guards_share_a_stack() {
        let outer_and_inner = || {
            (
                CURRENT_STACK.get().low,
                with_reserve(|| CURRENT_STACK.get().low),
            )
        };
        let (outer, inner) = with_reserve(outer_and_inner);
        assert_eq!(outer, inner);
    }

    #[tokio::test]
    async fn runs_and_drops_a_chain_that_needs_several_stacks() {
        let end = Pipeline::handler(|_: Exchange| async { "done" });
        let chain = nest_layers(0..5000, end, |_, inner| Pipeline::of(LargeFrame(inner)));
        drop(chain.answer(Request::default()));
        let response = chain.answer(Request::default()).await.unwrap();
        let body = response.into_body().collect().await.unwrap();
        assert_eq!(body.to_bytes(), "done");
    }
}
