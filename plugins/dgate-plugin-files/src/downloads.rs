//! Implements `accel_redirect`: the upstream authorizes a download and specifies the file in
//! `X-Accel-Redirect`, and the gateway serves it.

use crate::Files;
use crate::names::sanitize_path;
use dgate_core::{Error, ErrorKind, Exchange, FieldError, Flow, Next, Request, Response};
use http::header::{
    CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_TYPE, EXPIRES, IF_MATCH, IF_MODIFIED_SINCE,
    IF_NONE_MATCH, IF_RANGE, IF_UNMODIFIED_SINCE, RANGE, SET_COOKIE, VARY,
};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use percent_encoding::percent_decode;

static ACCEL_REDIRECT: HeaderName = HeaderName::from_static("x-accel-redirect");
const CDN_CACHE_CONTROL: HeaderName = HeaderName::from_static("cdn-cache-control");

/// The headers of a request that choose a variant or a part of a file.
static SELECTING_HEADERS: [HeaderName; 7] = [
    http::header::ACCEPT_ENCODING,
    IF_MATCH,
    IF_MODIFIED_SINCE,
    IF_NONE_MATCH,
    IF_RANGE,
    IF_UNMODIFIED_SINCE,
    RANGE,
];

/// Marks a request that passed through an outer instance with `accel_redirect`. Inner instances
/// leave unmatched paths to that instance.
#[derive(Clone, Copy)]
struct HasEarlierPrefix;

/// The `X-Accel-Redirect` prefix that maps to the document root. Ends with a slash.
#[derive(Clone, Debug)]
pub(crate) struct Prefix(String);

impl Prefix {
    pub(crate) fn new(path: &str) -> Result<Self, FieldError> {
        if !path.starts_with('/') || path.contains(['*', '?', '{', '$']) {
            let detail = "expected a path prefix for `X-Accel-Redirect`, such as `/protected/`";
            return Err(FieldError::new("/accel_redirect", detail));
        }
        Ok(Self(format!("{}/", path.trim_end_matches('/'))))
    }

    /// The decoded path after the prefix. As in nginx, a query is ignored.
    fn strip_from(&self, target: &HeaderValue) -> Option<String> {
        let path = target.as_bytes().split(|byte| *byte == b'?').next()?;
        let path = percent_decode(path).decode_utf8().ok()?;
        path.strip_prefix(&self.0).map(str::to_owned)
    }
}

impl Files {
    /// Forwards the request, and serves a file if the response contains `X-Accel-Redirect`.
    pub(crate) async fn download(
        &self,
        ctx: &Exchange,
        prefix: &Prefix,
        mut req: Request,
        next: Next,
    ) -> Flow<Response> {
        // Some upstreams echo request headers, which would let a client choose the file to
        // download.
        req.headers_mut().remove(&ACCEL_REDIRECT);
        let is_first = req.extensions_mut().insert(HasEarlierPrefix).is_none();
        let head = request_for_file(&req);
        let response = next.run(req).await?;
        let Some(target) = response.headers().get(&ACCEL_REDIRECT) else {
            return Ok(response);
        };
        let Some(path) = prefix.strip_from(target) else {
            if is_first {
                return Err(unknown_prefix().into());
            }
            return Ok(response);
        };
        // The upstream authorized only this client, so an outer cache must not share the file.
        ctx.set_personal();
        let upstream = response.into_parts().0.headers;
        let name = sanitize_path(&path).filter(|_| !path.ends_with('/'));
        let name = name.ok_or_else(|| Error::new(ErrorKind::NoFile))?;
        let found = self.require_file(name).await?;
        let mut response = self.respond(found, head).await?;
        copy_upstream_headers(&upstream, &mut response);
        Ok(response)
    }
}

/// Builds the request used to serve the file. Methods other than GET and HEAD become an
/// unconditional GET, because their preconditions are meant for the upstream.
fn request_for_file(req: &Request) -> Parts {
    let (mut head, ()) = http::Request::new(()).into_parts();
    if !matches!(*req.method(), Method::GET | Method::HEAD) {
        return head;
    }
    head.method = req.method().clone();
    for name in &SELECTING_HEADERS {
        append_all(req.headers(), name, &mut head.headers);
    }
    head
}

fn copy_upstream_headers(upstream: &HeaderMap, response: &mut Response) {
    let status = response.status();
    let headers = response.headers_mut();
    // nginx drops `Vary`, but a cache would then give the file to other clients.
    for name in [SET_COOKIE, VARY] {
        append_all(upstream, &name, headers);
    }
    if status.is_client_error() {
        return;
    }
    for name in [
        CACHE_CONTROL,
        CDN_CACHE_CONTROL,
        CONTENT_DISPOSITION,
        CONTENT_TYPE,
        EXPIRES,
    ] {
        // Applications send an empty `Content-Type` to request the file's own type.
        let is_set = upstream.get(&name).is_some_and(|value| !value.is_empty());
        let is_redundant = status == StatusCode::NOT_MODIFIED && name == CONTENT_TYPE;
        if is_set && !is_redundant {
            headers.remove(&name);
            append_all(upstream, &name, headers);
        }
    }
}

fn append_all(from: &HeaderMap, name: &HeaderName, to: &mut HeaderMap) {
    for value in from.get_all(name) {
        to.append(name, value.clone());
    }
}

fn unknown_prefix() -> Error {
    let cause = "the path in the upstream's `X-Accel-Redirect` does not match any `files` plugin's `accel_redirect` prefix";
    Error::new(ErrorKind::UpstreamProtocol).with_cause(cause.to_owned())
}
