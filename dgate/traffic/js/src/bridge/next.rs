//! Implements `ctx.next()`, with which a request handler forwards a request to the rest of its
//! route. Other hooks can only call a service, which `side_call.rs` implements.
//!
//! In a `fetch` handler, the global `fetch` does the same for a request that is derived from the
//! client's request and targets the same host.

use super::cf::CONNECTING_IP;
use super::coding::{narrow_accept_encoding, offers_unsupported};
use super::framing::set_header;
use super::message::ReceivedResponses;
use super::operation::{self, FetchResponse, ServiceResponse};
use super::request::{ReplacementRequest, Request};
use super::validators::restore_if_match;
use crate::engine::call::{Call, Wait};
use crate::engine::forwarding::{CallResult, Forwarding};
use crate::engine::module_info::ModuleInfo;
use crate::engine::operation::{Outcome, throw_dom};
use crate::engine::plugin_entry::PluginEntry;
use crate::engine::text::Text;
use crate::engine::vm::Vm;
use crate::engine::waits::WaitKind;
use dgate_core::content::is_signed;
use dgate_core::exchange::ServiceChoice;
use dgate_core::internal::ExchangeInternals;
use dgate_core::internal::exchange::CallRecord;
use dgate_core::internal::pipeline::{
    ChoiceError, FoundService, begin_repeating, count_nested_call,
};
use dgate_core::internal::reply::{remove_error_marks, set_relayed};
use dgate_core::internal::upstream::AssignedHeader;
use dgate_core::layer::trace::TRACEPARENT;
use dgate_core::reply::{error_to_response, problem};
use dgate_core::{Error, Exchange, Next, Response};
use futures_util::FutureExt;
use http::header::{ACCEPT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, HeaderMap};
use http::request::Parts;
use http_body::Body as _;
use parking_lot::MappedMutexGuard;
use rquickjs::{Class, Ctx, Exception, FromJs, Object, Promise, Result, Value};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

const LOG_TARGET: &str = "dgate::js::bridge::next";

/// Maximum number of calls by one handler, unless `limits.fetches` is higher.
const MAX_CALLS: u32 = 50;

/// The options that `ctx.next` accepts: `service`, and the standard and Cloudflare `RequestInit`
/// fields. Most have no effect.
const OPTIONS: [&str; 20] = [
    "service",
    "method",
    "headers",
    "body",
    "signal",
    "redirect",
    "duplex",
    "cache",
    "credentials",
    "integrity",
    "keepalive",
    "mode",
    "priority",
    "referrer",
    "referrerPolicy",
    "window",
    "cf",
    "encodeResponseBody",
    "fetcher",
    "url",
];

/// The request that `ctx.passThroughOnException()` saves in the handler's call-local storage.
#[derive(Clone)]
pub(crate) struct PassThrough {
    module: Arc<str>,
    head: Parts,
    writes_before: Option<WriteCount>,
}

/// The number of non-idempotent requests that modules have forwarded for one client request.
#[derive(Clone, Copy, Default, PartialEq)]
struct WriteCount(u64);

impl PassThrough {
    /// Takes the saved request head, unless sending it could repeat a write.
    pub(crate) fn take(exchange: &Exchange, module: &ModuleInfo) -> Option<Parts> {
        let saved = exchange.locals().remove::<Self>()?;
        let writes = exchange.request_locals().get().copied();
        if saved.module != module.name || saved.writes_before != writes {
            return None;
        }
        Some(saved.head)
    }
}

fn lock_forwarding<'a>(
    ctx: &Ctx<'_>,
    call: &'a Call,
    what: &str,
) -> Result<MappedMutexGuard<'a, Forwarding>> {
    let found = parking_lot::MutexGuard::try_map(call.forwarding.lock(), Option::as_mut).ok();
    found.ok_or_else(|| {
        if call.closed.load(Relaxed) {
            throw_dom(ctx, "AbortError", &call.describe_end(""))
        } else if call.module.links.caller.is_some() {
            Exception::throw_type(
                ctx,
                &format!("{what} is not available in a service binding call, which has no route"),
            )
        } else {
            Exception::throw_type(
                ctx,
                &format!("{what} is only available in `fetch` and `requestHandler`, unless it calls a service: write `ctx.next(request, {{ service }})`"),
            )
        }
    })
}

