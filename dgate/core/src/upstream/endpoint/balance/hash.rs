//! Consistent hashing: a key maps to the same endpoint when other endpoints are added or removed.
//!
//! This is weighted rendezvous hashing (C. Schindelhauer, G. Schomaker, "Weighted distributed hash
//! tables", 2005). Each endpoint is scored from the key and the endpoint's URL, and the highest
//! score wins. No hash ring is needed, all requests with the same key have the same second choice,
//! and separate gateways choose the same endpoint.

use crate::authenticate::{original_header_values, original_uri};
use crate::exchange::Exchange;
use crate::key::request_key::{HashKey, KeyValue};
use crate::key::{hash_client, stable_digest};
use http::header::COOKIE;
use http::request::Parts;
use http::{HeaderMap, Uri};
use std::net::IpAddr;

/// Maps requests to endpoints, using one seed per endpoint.
#[derive(Debug)]
pub(super) struct RendezvousHasher {
    on: HashKey,
    seeds: Box<[u64]>,
}

impl RendezvousHasher {
    pub(super) fn new(on: Option<HashKey>, urls: &[String]) -> Self {
        Self {
            on: on.unwrap_or_default(),
            seeds: urls.iter().map(|url| hash(url.as_bytes())).collect(),
        }
    }

    pub(super) fn reads_headers(&self) -> bool {
        matches!(self.on, HashKey::Header(_) | HashKey::Cookie(_))
    }

    /// Hashes the request's key, or returns `None` if the request lacks it.
    pub(super) fn key(&self, ctx: &Exchange, parts: &Parts) -> Option<u64> {
        self.on.hash_of(ctx, &parts.headers, &parts.uri)
    }

    /// Returns the candidate with the highest score.
    pub(super) fn pick(&self, key: u64, candidates: &[usize], weights: &[u32]) -> usize {
        let score = |at: usize| {
            // Uniform in the open interval (0, 1).
            let draw = ((mix(key ^ self.seeds[at]) >> 11) as f64 + 0.5) / (1u64 << 53) as f64;
            -f64::from(weights[at]) / draw.ln()
        };
        let mut best = candidates[0];
        let mut best_score = f64::MIN;
        for &candidate in candidates {
            let score = score(candidate);
            if score > best_score {
                best = candidate;
                best_score = score;
            }
        }
        best
    }
}

impl HashKey {
    /// Hashes the part of the request that this key selects, or returns `None` if that part is
    /// absent. The result is the same on all cluster nodes.
    /// A credential counts even if authentication has removed it from the request.
    pub fn hash_of(&self, ctx: &Exchange, headers: &HeaderMap, uri: &Uri) -> Option<u64> {
        match self.value(ctx, headers, Some(uri)) {
            Some(value) => Some(hash_value(&value)),
            None => {
                self.with_credentials(ctx, headers, uri, |value| value.as_ref().map(hash_value))
            }
        }
    }

    /// Hashes a request like [`KeyHasher::shared`](crate::key::KeyHasher::shared): anonymous
    /// consumers and requests without the key are grouped by IP address, and each `purpose` has
    /// independent results. A credential counts as the client sent it, even if authentication has
    /// removed it.
    pub fn client_hash(
        &self,
        purpose: &str,
        ctx: &Exchange,
        headers: &HeaderMap,
        uri: &Uri,
    ) -> u128 {
        self.with_credentials(ctx, headers, uri, |value| {
            hash_client(ctx, value, |kind, namespace, bytes| {
                stable_digest(purpose, kind, namespace, bytes)
            })
        })
    }

