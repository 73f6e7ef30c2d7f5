//! The `ctx` object that is passed to every hook. Its properties are created lazily.

use super::class::instance;
use super::headers::{READ_BUFFER_BYTES, map_size};
use super::incoming::Incoming;
use super::message::Negotiation;
use super::prototype::Prototype;
use super::request::Request;
use super::response::Response;
use super::state::HookState;
use super::{context_info, env, log_fields, next, side_call};
use crate::engine::call::Call;
use crate::engine::invoke::Invoke;
use crate::engine::message_memory::MessageMemory;
use crate::engine::operation::{rejected, throw_dom};
use crate::engine::raw::native::{self, NativeCall, NativeReturn};
use crate::engine::vm::{Vm, vm};
use rquickjs::class::Trace;
use rquickjs::function::{Opt, This};
use rquickjs::object::Property;
use rquickjs::{
    Class, Ctx, Exception, Function, IntoJs, JsLifetime, Object, Promise, Result, Value,
};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// The estimated memory of a `ctx` with its call and exchange, without the request.
const CONTEXT_BYTES: usize = 4 * 1024;

/// The native class behind `ctx`.
#[derive(Trace, JsLifetime)]
#[rquickjs::class]
pub struct Context<'js> {
    #[qjs(skip_trace)]
    call: Arc<Call>,
    /// The incoming request, until JavaScript first accesses it.
    #[qjs(skip_trace)]
    incoming: Option<Incoming>,
    /// The JavaScript object for the incoming request, created on first access.
    original_request: Option<Class<'js, Request<'js>>>,
    /// The replacement that the hook assigned to `ctx.request`.
    request: Option<Class<'js, Request<'js>>>,
    response: Option<Class<'js, Response<'js>>>,
    /// The original response, if the hook assigned a replacement to `ctx.response`.
    original_response: Option<Class<'js, Response<'js>>>,
    /// Boxed, because every hook call creates, moves and drops a context, and many use none of
    /// these properties.
    cached: Option<Box<CachedProperties<'js>>>,
    /// Whether the hook has forwarded a request to the rest of the route.
    #[qjs(skip_trace)]
    pub(crate) has_forwarded: bool,
    /// Whether the hook has returned or thrown. Its module may still use the context.
    #[qjs(skip_trace)]
    has_ended: bool,
    /// The memory of this object and the incoming request.
    #[qjs(skip_trace)]
    memory: Option<MessageMemory>,
}

/// The `ctx` properties that are created on first access and then cached.
#[derive(Default, Trace, JsLifetime)]
struct CachedProperties<'js> {
    url: Option<Value<'js>>,
    query: Option<Value<'js>>,
    params: Option<Value<'js>>,
    client: Option<Value<'js>>,
    state: Option<HookState<'js>>,
    log: Option<Value<'js>>,
}

impl<'js> Context<'js> {
    pub(crate) fn new(
        call: Arc<Call>,
        incoming: Option<Incoming>,
        response: Option<Class<'js, Response<'js>>>,
    ) -> Self {
        Self {
            call,
            incoming,
            original_request: None,
            request: None,
            response,
            original_response: None,
            cached: None,
            has_forwarded: false,
            has_ended: false,
            memory: None,
        }
    }

    /// Creates the JavaScript object.
    #[inline]
    pub(crate) fn into_object(mut self, vm: &Vm<'js>) -> Result<Class<'js, Self>> {
        let prototype = match &self.call.module.plugin {
            Some(entry) => vm.entry_prototypes.get(entry, &*vm.glue()?)?,
            None => vm.glue()?.context.clone(),
        };
        self.memory = Some(match vm.exempt_messages.take() {
            Some(memory) => memory,
            None => vm.charge_message(prototype.ctx(), self.size())?,
        });
        Class::instance_proto(self, prototype)
    }

    /// Estimates the memory of this object and the incoming request.
    fn size(&self) -> usize {
        let request_size = self.incoming.as_ref().map_or(0, |incoming| {
            let head = &incoming.head;
            let target = head
                .uri
                .path_and_query()
                .map_or(0, |target| target.as_str().len());
            READ_BUFFER_BYTES + target + map_size(&head.headers)
        });
        CONTEXT_BYTES + request_size
    }

    fn cached(&mut self) -> &mut CachedProperties<'js> {
        self.cached.get_or_insert_default()
    }

    pub(crate) fn call(&self) -> &Arc<Call> {
        &self.call
    }

