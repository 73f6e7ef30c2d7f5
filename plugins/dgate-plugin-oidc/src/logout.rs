//! Serves the `/logout` endpoint, which revokes the user's sessions, deletes their cookies and
//! redirects to the provider.

use crate::browser::BrowserRequest;
use crate::client::{Client, Clients};
use crate::cookies;
use crate::logouts::Logout;
use crate::pages::{page, redirect, with_query};
use crate::session::Session;
use crate::site::Site;
use crate::time::now;
use dgate_core::{Error, Response};
use futures_util::future::join_all;
use http::{HeaderValue, StatusCode};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Maximum length of `id_token_hint`, because servers limit URL length.
const MAX_HINT: usize = 6000;
/// Maximum number of cookies examined during a logout.
const MAX_COOKIES: usize = 64;

/// Ends all of the browser's sessions on this host and redirects to the provider's logout page.
pub(crate) async fn serve(
    fallback: &Arc<Client>,
    clients: &Clients,
    browser: &BrowserRequest<'_>,
) -> Result<Response, Error> {
    let names: BTreeSet<_> = browser.jar.names().take(MAX_COOKIES).collect();
    let mut owners = clients.matching(|client| names.contains(&*client.name));
    // The browser can only be redirected to one provider, so prefer the client that serves this
    // path.
    owners.sort_by_key(|client| !Arc::ptr_eq(client, fallback));
    let mut sessions: Vec<(Arc<Session>, &Arc<Client>)> = Vec::new();
    for client in &owners {
        if let Some(session) = client.session(&client.site(browser.site.clone()), &browser.jar)
            && !sessions.iter().any(|(known, _)| known.id == session.id)
        {
            sessions.push((session, client));
        }
    }
    join_all(
        sessions
            .iter()
            .map(|(session, client)| revoke_session(client, session)),
    )
    .await;
    let cookies = remove_cookies(&owners, browser);
    match sessions.first() {
        Some((session, client)) => {
            logout_response(client, Some(session), &browser.site, cookies).await
        }
        None => logout_response(fallback, None, &browser.site, cookies).await,
    }
}

/// Ends a session for all copies of its cookie.
async fn revoke_session(client: &Client, session: &Session) {
    let content = &session.content;
    let logout = Logout {
        at: content.began,
        token: None,
    };
    let ttl = Duration::from_millis(content.ends_at.saturating_sub(now()));
    let subject = client.registration.login(content.login);
    if let Err(error) = client.logouts.add(subject, logout, ttl).await {
        let namespace = client.provider.namespace.as_deref();
        tracing::warn!(namespace, %error, "cannot store a logout: other nodes still accept a copy of its cookie");
    }
}

/// Returns `Set-Cookie` values that delete the host-only cookies and the clients' domain cookies.
fn remove_cookies(clients: &[Arc<Client>], browser: &BrowserRequest<'_>) -> Vec<HeaderValue> {
    let host_site = browser.site.clone().with_cookie_domain(None);
    let client_sites = clients
        .iter()
        .map(|client| client.site(browser.site.clone()));
    let mut headers = BTreeSet::new();
    for site in client_sites.chain([host_site]) {
        let present = browser.jar.plugin_cookies(&site).take(MAX_COOKIES);
        headers.extend(present.filter_map(|(name, _)| cookies::remove(&site, name)));
    }
    headers.into_iter().collect()
}

/// Redirects to the provider's logout page or to `after_logout`, or shows a confirmation page.
async fn logout_response(
    client: &Client,
    session: Option<&Session>,
    site: &Site,
    cookies: Vec<HeaderValue>,
) -> Result<Response, Error> {
    if let Some(url) = &client.config.logout_url {
        return redirect(url, cookies);
    }
    let return_url = client.config.after_logout.as_ref().map(|target| {
        if target.starts_with('/') {
            site.url(target)
        } else {
            target.clone()
        }
    });
    let provider = client.provider_metadata().await.ok();
    let endpoint = provider
        .as_ref()
        .and_then(|provider| provider.document.end_session_endpoint.as_ref());
    let Some(endpoint) = endpoint.filter(|url| !url.is_empty()) else {
        if let Some(url) = return_url {
            return redirect(&url, cookies);
        }
        let sentence =
            "You are logged out of this site. Your session at the login provider continues.";
        return Ok(page(StatusCode::OK, sentence, site.url("/"), cookies));
    };
    let hint = session
        .map(|session| session.content.id_token.text())
        .filter(|token| token.len() <= MAX_HINT);
    let mut query = vec![("client_id", &*client.config.client_id)];
    if let Some(hint) = &hint {
        query.push(("id_token_hint", hint));
    }
    if let Some(url) = &return_url {
        query.push(("post_logout_redirect_uri", url));
    }
    redirect(&with_query(endpoint, query), cookies)
}
