//! Decides which requests use the cache, which responses are stored, and for how long (RFC 9111 §3,
//! §4.2).

use crate::config::CacheConfig;
use crate::directives::{Directives, MAX_LIFETIME, age, date};
use dgate_core::authenticate::original_header_values;
use dgate_core::content::{MediaTypes, is_stream};
use dgate_core::units::Statuses;
use dgate_core::{Exchange, FieldError, Request, cookie};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use http_body::Body as _;
use std::time::{Duration, SystemTime};

pub(crate) struct Policy {
    config: CacheConfig,
    ttl_by_status: Vec<(Statuses, Duration)>,
    content_types: MediaTypes,
    bypass_headers: Vec<HeaderName>,
    serves_head: bool,
    pub(crate) vary_headers: Vec<HeaderName>,
    pub(crate) ignore_headers: Vec<HeaderName>,
    pub(crate) max_body: usize,
    pub(crate) max_wait: Duration,
}

/// How strongly a request identifies its client, from least to most. Higher levels restrict which
/// responses can be stored and served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum IdentityLevel {
    Anonymous,
    /// The request has cookies, and the configuration does not specify which ones matter.
    WithCookies,
    /// The request has credentials.
    Authenticated,
    /// A consumer that is cached separately because of `per_consumer`.
    Consumer,
}

/// Whether a status is informational or depends on the request's preconditions or range.
pub(crate) fn is_request_specific(status: StatusCode) -> bool {
    matches!(status.as_u16(), ..200 | 206 | 304 | 412 | 416)
}

/// The source of a response's freshness lifetime.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LifetimeSource {
    Response,
    Configuration,
    /// The response is stored only if the calling handler specifies a lifetime.
    Missing,
}

/// How a response may be used.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReusePolicy {
    /// The response's age on arrival.
    pub(crate) age: Duration,
    pub(crate) lifetime: Duration,
    pub(crate) source: LifetimeSource,
    pub(crate) stale_while_revalidate: Duration,
    pub(crate) stale_if_error: Duration,
    /// Whether clients may request the response after it expires.
    pub(crate) may_be_stale: bool,
    /// The highest identity level of the requests that may receive this response.
    pub(crate) audience: IdentityLevel,
}

impl ReusePolicy {
    /// Returns the staleness that the client `requested`, or zero if the response must not be
    /// served stale.
    pub(crate) fn client_tolerance(&self, requested: Option<Duration>) -> Duration {
        if !self.may_be_stale {
            return Duration::ZERO;
        }
        requested.unwrap_or_default()
    }

    /// Restricts this policy's stale windows to what `other` allows for the same response.
    pub(crate) fn limited_by(self, other: &Self) -> Self {
        if other.may_be_stale {
            return self;
        }
        let other_lifetime = match other.source {
            LifetimeSource::Response => other.lifetime,
            LifetimeSource::Configuration | LifetimeSource::Missing => self.lifetime,
        };
        let cap_window = |duration: Duration, allowed: Duration| {
            duration.min((other_lifetime + allowed).saturating_sub(self.lifetime))
        };
        Self {
            stale_while_revalidate: cap_window(
                self.stale_while_revalidate,
                other.stale_while_revalidate,
            ),
            stale_if_error: cap_window(self.stale_if_error, other.stale_if_error),
            may_be_stale: false,
            ..self
        }
    }
}

fn parse_header_names(field: &str, list: &[String]) -> Result<Vec<HeaderName>, FieldError> {
    let name = |(index, text): (usize, &String)| {
        text.parse().map_err(|_| {
            FieldError::new(format!("{field}/{index}"), "expected the name of a header")
        })
    };
    list.iter().enumerate().map(name).collect()
}

/// Whether a cookie is the load balancer's sticky session cookie or the solution of
/// `dgate/challenge`. Neither identifies a user or is forwarded, so neither affects the response.
pub(crate) fn is_ignored_cookie(ctx: &Exchange, name: &[u8]) -> bool {
    let sticky = ctx.route().and_then(|route| route.sticky_cookie.as_deref());
    name == b"dgate_challenge" || sticky.is_some_and(|sticky| name == sticky.as_bytes())
}

