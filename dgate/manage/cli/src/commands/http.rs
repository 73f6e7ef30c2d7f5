//! Blocking requests to the Admin API over HTTP or HTTPS, with credentials from options or the
//! environment.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use data_encoding::BASE64;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, header};
use percent_encoding::percent_decode;
use serde::de::DeserializeOwned;
use serde_json::Value;
use ureq::tls::{Certificate, RootCerts, TlsConfig};

use super::failure::{Failure, Problem};
use super::progress::ProgressReader;
use super::received::WithRawJson;
use super::unreachable::unreachable;
use super::version_check;
use crate::free_text::FreeText;
use dgate_api::API;
use dgate_api::endpoints::{BACKUP, EXPLAIN, EXPORT, PROFILE, STATUS};
use dgate_api::line::RequestLine;
use dgate_core::{Target, pem};
use dgate_model::config::{Diagnostic, Environment};

/// Connect timeout. Wrong addresses often do not respond at all.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Time limit until a response starts. A bundle with hundreds of modules has to be compiled first,
/// and an export is as large as the state.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(300);

/// Response timeout for reads, which are served from memory.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Bodies larger than this many bytes use `Expect: 100-continue`. The gateway drains only this much
/// of a rejected body and then silently closes the connection, which would fail the next request.
const LARGE_BODY: usize = 64 * 1024;

/// The endpoints that change nothing, although their method is POST.
const READ_ONLY_POST_PATHS: [&str; 3] = [BACKUP.path, EXPLAIN.path, PROFILE.path];

const EVENTS: &str = "text/event-stream";

/// Set when a gateway without storage accepts a write. It is global so that a command warns only
/// once, however many connections it uses.
static HAS_MADE_TEMPORARY_WRITE: AtomicBool = AtomicBool::new(false);

/// Whether this process has changed a gateway that has no storage.
pub(super) fn has_made_temporary_write() -> bool {
    HAS_MADE_TEMPORARY_WRITE.load(Relaxed)
}

/// The Admin API's address and the caller's credentials.
#[derive(clap::Args)]
#[command(next_help_heading = "Connection")]
pub struct Connection {
    /// URL of the Admin API
    #[arg(
        long,
        env = "DGATE_ADMIN_API",
        default_value = "http://127.0.0.1:9080",
        value_name = "URL",
        hide_env_values = true
    )]
    pub(crate) admin: String,
    /// User and password for the Admin API
    #[arg(
        long,
        env = "DGATE_ADMIN_AUTH",
        value_name = "USER:PASSWORD",
        hide_env_values = true,
        allow_hyphen_values = true,
        value_parser = FreeText
    )]
    pub(super) auth: Option<String>,
    /// Key or token for the Admin API
    #[arg(
        long,
        env = "DGATE_ADMIN_KEY",
        value_name = "KEY",
        hide_env_values = true,
        allow_hyphen_values = true,
        value_parser = FreeText
    )]
    key: Option<String>,
    /// Trust the certificates in this PEM file instead of the system's
    #[arg(long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub(super) ca_cert: Option<PathBuf>,
}

/// A client for a gateway's Admin API.
pub struct Api {
    agent: ureq::Agent,
    /// The timeout for receiving response headers.
    limit: Duration,
    /// The base URL, without a trailing slash.
    base: String,
    headers: HeaderMap,
    /// The gateway's major version, once it has passed the [`version_check`].
    major_version: OnceLock<u32>,
}

/// A buffered Admin API response, which may be an error.
pub struct ApiResponse {
    pub status: StatusCode,
    /// Whether the response has the revision header that every Admin API response includes.
    from_gateway: bool,
    /// Whether the request could change something.
    is_write: bool,
    retry_after: Option<String>,
    /// The warnings from the response headers.
    warnings: Vec<String>,
    body: Vec<u8>,
}

impl Connection {
    /// Prepares the client. Sends nothing yet.
    pub fn open(&self) -> Result<Api, Failure> {
        self.open_within(RESPONSE_TIMEOUT)
    }

    /// Like [`Self::open`], with a time limit until a response starts.
    pub(crate) fn open_within(&self, limit: Duration) -> Result<Api, Failure> {
        self.client(&self.admin, limit, true, self.credentials()?)
    }

