//! Implements `Hooks` for modules, so that they run like native plugins.

mod arguments;
mod assets;
mod authenticate;
mod batch;
mod callees;
mod complete;
mod cost;
mod entry;
mod errors;
mod forwarded;
mod handler;
mod invoke;
mod layer;
mod results;
mod scheduled;

pub use batch::{BatchEngine, Decision, DeliveredMessage, QueueBatch};

use crate::bridge::body_buffer::{BodyBackup, BodyCursor, BodySource};
use crate::bridge::dropped_headers::watch_request;
use crate::bridge::headers::replace_map;
use crate::bridge::message::{Negotiation, ReceivedResponses, SpecialHeaderFlags, reframe};
use crate::bridge::response::as_response;
use crate::bridge::upload::{PendingUpload, delay_reply};
use crate::bridge::validators::restore_if_match;
use crate::engine::code::Hook;
use crate::engine::env::{Env, Secrets};
use crate::engine::exception_log::ExceptionGroup;
use crate::engine::module_info::ModuleInfo;
use crate::engine::plugin_entry::PluginEntry;
use crate::engine::rejection::is_rejection;
use crate::invocation::group::Group;
use arguments::{Arguments, ExtraArgument, GatewayError, OriginalResponse, incoming};
pub(super) use callees::ReachableModules;
use complete::CompletionGuard;
use dgate_core::hook::{Completion, Flow, HookSet, Hooks, Position};
use dgate_core::internal::ExchangeInternals;
use dgate_core::internal::exchange::EntryId;
use dgate_core::internal::hook::{InPlaceModifiers, Modification};
use dgate_core::{BoxError, Error, Exchange, Next, Request, Response, Target};
use dgate_model::config::EntryPosition;
use dgate_model::resource::{self, Isolation, OnError};
use forwarded::ForwardedHead;
use futures_util::future::{BoxFuture, Either};
use http::request::Parts;
use invoke::then;
use results::{ModifiedRequest, ModifiedResponse};
use std::future::ready;
use std::sync::Arc;

pub(super) use assets::ModuleAssets;
pub use errors::{CallError, NotAPlugin};

/// A compiled JavaScript or TypeScript module. Cloning only increments a reference count.
#[derive(Clone)]
pub struct JsModule(pub(super) Arc<Inner>);

#[derive(Clone)]
pub(super) struct Inner {
    pub(super) meta: Arc<ModuleInfo>,
    pub(super) group: Arc<Group>,
    /// The exported hooks.
    pub(super) exports: HookSet,
    /// The hook that serves as the request handler: `requestHandler` or `fetch`.
    pub(super) handler: Hook,
    pub(super) scheduled: bool,
    /// Whether the module has `consumes`.
    pub(super) is_consumer: bool,
    /// Whether the module uses `api: v1`.
    pub(super) is_v1: bool,
    /// Whether the response modifier or error handler may access `ctx.request`.
    pub(super) may_use_sent_request: bool,
    /// Whether the module's group bundles `@opentelemetry/api`.
    pub(super) has_tracer: bool,
    /// Whether the module's hooks can pass a service to `ctx.next`.
    pub(super) may_call_services: bool,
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

    /// Whether the module's hooks may call a service by name. Needed by `dgate-snapshot`.
    #[doc(hidden)]
    pub fn may_call_services(&self) -> bool {
        self.0.may_call_services
    }

    /// Returns the latest exceptions of all versions of the module, most recent first. The flag is
    /// set for those that this version's source has thrown. Needed by `dgate-admin`.
    #[doc(hidden)]
    pub fn latest_exceptions(&self) -> Vec<(ExceptionGroup, bool)> {
        let meta = &self.0.meta;
        let with_flag = |group: ExceptionGroup| {
            let version = meta
                .maps
                .source_version(&meta.name, group.location.as_ref());
            let is_current = version == group.source_version;
            (group, is_current)
        };
        let groups = meta.metrics.exceptions.groups();
        groups.into_iter().map(with_flag).collect()
    }

    /// Returns a copy of the module with a route's `env` overrides. Needed by `dgate-snapshot`.
    #[doc(hidden)]
    pub fn with_env(&self, declared: &resource::Env, secrets: Secrets<'_>) -> Self {
        let mut meta = ModuleInfo::clone(&self.0.meta);
        let mut values = meta.env.values.clone();
        values.extend(Env::resolve(declared, secrets));
        meta.env = Env::new(&self.0.meta.env.namespace, values);
        Self(Arc::new(Inner {
            meta: Arc::new(meta),
            ..Inner::clone(&self.0)
        }))
    }

    fn has_hook(&self, hook: Hook) -> bool {
        self.0.exports.contains(Hook::set(hook as usize))
    }

    /// Whether the module needs the request head after the request was sent.
    fn needs_stored_head(&self) -> bool {
        self.has_hook(Hook::ResponseModifier) || self.has_hook(Hook::ErrorHandler)
    }

