//! Keys that group requests for rate limits and concurrency limits.
//!
//! ```
//! use dgate_core::{Exchange, Key, exchange::Client, key::KeyHasher};
//!
//! let by: Key = "header:X-Api-Key".parse()?;
//! let keys = KeyHasher::new(by);
//! let ctx = Exchange::new(Client::default());
//! let mut headers = http::HeaderMap::new();
//! headers.insert("x-api-key", "a".parse()?);
//! let a = keys.of(&ctx, &headers);
//! headers.insert("x-api-key", "b".parse()?);
//! assert_ne!(a, keys.of(&ctx, &headers));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

pub(crate) mod request_key;

use crate::consumer::IdentitySource;
use crate::exchange::{Exchange, Identity};
use http::{HeaderMap, HeaderName};
use request_key::{HashKey, KeyValue};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::{self, Deserializer};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::Value;
use sha2::{Digest, Sha256};
use std::borrow::Cow;
use std::fmt;
use std::hash::{BuildHasher, Hash, Hasher, RandomState};
use std::net::IpAddr;
use std::str::FromStr;

// Tags that separate the kinds of hashed value. They are part of stored keys and must not change.
const KIND_IP: u8 = 0;
const KIND_CONSUMER: u8 = 1;
const KIND_BYTES: u8 = 2;
const KIND_ROUTE: u8 = 3;
const KIND_GLOBAL: u8 = 4;
const KIND_MODULE_CONSUMER: u8 = 5;
const KIND_TEAM: u8 = 6;

/// Groups requests by `client_ip`, `consumer`, `metadata:NAME`, `header:NAME`, `route` or `global`.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Key {
    /// Groups requests by client IP address. IPv6 addresses are grouped by /64 network, because one
    /// client usually controls the whole network.
    #[default]
    ClientIp,
    /// Groups requests by authenticated consumer. Unauthenticated and anonymous requests are
    /// grouped by client IP address.
    Consumer,
    /// Groups requests by a header's value, even if authentication has removed the header.
    /// Requests without the header are grouped by client IP address. `Host` and `X-Forwarded-Host`
    /// count without letter case, port and trailing dot.
    Header(HeaderName),
    /// Groups requests by route.
    Route,
    /// All requests share one group.
    Global,
    /// Groups requests by team: consumers with the same value in this field of their metadata share
    /// a group. Other requests are grouped as with [`Key::Consumer`].
    Metadata(String),
}

/// The error returned when a string is not a valid [`Key`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid key `{0}`: expected {EXPECTED}")]
pub struct KeyError(String);

const EXPECTED: &str =
    "`client_ip`, `consumer`, `metadata:NAME`, `header:NAME`, `route` or `global`";

impl FromStr for Key {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        if let Some(field) = text.strip_prefix("metadata:")
            && !field.is_empty()
            && !field.contains(char::is_whitespace)
        {
            return Ok(Self::Metadata(field.to_owned()));
        }
        Ok(match text {
            "client_ip" => Self::ClientIp,
            "consumer" => Self::Consumer,
            "route" => Self::Route,
            "global" => Self::Global,
            _ => {
                let name = text.strip_prefix("header:").and_then(|n| n.parse().ok());
                Self::Header(name.ok_or_else(|| KeyError(text.to_owned()))?)
            }
        })
    }
}

impl Key {
    /// Returns the key's type without its argument, such as `header` for `header:x-api-key`.
    #[doc(alias = "kind")]
    pub fn word(&self) -> &'static str {
        match self {
            Self::ClientIp => "client_ip",
            Self::Consumer => "consumer",
            Self::Header(_) => "header",
            Self::Route => "route",
            Self::Global => "global",
            Self::Metadata(_) => "metadata",
        }
    }

    /// Returns the name of a consumer's team under [`Key::Metadata`]: the field's value, if that is
    /// a number or a string that is not empty.
    pub fn team_name<'a>(&self, consumer: &'a Identity) -> Option<Cow<'a, str>> {
        let Self::Metadata(field) = self else {
            return None;
        };
        if let IdentitySource::Metadata(source_field) = &consumer.source {
            return (source_field == field).then(|| consumer.name.as_str().into());
        }
        match consumer.metadata.get(field)? {
            Value::String(name) if !name.is_empty() => Some(name.as_str().into()),
            Value::Number(number) => Some(number.to_string().into()),
            _ => None,
        }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Header(name) => write!(f, "header:{name}"),
            Self::Metadata(field) => write!(f, "metadata:{field}"),
            other => f.write_str(other.word()),
        }
    }
}

impl Serialize for Key {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Key {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = Cow::<'de, str>::deserialize(deserializer)?;
        text.parse().map_err(de::Error::custom)
    }
}

impl JsonSchema for Key {
    fn inline_schema() -> bool {
        true
    }
    fn schema_name() -> Cow<'static, str> {
        "Key".into()
    }
    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": "string",
            "pattern": "^(client_ip|consumer|route|global|metadata:[^ ]+|header:[!#$%&'*+.^_`|~0-9A-Za-z-]+)$",
            "x-expect": EXPECTED,
        })
    }
}

