//! `HTTPS_PROXY` support for the [`Fetcher`](crate::upstream::Fetcher).
//!
//! The proxy opens a tunnel (RFC 9110 §9.3.6) and resolves the name. TLS runs inside the tunnel as
//! on any connection. hyper-util parses the environment variables. Its tunnel connector is not used
//! because its errors omit the response status.

use super::connect;
use super::happy_eyeballs::race;
use super::resolve::Resolve;
use crate::body::BoxError;
use crate::error::Error;
use crate::target::Target;
use http::{HeaderValue, StatusCode, Uri};
use hyper_util::client::proxy::matcher::Matcher;
use std::net::IpAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The largest response to `CONNECT`, in bytes.
const MAX_HEAD: usize = 16 * 1024;
/// The message omits the variable's value, which may contain a password.
const INVALID_URL_MESSAGE: &str = "HTTPS_PROXY is invalid: expected http://HOST:PORT or http://USER:PASSWORD@HOST:PORT, with \
                       special characters of the password percent-encoded";

/// The values of `HTTPS_PROXY` and `NO_PROXY`.
pub(crate) struct HttpsProxy {
    url: String,
    no_proxy: String,
}

/// The proxy address and credentials to use for one target.
pub(super) struct ProxyRoute {
    proxy: Target,
    authorization: Option<HeaderValue>,
}

impl HttpsProxy {
    /// Returns `None` if `HTTPS_PROXY` is unset or `NO_PROXY` excludes every host.
    pub(crate) fn from_environment() -> Option<Self> {
        let url = env_var("HTTPS_PROXY")?;
        let no_proxy = env_var("NO_PROXY").unwrap_or_default();
        // hyper-util applies `*` only to host names, and does not support `*.example.com`.
        if no_proxy.split(',').any(|entry| entry.trim() == "*") {
            return None;
        }
        let no_proxy = no_proxy.replace("*.", ".");
        Some(Self { url, no_proxy })
    }

    /// Returns the proxy for `target`, or `None` for a direct connection.
    ///
    /// # Errors
    /// Fails if the target needs the proxy and the proxy URL is invalid.
    pub(super) fn route_to(&self, target: &Target) -> Result<Option<ProxyRoute>, BoxError> {
        if !target.https() || is_loopback(target.host()) {
            return Ok(None);
        }
        let uri: Uri = target.origin().parse()?;
        // A matcher returns `None` both for a `NO_PROXY` match and for an invalid proxy URL. Check
        // `NO_PROXY` separately so that an invalid URL cannot bypass the proxy.
        let with_valid_url = Matcher::builder().https("http://proxy");
        let no_proxy = with_valid_url.no(&self.no_proxy).build();
        if no_proxy.intercept(&uri).is_none() {
            return Ok(None);
        }
        let matcher = Matcher::builder().https(&self.url).build();
        let proxy = matcher.intercept(&uri).ok_or(INVALID_URL_MESSAGE)?;
        if proxy.uri().scheme_str() != Some("http") || self.url.matches('@').count() > 1 {
            return Err(INVALID_URL_MESSAGE.into());
        }
        // With an unescaped `/` in the password, part of the credentials would be parsed as the
        // proxy address.
        if self.url.contains('@') && proxy.basic_auth().is_none() {
            return Err(INVALID_URL_MESSAGE.into());
        }
        Ok(Some(ProxyRoute {
            proxy: proxy
                .uri()
                .to_string()
                .parse()
                .map_err(|_| INVALID_URL_MESSAGE)?,
            authorization: proxy.basic_auth().cloned(),
        }))
    }
}

impl ProxyRoute {
    /// Opens a tunnel to the target.
    pub(super) async fn open(
        &self,
        target: &Target,
        resolver: &dyn Resolve,
    ) -> Result<TcpStream, BoxError> {
        let proxy = self.proxy.authority();
        let tunnel = self.request_tunnel(target, resolver).await;
        tunnel.map_err(|error| format!("the proxy {proxy} (from HTTPS_PROXY): {error}").into())
    }

    async fn request_tunnel(
        &self,
        target: &Target,
        resolver: &dyn Resolve,
    ) -> Result<TcpStream, BoxError> {
        let cause = |error: Error| error.cause_text().unwrap_or_else(|| error.to_string());
        let addresses = connect::addresses(&self.proxy, resolver)
            .await
            .map_err(cause)?;
        let mut stream = race(addresses, self.proxy.port()).await?;
        stream.write_all(self.request(target)?.as_bytes()).await?;
        match read_status(&mut stream).await? {
            status if status.is_success() => Ok(stream),
            status @ StatusCode::PROXY_AUTHENTICATION_REQUIRED => Err(format!(
                "CONNECT returned {status}: check the user name and password in HTTPS_PROXY"
            )
            .into()),
            status => {
                let host = target.host();
                Err(format!(
                    "CONNECT returned {status}: allow {host} on the proxy, or add it to NO_PROXY"
                )
                .into())
            }
        }
    }

    fn request(&self, target: &Target) -> Result<String, BoxError> {
        let host = target.host();
        let port = target.port();
        let authority = if host.contains(':') {
            format!("[{host}]:{port}")
        } else {
            format!("{host}:{port}")
        };
        let mut request = format!("CONNECT {authority} HTTP/1.1\r\nHost: {authority}\r\n");
        if let Some(authorization) = &self.authorization {
            request += &format!("Proxy-Authorization: {}\r\n", authorization.to_str()?);
        }
        Ok(request + "\r\n")
    }
}

/// Reads the `CONNECT` response head. This cannot consume tunnel data, because the client sends
/// first in TLS.
async fn read_status(stream: &mut TcpStream) -> Result<StatusCode, BoxError> {
    let mut head = Vec::with_capacity(1024);
    while head.len() < MAX_HEAD {
        if stream.read_buf(&mut head).await? == 0 {
            return Err("it closed the connection without a response".into());
        }
        let mut headers = [httparse::EMPTY_HEADER; 100];
        let mut response = httparse::Response::new(&mut headers);
        let parsed = response
            .parse(&head)
            .map_err(|_| "the response is not valid HTTP")?;
        if parsed.is_complete() {
            return Ok(StatusCode::from_u16(response.code.unwrap_or_default())?);
        }
    }
    Err(format!("its response is larger than {MAX_HEAD} bytes").into())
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

fn is_loopback(host: &str) -> bool {
    if let Ok(address) = host.parse::<IpAddr>() {
        return address.to_canonical().is_loopback();
    }
    let last_label = host.trim_end_matches('.').rsplit('.').next();
    last_label.is_some_and(|label| label.eq_ignore_ascii_case("localhost"))
}
