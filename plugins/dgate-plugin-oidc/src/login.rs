//! The authorization code flow: redirects the browser to the identity provider and handles the
//! callback. Each login attempt has its own cookie, which binds the callback to the browser that
//! started it.

use crate::CHALLENGE;
use crate::browser::BrowserRequest;
use crate::client::{Client, Clients, Endpoint};
use crate::cookies::{self, CookieJar, MAX_VALUE};
use crate::failure::{Failure, ProviderError};
use crate::pages::{page, redirect, set_cookies, with_cookies, with_query};
use crate::seal::random_string;
use crate::session::Session;
use crate::site::Site;
use crate::time::now;
use crate::tokens::{self, Grant};
use aws_lc_rs::digest::{SHA256, digest};
use data_encoding::BASE64URL_NOPAD;
use dgate_core::authenticate::unauthorized;
use dgate_core::{Error, ErrorKind, Response};
use http::{HeaderValue, StatusCode, header};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::sync::Arc;

/// How long a user has to complete a login, in seconds.
const ATTEMPT_SECONDS: u64 = 600;
/// Maximum number of concurrent login attempts per browser.
const MAX_ATTEMPTS: usize = 5;
/// The name prefix of attempt cookies. A timestamp follows, so that names sort by age.
const ATTEMPT_PREFIX: &str = "login_";
/// Maximum length of the redirect target in `state`, which providers limit in size.
const MAX_IN_STATE: usize = 200;

const UNKNOWN_ATTEMPT: &str =
    "This login was not started in this browser, or more than 10 minutes ago. It needs cookies.";

const MISSING_ISSUER: &str = "the response lacks the parameter `iss`, which the provider announces. At Keycloak, the \
    operator has to turn off \"Exclude Issuer From Authentication Response\"";

/// The contents of the `state` parameter, serialized as an array because providers limit its
/// length.
struct StateParameter {
    /// The name of the attempt's cookie.
    attempt_name: String,
    /// The redirect target to use if the attempt's cookie is missing.
    target: String,
    /// See [`Client::settings_id`].
    settings_id: String,
}

impl StateParameter {
    fn seal(&self, client: &Client, site: &Site) -> Result<String, Error> {
        let fields = [&self.attempt_name, &self.target, &self.settings_id];
        let sealed = client.cipher.seal("state", site.scope(), &fields)?;
        Ok(format!("{}.{sealed}", client.name))
    }

    /// Decrypts `state` and returns it with the client that started the login.
    fn open(text: &str, clients: &Clients, site: &Site) -> Option<(Self, Arc<Client>)> {
        let (client_name, sealed) = text.split_once('.')?;
        let candidates = clients.with_name(client_name);
        let first = candidates.first()?;
        let site = first.site(site.clone());
        let (attempt_name, target, settings_id) =
            first
                .cipher
                .open("state", site.scope(), sealed.as_bytes())?;
        let state = Self {
            attempt_name,
            target,
            settings_id,
        };
        // The settings may have changed during the login.
        let client = candidates
            .iter()
            .find(|client| client.settings_id == state.settings_id)
            .unwrap_or(first);
        Some((state, client.clone()))
    }
}

/// The state of a login in progress, stored in an encrypted cookie.
#[derive(Serialize, Deserialize)]
struct Attempt {
    verifier: String,
    nonce: String,
    /// A path, or a URL if the callback may be on another host.
    target: String,
    ends_at: u64,
    /// Whether the callback failed. The code may have been consumed, so a reload starts a new
    /// login.
    #[serde(default)]
    has_failed: bool,
}

/// Serves `/login`, starting a login unless the browser has a session. The `next` parameter is the
/// redirect target.
pub(crate) async fn serve_login(
    client: &Client,
    browser: &BrowserRequest<'_>,
    query: &HashMap<String, String>,
) -> Result<Response, Error> {
    let site = &browser.site;
    let target = query
        .get("next")
        .map(String::as_str)
        .filter(|target| !target.is_empty())
        .unwrap_or("/");
    if !site.is_safe_redirect(target) {
        let error = Error::new(ErrorKind::BadRequest)
            .with_detail("`next` must be a path such as `/orders`, or a URL of this site");
        return Err(
            browser.with_retry_page(error, site.url(&client.endpoint_path(Endpoint::Login)))
        );
    }
    // A session that needs a refresh may have ended at the provider.
    let session = client.session(site, &browser.jar);
    if session.is_some_and(|session| !session.needs_refresh(now())) {
        return redirect(&site.target_url(target), []);
    }
    begin(client, browser, target.to_owned()).await
}

