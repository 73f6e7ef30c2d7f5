//! Compares a live response with the candidate's response during a shadow rollout. The result
//! contains no values, only header and field names that [`names`] considers safe to show.

use super::diff::{ITEMS, MAX_NAMES, RouteDiff};
use super::names;
use dgate_core::shadow::Outcome;
use http::{HeaderName, header};
use serde_json::Value;
use std::borrow::Cow;
use std::collections::BTreeSet;
use tokio::sync::Semaphore;

/// The largest body, in bytes, that is compared directly on the worker thread.
const MAX_INLINE_BYTES: usize = 8 << 10;

/// Deeper JSON differences are attributed to their ancestor at this depth.
const MAX_DEPTH: usize = 12;

/// Headers that differ between any two responses, or that only describe how the body was sent.
const VOLATILE: &[&str] = &[
    "age",
    "cache-status",
    "cf-ray",
    "connection",
    "content-encoding",
    "content-length",
    "date",
    "expires",
    "keep-alive",
    "retry-after",
    "server-timing",
    "transfer-encoding",
    "x-response-time",
    "x-runtime",
];

/// Headers whose names contain one of these strings are also ignored.
const VOLATILE_PARTS: &[&str] = &[
    "correlation-id",
    "rate-limit",
    "ratelimit",
    "request-id",
    "requestid",
    "trace",
];

enum BodyComparison {
    Same,
    /// The bodies differ, and at least one is not a JSON object or array.
    Different,
    /// The JSON paths that differ.
    Paths(BTreeSet<String>),
    NotCompared,
}

/// Compares two responses. `params` contains the path parameter values, which are redacted from
/// JSON keys. Large comparisons wait for one of the `permits`.
pub(super) async fn compare_responses(
    live: Outcome,
    copy: Outcome,
    params: Vec<String>,
    permits: &Semaphore,
) -> RouteDiff {
    let mut found = RouteDiff {
        compared: 1,
        ..RouteDiff::default()
    };
    if live.status != copy.status {
        let pair = (live.status.as_u16(), copy.status.as_u16());
        found.statuses.push((pair, 1));
    }
    let all = live.headers.keys().chain(copy.headers.keys());
    let headers = all
        .filter(|name| live.headers.get_all(*name) != copy.headers.get_all(*name))
        .map(HeaderName::as_str);
    let headers = headers.filter(|name| !is_volatile(name));
    found.headers = headers
        .map(|name| (names::redact_header_name(name).to_owned(), 1))
        .collect();
    let is_small = |outcome: &Outcome| {
        !is_encoded(outcome) && outcome.body().is_some_and(|b| b.len() <= MAX_INLINE_BYTES)
    };
    let bodies = match live.body().zip(copy.body()) {
        None => BodyComparison::NotCompared,
        Some((a, b)) if a == b => BodyComparison::Same,
        Some((a, b)) if is_small(&live) && is_small(&copy) => compare_decoded_bodies(a, b, &params),
        Some(_) => {
            let _permit = permits.acquire().await;
            let compared = tokio::task::spawn_blocking(move || {
                let a = decoded(&live)?;
                let b = decoded(&copy)?;
                Some(compare_decoded_bodies(&a, &b, &params))
            });
            compared
                .await
                .ok()
                .flatten()
                .unwrap_or(BodyComparison::NotCompared)
        }
    };
    match bodies {
        BodyComparison::Same => {}
        BodyComparison::Different => found.other_bodies = 1,
        BodyComparison::Paths(paths) => {
            found.paths = paths.into_iter().map(|path| (path, 1)).collect()
        }
        BodyComparison::NotCompared => found.bodies_not_compared = 1,
    }
    found
}

fn is_volatile(name: &str) -> bool {
    VOLATILE.contains(&name) || VOLATILE_PARTS.iter().any(|part| name.contains(part))
}

fn is_encoded(outcome: &Outcome) -> bool {
    let mut codings = outcome.headers.get_all(header::CONTENT_ENCODING).iter();
    codings.any(|coding| coding != "identity")
}

/// Decompresses the body, blocking the thread. Returns `None` if decoding fails or the result is
/// too large.
fn decoded(outcome: &Outcome) -> Option<Cow<'_, [u8]>> {
    let body = outcome.body()?;
    if !is_encoded(outcome) {
        return Some(body.into());
    }
    // The decoders are part of the JavaScript runtime.
    #[cfg(feature = "js")]
    if let Some(plain) = dgate_js::decoded(&outcome.headers, body.to_vec().into()) {
        let read = axum::body::to_bytes(plain, dgate_core::shadow::MAX_BODY);
        let plain = tokio::runtime::Handle::current().block_on(read).ok()?;
        return Some(Vec::from(plain).into());
    }
    None
}

fn compare_decoded_bodies(a: &[u8], b: &[u8], params: &[String]) -> BodyComparison {
    if a == b {
        return BodyComparison::Same;
    }
    let json = |bytes: &[u8]| {
        let value = serde_json::from_slice::<Value>(bytes).ok();
        value.filter(|value| value.is_object() || value.is_array())
    };
    let Some(a) = json(a) else {
        return BodyComparison::Different;
    };
    let Some(b) = json(b) else {
        return BodyComparison::Different;
    };
    let mut diff = JsonDiff {
        params,
        path: vec!["$"],
        found: BTreeSet::new(),
    };
    diff.compare(Some(&a), Some(&b));
    BodyComparison::Paths(diff.found)
}

/// Walks two JSON values in parallel and collects the paths that differ.
struct JsonDiff<'a> {
    params: &'a [String],
    path: Vec<&'a str>,
    found: BTreeSet<String>,
}

impl<'a> JsonDiff<'a> {
    fn compare(&mut self, a: Option<&'a Value>, b: Option<&'a Value>) {
        let descends = self.path.len() <= MAX_DEPTH;
        match (a, b) {
            (Some(Value::Object(a)), Some(Value::Object(b))) if descends => {
                let is_map = names::is_map(a) || names::is_map(b);
                let added = b.keys().filter(|key| !a.contains_key(*key));
                for key in a.keys().chain(added) {
                    let name = if is_map || self.params.contains(key) {
                        names::REDACTED
                    } else {
                        names::redact_key(key)
                    };
                    self.compare_child(name, a.get(key), b.get(key));
                }
            }
            (Some(Value::Array(a)), Some(Value::Array(b))) if descends => {
                for at in 0..a.len().max(b.len()) {
                    self.compare_child(ITEMS, a.get(at), b.get(at));
                }
            }
            // Treat `1` and `1.0` as equal.
            (Some(Value::Number(a)), Some(Value::Number(b)))
                if a.is_f64() != b.is_f64() && a.as_f64() == b.as_f64() => {}
            // Collect one path beyond the limit, so that the diff is marked as truncated.
            _ if a != b && self.found.len() <= MAX_NAMES => {
                self.found.insert(self.path.join("."));
            }
            _ => {}
        }
    }

    fn compare_child(&mut self, name: &'a str, a: Option<&'a Value>, b: Option<&'a Value>) {
        self.path.push(name);
        self.compare(a, b);
        self.path.pop();
    }
}
