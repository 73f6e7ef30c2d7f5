//! What a possible login in a module or a handler means for a response: whether it is stored, and by what it varies.

use crate::cacheable::CacheableRequest;
use crate::conditions::PARTIAL_HEADERS;
use crate::custom_headers::{ADDED_CREDENTIALS, CREDENTIALS, CUSTOM, is_stand_in};
use crate::entry::{Entry, read_tags, remove_tags};
use crate::policy::SenderKind;
use crate::vary::CacheKey;
use dgate_core::Next;
use http::{HeaderMap, HeaderName, StatusCode};

impl CacheableRequest {
    /// Whether the handler behind this lookup has passed the request on. The lookup behind the handler is in charge then.
    pub(crate) fn was_passed_on(&self) -> bool {
        self.handler_report
            .as_ref()
            .is_some_and(|handler_report| handler_report.has_passed_on())
    }

    pub(crate) fn has_reached_handler(&self) -> bool {
        self.handler_report
            .as_ref()
            .is_some_and(|handler_report| handler_report.was_called())
    }

    /// Whether the handler has refused the request. Its reason may not hold for the next one.
    pub(crate) fn was_refused(&self, status: StatusCode) -> bool {
        self.has_reached_handler() && matches!(status.as_u16(), 401 | 403 | 407 | 429)
    }

    /// Whether what has happened since the lookup still allows to store the response.
    pub(crate) fn may_store(&self, status: StatusCode) -> bool {
        // A layer inside the cache may have selected the upstream.
        if !self.shared.policy.covers_upstream(&self.ctx) {
            return false;
        }
        let has_become_personal = match self.client {
            SenderKind::Anonymous | SenderKind::WithCookies => self.ctx.is_personal(),
            SenderKind::Authenticated => false,
            SenderKind::Owner => self.ctx.consumer_key().is_none(),
        };
        if has_become_personal || self.was_passed_on() || self.was_refused(status) {
            return false;
        }
        self.handler_report
            .as_ref()
            .is_none_or(|handler_report| !handler_report.depends_on_client())
    }

    /// The tags of a response. Handlers see their headers, and clients do not.
    pub(crate) fn take_tags(&self, headers: &mut HeaderMap) -> Vec<u8> {
        let tags = read_tags(headers);
        if self.caller.is_none() {
            remove_tags(headers);
        }
        tags
    }

    /// The key of all by which an upstream may tell users apart.
    pub(crate) fn user_key(&self, headers: &HeaderMap) -> CacheKey {
        self.variant_key(&[CREDENTIALS], headers)
    }

    /// The headers for which the handler may have admitted the request.
    pub(crate) fn checked_headers(&self) -> Vec<HeaderName> {
        let Some(handler_report) = &self.handler_report else {
            return Vec::new();
        };
        let ignored = &self.shared.policy.ignore_headers;
        let mut names = handler_report.read_headers();
        names.retain(|name| !ignored.contains(name) && !PARTIAL_HEADERS.contains(name));
        names
    }

    /// A handler may answer a condition without a look at the headers from which it has made the response.
    pub(crate) fn keep_checked_headers(&self, confirmed: &Entry) {
        let Some(handler_report) = &self.handler_report else {
            return;
        };
        for name in confirmed.vary.iter().filter(|name| !is_stand_in(name)) {
            handler_report.add_read_header(name);
        }
    }

    /// The stand-in for the headers that keep users apart, if the response needs one.
    pub(crate) fn stand_in(&self, audience: SenderKind, next: &Next) -> Option<HeaderName> {
        // A hit skips the handler, so even a `public` response is only for those whom it has admitted.
        if self.has_reached_handler() {
            return Some(CREDENTIALS);
        }
        // The gateway's credential may be that of one user, or stand beside a header that names one.
        if audience < self.sender {
            return Some(ADDED_CREDENTIALS);
        }
        // A consumer may be an application that names its users in a header.
        if audience == SenderKind::Owner {
            return Some(CUSTOM);
        }
        let is_for_all_users = audience == SenderKind::Authenticated;
        if is_for_all_users || !next.route_may_have_login() {
            return None;
        }
        Some(CUSTOM)
    }
}
