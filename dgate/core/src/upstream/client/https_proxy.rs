//! Connections through an outbound HTTP proxy, for services, a module's `fetch` and the
//! [`Fetcher`](crate::upstream::Fetcher).
//!
//! The proxy opens a tunnel (RFC 9110 §9.3.6), and everything else runs inside the tunnel as on a
//! direct connection. The exception is cleartext HTTP/1.1, which `absolute_form` describes.
//!
//! hyper-util parses the proxy's URL. Its tunnel connector is not used because its errors omit the
//! response status.

use super::connect;
use super::happy_eyeballs::race;
use super::no_proxy::{self, NoProxyEntry};
use super::resolve::Resolve;
use super::stage::{Stage, StageCell, proxy_error};
use crate::error::{Error, ErrorKind};
use crate::target::Target;
use data_encoding::BASE64;
use http::{HeaderValue, Method, StatusCode, Uri};
use hyper_util::client::proxy::matcher::Matcher;
use smallvec::SmallVec;
use std::fmt::Display;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The largest response to `CONNECT`, in bytes.
const MAX_HEAD: usize = 16 * 1024;
/// The message omits the variable's value, which may contain a password.
const INVALID_VARIABLE: &str = "HTTPS_PROXY is invalid: expected http://HOST:PORT or http://USER:PASSWORD@HOST:PORT, with \
                       special characters of the password percent-encoded";

/// The fields of a service's `outbound_proxy`, or of `proxy.fetch_proxy`.
#[derive(Default)]
pub struct ProxySettings<'a> {
    /// The proxy's URL, without credentials.
    pub url: Option<&'a str>,
    /// Whether `HTTPS_PROXY` and `NO_PROXY` apply.
    pub from_environment: bool,
    /// The user name for Basic authentication.
    pub username: Option<&'a str>,
    /// The password of `username`.
    pub password: Option<&'a str>,
    /// The hosts that are reached directly.
    pub no_proxy: &'a [String],
}

/// An invalid field of [`ProxySettings`]. The message never contains a credential.
#[derive(Debug, thiserror::Error)]
#[error("{detail}")]
pub struct InvalidProxy {
    /// The field's JSON pointer, relative to the settings.
    pub pointer: String,
    /// What is wrong, and what to do.
    pub detail: String,
}

impl InvalidProxy {
    /// Creates the error for the field at `pointer`.
    pub fn new(pointer: impl Into<String>, detail: impl Into<String>) -> Self {
        Self {
            pointer: pointer.into(),
            detail: detail.into(),
        }
    }
}

/// An outbound proxy, and the rules that decide which targets use it.
#[derive(PartialEq)]
pub struct HttpsProxy {
    /// `None` if `HTTPS_PROXY` is invalid. Only the connections that need the proxy then fail,
    /// because the variable belongs to one process, and a cluster shares its services.
    server: Option<Arc<ProxyServer>>,
    no_proxy: Vec<NoProxyEntry>,
    skips_local_targets: bool,
    skips_cleartext_targets: bool,
}

#[derive(PartialEq)]
pub(super) struct ProxyServer {
    address: Target,
    pub(super) authorization: Option<HeaderValue>,
    is_from_environment: bool,
}

impl HttpsProxy {
    /// Returns `None` if the settings refer to `HTTPS_PROXY`, and that variable is unset.
    ///
    /// # Errors
    /// A setting is invalid. The result does not depend on the environment.
    pub fn new(settings: &ProxySettings<'_>) -> Result<Option<Self>, InvalidProxy> {
        let authorization = settings.authorization()?;
        let mut no_proxy = settings.no_proxy()?;
        let server = match (settings.url, settings.from_environment) {
            (Some(url), false) => Some(ProxyServer::from_setting(url)?),
            (None, true) => {
                let Some(url) = env_var("HTTPS_PROXY") else {
                    return Ok(None);
                };
                // Other programs read the variable too, so unknown syntax is not an error.
                let listed = env_var("NO_PROXY").unwrap_or_default();
                let entries = listed.split(',').flat_map(str::split_whitespace);
                no_proxy.extend(entries.filter_map(NoProxyEntry::parse));
                ProxyServer::from_variable(&url)
            }
            _ => {
                let detail = "an outbound proxy needs either `url` or `from_environment: true`";
                return Err(InvalidProxy::new("", detail));
            }
        };
        let server = server.map(|server| ProxyServer {
            authorization: authorization.or(server.authorization),
            ..server
        });
        Ok(Some(Self {
            server: server.map(Arc::new),
            no_proxy,
            skips_local_targets: settings.from_environment,
            skips_cleartext_targets: false,
        }))
    }

