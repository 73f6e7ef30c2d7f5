//! Implements `ctx.next(request, { service })` in hooks other than the request handler. They have no
//! rest of the route to forward to, so the request goes straight to the service's plugins, and does
//! not replace the client's request.

use super::coding::{narrow_accept_encoding, offers_unsupported};
use super::message::ReceivedResponses;
use super::next::unusable_service;
use super::operation::{self, FetchResponse, SideResponse};
use super::request::Request;
use super::validators::restore_if_match;
use crate::engine::call::{Call, Wait};
use crate::engine::operation::Outcome;
use crate::engine::plugin_entry::PluginEntry;
use crate::engine::vm::Vm;
use crate::engine::waits::WaitKind;
use dgate_core::content::is_signed;
use dgate_core::internal::upstream::{AssignedHeader, SideCall};
use dgate_core::reply::problem;
use dgate_core::{Error, ErrorKind};
use futures_util::FutureExt;
use rquickjs::{Class, Ctx, Exception, Promise, Result};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// Whether `ctx.next` makes a side call in this invocation.
pub(super) fn is_available(call: &Call) -> bool {
    !call.is_handler && !call.closed.load(Relaxed) && call.module.links.caller.is_none()
}

/// Starts a side call. `call` is the hook's invocation, and `original` is the request that the hook
/// received. Building the request may take its body, so that happens after the service was found.
pub(super) fn begin<'js>(
    ctx: &Ctx<'js>,
    vm: &Vm<'js>,
    call: &Arc<Call>,
    original: Option<Class<'js, Request<'js>>>,
    build_request: impl FnOnce() -> Result<Request<'js>>,
    service: String,
) -> Result<Promise<'js>> {
    let Some(original) = original else {
        let message = "ctx.next: this hook has no request, so it cannot call a service";
        return Err(Exception::throw_type(ctx, message));
    };
    let module = &call.module;
    let entry = module.plugin.as_ref().map(PluginEntry::id);
    let side_call = SideCall::new(&call.exchange(), &module.name, entry, &service)
        .map_err(|error| unusable_service(ctx, call, &service, &error))?;
    let request = build_request()?;
    if request.lacks_body() {
        let message = "ctx.next: this hook cannot send the body of the client's request: pass a URL, or set `body`";
        return Err(Exception::throw_type(ctx, message));
    }
    operation::begin_infallible(ctx, vm, request.signal_if_any(), || {
        let current = vm.call(ctx, "ctx.next")?;
        current.count_fetch(ctx)?;
        call.check_outbound_method(ctx, &request.method)?;
        // The service learns the client's IP address and identity, so a cache hit must not skip a
        // `fetchUpstream` that asks it.
        call.set_depends_on_client();
        let url = request.href();
        // A later hook sees the request as it passed the module, which may be before authentication.
        let needs_identity = request.inherits_identity && call.runs_after_upstream.load(Relaxed);
        let watched_before = AssignedHeader::count(&current.exchange());
        let parts = request.into_forwarded(ctx, vm, &*original.try_borrow()?)?;
        let mut request = dgate_core::Request::new(parts.body);
        *request.method_mut() = parts.method;
        *request.uri_mut() = parts.uri;
        *request.headers_mut() = parts.headers;
        AssignedHeader::move_to_request(&current.exchange(), watched_before, &mut request);
        if needs_identity {
            side_call.add_identity(request.headers_mut());
        }
        restore_if_match(request.headers_mut());
        if offers_unsupported(request.headers()) && !is_signed(&request) {
            narrow_accept_encoding(request.headers_mut());
        }
        let wait = Wait::begin(&current, WaitKind::Next);
        let work = send(call.clone(), side_call, request, service, url);
        Ok((current, work.inspect(move |_| drop(wait))))
    })
}

/// Sends the request. Gateway errors become error responses, as they do in a request handler.
async fn send(
    call: Arc<Call>,
    side_call: SideCall,
    request: dgate_core::Request,
    service: String,
    url: String,
) -> Outcome {
    let response = side_call.send(request).await.unwrap_or_else(|error| {
        let error = Error::classify(error);
        let exchange = call.exchange();
        // The access log describes only the client's request. A client can cause other rejections,
        // such as 401 and 429, at will.
        let needs_attention =
            error.status().is_server_error() || error.kind() == ErrorKind::Forbidden;
        let level = if needs_attention { "warn" } else { "debug" };
        let message = format!("ctx.next failed for service `{service}`: {error}");
        call.module.log(&exchange, level, &message);
        problem(&error, exchange.id())
    });
    ReceivedResponses::record_fetched(&call, &response);
    Outcome::Object(Box::new(SideResponse(FetchResponse {
        response,
        url,
        redirected: false,
    })))
}
