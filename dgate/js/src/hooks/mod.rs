//! Implements `Hooks` for modules, so that [`dgate_core::ModuleLayer`] runs them like native plugins.

mod arguments;
mod assets;
mod callees;
mod handler;
mod invoke;
mod results;
mod scheduled;

use crate::bridge::message::{Negotiation, Received, reframe};
use crate::bridge::response::as_response;
use crate::bridge::tape::{BodyBackup, BodySource};
use crate::bridge::validators::restore_if_match;
use crate::engine::code::Hook;
use crate::engine::env::{Env, Secrets};
use crate::engine::meta::ModuleInfo;
use crate::invocation::group::Group;
use arguments::{Arguments, ExtraArgument, GatewayError, GivenResponse, StoredHead, incoming};
pub(super) use callees::Reachable;
use dgate_core::hook::{Flow, HookSet, Hooks, Interrupt};
use dgate_core::{Body, Error, Exchange, Next, Request, Response, Target};
use dgate_model::resource::{self, Isolation, OnError};
use futures_util::future::BoxFuture;
use http::request::Parts;
use http_body::Body as _;
use invoke::then;
use results::{ModifiedRequest, ModifiedResponse};
use std::future::ready;
use std::sync::Arc;

pub(super) use assets::ModuleAssets;

/// A compiled JavaScript or TypeScript module. Cloning it costs one reference count.
#[derive(Clone)]
pub struct JsModule(pub(super) Arc<Inner>);

#[derive(Clone)]
pub(super) struct Inner {
    pub(super) meta: Arc<ModuleInfo>,
    pub(super) group: Arc<Group>,
    /// The exported hooks.
    pub(super) exports: HookSet,
    /// The function that is its request handler, if it has one.
    pub(super) handler: Hook,
    pub(super) scheduled: bool,
    /// Whether it has `api: v1`.
    pub(super) is_v1: bool,
    pub(super) isolation: Isolation,
    pub(super) assets: Option<ModuleAssets>,
}

impl std::fmt::Debug for JsModule {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JsModule")
            .field("name", &self.0.meta.name)
            .field("exports", &self.0.exports)
            .finish_non_exhaustive()
    }
}

impl JsModule {
    /// The exported hooks.
    pub fn exports(&self) -> HookSet {
        self.0.exports
    }

    /// The same module with the values of a route.
    #[doc(hidden)]
    pub fn with_env(&self, declared: &resource::Env, secrets: Secrets<'_>) -> Self {
        let mut meta = ModuleInfo::clone(&self.0.meta);
        let mut values = meta.env.values.clone();
        values.extend(Env::resolve(declared, secrets));
        meta.env = Env::new(values);
        Self(Arc::new(Inner {
            meta: Arc::new(meta),
            ..Inner::clone(&self.0)
        }))
    }

    fn has(&self, hook: Hook) -> bool {
        self.0.exports.contains(Hook::set(hook as usize))
    }

    /// Whether the module needs the request head after the request was sent.
    fn needs_stored_head(&self) -> bool {
        self.has(Hook::ResponseModifier) || self.has(Hook::ErrorHandler)
    }

    /// Prepares the later hooks of the module for a request that goes on.
    fn forward(&self, ctx: &Exchange, mut parts: Parts, body: Body) -> Request {
        if self.has(Hook::ResponseModifier) {
            restore_if_match(&mut parts.headers);
        }
        if self.needs_stored_head() {
            ctx.locals()
                .insert(StoredHead::new(&parts, !body.is_end_stream(), ctx));
        }
        Request::from_parts(parts, body)
    }

    /// Whether requests pass if a hook fails.
    fn continues_on_error(&self) -> bool {
        self.0.meta.on_error == OnError::Continue
    }
}

#[async_trait::async_trait]
impl Hooks for JsModule {
    fn points(&self) -> HookSet {
        // These hooks need the request head, which is stored when the request passes.
        if self.needs_stored_head() {
            self.0.exports | HookSet::REQUEST_MODIFIER
        } else {
            self.0.exports
        }
    }

    fn name(&self) -> &str {
        &self.0.meta.name
    }

    fn sees_extensions(&self) -> bool {
        false
    }