/// Resolves the `service` option of a handler's `ctx.next`.
pub(super) fn chosen_service(ctx: &Ctx<'_>, call: &Call, name: &str) -> Result<FoundService> {
    let forwarding = lock_forwarding(ctx, call, "ctx.next")?;
    let mut skipped = Vec::new();
    // The handler may be a plugin of the service that it names, and must not call itself.
    if let Some(choice) = forwarding.extensions.get::<ServiceChoice>()
        && *choice.name == *name
    {
        skipped.clone_from(&choice.skipped_entries);
        skipped.extend(call.module.plugin.as_ref().map(PluginEntry::id));
    }
    let next = forwarding.next.clone();
    drop(forwarding);
    let found = next.find_service(name, &skipped);
    found.map_err(|error| unusable_service(ctx, call, name, &error))
}

/// Throws the exception for a `service` option that cannot be resolved.
pub(super) fn unusable_service(
    ctx: &Ctx<'_>,
    call: &Call,
    name: &str,
    error: &ChoiceError,
) -> rquickjs::Error {
    let reason = match error {
        ChoiceError::Unknown => {
            format!("it does not exist in namespace `{}`", call.module.namespace)
        }
        ChoiceError::TooManyCalls(error) => error.to_string(),
        ChoiceError::NotOffered => "only a module on a route can select a service".to_owned(),
    };
    let message = format!("ctx.next: cannot use service `{name}`: {reason}");
    Exception::throw_type(ctx, &message)
}

/// Checks the options of `ctx.next`, and returns their `service`.
pub(super) fn service_name<'js>(
    ctx: &Ctx<'js>,
    call: &Call,
    options: Option<&Value<'js>>,
) -> Result<Option<String>> {
    let Some(options) = options.and_then(Value::as_object) else {
        return Ok(None);
    };
    check_option_names(ctx, call, options)?;
    let name: Value = options.get("service")?;
    if name.is_undefined() {
        return Ok(None);
    }
    if !call.module.permissions.may_choose_service {
        let message = "ctx.next: a private module cannot choose a service: remove the option `service`, and set the service on the route";
        return Err(Exception::throw_type(ctx, message));
    }
    if !name.is_string() {
        let message = "ctx.next: `service` must be the name of a service";
        return Err(Exception::throw_type(ctx, message));
    }
    let Text(name) = Text::from_js(ctx, name)?;
    Ok(Some(name))
}

/// Throws for a misspelt option, because the request would go to another service or lack a change.
/// Other unknown options only cause a warning, because libraries add their own to a `RequestInit`.
fn check_option_names<'js>(ctx: &Ctx<'js>, call: &Call, options: &Object<'js>) -> Result<()> {
    // Skip a `Request` that is passed as options, because frameworks add custom properties that
    // would cause false warnings.
    if options.instance_of::<Request<'js>>() {
        return Ok(());
    }
    for name in options.keys::<String>() {
        let name = name?;
        if !OPTIONS.contains(&name.as_str()) {
            if let Some(option) = misspelt_option(&name)
                && !options.contains_key(option)?
            {
                let message =
                    format!("ctx.next: unknown option `{name}`: did you mean `{option}`?");
                return Err(Exception::throw_type(ctx, &message));
            }
            let message = format!(
                "ctx.next: the unknown option `{name:.64}` is ignored: expected `service`, or an option of `new Request`"
            );
            call.module.warn_once(&call.exchange(), &message);
        }
    }
    Ok(())
}

/// Returns the option with an effect that the unknown option `name` probably means.
fn misspelt_option(name: &str) -> Option<&'static str> {
    const MAX_NAME_BYTES: usize = 16;
    if name.len() > MAX_NAME_BYTES {
        return None;
    }
    let name = name.to_ascii_lowercase().replace('_', "");
    if name == "servicename" {
        return Some("service");
    }
    let is_similar = |option: &&str| strsim::osa_distance(&name, option) <= 1;
    ["service", "method", "headers", "body", "signal"]
        .into_iter()
        .find(is_similar)
}

/// Returns the `ctx` of the `fetch` handler that should forward this request, or `None` for an
/// ordinary outbound request.
pub(crate) fn forwarding_handler<'js>(
    ctx: &Ctx<'js>,
    vm: &Vm<'js>,
    request: &Request<'js>,
) -> Result<Option<Object<'js>>> {
    let Some(origin_handler) = &request.origin_handler else {
        return Ok(None);
    };
    let is_callee = vm
        .current
        .borrow()
        .as_ref()
        .is_some_and(|call| call.module.links.caller.is_some());
    if is_callee || !origin_handler.has_same_host(&request.href()) {
        return Ok(None);
    }
    let context = vm.contexts.borrow().get(origin_handler.call).cloned();
    let ended_error = || {
        throw_dom(
            ctx,
            "AbortError",
            "the handler has ended: pass this work to `ctx.waitUntil`",
        )
    };
    context.map(Some).ok_or_else(ended_error)
}