    /// Saves the data that the module's later hooks need before the request is forwarded.
    fn prepare_forwarding(&self, ctx: &Exchange, req: &mut Request) {
        if !self.needs_stored_head() {
            return;
        }
        let notable = SpecialHeaderFlags::from(req.headers());
        if notable.has_if_match && self.has_hook(Hook::ResponseModifier) {
            restore_if_match(req.headers_mut());
        }
        self.save_head(ctx, req, notable, self.0.may_use_sent_request);
    }

    /// Whether the module fails open (`on_error: continue`).
    fn continues_on_error(&self) -> bool {
        self.0.meta.on_error == OnError::Continue
    }

    fn record_ignored_failure(&self, hook: Hook) {
        self.0.meta.metrics.outages.record_ignored_failure(hook);
    }

    #[inline]
    fn run_request_modifier<'a>(
        &'a self,
        ctx: &'a Exchange,
        req: &'a mut Request,
    ) -> Modification<'a> {
        if !self.has_hook(Hook::RequestModifier) {
            self.prepare_forwarding(ctx, req);
            return Either::Left(ready(Ok(())));
        }
        ctx.mark_passed_through_module();
        let backup_headers = self
            .continues_on_error()
            .then(|| Box::new(req.headers().clone()));
        let notable = SpecialHeaderFlags::from(req.headers());
        if self.has_hook(Hook::ErrorHandler) {
            // If this hook fails, the module's own error handler runs and sees the original
            // request.
            self.save_head(ctx, req, notable, true);
        }
        let negotiation = Negotiation::new(req.method(), req.headers(), notable);
        let (cursor, backup) = BodyBackup::split(
            ctx,
            &self.0.meta,
            std::mem::take(req.body_mut()),
            BodySource::Request,
        );
        let body_start = cursor.as_ref().map(BodyCursor::origin);
        let has_body = body_start.is_some();
        let headers = std::mem::take(req.headers_mut());
        let arguments = Arguments {
            hook: Hook::RequestModifier,
            request: Some(incoming(ctx, req.method(), req.uri(), headers, cursor)),
            extra: ExtraArgument::Nothing,
        };
        let hook_result = self.invoke(ctx, arguments, None, move |finished, value| {
            let upload =
                PendingUpload::find(finished.ctx, finished.vm, body_start.as_ref(), &value);
            let mut modified = finished.request(value, &negotiation)?;
            if let Some(upload) = upload
                && let ModifiedRequest::Reply(response) = &mut modified
            {
                upload.attach(response);
            }
            Ok(modified)
        });
        let modification = then(hook_result, move |modified| {
            match modified {
                Ok(modified) => modified.apply_to(req)?,
                Err(error) if is_rejection(&error) => return Err(error.into()),
                Err(error) => {
                    let Some(headers) = backup_headers else {
                        return Err(error.into());
                    };
                    let Some(body) = backup.take() else {
                        return Err(error.into());
                    };
                    self.record_ignored_failure(Hook::RequestModifier);
                    *req.headers_mut() = *headers;
                    *req.body_mut() = body;
                }
            }
            self.prepare_forwarding(ctx, req);
            Ok(())
        });
        if has_body {
            delay_reply(modification)
        } else {
            modification
        }
    }
}

impl InPlaceModifiers for JsModule {
    fn modify_request<'a>(&'a self, ctx: &'a Exchange, req: &'a mut Request) -> Modification<'a> {
        if !self.authenticates() {
            return self.run_request_modifier(ctx, req);
        }
        Either::Right(Box::pin(async move {
            self.authenticate(ctx, req).await?;
            self.run_request_modifier(ctx, req).await
        }))
    }

    fn note_request(&self, ctx: &Exchange, req: &mut Request) {
        self.prepare_forwarding(ctx, req);
    }

    fn modify_response<'a>(&'a self, ctx: &'a Exchange, res: &'a mut Response) -> Modification<'a> {
        let ForwardedHead {
            request,
            negotiation,
        } = self.saved_head(ctx);
        let backup_headers = self
            .continues_on_error()
            .then(|| Box::new(res.headers().clone()));
        let negotiation = negotiation.with_response(ctx, &self.0.meta, res.status(), res.headers());
        let (cursor, backup) = BodyBackup::split(
            ctx,
            &self.0.meta,
            std::mem::take(res.body_mut()),
            BodySource::Response,
        );
        let arguments = Arguments {
            hook: Hook::ResponseModifier,
            request,
            extra: ExtraArgument::Response(Box::new(OriginalResponse {
                status: res.status(),
                headers: std::mem::take(res.headers_mut()),
                body: cursor,
            })),
        };
        let hook_result = self.invoke(ctx, arguments, None, move |finished, value| {
            finished.response(value, &negotiation)
        });
        then(hook_result, move |modified| {
            match modified {
                Ok(ModifiedResponse::InPlace(status, headers, body)) => {
                    *res.status_mut() = status;
                    replace_map(res.headers_mut(), headers.into_map());
                    *res.body_mut() = body;
                }
                Ok(ModifiedResponse::Replaced(mut new)) => {
                    *new.extensions_mut() = std::mem::take(res.extensions_mut());
                    *res = *new;
                }
                Err(error) => {
                    ReceivedResponses::after_failure(ctx, &self.0.meta);
                    if is_rejection(&error) {
                        return Err(error.into());
                    }
                    let Some(headers) = backup_headers else {
                        return Err(error.into());
                    };
                    let Some(body) = backup.take() else {
                        return Err(error.into());
                    };
                    self.record_ignored_failure(Hook::ResponseModifier);
                    *res.headers_mut() = *headers;
                    *res.body_mut() = body;
                }
            }
            Ok(())
        })
    }
}