    /// Creates a client for `/readyz`, which needs no credentials. `local_url` overrides `--admin`
    /// with a local gateway's address. That gateway's certificate is issued for other hostnames, so
    /// it is verified only with `--ca-cert`.
    pub(crate) fn open_probe(
        &self,
        local_url: Option<&str>,
        limit: Duration,
    ) -> Result<Api, Failure> {
        match local_url {
            Some(local_url) => {
                self.client(local_url, limit, self.ca_cert.is_some(), HeaderMap::new())
            }
            // A proxy in front of the gateway may still require credentials.
            None => self.client(
                &self.admin,
                limit,
                true,
                self.credentials().unwrap_or_default(),
            ),
        }
    }

    fn client(
        &self,
        url: &str,
        limit: Duration,
        verify_certificate: bool,
        headers: HeaderMap,
    ) -> Result<Api, Failure> {
        let base = parse_base_url(url)?;
        let mut config = ureq::Agent::config_builder()
            .http_status_as_error(false)
            .max_redirects(0)
            // Ignore HTTP proxy settings, because a web proxy would reject or log admin requests.
            .proxy(None)
            .user_agent(concat!("dgate/", env!("CARGO_PKG_VERSION")))
            .timeout_connect(Some(CONNECT_TIMEOUT.min(limit)))
            .timeout_recv_response(Some(limit));
        if base.starts_with("https:") {
            config = config.tls_config(tls(self.ca_cert.as_deref(), verify_certificate)?);
        }
        Ok(Api {
            agent: config.build().new_agent(),
            limit,
            base,
            headers,
            major_version: OnceLock::new(),
        })
    }

    fn credentials(&self) -> Result<HeaderMap, Failure> {
        let mut headers = HeaderMap::new();
        let mut add = |name: HeaderName, option: &str, value: String| {
            let Ok(mut value) = HeaderValue::from_bytes(value.as_bytes()) else {
                let cause =
                    "it contains a character that is not allowed in a header, such as a line break";
                let hint = "check the variable or file that it comes from";
                return Err(Failure::usage(option, cause, hint));
            };
            value.set_sensitive(true);
            headers.insert(name, value);
            Ok(())
        };
        if let Some(key) = option_or_variable(self.key.as_deref(), "DGATE_ADMIN_KEY")? {
            add(HeaderName::from_static("x-dgate-key"), "--key", key.clone())?;
            // Servers that expect a token read it from this header.
            add(header::AUTHORIZATION, "--key", format!("Bearer {key}"))?;
        }
        if let Some(auth) = option_or_variable(self.auth.as_deref(), "DGATE_ADMIN_AUTH")? {
            if !auth.contains(':') {
                let hint = "use --key (DGATE_ADMIN_KEY) for a key";
                return Err(Failure::usage("--auth", "expected USER:PASSWORD", hint));
            }
            let basic = format!("Basic {}", BASE64.encode(auth.as_bytes()));
            add(header::AUTHORIZATION, "--auth", basic)?;
        }
        Ok(headers)
    }
}

/// Returns the option's value, falling back to the environment variable or the file in
/// `<variable>_FILE`. An empty value counts as unset.
pub(in crate::commands) fn option_or_variable(
    option: Option<&str>,
    variable: &str,
) -> Result<Option<String>, Failure> {
    let env = Environment::from_env();
    // clap may have taken the option from the variable.
    let is_from_variable = option == env.get(variable);
    let value = match option {
        Some(option) if !is_from_variable => Some(option.to_owned()),
        _ => env.value(variable).map_err(|cause| {
            let hint =
                format!("set {variable} to the value, or {variable}_FILE to a file containing it");
            Failure::usage("environment", cause, &hint)
        })?,
    };
    Ok(value.filter(|value| !value.is_empty()))
}

/// The base URL, to which paths are appended.
fn parse_base_url(admin: &str) -> Result<String, Failure> {
    let admin = admin.trim();
    let url = if admin.contains("://") {
        admin.to_owned()
    } else {
        format!("http://{admin}")
    };
    // The paths of the endpoints contain the prefix.
    let base = url.trim_end_matches('/').trim_end_matches(API);
    let lacks_colon = !admin.contains("://") && admin.contains("//");
    let lower = url.to_ascii_lowercase();
    let is_http = lower.starts_with("http://") || lower.starts_with("https://");
    let reason = match base.parse::<Target>() {
        _ if !is_http => "the scheme must be http:// or https://",
        Ok(_) if lacks_colon => "the colon of `://` is missing",
        Ok(_) => return Ok(base.to_owned()),
        Err(error) => error.reason(),
    };
    // Do not echo the URL, which may contain a password.
    Err(Failure::usage(
        "--admin",
        format_args!("not the address of an Admin API: {reason}"),
        "set --admin or DGATE_ADMIN_API to a URL such as http://127.0.0.1:9080; pass credentials with --auth or --key",
    ))
}

