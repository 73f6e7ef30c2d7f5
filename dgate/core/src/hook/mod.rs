//! Hooks, the gateway's extension points. JavaScript modules and native plugins both implement
//! [`Hooks`].
//!
//! Each entry of a chain wraps the entries after it, and runs its hooks in this order:
//!
//! ```text
//! client ──▶ request_modifier ───▶ request_handler ──▶ later entries ──▶ fetch_upstream ──▶ upstream
//!        ◀── response_modifier ◀── (responds, or passes the request on)  (for each attempt)
//!
//!   error_handler: instead of response_modifier when there is no response
//!   request_complete: after the response has ended, or the client has disconnected
//! ```

mod error_handler;
pub(crate) mod fetch_upstream;
mod from_fn;
mod hook_layer;
pub(crate) mod in_place;
pub(crate) mod module_layer;
pub(crate) mod moved_guard;
pub(crate) mod partial;
mod position;
mod request_complete;
mod request_complete_layer;
pub(crate) mod request_handler;
mod request_modifier;
mod response_modifier;
mod single;
mod timed;
mod whole_body;
pub(crate) mod whole_response;

pub use crate::exchange::features::completion::Completion;
pub use crate::pipeline::hook_service::HookService;
pub use error_handler::{ErrorHandler, ErrorHandlerLayer};
pub use fetch_upstream::{FetchUpstream, FetchUpstreamLayer};
pub use hook_layer::HookLayer;
pub(crate) use hook_layer::PluginParts;
pub(crate) use in_place::InPlaceModifiers;
pub use partial::is_repeated;
pub use position::Position;
pub use request_complete_layer::RequestCompleteLayer;
pub use request_handler::{Handlers, RequestHandler, RequestHandlerLayer};
pub use request_modifier::{RequestModifier, RequestModifierLayer};
pub use response_modifier::{ResponseModifier, ResponseModifierLayer};
pub use whole_body::require_whole_body;

use crate::body::{BoxError, Request, Response};
use crate::error::{Error, ErrorKind};
use crate::exchange::Exchange;
use crate::pipeline::Next;
use crate::reply::mark_plugin_reply;
use crate::target::Target;
use async_trait::async_trait;
use futures_util::future::BoxFuture;
use http::request::Parts;

/// The result of a hook: a value to continue with, or an [`Interrupt`].
pub type Flow<T> = Result<T, Interrupt>;

/// The ways in which a hook can stop processing a request.
#[derive(Debug)]
pub enum Interrupt {
    /// Responds immediately, skipping all inner layers. Outer response modifiers still run.
    Reply(Box<Response>),
    /// Fails the request. Error handlers run.
    Fail(BoxError),
}

impl Interrupt {
    /// Responds with anything that axum can turn into a response.
    ///
    /// ```
    /// use dgate_core::{Exchange, Flow, Interrupt, Request};
    /// use http::StatusCode;
    ///
    /// async fn require_tenant(_: Exchange, req: Request) -> Flow<Request> {
    ///     let tenant = req.headers().get("x-tenant");
    ///     tenant.ok_or(StatusCode::UNAUTHORIZED).map_err(Interrupt::reply)?;
    ///     Ok(req)
    /// }
    /// ```
    pub fn reply(response: impl axum_core::response::IntoResponse) -> Self {
        Self::Reply(Box::new(response.into_response()))
    }

    /// Converts an interrupt from the named `hook` into the request's result.
    fn into_result(self, hooks: &dyn Hooks, hook: &str) -> Result<Response, BoxError> {
        match self {
            Self::Reply(response) => Ok(mark_plugin_reply(*response, hooks.name())),
            Self::Fail(error) => Err(Error::module(error, hooks.name(), hook)
                .with_plugin(hooks.name())
                .into()),
        }
    }
}

// `Interrupt` must not implement `Error` itself, or this implementation would conflict with
// `From<T> for T`.
/// Converts anything that implements `Into<BoxError>`.
impl<E: IntoBoxError> From<E> for Interrupt {
    fn from(error: E) -> Self {
        Self::Fail(error.into())
    }
}