#[async_trait::async_trait]
impl Hooks for JsModule {
    fn points(&self) -> HookSet {
        // The request modifier phase also saves the request head for later hooks and runs
        // `authenticate`.
        if self.needs_stored_head() || self.authenticates() {
            self.0.exports | HookSet::REQUEST_MODIFIER
        } else {
            self.0.exports
        }
    }

    fn name(&self) -> &str {
        match &self.0.meta.plugin {
            Some(entry) => entry.name.as_str(),
            None => &self.0.meta.name,
        }
    }

    fn sees_extensions(&self) -> bool {
        false
    }

    fn handler_position(&self) -> Position {
        // The handler of a module without its own only serves assets.
        if !self.javascript_hooks().contains(HookSet::REQUEST_HANDLER) {
            return Position::Last;
        }
        match self.exported_position() {
            Some(EntryPosition::Last) => Position::Last,
            Some(EntryPosition::Listed) => Position::Listed,
            // A legacy handler takes the place of a missing service, and cannot pass a request on.
            _ if self.0.is_v1 => Position::Last,
            _ => Position::Undeclared,
        }
    }

    fn serves_assets(&self) -> bool {
        self.has_assets()
    }

    fn in_place(&self) -> Option<&dyn InPlaceModifiers> {
        Some(self)
    }

    async fn request_modifier(&self, ctx: &Exchange, mut req: Request) -> Flow<Request> {
        self.modify_request(ctx, &mut req).await?;
        Ok(req)
    }

    async fn fetch_upstream(&self, ctx: &Exchange, head: &Parts) -> Flow<Option<Target>> {
        let length = head.headers.get(http::header::CONTENT_LENGTH);
        let has_body = length.is_some_and(|length| length != "0")
            || head.headers.contains_key(http::header::TRANSFER_ENCODING);
        let mut request = incoming(ctx, &head.method, &head.uri, head.headers.clone(), None);
        request.is_body_unavailable = has_body;
        let arguments = Arguments {
            hook: Hook::FetchUpstream,
            request: Some(request),
            extra: ExtraArgument::Nothing,
        };
        let chosen = self
            .invoke(ctx, arguments, None, |finished, value| {
                let target = finished.target(value)?;
                Ok((target, finished.context.borrow().request_headers()))
            })
            .await;
        match chosen {
            Err(error) if self.continues_on_error() && !is_rejection(&error) => {
                self.record_ignored_failure(Hook::FetchUpstream);
                Ok(None)
            }
            Err(error) => Err(error.into()),
            Ok((target, headers)) => {
                if let Some(mut headers) = headers.filter(|headers| *headers != head.headers) {
                    watch_request(&self.0.meta, ctx, &head.headers, &headers);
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

    async fn response_modifier(&self, ctx: &Exchange, mut res: Response) -> Flow<Response> {
        self.modify_response(ctx, &mut res).await?;
        Ok(res)
    }

    async fn error_handler(&self, ctx: &Exchange, err: Error) -> Result<Response, Error> {
        let ForwardedHead {
            request,
            negotiation,
        } = self.saved_head(ctx);
        let arguments = Arguments {
            hook: Hook::ErrorHandler,
            request,
            extra: ExtraArgument::Error(Box::new(GatewayError::new(&err))),
        };
        let result = self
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
        match result {
            Ok(Some(response)) => Ok(*response),
            Ok(None) => Err(err),
            Err(error) if self.continues_on_error() && !is_rejection(&error) => {
                self.record_ignored_failure(Hook::ErrorHandler);
                Err(err)
            }
            Err(hook_error) => Err(hook_error),
        }
    }

    async fn request_complete(
        &self,
        ctx: &Exchange,
        head: &Parts,
        result: &Completion,
    ) -> Result<(), BoxError> {
        self.complete(ctx, head, result).await;
        Ok(())
    }

    async fn token_cost(
        &self,
        ctx: &Exchange,
        call: &serde_json::Value,
    ) -> Result<serde_json::Value, BoxError> {
        self.price(ctx, call).await
    }

    fn completion_guard(&self) -> Option<Box<dyn Send>> {
        Some(Box::new(CompletionGuard::new(self.0.meta.services.clone())))
    }

    fn entry_id(&self) -> Option<EntryId> {
        self.0.meta.plugin.as_ref().map(PluginEntry::id)
    }
}
