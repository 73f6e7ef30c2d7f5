//! The static assets binding: an object in `env` with a `fetch` method that serves the module's
//! assets.

use super::message::ReceivedResponses;
use super::operation::{self, FetchResponse};
use super::request::{Outgoing, Redirect, Request};
use crate::assets::{AssetRequest, Site};
use crate::engine::call::Call;
use crate::engine::operation::{OperationError, Outcome, rejected};
use crate::engine::vm::vm;
use http::header::LOCATION;
use rquickjs::function::Opt;
use rquickjs::{Ctx, Function, Object, Promise, Result, Value};
use std::future::ready;
use std::sync::Arc;

/// Maximum number of redirects, as in the Fetch standard.
const MAX_REDIRECTS: usize = 20;

pub(super) fn binding<'js>(ctx: &Ctx<'js>, site: Arc<Site>) -> Result<Value<'js>> {
    let fetch = move |ctx: Ctx<'js>, input: Opt<Value<'js>>, init: Opt<Value<'js>>| {
        let input = input.0.unwrap_or_else(|| Value::new_undefined(ctx.clone()));
        let result =
            Request::construct(&ctx, input, init.0).and_then(|request| begin(&ctx, &site, request));
        result.or_else(|error| rejected(&ctx, error))
    };
    let object = Object::new(ctx.clone())?;
    object.set(
        "fetch",
        Function::new(ctx.clone(), fetch)?.with_name("fetch")?,
    )?;
    Ok(object.into_value())
}

fn begin<'js>(ctx: &Ctx<'js>, site: &Site, mut request: Request<'js>) -> Result<Promise<'js>> {
    let vm = vm(ctx)?;
    operation::begin(ctx, &vm, request.signal_if_any(), || {
        let call = vm.call(ctx, "fetch")?;
        let outcome = fetch(&call, site, request.outgoing(ctx)?);
        Ok((call, ready(outcome)))
    })
}

/// Serves an asset, following redirects. The URL's host does not select files, so a redirect to any
/// host resolves to the same assets.
fn fetch(call: &Call, site: &Site, mut outgoing: Outgoing<'_>) -> Outcome {
    let fetch_error =
        |reason: &str| Outcome::Fail(OperationError::type_error(format!("fetch: {reason}")));
    for redirect_count in 0..=MAX_REDIRECTS {
        let response = site.respond(&AssetRequest {
            method: &outgoing.method,
            host: outgoing.url.host_str().unwrap_or_default(),
            path: outgoing.url.path(),
            query: outgoing.url.query(),
            headers: &outgoing.headers,
        });
        let should_follow =
            response.status().is_redirection() && outgoing.redirect != Redirect::Manual;
        let Some(location) = response.headers().get(LOCATION).filter(|_| should_follow) else {
            ReceivedResponses::record_fetched(call, &response);
            return Outcome::Object(Box::new(FetchResponse {
                response,
                url: outgoing.url.into(),
                redirected: redirect_count > 0,
            }));
        };
        if outgoing.redirect == Redirect::Error {
            return fetch_error("the response is a redirect, and `redirect` is `error`");
        }
        match outgoing
            .url
            .join(&String::from_utf8_lossy(location.as_bytes()))
        {
            Ok(url) => outgoing.url = url,
            Err(_) => return fetch_error("the redirect has an invalid URL"),
        }
    }
    fetch_error("too many redirects")
}
