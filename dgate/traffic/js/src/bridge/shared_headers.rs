//! Copy-on-write header maps, for returning headers to the gateway while JavaScript may still
//! reference them.
//!
//! QuickJS does not reveal whether an object is still referenced. A message therefore shares its
//! headers through an `Arc`, which the gateway unwraps after dropping its own references to the
//! message. If the message has been freed by then, the headers are moved. Otherwise they are
//! cloned.

use super::coding::set_original_encoding_flag;
use super::framing::remove_framing;
use http::header::{CONTENT_LENGTH, HeaderMap, HeaderName, HeaderValue};
use std::ops::Deref;
use std::sync::Arc;

/// The headers that define the framing of a message.
pub(super) type Framing = Vec<(HeaderName, HeaderValue)>;

/// A header map that is either owned by a JavaScript object or shared with the gateway.
pub(super) enum CowHeaderMap {
    Owned(HeaderMap),
    Shared(Arc<HeaderMap>),
}

impl Default for CowHeaderMap {
    fn default() -> Self {
        Self::Owned(HeaderMap::new())
    }
}

impl Deref for CowHeaderMap {
    type Target = HeaderMap;

    #[inline]
    fn deref(&self) -> &HeaderMap {
        match self {
            Self::Owned(map) => map,
            Self::Shared(map) => map,
        }
    }
}

impl CowHeaderMap {
    /// Returns the map for modification, cloning it first if it is shared.
    #[inline]
    pub(super) fn make_mut(&mut self) -> &mut HeaderMap {
        match self {
            Self::Owned(map) => map,
            Self::Shared(map) => Arc::make_mut(map),
        }
    }

    #[inline]
    pub(super) fn share(&mut self) -> Arc<HeaderMap> {
        let shared = match self {
            Self::Owned(map) => Arc::new(std::mem::take(map)),
            Self::Shared(map) => return map.clone(),
        };
        *self = Self::Shared(shared.clone());
        shared
    }
}

/// The headers of a proxied message after a hook. The body is unchanged, so the original framing
/// headers are restored regardless of what JavaScript set. A wrong length would corrupt the
/// message.
pub(crate) struct SharedHeaders {
    pub(super) map: Arc<HeaderMap>,
    /// The original framing headers, if JavaScript has changed one.
    pub(super) framing: Option<Framing>,
    /// Whether `Content-Encoding` was marked as original. See `coding.rs`.
    pub(super) has_original_encoding: bool,
    /// Whether `Content-Length` must be removed because the message has no body.
    pub(super) has_wrong_length: bool,
}

impl SharedHeaders {
    /// The headers as the hook has left them, before the framing is restored.
    pub(crate) fn current(&self) -> &HeaderMap {
        &self.map
    }

    /// The original `Content-Length`.
    pub(super) fn content_length(&self) -> Option<&HeaderValue> {
        let Some(framing) = &self.framing else {
            return self.map.get(CONTENT_LENGTH);
        };
        let (_, length) = framing.iter().find(|(name, _)| name == CONTENT_LENGTH)?;
        Some(length)
    }

    /// Returns the final headers. Call this after the hook has ended to avoid cloning them.
    #[inline]
    pub(crate) fn into_map(self) -> HeaderMap {
        let mut map = Arc::unwrap_or_clone(self.map);
        if self.has_original_encoding {
            set_original_encoding_flag(&mut map, false);
        }
        if let Some(framing) = self.framing {
            remove_framing(&mut map);
            for (name, value) in framing {
                map.append(name, value);
            }
        }
        if self.has_wrong_length {
            map.remove(CONTENT_LENGTH);
        }
        map
    }
}