fn has_only_ignored_cookies(ctx: &Exchange, line: &HeaderValue) -> bool {
    let mut names = cookie_names(line).peekable();
    names.peek().is_some() && names.all(|name| is_ignored_cookie(ctx, name))
}

fn cookie_names(line: &HeaderValue) -> impl Iterator<Item = &[u8]> {
    cookie::in_line(line).map(|cookie| cookie.name.trim_ascii())
}

impl Policy {
    pub(crate) fn new(config: CacheConfig) -> Result<Self, FieldError> {
        let has_method = |name: &str| {
            config
                .methods
                .iter()
                .any(|method| method.eq_ignore_ascii_case(name))
        };
        let is_supported = |method: &String| {
            ["GET", "HEAD"]
                .iter()
                .any(|known| method.eq_ignore_ascii_case(known))
        };
        if !has_method("GET") || !config.methods.iter().all(is_supported) {
            return Err(FieldError::new(
                "/methods",
                "expected `[GET, HEAD]` or `[GET]`: responses to other methods are not stored",
            ));
        }
        if config.max_size.bytes() < 64 * 1024 {
            return Err(FieldError::new("/max_size", "expected at least 64KiB"));
        }
        let mut by_status: Vec<_> = config.ttl_by_status.iter().collect();
        // Single statuses take precedence over ranges.
        by_status.sort_by_key(|(text, _)| text.len());
        let mut ttl_by_status = Vec::new();
        for (text, ttl) in by_status {
            let statuses = text
                .parse::<Statuses>()
                .map_err(|error| FieldError::new("/ttl_by_status", error.to_string()))?;
            ttl_by_status.push((statuses, ttl.get()));
        }
        let content_types = MediaTypes::parse(&config.content_types)
            .map_err(|(at, detail)| FieldError::new(format!("/content_types/{at}"), detail))?;
        Ok(Self {
            ttl_by_status,
            content_types,
            bypass_headers: parse_header_names("/bypass/headers", &config.bypass.headers)?,
            serves_head: has_method("HEAD"),
            vary_headers: parse_header_names("/vary_headers", &config.vary_headers)?,
            ignore_headers: parse_header_names("/ignore_headers", &config.ignore_headers)?,
            max_body: config
                .max_body
                .as_usize()
                .min(config.max_size.as_usize() / 4),
            max_wait: config.max_wait.get().min(MAX_LIFETIME),
            config,
        })
    }

    pub(crate) fn serves(&self, method: &Method) -> bool {
        method == Method::GET || method == Method::HEAD && self.serves_head
    }

    /// Returns the request's identity level, or `None` if the request bypasses the cache.
    pub(crate) fn identity_level(&self, ctx: &Exchange, req: &Request) -> Option<IdentityLevel> {
        let headers = req.headers();
        let mut identity_level = IdentityLevel::Anonymous;
        let bypass = |reason: &str| {
            ctx.trace_note(|| format!("bypass: {reason}"));
            None
        };
        for (name, value) in headers {
            match *name {
                header::AUTHORIZATION | header::PROXY_AUTHORIZATION => {
                    identity_level = IdentityLevel::Authenticated
                }
                header::COOKIE if has_only_ignored_cookies(ctx, value) => {}
                header::COOKIE if !self.has_cookie_rules() => {
                    identity_level = identity_level.max(IdentityLevel::WithCookies)
                }
                header::COOKIE if self.has_bypass_cookie(value) => {
                    return bypass("a cookie matches `bypass.cookies`");
                }
                // Only the upstream can evaluate these preconditions (RFC 9111 §4.3.2).
                header::IF_MATCH | header::IF_UNMODIFIED_SINCE => {
                    return bypass("the request has If-Match or If-Unmodified-Since");
                }
                // Java's client offers `h2c` with each request, and the gateway ignores that.
                header::UPGRADE if value != "h2c" => return bypass("the request has Upgrade"),
                header::ACCEPT if is_stream(value) => {
                    return bypass("the request accepts a stream");
                }
                _ => {}
            }
        }
        // The response might depend on the body, which is not part of the key.
        let has_body = !req.body().is_end_stream() && req.body().size_hint().exact() != Some(0);
        if has_body {
            return bypass("the request has a body");
        }
        if !self.covers_upstream(ctx) {
            return bypass("a hook selects the upstream, and `vary_headers` is empty");
        }
        let was_sent = |name: &HeaderName| !original_header_values(ctx, headers, name).is_empty();
        if ctx.is_shadow() || self.bypass_headers.iter().any(was_sent) {
            return bypass("a header matches `bypass.headers`");
        }
        if ctx.is_user_specific() {
            return Some(IdentityLevel::Authenticated);
        }
        Some(identity_level)
    }

