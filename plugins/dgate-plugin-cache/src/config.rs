//! Configuration for the `cache` plugin.

use dgate_core::units::{Duration, Limit, Size, Statuses};
use http::StatusCode;
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeMap;

/// Caches HTTP responses (RFC 9111).
#[non_exhaustive]
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct CacheConfig {
    /// How long to cache responses that specify no lifetime. Applies to `statuses` if set, and
    /// otherwise to 200, 203, 204, 301 and 308. With `none`, such responses are not cached.
    pub ttl: Limit<Duration>,
    /// Like `ttl`, but for individual status codes or ranges, such as `{404: 1m}`.
    pub ttl_by_status: BTreeMap<String, Duration>,
    /// Whether `ttl` and `ttl_by_status` override the lifetime that a response specifies. Private
    /// responses remain private.
    pub force_ttl: bool,
    /// Caches responses separately for each consumer. `ttl` applies to these responses, and they
    /// may be `private`.
    pub per_consumer: bool,
    /// Caches only these status codes, plus any in `ttl_by_status`. An empty list allows all.
    pub statuses: Vec<Statuses>,
    /// Caches only these media types, such as `image/*`. An empty list allows all.
    pub content_types: Vec<String>,
    /// Conditions under which a request bypasses the cache.
    pub bypass: Bypass,
    /// The methods served from the cache: `GET`, and `HEAD` if listed.
    pub methods: Vec<String>,
    /// Request headers to include in the cache key, in addition to the response's `Vary` headers.
    pub vary_headers: Vec<String>,
    /// Request headers that do not identify a user. Unless a response is `public`, its cache key
    /// includes all other headers, except standard browser, proxy and tracing headers.
    pub ignore_headers: Vec<String>,
    /// Maximum size of a cached response body. Larger responses are forwarded without caching.
    pub max_body: Size,
    /// Maximum memory for this plugin instance's cached responses, per node.
    pub max_size: Size,
    /// How long a coalesced request waits for another client's response before it goes to the
    /// upstream itself.
    pub max_wait: Duration,
    /// How long a stale response can be served while it is refreshed, unless the response sets its
    /// own value.
    pub stale_while_revalidate: Duration,
    /// How long a stale response can be served when the upstream fails, unless the response sets
    /// its own value.
    pub stale_if_error: Duration,
}

/// Conditions under which a request neither reads from nor writes to the cache.
#[non_exhaustive]
#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Bypass {
    /// Bypasses the cache if the request has any of these cookies. A trailing `*` matches the rest
    /// of the name.
    pub cookies: Vec<String>,
    /// Bypasses the cache if the request has any of these headers.
    pub headers: Vec<String>,
}

impl CacheConfig {
    /// Whether `ttl` applies to this status when `ttl_by_status` does not override it.
    pub(crate) fn ttl_covers(&self, status: StatusCode) -> bool {
        if self.statuses.is_empty() {
            return matches!(status.as_u16(), 200 | 203 | 204 | 301 | 308);
        }
        self.statuses.iter().any(|range| range.contains(status))
    }
}

impl Default for CacheConfig {
    fn default() -> Self {
        Self {
            ttl: Limit::None,
            ttl_by_status: BTreeMap::new(),
            force_ttl: false,
            per_consumer: false,
            statuses: Vec::new(),
            content_types: Vec::new(),
            bypass: Bypass::default(),
            methods: ["GET", "HEAD"].map(Into::into).into(),
            vary_headers: Vec::new(),
            ignore_headers: Vec::new(),
            max_body: Size::mib(1),
            max_size: Size::mib(64),
            max_wait: Duration::from_secs(10),
            stale_while_revalidate: Duration::from_secs(0),
            stale_if_error: Duration::from_secs(0),
        }
    }
}