/// The same as `Into<BoxError>`, with a hint for `?` on a status code. That conversion cannot
/// exist, because it would conflict with the implementation above.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not an error",
    label = "`?` takes only errors: to respond with a status or a response, write `.map_err(Interrupt::reply)?`"
)]
trait IntoBoxError: Into<BoxError> {}

#[diagnostic::do_not_recommend]
impl<E: Into<BoxError>> IntoBoxError for E {}

/// The result of [`Hooks::guard`] when the request is not rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guard {
    /// The request passed the check and continues through the stack.
    Passed,
    /// The check needs asynchronous work, so the decision is left to `request_modifier`.
    Undecided,
}

/// A set of hooks.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct HookSet(u8);

impl HookSet {
    /// The empty set of hooks.
    pub const NONE: Self = Self(0);
    /// The `request_modifier` hook.
    pub const REQUEST_MODIFIER: Self = Self(1);
    /// The `fetch_upstream` hook.
    pub const FETCH_UPSTREAM: Self = Self(2);
    /// The `request_handler` hook.
    pub const REQUEST_HANDLER: Self = Self(4);
    /// The `response_modifier` hook.
    pub const RESPONSE_MODIFIER: Self = Self(8);
    /// The `error_handler` hook.
    pub const ERROR_HANDLER: Self = Self(16);
    /// The `guard` method, which is the synchronous part of `request_modifier`. [`Self::names`]
    /// lists it as `request_modifier`.
    pub const GUARD: Self = Self(32);
    /// The `request_complete` hook.
    pub const REQUEST_COMPLETE: Self = Self(64);

    const NAMES: [(Self, &'static str); 6] = [
        (Self::REQUEST_MODIFIER, "request_modifier"),
        (Self::FETCH_UPSTREAM, "fetch_upstream"),
        (Self::REQUEST_HANDLER, "request_handler"),
        (Self::RESPONSE_MODIFIER, "response_modifier"),
        (Self::ERROR_HANDLER, "error_handler"),
        (Self::REQUEST_COMPLETE, "request_complete"),
    ];

    /// The union of two sets.
    pub const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
    /// Whether this set contains all hooks of `other`.
    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }
    /// This set without the hooks of `other`.
    pub(crate) const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }
    /// Returns the names of the hooks in this set, in snake case.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        let listed_hooks = if self.contains(Self::GUARD) {
            self | Self::REQUEST_MODIFIER
        } else {
            self
        };
        Self::NAMES
            .into_iter()
            .filter(move |(set, _)| listed_hooks.contains(*set))
            .map(|(_, name)| name)
    }
}

impl std::ops::BitOr for HookSet {
    type Output = Self;
    fn bitor(self, other: Self) -> Self {
        self.union(other)
    }
}

impl std::fmt::Debug for HookSet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.names()).finish()
    }
}