/// Starts forwarding `request`, of which JavaScript can access only the signal. `call` is the
/// handler's invocation, and `original` is the request that the handler received.
pub(super) fn begin<'js>(
    ctx: &Ctx<'js>,
    vm: &Vm<'js>,
    call: Arc<Call>,
    original: Option<Class<'js, Request<'js>>>,
    request: Request<'js>,
    service: Option<FoundService>,
) -> Result<Promise<'js>> {
    operation::begin_infallible(ctx, vm, request.signal_if_any(), || {
        let current = vm.call(ctx, "ctx.next")?;
        let (mut next, number) = count_call(ctx, &call)?;
        let url = request.href();
        let original = original.ok_or(rquickjs::Error::Unknown)?;
        // A shadow request may always be forwarded with its original method.
        if request.method != original.try_borrow()?.method {
            call.check_outbound_method(ctx, &request.method)?;
        }
        let watched_before = AssignedHeader::count(&current.exchange());
        let replacement = request.into_forwarded(ctx, vm, &*original.try_borrow()?)?;
        let is_fetch = original.try_borrow()?.origin_handler.is_some();
        let mut request = build_request(
            &*lock_forwarding(ctx, &call, "ctx.next")?,
            replacement,
            is_fetch,
        );
        AssignedHeader::move_to_request(&current.exchange(), watched_before, &mut request);
        restore_if_match(request.headers_mut());
        if let Some(service) = service {
            next = next.choose_service(service, &mut request);
        }
        if !request.method().is_idempotent() {
            let exchange = call.exchange();
            let mut locals = exchange.request_locals();
            locals.get_or_insert_default::<WriteCount>().0 += 1;
        }
        let wait = Wait::begin(&current, WaitKind::Next);
        let work = run(call, next, number, request, url).inspect(move |_| drop(wait));
        Ok((current, work))
    })
}

/// Enforces the call limit. Returns the rest of the route and the new call's sequence number.
fn count_call(ctx: &Ctx<'_>, call: &Call) -> Result<(Next, u32)> {
    let exchange = call.exchange();
    let (next, calls, is_nested) = {
        let mut forwarding = lock_forwarding(ctx, call, "ctx.next")?;
        let progress = forwarding.progress.get_or_insert_default();
        progress.calls += 1;
        if progress.calls == 2 {
            progress.repeats_are_nested = begin_repeating(&exchange);
        }
        let calls = progress.calls;
        let is_nested = progress.repeats_are_nested;
        (forwarding.next.clone(), calls, is_nested)
    };
    let limit = call.module.limits.fetches.max(MAX_CALLS);
    if call.serves_socket() {
        // Each message resets this limit.
        call.count_fetch(ctx)?;
    } else if calls > limit {
        let message = format!(
            "ctx.next: this hook call has forwarded its request {limit} times (limits.fetches)"
        );
        return Err(Exception::throw_type(ctx, &message));
    }
    if is_nested && let Err(error) = count_nested_call(&exchange) {
        return Err(Exception::throw_type(ctx, &format!("ctx.next: {error}")));
    }
    Ok((next, calls))
}

/// Builds the Rust request, restoring the HTTP version, extensions and headers that are hidden from
/// JavaScript.
fn build_request(
    forwarding: &Forwarding,
    replacement: ReplacementRequest,
    is_fetch: bool,
) -> dgate_core::Request {
    let mut request = dgate_core::Request::new(replacement.body);
    *request.method_mut() = replacement.method;
    *request.uri_mut() = replacement.uri;
    *request.version_mut() = forwarding.version;
    *request.headers_mut() = replacement.headers;
    request.extensions_mut().clone_from(&forwarding.extensions);
    if is_fetch {
        restore_connecting_ip(forwarding, request.headers_mut());
        restore_traceparent(forwarding, request.headers_mut());
    }
    request
}

fn restore_traceparent(forwarding: &Forwarding, headers: &mut HeaderMap) {
    if let Some(progress) = &forwarding.progress
        && let Some(traceparent) = &progress.hidden_traceparent
        && !headers.contains_key(TRACEPARENT)
    {
        drop(headers.try_insert(TRACEPARENT, traceparent.clone()));
    }
}