    /// Creates the JavaScript object for the incoming request if it does not exist yet.
    #[inline]
    pub(crate) fn create_request(&mut self, vm: &Vm<'js>) -> Result<()> {
        if let Some(incoming) = self.incoming.take() {
            let mut request = Request::from_incoming(incoming, self.call().exchange().downgrade());
            request.set_memory(self.memory.clone());
            self.original_request = Some(instance(vm, |glue| &glue.request, request)?);
        }
        Ok(())
    }

    /// Returns the incoming request. Call [`Self::create_request`] first.
    pub(crate) fn original_request_object(&self) -> Option<&Class<'js, Request<'js>>> {
        self.original_request.as_ref()
    }

    /// Returns the replacement request if there is one, and otherwise
    /// [`Self::original_request_object`].
    pub(crate) fn request_object(&self) -> Option<&Class<'js, Request<'js>>> {
        self.request.as_ref().or(self.original_request.as_ref())
    }

    /// Returns the incoming request, creating its object if necessary.
    pub(crate) fn original_request(
        &mut self,
        vm: &Vm<'js>,
    ) -> Result<Option<Class<'js, Request<'js>>>> {
        self.create_request(vm)?;
        Ok(self.original_request.clone())
    }

    /// Returns the current value of `ctx.request`, creating its object if necessary.
    fn current_request(&mut self, vm: &Vm<'js>) -> Result<Option<Class<'js, Request<'js>>>> {
        self.create_request(vm)?;
        Ok(self.request_object().cloned())
    }

    /// Returns the `request` argument for a `fetch` handler.
    pub(crate) fn fetch_handler_request(
        &mut self,
        vm: &Vm<'js>,
    ) -> Result<Class<'js, Request<'js>>> {
        let request = self.current_request(vm)?.ok_or(rquickjs::Error::Unknown)?;
        request.try_borrow_mut()?.set_handler(self.call().id);
        Ok(request)
    }

    /// Sends a request through the rest of the route.
    pub(crate) fn forward(
        this: &Class<'js, Self>,
        ctx: &Ctx<'js>,
        vm: &Vm<'js>,
        request: Request<'js>,
        service: Option<dgate_core::internal::pipeline::FoundService>,
    ) -> Result<Promise<'js>> {
        let (call, original_request) = {
            let mut this = this.try_borrow_mut()?;
            this.has_forwarded = true;
            (this.call().clone(), this.original_request(vm)?)
        };
        next::begin(ctx, vm, call, original_request, request, service)
    }

    /// The request, if JavaScript has neither accessed nor replaced it.
    pub(crate) fn untouched(&mut self) -> Option<&mut Incoming> {
        match self.request {
            Some(_) => None,
            None => self.incoming.as_mut(),
        }
    }

    /// The URL of the current request. Empty if there is none.
    fn href(&self) -> Result<String> {
        match (self.request_object(), &self.incoming) {
            (Some(request), _) => Ok(request.try_borrow()?.href()),
            (None, Some(incoming)) => Ok(incoming.href()),
            (None, None) => Ok(String::new()),
        }
    }

    /// Returns the current value of `ctx.response`.
    pub(crate) fn current_response(&self) -> Option<Class<'js, Response<'js>>> {
        self.response.clone()
    }

    /// [`Response::has_read_head_body`] for the response that was passed to the hook.
    pub(crate) fn has_read_head_body(&self, negotiation: &Negotiation) -> bool {
        if !negotiation.is_head {
            return false;
        }
        let response = self.original_response.as_ref().or(self.response.as_ref());
        response.is_some_and(|response| response.borrow().has_read_head_body(negotiation))
    }

    /// Returns the request headers if JavaScript has accessed or replaced the request.
    pub(crate) fn request_headers(&self) -> Option<http::HeaderMap> {
        Some(self.request_object()?.borrow().header_map())
    }

    /// Marks the hook as ended and saves `ctx.state` for later hooks.
    #[inline]
    pub(crate) fn store_state(this: &Class<'js, Self>, ctx: &Ctx<'js>) -> Result<()> {
        let vm = vm(ctx)?;
        let mut context = this.try_borrow_mut()?;
        context.has_ended = true;
        let cached = context.cached.as_ref();
        let state = match cached.and_then(|parts| parts.state.clone()) {
            Some(state) => state,
            None => {
                // A callback may have changed the retained state since the previous hook.
                let Some(retained) = HookState::retained(&vm, context.call()) else {
                    return Ok(());
                };
                retained.resume(ctx, &vm, context.call())?;
                context.cached().state.insert(retained).clone()
            }
        };
        let call = context.call().clone();
        // Release the borrow, because a `toJSON` method may access the context.
        drop(context);
        state.store(ctx, &vm, &call)
    }

    /// If this context's hook has ended, returns the hook that is now running for the same request.
    fn successor_call(&self, vm: &Vm<'js>) -> Option<Arc<Call>> {
        let original_call = self.call();
        if !original_call.closed.load(Relaxed) {
            return None;
        }
        let current = vm.current.borrow().clone()?;
        // Clients can choose request IDs, so compare the exchanges by pointer instead.
        let is_same_request = std::ptr::eq(
            original_call.exchange().client(),
            current.exchange().client(),
        );
        is_same_request.then_some(current)
    }
}