/// The hooks as an object-safe trait. The gateway calls only the hooks in [`Hooks::points`]; the
/// defaults do nothing.
#[async_trait]
pub trait Hooks: Send + Sync + 'static {
    /// Returns the set of hooks that this type implements.
    fn points(&self) -> HookSet;

    /// Returns the name that identifies this plugin or module in errors and logs.
    fn name(&self) -> &str {
        std::any::type_name::<Self>()
    }

    /// Whether the hooks can access request extensions. If not, the exchange need not be attached
    /// to the request.
    // Used by `dgate-js` and `dgate-snapshot`.
    #[doc(hidden)]
    fn sees_extensions(&self) -> bool {
        true
    }

    /// Returns whether the request handler is known not to perform authentication, so that a cache
    /// can safely respond without calling it.
    fn never_authenticates(&self) -> bool {
        false
    }

    /// Returns where the request handler runs on a configured route.
    // Used by `dgate-js` and `dgate-snapshot`.
    #[doc(hidden)]
    fn handler_position(&self) -> Position {
        Position::Undeclared
    }

    /// Whether the request handler serves a module's static assets, and therefore runs last.
    // Used by `dgate-js` and `dgate-snapshot`.
    #[doc(hidden)]
    fn serves_assets(&self) -> bool {
        false
    }

    /// Returns the cheaper in-place versions of `request_modifier` and `response_modifier`, if
    /// available.
    // Used by `dgate-js`.
    #[doc(hidden)]
    fn in_place(&self) -> Option<&dyn InPlaceModifiers> {
        None
    }

    /// Runs before each attempt and chooses its target. `None` leaves the choice to the next
    /// module, or to the load balancer.
    async fn fetch_upstream(&self, _ctx: &Exchange, _head: &Parts) -> Flow<Option<Target>> {
        Ok(None)
    }

    /// Handles the request and produces a response instead of forwarding to an upstream.
    async fn request_handler(&self, _ctx: &Exchange, _req: Request) -> Flow<Response> {
        Err(Error::new(ErrorKind::Internal)
            .with_cause("no request handler")
            .into())
    }

    /// A variant of `request_handler` that can pass the request to the rest of the stack. The
    /// gateway always calls this method, whose default implementation calls `request_handler`.
    // Matches the `#[async_trait]` expansion, but does not wrap the `request_handler` future in a
    // second future.
    fn request_handler_with_next<'s, 'c, 'f>(
        &'s self,
        ctx: &'c Exchange,
        req: Request,
        _next: Next,
    ) -> BoxFuture<'f, Flow<Response>>
    where
        's: 'f,
        'c: 'f,
        Self: 'f,
    {
        self.request_handler(ctx, req)
    }

    /// Checks a request synchronously, without allocating a future. `request_modifier` runs only if
    /// this method returns [`Guard::Undecided`].
    fn guard(&self, _ctx: &Exchange, _req: &mut Request) -> Flow<Guard> {
        Ok(Guard::Undecided)
    }

    /// Inspects or modifies the request. Runs before the request handler and the later entries.
    async fn request_modifier(&self, _ctx: &Exchange, req: Request) -> Flow<Request> {
        Ok(req)
    }

    /// Inspects or modifies the response before it is sent to the client.
    async fn response_modifier(&self, _ctx: &Exchange, res: Response) -> Flow<Response> {
        Ok(res)
    }

    /// Handles an error that prevented a response. Return a response to recover, or return the
    /// error to pass it to the next outer handler.
    async fn error_handler(&self, _ctx: &Exchange, err: Error) -> Result<Response, Error> {
        Err(err)
    }

    /// Runs once for each client request that reached these hooks, after the response has ended or
    /// the client has disconnected. `head` is the request as it arrived here, without extensions.
    ///
    /// The hook runs in its own task for up to 30 seconds, and graceful shutdown waits for it. An
    /// error is only logged. Shadow copies and cache refreshes do not call it.
    async fn request_complete(
        &self,
        _ctx: &Exchange,
        _head: &Parts,
        _result: &Completion,
    ) -> Result<(), BoxError> {
        Ok(())
    }

    /// Calls a module's `tokenCost` hook.
    // Used by `dgate-js`.
    #[doc(hidden)]
    async fn token_cost(
        &self,
        _ctx: &Exchange,
        _call: &serde_json::Value,
    ) -> Result<serde_json::Value, BoxError> {
        Ok(serde_json::Value::Null)
    }

    /// Returns a guard to hold from the end of the response until `request_complete` has finished.
    /// Hooks that return one enforce their own time limit.
    // Used by `dgate-js`.
    #[doc(hidden)]
    fn completion_guard(&self) -> Option<Box<dyn Send>> {
        None
    }

    /// Identifies a `module/NAME` entry, so that its own side calls can skip it.
    // Used by `dgate-js` and `dgate-snapshot`.
    #[doc(hidden)]
    fn entry_id(&self) -> Option<crate::exchange::features::side_call::EntryId> {
        None
    }
}

/// Prepares a request for hooks, which may also read the exchange from it.
fn prepare(hooks: &dyn Hooks, ctx: &Exchange, req: &mut Request) {
    if Exchange::of(req).is_none() {
        if hooks.sees_extensions() {
            ctx.attach(req)
        } else {
            ctx.adopt_upgrade(req)
        }
    }
}
