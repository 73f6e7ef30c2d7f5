//! Exchanges an authorization code or refresh token for tokens, and builds the session data from
//! them.

use crate::claims::{AccessGroups, additional_claims, claims_to_retain, remove_superseded};
use crate::client::Client;
use crate::config::ForwardToken;
use crate::failure::Failure;
use crate::requests::{self, Tokens, userinfo};
use crate::seal::random;
use crate::session::{Jwt, SessionData};
use crate::time::now;
use dgate_core::jwt::Claims;
use serde_json::Value;

/// Maximum time before expiry at which tokens are refreshed, in milliseconds. They must still be
/// valid when they reach the upstream.
const REFRESH_MARGIN_MS: u64 = 30_000;
/// The refresh interval if the provider specifies no lifetime.
const DEFAULT_LIFETIME_MS: u64 = 300_000;
/// Minimum session lifetime. A session that expired during the post-login redirect would cause a
/// login loop.
const MIN_SESSION_MS: u64 = 5_000;

/// An authorization code and the values needed to redeem it.
pub(crate) struct Grant<'a> {
    pub(crate) code: &'a str,
    pub(crate) verifier: &'a str,
    pub(crate) nonce: &'a str,
    pub(crate) redirect_uri: &'a str,
    /// When the browser was sent to the provider.
    pub(crate) began: u64,
}

/// Exchanges an authorization code for a new session.
pub(crate) async fn redeem(client: &Client, grant: &Grant<'_>) -> Result<SessionData, Failure> {
    let provider = client.provider_metadata().await?;
    let form = [
        ("grant_type", "authorization_code"),
        ("code", grant.code),
        ("code_verifier", grant.verifier),
        ("redirect_uri", grant.redirect_uri),
    ];
    let tokens = requests::tokens(client, &provider, &form).await?;
    let text = tokens
        .id_token
        .as_deref()
        .ok_or(Failure::Invalid("the provider has sent no ID token"))?;
    let claims = provider.verifier.id_token(text).await?;
    if claims
        .get("nonce")
        .is_none_or(|token_nonce| token_nonce != grant.nonce)
    {
        return Err(Failure::Invalid("the token belongs to another login"));
    }
    let elapsed = now().saturating_sub(grant.began) / 1000;
    client
        .assurance
        .check_login(&claims, elapsed)
        .map_err(Failure::Invalid)?;
    // Fail the login if userinfo is unavailable, because missing claims would cause 403 for the
    // whole session.
    let more_claims = userinfo(client, &provider, &tokens, &claims).await?;
    let login = random().map_err(|error| Failure::Unavailable(error.to_string()))?;
    let mut content = SessionData {
        id_token: Jwt::parse(text).ok_or(Failure::Invalid("the token is malformed"))?,
        login: u64::from_le_bytes(login),
        began: now(),
        earlier_claims: Claims::new(),
        lacks_userinfo: more_claims.is_none() && provider.document.has_userinfo(),
        more_claims: more_claims.unwrap_or_default(),
        access_groups: None,
        provider_session: claims.get("sid").and_then(Value::as_str).map(str::to_owned),
        access_token: None,
        refresh_token: None,
        refresh_at: 0,
        ends_at: now().saturating_add(client.config.session.get().as_millis() as u64),
    };
    content.began = client
        .logouts
        .start_time(&content.subjects(&client.registration));
    Ok(with_tokens(client, content, tokens, Some(&claims)))
}