impl<'js> Context<'js> {
    /// Adds the accessors below to the prototype.
    pub(super) fn define_natives(ctx: &Ctx<'js>) -> Result<()> {
        let prototype = Prototype::new::<Self>(ctx)?;
        prototype.fixed_getter("id", |call| Self::info(call, context_info::id))?;
        prototype.fixed_getter("url", |call| Self::get(call, Self::url))?;
        prototype.fixed_getter("query", |call| Self::get(call, Self::query))?;
        prototype.fixed_getter("params", |call| Self::get(call, Self::params))?;
        prototype.fixed_getter("client", |call| Self::get(call, Self::client))?;
        prototype.fixed_getter("state", |call| Self::get(call, Self::state))?;
        prototype.fixed_getter("namespace", |call| {
            Self::info(call, context_info::namespace)
        })?;
        prototype.fixed_getter("route", |call| Self::info(call, context_info::route))?;
        prototype.fixed_getter("service", |call| Self::info(call, context_info::service))?;
        prototype.fixed_getter("module", |call| Self::info(call, context_info::module))?;
        prototype.fixed_getter("consumer", |call| Self::info(call, context_info::consumer))?;
        let set_request = Function::new(ctx.clone(), Self::set_request)?;
        prototype.fixed_accessor("request", Self::get_request, set_request)?;
        let set_response = Function::new(ctx.clone(), Self::set_response)?;
        prototype.fixed_accessor("response", Self::get_response, set_response)
    }