    // The modifiers start at once, so that their futures need no room for the message and the arguments.
    fn request_modifier<'s, 'c, 'f>(
        &'s self,
        ctx: &'c Exchange,
        req: Request,
    ) -> BoxFuture<'f, Flow<Request>>
    where
        's: 'f,
        'c: 'f,
        Self: 'f,
    {
        let (mut parts, body) = req.into_parts();
        if !self.has(Hook::RequestModifier) {
            return Box::pin(ready(Ok(self.forward(ctx, parts, body))));
        }
        ctx.set_passed_module();
        let backup_headers = self.continues_on_error().then(|| parts.headers.clone());
        if self.has(Hook::ErrorHandler) {
            // If this hook fails, the module's own error handler runs and sees the original request.
            ctx.locals()
                .insert(StoredHead::new(&parts, !body.is_end_stream(), ctx));
        }
        let negotiation = Negotiation::new(&parts.method, &parts.headers);
        let (cursor, backup) = BodyBackup::split(body, BodySource::Request);
        let headers = std::mem::take(&mut parts.headers);
        let arguments = Arguments {
            hook: Hook::RequestModifier,
            request: Some(incoming(ctx, &parts, headers, cursor)),
            extra: ExtraArgument::Nothing,
        };
        let step = self.invoke(ctx, arguments, None, move |finished, value| {
            finished.request(value, &negotiation)
        });
        then(step, move |modified| {
            let body;
            match modified {
                Ok(ModifiedRequest::Same(headers, same)) => {
                    parts.headers = headers;
                    body = same;
                }
                Ok(ModifiedRequest::Replaced(new)) => {
                    parts.method = new.method;
                    parts.uri = new.uri;
                    parts.headers = new.headers;
                    body = new.body;
                }
                Ok(ModifiedRequest::Reply(response)) => return Err(Interrupt::Reply(response)),
                Err(error) => match (backup_headers, backup.take()) {
                    (Some(headers), Some(original_body)) => {
                        parts.headers = headers;
                        body = original_body;
                    }
                    _ => return Err(error.into()),
                },
            }
            Ok(self.forward(ctx, parts, body))
        })
    }

    async fn fetch_upstream(&self, ctx: &Exchange, head: &Parts) -> Flow<Option<Target>> {
        let length = head.headers.get(http::header::CONTENT_LENGTH);
        let has_body = length.is_some_and(|length| length != "0")
            || head.headers.contains_key(http::header::TRANSFER_ENCODING);
        let arguments = Arguments {
            hook: Hook::FetchUpstream,
            request: Some(StoredHead::new(head, has_body, ctx).0),
            extra: ExtraArgument::Nothing,
        };
        let chosen = self
            .invoke(ctx, arguments, None, |finished, value| {
                let target = finished.target(value)?;
                Ok((target, finished.context.borrow().request_headers()))
            })
            .await;
        match chosen {
            Err(_) if self.continues_on_error() => Ok(None),
            Err(error) => Err(error.into()),
            Ok((target, headers)) => {
                if let Some(mut headers) = headers.filter(|headers| *headers != head.headers) {
                    reframe(&mut headers, &head.headers);
                    ctx.set_attempt_headers(headers);
                }
                Ok(target)
            }
        }
    }

    async fn request_handler(&self, ctx: &Exchange, req: Request) -> Flow<Response> {
        match &self.0.assets {
            Some(assets) => self.handle_with_assets(assets, ctx, req, None).await,
            None => self.handle(ctx, req, None).await,
        }
    }

    fn request_handler_with_next<'s, 'c, 'f>(
        &'s self,
        ctx: &'c Exchange,
        req: Request,
        next: Next,
    ) -> BoxFuture<'f, Flow<Response>>
    where
        's: 'f,
        'c: 'f,
        Self: 'f,
    {
        if let Some(assets) = &self.0.assets {
            return self.handle_with_assets(assets, ctx, req, Some(next));
        }
        // DGate 1 and 2 called the handler only on routes without a service.
        if self.0.is_v1 && ctx.route().is_some_and(|route| route.service.is_some()) {
            return Box::pin(async move { Ok(next.run(req).await?) });
        }
        self.handle(ctx, req, Some(next))
    }

    fn response_modifier<'s, 'c, 'f>(
        &'s self,
        ctx: &'c Exchange,
        res: Response,
    ) -> BoxFuture<'f, Flow<Response>>
    where
        's: 'f,
        'c: 'f,
        Self: 'f,
    {
        let (mut parts, body) = res.into_parts();
        let (stored, negotiation) = StoredHead::load(ctx);
        let backup_headers = self.continues_on_error().then(|| parts.headers.clone());
        let negotiation = negotiation.with_response(ctx, parts.status, &parts.headers);
        let (cursor, backup) = BodyBackup::split(body, BodySource::Response);
        let arguments = Arguments {
            hook: Hook::ResponseModifier,
            request: stored,
            extra: ExtraArgument::Response(Box::new(GivenResponse {
                status: parts.status,
                headers: std::mem::take(&mut parts.headers),
                body: cursor,
            })),
        };
        let step = self.invoke(ctx, arguments, None, move |finished, value| {
            finished.response(value, &negotiation)
        });
        then(step, move |changed| match changed {
            Ok(ModifiedResponse::Same(status, headers, body)) => {
                parts.status = status;
                parts.headers = headers;
                Ok(Response::from_parts(parts, body))
            }
            Ok(ModifiedResponse::Replaced(mut response)) => {
                *response.extensions_mut() = parts.extensions;
                Ok(*response)
            }
            Err(error) => {
                Received::after_failure(ctx);
                match (backup_headers, backup.take()) {
                    (Some(headers), Some(original_body)) => {
                        parts.headers = headers;
                        Ok(Response::from_parts(parts, original_body))
                    }
                    _ => Err(error.into()),
                }
            }
        })
    }

    async fn error_handler(&self, ctx: &Exchange, err: Error) -> Result<Response, Error> {
        let (stored, negotiation) = StoredHead::load(ctx);
        let arguments = Arguments {
            hook: Hook::ErrorHandler,
            request: stored,
            extra: ExtraArgument::Error(Box::new(GatewayError::new(&err))),
        };
        let answer = self
            .invoke(
                ctx,
                arguments,
                None,
                move |finished, value| match as_response(&value) {
                    Some(_) => finished.reply(value, &negotiation).map(Some),
                    None if value.is_undefined() || value.is_null() => Ok(None),
                    None => {
                        Err(finished.type_error("errorHandler must return a Response or nothing"))
                    }
                },
            )
            .await;
        match answer {
            Ok(Some(response)) => Ok(*response),
            Ok(None) => Err(err),
            Err(_) if self.continues_on_error() => Err(err),
            Err(hook_error) => Err(hook_error),
        }
    }
}
