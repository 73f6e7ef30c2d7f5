//! Preserves a request path that contains dot segments. Hooks see the normalised path, but the
//! upstream receives the original.

use super::Exchange;
use std::sync::Arc;

/// A path with dot segments, in both its original and its normalised form.
#[derive(Debug)]
pub struct OriginalPath {
    normalized_path: Box<str>,
    raw_path: Box<str>,
    /// Whether the dot segments in `raw_path` traverse above the root.
    escapes_root: bool,
}

impl OriginalPath {
    /// Returns the original path to forward in place of `path`. Returns `None` if a hook has
    /// changed the path, or if the dot segments would escape the upstream's `base` path.
    pub(crate) fn as_sent(&self, path: &str, base: &str) -> Option<&str> {
        if *self.normalized_path != *path {
            return None;
        }
        if self.escapes_root && !base.is_empty() {
            return None;
        }
        Some(&self.raw_path)
    }

    /// Whether both forms of the path start with the same `count` segments.
    pub fn keeps_segments(&self, count: usize) -> bool {
        // Both paths start with a slash, so the first item is empty.
        let mut raw = self.raw_path.split('/');
        let normalized = self.normalized_path.split('/');
        raw.by_ref().take(count + 1).eq(normalized.take(count + 1))
    }
}

impl Exchange {
    /// Records the original path (`raw_path`) and the `normalized_path` form that hooks see. The
    /// upstream receives `raw_path` unless a hook changes the path. `escapes_root` indicates that
    /// the dot segments traverse above the root, and would therefore escape any base path.
    pub(crate) fn set_original_path(
        &self,
        normalized_path: &str,
        raw_path: &str,
        escapes_root: bool,
    ) {
        let _ = self.0.call.original_path.set(Arc::new(OriginalPath {
            normalized_path: normalized_path.into(),
            raw_path: raw_path.into(),
            escapes_root,
        }));
    }
    /// Returns the original path, if it was normalised for hooks.
    pub(crate) fn original_path(&self) -> Option<&OriginalPath> {
        self.0.call.original_path.get().map(|original| &**original)
    }
    /// Returns the path to append to the upstream's base path: `path` without its first
    /// `stripped_bytes`, in its original form if possible.
    #[inline]
    pub(crate) fn forwarded_path<'a>(
        &'a self,
        path: &'a str,
        stripped_bytes: usize,
        base_path: &str,
    ) -> &'a str {
        let (prefix, rest) = path.split_at(stripped_bytes);
        if let Some(original) = self.original_path()
            && let Some(client_path) = original.as_sent(path, base_path)
            && let Some(client_suffix) = client_path.strip_prefix(prefix)
            && client_suffix.starts_with('/')
        {
            return client_suffix;
        }
        rest
    }
}
