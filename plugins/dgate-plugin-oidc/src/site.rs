//! Determines the site's public URL as the browser sees it, for use in redirects and cookie scopes.

use crate::config::is_in_domain;
use dgate_core::authenticate::{original_path, original_uri};
use dgate_core::{Error, ErrorKind, Exchange, Request};
use http::{HeaderValue, header};
use std::sync::Arc;

/// The public address of a request.
#[derive(Clone)]
pub(crate) struct Site {
    pub(crate) https: bool,
    /// The host and optional port.
    authority: HeaderValue,
    /// The path prefix that a downstream proxy stripped.
    prefix: Option<Box<str>>,
    /// Set if the cookies are for all hosts of this domain.
    pub(crate) cookie_domain: Option<Arc<str>>,
}

impl Site {
    pub(crate) fn from_request(ctx: &Exchange, req: &Request) -> Result<Self, Error> {
        let site = match &ctx.client().address {
            Some(address) => Some(Self {
                https: address.https,
                authority: address.host.clone(),
                prefix: address.prefix.clone(),
                cookie_domain: None,
            }),
            None => Self::outside_gateway(ctx, req),
        };
        match site {
            Some(site) if is_authority(site.authority.as_bytes()) => Ok(site),
            _ => Err(Error::new(ErrorKind::BadRequest).with_detail("invalid Host header")),
        }
    }

    /// Derives the site from the request alone, for stacks outside a gateway.
    fn outside_gateway(ctx: &Exchange, req: &Request) -> Option<Self> {
        let authority = match req.headers().get(header::HOST) {
            Some(host) => host.clone(),
            None => HeaderValue::from_str(req.uri().authority()?.as_str()).ok()?,
        };
        Some(Self {
            https: ctx.client().tls.is_some() || req.uri().scheme_str() == Some("https"),
            authority,
            prefix: None,
            cookie_domain: None,
        })
    }

    /// Scopes cookies to `domain`. A host outside the domain keeps host-only cookies, because
    /// browsers would reject the `Domain` attribute.
    pub(crate) fn with_cookie_domain(mut self, domain: Option<&Arc<str>>) -> Self {
        self.cookie_domain = domain
            .filter(|domain| is_in_domain(self.host(), domain))
            .cloned();
        self
    }

    /// The host or domain to which this site's encrypted values are bound.
    pub(crate) fn scope(&self) -> &str {
        self.cookie_domain.as_deref().unwrap_or_else(|| self.host())
    }

    /// Returns this site with another host, keeping the current port unless `host` specifies one.
    pub(crate) fn on_host(&self, host: &str) -> Option<Self> {
        let port = if host.contains(':') {
            ""
        } else {
            &self.authority()[self.host().len()..]
        };
        let authority = HeaderValue::try_from(format!("{host}{port}")).ok()?;
        Some(Self {
            authority,
            ..self.clone()
        })
    }

    fn authority(&self) -> &str {
        self.authority.to_str().unwrap_or_default()
    }

    fn host(&self) -> &str {
        without_port(self.authority())
    }

    /// Converts a post-login redirect target to an absolute URL.
    pub(crate) fn target_url(&self, target: &str) -> String {
        if url_authority(target).is_some() {
            return target.to_owned();
        }
        self.url(target)
    }

    /// Prevents open redirects. The target must be a path, or a URL on a host that receives the
    /// session cookie.
    pub(crate) fn is_safe_redirect(&self, target: &str) -> bool {
        if target.contains(char::is_control) {
            return false;
        }
        let Some(authority) = url_authority(target) else {
            return target.starts_with('/');
        };
        if !is_authority(authority.as_bytes()) {
            return false;
        }
        let host = without_port(authority);
        match &self.cookie_domain {
            Some(domain) => is_in_domain(host, domain),
            None => host.eq_ignore_ascii_case(self.host()),
        }
    }

    /// Builds an absolute URL. No value of `path` can change the host.
    pub(crate) fn url(&self, path: &str) -> String {
        let (scheme, default_port) = if self.https {
            ("https", ":443")
        } else {
            ("http", ":80")
        };
        let authority = self
            .authority()
            .strip_suffix(default_port)
            .unwrap_or(self.authority());
        let prefix = self.prefix.as_deref().unwrap_or("").trim_end_matches('/');
        let rest = format!("{prefix}{path}");
        format!(
            "{scheme}://{authority}/{}",
            rest.strip_prefix('/').unwrap_or(&rest)
        )
    }
}

fn is_authority(text: &[u8]) -> bool {
    let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || b"-._:[]".contains(byte);
    !text.is_empty() && text.iter().all(is_allowed)
}

/// Strips the port, which browsers ignore when sending cookies.
pub(crate) fn without_port(authority: &str) -> &str {
    match authority.rsplit_once(':') {
        Some((host, port)) if !port.contains(']') => host,
        _ => authority,
    }
}

/// The host and the port of an absolute URL.
fn url_authority(url: &str) -> Option<&str> {
    let rest = url
        .strip_prefix("https://")
        .or_else(|| url.strip_prefix("http://"))?;
    rest.split(['/', '?', '#']).next()
}

/// Returns the path and query that the browser requested.
pub(crate) fn target(ctx: &Exchange, req: &Request) -> String {
    let uri = original_uri(ctx).unwrap_or_else(|| req.uri().clone());
    let path = original_path(ctx, uri.path());
    match uri.query() {
        Some(query) => format!("{path}?{query}"),
        None => path.to_owned(),
    }
}