    /// Passes `read` the key's value from before authentication removed any credentials.
    fn with_credentials<T>(
        &self,
        ctx: &Exchange,
        headers: &HeaderMap,
        uri: &Uri,
        read: impl FnOnce(Option<KeyValue<'_>>) -> T,
    ) -> T {
        let lines = match self {
            Self::Header(name) => original_header_values(ctx, headers, name),
            Self::Cookie(_) => original_header_values(ctx, headers, &COOKIE),
            Self::Query(_) => {
                let original = original_uri(ctx);
                return read(self.value(ctx, headers, original.as_ref().or(Some(uri))));
            }
            Self::ClientIp | Self::Path | Self::Consumer => {
                return read(self.value(ctx, headers, Some(uri)));
            }
        };
        read(self.value_in_lines(&lines))
    }
}

fn hash_value(value: &KeyValue<'_>) -> u64 {
    match value {
        KeyValue::Ip(IpAddr::V4(ip)) => hash(&ip.octets()),
        KeyValue::Ip(IpAddr::V6(ip)) => hash(&ip.octets()),
        KeyValue::Consumer(identity) => hash(identity.name.as_bytes()),
        KeyValue::Bytes(bytes) => hash(bytes),
    }
}

/// FNV-1a. `mix` spreads its bits evenly. The result must not depend on the process or version,
/// because several gateways must agree.
fn hash(bytes: &[u8]) -> u64 {
    let fnv = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    mix(bytes.iter().fold(0xcbf2_9ce4_8422_2325, fnv))
}

/// The finalizer of SplitMix64.
fn mix(mut x: u64) -> u64 {
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hasher(count: usize) -> RendezvousHasher {
        let urls: Vec<_> = (0..count)
            .map(|n| format!("http://10.0.0.{n}:80"))
            .collect();
        RendezvousHasher::new(None, &urls)
    }

    fn keys() -> impl Iterator<Item = u64> {
        (0..10_000u32).map(|n| hash(&n.to_be_bytes()))
    }

    #[test]
    fn equivalent_query_encodings_hash_equally() {
        let ctx = Exchange::new(Default::default());
        let key = HashKey::Query("user".to_owned());
        let hash_of =
            |uri| key.hash_of(&ctx, &http::HeaderMap::new(), &http::Uri::from_static(uri));
        for uri in ["/?user=a+b", "/?user=a%20b", "/?%75ser=%61+b"] {
            assert_eq!(hash_of(uri), Some(hash(b"a b")), "{uri}");
        }
        assert_eq!(hash_of("/?user=a%2Bb"), Some(hash(b"a+b")));
    }

    #[test]
    fn shares_follow_the_weights() {
        let hasher = hasher(4);
        let mut counts = [0; 4];
        keys().for_each(|key| counts[hasher.pick(key, &[0, 1, 2, 3], &[1, 1, 2, 4])] += 1);
        for (count, share) in counts.iter().zip([1_250, 1_250, 2_500, 5_000]) {
            assert!((share - 200..share + 200).contains(count), "{counts:?}");
        }
    }

    #[test]
    fn removing_an_endpoint_moves_only_its_own_keys() {
        let hasher = hasher(5);
        for key in keys() {
            let before = hasher.pick(key, &[0, 1, 2, 3, 4], &[1; 5]);
            let after = hasher.pick(key, &[0, 1, 3, 4], &[1; 5]);
            assert!(before == after || before == 2);
        }
    }

    #[test]
    fn reads_keys_from_all_parts_of_a_request() {
        let (parts, ()) = http::Request::builder()
            .uri("/a?user=other&x&user=no")
            .header("x-user", "ann")
            .header("cookie", "a=b; user=bob")
            .body(())
            .expect("a request")
            .into_parts();
        let ctx = Exchange::new(Default::default());
        for (on, value) in [
            ("header:X-User", Some("ann")),
            ("cookie:user", Some("bob")),
            ("query:user", Some("other")),
            ("query:x", Some("")),
            ("path", Some("/a")),
            ("cookie:us", None),
            ("header:none", None),
            ("consumer", None),
            ("client_ip", None),
        ] {
            let on: HashKey = on.parse().expect("a key");
            let hasher = RendezvousHasher::new(Some(on.clone()), &[]);
            let hash = value.map(|v| hash(v.as_bytes()));
            assert_eq!(hasher.key(&ctx, &parts), hash, "{on}");
            assert_eq!(on.to_string().parse::<HashKey>().expect("a key"), on);
        }
        for invalid in ["", "header", "header:", "cookie:", "ip", "header:a b"] {
            assert!(invalid.parse::<HashKey>().is_err(), "{invalid}");
        }
    }
}