fn restore_connecting_ip(forwarding: &Forwarding, headers: &mut HeaderMap) {
    let client_value = forwarding
        .progress
        .as_ref()
        .and_then(|progress| progress.connecting_ip.clone());
    if headers.remove(CONNECTING_IP).is_some()
        && let Some(client_value) = client_value
    {
        drop(headers.try_insert(CONNECTING_IP, client_value));
    }
}

/// Runs the rest of the route. Nothing may run before the first poll, because the route may
/// re-enter the same engine.
async fn run(
    call: Arc<Call>,
    next: Next,
    number: u32,
    mut request: dgate_core::Request,
    url: String,
) -> Outcome {
    let accept_encoding = request.headers().get(ACCEPT_ENCODING).cloned();
    if offers_unsupported(request.headers()) && !is_signed(&request) {
        narrow_accept_encoding(request.headers_mut());
    }
    let (response, outcome) = match next.run_module_call(request).await {
        Ok(mut response) => {
            declare_known_length(&mut response);
            let extensions = std::mem::take(response.extensions_mut());
            (response, Ok(extensions))
        }
        Err(error) => {
            let error = Error::classify(error);
            let exchange = call.exchange();
            tracing::event!(
                target: LOG_TARGET,
                tracing::Level::DEBUG,
                exchange.id = exchange.id(), trace_id = exchange.trace_id(), module = &*call.module.name, %error,
                "ctx.next failed"
            );
            (problem(&error, exchange.id()), Err(error))
        }
    };
    ReceivedResponses::record_forwarded(&call, accept_encoding, &response);
    let result = CallResult {
        number,
        status: response.status(),
        has_body: !response.body().is_end_stream(),
        was_read: false,
        follows_wait_until: call.has_wait_until.load(Relaxed),
        outcome,
    };
    if let Some(forwarding) = &mut *call.forwarding.lock() {
        let progress = forwarding.progress.get_or_insert_default();
        if progress.has_responded || call.exchange().has_ended() {
            warn_if_failed(&call, &result);
        }
        progress.results.push(result);
    }
    let fetched = FetchResponse {
        response,
        url,
        redirected: false,
    };
    Outcome::Object(Box::new(ServiceResponse {
        fetched,
        call_number: number,
    }))
}

/// Adds `Content-Length` to a later module's response, whose length is only in its body's size
/// hint. The calling module needs the header to keep the length in a `FixedLengthStream`.
fn declare_known_length(response: &mut Response) {
    if let Some(length @ 1..) = response.body().size_hint().exact()
        && !response.headers().contains_key(CONTENT_LENGTH)
    {
        set_header(response.headers_mut(), CONTENT_LENGTH, length.into());
    }
}

/// Logs a failed background call, which neither the client nor the access log sees.
fn warn_if_failed(call: &Call, result: &CallResult) {
    let reason = match &result.outcome {
        Err(error) => error.to_string(),
        Ok(_) if result.status.is_server_error() => format!("status {}", result.status),
        Ok(_) => return,
    };
    let message = format!("ctx.next failed in the background: {reason}");
    call.module.log(&call.exchange(), "warn", &message);
}

/// Logs the background calls that failed before the handler responded with `status`.
///
/// A promise does not reveal what it waits for, so any call that ended after `waitUntil` may be
/// background work. So may the last call, if the handler passed it to `waitUntil` later, or
/// responded with 202. A failure that the client sees needs no warning.
fn warn_of_earlier_failures(call: &Call, results: &[CallResult], status: http::StatusCode) {
    let has_deferred_work =
        call.has_wait_until.load(Relaxed) || status == http::StatusCode::ACCEPTED;
    if !has_deferred_work || status.is_server_error() {
        return;
    }
    for (index, result) in results.iter().enumerate() {
        let is_last = index + 1 == results.len();
        if result.status != status && (result.follows_wait_until || is_last) {
            warn_if_failed(call, result);
        }
    }
}

/// Gives a handler's response what JavaScript cannot represent of the `ctx.next` call that it comes
/// from.
pub(crate) fn restore(call: &Call, response: &mut Response) {
    let record = responding_record(call, response.status());
    restore_extensions(call, response);
    if let Some(record) = record {
        CallRecord::pass_on(&record, response.extensions_mut());
    }
}

