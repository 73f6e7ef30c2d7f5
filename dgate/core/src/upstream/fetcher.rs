//! [`Fetcher`]: a client for the gateway's own short requests, such as those to an identity provider.

use super::client::HttpsProxy;
use super::{TlsConfig, TlsFields, Upstream, Via};
use crate::body::{Body, BoxError};
use crate::error::Error;
use crate::exchange::random_id;
use crate::plugin::HttpUrl;
use bytes::Bytes;
use http::{HeaderValue, Request, Response, header};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use std::time::Duration;

const USER_AGENT: HeaderValue =
    HeaderValue::from_static(concat!("dgate/", env!("CARGO_PKG_VERSION")));

/// A simple HTTP client that sends requests to absolute URLs and buffers the responses. It does not
/// follow redirects or retry.
///
/// Requests to `https://` URLs use the proxy in the `HTTPS_PROXY` environment variable, except for
/// loopback addresses and hosts listed in `NO_PROXY`.
///
/// ```no_run
/// use dgate_core::upstream::{Fetcher, TlsConfig};
/// # async fn run() -> Result<(), dgate_core::BoxError> {
/// let fetcher = Fetcher::new(TlsConfig::default(), std::time::Duration::from_secs(5), 64 * 1024)?;
/// let response = fetcher.send(http::Request::get("https://id.example.com/keys").body("".into())?).await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Fetcher {
    client: Upstream,
    timeout: Duration,
    max_body: usize,
}

impl Fetcher {
    /// Creates an HTTP client. `timeout` covers the request and the entire response, and `max_body`
    /// is the response size limit in bytes.
    ///
    /// # Errors
    /// The TLS settings are invalid.
    pub fn new(tls: TlsConfig, timeout: Duration, max_body: usize) -> Result<Self, BoxError> {
        Self::with_tls_from(tls, TlsFields::None, timeout, max_body)
    }

    /// Like [`Self::new`], but TLS errors refer to the settings given by `fields`. Used by
    /// `dgate-acme`.
    #[doc(hidden)]
    pub fn with_tls_from(
        tls: TlsConfig,
        fields: TlsFields,
        timeout: Duration,
        max_body: usize,
    ) -> Result<Self, BoxError> {
        // Use a unique name, because the server may be behind this gateway, which would detect its
        // own name as a loop.
        let name = format!("dgate-client-{}", random_id().to_str()?);
        let client = Upstream::builder()
            .tls_from(tls, fields)
            .via(Via::new(&name).ok_or("invalid name for Via")?)
            .hide_dgate_headers(true)
            .rewrite_location(false)
            .preserve_host(true)
            .outbound_proxy(HttpsProxy::for_own_requests())
            .build()?;
        Ok(Self {
            client,
            timeout,
            max_body,
        })
    }

    /// Sends a request and returns the buffered response, regardless of its status. An explicit
    /// `Host` header is sent in place of the URL's host.
    ///
    /// # Errors
    /// Fails if the URL is invalid, no complete response arrives in time, or the body is too large.
    /// The error message includes the cause.
    pub async fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, BoxError> {
        let result = tokio::time::timeout(self.timeout, self.exchange(request)).await;
        result.map_err(|_| format!("no response within {:?}", self.timeout))?
    }

    async fn exchange(&self, request: Request<Bytes>) -> Result<Response<Bytes>, BoxError> {
        let (mut head, body) = request.into_parts();
        let url = HttpUrl::try_from(&head.uri)?;
        head.uri = url.path_and_query().clone();
        head.headers.entry(header::USER_AGENT).or_insert(USER_AGENT);
        // Without this header, a server can choose any coding (RFC 9110 §12.5.3).
        let identity = HeaderValue::from_static("identity");
        head.headers.insert(header::ACCEPT_ENCODING, identity);
        let request = Request::from_parts(head, Body::from(body));
        let response = self
            .client
            .send_to(url.target().clone(), request)
            .await
            .map_err(underlying_cause)?;
        let (head, body) = response.into_parts();
        match Limited::new(body, self.max_body).collect().await {
            Ok(body) => Ok(Response::from_parts(head, body.to_bytes())),
            Err(error) if error.is::<LengthLimitError>() => {
                Err(format!("the response is larger than {} bytes", self.max_body).into())
            }
            Err(error) => Err(underlying_cause(error)),
        }
    }
}

/// Extracts the underlying cause, which the client-facing message of an [`Error`] omits.
fn underlying_cause(error: BoxError) -> BoxError {
    let error = Error::classify(error);
    error
        .error_chain()
        .unwrap_or_else(|| error.to_string())
        .into()
}
