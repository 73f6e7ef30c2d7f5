//! Starts socket operations and timers that may outlive their request. `engine/resources.rs`
//! defines their lifetimes.
//!
//! Operations started by top-level code are deferred until the first request, so validating a
//! module never connects to a database.

use super::owners::Owner;
use super::{PendingOperation, Vm};
use crate::engine::call::{Call, Role, UnsharedOperation};
use crate::engine::operation::{Outcome, StartedOperation, throw_dom};
use crate::engine::resources::{Connection, SocketLifetime, SocketRegistration};
use futures_util::future::{AbortHandle, BoxFuture};
use rquickjs::{Ctx, Exception, Promise, Result};
use std::sync::{Arc, Weak};

/// The number of sockets at which an engine is retired.
const SOCKETS_TO_RETIRE: usize = 64;

/// Maximum number of open sockets per engine.
const MAX_SOCKETS: usize = 128;

/// Creates an operation's future from the call that supplies its permissions and log.
type CreateWork = Box<dyn FnOnce(Arc<Call>) -> BoxFuture<'static, Outcome> + Send>;

/// An operation that top-level code started, waiting for the first request.
pub(super) struct DeferredOperation {
    id: u64,
    module: usize,
    is_timer: bool,
    create: CreateWork,
}

/// Optional settings for a new operation.
#[derive(Default)]
struct OperationOptions {
    /// An ID to reuse instead of allocating one.
    id: Option<u64>,
    abort: Option<AbortHandle>,
    socket: Option<u64>,
}

impl<'js> Vm<'js> {
    /// Registers a new socket with the engine and counts it towards `limits.fetches`.
    ///
    /// # Errors
    /// Too many sockets are open, or the running code is not allowed to open one.
    pub(crate) fn add_socket(
        &self,
        ctx: &Ctx<'js>,
        connection: Weak<dyn Connection>,
    ) -> Result<SocketRegistration> {
        let resources = &self.resources;
        if !resources.socket_lifetime.has_sockets() {
            let message = "connect: sockets require a static import: add `import \"node:net\"`";
            return Err(Exception::throw_type(ctx, message));
        }
        let call = self.caller(ctx, "connect", false)?;
        if let Some(call) = &call {
            if call.role == Role::Detached {
                return Err(throw_dom(ctx, "AbortError", "the request has ended"));
            }
            call.count_fetch(ctx)?;
        }
        let count = resources.socket_count() + 1;
        if count > MAX_SOCKETS {
            let message = format!(
                "connect: this engine has reached its limit of {MAX_SOCKETS} open sockets: close the clients that you no longer need"
            );
            return Err(Exception::throw_message(ctx, &message));
        }
        // Never retire during loading, or the engine could not serve any request.
        if let Some(call) = &call
            && count >= SOCKETS_TO_RETIRE
            && resources.retire()
        {
            let text = format!(
                "an engine has {count} open sockets and is replaced: look for unclosed clients, or create one client at the top level"
            );
            call.module.log_uncaught(&call.exchange(), "warn", &text);
        }
        let opener = call.map_or(0, |call| call.id);
        Ok(resources.add_socket(self.next_id(), opener, connection))
    }

