//! Evaluates conditional request headers against a file's validators (RFC 9110 §13.2.2).

use dgate_core::content::list_items;
use http::header::{
    ETAG, IF_MATCH, IF_MODIFIED_SINCE, IF_NONE_MATCH, IF_UNMODIFIED_SINCE, LAST_MODIFIED,
};
use http::{HeaderMap, HeaderName, StatusCode};
use httpdate::HttpDate;

static CONDITIONAL_HEADERS: [HeaderName; 4] = [
    IF_MATCH,
    IF_UNMODIFIED_SINCE,
    IF_NONE_MATCH,
    IF_MODIFIED_SINCE,
];

pub(crate) struct Conditions(HeaderMap);

impl Conditions {
    /// Moves the conditions out of a request. `None` if it has none.
    pub(crate) fn take(request: &mut HeaderMap) -> Option<Self> {
        let mut conditions = HeaderMap::new();
        for (name, value) in request.iter() {
            if CONDITIONAL_HEADERS.contains(name) {
                conditions.append(name, value.clone());
            }
        }
        if conditions.is_empty() {
            return None;
        }
        for name in conditions.keys() {
            request.remove(name);
        }
        Some(Self(conditions))
    }

    /// Returns 304 or 412 if a precondition fails, or `None` if the file should be sent.
    pub(crate) fn status(&self, response: &HeaderMap) -> Option<StatusCode> {
        let tag = response.get(ETAG)?.as_bytes();
        if self.is_precondition_failed(tag, response) {
            return Some(StatusCode::PRECONDITION_FAILED);
        }
        if self.is_not_modified(tag, response) {
            return Some(StatusCode::NOT_MODIFIED);
        }
        None
    }

    fn is_precondition_failed(&self, tag: &[u8], response: &HeaderMap) -> bool {
        if self.0.get(IF_MATCH).is_some_and(|tags| !tags.is_empty()) {
            return !list_items(&self.0, IF_MATCH)
                .any(|client_etag| client_etag == b"*" || client_etag == tag);
        }
        self.is_modified_after(IF_UNMODIFIED_SINCE, response) == Some(true)
    }

    fn is_not_modified(&self, tag: &[u8], response: &HeaderMap) -> bool {
        if self
            .0
            .get(IF_NONE_MATCH)
            .is_some_and(|tags| !tags.is_empty())
        {
            return list_items(&self.0, IF_NONE_MATCH)
                .map(|client_etag| client_etag.strip_prefix(b"W/").unwrap_or(client_etag))
                .any(|client_etag| client_etag == b"*" || client_etag == tag);
        }
        self.is_modified_after(IF_MODIFIED_SINCE, response) == Some(false)
    }

    /// `None` if the condition or the response has no date.
    fn is_modified_after(&self, condition: HeaderName, response: &HeaderMap) -> Option<bool> {
        let since = date(&self.0, condition)?;
        let modified = date(response, LAST_MODIFIED)?;
        Some(modified > since)
    }
}

fn date(headers: &HeaderMap, name: HeaderName) -> Option<HttpDate> {
    headers.get(name)?.to_str().ok()?.parse().ok()
}
