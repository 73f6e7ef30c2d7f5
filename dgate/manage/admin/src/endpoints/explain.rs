//! `POST /api/v1/explain`: explains how the gateway would handle a request. This module builds the
//! request from a URL, as a client would, and redacts the result.

use crate::auth::{Caller, caller};
use crate::blocking::run_blocking;
use crate::call::{ApiResult, Call};
use crate::problem::ApiError;
use dgate_api::messages::{Explain, Explanation, NoQuery};
use dgate_core::internal::secrets::{self, Scope};
use dgate_core::{Body, Request};
use dgate_model::config::join as join_pointer;
use dgate_snapshot::Snapshot;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde_json::{Value, json};
use std::net::{IpAddr, Ipv4Addr};

/// Maximum number of header lines. It is far above the default of `proxy.limits.max_headers`.
const MAX_HEADERS: usize = 10_000;

// Clients or the listener percent-encode these characters and all non-ASCII characters.
const ENCODED_IN_PATH: &AsciiSet = &CONTROLS.add(b' ').add(b'<').add(b'>').add(b'`');
const ENCODED_IN_QUERY: &AsciiSet = &CONTROLS.add(b' ').add(b'<').add(b'>').add(b'"');

pub(super) async fn explain(call: Call<NoQuery, Explain>) -> ApiResult<Explanation> {
    let body = call.body()?;
    let url = Url::parse(&body.url).map_err(|detail| ApiError::invalid_at("/url", detail))?;
    let mut req = Request::new(Body::empty());
    *req.method_mut() = parse_method(body.method.as_deref().unwrap_or("GET"))?;
    *req.uri_mut() = url.target.into();
    *req.headers_mut() = parse_headers(&body)?;
    req.headers_mut().entry(header::HOST).or_insert(url.host);
    let peer = parse_client_ip(body.client_ip.as_deref())?;
    let gateway = call.shared.gateway.clone();
    let port = url.port;
    let server_name = url.server_name;
    // Use a blocking thread, because finding near matches scans all routes.
    let report = run_blocking(move || {
        ApiResult::Ok(gateway.explain(req, peer, port, server_name.as_deref()))
    })
    .await?;
    let snapshot = call.shared.gateway.control().snapshot().load_full();
    without_secrets(restrict_to_caller(report, &caller())?, &snapshot)
}

/// Redacts secrets. An explanation omits plugin settings, but includes the paths that plugins
/// serve.
fn without_secrets(report: Explanation, snapshot: &Snapshot) -> ApiResult<Explanation> {
    if !secrets::exist() {
        return Ok(report);
    }
    let original = json!(report);
    let mut hidden = original.clone();
    let scope = snapshot.secret_scope(report.namespace.as_deref());
    hide_in_json(&mut hidden, scope);
    if hidden == original {
        return Ok(report);
    }
    serde_json::from_value(hidden)
        .map_err(|_| ApiError::forbidden("the explanation would show a secret".to_owned()))
}

fn hide_in_json(value: &mut Value, scope: Scope<'_>) {
    match value {
        // Single words are resource names or API constants, so they are not redacted.
        Value::String(text) if text.contains(['/', ' ']) => secrets::hide_in(text, scope),
        Value::Array(items) => items.iter_mut().for_each(|item| hide_in_json(item, scope)),
        Value::Object(fields) => fields
            .values_mut()
            .for_each(|field| hide_in_json(field, scope)),
        _ => {}
    }
}

/// Rejects the request if the host belongs to a namespace that the caller cannot read, and removes
/// routes in such namespaces.
fn restrict_to_caller(mut report: Explanation, caller: &Caller) -> ApiResult<Explanation> {
    if let Some(namespace) = &report.namespace {
        let host = format!("the host `{}`", report.request.host);
        caller.require_namespace(namespace, host)?;
    }
    let listed = report.other_routes.len();
    report
        .other_routes
        .retain(|route| caller.can_read_namespace(&route.namespace));
    if report.other_routes.len() < listed {
        // The count may include routes that the caller must not know of.
        report.other_routes_omitted = 0;
    }
    Ok(report)
}

/// The parts of a URL that a client sends. Dot segments and escapes stay as they are written.
struct Url {
    host: HeaderValue,
    port: u16,
    /// The name in the TLS handshake. `None` for `http`.
    server_name: Option<String>,
    target: PathAndQuery,
}