    /// The proxy for the gateway's own requests: `HTTPS_PROXY`, for `https://` URLs only.
    pub fn for_own_requests() -> Option<Arc<Self>> {
        let settings = ProxySettings {
            from_environment: true,
            ..ProxySettings::default()
        };
        Some(Arc::new(Self {
            skips_cleartext_targets: true,
            ..Self::new(&settings).ok()??
        }))
    }

    /// Connects directly to loopback and link-local addresses, even if the proxy is named.
    #[must_use]
    pub fn skip_local_targets(mut self) -> Self {
        self.skips_local_targets = true;
        self
    }

    /// Whether connections to `target` go through the proxy.
    pub(crate) fn applies_to(&self, target: &Target) -> bool {
        let is_direct = target.is_unix()
            || target.is_direct()
            || (self.skips_cleartext_targets && !target.https())
            || (self.skips_local_targets && no_proxy::is_local(target))
            || self.no_proxy.iter().any(|entry| entry.matches(target));
        !is_direct
    }

    /// Resolves what is needed to reach `target` through the proxy.
    ///
    /// # Errors
    /// The proxy's URL is invalid, its name has no address, or the target is not permitted.
    pub(super) async fn route_to(
        &self,
        target: &Target,
        resolver: &dyn Resolve,
    ) -> Result<ProxyRoute, Error> {
        let server = self.server.clone();
        let server = server.ok_or_else(|| proxy_error(INVALID_VARIABLE.to_owned()))?;
        let destinations = destinations(target, resolver).await?;
        let addresses = connect::addresses(&server.address, resolver).await;
        let addresses = addresses.map_err(|e| server.error(e.error_chain().unwrap_or_default()))?;
        Ok(ProxyRoute {
            server,
            addresses,
            destinations,
        })
    }
}

impl Display for HttpsProxy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.server {
            Some(server) => server.fmt(f),
            None => f.write_str("the proxy in HTTPS_PROXY, whose URL is invalid"),
        }
    }
}

impl ProxySettings<'_> {
    /// The `Proxy-Authorization` value (RFC 7617).
    fn authorization(&self) -> Result<Option<HeaderValue>, InvalidProxy> {
        let (username, password) = match (self.username, self.password) {
            (Some(username), Some(password)) => (username, password),
            (None, None) => return Ok(None),
            (Some(_), None) => {
                return Err(InvalidProxy::new(
                    "/username",
                    "`username` needs a `password`",
                ));
            }
            (None, Some(_)) => {
                return Err(InvalidProxy::new(
                    "/password",
                    "`password` needs a `username`",
                ));
            }
        };
        if username.contains(|c: char| c == ':' || c.is_control()) {
            let detail = "`username` must be plain text without a colon or a secret reference";
            return Err(InvalidProxy::new("/username", detail));
        }
        if password.contains(char::is_control) {
            let detail =
                "the password contains a control character, such as a final line break: remove it";
            return Err(InvalidProxy::new("/password", detail));
        }
        let credentials = BASE64.encode(format!("{username}:{password}").as_bytes());
        let value = HeaderValue::try_from(format!("Basic {credentials}"));
        Ok(Some(value.expect("base64 is valid in a header")))
    }

    fn no_proxy(&self) -> Result<Vec<NoProxyEntry>, InvalidProxy> {
        let entries = self.no_proxy.iter().enumerate().map(|(at, text)| {
            NoProxyEntry::parse(text).ok_or_else(|| {
                let detail = "an item of `no_proxy` must be one domain, IP address or CIDR range, such as `corp.example` or `10.0.0.0/8`";
                InvalidProxy::new(format!("/no_proxy/{at}"), detail)
            })
        });
        entries.collect()
    }
}

