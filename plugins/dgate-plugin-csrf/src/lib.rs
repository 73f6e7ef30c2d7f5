//! The `csrf` plugin rejects requests that other websites make on a user's behalf (cross-site
//! request forgery).
//!
//! It relies on the headers `Sec-Fetch-Site` and `Origin`, which browsers set and pages cannot
//! change.

use dgate_core::origin_pattern::{OriginPattern, OriginSet};
use dgate_core::plugin::{Behavior, CacheRole, Fact};
use dgate_core::{
    BoxError, Error, ErrorKind, Exchange, FieldError, Flow, Guard, Plugin, Request, Setup, plugin,
};
use http::{HeaderName, HeaderValue, header};
use schemars::JsonSchema;
use serde::Deserialize;

const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// Protects against cross-site request forgery (CSRF) by rejecting requests that other websites
/// make on a user's behalf.
#[non_exhaustive]
#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct CsrfConfig {
    /// Other origins whose pages may send requests: `https://app.example.com`,
    /// `https://*.example.com`, or `/regex/` for the whole origin.
    pub allow_origins: Vec<String>,
}

/// The `csrf` plugin, which protects against cross-site request forgery.
#[derive(Clone, Debug)]
pub struct Csrf {
    allowed: OriginSet,
}

#[plugin]
impl Plugin for Csrf {
    const NAME: &'static str = "csrf";
    const CACHE_ROLE: CacheRole = CacheRole::Outside;
    type Config = CsrfConfig;

    fn new(config: CsrfConfig, setup: &Setup) -> Result<Self, BoxError> {
        setup.reads("", Fact::header(header::ORIGIN));
        setup.reads("", Fact::header(SEC_FETCH_SITE));
        setup.declare("", Behavior::TrustsSafeMethods);
        setup.declare("", Behavior::RejectsWith(ErrorKind::Forbidden.status()));
        let mut allowed = Vec::new();
        for (index, entry) in config.allow_origins.iter().enumerate() {
            let pointer = format!("/allow_origins/{index}");
            let pattern =
                OriginPattern::parse(entry).map_err(|detail| FieldError::new(&pointer, detail))?;
            if let Some(detail) = pattern.warning() {
                setup.warn(&pointer, detail);
            }
            if pattern.is_open() {
                let detail = format!(
                    "`{entry}` allows all websites, which disables CSRF protection: list only trusted origins"
                );
                setup.warn_outdated(&pointer, &detail);
            }
            allowed.push(pattern);
        }
        Ok(Self {
            allowed: OriginSet::from_iter(allowed),
        })
    }

    fn guard(&self, ctx: &Exchange, req: &mut Request) -> Flow<Guard> {
        // Check WebSocket handshakes even though they use GET, because they carry cookies and are
        // not subject to CORS.
        if req.method().is_safe() && !req.headers().contains_key(header::UPGRADE) {
            return Ok(Guard::Passed);
        }
        let origin = req.headers().get(header::ORIGIN);
        let origin = origin.map(|value| value.to_str().unwrap_or_default());
        let is_same_origin = match req.headers().get(SEC_FETCH_SITE) {
            Some(site) => site == "same-origin" || site == "none",
            // Browsers send `Sec-Fetch-Site` only over HTTPS and to localhost.
            None => origin.is_none_or(|origin| is_own_origin(ctx, req, origin)),
        };
        if is_same_origin || origin.is_some_and(|origin| self.allowed.matches(origin)) {
            return Ok(Guard::Passed);
        }
        let origin = origin.unwrap_or("unknown");
        let detail = format!("the request comes from another website: its origin is `{origin}`");
        Err(Error::new(ErrorKind::Forbidden).with_detail(detail).into())
    }
}

/// Whether an origin has the host and the port that the client asked for.
fn is_own_origin(ctx: &Exchange, req: &Request, origin: &str) -> bool {
    let address = ctx.client().address.as_ref();
    let (authority, default_port) = match origin.split_once("://") {
        // A downstream proxy may have terminated TLS without reporting it.
        Some(("https", authority)) => (authority, ":443"),
        // A network attacker can forge the plain HTTP version of an HTTPS site.
        Some(("http", authority)) if !address.is_some_and(|address| address.https) => {
            (authority, ":80")
        }
        _ => return false,
    };
    let header = address
        .map(|address| &address.host)
        .or_else(|| req.headers().get(header::HOST));
    let host = match header.map(HeaderValue::to_str) {
        Some(host) => host.ok(),
        None => req.uri().authority().map(|authority| authority.as_str()),
    };
    host.is_some_and(|host| {
        host.strip_suffix(default_port)
            .unwrap_or(host)
            .eq_ignore_ascii_case(authority)
    })
}
