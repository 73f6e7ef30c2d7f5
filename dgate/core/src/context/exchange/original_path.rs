//! Preserves a request path that contains dot segments. Hooks see the normalised path, but the
//! upstream receives the original.

use super::Exchange;
use std::sync::Arc;

/// A path with dot segments, in both its original and its normalised form.
#[derive(Debug)]
pub(crate) struct OriginalPath {
    normal: Box<str>,
    sent: Box<str>,
    /// Whether the dot segments in `sent` traverse above the root.
    escapes_root: bool,
}

impl OriginalPath {
    /// Returns the original path to forward in place of `path`. Returns `None` if a hook has
    /// changed the path, or if the dot segments would escape the upstream's `base` path.
    pub(crate) fn as_sent(&self, path: &str, base: &str) -> Option<&str> {
        if *self.normal != *path {
            return None;
        }
        if self.escapes_root && !base.is_empty() {
            return None;
        }
        Some(&self.sent)
    }
}

impl Exchange {
    /// Records the original path (`sent`) and the `normal` form that hooks see. The upstream
    /// receives `sent` unless a hook changes the path. `escapes_root` indicates that the dot
    /// segments traverse above the root, and would therefore escape any base path.
    pub(crate) fn set_original_path(&self, normal: &str, sent: &str, escapes_root: bool) {
        let _ = self.0.call.original_path.set(Arc::new(OriginalPath {
            normal: normal.into(),
            sent: sent.into(),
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
            && let Some(sent_path) = original.as_sent(path, base_path)
            && let Some(sent_rest) = sent_path.strip_prefix(prefix)
            && sent_rest.starts_with('/')
        {
            return sent_rest;
        }
        rest
    }
}
