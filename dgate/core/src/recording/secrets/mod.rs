//! Keeps the secrets of plugins and modules out of everything that the gateway reports.
//!
//! The compiler registers the secrets of a plugin before it creates the plugin. Whatever writes a log line, a span, a
//! warning or an explanation calls [`hide`]. So a plugin needs no code for this.
//!
//! A secret counts only in the texts of its namespace. Otherwise a team could blank out the lines of others, or test
//! whether a text is one of their secrets.
//!
//! This module is public for the package `dgate` only.

mod escapes;
mod index;
mod spellings;

use escapes::Decoded;
use parking_lot::Mutex;
use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;

pub use index::Scope;

pub(super) const REPLACEMENT: &str = "<hidden>";
/// A URL in the query of another URL is encoded twice.
const MAX_ENCODINGS: usize = 2;
/// How long a secret stays hidden after its plugin has ended. Its tasks and its queued records may outlast it.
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
    let found = find_with(text, scope, &|_| Vec::new());
    replace(text, found)
}

/// Like [`hide`], but redacts the string in place.
pub fn hide_in(text: &mut String, scope: Scope<'_>) {
    if let Cow::Owned(hidden) = hide(text, scope) {
        *text = hidden;
    }
}

/// The start of a text, for a span. The export could not find a secret that the cut has split.
pub(super) fn cut(text: &str, limit: usize) -> String {
    if text.len() <= limit {
        return text.to_owned();
    }
    let text = hide(text, Scope::Unknown);
    text[..text.floor_char_boundary(limit)].to_owned()
}

/// Finds values in one decoding of a string.
type Search<'a> = &'a dyn Fn(&[u8]) -> Vec<Range<usize>>;

/// Finds a scope's secrets and the matches of `others`, even if they are encoded.
pub(super) fn find_with(text: &str, scope: Scope<'_>, others: Search<'_>) -> Vec<Range<usize>> {
    let search = |bytes: &[u8]| {
        let mut found = index::find(bytes, scope);
        found.extend(find_short_strings(bytes, scope));
        found.extend(others(bytes));
        found
    };
    find(text.as_bytes(), &search, MAX_ENCODINGS)
}

fn find(text: &[u8], search: Search<'_>, encodings: usize) -> Vec<Range<usize>> {
    let mut found = search(text);
    if encodings == 0 {
        return found;
    }
    for decoded in Decoded::readings(text) {
        let inside = find(&decoded.bytes, search, encodings - 1);
        found.extend(inside.into_iter().map(|range| decoded.original(range)));
    }
    found
}

/// Looks up each quoted string that is too short to be found by a search.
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

pub(super) fn replace(text: &str, mut ranges: Vec<Range<usize>>) -> Cow<'_, str> {
    if ranges.is_empty() {
        return Cow::Borrowed(text);
    }
    ranges.sort_unstable_by_key(|range| range.start);
    let bytes = text.as_bytes();
    let mut hidden = Vec::with_capacity(bytes.len());
    let mut copied = 0;
    for range in ranges {
        // Secrets that overlap get one replacement.
        if range.start >= copied {
            hidden.extend_from_slice(&bytes[copied..range.start]);
            hidden.extend_from_slice(REPLACEMENT.as_bytes());
        }
        copied = copied.max(range.end);
    }
    hidden.extend_from_slice(&bytes[copied..]);
    Cow::Owned(String::from_utf8_lossy(&hidden).into_owned())
}

/// A secret, and the text in the configuration of a plugin that it is a part of.
pub struct SecretUse {
    /// The value of the secret.
    pub secret: String,
    /// The whole field.
    pub field: String,
}

/// The secrets of one plugin or module. They are hidden while this value exists.
pub struct Registration {
    entries: Vec<index::Entry>,
    is_retained: AtomicBool,
}

impl Registration {
    /// Registers the secrets of a plugin. A global plugin has no namespace.
    pub fn new(namespace: Option<&str>, uses: &[SecretUse]) -> Arc<Self> {
        let texts = uses
            .iter()
            .flat_map(|usage| spellings::list(&usage.secret, &usage.field));
        let entries = texts.map(|text| index::Entry::insert(namespace, text));
        Arc::new(Self {
            entries: entries.collect(),
            is_retained: AtomicBool::new(false),
        })
    }

    /// Registers secrets that a module has read.
    pub fn for_module<'a>(namespace: &str, secrets: impl IntoIterator<Item = &'a str>) -> Self {
        let texts = secrets.into_iter().flat_map(spellings::list_for_module);
        let entries = texts.map(|text| index::Entry::insert(Some(namespace), &text));
        Self {
            entries: entries.collect(),
            is_retained: AtomicBool::new(false),
        }
    }

    /// Keeps the secrets hidden until some time after the end of `plugin`, which requests in flight may still use.
    /// This is for plugins that have served. The secrets of a dry run must end with it.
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

/// Forgets the [retained](Registration::retain) secrets that have not been in use for a while.
pub fn forget_unused() {
    RETAINED.lock().retain_mut(|retained| {
        if (retained.is_in_use)() {
            return true;
        }
        let since = retained.unused_since.get_or_insert_with(Instant::now);
        since.elapsed() < GRACE_PERIOD
    });
}