    /// Starts a socket operation. If its request or engine ends first, the promise never settles.
    /// The next code to await the promise resumes as the socket's owner.
    ///
    /// `create` receives the current call, or an engine-owned call for top-level code.
    pub(crate) fn start_socket_operation<F: Future<Output = Outcome> + Send + 'static>(
        &self,
        ctx: &Ctx<'js>,
        socket: Option<&SocketRegistration>,
        create: impl FnOnce(Arc<Call>) -> F + Send + 'static,
    ) -> Result<Promise<'js>> {
        let call = self.caller(ctx, "a socket", false)?;
        let options = OperationOptions {
            socket: socket.map(|registration| registration.id),
            ..OperationOptions::default()
        };
        let create: CreateWork = Box::new(|call| Box::pin(create(call)));
        Ok(self.start_long_lived(ctx, call, options, create)?.1)
    }

    /// Starts a timer for `setTimeout`, `setInterval` or `setImmediate`. An interval reuses its
    /// `id`. Top-level code may always start an immediate, because packages use `setImmediate`
    /// whenever it exists.
    pub(crate) fn start_global_timer(
        &self,
        ctx: &Ctx<'js>,
        id: Option<u64>,
        is_immediate: bool,
        work: impl Future<Output = Outcome> + Send + 'static,
    ) -> Result<(u64, Promise<'js>)> {
        let call = self.caller(ctx, "a timer", is_immediate)?;
        let (work, abort) = futures_util::future::abortable(work);
        let options = OperationOptions {
            id,
            abort: Some(abort),
            socket: None,
        };
        let create: CreateWork =
            Box::new(|_| Box::pin(async move { work.await.unwrap_or(Outcome::Undefined) }));
        self.start_long_lived(ctx, call, options, create)
    }

    /// Whether any top-level operations are waiting for the first request.
    pub(crate) fn has_deferred(&self) -> bool {
        !self.deferred.borrow().is_empty()
    }

    /// Returns the current call, or `None` if top-level code is running and its operation can be
    /// deferred.
    fn caller(&self, ctx: &Ctx<'js>, what: &str, may_defer: bool) -> Result<Option<Arc<Call>>> {
        let is_persistent = self.resources.socket_lifetime == SocketLifetime::PerEngine;
        if is_persistent && self.resources.is_closed() {
            return Err(throw_dom(ctx, "AbortError", "the engine was replaced"));
        }
        if (is_persistent || may_defer) && self.current.borrow().is_none() {
            return Ok(None);
        }
        self.call(ctx, what).map(Some)
    }

    fn start_long_lived(
        &self,
        ctx: &Ctx<'js>,
        caller: Option<Arc<Call>>,
        options: OperationOptions,
        create: CreateWork,
    ) -> Result<(u64, Promise<'js>)> {
        let poller = caller
            .as_ref()
            .map(|call| self.poller(call.module.index, call));
        let owner = poller.as_ref().map_or_else(|| self.owner(), Owner::from);
        let module = owner.module;
        let (promise, resolvers) = self.operation_promise(ctx, &owner)?;
        let id = options.id.unwrap_or_else(|| self.next_id());
        let is_timer = options.abort.is_some();
        let pending = PendingOperation {
            promise: promise.clone(),
            resolvers,
            owner,
            timer: is_timer || options.socket.is_some(),
            abort: options.abort,
            socket: options.socket,
        };
        self.pending.borrow_mut().insert(id, pending);
        match caller.zip(poller) {
            Some((caller, poller)) => self.dispatch(&poller, id, is_timer, create(caller)),
            None => self.deferred.borrow_mut().push(DeferredOperation {
                id,
                module,
                is_timer,
                create,
            }),
        }
        Ok((id, promise))
    }

    /// Returns the call that should poll a socket or timer started by `call`.
    fn poller(&self, module: usize, call: &Arc<Call>) -> Arc<Call> {
        if self.resources.socket_lifetime != SocketLifetime::PerEngine || call.role == Role::Engine
        {
            return call.clone();
        }
        self.engine_call(module).unwrap_or_else(|| call.clone())
    }

    fn dispatch(
        &self,
        poller: &Arc<Call>,
        id: u64,
        is_timer: bool,
        mut work: BoxFuture<'static, Outcome>,
    ) {
        if self.resources.socket_lifetime == SocketLifetime::PerRequest {
            // Other requests must not keep this operation alive.
            let unshared = UnsharedOperation::start(poller);
            work = Box::pin(async move {
                let _unshared = unshared;
                work.await
            });
        }
        self.deliver(poller, StartedOperation { id, work, is_timer });
    }

    /// Starts the deferred top-level operations when the first request enters the engine.
    #[cold]
    pub(super) fn start_deferred(&self, initiator: &Arc<Call>) {
        for DeferredOperation {
            id,
            module,
            is_timer,
            create,
        } in self.deferred.take()
        {
            let poller = self.poller(module, initiator);
            self.dispatch(&poller, id, is_timer, create(poller.clone()));
        }
    }
}
