//! Service bindings: dispatches an `env.NAME.fetch` request to another module. `fetch.rs` contains
//! the logic shared with network requests.

use crate::bridge::framing::set_header;
use crate::bridge::incoming::X_FORWARDED_PROTO;
use crate::engine::call::Call;
use crate::engine::links::{Caller, CallingHook};
use dgate_core::{BoxFuture, Request, Response};
use http::header::CONTENT_LENGTH;
use http::{HeaderName, HeaderValue};
use http_body::Body as _;
use std::sync::Arc;
use url::Url;

/// Invokes `module`'s handler on behalf of `call`. Errors are messages for a `TypeError`.
pub(super) fn send(
    call: &Arc<Call>,
    module: &str,
    url: &Url,
    mut request: Request,
) -> Result<BoxFuture<Result<Response, String>>, String> {
    let calling_module = &call.module;
    // Check the caller's own bindings, because modules that import each other can pass bindings
    // around.
    let is_bound = calling_module.env.modules().any(|name| name == module);
    if !is_bound {
        return Err(format!(
            "fetch: module `{module}` is not in `env` of module `{}`",
            calling_module.name
        ));
    }
    // Other modules are only reachable during a request, because the engine outlives the
    // configuration snapshot that links them.
    let Some(callees) = calling_module.links.callees.clone() else {
        return Err(format!(
            "fetch: module `{module}` can only be called during a request. Socket and timer callbacks run outside any \
             request: await it in a hook, and call the module there"
        ));
    };
    let exchange = call.exchange().into_owned();
    set_url(&mut request, url, exchange.client().tls.is_some())?;
    if let Some(length) = request
        .body()
        .size_hint()
        .exact()
        .filter(|length| *length > 0)
    {
        set_header(request.headers_mut(), CONTENT_LENGTH, length.into());
    }
    callees.call(module, caller(call), exchange, request)
}

fn caller(call: &Arc<Call>) -> Caller {
    let outer_depth = call
        .module
        .links
        .caller
        .as_ref()
        .map_or(0, |outer| outer.depth);
    Caller {
        depth: outer_depth + 1,
        hook: Arc::<Call>::downgrade(call),
    }
}

impl CallingHook for Call {
    fn callee_depends_on_client(&self) {
        self.set_depends_on_client();
    }

    fn callee_reads_header(&self, name: &HeaderName) {
        self.add_read_header(name);
    }
}

/// Sets the URL that the callee sees as `request.url`.
fn set_url(request: &mut Request, url: &Url, client_has_tls: bool) -> Result<(), String> {
    let scheme = match url.scheme() {
        "http" => "http",
        "https" => "https",
        other => {
            return Err(format!(
                "fetch: `{other}:` is not supported, only http: and https:"
            ));
        }
    };
    let uri = url[..url::Position::AfterQuery].parse();
    *request.uri_mut() = uri.map_err(|_| "fetch: the URL has no valid host or path")?;
    // Both `X-Forwarded-Proto` and the client's TLS state take precedence over the URI's scheme.
    let headers = request.headers_mut();
    if headers.contains_key(X_FORWARDED_PROTO) || client_has_tls && scheme == "http" {
        set_header(headers, X_FORWARDED_PROTO, HeaderValue::from_static(scheme));
    }
    Ok(())
}