/// Returns extensions with the record of the call that the access log names, or `None` if there is
/// nothing to choose between.
///
/// A handler declares that call by returning its `Response` or its body, or by passing the `Response`
/// as the options of a new one. Otherwise the response is the handler's own, and the log names the
/// call that it most likely used, but no background work.
fn responding_record(call: &Call, status: http::StatusCode) -> Option<http::Extensions> {
    let has_wait_until = call.has_wait_until.load(Relaxed);
    let forwarding = call.forwarding.lock();
    let progress = forwarding.as_ref()?.progress.as_ref()?;
    if progress.calls == 0 || progress.calls == 1 && !has_wait_until {
        return None;
    }
    let mut results = progress.results.iter();
    let responding = match progress.returned_body.or(progress.returned_head) {
        Some(number) => results.find(|result| result.number == number),
        None => results
            .filter(|result| result.was_read || !result.follows_wait_until)
            .max_by_key(|result| {
                (
                    !result.follows_wait_until,
                    result.was_read,
                    result.status == status,
                )
            }),
    };
    let mut record = http::Extensions::new();
    match responding.map(|result| &result.outcome) {
        Some(Ok(extensions)) => CallRecord::pass_on(extensions, &mut record),
        Some(Err(error)) => CallRecord::pass_on(error.attachments(), &mut record),
        None if has_wait_until => CallRecord::attach_empty(&call.exchange(), &mut record),
        None => return None,
    }
    Some(record)
}

/// Copies the extensions of the originating `ctx.next` call to a handler's response, so that errors
/// are logged and handled as they would be without the handler.
///
/// Response modifiers skip responses with error extensions. These extensions are therefore kept
/// only if the body is still the error itself. Otherwise data from another call could bypass the
/// modifiers.
fn restore_extensions(call: &Call, response: &mut Response) {
    let Some((result, is_same_content)) = take_originating_call(call, response) else {
        return;
    };
    match result.outcome {
        Ok(extensions) => {
            *response.extensions_mut() = extensions;
            if !is_same_content {
                remove_error_marks(response);
            }
        }
        Err(error) if is_same_content => {
            let (head, _) = error_to_response(&call.exchange(), error.into(), false).into_parts();
            *response.extensions_mut() = head.extensions;
        }
        Err(error) => return CallRecord::pass_on(error.attachments(), response.extensions_mut()),
    }
    set_relayed(response, true);
}

/// Returns the `ctx.next` call that a response comes from, and whether the response contains only
/// that call's content.
fn take_originating_call(call: &Call, response: &Response) -> Option<(CallResult, bool)> {
    let mut forwarding = call.forwarding.lock();
    let progress = forwarding.as_mut()?.progress.as_mut()?;
    let mut results = std::mem::take(&mut progress.results);
    progress.has_responded = true;
    warn_of_earlier_failures(call, &results, response.status());
    let is_problem = response
        .headers()
        .get(CONTENT_TYPE)
        .is_some_and(|kind| kind == "application/problem+json");
    // A handler may add a field to a problem document, or translate it.
    let is_edited_problem = is_problem && results.len() == 1;
    results.retain(|result| result.status == response.status());
    if let Some(number) = progress.returned_body {
        let result = results.into_iter().find(|result| result.number == number)?;
        return Some((result, true));
    }
    let is_empty = response.body().is_end_stream();
    if is_empty && let Some(position) = results.iter().rposition(|result| !result.has_body) {
        return Some((results.swap_remove(position), true));
    }
    Some((results.pop()?, is_edited_problem))
}

/// `ctx.passThroughOnException()`
pub(super) fn pass_through<'js>(
    ctx: &Ctx<'js>,
    call: &Call,
    original: Option<Class<'js, Request<'js>>>,
) -> Result<()> {
    if call.forwarding.lock().is_none() {
        return Ok(());
    }
    let Some(original) = original else {
        return Ok(());
    };
    let original = original.try_borrow()?;
    let Some(replacement) = original.head() else {
        return Ok(());
    };
    let forwarding = lock_forwarding(ctx, call, "ctx.passThroughOnException")?;
    if replacement.method.is_idempotent()
        || forwarding
            .progress
            .as_ref()
            .is_none_or(|progress| progress.calls == 0)
    {
        let mut head = build_request(&forwarding, replacement, original.origin_handler.is_some())
            .into_parts()
            .0;
        // The extensions may contain the exchange, which would then never be dropped.
        head.extensions.remove::<Exchange>();
        let exchange = call.exchange();
        let writes_before = exchange.request_locals().get().copied();
        exchange.set_call_var(PassThrough {
            module: call.module.name.clone(),
            head,
            writes_before,
        });
    }
    Ok(())
}
