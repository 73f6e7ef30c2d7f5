//! Converts the value that a hook returns, inside the engine.

use crate::bridge::class::downcast;
use crate::bridge::context::Context;
use crate::bridge::message::Asked;
use crate::bridge::next;
use crate::bridge::request::{Replaced, Request as JsRequest};
use crate::bridge::response::{class_of, of_value};
use crate::engine::code::Hook;
use crate::engine::raw;
use crate::engine::text::text;
use crate::engine::vm::Vm;
use dgate_core::{Body, Response, Target};
use http::{HeaderMap, StatusCode};
use rquickjs::{Class, Ctx, Exception, Value};

/// The result of `requestModifier`.
pub(super) enum Modified {
    Same(HeaderMap, Body),
    Replaced(Box<Replaced>),
    Reply(Box<Response>),
}

/// The result of `responseModifier`.
pub(super) enum Changed {
    Same(StatusCode, HeaderMap, Body),
    Replaced(Box<Response>),
}

/// A finished hook.
pub(super) struct Finished<'a, 'js> {
    pub(super) ctx: &'a Ctx<'js>,
    pub(super) vm: &'a Vm<'js>,
    pub(super) context: &'a Class<'js, Context<'js>>,
    /// Whether JavaScript may still access its arguments.
    pub(super) keep: bool,
}

impl<'js> Finished<'_, 'js> {
    pub(super) fn wrong(&self, message: &str) -> rquickjs::Error {
        Exception::throw_type(self.ctx, message)
    }

    /// The response in a value that must be a `Response`.
    pub(super) fn reply(
        &self,
        value: Value<'js>,
        asked: &Asked,
    ) -> rquickjs::Result<Box<Response>> {
        of_value(self.ctx, self.vm, value, asked, self.keep).map(Box::new)
    }

    /// The response of a request handler.
    pub(super) fn handled(
        &self,
        hook: Hook,
        value: Value<'js>,
        asked: &Asked,
    ) -> rquickjs::Result<Box<Response>> {
        if hook == Hook::Fetch && class_of(&value).is_none() {
            return Err(self.wrong("fetch must return a Response, or a promise of one"));
        }
        let mut response = self.reply(value, asked)?;
        let context = self.context.borrow();
        if context.has_passed_on {
            next::restore(context.call(), &mut response);
        }
        Ok(response)
    }

    /// Nothing returned: the request in the context. A `Request`: this request. A `Response`: the response for the
    /// client.
    pub(super) fn request(&self, value: Value<'js>, asked: &Asked) -> rquickjs::Result<Modified> {
        if class_of(&value).is_some() {
            return self.reply(value, asked).map(Modified::Reply);
        }
        let mut context = self.context.borrow_mut();
        let returned = raw::object(&value).and_then(downcast::<JsRequest>);
        let chosen = match returned {
            Some(request) => request.clone(),
            None if value.is_undefined() || value.is_null() => {
                if let (false, Some(untouched)) = (self.keep, context.untouched()) {
                    let (headers, body) = untouched.take();
                    return Ok(Modified::Same(headers, body.unwrap_or_else(Body::empty)));
                }
                let request = context.request_in_place(self.vm)?;
                request.ok_or(rquickjs::Error::Unknown)?
            }
            None => {
                return Err(
                    self.wrong("requestModifier must return a Request, a Response or nothing")
                );
            }
        };
        let given = context.given(self.vm)?.ok_or(rquickjs::Error::Unknown)?;
        if chosen == given {
            let (headers, body) = chosen
                .borrow_mut()
                .give_back(self.ctx, self.vm, self.keep)?;
            return Ok(Modified::Same(headers, body));
        }
        let original = given.borrow();
        chosen
            .borrow_mut()
            .replace(self.ctx, self.vm, &original, self.keep)
            .map(Box::new)
            .map(Modified::Replaced)
    }

    /// Nothing returned: the response in the context. A `Response`: this response.
    pub(super) fn response(&self, value: Value<'js>, asked: &Asked) -> rquickjs::Result<Changed> {
        let chosen = match class_of(&value) {
            Some(response) => response.clone(),
            None if value.is_undefined() || value.is_null() => self
                .context
                .borrow()
                .response_in_place()
                .ok_or(rquickjs::Error::Unknown)?,
            None => return Err(self.wrong("responseModifier must return a Response or nothing")),
        };
        let misled = self.context.borrow().misleads(asked);
        let mut chosen = chosen.borrow_mut();
        if chosen.is_given() {
            let (status, headers, body) = chosen.give_back(self.ctx, self.vm, asked, self.keep)?;
            return Ok(Changed::Same(status, headers, body));
        }
        let mut response = chosen.send(self.ctx, self.vm, asked, self.keep)?;
        if misled {
            *response.body_mut() = Body::empty();
        }
        Ok(Changed::Replaced(Box::new(response)))
    }

    /// A URL, or nothing.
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
                    None => return Err(self.wrong("fetchUpstream must return a URL or nothing")),
                }
            }
        };
        let text = text.trim_end_matches('/');
        let target = Target::endpoint(text).map_err(|e| {
            // The message omits the URL, which may contain secrets.
            self.wrong(&format!(
                "fetchUpstream: not an upstream URL: {}",
                e.reason()
            ))
        })?;
        let origin = target.origin();
        let context = self.context.borrow();
        let call = context.call();
        let own = call.exchange().route().is_some_and(|route| {
            let mut urls = route.service_urls.iter();
            urls.any(|url| Target::endpoint(url).is_ok_and(|t| t == target))
        });
        if own {
            return Ok(Some(target));
        }
        if text.starts_with("unix:") {
            return Err(self.wrong(&format!(
                "fetchUpstream: {origin} is not in `urls` of the route's service"
            )));
        }
        match call.module.permissions.target(target) {
            Some(target) => Ok(Some(target)),
            None => Err(self.wrong(&format!(
                "fetchUpstream: {origin} is not in permissions.net of module `{}`",
                call.module.name
            ))),
        }
    }
}
