//! Parses a JSON Web Key Set (RFC 7517), keeping only the keys that can verify signatures.

use super::algorithm::{Algorithm, Method};
use super::key::Key;
use data_encoding::BASE64URL_NOPAD;
use serde_json::Value;
use std::sync::Arc;

/// Further keys are ignored, because each one costs time to parse and to search.
const MAX_KEYS: usize = 128;

/// The usable keys of an issuer.
#[derive(Default)]
pub(crate) struct KeySet(Vec<Jwk>);

/// One JSON Web Key of a set.
struct Jwk {
    kid: Option<String>,
    /// One verification key per algorithm that this JWK supports.
    keys: Vec<Arc<Key>>,
}

impl KeySet {
    /// Parses a key set, ignoring keys that support none of the `accepted` algorithms (RFC 7517
    /// §5).
    ///
    /// # Errors
    /// Fails if the input is not a key set. A set without usable keys is valid, because that is how
    /// issuers withdraw their keys.
    pub(crate) fn parse(text: &[u8], accepted: &[Algorithm]) -> Result<Self, &'static str> {
        // Editors on Windows write a byte order mark.
        let text = text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(text);
        let set: Value = serde_json::from_slice(text).map_err(|_| "the response is not JSON")?;
        let Some(Value::Array(all)) = set.get("keys") else {
            return Err("the response has no `keys` array");
        };
        let usable = all.iter().filter_map(|jwk| Jwk::parse(jwk, accepted));
        Ok(Self(usable.take(MAX_KEYS).collect()))
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Finds the key with this ID and algorithm. Returns `None` unless exactly one key matches.
    pub(crate) fn find(&self, kid: Option<&str>, algorithm: Algorithm) -> Option<&Arc<Key>> {
        let has_id = |jwk: &&Jwk| kid.is_none() || jwk.kid.as_deref() == kid;
        let has_algorithm = |key: &&Arc<Key>| key.algorithm() == algorithm;
        let with_id = self.0.iter().filter(has_id);
        let mut matching = with_id.filter_map(|jwk| jwk.keys.iter().find(has_algorithm));
        let key = matching.next()?;
        // Trying several keys would let clients choose the cost of a request.
        if matching.next().is_some() {
            return None;
        }
        Some(key)
    }
}

impl Jwk {
    fn parse(jwk: &Value, accepted: &[Algorithm]) -> Option<Self> {
        let text = |name: &str| jwk.get(name).map(|value| value.as_str().ok_or(()));
        // A parameter of the wrong type makes the key unusable.
        let optional = |name: &str| text(name).transpose().ok();
        if optional("use")?.is_some_and(|purpose| purpose != "sig") {
            return None;
        }
        if let Some(operations) = jwk.get("key_ops")
            && !operations
                .as_array()?
                .iter()
                .any(|operation| operation == "verify")
        {
            return None;
        }
        let kid = optional("kid")?.map(str::to_owned);
        let declared = match optional("alg")? {
            Some(name) => Some(Algorithm::named(name)?),
            None => None,
        };
        let kind = optional("kty")??;
        let bytes = |name: &str| BASE64URL_NOPAD.decode(text(name)?.ok()?.as_bytes()).ok();
        let key = |algorithm: Algorithm| match (kind, algorithm.method()) {
            ("RSA", Method::Rsa(_)) => {
                let n = bytes("n")?;
                let e = bytes("e")?;
                Key::rsa(algorithm, trim_leading_zeros(&n), trim_leading_zeros(&e))
            }
            ("EC", Method::Ec(..)) => {
                Key::ec(algorithm, text("crv")?.ok()?, &bytes("x")?, &bytes("y")?)
            }
            ("OKP", Method::Ed25519) if text("crv")? == Ok("Ed25519") => Key::ed25519(&bytes("x")?),
            // Shared secrets (`oct`) must not be published.
            _ => None,
        };
        let is_allowed =
            |algorithm: &&Algorithm| declared.is_none_or(|declared| declared == **algorithm);
        let keys: Vec<_> = accepted
            .iter()
            .filter(is_allowed)
            .filter_map(|algorithm| key(*algorithm))
            .map(Arc::new)
            .collect();
        (!keys.is_empty()).then_some(Self { kid, keys })
    }
}

/// Strips the ASN.1 sign byte that some issuers prepend to a modulus. RFC 7518 §6.3.1.1 forbids it,
/// but most parsers accept it.
fn trim_leading_zeros(number: &[u8]) -> &[u8] {
    let zeros = number.iter().take_while(|byte| **byte == 0).count();
    &number[zeros..]
}
