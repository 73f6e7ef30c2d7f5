//! Runs a module's request handler: either `requestHandler` or a Cloudflare Workers-style `fetch`.

use super::JsModule;
use super::arguments::{Arguments, ExtraArgument, https};
use crate::bridge::body_buffer::{BodyBackup, BodyCursor, BodySource};
use crate::bridge::cf::{CONNECTING_IP, format_ip};
use crate::bridge::incoming::{Incoming, RequestHead};
use crate::bridge::message::{Negotiation, ReceivedResponses, SpecialHeaderFlags};
use crate::bridge::next::PassThrough;
use crate::bridge::upload::PendingUpload;
use crate::engine::code::Hook;
use crate::engine::forwarding::{Forwarding, ForwardingProgress};
use dgate_core::hook::Flow;
use dgate_core::layer::trace::TRACEPARENT;
use dgate_core::{Error, ErrorKind, Exchange, Next, Request, Response};
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderValue};

impl JsModule {
    /// Starts the handler eagerly, so the returned future does not have to store the request. If
    /// `next` is `None`, the handler cannot forward the request.
    pub(super) fn handle<'a>(
        &'a self,
        ctx: &'a Exchange,
        req: Request,
        next: Option<Next>,
    ) -> BoxFuture<'a, Flow<Response>> {
        let (mut parts, body) = req.into_parts();
        // The backup keeps the data that the hook reads, until the hook has ended.
        let (body, backup) = BodyBackup::split(ctx, &self.0.meta, body, BodySource::HandlerRequest);
        let body_start = body.as_ref().map(BodyCursor::origin);
        let notable = SpecialHeaderFlags::from(&parts.headers);
        let negotiation = Negotiation::new(&parts.method, &parts.headers, notable);
        let hook = self.0.handler;
        let mut progress = None;
        let mut fallback = None;
        if hook == Hook::Fetch {
            fallback = next.clone().map(Box::new);
            progress = set_connecting_ip(ctx, &mut parts.headers);
            if self.0.has_tracer {
                progress.get_or_insert_default().hidden_traceparent =
                    take_unsampled_traceparent(ctx, &mut parts.headers);
            }
        }
        let forwarding = next.map(|next| Forwarding {
            next,
            version: parts.version,
            extensions: parts.extensions,
            progress,
        });
        let head = RequestHead {
            https: https(ctx, &parts.uri),
            method: parts.method,
            uri: parts.uri,
            headers: parts.headers,
        };
        let arguments = Arguments {
            hook,
            request: Some(Incoming::new(head, body)),
            extra: ExtraArgument::Nothing,
        };
        let invocation = self.invoke(ctx, arguments, forwarding, move |finished, value| {
            let upload =
                PendingUpload::find(finished.ctx, finished.vm, body_start.as_ref(), &value);
            let mut response = finished.handler_response(hook, value, &negotiation)?;
            if let Some(upload) = upload {
                upload.attach(&mut response);
            }
            Ok(response)
        });
        Box::pin(async move {
            match invocation.await {
                Ok(mut response) => {
                    self.0.meta.report_response(ctx, response.status());
                    if let Some(upload) = response.extensions_mut().remove::<PendingUpload>() {
                        drop(backup);
                        Box::pin(upload.receive()).await?;
                    }
                    Ok(*response)
                }
                // Box this rarely used path, so that it does not enlarge every request's future.
                Err(error) => Box::pin(self.pass_through(ctx, error, backup, fallback)).await,
            }
        })
    }

    /// Forwards the request after an exception, if the handler called
    /// `ctx.passThroughOnException()`.
    async fn pass_through(
        &self,
        ctx: &Exchange,
        error: Error,
        backup: BodyBackup<'_>,
        next: Option<Box<Next>>,
    ) -> Flow<Response> {
        ReceivedResponses::after_failure(ctx, &self.0.meta);
        let Some(next) = next else {
            return Err(error.into());
        };
        if error.kind() != ErrorKind::Module || backup.was_read() {
            return Err(error.into());
        }
        let Some(head) = PassThrough::take(ctx, &self.0.meta) else {
            return Err(error.into());
        };
        let Some(body) = backup.take() else {
            return Err(error.into());
        };
        let mut req = Request::from_parts(head, body);
        ctx.attach(&mut req);
        Ok(next.run(req).await?)
    }
}

/// Overwrites `CF-Connecting-IP`, so that clients cannot spoof it. Returns forwarding state holding
/// the client's value, if it sent one.
fn set_connecting_ip(ctx: &Exchange, headers: &mut HeaderMap) -> Option<Box<ForwardingProgress>> {
    let address = ctx
        .client_ip()
        .and_then(|ip| HeaderValue::try_from(format_ip(ip)).ok());
    let client_value = headers.remove(CONNECTING_IP);
    if let Some(address) = address {
        drop(headers.try_insert(CONNECTING_IP, address));
    }
    client_value.map(|client_value| {
        Box::new(ForwardingProgress {
            connecting_ip: Some(client_value),
            ..ForwardingProgress::default()
        })
    })
}

/// Removes `traceparent` if the gateway started the trace and is not sampling it, because a tracer
/// in the module would inherit that decision and drop all spans. Traces started by the gateway use
/// the request ID as their trace ID.
fn take_unsampled_traceparent(ctx: &Exchange, headers: &mut HeaderMap) -> Option<HeaderValue> {
    let parent = headers.get(TRACEPARENT)?.to_str().ok()?;
    let trace_id = parent.split('-').nth(1)?;
    if trace_id != ctx.id() || !parent.ends_with("-00") {
        return None;
    }
    headers.remove(TRACEPARENT)
}
