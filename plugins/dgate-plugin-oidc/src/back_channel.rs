//! Handles logout notifications sent directly by the provider (OpenID Connect Back-Channel Logout
//! 1.0).

use crate::client::{Client, Clients};
use crate::failure::Failure;
use crate::logouts::Logout;
use crate::pages::set_cookies;
use crate::seal::record_id;
use crate::time::now;
use dgate_core::jwt::Token;
use dgate_core::{Body, Error, ErrorKind, Response};
use futures_util::future::join_all;
use http_body_util::{BodyExt, Limited};
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

/// Maximum size of the form body. A token is at most 16 KiB.
const MAX_BODY: usize = 32 * 1024;
/// How long a logout applies to bearer tokens, which typically expire within a day.
const LONGEST_BEARER_TOKEN: Duration = Duration::from_secs(7 * 86_400);
/// Allowed clock skew with the provider, in seconds.
const LEEWAY: f64 = 60.0;

/// Ends the sessions identified by the posted logout token, in every namespace that uses the
/// token's client.
pub(crate) async fn serve(clients: &Clients, body: Body) -> Result<Response, Error> {
    let token = read_token(body).await?;
    let target_clients = clients_for_token(clients, &token)?;
    // Routes can have different session lifetimes, so retain the revocation for the longest one.
    let ttl = target_clients
        .iter()
        .map(|client| max_credential_lifetime(client))
        .max()
        .unwrap_or_default();
    let mut distinct: Vec<&Client> = Vec::new();
    for client in &target_clients {
        if !distinct.iter().any(|other| are_equivalent(other, client)) {
            distinct.push(client);
        }
    }
    let results = join_all(distinct.iter().map(|client| log_out(client, &token, ttl))).await;
    if !results.iter().any(Result::is_ok) {
        let failure = results.into_iter().find_map(Result::err);
        return Err(to_error(failure.unwrap_or(Failure::Invalid(
            "the token matches no configured issuer and client",
        ))));
    }
    let mut response = Response::new(Body::empty());
    set_cookies(&mut response, []);
    Ok(response)
}

/// The maximum lifetime of a client's sessions and bearer tokens.
fn max_credential_lifetime(client: &Client) -> Duration {
    let session = client.config.session.get();
    if client.config.bearer_audiences.is_empty() {
        return session;
    }
    session.max(LONGEST_BEARER_TOKEN)
}

/// Whether two clients accept the same tokens, and end the same sessions.
fn are_equivalent(a: &Client, b: &Client) -> bool {
    a.registration == b.registration
        && a.config.internal_url == b.config.internal_url
        && a.config.client_secret == b.config.client_secret
}

async fn read_token(body: Body) -> Result<String, Error> {
    let invalid =
        || Error::new(ErrorKind::BadRequest).with_detail("expected a form with `logout_token`");
    let body = Limited::new(body, MAX_BODY)
        .collect()
        .await
        .map_err(|_| invalid())?
        .to_bytes();
    let form = str::from_utf8(&body).map_err(|_| invalid())?;
    let field = dgate_core::query::parameters(form).find(|field| field.name() == "logout_token");
    Ok(field.ok_or_else(invalid)?.value().into_owned())
}

/// Returns the clients that match the unverified token's issuer and audience.
fn clients_for_token(clients: &Clients, token: &str) -> Result<Vec<Arc<Client>>, Error> {
    let token = Token::parse(token.as_bytes())
        .map_err(|rejected| to_error(Failure::Invalid(rejected.text())))?;
    let issuer = token.claim("iss").unwrap_or_default().trim_end_matches('/');
    let audiences = match token.claims.get("aud") {
        Some(Value::Array(all)) => &**all,
        Some(one) => std::slice::from_ref(one),
        None => &[],
    };
    Ok(clients.matching(|client| {
        client.config.issuer == issuer
            && audiences
                .iter()
                .any(|audience| *audience == client.config.client_id)
    }))
}

async fn log_out(client: &Client, token: &str, ttl: Duration) -> Result<(), Failure> {
    let provider = client.provider_metadata().await?;
    let claims = provider.verifier.logout_token(token).await?;
    let subjects = client.registration.revoked_subjects(&claims);
    if subjects.is_empty() {
        return Err(Failure::Invalid("the token has neither sid nor sub"));
    }
    // A token that arrives late must not end the sessions that have begun since.
    let issued_at = claims
        .get("iat")
        .and_then(Value::as_f64)
        .unwrap_or_default();
    let logout = Logout {
        at: now().min(((issued_at + LEEWAY) * 1000.0) as u64),
        token: Some(record_id(Value::Object(claims).to_string().as_bytes())),
    };
    let writes = subjects
        .into_iter()
        .map(|subject| client.logouts.add(subject, logout.clone(), ttl));
    if let Some(error) = join_all(writes).await.into_iter().find_map(Result::err) {
        return Err(Failure::Unavailable(format!(
            "the logout only applies on this node: {error}"
        )));
    }
    tracing::info!(
        namespace = client.provider.namespace.as_deref(),
        issuer = client.config.issuer,
        "the provider has reported a logout"
    );
    Ok(())
}

fn to_error(failure: Failure) -> Error {
    match failure {
        Failure::Invalid(reason) => Error::new(ErrorKind::BadRequest).with_detail(reason),
        other => Error::new(ErrorKind::AuthUnavailable).with_cause(other.to_string()),
    }
}
