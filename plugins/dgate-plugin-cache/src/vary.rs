//! Computes cache keys, including `Vary` handling. Keys are 128-bit hashes with a secret random
//! seed.

use dgate_core::Exchange;
use dgate_core::authenticate::original_header_values;
use dgate_core::content::{is_encoded, list_items};
use dgate_core::key::IdentityHasher;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash, Hasher, RandomState};

/// A hash of the parts of a request that select a response.
pub(crate) type CacheKey = u128;

/// A pass-through hasher for maps keyed by [`CacheKey`], which is already a hash.
pub(crate) type CacheKeyHasher = BuildHasherDefault<IdentityHasher>;

#[derive(Default)]
pub(crate) struct Seed(RandomState);

impl Seed {
    pub(crate) fn key(&self, parts: impl Hash) -> CacheKey {
        let mut hasher = self.0.build_hasher();
        parts.hash(&mut hasher);
        finish(hasher)
    }

    /// Hashes a URL. Every hit does this, and each write to the hasher has a fixed cost, so one
    /// word delimits all parts.
    pub(crate) fn url(&self, https: bool, host: &[u8], prefix: &str, target: &str) -> CacheKey {
        let mut hasher = self.0.build_hasher();
        let lengths = ((host.len() as u64) << 32) | ((prefix.len() as u64) << 1);
        hasher.write_u64(lengths | u64::from(https));
        hasher.write(host);
        if !prefix.is_empty() {
            hasher.write(prefix.as_bytes());
        }
        hasher.write(target.as_bytes());
        finish(hasher)
    }

    /// Computes the variant key from the request's values for the headers in `names` (RFC 9111
    /// §4.1).
    pub(crate) fn variant(
        &self,
        origin: CacheKey,
        names: &[HeaderName],
        ctx: &Exchange,
        headers: &HeaderMap,
    ) -> CacheKey {
        names.iter().fold(origin, |key, name| {
            // Credentials count even if a plugin has removed them.
            let original_values = original_header_values(ctx, headers, name);
            self.key((
                key,
                name,
                normalized(name, headers.get_all(name).iter()),
                normalized(name, original_values.iter()),
            ))
        })
    }
}

#[inline]
fn finish(mut hasher: DefaultHasher) -> CacheKey {
    let high = hasher.finish();
    // Derive the second 64 bits as SipHash-128 does, by mixing in a constant and finalizing again.
    // The internal state is wide enough to provide both halves.
    hasher.write_u8(0xee);
    CacheKey::from(high) << 64 | CacheKey::from(hasher.finish())
}

/// Normalizes insignificant differences in a header value. Returns `None` if the header is absent.
fn normalized<'a>(
    name: &HeaderName,
    lines: impl Iterator<Item = &'a HeaderValue>,
) -> Option<Vec<u8>> {
    let lines: Vec<_> = lines.map(HeaderValue::as_bytes).collect();
    if lines.is_empty() {
        return None;
    }
    let mut text = lines.join(&b',');
    if name == header::ACCEPT_ENCODING || name == header::ACCEPT_LANGUAGE {
        text.retain(|byte| !byte.is_ascii_whitespace());
        text.make_ascii_lowercase();
    }
    if text.contains(&b'"') || name == header::COOKIE || name == header::AUTHORIZATION {
        return Some(text);
    }
    let mut items: Vec<_> = text
        .split(|byte| *byte == b',')
        .map(<[u8]>::trim_ascii)
        .collect();
    if name == header::ACCEPT_ENCODING {
        items.sort_unstable();
    }
    Some(items.join(&b','))
}

/// Returns the names in `Vary`, or `None` if no request can match, as with `*`.
pub(crate) fn names(headers: &HeaderMap) -> Option<Box<[HeaderName]>> {
    let mut names = Vec::new();
    let lists_encoding = || {
        list_items(headers, header::VARY).any(|name| name.eq_ignore_ascii_case(b"accept-encoding"))
    };
    // Some upstreams omit `Accept-Encoding` from `Vary`.
    if is_encoded(headers) && !lists_encoding() {
        names.push(header::ACCEPT_ENCODING);
    }
    for name in list_items(headers, header::VARY) {
        if name == b"*" {
            return None;
        }
        names.push(HeaderName::from_bytes(name).ok()?);
    }
    Some(names.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn distinguishes_urls_whose_parts_join_to_the_same_string() {
        let seed = Seed::default();
        let keys = HashSet::from([
            seed.url(false, b"a", "", "/b/c"),
            seed.url(true, b"a", "", "/b/c"),
            seed.url(false, b"a", "/b", "/c"),
            seed.url(false, b"a/b", "", "/c"),
            seed.url(false, b"", "a", "/b/c"),
        ]);
        assert_eq!(keys.len(), 5);
    }
}