impl Url {
    /// Parses a URL. Errors do not quote it, because it may contain credentials.
    fn parse(text: &str) -> Result<Self, &'static str> {
        let without_fragment = text.trim().split('#').next().unwrap_or_default();
        let (is_https, rest) = split_scheme(without_fragment)?;
        let host_end = rest.find(['/', '?']).unwrap_or(rest.len());
        let (host, target) = rest.split_at(host_end);
        if host.contains('@') {
            return Err("the URL contains credentials: use the `authorization` header instead");
        }
        if !host.is_ascii() {
            return Err("the host is not ASCII: use punycode (`xn--…`), as clients do");
        }
        let default_port = if is_https { 443 } else { 80 };
        let (name, port) = split_port(host, default_port);
        if name.is_empty() {
            return Err("the URL has no host: expected http://example.com/path or /path");
        }
        let target = encode_target(target);
        Ok(Self {
            host: HeaderValue::from_bytes(host.as_bytes())
                .map_err(|_| "the host has a control character")?,
            port: port.ok_or("the port is not between 1 and 65535")?,
            server_name: is_https.then(|| name.to_owned()),
            target: target
                .parse()
                .map_err(|_| "the path and the query are longer than 64 KiB")?,
        })
    }
}

/// Returns whether the scheme uses TLS, and the rest of the URL. The scheme defaults to `http`, and
/// the host to `localhost`.
fn split_scheme(url: &str) -> Result<(bool, String), &'static str> {
    if url.starts_with('/') {
        return Ok((false, format!("localhost{url}")));
    }
    let Some((scheme, rest)) = url.split_once("://") else {
        return Ok((false, url.to_owned()));
    };
    let is_in_path_or_query = scheme.contains(['/', '?']);
    if is_in_path_or_query {
        return Ok((false, url.to_owned()));
    }
    match &*scheme.to_ascii_lowercase() {
        "http" | "ws" => Ok((false, rest.to_owned())),
        "https" | "wss" => Ok((true, rest.to_owned())),
        _ => Err("the scheme must be http:// or https://"),
    }
}

/// The name and the port of a host. The port is `None` if it is invalid.
fn split_port(host: &str, default_port: u16) -> (&str, Option<u16>) {
    let is_ipv6_without_port = host.ends_with(']');
    if is_ipv6_without_port {
        return (host, Some(default_port));
    }
    match host.rsplit_once(':') {
        Some((name, port)) => (name, port.parse().ok().filter(|port| *port > 0)),
        None => (host, Some(default_port)),
    }
}

/// Percent-encodes the path and the query, as a client would.
fn encode_target(target: &str) -> String {
    let path_end = target.find('?').unwrap_or(target.len());
    let (path, query) = target.split_at(path_end);
    let path = if path.is_empty() { "/" } else { path };
    let path = utf8_percent_encode(path, ENCODED_IN_PATH);
    let query = utf8_percent_encode(query, ENCODED_IN_QUERY);
    format!("{path}{query}")
}

fn parse_client_ip(text: Option<&str>) -> ApiResult<IpAddr> {
    let Some(text) = text else {
        return Ok(IpAddr::V4(Ipv4Addr::LOCALHOST));
    };
    text.trim().parse().map_err(|_| {
        let detail = "invalid address: expected an IP address without a port, such as 203.0.113.7 or 2001:db8::1";
        ApiError::invalid_at("/client_ip", detail)
    })
}

fn parse_method(text: &str) -> ApiResult<Method> {
    let invalid = |_| {
        ApiError::invalid_at(
            "/method",
            "invalid method: expected an HTTP method such as GET or POST",
        )
    };
    Method::from_bytes(text.to_ascii_uppercase().as_bytes()).map_err(invalid)
}

fn parse_headers(body: &Explain) -> ApiResult<HeaderMap> {
    let mut headers = HeaderMap::new();
    for (name, values) in &body.headers {
        let invalid = |detail: &str| ApiError::invalid_at(join_pointer("/headers", name), detail);
        let name: HeaderName = name.parse().map_err(|_| invalid("invalid header name"))?;
        for value in values.all() {
            let value = HeaderValue::from_bytes(value.trim_matches([' ', '\t']).as_bytes());
            let value = value.map_err(|_| invalid("the value has a control character"))?;
            if headers.len() == MAX_HEADERS || headers.try_append(&name, value).is_err() {
                let detail = format!("a request can have at most {MAX_HEADERS} headers");
                return Err(ApiError::invalid_at("/headers", detail));
            }
        }
    }
    Ok(headers)
}
