//! `node:http` and `node:https`. The client shares the permissions, limits and mocks of `fetch`, but
//! does not normalize requests, because callers may have signed them. A server gets its requests
//! from `cloudflare:node`.

use super::builtin::Builtin;
use super::fetch::begin_verbatim;
use crate::bridge::headers;
use crate::bridge::request::Request;
use crate::engine::vm::vm;
use http::{StatusCode, Uri};
use rquickjs::function::Func;
use rquickjs::{Ctx, Exception, Function, Object, Promise, Result, Value};
use std::sync::{Arc, Weak};

#[rustfmt::skip]
pub(super) const MODULES: &[Builtin] = &[
    part!("http/agent"),
    part!("http/http").node("http"),
    part!("http/https").node("https"),
    part!("http/options"),
    part!("http/outgoing"),
    part!("http/over_socket"),
    part!("http/request").natives(&[install_request]),
    part!("http/response").natives(&[install_response]),
    part!("http/server").natives(&[install_server]),
    part!("http/server_response"),
];

fn install_request<'js>(_: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("send", Func::from(send))
}

/// Like `fetch(url, init)`, but sends `method` and `target` verbatim.
fn send<'js>(
    ctx: Ctx<'js>,
    method: String,
    target: String,
    url: Value<'js>,
    init: Value<'js>,
) -> Result<Promise<'js>> {
    let mut request = Request::construct(&ctx, url, Some(init))?;
    request.method = method
        .parse()
        .map_err(|_| Exception::throw_type(&ctx, "node:http: `method` must be an HTTP token"))?;
    // The parser would drop a fragment, and Node does not send non-ASCII characters as UTF-8.
    match target.parse::<Uri>() {
        Ok(uri) if target.is_ascii() && !target.contains('#') => begin_verbatim(&ctx, request, uri),
        _ => Err(Exception::throw_type(
            &ctx,
            "node:http cannot send this `path` as written: percent-encode its special characters, and keep it below 64 KiB",
        )),
    }
}

fn install_server<'js>(_: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("addressGetter", Func::from(address_getter))
}

/// Returns a getter for the IP address of the running request's client, which no header can forge.
fn address_getter(ctx: Ctx<'_>) -> Result<Function<'_>> {
    let call = vm(&ctx)?.current.borrow().clone();
    let address = call.as_ref().and_then(|call| call.exchange().client_ip());
    let call = call.as_ref().map_or_else(Weak::new, Arc::downgrade);
    Function::new(ctx, move || {
        // A cache must not share a response that may depend on the address.
        if let Some(call) = call.upgrade() {
            call.set_depends_on_client();
        }
        address.map(|ip| ip.to_string())
    })
}

fn install_response<'js>(ctx: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    let reasons = Object::new(ctx.clone())?;
    for status in (100..600).filter_map(|code| StatusCode::from_u16(code).ok()) {
        if let Some(reason) = status.canonical_reason() {
            reasons.set(status.as_str(), reason)?;
        }
    }
    native.set("values", Func::from(headers::values))?;
    native.set("reasons", reasons)
}