    /// Whether the key determines the upstream. If a hook selects the upstream, `vary_headers` must
    /// not be empty. The key then also covers the inputs that the hook has recorded.
    pub(crate) fn covers_upstream(&self, ctx: &Exchange) -> bool {
        !self.vary_headers.is_empty() || !ctx.has_fetch_upstream()
    }

    /// Whether the configuration specifies which cookies affect caching.
    pub(crate) fn has_cookie_rules(&self) -> bool {
        !self.config.bypass.cookies.is_empty() || self.vary_headers.contains(&header::COOKIE)
    }

    fn has_bypass_cookie(&self, line: &HeaderValue) -> bool {
        let patterns = &self.config.bypass.cookies;
        cookie_names(line).any(|name| {
            patterns
                .iter()
                .any(|pattern| matches_pattern(name, pattern))
        })
    }

    fn ttl_for_status(&self, status: StatusCode) -> Option<Duration> {
        let (_, ttl) = self
            .ttl_by_status
            .iter()
            .find(|(range, _)| range.contains(status))?;
        Some(*ttl)
    }

    fn stores_status(&self, status: StatusCode) -> bool {
        let statuses = &self.config.statuses;
        statuses.is_empty()
            || statuses.iter().any(|range| range.contains(status))
            || self.ttl_for_status(status).is_some()
    }

    pub(crate) fn stores_type(&self, headers: &HeaderMap) -> bool {
        if self.config.content_types.is_empty() {
            return true;
        }
        let media_type = headers.get(header::CONTENT_TYPE);
        media_type.is_some_and(|media_type| self.content_types.contains(media_type))
    }

    fn ttl(&self, status: StatusCode) -> Option<Duration> {
        match self.ttl_for_status(status) {
            None if self.config.ttl_covers(status) => Some(self.config.ttl.get()?.get()),
            duration => duration,
        }
    }

    /// Returns the lifetime imposed by `force_ttl`, unless the response appears to be
    /// client-specific.
    fn forced_lifetime(
        &self,
        status: StatusCode,
        headers: &HeaderMap,
        identity_level: IdentityLevel,
    ) -> Option<Duration> {
        if !self.config.force_ttl {
            return None;
        }
        // Check `Cache-Control` even if `CDN-Cache-Control` overrides it, because the override only
        // permits its own lifetime.
        let directives = Directives::from_headers(headers);
        let is_private = directives.private || directives.no_cache_has_fields;
        if directives.no_store || (is_private && identity_level != IdentityLevel::Consumer) {
            return None;
        }
        self.ttl(status)
    }

    /// Builds a policy from the configuration alone.
    fn forced_reuse_policy(&self, lifetime: Duration, audience: IdentityLevel) -> ReusePolicy {
        ReusePolicy {
            age: Duration::ZERO,
            source: LifetimeSource::Configuration,
            lifetime: lifetime.min(MAX_LIFETIME),
            stale_while_revalidate: self.config.stale_while_revalidate.get().min(MAX_LIFETIME),
            stale_if_error: self.config.stale_if_error.get().min(MAX_LIFETIME),
            may_be_stale: true,
            audience,
        }
    }

