//! The client's spelling of a path with dot segments, which the upstream receives although hooks see
//! the resolved path.

use super::Exchange;
use std::sync::Arc;

/// The original spelling of a path with dot segments. Hooks see the normalised path.
#[derive(Debug)]
pub(crate) struct OriginalPath {
    normal: Box<str>,
    sent: Box<str>,
    /// Whether the dot segments of `sent` lead above the root.
    climbs: bool,
}

impl OriginalPath {
    /// The path for the upstream in place of `path`, below `base`: the path as the client sent it. `None` if a hook has
    /// changed the path, or if the dot segments would leave the base path.
    pub(crate) fn as_sent(&self, path: &str, base: &str) -> Option<&str> {
        if *self.normal != *path {
            return None;
        }
        if self.climbs && !base.is_empty() {
            return None;
        }
        Some(&self.sent)
    }
}

impl Exchange {
    /// Sets the original spelling of a path, `sent`, if hooks see the `normal` form. The upstream gets `sent` unless a
    /// hook changes the path. `climbs`: the dot segments of `sent` lead above the root, and so out of any base path.
    pub(crate) fn set_original_path(&self, normal: &str, sent: &str, climbs: bool) {
        let _ = self.0.call.original_path.set(Arc::new(OriginalPath {
            normal: normal.into(),
            sent: sent.into(),
            climbs,
        }));
    }
    /// The original spelling of the path, if hooks see a normalised one.
    pub(crate) fn original_path(&self) -> Option<&OriginalPath> {
        self.0.call.original_path.get().map(|spelling| &**spelling)
    }
    /// What an upstream receives after its base path: `path` without its first `stripped_bytes`, in the client's spelling.
    #[inline]
    pub(crate) fn forwarded_path<'a>(
        &'a self,
        path: &'a str,
        stripped_bytes: usize,
        base_path: &str,
    ) -> &'a str {
        let (prefix, rest) = path.split_at(stripped_bytes);
        if let Some(spelling) = self.original_path()
            && let Some(sent_path) = spelling.as_sent(path, base_path)
            && let Some(sent_rest) = sent_path.strip_prefix(prefix)
            && sent_rest.starts_with('/')
        {
            return sent_rest;
        }
        rest
    }
}