/// Hashes requests to 128-bit keys, so that the memory used per key does not depend on client
/// input.
///
/// The hash has a random seed that clients do not know. A collision is as unlikely as two equal
/// random UUIDs.
#[derive(Clone, Debug)]
pub struct KeyHasher {
    by: Key,
    /// `None` if `by` does not distinguish clients.
    client_key: Option<HashKey>,
    seed: RandomState,
}

impl KeyHasher {
    /// Creates a hasher with a new random seed that groups requests according to `by`.
    pub fn new(by: Key) -> Self {
        let client_key = match &by {
            Key::ClientIp => Some(HashKey::ClientIp),
            Key::Consumer | Key::Metadata(_) => Some(HashKey::Consumer),
            Key::Header(name) => Some(HashKey::Header(name.clone())),
            Key::Route | Key::Global => None,
        };
        Self {
            by,
            client_key,
            seed: RandomState::new(),
        }
    }

    /// Returns the criterion by which requests are grouped.
    pub fn by(&self) -> &Key {
        &self.by
    }

    /// Computes a request's key. With [`Key::ClientIp`], all requests without a known IP address
    /// share one key.
    pub fn of(&self, ctx: &Exchange, headers: &HeaderMap) -> u128 {
        if matches!(self.by, Key::Global) {
            return 0;
        }
        self.hash_with(ctx, headers, |kind, namespace, value| {
            let mut hasher = self.seed.build_hasher();
            (kind, namespace).hash(&mut hasher);
            hasher.write(value);
            let high = hasher.finish();
            // Derive the low 64 bits by hashing one more byte, similar to 128-bit SipHash. The
            // hasher's internal state is wide enough for both halves.
            hasher.write_u8(0xee);
            u128::from(high) << 64 | u128::from(hasher.finish())
        })
    }

    /// Computes a request's key for the named limit. The result is stable across processes and
    /// releases. Clients can therefore predict it, so a map of these keys must not use the [`IdentityHasher`]
    /// hasher.
    pub fn shared(&self, limit: &str, ctx: &Exchange, headers: &HeaderMap) -> u128 {
        self.hash_with(ctx, headers, |kind, namespace, value| {
            stable_digest(limit, kind, namespace, value)
        })
    }

    /// Calls `hash` with a kind, a namespace and a value. The kind distinguishes an IP address from
    /// a header value with the same bytes. The namespace is needed because consumer and route names
    /// are unique only within it.
    fn hash_with(
        &self,
        ctx: &Exchange,
        headers: &HeaderMap,
        hash: impl Fn(u8, &str, &[u8]) -> u128,
    ) -> u128 {
        if matches!(self.by, Key::Metadata(_))
            && let Some(consumer) = ctx.verified_consumer()
            && let Some(team) = self.by.team_name(consumer)
        {
            return hash(KIND_TEAM, route_namespace(ctx), team.as_bytes());
        }
        if let Key::Header(name) = &self.by
            && matches!(name.as_str(), "host" | "x-forwarded-host")
            && let Some(value) = headers.get(name)
        {
            return hash(KIND_BYTES, "", &host_name(value.as_bytes()));
        }
        match &self.client_key {
            Some(key) => hash_client(ctx, key.value(ctx, headers, None), hash),
            None if self.by == Key::Route => {
                let name = ctx.route().map_or("", |route| &*route.name);
                hash(KIND_ROUTE, route_namespace(ctx), name.as_bytes())
            }
            None => hash(KIND_GLOBAL, "", &[]),
        }
    }
}

/// Calls `hash` with the kind, namespace and bytes of a client's key, or else of its IP address.
#[inline]
pub(crate) fn hash_client(
    ctx: &Exchange,
    value: Option<KeyValue<'_>>,
    hash: impl Fn(u8, &str, &[u8]) -> u128,
) -> u128 {
    match value {
        Some(KeyValue::Bytes(bytes)) => hash(KIND_BYTES, "", &bytes),
        // The anonymous consumer is shared by many clients, so it falls back to the IP address.
        Some(KeyValue::Consumer(identity)) if ctx.verified_consumer().is_some() => {
            match &identity.source {
                IdentitySource::Module(module) => {
                    let name = [module.as_bytes(), identity.name.as_bytes()].join(&0xff_u8);
                    hash(KIND_MODULE_CONSUMER, route_namespace(ctx), &name)
                }
                // The identity's source is omitted, because adding it would change the keys of
                // quota counts that are already stored.
                _ => hash(
                    KIND_CONSUMER,
                    route_namespace(ctx),
                    identity.name.as_bytes(),
                ),
            }
        }
        _ => hash(KIND_IP, "", &network(ctx).to_be_bytes()),
    }
}