/// Redirects the browser to the provider. After the login, the browser returns to `target`.
pub(crate) async fn begin(
    client: &Client,
    browser: &BrowserRequest<'_>,
    mut target: String,
) -> Result<Response, Error> {
    let site = &browser.site;
    let provider = client.provider_metadata().await;
    let provider = provider.map_err(|failure| login_error(client, browser, failure, &target))?;
    let mut start_page = "/".to_owned();
    if site.cookie_domain.is_some() {
        target = site.target_url(&target);
        start_page = site.url("/");
    }
    let name = new_attempt_name()?;
    let path = target.split('?').next().unwrap_or_default().to_owned();
    let short_target = [&*target, &*path]
        .into_iter()
        .find(|text| text.len() <= MAX_IN_STATE)
        .unwrap_or(&start_page);
    let state = StateParameter {
        attempt_name: name.clone(),
        target: short_target.to_owned(),
        settings_id: client.settings_id.clone(),
    };
    let state = state.seal(client, site)?;
    let mut attempt = Attempt {
        verifier: random_string()?,
        nonce: random_string()?,
        ends_at: now() + ATTEMPT_SECONDS * 1000,
        target,
        has_failed: false,
    };
    let mut sealed = client.cipher.seal(&name, site.scope(), &attempt)?;
    for shorter in [path, start_page] {
        if sealed.len() > MAX_VALUE {
            attempt.target = shorter;
            sealed = client.cipher.seal(&name, site.scope(), &attempt)?;
        }
    }
    let mut cookies = remove_oldest_attempts(site, &browser.jar);
    cookies.extend(cookies::set(site, &name, &sealed, ATTEMPT_SECONDS));
    let endpoint = &provider.document.authorization_endpoint;
    let url = authorization_url(endpoint, client, site, &state, &attempt);
    redirect(&url, cookies)
}

fn new_attempt_name() -> Result<String, Error> {
    let unique: String = random_string()?
        .chars()
        .filter(char::is_ascii_alphanumeric)
        .take(8)
        .collect();
    Ok(format!("{ATTEMPT_PREFIX}{:011x}{unique}", now()))
}

/// Returns `Set-Cookie` values that delete the oldest attempts to make room for a new one.
fn remove_oldest_attempts(site: &Site, jar: &CookieJar) -> Vec<HeaderValue> {
    let mut names: Vec<_> = jar
        .plugin_cookies(site)
        .map(|(name, _)| name)
        .filter(|name| name.starts_with(ATTEMPT_PREFIX))
        .collect();
    names.sort_unstable();
    let oldest = names.iter().rev().skip(MAX_ATTEMPTS - 1);
    oldest
        .filter_map(|name| cookies::remove(site, name))
        .collect()
}

fn authorization_url(
    endpoint: &str,
    client: &Client,
    site: &Site,
    state: &str,
    attempt: &Attempt,
) -> String {
    let challenge = digest(&SHA256, attempt.verifier.as_bytes());
    let query = [
        ("response_type", "code"),
        ("client_id", &client.config.client_id),
        ("redirect_uri", &client.callback_url(site)),
        ("scope", &client.config.scopes.join(" ")),
        ("state", state),
        ("nonce", &attempt.nonce),
        (
            "code_challenge",
            &BASE64URL_NOPAD.encode(challenge.as_ref()),
        ),
        ("code_challenge_method", "S256"),
    ];
    let configured = client
        .config
        .parameters
        .iter()
        .map(|(name, value)| (&**name, &**value));
    with_query(endpoint, query.into_iter().chain(configured))
}

/// Completes a login when the browser returns from the provider.
pub(crate) async fn callback(
    clients: &Clients,
    browser: BrowserRequest<'_>,
    query: &HashMap<String, String>,
) -> Result<Response, Error> {
    let unknown_attempt =
        |url: String| page(StatusCode::BAD_REQUEST, UNKNOWN_ATTEMPT, url, Vec::new());
    let opened = query
        .get("state")
        .and_then(|text| StateParameter::open(text, clients, &browser.site));
    let Some((state, client)) = opened else {
        return Ok(unknown_attempt(browser.site.url("/")));
    };
    let browser = browser.for_client(&client);
    let site = &browser.site;
    let jar = &browser.jar;
    let name = &state.attempt_name;
    let attempt = jar
        .get(site, name)
        .and_then(|sealed| client.cipher.open::<Attempt>(name, site.scope(), sealed));
    let Some(mut attempt) = attempt.filter(|attempt| now() < attempt.ends_at) else {
        // Redirecting without a session would start another login, which loops forever if cookies
        // are disabled.
        let url = site.target_url(&state.target);
        return match client.session(site, jar) {
            Some(_) => redirect(&url, []),
            None if has_newer_attempt(site, jar, name) => {
                begin(&client, &browser, state.target).await
            }
            None => Ok(unknown_attempt(url)),
        };
    };
    let attempt_removal = cookies::remove(site, name);
    if attempt.has_failed {
        let mut response = begin(&client, &browser, attempt.target).await?;
        set_cookies(&mut response, attempt_removal);
        return Ok(response);
    }
    let failure = match complete_login(&client, site, query, &attempt).await {
        Ok(session) => {
            let mut cookies = client.cookies_for(&session, site, jar);
            cookies.extend(attempt_removal);
            cookies.extend(remove_abandoned_sessions(clients, site, jar));
            return redirect(&site.target_url(&attempt.target), cookies);
        }
        Err(failure) => failure,
    };
    let cookie = match failure {
        Failure::Unavailable(_) | Failure::UnknownClient(_) => {
            attempt.has_failed = true;
            let sealed = client.cipher.seal(name, site.scope(), &attempt)?;
            cookies::set(site, name, &sealed, ATTEMPT_SECONDS)
        }
        Failure::Rejected(_) | Failure::Invalid(_) => attempt_removal,
    };
    Err(with_cookies(
        login_error(&client, &browser, failure, &attempt.target),
        cookie,
    ))
}

