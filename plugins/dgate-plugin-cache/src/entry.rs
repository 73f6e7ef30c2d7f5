//! Cache entries: the compact representation of a stored response, its purge tags and its memory
//! usage.

use crate::policy::ReusePolicy;
use crate::purge_index::{Listing, Term};
use crate::vary::CacheKey;
use bytes::Bytes;
use dgate_core::consumer::ConsumerStamp;
use dgate_core::content::Encodings;
use dgate_core::exchange::CacheScope;
use dgate_core::transform::is_framing;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::time::Instant;

pub(crate) struct Entry {
    /// Identifies the response's source: the route scope, the service and the upstream request
    /// target.
    pub(crate) origin: CacheKey,
    /// A hash of `origin` and the request's values for the `vary` headers.
    pub(crate) variant: CacheKey,
    pub(crate) vary: Box<[HeaderName]>,
    /// The scope's memory address is part of `origin`. This reference prevents the address from
    /// being reused.
    pub(crate) route: Weak<CacheScope>,
    /// The consumer that the response was fetched for.
    pub(crate) consumer: Option<Box<ConsumerStamp>>,
    pub(crate) status: StatusCode,
    /// Whether the `files` plugin produced the response.
    pub(crate) is_from_files: bool,
    pub(crate) head: StoredHead,
    pub(crate) body: Bytes,
    pub(crate) encodings: OnceLock<Arc<Encodings>>,
    pub(crate) reuse: ReusePolicy,
    pub(crate) arrived: Instant,
    /// Set when the response is stored.
    pub(crate) listing: OnceLock<Listing>,
}

/// A response that may be stored, without its body.
#[derive(Clone)]
pub(crate) struct EntryDraft {
    pub(crate) status: StatusCode,
    pub(crate) is_from_files: bool,
    pub(crate) headers: HeaderMap,
    pub(crate) tags: Vec<u8>,
    pub(crate) vary: Vec<HeaderName>,
    pub(crate) reuse: ReusePolicy,
    pub(crate) arrived: Instant,
}

impl EntryDraft {
    /// Merges `tags` into the purge tags, removing duplicates.
    pub(crate) fn add_tags(&mut self, tags: &[u8]) {
        let all: BTreeSet<_> = split_tags(&self.tags).chain(split_tags(tags)).collect();
        self.tags = all
            .into_iter()
            .flat_map(|tag| [tag, b"\n"].concat())
            .collect();
    }
}

/// An entry's targets, tags and header values, copied into one allocation. The original values
/// would keep the connection's entire read buffer alive.
pub(crate) struct StoredHead {
    text: Bytes,
    /// The end of the targets in `text`. The tags follow, and then the values of the headers.
    targets_end: usize,
    tags_end: usize,
    headers: Box<[(HeaderName, HeaderValue)]>,
}

/// Excludes per-response and hop-by-hop headers from storage (RFC 9111 §3.1).
fn is_stored(name: &HeaderName) -> bool {
    match name.as_str() {
        "age"
        | "proxy-authenticate"
        | "proxy-authentication-info"
        | "proxy-authorization"
        | "x-request-id" => false,
        // The only framing header that describes the stored body.
        "content-length" => true,
        _ => !is_framing(name),
    }
}

/// Splits a list of tags separated by commas, whitespace or both.
pub(crate) fn split_tags(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(|byte| *byte == b',' || byte.is_ascii_whitespace())
        .filter(|tag| !tag.is_empty())
}

const TAG_HEADERS: [&str; 2] = ["cache-tag", "surrogate-key"];

pub(crate) fn remove_tags(headers: &mut HeaderMap) {
    for name in TAG_HEADERS {
        headers.remove(name);
    }
}

/// The tags of a response, with a line break after each.
pub(crate) fn read_tags(headers: &HeaderMap) -> Vec<u8> {
    let mut tags = Vec::new();
    for name in TAG_HEADERS {
        for tag in headers
            .get_all(name)
            .iter()
            .flat_map(|line| split_tags(line.as_bytes()))
        {
            tags.extend_from_slice(tag);
            tags.push(b'\n');
        }
    }
    tags
}

