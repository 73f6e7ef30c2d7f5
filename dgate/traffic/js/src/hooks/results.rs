//! Converts a hook's JavaScript return value to a Rust request, response or target.

use crate::bridge::class::downcast;
use crate::bridge::context::Context;
use crate::bridge::headers::replace_map;
use crate::bridge::incoming::RequestHead;
use crate::bridge::message::Negotiation;
use crate::bridge::next;
use crate::bridge::request::{ReplacementRequest, Request as JsRequest};
use crate::bridge::response::{Response as JsResponse, as_response, from_value};
use crate::bridge::shared_headers::SharedHeaders;
use crate::builtins::socket;
use crate::engine::code::Hook;
use crate::engine::raw;
use crate::engine::text::text;
use crate::engine::vm::Vm;
use dgate_core::{Body, Flow, Interrupt, Request, Response, Target};
use http::StatusCode;
use rquickjs::{Class, Ctx, Exception, Value};
use std::sync::Arc;

/// The result of `requestModifier`.
pub(super) enum ModifiedRequest {
    /// The hook has not accessed the request.
    Untouched(Arc<RequestHead>, Body),
    InPlace(SharedHeaders, Body),
    Replaced(Box<ReplacementRequest>),
    Reply(Box<Response>),
}

impl ModifiedRequest {
    /// Puts the parts that the hook has borrowed or replaced back into the request.
    #[inline]
    pub(super) fn apply_to(self, req: &mut Request) -> Flow<()> {
        match self {
            Self::Untouched(head, body) => {
                replace_map(req.headers_mut(), Arc::unwrap_or_clone(head).headers);
                *req.body_mut() = body;
            }
            Self::InPlace(headers, body) => {
                replace_map(req.headers_mut(), headers.into_map());
                *req.body_mut() = body;
            }
            Self::Replaced(new) => {
                *req.method_mut() = new.method;
                *req.uri_mut() = new.uri;
                *req.headers_mut() = new.headers;
                *req.body_mut() = new.body;
            }
            Self::Reply(response) => return Err(Interrupt::Reply(response)),
        }
        Ok(())
    }
}

/// The result of `responseModifier`.
pub(super) enum ModifiedResponse {
    InPlace(StatusCode, SharedHeaders, Body),
    Replaced(Box<Response>),
}

/// Provides access to the engine and `ctx` while a hook's result is converted.
pub(super) struct FinishedHook<'a, 'js> {
    pub(super) ctx: &'a Ctx<'js>,
    pub(super) vm: &'a Vm<'js>,
    pub(super) context: &'a Class<'js, Context<'js>>,
}

