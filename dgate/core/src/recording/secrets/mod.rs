//! Redacts secrets and credentials from everything that the gateway reports. Logs, exceptions and
//! traces all search with the same code, so they recognize the same encodings.
//!
//! The route compiler registers a plugin's secrets before creating the plugin. All code that emits
//! a log line, span, warning or explanation calls [`hide`], so plugins need no redaction logic of
//! their own.
//!
//! A secret is redacted only in output from its own namespace. Otherwise, a team could blank out
//! other teams' logs or test guesses against their secrets.
//!
//! `credential_names` lists where clients send credentials. A request's own values are collected in
//! `RequestSecrets`, and apply only to that request.
//!
//! This module is public only for DGate's internal crates.

mod credential_names;
mod escapes;
mod fragments;
mod index;
mod request;

use escapes::Decoded;
use parking_lot::Mutex;
use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;

pub(crate) use credential_names::{CredentialName, CredentialNames, Location};
pub use credential_names::{is_credential_header, is_credential_name};
pub use index::Scope;
pub(crate) use request::{RequestSecrets, is_auth_scheme};

pub(super) const REPLACEMENT: &str = "<hidden>";
/// A URL in the query of another URL is encoded twice.
const MAX_ENCODINGS: usize = 2;
/// How long a secret stays redacted after its plugin is dropped, because the plugin's tasks and
/// queued log records may outlive it.
const GRACE_PERIOD: Duration = Duration::from_secs(10 * 60);

static RETAINED: Mutex<Vec<Retained>> = Mutex::new(Vec::new());

/// Whether any secret is registered.
#[inline]
pub fn exist() -> bool {
    !index::is_empty()
}

/// Redacts a scope's secrets from a string, even if they are percent-encoded or JSON-escaped.
#[inline]
pub fn hide<'t>(text: &'t str, scope: Scope<'_>) -> Cow<'t, str> {
    if !exist() {
        return Cow::Borrowed(text);
    }
    redact(text, scope, &RequestSecrets::default(), &|_| Vec::new())
}

/// Like [`hide`], but redacts the string in place.
pub fn hide_in(text: &mut String, scope: Scope<'_>) {
    if let Cow::Owned(hidden) = hide(text, scope) {
        *text = hidden;
    }
}

/// Truncates a span string to `limit` bytes. Secrets are redacted first, because the exporter
/// cannot recognise a partial secret.
pub(super) fn redact_and_truncate(text: &str, limit: usize) -> String {
    if text.len() <= limit {
        return text.to_owned();
    }
    let text = hide(text, Scope::Unknown);
    text[..text.floor_char_boundary(limit)].to_owned()
}

/// Finds values in one decoding of a string.
type Search<'a> = &'a dyn Fn(&[u8]) -> Vec<Range<usize>>;

/// Redacts a scope's secrets, a request's credentials and the matches of `others`, even if they are
/// encoded.
pub(crate) fn redact<'t>(
    text: &'t str,
    scope: Scope<'_>,
    credentials: &RequestSecrets,
    others: Search<'_>,
) -> Cow<'t, str> {
    let search = |bytes: &[u8]| {
        let mut found = index::find(bytes, scope);
        found.extend(find_short_strings(bytes, scope));
        found.extend(credentials.find(bytes));
        found.extend(others(bytes));
        found
    };
    replace(text, find(text.as_bytes(), &search, MAX_ENCODINGS))
}

fn find(text: &[u8], search: Search<'_>, encodings: usize) -> Vec<Range<usize>> {
    let mut found = search(text);
    if encodings == 0 {
        return found;
    }
    for decoded in Decoded::decodings(text) {
        let inside = find(&decoded.bytes, search, encodings - 1);
        found.extend(inside.into_iter().map(|range| decoded.original(range)));
    }
    found
}

/// Finds secrets that are too short for a substring search by looking up each short quoted string
/// as a whole.
fn find_short_strings(text: &[u8], scope: Scope<'_>) -> Vec<Range<usize>> {
    let mut found = Vec::new();
    let mut previous_quote: Option<usize> = None;
    for end in (0..text.len()).filter(|at| text[*at] == b'"') {
        if let Some(start) = previous_quote.replace(end)
            && end + 1 - start < index::MIN_SEARCHED_BYTES
            && !index::find(&text[start..=end], scope).is_empty()
        {
            found.push(start..end + 1);
        }
    }
    found
}

fn replace(text: &str, mut ranges: Vec<Range<usize>>) -> Cow<'_, str> {
    if ranges.is_empty() {
        return Cow::Borrowed(text);
    }
    ranges.sort_unstable_by_key(|range| range.start);
    let bytes = text.as_bytes();
    let mut hidden = Vec::with_capacity(bytes.len());
    let mut copied = 0;
    for range in ranges {
        // Overlapping secrets share one replacement.
        if range.start >= copied {
            hidden.extend_from_slice(&bytes[copied..range.start]);
            hidden.extend_from_slice(REPLACEMENT.as_bytes());
        }
        copied = copied.max(range.end);
    }
    hidden.extend_from_slice(&bytes[copied..]);
    Cow::Owned(String::from_utf8_lossy(&hidden).into_owned())
}

/// A secret and the plugin configuration value that contains it.
pub struct SecretUse {
    /// The value of the secret.
    pub secret: String,
    /// The complete value of the configuration field.
    pub field: String,
}

/// A guard that keeps one plugin's or module's secrets registered for redaction.
pub struct Registration {
    entries: Vec<index::Entry>,
    is_retained: AtomicBool,
}

impl Registration {
    /// Registers the secrets of a plugin. A global plugin has no namespace.
    pub fn new(namespace: Option<&str>, uses: &[SecretUse]) -> Arc<Self> {
        let strings = uses
            .iter()
            .flat_map(|usage| fragments::list(&usage.secret, &usage.field));
        let entries = strings.map(|text| index::Entry::insert(namespace, text));
        Arc::new(Self {
            entries: entries.collect(),
            is_retained: AtomicBool::new(false),
        })
    }

    /// Registers secrets that a module has read.
    pub fn for_module<'a>(namespace: &str, secrets: impl IntoIterator<Item = &'a str>) -> Self {
        let strings = secrets.into_iter().flat_map(fragments::list_for_module);
        let entries = strings.map(|text| index::Entry::insert(Some(namespace), &text));
        Self {
            entries: entries.collect(),
            is_retained: AtomicBool::new(false),
        }
    }

    /// Keeps the secrets redacted until a grace period after `plugin` is dropped, since in-flight
    /// requests may still use it. Call this only for plugins that serve traffic, because a dry
    /// run's secrets must be removed when it ends.
    pub fn retain<P: ?Sized + Send + Sync + 'static>(self: &Arc<Self>, plugin: &Arc<P>) {
        if self.entries.is_empty() || self.is_retained.swap(true, Relaxed) {
            return;
        }
        let plugin = Arc::downgrade(plugin);
        RETAINED.lock().push(Retained {
            _registration: self.clone(),
            is_in_use: Box::new(move || plugin.strong_count() > 0),
            unused_since: None,
        });
    }
}

struct Retained {
    _registration: Arc<Registration>,
    is_in_use: Box<dyn Fn() -> bool + Send>,
    unused_since: Option<Instant>,
}

/// Unregisters the [retained](Registration::retain) secrets whose grace period has expired.
pub fn unregister_expired() {
    RETAINED.lock().retain_mut(|retained| {
        if (retained.is_in_use)() {
            return true;
        }
        let since = retained.unused_since.get_or_insert_with(Instant::now);
        since.elapsed() < GRACE_PERIOD
    });
}