    /// Runs the getter for a cached property.
    fn get<T: IntoJs<'js>>(
        call: &NativeCall<'_, 'js>,
        getter: impl FnOnce(&mut Self, &Ctx<'js>) -> Result<T>,
    ) -> Result<NativeReturn<'js>> {
        let mut this = call.this::<Self>()?.try_borrow_mut()?;
        NativeReturn::new(call.ctx(), getter(&mut this, call.ctx())?)
    }

    /// Runs a getter that creates a new value on each access.
    fn info<T: IntoJs<'js>>(
        call: &NativeCall<'_, 'js>,
        getter: impl FnOnce(&Ctx<'js>, &Call) -> Result<T>,
    ) -> Result<NativeReturn<'js>> {
        let this = call.this::<Self>()?.try_borrow()?;
        NativeReturn::new(call.ctx(), getter(call.ctx(), this.call())?)
    }

    /// `url`
    fn url(&mut self, ctx: &Ctx<'js>) -> Result<Value<'js>> {
        if let Some(url) = &self.cached().url {
            return Ok(url.clone());
        }
        self.call().record_path_read();
        let href = self.href()?.into_js(ctx)?;
        let query = self.cached().query.clone().into_js(ctx)?;
        let url = native::call(&vm(ctx)?.glue()?.url, [&href, &query])?;
        Ok(self.cached().url.insert(url).clone())
    }

    /// `query`: the same object as `url.searchParams`. It does not create `url`, because most hooks
    /// need only one of the two.
    fn query(&mut self, ctx: &Ctx<'js>) -> Result<Value<'js>> {
        if let Some(query) = &self.cached().query {
            return Ok(query.clone());
        }
        let query = match self.cached().url.as_ref().and_then(Value::as_object) {
            Some(url) => url.get("searchParams")?,
            None => {
                let text = self.query_string(ctx)?;
                native::call(&vm(ctx)?.glue()?.params, [&text])?
            }
        };
        Ok(self.cached().query.insert(query).clone())
    }

    /// The query of the current request, without the question mark.
    fn query_string(&self, ctx: &Ctx<'js>) -> Result<Value<'js>> {
        match (self.request_object(), &self.incoming) {
            (Some(request), _) => request.try_borrow()?.query().into_js(ctx),
            (None, Some(incoming)) => incoming.head.uri.query().unwrap_or("").into_js(ctx),
            (None, None) => "".into_js(ctx),
        }
    }

    /// `params`
    fn params(&mut self, ctx: &Ctx<'js>) -> Result<Value<'js>> {
        if let Some(params) = &self.cached().params {
            return Ok(params.clone());
        }
        let params = context_info::params(ctx, self.call())?;
        Ok(self.cached().params.insert(params).clone())
    }

    /// `client`
    fn client(&mut self, ctx: &Ctx<'js>) -> Result<Value<'js>> {
        if let Some(client) = &self.cached().client {
            return Ok(client.clone());
        }
        let client = context_info::client(ctx, self.call())?;
        Ok(self.cached().client.insert(client).clone())
    }

    /// `state`
    fn state(&mut self, ctx: &Ctx<'js>) -> Result<Object<'js>> {
        let vm = vm(ctx)?;
        let state = match self.cached().state.clone() {
            Some(state) => state,
            None => {
                let new_state = HookState::open(ctx, &vm, self.call())?;
                self.cached().state.insert(new_state).clone()
            }
        };
        if self.has_ended {
            if let Some(reader) = &*vm.current.borrow()
                && reader.id != self.call().id
            {
                // Another hook is reading the state through a saved `ctx`. The state may identify
                // the user, so that hook's response must not be cached for other clients.
                reader.set_depends_on_client();
            }
            state.resume(ctx, &vm, self.call())?;
        }
        Ok(state.object)
    }

    /// `request`
    fn get_request(call: &NativeCall<'_, 'js>) -> Result<NativeReturn<'js>> {
        let mut this = call.this::<Self>()?.try_borrow_mut()?;
        this.create_request(&*vm(call.ctx())?)?;
        Ok(match this.request_object() {
            Some(request) => NativeReturn::shared(request),
            None => NativeReturn::UNDEFINED,
        })
    }

    /// `request = …`: replaces the request, like returning one.
    fn set_request(this: This<Class<'js, Self>>, request: Class<'js, Request<'js>>) -> Result<()> {
        let mut this = this.0.try_borrow_mut()?;
        let has_cached_url = this
            .cached
            .as_ref()
            .is_some_and(|parts| parts.url.is_some() || parts.query.is_some());
        if has_cached_url && this.href()? != request.try_borrow()?.href() {
            this.cached().url = None;
            this.cached().query = None;
        }
        this.request = Some(request);
        Ok(())
    }

    /// `response`
    fn get_response(call: &NativeCall<'_, 'js>) -> Result<NativeReturn<'js>> {
        let this = call.this::<Self>()?.try_borrow()?;
        Ok(match &this.response {
            Some(response) => NativeReturn::shared(response),
            None => NativeReturn::UNDEFINED,
        })
    }

    /// `response = …`
    fn set_response(
        this: This<Class<'js, Self>>,
        ctx: Ctx<'js>,
        response: Class<'js, Response<'js>>,
    ) -> Result<()> {
        let mut this = this.0.try_borrow_mut()?;
        if this.response.is_none() {
            return Err(Exception::throw_type(
                &ctx,
                "ctx.response is only available in responseModifier: return a Response",
            ));
        }
        let before = this.response.replace(response);
        this.original_response = this.original_response.take().or(before);
        Ok(())
    }
}

#[rquickjs::methods]
impl<'js> Context<'js> {
    /// `endpoints`
    #[qjs(get, rename = "endpoints")]
    pub fn endpoints(&self, ctx: Ctx<'js>) -> Result<Vec<Object<'js>>> {
        let mut objects = Vec::new();
        for endpoint in self.call().exchange().endpoints() {
            let object = Object::new(ctx.clone())?;
            object.set("id", endpoint.to_string())?;
            object.set("url", endpoint.url())?;
            object.set("weight", endpoint.weight())?;
            object.set("inFlight", endpoint.in_flight() as f64)?;
            object.set("tried", endpoint.was_tried())?;
            objects.push(object);
        }
        Ok(objects)
    }

    /// `endpoints = …`: lets a module shadow the built-in property.
    #[qjs(set, rename = "endpoints")]
    pub fn set_endpoints(&self, this: This<Object<'js>>, value: Value<'js>) -> Result<()> {
        let property = Property::from(value).writable().enumerable().configurable();
        this.0.prop("endpoints", property)
    }

    /// `attempt`
    #[qjs(get, rename = "attempt", enumerable)]
    pub fn attempt(&self) -> u32 {
        self.call().exchange().attempt()
    }

    /// `log`: not enumerable, so that a copy of `ctx` does not create it.
    #[qjs(get, rename = "log")]
    pub fn log(&mut self, ctx: Ctx<'js>) -> Result<Value<'js>> {
        if let Some(log) = &self.cached().log {
            return Ok(log.clone());
        }
        let log = log_fields::object(&ctx, self.call())?;
        self.cached().log = Some(log.clone());
        Ok(log)
    }

    /// `log = …`: lets a module shadow the built-in property.
    #[qjs(set, rename = "log")]
    pub fn set_log(&self, this: This<Object<'js>>, value: Value<'js>) -> Result<()> {
        let property = Property::from(value).writable().enumerable().configurable();
        this.0.prop("log", property)
    }

    /// `env`: not enumerable, so that logging `ctx` does not reveal secrets.
    #[qjs(get, rename = "env")]
    pub fn env(this: This<Class<'js, Self>>, ctx: Ctx<'js>) -> Result<Object<'js>> {
        let values = this.0.try_borrow()?.call().env().clone();
        env::object(&ctx, &*vm(&ctx)?, &values)
    }

    /// `env = …`: lets a module shadow the built-in property.
    #[qjs(set, rename = "env")]
    pub fn set_env(&self, this: This<Object<'js>>, value: Value<'js>) -> Result<()> {
        this.0
            .prop("env", Property::from(value).writable().configurable())
    }

    /// `next(request, init)`
    pub fn next(
        this: This<Class<'js, Self>>,
        ctx: Ctx<'js>,
        input: Opt<Value<'js>>,
        init: Opt<Value<'js>>,
    ) -> Result<Promise<'js>> {
        let vm = vm(&ctx)?;
        let successor = this.0.try_borrow()?.successor_call(&vm);
        let running =
            successor.and_then(|call| Class::from_object(vm.contexts.borrow().get(call.id)?));
        let this = running.map_or(this, This);
        let begin = || {
            let call = this.0.try_borrow()?.call().clone();
            if let Some(services) = &call.module.links.job_services {
                return super::job_call::begin(&ctx, &vm, services, input.0, init.0);
            }
            let name = next::service_name(&ctx, &call, init.0.as_ref())?;
            let build_request = || {
                let input = match input.0.filter(|input| !input.is_undefined()) {
                    Some(input) => input,
                    None => this
                        .0
                        .try_borrow_mut()?
                        .current_request(&vm)?
                        .into_js(&ctx)?,
                };
                Request::construct(&ctx, input, init.0)
            };
            let Some(name) = name else {
                return Self::forward(&this.0, &ctx, &vm, build_request()?, None);
            };
            if side_call::is_available(&call) {
                let original = this.0.try_borrow_mut()?.original_request(&vm)?;
                return side_call::begin(&ctx, &vm, &call, original, build_request, name);
            }
            let service = next::chosen_service(&ctx, &call, &name)?;
            Self::forward(&this.0, &ctx, &vm, build_request()?, Some(service))
        };
        begin().or_else(|error| rejected(&ctx, error))
    }

    /// `passThroughOnException()`
    #[qjs(rename = "passThroughOnException")]
    pub fn pass_through_on_exception(&mut self, ctx: Ctx<'js>) -> Result<()> {
        let original_request = self.original_request(&*vm(&ctx)?)?;
        next::pass_through(&ctx, self.call(), original_request)
    }

    /// `setPersonal()`
    #[qjs(rename = "setPersonal")]
    pub fn set_personal(&self, ctx: Ctx<'js>) -> Result<()> {
        if self.response.is_some() {
            return Err(Exception::throw_type(
                &ctx,
                "ctx.setPersonal: the cache has already responded: call it in requestModifier or in a request handler",
            ));
        }
        self.call().exchange().set_personal();
        Ok(())
    }

    /// `waitUntil(promise)`
    #[qjs(rename = "waitUntil")]
    pub fn wait_until(&self, ctx: Ctx<'js>, work: Value<'js>) -> Result<()> {
        let vm = vm(&ctx)?;
        let glue = vm.glue()?;
        let successor = self.successor_call(&vm);
        let call = successor.as_ref().unwrap_or(self.call());
        if call.closed.load(Relaxed) {
            return Err(throw_dom(&ctx, "AbortError", &call.describe_end("")));
        }
        call.has_wait_until.store(true, Relaxed);
        vm.begin_background_work(call);
        glue.until.invoke((work, call.id as f64))
    }
}