impl ProxyServer {
    fn from_setting(url: &str) -> Result<Self, InvalidProxy> {
        if url.contains('@') {
            let detail =
                "the proxy's `url` cannot contain credentials: use `username` and `password`";
            return Err(InvalidProxy::new("/url", detail));
        }
        let address = url.parse::<Target>().ok().filter(|address| {
            address.has_web_scheme() && !address.https() && address.base_path().is_empty()
        });
        let detail = "the proxy's `url` must be `http://HOST:PORT`, even for https:// endpoints: SOCKS and TLS to the proxy are not supported";
        Ok(Self {
            address: address.ok_or_else(|| InvalidProxy::new("/url", detail))?,
            authorization: None,
            is_from_environment: false,
        })
    }

    /// Parses the value of `HTTPS_PROXY`, in which the scheme is optional.
    fn from_variable(url: &str) -> Option<Self> {
        let matcher = Matcher::builder().https(url).build_strict().ok()?;
        let proxy = matcher.intercept(&Uri::from_static("https://any.invalid"))?;
        if proxy.uri().scheme_str() != Some("http") || url.matches('@').count() > 1 {
            return None;
        }
        // With an unescaped `/` in the password, part of the credentials would be parsed as the
        // proxy address.
        if url.contains('@') && proxy.basic_auth().is_none() {
            return None;
        }
        Some(Self {
            address: proxy.uri().to_string().parse().ok()?,
            authorization: proxy.basic_auth().cloned(),
            is_from_environment: true,
        })
    }

    /// A failure of the proxy itself.
    fn error(&self, reason: impl Display) -> Error {
        proxy_error(format!("{self}: {reason}"))
    }

    /// The error for a request that the proxy has not passed on. The response body is ignored,
    /// because it may quote the request with its credentials.
    pub(super) fn rejection(
        &self,
        method: &Method,
        status: StatusCode,
        destination: &str,
    ) -> Error {
        // Proxies report an unreachable server with 500, 502, 503 or 504. Failover and health
        // checks must treat that as a failure of the endpoint.
        if matches!(status.as_u16(), 500 | 502..=504) {
            let cause = format!("{self} cannot reach {destination}: {method} returned {status}");
            return Error::new(ErrorKind::UpstreamConnect).with_cause(cause);
        }
        // Tinyproxy responds to a wrong password with 401.
        let advice = match (status.as_u16(), &self.authorization) {
            (401 | 407, Some(_)) => "check the user name and password".to_owned(),
            (401 | 407, None) => "the proxy needs a user name and password".to_owned(),
            _ if self.is_from_environment => {
                format!("allow {method} to {destination} on the proxy, or add the host to NO_PROXY")
            }
            _ => format!(
                "allow {method} to {destination} on the proxy, or add the host to `no_proxy`"
            ),
        };
        self.error(format!("{method} returned {status}: {advice}"))
            .into_final()
    }
}

impl Display for ProxyServer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the proxy {}", self.address.authority())?;
        if self.is_from_environment {
            f.write_str(" (from HTTPS_PROXY)")?;
        }
        Ok(())
    }
}

/// Whether the proxy is asked for the host in the target's URL, and not for an address that the
/// gateway has resolved.
pub(super) fn is_named_by_url(target: &Target) -> bool {
    let is_restricted = target.is_public_only() || target.excludes_local_addresses();
    target.addresses().is_none() && (target.is_address() || !is_restricted)
}

/// Returns the `HOST:PORT` values to ask the proxy for, in order of preference.
///
/// The proxy normally resolves the name. A target that is limited to certain IP addresses is
/// resolved here instead, and the proxy gets a checked address, because its own lookup could return
/// another one.
async fn destinations(target: &Target, resolver: &dyn Resolve) -> Result<Vec<String>, Error> {
    let port = target.port();
    if is_named_by_url(target) && !target.is_address() {
        return Ok(vec![format!("{}:{port}", target.host())]);
    }
    let addresses = connect::addresses(target, resolver)
        .await
        .map_err(|error| {
            if !connect::is_endpoint_fault(&error) {
                return error;
            }
            let cause = error.error_chain().unwrap_or_default();
            let detail =
                format!("{cause}; the outbound proxy resolves only hosts with a permission");
            let denied = io::Error::new(io::ErrorKind::PermissionDenied, detail);
            Error::new(ErrorKind::UpstreamConnect).with_cause(denied)
        })?;
    // IPv4 comes first, because the gateway does not know whether the proxy has an IPv6 route.
    let ipv4 = addresses.iter().find(|ip| ip.is_ipv4());
    let ipv6 = addresses.iter().find(|ip| ip.is_ipv6());
    let preferred = ipv4.into_iter().chain(ipv6);
    Ok(preferred
        .map(|ip| SocketAddr::new(*ip, port).to_string())
        .collect())
}

