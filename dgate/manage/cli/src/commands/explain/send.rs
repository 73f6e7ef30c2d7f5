//! `dgate explain --send`: sends the request with a debug token, and reads `Server-Timing` from the
//! response.

use super::super::failure::Failure;
use super::super::http::{roots_in, system_roots, tls_with};
use super::super::output::{Colors, sanitize};
use super::super::table::Table;
use super::super::trace::view;
use dgate_api::messages::{Explain, TraceRecord};
use http::Uri;
use serde::Serialize;
use std::path::Path;
use std::time::Duration;
use ureq::unversioned::resolver::{DefaultResolver, ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{DefaultConnector, NextTimeout};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit until the response starts. It is above the default of `timeouts.request`, so that a
/// 504 is seen.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);

/// The result of a real request.
#[derive(Serialize)]
pub(super) struct SendResult {
    status: u16,
    /// `exchange.id` in the log.
    request_id: Option<String>,
    timings: Vec<Timing>,
    /// The entries that the upstream has sent.
    upstream_timings: Vec<Timing>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) trace: Option<TraceRecord>,
}

/// An entry of `Server-Timing`.
#[derive(Serialize)]
struct Timing {
    name: String,
    description: Option<String>,
    duration_ms: Option<f64>,
}

/// Rejects a bare path, because sending a request requires a host.
pub(super) fn check(explain_request: &Explain) -> Result<(), Failure> {
    if !explain_request.url.trim().starts_with('/') {
        return Ok(());
    }
    let hint =
        "for example: dgate explain --send http://127.0.0.1:8080/cart -H 'host: shop.example.com'";
    Err(Failure::usage(
        "--send",
        "expected a full URL that points to the gateway",
        hint,
    ))
}

/// Sends a request that the explain endpoint has already validated. The response body is not read.
pub(super) fn send(
    explain_request: &Explain,
    token: (&str, &str),
    ca_cert: Option<&Path>,
    insecure: bool,
) -> Result<SendResult, Failure> {
    let url = explain_request
        .url
        .trim()
        .split('#')
        .next()
        .unwrap_or_default();
    let has_scheme = url
        .split_once("://")
        .is_some_and(|(scheme, _)| !scheme.contains(['/', '?']));
    let mut request = http::Request::builder()
        .method(explain_request.method.as_deref().unwrap_or("GET"))
        .uri(if has_scheme {
            url.to_owned()
        } else {
            format!("http://{url}")
        })
        .header(token.0, token.1);
    for (name, values) in &explain_request.headers {
        for value in values.all() {
            request = request.header(&**name, value.as_bytes());
        }
    }
    let request = request.body(()).map_err(|error| {
        Failure::usage(
            "--send",
            error,
            "percent-encode spaces and other special characters in the URL",
        )
    })?;
    let is_https = request.uri().scheme_str() == Some("https");
    let response = build_agent(is_https, ca_cert, insecure)?.run(request).map_err(|error| {
        let hint = if is_https {
            "check that the URL points to the gateway; use --ca-cert or --insecure for a certificate that the system does not trust"
        } else {
            "check that the URL points to the gateway, or use the gateway's address with -H 'host: NAME'"
        };
        Failure::new("--send", error, hint)
    })?;
    let values = |name: &str| {
        let all = response.headers().get_all(name).into_iter();
        all.filter_map(|value| value.to_str().ok())
            .collect::<Vec<_>>()
    };
    let timings = |lines: &[&str]| {
        let entries = lines.iter().flat_map(|line| split_unquoted(line, ','));
        entries.filter_map(Timing::parse).collect()
    };
    // The gateway appends its header after the upstream's.
    let mut lines = values("server-timing");
    let gateway_timings = lines.pop();
    Ok(SendResult {
        status: response.status().as_u16(),
        request_id: values("x-request-id").first().map(|id| (*id).to_owned()),
        timings: timings(gateway_timings.as_slice()),
        upstream_timings: timings(&lines),
        trace: None,
    })
}

