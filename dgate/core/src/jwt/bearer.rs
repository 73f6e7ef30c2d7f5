//! Extracts tokens from `Authorization: Bearer` headers (RFC 6750) and builds errors for invalid
//! tokens.

use super::rejection::{InvalidToken, VerifyError};
use crate::authenticate::unauthorized;
use crate::error::{Error, ErrorKind};
use http::{HeaderValue, header};
use std::time::Duration;

/// The minimum interval between key set fetches. It prevents clients from forcing constant fetches
/// by sending unknown key IDs.
pub const MIN_FETCH_INTERVAL: Duration = Duration::from_secs(2);
/// The `WWW-Authenticate` challenge for a request without a token.
pub const CHALLENGE: HeaderValue = HeaderValue::from_static("Bearer realm=\"dgate\"");

const SCHEME: &str = "bearer";
/// [`MIN_FETCH_INTERVAL`] in seconds.
const RETRY_AFTER: HeaderValue = HeaderValue::from_static("2");

/// Extracts the bearer token from a request's `Authorization` header. Other authentication schemes
/// are ignored, so that other plugins can handle them. An empty token counts as absent.
pub fn find(authorization: &[HeaderValue]) -> Result<Option<&[u8]>, InvalidToken> {
    let value = match authorization {
        [] => return Ok(None),
        [value] => value.as_bytes(),
        _ => return Err(InvalidToken::Several),
    };
    let (scheme, rest) = value.split_at(value.len().min(SCHEME.len()));
    if !scheme.eq_ignore_ascii_case(SCHEME.as_bytes()) {
        return Ok(None);
    }
    match rest {
        [b' ', ..] => Ok(Some(rest.trim_ascii()).filter(|token| !token.is_empty())),
        _ => Ok(None),
    }
}

/// Builds the error for a failed verification: 401 with a `WWW-Authenticate` challenge if the token
/// is invalid, or an error with `Retry-After` if the key set is unavailable.
pub fn refused(reason: impl Into<VerifyError>) -> Error {
    unauthorized_with_challenge(&CHALLENGE, reason)
}

/// Like [`refused`], but appends the reason to a custom `WWW-Authenticate` challenge.
pub fn unauthorized_with_challenge(
    base_challenge: &HeaderValue,
    reason: impl Into<VerifyError>,
) -> Error {
    match reason.into() {
        VerifyError::Rejected(rejected) => {
            let text = rejected.text();
            let reason = format!(", error=\"invalid_token\", error_description=\"{text}\"");
            let challenge = [base_challenge.as_bytes(), reason.as_bytes()].concat();
            let challenge =
                HeaderValue::try_from(challenge).unwrap_or_else(|_| base_challenge.clone());
            unauthorized(&challenge).with_detail(text)
        }
        VerifyError::Unavailable => {
            Error::new(ErrorKind::AuthUnavailable).with_header(header::RETRY_AFTER, RETRY_AFTER)
        }
    }
}
