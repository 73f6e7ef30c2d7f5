//! Makes the trace sampling decision for a request and sets the attributes of its server span.
//!
//! A request's spans are collected in a `Timeline`, which exists if the request is sampled or
//! carries a debug token.

use super::access::Outcome;
use super::policy;
use crate::body::Request;
use crate::error::ErrorKind;
use crate::exchange::CallRecord;
use crate::exchange::Exchange;
use crate::exchange::features::spans;
use crate::timeline::{
    IncomingTrace, Kind, Recording, SamplingDecision, Span, TRACESTATE, Timeline, Tracer,
};
use http::header::USER_AGENT;
use http::uri::Authority;

/// Starts a new exchange's timeline if it is sampled or has a debug token. An unsampled request
/// keeps its `traceparent`, so that the upstream's span does not refer to a gateway span that is
/// never exported.
pub(super) fn begin(
    ctx: Exchange,
    req: &mut Request,
    mut incoming_trace: IncomingTrace,
    tracer: Option<&Tracer>,
    has_debug_token: bool,
) -> Exchange {
    match tracer {
        Some(_) if incoming_trace.is_inherited => {
            incoming_trace.context.copy_tracestate(req.headers())
        }
        // A new trace was started, so any `tracestate` belongs to a different trace.
        Some(_) => drop(req.headers_mut().remove(TRACESTATE)),
        None if !has_debug_token => return ctx,
        None => {}
    }
    let sampler = tracer.filter(|tracer| {
        has_debug_token || tracer.samples(&incoming_trace.context, incoming_trace.is_inherited)
    });
    let decision = if sampler.is_some() || has_debug_token {
        sampled_decision(&ctx, req, &incoming_trace, sampler, has_debug_token)
    } else {
        unsampled_decision(&incoming_trace)
    };
    // Routes need the incoming context to override the decision. Omit it for a request with a debug
    // token, which must always be traced.
    let incoming_trace = (!has_debug_token).then_some(incoming_trace);
    spans::with_recording(ctx, Recording::new(decision, incoming_trace))
}

/// Repeats the sampling decision with the route's own sampling ratio. Used by `dgate-gateway`.
pub fn sample_by_route(ctx: &Exchange, req: &mut Request, tracer: &Tracer, ratio: f64) {
    let Some(recording) = spans::recording(ctx) else {
        return;
    };
    let Some(incoming_trace) = &recording.incoming_trace else {
        return;
    };
    let is_sampled = tracer.samples_with_ratio(&incoming_trace.context, ratio);
    if is_sampled == recording.current().timeline.is_some() {
        return;
    }
    if is_sampled {
        recording.revise(sampled_decision(
            ctx,
            req,
            incoming_trace,
            Some(tracer),
            false,
        ));
    } else {
        // Restore the original `traceparent`, because the current one refers to a span that will
        // not be exported.
        incoming_trace.context.update(req.headers_mut());
        recording.revise(unsampled_decision(incoming_trace));
    }
}

/// Starts the timeline. Without a `sampler`, spans are recorded for the debug token but not
/// exported.
fn sampled_decision(
    ctx: &Exchange,
    req: &mut Request,
    incoming_trace: &IncomingTrace,
    sampler: Option<&Tracer>,
    has_debug_token: bool,
) -> SamplingDecision {
    let mut root = server_span(ctx, req);
    root.parent = incoming_trace
        .is_inherited
        .then(|| incoming_trace.context.span_id());
    root.link = incoming_trace.ignored;
    let timeline = Timeline::new(
        root,
        &incoming_trace.context,
        ctx.started(),
        sampler,
        has_debug_token,
    );
    let context = timeline.sampled().cloned();
    if let Some(context) = &context {
        // Update `traceparent` now so that hooks and shadow requests see the new span.
        context.update(req.headers_mut());
    }
    SamplingDecision {
        timeline: Some(timeline),
        context,
    }
}

fn unsampled_decision(incoming_trace: &IncomingTrace) -> SamplingDecision {
    SamplingDecision {
        timeline: None,
        context: Some(incoming_trace.context.clone()),
    }
}

/// Creates the server span with the request's attributes. The query is omitted because it may
/// contain credentials.
fn server_span(ctx: &Exchange, req: &Request) -> Span {
    let mut span = Span {
        kind: Kind::Server,
        attributes: Vec::with_capacity(20),
        ..Span::default()
    };
    span.set_method(req.method());
    span.set_version(req.version());
    span.add_text("url.path", req.uri().path());
    let client = ctx.client();
    let address = client.address.as_ref();
    let https = client.is_https();
    span.add_text("url.scheme", if https { "https" } else { "http" });
    if let Some(Ok(host)) = address.map(|address| Authority::try_from(address.host.as_bytes())) {
        span.add_text("server.address", host.host().trim_matches(['[', ']']));
        let default = if https { 443 } else { 80 };
        span.add_number("server.port", host.port_u16().unwrap_or(default));
    }
    if let Some(ip) = ctx.client_ip().and_then(policy::mask_ip) {
        span.add_text("client.address", &ip.to_string());
    }
    if let Some(agent) = req.headers().get(USER_AGENT) {
        let agent = String::from_utf8_lossy(agent.as_bytes());
        span.add_text("user_agent.original", &agent);
    }
    span.add_text("dgate.exchange.id", ctx.id());
    span
}

/// Ends the server span, adding the response status, route and consumer as attributes.
#[cold]
pub(super) fn end(timeline: &Timeline, ctx: &Exchange, outcome: &Outcome) {
    timeline.end(
        |message: &str| policy::mask_ip_in_message(message, ctx.client_ip()).into_owned(),
        |span| {
            if let Some(kind) = outcome.error {
                span.set_error(kind);
            }
            // Omit status 499, which marks a client disconnect in the log but is never sent.
            let closed = ErrorKind::ClientClosed;
            if (outcome.error, outcome.status) != (Some(closed), closed.status()) {
                span.set_status(outcome.status);
                span.add_number("http.response.body.size", outcome.bytes);
            }
            if let Some(code) = outcome.grpc_status {
                span.add_number("rpc.grpc.status_code", code);
            }
            if let Some(namespace) = ctx.namespace() {
                span.add_text("dgate.namespace", &namespace);
            }
            if let Some(route) = ctx.route() {
                if let Some(pattern) = timeline.pattern_among(&route.paths) {
                    let method = std::mem::take(&mut span.name);
                    span.set_name(&[&method, pattern]);
                    span.add_text("http.route", pattern);
                }
                span.add_text("dgate.route", &route.name);
                let chosen = CallRecord::selected_name(ctx);
                if let Some(service) = chosen.as_ref().or(route.service.as_ref()) {
                    span.add_text("dgate.service", service);
                }
            }
            if let Some(identity) = ctx.identity() {
                span.add_text("dgate.consumer", &identity.name);
            }
            span.add_number("dgate.revision", ctx.revision());
            if let Some(rollout) = outcome.rollout {
                span.add_number("dgate.rollout", rollout);
            }
        },
    );
}