/// Builds a TLS configuration that trusts `ca_cert`, or the system roots by default.
pub fn tls(ca_cert: Option<&Path>, verify_certificate: bool) -> Result<TlsConfig, Failure> {
    let roots = ca_cert.map_or_else(|| Ok(system_roots()), roots_in)?;
    Ok(tls_with(roots, verify_certificate))
}

pub(super) fn tls_with(roots: Vec<Certificate<'static>>, verify_certificate: bool) -> TlsConfig {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    TlsConfig::builder()
        .root_certs(RootCerts::from(roots))
        .disable_verification(!verify_certificate)
        .unversioned_rustls_crypto_provider(provider)
        .build()
}

fn to_certificate(der: &[u8]) -> Certificate<'static> {
    Certificate::from_der(der).to_owned()
}

pub(super) fn system_roots() -> Vec<Certificate<'static>> {
    let found = rustls_native_certs::load_native_certs().certs;
    found.iter().map(|cert| to_certificate(cert)).collect()
}

/// Reads the root certificates from the `--ca-cert` file.
pub(super) fn roots_in(path: &Path) -> Result<Vec<Certificate<'static>>, Failure> {
    let operation = format!("--ca-cert {}", path.display());
    let hint = "use a PEM file with the certificate of the authority that signed the Admin API's certificate";
    let text = dgate_model::config::text::read_bytes(path)
        .map_err(|e| Failure::new(&operation, e, hint))?;
    let certs =
        pem::certificates(&text).map_err(|e| Failure::new(&operation, format!("it {e}"), hint))?;
    Ok(certs.iter().map(|cert| to_certificate(cert)).collect())
}

impl Api {
    /// Sends a request, with a JSON body if there is one.
    pub(crate) fn call(
        &self,
        line: &RequestLine,
        body: Option<&Value>,
    ) -> Result<ApiResponse, Failure> {
        self.call_text(line, body.map(Value::to_string), None)
    }

    /// Sends a request with an already serialized JSON body. `revision` makes it conditional
    /// through `If-Match`.
    pub fn call_text(
        &self,
        line: &RequestLine,
        body: Option<String>,
        revision: Option<u64>,
    ) -> Result<ApiResponse, Failure> {
        if !is_read(line)
            && let Some(error_response) = self.check_version()?
        {
            return Ok(error_response);
        }
        self.read_response(line, self.send(line, body, revision)?)
    }

    /// Fails if the gateway is too old for changes. If its status cannot be read, returns that
    /// response, so that the caller handles a 401 or a 503 as for its own request.
    fn check_version(&self) -> Result<Option<ApiResponse>, Failure> {
        if self.major_version.get().is_some() {
            return Ok(None);
        }
        // This read is part of a write, so it gets the write's time limit.
        let line = STATUS.line_with_path(&[]);
        let mut request = self.request(&line, "application/json");
        let minimal = HeaderValue::from_static("return=minimal");
        request.headers_mut().insert("prefer", minimal);
        let response = self.agent.run(request);
        let response = response.map_err(|error| unreachable(&self.base, &line, &error))?;
        let response = self.read_response(&line, response)?;
        let lacks_endpoint = response.from_gateway && response.status == StatusCode::NOT_FOUND;
        if !response.is_success() && !lacks_endpoint {
            return Ok(Some(response));
        }
        let major = version_check::check(&response.json().unwrap_or_default(), &self.base)?;
        self.major_version.get_or_init(|| major);
        Ok(None)
    }

    /// Returns the gateway's major version, or `None` if it responds with an error, which the next
    /// write reports.
    pub(super) fn major_version(&self) -> Result<Option<u32>, Failure> {
        self.check_version()?;
        Ok(self.major_version.get().copied())
    }

    /// Sends a read, and returns a successful response as a stream. Prints its warning.
    pub(super) fn download(
        &self,
        line: &RequestLine,
        body: &Value,
    ) -> Result<Result<impl io::Read + use<>, Box<Problem>>, Failure> {
        let response = self.send(line, Some(body.to_string()), None)?;
        if response.status().is_success() && has_revision_header(response.headers()) {
            let warning = response.headers().get(dgate_api::WARNING_HEADER);
            if let Some(warning) = warning.and_then(|value| value.to_str().ok()) {
                super::output::note(&format!("warning: {warning}"));
            }
            return Ok(Ok(response.into_body().into_reader()));
        }
        Ok(Err(Box::new(self.read_response(line, response)?.problem())))
    }