/// Stored quota accounts and sticky traffic splits depend on this function, so it must not change.
pub(crate) fn stable_digest(purpose: &str, kind: u8, namespace: &str, value: &[u8]) -> u128 {
    let mut hasher = Sha256::new();
    // 0xff is a safe separator because it never occurs in UTF-8.
    for part in [
        purpose.as_bytes(),
        &[0xff, kind],
        namespace.as_bytes(),
        &[0xff],
        value,
    ] {
        hasher.update(part);
    }
    let digest = hasher.finalize();
    digest
        .iter()
        .take(16)
        .fold(0, |key: u128, byte| key << 8 | u128::from(*byte))
}

/// Returns a host as routes compare it: in lower case, and without brackets, port and trailing dot.
fn host_name(authority: &[u8]) -> Cow<'_, [u8]> {
    let (rest, end) = match authority.strip_prefix(b"[") {
        Some(rest) => (rest, b']'),
        None => (authority, b':'),
    };
    let host = rest.split(|byte| *byte == end).next().unwrap_or(rest);
    let host = host.strip_suffix(b".").unwrap_or(host);
    if host.iter().any(u8::is_ascii_uppercase) {
        Cow::Owned(host.to_ascii_lowercase())
    } else {
        Cow::Borrowed(host)
    }
}

fn route_namespace(ctx: &Exchange) -> &str {
    ctx.route().map_or("", |route| &*route.namespace)
}

/// The IPv4 address or the IPv6 network of the client.
fn network(ctx: &Exchange) -> u64 {
    match ctx.client_ip().map(|ip| ip.to_canonical()) {
        Some(IpAddr::V4(ip)) => u64::from(ip.to_bits()),
        // No global IPv6 network starts with 32 zero bits, so it cannot collide with an IPv4
        // address.
        Some(IpAddr::V6(ip)) => (ip.to_bits() >> 64) as u64,
        None => u64::MAX,
    }
}

/// A pass-through hasher for the values produced by [`KeyHasher`]. They are already hashed, so it uses
/// 64 of their bits directly.
#[derive(Clone, Copy, Debug, Default)]
pub struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn finish(&self) -> u64 {
        self.0
    }
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = self.0.rotate_left(8) ^ u64::from(*byte);
        }
    }
    fn write_u128(&mut self, key: u128) {
        self.0 = key as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exchange::{Client, RouteInfo};

    fn from(ip: &str) -> Exchange {
        Exchange::new(Client {
            ip: Some(ip.parse().unwrap()),
            ..Client::default()
        })
    }

    #[test]
    fn parses_and_prints_keys() {
        for text in [
            "client_ip",
            "consumer",
            "metadata:team",
            "header:x-key",
            "route",
            "global",
        ] {
            assert_eq!(text.parse::<Key>().unwrap().to_string(), text);
        }
        for text in [
            "",
            "ip",
            "header:",
            "header:a b",
            "header",
            "metadata:",
            "metadata: team",
        ] {
            let error = text.parse::<Key>().unwrap_err().to_string();
            assert!(error.contains("client_ip"), "{error}");
        }
    }

    #[test]
    fn groups_ipv6_clients_by_network() {
        let keys = KeyHasher::new(Key::ClientIp);
        let key_for = |ip| keys.of(&from(ip), &HeaderMap::new());
        assert_eq!(key_for("2001:db8::1"), key_for("2001:db8::2"));
        assert_ne!(key_for("2001:db8::1"), key_for("2001:db8:0:1::1"));
        assert_ne!(key_for("10.0.0.1"), key_for("10.0.0.2"));
        assert_eq!(key_for("10.0.0.1"), key_for("::ffff:10.0.0.1"));
    }

    #[test]
    fn groups_requests_without_a_consumer_by_address() {
        let keys = KeyHasher::new(Key::Consumer);
        let key_for = |ip, name: Option<&str>| {
            let ctx = from(ip);
            if let Some(name) = name {
                ctx.set_identity(Identity {
                    name: name.to_owned(),
                    ..Identity::default()
                });
            }
            keys.of(&ctx, &HeaderMap::new())
        };
        assert_eq!(
            key_for("10.0.0.1", Some("ann")),
            key_for("10.0.0.2", Some("ann"))
        );
        assert_ne!(
            key_for("10.0.0.1", Some("ann")),
            key_for("10.0.0.1", Some("bob"))
        );
        assert_ne!(key_for("10.0.0.1", None), key_for("10.0.0.2", None));
    }

    #[test]
    fn separates_consumers_of_different_namespaces() {
        let keys = KeyHasher::new(Key::Consumer);
        let key_for = |namespace: &str| {
            let ctx = from("10.0.0.1");
            let ann = Identity {
                name: "ann".to_owned(),
                ..Identity::default()
            };
            ctx.set_identity(ann);
            let route = RouteInfo {
                namespace: namespace.into(),
                ..RouteInfo::default()
            };
            ctx.set_route(route.into(), Vec::new());
            keys.of(&ctx, &HeaderMap::new())
        };
        assert_eq!(key_for("a"), key_for("a"));
        assert_ne!(key_for("a"), key_for("b"));
    }
}