fn build_agent(
    is_https: bool,
    ca_cert: Option<&Path>,
    insecure: bool,
) -> Result<ureq::Agent, Failure> {
    let mut config = ureq::Agent::config_builder()
        .http_status_as_error(false)
        // A redirect or a proxy would get the token too.
        .max_redirects(0)
        .proxy(None)
        .allow_non_standard_methods(true)
        // Omit the default headers. Routes can match on them, so they could select a different
        // route than the one just explained.
        .user_agent("")
        .accept("")
        .accept_encoding("")
        .timeout_connect(Some(CONNECT_TIMEOUT))
        .timeout_recv_response(Some(RESPONSE_TIMEOUT));
    if is_https {
        // Keep the system roots too, because `--ca-cert` may be intended only for the Admin API.
        let mut roots = system_roots();
        if let Some(path) = ca_cert {
            roots.extend(roots_in(path)?);
        }
        config = config.tls_config(tls_with(roots, !insecure));
    }
    Ok(ureq::Agent::with_parts(
        config.build(),
        DefaultConnector::default(),
        LocalhostResolver,
    ))
}

/// Resolves `*.localhost` to `localhost`, as browsers and curl do.
#[derive(Debug)]
struct LocalhostResolver;

impl Resolver for LocalhostResolver {
    fn resolve(
        &self,
        uri: &Uri,
        config: &ureq::config::Config,
        timeout: NextTimeout,
    ) -> Result<ResolvedSocketAddrs, ureq::Error> {
        let local = || {
            uri.host()
                .filter(|host| host.to_ascii_lowercase().ends_with(".localhost"))?;
            let port = uri
                .port()
                .map(|port| format!(":{port}"))
                .unwrap_or_default();
            format!("{}://localhost{port}", uri.scheme()?)
                .parse::<Uri>()
                .ok()
        };
        DefaultResolver::default().resolve(local().as_ref().unwrap_or(uri), config, timeout)
    }
}

/// Splits a list outside of quotes.
fn split_unquoted(list: &str, separator: char) -> impl Iterator<Item = &str> {
    let mut quoted = false;
    let mut escaped = false;
    let parts = list.split(move |c| {
        quoted ^= c == '"' && !escaped;
        escaped = quoted && c == '\\' && !escaped;
        c == separator && !quoted
    });
    parts.map(str::trim)
}

impl Timing {
    fn parse(entry: &str) -> Option<Self> {
        let parameter =
            |name: &str| split_unquoted(entry, ';').find_map(|part| part.strip_prefix(name));
        let name = split_unquoted(entry, ';')
            .next()
            .filter(|name| !name.is_empty())?;
        Some(Self {
            name: name.to_owned(),
            description: parameter("desc=").map(|text| text.trim_matches('"').to_owned()),
            duration_ms: parameter("dur=").and_then(|number| number.parse().ok()),
        })
    }
}

impl SendResult {
    pub(super) fn text(&self) -> String {
        let id = self.request_id.as_deref().map(sanitize);
        let id = id
            .map(|id| format!(", request id {id}"))
            .unwrap_or_default();
        let mut head = format!("\nSent: status {}{id}\n", self.status);
        if let Some(record) = &self.trace {
            head += &view::steps(record, false, Colors::for_stdout());
            head.push('\n');
        }
        if !self.timings.iter().any(|timing| timing.name == "total") {
            return head
                + "The response has no timings from the gateway. Do the URL and --admin point to the same gateway?\n";
        }
        let mut table = Table::new(vec!["time", "part", "detail"]);
        let gateway_timings = self.timings.iter().map(|timing| ("", timing));
        let upstream_rows = self
            .upstream_timings
            .iter()
            .map(|timing| ("upstream: ", timing));
        for (source, timing) in gateway_timings.chain(upstream_rows) {
            table.row(vec![
                timing
                    .duration_ms
                    .map_or(String::new(), |ms| format!("{ms:>9.3} ms")),
                format!("{source}{}", sanitize(&timing.name)),
                sanitize(timing.description.as_deref().unwrap_or_default()),
            ]);
        }
        head + &table.text()
    }
}