    fn send(
        &self,
        line: &RequestLine,
        body: Option<String>,
        revision: Option<u64>,
    ) -> Result<Response<ureq::Body>, Failure> {
        let mut request = self.request(line, "application/json");
        if let Some(revision) = revision {
            let tag = HeaderValue::from_str(&format!("\"{revision}\""));
            let tag = tag.expect("a number between quotation marks");
            request.headers_mut().insert(header::IF_MATCH, tag);
        }
        let response = match body {
            None => {
                let read = line.method == Method::GET && !line.path.starts_with(EXPORT.path);
                let limit = if read {
                    READ_TIMEOUT.min(self.limit)
                } else {
                    self.limit
                };
                let request = self.agent.configure_request(request);
                let request = request.timeout_recv_response(Some(limit)).build();
                self.agent.run(request)
            }
            Some(text) => {
                let (mut head, ()) = request.into_parts();
                let media = HeaderValue::from_static("application/json");
                head.headers.insert(header::CONTENT_TYPE, media);
                if text.len() > LARGE_BODY {
                    // Without this, a rejected large body closes the connection before the response
                    // arrives.
                    let expect = HeaderValue::from_static("100-continue");
                    head.headers.insert(header::EXPECT, expect);
                }
                self.agent.run(Request::from_parts(head, text))
            }
        };
        response.map_err(|error| unreachable(&self.base, line, &error))
    }

    fn read_response(
        &self,
        line: &RequestLine,
        mut response: Response<ureq::Body>,
    ) -> Result<ApiResponse, Failure> {
        let retry_after = response.headers().get(header::RETRY_AFTER);
        let retry_after = retry_after.and_then(|v| v.to_str().ok()).map(str::to_owned);
        let from_gateway = has_revision_header(response.headers());
        let warnings = warnings_in(response.headers());
        if response.headers().contains_key(dgate_api::TEMPORARY_HEADER) {
            HAS_MADE_TEMPORARY_WRITE.store(true, Relaxed);
        }
        let status = response.status();
        // Disable the size limit, because an export contains the gateway's entire state and the
        // gateway is trusted.
        let mut input = response.body_mut().with_config().limit(u64::MAX).reader();
        let mut body = Vec::new();
        let read = if line.path.starts_with(EXPORT.path) {
            ProgressReader::new(&mut input).read_to_end(&mut body)
        } else {
            input.read_to_end(&mut body)
        };
        read.map_err(|error| unreachable(&self.base, line, &error.into()))?;
        Ok(ApiResponse {
            status,
            from_gateway,
            is_write: line.is_write() && !is_read(line),
            retry_after,
            warnings,
            body,
        })
    }

    /// Opens a stream of server-sent events.
    pub(super) fn events(
        &self,
        line: &RequestLine,
    ) -> Result<Result<impl std::io::Read + use<>, ApiResponse>, Failure> {
        self.stream(line, self.request(line, EVENTS))
    }

    /// Like [`Self::events`], for the events after the one with this id. The stream ends with an
    /// error after `lifetime`.
    pub(super) fn events_after(
        &self,
        line: &RequestLine,
        id: u64,
        lifetime: Duration,
    ) -> Result<Result<impl std::io::Read + use<>, ApiResponse>, Failure> {
        let mut request = self.request(line, EVENTS);
        request.headers_mut().insert("last-event-id", id.into());
        let request = self.agent.configure_request(request);
        let request = request.timeout_recv_response(Some(READ_TIMEOUT));
        self.stream(line, request.timeout_recv_body(Some(lifetime)).build())
    }

    /// Like [`Self::events`], for a request with a JSON body.
    pub(super) fn post_for_events(
        &self,
        line: &RequestLine,
        body: &Value,
    ) -> Result<Result<impl std::io::Read + Send + use<>, ApiResponse>, Failure> {
        let mut request = self.request(line, EVENTS).map(|()| body.to_string());
        let media = HeaderValue::from_static("application/json");
        request.headers_mut().insert(header::CONTENT_TYPE, media);
        self.stream(line, request)
    }