    /// Returns the default lifetime for a response that specifies none.
    fn configured_lifetime(&self, status: StatusCode, headers: &HeaderMap) -> Option<Duration> {
        let has_pragma = headers
            .get(header::PRAGMA)
            .is_some_and(|value| value == "no-cache");
        if has_pragma && !headers.contains_key(header::CACHE_CONTROL) {
            return None;
        }
        self.ttl(status).filter(|ttl| !ttl.is_zero())
    }

    /// Returns the reuse policy for a response that took `delay` to arrive, or the reason it cannot
    /// be stored.
    pub(crate) fn reuse_policy(
        &self,
        status: StatusCode,
        headers: &HeaderMap,
        identity_level: IdentityLevel,
        delay: Duration,
    ) -> Result<ReusePolicy, &'static str> {
        check_shareable(status, headers)?;
        if !self.stores_status(status) {
            return Err("the status is not in `statuses`");
        }
        // RFC 6585 forbids storing these statuses, so only the configuration can ask for it.
        if matches!(status.as_u16(), 428 | 429 | 431 | 511)
            && self.ttl(status).is_none_or(|ttl| ttl.is_zero())
        {
            return Err("the status applies to one client, and is not in `ttl_by_status`");
        }
        let targeted = Directives::targeted(headers);
        let directives = targeted.unwrap_or_else(|| Directives::from_headers(headers));
        check_directives(&directives, status, identity_level)?;
        let now = SystemTime::now();
        let sent_at = date(headers, header::DATE).unwrap_or(now);
        let mut explicit_lifetime = directives.lifetime();
        if explicit_lifetime.is_none() && targeted.is_none() {
            explicit_lifetime = time_until_expires(headers, sent_at);
        }
        let forced_lifetime = self.forced_lifetime(status, headers, identity_level);
        let audience = if identity_level == IdentityLevel::Consumer {
            IdentityLevel::Consumer
        } else if forced_lifetime.is_some() && explicit_lifetime == Some(Duration::ZERO) {
            // With `public, no-cache`, the upstream expects to check the credentials of each
            // request.
            IdentityLevel::Anonymous
        } else {
            audience(&directives, explicit_lifetime)
        };
        if identity_level > audience {
            return Err(match identity_level {
                IdentityLevel::WithCookies => {
                    "the request has cookies, and the response has neither `public` nor `max-age`"
                }
                _ => {
                    "the request has Authorization or is authenticated, and the response is not `public`"
                }
            });
        }
        let lifetime = match forced_lifetime {
            Some(Duration::ZERO) => return Err("`force_ttl` sets a lifetime of 0s"),
            Some(forced) => return Ok(self.forced_reuse_policy(forced, audience)),
            None => explicit_lifetime.or_else(|| self.configured_lifetime(status, headers)),
        };
        let needs_validation =
            directives.no_cache || directives.must_revalidate || directives.proxy_revalidate;
        let Some(lifetime) = lifetime else {
            return Ok(ReusePolicy {
                age: Duration::ZERO,
                lifetime: Duration::ZERO,
                source: LifetimeSource::Missing,
                stale_while_revalidate: Duration::ZERO,
                stale_if_error: Duration::ZERO,
                may_be_stale: !needs_validation,
                audience,
            });
        };
        // Round down because `Date` has one-second resolution. Ignore `Date` for configured
        // lifetimes, so that upstream clock skew cannot shorten them.
        let apparent_age = match explicit_lifetime {
            Some(_) => now.duration_since(sent_at).unwrap_or_default().as_secs(),
            None => 0,
        };
        // With `s-maxage` or `max-age=0`, only the response's own directives can allow serving it
        // stale.
        let may_be_stale = !needs_validation
            && directives.s_maxage.is_none()
            && explicit_lifetime != Some(Duration::ZERO);
        let stale_window = |declared: Option<Duration>, configured: Duration| match declared {
            Some(declared) if !needs_validation => declared.min(MAX_LIFETIME),
            None if may_be_stale => configured.min(MAX_LIFETIME),
            _ => Duration::ZERO,
        };
        let reuse = ReusePolicy {
            source: match explicit_lifetime {
                Some(_) => LifetimeSource::Response,
                None => LifetimeSource::Configuration,
            },
            age: (age(headers) + delay)
                .max(Duration::from_secs(apparent_age))
                .min(MAX_LIFETIME),
            lifetime: lifetime.min(MAX_LIFETIME),
            stale_while_revalidate: stale_window(
                directives.stale_while_revalidate,
                self.config.stale_while_revalidate.get(),
            ),
            stale_if_error: stale_window(
                directives.stale_if_error,
                self.config.stale_if_error.get(),
            ),
            may_be_stale,
            audience,
        };
        if !can_be_reused(&reuse, headers) {
            return Err("the response expires immediately, and has neither ETag nor Last-Modified");
        }
        Ok(reuse)
    }
}

