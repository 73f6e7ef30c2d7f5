//! Decides whether a response can be stored, and which headers it varies by, when a module or
//! request handler may perform authentication.
//!
//! A cache hit skips the handler and therefore any access check that it makes. To prevent a bypass,
//! the cache key includes the headers that the handler read, plus a *synthetic header*: a
//! placeholder in the entry's `Vary` list that stands for a group of request headers, such as all
//! credentials (see `custom_headers`).
//!
//! The gateway records the handler's behavior in `handler_report`. A request's `IdentityLevel`
//! ranks how strongly it identifies its client, from anonymous to a specific consumer.

use crate::cacheable::CacheableRequest;
use crate::conditions::PARTIAL_HEADERS;
use crate::custom_headers::{
    ADDED_CREDENTIALS, CREDENTIALS, CUSTOM, SELECTION_CONTEXT, is_synthetic_header,
};
use crate::entry::{Entry, read_tags, remove_tags};
use crate::policy::IdentityLevel;
use crate::vary::CacheKey;
use dgate_core::exchange::SelectionInputs;
use http::{HeaderMap, HeaderName, StatusCode};

impl CacheableRequest {
    /// Whether the handler forwarded the request. The response is then cached by the lookup between
    /// the handler and the service, not by this one.
    pub(crate) fn was_forwarded(&self) -> bool {
        self.handler_report
            .as_ref()
            .is_some_and(|handler_report| handler_report.has_called_next())
    }

    pub(crate) fn has_reached_handler(&self) -> bool {
        self.handler_report
            .as_ref()
            .is_some_and(|handler_report| handler_report.was_called())
    }

    /// Whether the handler rejected the request. The reason may not apply to later requests.
    pub(crate) fn was_rejected(&self, status: StatusCode) -> bool {
        self.has_reached_handler() && matches!(status.as_u16(), 401 | 403 | 407 | 429)
    }

    /// Whether the response can still be stored, given how the request was processed after the
    /// lookup.
    pub(crate) fn may_store(&self, status: StatusCode) -> bool {
        // A layer inside the cache may have selected the upstream.
        if !self.shared.policy.covers_upstream(&self.ctx) || !self.covers_selection() {
            return false;
        }
        let has_become_personal = match self.client_identity_level {
            IdentityLevel::Anonymous | IdentityLevel::WithCookies => self.ctx.is_user_specific(),
            IdentityLevel::Authenticated => false,
            IdentityLevel::Consumer => self.ctx.consumer_key().is_none(),
        };
        if has_become_personal || self.was_forwarded() || self.was_rejected(status) {
            return false;
        }
        self.handler_report
            .as_ref()
            .is_none_or(|handler_report| !handler_report.depends_on_client())
    }

    /// Whether the key can cover everything from which hooks have selected the upstream.
    fn covers_selection(&self) -> bool {
        let inputs = SelectionInputs::of(&self.ctx);
        // A later lookup knows only the values that were set before it.
        let has_changed = || self.shared.selection_context(&self.ctx) != self.selection_context;
        let depends_on_inner_hooks = inputs.reads_context && has_changed();
        !inputs.depends_on_client && !depends_on_inner_hooks
    }

    /// Reads the purge tags. Their headers are removed for clients but stay visible to handlers.
    pub(crate) fn take_tags(&self, headers: &mut HeaderMap) -> Vec<u8> {
        let tags = read_tags(headers);
        if self.caller_review.is_none() {
            remove_tags(headers);
        }
        tags
    }

    /// Hashes everything that an upstream might use to distinguish users.
    pub(crate) fn user_key(&self, headers: &HeaderMap) -> CacheKey {
        self.variant_key(&[CREDENTIALS], headers)
    }

    /// Returns the headers that hooks may have used to authorize the request or to select its
    /// upstream. A hit skips those hooks.
    pub(crate) fn headers_read_by_hooks(&self) -> Vec<HeaderName> {
        let selection = SelectionInputs::of(&self.ctx);
        let mut names = selection.headers;
        if selection.reads_context {
            names.push(SELECTION_CONTEXT);
        }
        if let Some(handler_report) = &self.handler_report {
            names.extend(handler_report.read_headers());
        }
        let ignored = &self.shared.policy.ignore_headers;
        names.retain(|name| !ignored.contains(name) && !PARTIAL_HEADERS.contains(name));
        names
    }

    /// Preserves a revalidated entry's `Vary` list, because a handler may return 304 without
    /// reading the headers that the original response depended on.
    pub(crate) fn inherit_vary_headers(&self, revalidated: &Entry) {
        let Some(handler_report) = &self.handler_report else {
            return;
        };
        for name in revalidated
            .vary
            .iter()
            .filter(|name| !is_synthetic_header(name))
        {
            handler_report.add_read_header(name);
        }
    }

    /// Returns the synthetic `Vary` header that separates users, if the response needs one.
    pub(crate) fn synthetic_vary_header(&self, audience: IdentityLevel) -> Option<HeaderName> {
        // A hit skips the handler, so even a `public` response is restricted to the credentials
        // that the handler accepted.
        if self.has_reached_handler() {
            return Some(CREDENTIALS);
        }
        // A plugin added a credential to the request. It may belong to one user, or accompany a
        // header that identifies one, so vary by both.
        if audience < self.identity_level {
            return Some(ADDED_CREDENTIALS);
        }
        // The response is explicitly shareable.
        if audience == IdentityLevel::Authenticated {
            return None;
        }
        // A module or the upstream may authenticate users with a custom header, and a consumer may
        // be an application that identifies its users in one.
        Some(CUSTOM)
    }
}
