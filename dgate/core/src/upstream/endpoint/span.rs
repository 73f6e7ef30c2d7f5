//! Records the trace span for an upstream attempt or a module's `fetch`. The span ends when the
//! response head arrives or an error occurs.
//!
//! If the request is being captured for a live trace, the same details are also added to a *step*,
//! one entry in that trace.

use super::attempt::Attempt;
use crate::body::Response;
use crate::error::Error;
use crate::exchange::features::live_trace;
use crate::layer::trace::access::MIN_UPLOAD_MICROS;
use crate::pipeline::step::Call;
use crate::target::Target;
use crate::timeline::live::{Phase, Reply};
use crate::timeline::{Kind, SpanGuard, Timeline};

/// Starts the span. `is_configured` is false if a hook selected the target.
#[cold]
pub(super) fn begin(
    timeline: &Timeline,
    call: &Call,
    target: &Target,
    is_configured: bool,
) -> Option<SpanGuard> {
    let method = &call.head.method;
    let number = call.attempts();
    let origin = target.origin();
    let mut span_guard = if timeline.is_subrequest() {
        timeline.begin("fetch", &format!("{method} {origin}"))
    } else {
        timeline.begin("attempt", &format!("{number} {origin}"))
    };
    let step = if timeline.is_subrequest() {
        live_trace::add_step(&call.ctx, span_guard.as_mut(), "fetch", Phase::Fetch)
    } else {
        live_trace::add_step(&call.ctx, span_guard.as_mut(), "attempt", Phase::Upstream)
    };
    if let Some(step) = step {
        step.update(|step| {
            step.output.attempt = (!timeline.is_subrequest()).then_some(number);
            step.output.url = Some(origin.clone());
            if let Some((address, None)) = target.addresses() {
                step.output.address = Some(address);
            }
        });
    }
    let mut span_guard = span_guard?;
    let span = span_guard.span();
    span.kind = Kind::Client;
    span.set_method(method);
    // As in the log, record only the configured base path. Other paths may contain a webhook secret
    // or a query value.
    let base = is_configured.then(|| target.base_path());
    span.add_text("url.full", &(origin + base.unwrap_or_default()));
    span.add_text("server.address", target.host());
    if !target.is_unix() {
        span.add_number("server.port", target.port());
    }
    if let Some((address, None)) = target.addresses() {
        span.add_text("network.peer.address", &address.to_string());
    }
    if number > 1 {
        span.add_number("http.request.resend_count", number - 1);
    }
    Some(span_guard)
}

#[cold]
pub(super) fn end_with_response(mut span_guard: SpanGuard, attempt: &Attempt, response: &Response) {
    describe_transfer(&span_guard, attempt, None);
    if let Some(step) = span_guard.step() {
        step.pass_reply(Reply::from_response(response));
    }
    span_guard.describe(response.status().as_str());
    span_guard.span().set_status(response.status());
    span_guard.end();
}

#[cold]
pub(super) fn end_with_error(mut span_guard: SpanGuard, attempt: &Attempt, error: &Error) {
    describe_transfer(&span_guard, attempt, attempt.failure().phase);
    span_guard.fail(error.kind(), error);
    span_guard.end();
}

/// Adds connection reuse, the failed phase and the upload time to the live trace step, if there is
/// one.
pub(super) fn describe_transfer(
    span_guard: &SpanGuard,
    attempt: &Attempt,
    failed_in: Option<&str>,
) {
    let Some(step) = span_guard.step() else {
        return;
    };
    let upload = attempt.classifier.client_wait_micros();
    step.update(|step| {
        step.output.connection = attempt.stage.get().connection().map(str::to_owned);
        step.output.failed_in = failed_in.map(str::to_owned);
        step.output.upload_ms = (upload >= MIN_UPLOAD_MICROS).then_some(upload as f64 / 1000.0);
    });
}