/// Whether logins in other tabs may have evicted this attempt's cookie. If so, the browser accepts
/// cookies and can safely retry. The retry becomes the newest attempt, so it cannot loop.
fn has_newer_attempt(site: &Site, jar: &CookieJar, name: &str) -> bool {
    let mut names = jar.plugin_cookies(site).map(|(other, _)| other);
    names.any(|other| other.starts_with(ATTEMPT_PREFIX) && other > name)
}

/// Returns `Set-Cookie` values that delete sessions from earlier configurations. They may instead
/// belong to a gateway on another port of this host, so they are deleted only if their total size
/// exceeds one full cookie.
fn remove_abandoned_sessions(clients: &Clients, site: &Site, jar: &CookieJar) -> Vec<HeaderValue> {
    const MAX_EXAMINED_COOKIES: usize = 64;
    let is_unknown = |name: &str| {
        let client_name = name.split('_').next().unwrap_or(name);
        !name.starts_with(ATTEMPT_PREFIX) && clients.with_name(client_name).is_empty()
    };
    let unknown: Vec<_> = jar
        .plugin_cookies(site)
        .take(MAX_EXAMINED_COOKIES)
        .filter(|(name, _)| is_unknown(name))
        .collect();
    let size: usize = unknown.iter().map(|(_, value)| value.len()).sum();
    if size <= MAX_VALUE {
        return Vec::new();
    }
    unknown
        .iter()
        .filter_map(|(name, _)| cookies::remove(site, name))
        .collect()
}

/// Validates the callback parameters and redeems the authorization code.
async fn complete_login(
    client: &Client,
    site: &Site,
    query: &HashMap<String, String>,
    attempt: &Attempt,
) -> Result<Arc<Session>, Failure> {
    // Prevents mix-up attacks (RFC 9207): another provider's code must not be sent to this
    // provider.
    let issuer = query.get("iss");
    if issuer.is_some_and(|issuer| issuer.trim_end_matches('/') != client.config.issuer) {
        return Err(Failure::Invalid("the response comes from another provider"));
    }
    if let Some(code) = query.get("error") {
        let description = query.get("error_description").map_or("", String::as_str);
        let error = ProviderError::new(code, description, &[]);
        if error.is_outage() {
            return Err(Failure::Unavailable(format!(
                "the provider reports {error}"
            )));
        }
        if error.is_configuration_error() {
            return Err(Failure::Unavailable(format!(
                "the provider reports {error}: check `scopes`, `parameters` and the registration of `client_id`"
            )));
        }
        return Err(Failure::Rejected(error));
    }
    if issuer.is_none()
        && client
            .provider_metadata()
            .await?
            .document
            .sends_iss_parameter()
    {
        return Err(Failure::Invalid(MISSING_ISSUER));
    }
    let Some(code) = query.get("code") else {
        return Err(Failure::Invalid("the provider has sent no code"));
    };
    let grant = Grant {
        code,
        verifier: &attempt.verifier,
        nonce: &attempt.nonce,
        redirect_uri: &client.callback_url(site),
        began: attempt.ends_at.saturating_sub(ATTEMPT_SECONDS * 1000),
    };
    match tokens::redeem(client, &grant).await {
        Ok(content) => client.new_session(site.scope(), content),
        // The provider already accepted the user by issuing a code, so it is rejecting the gateway.
        Err(Failure::Rejected(error)) if !error.is_login_error() => {
            Err(Failure::Unavailable(format!(
                "the token endpoint reports {error}: check `client_secret` and the registration of `client_id`"
            )))
        }
        Err(failure) => Err(failure),
    }
}

/// Converts a failure to a client-facing error. The details only go to the log.
fn login_error(
    client: &Client,
    browser: &BrowserRequest<'_>,
    failure: Failure,
    target: &str,
) -> Error {
    let namespace = client.provider.namespace.as_deref();
    let issuer = &client.config.issuer;
    let error = match failure {
        Failure::Unavailable(_) | Failure::UnknownClient(_) => {
            Error::new(ErrorKind::AuthUnavailable)
                .with_detail("the login is not available at the moment")
                .with_header(header::RETRY_AFTER, HeaderValue::from_static("5"))
                .with_cause(format!("the login at {issuer} has failed: {failure}"))
        }
        Failure::Rejected(reason) => {
            tracing::info!(namespace, issuer, %reason, "the provider rejected a login");
            Error::new(ErrorKind::Forbidden)
                .with_detail(format!("the provider rejected the login: {}", reason.code))
        }
        Failure::Invalid(reason) => {
            tracing::warn!(namespace, issuer, reason, "a login has failed");
            unauthorized(&CHALLENGE).with_detail(reason)
        }
    };
    browser.with_retry_page(error, browser.site.target_url(target))
}