    fn stream(
        &self,
        line: &RequestLine,
        request: Request<impl ureq::AsSendBody>,
    ) -> Result<Result<ureq::BodyReader<'static>, ApiResponse>, Failure> {
        let response = self.agent.run(request);
        let mut response = response.map_err(|e| unreachable(&self.base, line, &e))?;
        let from_gateway = has_revision_header(response.headers());
        let is_stream = response.body().mime_type() == Some(EVENTS);
        if response.status() == StatusCode::OK && from_gateway && is_stream {
            return Ok(Ok(response.into_body().into_reader()));
        }
        Ok(Err(ApiResponse {
            status: response.status(),
            from_gateway,
            is_write: false,
            retry_after: None,
            warnings: Vec::new(),
            body: response.body_mut().read_to_vec().unwrap_or_default(),
        }))
    }

    /// Returns the base URL, for use in messages.
    pub(super) fn base_url(&self) -> &str {
        &self.base
    }

    fn request(&self, line: &RequestLine, accept: &'static str) -> Request<()> {
        let mut request = Request::new(());
        *request.method_mut() = line.method.clone();
        let uri = format!("{}{}", self.base, line.path).parse();
        *request.uri_mut() = uri.expect("the base is a URL, and paths are percent-encoded");
        request.headers_mut().clone_from(&self.headers);
        let accept = HeaderValue::from_static(accept);
        request.headers_mut().insert(header::ACCEPT, accept);
        request
    }
}

/// Whether a request is neither a change nor the dry run of one.
fn is_read(line: &RequestLine) -> bool {
    line.method.is_safe() || READ_ONLY_POST_PATHS.iter().any(|path| line.is_for(path))
}

fn has_revision_header(headers: &HeaderMap) -> bool {
    headers.contains_key("x-dgate-revision")
}

fn warnings_in(headers: &HeaderMap) -> Vec<String> {
    let values = headers.get_all(dgate_api::WARNING_HEADER).iter();
    let decoded = values.map(|value| percent_decode(value.as_bytes()).decode_utf8_lossy());
    decoded.map(String::from).collect()
}

impl ApiResponse {
    /// Prints the warnings of a response without a body.
    pub(super) fn print_warnings(&self) {
        for warning in &self.warnings {
            super::output::note(&format!("warning: {warning}"));
        }
    }

    /// Returns a successful response's JSON body (null if empty), or the parsed error.
    pub(crate) fn json(self) -> Result<Value, Box<Problem>> {
        if self.is_success() {
            Ok(serde_json::from_slice(&self.body).unwrap_or_default())
        } else {
            Err(Box::new(self.problem()))
        }
    }

    /// Whether a gateway responded with success. Other servers may respond with 200 to everything,
    /// such as a login page.
    pub fn is_success(&self) -> bool {
        self.status.is_success() && self.from_gateway
    }

    /// Returns the JSON body, converting an error response to a command failure.
    pub fn or_fail(self, operation: &str, hint: &str) -> Result<Value, Failure> {
        self.json()
            .map_err(|problem| problem.into_failure(operation, hint, Diagnostic::to_string))
    }

    /// Like [`Self::or_fail`], but deserializes the body as `T`.
    pub(super) fn read<T: DeserializeOwned>(
        self,
        operation: &str,
        hint: &str,
    ) -> Result<WithRawJson<T>, Failure> {
        WithRawJson::new(self.or_fail(operation, hint)?)
    }

    /// The body as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Parses an error response.
    pub(super) fn problem(&self) -> Problem {
        let problem = Problem::read(self.status, self.retry_after.clone(), &self.body);
        problem.with_context(self.is_write, self.from_gateway)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_addresses_without_scheme_and_with_trailing_slash() {
        for (given, used) in [
            ("http://127.0.0.1:9080/", Some("http://127.0.0.1:9080")),
            ("localhost:9080", Some("http://localhost:9080")),
            ("https://[::1]:9443/gate", Some("https://[::1]:9443/gate")),
            ("127.0.0.1:9080/api/v1/", Some("http://127.0.0.1:9080")),
            ("http://127.0.0.1:99999", None),
            ("http://user:pass@127.0.0.1", None),
            ("ftp://x", None),
            ("http://", None),
            ("", None),
            ("http://x/?a=b", None),
            ("http://a b", None),
        ] {
            assert_eq!(parse_base_url(given).ok().as_deref(), used, "{given}");
        }
    }
}
