//! Records an exchange's [timeline](crate::timeline) of spans.
//!
//! A `Recording` holds a request's tracing state. Its spans are used for OpenTelemetry export, for
//! the `Server-Timing` header that a debug token enables, and for live traces (`dgate trace`).

use crate::exchange::{Exchange, RouteInfo};
use crate::timeline::{Context, Recording, Timeline};
use http::HeaderMap;
use std::sync::Arc;

/// Returns the timeline if the request is sampled, carries a debug token or is traced live.
/// Shadow requests are never recorded.
#[inline]
pub(crate) fn timeline(ctx: &Exchange) -> Option<&Timeline> {
    recording(ctx)?.timeline()
}

#[inline]
pub(crate) fn recording(ctx: &Exchange) -> Option<&Recording> {
    ctx.request().recording.as_deref()
}

/// Returns the trace context if trace export is enabled.
pub(crate) fn trace_context(ctx: &Exchange) -> Option<&Context> {
    recording(ctx)?.current().context.as_ref()
}

/// Sets the recording of a new exchange.
pub(crate) fn with_recording(mut ctx: Exchange, recording: Recording) -> Exchange {
    if let Some(request) = ctx.request_mut() {
        request.recording = Some(Box::new(recording));
    }
    ctx
}

/// Records the matched path pattern in the trace, if any.
#[inline]
pub fn record_path_pattern(ctx: &Exchange, route: &RouteInfo, pattern: &str) {
    if let Some(recording) = recording(ctx) {
        recording.record_path_pattern(pattern, route.internals.trace_sample.is_some());
    }
}

/// Whether the request has a valid debug token.
#[inline]
pub(crate) fn has_debug_token(ctx: &Exchange) -> bool {
    timeline(ctx).is_some_and(Timeline::has_token)
}

/// If the request carries a debug token, adds `Server-Timing` to the response and makes it
/// uncacheable.
#[inline]
pub fn add_server_timing(ctx: &Exchange, headers: &mut HeaderMap) {
    if let Some(timeline) = timeline(ctx).filter(|timeline| timeline.has_token()) {
        timeline.show(headers, ctx.namespace().as_deref());
    }
}

/// Records that the debug token is namespace-scoped, and was accepted for `namespace`.
pub fn limit_debug_token(ctx: &Exchange, namespace: Arc<str>) {
    if let Some(timeline) = timeline(ctx) {
        timeline.limit_token(namespace);
    }
}

/// Returns the trace ID to use as a metric exemplar. If trace export is enabled, only sampled
/// traces qualify.
pub(crate) fn exemplar(ctx: &Exchange) -> Option<[u8; 32]> {
    if !trace_context(ctx).is_none_or(Context::is_sampled) {
        return None;
    }
    ctx.trace_id_bytes()
}