/// The way to one target through the proxy.
pub(super) struct ProxyRoute {
    pub(super) server: Arc<ProxyServer>,
    /// The proxy's IP addresses.
    addresses: SmallVec<IpAddr, 2>,
    destinations: Vec<String>,
}

impl ProxyRoute {
    /// Opens a tunnel to the first destination that the proxy can reach.
    pub(super) async fn open(&self, stage: &StageCell) -> Result<TcpStream, Error> {
        let mut result = Err(Error::new(ErrorKind::UpstreamConnect));
        for destination in &self.destinations {
            result = self.open_to(destination, stage).await;
            if !result.as_ref().is_err_and(connect::is_endpoint_fault) {
                break;
            }
        }
        result
    }

    /// Connects to the proxy itself.
    pub(super) async fn connect(&self, stage: &StageCell) -> Result<TcpStream, Error> {
        stage.set(Stage::Proxy);
        let connected = race(self.addresses.clone(), self.server.address.port()).await;
        connected.map_err(|error| self.server.error(error))
    }

    async fn open_to(&self, destination: &str, stage: &StageCell) -> Result<TcpStream, Error> {
        let server = &self.server;
        let mut stream = self.connect(stage).await?;
        stage.set(Stage::Tunnel);
        let mut request = format!("CONNECT {destination} HTTP/1.1\r\nHost: {destination}\r\n");
        if let Some(authorization) = &server.authorization {
            let credentials = String::from_utf8_lossy(authorization.as_bytes());
            request += &format!("Proxy-Authorization: {credentials}\r\n");
        }
        request += "\r\n";
        let sent = stream.write_all(request.as_bytes()).await;
        sent.map_err(|error| server.error(error))?;
        let status = read_status(&mut stream).await;
        let status = status.map_err(|error| server.error(error))?;
        if !status.is_success() {
            return Err(server.rejection(&Method::CONNECT, status, destination));
        }
        Ok(stream)
    }
}

/// Reads the head of the `CONNECT` response, and nothing after it, because an HTTP/2 server or a
/// database sends data without waiting for the client.
async fn read_status(stream: &mut TcpStream) -> io::Result<StatusCode> {
    let mut head = Vec::new();
    let mut buffer = vec![0; 1024];
    while head.len() < MAX_HEAD {
        let available = stream.peek(&mut buffer).await?;
        if available == 0 {
            return Err(io::Error::other(
                "it closed the connection without a response",
            ));
        }
        let consumed = head.len();
        head.extend_from_slice(&buffer[..available]);
        let parsed = parse_head(&head)?;
        let end = parsed.map_or(head.len(), |(_, length)| length);
        stream.read_exact(&mut buffer[..end - consumed]).await?;
        match parsed {
            Some((status, _)) if status.is_informational() => head.clear(),
            Some((status, _)) => return Ok(status),
            None => {}
        }
    }
    Err(io::Error::other(format!(
        "its response is larger than {MAX_HEAD} bytes"
    )))
}

/// Returns the status and the length of a response head, or `None` if the head is incomplete.
fn parse_head(bytes: &[u8]) -> io::Result<Option<(StatusCode, usize)>> {
    let invalid = || io::Error::other("the response is not valid HTTP");
    let mut headers = [httparse::EMPTY_HEADER; 100];
    let mut response = httparse::Response::new(&mut headers);
    let httparse::Status::Complete(length) = response.parse(bytes).map_err(|_| invalid())? else {
        return Ok(None);
    };
    let status = StatusCode::from_u16(response.code.unwrap_or_default());
    Ok(Some((status.map_err(|_| invalid())?, length)))
}

/// Reads an environment variable, falling back to its lowercase name. An empty value counts as
/// unset.
fn env_var(name: &str) -> Option<String> {
    let read = |name: &str| {
        let value = std::env::var(name).ok()?.trim().to_owned();
        (!value.is_empty()).then_some(value)
    };
    read(name).or_else(|| read(&name.to_ascii_lowercase()))
}
