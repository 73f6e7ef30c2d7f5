//! Per-call state. A *call* is one pass of a request through a middleware stack.
//!
//! The client's request is the root call. A request handler that invokes `Next::run` twice, for
//! example, starts two child calls, so calls form a tree. State moves through the tree in two
//! directions, and never between siblings:
//!
//! - A new call **inherits** the state that its parent set, such as the route and the consumer.
//! - A call **reports** its results to its ancestors, so that outer hooks and the log can read
//!   them. It does so immediately, because the client may disconnect before the call returns.
//!   Reported values are not inherited.

use super::authentication::AuthenticationRecord;
use super::lazy_option::LazyOption;
use super::original_path::OriginalPath;
use super::record::RecordCell;
use super::route::Routing;
use super::{CallLog, ClientRequest, Exchange, Inner, Locals};
use crate::body::Request;
use crate::target::Target;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

/// A call's position in the tree.
#[expect(
    clippy::large_enum_variant,
    reason = "a request with one call needs only one allocation"
)]
pub(super) enum Scope {
    Root(ClientRequest),
    Child { parent: Exchange },
}

/// Releases the ancestors in a loop, because recursion could overflow the stack after a long chain
/// of handlers.
impl Drop for Scope {
    fn drop(&mut self) {
        let Self::Child { parent } = self else {
            return;
        };
        while Arc::strong_count(&parent.0) == 1 {
            let Some(grandparent) = parent.parent().cloned() else {
                return;
            };
            *parent = grandparent;
        }
    }
}

#[derive(Default)]
pub(super) struct CallState {
    pub(super) routing: Routing,
    pub(super) original_path: OnceLock<Arc<OriginalPath>>,
    /// See [`Exchange::set_path_checked`].
    pub(super) is_path_checked: AtomicBool,
    pub(super) authentication: AuthenticationRecord,
    pub(super) target: LazyOption<Target>,
    pub(super) locals: Mutex<Locals>,
    /// The attempt number that new calls start with.
    attempt: AtomicU32,
    /// The number of request handlers whose `Next` has led to this call.
    handler_depth: u16,
    /// See [`Exchange::detach_client`].
    pub(super) is_detached: AtomicBool,
    pub(super) results: Results,
    pub(super) record: RecordCell,
}

/// What a call and its descendants have done. A new call starts without results.
#[derive(Default)]
pub(super) struct Results {
    attempt: AtomicU32,
    /// See [`Exchange::is_admitted`].
    is_admitted: AtomicBool,
    has_reached_handler: AtomicBool,
    upstream_attempts: AtomicU32,
    /// Whether a hook has had the chance to select the upstream.
    pub(super) has_selector: AtomicBool,
    /// The discriminant of the cache result plus 1, or 0 without a result.
    pub(super) cache_result: AtomicU8,
    /// See [`Exchange::report_value`].
    pub(super) values: OnceLock<Box<Mutex<Locals>>>,
}

/// # Calls and attempts
impl Exchange {
    /// Starts another pass through a stack for the same client request, and returns its exchange.
    /// An exchange in the extensions of `req` is replaced with the new one.
    ///
    /// [`Next::run`](crate::Next::run) and the `Service` implementation of a
    /// [`Pipeline`](crate::Pipeline) do this themselves. Call it only if you pass several requests
    /// to [`Pipeline::answer`](crate::Pipeline::answer).
    ///
    /// | State | Scope |
    /// | --- | --- |
    /// | ID, client, start time, log fields, [`vars`](Self::vars), [`state`](Self::state) | shared by all calls |
    /// | route, parameters, consumer | inherited; the parent also sees what the call establishes, but its other calls do not |
    /// | selected upstream, [call variables](Self::set_call_var) | inherited; changes stay in the call |
    ///
    /// ```
    /// use dgate_core::{Exchange, Request};
    ///
    /// let ctx = Exchange::new(Default::default());
    /// ctx.new_call(&mut Request::default()).set_verified();
    /// assert!(ctx.is_verified());
    /// assert!(!ctx.new_call(&mut Request::default()).is_verified());
    /// ```
    pub fn new_call(&self, req: &mut Request) -> Self {
        self.child(self.handler_depth(), req)
    }

    /// Starts a call on behalf of a request handler.
    pub(crate) fn new_handler_call(&self, req: &mut Request) -> Self {
        self.child(self.handler_depth().saturating_add(1), req)
    }

