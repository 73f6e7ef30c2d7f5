//! Implements `ctx.next(request, { service })` for scheduled jobs and consumers. A job has no client request, so
//! each call creates a new `Exchange` without an IP address or a consumer.

use super::framing::set_header;
use super::next::service_name;
use super::operation::{self, FetchResponse, SideResponse};
use super::request::Request;
use crate::engine::call::Call;
use crate::engine::channel::BodyReceiver;
use crate::engine::links::JobServices;
use crate::engine::operation::Outcome;
use crate::engine::vm::Vm;
use dgate_core::exchange::Client;
use dgate_core::reply::problem;
use dgate_core::transform::declare_empty_body;
use dgate_core::{Error, Exchange, Pipeline};
use http::HeaderValue;
use http::header::{CONTENT_LENGTH, HOST};
use http_body::Body as _;
use rquickjs::{Ctx, Exception, Promise, Result, Value};
use std::sync::Arc;
use url::Position;

pub(super) fn begin<'js>(
    ctx: &Ctx<'js>,
    vm: &Vm<'js>,
    services: &JobServices,
    input: Option<Value<'js>>,
    init: Option<Value<'js>>,
) -> Result<Promise<'js>> {
    let call = vm.call(ctx, "ctx.next")?;
    let name = service_name(ctx, &call, init.as_ref())?;
    let (Some(input), Some(name)) = (input, name) else {
        let message = "ctx.next: a job has no route: write `ctx.next(request, { service })`";
        return Err(Exception::throw_type(ctx, message));
    };
    let service = services(&name).map_err(|reason| {
        Exception::throw_type(
            ctx,
            &format!("ctx.next: cannot use service `{name}`: {reason}"),
        )
    })?;
    let mut request = Request::construct(ctx, input, init)?;
    operation::begin(ctx, vm, request.signal_if_any(), || {
        call.count_fetch(ctx)?;
        let url = request.href();
        let request = to_native(ctx, vm, &mut request)?;
        Ok((call.clone(), send(call.clone(), service, request, url)))
    })
}

fn to_native<'js>(
    ctx: &Ctx<'js>,
    vm: &Vm<'js>,
    request: &mut Request<'js>,
) -> Result<dgate_core::Request> {
    let outgoing = request.outgoing(ctx)?;
    let target = &outgoing.url[Position::BeforePath..Position::AfterQuery];
    let authority = &outgoing.url[Position::BeforeHost..Position::AfterPort];
    let (Ok(uri), Ok(host)) = (
        target.parse::<http::Uri>(),
        HeaderValue::from_str(authority),
    ) else {
        return Err(Exception::throw_type(
            ctx,
            "ctx.next: the URL has no valid host or path",
        ));
    };
    let body = outgoing.body.into_body(ctx, vm, BodyReceiver::Service)?;
    let mut headers = outgoing.headers;
    set_header(&mut headers, HOST, outgoing.host.unwrap_or(host));
    if let Some(length @ 1..) = body.size_hint().exact() {
        set_header(&mut headers, CONTENT_LENGTH, length.into());
    }
    declare_empty_body(&outgoing.method, &mut headers, &body);
    let mut request = dgate_core::Request::new(body);
    *request.method_mut() = outgoing.method;
    *request.uri_mut() = uri;
    *request.headers_mut() = headers;
    Ok(request)
}

/// Sends the request to the service. Gateway errors become error responses, as they do for
/// `ctx.next` in a request handler.
async fn send(
    call: Arc<Call>,
    service: Pipeline,
    request: dgate_core::Request,
    url: String,
) -> Outcome {
    let exchange = Exchange::new(Client::default());
    let result = service.answer_in(exchange.clone(), request).await;
    let response = result.unwrap_or_else(|error| {
        let error = Error::classify(error);
        let message = format!("ctx.next failed in a job: {}: {error}", error.code());
        call.module.log(&call.exchange(), "warn", &message);
        problem(&error, exchange.id())
    });
    Outcome::Object(Box::new(SideResponse(FetchResponse {
        response,
        url,
        redirected: false,
    })))
}