/// Rejects request-specific responses, regardless of their directives.
fn check_shareable(status: StatusCode, headers: &HeaderMap) -> Result<(), &'static str> {
    if is_request_specific(status) {
        return Err("the status applies only to this request");
    }
    if headers.contains_key(header::SET_COOKIE) {
        return Err("the response has Set-Cookie");
    }
    // With this header, the upstream permits a download for one client.
    if headers.contains_key("x-accel-redirect") {
        return Err("the response has X-Accel-Redirect");
    }
    if headers.get(header::CONTENT_TYPE).is_some_and(is_stream) {
        return Err("the response is a stream");
    }
    Ok(())
}

fn check_directives(
    directives: &Directives,
    status: StatusCode,
    identity_level: IdentityLevel,
) -> Result<(), &'static str> {
    if directives.private && identity_level != IdentityLevel::Consumer {
        return Err("the response is `private`");
    }
    if directives.must_understand && status.canonical_reason().is_none() {
        return Err("the response has `must-understand` and an unknown status");
    }
    // `must-understand` replaces `no-store` in a cache that knows the status.
    if directives.no_store && !directives.must_understand {
        return Err("the response has `no-store`");
    }
    Ok(())
}

/// A response that expires immediately is only useful if it can be revalidated.
fn can_be_reused(reuse: &ReusePolicy, headers: &HeaderMap) -> bool {
    let has_validator =
        headers.contains_key(header::ETAG) || headers.contains_key(header::LAST_MODIFIED);
    let expires_immediately =
        (reuse.lifetime + reuse.stale_while_revalidate + reuse.stale_if_error).is_zero();
    has_validator || !expires_immediately
}

/// Matches a cookie name. A trailing `*` in the pattern matches any suffix.
fn matches_pattern(name: &[u8], pattern: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix.as_bytes()),
        None => name == pattern.as_bytes(),
    }
}

/// `None` without `Expires`. An invalid date counts as one in the past.
fn time_until_expires(headers: &HeaderMap, sent_at: SystemTime) -> Option<Duration> {
    if !headers.contains_key(header::EXPIRES) {
        return None;
    }
    let expires_at = date(headers, header::EXPIRES).unwrap_or(sent_at);
    Some(expires_at.duration_since(sent_at).unwrap_or_default())
}

/// Returns the highest identity level at which a response with these directives may be shared (RFC
/// 9111 §3.5).
fn audience(directives: &Directives, explicit_lifetime: Option<Duration>) -> IdentityLevel {
    if directives.public {
        return IdentityLevel::Authenticated;
    }
    // Without a lifetime, a validator shared by all users could revalidate another user's page.
    if explicit_lifetime.is_none_or(|lifetime| lifetime.is_zero()) {
        return IdentityLevel::Anonymous;
    }
    if directives.must_revalidate || directives.s_maxage.is_some() {
        return IdentityLevel::Authenticated;
    }
    IdentityLevel::WithCookies
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skips_empty_cookies_but_keeps_valueless_cookies() {
        let line = HeaderValue::from_static("a =1;; b;");
        let names: Vec<_> = cookie_names(&line).collect();
        assert_eq!(names, [b"a", b"b"]);
    }
}