    fn child(&self, handler_depth: u16, req: &mut Request) -> Self {
        if CallLog::has_details(self) {
            CallLog::update(self, |log| log.is_error_superseded = true);
        }
        let parent = &self.0.call;
        let attempt = parent.attempt.load(Relaxed);
        let child = Self(Arc::new(Inner {
            call: CallState {
                routing: Routing::default(),
                original_path: parent.original_path.clone(),
                is_path_checked: parent.is_path_checked.load(Relaxed).into(),
                authentication: parent.authentication.inherit(),
                target: parent.target.clone(),
                locals: Mutex::new(self.locals().clone()),
                attempt: attempt.into(),
                handler_depth,
                is_detached: AtomicBool::new(false),
                record: RecordCell::default(),
                results: Results {
                    attempt: attempt.into(),
                    ..Results::default()
                },
            },
            scope: Scope::Child {
                parent: self.clone(),
            },
        }));
        if let Some(attached) = req.extensions_mut().get_mut::<Self>() {
            attached.clone_from(&child);
        }
        child
    }

    #[inline]
    pub(super) fn request(&self) -> &ClientRequest {
        let mut call = self;
        loop {
            match &call.0.scope {
                Scope::Root(request) => return request,
                Scope::Child { parent } => call = parent,
            }
        }
    }

    /// The client request of a new exchange that has not been cloned yet.
    pub(super) fn request_mut(&mut self) -> Option<&mut ClientRequest> {
        match &mut Arc::get_mut(&mut self.0)?.scope {
            Scope::Root(request) => Some(request),
            Scope::Child { .. } => None,
        }
    }

    #[inline]
    pub(crate) fn parent(&self) -> Option<&Self> {
        match &self.0.scope {
            Scope::Root(_) => None,
            Scope::Child { parent } => Some(parent),
        }
    }

    /// The parent, its parent, and so on.
    #[inline]
    pub(super) fn ancestors(&self) -> impl Iterator<Item = &Self> {
        std::iter::successors(self.parent(), |call| call.parent())
    }

    /// Whether both calls belong to the same client request.
    pub(crate) fn is_same_request(&self, other: &Self) -> bool {
        std::ptr::eq(self.request(), other.request())
    }

    /// The outermost call, to which all others report.
    #[inline]
    pub(crate) fn root(&self) -> &Self {
        self.ancestors().last().unwrap_or(self)
    }

    /// The state of this call, followed by the state of its ancestors.
    #[inline]
    pub(super) fn lineage(&self) -> impl Iterator<Item = &CallState> {
        std::iter::successors(Some(self), |call| call.parent()).map(|call| &call.0.call)
    }

    /// Updates the results of this call and its ancestors.
    #[inline]
    pub(super) fn report(&self, update: impl Fn(&Results)) {
        for call in self.lineage() {
            update(&call.results);
        }
    }

    pub(crate) fn handler_depth(&self) -> u16 {
        self.0.call.handler_depth
    }

    /// Returns the number of the current upstream attempt, starting at 0.
    pub fn attempt(&self) -> u32 {
        self.0.call.results.attempt.load(Relaxed)
    }

    /// Sets the number of the current attempt.
    pub(crate) fn set_attempt(&self, attempt: u32) {
        self.0.call.attempt.store(attempt, Relaxed);
        self.report(|results| results.attempt.store(attempt, Relaxed));
    }

    /// Whether the request has reached a request handler or the service.
    pub fn has_reached_handler(&self) -> bool {
        self.0.call.results.has_reached_handler.load(Relaxed)
    }

    #[inline]
    pub(crate) fn set_reached_handler(&self) {
        self.report(|results| results.has_reached_handler.store(true, Relaxed));
    }

    /// Whether an attempt to send the request to an upstream has started.
    pub fn has_reached_upstream(&self) -> bool {
        self.upstream_attempts() > 0
    }

    /// The number of upstream attempts that this call and its descendants have started.
    #[inline]
    pub(crate) fn upstream_attempts(&self) -> u32 {
        self.0.call.results.upstream_attempts.load(Relaxed)
    }

    /// The zero-based number of the last attempt. It includes the attempts of all descendants,
    /// because a tower layer retries by starting a new call.
    #[inline]
    pub(crate) fn last_attempt_number(&self) -> u32 {
        self.attempt()
            .max(self.upstream_attempts().saturating_sub(1))
    }

    #[inline]
    pub(crate) fn count_upstream_attempt(&self) {
        self.report(|results| {
            results.upstream_attempts.fetch_add(1, Relaxed);
        });
    }

    /// Whether the moved request handlers of this call have admitted the request so far.
    pub(crate) fn is_admitted(&self) -> bool {
        self.0.call.results.is_admitted.load(Relaxed)
    }

    pub(crate) fn set_admitted(&self, is_admitted: bool) {
        self.report(|results| results.is_admitted.store(is_admitted, Relaxed));
    }
}
