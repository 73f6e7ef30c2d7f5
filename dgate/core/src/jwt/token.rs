//! Parses JWTs (RFC 7519) in the compact serialization (RFC 7515), rejecting ambiguous tokens. A
//! parsed token must not be trusted until its signature is verified.

use super::algorithm::Algorithm;
use super::claims::Claims;
use super::rejection::InvalidToken;
use data_encoding::BASE64URL_NOPAD;
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::{Map, Value};
use std::fmt;

/// The maximum token size. Real tokens are smaller, and hashing this much takes only microseconds.
pub(super) const MAX_TOKEN: usize = 16 * 1024;

/// A parsed token.
pub struct Token<'t> {
    /// The signature algorithm from the token's header.
    pub algorithm: Algorithm,
    /// The key ID from the token's header.
    pub kid: Option<String>,
    /// The token's claims.
    pub claims: Claims,
    /// The complete encoded token.
    pub(super) text: &'t [u8],
    /// The signing input: the encoded header and payload.
    pub(super) message: &'t [u8],
    pub(super) signature: Vec<u8>,
}

impl<'t> Token<'t> {
    /// Parses a token.
    ///
    /// # Errors
    /// The token is malformed, or requires an unknown algorithm or extension.
    pub fn parse(text: &'t [u8]) -> Result<Self, InvalidToken> {
        Self::parse_up_to(text, MAX_TOKEN)
    }

    pub(super) fn parse_up_to(text: &'t [u8], max_size: usize) -> Result<Self, InvalidToken> {
        if text.len() > max_size {
            return Err(InvalidToken::TooLong);
        }
        let mut parts = text.split(|byte| *byte == b'.');
        let header = parts.next().ok_or(InvalidToken::Malformed)?;
        let claims = parts.next().ok_or(InvalidToken::Malformed)?;
        let signature = parts.next().ok_or(InvalidToken::Malformed)?;
        if parts.next().is_some() {
            return Err(InvalidToken::Malformed);
        }
        let message = &text[..header.len() + 1 + claims.len()];
        let mut header = parse_object(header)?;
        // No extension is supported (RFC 7515 §4.1.11).
        if header.contains_key("crit") {
            return Err(InvalidToken::Critical);
        }
        let Some(Value::String(algorithm)) = header.get("alg") else {
            return Err(InvalidToken::Malformed);
        };
        let algorithm = Algorithm::named(algorithm).ok_or(InvalidToken::Algorithm)?;
        let kid = match header.remove("kid") {
            None => None,
            Some(Value::String(kid)) => Some(kid),
            Some(_) => return Err(InvalidToken::Malformed),
        };
        Ok(Self {
            algorithm,
            kid,
            claims: parse_object(claims)?,
            text,
            message,
            signature: decode_base64(signature)?,
        })
    }

    /// Returns the named claim, or `None` if it is missing or not a string.
    pub fn claim(&self, name: &str) -> Option<&str> {
        self.claims.get(name)?.as_str()
    }
}

/// Decodes base64url without padding (RFC 7515 §2). Unused bits must be zero.
fn decode_base64(part: &[u8]) -> Result<Vec<u8>, InvalidToken> {
    BASE64URL_NOPAD
        .decode(part)
        .map_err(|_| InvalidToken::Malformed)
}

fn parse_object(part: &[u8]) -> Result<Claims, InvalidToken> {
    match serde_json::from_slice(&decode_base64(part)?) {
        Ok(Object {
            has_duplicate: true,
            ..
        }) => Err(InvalidToken::Duplicate),
        Ok(Object { members, .. }) => Ok(members),
        Err(_) => Err(InvalidToken::Malformed),
    }
}

/// A JSON object that detects duplicate names, because parsers disagree on which one takes
/// precedence.
struct Object {
    members: Claims,
    has_duplicate: bool,
}

impl<'de> Deserialize<'de> for Object {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Members;
        impl<'de> Visitor<'de> for Members {
            type Value = Object;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }
            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Object, A::Error> {
                let mut members = Map::new();
                let mut has_duplicate = false;
                while let Some((name, value)) = map.next_entry::<String, Value>()? {
                    has_duplicate |= members.insert(name, value).is_some();
                }
                Ok(Object {
                    members,
                    has_duplicate,
                })
            }
        }
        deserializer.deserialize_map(Members)
    }
}