impl<'js> FinishedHook<'_, 'js> {
    pub(super) fn type_error(&self, message: &str) -> rquickjs::Error {
        Exception::throw_type(self.ctx, message)
    }

    /// Converts a returned `Response`, string or JSON value to a response.
    pub(super) fn reply(
        &self,
        value: Value<'js>,
        negotiation: &Negotiation,
    ) -> rquickjs::Result<Box<Response>> {
        let Some(response) = as_response(&value).cloned() else {
            return from_value(self.ctx, self.vm, value, negotiation).map(Box::new);
        };
        drop(value);
        self.send(response, negotiation).map(Box::new)
    }

    /// Converts a `Response` and connects its `webSocket`, if any, to the client.
    fn send(
        &self,
        response: Class<'js, JsResponse<'js>>,
        negotiation: &Negotiation,
    ) -> rquickjs::Result<Response> {
        let socket = response.try_borrow()?.socket.as_deref().cloned();
        let mut native_response = JsResponse::send(response, self.ctx, self.vm, negotiation)?;
        let Some(socket) = socket else {
            return Ok(native_response);
        };
        let request = self.context.borrow_mut().original_request(self.vm)?;
        let request = request.map(|request| request.borrow().header_map());
        socket::serve(
            self.ctx,
            self.vm,
            socket,
            &request.unwrap_or_default(),
            native_response.headers_mut(),
        )?;
        Ok(native_response)
    }

    /// Converts a request handler's result.
    pub(super) fn handler_response(
        &self,
        hook: Hook,
        value: Value<'js>,
        negotiation: &Negotiation,
    ) -> rquickjs::Result<Box<Response>> {
        if hook == Hook::Fetch && as_response(&value).is_none() {
            return Err(self.type_error("fetch must return a Response, or a promise of one"));
        }
        let mut response = self.reply(value, negotiation)?;
        let context = self.context.borrow();
        if context.has_forwarded {
            next::restore(context.call(), &mut response);
        }
        Ok(response)
    }

    /// Converts a request modifier's result. A `Request` replaces the request, a `Response` is sent
    /// to the client, and no value forwards `ctx.request`.
    pub(super) fn request(
        &self,
        value: Value<'js>,
        negotiation: &Negotiation,
    ) -> rquickjs::Result<ModifiedRequest> {
        if as_response(&value).is_some() {
            return self.reply(value, negotiation).map(ModifiedRequest::Reply);
        }
        let mut context = self.context.borrow_mut();
        let returned = raw::object(&value).and_then(downcast::<JsRequest>).cloned();
        if returned.is_none() && !value.is_undefined() && !value.is_null() {
            let message = "requestModifier must return a Request, a Response or nothing";
            return Err(self.type_error(message));
        }
        drop(value);
        if returned.is_none()
            && let Some(untouched) = context.untouched()
        {
            let (head, body) = untouched.return_to_gateway();
            return Ok(ModifiedRequest::Untouched(head, body));
        }
        context.create_request(self.vm)?;
        let original_request = context
            .original_request_object()
            .ok_or(rquickjs::Error::Unknown)?;
        let chosen = returned.or_else(|| context.request_object().cloned());
        let Some(new) = chosen.filter(|chosen| chosen != original_request) else {
            let (headers, body) = original_request
                .borrow_mut()
                .return_to_gateway(self.ctx, self.vm)?;
            return Ok(ModifiedRequest::InPlace(headers, body));
        };
        let replacement = original_request.borrow().replace(self.ctx, self.vm, new)?;
        Ok(ModifiedRequest::Replaced(Box::new(replacement)))
    }

    /// Converts a response modifier's result, which defaults to `ctx.response`.
    pub(super) fn response(
        &self,
        value: Value<'js>,
        negotiation: &Negotiation,
    ) -> rquickjs::Result<ModifiedResponse> {
        let context = self.context.borrow();
        let chosen = match as_response(&value) {
            Some(response) => Some(response.clone()),
            None if value.is_undefined() || value.is_null() => context.current_response(),
            None => {
                return Err(self.type_error("responseModifier must return a Response or nothing"));
            }
        };
        let Some(chosen) = chosen else {
            return Err(rquickjs::Error::Unknown);
        };
        let lacks_body = context.has_read_head_body(negotiation);
        drop(context);
        drop(value);
        if chosen.borrow().is_original() && !chosen.borrow().opens_socket() {
            let (status, headers, body) =
                chosen
                    .borrow_mut()
                    .return_to_gateway(self.ctx, self.vm, negotiation)?;
            return Ok(ModifiedResponse::InPlace(status, headers, body));
        }
        let mut response = self.send(chosen, negotiation)?;
        if lacks_body {
            *response.body_mut() = Body::empty();
        }
        Ok(ModifiedResponse::Replaced(Box::new(response)))
    }

    /// The target for an item of `ctx.endpoints`, or `None` if that is no longer available. The
    /// service's own endpoints need no permission.
    fn endpoint_target(&self, value: &Value<'js>) -> rquickjs::Result<Option<Target>> {
        // The `tried` property distinguishes an item of `ctx.endpoints` from other objects with an
        // `id`.
        let item = value
            .as_object()
            .filter(|o| o.contains_key("tried").unwrap_or(false));
        let id = item.map(|o| o.get::<_, Value>("id"));
        let Some(id) = id.transpose()?.and_then(Value::into_string) else {
            return Err(self.type_error(
                "fetchUpstream must return a URL or nothing, or an item of ctx.endpoints",
            ));
        };
        let id = id.to_string()?;
        let endpoints = self.context.borrow().call().exchange().endpoints();
        let selected = endpoints.iter().find(|endpoint| endpoint.to_string() == id);
        Ok(selected.map(|endpoint| endpoint.target()))
    }

    /// Converts the result of `fetchUpstream`: a URL, an item of `ctx.endpoints`, or no value.
    pub(super) fn target(&self, value: Value<'js>) -> rquickjs::Result<Option<Target>> {
        if value.is_undefined() || value.is_null() {
            return Ok(None);
        }
        let text = match value.as_string() {
            Some(string) => text(string)?,
            None => {
                let href = value.as_object().map(|o| o.get::<_, Value>("href"));
                match href.transpose()?.as_ref().and_then(Value::as_string) {
                    Some(href) => text(href)?,
                    None => return self.endpoint_target(&value),
                }
            }
        };
        let text = text.trim_end_matches('/');
        let target = Target::endpoint(text).map_err(|e| {
            // The message omits the URL, which may contain secrets.
            self.type_error(&format!(
                "fetchUpstream: not an upstream URL: {}",
                e.reason()
            ))
        })?;
        let origin = target.origin();
        let context = self.context.borrow();
        let call = context.call();
        let is_service_url = call.exchange().route().is_some_and(|route| {
            let mut urls = route.service_urls.iter();
            urls.any(|url| Target::endpoint(url).is_ok_and(|t| t == target))
        });
        if is_service_url {
            return Ok(Some(target));
        }
        if text.starts_with("unix:") {
            return Err(self.type_error(&format!(
                "fetchUpstream: {origin} is not in `urls` of the route's service"
            )));
        }
        match call.module.permissions.target(target) {
            Some(target) => Ok(Some(target)),
            None => Err(self.type_error(&format!(
                "fetchUpstream: {origin} is not in permissions.net of module `{}`",
                call.module.name
            ))),
        }
    }
}
