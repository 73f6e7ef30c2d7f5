//! Fetches an error page from its configured `url` each time an error occurs.

use dgate_core::condition::{Condition, ConditionFlag};
use dgate_core::exchange::random_id;
use dgate_core::log_limit::NamespaceRateLimit;
use dgate_core::plugin::HttpUrl;
use dgate_core::upstream::Via;
use dgate_core::{Body, Error, Exchange, Request, Response, Upstream};
use http::uri::Authority;
use http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use std::fmt;
use std::time::Duration;
use tower::ServiceExt;

const LOG_TARGET: &str = "dgate::plugins::error_pages";

/// The timeout for receiving the page's response headers.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The client headers forwarded to the page's server. Credentials are excluded, and the last two
/// enable loop detection.
const FORWARDED_HEADERS: [&str; 3] = ["accept-language", "cdn-loop", "via"];

/// Creates a `Via` pseudonym for loop detection. It differs from the gateway's, because this gateway may
/// also serve the page.
fn unique_via() -> Via {
    let name = random_id()
        .to_str()
        .ok()
        .and_then(|id| Via::new(&format!("dgate-pages-{id}")));
    name.unwrap_or_else(|| Via::process().clone())
}

pub(crate) struct RemotePage {
    upstream: Upstream,
    /// The URL without its path and query, for the log.
    origin: String,
    target: Uri,
    outage: ConditionFlag,
}

impl fmt::Debug for RemotePage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("RemotePage").finish_non_exhaustive()
    }
}

impl RemotePage {
    pub(crate) fn new(
        url: &str,
        preserve_host: bool,
        outage: ConditionFlag,
    ) -> Result<Self, String> {
        let url: HttpUrl = url
            .parse()
            .map_err(|error| format!("{error}; an example is `http://app:3000/404.html`"))?;
        let upstream = Upstream::builder()
            .unmonitored()
            .endpoint(url.origin())
            .via(unique_via())
            .hide_dgate_headers(true)
            .preserve_host(preserve_host);
        Ok(Self {
            upstream: upstream.build().map_err(|error| error.to_string())?,
            origin: url.origin().to_owned(),
            target: url.path_and_query().clone(),
            outage,
        })
    }

    /// Returns `None` unless the response is a success, or has the status of the error.
    pub(crate) async fn fetch(
        &self,
        ctx: &Exchange,
        mut headers: HeaderMap,
        error: StatusCode,
    ) -> Option<Response> {
        let mut request = Request::new(Body::empty());
        *request.uri_mut() = self.target.clone();
        ctx.subrequest("error-pages", &mut headers)
            .attach(&mut request);
        *request.headers_mut() = headers;
        let call = self.upstream.clone().oneshot(request);
        let cause = match tokio::time::timeout(TIMEOUT, call).await {
            Ok(Ok(page)) if page.status().is_success() || page.status() == error => {
                self.outage.record_success();
                return Some(page);
            }
            Ok(Ok(other)) => format!("the response has status {}", other.status().as_u16()),
            Ok(Err(failure)) => {
                let failure = Error::classify(failure);
                failure.error_chain().unwrap_or_else(|| failure.to_string())
            }
            Err(_) => format!("no response within {} s", TIMEOUT.as_secs()),
        };
        self.log_failure(ctx, &cause);
        self.outage.record_failure(|| {
            Condition::warning("error_page_unavailable", "an error page cannot be fetched")
                .with_detail(format!("{}: {cause}", self.origin))
        });
        None
    }

    fn log_failure(&self, ctx: &Exchange, cause: &str) {
        static FAILURES: NamespaceRateLimit<1> = NamespaceRateLimit::new();
        let namespace = ctx.namespace();
        if let Some(suppressed) = FAILURES.admit(namespace.as_deref()) {
            tracing::warn!(
                target: LOG_TARGET,
                namespace = namespace.as_deref(),
                route = ctx.route().map(|route| &*route.name),
                address = self.origin,
                exchange.id = ctx.id(),
                error.source = cause,
                suppressed,
                "cannot fetch the `url` of an error page"
            );
        }
    }
}

/// Copies the headers for [`RemotePage::fetch`] from the client's request.
pub(crate) fn headers_for_page(req: &Request) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for name in FORWARDED_HEADERS {
        for value in req.headers().get_all(name) {
            headers.append(name, value.clone());
        }
    }
    // HTTP/2 has the host in the URI.
    let host = req
        .headers()
        .get(header::HOST)
        .cloned()
        .or_else(|| HeaderValue::from_str(req.uri().authority()?.as_str()).ok());
    if let Some(host) = host.filter(is_valid_host) {
        headers.insert(header::HOST, host);
    }
    headers
}

/// Validates `Host`, which may itself have caused the error. An invalid value is replaced by the
/// page server's host name.
fn is_valid_host(host: &HeaderValue) -> bool {
    let Ok(text) = host.to_str() else {
        return false;
    };
    let is_host_char = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:[]".contains(&byte);
    text.bytes().all(is_host_char)
        && !text.starts_with(['.', ':'])
        && !text.contains("..")
        && text.parse::<Authority>().is_ok()
}
