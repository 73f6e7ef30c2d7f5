//! Identifies a call without keeping it alive, for state that the client request stores about it.

use super::{Exchange, Inner};
use smallvec::SmallVec;
use std::sync::{Arc, Weak};

/// A call, followed by its ancestors. The weak references keep their addresses from being reused.
#[derive(Clone)]
pub(crate) struct CallPath(SmallVec<Weak<Inner>, 2>);

impl CallPath {
    pub(crate) fn of(ctx: &Exchange) -> Self {
        let calls = std::iter::once(ctx).chain(ctx.ancestors());
        Self(calls.map(|call| Arc::downgrade(&call.0)).collect())
    }

    /// Whether this call is `ctx` or one of its ancestors.
    pub(crate) fn encloses(&self, ctx: &Exchange) -> bool {
        let mut calls = std::iter::once(ctx).chain(ctx.ancestors());
        self.0
            .first()
            .is_some_and(|own| calls.any(|call| is_same(own, call)))
    }

    /// Whether this call is `ctx` or one of its descendants.
    pub(crate) fn is_within(&self, ctx: &Exchange) -> bool {
        self.0.iter().any(|call| is_same(call, ctx))
    }
}

fn is_same(call: &Weak<Inner>, ctx: &Exchange) -> bool {
    std::ptr::eq(call.as_ptr(), Arc::as_ptr(&ctx.0))
}