impl StoredHead {
    /// `target` can be two targets with a space between them.
    pub(crate) fn new(target: &str, tags: &[u8], headers: &HeaderMap) -> Self {
        let stored = || headers.iter().filter(|(name, _)| is_stored(name));
        let parts: Vec<_> = [target.as_bytes(), tags]
            .into_iter()
            .chain(stored().map(|(_, value)| value.as_bytes()))
            .collect();
        let text = Bytes::from(parts.concat());
        let targets_end = target.len();
        let tags_end = targets_end + tags.len();
        let mut end = tags_end;
        let mut headers = Vec::with_capacity(parts.len() - 2);
        for (name, value) in stored() {
            let start = end;
            end += value.len();
            if let Ok(value) = HeaderValue::from_maybe_shared(text.slice(start..end)) {
                headers.push((name.clone(), value));
            }
        }
        Self {
            text,
            targets_end,
            tags_end,
            headers: headers.into(),
        }
    }

    /// Returns the client's path and query, followed by the rewritten version if it differs.
    pub(crate) fn targets(&self) -> impl Iterator<Item = &[u8]> {
        self.text[..self.targets_end].split(|byte| *byte == b' ')
    }

    /// Returns the tags in the format of [`read_tags`].
    pub(crate) fn tags(&self) -> &[u8] {
        &self.text[self.targets_end..self.tags_end]
    }

    pub(crate) fn get(&self, name: &HeaderName) -> Option<&HeaderValue> {
        let (_, value) = self.headers.iter().find(|(stored, _)| stored == name)?;
        Some(value)
    }

    /// Builds a header map with spare capacity for the headers added to every response.
    pub(crate) fn headers(&self) -> HeaderMap {
        let mut map = HeaderMap::try_with_capacity(self.headers.len() + 5).unwrap_or_default();
        for (name, value) in &self.headers {
            map.append(name.clone(), value.clone());
        }
        map
    }
}

/// Rounds `size` up to an allocator size class, assuming four classes per power of two.
fn allocation_size(size: usize) -> u64 {
    let step = (size.next_power_of_two() / 8).max(16);
    size.next_multiple_of(step) as u64
}

impl Entry {
    pub(crate) fn age(&self, now: Instant) -> Duration {
        self.reuse.age + now.saturating_duration_since(self.arrived)
    }

    /// Returns the conditional headers for revalidating this response.
    pub(crate) fn validators(&self) -> impl Iterator<Item = (HeaderName, HeaderValue)> {
        let pairs = [
            (header::IF_NONE_MATCH, header::ETAG),
            (header::IF_MODIFIED_SINCE, header::LAST_MODIFIED),
        ];
        pairs
            .into_iter()
            .filter_map(|(condition, name)| Some((condition, self.head.get(&name)?.clone())))
    }

    /// Returns the terms by which a purge can find this response.
    pub(crate) fn purge_terms(&self) -> Box<[Term]> {
        let scope = self.route.upgrade();
        let route = scope.map(|route| Term::route(&route.namespace, &route.name));
        let paths = self.head.targets().map(Term::path);
        let tags = split_tags(self.head.tags()).map(Term::tag);
        paths.chain(tags).chain(route).collect()
    }

    /// Estimates the memory usage in bytes, including each shared buffer's reference count.
    pub(crate) fn weight(&self) -> u64 {
        const REF_COUNT_BYTES: u64 = 32;
        let head = &self.head;
        let shared_buffer = |size| allocation_size(size) + REF_COUNT_BYTES;
        // The `http` crate stores standard header names without allocating. Assume that long names
        // and `x-` names are custom.
        let names = head
            .headers
            .iter()
            .map(|(name, _)| name.as_str())
            .filter(|name| name.len() > 16 || name.starts_with("x-"));
        let encodings = self.encodings.get().map(|all| {
            allocation_size(size_of::<Encodings>() + 64)
                + all.sizes().map(shared_buffer).sum::<u64>()
        });
        // An `Arc` adds 16 bytes for its two reference counts.
        allocation_size(16 + size_of::<Self>())
            + allocation_size(size_of_val(&*self.vary))
            + allocation_size(size_of_val(&*head.headers))
            + shared_buffer(head.text.len())
            + shared_buffer(self.body.len())
            + names.map(|name| shared_buffer(name.len())).sum::<u64>()
            + self
                .consumer
                .as_ref()
                .map_or(0, |stamp| allocation_size(stamp.size()))
            + self.listing.get().map_or(0, Listing::weight)
            + encodings.unwrap_or(0)
    }
}
