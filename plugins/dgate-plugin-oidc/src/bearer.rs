//! Implements `bearer_audiences`, which lets API clients authenticate with a bearer token instead
//! of a session cookie.

use crate::client::Client;
use crate::user::User;
use dgate_core::authenticate::{original_header_values, unauthorized};
use dgate_core::jwt::InvalidToken;
use dgate_core::jwt::bearer::{find, refused};
use dgate_core::{Error, ErrorKind, Exchange};
use http::{HeaderMap, HeaderValue, header};
use serde_json::Value;

/// The step-up authentication challenge (RFC 9470 §3).
const STEP_UP_CHALLENGE: HeaderValue =
    HeaderValue::from_static("Bearer realm=\"dgate\", error=\"insufficient_user_authentication\"");

/// Returns the user identified by the bearer token, or `None` if there is no token or bearer tokens
/// are disabled.
pub(crate) async fn user(
    client: &Client,
    ctx: &Exchange,
    headers: &HeaderMap,
) -> Result<Option<User>, Error> {
    if client.config.bearer_audiences.is_empty() {
        return Ok(None);
    }
    let authorization = original_header_values(ctx, headers, &header::AUTHORIZATION);
    let Some(token) = find(&authorization).map_err(refused)? else {
        return Ok(None);
    };
    let provider = client.provider_metadata().await;
    let provider = provider.map_err(|failure| {
        Error::new(ErrorKind::AuthUnavailable).with_cause(failure.to_string())
    })?;
    let claims = provider
        .verifier
        .bearer_token(token)
        .await
        .map_err(|reason| provider.verifier.bearer_error(reason))?;
    // `iat` has one-second resolution, so a token issued in the same second as a logout may belong
    // to the next login.
    let issued_second = claims.get("iat").and_then(Value::as_f64).unwrap_or(0.0);
    let issued_at = ((issued_second + 1.0) * 1000.0) as u64;
    if client
        .logouts
        .is_revoked(&client.registration.subjects(&claims, None), issued_at)
    {
        return Err(refused(InvalidToken::Expired));
    }
    if let Err(reason) = client.assurance.check_bearer(&claims) {
        return Err(unauthorized(&STEP_UP_CHALLENGE).with_detail(reason));
    }
    let user = User::from_claims(claims, &client.config, provider.document.has_userinfo());
    user.map(Some)
        .ok_or_else(|| refused(InvalidToken::Malformed))
}
