//! Implements `proxy.strict_requests`, which rejects the requests that nginx would reject.
//! Upstreams that used to run behind nginx may not handle them safely.
//!
//! The checks in `ingress.rs` apply to all requests and run first.

use super::ingress::request_host;
use dgate_core::{Error, ErrorKind, Request};
use dgate_pattern::interpretation::traverses_above_root;
use dgate_snapshot::Snapshot;
use http::{HeaderMap, HeaderName, Method, Version, header};

/// nginx rejects a request that has one of these twice.
const SINGLE_HEADERS: [HeaderName; 9] = [
    header::AUTHORIZATION,
    header::CONTENT_LENGTH,
    header::CONTENT_RANGE,
    header::EXPECT,
    header::IF_MATCH,
    header::IF_MODIFIED_SINCE,
    header::IF_NONE_MATCH,
    header::IF_RANGE,
    header::IF_UNMODIFIED_SINCE,
];

/// Runs the strict checks. `max_line` limits the request line and each header line, including the
/// line break.
pub(super) fn check(req: &Request, max_line: usize, snapshot: &Snapshot) -> Result<(), Error> {
    check_method(req.method())?;
    check_path(req.uri().path())?;
    let host = request_host(req);
    let host = host.as_ref().and_then(|host| host.to_str().ok());
    if let Some(host) = host {
        check_host(host)?;
    }
    check_lengths(req, max_line)?;
    if hides_header(req.headers()) {
        return bad_request("Connection must not name other headers of the request");
    }
    check_repeated(req, host.unwrap_or(""), snapshot)
}

/// Rejects repeated headers that must be unique or that a route matches on.
///
/// A route matches any value of a repeated header, whereas nginx reads the first value or the
/// joined values, depending on its version. Joining them would let a request bypass a route that
/// rejects one of the values.
fn check_repeated(req: &Request, host: &str, snapshot: &Snapshot) -> Result<(), Error> {
    let headers = req.headers();
    if headers.len() == headers.keys_len() {
        return Ok(());
    }
    for name in headers.keys() {
        let is_repeated = headers.get_all(name).iter().nth(1).is_some();
        // HTTP/2 cookie fields are joined before routing.
        let is_split_cookie = *name == header::COOKIE && req.version() >= Version::HTTP_2;
        if !is_repeated || is_split_cookie {
            continue;
        }
        if SINGLE_HEADERS.contains(name) || snapshot.tests_header(host, name) {
            return bad_request(&format!("the request has more than one `{name}`"));
        }
    }
    Ok(())
}

fn bad_request(detail: &str) -> Result<(), Error> {
    Err(Error::new(ErrorKind::BadRequest).with_detail(detail))
}

fn check_method(method: &Method) -> Result<(), Error> {
    if method == Method::TRACE {
        return Err(Error::new(ErrorKind::MethodNotAllowed).with_detail("TRACE is not allowed"));
    }
    // Some frameworks treat `delete` as DELETE, which would bypass a route that rejects DELETE.
    let is_allowed = |byte: u8| matches!(byte, b'A'..=b'Z' | b'-' | b'_');
    if !method.as_str().bytes().all(is_allowed) {
        return bad_request("the method must be in upper case, without digits");
    }
    Ok(())
}

fn check_path(path: &str) -> Result<(), Error> {
    if !path.starts_with('/') {
        return bad_request("the path must begin with `/`");
    }
    if !path.split('%').skip(1).all(starts_with_escape) {
        return bad_request(
            "the path has `%00`, or a `%` without two hex digits: write `%` as `%25`",
        );
    }
    if traverses_above_root(path) {
        return bad_request("the path leads above the root");
    }
    Ok(())
}

/// Returns whether the string after a `%` starts with two hex digits other than `00`.
fn starts_with_escape(text: &str) -> bool {
    let digits = text.as_bytes().get(..2);
    digits.is_some_and(|digits| digits != b"00" && digits.iter().all(u8::is_ascii_hexdigit))
}

fn check_host(host: &str) -> Result<(), Error> {
    let name = host.split_once(':').map_or(host, |(name, _port)| name);
    if matches!(name, "" | ".") || host.contains("..") {
        return bad_request("invalid Host header");
    }
    Ok(())
}

fn check_lengths(req: &Request, max_line: usize) -> Result<(), Error> {
    let target = req
        .uri()
        .path_and_query()
        .map_or("", |target| target.as_str());
    if req.method().as_str().len() + target.len() + "  HTTP/1.1\r\n".len() > max_line {
        return Err(Error::new(ErrorKind::UriTooLong));
    }
    for (name, value) in req.headers() {
        if name.as_str().len() + value.len() + ": \r\n".len() > max_line {
            return bad_request(&format!("a header is longer than {max_line} bytes"));
        }
    }
    Ok(())
}

/// Returns whether `Connection` lists another request header. Removing that header would hide it
/// from route conditions, whereas nginx would see it.
fn hides_header(headers: &HeaderMap) -> bool {
    let standard_options = ["close", "keep-alive", "upgrade", "te", "http2-settings"];
    let lines = headers.get_all(header::CONNECTION).iter();
    let options = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    options
        .map(<[u8]>::trim_ascii)
        .filter(|option| {
            !standard_options
                .iter()
                .any(|standard| option.eq_ignore_ascii_case(standard.as_bytes()))
        })
        .filter_map(|option| HeaderName::from_bytes(option).ok())
        .any(|name| headers.contains_key(name))
}
