//! Builds the method and headers of the subrequest to the authentication service.

use crate::Style;
use crate::names::HeaderPatterns;
use dgate_core::authenticate::{
    drop_all, is_of_family, is_same_name, original_header_values, original_path,
};
use dgate_core::transform::is_framing;
use dgate_core::{BoxError, Error, ErrorKind, Exchange, FieldError, Request};
use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use percent_encoding::percent_decode;

const FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const METHOD: HeaderName = HeaderName::from_static("x-forwarded-method");
const PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const URI: HeaderName = HeaderName::from_static("x-forwarded-uri");
const ORIGINAL_METHOD: HeaderName = HeaderName::from_static("x-original-method");
const ORIGINAL_URI: HeaderName = HeaderName::from_static("x-original-uri");
const ORIGINAL_URL: HeaderName = HeaderName::from_static("x-original-url");
const REDIRECT: HeaderName = HeaderName::from_static("x-auth-request-redirect");

const METHODS: [Method; 7] = [
    Method::GET,
    Method::HEAD,
    Method::POST,
    Method::PUT,
    Method::PATCH,
    Method::DELETE,
    Method::OPTIONS,
];

/// Parses the `method` setting.
pub(crate) fn method(name: Option<&str>) -> Result<Method, FieldError> {
    let name = name.unwrap_or("GET");
    let found = METHODS.into_iter().find(|method| method.as_str() == name);
    found.ok_or_else(|| {
        FieldError::new(
            "/method",
            "expected GET, HEAD, POST, PUT, PATCH, DELETE or OPTIONS",
        )
    })
}

/// Builds the subrequest's headers. `allowed` is the allowlist of client headers, and `reserved`
/// lists the headers that the service sets.
pub(crate) fn headers(
    ctx: &Exchange,
    req: &Request,
    allowed: Option<&HeaderPatterns>,
    reserved: &HeaderPatterns,
    style: Style,
) -> Result<HeaderMap, BoxError> {
    // The service and the upstream might resolve the path differently.
    if has_parent_segment(original_path(ctx, req.uri().path())) {
        let detail = "the path is ambiguous: send it without `..` segments";
        return Err(Error::new(ErrorKind::BadRequest).with_detail(detail).into());
    }
    let mut headers = req.headers().clone();
    // An earlier plugin may have hidden credentials from the upstream.
    let credential_headers = [header::AUTHORIZATION, header::COOKIE];
    for name in credential_headers
        .iter()
        .chain(allowed.into_iter().flat_map(HeaderPatterns::exact))
    {
        if name == header::COOKIE || !headers.contains_key(name) {
            headers.remove(name);
            for value in original_header_values(ctx, req.headers(), name) {
                headers.append(name, value);
            }
        }
    }
    drop_all(&mut headers, |name| {
        let is_allowed = match (name.as_str(), allowed) {
            // Required for loop detection.
            ("via" | "cdn-loop", _) => true,
            (_, Some(allowed)) => allowed.contains(name),
            ("authorization" | "cookie" | "proxy-authorization", None) => true,
            // The service might echo reserved headers in its response.
            (_, None) => !reserved.contains(name),
        };
        !is_allowed || is_unsafe_to_forward(name)
    });
    let client = ctx.client();
    let scheme = if client.is_https() { "https" } else { "http" };
    let target = req
        .uri()
        .path_and_query()
        .map_or("/", |target| target.as_str());
    headers.insert(METHOD, req.method().as_str().parse()?);
    headers.insert(PROTO, HeaderValue::from_static(scheme));
    let target_value = HeaderValue::from_bytes(target.as_bytes())?;
    headers.insert(URI, target_value.clone());
    // Send the host that was used for routing. Many load balancers forward a client-supplied
    // `X-Forwarded-Host`, which would let the client select another site's access rules.
    let host = host(req);
    match &host {
        Some(host) => headers.insert(HOST, host.parse()?),
        None => headers.remove(HOST),
    };
    // Send a single IP address, because services trust the first list entry, which the client can
    // spoof.
    match ctx.client_ip() {
        Some(ip) => headers.insert(FOR, ip.to_string().parse()?),
        None => headers.remove(FOR),
    };
    if style == Style::AuthRequest {
        drop_all(&mut headers, |name| {
            is_same_name(name.as_str(), REDIRECT.as_str())
        });
        headers.insert(REDIRECT, target_value.clone());
        headers.insert(ORIGINAL_METHOD, req.method().as_str().parse()?);
        headers.insert(ORIGINAL_URI, target_value);
        if let Some(host) = host {
            let url = format!("{scheme}://{host}{target}");
            headers.insert(ORIGINAL_URL, HeaderValue::from_bytes(url.as_bytes())?);
        }
    }
    Ok(headers)
}

/// Returns the host and port, normalized as for routing: lowercase and without a trailing dot.
fn host(req: &Request) -> Option<String> {
    let authority = match req.headers().get(header::HOST) {
        Some(host) => Authority::try_from(host.as_bytes()).ok()?,
        None => req.uri().authority()?.clone(),
    };
    let name = authority.host().trim_end_matches('.').to_ascii_lowercase();
    Some(match authority.port_u16() {
        Some(port) => format!("{name}:{port}"),
        None => name,
    })
}

/// Whether any server might see a `..` segment in the path, including `..%2F`, `..\`, `..;a` and
/// double-encoded forms.
fn has_parent_segment(path: &str) -> bool {
    if !path.contains("..") && !path.contains('%') {
        return false;
    }
    let once: Vec<_> = percent_decode(path.as_bytes()).collect();
    let twice: Vec<_> = percent_decode(&once).collect();
    let mut segments = twice.split(|byte| matches!(byte, b'/' | b'\\'));
    segments.any(|segment| matches!(segment, b".." | [b'.', b'.', b';', ..]))
}

/// Whether a header would make the service wait for a body, open a WebSocket, respond with 304, or
/// authorize a different URL.
fn is_unsafe_to_forward(name: &HeaderName) -> bool {
    let text = name.as_str();
    is_framing(name)
        || matches!(*name, header::HOST | header::EXPECT | header::CONTENT_ENCODING | header::RANGE)
        || text.starts_with("if-")
        || matches!(text, "sec-websocket-key" | "sec-websocket-version" | "sec-websocket-extensions")
        || is_of_family(name, &["original", "rewrite"])
        // Other spellings of the headers that are set here.
        || (is_of_family(name, &["forwarded"]) && !text.starts_with("x-forwarded-"))
}
