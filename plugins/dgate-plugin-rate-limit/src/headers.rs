//! The response headers that describe a limit.

use crate::config::{Count, RateLimitConfig};
use crate::gcra::Verdict;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};
use std::time::Duration;

/// The headers from draft-ietf-httpapi-ratelimit-headers. They are lists, so outer limits can
/// append their own values.
#[derive(Debug)]
pub(crate) struct RateLimitHeaders {
    name: String,
    count: Count,
    has_legacy_headers: bool,
    /// The configured policy, and its `RateLimit-Policy` value.
    configured: (AdvertisedPolicy, HeaderValue),
}

/// The numbers in `RateLimit-Policy`. They vary with the consumer's limit, and with the length of
/// the month.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AdvertisedPolicy {
    pub(crate) limit: u64,
    pub(crate) window: Duration,
}

impl RateLimitHeaders {
    pub(crate) fn new(config: &RateLimitConfig, limit: u64, window: Duration) -> Self {
        let name = policy_name(config);
        let policy = AdvertisedPolicy { limit, window };
        Self {
            configured: (policy, policy_header(&name, config.count, policy)),
            name,
            count: config.count,
            has_legacy_headers: config.legacy_headers,
        }
    }

    pub(crate) fn write(
        &self,
        policy: AdvertisedPolicy,
        remaining: u64,
        reset: Duration,
        mut header: impl FnMut(HeaderName, HeaderValue),
    ) {
        const RATELIMIT_POLICY: HeaderName = HeaderName::from_static("ratelimit-policy");
        const RATELIMIT: HeaderName = HeaderName::from_static("ratelimit");
        let reset = seconds(reset);
        let policy_value = match &self.configured {
            (configured, value) if *configured == policy => value.clone(),
            _ => policy_header(&self.name, self.count, policy),
        };
        header(RATELIMIT_POLICY, policy_value);
        header(RATELIMIT, ratelimit_header(&self.name, remaining, reset));
        if self.has_legacy_headers {
            let legacy_headers = [
                ("ratelimit-limit", policy.limit),
                ("ratelimit-remaining", remaining),
                ("ratelimit-reset", reset),
            ];
            for (name, value) in legacy_headers {
                header(HeaderName::from_static(name), value.into());
            }
        }
    }
}

/// Sets the OpenAI-compatible token limit headers, replacing the provider's values.
pub(crate) fn set_token_headers(limit: u64, verdict: Verdict, headers: &mut HeaderMap) {
    let full = seconds(verdict.full);
    let reset = match (full / 3600, full / 60 % 60, full % 60) {
        (0, 0, seconds) => format!("{seconds}s"),
        (0, minutes, seconds) => format!("{minutes}m{seconds}s"),
        (hours, minutes, seconds) => format!("{hours}h{minutes}m{seconds}s"),
    };
    let reset = HeaderValue::try_from(reset).expect("digits and letters are visible ASCII");
    headers.insert("x-ratelimit-limit-tokens", limit.into());
    headers.insert("x-ratelimit-remaining-tokens", verdict.remaining.into());
    headers.insert("x-ratelimit-reset-tokens", reset);
}

/// Tells a rejected client when to try again. SDKs sleep for `Retry-After`, so they are told to
/// report the error instead if the wait is long, or if waiting cannot help.
pub(crate) fn retry_headers(wait_seconds: u64, can_succeed: bool) -> HeaderMap {
    const MAX_RETRY_SECONDS: u64 = 60;
    let mut headers = HeaderMap::new();
    headers.insert(http::header::RETRY_AFTER, wait_seconds.into());
    if wait_seconds > MAX_RETRY_SECONDS || !can_succeed {
        headers.insert("x-should-retry", HeaderValue::from_static("false"));
    }
    headers
}

/// Builds the name that distinguishes this policy from others in a response. For compatibility, an
/// enforced window uses just its key, such as `consumer`.
fn policy_name(config: &RateLimitConfig) -> String {
    let mut words = vec![config.by.word()];
    if let Some(period) = config.period {
        words.push(period.as_str());
        if config.count != Count::Requests {
            words.push(config.count.word());
        }
    }
    if !config.enforce {
        words.push("soft");
    }
    words.join("-")
}

/// The value of `RateLimit-Policy`. A window that is not a whole number of seconds cannot be
/// expressed there.
fn policy_header(name: &str, count: Count, policy: AdvertisedPolicy) -> HeaderValue {
    let mut digits = itoa::Buffer::new();
    let mut text = String::with_capacity(64);
    text.extend(["\"", name, "\";q=", digits.format(policy.limit)]);
    if count == Count::Tokens {
        text.push_str(";qu=\"tokens\"");
    }
    if policy.window.subsec_nanos() == 0 {
        text.extend([";w=", digits.format(policy.window.as_secs())]);
    }
    HeaderValue::try_from(text)
        .expect("a word, two numbers and their punctuation are visible ASCII")
}

/// Builds the `RateLimit` value. Avoids `format!`, which takes five times as long, because this
/// runs for every response.
fn ratelimit_header(word: &str, remaining: u64, reset: u64) -> HeaderValue {
    let mut digits = itoa::Buffer::new();
    let mut text = Vec::with_capacity(64);
    text.extend_from_slice(b"\"");
    text.extend_from_slice(word.as_bytes());
    text.extend_from_slice(b"\";r=");
    text.extend_from_slice(digits.format(remaining).as_bytes());
    text.extend_from_slice(b";t=");
    text.extend_from_slice(digits.format(reset).as_bytes());
    HeaderValue::from_maybe_shared(Bytes::from(text))
        .expect("a word, two numbers and their punctuation are visible ASCII")
}

/// Rounds up to whole seconds, so that a client never retries too early.
pub(crate) fn seconds(span: Duration) -> u64 {
    span.as_secs() + u64::from(span.subsec_nanos() > 0)
}
