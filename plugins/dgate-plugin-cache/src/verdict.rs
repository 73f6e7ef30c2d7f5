//! Decides from the response head of a request handler whether the upstream responses that it has fetched may be stored.

use crate::directives::CDN_CACHE_CONTROL;
use crate::entry::{Draft, read_tags};
use crate::policy::{LifetimeSource, Policy, ReusePolicy, SenderKind};
use crate::{status, vary};
use dgate_core::Response;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri, header};
use std::time::Duration;

/// The headers that say whether a response is stored, and for how long.
const RULES: [HeaderName; 4] = [
    header::CACHE_CONTROL,
    CDN_CACHE_CONTROL,
    header::EXPIRES,
    header::PRAGMA,
];

fn rules_in(headers: &HeaderMap) -> HeaderMap {
    let mut rules = HeaderMap::new();
    for name in RULES {
        for value in headers.get_all(&name) {
            rules.append(&name, value.clone());
        }
    }
    rules
}

/// What a handler has got for a call.
pub(crate) struct CallResult {
    target: Uri,
    status: StatusCode,
    rules: HeaderMap,
}

impl CallResult {
    pub(crate) fn new(target: Uri, response: &Response) -> Self {
        Self {
            target,
            status: response.status(),
            rules: rules_in(response.headers()),
        }
    }

    /// Whether the handler's response to `target` seems to be made of this result.
    fn is_used_for(&self, target: &Uri, response: &Response) -> bool {
        if self.status != response.status() {
            return false;
        }
        self.target.path_and_query() == target.path_and_query()
            || status::is_reported(response.headers())
    }
}

pub(crate) struct Verdict {
    /// Those that the handler has set itself.
    rules: HeaderMap,
    /// The names in `Vary`, with the values that the handler has got.
    vary: Vec<(HeaderName, Vec<HeaderValue>)>,
    tags: Vec<u8>,
    /// Whether the handler has made one call, and its response from that. Other calls may be checks of a login.
    uses_only_call: bool,
}

impl Verdict {
    /// `None` if nothing may be stored.
    pub(crate) fn new(
        request: &http::Request<()>,
        response: &Response,
        only_call: Option<CallResult>,
    ) -> Option<Self> {
        let headers = response.headers();
        if headers.contains_key(header::SET_COOKIE) {
            return None;
        }
        let mut rules = rules_in(headers);
        if let Some(call) = &only_call {
            for name in RULES {
                if call.rules.get_all(&name) == headers.get_all(&name) {
                    rules.remove(name);
                }
            }
        }
        let with_values = |name: HeaderName| {
            let values = request.headers().get_all(&name).iter().cloned().collect();
            (name, values)
        };
        // The handler encodes anew for each request.
        let vary = vary::names(headers, &[])?
            .into_iter()
            .filter(|name| name != header::ACCEPT_ENCODING)
            .map(with_values)
            .collect();
        Some(Self {
            rules,
            vary,
            tags: read_tags(headers),
            uses_only_call: only_call.is_some_and(|call| call.is_used_for(request.uri(), response)),
        })
    }

    /// Applies it to the response for a call with the headers `sent`. `None` if that must not be stored.
    pub(crate) fn amend(
        &self,
        mut draft: Draft,
        policy: &Policy,
        sender: SenderKind,
        sent: &HeaderMap,
    ) -> Option<Draft> {
        if draft.reuse.source != LifetimeSource::Response && !self.uses_only_call {
            return None;
        }
        if !self.rules.is_empty() {
            let of_handler = policy
                .reuse_policy(draft.status, &self.rules, sender, Duration::ZERO)
                .ok()?;
            draft.reuse = combined(draft.reuse, of_handler);
        }
        for (name, values) in &self.vary {
            if draft.vary.contains(name) {
                continue;
            }
            // The key has only the headers of the call.
            if !sent.get_all(name).iter().eq(values) {
                return None;
            }
            draft.vary.push(name.clone());
        }
        draft.add_tags(&self.tags);
        Some(draft)
    }
}

/// A handler can shorten the service's lifetime, or name one where it has none. It cannot widen the audience, and
/// neither of the two can allow an expired response that the other forbids.
fn combined(of_service: ReusePolicy, of_handler: ReusePolicy) -> ReusePolicy {
    let is_shorter =
        of_handler.source == LifetimeSource::Response && of_handler.lifetime <= of_service.lifetime;
    let chosen = if is_shorter || of_service.source != LifetimeSource::Response {
        of_handler.limited_by(&of_service)
    } else {
        of_service.limited_by(&of_handler)
    };
    ReusePolicy {
        age: of_service.age,
        audience: of_service.audience.min(of_handler.audience),
        ..chosen
    }
}