/// Refreshes a session's tokens, keeping any values that the provider does not resend.
pub(crate) async fn refresh(
    client: &Client,
    mut content: SessionData,
) -> Result<SessionData, Failure> {
    let provider = client.provider_metadata().await?;
    let token = content.refresh_token.as_deref().unwrap_or_default();
    let tokens = requests::tokens(
        client,
        &provider,
        &[("grant_type", "refresh_token"), ("refresh_token", token)],
    )
    .await?;
    let mut new_claims = None;
    if let Some(text) = tokens.id_token.as_deref().filter(|text| !text.is_empty()) {
        match provider.verifier.id_token(text).await {
            Ok(claims) if claims.get("sub") != content.id_token.claims().get("sub") => {
                return Err(Failure::Invalid("the token belongs to another user"));
            }
            Ok(claims) => {
                client
                    .assurance
                    .check_refresh(&claims)
                    .map_err(Failure::Invalid)?;
                content.earlier_claims.extend(content.id_token.claims());
                content.earlier_claims = claims_to_retain(content.earlier_claims, &claims);
                content.id_token =
                    Jwt::parse(text).ok_or(Failure::Invalid("the token is malformed"))?;
                new_claims = Some(claims);
            }
            // The signing keys are unavailable. Continue with the old ID token, because failing
            // would discard the new refresh token after the old one was consumed.
            Err(Failure::Unavailable(_)) => {}
            Err(failure) => return Err(failure),
        }
    }
    let claims = content.id_token.claims();
    content.more_claims = match userinfo(client, &provider, &tokens, &claims).await {
        Ok(Some(extra)) => {
            content.lacks_userinfo = false;
            extra
        }
        _ => additional_claims(content.more_claims, &claims),
    };
    remove_superseded(&mut content.earlier_claims, &content.more_claims);
    Ok(with_tokens(client, content, tokens, new_claims.as_ref()))
}

/// Stores the tokens and updates the session's refresh and expiry times. `claims` is set if there
/// is a new ID token.
fn with_tokens(
    client: &Client,
    mut content: SessionData,
    tokens: Tokens,
    claims: Option<&Claims>,
) -> SessionData {
    if let Some(token) = &tokens.access_token {
        content.access_groups = access_groups(client, token, &content);
    }
    let forward = client.config.forward_token;
    let now = now();
    let seconds = |value: &Value| value.as_f64().or_else(|| value.as_str()?.parse().ok());
    let access_lifetime = seconds(&tokens.expires_in)
        .filter(|seconds| *seconds > 0.0)
        .map(|seconds| (seconds * 1000.0) as u64);
    let id_lifetime = claims
        .and_then(|claims| seconds(claims.get("exp")?))
        .map(|at| ((at * 1000.0) as u64).saturating_sub(now));
    let lifetime = match forward {
        ForwardToken::Id => id_lifetime.into_iter().chain(access_lifetime).min(),
        _ => access_lifetime.or(id_lifetime),
    };
    let lifetime = lifetime.unwrap_or(DEFAULT_LIFETIME_MS).max(1000);
    content.refresh_at = now.saturating_add(lifetime - REFRESH_MARGIN_MS.min(lifetime / 10));
    if let Some(token) = tokens.refresh_token
        && !token.is_empty()
    {
        content.refresh_token = Some(token);
    }
    content.access_token = match forward {
        ForwardToken::Access => tokens.access_token.or(content.access_token),
        _ => None,
    };
    // If the forwarded token cannot be renewed, end the session with it, so that the upstream never
    // receives an expired token.
    if content.refresh_token.is_none() && forward != ForwardToken::None {
        content.ends_at = content
            .ends_at
            .min(content.refresh_at.max(now + MIN_SESSION_MS));
    }
    if forward == ForwardToken::Id && claims.is_none() {
        let expires_at = content.id_token.claims().get("exp").and_then(seconds);
        content.ends_at = content
            .ends_at
            .min(expires_at.map_or(0, |at| (at * 1000.0) as u64));
    }
    content
}

/// Extracts groups from a JWT access token. The signature is not checked because the token came
/// directly from the provider.
fn access_groups(client: &Client, token: &str, content: &SessionData) -> Option<AccessGroups> {
    let claims = Jwt::parse(token)?.claims();
    let names = client
        .history
        .groups_claims
        .lock()
        .iter()
        .cloned()
        .collect();
    Some(AccessGroups::select(&claims, names, &content.claims()))
}
