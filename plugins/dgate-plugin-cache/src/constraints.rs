//! Uses a request handler's response headers to decide whether, and for how long, the responses to
//! its subrequests can be cached.
//!
//! For example, a module may forward a request to the service and add `Cache-Control: private` to
//! the result. The cache sits between the module and the service, so it must apply that header to
//! the service's response before storing it.

use crate::directives::CDN_CACHE_CONTROL;
use crate::entry::{EntryDraft, read_tags};
use crate::policy::{IdentityLevel, LifetimeSource, Policy, ReusePolicy};
use crate::{status, vary};
use dgate_core::Response;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri, header};
use std::time::Duration;

/// The headers that control whether and for how long a response is cached.
const CACHING_HEADERS: [HeaderName; 4] = [
    header::CACHE_CONTROL,
    CDN_CACHE_CONTROL,
    header::EXPIRES,
    header::PRAGMA,
];

fn extract_caching_headers(headers: &HeaderMap) -> HeaderMap {
    let mut caching_headers = HeaderMap::new();
    for name in CACHING_HEADERS {
        for value in headers.get_all(&name) {
            caching_headers.append(&name, value.clone());
        }
    }
    caching_headers
}

/// The target, status and caching headers of a handler's subrequest.
pub(crate) struct SubrequestResult {
    target: Uri,
    status: StatusCode,
    caching_headers: HeaderMap,
}

impl SubrequestResult {
    pub(crate) fn new(target: Uri, response: &Response) -> Self {
        Self {
            target,
            status: response.status(),
            caching_headers: extract_caching_headers(response.headers()),
        }
    }

    /// Whether the handler's response to `target` appears to be derived from this subrequest.
    fn is_used_for(&self, target: &Uri, response: &Response) -> bool {
        if self.status != response.status() {
            return false;
        }
        self.target.path_and_query() == target.path_and_query()
            || status::is_reported(response.headers())
    }
}

/// The caching constraints that a handler's response imposes on its subrequests.
pub(crate) struct HandlerConstraints {
    /// The caching headers that the handler set itself.
    caching_headers: HeaderMap,
    /// The `Vary` headers, with their values in the handler's request.
    vary: Vec<(HeaderName, Vec<HeaderValue>)>,
    /// The purge tags of the handler's response.
    tags: Vec<u8>,
    /// Whether the handler's response is derived from its only subrequest. Otherwise, a subrequest
    /// might be an authentication check, which is cached only if its response specifies a lifetime.
    is_from_sole_subrequest: bool,
}

impl HandlerConstraints {
    /// Derives the constraints from a handler's response. `sole_subrequest` is set if the handler
    /// made exactly one subrequest. Returns `None` if nothing may be stored.
    pub(crate) fn new(
        request: &http::Request<()>,
        response: &Response,
        sole_subrequest: Option<SubrequestResult>,
    ) -> Option<Self> {
        let headers = response.headers();
        if headers.contains_key(header::SET_COOKIE) {
            return None;
        }
        let mut caching_headers = extract_caching_headers(headers);
        // Ignore headers that the handler merely copied from the subrequest's response.
        if let Some(subrequest) = &sole_subrequest {
            for name in CACHING_HEADERS {
                if subrequest.caching_headers.get_all(&name) == headers.get_all(&name) {
                    caching_headers.remove(name);
                }
            }
        }
        let with_values = |name: HeaderName| {
            let values = request.headers().get_all(&name).iter().cloned().collect();
            (name, values)
        };
        // Ignore `Accept-Encoding`, because the handler encodes the response for each request.
        let vary = vary::names(headers)?
            .into_iter()
            .filter(|name| name != header::ACCEPT_ENCODING)
            .map(with_values)
            .collect();
        Some(Self {
            caching_headers,
            vary,
            tags: read_tags(headers),
            is_from_sole_subrequest: sole_subrequest
                .is_some_and(|subrequest| subrequest.is_used_for(request.uri(), response)),
        })
    }

    /// Applies the constraints to the response of a subrequest with the headers
    /// `subrequest_headers`. Returns `None` if the response must not be stored.
    pub(crate) fn apply_to(
        &self,
        mut draft: EntryDraft,
        policy: &Policy,
        identity_level: IdentityLevel,
        subrequest_headers: &HeaderMap,
    ) -> Option<EntryDraft> {
        if draft.reuse.source != LifetimeSource::Response && !self.is_from_sole_subrequest {
            return None;
        }
        if !self.caching_headers.is_empty() {
            let handler_policy = policy
                .reuse_policy(
                    draft.status,
                    &self.caching_headers,
                    identity_level,
                    Duration::ZERO,
                )
                .ok()?;
            draft.reuse = merge_policies(draft.reuse, handler_policy);
        }
        for (name, values) in &self.vary {
            if draft.vary.contains(name) || policy.vary_headers.contains(name) {
                continue;
            }
            // The cache key can only include the subrequest's headers.
            if !subrequest_headers.get_all(name).iter().eq(values) {
                return None;
            }
            draft.vary.push(name.clone());
        }
        draft.add_tags(&self.tags);
        Some(draft)
    }
}

/// Merges two policies. A handler can shorten the service's lifetime or supply a missing one, but
/// cannot widen the audience. Stale responses require both policies to allow them.
fn merge_policies(service_policy: ReusePolicy, handler_policy: ReusePolicy) -> ReusePolicy {
    let is_shorter = handler_policy.source == LifetimeSource::Response
        && handler_policy.lifetime <= service_policy.lifetime;
    let chosen = if is_shorter || service_policy.source != LifetimeSource::Response {
        handler_policy.limited_by(&service_policy)
    } else {
        service_policy.limited_by(&handler_policy)
    };
    ReusePolicy {
        age: service_policy.age,
        audience: service_policy.audience.min(handler_policy.audience),
        ..chosen
    }
}
